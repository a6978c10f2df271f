//! An invariant of the Raft simulation: within a bounded time after the injected faults end, every
//! node serves writes and reads again and all nodes reach the same revision (Raft log index).

use std::time::Duration;

use super::{Invariant, RunRecord};

/// Time allowed for recovery: a few seconds for an election, plus a snapshot transfer or a change
/// of voters.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Liveness;

impl Invariant for Liveness {
    fn name(&self) -> &'static str {
        "liveness"
    }

    fn check_final(&mut self, record: &RunRecord<'_>) -> Result<(), String> {
        match record.recovery {
            Some(recovery) if recovery <= RECOVERY_TIMEOUT => Ok(()),
            Some(_) | None => Err(format!(
                "the cluster did not recover within {RECOVERY_TIMEOUT:?} of the last fault; \
                 final (node, revision) pairs: {:?}",
                record.revisions()
            )),
        }
    }
}
