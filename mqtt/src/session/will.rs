//! What is published for a client that went without a goodbye.

use quorate_model::retained;
use quorate_model::session::will::Will as KeptWill;
use quorate_model::stable_hash::ClientHash;
use quorate_model::topic::name::TopicName;

use crate::codec::write_properties;
use crate::message::{Message, MessageMeta};
use crate::moment::MonotonicTime;
use crate::packet::LastWill;

#[derive(Debug)]
pub struct Will {
    /// Expires never: that begins to count when it is published.
    message: Message,
    expiry_s: Option<u32>,
    pub(super) delay_s: u32,
}

impl Will {
    pub fn new(will: &LastWill<'_>) -> Self {
        let mut properties = Vec::new();
        write_properties(&will.properties, &mut properties);
        let traits = MessageMeta {
            qos: will.qos,
            retain: will.retain,
            expires: MonotonicTime::NEVER,
            publisher: None,
        };
        Self {
            message: Message::new(traits, will.topic, &properties, will.payload),
            expiry_s: will.properties.expiry_s,
            delay_s: will.delay_s,
        }
    }

    pub fn topic(&self) -> &str {
        self.message.topic()
    }

    /// As the cluster keeps it, for a client whose session lasts that long without it.
    pub fn to_kept(&self, session_expiry_s: u32) -> KeptWill {
        let message = &self.message;
        let Ok(topic) = TopicName::new(message.topic()) else {
            panic!("{:?} was checked as a topic", message.topic());
        };
        KeptWill {
            topic,
            message: retained::Message {
                qos: message.traits().qos,
                payload: message.payload().to_vec(),
                properties: message.properties().to_vec(),
                expires: None,
            },
            retain: message.traits().retain,
            // It is due when the session is over, whatever its delay.
            delay_s: self.delay_s.min(session_expiry_s),
            expiry_s: self.expiry_s,
        }
    }

    /// The message that a will which the cluster kept is published as at that moment.
    pub fn message_of(kept: &KeptWill, now: MonotonicTime) -> Message {
        let expires = kept.expiry_s.map(|seconds| now.plus_seconds(seconds));
        let traits = MessageMeta {
            qos: kept.message.qos,
            retain: kept.retain,
            expires: expires.unwrap_or(MonotonicTime::NEVER),
            publisher: None,
        };
        let message = &kept.message;
        Message::new(
            traits,
            kept.topic.as_str(),
            &message.properties,
            &message.payload,
        )
    }

    /// The message as it is published at that moment.
    pub(super) fn publish(&self, now: MonotonicTime, publisher: ClientHash) -> Message {
        let expires = self.expiry_s.map(|seconds| now.plus_seconds(seconds));
        let traits = MessageMeta {
            expires: expires.unwrap_or(MonotonicTime::NEVER),
            publisher: Some(publisher),
            ..*self.message.traits()
        };
        let message = &self.message;
        Message::new(
            traits,
            message.topic(),
            message.properties(),
            message.payload(),
        )
    }
}
