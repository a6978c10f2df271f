//! The alarms and metrics for the failures that the cluster survives.

use quorate_admin::api::Severity::Warning;
use quorate_admin::api::{Alarm, FaultTolerance};
use quorate_model::state::view::ClusterView;

use super::alarm::alarm;
use super::scrape::Scrape;
use crate::admin::local_node::LocalNode;

pub(super) fn alarms(view: &ClusterView, tolerance: Option<&FaultTolerance>) -> Vec<Alarm> {
    // A group without a majority has a more severe alarm.
    let Some(tolerance) = tolerance.filter(|tolerance| tolerance.has_majorities) else {
        return Vec::new();
    };
    let alarms = [zone_alarm(view, tolerance), replication_alarm(view)];
    alarms.into_iter().flatten().collect()
}

fn zone_alarm(view: &ClusterView, tolerance: &FaultTolerance) -> Option<Alarm> {
    let cores = view.cores();
    if tolerance.any_zone || cores.zones.is_empty() {
        return None;
    }
    let without_zone = cores.iter().filter(|core| view.zone(core.id).is_none());
    let without_zone: Vec<&str> = without_zone.map(|core| core.name.as_str()).collect();
    let critical = tolerance.critical_zones.join(" or ");
    let at_risk = format!("The cluster would not survive the loss of zone {critical}");
    let ids = cores.iter().map(|core| core.id).collect();
    let (summary, action) = if !without_zone.is_empty() {
        (
            format!("Some cores have no zone: {}", without_zone.join(", ")),
            "Set `node.zone` on every core. Until then, replicas are not spread over the zones.",
        )
    } else if !cores.zones.is_spread(&ids) {
        (
            at_risk,
            "Run the cores in at least three zones, none of which has half of them.",
        )
    } else {
        (
            at_risk,
            "Restart any core that is down, and let the replicas catch up and move. If this \
             lasts, check that `sessions.log_replicas` is 3, 5 or 7, and look for a postponed \
             change in the leader's log.",
        )
    };
    Some(alarm("zone_at_risk", Warning, summary, action))
}

fn replication_alarm(view: &ClusterView) -> Option<Alarm> {
    let cores = view.cores();
    let current = view.log_layout()?.replication();
    let wanted = cores.wanted_replication(current);
    let mut profiles = cores.iter().filter_map(|core| view.profile(core.id));
    let configured = profiles.find_map(|core| core.log_replicas.filter(|count| *count != current));
    let wanted = configured.unwrap_or(wanted);
    (wanted != current).then(|| {
        alarm(
            "replication_pending",
            Warning,
            format!("The message log's replication factor is {current} instead of {wanted}"),
            "It changes once all cores are up, have the same `sessions.log_replicas`, and have \
             room. Drain the largest backlogs, or raise `sessions.max_log_bytes`.",
        )
    })
}

/// From a core's latest sample of the cluster.
pub(super) fn metrics(scrape: &mut Scrape<'_>, node: &LocalNode) {
    let Some(tolerance) = node.stats.fault_tolerance.lock().clone() else {
        return;
    };
    scrape.gauge(
        "quorate_tolerated_core_failures",
        "Number of further cores that can fail while every Raft group keeps a majority.",
        u64::from(tolerance.cores),
    );
    scrape.gauge(
        "quorate_tolerates_zone_loss",
        "1 if every Raft group would keep a majority without any one zone, otherwise 0.",
        u64::from(tolerance.any_zone),
    );
}
