//! The observations of the membership scenario.

use std::hash::{Hash, Hasher};

use quorate_model::cluster::event::EventKind;
use quorate_model::cluster::member::Member;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, NodeId};

use crate::engine::event::{self, HostEvent};

pub type Event = event::Event<Observation>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Observation {
    Host(HostEvent),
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

impl From<HostEvent> for Observation {
    fn from(event: HostEvent) -> Self {
        Self::Host(event)
    }
}

impl Observation {
    pub(super) fn describe(&self) -> Option<String> {
        Some(match self {
            Self::Host(event) => event.to_string(),
            Self::NodeStatus {
                phase,
                cluster,
                node,
            } => match (cluster, node) {
                (Some(cluster), Some(node)) => format!("is {phase}, node {node} of {cluster}"),
                _ => format!("is {phase}"),
            },
            Self::Applied(state) if state.is_from_snapshot => {
                format!("installs a snapshot at revision {}", state.revision)
            }
            Self::Applied(state) if !state.membership_events.is_empty() => {
                let events = state.membership_events.iter().map(ToString::to_string);
                let events: Vec<String> = events.collect();
                format!("applies revision {}: {}", state.revision, events.join("; "))
            }
            Self::Applied(_) | Self::WriteAcked { .. } => return None,
        })
    }
}

/// A summary of a node's replicated state after it applied an entry or a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedState {
    pub cluster: ClusterId,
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

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MemberRecord {
    pub id: NodeId,
    pub name: NodeName,
    pub incarnation: u64,
    pub is_up: bool,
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
