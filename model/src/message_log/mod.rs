//! A shard of the message log. What its entries hold stays where it is, in the log; the state
//! beside it says how they are numbered, which requests and messages have been there before,
//! and which messages nobody needs any more.
//!
//! ```text
//! Batch -> apply: is the request new? -> KeepMessages: number them, note the repeated ones
//!                                     -> ReleaseIds: those ids may come again
//!                                     -> FreeMessages: the log may be cut up to there
//! ```
//!
//! `apply` is total, synchronous and deterministic, as that of
//! [`ClusterState`](crate::state::ClusterState).

mod full_disk;
mod group_fetch;
mod layout;
mod message;
mod protocol;
mod record;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;

pub use full_disk::FullDisk;
pub use group_fetch::{Assignment, GroupFetch, GroupFetchRequest};
pub use layout::LogLayout;
pub use message::{MalformedMessages, MessageWriter, StoredMessage, read_messages};
pub use protocol::{
    FetchedMessage, LogRead, LogRequest, LogResponse, MessageBatch, MessageBatchWriter,
};
pub use record::Record;
pub use snapshot::{ShardChunkValidator, ShardSnapshot};
pub use state::{ShardApplied, ShardState};

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Epoch, SessionId};

/// A message of QoS 2 that its publisher has not released. Another one under the same ids is the
/// same message.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize,
)]
pub struct UnreleasedId {
    /// That of its publisher.
    pub session: SessionId,
    pub packet: u16,
}

/// The same as the node says it that serves the publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PublishId {
    pub unreleased: UnreleasedId,
    /// Under which the node has the client. What comes from an earlier owner comes too late: the
    /// client may have sent it again elsewhere, and released it there.
    pub epoch: Epoch,
}
