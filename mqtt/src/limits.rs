//! Broker-wide limits and optional MQTT features, applied to every client.

use std::num::NonZeroU16;

use quorate_model::retained::QoS;
use quorate_model::tenant;
use quorate_model::text::has_discouraged_characters;

use crate::message::carries_byte_order_mark;
use crate::packet::PublishProperties;

/// The configured limits. Sizes and counts apply to each client separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of a packet received from a client.
    pub max_packet_bytes: u32,
    /// Maximum number of unacknowledged QoS 1 and 2 messages sent to a client. `None` leaves it to
    /// the client's Receive Maximum.
    pub max_inflight: Option<NonZeroU16>,
    /// Number of QoS 2 messages that do not count towards `max_inflight`, because the client has
    /// received them and the broker holds their PUBREL until a checkpoint commits.
    pub max_held_pubrels: u16,
    /// No further QoS 1 or 2 message is sent while this many bytes are kept for retransmission.
    pub max_inflight_bytes: usize,
    /// Maximum number of unacknowledged QoS 1 and 2 messages received from an MQTT 5 client.
    pub receive_maximum: NonZeroU16,
    /// Maximum total size of the messages queued for a client.
    pub max_queue_bytes: usize,
    pub max_queue_messages: usize,
    /// Upper limit on the session expiry interval.
    pub session_expiry_max_s: u32,
    /// Session expiry interval for MQTT 3 clients that connect with Clean Session 0.
    pub session_expiry_v3_s: u32,
    /// Idle timeout as a percentage of the client's keep-alive interval. The standard specifies
    /// 150.
    pub keep_alive_percent: u32,
    /// Overrides the keep-alive interval of MQTT 5 clients. MQTT 3 has no way to announce an
    /// override.
    pub server_keep_alive_s: Option<u16>,
    /// Highest topic alias that a client may set.
    pub topic_alias_maximum: u16,
    /// Maximum number of topic aliases that the broker sets towards a client that accepts them.
    pub topic_aliases_to_client: u16,
    pub max_client_id_bytes: usize,
    pub max_topic_levels: usize,
    pub max_subscriptions: usize,
    /// Maximum total size of a client's topic filters.
    pub max_subscription_bytes: usize,
    /// Whether text that is passed on to subscribers may contain control characters and Unicode
    /// non-characters.
    pub allows_control_characters: bool,
    /// Whether client IDs, and the topics and text properties of messages, may contain U+FEFF.
    pub allows_byte_order_mark: bool,
    /// Highest QoS, for both inbound and outbound messages.
    pub max_qos: QoS,
    pub retain_available: bool,
    pub wildcard_subscriptions: bool,
    pub shared_subscriptions: bool,
    /// Prefix of the Response Information sent in CONNACK. The client ID is appended to it.
    pub response_prefix: Option<Box<str>>,
}

impl Limits {
    /// Whether `topic` has more than `max_topic_levels` levels. Topics that are too short to exceed
    /// the limit are not scanned. The prefix of a tenant does not count.
    pub fn has_too_many_levels(&self, topic: &str) -> bool {
        let limit = self.max_topic_levels;
        topic.len() >= limit && tenant::plain(topic).split('/').nth(limit).is_some()
    }

    /// Whether `text` has a character that is not allowed.
    #[inline]
    pub fn forbids_text(&self, text: &str) -> bool {
        !self.allows_control_characters && has_discouraged_characters(text)
    }

    /// Whether a property of a message has a character that is not allowed.
    #[inline]
    pub fn forbids_properties(&self, properties: &PublishProperties<'_>) -> bool {
        properties.any_text(|text| self.forbids_text(text))
    }

    /// Whether a message has a U+FEFF that is not allowed. `properties` is in its encoded form.
    #[inline]
    pub fn forbids_byte_order_mark(&self, topic: &str, properties: &[u8]) -> bool {
        !self.allows_byte_order_mark && carries_byte_order_mark(topic, properties)
    }
}

impl Default for Limits {
    fn default() -> Self {
        const fn non_zero(number: u16) -> NonZeroU16 {
            match NonZeroU16::new(number) {
                Some(number) => number,
                None => NonZeroU16::MIN,
            }
        }
        Self {
            max_packet_bytes: 1024 * 1024,
            max_inflight: None,
            max_held_pubrels: 256,
            max_inflight_bytes: 4 * 1024 * 1024,
            receive_maximum: non_zero(1024),
            max_queue_bytes: 1024 * 1024,
            max_queue_messages: 10_000,
            session_expiry_max_s: 7 * 24 * 3600,
            session_expiry_v3_s: 7 * 24 * 3600,
            keep_alive_percent: 150,
            server_keep_alive_s: None,
            topic_alias_maximum: 64,
            topic_aliases_to_client: 16,
            max_client_id_bytes: 1024,
            max_topic_levels: 128,
            max_subscriptions: 10_000,
            max_subscription_bytes: 1024 * 1024,
            allows_control_characters: false,
            allows_byte_order_mark: true,
            max_qos: QoS::ExactlyOnce,
            retain_available: true,
            wildcard_subscriptions: true,
            shared_subscriptions: true,
            response_prefix: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Limits;

    #[test]
    fn level_limit_is_inclusive_and_counts_empty_levels() {
        let limits = Limits {
            max_topic_levels: 3,
            ..Limits::default()
        };
        for topic in ["a", "one-long-level", "a/b/c", "//"] {
            assert!(!limits.has_too_many_levels(topic), "{topic}");
        }
        for topic in ["a/b/c/d", "a/b/c/", "/a/b/c", "///"] {
            assert!(limits.has_too_many_levels(topic), "{topic}");
        }
    }
}
