//! The one clock of a broker's reactors.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_model::ids::Timestamp;
use quorate_mqtt::moment::MonotonicTime;
// The machine's, unless a simulator has its own.
use tokio::time::Instant;

/// Moments count from its making, so they are the same on all reactors.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    started: Instant,
    wall: fn() -> Timestamp,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self::with_wall(system_time)
    }

    pub(crate) fn with_wall(wall: fn() -> Timestamp) -> Self {
        Self {
            started: Instant::now(),
            wall,
        }
    }

    pub(crate) fn now(&self) -> MonotonicTime {
        self.moment_of(Instant::now())
    }

    pub(crate) fn moment_of(&self, at: Instant) -> MonotonicTime {
        let millis = at.saturating_duration_since(self.started).as_millis();
        MonotonicTime::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
    }

    /// The wall clock, for what outlives the process.
    pub(crate) fn wall_now(&self) -> Timestamp {
        (self.wall)()
    }
}

fn system_time() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let millis = since.map_or(0, |since| since.as_millis());
    Timestamp::new(u64::try_from(millis).unwrap_or(u64::MAX))
}
