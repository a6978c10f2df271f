//! Passes each of a core's state changes to the production observer, then reports it to the oracle.

use std::sync::Arc;

use quorate_broker::Peers;
use quorate_core::ApplyObserver;
use quorate_model::stable_hash::stable_hash;
use quorate_model::state::ClusterState;
use quorate_model::state::change::Change;
use quorate_model::state::reply::Applied;
use quorate_wiring::BrokerObserver;

use crate::engine::oracle::validate_periodically;
use crate::scenarios::full_cluster::Process;
use crate::scenarios::full_cluster::event::{
    AppliedState, Cursor, MemberStatus, Observation, ViewDigest,
};

pub struct Observer {
    process: Arc<Process>,
    broker_observer: BrokerObserver,
}

impl Observer {
    pub fn new(process: Arc<Process>, peers: Peers) -> Self {
        Self {
            process,
            broker_observer: BrokerObserver::new(peers),
        }
    }

    fn report(&self, state: &ClusterState, members: Vec<MemberStatus>) {
        let sessions = state.sessions_snapshot();
        let cursors = sessions.cursors().map(|(session, position)| Cursor {
            reader: session.get(),
            shard: position.shard,
            next: position.next.get(),
        });
        let group_cursors = sessions
            .group_cursors()
            .map(|(filter, since, position)| Cursor {
                reader: stable_hash(since.get(), filter.as_str().as_bytes()),
                shard: position.shard,
                next: position.next.get(),
            });
        self.process.observe(Observation::Applied(AppliedState {
            revision: state.revision().get(),
            digest: ViewDigest(state.view().digest().get()),
            members,
            cursors: cursors.chain(group_cursors).collect(),
        }));
    }
}

impl ApplyObserver for Observer {
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>) {
        self.broker_observer.applied(state, applied);
        // A benchmark run measures replication lag and skips the checks.
        if self.process.world.plan.benchmark_rate.is_some() {
            return;
        }
        validate_periodically(state);
        let changes = applied.iter().flat_map(|applied| &applied.changes);
        let members = changes.filter_map(|change| match change {
            Change::MemberSet(member) => Some(MemberStatus::from_member(member)),
            _ => None,
        });
        self.report(state, members.collect());
    }

    fn restored(&self, state: &ClusterState) {
        self.broker_observer.restored(state);
        state.validate();
        let members = state.view().members();
        self.report(state, members.map(MemberStatus::from_member).collect());
    }
}
