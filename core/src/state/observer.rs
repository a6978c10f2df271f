//! Who is told of every step of the replicated state.

use std::future::ready;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::state::ClusterState;
use quorate_model::state::reply::Applied;

/// Called in revision order, under the state's write lock: it must be quick
/// and must not call back into the core.
pub trait ApplyObserver: Send + Sync + 'static {
    /// `applied` is none for an entry that is no batch (blank, membership).
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>);

    /// The state was replaced by a snapshot's.
    fn restored(&self, state: &ClusterState);

    /// Returns when all has been done that follows from what was applied before the call.
    fn heeded(&self) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }
}

/// Watches nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoObserver;

impl ApplyObserver for NoObserver {
    fn applied(&self, _: &ClusterState, _: Option<&Applied>) {}

    fn restored(&self, _: &ClusterState) {}
}
