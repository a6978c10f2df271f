//! What the commands for all kinds of object share: creating, listing, updating and deleting.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::HumanBytes;
use quorate_admin::api::{
    ConnectorInfo, EditionInfo, ObjectInfo, ObjectSettings, ObjectStatistics, ObjectType,
    OverflowPolicy, PartitionState, PublisherShare, RewindRequest, SizeSetting, SubscriberQuery,
    TestOptions, UpdateOptions, WorkerState,
};
use quorate_admin::{AdminClient, PageRequest};
use quorate_connectors::REPUBLISH_URL;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::reserved::QUEUE_PREFIX;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cli::page::{PageArgs, warn_unreachable};
use crate::cli::prompt::Consent;
use crate::terminal::{Cell, Failure, Output, Table, Tone, rough_duration};

const HANDOVER_POLL_INTERVAL: Duration = Duration::from_secs(1);
const HANDOVER_PATIENCE: Duration = Duration::from_secs(5);

const NO_STATISTICS: &str = "statistics are missing, because the message log did not respond";
const ORIGINAL_TOPICS: &str = "messages arrive on their original topics, so a library that routes \
                               by the subscribed filter may acknowledge them unseen";

#[derive(Debug, Args)]
pub(in crate::cli) struct NameArgs {
    /// Name, of letters, digits, '_', '-' and '.'
    pub(super) name: String,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct SettingArgs {
    /// Topic filters to capture, such as 'plant/#'; an update replaces all of them
    #[arg(short, long, value_name = "FILTER", num_args = 1..)]
    topic: Option<Vec<String>>,
    /// Size limit, such as 500MB [initially: 1GB]
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<String>,
    /// Age at which messages are removed, or off [initially: 7d for a stream, otherwise off]
    #[arg(long, value_name = "DURATION")]
    max_age: Option<String>,
    /// What to do at the size limit [initially: refuse for a queue, otherwise drop-oldest]
    #[arg(long, value_name = "POLICY")]
    overflow: Option<Overflow>,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct SubscribableArgs {
    #[command(flatten)]
    common: SettingArgs,
    /// Deliver on the original topics, as EMQX does; libraries that route by filter then miss them
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    original_topics: Option<bool>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Overflow {
    DropOldest,
    Refuse,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct ListArgs {
    /// Only the names that contain this text
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    #[command(flatten)]
    page: PageArgs,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct DeleteArgs {
    #[command(flatten)]
    pub(super) target: NameArgs,
    #[command(flatten)]
    pub(super) consent: Consent,
}

impl Overflow {
    pub(super) const fn policy(self) -> OverflowPolicy {
        match self {
            Self::DropOldest => OverflowPolicy::DropOldest,
            Self::Refuse => OverflowPolicy::Refuse,
        }
    }
}

impl SettingArgs {
    pub(super) fn into_settings(self) -> ObjectSettings {
        ObjectSettings {
            topics: self.topic,
            max_bytes: self.max_bytes.map(SizeSetting::Text),
            max_age: self.max_age,
            overflow: self.overflow.map(Overflow::policy),
            ..ObjectSettings::default()
        }
    }
}

impl SubscribableArgs {
    pub(super) fn into_settings(self) -> ObjectSettings {
        ObjectSettings {
            original_topics: self.original_topics,
            ..self.common.into_settings()
        }
    }
}

/// The objects of one kind.
pub(super) struct Catalog<'a> {
    pub(super) client: &'a AdminClient,
    pub(super) kind: ObjectType,
    pub(super) output: &'a Output,
}

impl Catalog<'_> {
    pub(super) async fn create(
        &self,
        args: NameArgs,
        mut settings: ObjectSettings,
        test: TestOptions,
        consent: Consent,
    ) -> Result<(), Failure> {
        let kind = self.kind;
        let name = &args.name;
        let has_topics = settings.topics.is_some() || settings.sql.is_some();
        if !has_topics && settings.stream.is_none() && kind != ObjectType::Source {
            let error = format!("a {kind} needs a topic filter to capture");
            return Err(Failure::usage(error, "add --topic FILTER"));
        }
        settings.name = Some(name.clone());
        let send = async |client: &AdminClient| client.create_object(kind, &settings, test).await;
        let info = consent.request(self.client, self.output, send).await?;
        self.warn_if_failing(&info);
        self.warn_of_source_settings(&info);
        let text = match kind {
            ObjectType::Stream | ObjectType::Queue if info.original_topics == Some(false) => {
                format!("created {kind} {name}; clients subscribe to ${kind}/{name}/#")
            }
            ObjectType::Stream | ObjectType::Queue => {
                self.output.warning(ORIGINAL_TOPICS);
                format!("created {kind} {name}; clients subscribe to ${kind}/{name}")
            }
            ObjectType::Sink
                if info
                    .connector
                    .as_ref()
                    .is_some_and(|sink| sink.url == REPUBLISH_URL) =>
            {
                format!("created sink {name}; it publishes as the user sink:{name}")
            }
            ObjectType::Sink => format!("created sink {name}"),
            ObjectType::Source => {
                format!("created source {name}; it publishes as the user source:{name}")
            }
        };
        self.output.outcome(args.json, &info, &text)
    }

    pub(super) async fn update(
        &self,
        args: NameArgs,
        settings: ObjectSettings,
        options: impl Into<UpdateOptions>,
        consent: Consent,
    ) -> Result<(), Failure> {
        let options = options.into();
        let kind = self.kind;
        let name = &args.name;
        if settings == ObjectSettings::default() && !options.reprocess {
            let hint = format!("run `quorate {kind} update --help` to see the settings");
            return Err(Failure::usage("no setting to change", hint));
        }
        let mut former_topics = Vec::new();
        if kind == ObjectType::Queue && settings.topics.is_some() {
            former_topics = self.client.show_object(kind, name).await?.topics;
        }
        let send =
            async |client: &AdminClient| client.update_object(kind, name, &settings, options).await;
        let mut info = consent.request(self.client, self.output, send).await?;
        if settings.partitions.is_some() {
            info = self.await_handover(info).await?;
        }
        self.warn_if_failing(&info);
        self.warn_of_source_settings(&info);
        self.warn_of_removed_topics(&former_topics, &info);
        if settings.original_topics == Some(true) {
            self.output.warning(ORIGINAL_TOPICS);
        }
        let mut text = format!("updated {kind} {name}");
        let may_reshape =
            settings.topics.is_some() || settings.sql.is_some() || settings.options.is_some();
        if may_reshape && has_backlog_with_editions(&info) {
            text.push_str("; waiting messages keep their rule, unless you pass --reprocess");
        }
        if let Some(count) = closing_messages(&info) {
            text.push_str(&format!(
                "; its former partitions have {count} messages left to deliver, which `quorate {kind} show {name}` follows"
            ));
        }
        self.output.outcome(args.json, &info, &text)
    }

    fn warn_of_source_settings(&self, info: &ObjectInfo) {
        if self.kind == ObjectType::Source
            && let Some(connector) = &info.connector
            && let Some(warning) = &connector.warning
        {
            self.output.warning(warning);
        }
    }

    /// A consumer's filter and rights are checked against only the queue's current topics.
    fn warn_of_removed_topics(&self, former_topics: &[String], info: &ObjectInfo) {
        let is_empty = info
            .stats
            .is_some_and(|stats| stats.messages == 0 && stats.dead_letters == 0);
        let removed: Vec<&str> = former_topics
            .iter()
            .map(String::as_str)
            .filter(|former| !info.topics.iter().any(|topic| covers(topic, former)))
            .collect();
        if is_empty || removed.is_empty() {
            return;
        }
        self.output.warning(&format!(
            "any jobs on {} remain in the queue, and become dead letters unless its consumers' \
             filters and rights still cover those topics",
            removed.join(", ")
        ));
    }

    /// Waits for as long as the former partitions make progress. The cluster needs no help with that.
    async fn await_handover(&self, mut info: ObjectInfo) -> Result<ObjectInfo, Failure> {
        let mut lowest = u64::MAX;
        let mut progressed_at = Instant::now();
        while let Some(count) = closing_messages(&info) {
            if count < lowest {
                lowest = count;
                progressed_at = Instant::now();
                if count > 0 {
                    self.output.note(&format!(
                        "waiting for the former partitions: {count} messages left"
                    ));
                }
            } else if progressed_at.elapsed() >= HANDOVER_PATIENCE {
                break;
            }
            sleep(HANDOVER_POLL_INTERVAL).await;
            info = self.client.show_object(self.kind, &info.name).await?;
        }
        Ok(info)
    }

    pub(super) async fn rewind(
        &self,
        args: NameArgs,
        request: &RewindRequest,
        consent: Consent,
    ) -> Result<(), Failure> {
        let send = async |client: &AdminClient| client.rewind_sink(&args.name, request).await;
        let info = consent.request(self.client, self.output, send).await?;
        self.warn_if_failing(&info);
        let text = format!("rewound sink {}", args.name);
        self.output.outcome(args.json, &info, &text)
    }

    pub(super) async fn set_paused(&self, args: NameArgs, is_paused: bool) -> Result<(), Failure> {
        let info = self
            .client
            .set_paused(self.kind, &args.name, is_paused)
            .await?;
        self.warn_if_failing(&info);
        let verb = if is_paused { "paused" } else { "resumed" };
        let text = format!("{verb} {} {}", self.kind, args.name);
        self.output.outcome(args.json, &info, &text)
    }

    fn warn_if_failing(&self, info: &ObjectInfo) {
        let worker = info
            .connector
            .as_ref()
            .and_then(|connector| connector.worker.as_ref());
        if let Some(worker) = worker
            && worker.state == WorkerState::Failing
            && let Some(error) = &worker.last_error
        {
            self.output.warning(&format!(
                "the {} fails, and will keep trying: {error}",
                self.kind
            ));
        }
    }

    pub(super) async fn delete(&self, args: DeleteArgs) -> Result<(), Failure> {
        let kind = self.kind;
        let NameArgs { name, json } = args.target;
        let send = async |client: &AdminClient| client.delete_object(kind, &name).await;
        args.consent.request(self.client, self.output, send).await?;
        let text = format!("deleted {kind} {name}");
        self.output
            .outcome(json, &json!({ "deleted": name }), &text)
    }

    pub(super) async fn list(&self, args: ListArgs) -> Result<(), Failure> {
        let request = args.page.request();
        let search = args.search.as_deref();
        let page = self
            .client
            .list_objects(self.kind, search, &request)
            .await?;
        let table = table(self.kind, &page.items);
        let if_empty = format!("no {}s", self.kind);
        self.output.list(args.page.json, &page, &table, &if_empty)?;
        if page.items.iter().any(|info| info.stats.is_none()) {
            self.output.warning(NO_STATISTICS);
        }
        args.page
            .hint_next(page.total, page.next.as_deref(), self.output);
        Ok(())
    }

    pub(super) async fn show(&self, args: NameArgs) -> Result<(), Failure> {
        let info = self.client.show_object(self.kind, &args.name).await?;
        let mut lines = setting_lines(&info);
        lines.push(("status", status(&info)));
        match &info.stats {
            Some(stats) if self.kind == ObjectType::Source => lines.extend(source_lines(stats)),
            Some(stats) => lines.extend(statistics_lines(stats)),
            None => self.output.warning(NO_STATISTICS),
        }
        lines.extend(partition_lines(&info));
        lines.extend(usage_lines(&info));
        if let Some(connector) = &info.connector {
            lines.push(("node", nodes(&info).unwrap_or_else(|| "none".into())));
            lines.extend(worker_lines(connector));
        }
        if self.kind == ObjectType::Queue && !args.json {
            lines.push(("consumers", self.consumers(&args.name).await));
        }
        self.output.details(args.json, &info, &lines)
    }

    async fn consumers(&self, queue: &str) -> String {
        let query = SubscriberQuery {
            topic: None,
            filter: Some(format!("{QUEUE_PREFIX}{queue}")),
            limit: Some(PageRequest::MAX_LIMIT),
        };
        let Ok(list) = self.client.list_subscribers(&query).await else {
            return String::from("unknown");
        };
        warn_unreachable(&list.unreachable, self.output);
        if list.total > list.subscribers.len() as u64 {
            return format!("{} subscribed", list.total);
        }
        let connected = list.subscribers.iter().filter(|info| info.connected);
        let (denied, served): (Vec<_>, Vec<_>) =
            connected.partition(|info| info.subscription.allowed == Some(false));
        let mut text = format!("{} connected", served.len());
        if !denied.is_empty() {
            text.push_str(&format!(", and {} that the ACL rules deny", denied.len()));
        }
        text
    }
}

fn covers(filter: &str, other: &str) -> bool {
    match (TopicFilter::new(filter), TopicFilter::new(other)) {
        (Ok(filter), Ok(other)) => filter.covers(&other),
        _ => filter == other,
    }
}

/// Ignores the messages that a healthy sink has in flight.
fn has_backlog_with_editions(info: &ObjectInfo) -> bool {
    const BACKLOG_AGE_MS: u64 = 5_000;
    let oldest_age_ms = info.stats.and_then(|stats| stats.oldest_age_ms);
    let Some((connector, age_ms)) = info.connector.as_ref().zip(oldest_age_ms) else {
        return false;
    };
    !connector.editions.is_empty() && (connector.paused || age_ms >= BACKLOG_AGE_MS)
}

fn table(kind: ObjectType, items: &[ObjectInfo]) -> Table<'_, ObjectInfo> {
    let mut table = Table::new(items).left("NAME", |info| &info.name);
    if kind == ObjectType::Source {
        table = table.right("DEAD", statistic(|stats| stats.dead_letters.to_string()));
    } else {
        let heading = if kind == ObjectType::Sink {
            "LAG"
        } else {
            "MESSAGES"
        };
        table = table.right(heading, statistic(|stats| stats.messages.to_string()));
        if kind != ObjectType::Stream {
            table = table.right("DEAD", statistic(|stats| stats.dead_letters.to_string()));
        }
        table = table
            .right(
                "SIZE",
                statistic(|stats| HumanBytes(stats.bytes).to_string()),
            )
            .right("LIMIT", |info| {
                let has_limit = stream_of(info).is_none();
                Cell::optional(has_limit.then(|| size_limit(info)))
            })
            .right("OLDEST", statistic(oldest_age));
    }
    table = table.left("STATUS", |info| {
        let tone = if info.status.is_empty() {
            Tone::Plain
        } else {
            Tone::Warning
        };
        Cell::new(&status(info), tone)
    });
    if matches!(kind, ObjectType::Sink | ObjectType::Source) {
        table = table
            .left("NODE", |info| Cell::optional(nodes(info)))
            .left("URL", |info| {
                Cell::optional(info.connector.as_ref().map(|connector| &connector.url))
            });
    }
    table.left("TOPICS", topics)
}

/// Those that run the workers of a sink or source.
fn nodes(info: &ObjectInfo) -> Option<String> {
    let partitions = info.partitions.iter();
    let mut nodes =
        BTreeSet::from_iter(partitions.filter_map(|partition| partition.node.as_deref()));
    nodes.extend(info.connector.as_ref()?.node.as_deref());
    (!nodes.is_empty()).then(|| Vec::from_iter(nodes).join(", "))
}

fn stream_of(info: &ObjectInfo) -> Option<&str> {
    info.connector.as_ref()?.stream.as_deref()
}

fn topics(info: &ObjectInfo) -> String {
    let filters = info.topics.join(", ");
    match stream_of(info) {
        Some(stream) if filters.is_empty() => format!("all of stream {stream}"),
        Some(stream) => format!("{filters} of stream {stream}"),
        None if info.all_tenants => format!("{filters} in all tenants"),
        None => filters,
    }
}

fn statistic(text: fn(&ObjectStatistics) -> String) -> impl Fn(&ObjectInfo) -> Cell {
    move |info| Cell::optional(info.stats.as_ref().map(text))
}

fn status(info: &ObjectInfo) -> String {
    if info.status.is_empty() {
        return String::from("ok");
    }
    info.status.join(", ").replace('_', " ")
}

fn oldest_age(stats: &ObjectStatistics) -> String {
    let Some(age_ms) = stats.oldest_age_ms else {
        return String::from("-");
    };
    rough_duration(age_ms / 1_000)
}

fn size_limit(info: &ObjectInfo) -> String {
    match info.cap_bytes {
        Some(cap) => format!("{} (disk)", HumanBytes(cap)),
        None => HumanBytes(info.max_bytes).to_string(),
    }
}

fn setting_lines(info: &ObjectInfo) -> Vec<(&str, String)> {
    let mut lines = vec![
        ("name", info.name.clone()),
        ("ID", info.id.to_string()),
        ("created", info.created.clone()),
        ("topics", topics(info)),
    ];
    if let Some(connector) = &info.connector {
        lines.extend(connector_lines(connector));
    }
    if stream_of(info).is_some() {
        let limit = HumanBytes(info.max_bytes);
        lines.push(("max bytes", format!("{limit} of dead letters")));
    } else {
        lines.extend([
            ("max bytes", HumanBytes(info.max_bytes).to_string()),
            ("max age", info.max_age.clone()),
            ("overflow", info.overflow.to_string()),
        ]);
    }
    if let Some(cap) = info.cap_bytes {
        let cap = HumanBytes(cap);
        lines.push((
            "capped at",
            format!("{cap}, until the cores have more disk space"),
        ));
    }
    if info.kind == ObjectType::Source {
        return lines;
    }
    if let Some(connector) = &info.connector {
        lines.push(("alarm age", connector.alarm_age.clone()));
    }
    if let Some(is_original) = info.original_topics {
        let topic = if is_original {
            "the original topic"
        } else {
            "a topic that matches the subscription"
        };
        lines.push(("delivered on", topic.to_owned()));
    }
    if let Some(delivery) = info.delivery.clone() {
        lines.extend(
            delivery
                .prefetch
                .map(|count| ("prefetch", count.to_string())),
        );
        let ordered = if delivery.ordered { "yes" } else { "no" };
        lines.extend([
            ("ordered", ordered.to_owned()),
            ("ack timeout", delivery.ack_timeout),
            ("max attempts", delivery.max_attempts.to_string()),
            ("backoff", delivery.backoff),
            ("max backoff", delivery.max_backoff),
            ("alarm age", delivery.alarm_age),
        ]);
    }
    lines
}

fn statistics_lines(stats: &ObjectStatistics) -> Vec<(&'static str, String)> {
    let mut lines = vec![("messages", stats.messages.to_string())];
    if let Some((first, next)) = stats.first_offset.zip(stats.next_offset) {
        lines.push(("first offset", first.to_string()));
        lines.push(("next offset", next.to_string()));
    } else {
        lines.push(("dead letters", stats.dead_letters.to_string()));
    }
    lines.extend([
        ("size", HumanBytes(stats.bytes).to_string()),
        ("oldest", oldest_age(stats)),
        ("appended", stats.appended.to_string()),
        ("dropped", stats.dropped.to_string()),
        ("expired", stats.expired.to_string()),
    ]);
    lines
}

fn source_lines(stats: &ObjectStatistics) -> [(&'static str, String); 5] {
    [
        ("dead letters", stats.dead_letters.to_string()),
        ("to retry", stats.messages.to_string()),
        ("size", HumanBytes(stats.bytes).to_string()),
        ("dropped", stats.dropped.to_string()),
        ("expired", stats.expired.to_string()),
    ]
}

pub(super) fn partition_count() -> clap::builder::RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(1..=i64::from(quorate_model::object::MAX_PARTITIONS))
}

/// `None` unless a change in the number of partitions is in progress.
fn closing_messages(info: &ObjectInfo) -> Option<u64> {
    let partitions = info.partitions.iter();
    let closing = partitions.filter(|partition| partition.state == PartitionState::Closing);
    let counts = closing.map(|partition| partition.messages.unwrap_or(0));
    counts.reduce(u64::saturating_add)
}

fn partition_lines(info: &ObjectInfo) -> Vec<(&'static str, String)> {
    if let [only] = &info.partitions[..] {
        return vec![("shard", only.shard.to_string())];
    }
    let mut lines = Vec::new();
    for partition in &info.partitions {
        let mut text = format!(
            "{}: {}, shard {}",
            partition.number, partition.state, partition.shard
        );
        if let Some(node) = &partition.node {
            text.push_str(&format!(", node {node}"));
        }
        if partition.state == PartitionState::Drained {
            text.push_str(", kept for its dead letters");
        } else if let Some(messages) = partition.messages {
            text.push_str(&format!(", {messages} messages"));
        }
        lines.push(("partition", text));
    }
    lines
}

fn usage_lines(info: &ObjectInfo) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    if let Some(seconds) = info.full_in_secs {
        lines.push(("full in", format!("about {}", rough_duration(seconds))));
    }
    // The largest publisher of a healthy object is not at fault.
    let needs_attention = !info.status.is_empty();
    for (label, shares) in [
        ("messages from", &info.largest_publishers),
        ("dead from", &info.dead_letter_publishers),
    ] {
        lines.extend(shares.iter().map(|share| (label, describe_share(share))));
        if needs_attention
            && let Some(remedy) = shares.first().and_then(|share| share.remedy.clone())
        {
            lines.push(("remedy", remedy));
        }
    }
    lines
}

fn describe_share(share: &PublisherShare) -> String {
    format!("{} ({}%)", share.description, share.percent)
}

fn connector_lines(connector: &ConnectorInfo) -> Vec<(&str, String)> {
    let mut lines = vec![("URL", connector.url.clone())];
    if let Some(sql) = &connector.sql {
        lines.push((
            "rule",
            sql.lines().map(str::trim).collect::<Vec<_>>().join(" "),
        ));
    }
    for (name, value) in &connector.options {
        let text = if value.contains("-----BEGIN ") {
            String::from("(PEM)")
        } else {
            value.replace('\n', "; ")
        };
        lines.push((name, text));
    }
    for edition in &connector.editions {
        lines.push(("earlier rule", describe_edition(edition)));
    }
    if let Some(warning) = &connector.warning {
        lines.push(("warning", warning.clone()));
    }
    lines
}

fn describe_edition(edition: &EditionInfo) -> String {
    let mut parts = vec![match &edition.sql {
        Some(sql) => sql.lines().map(str::trim).collect::<Vec<_>>().join(" "),
        None => edition.topics.join(", "),
    }];
    parts.extend(edition.path.iter().map(|path| format!("path {path}")));
    for (name, value) in &edition.options {
        parts.push(format!("{name} {value}"));
    }
    format!("until {}: {}", edition.replaced, parts.join("; "))
}

fn worker_lines(connector: &ConnectorInfo) -> Vec<(&str, String)> {
    let mut lines = Vec::new();
    let Some(worker) = &connector.worker else {
        return lines;
    };
    lines.extend([
        ("delivered", worker.delivered.to_string()),
        ("skipped", worker.skipped.to_string()),
        ("rejected", worker.rejected.to_string()),
        ("failures", worker.failures.to_string()),
    ]);
    if worker.concurrency > 0 {
        lines.extend([
            ("in flight", worker.in_flight.to_string()),
            ("concurrency", worker.concurrency.to_string()),
            ("retrying", worker.retrying.to_string()),
        ]);
    }
    if let Some((time, error)) = worker
        .last_error_at
        .as_ref()
        .zip(worker.last_error.as_ref())
    {
        lines.push(("last error", format!("{time} {error}")));
    }
    lines
}
