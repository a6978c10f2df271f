//! The feed protocol, with which a core pushes the changes of the view to a replicant.
//!
//! ```text
//! replicant ── FeedStart ──> core
//!           <── FeedUpdate ──        at once, for each change, and for each heartbeat
//!           ── FeedReport ──>        progress and heartbeats
//! ```
//!
//! Snapshots and proposals are ordinary calls. See `docs/design/feed.md`.

use std::time::Duration;

use rkyv::{Archive, Deserialize, Serialize};

use crate::frame::{self, Format, FrameError};
use crate::ids::{Digest, Revision, Timestamp};
use crate::limits::MAX_ENTRY_BYTES;
use crate::session::ReactorCursor;
use crate::state::change::Change;
use crate::state::notice::Notice;

/// The target of `trace` events that log a node's view digest at each revision, used to check that
/// all nodes agree.
pub const VIEW_LOG_TARGET: &str = "quorate_views";

/// Replicants send their heartbeats at the multiples of this in cluster time, so that a core
/// handles them all in one wake-up.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

const START: Format = Format::new(*b"QFST", 1);
const REPORT: Format = Format::new(*b"QFRP", 1);
const REQUEST: Format = Format::new(*b"QFRQ", 1);
const RESPONSE: Format = Format::new(*b"QFAN", 1);
const CHANGES: Format = Format::new(*b"QCHG", 1);
/// A report of this size has room for the cursors of 256 reactors in the most shards.
const MAX_REPORT_BYTES: usize = 256 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum FeedRequest {
    /// Fetches one chunk of a snapshot of the view. Requesting chunk 0 starts a new snapshot.
    Snapshot { chunk: u32 },
    /// An encoded [`Request`](crate::state::command::Request) for the leader.
    Propose { request: Vec<u8> },
}

/// Subscribes to the feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FeedStart {
    /// The revision of the replicant's view.
    pub after: Revision,
    /// A hash chained over all Raft entries up to `after`. Detects a replicant with a different
    /// history.
    pub chain_hash: Digest,
}

/// What a replicant tells its core. A report states the present, so a later one makes up for it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FeedReport {
    /// The revision up to which the replicant has applied the changes and acted on the notices.
    pub processed: Revision,
    /// The core pushes each rise of the watermark until it has reached this revision.
    pub awaited: Revision,
    /// The core answers a heartbeat with an update at once. The next heartbeat waits for that.
    pub heartbeat: Option<Heartbeat>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The latest cursor of each reactor. The core commits those that are ahead of the cluster state.
    pub cursors: Vec<ReactorCursor>,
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

/// All changes since the previous update, up to and including `revision`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FeedUpdate {
    pub revision: Revision,
    /// A hash chained over all Raft entries up to `revision`.
    pub chain_hash: Digest,
    /// A hash of the view's contents after applying `changes`. `None` if the update contains no
    /// entries.
    pub digest: Option<Digest>,
    /// One [`encode_changes`] frame per entry that changed the view.
    pub changes: Vec<Vec<u8>>,
    /// An entry whose changes are too large for one response is sent in pages, one per update.
    /// Every page but the last arrives here, with `changes` empty; the last arrives in `changes`.
    pub partial: Vec<u8>,
    /// Notifications addressed to this replicant only, such as client takeovers.
    pub notices: Vec<Notice>,
    /// The core's latest revision, which may be ahead of `revision`.
    pub core_revision: Revision,
    /// The revision of the core's last entry that is not quiet. Clients may wait for the replicant's
    /// progress up to here, so it reports that at once.
    pub announced: Revision,
    /// The visibility watermark: every node that serves clients has applied this revision.
    pub watermark: Revision,
    pub answers_heartbeat: bool,
    /// Whether the core trails the majority in some Raft group, so that another core would serve
    /// the replicant sooner.
    pub is_core_lagging: bool,
    /// Whether the core has lost contact with the majority, as it also does during an election. The
    /// replicant should switch if another core is ahead of `core_revision`.
    pub may_core_be_cut_off: bool,
    /// `None` if the core has not learnt the cluster time yet.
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

impl FeedStart {
    pub fn encode(&self) -> Vec<u8> {
        frame::encode(START, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(START, bytes)
    }
}

impl FeedReport {
    pub fn encode(&self) -> Vec<u8> {
        frame::encode(REPORT, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::check_size(REPORT, bytes, MAX_REPORT_BYTES)?;
        frame::decode(REPORT, bytes)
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
