//! A stored message as rules and templates see it. The fields have EMQX's names.

use std::borrow::Cow;

use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::Timestamp;
use quorate_model::message_log::{Author, FetchedMessage, Record};
use quorate_model::retained::QoS;
use quorate_model::session::event::{
    CONNECTED_PATTERN, ClientEvent, ConnectionFields, DISCONNECTED_PATTERN, Transition,
};
use quorate_model::stable_hash::ClientHash;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::codec::parse_properties;
use quorate_rules::{Environment, EvalError, Rule, Schema, SyntaxError, Value};

use crate::message_id::MessageId;

/// The first `MESSAGE_FIELD_COUNT` are those of any message. Client events have the others too.
const FIELDS: &[&str] = &[
    "id",
    "event",
    "clientid",
    "username",
    "topic",
    "qos",
    "flags",
    "pub_props",
    "payload",
    "payload_encoding",
    "publish_received_at",
    "timestamp",
    "node",
    "connected",
    "epoch",
    "version",
    "peerhost",
    "sockport",
    "proto_name",
    "proto_ver",
    "connected_at",
    "keepalive",
    "clean_start",
    "expiry_interval",
    "disconnected_at",
    "reason",
];
const MESSAGE_FIELD_COUNT: usize = 13;

const NOT_STORED: &str = "Quorate does not store it";
/// The first does not apply to client events.
const UNSUPPORTED_FIELDS: &[(&str, &str)] = &[
    ("peerhost", "only client events have the client's address"),
    (
        "peername",
        "only client events have the client's address, as `peerhost`",
    ),
    (
        "sockname",
        "only client events have the listener's port, as `sockport`",
    ),
    ("client_attrs", NOT_STORED),
    ("conn_props", NOT_STORED),
    ("disconn_props", NOT_STORED),
    ("is_bridge", NOT_STORED),
    ("metadata", NOT_STORED),
];

type Fields<'a> = Vec<(Cow<'a, str>, Value<'a>)>;

#[derive(Debug)]
pub struct Message<'a> {
    pub id: String,
    id_bits: u128,
    /// The ID that a bridge passes on. Its time is a time of day, which all clusters share.
    pub(crate) bridged_id: MessageId,
    pub topic: &'a str,
    pub record: Record<'a>,
    /// When it was stored, in Unix milliseconds.
    pub(crate) received_ms: u64,
}

impl<'a> Message<'a> {
    pub(crate) fn decode(stored: &FetchedMessage<'a>, clock: ClockOffset) -> Option<Self> {
        let record = Record::decode(stored.body)?;
        let received = clock.to_wall(stored.time);
        if let Some(id) = MessageId::inherited(stored, &record) {
            return Some(Self::new(id, stored.topic, record, received));
        }
        let id = MessageId::local(stored);
        Some(Self {
            bridged_id: id.with_time(received),
            ..Self::new(id, stored.topic, record, received)
        })
    }

    fn new(id: MessageId, topic: &'a str, record: Record<'a>, received: Timestamp) -> Self {
        Self {
            id: id.to_string(),
            id_bits: id.bits(),
            bridged_id: id,
            topic,
            record,
            received_ms: received.get(),
        }
    }

    /// Equal for the messages that must stay in order.
    pub fn publisher(&self) -> u64 {
        self.record.publisher.map_or(0, |hash| hash.0)
    }

    /// `node` is the name of the node that evaluates the rule.
    pub(crate) fn fields(&'a self, node: &'a str) -> Value<'a> {
        let record = &self.record;
        let payload = Value::from_bytes(record.payload);
        let is_text = matches!(payload, Value::Text(_));
        let flags = vec![
            ("retain".into(), record.retain.into()),
            ("dup".into(), false.into()),
        ];
        let mut fields: Fields<'a> = vec![
            ("id".into(), self.id.as_str().into()),
            ("event".into(), "message.publish".into()),
            ("clientid".into(), record.author.client_id.into()),
            ("username".into(), record.author.principal.into()),
            ("topic".into(), self.topic.into()),
            ("qos".into(), (record.qos as u64).into()),
            ("flags".into(), Value::Object(flags)),
            (
                "pub_props".into(),
                Value::Object(property_fields(record.properties)),
            ),
            ("payload".into(), payload),
            ("payload_encoding".into(), payload_encoding(is_text).into()),
            ("publish_received_at".into(), self.received_ms.into()),
            ("timestamp".into(), self.received_ms.into()),
            ("node".into(), node.into()),
        ];
        if self.is_client_event() {
            add_event_fields(record.payload, &mut fields);
        }
        Value::Object(fields)
    }

    /// Only the broker publishes under `$SYS/` without a client ID, or with an event's hash.
    fn is_client_event(&self) -> bool {
        let record = &self.record;
        let has_event_hash = |client_id| record.publisher == Some(ClientHash::of_events(client_id));
        self.topic.starts_with("$SYS/brokers/")
            && record.author.client_id.is_none_or(has_event_hash)
    }

    /// `None` if the rule's condition does not hold. `now` is the time of day.
    pub(crate) fn evaluate(
        &self,
        rule: &'a Rule,
        fields: &Value<'a>,
        now: Timestamp,
    ) -> Result<Option<Value<'a>>, EvalError> {
        let environment = Environment {
            now_ms: now.get(),
            seed: self.id_bits,
        };
        rule.evaluate(fields, &environment)
    }
}

pub(crate) const fn payload_encoding(is_text: bool) -> &'static str {
    if is_text { "plain" } else { "base64" }
}

fn property_fields(encoded: &[u8]) -> Fields<'static> {
    let mut fields = Fields::new();
    if encoded.is_empty() {
        return fields;
    }
    let mut buffer = Vec::new();
    let properties = parse_properties(encoded, &mut buffer).unwrap_or_default();
    if let Some(is_utf8) = properties.payload_is_utf8 {
        fields.push(("Payload-Format-Indicator".into(), u64::from(is_utf8).into()));
    }
    for (name, value) in [
        ("Content-Type", properties.content_type.map(str::as_bytes)),
        (
            "Response-Topic",
            properties.response_topic.map(str::as_bytes),
        ),
        ("Correlation-Data", properties.correlation_data),
    ] {
        if let Some(bytes) = value {
            fields.push((name.into(), owned_value(bytes)));
        }
    }
    let mut user_properties = Fields::new();
    for (name, value) in properties.user_properties.iter() {
        user_properties.push((name.to_owned().into(), value.to_owned().into()));
    }
    if !user_properties.is_empty() {
        fields.push(("User-Property".into(), Value::Object(user_properties)));
    }
    fields
}

/// Binary data, such as a counter, can happen to be UTF-8. Not every target takes U+0000 in JSON.
fn owned_value(bytes: &[u8]) -> Value<'static> {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => text.to_owned().into(),
        _ => Value::Bytes(bytes.to_vec().into()),
    }
}

fn add_event_fields<'a>(payload: &'a [u8], fields: &mut Fields<'a>) {
    let event = Value::from_json(payload).unwrap_or(Value::Missing);
    let &Value::Int(epoch) = event.get("epoch") else {
        return;
    };
    let mut set = |name: &'static str, value: Value<'a>| {
        fields.retain(|(other, _)| other != name);
        if value != Value::Missing {
            fields.push((name.into(), value));
        }
    };
    let event_only = &FIELDS[MESSAGE_FIELD_COUNT..];
    for name in ["clientid", "username", "node"].iter().chain(event_only) {
        set(name, event.get(name).clone());
    }
    let is_connected = *event.get("reason") == Value::Missing;
    let name = if is_connected {
        "client.connected"
    } else {
        "client.disconnected"
    };
    set("event", name.into());
    set("connected", is_connected.into());
    // Orders all events of one client.
    let version = epoch
        .saturating_mul(2)
        .saturating_add(i128::from(!is_connected));
    set("version", Value::Int(version));
    set("peerhost", event.get("ipaddress").clone());
    set("timestamp", event.get("ts").clone());
}

/// The filters that capture `topic`, which may be one of EMQX's names for client events.
pub fn captured_filters(topic: &str) -> Result<Vec<TopicFilter>, String> {
    if topic.starts_with("$bridges/") {
        return Err(String::from(
            "`$bridges/` is not supported; select the topics to which the source publishes",
        ));
    }
    let filters: &[&str] = match topic.strip_prefix("$events/") {
        None => &[topic],
        Some("client/connected" | "client_connected") => &[CONNECTED_PATTERN],
        Some("client/disconnected" | "client_disconnected") => &[DISCONNECTED_PATTERN],
        Some("client/+" | "client/#" | "#") => &[CONNECTED_PATTERN, DISCONNECTED_PATTERN],
        Some(_) => {
            return Err(format!(
                "the event `{topic}` is not supported; the events are `$events/client/connected` and \
                 `$events/client/disconnected`"
            ));
        }
    };
    let parsed: Result<_, _> = filters
        .iter()
        .map(|filter| TopicFilter::new(*filter))
        .collect();
    parsed.map_err(|error| format!("invalid topic filter {topic:?}: {error}"))
}

/// The fields that the messages on these topics can have.
pub(crate) fn schema<'t>(mut topics: impl Iterator<Item = &'t str>) -> Schema<'static> {
    if topics.any(|topic| topic.starts_with("$events/") || topic.starts_with("$SYS/")) {
        return Schema {
            fields: FIELDS,
            unsupported: &UNSUPPORTED_FIELDS[1..],
        };
    }
    Schema {
        fields: &FIELDS[..MESSAGE_FIELD_COUNT],
        unsupported: UNSUPPORTED_FIELDS,
    }
}

pub(crate) fn parse_rule(sql: &str) -> Result<Rule, SyntaxError> {
    let check_topic = |topic: &str| captured_filters(topic).map(drop);
    Rule::parse(sql, &check_topic, &|topics| {
        schema(topics.iter().map(String::as_str))
    })
}

pub(crate) fn rule_filters(rule: &Rule) -> Vec<TopicFilter> {
    // `parse_rule` has checked the topics.
    let topics = rule.topics().iter();
    topics
        .flat_map(|topic| captured_filters(topic).unwrap_or_default())
        .collect()
}

/// A message to try a rule on.
#[derive(Clone, Copy, Debug)]
pub struct Sample<'a> {
    pub topic: &'a str,
    pub payload: &'a [u8],
    pub qos: QoS,
    pub author: Author<'a>,
    /// The time of day.
    pub time: Timestamp,
    pub node: &'a str,
}

#[derive(Debug, PartialEq, Eq)]
pub enum RuleOutcome {
    /// As JSON.
    Output(String),
    OtherTopic,
    Filtered,
    DeadLetter(String),
}

/// A sample whose topic names an event stands for such an event of its author.
pub fn test_rule(sql: &str, sample: Sample<'_>) -> Result<RuleOutcome, SyntaxError> {
    let rule = parse_rule(sql)?;
    let event = sample_event(sample);
    let mut sample = sample;
    if let Some((topic, payload)) = &event {
        sample.topic = topic;
        sample.payload = payload;
        sample.author = Author::default();
    }
    if !rule_filters(&rule)
        .iter()
        .any(|filter| filter.overlaps(sample.topic))
    {
        return Ok(RuleOutcome::OtherTopic);
    }
    let record = Record {
        qos: sample.qos,
        retain: false,
        publisher: None,
        expires: None,
        author: sample.author,
        delay: None,
        properties: &[],
        payload: sample.payload,
    };
    let id = MessageId::new(sample.time, 0, 0);
    let message = Message::new(id, sample.topic, record, sample.time);
    let fields = message.fields(sample.node);
    let output = match message.evaluate(&rule, &fields, sample.time) {
        Ok(Some(output)) => output,
        Ok(None) => return Ok(RuleOutcome::Filtered),
        Err(error) => return Ok(RuleOutcome::DeadLetter(error.to_string())),
    };
    let mut json = Vec::new();
    output.write_json(&mut json);
    Ok(RuleOutcome::Output(
        String::from_utf8_lossy(&json).into_owned(),
    ))
}

/// The topic and payload of the event that the sample's topic names, if any.
fn sample_event(sample: Sample<'_>) -> Option<(String, Vec<u8>)> {
    let now = sample.time.get();
    let filters = captured_filters(sample.topic).ok()?;
    let transition = match filters.first()?.as_str() {
        CONNECTED_PATTERN => Transition::Connected {
            keepalive: 60,
            clean_start: true,
            expiry_interval: 0,
            connack: 0,
        },
        DISCONNECTED_PATTERN => Transition::Disconnected {
            disconnected_at: now,
            reason: "normal",
        },
        _ => return None,
    };
    let event = ClientEvent {
        clientid: sample.author.client_id.unwrap_or_default(),
        username: sample.author.principal,
        node: sample.node,
        epoch: 1,
        ts: now,
        connection: Some(ConnectionFields {
            ipaddress: [192, 0, 2, 1].into(),
            sockport: 1883,
            proto_name: "MQTT",
            proto_ver: 5,
            connected_at: now,
        }),
        transition,
    };
    Some((event.topic().to_string(), event.payload()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(sql: &str, topic: &str, payload: &[u8]) -> RuleOutcome {
        let sample = Sample {
            topic,
            payload,
            qos: QoS::AtLeastOnce,
            author: Author {
                client_id: Some("c"),
                principal: None,
            },
            time: Timestamp::new(1_000),
            node: "n",
        };
        test_rule(sql, sample).unwrap()
    }

    #[test]
    fn binary_payload_is_marked_as_base64() {
        let sql = r#"SELECT payload, payload_encoding FROM "t""#;
        let expected = r#"{"payload":"/w==","payload_encoding":"base64"}"#;
        assert_eq!(
            outcome(sql, "t", &[0xff]),
            RuleOutcome::Output(expected.into())
        );
        assert_eq!(outcome(sql, "u", b""), RuleOutcome::OtherTopic);
    }

    #[test]
    fn disconnect_has_a_higher_version_than_the_connect_of_its_epoch() {
        let sql = r#"SELECT clientid, connected, version FROM "$events/client/+""#;
        for (topic, expected) in [
            (
                "$events/client/connected",
                r#"{"clientid":"c","connected":true,"version":2}"#,
            ),
            (
                "$events/client_disconnected",
                r#"{"clientid":"c","connected":false,"version":3}"#,
            ),
        ] {
            assert_eq!(
                outcome(sql, topic, b""),
                RuleOutcome::Output(expected.into())
            );
        }
    }
}
