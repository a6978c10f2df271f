//! Watches one node's replicated state in the simulation of cores (Raft nodes) that join and leave
//! a cluster. After every applied entry and installed snapshot, it reports the state to the
//! *oracle*, which checks invariants across all nodes.

use std::sync::Arc;

use quorate_core::ApplyObserver;
use quorate_model::state::ClusterState;
use quorate_model::state::reply::Applied;

use crate::membership::event::{AppliedState, MemberRecord, Observation};
use crate::membership::process::Process;

/// Number of entries between calls to `validate`, which asserts all invariants of the state and is
/// expensive.
const VALIDATE_INTERVAL: u64 = 64;

pub struct Observer {
    /// The simulated node process, which passes observations to the oracle.
    process: Arc<Process>,
}

impl Observer {
    pub fn new(process: Arc<Process>) -> Self {
        Self { process }
    }

    fn report(&self, state: &ClusterState, is_from_snapshot: bool) {
        // There is nothing to report until the cluster has been formed.
        let Some(cluster) = state.view().cluster() else {
            return;
        };
        // The Raft index of the last applied entry.
        let revision = state.revision();
        // The state keeps a history of cluster events, such as joins. Select this entry's.
        let new_events = state
            .events()
            .filter(|(event_revision, _)| *event_revision == revision);
        self.process.observe(Observation::Applied(AppliedState {
            cluster: cluster.id,
            revision: revision.get(),
            digest: state.digest().get(),
            is_from_snapshot,
            members: state
                .view()
                .members()
                .map(MemberRecord::from_member)
                .collect(),
            // The IDs of removed nodes.
            tombstones: state.tombstones().collect(),
            membership_events: new_events.map(|(_, event)| event.kind.clone()).collect(),
        }));
    }
}

impl ApplyObserver for Observer {
    fn applied(&self, state: &ClusterState, _: Option<&Applied>) {
        if state.revision().get().is_multiple_of(VALIDATE_INTERVAL) {
            state.validate();
        }
        self.report(state, false);
    }

    fn restored(&self, state: &ClusterState) {
        state.validate();
        self.report(state, true);
    }
}
