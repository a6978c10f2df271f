//! The metrics and alarms of streams, queues, sinks and delayed messages.

use std::collections::{BTreeMap, BTreeSet};

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use quorate_admin::api::Severity::{Critical, Warning};
use quorate_admin::api::{Alarm, PublisherShare, Severity};
use quorate_model::access::Tenants;
use quorate_model::ids::{ObjectId, TenantId};
use quorate_model::message_log::LogAlarm;
use quorate_model::message_log::objects::ObjectStats;
use quorate_model::object::{
    Catalog, Fill, Holding, Object, ObjectKind, ObjectStatus, ObjectUsage, Overflow, Partition,
};

use super::alarm::{about_object, alarm};
use super::scrape::Scrape;
use super::tenants::{Audience, Scraper};
use crate::admin::local_node::LocalNode;
use crate::admin::objects::publishers::{
    Naming, dead_letter_share, delayed_share, entities, full_in_secs, message_share, tenant_of,
};
use crate::admin::scope::owner_name;
use crate::terminal::{rough_duration, with_tenant_flag};

/// For each condition, one more alarm counts the objects beyond this number.
const MAX_NAMED_OBJECTS: usize = 10;
const SIZE_ALARMS: [&str; 3] = ["object_filling", "object_full", "object_dropping"];
const CAPPED_ADVICE: &str =
    " The cores' disks hold the largest objects below their limits; those need more disk space.";

/// Whether alarms name publishers. A caller whose key is unconfirmed must not learn of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Publishers {
    Named,
    Withheld,
}

/// What the catalog says about one object.
#[derive(Clone, Copy)]
struct State<'a> {
    object: &'a Object,
    status: &'a ObjectStatus,
    usage: &'a ObjectUsage,
    payer: Option<Payer<'a>>,
    naming: Naming<'a>,
}

/// The largest publisher that paid when the object last exceeded its size limit.
#[derive(Clone, Copy)]
struct Payer<'a> {
    holding: &'a Holding,
    /// What it had a share of, with a verb.
    whole: &'static str,
}

/// A part of an object's state that raises an alarm.
struct Condition {
    alarm: &'static str,
    severity: Severity,
    holds: fn(State<'_>) -> bool,
    summary: &'static str,
    /// Follows the summary, in the alarm of a single object.
    detail: fn(State<'_>) -> Option<String>,
    action: fn(&Object) -> String,
    largest: fn(State<'_>) -> Option<Largest<'_>>,
}

/// The publisher at fault.
struct Largest<'a> {
    holding: &'a Holding,
    share: PublisherShare,
    /// What it has a share of, with a verb.
    whole: &'static str,
}

const CONDITIONS: [Condition; 6] = [
    Condition {
        alarm: "object_full",
        severity: Critical,
        holds: |state| state.status.fill != Fill::HasRoom,
        summary: "is full, so the publishes that match it are refused",
        detail: |_| None,
        action: make_room,
        largest: largest_in_messages,
    },
    Condition {
        alarm: "object_full",
        severity: Critical,
        holds: |state| state.status.fill == Fill::HasRoom && state.status.is_refusing(),
        summary: "is full, so its largest publishers are refused",
        detail: |_| None,
        action: make_room,
        largest: largest_in_messages,
    },
    Condition {
        alarm: "object_filling",
        severity: Warning,
        holds: |state| full_in_secs(state.status, state.usage).is_some(),
        summary: "is filling up",
        detail: time_left,
        action: make_room,
        largest: largest_in_messages,
    },
    Condition {
        alarm: "object_dropping",
        severity: Warning,
        holds: |state| state.status.is_dropping,
        summary: "has lost messages to its limits in the last 10 minutes",
        detail: |_| None,
        action: make_room,
        largest: largest_payer,
    },
    Condition {
        alarm: "object_lagging",
        severity: Warning,
        holds: |state| state.status.is_lagging,
        summary: "has an unacknowledged message that has reached its alarm age",
        detail: |_| None,
        action: |Object { name, spec, .. }| match spec.kind() {
            ObjectKind::Sink => {
                format!("`quorate sink show {name}` shows its state and last error.")
            }
            _ => format!("Start or add consumers. `quorate queue show {name}` counts them."),
        },
        largest: |_| None,
    },
    Condition {
        alarm: "object_dead_letters",
        severity: Warning,
        holds: |state| state.status.has_dead_letters,
        summary: "has dead letters",
        detail: |_| None,
        action: |Object { name, spec, .. }| {
            let kind = spec.kind();
            format!(
                "Run `quorate {kind} dead-letters {name}`, then add `--retry`, `--export` or \
                 `--purge`."
            )
        },
        largest: largest_in_dead_letters,
    },
];

fn time_left(state: State<'_>) -> Option<String> {
    let time = rough_duration(state.usage.full_in_secs?);
    let effect = match state.object.spec.overflow {
        Overflow::DropOldest => "drop messages",
        Overflow::Refuse => "refuse publishes",
    };
    Some(format!(", and will {effect} in about {time}"))
}

fn largest_in_messages(state: State<'_>) -> Option<Largest<'_>> {
    let holding = state.usage.largest.first()?;
    Some(Largest {
        holding,
        share: message_share(state.object, holding, state.naming),
        whole: "its messages are",
    })
}

fn largest_payer(state: State<'_>) -> Option<Largest<'_>> {
    let Payer { holding, whole } = state.payer?;
    Some(Largest {
        holding,
        share: message_share(state.object, holding, state.naming),
        whole,
    })
}

/// A partition that drops reports its payers as its largest publishers, unless it is filling up
/// again. The object's overall usage would mix them with the holders of its other partitions.
fn find_payer<'a>(catalog: &'a Catalog, object: &Object) -> Option<Payer<'a>> {
    if object.spec.overflow == Overflow::Refuse {
        return None;
    }
    let ids = Vec::from_iter(
        catalog
            .live_partitions_of(object.id)
            .map(|partition| partition.id()),
    );
    let dropping = ids.iter().filter(|id| catalog.status(**id).is_dropping);
    let holding = dropping
        .map(|id| catalog.usage(*id))
        .filter(|usage| usage.full_in_secs.is_none())
        .filter_map(|usage| usage.largest.first())
        .max_by_key(|holding| holding.percent)?;
    let whole = if ids.len() > 1 {
        "one partition's messages were"
    } else {
        "its messages were"
    };
    Some(Payer { holding, whole })
}

fn largest_in_dead_letters(state: State<'_>) -> Option<Largest<'_>> {
    let holding = state.usage.largest_in_dead_letters.first()?;
    Some(Largest {
        holding,
        share: dead_letter_share(state.object, holding, state.naming),
        whole: "its dead letters are",
    })
}

fn make_room(object: &Object) -> String {
    let name = &object.name;
    if object.spec.policy().is_some() {
        format!("Add consumers, or raise its limits with `quorate queue update {name}`.")
    } else if object.spec.kind() == ObjectKind::Source {
        format!("Retry or purge the messages in `quorate source dead-letters {name}`.")
    } else if let Some(stream) = object.spec.input_stream() {
        format!(
            "Restore its target, or raise the limits with `quorate stream update {stream}`. The \
             sink's own `--max-bytes` limits its dead letters."
        )
    } else if object.spec.kind() == ObjectKind::Sink {
        format!("Restore its target, or raise its limits with `quorate sink update {name}`.")
    } else {
        format!("Raise `--max-bytes` or lower `--max-age` with `quorate stream update {name}`.")
    }
}

pub(super) fn alarms(node: &LocalNode, publishers: Publishers) -> Vec<Alarm> {
    let mut catalog = Catalog::default();
    let mut tenants = Tenants::default();
    let mut lacks_disk = false;
    let mut is_capped = false;
    node.cluster.view(|view| {
        catalog = view.catalog().clone();
        tenants = view.policy().tenants().clone();
        lacks_disk = view.alarms().any(LogAlarm::is_about_objects);
        is_capped = !view.log_limits().capping_shards.is_empty();
    });
    let naming = Naming {
        tenants: &tenants,
        viewer: TenantId::DEFAULT,
    };
    let mut alarms = Vec::new();
    if lacks_disk {
        alarms.push(alarm(
            "no_disk_for_objects",
            Critical,
            "Streams, queues and delayed publishes refuse messages for lack of disk space",
            "Add disk space on the cores, or drain the largest in `quorate stream list`, \
             `quorate queue list` and `quorate sink list`.",
        ));
    }
    alarms.extend(delayed_alarm(
        catalog.status(ObjectId::DELAYED),
        catalog.usage(ObjectId::DELAYED),
        publishers,
        naming,
    ));
    let mut ids: BTreeSet<ObjectId> = catalog.statuses().map(|(id, _)| id.object()).collect();
    ids.extend(catalog.usages().map(|(id, _)| id.object()));
    let objects = ids.into_iter().filter_map(|id| catalog.get(id));
    let overall = Vec::from_iter(objects.map(|object| {
        (
            object,
            catalog.overall_status(object.id),
            catalog.overall_usage(object.id),
        )
    }));
    let states = overall.iter().map(|(object, status, usage)| State {
        object,
        status,
        usage,
        payer: find_payer(&catalog, object),
        naming,
    });
    let states = Vec::from_iter(states);
    for condition in &CONDITIONS {
        let states = states.iter().copied();
        let affected = states.filter(|state| (condition.holds)(*state));
        alarms.extend(condition.alarms(affected, publishers));
    }
    let is_about_size = |alarm: &&mut Alarm| SIZE_ALARMS.contains(&alarm.name.as_str());
    if is_capped {
        for alarm in alarms.iter_mut().filter(is_about_size) {
            alarm.action.push_str(CAPPED_ADVICE);
        }
    }
    alarms
}

impl Condition {
    fn alarms<'a>(
        &self,
        mut states: impl Iterator<Item = State<'a>>,
        publishers: Publishers,
    ) -> Vec<Alarm> {
        let mut alarms = Vec::new();
        for state in states.by_ref().take(MAX_NAMED_OBJECTS) {
            alarms.push(self.alarm_for(state, publishers));
        }
        let others = states.count();
        if others > 0 {
            alarms.push(alarm(
                self.alarm,
                self.severity,
                format!("Each of {others} more objects {}", self.summary),
                "`quorate stream list`, `queue list` and `sink list` show the status of each.",
            ));
        }
        alarms
    }

    fn alarm_for(&self, state: State<'_>, publishers: Publishers) -> Alarm {
        let name = &state.object.name;
        let kind = state.object.spec.kind();
        let detail = (self.detail)(state).unwrap_or_default();
        let mut summary = format!("The {kind} \"{name}\" {}{detail}", self.summary);
        let mut action = (self.action)(state.object);
        let mut causes = Vec::new();
        if publishers == Publishers::Named
            && let Some(Largest {
                holding,
                share,
                whole,
            }) = (self.largest)(state)
        {
            causes = entities(&holding.publisher);
            let percent = share.percent;
            summary = format!(
                "{summary}; {percent}% of {whole} from {}",
                share.description
            );
            if let Some(remedy) = share.remedy {
                action = format!("{action} {remedy}");
            }
        }
        let raised = alarm(self.alarm, self.severity, summary, action);
        let mut raised = about_object(raised, kind, name);
        raised.involved.extend(causes);
        raised
    }
}

fn delayed_alarm(
    status: &ObjectStatus,
    usage: &ObjectUsage,
    publishers: Publishers,
    naming: Naming<'_>,
) -> Option<Alarm> {
    let (severity, summary) = if status.fill != Fill::HasRoom {
        (
            Critical,
            "Delayed publishes are refused: their quota is used up",
        )
    } else if status.refused_keys.is_empty() {
        return None;
    } else {
        (
            Warning,
            "Delayed publishes are refused for the largest users of their quota",
        )
    };
    let mut summary = summary.to_owned();
    let mut action = String::from(
        "Run `quorate delayed list` and `quorate delayed cancel`, or raise \
         `quotas.max_delayed_bytes` on the cores.",
    );
    let mut involved = Vec::new();
    if publishers == Publishers::Named
        && let Some(holding) = usage.largest.first()
    {
        involved = entities(&holding.publisher);
        if let Some(tenant) = owner_name(naming.tenants, tenant_of(&holding.publisher)) {
            action = with_tenant_flag(&action, &tenant);
        }
        let share = delayed_share(holding, naming);
        summary = format!(
            "{summary}; {}% of the delayed messages are from {}",
            share.percent, share.description
        );
        if let Some(remedy) = share.remedy {
            action = format!("{action} {remedy}");
        }
    }
    Some(Alarm {
        involved,
        ..alarm("delayed_quota_full", severity, summary, action)
    })
}

pub(super) type Labels = Vec<(&'static str, String)>;

/// Only an object that has had several partitions has a series for each. `None` if the scrape must
/// not show the object.
pub(super) fn labels(catalog: &Catalog, partition: &Object, audience: &Audience) -> Option<Labels> {
    let mut labels = audience.labels(&partition.name)?;
    labels.insert(0, ("kind", partition.spec.kind().to_string()));
    if catalog.partitions_of(partition.id).nth(1).is_some() {
        labels.push(("partition", partition.id.partition_number().to_string()));
    }
    Some(labels)
}

/// The source of one partition's series.
struct Row<'a> {
    labels: Labels,
    max_bytes: u64,
    age_ms: u64,
    stats: ObjectStats,
    status: &'a ObjectStatus,
    usage: &'a ObjectUsage,
}

/// A metric's name, help text and value.
type Metric = (&'static str, &'static str, fn(&Row<'_>) -> u64);

const GAUGES: [Metric; 8] = [
    (
        "quorate_object_messages",
        "Number of messages in a stream, or the lag of a queue or sink, without dead letters.",
        |row| row.stats.held.messages - row.stats.dead_letters,
    ),
    (
        "quorate_object_dead_letters",
        "Number of dead letters in a queue, sink or source.",
        |row| row.stats.dead_letters,
    ),
    (
        "quorate_object_size_bytes",
        "Size of the messages and dead letters of a stream, queue or sink, in bytes.",
        |row| row.stats.held.bytes,
    ),
    (
        "quorate_object_limit_bytes",
        "Size limit of a stream, queue or sink, in bytes. Dead letters may take as much again.",
        |row| row.max_bytes,
    ),
    (
        "quorate_object_oldest_age_seconds",
        "Age of the oldest message of a stream, queue or sink, apart from dead letters, or 0.",
        |row| row.age_ms / 1_000,
    ),
    (
        "quorate_object_full",
        "Whether a stream, queue or sink refuses any publisher at its size limit (1) or not (0).",
        |row| u64::from(row.status.is_refusing()),
    ),
    (
        "quorate_object_dropping",
        "Whether a limit has recently removed unacknowledged messages of a queue, or those of a \
         stream before their maximum age (1), or not (0).",
        |row| u64::from(row.status.is_dropping),
    ),
    (
        "quorate_object_lagging",
        "Whether a message of a queue or sink has reached its alarm age (1) or not (0).",
        |row| u64::from(row.status.is_lagging),
    ),
];

const COUNTERS: [Metric; 3] = [
    (
        "quorate_object_appended_total",
        "Total messages that a stream, queue or sink has captured.",
        |row| row.stats.appended,
    ),
    (
        "quorate_object_dropped_total",
        "Total messages that the size limit of a stream, queue or sink has removed.",
        |row| row.stats.dropped,
    ),
    (
        "quorate_object_expired_total",
        "Total messages that the age limit of a stream, queue or sink has removed.",
        |row| row.stats.expired,
    ),
];

/// Each core exports those of the partitions that it stores.
pub(super) fn metrics(scrape: &mut Scrape<'_>, node: &LocalNode, audience: &Audience) {
    let Ok(core) = node.core() else {
        return;
    };
    let catalog = node.view(|view| view.catalog().clone()).unwrap_or_default();
    let now = node.cluster.clock().now();
    let mut tables_by_shard = BTreeMap::new();
    let mut rows = Vec::new();
    for Partition { object, shard, .. } in catalog
        .iter()
        .flat_map(|object| catalog.partitions_of(object.id))
    {
        let Some(labels) = labels(&catalog, object, audience) else {
            continue;
        };
        let tables = tables_by_shard
            .entry(*shard)
            .or_insert_with(|| core.object_tables(object.id));
        let Some(tables) = tables else {
            continue;
        };
        let stats = tables.stats(object.id);
        let limited = catalog.stream_of(&object.spec).unwrap_or(object);
        rows.push(Row {
            labels,
            max_bytes: limited.spec.max_bytes,
            age_ms: stats.oldest.map_or(0, |oldest| now.millis_since(oldest)),
            stats,
            status: catalog.status(object.id),
            usage: catalog.usage(object.id),
        });
    }
    for (name, help, value) in GAUGES {
        // A larger value would fail the whole scrape.
        let gauge = |row| ConstGauge::new(i64::try_from(value(row)).unwrap_or(i64::MAX));
        let series = rows.iter().map(|row| (row.labels.as_slice(), gauge(row)));
        scrape.family(name, help, series);
    }
    for (name, help, value) in COUNTERS {
        let counter = |row| ConstCounter::new(value(row));
        let series = rows.iter().map(|row| (row.labels.as_slice(), counter(row)));
        scrape.family(name, help, series);
    }
    usage_metrics(scrape, &rows);
    let is_confined = matches!(audience.scraper, Scraper::Confined(_));
    if !is_confined && let Some(tables) = core.object_tables(ObjectId::DELAYED) {
        scrape.gauge(
            "quorate_delayed_messages",
            "Number of delayed messages that have not been published yet.",
            tables.stats(ObjectId::DELAYED).held.messages,
        );
    }
}

/// The publishers' names are not labels, because a scrape needs no credentials.
fn usage_metrics(scrape: &mut Scrape<'_>, rows: &[Row<'_>]) {
    scrape.family(
        "quorate_object_full_in_seconds",
        "Estimated time until a stream, queue or sink reaches its size limit, while it is filling.",
        rows.iter().filter_map(|row| {
            let seconds = full_in_secs(row.status, row.usage)?;
            Some((row.labels.as_slice(), ConstGauge::new(seconds as f64)))
        }),
    );
    scrape.family(
        "quorate_object_largest_publisher_ratio",
        "Share of the largest publisher in a stream, queue or sink that is over half full.",
        rows.iter().filter_map(|row| {
            let ratio = f64::from(row.usage.largest.first()?.percent) / 100.0;
            Some((row.labels.as_slice(), ConstGauge::new(ratio)))
        }),
    );
}

/// A stream without a reader here has no series, or each node would export one for every stream.
pub(super) fn reader_metrics(scrape: &mut Scrape<'_>, node: &LocalNode, audience: &Audience) {
    let Some(broker) = node.broker.admin() else {
        return;
    };
    let lag = &broker.metrics().reader_lag;
    let catalog = node.view(|view| view.catalog().clone()).unwrap_or_default();
    let now = node.cluster.clock().now();
    let series = catalog.iter().filter_map(|object| {
        let lag_ms = lag.max_ms(object.id, now)?;
        let labels = audience.labels(&object.name)?;
        Some((labels, ConstGauge::new(lag_ms / 1_000)))
    });
    scrape.family(
        "quorate_stream_reader_lag_seconds",
        "Age of the oldest message that a reader on this node has yet to finish, by stream name.",
        series,
    );
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use quorate_admin::api::{Entity, EntityKind};
    use quorate_model::ids::Timestamp;
    use quorate_model::object::{MAX_OBJECTS, ObjectName, ObjectSpec, Publisher};

    use super::*;

    fn naming() -> Naming<'static> {
        static TENANTS: LazyLock<Tenants> = LazyLock::new(Tenants::default);
        Naming {
            tenants: &TENANTS,
            viewer: TenantId::DEFAULT,
        }
    }

    fn queue() -> Object {
        Object {
            id: ObjectId::new(1),
            name: ObjectName::new("jobs").unwrap(),
            created: Timestamp::new(0),
            spec: ObjectSpec::new(ObjectKind::Queue, Vec::new()),
        }
    }

    fn flood_usage() -> ObjectUsage {
        let holding = Holding {
            publisher: Publisher {
                principal: Some("noisy".to_owned()),
                client_id: None,
            },
            percent: 93,
        };
        ObjectUsage {
            full_in_secs: Some(600),
            largest: vec![holding],
            ..ObjectUsage::default()
        }
    }

    /// The alarms of a queue that the user `noisy` fills.
    fn flood_alarms(status: &ObjectStatus, publishers: Publishers) -> Vec<Alarm> {
        let usage = flood_usage();
        let object = queue();
        let state = State {
            object: &object,
            status,
            usage: &usage,
            payer: None,
            naming: naming(),
        };
        let mut alarms = Vec::new();
        for condition in &CONDITIONS {
            if (condition.holds)(state) {
                alarms.push(condition.alarm_for(state, publishers));
            }
        }
        alarms
    }

    #[test]
    fn alarms_name_the_first_objects_and_count_the_rest() {
        let object = queue();
        let catalog = Catalog::default();
        let state = State {
            object: &object,
            status: catalog.status(object.id),
            usage: catalog.usage(object.id),
            payer: None,
            naming: naming(),
        };
        for condition in &CONDITIONS {
            let states = std::iter::repeat_n(state, MAX_OBJECTS);
            let alarms = condition.alarms(states, Publishers::Named);
            assert_eq!(alarms.len(), MAX_NAMED_OBJECTS + 1);
            assert!(alarms[0].summary.contains("jobs") && alarms[0].action.contains("jobs"));
            assert!(alarms[MAX_NAMED_OBJECTS].summary.contains("9990 more"));
        }
    }

    #[test]
    fn alarms_give_the_time_left_the_largest_publisher_and_its_remedy() {
        let filling = flood_alarms(&ObjectStatus::default(), Publishers::Named);
        assert_eq!(
            filling[0].summary,
            "The queue \"jobs\" is filling up, and will refuse publishes in about 10m; 93% of its \
             messages are from user \"noisy\""
        );
        let refusing = ObjectStatus {
            refused_keys: vec![1],
            ..ObjectStatus::default()
        };
        let full = flood_alarms(&refusing, Publishers::Named);
        for (alarms, name) in [(filling, "object_filling"), (full, "object_full")] {
            assert_eq!(alarms.len(), 1);
            assert_eq!(alarms[0].name, name);
            let queue = Entity::new(EntityKind::Queue, "jobs");
            let user = Entity::new(EntityKind::User, "noisy");
            assert_eq!(alarms[0].involved, [queue, user]);
            assert!(
                alarms[0]
                    .action
                    .contains("`quorate user revoke noisy --purge`")
            );
        }
    }

    #[test]
    fn delayed_alarm_names_the_largest_publisher_and_its_remedy() {
        let status = ObjectStatus {
            refused_keys: vec![1],
            ..ObjectStatus::default()
        };
        let named = delayed_alarm(&status, &flood_usage(), Publishers::Named, naming()).unwrap();
        let cause = "93% of the delayed messages are from user \"noisy\"";
        assert!(named.summary.ends_with(cause));
        assert!(named.action.contains("`quorate user revoke noisy --purge`"));
        let withheld =
            delayed_alarm(&status, &flood_usage(), Publishers::Withheld, naming()).unwrap();
        assert!(!format!("{withheld:?}").contains("noisy"));
    }

    #[test]
    fn alarms_for_an_unconfirmed_key_name_no_publisher() {
        let alarms = flood_alarms(&ObjectStatus::default(), Publishers::Withheld);
        assert_eq!(alarms.len(), 1);
        assert!(!format!("{alarms:?}").contains("noisy"));
    }
}
