//! What a node tells Prometheus.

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

/// Of what this node has: without a core or a broker, their metrics are not there.
pub(crate) fn of_node(node: &CoreNode, broker: Option<&BrokerMetrics>) -> Vec<Metric> {
    let mut metrics = vec![build_info(), refusals(node.refusals())];
    if let Some(core) = node.core() {
        metrics.extend(of_core(&core.metrics()));
        core.read_stale(|state| {
            metrics.extend(of_view(state.view()));
            metrics.push(Metric::new(
                "quorate_persistent_sessions",
                "Sessions of the cluster that outlive their connections.",
                state.session_count() as u64,
            ));
        });
        metrics.extend(of_log(&node.held_messages()));
        metrics.push(Metric::new(
            "quorate_message_log_dropped_total",
            "Messages that this core, while it led, has had sessions lose: too much waited for \
             clients that were away.",
            node.dropped_messages(),
        ));
    }
    if let Some(broker) = broker {
        metrics.extend(of_broker(broker));
    }
    metrics
}

/// Of a replicant and its broker.
pub(crate) fn of_replicant(node: &Replicant, broker: Option<&BrokerMetrics>) -> Vec<Metric> {
    let is_ready = *node.watch_standing().borrow() == Readiness::Ready;
    let mut metrics = vec![
        build_info(),
        refusals(node.refusals()),
        Metric::new(
            "quorate_replicant_ready",
            "Whether this node may serve clients: 0 or 1.",
            u64::from(is_ready),
        ),
        Metric::new(
            "quorate_replicant_applied_revision",
            "The last entry that this node's view holds.",
            node.report().applied,
        ),
        Metric::new(
            "quorate_replicant_lag_entries",
            "Entries that this node is behind the core that it follows.",
            node.lag(),
        ),
        Metric::new(
            "quorate_replicant_snapshots_total",
            "How often this node has begun with a snapshot.",
            node.snapshots(),
        ),
        Metric::new(
            "quorate_replicant_divergences_total",
            "How often this node had something else than its core, and began anew.",
            node.misfits(),
        ),
    ];
    let followed = node.followed().map(|(core, _)| core);
    node.view(|view| {
        let cores = view.members().filter(|member| member.roles.is_core());
        metrics.push(Metric::labelled(
            "quorate_replicant_upstream",
            "Whether this node follows that core: 0 or 1.",
            "core",
            cores.map(|core| (core.name.to_string(), u64::from(followed == Some(core.id)))),
        ));
        metrics.extend(of_view(view));
    });
    metrics.extend(broker.into_iter().flat_map(of_broker));
    metrics
}

fn build_info() -> Metric {
    let version = [(env!("CARGO_PKG_VERSION"), 1)];
    Metric::labelled(
        "quorate_build_info",
        "The version that runs; always 1.",
        "version",
        version,
    )
}

fn refusals(count: u64) -> Metric {
    Metric::new(
        "quorate_peer_rejections_total",
        "Connections and requests of other nodes that were refused.",
        count,
    )
}

fn of_core(core: &CoreMetrics) -> [Metric; 8] {
    let has_leader = core.leader.is_some() && !core.has_lost_majority();
    let proposals = &core.proposals;
    [
        Metric::new("quorate_raft_term", "The term of this core.", core.term),
        Metric::new(
            "quorate_raft_is_leader",
            "Whether this core leads: 0 or 1.",
            u64::from(core.role == Role::Leader),
        ),
        Metric::new(
            "quorate_raft_has_leader",
            "Whether this core knows of a leader that can decide: 0 or 1.",
            u64::from(has_leader),
        ),
        Metric::new(
            "quorate_raft_voters",
            "Cores that have a vote.",
            core.voters.len() as u64,
        ),
        Metric::new(
            "quorate_raft_last_log_revision",
            "The last entry that this core has written.",
            core.last_log.map_or(0, Revision::get),
        ),
        Metric::new(
            "quorate_raft_applied_revision",
            "The last entry that this core has applied.",
            core.applied.map_or(0, Revision::get),
        ),
        Metric::new(
            "quorate_raft_proposals_pending",
            "Commands of this node that no entry has yet.",
            proposals.waiting_commands,
        ),
        Metric::new(
            "quorate_raft_proposal_retries_total",
            "Requests of this node that were sent to a leader again.",
            proposals.retries,
        ),
    ]
}

fn of_log(held: &[(Range<Offset>, u64)]) -> [Metric; 2] {
    let by_shard = |value: fn(&(Range<Offset>, u64)) -> u64| {
        let shards = held.iter().enumerate();
        shards.map(move |(number, held)| (number.to_string(), value(held)))
    };
    [
        Metric::labelled(
            "quorate_message_log_messages",
            "Messages that this core keeps for sessions that are not past them.",
            "shard",
            by_shard(|(held, _)| held.end.get() - held.start.get()),
        ),
        Metric::labelled(
            "quorate_message_log_size_bytes",
            "What they take on this core's disk, about.",
            "shard",
            by_shard(|(_, bytes)| *bytes),
        ),
    ]
}

fn of_view(view: &ClusterView) -> [Metric; 4] {
    [
        Metric::new(
            "quorate_message_log_disk_full",
            "Whether messages for persistent sessions are refused: some core's disk is nearly full.",
            u64::from(FullDisk::is_any(view)),
        ),
        Metric::new(
            "quorate_cluster_routes",
            "Filters of the cluster, once for each node that has subscribers.",
            view.route_count() as u64,
        ),
        Metric::new(
            "quorate_retained_messages",
            "Retained messages of the cluster.",
            view.retained_count() as u64,
        ),
        Metric::new(
            "quorate_retained_bytes",
            "Bytes that retained messages count for, towards mqtt.max_retained_bytes.",
            view.retained_bytes(),
        ),
    ]
}

fn of_broker(broker: &BrokerMetrics) -> [Metric; 14] {
    let now = |gauge: &AtomicUsize| gauge.load(Ordering::Relaxed) as u64;
    let total = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    [
        Metric::new(
            "quorate_connections",
            "Open connections of this node's listeners.",
            now(&broker.connections),
        ),
        Metric::new(
            "quorate_clients",
            "Connected clients of this node.",
            now(&broker.clients),
        ),
        Metric::new(
            "quorate_sessions",
            "Sessions of this node, with and without a connection.",
            now(&broker.sessions),
        ),
        Metric::new(
            "quorate_messages_published_total",
            "Messages that clients of this node have published.",
            total(&broker.published),
        ),
        Metric::new(
            "quorate_messages_delivered_total",
            "Messages that were handed to sessions of this node.",
            total(&broker.delivered),
        ),
        Metric::labelled(
            "quorate_messages_dropped_total",
            "Messages that a session of this node was to get and did not.",
            "reason",
            [
                ("queue_full", total(&broker.dropped_queue_full)),
                ("expired", total(&broker.dropped_expired)),
                ("too_large", total(&broker.dropped_too_large)),
            ],
        ),
        Metric::new(
            "quorate_messages_retain_failed_total",
            "Messages that were handed out and could not be kept for later subscribers.",
            total(&broker.not_retained),
        ),
        Metric::new(
            "quorate_messages_forwarded_total",
            "Copies of messages that went to other nodes.",
            total(&broker.forwarded),
        ),
        Metric::new(
            "quorate_peer_messages_received_total",
            "Messages that came from other nodes.",
            total(&broker.received),
        ),
        Metric::new(
            "quorate_messages_forward_dropped_total",
            "Messages of QoS 0 that were dropped, because too much waited for a node already.",
            total(&broker.not_forwarded),
        ),
        Metric::new(
            "quorate_relayed_peers",
            "Other nodes that are reached only by way of a core.",
            now(&broker.detours),
        ),
        Metric::new(
            "quorate_visibility_timeouts_total",
            "Times that clients were answered before all nodes knew what they may rely on.",
            total(&broker.answered_early),
        ),
        Metric::new(
            "quorate_peer_invalid_frames_total",
            "What other nodes sent against the rules.",
            total(&broker.refused_frames),
        ),
        Metric::new(
            "quorate_authentication_failures_total",
            "Clients that did not show who they are.",
            total(&broker.unauthenticated),
        ),
    ]
}
