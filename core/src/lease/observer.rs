//! Copies what leases depend on out of the cluster state, so that no renewal waits for its lock.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::Origin;
use quorate_model::state::ClusterState;
use quorate_model::state::change::Change;
use quorate_model::state::reply::Applied;
use quorate_transport::{LeaseHolder, Supporter};
use tokio::time::Instant;

use crate::state::observer::ApplyObserver;

pub(crate) struct LeaseObserver {
    pub(crate) origin: Origin,
    pub(crate) supporter: Arc<Mutex<Supporter>>,
    pub(crate) holder: Arc<LeaseHolder>,
    /// Sees each entry first, so that the broker has its notices before a new lease takes effect.
    pub(crate) inner: Arc<dyn ApplyObserver>,
}

impl LeaseObserver {
    fn observe(&self, state: &ClusterState) {
        self.supporter.lock().observe(state, Instant::now());
        self.holder.observe(state.view(), self.origin);
    }
}

impl ApplyObserver for LeaseObserver {
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>) {
        self.inner.applied(state, applied);
        // An entry without commands may have changed the voters.
        if applied.is_none_or(|applied| applied.changes.iter().any(Change::affects_members)) {
            self.observe(state);
        }
    }

    fn restored(&self, state: &ClusterState) {
        self.inner.restored(state);
        self.observe(state);
    }
}
