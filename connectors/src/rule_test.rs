//! Tries a rule on a sample message.

use std::io::{self, Write};

use quorate_model::ids::{TenantId, Timestamp};
use quorate_model::message_log::{Author, Record};
use quorate_model::object::SchemaRegistry;
use quorate_model::retained::QoS;
use quorate_model::session::event::{
    CONNECTED_PATTERN, ClientEvent, ConnectionFields, DISCONNECTED_PATTERN, Transition,
};
use quorate_rules::{Context, Output, Rule};

use crate::message::{Message, captured_filters, parse_rule, rule_filters};
use crate::message_id::MessageId;
use crate::schemas::{compile, latest_ids};
use crate::settings::InvalidSetting;

/// JSON can be six times as large as the rule's budget, and a response copies it again.
const MAX_OUTPUT_BYTES: usize = 8 << 20;

/// A message to try a rule on. Its names are plain.
#[derive(Clone, Copy, Debug)]
pub struct Sample<'a> {
    /// The rule uses this tenant's schemas.
    pub tenant: TenantId,
    pub tenant_name: &'a str,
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
    /// As JSON, one output per line.
    Output(String),
    OtherTopic,
    Filtered,
    /// A `FOREACH` rule has no output, because of its conditions or an empty array.
    NoElements,
    DeadLetter(String),
}

impl RuleOutcome {
    pub(crate) fn without_output(rule: &Rule) -> Self {
        if rule.is_foreach() {
            Self::NoElements
        } else {
            Self::Filtered
        }
    }
}

/// A sample whose topic names an event stands for such an event of its author.
pub fn test_rule(
    sql: &str,
    sample: Sample<'_>,
    registry: &SchemaRegistry,
) -> Result<RuleOutcome, InvalidSetting> {
    let rule = parse_rule(sql).map_err(InvalidSetting::new)?;
    let ids = latest_ids(&rule, sample.tenant, registry)?;
    let schemas = compile(&rule, &ids, registry)?;
    rule.check_fields(&schemas).map_err(InvalidSetting::new)?;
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
    let tenant = sample.tenant_name.into();
    let message = Message::new(id, tenant, sample.topic, record, sample.time);
    let fields = message.fields(sample.node, false);
    let outputs = match message.evaluate(&rule, &fields, sample.time, &schemas, Context::default())
    {
        Ok(outputs) if outputs.is_empty() => return Ok(RuleOutcome::without_output(&rule)),
        Ok(outputs) => outputs,
        Err(error) => return Ok(RuleOutcome::DeadLetter(error.to_string())),
    };
    Ok(RuleOutcome::Output(truncated_json(&outputs)))
}

fn truncated_json(outputs: &[Output<'_>]) -> String {
    let mut json = vec![0_u8; MAX_OUTPUT_BYTES];
    let mut free = json.as_mut_slice();
    let result = write_lines(outputs, &mut free);
    let length = MAX_OUTPUT_BYTES - free.len();
    json.truncate(length);
    if result.is_err() {
        json.extend_from_slice(b"...");
    }
    String::from_utf8_lossy(&json).into_owned()
}

fn write_lines(outputs: &[Output<'_>], writer: &mut impl Write) -> io::Result<()> {
    for (index, output) in outputs.iter().enumerate() {
        if index > 0 {
            writer.write_all(b"\n")?;
        }
        serde_json::to_writer(&mut *writer, &output.value)?;
    }
    Ok(())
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
    use std::assert_matches;

    use super::*;

    fn outcome(sql: &str, topic: &str, payload: &[u8]) -> RuleOutcome {
        let sample = Sample {
            tenant: TenantId::new(7),
            tenant_name: "acme",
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
        test_rule(sql, sample, &SchemaRegistry::default()).unwrap()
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
    fn large_output_is_truncated() {
        // JSON needs six bytes for each of these characters.
        let filler = "\u{1}".repeat(1_000);
        let sql = format!("SELECT pad('', 2000, 'leading', '{filler}') AS x FROM 't'");
        let RuleOutcome::Output(json) = outcome(&sql, "t", &vec![b'x'; 40_000]) else {
            panic!("the rule has no output");
        };
        assert_eq!(json.len(), MAX_OUTPUT_BYTES + "...".len());
        assert!(json.ends_with("..."));
    }

    #[test]
    fn tenant_is_selected_only_by_name() {
        assert_eq!(
            outcome(r#"SELECT tenant FROM "t" WHERE tenant = 'acme'"#, "t", b""),
            RuleOutcome::Output(r#"{"tenant":"acme"}"#.into())
        );
        let all = outcome(r#"SELECT * FROM "t""#, "t", b"");
        assert_matches!(all, RuleOutcome::Output(json) if !json.contains("tenant"));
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
