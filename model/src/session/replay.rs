//! The stored progress of a persistent session's *replays*, which send retained messages to its new
//! subscriptions. The messages themselves stay in the retained store, which keeps one that is
//! replaced for as long as a checkpoint refers to it.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::Revision;
use crate::retained::QoS;
use crate::session::Cursor;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// Charged for a message or a key on top of its strings. At least its encoded size.
const ITEM_BYTES: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplayCheckpoint {
    /// The session numbers its QoS 1 and 2 retained messages consecutively, like the offsets of a
    /// shard, and derives their packet IDs from those numbers.
    pub cursor: Cursor,
    /// The messages numbered from `cursor.next` on. Each is stored here before it is first sent.
    pub messages: Vec<ReplayedMessage>,
    /// `None` once all messages have been found.
    pub position: Option<ReplayPosition>,
}

/// Refers to a retained message that the client has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplayedMessage {
    pub topic: TopicName,
    /// The revision that stored the message, which tells it from its successors.
    pub revision: Revision,
    /// The QoS of the delivery.
    pub qos: QoS,
    /// The MQTT subscription identifier, or 0 if there is none.
    pub subscription_id: u32,
    /// Another message for the topic has gone ahead of this one. Once replaced, this one is
    /// therefore not sent.
    pub is_overtaken: bool,
}

/// A session replays its subscriptions one at a time, in the order of these keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct ReplayKey {
    /// The revision that stored the request for retained messages. Zero in a clean session.
    pub requested_at: Revision,
    pub filter: TopicFilter,
}

/// How far a session has got: the replays before `key` are finished, and those after it have not
/// started. One position thus stands for any number of subscriptions.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplayPosition {
    pub key: ReplayKey,
    /// The replay with that key resumes after this topic.
    pub last_topic: Option<TopicName>,
}

impl ReplayCheckpoint {
    pub(crate) fn bytes(&self) -> usize {
        let messages = self.messages.iter().map(ReplayedMessage::bytes);
        let position = self.position.as_ref().map_or(0, ReplayPosition::bytes);
        ITEM_BYTES + self.cursor.bytes() + messages.sum::<usize>() + position
    }
}

impl ReplayedMessage {
    /// The size that counts towards the cluster state's limits.
    pub fn bytes(&self) -> usize {
        ITEM_BYTES + self.topic.as_str().len()
    }
}

impl ReplayKey {
    pub(super) fn bytes(&self) -> usize {
        ITEM_BYTES + self.filter.as_str().len()
    }
}

impl ReplayPosition {
    fn bytes(&self) -> usize {
        let last_topic = self.last_topic.as_ref().map_or("", TopicName::as_str);
        self.key.bytes() + last_topic.len()
    }
}
