//! The metrics and alarms of streams, queues, sinks and delayed messages.

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use quorate_admin::api::Severity::{Critical, Warning};
use quorate_admin::api::{Alarm, Severity};
use quorate_broker::ReaderLag;
use quorate_core::CoreNode;
use quorate_model::ids::ObjectId;
use quorate_model::message_log::LogAlarm;
use quorate_model::message_log::objects::ObjectStats;
use quorate_model::object::{Catalog, Fill, Object, ObjectKind, ObjectStatus};

use super::alarm::alarm;
use super::scrape::Scrape;
use crate::admin::local_node::LocalNode;

/// For each condition, one more alarm counts the objects beyond this number.
const MAX_NAMED_OBJECTS: usize = 10;

/// A part of an object's status that raises an alarm.
struct Condition {
    alarm: &'static str,
    severity: Severity,
    holds: fn(&ObjectStatus) -> bool,
    summary: &'static str,
    action: fn(&Object) -> String,
}

const CONDITIONS: [Condition; 4] = [
    Condition {
        alarm: "object_full",
        severity: Critical,
        holds: |status| status.fill != Fill::HasRoom,
        summary: "is full, so the publishes that match it are refused",
        action: make_room,
    },
    Condition {
        alarm: "object_dropping",
        severity: Warning,
        holds: |status| status.is_dropping,
        summary: "is losing messages to its limits",
        action: make_room,
    },
    Condition {
        alarm: "object_lagging",
        severity: Warning,
        holds: |status| status.is_lagging,
        summary: "has an unacknowledged message that has reached its alarm age",
        action: |Object { name, spec, .. }| match spec.kind() {
            ObjectKind::Sink => {
                format!("`quorate sink show {name}` shows its state and last error.")
            }
            _ => format!("Start or add consumers. `quorate queue show {name}` counts them."),
        },
    },
    Condition {
        alarm: "object_dead_letters",
        severity: Warning,
        holds: |status| status.has_dead_letters,
        summary: "has dead letters",
        action: |Object { name, spec, .. }| {
            let kind = spec.kind();
            format!("Run `quorate {kind} dead-letters {name}`, then add `--retry` or `--purge`.")
        },
    },
];

fn make_room(object: &Object) -> String {
    let name = &object.name;
    if object.spec.policy().is_some() {
        format!(
            "Add consumers, purge its dead letters, or raise its limits with \
             `quorate queue update {name}`."
        )
    } else if object.spec.kind() == ObjectKind::Sink {
        format!(
            "Restore its target, purge its dead letters, or raise its limits with \
             `quorate sink update {name}`."
        )
    } else {
        format!("Raise `--max-bytes` or lower `--max-age` with `quorate stream update {name}`.")
    }
}

pub(super) fn alarms(node: &LocalNode) -> Vec<Alarm> {
    let mut catalog = Catalog::default();
    let mut lacks_disk = false;
    node.cluster.view(|view| {
        catalog = view.catalog().clone();
        lacks_disk = view.has_alarm(&LogAlarm::NoDiskForObjects);
    });
    let mut alarms = Vec::new();
    if lacks_disk {
        alarms.push(alarm(
            "no_disk_for_objects",
            Critical,
            "Streams, queues and delayed publishes refuse messages for lack of disk space",
            "They need twice `sessions.min_free_disk` free on the cores. Add disk space, or lower \
             the limits of the largest in `quorate stream list` and `quorate queue list`.",
        ));
    }
    alarms.extend(delayed_alarm(catalog.status(ObjectId::DELAYED)));
    for condition in &CONDITIONS {
        let statuses = catalog
            .statuses()
            .filter(|(_, status)| (condition.holds)(status));
        alarms.extend(condition.alarms(statuses.filter_map(|(id, _)| catalog.get(id))));
    }
    alarms
}

impl Condition {
    fn alarms<'a>(&self, mut objects: impl Iterator<Item = &'a Object>) -> Vec<Alarm> {
        let mut alarms = Vec::new();
        for object in objects.by_ref().take(MAX_NAMED_OBJECTS) {
            let kind = object.spec.kind();
            let summary = format!("The {kind} \"{}\" {}", object.name, self.summary);
            alarms.push(
                alarm(self.alarm, self.severity, summary, (self.action)(object))
                    .about(format!("{kind} {}", object.name)),
            );
        }
        let others = objects.count();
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
}

fn delayed_alarm(status: &ObjectStatus) -> Option<Alarm> {
    let (severity, summary) = if status.fill != Fill::HasRoom {
        (
            Critical,
            "Delayed publishes are refused: their quota is used up",
        )
    } else if status.refused_principals.is_empty() {
        return None;
    } else {
        (
            Warning,
            "Delayed publishes are refused for the largest users of their quota",
        )
    };
    Some(alarm(
        "delayed_quota_full",
        severity,
        summary,
        "Run `quorate delayed list` and `quorate delayed cancel`, or raise \
         `quotas.max_delayed_bytes` on the cores.",
    ))
}

/// The source of one object's series.
struct Row<'a> {
    labels: [(&'static str, String); 2],
    max_bytes: u64,
    age_ms: u64,
    stats: ObjectStats,
    status: &'a ObjectStatus,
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
        "Number of dead letters in a queue or sink.",
        |row| row.stats.dead_letters,
    ),
    (
        "quorate_object_size_bytes",
        "Size of the messages and dead letters of a stream, queue or sink, in bytes.",
        |row| row.stats.held.bytes,
    ),
    (
        "quorate_object_limit_bytes",
        "Size limit of a stream, queue or sink, in bytes.",
        |row| row.max_bytes,
    ),
    (
        "quorate_object_oldest_age_seconds",
        "Age of the oldest message of a stream, queue or sink, apart from dead letters, or 0.",
        |row| row.age_ms / 1_000,
    ),
    (
        "quorate_object_full",
        "Whether a stream, queue or sink refuses publishes at its size limit (1) or not (0).",
        |row| u64::from(row.status.fill != Fill::HasRoom),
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

/// Only the cores with a replica of the object shard export these.
pub(super) fn metrics(scrape: &mut Scrape<'_>, node: &LocalNode) {
    let Some(tables) = node.core().ok().and_then(CoreNode::object_tables) else {
        return;
    };
    let catalog = node.view(|view| view.catalog().clone()).unwrap_or_default();
    let now = node.cluster.clock().now();
    let mut rows = Vec::new();
    for object in catalog.iter() {
        if object.spec.kind() == ObjectKind::Source {
            continue;
        }
        let stats = tables.stats(object.id);
        rows.push(Row {
            labels: [
                ("kind", object.spec.kind().to_string()),
                ("name", object.name.to_string()),
            ],
            max_bytes: object.spec.max_bytes,
            age_ms: stats.oldest.map_or(0, |oldest| now.millis_since(oldest)),
            stats,
            status: catalog.status(object.id),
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
    scrape.gauge(
        "quorate_delayed_messages",
        "Number of delayed messages that have not been published yet.",
        tables.stats(ObjectId::DELAYED).held.messages,
    );
}

/// A stream without a reader here has no series, or each node would export one for every stream.
pub(super) fn reader_metrics(scrape: &mut Scrape<'_>, node: &LocalNode, lag: &ReaderLag) {
    let catalog = node.view(|view| view.catalog().clone()).unwrap_or_default();
    let now = node.cluster.clock().now();
    let series = catalog.iter().filter_map(|object| {
        let lag_ms = lag.max_ms(object.id, now)?;
        let labels = [("name", object.name.to_string())];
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
    use quorate_model::ids::Timestamp;
    use quorate_model::object::{MAX_OBJECTS, ObjectKind, ObjectName, ObjectSpec};

    use super::*;

    #[test]
    fn alarms_name_the_first_objects_and_count_the_rest() {
        let queue = Object {
            id: ObjectId::new(1),
            name: ObjectName::new("jobs").unwrap(),
            created: Timestamp::new(0),
            spec: ObjectSpec::new(ObjectKind::Queue, Vec::new()),
        };
        for condition in &CONDITIONS {
            let alarms = condition.alarms(std::iter::repeat_n(&queue, MAX_OBJECTS));
            assert_eq!(alarms.len(), MAX_NAMED_OBJECTS + 1);
            assert!(alarms[0].summary.contains("jobs") && alarms[0].action.contains("jobs"));
            assert!(alarms[MAX_NAMED_OBJECTS].summary.contains("9990 more"));
        }
    }
}
