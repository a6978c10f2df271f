//! The broker's requests to the message log. Reactors cannot await, so each has a callback.

use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::message_log::{
    Assignment, CatchUpBatch, CatchUpRead, GroupFetch, LogRead, ShardCommand, ShardReply,
    TailMessages, Urgency,
};
use quorate_transport::LogError;

/// Runs the broker's requests on the node's [`MessageLog`](quorate_transport::MessageLog).
pub trait LogDriver: Send + Sync + 'static {
    /// Starts `call` without blocking. Must not be called until the view shows that the log has
    /// been created. The broker repeats a failed read at once, so the driver delays that report.
    fn submit(&self, call: LogCall);
}

pub enum LogCall {
    /// At most one per shard may be in flight. Yields one reply per command, in the same order.
    Write {
        shard: u8,
        commands: Vec<ShardCommand>,
        urgency: Urgency,
        done: LogCallback<Vec<ShardReply>>,
    },
    ReadTail(LogRead, LogCallback<TailMessages>),
    CatchUp(CatchUpRead, LogCallback<CatchUpBatch>),
    /// Yields the assignments, oldest first.
    FetchGroup(GroupFetch, LogCallback<Vec<Assignment>>),
    Objects(ObjectRequest, LogCallback<ObjectResponse>),
}

/// Receives the result of a [`LogCall`], on any thread.
pub type LogCallback<T> = Box<dyn FnOnce(Result<T, LogError>) + Send>;
