//! Reports every entry that a node applies, and every snapshot that it restores, to the oracle.

use std::sync::Arc;

use quorate_core::ApplyObserver;
use quorate_model::state::ClusterState;
use quorate_model::state::reply::Applied;

use crate::engine::oracle::validate_periodically;
use crate::engine::runtime::lock;
use crate::scenarios::raft::event::{Observation, StateSummary};
use crate::scenarios::raft::{World, workload};

pub struct Observer {
    node: u64,
    world: Arc<World>,
}

impl Observer {
    pub fn new(node: u64, world: Arc<World>) -> Self {
        Self { node, world }
    }

    /// `applied` is the result of the entry's commands; `None` if it had none, or after a restore.
    fn summarize(&self, state: &ClusterState, applied: Option<&Applied>) -> StateSummary {
        let now_ms = lock(&self.world.oracle).now() / 1_000;
        StateSummary {
            revision: state.revision().get(),
            chain_hash: state.chain_hash().get(),
            state_digest: state.digest().get(),
            view_digest: state.view().digest().get(),
            changes: applied.map_or_else(Vec::new, |applied| applied.changes.clone()),
            outcomes: applied.map_or_else(Vec::new, |applied| applied.outcomes.clone()),
            owners: workload::active_client_ids(now_ms)
                .into_iter()
                .map(|client| (client, workload::owner_of(state, client)))
                .collect(),
        }
    }
}

impl ApplyObserver for Observer {
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>) {
        validate_periodically(state);
        let summary = self.summarize(state, applied);
        self.world.observe(self.node, Observation::Applied(summary));
    }

    fn restored(&self, state: &ClusterState) {
        state.validate();
        let summary = self.summarize(state, None);
        self.world
            .observe(self.node, Observation::Restored(summary));
    }
}
