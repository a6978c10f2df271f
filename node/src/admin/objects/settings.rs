//! Converts between an object's settings as operators write them, and as the catalog stores them.

use std::fmt::Display;
use std::time::Duration;

use quorate_admin::api::{
    DeliverySettings, ObjectSettings, ObjectType, OverflowPolicy, Problem, SizeSetting,
};
use quorate_conf::{ByteSize, HumanDuration, HumanDurationError};
use quorate_model::object::{DeliveryPolicy, Mode, ObjectKind, ObjectName, ObjectSpec, Overflow};
use quorate_model::topic::filter::TopicFilter;
use toml::Value;

const OFF: &str = "off";

pub(super) fn parse_name(text: &str) -> Result<ObjectName, Problem> {
    ObjectName::new(text).map_err(|error| invalid("name", text, error))
}

pub(super) fn parse_filter(text: &str) -> Result<TopicFilter, Problem> {
    TopicFilter::new(text).map_err(|error| invalid("topic filter", text, error))
}

pub(super) const fn defaults(kind: ObjectKind) -> ObjectSpec {
    ObjectSpec::new(kind, Vec::new())
}

/// Omitted settings get their defaults.
pub(super) fn parse_new(
    kind: ObjectKind,
    settings: &ObjectSettings,
) -> Result<(ObjectName, ObjectSpec), Problem> {
    let Some(name) = &settings.name else {
        return Err(Problem::usage(format!("a {kind} needs a `name`")));
    };
    Ok((parse_name(name)?, merge(defaults(kind), settings)?))
}

/// Overrides `spec` with the given settings, and validates the result.
pub(super) fn merge(
    mut spec: ObjectSpec,
    settings: &ObjectSettings,
) -> Result<ObjectSpec, Problem> {
    if let Some(topics) = &settings.topics {
        let filters = topics.iter().map(|topic| parse_filter(topic));
        spec.topics = filters.collect::<Result<_, _>>()?;
    }
    if let Some(size) = &settings.max_bytes {
        spec.max_bytes = parse_size(size)?;
    }
    if let Some(text) = &settings.max_age {
        spec.max_age_ms = parse_age("max_age", text)?;
    }
    if let Some(overflow) = settings.overflow {
        spec.overflow = match overflow {
            OverflowPolicy::DropOldest => Overflow::DropOldest,
            OverflowPolicy::Refuse => Overflow::Refuse,
        };
    }
    match &mut spec.mode {
        Mode::Queue(policy) => merge_policy(policy, settings)?,
        Mode::Stream => reject_queue_settings(settings)?,
    }
    spec.check().map_err(Problem::usage)?;
    Ok(spec)
}

fn merge_policy(policy: &mut DeliveryPolicy, settings: &ObjectSettings) -> Result<(), Problem> {
    policy.is_ordered = settings.ordered.unwrap_or(policy.is_ordered);
    policy.max_attempts = settings.max_attempts.unwrap_or(policy.max_attempts);
    if let Some(text) = &settings.ack_timeout {
        policy.ack_timeout_ms = parse_millis("ack_timeout", text)?;
    }
    if let Some(text) = &settings.backoff {
        policy.backoff_ms = parse_millis("backoff", text)?;
    }
    policy.max_backoff_ms = match &settings.max_backoff {
        Some(text) => parse_millis("max_backoff", text)?,
        None => policy.max_backoff_ms.max(policy.backoff_ms),
    };
    if let Some(text) = &settings.alarm_age {
        policy.alarm_age_ms = parse_age("alarm_age", text)?;
    }
    Ok(())
}

fn reject_queue_settings(settings: &ObjectSettings) -> Result<(), Problem> {
    for (key, is_given) in [
        ("ordered", settings.ordered.is_some()),
        ("ack_timeout", settings.ack_timeout.is_some()),
        ("max_attempts", settings.max_attempts.is_some()),
        ("backoff", settings.backoff.is_some()),
        ("max_backoff", settings.max_backoff.is_some()),
        ("alarm_age", settings.alarm_age.is_some()),
    ] {
        if is_given {
            return Err(Problem::usage(format!("`{key}` applies only to queues")));
        }
    }
    Ok(())
}

fn parse_size(size: &SizeSetting) -> Result<u64, Problem> {
    match size {
        SizeSetting::Bytes(bytes) => Ok(*bytes),
        SizeSetting::Text(text) => {
            let bytes = text.parse().map(ByteSize::bytes);
            bytes.map_err(|error| invalid("max_bytes", text, error))
        }
    }
}

fn parse_millis(key: &str, text: &str) -> Result<u64, Problem> {
    match text.parse::<HumanDuration>() {
        Ok(duration) => Ok(duration.get().as_millis() as u64),
        // A backoff may be zero. `ObjectSpec::check` enforces the minimums of the other settings.
        Err(HumanDurationError::Zero) => Ok(0),
        Err(error) => Err(invalid(key, text, error)),
    }
}

fn parse_age(key: &str, text: &str) -> Result<Option<u64>, Problem> {
    if text == OFF {
        return Ok(None);
    }
    parse_millis(key, text).map(Some)
}

fn invalid(what: &str, text: &str, error: impl Display) -> Problem {
    Problem::usage(format!("invalid {what} {text:?}: {error}"))
}

fn format_millis(millis: u64) -> String {
    if millis == 0 {
        return String::from("0s");
    }
    HumanDuration::new(Duration::from_millis(millis)).to_string()
}

pub(super) fn format_age(age_ms: Option<u64>) -> String {
    age_ms.map_or_else(|| OFF.to_owned(), format_millis)
}

pub(super) const fn kind_info(kind: ObjectKind) -> ObjectType {
    match kind {
        ObjectKind::Stream => ObjectType::Stream,
        ObjectKind::Queue => ObjectType::Queue,
    }
}

pub(super) const fn overflow_info(overflow: Overflow) -> OverflowPolicy {
    match overflow {
        Overflow::DropOldest => OverflowPolicy::DropOldest,
        Overflow::Refuse => OverflowPolicy::Refuse,
    }
}

pub(super) fn delivery_info(policy: DeliveryPolicy) -> DeliverySettings {
    DeliverySettings {
        ordered: policy.is_ordered,
        ack_timeout: format_millis(policy.ack_timeout_ms),
        max_attempts: policy.max_attempts,
        backoff: format_millis(policy.backoff_ms),
        max_backoff: format_millis(policy.max_backoff_ms),
        alarm_age: format_age(policy.alarm_age_ms),
    }
}

/// The settings of `new` that differ from those of `old`, each as a line of TOML.
pub(super) fn differences(old: &ObjectSpec, new: &ObjectSpec) -> Vec<String> {
    let old = toml_values(old);
    let changed = toml_values(new)
        .into_iter()
        .filter(|pair| !old.contains(pair));
    changed
        .map(|(key, value)| format!("{key} = {value}"))
        .collect()
}

fn toml_values(spec: &ObjectSpec) -> Vec<(&'static str, Value)> {
    let topics: Vec<&str> = spec.topics.iter().map(TopicFilter::as_str).collect();
    let mut values = vec![
        ("topics", Value::from(topics)),
        (
            "max_bytes",
            ByteSize::new(spec.max_bytes).to_string().into(),
        ),
        ("max_age", format_age(spec.max_age_ms).into()),
        ("overflow", overflow_info(spec.overflow).to_string().into()),
    ];
    if let Some(delivery) = spec.policy().map(delivery_info) {
        values.extend([
            ("ordered", Value::from(delivery.ordered)),
            ("ack_timeout", delivery.ack_timeout.into()),
            ("max_attempts", delivery.max_attempts.into()),
            ("backoff", delivery.backoff.into()),
            ("max_backoff", delivery.max_backoff.into()),
            ("alarm_age", delivery.alarm_age.into()),
        ]);
    }
    values
}
