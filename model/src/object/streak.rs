//! The consecutive failures of a queue's consumer, and when it may be probed with another job.
//!
//! A reactor keeps a streak for each of its members, and the leader one for each reactor. Neither is
//! replicated.

/// This many failures in a row make a consumer suspect.
const SUSPECT_AFTER: u32 = 5;
const MAX_PROBE_INTERVAL_MS: u64 = 15_000;

/// Its times are on the owner's clock: monotonic in a reactor, and cluster time on the leader.
#[derive(Debug, Default)]
pub struct FailureStreak {
    count: u32,
    since_ms: u64,
    latest_ms: u64,
}

impl FailureStreak {
    pub const fn on_failed(&mut self, now_ms: u64) {
        if self.count == 0 {
            self.since_ms = now_ms;
        }
        self.latest_ms = now_ms;
        self.count = self.count.saturating_add(1);
    }

    /// One timeout suffices, so that no job waits any longer for a consumer that hangs.
    pub fn on_timed_out(&mut self, now_ms: u64) {
        self.on_failed(now_ms);
        self.count = self.count.max(SUSPECT_AFTER);
    }

    pub const fn is_failing(&self) -> bool {
        self.count > 0
    }

    pub const fn is_suspect(&self) -> bool {
        self.count >= SUSPECT_AFTER
    }

    /// The wait is as long as the streak has lasted. It therefore doubles with each failed probe,
    /// and a healthy consumer that meets a few bad jobs hardly waits.
    pub fn is_probe_due(&self, now_ms: u64) -> bool {
        let lasted_ms = self.latest_ms.saturating_sub(self.since_ms);
        now_ms.saturating_sub(self.latest_ms) >= lasted_ms.min(MAX_PROBE_INTERVAL_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_for_a_probe_doubles_up_to_its_limit() {
        let mut streak = FailureStreak::default();
        for now_ms in [1_000, 2_000, 3_000, 4_000] {
            streak.on_failed(now_ms);
            assert!(streak.is_failing() && !streak.is_suspect());
        }
        let mut now_ms = 5_000;
        for wait_ms in [4_000, 8_000, 15_000, 15_000] {
            streak.on_failed(now_ms);
            now_ms += wait_ms;
            assert!(streak.is_suspect());
            assert!(!streak.is_probe_due(now_ms - 1) && streak.is_probe_due(now_ms));
        }
    }
}
