//! Converts a sink's messages to records.

use std::borrow::Cow;

use quorate_mqtt::codec::parse_properties;
use quorate_rules::{Escape, Template};

use super::{Headers, history_of, invalid_topic, is_valid_name, loop_guard};
use crate::contract::{Delivery, MESSAGE_ID, Outcome};
use crate::loop_guard::LoopGuard;
use crate::settings::{Input, InvalidSetting, OptionSpec, Settings};
use crate::tenancy::TENANT_PROPERTY;

pub(super) const TOPIC: OptionSpec = OptionSpec::new(
    "topic_template",
    "Template for the Kafka topic, instead of the URL's",
)
.shaping();
pub(super) const KEY: OptionSpec =
    OptionSpec::new("key", "Template for the key, which selects the partition")
        .or("${clientid}")
        .shaping();
pub(super) const BODY: OptionSpec = OptionSpec::new(
    "body",
    "Template for the value, such as ${payload}, instead of JSON",
)
.shaping();
pub(super) const HEADER: OptionSpec = OptionSpec::new(
    "header",
    "Further header, as NAME: TEMPLATE; an update replaces all of them",
)
.input(Input::List)
.shaping();

/// In a compacted topic, equal keys of two tenants would replace each other.
const KEY_WITH_TENANT: &str = "${tenant}:${clientid}";

pub(super) struct Encoder {
    topic: Template,
    key: Template,
    value: Option<Template>,
    headers: Vec<(String, Template)>,
    guard: Option<LoopGuard>,
    spans_tenants: bool,
}

pub(super) struct Record {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) headers: Headers,
    pub(super) timestamp_ms: i64,
}

impl Encoder {
    pub(super) fn new(settings: &Settings) -> Result<Self, InvalidSetting> {
        let in_url = settings.url.resource();
        let topic = settings.get(TOPIC).unwrap_or(&in_url);
        let topic = settings.parse_template(TOPIC, topic, Escape::Topic)?;
        if topic.as_literal().is_some_and(|name| !is_valid_name(name)) {
            return Err(invalid_topic());
        }
        let mut headers = Vec::new();
        for (name, value) in settings.headers(HEADER)? {
            let template = settings.parse_template(HEADER, value, Escape::None)?;
            headers.push((name.to_owned(), template));
        }
        let mut key = settings.text(KEY);
        if settings.spans_tenants && Some(key) == KEY.default {
            key = KEY_WITH_TENANT;
        }
        Ok(Self {
            topic,
            spans_tenants: settings.spans_tenants,
            key: settings.parse_template(KEY, key, Escape::None)?,
            value: settings.template(BODY, Escape::Body)?,
            headers,
            guard: loop_guard(settings)?,
        })
    }

    /// `None` if each message chooses its topic.
    pub(super) fn fixed_topic(&self) -> Option<&str> {
        self.topic.as_literal()
    }

    pub(super) fn topic(&self, delivery: &Delivery<'_>) -> Result<Cow<'_, str>, Outcome> {
        if let Some(topic) = self.fixed_topic() {
            return Ok(topic.into());
        }
        let topic = delivery.render_text(&self.topic)?;
        if !is_valid_name(&topic) {
            return Err(Outcome::Invalid(format!("invalid Kafka topic {topic:?}")));
        }
        Ok(topic.into())
    }

    pub(super) fn encode(&self, delivery: &Delivery<'_>, topic: &str) -> Result<Record, Outcome> {
        let message = delivery.message;
        let mut headers = self.property_headers(delivery, topic)?;
        headers.insert(MESSAGE_ID.into(), delivery.id().as_bytes().to_vec());
        headers.insert("mqtt-topic".into(), message.topic.as_bytes().to_vec());
        if self.spans_tenants {
            headers.insert(TENANT_PROPERTY.into(), message.tenant.as_bytes().to_vec());
        }
        let mut header_bytes = 0;
        for (name, template) in &self.headers {
            let value = delivery.render(template)?;
            header_bytes += value.len();
            delivery.check_size(header_bytes)?;
            headers.insert(name.clone(), value);
        }
        let value = match &self.value {
            Some(template) => delivery.render(template)?,
            None => delivery.json(),
        };
        let record = Record {
            key: delivery.render(&self.key)?,
            value,
            headers,
            timestamp_ms: message.received_ms as i64,
        };
        delivery.check_size(record.size())?;
        Ok(record)
    }

    /// The user properties and the extended trail. Fails if the loop guard excludes the message.
    fn property_headers(&self, delivery: &Delivery<'_>, topic: &str) -> Result<Headers, Outcome> {
        let message = delivery.message;
        let mut headers = Headers::new();
        let mut buffer = Vec::new();
        let properties =
            parse_properties(message.record.properties, &mut buffer).unwrap_or_default();
        for (name, value) in properties.user_properties.iter() {
            headers.insert(name.to_owned(), value.as_bytes().to_vec());
        }
        if let Some(guard) = &self.guard {
            let author = message.record.author;
            let history = history_of(&headers);
            let marks = guard.outbound(history, author, message.stored_topic, topic)?;
            for (name, value) in marks {
                headers.insert(name.to_owned(), value.into_bytes());
            }
        }
        Ok(headers)
    }
}

impl Record {
    /// The variable parts, which together are smaller than the uncompressed record.
    pub(super) fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let headers = self.headers.iter();
        let headers = headers.flat_map(|(name, value)| [name.as_bytes(), value.as_slice()]);
        headers.chain([self.key.as_slice(), self.value.as_slice()])
    }

    pub(super) fn size(&self) -> usize {
        self.parts().map(<[u8]>::len).sum()
    }
}
