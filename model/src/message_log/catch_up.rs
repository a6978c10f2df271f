//! The RPC with which a node reads the messages that its sessions have missed in one shard.

use std::mem::offset_of;
use std::num::NonZeroU16;

use rkyv::with::Niche;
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
    /// A session gets no further message once it has this many KiB, of which each message takes
    /// [`Self::MESSAGE_OVERHEAD_BYTES`] besides its size. Version 3 has padding here.
    #[rkyv(with = Niche)]
    pub max_session_kib: Option<NonZeroU16>,
    /// Each session with its next offset, in the order in which they are to be served.
    pub sessions: Vec<(ClientId, Offset)>,
}

impl CatchUpRead {
    pub const MAX_SESSIONS: usize = 2_048;
    /// The approximate memory of a queued message without its contents.
    pub const MESSAGE_OVERHEAD_BYTES: u64 = 128;
}

// The layout of version 3.
const _: () = assert!(offset_of!(ArchivedCatchUpRead, sessions) == 28);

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
