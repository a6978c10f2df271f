//! The broker's interface to the cluster: proposing commands and reading the replicated state.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{Revision, Timestamp};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::state::view::ClusterView;
use thiserror::Error;

use super::log_driver::LogDriver;

/// The longest wait of [`ControlPlane::when_visible`]. The broker then asks again.
pub const MAX_VISIBILITY_WAIT: Duration = Duration::from_millis(250);

/// Access to the replicated cluster state, on a core or a replicant.
pub trait ControlPlane: Send + Sync + 'static {
    /// Commits and applies `commands` in order, after everything the same caller proposed before,
    /// then calls `done` from any thread. `done` is called exactly once per call, in call order,
    /// and after a commit only once the view includes it; cursor commits are not part of the view.
    /// A reactor's cursor may commit after `done`, but never before the commands that precede it.
    /// There is no timeout: without a quorum, the call stays pending.
    fn propose(&self, commands: Vec<Command>, done: ProposalCallback);

    /// Calls `read` with the view, this node's local copy of the cluster state. A lock is held
    /// meanwhile, so `read` must be quick.
    fn view(&self, read: &mut dyn FnMut(&ClusterView));

    /// The clock of all stored deadlines. It is valid whenever this node has had a lease, and may
    /// be read while the view is locked.
    fn cluster_time(&self) -> Timestamp;

    /// The time of day by the clocks of most cores, at which tokens and certificates expire. Locks
    /// the view.
    fn time_of_day(&self) -> Timestamp;

    /// The visibility watermark: a revision that every node has applied, unless it is marked down
    /// or serves no clients.
    fn watermark(&self) -> Revision;

    /// Calls `done`, from any thread, once the watermark has reached `revision` or
    /// [`MAX_VISIBILITY_WAIT`] has passed.
    fn when_visible(&self, revision: Revision, done: Box<dyn FnOnce() + Send>);

    /// The driver for this cluster's message log. The broker takes it once, when it starts.
    fn log_driver(self: Arc<Self>) -> Arc<dyn LogDriver>;
}

/// Receives the outcome of a proposal.
pub type ProposalCallback = Box<dyn FnOnce(Result<Committed, Unavailable>) + Send>;

/// The outcome of a proposal that was committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub revision: Revision,
    /// One reply per command, in the same order.
    pub replies: Vec<Reply>,
}

/// A request failed with an unknown outcome: its commands may or may not have been committed.
///
/// This happens when the node has not joined the cluster yet, or must rejoin because its lease
/// expired. It also happens for an oversized proposal, which the broker never sends.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("cluster request failed: {reason}")]
pub struct Unavailable {
    pub cause: UnavailableCause,
    pub reason: String,
}

/// The causes of [`Unavailable`] that callers tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnavailableCause {
    /// A command needs a newer cluster version. Nothing was committed.
    NotFinalized,
    Other,
}

impl Unavailable {
    pub fn other(reason: impl ToString) -> Self {
        Self {
            cause: UnavailableCause::Other,
            reason: reason.to_string(),
        }
    }
}
