//! Retained messages as stored in the cluster state. For each topic the message with the highest
//! revision (Raft log index) wins; wall clocks play no part.
//!
//! `scan` finds the messages that match a filter, and `totals` tracks their size and expiry.

pub mod scan;
pub(crate) mod totals;

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{Revision, Timestamp};
use crate::table::Schema;
use crate::topic::name::TopicName;

/// A published message. Its MQTT 5 properties are stored as one encoded block, which the cluster
/// never parses.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Message {
    pub qos: QoS,
    pub payload: Vec<u8>,
    pub properties: Vec<u8>,
    pub expires: Option<Timestamp>,
}

/// MQTT quality of service, with the level names used in the standard.
#[allow(clippy::enum_variant_names)]
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize,
)]
#[rkyv(attr(allow(clippy::enum_variant_names)))]
pub enum QoS {
    AtMostOnce,
    AtLeastOnce,
    ExactlyOnce,
}

/// A retained message and the revision that stored it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Retained {
    pub revision: Revision,
    pub message: Message,
}

/// Limits on all retained messages together, checked when another one is stored. The quota is part
/// of the command, so that every replica applies the same limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RetainedQuota {
    pub messages: u32,
    /// Measured by `row_size`. The cluster-wide `MAX_RETAINED_BYTES` also applies.
    pub bytes: u64,
}

/// Approximate size of a table row, excluding its topic, payload and properties.
const ROW_OVERHEAD_BYTES: usize = 64;

impl Retained {
    /// The bytes that this message counts towards the retained message limits.
    pub fn size(&self, topic: &TopicName) -> u64 {
        row_size(topic, &self.message)
    }
}

/// The bytes that `message` would count towards the retained message limits if stored.
pub fn row_size(topic: &TopicName, message: &Message) -> u64 {
    (ROW_OVERHEAD_BYTES + topic.as_str().len() + message.bytes()) as u64
}

impl RetainedQuota {
    /// No limit beyond the cluster-wide one.
    pub const UNLIMITED: Self = Self {
        messages: u32::MAX,
        bytes: u64::MAX,
    };
}

impl Message {
    pub fn bytes(&self) -> usize {
        self.payload.len() + self.properties.len()
    }
}

pub(crate) struct RetainedMessages;

impl Schema for RetainedMessages {
    const TAG: u8 = 3;
    type Key = TopicName;
    type Value = Retained;

    fn hash(key: &TopicName, retained: &Retained, hasher: &mut RowHasher) {
        hasher.write_str(key.as_str());
        hasher.write_u64(retained.revision.get());
        hasher.write_u64(retained.message.qos as u64);
        hasher.write_option(retained.message.expires.map(|time| time.get()));
        hasher.write_bytes(&retained.message.payload);
        hasher.write_bytes(&retained.message.properties);
    }

    fn row_bytes(key: &TopicName, retained: &Retained) -> usize {
        retained.size(key) as usize
    }
}
