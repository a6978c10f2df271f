//! Converts between an object's settings as operators write them, and as the catalog stores them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::num::{NonZeroU8, NonZeroU16};
use std::time::Duration;

use quorate_admin::api::{
    Code, DeliverySettings, ObjectSettings, ObjectType, OptionValue, OverflowPolicy, Problem,
    Secret, SizeSetting,
};
use quorate_conf::{ByteSize, HumanDuration, HumanDurationError};
use quorate_connectors::{captured_filters, definition, escaping};
use quorate_model::access::TenantQuotas;
use quorate_model::ids::TenantId;
use quorate_model::object::{
    CatalogRejection, ConnectorSpec, ConsumerSettings, DeliveryPolicy, InvalidSpec, MIN_SIZE_LIMIT,
    ObjectKind, ObjectName, ObjectSpec, Options, Overflow, StreamInput, StreamStart,
};
use quorate_model::topic::filter::TopicFilter;
use toml::Value;

use crate::admin::scope::Scope;

const OFF: &str = "off";
/// A tenant's storage quota has room for this many streams of the default size. A queue or sink
/// counts twice, because of its dead letters.
const STREAMS_PER_QUOTA: u64 = 10;

pub(super) fn parse_name(tenant: TenantId, text: &str) -> Result<ObjectName, Problem> {
    ObjectName::in_tenant(tenant, text).map_err(|error| invalid("name", text, error))
}

pub(super) fn parse_filter(tenant: TenantId, text: &str) -> Result<TopicFilter, Problem> {
    TopicFilter::in_tenant(tenant, text).map_err(|error| invalid("topic filter", text, error))
}

pub(super) fn defaults(kind: ObjectKind) -> ObjectSpec {
    ObjectSpec::new(kind, Vec::new())
}

/// All settings of an object. The defaults of its consumer settings, and of a connector's overflow
/// policy, depend on the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Declaration {
    pub(super) spec: ObjectSpec,
    given: ConsumerSettings,
    /// This is a sink or source, and its overflow policy was not given.
    omits_overflow: bool,
    size: SizeOrigin,
}

/// Where the size limit of a declaration comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SizeOrigin {
    Given,
    Default,
    /// The tenant's storage quota, which can change.
    Quota,
}

impl Declaration {
    pub(super) fn of(spec: &ObjectSpec) -> Self {
        let mut explicit = spec.clone();
        if let Some(connector) = explicit.connector_mut() {
            connector.options = escaping::explicit_options(connector);
        }
        Self {
            spec: explicit,
            given: ConsumerSettings {
                original_topics: spec.original_topics(),
                prefetch: spec.prefetch(),
            },
            omits_overflow: false,
            size: SizeOrigin::Given,
        }
    }

    /// Lowers an omitted size limit, so that the first object does not exceed a storage quota.
    pub(super) fn fit_into(&mut self, quotas: TenantQuotas) {
        if let Some(quota) = quotas.max_stored_bytes
            && self.size == SizeOrigin::Default
        {
            let share = MIN_SIZE_LIMIT.max(quota / STREAMS_PER_QUOTA);
            self.spec.max_bytes = self.spec.max_bytes.min(share);
            self.size = SizeOrigin::Quota;
        }
    }

    pub(super) fn is_sized_by_quota(&self) -> bool {
        self.size == SizeOrigin::Quota
    }

    /// Until the upgrade is finalized, the defaults are those of version 3.
    pub(super) fn into_new(mut self, cluster_version: u16) -> ObjectSpec {
        if cluster_version < 4 {
            // Version 3 would drop the oldest messages, whichever publisher has filled the sink.
            if self.omits_overflow {
                self.spec.overflow = Overflow::Refuse;
            }
            return self.spec.into_v3().with_consumer_settings(self.given);
        }
        self.spec
    }

    /// A file that was written for version 3 changes nothing for an object's consumers, nor what a
    /// full sink or source does.
    pub(super) fn into_update_of(mut self, existing: &ObjectSpec) -> ObjectSpec {
        if self.omits_overflow {
            self.spec.overflow = existing.overflow;
        }
        if self.size == SizeOrigin::Quota {
            self.spec.max_bytes = existing.max_bytes;
        }
        let current = existing.original_topics();
        self.given.original_topics = self.given.original_topics.or(current);
        if existing.is_v3() && self.given.original_topics == current {
            self.spec = self.spec.into_v3();
        }
        self.spec.with_consumer_settings(self.given)
    }
}

fn consumer_settings(settings: &ObjectSettings) -> Result<ConsumerSettings, Problem> {
    if settings.prefetch == Some(0) {
        return Err(Problem::usage("the prefetch must be at least 1"));
    }
    Ok(ConsumerSettings {
        original_topics: settings.original_topics,
        prefetch: settings.prefetch.and_then(NonZeroU16::new),
    })
}

/// Omitted settings get their defaults.
pub(super) fn parse_new(
    scope: Scope,
    kind: ObjectKind,
    settings: &ObjectSettings,
) -> Result<(ObjectName, Declaration), Problem> {
    let Some(name) = &settings.name else {
        return Err(Problem::usage(format!("a {kind} needs a `name`")));
    };
    let name = parse_name(scope.tenant, name)?;
    let spec = merge(defaults(kind), scope, settings)?;
    let is_connector = spec.connector().is_some();
    let declaration = Declaration {
        spec,
        given: consumer_settings(settings)?,
        omits_overflow: is_connector && settings.overflow.is_none(),
        size: match settings.max_bytes {
            Some(_) => SizeOrigin::Given,
            None => SizeOrigin::Default,
        },
    };
    Ok((name, declaration))
}

/// Overrides `spec` with the given settings, and validates the result. That of a sink or source is a
/// draft, which must still be sealed.
pub(super) fn merge(
    mut spec: ObjectSpec,
    scope: Scope,
    settings: &ObjectSettings,
) -> Result<ObjectSpec, Problem> {
    let kind = spec.kind();
    reject_foreign_settings(kind, settings)?;
    merge_input(&mut spec, scope.tenant, settings)?;
    let span = Span::of(&spec, scope, settings)?;
    if let Some(topics) = &settings.topics {
        spec.topics = parse_topics(kind, span, topics)?;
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
    spec = spec.with_consumer_settings(consumer_settings(settings)?);
    if let Some(count) = settings.partitions {
        let count = NonZeroU8::new(count).ok_or_else(|| Problem::usage(InvalidSpec::Partitions))?;
        spec.set_partitions(count);
    }
    if let Some(policy) = spec.policy_mut() {
        merge_policy(policy, settings)?;
    }
    if let Some(connector) = spec.connector_mut() {
        merge_connector(connector, kind, settings)?;
    }
    if let Some(sql) = spec
        .connector()
        .and_then(|connector| connector.sql.as_deref())
    {
        if settings.topics.is_some() {
            return Err(Problem::usage(
                "a sink with a rule takes its topics from FROM; give either topics or a rule",
            ));
        }
        let topics = definition::rule_topics(sql).map_err(Problem::usage)?;
        spec.topics = span.qualify(topics)?;
    }
    spec.check().map_err(Problem::usage)?;
    spec.check_owner(scope.tenant).map_err(Problem::usage)?;
    if spec.spans_tenants() != (span == Span::AllTenants) {
        return Err(Problem::usage(CatalogRejection::FixedSpan));
    }
    Ok(spec)
}

/// Where an object captures its topics.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Span {
    Tenant(TenantId),
    AllTenants,
}

impl Span {
    fn of(spec: &ObjectSpec, scope: Scope, settings: &ObjectSettings) -> Result<Self, Problem> {
        if !settings.all_tenants.unwrap_or(spec.spans_tenants()) {
            return Ok(Self::Tenant(scope.tenant));
        }
        if scope.is_confined {
            let error = "only the cluster's operator can have a sink over all tenants";
            return Err(Problem::new(Code::NotAllowed, error));
        }
        if !scope.tenant.is_default() || spec.input().is_some() {
            return Err(Problem::usage(InvalidSpec::Span));
        }
        Ok(Self::AllTenants)
    }

    fn qualify(self, plain: Vec<TopicFilter>) -> Result<Vec<TopicFilter>, Problem> {
        let mut stored = Vec::new();
        for filter in plain {
            match self {
                Self::Tenant(tenant) => stored.push(parse_filter(tenant, filter.as_str())?),
                Self::AllTenants => {
                    let in_others = filter.for_all_tenants().map_err(Problem::usage)?;
                    stored.extend([filter, in_others]);
                }
            }
        }
        Ok(stored)
    }
}

fn merge_input(
    spec: &mut ObjectSpec,
    tenant: TenantId,
    settings: &ObjectSettings,
) -> Result<(), Problem> {
    if settings.start.is_some() && (settings.stream.is_none() || spec.input().is_some()) {
        let hint = "add --stream, or move an existing sink with `quorate sink rewind`";
        return Err(Problem::usage("only a new sink of a stream takes a start").with_hint(hint));
    }
    if let Some(name) = &settings.stream
        && let Some(sink) = spec.sink_mut()
    {
        let start = match &settings.start {
            Some(text) => text
                .parse()
                .map_err(|error| invalid("start", text, error))?,
            None => StreamStart::Latest,
        };
        sink.input = Some(StreamInput {
            stream: parse_name(tenant, name)?,
            start,
            rewinds: 0,
        });
    }
    let has_age_limit = settings.max_age.as_deref().is_some_and(|age| age != OFF);
    let refuses = settings.overflow == Some(OverflowPolicy::Refuse);
    if spec.input().is_some() && (has_age_limit || refuses) {
        return Err(Problem::usage(
            "this sink's messages wait in its stream; set `max_age` and `overflow` there",
        ));
    }
    Ok(())
}

/// Validates a draft, masks its secrets and returns them.
pub(super) fn seal(draft: &mut ObjectSpec, stored: &Options) -> Result<Options, Problem> {
    definition::seal(draft, stored).map_err(Problem::usage)
}

/// A source's filters are those of another broker, so they are taken as they are.
fn parse_topics(
    kind: ObjectKind,
    span: Span,
    topics: &[String],
) -> Result<Vec<TopicFilter>, Problem> {
    let mut filters = Vec::new();
    for topic in topics {
        if kind == ObjectKind::Source {
            filters.push(parse_filter(TenantId::DEFAULT, topic)?);
        } else {
            let plain = captured_filters(topic).map_err(Problem::usage)?;
            filters.extend(span.qualify(plain)?);
        }
    }
    Ok(filters)
}

fn merge_connector(
    draft: &mut ConnectorSpec,
    kind: ObjectKind,
    settings: &ObjectSettings,
) -> Result<(), Problem> {
    if let Some(url) = &settings.url {
        definition::set_url(draft, kind, url.expose()).map_err(Problem::usage)?;
    }
    for (name, value) in settings.options.iter().flatten() {
        definition::set_option(draft, name, &value.expose());
    }
    if let Some(sql) = &settings.sql {
        draft.sql = (!sql.is_empty()).then(|| sql.clone());
    }
    if let Some(text) = &settings.alarm_age {
        draft.alarm_age_ms = parse_age("alarm_age", text)?;
    }
    Ok(())
}

/// The settings that decide whether a sink or source can connect, including its secrets.
pub(super) fn connection_settings(spec: &ObjectSpec, secrets: &Options) -> Option<ObjectSettings> {
    let connector = spec.connector()?;
    let mut options = BTreeMap::new();
    for (name, value) in connector.options.iter().chain(secrets.iter()) {
        options.insert(
            name.to_owned(),
            OptionValue::Text(Secret::new(value.to_owned())),
        );
    }
    Some(ObjectSettings {
        topics: connector.sql.is_none().then(|| spec.plain_topics()),
        all_tenants: spec.spans_tenants().then_some(true),
        url: Some(Secret::new(connector.url.clone())),
        sql: connector.sql.clone(),
        options: Some(options),
        stream: spec.input_stream().map(|name| name.plain().to_owned()),
        ..ObjectSettings::default()
    })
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

fn reject_foreign_settings(kind: ObjectKind, settings: &ObjectSettings) -> Result<(), Problem> {
    use ObjectKind::{Queue, Sink, Source, Stream};
    let queues = (&[Queue][..], "queues");
    let sinks = (&[Sink][..], "sinks");
    let subscribed = (&[Stream, Queue][..], "streams and queues");
    let consumed = (&[Queue, Sink][..], "queues and sinks");
    let connectors = (&[Sink, Source][..], "sinks and sources");
    for (key, is_given, (kinds, names)) in [
        (
            "original_topics",
            settings.original_topics.is_some(),
            subscribed,
        ),
        ("prefetch", settings.prefetch.is_some(), queues),
        ("ordered", settings.ordered.is_some(), queues),
        ("ack_timeout", settings.ack_timeout.is_some(), queues),
        ("max_attempts", settings.max_attempts.is_some(), queues),
        ("backoff", settings.backoff.is_some(), queues),
        ("max_backoff", settings.max_backoff.is_some(), queues),
        ("alarm_age", settings.alarm_age.is_some(), consumed),
        ("partitions", settings.partitions.is_some(), consumed),
        ("url", settings.url.is_some(), connectors),
        ("options", settings.options.is_some(), connectors),
        ("sql", settings.sql.is_some(), sinks),
        ("all_tenants", settings.all_tenants.is_some(), sinks),
        ("stream", settings.stream.is_some(), sinks),
        ("start", settings.start.is_some(), sinks),
    ] {
        if is_given && !kinds.contains(&kind) {
            return Err(Problem::usage(format!("`{key}` applies only to {names}")));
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
        ObjectKind::Sink => ObjectType::Sink,
        ObjectKind::Source => ObjectType::Source,
    }
}

pub(super) const fn parse_kind(kind: ObjectType) -> ObjectKind {
    match kind {
        ObjectType::Stream => ObjectKind::Stream,
        ObjectType::Queue => ObjectKind::Queue,
        ObjectType::Sink => ObjectKind::Sink,
        ObjectType::Source => ObjectKind::Source,
    }
}

pub(super) const fn overflow_info(overflow: Overflow) -> OverflowPolicy {
    match overflow {
        Overflow::DropOldest => OverflowPolicy::DropOldest,
        Overflow::Refuse => OverflowPolicy::Refuse,
    }
}

pub(super) fn delivery_info(spec: &ObjectSpec) -> Option<DeliverySettings> {
    let policy = spec.policy()?;
    Some(DeliverySettings {
        ordered: policy.is_ordered,
        prefetch: spec.prefetch().map(NonZeroU16::get),
        ack_timeout: format_millis(policy.ack_timeout_ms),
        max_attempts: policy.max_attempts,
        backoff: format_millis(policy.backoff_ms),
        max_backoff: format_millis(policy.max_backoff_ms),
        alarm_age: format_age(policy.alarm_age_ms),
    })
}

/// The settings of `new` that differ from those of `old`, each as a line of TOML.
pub(super) fn differences(old: &ObjectSpec, new: &ObjectSpec) -> Vec<String> {
    let old_values = toml_values(old);
    let mut lines = Vec::new();
    for pair @ (key, value) in &toml_values(new) {
        if !old_values.contains(pair) {
            lines.push(format!("{key} = {value}"));
        }
    }
    if let Some((old, new)) = old.connector().zip(new.connector()) {
        lines.extend(option_differences(&old.options, &new.options));
    }
    lines
}

fn option_differences(old: &Options, new: &Options) -> Vec<String> {
    let changed = new
        .iter()
        .filter(|(name, value)| old.get(name) != Some(value));
    let removed = old.iter().filter(|(name, _)| new.get(name).is_none());
    let all = changed.chain(removed.map(|(name, _)| (name, "")));
    all.map(|(name, value)| format!("options.{name} = {}", Value::from(value)))
        .collect()
}

fn toml_values(spec: &ObjectSpec) -> Vec<(&'static str, Value)> {
    let mut values = vec![
        ("topics", Value::from(spec.plain_topics())),
        (
            "max_bytes",
            ByteSize::new(spec.max_bytes).to_string().into(),
        ),
        ("max_age", format_age(spec.max_age_ms).into()),
        ("overflow", overflow_info(spec.overflow).to_string().into()),
    ];
    if let Some(stream) = spec.input_stream() {
        values.push(("stream", stream.plain().into()));
    }
    if spec.spans_tenants() {
        values.push(("all_tenants", true.into()));
    }
    if let Some(original_topics) = spec.original_topics() {
        values.push(("original_topics", original_topics.into()));
    }
    if let Some(prefetch) = spec.prefetch() {
        values.push(("prefetch", u32::from(prefetch.get()).into()));
    }
    if matches!(spec.kind(), ObjectKind::Queue | ObjectKind::Sink) {
        values.push(("partitions", u32::from(spec.partitions().get()).into()));
    }
    if let Some(delivery) = delivery_info(spec) {
        values.extend([
            ("ordered", Value::from(delivery.ordered)),
            ("ack_timeout", delivery.ack_timeout.into()),
            ("max_attempts", delivery.max_attempts.into()),
            ("backoff", delivery.backoff.into()),
            ("max_backoff", delivery.max_backoff.into()),
            ("alarm_age", delivery.alarm_age.into()),
        ]);
    }
    if let Some(connector) = spec.connector() {
        if connector.sql.is_some() {
            values.retain(|(key, _)| *key != "topics");
        }
        values.extend([
            (
                "sql",
                Value::from(connector.sql.as_deref().unwrap_or_default()),
            ),
            ("url", connector.url.as_str().into()),
            ("alarm_age", format_age(connector.alarm_age_ms).into()),
        ]);
    }
    values
}
