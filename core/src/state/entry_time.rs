//! The time that goes into entries. It is the leader's wall clock, but the state's time never
//! goes back: after a clock that was ahead has been set right, or has stopped to lead, it would
//! stand still until the others have caught up, and nothing would become due. So it goes on at
//! half the pace instead.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_model::ids::Timestamp;
use tokio::time::Instant;

use crate::config::millis;
use crate::state::clock::WallClock;

pub(crate) struct EntryTime {
    clock: Arc<dyn WallClock>,
    /// The state's, as far as it is applied.
    reached: Box<dyn Fn() -> Timestamp + Send + Sync>,
    /// Since when the wall clock is behind, and the state's time then.
    behind: Mutex<Option<(Instant, Timestamp)>>,
}

impl EntryTime {
    pub(crate) fn new(
        clock: Arc<dyn WallClock>,
        reached: Box<dyn Fn() -> Timestamp + Send + Sync>,
    ) -> Self {
        Self {
            clock,
            reached,
            behind: Mutex::default(),
        }
    }

    /// Returns when the clock can be asked. What was due while no core ran would be put off, or be
    /// over at once, if the first entries went by the time of before.
    pub(crate) async fn ready(&self) {
        self.clock.ready().await;
    }

    /// The state's time if an entry were applied now.
    pub(crate) fn now(&self) -> Timestamp {
        let reached = (self.reached)();
        let mut behind = self.behind.lock().unwrap_or_else(PoisonError::into_inner);
        next(reached, self.clock.now(), Instant::now(), &mut behind)
    }
}

fn next(
    reached: Timestamp,
    wall: Timestamp,
    now: Instant,
    behind: &mut Option<(Instant, Timestamp)>,
) -> Timestamp {
    if wall >= reached {
        *behind = None;
        return wall;
    }
    let (since, from) = *behind.get_or_insert((now, reached));
    let passed = now.saturating_duration_since(since) / 2;
    let time = from.plus_millis(millis(passed));
    if time < reached {
        // Another leader has gone on faster meanwhile.
        *behind = Some((now, reached));
    }
    time.max(reached)
}

impl fmt::Debug for EntryTime {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("EntryTime")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// One entry a second, each applied at once.
    #[test]
    fn time_goes_on_when_the_clock_was_set_back_until_that_has_caught_up() {
        let (start, mut behind, mut reached) = (Instant::now(), None, Timestamp::new(0));
        let mut times = Vec::new();
        for (second, wall) in [0, 10_000, 2_000, 3_000, 4_000, 14_000, 15_000]
            .into_iter()
            .enumerate()
        {
            let now = start + Duration::from_secs(second as u64);
            reached = next(reached, Timestamp::new(wall), now, &mut behind);
            times.push(reached.get());
        }
        assert_eq!(times, [0, 10_000, 10_000, 10_500, 11_000, 14_000, 15_000]);
    }

    #[test]
    fn it_goes_on_from_where_another_leader_has_come() {
        let (start, mut behind) = (Instant::now(), None);
        let wall = Timestamp::new(5);
        let mut time = |reached, seconds| {
            let now = start + Duration::from_secs(seconds);
            next(Timestamp::new(reached), wall, now, &mut behind).get()
        };
        assert_eq!(time(10_000, 0), 10_000);
        assert_eq!(time(100_000, 60), 100_000);
        assert_eq!(time(100_000, 62), 101_000);
    }

    #[test]
    fn many_entries_a_millisecond_do_not_hold_it_up() {
        let (start, mut behind, mut reached) = (Instant::now(), None, Timestamp::new(10_000));
        for step in 0..=10_000 {
            let now = start + Duration::from_micros(step * 100);
            reached = next(reached, Timestamp::new(5), now, &mut behind);
        }
        assert_eq!(reached, Timestamp::new(10_500));
    }
}
