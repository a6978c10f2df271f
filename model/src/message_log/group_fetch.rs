//! The RPC with which a node fetches a group's messages from the message log. A shard's leader
//! assigns each message to one of the nodes that host *members* (subscribers) of the group.
//!
//! Every request lists all messages that the node has in flight, so a lost response loses nothing:
//! the leader reassigns whatever the node does not list.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Offset, Origin, Revision};
use crate::message_log::MessageBatch;
use crate::routing::affinity::Affinity;
use crate::topic::filter::TopicFilter;

/// A [`GroupFetch`] with the node on whose behalf it is made.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupFetchRequest {
    /// The node that hosts the members. It may differ from the sender, which can be forwarding.
    pub origin: Origin,
    pub fetch: GroupFetch,
}

/// Reports a node's delivery progress for one group and shard, and asks for more messages.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupFetch {
    pub shard: u8,
    /// The group's `$share/GROUP/FILTER` filter.
    pub group: TopicFilter,
    /// The Raft index of the cluster state that the leader must have applied before it serves the
    /// request.
    pub min_revision: Revision,
    /// The `leader_term` of the previous response, or 0 if there was none. The leader assigns
    /// messages only if this is its own term. Otherwise the node may have reported acks to an
    /// earlier leader that this one has not seen.
    pub leader_term: u64,
    /// Messages that were delivered to a member or cannot be delivered to any.
    pub acked: Vec<Offset>,
    /// Messages that are being delivered to members, in ascending order.
    pub in_flight: Vec<Offset>,
    /// How many more messages the node can accept.
    pub capacity: u32,
    /// Restricts new messages to this node's share, when the group's dispatch strategy keeps
    /// related messages together by hashing a routing key. `None` for other strategies, or if the
    /// node has no connected member.
    pub affinity: Option<Affinity>,
    /// Increases with each request of a node, so that the leader can reject superseded ones.
    pub sequence: u64,
}

/// The shard leader's response to a [`GroupFetch`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Assignment {
    /// The leader's Raft term. When it changes, the node must report again every ack at or above
    /// the offset `committed`.
    pub leader_term: u64,
    /// The group's progress as saved in the cluster state: all messages below this offset are
    /// acked.
    pub committed: Offset,
    /// Whether the messages may already have been delivered to another member.
    pub is_redelivery: bool,
    pub batch: MessageBatch,
}
