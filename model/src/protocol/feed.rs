//! The feed protocol, with which a replicant long-polls a core for changes to the view.
//!
//! ```text
//! Poll(after r) ── held until there is a revision beyond r ──> Update(r+1 ..= s)
//!      ^                                                          |
//!      `─────────── applied and checked against the digest <──────'
//! ```
//!
//! A replicant polls again as soon as it has applied an update. A slow replicant therefore receives
//! larger updates without delaying others. Polls double as progress reports and as heartbeats
//! that renew the replicant's lease to serve clients.

use rkyv::{Archive, Deserialize, Serialize};

use crate::frame::{self, Format, FrameError};
use crate::ids::{Digest, Revision, Timestamp};
use crate::limits::MAX_ENTRY_BYTES;
use crate::state::change::Change;
use crate::state::notice::Notice;

/// The target of `trace` events that log a node's view digest at each revision, used to check that
/// all nodes agree.
pub const VIEW_LOG_TARGET: &str = "quorate_views";

const REQUEST: Format = Format::new(*b"QFRQ", 1);
const RESPONSE: Format = Format::new(*b"QFAN", 1);
const CHANGES: Format = Format::new(*b"QCHG", 1);

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum FeedRequest {
    Poll(FeedPoll),
    /// Fetches one chunk of a snapshot of the view. Requesting chunk 0 starts a new snapshot.
    Snapshot {
        chunk: u32,
        /// A snapshot request counts as a poll for the lease; see `FeedPoll::poll_seq`.
        poll_seq: u64,
    },
    /// An encoded [`Request`](crate::state::command::Request) for the leader.
    Propose {
        request: Vec<u8>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FeedPoll {
    /// The revision of the replicant's view.
    pub after: Revision,
    /// A hash chained over all Raft entries up to `after`. Detects a replicant with a different
    /// history.
    pub chain_hash: Digest,
    /// How many bytes of the next entry's changes the replicant has already received through
    /// `FeedUpdate::partial`.
    pub offset: u64,
    /// The revision up to which the replicant has also acted on the changes, beyond applying them
    /// to its view. It may lag behind `after`.
    pub processed: Revision,
    /// The highest `FeedUpdate::watermark` that the replicant has received.
    pub watermark: Revision,
    /// Identifies this poll. The core echoes it in `FeedUpdate::leased_poll_seq`, so that the
    /// replicant can count its lease from the time it sent the poll. A poll without one does not
    /// ask for a lease, and gets its response at once.
    pub poll_seq: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum FeedResponse {
    Update(FeedUpdate),
    /// The replicant must discard its view and fetch a snapshot.
    Resync(ResyncReason),
    SnapshotChunk {
        bytes: Vec<u8>,
        is_last: bool,
    },
    /// An encoded [`RequestOutcome`](crate::state::reply::RequestOutcome).
    Proposed {
        outcome: Vec<u8>,
    },
    Refused(FeedRefusal),
}

/// All changes after the polled revision, up to and including `revision`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FeedUpdate {
    pub revision: Revision,
    /// A hash chained over all Raft entries up to `revision`.
    pub chain_hash: Digest,
    /// A hash of the view's contents after applying `changes`. `None` if the update contains no
    /// entries.
    pub digest: Option<Digest>,
    /// One [`encode_changes`] frame per entry that changed the view. The first starts at byte
    /// `FeedPoll::offset`.
    pub changes: Vec<Vec<u8>>,
    /// An entry whose changes are too large for one response is sent in pages, one per update.
    /// Every page but the last arrives here, with `changes` empty; the last arrives in `changes`.
    pub partial: Vec<u8>,
    /// Notifications addressed to this replicant only, such as client takeovers.
    pub notices: Vec<Notice>,
    /// The core's latest revision, which may be ahead of `revision`. It covers everything committed
    /// before the lease in `leased_poll_seq` was granted, so that lease takes effect only once the
    /// replicant has caught up to here.
    pub core_revision: Revision,
    /// The visibility watermark: every node that serves clients has applied this revision.
    pub watermark: Revision,
    /// The `poll_seq` of the latest poll for which the leader has renewed this replicant's lease,
    /// if any.
    pub leased_poll_seq: Option<u64>,
    /// Whether the core trails the majority in some Raft group, so that another core would serve
    /// the replicant sooner.
    pub is_core_lagging: bool,
    /// Whether the core has lost contact with the majority, as it also does during an election. The
    /// replicant should switch if another core is ahead of `core_revision`.
    pub may_core_be_cut_off: bool,
    /// `None` if the core has not learnt the cluster time yet. It obtains no lease until then.
    pub cluster_time: Option<Timestamp>,
}

/// Why a replicant cannot continue from its current revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum ResyncReason {
    #[error("the replicant is behind the oldest change that the core still holds")]
    TooFarBehind,
    #[error("the replicant's history differs from the core's")]
    HistoryMismatch,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum FeedRefusal {
    #[error("the request is malformed: {detail}")]
    Malformed { detail: String },
    #[error("no snapshot transfer with chunk {chunk} is in progress")]
    NoSuchChunk { chunk: u32 },
    #[error("this node is not allowed to make the request: {detail}")]
    NotAllowed { detail: String },
    #[error("the cluster is unavailable: {detail}")]
    Unavailable { detail: String },
    #[error("{bytes} bytes exceed the limit of {limit}")]
    TooLarge { bytes: u64, limit: u64 },
    #[error("this core is the leader; fetch large snapshots from another core if possible")]
    LeaderBusy,
}

impl FeedRefusal {
    pub fn malformed(detail: impl ToString) -> Self {
        let detail = detail.to_string();
        Self::Malformed { detail }
    }

    pub fn unavailable(detail: impl ToString) -> Self {
        let detail = detail.to_string();
        Self::Unavailable { detail }
    }
}

impl FeedRequest {
    pub fn encode(&self) -> Vec<u8> {
        frame::encode(REQUEST, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        // Leave room for a `Propose` that wraps a request of the maximum size.
        frame::check_size(REQUEST, bytes, 2 * MAX_ENTRY_BYTES)?;
        frame::decode(REQUEST, bytes)
    }
}

impl FeedResponse {
    pub fn encode(&self) -> Vec<u8> {
        frame::encode(RESPONSE, self)
    }

    /// Applies no size limit: responses come from a core, which chooses their size.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(RESPONSE, bytes)
    }
}

pub fn encode_changes(changes: &Vec<Change>) -> Vec<u8> {
    frame::encode(CHANGES, changes)
}

pub fn decode_changes(bytes: &[u8]) -> Result<Vec<Change>, FrameError> {
    frame::decode(CHANGES, bytes)
}
