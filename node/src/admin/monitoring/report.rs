//! A node's report on itself, from which the topology, the alarms and the statistics are derived.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_admin::api::{
    Alarm, BrokerDetails, DegradedLink, DiskAlarm, LinkState, ListenerInfo, LoginCounts,
    NodeDetails, NodeState, Problem, ShardReplica,
};
use quorate_broker::{BrokerAdmin, LinkFault};
use quorate_core::{CoreMetrics, CoreNode, DropCause, Role};
use quorate_model::histogram::Distribution;
use quorate_model::ids::ObjectId;
use quorate_model::limits::{MAX_SHARDS, Resource};
use quorate_model::message_log::BacklogSize;
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::state::ClusterState;
use quorate_wiring::ClusterHandle;
use serde::{Deserialize, Serialize};

use super::alarm::{
    backlog_alarm, idle_rule_alarm, limit_alarms, locked_users_alarm, refused_file_alarm,
};
use super::lone_stall::ShardUse;
use super::{backups, connectors, expiry, local_alarms, scrub};
use crate::admin::access::local_policy;
use crate::admin::cluster::{disk_alarm, node_state};
use crate::admin::fault_tolerance::{LedGroup, led_groups};
use crate::admin::local_node::LocalNode;
use crate::admin::problems::not_in_cluster;
use crate::admin::stats_history::Findings;
use crate::process::ResourceUsage;

/// Outlasts the alarm `messages_dropped`, which ends a minute after the sample that follows a drop.
const OVERFLOWED_TENANT_MEMORY: Duration = Duration::from_secs(90);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::admin) struct Report {
    pub(super) state: NodeState,
    pub(super) details: NodeDetails,
    has_listeners: bool,
    pub(super) activity: Activity,
    /// The percentage of `node.max_memory` that is in use.
    pub(super) memory_percent: Option<u64>,
    /// The alarms that only this node can detect.
    pub(super) alarms: Vec<Alarm>,
    /// The tenant that has last lost messages for lack of space, unless it is the default one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) overflowed_tenant: Option<String>,
    #[serde(default)]
    pub(super) shard_use: ShardUse,
    pub(super) core: Option<CoreReport>,
}

impl Report {
    /// The number of connected clients, if the node is fit to take more.
    pub(in crate::admin) fn clients_if_ready(&self) -> Option<u64> {
        let details = &self.details;
        let is_ready = self.has_listeners
            && details.lease_left_ms > 0
            && details.problems.is_empty()
            && details.disk_alarm != Some(DiskAlarm::Low)
            && details.drain.is_none();
        Some(details.broker.as_ref().filter(|_| is_ready)?.clients)
    }
}

/// Totals since the process started.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Activity {
    pub(super) uptime_ms: u64,
    pub(super) connects: u64,
    pub(super) disconnects: u64,
    pub(super) published: u64,
    pub(super) delivered: u64,
    pub(super) dropped: u64,
    /// The part of `dropped` that was due to a lack of space.
    pub(super) overflowed: u64,
    pub(super) puback_latency: Distribution,
    pub(super) connect_latency: Distribution,
    pub(super) commit_latency: Distribution,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct CoreReport {
    /// Indexed by shard number.
    pub(super) shards: BTreeMap<u8, ShardReplica>,
    /// The first shard that stores streams and queues, and the only one that 0.3 knows.
    pub(super) object_shard: Option<u8>,
    #[serde(default)]
    pub(super) object_shards: Vec<u8>,
    /// The shards that a resize has closed.
    #[serde(default)]
    pub(super) closed_shards: Vec<u8>,
    pub(super) persistent_sessions: u64,
    pub(super) retained: u64,
    /// See `Cluster::awaited_cores`.
    pub(super) awaited_cores: u16,
    /// The percentage in use of each quota, by name.
    pub(super) quotas: BTreeMap<String, u64>,
    /// The alarms that name the largest backlogs, and those about limits and the access file.
    pub(super) backlog_alarms: Vec<Alarm>,
    #[serde(default)]
    pub(super) backup_alarm: Option<Alarm>,
    pub(super) findings: Findings,
    #[serde(default)]
    pub(super) led_groups: Vec<LedGroup>,
    /// By the number of each shard that this core leads.
    pub(super) backlogs: BTreeMap<u8, Backlog>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Backlog {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

impl CoreReport {
    pub(super) fn session_shards(&self) -> impl Iterator<Item = (&u8, &ShardReplica)> {
        let shards = self.shards.iter();
        shards.filter(|(shard, _)| !self.stores_objects(**shard))
    }

    pub(super) fn stores_objects(&self, shard: u8) -> bool {
        self.object_shard == Some(shard) || self.object_shards.contains(&shard)
    }
}

pub(in crate::admin) fn local_report(node: &LocalNode) -> Result<Report, Problem> {
    let status = node.cluster.report().ok_or_else(not_in_cluster)?;
    let name = node.node_names();
    let broker = node.broker().ok();
    let broker = broker.as_ref();
    let usage = ResourceUsage::read().unwrap_or_default();
    let uptime = node.started_at.elapsed();
    let memory = broker.and_then(|broker| broker.metrics().health.memory());
    let shard_use = broker.map(|broker| ShardUse::new(&broker.metrics().health));
    let links = broker.map_or_else(Vec::new, BrokerAdmin::degraded_links);
    let link = |(to, fault)| DegradedLink {
        to: name(to),
        state: match fault {
            LinkFault::Relayed => LinkState::Relayed,
            LinkFault::Stalled => LinkState::Broken,
        },
    };
    let follows = match &node.cluster {
        ClusterHandle::Core(_) => status.leader.filter(|leader| *leader != status.node),
        ClusterHandle::Replicant(replicant) => replicant.upstream().map(|(core, _)| core),
    };
    // Draining is deliberate, so it is reported in `NodeDetails::drain` and not as a problem.
    let problems = node.broker.faults();
    let mut alarms = expiry::local_alarms(node);
    let is_leader = status.leader == Some(status.node);
    alarms.extend(local_alarms::clock(&node.cluster, is_leader));
    alarms.extend(scrub::local_alarms(node));
    alarms.extend(connectors::local_alarms(node));
    alarms.extend(node.files.refusals().into_iter().map(refused_file_alarm));
    alarms.extend(local_alarms::latency(&node.cluster));
    alarms.extend(local_alarms::stale_address(&node.live_config.get()));
    alarms.extend(local_alarms::duplicate_cluster(node));
    alarms.extend(local_alarms::mismatched_stores(node));
    alarms.extend(broker.into_iter().flat_map(local_alarms::connections));
    alarms.extend(broker.into_iter().flat_map(local_alarms::scans));
    if let Some(broker) = broker {
        alarms.extend(local_alarms::saturation(broker, &node.cluster));
    }
    let mut report = Report {
        state: node_state(status.role),
        has_listeners: node.broker.has_listeners(),
        details: NodeDetails {
            term: status.term,
            revision: status.applied,
            follows: follows.map(&name),
            degraded_links: links.into_iter().map(link).collect(),
            lease_left_ms: status.lease_left_ms,
            problems,
            disk_alarm: status.disk.and_then(disk_alarm),
            uptime_s: uptime.as_secs(),
            cpu_seconds: usage.cpu_seconds,
            memory_bytes: usage.resident_bytes,
            memory_limit_bytes: memory.map(|memory| memory.limit),
            drain: node.broker.drain_status(),
            config_problems: node.live_config.problems(),
            needs_restart: node.live_config.needs_restart(),
            broker: broker.map(broker_details),
        },
        activity: broker.map(broker_activity).unwrap_or_default(),
        memory_percent: memory.map(|memory| memory.percent()),
        alarms,
        overflowed_tenant: overflowed_tenant(node),
        shard_use: shard_use.unwrap_or_default(),
        core: None,
    };
    report.activity.uptime_ms = uptime.as_millis() as u64;
    if let Ok(core) = node.core() {
        let (metadata, message_log) = core.latencies();
        report.activity.commit_latency = metadata.commit.plus(message_log.commit);
        report.activity.dropped += core.dropped_messages();
        let overflows = DropCause::ALL
            .into_iter()
            .filter(|cause| cause.is_overflow());
        let overflowed = overflows.map(|cause| core.dropped_messages_for(cause));
        report.activity.overflowed += overflowed.sum::<u64>();
        report.core = core_report(node, core);
    }
    Ok(report)
}

fn overflowed_tenant(node: &LocalNode) -> Option<String> {
    let of_broker = node.broker().ok().and_then(|broker| broker.last_overflow());
    let of_core = node.core().ok().and_then(|core| core.last_overflow());
    let (age, tenant) = of_broker.into_iter().chain(of_core).min()?;
    if age > OVERFLOWED_TENANT_MEMORY {
        return None;
    }
    let name = node.view(|view| Some(view.policy().tenants().get(tenant)?.name.to_string()));
    name.ok().flatten()
}

fn broker_details(broker: &BrokerAdmin) -> BrokerDetails {
    let metrics = broker.metrics();
    let named = |(reason, count): (&str, u64)| (reason.to_owned(), count);
    let listeners = broker.listeners().into_iter().map(|listener| ListenerInfo {
        name: listener.id.to_string(),
        address: listener.address.to_string(),
        connections: listener.connections as u64,
    });
    BrokerDetails {
        listeners: listeners.collect(),
        clients: metrics.clients.load(Relaxed) as u64,
        sessions: metrics.sessions.load(Relaxed) as u64,
        subscriptions: broker.subscription_count() as u64,
        connects: metrics.connects.load(Relaxed),
        published: metrics.published.load(Relaxed),
        delivered: metrics.delivered.load(Relaxed),
        dropped: metrics.dropped().map(named).into(),
        disconnects: metrics.disconnects_by_reason().map(named).into(),
        logins: LoginCounts {
            pending: metrics.logins.pending.load(Relaxed) as u64,
            failed: metrics.unauthenticated.load(Relaxed),
            http_errors: metrics.logins.http_errors.load(Relaxed),
            jwks_errors: metrics.logins.jwks_errors.load(Relaxed),
            postgres_errors: metrics.logins.postgres_errors.load(Relaxed),
        },
    }
}

fn broker_activity(broker: &BrokerAdmin) -> Activity {
    let metrics = broker.metrics();
    let total = |counts: &[(&str, u64)]| counts.iter().map(|(_, count)| count).sum::<u64>();
    let not_forwarded = metrics.not_forwarded.load(Relaxed);
    Activity {
        connects: metrics.connects.load(Relaxed),
        disconnects: total(&metrics.disconnects_by_reason()),
        published: metrics.published.load(Relaxed),
        delivered: metrics.delivered.load(Relaxed),
        dropped: total(&metrics.dropped()) + not_forwarded,
        overflowed: metrics.dropped_queue_full.load(Relaxed)
            + metrics.dropped_memory_limit.load(Relaxed)
            + not_forwarded,
        puback_latency: metrics.puback_latency.distribution(),
        connect_latency: metrics.connect_latency.distribution(),
        ..Activity::default()
    }
}

fn core_report(node: &LocalNode, core: &CoreNode) -> Option<CoreReport> {
    let shards = core.shards().into_iter().map(|metrics| {
        let replica = ShardReplica {
            node: node.config.node.name.to_string(),
            state: node_state(effective_role(&metrics.raft)),
            term: metrics.raft.term,
            applied: metrics.raft.applied.unwrap_or(0),
            messages: metrics.messages,
            bytes: metrics.bytes,
        };
        (metrics.shard, replica)
    });
    let shards = shards.collect();
    let awaited_cores = node.cluster.awaited_cores();
    let findings = node.stats.findings.lock().clone();
    let mut backlogs = BTreeMap::new();
    for measured in node.stats.backlogs.lock().iter() {
        let BacklogSize {
            messages, bytes, ..
        } = measured.size;
        backlogs.insert(measured.shard, Backlog { messages, bytes });
    }
    let led_groups = led_groups(core);
    let objects = core.object_tables(ObjectId::DELAYED);
    let access_file = local_policy(node).map(|policy| node.files.access_file(&policy));
    let access_file = access_file.unwrap_or_default();
    let backup_alarm = backups::overdue_alarm(node);
    let report = core.core()?.read_stale(|state| {
        let percent = |(resource, used): (Resource, u64)| {
            let ceiling = state.view().quotas().ceiling(resource).max(1);
            (
                resource.name().to_owned(),
                used.saturating_mul(100) / ceiling,
            )
        };
        CoreReport {
            shards,
            object_shard: state.view().shard_of_object(ObjectId::DELAYED),
            object_shards: (0..=MAX_SHARDS)
                .filter(|shard| state.view().is_object_shard(*shard))
                .collect(),
            closed_shards: state
                .view()
                .shard_map()
                .map_or_else(Vec::new, |map| map.closed_shards().collect()),
            awaited_cores,
            persistent_sessions: state.session_count() as u64,
            retained: state.view().retained_count() as u64,
            quotas: quota_usage(state, objects.as_ref())
                .into_iter()
                .map(percent)
                .collect(),
            backlog_alarms: state
                .view()
                .alarms()
                .filter_map(|raised| backlog_alarm(raised, state.view().policy().tenants()))
                .chain(limit_alarms(state.view().log_limits()))
                .chain(locked_users_alarm(access_file.locked_users))
                .chain(access_file.idle_rule.map(idle_rule_alarm))
                .collect(),
            backup_alarm,
            findings,
            led_groups,
            backlogs,
        }
    });
    Some(report.value)
}

/// A leader that has lost its quorum leads nothing.
fn effective_role(metrics: &CoreMetrics) -> Role {
    if metrics.has_lost_quorum() {
        Role::Candidate
    } else {
        metrics.role
    }
}

/// Lacks the delayed messages on a core without a replica of the first object shard.
pub(super) fn quota_usage(
    state: &ClusterState,
    objects: Option<&ObjectTables>,
) -> Vec<(Resource, u64)> {
    let view = state.view();
    let mut usage = vec![
        (Resource::RouteBytes, view.route_bytes()),
        (Resource::SessionBytes, state.session_bytes()),
        (Resource::WillBytes, state.will_bytes()),
        (Resource::RetainedBytes, view.retained_bytes()),
        (Resource::ComplexShapes, state.complex_shape_count() as u64),
    ];
    if let Some(objects) = objects {
        let delayed = objects.stats(ObjectId::DELAYED).held;
        usage.push((
            Resource::DelayedBytes,
            ObjectTables::delayed_charge(delayed),
        ));
    }
    usage
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn core_with_a_full_disk_is_not_fit_for_more_clients() {
        let report = |disk_alarm| Report {
            state: NodeState::Follower,
            details: NodeDetails {
                term: 1,
                revision: 1,
                follows: None,
                degraded_links: Vec::new(),
                lease_left_ms: 1_000,
                problems: Vec::new(),
                disk_alarm,
                uptime_s: 1,
                cpu_seconds: 0.0,
                memory_bytes: 0,
                memory_limit_bytes: None,
                drain: None,
                config_problems: Vec::new(),
                needs_restart: Vec::new(),
                broker: Some(BrokerDetails::default()),
            },
            has_listeners: true,
            activity: Activity::default(),
            memory_percent: None,
            alarms: Vec::new(),
            overflowed_tenant: None,
            shard_use: ShardUse::default(),
            core: None,
        };
        assert_eq!(report(None).clients_if_ready(), Some(0));
        assert_eq!(report(Some(DiskAlarm::Slow)).clients_if_ready(), Some(0));
        assert_eq!(report(Some(DiskAlarm::Low)).clients_if_ready(), None);
    }
}
