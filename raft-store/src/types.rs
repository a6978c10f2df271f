//! openraft's generic types as this store uses them, and the constraints that it places on
//! openraft's type configuration.

use openraft::vote::leader_id_std;
use openraft::{EmptyNode, RaftTypeConfig};

use crate::{Payload, SnapshotFile};

/// As in the Raft paper, a term has at most one leader, so a log ID needs no node ID.
pub type LeaderId = leader_id_std::LeaderId<u64, u64>;
type Term = leader_id_std::CommittedLeaderId<u64>;

pub type LogId = openraft::LogId<Term>;
pub type Vote = openraft::Vote<LeaderId>;
pub type EntryPayload = openraft::EntryPayload<Payload, u64, EmptyNode>;
pub type Entry = openraft::Entry<Term, EntryPayload>;
pub type Membership = openraft::Membership<u64, EmptyNode>;
pub type StoredMembership = openraft::StoredMembership<Term, u64, EmptyNode>;
pub type SnapshotMeta = openraft::SnapshotMeta<Term, u64, EmptyNode>;
pub type Snapshot = openraft::Snapshot<Term, u64, EmptyNode, SnapshotFile>;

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
            Payload = EntryPayload,
            Entry = Entry,
        >
{
}
