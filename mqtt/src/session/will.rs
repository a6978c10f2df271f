//! A client's will: the message that the broker publishes if the connection ends without a normal
//! DISCONNECT.

use quorate_model::retained;
use quorate_model::session::will::Will as StoredWill;
use quorate_model::stable_hash::ClientHash;
use quorate_model::topic::name::TopicName;

use crate::codec::write_properties;
use crate::message::{Message, MessageMeta};
use crate::packet::LastWill;
use crate::time::MonotonicTime;

#[derive(Debug)]
pub struct Will {
    /// The message has no expiry time yet, because `expiry_s` starts counting when the will is
    /// published.
    message: Message,
    expiry_s: Option<u32>,
    pub(super) delay_s: u32,
}

impl Will {
    pub fn new(will: &LastWill<'_>) -> Self {
        let mut properties = Vec::new();
        write_properties(&will.properties, &mut properties);
        let meta = MessageMeta {
            qos: will.qos,
            retain: will.retain,
            expires: MonotonicTime::NEVER,
            publisher: None,
        };
        Self {
            message: Message::new(meta, will.topic, &properties, will.payload),
            expiry_s: will.properties.expiry_s,
            delay_s: will.delay_s,
        }
    }

    pub(super) fn set_topic(&mut self, topic: &TopicName) {
        let old = &self.message;
        self.message = Message::new(*old.meta(), topic.as_str(), old.properties(), old.payload());
    }

    pub const fn message(&self) -> &Message {
        &self.message
    }

    /// Converts the will to the form stored in the cluster state, from which another node can
    /// publish it if this one fails. The caller adds the author.
    pub fn to_stored(&self, session_expiry_s: u32) -> StoredWill {
        let message = &self.message;
        let Ok(topic) = TopicName::stored(message.topic()) else {
            panic!(
                "will topic {:?} should have been validated at CONNECT",
                message.topic()
            );
        };
        StoredWill {
            topic,
            message: retained::Message {
                qos: message.meta().qos,
                payload: message.payload().to_vec(),
                properties: message.properties().to_vec(),
                expires: None,
            },
            retain: message.meta().retain,
            // The will is due when the session expires, even if its delay is longer.
            delay_s: self.delay_s.min(session_expiry_s),
            expiry_s: self.expiry_s,
            is_persistent: session_expiry_s > 0,
            author: None,
        }
    }

    /// Builds the message to publish at `now` for a will stored in the cluster state.
    /// `publisher` is the hash of the client's ID.
    pub fn message_from_stored(
        stored: &StoredWill,
        now: MonotonicTime,
        publisher: Option<ClientHash>,
    ) -> Message {
        let meta = MessageMeta {
            qos: stored.message.qos,
            retain: stored.retain,
            expires: now.message_expiry(stored.expiry_s),
            publisher,
        };
        let message = &stored.message;
        Message::new(
            meta,
            stored.topic.as_str(),
            &message.properties,
            &message.payload,
        )
    }

    /// Builds the message to publish at `now`. `publisher` is the hash of the client's ID.
    pub(super) fn to_message(&self, now: MonotonicTime, publisher: ClientHash) -> Message {
        let meta = MessageMeta {
            expires: now.message_expiry(self.expiry_s),
            publisher: Some(publisher),
            ..*self.message.meta()
        };
        let message = &self.message;
        Message::new(
            meta,
            message.topic(),
            message.properties(),
            message.payload(),
        )
    }
}
