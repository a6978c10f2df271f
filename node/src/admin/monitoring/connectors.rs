//! The metrics and alarms of the sinks and sources that this node runs. A sink's lag and dead letters
//! are in `objects`.

use std::collections::BTreeSet;
use std::time::Duration;

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use quorate_admin::api::{Alarm, Severity};
use quorate_connectors::{State, Status};
use quorate_model::object::Object;
use quorate_model::state::view::ClusterView;

use super::alarm::{about_object, alarm};
use super::objects;
use super::scrape::Scrape;
use super::tenants::Audience;
use crate::admin::local_node::LocalNode;

/// A shorter failure, such as a restart of the server, raises no alarm.
const ALARM_DELAY: Duration = Duration::from_secs(15);
const MAX_ALARMS: usize = 10;

/// A metric's name, help text and value.
type Metric = (&'static str, &'static str, fn(&Status) -> u64);

const COUNTERS: [Metric; 7] = [
    (
        "quorate_connector_delivered_total",
        "Total messages that a sink's target has accepted, or that a source has published.",
        |status| status.delivered,
    ),
    (
        "quorate_connector_skipped_total",
        "Total messages that the rule or loop guard of a sink or source has excluded.",
        |status| status.skipped,
    ),
    (
        "quorate_connector_rejected_total",
        "Total messages that a sink or source has made dead letters, or a source has discarded.",
        |status| status.rejected,
    ),
    (
        "quorate_connector_failures_total",
        "Total failed attempts of a sink or source, which were retried.",
        |status| status.failures,
    ),
    (
        "quorate_connector_outputs_total",
        "Total rows or records that a sink's target has accepted. FOREACH makes several per message.",
        |status| status.outputs,
    ),
    (
        "quorate_connector_rule_failures_total",
        "Total messages that a sink has made dead letters because its rule failed.",
        |status| status.rule_failures,
    ),
    (
        "quorate_connector_decode_failures_total",
        "Total failures of a sink's rule to decode JSON, Protobuf or Sparkplug B.",
        |status| status.decode_failures,
    ),
];

const SINK_GAUGES: [Metric; 3] = [
    (
        "quorate_connector_requests_in_flight",
        "Requests of a sink that await a response.",
        |status| status.in_flight,
    ),
    (
        "quorate_connector_concurrency_limit",
        "Requests that a sink currently allows in flight.",
        |status| status.concurrency,
    ),
    (
        "quorate_connector_requests_retrying",
        "Failed requests of a sink that await a retry.",
        |status| status.retrying,
    ),
];

/// The error itself is left out, because alarms can be read without a quorum's confirmation of the key.
pub(super) fn local_alarms(node: &LocalNode) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    let mut named = BTreeSet::new();
    // A sink's previous node may stop reporting it before its worker starts here.
    let arrivals = node.workers().map(|workers| workers.arrivals());
    let mut statuses = arrivals.unwrap_or_default();
    statuses.extend(node.worker_statuses());
    for (Object { name, spec, .. }, status) in statuses {
        let is_failing =
            matches!(status.state, State::Failing(since) if since.elapsed() >= ALARM_DELAY);
        let kind = spec.kind();
        if is_failing && alarms.len() < MAX_ALARMS && named.insert((kind, name.clone())) {
            let raised = alarm(
                "connector_failing",
                Severity::Warning,
                format!("The {kind} \"{name}\" keeps failing, so its messages wait"),
                format!("`quorate {kind} show {name}` shows the last error."),
            );
            alarms.push(about_object(raised, kind, &name));
        }
    }
    alarms
}

/// These connectors have no worker that could report them.
pub(super) fn unsupported_alarms(node: &LocalNode) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    let Ok(placement) = node.view(ClusterView::connector_placement) else {
        return alarms;
    };
    for Object { name, spec, .. } in placement.catalog().connectors() {
        let is_paused = spec
            .connector()
            .is_some_and(|connector| connector.is_paused);
        if placement.is_unsupported(spec) && !is_paused && alarms.len() < MAX_ALARMS {
            let kind = spec.kind();
            let raised = alarm(
                "connector_failing",
                Severity::Warning,
                format!("The {kind} \"{name}\" has no serving node with Kafka support"),
                "Use a released package or image, or build with `--features kafka`.",
            );
            alarms.push(about_object(raised, kind, name));
        }
    }
    alarms
}

pub(super) fn metrics(scrape: &mut Scrape<'_>, node: &LocalNode, audience: &Audience) {
    let catalog = node.view(|view| view.catalog().clone()).unwrap_or_default();
    let mut rows = Vec::new();
    for (object, status) in node.worker_statuses() {
        if let Some(labels) = objects::labels(&catalog, &object, audience) {
            rows.push((labels, status));
        }
    }
    let is_failing = |status: &Status| i64::from(matches!(status.state, State::Failing(_)));
    scrape.family(
        "quorate_connector_failing",
        "Whether the latest attempt of a sink or source has failed (1) or not (0).",
        rows.iter()
            .map(|(labels, status)| (labels.as_slice(), ConstGauge::new(is_failing(status)))),
    );
    for (name, help, value) in SINK_GAUGES {
        let series = rows
            .iter()
            .map(|(labels, status)| (labels.as_slice(), ConstGauge::new(value(status) as i64)));
        scrape.family(name, help, series);
    }
    for (name, help, value) in COUNTERS {
        let series = rows
            .iter()
            .map(|(labels, status)| (labels.as_slice(), ConstCounter::new(value(status))));
        scrape.family(name, help, series);
    }
}
