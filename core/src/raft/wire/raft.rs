//! Wire representations of openraft's types, which have no stable layout of their own, and the
//! conversions to and from them. Field order is part of the wire format.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_raft_store::Payload;
use quorate_raft_store::types::{Entry, EntryPayload, LeaderId, Membership, StoredMembership};
use rkyv::{Archive, Deserialize, Serialize};

use crate::raft::types::{LogId, SnapshotMeta, Vote};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WireVote {
    pub term: u64,
    pub voted_for: u64,
    /// Whether a quorum granted the vote, making `voted_for` the leader.
    pub committed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WireLogId {
    pub term: u64,
    pub index: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WireMembership {
    /// One voter set, or two during joint consensus.
    pub configs: Vec<Vec<u64>>,
    /// Voters and learners.
    pub nodes: Vec<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WireEntry {
    pub id: WireLogId,
    pub body: WireBody,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum WireBody {
    Blank,
    /// An encoded batch of requests for the state machine.
    Batch(Vec<u8>),
    Membership(WireMembership),
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WireSnapshotMeta {
    pub last_log_id: Option<WireLogId>,
    pub membership_log_id: Option<WireLogId>,
    pub membership: WireMembership,
}

impl From<&Vote> for WireVote {
    fn from(vote: &Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            voted_for: vote.leader_id.voted_for,
            committed: vote.committed,
        }
    }
}

impl From<WireVote> for Vote {
    fn from(vote: WireVote) -> Self {
        Self {
            leader_id: LeaderId {
                term: vote.term,
                voted_for: vote.voted_for,
            },
            committed: vote.committed,
        }
    }
}

impl From<&LogId> for WireLogId {
    fn from(id: &LogId) -> Self {
        Self {
            term: id.leader_id.term,
            index: id.index,
        }
    }
}

impl From<WireLogId> for LogId {
    fn from(id: WireLogId) -> Self {
        Self::new_term_index(id.term, id.index)
    }
}

impl From<&Membership> for WireMembership {
    fn from(membership: &Membership) -> Self {
        Self {
            configs: membership
                .get_joint_config()
                .iter()
                .map(|voters| voters.iter().copied().collect())
                .collect(),
            nodes: membership.nodes().map(|(node, _)| *node).collect(),
        }
    }
}

impl From<WireMembership> for Membership {
    fn from(membership: WireMembership) -> Self {
        let configs = membership
            .configs
            .into_iter()
            .map(|voters| voters.into_iter().collect::<BTreeSet<_>>());
        Self::new_with_defaults(configs.collect(), membership.nodes)
    }
}

impl WireEntry {
    pub(crate) fn from_entry(entry: &Entry) -> Self {
        Self {
            id: WireLogId::from(&entry.log_id),
            body: match &entry.payload {
                EntryPayload::Blank => WireBody::Blank,
                EntryPayload::Normal(payload) => WireBody::Batch(payload.as_slice().to_vec()),
                EntryPayload::Membership(membership) => WireBody::Membership(membership.into()),
            },
        }
    }

    pub(crate) fn into_entry(self) -> Entry {
        Entry {
            log_id: self.id.into(),
            payload: match self.body {
                WireBody::Blank => EntryPayload::Blank,
                WireBody::Batch(bytes) => EntryPayload::Normal(Payload::new(Bytes::from(bytes))),
                WireBody::Membership(membership) => EntryPayload::Membership(membership.into()),
            },
        }
    }
}

impl From<&SnapshotMeta> for WireSnapshotMeta {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last_log_id: meta.last_log_id.as_ref().map(WireLogId::from),
            membership_log_id: meta.last_membership.log_id().as_ref().map(WireLogId::from),
            membership: meta.last_membership.membership().into(),
        }
    }
}

impl From<WireSnapshotMeta> for SnapshotMeta {
    fn from(meta: WireSnapshotMeta) -> Self {
        Self {
            last_log_id: meta.last_log_id.map(LogId::from),
            last_membership: StoredMembership::new(
                meta.membership_log_id.map(LogId::from),
                meta.membership.into(),
            ),
        }
    }
}
