//! Limits a recurring log message to once a minute, across all threads.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_mqtt::time::MonotonicTime;

const INTERVAL_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct LogThrottle {
    /// The earliest time for the next message, in monotonic milliseconds.
    not_before: AtomicU64,
}

impl LogThrottle {
    /// Returns `true` to at most one caller per interval.
    pub(crate) fn should_log(&self, now: MonotonicTime) -> bool {
        let not_before = self.not_before.load(Ordering::Relaxed);
        if now.millis() < not_before {
            return false;
        }
        let next_allowed = now.plus_millis(INTERVAL_MS).millis();
        let success = Ordering::Relaxed;
        let failure = Ordering::Relaxed;
        let shared_not_before = &self.not_before;
        shared_not_before
            .compare_exchange(not_before, next_allowed, success, failure)
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_at_most_once_per_interval() {
        let throttle = LogThrottle::default();
        let should_log_at = |millis| throttle.should_log(MonotonicTime::from_millis(millis));
        assert_eq!(
            [should_log_at(0), should_log_at(0), should_log_at(59_999)],
            [true, false, false]
        );
        assert_eq!(
            [should_log_at(60_000), should_log_at(60_001)],
            [true, false]
        );
    }
}
