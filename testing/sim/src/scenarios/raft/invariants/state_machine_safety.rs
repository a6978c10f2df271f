//! All nodes have the same state at the same revision. Also, applying the changes that each entry
//! emits to an empty view, as a replicant does, reproduces the view of the cores.

use std::collections::BTreeMap;

use quorate_model::state::view::ClusterView;

use super::{Invariant, Plan};
use crate::scenarios::raft::event::{Event, Observation, StateSummary};

#[derive(Debug)]
pub(super) struct StateMachineSafety {
    /// By revision: the state digest, the view digest and the node that reported them first.
    digests: BTreeMap<u64, (u128, u128, u64)>,
    /// A view built only from the emitted changes, as on a replicant.
    replica_view: ClusterView,
}

impl Default for StateMachineSafety {
    fn default() -> Self {
        Self {
            digests: BTreeMap::new(),
            replica_view: ClusterView::new(0),
        }
    }
}

impl Invariant<Plan> for StateMachineSafety {
    fn name(&self) -> &'static str {
        "state machine safety"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let (summary, is_restored) = match &event.observation {
            Observation::Applied(summary) => (summary, false),
            Observation::Restored(summary) => (summary, true),
            _ => return Ok(()),
        };
        if let Some(expected) = self.digests.get(&summary.revision) {
            return check_digests(summary, *expected);
        }
        // This is the first report of the revision, so its changes reach `replica_view` only once.
        let first_report = (summary.state_digest, summary.view_digest, event.machine);
        self.digests.insert(summary.revision, first_report);
        // Some node must have applied, and so reported, a revision before a snapshot of it can
        // exist.
        if is_restored {
            return Err(format!(
                "restored a snapshot of revision {}, which no node has applied",
                summary.revision
            ));
        }
        self.check_replica_view(summary)
    }
}

impl StateMachineSafety {
    fn check_replica_view(&mut self, summary: &StateSummary) -> Result<(), String> {
        for change in &summary.changes {
            self.replica_view.apply_change(change);
        }
        let replica_digest = self.replica_view.digest().get();
        if replica_digest == summary.view_digest {
            Ok(())
        } else {
            Err(format!(
                "applying the changes up to revision {} gives digest {replica_digest:032x}, \
                 but the view has {:032x}",
                summary.revision, summary.view_digest
            ))
        }
    }
}

fn check_digests(
    summary: &StateSummary,
    (state_digest, view_digest, first_node): (u128, u128, u64),
) -> Result<(), String> {
    if (summary.state_digest, summary.view_digest) == (state_digest, view_digest) {
        return Ok(());
    }
    Err(format!(
        "at revision {} the state and view digests are {:032x} and {:032x}, \
         but node {first_node} has {state_digest:032x} and {view_digest:032x}",
        summary.revision, summary.state_digest, summary.view_digest
    ))
}
