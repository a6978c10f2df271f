//! Bounds what one node's monotonic clock can tell about another's, which runs at a different rate.

use std::time::Duration;

use tokio::time::Instant;

/// The rates of two clocks differ by at most one part in this many.
const DRIFT_DIVISOR: u32 = 24;

/// How much more than `duration` another clock can measure for the same interval.
pub(super) fn drift_margin(duration: Duration) -> Duration {
    duration / DRIFT_DIVISOR
}

/// The uptime that a core reported in response to a request.
#[derive(Clone, Copy, Debug)]
pub struct UptimeSample {
    /// When this node sent the request, which was before the core read its uptime.
    pub requested_at: Instant,
    pub uptime: Duration,
}

impl UptimeSample {
    /// An upper bound on the core's uptime. It also holds for a later run of that core, whose
    /// uptime is lower. An earlier run has ended, and handles no request.
    pub fn max_uptime(self, now: Instant) -> Duration {
        let elapsed = now - self.requested_at;
        let margin = drift_margin(elapsed);
        self.uptime.saturating_add(elapsed + margin)
    }
}
