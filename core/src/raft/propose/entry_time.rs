//! Timestamps for Raft entries: the leader's wall clock, adjusted so that the replicated state's
//! time (the latest timestamp of any applied entry) never goes backwards.
//!
//! The leader's wall clock can be behind the state's time: after a fast clock is corrected, or
//! after a leader with a fast clock is replaced. Freezing the timestamps until the clock caught up
//! would stop sessions, tokens and retained messages from expiring, so the timestamps advance at
//! half speed instead.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::Timestamp;
use tokio::time::Instant;

use crate::clock::WallClock;
use crate::config::millis;

pub(crate) struct EntryTime {
    clock: Arc<dyn WallClock>,
    /// Returns the latest timestamp of any applied entry.
    state_time: Box<dyn Fn() -> Timestamp + Send + Sync>,
    /// When the wall clock fell behind, and the state's time at that instant.
    behind_since: Mutex<Option<(Instant, Timestamp)>>,
}

impl EntryTime {
    pub(crate) fn new(
        clock: Arc<dyn WallClock>,
        state_time: Box<dyn Fn() -> Timestamp + Send + Sync>,
    ) -> Self {
        Self {
            clock,
            state_time,
            behind_since: Mutex::default(),
        }
    }

    /// Waits until the wall clock is usable: a clock that follows the other nodes' clocks must
    /// first hear from them. Entries written before then could carry a wrong time, which would make
    /// expiries fire too early or too late.
    pub(crate) async fn ready(&self) {
        self.clock.ready().await;
    }

    /// The timestamp that the state would have if an entry were applied now.
    pub(crate) fn now(&self) -> Timestamp {
        let state_time = (self.state_time)();
        let mut behind_since = self.behind_since.lock();
        let wall_time = self.clock.now();
        let now = Instant::now();
        next_timestamp(state_time, wall_time, now, &mut behind_since)
    }
}

/// Returns `wall_time`, unless that is behind `state_time`. The result then advances at half the
/// rate of the monotonic clock `now`, from the starting point recorded in `behind_since`.
fn next_timestamp(
    state_time: Timestamp,
    wall_time: Timestamp,
    now: Instant,
    behind_since: &mut Option<(Instant, Timestamp)>,
) -> Timestamp {
    if wall_time >= state_time {
        *behind_since = None;
        return wall_time;
    }
    let (since, start_time) = *behind_since.get_or_insert((now, state_time));
    let advance = now.saturating_duration_since(since) / 2;
    let time = start_time.plus_millis(millis(advance));
    if time < state_time {
        // Another leader has advanced the time further; restart from there.
        *behind_since = Some((now, state_time));
    }
    time.max(state_time)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Simulates one entry per second, each applied immediately.
    #[test]
    fn advances_at_half_speed_until_clock_catches_up() {
        let start = Instant::now();
        let mut behind_since = None;
        let mut state_time = Timestamp::new(0);
        let mut times = Vec::new();
        for (second, wall_time) in [0, 10_000, 2_000, 3_000, 4_000, 14_000, 15_000]
            .into_iter()
            .enumerate()
        {
            let now = start + Duration::from_secs(second as u64);
            let wall_time = Timestamp::new(wall_time);
            state_time = next_timestamp(state_time, wall_time, now, &mut behind_since);
            times.push(state_time.get());
        }
        assert_eq!(times, [0, 10_000, 10_000, 10_500, 11_000, 14_000, 15_000]);
    }

    #[test]
    fn continues_from_time_set_by_another_leader() {
        let start = Instant::now();
        let mut behind_since = None;
        let wall_time = Timestamp::new(5);
        let mut timestamp_at = |state_time, seconds| {
            let now = start + Duration::from_secs(seconds);
            let state_time = Timestamp::new(state_time);
            next_timestamp(state_time, wall_time, now, &mut behind_since).get()
        };
        assert_eq!(timestamp_at(10_000, 0), 10_000);
        assert_eq!(timestamp_at(100_000, 60), 100_000);
        assert_eq!(timestamp_at(100_000, 62), 101_000);
    }

    #[test]
    fn sub_millisecond_steps_still_advance_time() {
        let start = Instant::now();
        let mut behind_since = None;
        let mut state_time = Timestamp::new(10_000);
        for step in 0..=10_000 {
            let now = start + Duration::from_micros(step * 100);
            state_time = next_timestamp(state_time, Timestamp::new(5), now, &mut behind_since);
        }
        assert_eq!(state_time, Timestamp::new(10_500));
    }
}
