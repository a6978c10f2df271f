//! Application messages inside the broker: the owned [`Message`], and the borrowed [`MessageRef`],
//! which is copied only if it has to be stored, for example in a subscriber's queue.

use std::cell::OnceCell;
use std::sync::Arc;

use bytes::Bytes;
use quorate_model::retained::{QoS, RetainedOwner};
use quorate_model::session::client_id::ClientId;
use quorate_model::stable_hash::{AddressHash, ClientHash};
use quorate_model::text::has_byte_order_mark;

use crate::codec::parse_properties;
use crate::time::MonotonicTime;
use crate::version::Version;

/// Identifies a session on this node. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionNumber(pub u64);

/// On whose behalf a sink republishes a message. It decides the order of messages and who pays for
/// their space, and grants no rights.
#[derive(Clone, Debug)]
pub struct Attribution {
    /// Stands for the original publisher among the clients of the sink's user.
    pub client: ClientId,
    /// That of the original publisher.
    pub address: AddressHash,
    pub retained_owner: RetainedOwner,
}

/// A message's attributes other than its topic, properties and payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageMeta {
    pub qos: QoS,
    /// The RETAIN flag as set by the publisher.
    pub retain: bool,
    /// `MonotonicTime::NEVER` if the message has no expiry interval.
    pub expires: MonotonicTime,
    /// Hash of the publisher's client ID, used for the No Local option, and to choose a shard of
    /// the message log and a member of a shared subscription. `None` if the publisher is not known,
    /// as for a retained message.
    pub publisher: Option<ClientHash>,
}

/// An owned message, stored in a single buffer.
#[derive(Debug, PartialEq, Eq)]
pub struct Message {
    meta: MessageMeta,
    /// Topic, encoded properties and payload, concatenated.
    bytes: Bytes,
    topic_len: u32,
    properties_len: u32,
}

/// A message that borrows from the buffer in which it was received.
///
/// Most messages are written straight to the subscribers' output buffers and never allocated. The
/// first call to `to_shared` makes an owned copy, which later calls reuse.
#[derive(Debug)]
pub struct MessageRef<'a> {
    pub meta: MessageMeta,
    pub topic: &'a str,
    /// MQTT 5 properties, as encoded by [`write_properties`](crate::codec::write_properties).
    pub properties: &'a [u8],
    pub payload: &'a [u8],
    /// The owned message that this one borrows from, if any.
    owner: Option<&'a Arc<Message>>,
    copy: OnceCell<Arc<Message>>,
}

impl Message {
    /// Approximate memory used by a message in addition to its buffer.
    const OVERHEAD_BYTES: usize = 96;

    pub fn new(meta: MessageMeta, topic: &str, properties: &[u8], payload: &[u8]) -> Self {
        assert!(
            u32::try_from(topic.len()).is_ok(),
            "`topic_len` would cut the topic"
        );
        let mut bytes = Vec::with_capacity(topic.len() + properties.len() + payload.len());
        bytes.extend_from_slice(topic.as_bytes());
        bytes.extend_from_slice(properties);
        bytes.extend_from_slice(payload);
        Self {
            meta,
            bytes: bytes.into(),
            topic_len: topic.len() as u32,
            properties_len: properties.len() as u32,
        }
    }

    pub const fn meta(&self) -> &MessageMeta {
        &self.meta
    }

    pub fn topic(&self) -> &str {
        let topic = &self.bytes[..self.topic_len as usize];
        // Validating it would cost each delivery up to 64 KB of work.
        // SAFETY: `new` has copied exactly these bytes from a `str`, and they never change.
        unsafe { str::from_utf8_unchecked(topic) }
    }

    pub fn properties(&self) -> &[u8] {
        let start = self.topic_len as usize;
        &self.bytes[start..start + self.properties_len as usize]
    }

    pub fn payload(&self) -> &[u8] {
        &self.bytes[self.topic_len as usize + self.properties_len as usize..]
    }

    /// The end of a PUBLISH that is the same for all receivers with this version: the properties,
    /// if the version has any, and the payload.
    pub fn content(&self, version: Version) -> &[u8] {
        if version.is_v5() {
            &self.bytes[self.topic_len as usize..]
        } else {
            self.payload()
        }
    }

    /// Approximate memory use, counted against queue limits.
    pub fn memory_size(&self) -> usize {
        Self::OVERHEAD_BYTES + self.bytes.len()
    }
}

impl<'a> MessageRef<'a> {
    pub const fn new(
        meta: MessageMeta,
        topic: &'a str,
        properties: &'a [u8],
        payload: &'a [u8],
    ) -> Self {
        Self {
            meta,
            topic,
            properties,
            payload,
            owner: None,
            copy: OnceCell::new(),
        }
    }

    /// Borrows an owned message. `to_shared` then returns that message without copying it.
    pub fn from_shared(message: &'a Arc<Message>) -> Self {
        Self {
            meta: message.meta,
            topic: message.topic(),
            properties: message.properties(),
            payload: message.payload(),
            owner: Some(message),
            copy: OnceCell::new(),
        }
    }

    /// Returns the shared owned copy, creating it on the first call.
    pub fn to_shared(&self) -> Arc<Message> {
        if let Some(owner) = self.owner {
            return Arc::clone(owner);
        }
        let copy = || Message::new(self.meta, self.topic, self.properties, self.payload);
        Arc::clone(self.copy.get_or_init(|| Arc::new(copy())))
    }

    /// Approximate memory that the owned copy would use.
    pub fn memory_size(&self) -> usize {
        Message::OVERHEAD_BYTES + self.topic.len() + self.properties.len() + self.payload.len()
    }
}

/// Whether a message has U+FEFF in a string among its encoded `properties`, or in its topic, which
/// streams and queues copy to a property.
#[inline]
pub fn carries_byte_order_mark(topic: &str, properties: &[u8]) -> bool {
    if has_byte_order_mark(topic.as_bytes()) {
        return true;
    }
    if !has_byte_order_mark(properties) {
        return false;
    }
    // The same bytes are harmless in Correlation Data, or where they include a length prefix.
    let mut buffer = Vec::new();
    let parsed = parse_properties(properties, &mut buffer);
    parsed.is_ok_and(|parsed| parsed.any_text(|text| has_byte_order_mark(text.as_bytes())))
}
