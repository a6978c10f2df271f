//! Why a round of retention ended early, and when to warn about it.

use std::time::Duration;

use quorate_transport::LogError;
use tokio::time::Instant;
use tokio::time::error::Elapsed;

use crate::message_log::index::IndexError;
use crate::raft::propose::proposer::ProposeError;
use crate::raft::read::reader::ReadError;

/// Failures must last this long to cause a warning, so that an election causes none.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The next round tries again, if this core is still the leader.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RetentionError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("a command was not committed in time")]
    CommitTimeout(#[from] Elapsed),
    #[error("this core is no longer the leader")]
    NotLeader,
}

/// The rounds that have failed since the last successful one.
#[derive(Debug, Default)]
pub(crate) struct FailureStreak {
    next_warning: Option<Instant>,
}

impl FailureStreak {
    pub(crate) const fn record_success(&mut self) {
        self.next_warning = None;
    }

    /// Returns whether to warn, which is once for each `WARNING_INTERVAL` of failures.
    pub(crate) fn record_failure(&mut self, now: Instant) -> bool {
        let next_warning = self.next_warning.get_or_insert(now + WARNING_INTERVAL);
        let is_due = now >= *next_warning;
        if is_due {
            *next_warning = now + WARNING_INTERVAL;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_failures_are_warned_about_once_a_minute() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut streak = FailureStreak::default();
        assert!(!streak.record_failure(at(0)));
        streak.record_success();
        let warnings = [70, 129, 130, 131, 190].map(|second| streak.record_failure(at(second)));
        assert_eq!(warnings, [false, false, true, false, true]);
    }
}
