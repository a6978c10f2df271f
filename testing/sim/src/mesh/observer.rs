//! Hands on to the broker what a core applies, and tells the oracle of it.

use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_broker::Peers;
use quorate_core::ApplyObserver;
use quorate_model::state::ClusterState;
use quorate_model::state::change::Change;
use quorate_model::state::reply::Applied;
use quorate_wiring::BrokerObserver;

use crate::mesh::event::{Cursor, Life, Observation, Step, ViewDigest};
use crate::mesh::process::Process;

/// Entries between two full checks of a state, which take time.
const VALIDATE_EVERY: u64 = 64;

pub struct Observer {
    process: Arc<Process>,
    heeding: BrokerObserver,
}

impl Observer {
    pub fn new(process: Arc<Process>, neighbours: Peers) -> Self {
        Self {
            process,
            heeding: BrokerObserver::new(neighbours),
        }
    }

    fn observe(&self, state: &ClusterState, lives: Vec<Life>) {
        let sessions = state.kept_sessions();
        let cursors = sessions.cursors().map(|(session, position)| Cursor {
            session: session.get(),
            shard: position.shard,
            next: position.next.get(),
        });
        self.process.observe(Observation::Applied(Step {
            revision: state.revision().get(),
            digest: ViewDigest(state.view().digest().get()),
            lives,
            cursors: cursors.collect(),
        }));
    }
}

impl ApplyObserver for Observer {
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>) {
        self.heeding.applied(state, applied);
        if self.process.world.plan.measured_changes.is_some() {
            return;
        }
        if state.revision().get().is_multiple_of(VALIDATE_EVERY) {
            state.validate();
        }
        let changes = applied.iter().flat_map(|applied| &applied.changes);
        let lives = changes.filter_map(|change| match change {
            Change::MemberSet(member) => Some(Life::of(member)),
            _ => None,
        });
        self.observe(state, lives.collect());
    }

    fn heeded(&self) -> BoxFuture<'static, ()> {
        self.heeding.heeded()
    }

    fn restored(&self, state: &ClusterState) {
        self.heeding.restored(state);
        state.validate();
        let members = state.view().members();
        self.observe(state, members.map(Life::of).collect());
    }
}
