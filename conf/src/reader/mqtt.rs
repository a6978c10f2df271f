//! Reads the `[mqtt]` section of the configuration and enforces the valid range of each key.
//!
//! `required` and `optional` record a problem and return `None` if a value is invalid. Every key is
//! read before the first `?`, so that all problems are reported together. `required` reads a key
//! that has a default; `optional` returns `Some(None)` for a key that is unset.

use quorate_model::topic::name::TopicName;

use super::Reader;
use super::parsers::{
    boolean, duration, float_in, integer_in, one_of, or_off, size_in, u16_seconds, whole_seconds,
};
use crate::human_duration::HumanDuration;
use crate::mqtt_config::MqttConfig;
use crate::problem::Problem;
use crate::shared_strategy::SharedStrategy;

/// The protocol's limit: a five-byte fixed header plus the largest Remaining Length.
const MAX_PACKET_SIZE: u64 = 5 + 268_435_455;
/// With smaller packets, the broker could not report an error to a client.
const MIN_PACKET_SIZE: u64 = 20;
/// Upper bound for the keys that limit memory use.
const MAX_MEMORY_BYTES: u64 = 1 << 40;
/// MQTT requires every server to accept client IDs of this length.
const MIN_CLIENT_ID_BYTES: u16 = 23;
/// Each in-flight message needs a packet ID, and the upper half of the IDs is reserved for messages
/// that persistent sessions read from replicated storage.
const MAX_INFLIGHT: u16 = i16::MAX as u16;
/// Maximum length of an MQTT UTF-8 string.
const MAX_STRING_BYTES: usize = u16::MAX as usize;
/// Keeps response topics (this prefix plus a client ID) at a reasonable length.
const MAX_RESPONSE_PREFIX_BYTES: usize = 1024;

impl Reader<'_> {
    pub(super) fn mqtt(&mut self) -> Option<MqttConfig> {
        let packet_size = size_in(MIN_PACKET_SIZE..=MAX_PACKET_SIZE);
        let max_packet_size = self.required("mqtt.max_packet_size", packet_size);
        let max_partial_packet_bytes = self.required(
            "mqtt.max_partial_packet_bytes",
            size_in(1..=MAX_MEMORY_BYTES),
        );
        let max_sessions = self.required("mqtt.max_sessions", integer_in(1..=u32::MAX));
        let max_inflight = self.required("mqtt.max_inflight", integer_in(1..=MAX_INFLIGHT));
        let receive_maximum = self.required("mqtt.receive_maximum", integer_in(1..=u16::MAX));
        let max_queue_bytes = self.required("mqtt.max_queue_bytes", size_in(1..=MAX_MEMORY_BYTES));
        let max_queue_messages = self.required("mqtt.max_queue_messages", integer_in(1..=u32::MAX));
        let keep_qos_0 = self.required("mqtt.keep_qos_0", boolean);
        let expiry = self.session_expiry();
        let multiplier = self.required("mqtt.keepalive_multiplier", float_in(1.0..=10.0));
        // `or_off` also accepts the value `off`, which gives `None`.
        let server_keepalive = self.required("mqtt.server_keepalive", or_off(u16_seconds));
        let client_id_bytes = integer_in(MIN_CLIENT_ID_BYTES..=u16::MAX);
        let max_client_id_bytes = self.required("mqtt.max_client_id_bytes", client_id_bytes);
        let max_topic_levels = self.required("mqtt.max_topic_levels", integer_in(1..=u16::MAX));
        let max_topic_alias = self.required("mqtt.max_topic_alias", integer_in(0..=u16::MAX));
        let max_subscription_bytes =
            self.required("mqtt.max_subscription_bytes", size_in(1..=MAX_MEMORY_BYTES));
        let max_subscriptions = self.required("mqtt.max_subscriptions", integer_in(1..=u32::MAX));
        let max_retained = self.required("mqtt.max_retained_messages", integer_in(1..=u32::MAX));
        let max_retained_bytes =
            self.required("mqtt.max_retained_bytes", size_in(1..=MAX_MEMORY_BYTES));
        let max_qos = self.required("mqtt.max_qos", integer_in(0..=2));
        let retain_available = self.required("mqtt.retain_available", boolean);
        let wildcard_subscription = self.required("mqtt.wildcard_subscription", boolean);
        let shared_subscription = self.required("mqtt.shared_subscription", boolean);
        let strategy = one_of(SharedStrategy::ALL, SharedStrategy::as_str);
        let strategy = self.required("mqtt.shared_subscription_strategy", strategy);
        let response_prefix = self.optional("mqtt.response_prefix", parse_response_prefix);
        let server_reference = self.optional("mqtt.server_reference", parse_server_reference);
        let drain_timeout = self.required("mqtt.drain_timeout", duration);
        let (session_expiry_max, session_expiry_v3) = expiry?;
        Some(MqttConfig {
            max_packet_size: max_packet_size?,
            max_partial_packet_bytes: max_partial_packet_bytes?,
            max_sessions: max_sessions?,
            max_inflight: max_inflight?,
            receive_maximum: receive_maximum?,
            max_queue_bytes: max_queue_bytes?,
            max_queue_messages: max_queue_messages?,
            keep_qos_0: keep_qos_0?,
            session_expiry_max,
            session_expiry_v3,
            keepalive_multiplier: multiplier?,
            server_keepalive: server_keepalive?,
            max_client_id_bytes: max_client_id_bytes?,
            max_topic_levels: max_topic_levels?,
            max_topic_alias: max_topic_alias?,
            max_subscriptions: max_subscriptions?,
            max_subscription_bytes: max_subscription_bytes?,
            max_retained_messages: max_retained?,
            max_retained_bytes: max_retained_bytes?,
            max_qos: max_qos?,
            retain_available: retain_available?,
            wildcard_subscription: wildcard_subscription?,
            shared_subscription: shared_subscription?,
            shared_subscription_strategy: strategy?,
            response_prefix: response_prefix?,
            server_reference: server_reference?,
            drain_timeout: drain_timeout?,
        })
    }

    /// Returns `session_expiry_max` and `session_expiry_v3`. `session_expiry_v3` applies to MQTT
    /// 3.1.1 clients, which cannot request an expiry, and defaults to `session_expiry_max`.
    fn session_expiry(&mut self) -> Option<(HumanDuration, HumanDuration)> {
        let max = self.required("mqtt.session_expiry_max", whole_seconds);
        let v3 = self.optional("mqtt.session_expiry_v3", whole_seconds);
        let max = max?;
        Some((max, v3?.unwrap_or(max)))
    }
}

fn parse_response_prefix(text: &str) -> Result<String, Problem> {
    let is_too_long = text.len() > MAX_RESPONSE_PREFIX_BYTES;
    if TopicName::new(text).is_err() || is_too_long || text.contains(char::is_control) {
        return Err(Problem::new(format!(
            "must be a topic prefix of 1 to {MAX_RESPONSE_PREFIX_BYTES} bytes without `+` or `#`"
        ))
        .with_hint("use a value such as \"response/\", to which the client ID is appended"));
    }
    Ok(text.to_owned())
}

fn parse_server_reference(text: &str) -> Result<String, Problem> {
    if text.is_empty() || text.len() > MAX_STRING_BYTES || text.contains(char::is_control) {
        return Err(Problem::new(format!(
            "must be a single line of 1 to {MAX_STRING_BYTES} bytes"
        ))
        .with_hint("list other servers, such as \"broker2.example.org:1883\""));
    }
    Ok(text.to_owned())
}
