//! Retained messages as stored in the cluster state. For each topic the message with the highest
//! revision (Raft log index) wins.
//!
//! `scan` finds the messages that match a filter, `list` pages through them, and `totals` tracks
//! their size and expiry. `replaced` has the former messages that are still being delivered.

pub mod list;
pub(crate) mod replaced;
pub mod scan;
pub(crate) mod totals;

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{Revision, Timestamp};
use crate::table::Schema;
use crate::text::Text;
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
    pub owner: RetainedOwner,
}

/// The client that stored a retained message, against whose quotas the message counts.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize,
)]
pub struct RetainedOwner {
    /// The name of the client's principal, or empty if the client is anonymous.
    #[rkyv(with = Text)]
    user: Arc<str>,
    client_hash: u64,
}

impl RetainedOwner {
    /// `client_hash` is the stable hash of the client ID.
    pub fn new(user: Option<&str>, client_hash: u64) -> Self {
        let user = user.unwrap_or_default().into();
        Self { user, client_hash }
    }

    pub const fn client_hash(&self) -> u64 {
        self.client_hash
    }

    pub fn user(&self) -> Option<&str> {
        (!self.user.is_empty()).then_some(&*self.user)
    }
}

/// Approximate memory of a table row and its index entries, excluding its strings and payload.
const ROW_OVERHEAD_BYTES: usize = 448;
/// Sizes are rounded up to a multiple of this, so that a value whose length varies slightly can
/// usually be updated even at a quota.
const SIZE_STEP_BYTES: usize = 64;

impl Retained {
    /// The bytes that this message counts towards the quotas.
    pub fn size(&self, topic: &TopicName) -> u64 {
        row_size(topic, &self.message, &self.owner)
    }
}

/// The bytes that `message` would count towards the quotas if stored.
pub(crate) fn row_size(topic: &TopicName, message: &Message, owner: &RetainedOwner) -> u64 {
    let bytes = ROW_OVERHEAD_BYTES + topic.as_str().len() + message.bytes() + owner.user.len();
    bytes.next_multiple_of(SIZE_STEP_BYTES) as u64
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
        hasher.write_str(&retained.owner.user);
        hasher.write_u64(retained.owner.client_hash);
    }

    fn row_bytes(key: &TopicName, retained: &Retained) -> usize {
        retained.size(key) as usize
    }
}
