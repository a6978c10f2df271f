//! A member's consecutive failures, and when it may be probed with another job.
//!
//! The leader applies the same rules to whole reactors, in `core/src/message_log/shared/streak.rs`.

use quorate_mqtt::time::MonotonicTime;

/// This many failures in a row make a member suspect.
const SUSPECT_AFTER: u32 = 5;
const MAX_PROBE_INTERVAL_MS: u64 = 15_000;

#[derive(Debug, Default)]
pub(super) struct FailureStreak {
    count: u32,
    since: MonotonicTime,
    probe_at: MonotonicTime,
}

impl FailureStreak {
    /// The wait for a probe is as long as the streak has lasted. It therefore doubles, and a healthy
    /// member that meets a few bad jobs hardly waits.
    pub(super) fn on_failed(&mut self, now: MonotonicTime) {
        if self.count == 0 {
            self.since = now;
        }
        self.count = self.count.saturating_add(1);
        let wait_ms = self.since.millis_until(now).min(MAX_PROBE_INTERVAL_MS);
        self.probe_at = now.plus_millis(wait_ms);
    }

    /// One timeout suffices, so that no job waits any longer for a member that hangs.
    pub(super) fn on_timed_out(&mut self, now: MonotonicTime) {
        self.on_failed(now);
        self.count = self.count.max(SUSPECT_AFTER);
    }

    pub(super) const fn is_failing(&self) -> bool {
        self.count > 0
    }

    pub(super) const fn is_suspect(&self) -> bool {
        self.count >= SUSPECT_AFTER
    }

    pub(super) fn is_probe_due(&self, now: MonotonicTime) -> bool {
        self.probe_at <= now
    }
}
