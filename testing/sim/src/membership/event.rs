//! Events that the nodes of the membership simulation report for invariant checking. In that
//! simulation, Raft nodes join, leave and change address while faults are injected.
//!
//! Events are hashed to verify that a seed always produces the same run, so their `Hash` must not
//! depend on unseeded randomness such as cryptographic keys and state digests.

use std::hash::{Hash, Hasher};

use quorate_model::cluster::event::EventKind;
use quorate_model::cluster::member::Member;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, NodeId};

#[derive(Debug, Clone, Hash)]
pub struct Event {
    /// Simulated time in microseconds.
    pub at: u64,
    /// The reporting machine, or 0 for events of the simulation driver.
    pub machine: u64,
    pub observation: Observation,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Observation {
    /// A process started; `boot_count` is 1 for the machine's first.
    Started { boot_count: u64 },
    /// The node exited with an error.
    Stopped { error: String },
    /// The process was killed by a fault.
    Crashed,
    /// The machine lost power; `survived` of its `unsynced` write batches were preserved.
    PowerLost { survived: usize, unsynced: usize },
    /// A progress message from the simulation driver or a simulated cluster administrator.
    Log { text: String },
    /// The node passed a fault point: a protocol step at which a crash can be injected.
    FaultPointReached { point: String },
    /// The node reports a change in its phase (such as `Joining` or `Member`), cluster ID or node
    /// ID.
    NodeStatus {
        phase: String,
        cluster: Option<ClusterId>,
        node: Option<NodeId>,
    },
    /// The node applied a Raft entry or installed a snapshot.
    Applied(AppliedState),
    /// A write of the cluster setting `key` was acknowledged, with `revision` as its Raft index.
    WriteAcked {
        cluster: ClusterId,
        key: String,
        revision: u64,
    },
}

/// A summary of a node's replicated state after it applied an entry or a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedState {
    pub cluster: ClusterId,
    /// The Raft index of the last applied entry.
    pub revision: u64,
    /// Digest of the complete replicated state.
    pub digest: u128,
    pub is_from_snapshot: bool,
    pub members: Vec<MemberRecord>,
    /// The IDs of all nodes that were ever removed.
    pub tombstones: Vec<NodeId>,
    /// The membership events, such as joins and departures, that this entry recorded in the state.
    pub membership_events: Vec<EventKind>,
}

/// A member as recorded in the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MemberRecord {
    pub id: NodeId,
    pub name: NodeName,
    /// Increases whenever the node restarts or rejoins.
    pub incarnation: u64,
    pub is_up: bool,
    /// Whether the member is in the process of leaving the cluster.
    pub retiring: bool,
    pub addresses: Vec<String>,
}

impl MemberRecord {
    pub fn from_member(member: &Member) -> Self {
        Self {
            id: member.id,
            name: member.name.clone(),
            incarnation: member.incarnation.get(),
            is_up: member.is_up(),
            retiring: member.retiring,
            addresses: member.addresses.clone(),
        }
    }
}

/// Omits the digest and the contents of the membership events, which include random keys and IDs of
/// join tokens that do not derive from the seed.
impl Hash for AppliedState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.cluster.hash(hasher);
        self.revision.hash(hasher);
        self.is_from_snapshot.hash(hasher);
        self.members.hash(hasher);
        self.tombstones.hash(hasher);
        self.membership_events.len().hash(hasher);
    }
}
