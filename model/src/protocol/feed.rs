//! What a replicant and its core tell each other.
//!
//! ```text
//! Follow(after r) ── held back until there is more than r ──> Steps(r+1 ..= s)
//!      ^                                                          |
//!      `──────────────── folded, checked against the digest <─────'
//! ```
//!
//! A replicant asks again as soon as it has what it asked for. So one that is slow gets
//! more at a time and costs the others nothing, and the question says at once how far it
//! is and that it lives.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Digest, Revision};
use crate::limits::MAX_ENTRY_BYTES;
use crate::protocol::frame::{self, Format, FrameError};
use crate::state::change::Change;
use crate::state::notice::Notice;

/// The target of log events, at level `trace`, that tell which view a node has at which revision:
/// all nodes have the same one.
pub const VIEW_EVENTS: &str = "quorate_views";

const REQUEST: Format = Format::new(*b"QFRQ", 1);
const ANSWER: Format = Format::new(*b"QFAN", 1);
const CHANGES: Format = Format::new(*b"QCHG", 1);

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum FeedRequest {
    Follow(FeedPoll),
    /// A view to begin with, piece by piece. The first one is 0, and makes a new one.
    Snapshot {
        piece: u32,
        /// As in [`Follow`].
        moment: u64,
    },
    /// An encoded [`Request`](crate::state::command::Request) for the leader.
    Propose {
        request: Vec<u8>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FeedPoll {
    /// What the view holds.
    pub after: Revision,
    /// The chain up to there: it tells another history from this one.
    pub chain: Digest,
    /// Bytes of the next entry's changes already received as [`Steps::partial`].
    pub offset: u64,
    /// Up to where this node has acted on what it was told.
    pub heeded: Revision,
    /// The highest watermark that it was told.
    pub watermark: Revision,
    /// Names the moment of this question to whoever asks it.
    pub moment: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum FeedResponse {
    Steps(FeedUpdate),
    StartOver(ResyncReason),
    Piece {
        bytes: Vec<u8>,
        is_last: bool,
    },
    /// An encoded [`RequestOutcome`](crate::state::reply::RequestOutcome).
    Proposed {
        outcome: Vec<u8>,
    },
    Refused(FeedRefusal),
}

/// All that happened from where the replicant was up to `revision`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FeedUpdate {
    pub revision: Revision,
    pub chain: Digest,
    /// Of the view that comes of it; none if there is no step.
    pub digest: Option<Digest>,
    /// As [`encode_changes`] made them; entries that changed nothing have none.
    /// The first one starts at [`Follow::offset`].
    pub changes: Vec<Vec<u8>>,
    /// The next page of an entry too large for one response; if not empty, there are no steps.
    /// The last page arrives in `changes`.
    pub partial: Vec<u8>,
    pub notices: Vec<Notice>,
    /// How far the core is. All that was decided before the lease was granted is in it.
    pub end: Revision,
    /// All nodes that serve clients have heeded that much.
    pub watermark: Revision,
    /// The latest question of this replicant that the leader knows of; none yet.
    pub leased: Option<u64>,
}

/// Why a replicant cannot go on from where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum ResyncReason {
    #[error("it is too far behind for what the core still has")]
    TooFarBehind,
    #[error("it has a history that the core does not know")]
    OtherHistory,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum FeedRefusal {
    #[error("the request is malformed: {detail}")]
    Malformed { detail: String },
    #[error("no piece {piece} of a snapshot was begun")]
    NoSuchPiece { piece: u32 },
    #[error("this node may not ask for that: {detail}")]
    NotAllowed { detail: String },
    #[error("the cluster cannot decide now: {detail}")]
    Undecided { detail: String },
    #[error("{bytes} bytes exceed the limit of {limit}")]
    TooLarge { bytes: u64, limit: u64 },
    #[error("this core leads, and has no time for large snapshots if another one has")]
    Leads,
}

impl FeedRequest {
    pub fn encode(&self) -> Vec<u8> {
        frame::seal(REQUEST, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::check_size(REQUEST, bytes, 2 * MAX_ENTRY_BYTES)?;
        frame::open(REQUEST, bytes)
    }
}

impl FeedResponse {
    pub fn encode(&self) -> Vec<u8> {
        frame::seal(ANSWER, self)
    }

    /// Answers come from a core, and are as large as it found right.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::open(ANSWER, bytes)
    }
}

pub fn encode_changes(changes: &Vec<Change>) -> Vec<u8> {
    frame::seal(CHANGES, changes)
}

pub fn decode_changes(bytes: &[u8]) -> Result<Vec<Change>, FrameError> {
    frame::open(CHANGES, bytes)
}
