//! On-disk records of the Raft store and their encoding.
//!
//! openraft's types have no stable encoding, so each is mirrored by a record type here. The golden
//! files in `tests/golden` freeze the layouts: changing one requires a new format version, and the
//! old version must stay readable.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_model::protocol::frame;
use quorate_model::protocol::frame::{Format, FrameError};
use rkyv::{Archive, Deserialize, Serialize};

use crate::format::keys;
use crate::format::types::{
    Entry, EntryPayload, LeaderId, LogId, Membership, Payload, SnapshotMeta, StoredMembership, Vote,
};
use crate::{Tree, Write};

// The magic bytes and current format version of each kind of record.
pub(crate) const STORE: Format = Format::new(*b"QSTO", 1);
pub(crate) const VOTE: Format = Format::new(*b"QVOT", 1);
pub(crate) const COMMITTED: Format = Format::new(*b"QCOM", 1);
pub(crate) const PURGED: Format = Format::new(*b"QPUR", 1);
pub(crate) const LOG: Format = Format::new(*b"QLOG", 1);
pub(crate) const SNAPSHOT: Format = Format::new(*b"QSNM", 1);
pub(crate) const CHUNK: Format = Format::new(*b"QSNC", 1);
pub(crate) const SUMMARY: Format = Format::new(*b"QPTS", 1);
pub(crate) const ATTACHMENT: Format = Format::new(*b"QPTA", 1);

/// Version of the store as a whole; a store of any other version is refused. Increment it when the
/// `keys` module changes, or when the payloads of earlier entries and snapshots become unreadable.
pub(crate) const LAYOUT_VERSION: u16 = 12;

/// Identifies the layout version that the store was written with.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreRecord {
    pub(crate) layout: u16,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogIdRecord {
    term: u64,
    index: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteRecord {
    term: u64,
    voted_for: u64,
    /// Whether a quorum has granted the vote, making `voted_for` the leader of `term`.
    committed: bool,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct MembershipRecord {
    /// The voter sets: one normally, two during joint consensus.
    configs: Vec<Vec<u64>>,
    /// All members, including learners.
    nodes: Vec<u64>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum PayloadRecord {
    Blank,
    Normal(Vec<u8>),
    Membership(MembershipRecord),
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct EntryRecord {
    log_id: LogIdRecord,
    payload: PayloadRecord,
}

/// Describes the current snapshot. Writing this record is what makes a snapshot current.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotRecord {
    /// The local sequence number that prefixes the keys of the snapshot's chunks.
    pub(crate) sequence: u64,
    pub(crate) chunk_count: u32,
    pub(crate) total_bytes: u64,
    /// Hash of the snapshot's chunks.
    pub(crate) digest: u128,
    /// The last entry that the snapshot covers.
    last_log_id: Option<LogIdRecord>,
    /// The entry that established `membership`.
    membership_log_id: Option<LogIdRecord>,
    membership: MembershipRecord,
}

/// Describes a snapshot point. Writing this record is what makes the point exist.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct SummaryRecord {
    /// The entry after which the point was taken.
    log_id: Option<LogIdRecord>,
    /// The entry that established `membership`.
    membership_log_id: Option<LogIdRecord>,
    membership: MembershipRecord,
    /// The index of the previous point or snapshot. `None` stands for the initial state.
    pub(crate) previous: Option<u64>,
    pub(crate) summary: Vec<u8>,
}

/// An attachment of a snapshot point. It repeats its key, so that the checksum covers that too.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct AttachmentRecord {
    pub(crate) index: u64,
    pub(crate) number: u32,
    pub(crate) bytes: Vec<u8>,
}

impl From<LogId> for LogIdRecord {
    fn from(log_id: LogId) -> Self {
        Self {
            term: log_id.leader_id.term,
            index: log_id.index,
        }
    }
}

impl From<LogIdRecord> for LogId {
    fn from(record: LogIdRecord) -> Self {
        Self::new_term_index(record.term, record.index)
    }
}

impl From<&Membership> for MembershipRecord {
    fn from(membership: &Membership) -> Self {
        let voters = membership.get_joint_config().iter();
        Self {
            configs: voters.map(|ids| ids.iter().copied().collect()).collect(),
            nodes: membership.nodes().map(|(id, _)| *id).collect(),
        }
    }
}

impl From<MembershipRecord> for Membership {
    fn from(record: MembershipRecord) -> Self {
        let configs = record.configs.into_iter().map(BTreeSet::from_iter);
        Self::new_with_defaults(configs.collect(), record.nodes)
    }
}

impl SnapshotRecord {
    pub(crate) fn new(
        meta: &SnapshotMeta,
        sequence: u64,
        chunk_count: u32,
        total_bytes: u64,
        digest: u128,
    ) -> Self {
        Self {
            sequence,
            chunk_count,
            total_bytes,
            digest,
            last_log_id: meta.last_log_id.map(LogIdRecord::from),
            membership_log_id: meta.last_membership.log_id().map(LogIdRecord::from),
            membership: meta.last_membership.membership().into(),
        }
    }

    pub(crate) fn meta(&self) -> SnapshotMeta {
        let log_id = self.membership_log_id.map(LogId::from);
        SnapshotMeta {
            last_log_id: self.last_log_id.map(LogId::from),
            last_membership: StoredMembership::new(log_id, self.membership.clone().into()),
        }
    }
}

impl SummaryRecord {
    pub(crate) fn new(meta: &SnapshotMeta, previous: Option<u64>, summary: Vec<u8>) -> Self {
        Self {
            log_id: meta.last_log_id.map(LogIdRecord::from),
            membership_log_id: meta.last_membership.log_id().map(LogIdRecord::from),
            membership: meta.last_membership.membership().into(),
            previous,
            summary,
        }
    }

    pub(crate) fn index(&self) -> Option<u64> {
        self.log_id.map(|log_id| log_id.index)
    }

    pub(crate) fn meta(&self) -> SnapshotMeta {
        let log_id = self.membership_log_id.map(LogId::from);
        SnapshotMeta {
            last_log_id: self.log_id.map(LogId::from),
            last_membership: StoredMembership::new(log_id, self.membership.clone().into()),
        }
    }
}

pub(crate) fn encode_entry(entry: &Entry) -> Vec<u8> {
    let payload = match &entry.payload {
        EntryPayload::Blank => PayloadRecord::Blank,
        EntryPayload::Normal(payload) => PayloadRecord::Normal(payload.0.to_vec()),
        EntryPayload::Membership(membership) => PayloadRecord::Membership(membership.into()),
    };
    let log_id = entry.log_id.into();
    frame::encode(LOG, &EntryRecord { log_id, payload })
}

pub(crate) fn decode_entry(bytes: &[u8]) -> Result<Entry, FrameError> {
    let record: EntryRecord = frame::decode(LOG, bytes)?;
    let payload = match record.payload {
        PayloadRecord::Blank => EntryPayload::Blank,
        PayloadRecord::Normal(bytes) => EntryPayload::Normal(Payload(Bytes::from(bytes))),
        PayloadRecord::Membership(membership) => EntryPayload::Membership(membership.into()),
    };
    let log_id = record.log_id.into();
    Ok(Entry { log_id, payload })
}

pub(crate) fn encode_log_id(format: Format, log_id: LogId) -> Vec<u8> {
    frame::encode(format, &LogIdRecord::from(log_id))
}

pub(crate) fn decode_log_id(format: Format, bytes: &[u8]) -> Result<LogId, FrameError> {
    frame::decode::<LogIdRecord>(format, bytes).map(LogId::from)
}

pub(crate) fn encode_vote(vote: &Vote) -> Vec<u8> {
    let record = VoteRecord {
        term: vote.leader_id.term,
        voted_for: vote.leader_id.voted_for,
        committed: vote.committed,
    };
    frame::encode(VOTE, &record)
}

pub(crate) fn decode_vote(bytes: &[u8]) -> Result<Vote, FrameError> {
    let record: VoteRecord = frame::decode(VOTE, bytes)?;
    let term = record.term;
    let voted_for = record.voted_for;
    Ok(Vote {
        leader_id: LeaderId { term, voted_for },
        committed: record.committed,
    })
}

/// The write that records `up_to` as the last purged entry.
pub(crate) fn put_purged(up_to: LogId) -> Write {
    Write::put(Tree::Meta, keys::PURGED, encode_log_id(PURGED, up_to))
}
