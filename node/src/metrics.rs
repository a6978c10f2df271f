//! Declares the Prometheus metrics of a node and collects their current values.
//!
//! A core is a Raft member. A replicant serves MQTT clients from a copy of the cluster state (its
//! view), which it replicates from one core (its upstream). A revision is a Raft log index.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use quorate_admin::Metric;
use quorate_broker::Metrics as BrokerMetrics;
use quorate_core::CoreNode;
use quorate_core::{CoreMetrics, Role};
use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::FullDisk;
use quorate_model::state::view::ClusterView;
use quorate_replicant::{Readiness, Replicant};

/// Collects the metrics of a core. Raft and broker metrics are omitted while those components are
/// not running.
pub(crate) fn core_node_metrics(node: &CoreNode, broker: Option<&BrokerMetrics>) -> Vec<Metric> {
    let mut metrics = vec![build_info(), peer_rejections(node.refusal_count())];
    // `core` is the handle to the replicated state; `None` while the node is not in a cluster.
    if let Some(core) = node.core() {
        metrics.extend(raft_metrics(&core.metrics()));
        // The local copy of the state may miss recent writes. That is acceptable for gauges, and
        // metrics must remain available without a quorum.
        core.read_stale(|state| {
            metrics.extend(cluster_metrics(state.view()));
            metrics.push(Metric::new(
                "quorate_persistent_sessions",
                "Number of persistent sessions in the cluster.",
                state.session_count() as u64,
            ));
        });
        metrics.extend(message_log_metrics(&node.message_log_usage()));
        metrics.push(Metric::new(
            "quorate_message_log_dropped_total",
            "Total messages that this core, as leader, dropped from the backlogs of offline \
             persistent sessions because a limit was exceeded.",
            node.dropped_messages(),
        ));
    }
    if let Some(broker) = broker {
        metrics.extend(broker_metrics(broker));
    }
    metrics
}

/// Collects the metrics of a replicant, and of its broker if that is running.
pub(crate) fn replicant_metrics(node: &Replicant, broker: Option<&BrokerMetrics>) -> Vec<Metric> {
    let is_ready = *node.watch_readiness().borrow() == Readiness::Ready;
    let mut metrics = vec![
        build_info(),
        peer_rejections(node.refusal_count()),
        Metric::new(
            "quorate_replicant_ready",
            "Whether this replicant is ready to serve clients (1) or not (0).",
            u64::from(is_ready),
        ),
        Metric::new(
            "quorate_replicant_applied_revision",
            "Last revision applied by this replicant.",
            node.report().applied,
        ),
        Metric::new(
            "quorate_replicant_lag_entries",
            "Number of entries by which this replicant lags its upstream core.",
            node.lag(),
        ),
        Metric::new(
            "quorate_replicant_snapshots_total",
            "Total snapshots of the cluster state installed by this replicant.",
            node.snapshots(),
        ),
        Metric::new(
            "quorate_replicant_divergences_total",
            "Total times this replicant diverged from its core and recovered from a snapshot.",
            node.divergences(),
        ),
    ];
    let upstream = node.upstream().map(|(core, _)| core);
    node.view(|view| {
        let cores = view.members().filter(|member| member.roles.is_core());
        metrics.push(Metric::labelled(
            "quorate_replicant_upstream",
            "Whether the core is this replicant's upstream (1) or not (0).",
            "core",
            cores.map(|core| (core.name.to_string(), u64::from(upstream == Some(core.id)))),
        ));
        metrics.extend(cluster_metrics(view));
    });
    metrics.extend(broker.into_iter().flat_map(broker_metrics));
    metrics
}

fn build_info() -> Metric {
    let version = [(env!("CARGO_PKG_VERSION"), 1)];
    Metric::labelled(
        "quorate_build_info",
        "Always 1, labelled with the running Quorate version.",
        "version",
        version,
    )
}

fn peer_rejections(count: u64) -> Metric {
    Metric::new(
        "quorate_peer_rejections_total",
        "Total connections and requests from other nodes that were rejected.",
        count,
    )
}

fn raft_metrics(core: &CoreMetrics) -> [Metric; 8] {
    // `has_lost_quorum` is true if this core is still the leader but can no longer commit entries.
    let has_leader = core.leader.is_some() && !core.has_lost_quorum();
    let proposals = &core.proposals;
    [
        Metric::new("quorate_raft_term", "Current Raft term.", core.term),
        Metric::new(
            "quorate_raft_is_leader",
            "Whether this core is the Raft leader (1) or not (0).",
            u64::from(core.role == Role::Leader),
        ),
        Metric::new(
            "quorate_raft_has_leader",
            "Whether this core knows a leader that has a quorum (1) or not (0).",
            u64::from(has_leader),
        ),
        Metric::new(
            "quorate_raft_voters",
            "Number of voting cores.",
            core.voters.len() as u64,
        ),
        Metric::new(
            "quorate_raft_last_log_revision",
            "Index of the last entry in this core's Raft log.",
            core.last_log.map_or(0, Revision::get),
        ),
        Metric::new(
            "quorate_raft_applied_revision",
            "Index of the last Raft entry applied by this core.",
            core.applied.map_or(0, Revision::get),
        ),
        Metric::new(
            "quorate_raft_proposals_pending",
            "Number of commands waiting in this node's proposer.",
            proposals.waiting_commands,
        ),
        Metric::new(
            "quorate_raft_proposal_retries_total",
            "Total proposal requests that this node resent to a leader.",
            proposals.retries,
        ),
    ]
}

/// Metrics of the message log, which stores messages for persistent sessions and is separate from
/// the cluster state. `stored` has one element per shard (partition) of the log: the range of
/// message offsets that the shard holds, and its size in bytes.
fn message_log_metrics(stored: &[(Range<Offset>, u64)]) -> [Metric; 2] {
    let by_shard = |value: fn(&(Range<Offset>, u64)) -> u64| {
        let shards = stored.iter().enumerate();
        shards.map(move |(index, shard)| (index.to_string(), value(shard)))
    };
    [
        Metric::labelled(
            "quorate_message_log_messages",
            "Number of messages that this core's message log stores for persistent sessions.",
            "shard",
            by_shard(|(offsets, _)| offsets.end.get() - offsets.start.get()),
        ),
        Metric::labelled(
            "quorate_message_log_size_bytes",
            "Approximate size of the message log on this core's disk, in bytes.",
            "shard",
            by_shard(|(_, bytes)| *bytes),
        ),
    ]
}

fn cluster_metrics(view: &ClusterView) -> [Metric; 4] {
    [
        Metric::new(
            "quorate_message_log_disk_full",
            "Whether messages for persistent sessions are rejected because a core's disk is \
             nearly full (1) or not (0).",
            u64::from(FullDisk::is_any_active(view)),
        ),
        Metric::new(
            "quorate_cluster_routes",
            "Number of routes in the cluster, one per topic filter and subscribed node.",
            view.route_count() as u64,
        ),
        Metric::new(
            "quorate_retained_messages",
            "Number of retained messages in the cluster.",
            view.retained_count() as u64,
        ),
        Metric::new(
            "quorate_retained_bytes",
            "Size of the retained messages counted towards mqtt.max_retained_bytes, in bytes.",
            view.retained_bytes(),
        ),
    ]
}

fn broker_metrics(broker: &BrokerMetrics) -> [Metric; 14] {
    let load_gauge = |gauge: &AtomicUsize| gauge.load(Ordering::Relaxed) as u64;
    let load_counter = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    [
        Metric::new(
            "quorate_connections",
            "Number of open connections on this node's MQTT listeners.",
            load_gauge(&broker.connections),
        ),
        Metric::new(
            "quorate_clients",
            "Number of MQTT clients connected to this node.",
            load_gauge(&broker.clients),
        ),
        Metric::new(
            "quorate_sessions",
            "Number of sessions on this node, connected or offline.",
            load_gauge(&broker.sessions),
        ),
        Metric::new(
            "quorate_messages_published_total",
            "Total messages published by clients of this node.",
            load_counter(&broker.published),
        ),
        Metric::new(
            "quorate_messages_delivered_total",
            "Total messages delivered to sessions on this node.",
            load_counter(&broker.delivered),
        ),
        Metric::labelled(
            "quorate_messages_dropped_total",
            "Total messages dropped instead of delivered to a session on this node, by reason.",
            "reason",
            [
                ("queue_full", load_counter(&broker.dropped_queue_full)),
                ("expired", load_counter(&broker.dropped_expired)),
                ("too_large", load_counter(&broker.dropped_too_large)),
            ],
        ),
        Metric::new(
            "quorate_messages_retain_failed_total",
            "Total messages that were delivered but could not be stored as retained messages.",
            load_counter(&broker.not_retained),
        ),
        Metric::new(
            "quorate_messages_forwarded_total",
            "Total messages forwarded to other nodes, counted once per destination node.",
            load_counter(&broker.forwarded),
        ),
        Metric::new(
            "quorate_peer_messages_received_total",
            "Total messages received from other nodes.",
            load_counter(&broker.received),
        ),
        Metric::new(
            "quorate_messages_forward_dropped_total",
            "Total QoS 0 messages dropped because the destination node was stalled or backlogged.",
            load_counter(&broker.not_forwarded),
        ),
        Metric::new(
            "quorate_relayed_peers",
            "Number of peers that are reachable only by relaying through a core.",
            load_gauge(&broker.relayed_peers),
        ),
        Metric::new(
            "quorate_visibility_timeouts_total",
            "Total changes acknowledged to clients after the wait for all nodes to apply them \
             timed out.",
            load_counter(&broker.visibility_timeouts),
        ),
        Metric::new(
            "quorate_peer_invalid_frames_total",
            "Total invalid frames received from other nodes.",
            load_counter(&broker.rejected_frames),
        ),
        Metric::new(
            "quorate_authentication_failures_total",
            "Total client connection attempts that failed authentication.",
            load_counter(&broker.unauthenticated),
        ),
    ]
}
