//! Keeps the queue of a link short, whatever its bandwidth, because every PUBACK waits behind it.
//!
//! A link is *busy* from when its unacknowledged bytes reach its window until a quarter of that has
//! drained. Meanwhile, its heavy publishers are paused. See `docs/design/overload.md`.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::util::Window;

/// The lower bound takes 26 ms at 10 Mbit/s. The upper one is below the size at which all publishers
/// are paused.
const WINDOW_BYTES: RangeInclusive<usize> = 32 * 1024..=6 * 1024 * 1024;
/// How much longer than the quickest one an ack may take.
const TARGET_QUEUE_DELAY: Duration = Duration::from_millis(30);
/// A batch that has grown to this part of the window is sent at once, which bounds the overshoot.
pub(crate) const BATCHES_PER_WINDOW: usize = 4;
const MAX_BATCH_BYTES: usize = 256 * 1024;
/// The size of a full batch for a link whose window is unknown.
pub(crate) const MIN_BATCH_BYTES: usize = *WINDOW_BYTES.start() / BATCHES_PER_WINDOW;

#[derive(Debug)]
pub(super) struct LinkWindow {
    window: Window,
    /// The shortest time to an ack, which stands for the round trip without a queue.
    base_delay: Duration,
    is_busy: bool,
    /// Counts the times that the link has become busy.
    busy_periods: u64,
}

impl Default for LinkWindow {
    fn default() -> Self {
        Self {
            window: Window::new(WINDOW_BYTES),
            base_delay: Duration::MAX,
            is_busy: false,
            busy_periods: 0,
        }
    }
}

impl LinkWindow {
    /// Identifies the current period in which the link is busy.
    pub(super) fn busy_period(&self) -> Option<u64> {
        self.is_busy.then_some(self.busy_periods)
    }

    pub(super) fn batch_bytes(&self) -> usize {
        (self.window.limit() / BATCHES_PER_WINDOW).min(MAX_BATCH_BYTES)
    }

    /// Records the ack of a batch of `bytes` that was queued `delay` ago.
    pub(super) fn on_ack(&mut self, bytes: usize, delay: Duration) {
        self.base_delay = self.base_delay.min(delay);
        if delay <= self.base_delay + TARGET_QUEUE_DELAY {
            if self.is_busy {
                self.window.grow(bytes / 2);
            }
        } else if self.window.is_smallest() {
            // The queue cannot be to blame, so the path has become longer. If only this ack was
            // late, the next one lowers the base again.
            self.base_delay = delay;
        } else {
            self.window.shrink(bytes);
        }
    }

    pub(super) const fn set_unacknowledged(&mut self, bytes: usize) {
        let limit = self.window.limit();
        if !self.is_busy && bytes >= limit {
            self.is_busy = true;
            self.busy_periods += 1;
        } else if bytes < limit - limit / 4 {
            self.is_busy = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Floods a link for 10 s. Returns the longest queueing delay, and the share of the bandwidth
    /// that was used, both in the last 5 s.
    fn flood(window: &mut LinkWindow, megabits: f64, round_trip: f64) -> (f64, f64) {
        let rate = megabits * 125_000.0;
        let mut in_flight = VecDeque::new();
        let mut unacknowledged = 0;
        let mut now = 0.0_f64;
        let mut link_free_at = 0.0_f64;
        let mut longest = 0.0_f64;
        let mut delivered = 0;
        window.set_unacknowledged(0);
        while now < 10.0 {
            if window.busy_period().is_none() {
                let bytes = window.batch_bytes();
                link_free_at = link_free_at.max(now) + bytes as f64 / rate;
                in_flight.push_back((bytes, now, link_free_at + round_trip));
                unacknowledged += bytes;
            } else {
                let (bytes, queued_at, acked_at) = in_flight.pop_front().unwrap();
                now = acked_at;
                unacknowledged -= bytes;
                window.on_ack(bytes, Duration::from_secs_f64(now - queued_at));
                if now > 5.0 {
                    longest = longest.max(now - queued_at - round_trip);
                    delivered += bytes;
                }
            }
            window.set_unacknowledged(unacknowledged);
        }
        (longest, delivered as f64 / (5.0 * rate))
    }

    #[test]
    fn flood_fills_a_changing_link_without_a_long_queue() {
        let mut window = LinkWindow::default();
        for (megabits, round_trip) in [
            (100.0, 0.001),
            (10.0, 0.001),
            (1_000.0, 0.001),
            (100.0, 0.06),
        ] {
            let (delay, share) = flood(&mut window, megabits, round_trip);
            assert!(
                delay < 0.1 && share > 0.7,
                "{megabits} Mbit/s: {delay} s, {share}"
            );
        }
    }
}
