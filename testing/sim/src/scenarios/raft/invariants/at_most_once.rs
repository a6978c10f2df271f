//! A retried command takes effect at most once, and the retry receives the original reply.
//!
//! Every change to an object must be matched by its own client operation: either one acknowledged
//! at that revision, or one that was never acknowledged.

use std::collections::BTreeMap;

use quorate_model::state::reply::Replies;

use super::{Invariant, Plan, RunRecord};
use crate::scenarios::raft::event::{Event, Observation, StateSummary};
use crate::scenarios::raft::history::{Action, History, Object, Outcome};

#[derive(Debug, Default)]
pub(super) struct AtMostOnceApply {
    /// The replies to the requests that first took effect at each revision.
    original_replies: BTreeMap<u64, Vec<Replies>>,
}

/// Counts of the operations that wrote one value to one object and are not yet matched to a change.
#[derive(Debug, Default)]
struct UnmatchedWrites {
    /// Number of acknowledged writes, by revision.
    acknowledged: BTreeMap<u64, u64>,
    unacknowledged: u64,
}

impl Invariant<Plan> for AtMostOnceApply {
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(summary) = &event.observation else {
            return Ok(());
        };
        self.original_replies
            .entry(summary.revision)
            .or_insert_with(|| new_replies(summary));
        for replies in summary.deduplicated_replies() {
            let original = self.original_replies.get(&replies.revision.get());
            if !original.is_some_and(|original| original.contains(replies)) {
                return Err(format!(
                    "at revision {} a retried request received {replies:?}, \
                     which differs from its original reply",
                    summary.revision
                ));
            }
        }
        Ok(())
    }

    fn check_final(&mut self, record: &RunRecord) -> Result<(), String> {
        let mut unmatched = count_writes(&record.history);
        for (object, changes) in record.journal.registers() {
            for (revision, value) in changes {
                // A route is also removed without a write, when its node restarts.
                let may_be_route_expiry = matches!(object, Object::Route(..)) && value.is_none();
                let writes = unmatched.entry((object, *value)).or_default();
                if !may_be_route_expiry && !writes.take(*revision) {
                    return Err(format!(
                        "revision {revision} set {object:?} to {value:?} without a matching operation"
                    ));
                }
            }
        }
        Ok(())
    }
}

impl UnmatchedWrites {
    /// Consumes one write that could have taken effect at `revision`. Returns `false` if none
    /// remains.
    fn take(&mut self, revision: u64) -> bool {
        let acknowledged = self.acknowledged.entry(revision).or_default();
        let remaining = if *acknowledged > 0 {
            acknowledged
        } else {
            &mut self.unacknowledged
        };
        let is_available = *remaining > 0;
        *remaining = remaining.saturating_sub(1);
        is_available
    }
}

/// The replies to the requests that first took effect in this entry. Replies to retries carry an
/// earlier revision.
fn new_replies(summary: &StateSummary) -> Vec<Replies> {
    let accepted = summary.outcomes.iter().flatten();
    let original = accepted.filter(|replies| replies.revision.get() == summary.revision);
    original.cloned().collect()
}

/// Counts the clients' writes by object and value, leaving out those known to have failed.
fn count_writes(history: &History) -> BTreeMap<(Object, Option<u64>), UnmatchedWrites> {
    let mut unmatched: BTreeMap<_, UnmatchedWrites> = BTreeMap::new();
    for operation in history.operations() {
        let Action::Write(object, value) = operation.action else {
            continue;
        };
        let writes = unmatched.entry((object, value)).or_default();
        match operation.outcome {
            Outcome::Acknowledged { revision, .. } => {
                *writes.acknowledged.entry(revision).or_default() += 1;
            }
            Outcome::Pending | Outcome::Unknown { .. } => writes.unacknowledged += 1,
            Outcome::Failed { .. } => {}
        }
    }
    unmatched
}
