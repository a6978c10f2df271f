//! Derives the active alarms from the topology and the nodes' reports. Alarms have no state: one is
//! active for as long as its condition holds.

use std::collections::{BTreeMap, BTreeSet};

use quorate_admin::api::Severity::{Critical, Warning};
use quorate_admin::api::{
    Alarm, DiskAlarm, EntityKind, LinkState, NodeState, Quorum, Topology, TopologyNode,
};
use quorate_model::object::NO_KAFKA_SUFFIX;

use super::alarm::alarm;
use super::report::Report;

pub(super) const NO_QUORUM: &str = "no_quorum";

/// In revisions. Reports are not taken at the same instant, so some lag is normal under load.
const MAX_LAG: u64 = 2_000;
const QUOTA_WARNING_PERCENT: u64 = 80;
/// The broker starts to disconnect clients at 70%.
const MEMORY_WARNING_PERCENT: u64 = 60;

/// `reports` is keyed by node name.
pub(super) fn evaluate(topology: &Topology, reports: &BTreeMap<String, &Report>) -> Vec<Alarm> {
    let mut alarms = cluster_alarms(topology, reports);
    let cores = reports.values().filter_map(|report| report.core.as_ref());
    let overflowing: BTreeSet<&String> = cores
        .clone()
        .flat_map(|core| &core.findings.overflowing)
        .collect();
    let slow: BTreeSet<&String> = cores.flat_map(|core| &core.findings.slow).collect();
    for node in &topology.nodes {
        let mut found = node_alarms(node, topology.stale);
        let memory = reports
            .get(&node.name)
            .and_then(|report| report.memory_percent);
        if let Some(percent) = memory.filter(|percent| *percent >= MEMORY_WARNING_PERCENT) {
            found.push(alarm(
                "memory_high",
                Warning,
                format!("{percent}% of the memory limit is in use"),
                "At 70% the node disconnects the clients that hold the most memory. Add \
                 replicants, or raise `node.max_memory`.",
            ));
        }
        if let Some(report) = reports.get(&node.name) {
            found.extend(report.alarms.iter().cloned());
        }
        if overflowing.contains(&node.name) {
            let mut summary =
                String::from("Messages were dropped for lack of space in the last minute");
            let report = reports.get(&node.name);
            if let Some(tenant) = report.and_then(|report| report.overflowed_tenant.as_ref()) {
                summary.push_str(&format!(", most recently in the tenant {tenant}"));
            }
            found.push(alarm(
                "messages_dropped",
                Warning,
                summary,
                "The node's log names the subscribers. Speed them up, spread their load over a \
                 shared subscription, or raise the limits on queues and backlogs.",
            ));
        }
        if slow.contains(&node.name) {
            found.push(alarm(
                "slow_responses",
                Warning,
                "Over 1% of PUBACKs or CONNACKs take more than a second",
                "This is normal during a failover or a mass reconnect. If it lasts, check the \
                 node's CPU, and the commit time in `quorate cluster stats` for slow disks.",
            ));
        }
        let name = || Some(node.name.clone());
        alarms.extend(found.into_iter().map(|alarm| Alarm {
            node: name(),
            ..alarm
        }));
    }
    alarms
}

fn cluster_alarms(topology: &Topology, reports: &BTreeMap<String, &Report>) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    let Quorum {
        alive,
        voters,
        needed,
    } = topology.quorum;
    if alive < needed {
        alarms.push(alarm(
            NO_QUORUM,
            Critical,
            format!("No quorum: {alive} of {voters} cores respond, and {needed} are needed"),
            "Restart the cores that are down, or restore the network between them. Until then, \
             clients cannot connect or subscribe, and no message is acknowledged. If the \
             cores are lost for good, run `quorate cluster recover`.",
        ));
    } else if topology.leader.is_none() {
        alarms.push(alarm(
            "no_leader",
            Critical,
            "The cores have no leader",
            "An election takes a few seconds. If this lasts, check the network between the cores \
             and their logs.",
        ));
    } else {
        for shard in topology
            .shards
            .iter()
            .filter(|shard| shard.leader.is_none() && !shard.is_preparing)
        {
            let users = if shard.stores_objects {
                "streams and queues"
            } else {
                "persistent sessions"
            };
            alarms.push(
                alarm(
                    "shard_without_leader",
                    Critical,
                    format!("Shard {} of the message log has no leader", shard.shard),
                    format!(
                        "Messages for {users} wait until one is elected. If this lasts, check the \
                     disks and logs of the cores. If most of its replicas are lost for good, run \
                     `quorate cluster recover`."
                    ),
                )
                .about(format!("shard {}", shard.shard)),
            );
        }
    }
    let cores = reports.values().filter_map(|report| report.core.as_ref());
    // A core that has just joined may not have applied the end of the wait.
    if let Some(expected @ 1..) = cores.map(|core| core.awaited_cores).min() {
        alarms.push(alarm(
            "bootstrap_incomplete",
            Critical,
            format!("The new cluster serves no clients until {expected} cores vote"),
            "Start the missing cores, or replacements for them. To do without them, lower \
             `cluster.bootstrap_expect` on the cores and restart them.",
        ));
    }
    let core = reports.values().find_map(|report| report.core.as_ref());
    alarms.extend(core.iter().flat_map(|core| core.backlog_alarms.clone()));
    let mut cores = reports.values().filter_map(|report| report.core.as_ref());
    alarms.extend(cores.find_map(|core| core.backup_alarm.clone()));
    // Only the replicas of the first object shard report the quota on delayed messages.
    let cores = reports.values().filter_map(|report| report.core.as_ref());
    let quotas: BTreeMap<_, _> = cores.flat_map(|core| &core.quotas).collect();
    for (quota, percent) in quotas {
        if *percent >= QUOTA_WARNING_PERCENT {
            alarms.push(
                alarm(
                    "quota_nearly_full",
                    Warning,
                    format!("{percent}% of the quota {quota} is in use"),
                    format!(
                        "Requests beyond it are refused. Delete what is no longer needed, or \
                     raise `quotas.max_{quota}` on the cores. By default, it follows the memory of \
                     the smallest node that holds the data."
                    ),
                )
                .about(quota),
            );
        }
    }
    let versions: BTreeSet<&str> = topology
        .nodes
        .iter()
        .map(|node| node.version.trim_end_matches(NO_KAFKA_SUFFIX))
        .collect();
    if versions.len() > 1 {
        alarms.push(alarm(
            "mixed_versions",
            Warning,
            format!(
                "Nodes run different versions: {}",
                Vec::from_iter(versions).join(", ")
            ),
            "Upgrade the remaining nodes, then run `quorate cluster upgrade finalize`.",
        ));
    }
    alarms
}

/// `is_stale` suppresses the alarms that only follow from the lack of a leader.
fn node_alarms(node: &TopologyNode, is_stale: bool) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    let name = &node.name;
    let Some(details) = node
        .details
        .as_ref()
        .filter(|_| node.state != NodeState::Down)
    else {
        let (severity, summary) = if node.roles.iter().any(|role| role == "core") {
            (
                Critical,
                format!("Core {name} is down, so the cluster tolerates fewer failures"),
            )
        } else {
            (
                Warning,
                format!("Replicant {name} is down, and its clients must use other nodes"),
            )
        };
        let action = if is_stale {
            String::from("Restart it. It cannot be removed without a quorum.")
        } else {
            format!("Restart it. If it is gone for good, run `quorate cluster force-leave {name}`.")
        };
        return vec![alarm("node_down", severity, summary, action)];
    };
    if node.state == NodeState::Fenced && !is_stale {
        alarms.push(alarm(
            "node_fenced",
            Critical,
            "The node has no lease, and acknowledges no messages",
            "Check its connection to the cores. It recovers by itself once it reaches the leader.",
        ));
    } else if let Some(lag) = node.lag.filter(|lag| *lag > MAX_LAG) {
        alarms.push(alarm(
            "node_lagging",
            Warning,
            format!("The node is {lag} revisions behind"),
            "This is normal after a restart. If it lasts, check the node's CPU, disk and network.",
        ));
    }
    alarms.extend(details.drain.map(|drain| {
        alarm(
            "node_draining",
            Warning,
            format!(
                "The node is being drained, and has {} clients left",
                drain.clients
            ),
            "Stop the node, or run `quorate node undrain` to put it back into service.",
        )
    }));
    for problem in &details.config_problems {
        alarms.push(alarm(
            "config_conflict",
            Warning,
            format!("Part of the configuration is not in force: {problem}"),
            "Provide the port or file; the node retries by itself. Or correct the value where it \
             is set, which `quorate config show --origin` reports.",
        ));
    }
    if !details.needs_restart.is_empty() {
        alarms.push(alarm(
            "restart_pending",
            Warning,
            format!(
                "Changes to {} need a restart",
                details.needs_restart.join(", ")
            ),
            "Drain and restart the node, or undo the changes in its file and reload it. For a \
             systemd credential, only a restart ends this alarm.",
        ));
    }
    for problem in &details.problems {
        alarms.push(alarm(
            "broker_unhealthy",
            Critical,
            format!("The broker is unhealthy: {problem}"),
            "Run `quorate node health` on the node, and check its log.",
        ));
    }
    alarms.extend(details.disk_alarm.map(|disk| match disk {
        DiskAlarm::Low => alarm(
            "disk_low",
            Critical,
            "The disk is nearly full, so the core has stopped storing messages",
            "Free or add disk space, or drop the sessions with the largest backlogs.",
        ),
        DiskAlarm::Slow => alarm(
            "disk_slow",
            Warning,
            "The disk is much slower than those of the other cores",
            "The core avoids leadership meanwhile. Check the disk for faults and for other load.",
        ),
    }));
    for link in &details.degraded_links {
        let (kind, summary) = match link.state {
            LinkState::Relayed => (
                "link_relayed",
                format!("Messages to {} are relayed through a core", link.to),
            ),
            LinkState::Broken => (
                "link_broken",
                format!("Nothing gets through to {}", link.to),
            ),
        };
        alarms.push(
            alarm(
                kind,
                Warning,
                summary,
                "Allow UDP between the transport addresses of the two nodes, and check their load. \
                 If an address has changed, set `transport.advertise` on that node.",
            )
            .about(&link.to)
            .involving(EntityKind::Node, &link.to),
        );
    }
    alarms
}
