//! Applies a sink's `max_rate` to the outputs of `FOREACH`. Their number is unknown when a request
//! starts, so all attempts reserve the time for each chunk here.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How much of the time that a timer was late a paced sink makes up for.
pub(super) const RATE_SLACK: Duration = Duration::from_millis(5);

pub(super) struct OutputRate {
    per_second: usize,
    reserved_until: Mutex<Instant>,
}

impl OutputRate {
    pub(super) fn new(per_second: usize, now: Instant) -> Self {
        Self {
            per_second,
            reserved_until: Mutex::new(now),
        }
    }

    pub(super) fn reserved_until(&self) -> Instant {
        *self.reserved_until.lock()
    }

    /// Returns when a chunk of this many outputs may be sent.
    pub(super) fn reserve(&self, outputs: usize, now: Instant) -> Instant {
        let mut reserved_until = self.reserved_until.lock();
        if now > *reserved_until + RATE_SLACK {
            *reserved_until = now;
        }
        let start = *reserved_until;
        *reserved_until += Duration::from_secs_f64(outputs as f64 / self.per_second as f64);
        start
    }
}
