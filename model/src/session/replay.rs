//! The stored progress of a persistent session's *replays*, which send retained messages to its new
//! subscriptions. The messages themselves stay in the retained store.

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::Revision;
use crate::retained::QoS;
use crate::session::Cursor;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// Charged for a message or a scan on top of its strings. At least its encoded size.
const ITEM_BYTES: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplayCheckpoint {
    /// The session numbers its QoS 1 and 2 retained messages consecutively, like the offsets of a
    /// shard, and derives their packet IDs from those numbers.
    pub cursor: Cursor,
    /// The messages numbered from `cursor.next` on. Each is stored here before it is first sent.
    pub messages: Vec<ReplayedMessage>,
    /// The subscriptions whose further messages have yet to be found.
    pub scans: Vec<ReplayScan>,
}

/// Refers to a retained message that the client has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplayedMessage {
    pub topic: TopicName,
    /// The revision that stored the message, which reveals whether it has been replaced.
    pub revision: Revision,
    /// The QoS of the delivery.
    pub qos: QoS,
    /// The MQTT subscription identifier, or 0 if there is none.
    pub subscription_id: u32,
}

/// One subscription's position in the retained store.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplayScan {
    pub filter: TopicFilter,
    pub qos: QoS,
    /// The MQTT subscription identifier, or 0 if there is none.
    pub subscription_id: u32,
    /// QoS 1 and 2 messages that are stored after this revision come from the message log. Zero if
    /// the subscription does not use the log.
    pub logged_since: Revision,
    /// The scan resumes after this topic.
    pub last_topic: Option<TopicName>,
}

impl ReplayCheckpoint {
    pub(crate) fn bytes(&self) -> usize {
        let messages = self.messages.iter().map(ReplayedMessage::bytes);
        let scans = self.scans.iter().map(ReplayScan::bytes);
        ITEM_BYTES + self.cursor.bytes() + messages.chain(scans).sum::<usize>()
    }

    pub(super) fn hash(&self, hasher: &mut RowHasher) {
        self.cursor.hash(hasher);
        hasher.write_u64(self.messages.len() as u64);
        for message in &self.messages {
            hasher.write_str(message.topic.as_str());
            hasher.write_u64(message.revision.get());
            hasher.write_u64(message.qos as u64);
            hasher.write_u64(u64::from(message.subscription_id));
        }
        hasher.write_u64(self.scans.len() as u64);
        for scan in &self.scans {
            hasher.write_str(scan.filter.as_str());
            hasher.write_u64(scan.qos as u64);
            hasher.write_u64(u64::from(scan.subscription_id));
            hasher.write_u64(scan.logged_since.get());
            hasher.write_str(scan.last_topic.as_ref().map_or("", TopicName::as_str));
        }
    }
}

impl ReplayedMessage {
    /// The size that counts towards the cluster state's limits.
    pub fn bytes(&self) -> usize {
        ITEM_BYTES + self.topic.as_str().len()
    }
}

impl ReplayScan {
    /// The size that counts towards the cluster state's limits.
    pub fn bytes(&self) -> usize {
        let last_topic = self.last_topic.as_ref().map_or("", TopicName::as_str);
        ITEM_BYTES + self.filter.as_str().len() + last_topic.len()
    }
}
