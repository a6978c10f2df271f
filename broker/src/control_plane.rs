//! The broker's interface to the cluster: proposing commands, reading the replicated state and
//! accessing the message log. Both cores and replicants implement it.

use quorate_model::ids::Revision;
use quorate_model::message_log::{Assignment, GroupFetch, LogRead, MessageBatch};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::state::view::ClusterView;
use thiserror::Error;

/// Access to the replicated cluster state and the message log. The log methods fail by default,
/// which suits an implementation without a message log.
pub trait ControlPlane: Send + Sync + 'static {
    /// Commits and applies `commands` in order, after everything the same caller proposed before,
    /// then calls `done` from any thread. `done` is called exactly once per call, in call order.
    /// There is no timeout: without a quorum, the call stays pending.
    fn propose(&self, commands: Vec<Command>, done: ProposalCallback);

    /// Calls `read` with the view, this node's local copy of the cluster state. A lock is held
    /// meanwhile, so `read` must be quick.
    fn view(&self, read: &mut dyn FnMut(&ClusterView));

    /// Calls `done`, from any thread, with `true` once every node that serves clients has applied
    /// `revision`, or with `false` if `wait` runs out first.
    fn when_visible(
        &self,
        revision: Revision,
        wait: VisibilityWait,
        done: Box<dyn FnOnce(bool) + Send>,
    );

    /// Commits `commands` to a shard of the message log, then calls `done` from any thread. At most
    /// one call per shard may be in flight. Must not be called until the view shows that the log
    /// has been created.
    fn write_log(&self, _shard: u8, _commands: Vec<Command>, done: ProposalCallback) {
        done(Err(no_log_error()));
    }

    /// Reads messages from a shard of the message log, then calls `done` from any thread.
    fn read_log(&self, _read: LogRead, done: ReadCallback) {
        done(Err(no_log_error()));
    }

    /// Sends a report or a poll for the shared subscriptions of one reactor to a shard's leader,
    /// then calls `done` from any thread.
    fn fetch_for_group(&self, _fetch: GroupFetch, done: AssignmentCallback) {
        done(Err(no_log_error()));
    }
}

/// How long to wait for nodes that have not yet applied a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VisibilityWait {
    /// Up to a short, configured timeout.
    Brief,
    /// Until the leader marks them down, which it does when their leases (the time for which they
    /// may serve clients) expire.
    UntilLeaseExpiry,
}

fn no_log_error() -> Unavailable {
    Unavailable {
        reason: String::from("the message log is not available"),
    }
}

/// Receives the result of [`ControlPlane::read_log`].
pub type ReadCallback = Box<dyn FnOnce(Result<MessageBatch, Unavailable>) + Send>;

/// Receives the result of [`ControlPlane::fetch_for_group`].
pub type AssignmentCallback = Box<dyn FnOnce(Result<Assignment, Unavailable>) + Send>;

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
