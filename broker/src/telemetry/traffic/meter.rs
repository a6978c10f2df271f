//! Measures a rate of messages without a timer.

use std::sync::atomic::{AtomicU32, Ordering};

use quorate_mqtt::time::MonotonicTime;

const WINDOW_MS: u64 = 5_000;
/// Keeps the first message from counting as a thousand per second.
const MIN_PERIOD_MS: u64 = 1_000;

/// Messages and payload bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rate {
    pub messages: f64,
    pub bytes: f64,
}

/// Counts in fixed windows, and averages over the current and the previous one. Every session has
/// two meters, so the counts are narrow. They saturate at about 850 MB per second.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Meter {
    /// The number of the window that `current` covers. Never decreases.
    window: u32,
    current: Counts,
    previous: Counts,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    messages: u32,
    bytes: u32,
}

impl Meter {
    #[inline]
    pub(crate) fn record(&mut self, payload: &[u8], now: MonotonicTime) {
        self.advance(now);
        let bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        self.current.messages = self.current.messages.saturating_add(1);
        self.current.bytes = self.current.bytes.saturating_add(bytes);
    }

    /// `age_ms` is for how long messages have been recorded.
    pub(crate) fn rate(mut self, age_ms: u64, now: MonotonicTime) -> Rate {
        self.advance(now);
        let current_start = u64::from(self.window) * WINDOW_MS;
        let covered_ms = WINDOW_MS + now.millis().saturating_sub(current_start);
        let seconds = age_ms.clamp(MIN_PERIOD_MS, covered_ms) as f64 / 1_000.0;
        let messages = f64::from(self.previous.messages) + f64::from(self.current.messages);
        let bytes = f64::from(self.previous.bytes) + f64::from(self.current.bytes);
        Rate {
            messages: messages / seconds,
            bytes: bytes / seconds,
        }
    }

    pub(crate) fn is_idle(mut self, now: MonotonicTime) -> bool {
        self.advance(now);
        self.current.messages == 0 && self.previous.messages == 0
    }

    /// `now` may be in an earlier window, because each reactor reads the clock once per turn.
    #[inline]
    fn advance(&mut self, now: MonotonicTime) {
        let window = (now.millis() / WINDOW_MS) as u32;
        if window <= self.window {
            return;
        }
        self.previous = if window == self.window + 1 {
            self.current
        } else {
            Counts::default()
        };
        self.current = Counts::default();
        self.window = window;
    }
}

/// A meter that one thread writes and others read, without a lock. A read that races with the
/// start of a window can be off by that window.
#[derive(Debug, Default)]
pub(crate) struct SharedMeter([AtomicU32; 5]);

impl SharedMeter {
    #[inline]
    pub(crate) fn record(&self, payload: &[u8], now: MonotonicTime) {
        let mut meter = self.get();
        meter.record(payload, now);
        let values = [
            meter.window,
            meter.current.messages,
            meter.current.bytes,
            meter.previous.messages,
            meter.previous.bytes,
        ];
        for (cell, value) in self.0.iter().zip(values) {
            cell.store(value, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn get(&self) -> Meter {
        let load = |index: usize| self.0[index].load(Ordering::Relaxed);
        let counts = |index: usize| Counts {
            messages: load(index),
            bytes: load(index + 1),
        };
        Meter {
            window: load(0),
            current: counts(1),
            previous: counts(3),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_rate_is_right_after_a_second_and_ends_with_the_messages() {
        let start = MonotonicTime::from_millis(1_230);
        let mut meter = Meter::default();
        for age_ms in (10..=20_000).step_by(10) {
            let now = start.plus_millis(age_ms);
            meter.record(&[0; 8], now);
            let rate = meter.rate(age_ms, now);
            if age_ms >= MIN_PERIOD_MS {
                assert_eq!(rate.messages.round() as u32, 100, "after {age_ms} ms");
                assert_eq!((rate.bytes / 8.0).round() as u32, 100);
            }
        }
        let later = start.plus_millis(30_000);
        assert!(meter.is_idle(later));
        assert_eq!(meter.rate(30_000, later), Rate::default());
    }
}
