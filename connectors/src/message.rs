//! A stored message as rules and templates see it. The fields have EMQX's names.

use std::borrow::Cow;

use parking_lot::Mutex;
use quorate_model::access::Tenants;
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::Timestamp;
use quorate_model::message_log::{FetchedMessage, Record};
use quorate_model::session::event::{CONNECTED_PATTERN, DISCONNECTED_PATTERN};
use quorate_model::stable_hash::{AddressHash, ClientHash};
use quorate_model::tenant::{TenantId, plain};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::codec::parse_properties;
use quorate_rules::{
    Context, Environment, EvalError, Output, RenderCache, Rule, Schema, Schemas, SyntaxError,
    TENANT_FIELD, Template, Value,
};

use crate::message_id::MessageId;
use crate::tenancy::name_of;

/// The first `MESSAGE_FIELD_COUNT` are those of any message. Client events have the others too.
/// `*` and the default outputs include the very first only in a sink over all tenants.
const FIELDS: &[&str] = &[
    TENANT_FIELD,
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
const MESSAGE_FIELD_COUNT: usize = 14;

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

/// A sink can repeat a message's topic and properties for each output of `FOREACH`. What they
/// exceed this by counts towards the rule's budget each time.
const FREE_REPEATED_BYTES: usize = 1_024;

type Fields<'a> = Vec<(Cow<'a, str>, Value<'a>)>;

/// Its topic and its author have their plain names.
#[derive(Debug)]
pub struct Message<'a> {
    pub id: String,
    id_bits: u128,
    /// The ID that a bridge passes on. Its time is a time of day, which all clusters share.
    pub(crate) bridged_id: MessageId,
    pub topic: &'a str,
    pub stored_topic: &'a str,
    /// The name of its tenant.
    pub tenant: Cow<'a, str>,
    is_client_event: bool,
    pub record: Record<'a>,
    /// That of its author.
    pub(crate) address: AddressHash,
    /// When it was stored, in Unix milliseconds.
    pub(crate) received_ms: u64,
    /// Shared by the outputs of `FOREACH`, so that the payload is not parsed for each. It also
    /// limits how much of the message they repeat.
    render_cache: Mutex<RenderCache>,
}

impl<'a> Message<'a> {
    pub(crate) fn decode(
        stored: &FetchedMessage<'a>,
        clock: ClockOffset,
        tenants: &'a Tenants,
    ) -> Option<Self> {
        let record = Record::decode(stored.body)?;
        let received = clock.to_wall(stored.time);
        let tenant = name_of(TenantId::of(stored.topic), tenants);
        let address = Record::address_of(stored.body);
        if let Some(id) = MessageId::inherited(stored, &record) {
            return Some(Self {
                address,
                ..Self::new(id, tenant, stored.topic, record, received)
            });
        }
        let id = MessageId::local(stored);
        Some(Self {
            bridged_id: id.with_time(received),
            address,
            ..Self::new(id, tenant, stored.topic, record, received)
        })
    }

    pub(crate) fn new(
        id: MessageId,
        tenant: Cow<'a, str>,
        stored_topic: &'a str,
        mut record: Record<'a>,
        received: Timestamp,
    ) -> Self {
        let topic = plain(stored_topic);
        let is_client_event = is_client_event(topic, &record);
        record.author.client_id = record.author.client_id.map(plain);
        record.author.principal = record.author.principal.map(plain);
        Self {
            id: id.to_string(),
            id_bits: id.bits(),
            bridged_id: id,
            topic,
            stored_topic,
            tenant,
            is_client_event,
            record,
            address: AddressHash::default(),
            received_ms: received.get(),
            render_cache: Mutex::default(),
        }
    }

    /// The ID of a `FOREACH` rule's output for the element with this index. These sort by index.
    pub(crate) fn element_id(&self, index: u32) -> String {
        format!("{}-{index:04}", self.id)
    }

    /// Equal for the messages that must stay in order.
    pub fn publisher(&self) -> u64 {
        self.record.publisher.map_or(0, |hash| hash.0)
    }

    /// `node` is the name of the node that evaluates the rule.
    pub(crate) fn fields(&'a self, node: &'a str, spans_tenants: bool) -> Value<'a> {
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
        if self.is_client_event {
            add_event_fields(record.payload, &mut fields);
        }
        if spans_tenants {
            fields.push(self.tenant_field());
        }
        Value::Object(fields)
    }

    fn tenant_field(&self) -> (Cow<'a, str>, Value<'a>) {
        (TENANT_FIELD.into(), Value::Text(self.tenant.clone()))
    }

    /// See `Settings::adds_tenant`.
    pub(crate) fn add_tenant(&self, outputs: &mut [Output<'a>]) {
        for output in outputs {
            if let Value::Object(fields) = &mut output.value {
                fields.push(self.tenant_field());
            }
        }
    }

    /// Empty if the rule's conditions do not hold. `now` is the time of day.
    pub(crate) fn evaluate(
        &self,
        rule: &'a Rule,
        fields: &Value<'a>,
        now: Timestamp,
        schemas: &'a Schemas,
        context: Context<'_, 'a>,
    ) -> Result<Vec<Output<'a>>, EvalError> {
        let environment = Environment {
            now_ms: now.get(),
            seed: self.id_bits,
        };
        let element_id = |index| self.element_id(index);
        let repeated_bytes = self.topic.len() + self.record.properties.len();
        let context = Context {
            repeated_bytes: repeated_bytes.saturating_sub(FREE_REPEATED_BYTES),
            schemas: Some(schemas),
            element_id: Some(&element_id),
            tenant: Some(&self.tenant),
            ..context
        };
        let outputs = rule.outputs(fields, &environment, context)?;
        if rule.is_foreach() {
            *self.render_cache.lock() = RenderCache::for_outputs(fields, outputs.len());
        }
        Ok(outputs)
    }

    /// Once it is evaluated, how much of it a sink with one template can repeat for each output.
    pub(crate) fn max_repeated_bytes(&self) -> usize {
        let by_template = self.render_cache.lock().max_repeated_bytes();
        by_template.saturating_add(self.topic.len() + self.record.properties.len())
    }

    /// Whether it removes its topic's retained message.
    pub(crate) const fn is_clear(&self) -> bool {
        self.record.retain && self.record.payload.is_empty()
    }

    /// Like [`Self::evaluate`], for a message that [is a clear](Self::is_clear).
    pub(crate) fn evaluate_clear(
        &self,
        rule: &'a Rule,
        fields: &Value<'a>,
        now: Timestamp,
    ) -> Result<Option<Value<'a>>, EvalError> {
        let environment = Environment {
            now_ms: now.get(),
            seed: self.id_bits,
        };
        let context = Context {
            tenant: Some(&self.tenant),
            ..Context::default()
        };
        rule.output_without_payload(fields, &environment, context)
    }

    /// Renders a template for one output, in which `${id}` is that output's ID.
    pub(crate) fn render(
        &self,
        template: &Template,
        rule: Option<&Rule>,
        element: Option<u32>,
        output: &Value<'_>,
        fields: &Value<'_>,
    ) -> Result<Vec<u8>, EvalError> {
        let mut own = Fields::new();
        if let Some(index) = element {
            own.push(("id".into(), self.element_id(index).into()));
        }
        // The message's tenant must not stand in for a column of that name that has no value.
        if template.uses(TENANT_FIELD) && rule.is_none_or(|rule| !rule.has_column(TENANT_FIELD)) {
            own.push(self.tenant_field());
        }
        if own.is_empty() {
            return template.render(&[output, fields]);
        }
        let mut cache = element.map(|_| self.render_cache.lock());
        template.render_with(&[output, &Value::Object(own), fields], cache.as_deref_mut())
    }
}

/// Only the broker publishes under `$SYS/` without a client ID, or with an event's hash. `record`
/// has the stored names.
fn is_client_event(topic: &str, record: &Record<'_>) -> bool {
    let has_event_hash = |client_id| record.publisher == Some(ClientHash::of_events(client_id));
    topic.starts_with("$SYS/brokers/") && record.author.client_id.is_none_or(has_event_hash)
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

#[cfg(test)]
mod tests {
    use quorate_model::message_log::Author;
    use quorate_model::retained::QoS;
    use quorate_rules::Escape;

    use super::*;

    #[test]
    fn fields_are_plain_and_name_the_tenant_only_where_that_varies() {
        let tenant = TenantId::new(7);
        let topic = tenant.qualify_topic("a/b");
        let client = tenant.qualify("meter");
        let record = Record {
            qos: QoS::AtLeastOnce,
            retain: false,
            publisher: None,
            expires: None,
            author: Author {
                client_id: Some(&client),
                principal: Some(&client),
            },
            delay: None,
            properties: &[],
            payload: b"21",
        };
        let time = Timestamp::default();
        let id = MessageId::new(time, 0, 0);
        let message = Message::new(id, "acme".into(), &topic, record, time);
        let fields = message.fields("node", false);
        assert_eq!(*fields.get("tenant"), Value::Missing);
        let spanning = message.fields("node", true);
        assert_eq!(*spanning.get("tenant"), Value::from("acme"));
        let text = "${tenant} ${topic} ${clientid} ${username}";
        let template = Template::parse(text, FIELDS, Escape::None).unwrap();
        let rendered = message.render(&template, None, None, &fields, &fields);
        assert_eq!(rendered.unwrap(), b"acme a/b meter meter");
    }

    fn message<'a>(topic: &'a str, payload: &'a str) -> Message<'a> {
        let record = Record {
            qos: QoS::AtLeastOnce,
            retain: false,
            publisher: None,
            expires: None,
            author: Author::default(),
            delay: None,
            properties: &[],
            payload: payload.as_bytes(),
        };
        let time = Timestamp::default();
        Message::new(
            MessageId::new(time, 0, 0),
            "acme".into(),
            topic,
            record,
            time,
        )
    }

    #[test]
    fn outputs_pay_for_a_long_topic_that_a_sink_would_repeat() {
        let rule = parse_rule(r##"FOREACH payload DO item FROM "#""##).unwrap();
        let schemas = Schemas::default();
        let count_outputs = |topic_bytes, elements: usize| {
            let topic = "t".repeat(topic_bytes);
            let payload = format!("[{}1]", "1,".repeat(elements - 1));
            let message = message(&topic, &payload);
            let fields = message.fields("node", false);
            let now = Timestamp::default();
            let outputs = message.evaluate(&rule, &fields, now, &schemas, Context::default());
            outputs.map(|outputs| outputs.len())
        };
        assert_eq!(count_outputs(1_000, 10_000), Ok(10_000));
        assert_eq!(count_outputs(60_000, 100), Ok(100));
        let error = count_outputs(60_000, 10_000).unwrap_err().to_string();
        assert!(error.contains("topic and properties"), "{error}");
    }

    #[test]
    fn template_cannot_repeat_a_large_value_for_a_long_array() {
        let rule = parse_rule(r##"FOREACH payload.all DO item FROM "#""##).unwrap();
        let template = Template::parse("${payload.device}", FIELDS, Escape::Body).unwrap();
        let schemas = Schemas::default();
        let count_rendered = |name_bytes, elements: usize| {
            let name = "d".repeat(name_bytes);
            let others = "1,".repeat(elements - 1);
            let payload = format!(r#"{{"device":"{name}","all":[{others}1]}}"#);
            let message = message("t", &payload);
            let fields = message.fields("node", false);
            let now = Timestamp::default();
            let outputs = message.evaluate(&rule, &fields, now, &schemas, Context::default());
            let outputs = outputs.unwrap();
            let rendered = outputs.iter().filter(|output| {
                let element = Some(output.index);
                let text = message.render(&template, Some(&rule), element, &output.value, &fields);
                text.is_ok()
            });
            rendered.count()
        };
        assert_eq!(count_rendered(2_000, 10_000), 10_000);
        assert_eq!(count_rendered(500_000, 64), 64);
        assert_eq!(count_rendered(500_000, 10_000), 0);
    }

    #[test]
    fn template_cannot_multiply_the_outputs_of_a_message() {
        let rule = parse_rule(r##"FOREACH payload DO pad('', item) AS x FROM "#""##).unwrap();
        let schemas = Schemas::default();
        let count_rendered = |payload: &str, repeats: usize| {
            let template = Template::parse(&"${x}".repeat(repeats), &["x"], Escape::Body).unwrap();
            let message = message("t", payload);
            let fields = message.fields("node", false);
            let now = Timestamp::default();
            let outputs = message.evaluate(&rule, &fields, now, &schemas, Context::default());
            let outputs = outputs.unwrap();
            let rendered = outputs.iter().filter(|output| {
                let element = Some(output.index);
                let text = message.render(&template, Some(&rule), element, &output.value, &fields);
                text.is_ok()
            });
            rendered.count()
        };
        let even = format!("[{}1000]", "1000,".repeat(99));
        assert_eq!(count_rendered(&even, 5), 100);
        assert_eq!(count_rendered(&even, 50), 0);
        let uneven = format!("[{}50000]", "1000,".repeat(99));
        assert_eq!(count_rendered(&uneven, 2), 100);
    }

    #[test]
    fn outputs_share_what_a_template_takes_from_their_message() {
        let text = "${payload.a}/${payload.b}/${id}";
        let template = Template::parse(text, FIELDS, Escape::None).unwrap();
        let first = message("t", r#"{"a":1,"b":2}"#);
        let render = |element, output: &str, fields: &Value<'_>| {
            let output = Value::from_json(output.as_bytes()).unwrap();
            let rendered = first.render(&template, None, Some(element), &output, fields);
            String::from_utf8(rendered.unwrap()).unwrap()
        };
        let fields = first.fields("node", false);
        assert_eq!(render(0, "{}", &fields), format!("1/2/{}-0000", first.id));
        // This would fail if the payload were parsed again.
        let unparsable = message("t", "?");
        let fields = unparsable.fields("node", false);
        assert_eq!(render(1, "{}", &fields), format!("1/2/{}-0001", first.id));
        // An output's own columns still come first.
        let output = r#"{"payload":{"a":3}}"#;
        assert_eq!(render(2, output, &fields), format!("3/2/{}-0002", first.id));
    }
}
