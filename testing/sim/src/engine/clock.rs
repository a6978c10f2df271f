//! A node's simulated wall clock: simulated time plus the offset left by injected clock jumps.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use quorate_core::TimeSource;
use quorate_model::ids::Timestamp;

/// Wall-clock time at the start of every simulation, since the Unix epoch (January 2027).
pub const START_TIME: Duration = Duration::from_secs(1_800_000_000);

#[derive(Debug, Default)]
pub struct SimClock {
    offset_ms: AtomicI64,
}

impl SimClock {
    /// Moves the clock forwards, or backwards if `by_ms` is negative.
    pub fn jump(&self, by_ms: i64) {
        self.offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }
}

impl TimeSource for SimClock {
    fn now(&self) -> Timestamp {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        let millis = (START_TIME + elapsed).as_millis() as i64;
        let with_offset = millis.saturating_add(self.offset_ms.load(Ordering::Relaxed));
        Timestamp::new(with_offset.max(0) as u64)
    }
}
