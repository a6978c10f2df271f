//! Reports every entry that a node applies, and every snapshot that it restores, to the oracle (the
//! Raft scenario's invariant checker).

use std::sync::Arc;

use quorate_core::ApplyObserver;
use quorate_model::state::ClusterState;
use quorate_model::state::reply::Applied;

use crate::event::{Observation, StateSummary};
use crate::node::World;
use crate::runtime::lock;
use crate::workload;

/// Number of entries between full consistency checks of the state, which are slow.
const VALIDATE_INTERVAL_ENTRIES: u64 = 64;

#[derive(Debug)]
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
            // The chain hash covers all entries applied so far. The digests hash the current
            // tables: all of them, and the view (the part that nodes outside Raft also hold).
            chain_hash: state.chain_hash().get(),
            state_digest: state.digest().get(),
            view_digest: state.view().digest().get(),
            changes: applied.map_or_else(Vec::new, |applied| applied.changes.clone()),
            outcomes: applied.map_or_else(Vec::new, |applied| applied.outcomes.clone()),
            // The node that owns each MQTT client ID for which the simulated load is competing now.
            owners: workload::active_client_ids(now_ms)
                .into_iter()
                .map(|client| (client, workload::owner_of(state, client)))
                .collect(),
        }
    }
}

impl ApplyObserver for Observer {
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>) {
        if state
            .revision()
            .get()
            .is_multiple_of(VALIDATE_INTERVAL_ENTRIES)
        {
            state.validate();
        }
        let summary = self.summarize(state, applied);
        lock(&self.world.oracle).observe(self.node, Observation::Applied(summary));
    }

    fn restored(&self, state: &ClusterState) {
        state.validate();
        let summary = self.summarize(state, None);
        lock(&self.world.oracle).observe(self.node, Observation::Restored(summary));
    }
}
