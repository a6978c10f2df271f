//! The load generator's monotonic clock, used for message timestamps and latency measurements.

use std::time::Instant;

/// Counts nanoseconds since it was started.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    pub fn start() -> Self {
        Self {
            start: Instant::now(),
        }
    }

    pub fn now_ns(&self) -> u64 {
        // The cast truncates only after 584 years.
        self.start.elapsed().as_nanos() as u64
    }
}
