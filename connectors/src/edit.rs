//! Decides what an edit of a connector means for its waiting messages, and previews that. Nothing
//! here does I/O. See "Edits" in `docs/design/connectors.md`.

use quorate_model::access::Tenants;
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{Offset, Timestamp};
use quorate_model::message_log::{FetchedMessage, MessageBatch};
use quorate_model::object::{
    Edition, ObjectKind, ObjectSpec, Options, PartitionOffset, SchemaRegistry,
};

use crate::contract::Kind;
use crate::definition::{check, connector_of, load};
use crate::kinds::http::body_escape;
use crate::kinds::{find_kind, kafka_topic_of, retain_warning, session_of};
use crate::message::Message;
use crate::rule_test::RuleOutcome;
use crate::settings::escaping::{self, ESCAPE};
use crate::settings::{Context, InvalidSetting, Settings, Url};

const MAX_PREVIEW_BYTES: usize = 4_096;

/// What an edition consists of, together with the kind that interprets it.
struct Shape {
    kind: &'static Kind,
    edition: Edition,
    path: String,
}

impl Shape {
    fn of(spec: &ObjectSpec) -> Result<Self, InvalidSetting> {
        let connector = spec.connector().ok_or_else(not_a_sink)?;
        let kind = find_kind(ObjectKind::Sink, &connector.url)?;
        let mut edition = Edition {
            topics: spec.topics.clone(),
            sql: connector.sql.clone(),
            schemas: spec.schemas().to_vec(),
            ..Edition::default()
        };
        for option in kind.options().filter(|option| option.is_shaping) {
            if let Some(value) = connector.options.get(option.name) {
                edition.options.set(option.name, value);
            }
        }
        let path = Url::parse(&connector.url)
            .map_err(InvalidSetting::new)?
            .path;
        Ok(Self {
            kind,
            edition,
            path,
        })
    }

    /// A fixed path is an address, like the host, so that correcting it helps the waiting messages.
    fn has_other_path_template(&self, other: &Self) -> bool {
        self.path != other.path && (self.path.contains("${") || other.path.contains("${"))
    }

    fn differs_from(&self, other: &Self) -> bool {
        self.edition != other.edition || self.has_other_path_template(other)
    }
}

fn not_a_sink() -> InvalidSetting {
    InvalidSetting::new("not a sink")
}

/// Whether the two sinks can make different things of a new message.
pub fn reshapes(old: &ObjectSpec, new: &ObjectSpec) -> Result<bool, InvalidSetting> {
    Ok(Shape::of(old)?.differs_from(&Shape::of(new)?))
}

/// Whether `old` is an MQTT source, and `new` may not resume its session on the other broker.
pub fn leaves_session(old: &ObjectSpec, new: &ObjectSpec) -> bool {
    let before = old.connector().and_then(session_of);
    let after = new.connector().and_then(session_of);
    old.kind() == ObjectKind::Source && before.is_some() && before != after
}

/// What deleting an MQTT source does to its session on the other broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionFate {
    Discarded,
    /// Its client ID is configured, so it may already be another source's.
    Kept,
}

/// `None` unless `spec` is an MQTT source.
pub fn session_fate(spec: &ObjectSpec) -> Option<SessionFate> {
    if spec.kind() != ObjectKind::Source {
        return None;
    }
    let (_, _, client_id) = session_of(spec.connector()?)?;
    if client_id.is_some() {
        Some(SessionFate::Kept)
    } else {
        Some(SessionFate::Discarded)
    }
}

/// What is unsafe about the settings of a stored connector.
pub fn warning(spec: &ObjectSpec) -> Option<&'static str> {
    let connector = spec.connector()?;
    if spec.kind() == ObjectKind::Source
        && let Some(warning) = retain_warning(connector)
    {
        return Some(warning);
    }
    escaping::warning(connector)
}

/// Whether `spec` is a Kafka source, whose offsets this cluster stores.
pub fn has_offsets(spec: &ObjectSpec) -> bool {
    spec.kind() == ObjectKind::Source && spec.connector().and_then(kafka_topic_of).is_some()
}

/// Whether `old` is a Kafka source, and `new` has no use for its offsets.
pub fn forgets_offsets(old: &ObjectSpec, new: &ObjectSpec) -> bool {
    let before = old.connector().and_then(kafka_topic_of);
    let after = new.connector().and_then(kafka_topic_of);
    old.kind() == ObjectKind::Source && before.is_some() && before != after
}

/// Gives the sealed spec `new` the editions with which the messages before `end` stay as they are
/// under `old`, in the first partition. It needs cluster version 4. If that is impossible, `new` is unchanged.
pub fn keep_waiting(
    old: &ObjectSpec,
    new: &mut ObjectSpec,
    secrets: &Options,
    end: Offset,
    now: Timestamp,
) -> Result<(), InvalidSetting> {
    let before = Shape::of(old)?;
    let after = Shape::of(new)?;
    let mut kept = new.clone();
    let sink = kept.sink_mut().ok_or_else(not_a_sink)?;
    sink.edition = old.sink().map_or(0, |sink| sink.edition);
    sink.earlier = old.earlier_editions().to_vec();
    if before.differs_from(&after) {
        sink.earlier.push(Edition {
            number: sink.edition,
            ends: vec![PartitionOffset {
                number: 0,
                offset: end,
            }],
            replaced: now,
            ..before.edition.clone()
        });
        sink.edition += 1;
    }
    if before.has_other_path_template(&after) {
        for edition in &mut sink.earlier {
            edition.path.get_or_insert_with(|| before.path.clone());
        }
    }
    if !sink.earlier.is_empty() && before.kind.name != after.kind.name {
        return Err(InvalidSetting::new("the target is of another kind"));
    }
    // A body that needed no escaping does once it is batched.
    if let Some(escape) = after.edition.options.get(ESCAPE.name)
        && let Some(previous) = old.connector()
    {
        for edition in &mut sink.earlier {
            if escaping::warning(&connector_of(edition, previous)?).is_none() {
                edition.options.set(ESCAPE.name, escape);
            }
        }
    }
    kept.check().map_err(InvalidSetting::new)?;
    check(after.kind, &kept, secrets)?;
    *new = kept;
    mark_new_topics(old, new);
    Ok(())
}

/// Makes the sealed spec `new` apply to the waiting messages too.
pub fn reprocess_waiting(old: &ObjectSpec, new: &mut ObjectSpec) {
    if let Some(previous) = old.sink()
        && let Some(sink) = new.sink_mut()
    {
        sink.edition = previous.edition;
        sink.forget_editions();
    }
    mark_new_topics(old, new);
}

/// A worker that finds a message on an unknown topic asks a core whether its version is current.
fn mark_new_topics(old: &ObjectSpec, new: &mut ObjectSpec) {
    if old.topics != new.topics
        && let Some(connector) = new.connector_mut()
    {
        connector.secrets_version = connector.secrets_version.wrapping_add(1);
    }
}

/// How many of the messages the current edition of the sealed `spec` skips by their topic.
pub fn count_unselected(spec: &ObjectSpec, batch: &MessageBatch) -> Result<u64, InvalidSetting> {
    let settings = load(spec, &Options::default(), Context::offline())?;
    let unselected = batch
        .messages()
        .filter(|message| !settings.selects(message.topic));
    Ok(unselected.count() as u64)
}

/// Evaluates a sink's rule and body on stored messages, without its target.
pub struct Preview<'a> {
    kind: &'static Kind,
    settings: Settings,
    tenants: Tenants,
    node: &'a str,
    clock: ClockOffset,
    now: Timestamp,
}

impl<'a> Preview<'a> {
    /// `spec` is sealed, and `now` is in cluster time.
    pub fn new(
        spec: &ObjectSpec,
        schemas: &SchemaRegistry,
        tenants: Tenants,
        partition: u8,
        node: &'a str,
        clock: ClockOffset,
        now: Timestamp,
    ) -> Result<Self, InvalidSetting> {
        let mut context = Context::offline();
        context.share.partition = partition;
        context.schemas = Some(schemas.clone());
        Ok(Self {
            kind: Shape::of(spec)?.kind,
            settings: load(spec, &Options::default(), context)?,
            tenants,
            node,
            clock,
            now,
        })
    }

    /// Each output is the body if the sink has a template for that. A long result is cut.
    pub fn outcome(&self, stored: &FetchedMessage<'_>, is_retry: bool) -> RuleOutcome {
        let edition = self.settings.edition_of(stored, is_retry);
        let outcome = self.evaluate(self.settings.edition(edition), stored, is_retry);
        outcome.unwrap_or_else(RuleOutcome::DeadLetter)
    }

    fn evaluate(
        &self,
        edition: &Settings,
        stored: &FetchedMessage<'_>,
        is_retry: bool,
    ) -> Result<RuleOutcome, String> {
        edition.check_topic(stored.topic, is_retry)?;
        if !edition.selects(stored.topic) {
            return Ok(RuleOutcome::OtherTopic);
        }
        let message = Message::decode(stored, self.clock, &self.tenants);
        let message = message.ok_or("the record is malformed")?;
        let fields = message.fields(self.node, edition.spans_tenants);
        let mut outputs = vec![(None, fields.clone())];
        if let Some(rule) = &edition.rule {
            let now = self.clock.to_wall(self.now);
            let context = quorate_rules::Context::default();
            let result = message.evaluate(rule, &fields, now, &edition.schemas, context);
            let mut selected = result.map_err(|error| format!("rule: {error}"))?;
            if edition.adds_tenant() {
                message.add_tenant(&mut selected);
            }
            if selected.is_empty() {
                return Ok(RuleOutcome::without_output(rule));
            }
            outputs = selected
                .into_iter()
                .map(|output| (rule.is_foreach().then_some(output.index), output.value))
                .collect();
        }
        let mut body = None;
        if let Some(option) = self.kind.options().find(|option| option.name == "body") {
            let escape = body_escape(self.kind, &self.settings);
            let parsed = escape.and_then(|escape| edition.template(option, escape));
            body = parsed.map_err(|error| error.to_string())?;
        }
        let mut bytes = Vec::new();
        for (element, output) in &outputs {
            if bytes.len() > MAX_PREVIEW_BYTES {
                break;
            }
            if let Some(body) = &body {
                let rendered =
                    message.render(body, edition.rule.as_ref(), *element, output, &fields);
                bytes.extend(rendered.map_err(|error| format!("template: {error}"))?);
            } else {
                output.write_json(&mut bytes);
            }
            bytes.push(b'\n');
        }
        bytes.pop();
        if bytes.len() > MAX_PREVIEW_BYTES {
            bytes.truncate(MAX_PREVIEW_BYTES);
            bytes.extend_from_slice(b"...");
        }
        Ok(RuleOutcome::Output(
            String::from_utf8_lossy(&bytes).into_owned(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Revision;
    use quorate_model::message_log::{Addressees, Author, LoggedFor, Record};
    use quorate_model::object::{ObjectName, StreamInput, StreamStart};
    use quorate_model::retained::QoS;

    use super::*;
    use crate::definition::{rule_topics, seal, set_url};
    use crate::settings::PASSWORD;

    const URL: &str = "http://host/hook";

    /// Delivers `body` for each message on `topic`.
    fn sink(url: &str, topic: &str, body: &str) -> ObjectSpec {
        let sql = format!("SELECT '{body}' AS {body} FROM \"{topic}\"");
        let mut spec = ObjectSpec::new(ObjectKind::Sink, rule_topics(&sql).unwrap());
        let connector = spec.connector_mut().unwrap();
        set_url(connector, ObjectKind::Sink, url).unwrap();
        connector.sql = Some(sql);
        connector.options.set("body", &format!("${{{body}}}"));
        spec
    }

    fn edit(old: &ObjectSpec, mut new: ObjectSpec, end: u64) -> Result<ObjectSpec, InvalidSetting> {
        let secrets = seal(&mut new, &Options::default()).unwrap();
        keep_waiting(old, &mut new, &secrets, Offset::new(end), Timestamp::new(0))?;
        Ok(new)
    }

    fn delivered(spec: &ObjectSpec, offset: u64, topic: &str, is_retry: bool) -> String {
        let record = Record {
            qos: QoS::AtLeastOnce,
            retain: false,
            publisher: None,
            expires: None,
            author: Author::default(),
            delay: None,
            properties: &[],
            payload: b"{}",
        };
        let stored = FetchedMessage {
            offset: Offset::new(offset),
            view_revision: Revision::default(),
            time: Timestamp::new(0),
            topic,
            filters: LoggedFor::default(),
            addressees: Addressees::default(),
            body: &record.to_bytes(),
        };
        let preview = Preview::new(
            spec,
            &SchemaRegistry::default(),
            Tenants::default(),
            0,
            "node",
            ClockOffset::default(),
            stored.time,
        )
        .unwrap();
        match preview.outcome(&stored, is_retry) {
            RuleOutcome::Output(body) => body,
            RuleOutcome::DeadLetter(_) => String::from("dead"),
            outcome => panic!("{outcome:?}"),
        }
    }

    fn bridge(kind: ObjectKind, options: &[(&str, &str)]) -> ObjectSpec {
        let mut spec = ObjectSpec::new(kind, Vec::new());
        let connector = spec.connector_mut().unwrap();
        set_url(connector, kind, "mqtt://host").unwrap();
        for &(name, value) in options {
            connector.options.set(name, value);
        }
        spec
    }

    #[test]
    fn source_warns_if_it_retains_over_mqtt_3() {
        let v3 = ("protocol", "3.1.1");
        assert!(warning(&bridge(ObjectKind::Source, &[v3])).is_some());
        for safe in [
            bridge(ObjectKind::Source, &[]),
            bridge(ObjectKind::Source, &[v3, ("retain", "false")]),
            bridge(ObjectKind::Sink, &[v3]),
        ] {
            assert_eq!(warning(&safe), None);
        }
    }

    #[test]
    fn deleted_source_keeps_the_session_of_a_configured_client_id() {
        let derived = bridge(ObjectKind::Source, &[]);
        assert_eq!(session_fate(&derived), Some(SessionFate::Discarded));
        let configured = bridge(ObjectKind::Source, &[("client_id", "edge")]);
        assert_eq!(session_fate(&configured), Some(SessionFate::Kept));
        assert_eq!(session_fate(&bridge(ObjectKind::Sink, &[])), None);
    }

    #[test]
    fn preview_shows_that_a_batch_cannot_take_a_value_of_several_lines() {
        let mut spec = sink(URL, "t", "text");
        let connector = spec.connector_mut().unwrap();
        connector.sql = Some(String::from("SELECT 'one\ntwo' AS text FROM \"t\""));
        connector.options.set(ESCAPE.name, "true");
        assert_eq!(delivered(&spec, 0, "t", false), "one\ntwo");
        spec.connector_mut().unwrap().options.set("batch_size", "2");
        assert_eq!(delivered(&spec, 0, "t", false), "dead");
    }

    #[test]
    fn message_gets_the_rule_that_accepted_it_and_never_one_for_other_topics() {
        let first = sink(URL, "a", "one").into_v3();
        let second = edit(&first, sink(URL, "b", "two"), 10).unwrap();
        let third = edit(&second, sink(URL, "b", "three"), 20).unwrap();
        for (offset, topic, is_retry, expected) in [
            (9, "a", false, "one"),
            (19, "b", false, "two"),
            (20, "b", false, "three"),
            (25, "a", false, "one"),
            (9, "a", true, "one"),
            (19, "b", true, "three"),
            (25, "c", false, "dead"),
        ] {
            let body = delivered(&third, offset, topic, is_retry);
            assert_eq!(body, expected, "{topic} at {offset}");
        }
        let version = |spec: &ObjectSpec| spec.connector().unwrap().secrets_version;
        assert_ne!(version(&first), version(&second));

        let mut reprocessed = third.clone();
        reprocess_waiting(&third, &mut reprocessed);
        assert!(!reprocessed.is_equivalent_to(&third));
        assert_eq!(delivered(&reprocessed, 19, "b", false), "three");
        assert_eq!(delivered(&reprocessed, 9, "a", false), "dead");
    }

    #[test]
    fn stream_sink_keeps_a_retried_dead_letter_that_it_no_longer_selects() {
        let mut spec = sink(URL, "b", "one");
        spec.sink_mut().unwrap().input = Some(StreamInput {
            stream: ObjectName::new("stream").unwrap(),
            start: StreamStart::Earliest,
            rewinds: 0,
        });
        assert_eq!(delivered(&spec, 0, "a", true), "dead");
        assert_eq!(delivered(&spec, 0, "b", true), "one");
    }

    #[test]
    fn edition_follows_the_address_and_credentials_but_keeps_a_path_template() {
        let urls = |spec: &ObjectSpec| -> Vec<String> {
            let editions = spec.earlier_editions().iter();
            let url = |edition| {
                connector_of(edition, spec.connector().unwrap())
                    .unwrap()
                    .url
            };
            editions.map(url).collect()
        };
        let first = sink("http://user:hunter2@old/typo", "a", "one");
        let second = edit(&first, sink("http://old/typo", "a", "two"), 10).unwrap();
        assert_eq!(
            second.earlier_editions()[0].options.get(PASSWORD.name),
            None
        );
        let moved = edit(&second, sink(URL, "a", "two"), 20).unwrap();
        assert_eq!(urls(&moved), [URL]);
        let templated = edit(&moved, sink("http://new/${two}", "a", "two"), 30).unwrap();
        assert_eq!(urls(&templated), ["http://new/hook"; 2]);
    }

    #[test]
    fn edition_gains_escaping_only_if_its_output_did_not_depend_on_it() {
        for (body, expected) in [("${payload}", Some("true")), ("v=${payload}", None)] {
            let mut old = sink(URL, "a", "one");
            old.connector_mut().unwrap().options.set("body", body);
            let mut batched = old.clone();
            let options = &mut batched.connector_mut().unwrap().options;
            options.set("batch_size", "9");
            options.set(ESCAPE.name, "true");
            let edited = edit(&old, batched, 10).unwrap();
            let options = &edited.earlier_editions()[0].options;
            assert_eq!(options.get(ESCAPE.name), expected);
        }
    }

    #[test]
    fn editions_are_bounded_and_must_fit_the_new_settings() {
        let mut spec = sink(URL, "a", "one");
        assert!(edit(&spec, sink("mqtt://host", "a", "two"), 0).is_err());
        let mut with_header = sink(URL, "a", "two");
        let options = &mut with_header.connector_mut().unwrap().options;
        options.set("header", "X-Value: ${two}");
        assert!(edit(&spec, with_header, 0).is_err());
        for number in 0..16 {
            spec = edit(&spec, sink(URL, "a", &format!("n{number}")), number).unwrap();
        }
        assert!(edit(&spec, sink(URL, "a", "two"), 16).is_err());
    }
}
