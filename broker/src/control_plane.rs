//! What the data plane wants of the cluster. Both roles of a node fulfil it.

use quorate_model::ids::Revision;
use quorate_model::message_log::{Assignment, GroupFetch, LogRead, MessageBatch};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::state::view::ClusterView;
use thiserror::Error;

/// The way to what the cluster agreed on.
pub trait ControlPlane: Send + Sync + 'static {
    /// Has the commands committed and applied in their order, after all that the same
    /// caller proposed before, and then calls `done`, from any thread. `done` is called
    /// once for every call, in the order of the calls. While the cluster cannot decide, that
    /// takes as long as it takes.
    fn propose(&self, commands: Vec<Command>, done: ProposalCallback);

    /// Looks at what this node knows, under a lock: it must be quick.
    fn view(&self, look: &mut dyn FnMut(&ClusterView));

    /// Calls `then` when all nodes that serve clients have heeded what was decided up to
    /// there, or have been waited for long enough, and says whether they have. From any
    /// thread.
    fn when_heeded(
        &self,
        revision: Revision,
        patience: VisibilityWait,
        then: Box<dyn FnOnce(bool) + Send>,
    );

    /// Has the commands written to a shard of the message log, and then calls `done`, from any
    /// thread. For each shard there is one call at a time. Only for a view that says how the log
    /// is divided.
    fn write_log(&self, _shard: u8, _commands: Vec<Command>, done: ProposalCallback) {
        done(Err(no_log()));
    }

    /// Reads what has come to a shard, and then calls `done`, from any thread.
    fn read_log(&self, _read: LogRead, done: ReadCallback) {
        done(Err(no_log()));
    }

    /// Asks for messages of a group that has members here, and then calls `done`, from any thread.
    fn take_for_group(&self, _wish: GroupFetch, done: AssignmentCallback) {
        done(Err(no_log()));
    }
}

/// How long nodes are waited for that do not heed what was decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VisibilityWait {
    /// For a moment, as configured.
    Brief,
    /// Until the cluster gives them up.
    Lasting,
}

fn no_log() -> Unavailable {
    Unavailable {
        why: String::from("there is no message log"),
    }
}

/// Takes what was read.
pub type ReadCallback = Box<dyn FnOnce(Result<MessageBatch, Unavailable>) + Send>;

/// Takes what there is for a group. None if the log has nothing for it.
pub type AssignmentCallback = Box<dyn FnOnce(Result<Option<Assignment>, Unavailable>) + Send>;

/// Takes what became of the commands.
pub type ProposalCallback = Box<dyn FnOnce(Result<Committed, Unavailable>) + Send>;

/// The commands took effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub revision: Revision,
    /// One for each command.
    pub replies: Vec<Reply>,
}

/// This life of the node is over, or has not begun; or it was asked for more than a proposal may
/// have, which a broker never does. The commands may have been committed or not.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the cluster did not take it: {why}")]
pub struct Unavailable {
    pub why: String,
}
