//! The callback through which other components follow changes to the replicated cluster state.

use quorate_model::state::ClusterState;
use quorate_model::state::reply::Applied;

/// Observes the Raft state machine. `applied` and `restored` are called in log order under the
/// state's write lock, so they must be quick and must not call back into `Core`, the handle through
/// which the state is read and changed.
pub trait ApplyObserver: Send + Sync + 'static {
    /// Called after each entry. `applied` is the result of its commands, or `None` for blank and
    /// membership entries.
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>);

    /// Called after the state has been replaced by a snapshot.
    fn restored(&self, state: &ClusterState);

    /// Whether this node's broker is hung, so that other nodes should take over its clients.
    fn is_broker_hung(&self) -> bool {
        false
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct NoObserver;

impl ApplyObserver for NoObserver {
    fn applied(&self, _: &ClusterState, _: Option<&Applied>) {}

    fn restored(&self, _: &ClusterState) {}
}
