//! openraft's generic types as this store uses them, and the constraints that it places on
//! openraft's type configuration.

use std::fmt;

use bytes::Bytes;
use openraft::vote::leader_id_std;
use openraft::{EmptyNode, RaftTypeConfig};

/// As in the Raft paper, a term has at most one leader, so a log ID needs no node ID.
pub type LeaderId = leader_id_std::LeaderId<u64, u64>;
pub(crate) type Term = leader_id_std::CommittedLeaderId<u64>;

pub type LogId = openraft::LogId<Term>;
pub type Vote = openraft::Vote<LeaderId>;
pub type EntryPayload = openraft::EntryPayload<Payload, Membership>;
pub type Entry = openraft::Entry<Term, EntryPayload>;
pub type Membership = openraft::Membership<u64, EmptyNode>;
pub type StoredMembership = openraft::StoredMembership<Term, Membership>;
pub type SnapshotMeta = openraft::SnapshotMeta<Term, Membership>;

/// The payload of a log entry: one encoded batch of commands, opaque to the store.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Payload(pub Bytes);

impl Payload {
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

/// Prints only the length, because openraft logs entries and payloads can be large.
impl fmt::Debug for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.0.len())
    }
}

/// An openraft type configuration that this store supports. The response type and the async runtime
/// can be chosen freely. Nodes carry no data, because their addresses are kept in the replicated
/// state.
pub trait StoreTypes:
    RaftTypeConfig<
        D = Payload,
        NodeId = u64,
        Node = EmptyNode,
        Term = u64,
        LeaderId = LeaderId,
        Vote = Vote,
        Membership = Membership,
        Payload = EntryPayload,
        Entry = Entry,
    >
{
}

impl<T> StoreTypes for T where
    T: RaftTypeConfig<
            D = Payload,
            NodeId = u64,
            Node = EmptyNode,
            Term = u64,
            LeaderId = LeaderId,
            Vote = Vote,
            Membership = Membership,
            Payload = EntryPayload,
            Entry = Entry,
        >
{
}
