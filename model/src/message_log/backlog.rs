//! The RPC with which one core measures the backlogs of sessions in a shard that another core
//! stores.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Offset, Revision, Timestamp};
use crate::session::reader_id::ReaderId;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BacklogQuery {
    pub shard: u8,
    /// The revision of the cluster state that the core must have applied first.
    pub min_revision: Revision,
    /// If empty, the core suggests readers instead, in [`ShardBacklogs::largest`].
    pub readers: Vec<ReaderId>,
    /// The most spans per session. Must be at least 2.
    pub max_spans: u32,
    pub time_limit_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardBacklogs {
    /// The shard's oldest stored offset, and its end.
    pub start: Offset,
    pub end: Offset,
    /// For each reader of the query, its unconsumed messages, oldest first.
    pub sessions: Vec<Vec<BacklogSpan>>,
    /// False if the time ran out, so that the newest messages are missing.
    pub is_complete: bool,
    /// Sessions and groups that recently had large backlogs.
    pub largest: Vec<ReaderId>,
}

/// Consecutive messages of one session's backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BacklogSpan {
    /// The offset after the last message.
    pub end: Offset,
    /// When the last message was appended.
    pub time: Timestamp,
    pub messages: u64,
    /// The size of the topics and bodies.
    pub bytes: u64,
    /// The size on disk, which compression can make smaller.
    pub stored_bytes: u64,
}

impl BacklogSpan {
    /// Extends the span by a later one.
    #[must_use]
    pub const fn followed_by(self, later: Self) -> Self {
        Self {
            messages: self.messages + later.messages,
            bytes: self.bytes + later.bytes,
            stored_bytes: self.stored_bytes + later.stored_bytes,
            ..later
        }
    }

    pub fn total<'a>(spans: impl IntoIterator<Item = &'a Self>) -> Self {
        (spans.into_iter().copied()).fold(Self::default(), Self::followed_by)
    }
}
