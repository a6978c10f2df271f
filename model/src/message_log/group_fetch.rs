//! How groups get their messages out of the log: each node with members asks for some, and says what
//! became of those that it had.
//!
//! A question says all that the node has, so nothing is lost with an answer that does not arrive: what
//! the node does not know of goes to another one.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Offset, Origin, Revision};
use crate::message_log::MessageBatch;
use crate::routing::affinity::Affinity;
use crate::topic::filter::TopicFilter;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupFetchRequest {
    /// The life of the node that has the members. Cores pass on what others ask.
    pub by: Origin,
    pub wish: GroupFetch,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupFetch {
    pub shard: u8,
    /// By its shared filter.
    pub group: TopicFilter,
    /// What the cluster had decided by then counts.
    pub known: Revision,
    /// Who answered the last time, and knows what the node has said of messages that are done.
    pub dealer: u64,
    /// Members have got these, or nobody can get them.
    pub done: Vec<Offset>,
    /// These are on their way to members. In their order.
    pub held: Vec<Offset>,
    /// How many more there is room for.
    pub room: u32,
    /// Restricts new messages to those whose key maps to this node. `None` if the strategy has no
    /// affinity or the node has no connected member.
    pub affinity: Option<Affinity>,
    /// Of the same node, a later question has a greater one.
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Assignment {
    /// If it is another one than before, it wants to know of all that is done, from `noted` on.
    pub dealer: u64,
    /// The cluster knows that all before this one are done.
    pub noted: Offset,
    /// Somebody may have had them before.
    pub is_again: bool,
    pub portion: MessageBatch,
}
