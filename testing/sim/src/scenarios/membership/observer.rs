//! Reports a node's state to the oracle after every applied entry and installed snapshot.

use std::sync::Arc;

use quorate_core::ApplyObserver;
use quorate_model::state::ClusterState;
use quorate_model::state::reply::Applied;

use crate::engine::oracle::validate_periodically;
use crate::scenarios::membership::Process;
use crate::scenarios::membership::event::{AppliedState, MemberRecord, Observation};

pub struct Observer {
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
        let revision = state.revision();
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
            tombstones: state.tombstones().collect(),
            membership_events: new_events.map(|(_, event)| event.kind.clone()).collect(),
        }));
    }
}

impl ApplyObserver for Observer {
    fn applied(&self, state: &ClusterState, _: Option<&Applied>) {
        validate_periodically(state);
        self.report(state, false);
    }

    fn restored(&self, state: &ClusterState) {
        state.validate();
        self.report(state, true);
    }
}
