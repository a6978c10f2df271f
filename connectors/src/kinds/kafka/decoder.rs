//! Converts a source's records to messages.

use std::collections::BTreeMap;
use std::ops::Range;

use data_encoding::BASE64;
use quorate_model::retained::QoS;
use quorate_model::text::{self, MAX_TEXT_BYTES, has_discouraged_characters};
use quorate_mqtt::codec::{UserProperties, write_properties};
use quorate_mqtt::packet::PublishProperties;
use quorate_rules::{Escape, Template, Value};

use super::{Headers, history_of, loop_guard};
use crate::contract::{Incoming, IncomingMessage, MESSAGE_ID};
use crate::loop_guard::LoopGuard;
use crate::settings::{InvalidSetting, OptionSpec, Settings};

pub(super) const TOPIC: OptionSpec = OptionSpec::new(
    "topic_template",
    "Template for the MQTT topic, of topic, key, value, headers, partition and offset",
)
.or("${topic}");

const FIELDS: [&str; 6] = ["topic", "key", "value", "headers", "partition", "offset"];

pub(super) struct Decoder {
    kafka_topic: String,
    mqtt_topic: Template,
    guard: Option<LoopGuard>,
}

pub(super) struct FetchedRecord<'a> {
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) headers: Headers,
}

type Properties = BTreeMap<String, String>;

impl Decoder {
    pub(super) fn new(settings: &Settings) -> Result<Self, InvalidSetting> {
        let escape = settings.escape(Escape::Topic);
        let mqtt_topic = Template::parse(settings.text(TOPIC), &FIELDS, escape);
        Ok(Self {
            kafka_topic: settings.url.resource(),
            mqtt_topic: mqtt_topic.map_err(|error| TOPIC.invalid(error))?,
            guard: loop_guard(settings)?,
        })
    }

    pub(super) fn decode(&self, record: &FetchedRecord<'_>) -> Incoming {
        let topic = match self.render_topic(record) {
            Ok(topic) => topic,
            Err(reason) => return self.unreadable(record, &reason),
        };
        let mut properties = self.properties(record);
        if let Some(guard) = &self.guard {
            let history = history_of(&record.headers);
            let Some(marks) = guard.inbound(history, &self.kafka_topic, &topic) else {
                return Incoming::Skipped;
            };
            for (name, value) in marks {
                properties.insert(name.to_owned(), value);
            }
        }
        let message = message(record, topic, &properties);
        let mut parts = properties.keys().chain(properties.values());
        match parts.try_for_each(|part| text::check(part)) {
            Ok(()) => Incoming::Message(message),
            Err(error) => Incoming::Invalid {
                reason: format!(
                    "record {}: in its key or a header, {error}; the dead letter splits such a value \
                     into several properties, and lacks a header with such a name",
                    self.id(record)
                ),
                message,
            },
        }
    }

    /// A dead letter without a topic, which no retry publishes.
    pub(super) fn unreadable(&self, record: &FetchedRecord<'_>, reason: &str) -> Incoming {
        Incoming::Invalid {
            reason: format!("record {}: {reason}", self.id(record)),
            message: message(record, String::new(), &self.properties(record)),
        }
    }

    pub(super) fn lost(&self, partition: i32, offsets: Range<i64>) -> Incoming {
        let first = FetchedRecord {
            partition,
            offset: offsets.start,
            key: None,
            value: None,
            headers: Headers::new(),
        };
        Incoming::Lost {
            reason: format!(
                "Kafka deleted offsets {} to {} of partition {partition} before the source read \
                 them; check the retention of the topic `{}`",
                offsets.start,
                offsets.end - 1,
                self.kafka_topic
            ),
            message: message(&first, String::new(), &self.properties(&first)),
        }
    }

    fn id(&self, record: &FetchedRecord<'_>) -> String {
        format!(
            "{}-{}-{}",
            self.kafka_topic, record.partition, record.offset
        )
    }

    fn properties(&self, record: &FetchedRecord<'_>) -> Properties {
        let mut properties = Properties::from([(MESSAGE_ID.to_owned(), self.id(record))]);
        for (name, value) in &record.headers {
            properties.insert(name.clone(), property_text(value));
        }
        if let Some(key) = record.key {
            properties.insert("kafka-key".into(), property_text(key));
        }
        properties
    }

    fn render_topic(&self, record: &FetchedRecord<'_>) -> Result<String, String> {
        let mut headers = Vec::new();
        for (name, value) in &record.headers {
            headers.push((name.as_str().into(), Value::from_bytes(value)));
        }
        let key = record.key.map_or(Value::Missing, Value::from_bytes);
        let value = record.value.map_or(Value::Missing, Value::from_bytes);
        let fields = Value::Object(vec![
            ("topic".into(), self.kafka_topic.as_str().into()),
            ("key".into(), key),
            ("value".into(), value),
            ("headers".into(), Value::Object(headers)),
            ("partition".into(), i64::from(record.partition).into()),
            ("offset".into(), record.offset.into()),
        ]);
        let topic = self.mqtt_topic.render(&[&fields]);
        let topic = topic.map_err(|error| error.to_string())?;
        String::from_utf8(topic).map_err(|_| String::from("the MQTT topic is not UTF-8"))
    }
}

fn message(record: &FetchedRecord<'_>, topic: String, properties: &Properties) -> IncomingMessage {
    let pairs = user_properties(properties);
    let mut buffer = Vec::new();
    let properties = PublishProperties {
        user_properties: UserProperties::build(pairs, &mut buffer),
        ..PublishProperties::default()
    };
    let mut encoded = Vec::new();
    write_properties(&properties, &mut encoded);
    IncomingMessage {
        topic,
        key: record.key.map(property_text),
        payload: record.value.unwrap_or_default().to_vec(),
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: encoded,
        expiry_s: None,
    }
}

/// Splits a value that is too long for MQTT, and leaves out a header whose name is.
fn user_properties(properties: &Properties) -> Vec<(&str, &str)> {
    let mut pairs = Vec::with_capacity(properties.len());
    for (name, value) in properties {
        if text::check(name).is_err() {
            continue;
        }
        let mut rest = value.as_str();
        while rest.len() > MAX_TEXT_BYTES {
            let (part, later) = rest.split_at(rest.floor_char_boundary(MAX_TEXT_BYTES));
            pairs.push((name.as_str(), part));
            rest = later;
        }
        pairs.push((name.as_str(), rest));
    }
    pairs
}

/// What MQTT cannot carry as text is encoded as Base64.
pub(super) fn property_text(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !has_discouraged_characters(text) => text.to_owned(),
        _ => BASE64.encode(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlong_header_is_kept_in_parts() {
        let value = "é".repeat(35_000);
        let properties = Properties::from([(String::from("long"), value.clone())]);
        let (first, second) = value.split_at(65_534);
        let expected = [("long", first), ("long", second)];
        assert_eq!(user_properties(&properties), expected);
    }
}
