//! The constraints that this store places on openraft's type configuration.

use openraft::{EmptyNode, Entry, RaftTypeConfig};

use crate::{Payload, SnapshotFile};

/// An openraft type configuration that this store supports. `D` is the application data in a log
/// entry. The response type and the async runtime can be chosen freely. Nodes carry no data,
/// because their addresses are kept in the replicated state.
pub trait StoreTypes:
    RaftTypeConfig<
        D = Payload,
        NodeId = u64,
        Node = EmptyNode,
        Entry = Entry<Self>,
        SnapshotData = SnapshotFile,
    >
{
}

impl<T> StoreTypes for T where
    T: RaftTypeConfig<
            D = Payload,
            NodeId = u64,
            Node = EmptyNode,
            Entry = Entry<T>,
            SnapshotData = SnapshotFile,
        >
{
}
