//! The requests and responses exchanged between Raft members, encoded as versioned, checksummed
//! frames. Variant and field order is part of the wire format.
//!
//! The `Wire*` types are serialisable copies of openraft's. As in openraft, a *vote* takes the
//! place of Raft's term: it holds a term and the node voted for in that term, so a request's `vote`
//! identifies its sender as the leader or a candidate.

use bytes::Bytes;
use openraft::raft::VoteRequest;
use quorate_model::message_log::Urgency;
use quorate_model::protocol::frame;
use quorate_model::protocol::frame::{Format, FrameError};
use rkyv::{Archive, Deserialize, Serialize};

use super::raft::{WireEntry, WireLogId, WireSnapshotMeta, WireVote};
use crate::raft::types::TypeConfig;

const REQUEST_FORMAT: Format = Format::new(*b"QPRQ", 1);
const RESPONSE_FORMAT: Format = Format::new(*b"QPRS", 1);

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum PeerRequest {
    Append(Append),
    Vote(RequestVote),
    /// Asks whether the receiver would grant the vote, without changing its state.
    PreVote(RequestVote),
    SnapshotBegin(SnapshotBegin),
    SnapshotChunk(SnapshotChunk),
    /// All chunks have been sent: verify the digest and install the snapshot.
    SnapshotFinish {
        transfer_id: u64,
    },
    /// Asks the leader to commit an encoded [`quorate_model::state::command::Request`]: the state
    /// machine commands of one node.
    Propose {
        request: Vec<u8>,
        urgency: Urgency,
    },
    /// Asks the leader for a read index for a linearizable read.
    ReadIndex,
    /// From the leader to every voter. `successor` campaigns once its log reaches `last_log_id`.
    TransferLeader {
        vote: WireVote,
        successor: u64,
        last_log_id: Option<WireLogId>,
    },
    /// From the leader to a follower whose log lacks an entry that it has acknowledged.
    LogReverted {
        vote: WireVote,
    },
    /// Asks only for a response. Unlike a heartbeat, it does not hold off an election.
    Ping,
}

/// Raft's RequestVote request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RequestVote {
    pub vote: WireVote,
    pub last_log_id: Option<WireLogId>,
    /// The vote of the leader that asked for this election, whose lease therefore does not apply.
    pub transfer_from: Option<WireVote>,
}

/// Raft's AppendEntries request.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Append {
    pub vote: WireVote,
    pub prev_log_id: Option<WireLogId>,
    pub entries: Vec<WireEntry>,
    pub leader_commit: Option<WireLogId>,
    /// The leader is about to pause its heartbeats.
    pub is_quiescent: bool,
}

/// Announces a snapshot, so that the receiver can reject it before any data is sent.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SnapshotBegin {
    /// Derived from the snapshot's digest, so it is the same for every sender.
    pub transfer_id: u64,
    pub vote: WireVote,
    pub meta: WireSnapshotMeta,
    pub chunk_count: u64,
    pub total_bytes: u64,
    pub digest: u128,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SnapshotChunk {
    pub transfer_id: u64,
    pub index: u64,
    pub bytes: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum PeerResponse {
    Appended,
    /// The follower's log does not contain `prev_log_id`.
    Conflict,
    /// The responder has seen a higher vote than the sender's.
    HigherVote(WireVote),
    Voted {
        vote: WireVote,
        granted: bool,
        last_log_id: Option<WireLogId>,
    },
    /// The index of the first snapshot chunk that the receiver lacks.
    SnapshotNext {
        index: u64,
    },
    /// The response to `SnapshotFinish`. If the responder's `vote` is higher than the sender's, the
    /// snapshot was not installed after all.
    SnapshotFinished {
        vote: WireVote,
    },
    /// The result of `Propose`: an encoded [`quorate_model::state::reply::RequestOutcome`].
    Proposed {
        outcome: Vec<u8>,
    },
    /// The read may be served once `read_index` entries have been applied.
    ReadIndex {
        read_index: u64,
    },
    Refused(Refusal),
    /// The response to `TransferLeader`, whether or not the transfer will succeed.
    TransferNoted,
    /// The response to `Ping`.
    Pong,
    /// The response to `SnapshotFinish` while the installation lasts. The sender asks again.
    SnapshotInstalling,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("malformed message: {detail}")]
    Malformed { detail: String },
    #[error("{bytes} bytes exceed the limit of {limit}")]
    TooLarge { bytes: u64, limit: u64 },
    /// `leader` is the ID of the current leader, if the responder knows it.
    #[error("this node is not the leader")]
    NotLeader { leader: Option<u64> },
    #[error("the leader cannot reach a quorum")]
    NoQuorum,
    #[error("too many pending requests")]
    Overloaded,
    #[error("snapshot transfer failed: {detail}")]
    SnapshotTransfer { detail: String },
    #[error("this node is stopping")]
    Stopped,
}

impl From<&VoteRequest<TypeConfig>> for RequestVote {
    fn from(request: &VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: WireVote::from(&request.vote),
            last_log_id: request.last_log_id.as_ref().map(WireLogId::from),
            transfer_from: request
                .leadership_transfer_from
                .as_ref()
                .map(WireVote::from),
        }
    }
}

impl From<RequestVote> for VoteRequest<TypeConfig> {
    fn from(request: RequestVote) -> Self {
        Self {
            vote: request.vote.into(),
            last_log_id: request.last_log_id.map(Into::into),
            leadership_transfer_from: request.transfer_from.map(Into::into),
        }
    }
}

impl PeerRequest {
    pub fn encode(&self) -> Bytes {
        Bytes::from(frame::encode(REQUEST_FORMAT, self))
    }

    pub fn decode(bytes: &[u8], limit: usize) -> Result<Self, Refusal> {
        Refusal::check_size(bytes.len(), limit)?;
        Ok(frame::decode(REQUEST_FORMAT, bytes)?)
    }
}

impl PeerResponse {
    pub fn encode(&self) -> Bytes {
        Bytes::from(frame::encode(RESPONSE_FORMAT, self))
    }

    pub fn decode(bytes: &[u8], limit: usize) -> Result<Self, Refusal> {
        Refusal::check_size(bytes.len(), limit)?;
        Ok(frame::decode(RESPONSE_FORMAT, bytes)?)
    }
}

impl Refusal {
    /// Fails with `TooLarge` if `bytes` exceeds `limit`.
    pub(crate) fn check_size(bytes: usize, limit: usize) -> Result<(), Self> {
        let bytes = bytes as u64;
        let limit = limit as u64;
        if bytes > limit {
            return Err(Self::TooLarge { bytes, limit });
        }
        Ok(())
    }
}

impl From<FrameError> for Refusal {
    fn from(error: FrameError) -> Self {
        Self::Malformed {
            detail: error.to_string(),
        }
    }
}
