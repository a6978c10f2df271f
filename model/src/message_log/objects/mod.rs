//! The part of the object shard's state machine that records which messages each stream or queue
//! still holds, and the requests that read them.
//!
//! ```text
//! an object's messages:   done  pending  done  done  pending | held  gap  held |
//!                                                          cursor             end
//! ```
//!
//! An object holds the messages from its *cursor* on that are in no *gap*, and the *pending* ones
//! before it. A stream has no pending messages, and only retention moves its cursor. All delayed
//! messages are pending.
//!
//! - `rows`: an object's progress, and a pending message.
//! - `gaps`: the messages that have been removed after a cursor.
//! - `stream_sinks`: which sinks read which streams.
//! - `tables`: those rows for all objects, and the commands that change them.
//! - `requests`: reads and listings.
//! - `dead_letter`: what a source could not publish.
//! - `delayed_clients`: which clients of a principal have the most delayed messages.
//! - `delayed_index`: which delayed messages are due, by sender.

mod dead_letter;
mod delayed_clients;
mod delayed_index;
mod gaps;
mod requests;
mod rows;
mod stream_sinks;
mod tables;
#[cfg(test)]
mod tests;

pub use dead_letter::DeadLetter;
pub use delayed_clients::{DelayedCharge, DelayedHolder};
pub use gaps::{Gap, Place};
pub use requests::{
    BulkAction, ListRequest, Listing, MessageFilter, NumberedBatch, ObjectOutcomes, ObjectRequest,
    ObjectResponse, ObjectSizes, ObjectStats, Resolution, Search, SeekError, Selection, SinkBatch,
    StreamBatch, StreamPart, StreamPosition, StreamRead,
};
pub use rows::{Amount, Failure, ObjectCursor, Pending, Progress, message_size};
pub use stream_sinks::{Attachment, Rewind};
pub(super) use tables::Appended;
pub use tables::{
    Eviction, ObjectCheckpoint, ObjectCommand, ObjectRow, ObjectTables, PendingAction,
};
