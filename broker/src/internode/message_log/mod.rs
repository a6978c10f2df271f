//! The state machines of the broker's client for the message log. They do no I/O: `cluster` sends
//! their requests.
//!
//! - `writer` batches appends to a shard.
//! - `object_windows` bounds the appends to an object that may be full.
//! - `tail` follows the end of a shard on behalf of all up-to-date sessions.
//! - `catch_up` batches the reads of sessions that lag behind.
//! - `group_consumer` fetches and acknowledges messages for shared subscriptions.

mod catch_up;
mod group_consumer;
mod object_windows;
mod tail;
mod writer;

pub(crate) use catch_up::{CatchUpCursor, CatchUpQueue, MergedReads};
pub(crate) use group_consumer::{ConsumerConfig, GroupConsumer, MemberStatus, Settlement};
pub(crate) use object_windows::{ObjectWindows, WindowCharge};
pub(crate) use tail::{FetchOutcome, Tail, TailBatch};
pub(crate) use writer::{
    IdOperation, IdOutcome, IdWaiter, LogWaiter, LogWaiters, LogWriter, LookupOutcome, ProbeId,
    record_id_outcomes,
};
