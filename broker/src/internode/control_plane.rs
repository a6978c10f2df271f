//! The broker's interface to the cluster: proposing commands, reading the replicated state and
//! accessing the message log. Both cores and replicants implement it.

use std::time::Duration;

use quorate_model::ids::{Revision, Timestamp};
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::message_log::{
    Assignment, CatchUpBatch, CatchUpRead, GroupFetch, LogRead, ShardCommand, ShardReply,
    TailMessages, Urgency,
};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::state::view::ClusterView;
use thiserror::Error;

/// The longest wait of [`ControlPlane::when_visible`]. The broker then asks again.
pub const MAX_VISIBILITY_WAIT: Duration = Duration::from_millis(250);

/// Access to the replicated cluster state and the message log. The log methods fail by default,
/// which suits an implementation without a message log.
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

    /// The visibility watermark: a revision that every node has applied, unless it is marked down
    /// or serves no clients.
    fn watermark(&self) -> Revision;

    /// Calls `done`, from any thread, once the watermark has reached `revision` or
    /// [`MAX_VISIBILITY_WAIT`] has passed.
    fn when_visible(&self, revision: Revision, done: Box<dyn FnOnce() + Send>);

    /// Commits `commands` to a shard of the message log, then calls `done` from any thread. At most
    /// one call per shard may be in flight. Must not be called until the view shows that the log
    /// has been created.
    fn write_log(
        &self,
        _shard: u8,
        _commands: Vec<ShardCommand>,
        _urgency: Urgency,
        done: WriteCallback,
    ) {
        done(Err(no_log_error()));
    }

    /// Waits for new messages in a shard of the message log, then calls `done` from any thread.
    fn read_log(&self, _read: LogRead, done: ReadCallback) {
        done(Err(no_log_error()));
    }

    /// Reads the messages that sessions have missed in a shard, then calls `done` from any thread.
    fn catch_up(&self, _read: CatchUpRead, done: CatchUpCallback) {
        done(Err(no_log_error()));
    }

    /// Reads or searches a stream, then calls `done` from any thread.
    fn request_objects(&self, _request: ObjectRequest, done: ObjectCallback) {
        done(Err(no_log_error()));
    }

    /// Sends a report or a poll for the shared subscriptions of one reactor to a shard's leader,
    /// then calls `done` from any thread.
    fn fetch_for_group(&self, _fetch: GroupFetch, done: AssignmentCallback) {
        done(Err(no_log_error()));
    }
}

fn no_log_error() -> Unavailable {
    Unavailable {
        reason: String::from("the message log is not available"),
    }
}

/// Receives the result of [`ControlPlane::write_log`]: one reply per command, in the same order.
pub type WriteCallback = Box<dyn FnOnce(Result<Vec<ShardReply>, Unavailable>) + Send>;

/// Receives the result of [`ControlPlane::read_log`].
pub type ReadCallback = Box<dyn FnOnce(Result<TailMessages, Unavailable>) + Send>;

/// Receives the result of [`ControlPlane::catch_up`].
pub type CatchUpCallback = Box<dyn FnOnce(Result<CatchUpBatch, Unavailable>) + Send>;

/// Receives the result of [`ControlPlane::fetch_for_group`]: the assignments, oldest first.
pub type AssignmentCallback = Box<dyn FnOnce(Result<Vec<Assignment>, Unavailable>) + Send>;

/// Receives the result of [`ControlPlane::request_objects`].
pub type ObjectCallback = Box<dyn FnOnce(Result<ObjectResponse, Unavailable>) + Send>;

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
    pub reason: String,
}
