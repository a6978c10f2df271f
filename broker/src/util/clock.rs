//! The monotonic and wall clocks shared by all reactors.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_model::ids::Timestamp;
use quorate_mqtt::time::MonotonicTime;
// Tokio's `Instant` follows the OS's monotonic clock, or virtual time in the simulator.
use tokio::time::Instant;

/// Monotonic time counts from the clock's creation, so it is comparable across reactors.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    started_at: Instant,
    wall_clock: fn() -> Timestamp,
}

/// A time in microseconds, for measuring latencies. It wraps around after 71 minutes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PreciseTime(u32);

impl PreciseTime {
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.wrapping_sub(earlier.0).into())
    }
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self::with_wall_clock(system_time)
    }

    pub(crate) fn with_wall_clock(wall_clock: fn() -> Timestamp) -> Self {
        Self {
            started_at: Instant::now(),
            wall_clock,
        }
    }

    pub(crate) fn now(&self) -> MonotonicTime {
        self.monotonic_at(Instant::now())
    }

    pub(crate) fn precise_now(&self) -> PreciseTime {
        PreciseTime(self.started_at.elapsed().as_micros() as u32)
    }

    pub(crate) fn monotonic_at(&self, instant: Instant) -> MonotonicTime {
        let millis = instant
            .saturating_duration_since(self.started_at)
            .as_millis();
        MonotonicTime::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
    }

    /// The time of day, by this machine's clock, for display. Deadlines use the clocks of the
    /// `ControlPlane`.
    pub(crate) fn wall_now(&self) -> Timestamp {
        (self.wall_clock)()
    }
}

fn system_time() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    let millis = since_epoch.map_or(0, |since_epoch| since_epoch.as_millis());
    Timestamp::new(u64::try_from(millis).unwrap_or(u64::MAX))
}
