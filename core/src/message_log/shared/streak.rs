//! The consecutive failures of a queue's consumer, and when it may be probed with another job.
//!
//! A reactor applies the same rules to its members, in
//! `broker/src/messaging/objects/queues/streak.rs`.

use quorate_model::ids::Timestamp;
use quorate_model::message_log::objects::Failure;

/// This many failures in a row make a consumer suspect.
const SUSPECT_AFTER: u32 = 5;
const MAX_PROBE_INTERVAL_MS: u64 = 15_000;

#[derive(Default)]
pub(super) struct FailureStreak {
    count: u32,
    since: Timestamp,
    latest: Timestamp,
}

impl FailureStreak {
    pub(super) fn on_failed(&mut self, failure: &Failure, now: Timestamp) {
        if *failure == Failure::Expired {
            return;
        }
        if self.count == 0 {
            self.since = now;
        }
        self.latest = now;
        self.count = self.count.saturating_add(1);
        // One timeout suffices, so that no job waits any longer for a consumer that hangs.
        if *failure == Failure::TimedOut {
            self.count = self.count.max(SUSPECT_AFTER);
        }
    }

    pub(super) const fn is_suspect(&self) -> bool {
        self.count >= SUSPECT_AFTER
    }

    /// The wait is as long as the streak has lasted, so it doubles with each failed probe.
    pub(super) fn is_probe_due(&self, now: Timestamp) -> bool {
        let lasted_ms = self.latest.millis_since(self.since);
        now.millis_since(self.latest) >= lasted_ms.min(MAX_PROBE_INTERVAL_MS)
    }
}
