//! The RPC with which a node reads the messages that its sessions have missed in one shard.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Offset, Revision, Timestamp};
use crate::session::client_id::ClientId;
use crate::stored_message::MessageBatch;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CatchUpRead {
    pub shard: u8,
    /// The revision of the cluster state that the core must have applied first, so that it knows
    /// that the node owns the sessions.
    pub min_revision: Revision,
    /// The offset up to which the core must have applied the shard first.
    pub min_end: Offset,
    pub depth: ReadDepth,
    /// Each session with its next offset, in the order in which they are to be served.
    pub sessions: Vec<(ClientId, Offset)>,
}

impl CatchUpRead {
    pub const MAX_SESSIONS: usize = 2_048;
}

/// Which messages a catch-up read returns. Either way, it reports whether a session has others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ReadDepth {
    /// Only those of sessions that have missed a few of the newest, so that the read is quick.
    Recent,
    All,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CatchUpBatch {
    /// The messages of all sessions, each once.
    pub messages: MessageBatch,
    /// In the order of the request.
    pub sessions: Vec<SessionProgress>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionProgress {
    /// The session's messages before `next`, in ascending order. One that the batch lacks has been
    /// removed from the log.
    pub offsets: Vec<Offset>,
    pub next: Offset,
    /// If the session may have further messages, a time before which none of them was appended.
    pub oldest_unread: Option<Timestamp>,
}

impl SessionProgress {
    /// For a session at offset `next` whose messages have not been looked up.
    pub const fn unread(next: Offset) -> Self {
        Self {
            offsets: Vec::new(),
            next,
            oldest_unread: Some(Timestamp::new(0)),
        }
    }
}
