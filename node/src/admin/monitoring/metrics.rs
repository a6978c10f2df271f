//! The node's Prometheus metrics: `/metrics`. Each is declared once, with its name, help text and
//! source. The values are read from memory on each scrape, so they are available without a quorum.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use axum::Extension;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use quorate_admin::Peer;
use quorate_admin::api::{Code, Identity, Problem};
use quorate_broker::BrokerAdmin;
use quorate_core::{CoreMetrics, CoreNode, Role};
use quorate_model::cluster::log_limits::LogLimits;
use quorate_model::cluster::member::Roles;
use quorate_model::ids::{NodeId, ObjectId};
use quorate_model::limits::Resource;
use quorate_model::message_log::LogAlarm;
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::protocol::control::DiskState;
use quorate_model::state::ClusterState;
use quorate_model::state::view::ClusterView;
use quorate_replicant::{Readiness, Replicant};
use quorate_wiring::ClusterHandle;
use rustix::process::{Resource as Limit, getrlimit};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::report::quota_usage;
use super::scrape::{self, NO_LABELS, Scrape};
use super::tenants::{self, Audience, Scraper};
use super::{alarm_history, backups, connectors, expiry, local_alarms, objects, placement};
use crate::admin::access::blocking;
use crate::admin::local_node::{LocalNode, Router};
use crate::admin::scope::Scope;
use crate::admin::turns::Turns;
use crate::process::{ResourceUsage, open_file_count};

struct Exporter {
    node: Arc<LocalNode>,
    started_at: SystemTime,
    /// A scrape takes a thread and needs no key, so they run one at a time. Each kind of scraper
    /// has its own queue, so that a flood does not delay the others.
    anonymous_queue: ScrapeQueue,
    operator_queue: ScrapeQueue,
    confined_queue: ScrapeQueue,
}

/// Tenants take turns, and the waiting scrapes of one scraper share a rendering.
type ScrapeQueue = Turns<Scraper, Option<Rendering>>;

struct Rendering {
    started: Instant,
    text: Bytes,
}

pub(super) fn router(node: Arc<LocalNode>) -> Router {
    let exporter = Exporter {
        node,
        started_at: SystemTime::now(),
        anonymous_queue: ScrapeQueue::default(),
        operator_queue: ScrapeQueue::default(),
        confined_queue: ScrapeQueue::default(),
    };
    OpenApiRouter::<Arc<Exporter>>::new()
        .routes(routes!(metrics))
        .with_state(Arc::new(exporter))
}

impl Exporter {
    fn collect(&self, scrape: &mut Scrape<'_>, audience: &Audience) {
        let node = &self.node;
        if !matches!(audience.scraper, Scraper::Confined(_)) {
            node_metrics(scrape, node);
            alarm_history::metrics(scrape, node);
            backups::metrics(scrape, node);
            placement::metrics(scrape, node);
            if let Some(skew_ms) = local_alarms::clock_skew_ms(&node.cluster) {
                scrape.family(
                    "quorate_clock_skew_seconds",
                    "How far this node's wall clock is ahead of those of most cores, in seconds.",
                    [(NO_LABELS, ConstGauge::new(skew_ms as f64 / 1_000.0))],
                );
            }
            scrape.gauge(
                "quorate_scrape_omits_tenants",
                "1 if the cluster has tenants, and this scrape omits them for lack of a valid API \
                 key.",
                u64::from(audience.omits_tenants()),
            );
            process_metrics(scrape, self.started_at);
        }
        expiry::metrics(scrape, node, audience);
        objects::metrics(scrape, node, audience);
        objects::reader_metrics(scrape, node, audience);
        connectors::metrics(scrape, node, audience);
    }
}

/// Get this node's metrics in the Prometheus text format.
///
/// Without a valid key, nothing names a tenant. An unconfined key adds the objects and usage of all
/// tenants, and a confined one gets only its own.
#[utoipa::path(
    get,
    path = "/metrics",
    tag = "metrics",
    responses(
        (status = OK, description = "All metrics", body = String, content_type = "text/plain")
    )
)]
async fn metrics(
    State(exporter): State<Arc<Exporter>>,
    scope: Scope,
    Extension(peer): Extension<Peer>,
    identity: Option<Extension<Identity>>,
) -> Result<Response, Problem> {
    let scraper = if scope.is_confined {
        Scraper::Confined(scope.tenant)
    } else if identity.is_some() || peer == Peer::Socket {
        Scraper::Operator
    } else {
        Scraper::Anonymous
    };
    let queue = match scraper {
        Scraper::Anonymous => &exporter.anonymous_queue,
        Scraper::Operator => &exporter.operator_queue,
        Scraper::Confined(_) => &exporter.confined_queue,
    };
    let tenants = exporter.node.view(|view| view.policy().tenants().clone());
    let audience = Audience {
        scraper,
        tenants: tenants.unwrap_or_default(),
    };
    let usage = audience.usage(&exporter.node).await;
    let collector = Arc::clone(&exporter);
    let registry = scrape::registry(move |scrape| {
        collector.collect(scrape, &audience);
        tenants::metrics(scrape, &usage);
    });
    respond(registry, queue, scraper).await
}

async fn respond(
    registry: Registry,
    queue: &ScrapeQueue,
    scraper: Scraper,
) -> Result<Response, Problem> {
    let text = render(registry, queue, scraper).await?;
    Ok(([(CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], text).into_response())
}

/// Reuses a rendering that has started since this call. A scrape thus waits for at most two of its
/// scraper's, however many others are pending, and gets no outdated values.
async fn render(
    registry: Registry,
    queue: &ScrapeQueue,
    scraper: Scraper,
) -> Result<Bytes, Problem> {
    let arrived = Instant::now();
    let mut latest = queue.lock_key(scraper).await;
    if let Some(rendering) = &*latest
        && rendering.started >= arrived
    {
        return Ok(rendering.text.clone());
    }
    let turn = queue.lock_common().await;
    let started = Instant::now();
    let encode = move || {
        // Held here, because the work continues if the client disconnects.
        let _turn = turn;
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry)
            .map_err(|_| Problem::new(Code::Internal, "cannot encode the metrics"))?;
        let text = Bytes::from(text);
        *latest = Some(Rendering {
            started,
            text: text.clone(),
        });
        Ok(text)
    };
    // Counting the open files can take a while.
    blocking(encode).await
}

/// The metrics of a component are omitted while it is not running.
fn node_metrics(scrape: &mut Scrape<'_>, node: &LocalNode) {
    scrape.family(
        "quorate_build_info",
        "Always 1, labelled with the running Quorate version.",
        [(
            [("version", env!("CARGO_PKG_VERSION"))],
            ConstGauge::new(1_u64),
        )],
    );
    let labels = [
        ("node", node.config.node.name.to_string()),
        ("role", role_label(node.config.node.roles)),
    ];
    scrape.family(
        "quorate_node_info",
        "Always 1, labelled with this node's name and role.",
        [(labels, ConstGauge::new(1_u64))],
    );
    scrape.counter(
        "quorate_peer_rejections_total",
        "Total connections and requests from other nodes that were rejected.",
        match &node.cluster {
            ClusterHandle::Core(core) => core.refusal_count(),
            ClusterHandle::Replicant(replicant) => replicant.refusal_count(),
        },
    );
    match &node.cluster {
        ClusterHandle::Core(core) => {
            core_metrics(scrape, core);
            member_metrics(scrape, node);
            let logins = node.oidc.counts();
            scrape.family(
                "quorate_oidc_logins_total",
                "Total console logins by OpenID Connect that ended on this core, by result: \
                 success, denied (no role), invalid, throttled or unavailable.",
                logins.map(|(result, count)| ([("result", result)], ConstCounter::new(count))),
            );
        }
        ClusterHandle::Replicant(replicant) => replicant_metrics(scrape, replicant),
    }
    if let Some(broker) = node.broker.admin() {
        broker_metrics(scrape, &broker);
    }
}

fn role_label(roles: Roles) -> String {
    match roles {
        Roles::Core => "core",
        Roles::Replicant => "replicant",
        Roles::Both => "both",
    }
    .to_owned()
}

/// These have the names that all Prometheus client libraries use.
fn process_metrics(scrape: &mut Scrape<'_>, started_at: SystemTime) {
    let since_epoch = started_at.duration_since(UNIX_EPOCH).unwrap_or_default();
    scrape.gauge(
        "process_start_time_seconds",
        "Start time of the process, in seconds since the Unix epoch.",
        since_epoch.as_secs(),
    );
    if let Some(limit) = getrlimit(Limit::Nofile).current {
        scrape.gauge(
            "process_max_fds",
            "Maximum number of open file descriptors.",
            limit,
        );
    }
    scrape.counter(
        "quorate_log_lines_dropped_total",
        "Log lines that were dropped because stderr did not accept them in time.",
        crate::terminal::stderr::dropped_lines(),
    );
    if let Some(count) = open_file_count() {
        scrape.gauge(
            "process_open_fds",
            "Number of open file descriptors.",
            count,
        );
    }
    if let Some(usage) = ResourceUsage::read() {
        scrape.family(
            "process_cpu_seconds_total",
            "Total user and system CPU time, in seconds.",
            [(NO_LABELS, ConstCounter::new(usage.cpu_seconds))],
        );
        scrape.gauge(
            "process_resident_memory_bytes",
            "Resident memory, in bytes.",
            usage.resident_bytes,
        );
        scrape.gauge(
            "process_virtual_memory_bytes",
            "Virtual memory, in bytes.",
            usage.virtual_bytes,
        );
        scrape.gauge("process_threads", "Number of threads.", usage.threads);
    }
}

fn scrub_metrics(scrape: &mut Scrape<'_>, node: &CoreNode) {
    let status = node.scrub_status();
    let mut completed_at = None;
    node.view(|view| {
        completed_at = status
            .completed_at
            .map(|time| view.clock_offset().to_wall(time));
    });
    scrape.gauge(
        "quorate_scrub_completed_timestamp_seconds",
        "When this core last finished verifying all its data, or 0 if not since it started.",
        completed_at.map_or(0, |time| time.get() / 1_000),
    );
    scrape.counter(
        "quorate_scrub_verified_bytes_total",
        "Approximate amount of stored data that this core has verified, in bytes.",
        status.verified_bytes,
    );
    scrape.counter(
        "quorate_scrub_repairs_total",
        "Damaged records and files that this core has written again.",
        status.repairs,
    );
    scrape.counter(
        "quorate_scrub_fetched_bytes_total",
        "Data that this core has received from others to repair damaged entries, in bytes.",
        status.fetched_bytes,
    );
    let entries = status.unrepaired.values().map(|found| found.entries.len());
    scrape.gauge(
        "quorate_scrub_unrepaired",
        "Damaged entries and files that this core has not been able to repair.",
        entries.sum::<usize>() + status.damaged_files.len(),
    );
}

fn core_metrics(scrape: &mut Scrape<'_>, node: &CoreNode) {
    let Some(core) = node.core() else {
        return;
    };
    raft_metrics(scrape, &core.metrics());
    let (metadata, message_log) = node.latencies();
    let groups = [("metadata", metadata), ("message_log", message_log)];
    scrape.histograms(
        "quorate_raft_commit_duration_seconds",
        "Time from submitting a Raft entry to applying it, while this core is the leader.",
        groups.map(|(group, latencies)| ([("group", group)], latencies.commit)),
    );
    scrape.histograms(
        "quorate_raft_fsync_duration_seconds",
        "Time to sync the Raft log to this core's disk.",
        groups.map(|(group, latencies)| ([("group", group)], latencies.fsync)),
    );
    scrub_metrics(scrape, node);
    let disk = node.disk_state();
    scrape.gauge(
        "quorate_disk_low",
        "Whether this core has less than sessions.min_free_disk free (1) or not (0).",
        u64::from(disk == Some(DiskState::Low)),
    );
    scrape.gauge(
        "quorate_disk_slow",
        "Whether this core's disk was much slower than a majority's in the last minute (1) or \
         not (0).",
        u64::from(disk == Some(DiskState::Slow)),
    );
    let objects = node.object_tables(ObjectId::DELAYED);
    // The local copy of the state may miss recent writes, which is acceptable for gauges.
    core.read_stale(|state| {
        cluster_metrics(scrape, state.view());
        budget_metrics(scrape, state.view().log_limits(), core.node());
        if state.is_complete() {
            quota_metrics(scrape, state, objects.as_ref());
        }
        scrape.gauge(
            "quorate_persistent_sessions",
            "Number of persistent sessions in the cluster.",
            state.session_count(),
        );
        let map = state.view().shard_map();
        scrape.gauge(
            "quorate_message_log_shards",
            "Number of shards that take new messages for persistent sessions.",
            map.as_ref().map_or(0, |map| map.current().shards.len()),
        );
        scrape.gauge(
            "quorate_message_log_resizing",
            "1 while the number of those shards is being changed.",
            u64::from(map.is_some_and(|map| map.phase().is_some())),
        );
    });
    let mut shards = node.shards();
    let object_shards = shards.iter().filter(|shard| shard.stores_objects);
    if let Some(bytes) = object_shards
        .map(|shard| shard.bytes)
        .reduce(u64::saturating_add)
    {
        scrape.gauge(
            "quorate_object_shard_size_bytes",
            "Approximate size of this core's log of streams, queues and delayed messages before \
             compression, in bytes.",
            bytes,
        );
    }
    scrape.gauge(
        "quorate_message_log_index_bytes",
        "Memory that this core uses to find stored messages by filter, with its cache, in bytes.",
        shards.iter().map(|shard| shard.index_bytes).sum::<u64>(),
    );
    shards.retain(|shard| !shard.stores_objects);
    scrape.family(
        "quorate_message_log_messages",
        "Number of messages that this core's message log stores for persistent sessions.",
        shards
            .iter()
            .map(|s| ([("shard", s.shard)], ConstGauge::new(s.messages))),
    );
    scrape.family(
        "quorate_message_log_size_bytes",
        "Approximate size of this core's message log for persistent sessions before \
         compression, in bytes.",
        shards
            .iter()
            .map(|s| ([("shard", s.shard)], ConstGauge::new(s.bytes))),
    );
    scrape.counter(
        "quorate_message_log_dropped_total",
        "Total messages that this core, as leader, dropped from the backlogs of persistent \
         sessions and shared subscriptions because of a limit or expiry.",
        node.dropped_messages(),
    );
}

fn member_metrics(scrape: &mut Scrape<'_>, node: &LocalNode) {
    let unreachable = node.stats.findings.lock().unreachable.clone();
    scrape.family(
        "quorate_cluster_member_up",
        "Whether the member is up (1), or is marked down or does not respond to this core (0).",
        node.members.select(|_| true).into_iter().map(|member| {
            let name = member.name.to_string();
            let is_up = member.is_up() && !unreachable.contains(&name);
            let labels = [("member", name), ("role", role_label(member.roles))];
            (labels, ConstGauge::new(u64::from(is_up)))
        }),
    );
}

fn quota_metrics(scrape: &mut Scrape<'_>, state: &ClusterState, objects: Option<&ObjectTables>) {
    let view = state.view();
    let usage = quota_usage(state, objects);
    let series = |resource: Resource, value: u64| {
        let value = i64::try_from(value).unwrap_or(i64::MAX);
        ([("quota", resource.name())], ConstGauge::new(value))
    };
    scrape.family(
        "quorate_quota_usage",
        "The cluster's usage of each quota, in the unit that its name gives.",
        usage.iter().map(|&(resource, used)| series(resource, used)),
    );
    scrape.family(
        "quorate_quota_limit",
        "The ceiling in force for each quota.",
        usage
            .iter()
            .map(|&(resource, _)| series(resource, view.quotas().ceiling(resource))),
    );
}

fn raft_metrics(scrape: &mut Scrape<'_>, core: &CoreMetrics) {
    let has_leader = core.leader.is_some() && !core.has_lost_quorum();
    let proposals = &core.proposals;
    scrape.gauge("quorate_raft_term", "Current Raft term.", core.term);
    scrape.gauge(
        "quorate_raft_is_leader",
        "Whether this core is the Raft leader (1) or not (0).",
        u64::from(core.role == Role::Leader),
    );
    scrape.gauge(
        "quorate_raft_has_leader",
        "Whether this core knows a leader that has a quorum (1) or not (0).",
        u64::from(has_leader),
    );
    scrape.gauge(
        "quorate_raft_voters",
        "Number of voting cores.",
        core.voters.len(),
    );
    scrape.gauge(
        "quorate_raft_last_log_revision",
        "Index of the last entry in this core's Raft log.",
        core.last_log.unwrap_or(0),
    );
    scrape.gauge(
        "quorate_raft_applied_revision",
        "Index of the last Raft entry applied by this core.",
        core.applied.unwrap_or(0),
    );
    scrape.gauge(
        "quorate_raft_proposals_pending",
        "Number of commands waiting in this node's proposer.",
        proposals.waiting_commands,
    );
    scrape.counter(
        "quorate_raft_proposal_retries_total",
        "Total proposal requests that this node resent to a leader.",
        proposals.retries,
    );
}

fn replicant_metrics(scrape: &mut Scrape<'_>, node: &Replicant) {
    let is_ready = *node.watch_readiness().borrow() == Readiness::Ready;
    scrape.gauge(
        "quorate_replicant_ready",
        "Whether this replicant is ready to serve clients (1) or not (0).",
        u64::from(is_ready),
    );
    scrape.gauge(
        "quorate_replicant_applied_revision",
        "Last revision applied by this replicant.",
        node.report().applied,
    );
    scrape.gauge(
        "quorate_replicant_lag_entries",
        "Number of entries by which this replicant lags its upstream core.",
        node.lag(),
    );
    scrape.counter(
        "quorate_replicant_snapshots_total",
        "Total snapshots of the cluster state installed by this replicant.",
        node.snapshots(),
    );
    scrape.counter(
        "quorate_replicant_divergences_total",
        "Total times this replicant diverged from its core and recovered from a snapshot.",
        node.divergences(),
    );
    let upstream = node.upstream().map(|(core, _)| core);
    node.view(|view| {
        let cores = view.members().filter(|member| member.roles.is_core());
        scrape.family(
            "quorate_replicant_upstream",
            "Whether the core is this replicant's upstream (1) or not (0).",
            cores.map(|core| {
                let is_upstream = ConstGauge::new(u64::from(upstream == Some(core.id)));
                ([("core", core.name.to_string())], is_upstream)
            }),
        );
        cluster_metrics(scrape, view);
    });
}

fn budget_metrics(scrape: &mut Scrape<'_>, limits: &LogLimits, core: NodeId) {
    scrape.gauge(
        "quorate_disk_room_bytes",
        "Disk space that all shards may take on this core, as last reported, or 0 if unknown.",
        limits.disk_of(core).map_or(0, |disk| disk.available),
    );
    let max_log_bytes = limits
        .sessions
        .as_ref()
        .map_or(0, |limits| limits.log_bytes);
    scrape.gauge(
        "quorate_message_log_budget_bytes",
        "The sessions' share of the disks, at most sessions.max_log_bytes, or 0 if unknown.",
        limits
            .budget
            .map_or(0, |budget| budget.sessions.min(max_log_bytes)),
    );
    scrape.gauge(
        "quorate_object_shard_budget_bytes",
        "Share of the disks for streams, queues, sinks and delayed messages, or 0 if unknown.",
        limits.budget.map_or(0, |budget| budget.objects),
    );
    scrape.gauge(
        "quorate_message_log_overfull_shards",
        "Number of shards whose heavy publishers wait until space has been freed.",
        limits.overfull_shards.len(),
    );
}

fn cluster_metrics(scrape: &mut Scrape<'_>, view: &ClusterView) {
    scrape.gauge(
        "quorate_message_log_full",
        "Whether the message log accepts no messages because the disks of a shard's \
         replicas are full (1) or not (0).",
        u64::from(view.is_log_full()),
    );
    scrape.gauge(
        "quorate_object_shard_full",
        "Whether streams, queues and delayed publishes refuse messages for lack of disk space (1) \
         or not (0).",
        u64::from(view.alarms().any(LogAlarm::is_about_objects)),
    );
    let alarms = |is_counted: fn(&&LogAlarm) -> bool| view.alarms().filter(is_counted).count();
    scrape.gauge(
        "quorate_message_log_large_backlogs",
        "Number of sessions and shared subscriptions that the alarm large_backlog names.",
        alarms(|alarm| matches!(alarm, LogAlarm::LargeBacklog(_))),
    );
    scrape.gauge(
        "quorate_message_log_refused_filters",
        "Number of topic filters whose messages are refused because of sessions.refuse_when_full.",
        alarms(|alarm| matches!(alarm, LogAlarm::RefusedFilter(_))),
    );
    scrape.gauge(
        "quorate_cluster_routes",
        "Number of routes in the cluster, one per topic filter and subscribed node.",
        view.route_count(),
    );
    scrape.gauge(
        "quorate_retained_messages",
        "Number of retained messages in the cluster.",
        view.retained_count(),
    );
    scrape.gauge(
        "quorate_retained_bytes",
        "Size of the retained messages counted towards quotas.max_retained_bytes, in bytes.",
        view.retained_bytes(),
    );
}

fn broker_metrics(scrape: &mut Scrape<'_>, admin: &BrokerAdmin) {
    let broker = admin.metrics();
    let by_reason = |(reason, count)| ([("reason", reason)], ConstCounter::new(count));
    scrape.histograms(
        "quorate_puback_duration_seconds",
        "Time from handling a PUBLISH with QoS 1 or 2 to acknowledging it.",
        [(NO_LABELS, broker.puback_latency.distribution())],
    );
    scrape.histograms(
        "quorate_connect_duration_seconds",
        "Time from reading a CONNECT to accepting it, including authentication.",
        [(NO_LABELS, broker.connect_latency.distribution())],
    );
    scrape.counter(
        "quorate_connects_total",
        "Total MQTT connections accepted.",
        broker.connects.load(Relaxed),
    );
    scrape.family(
        "quorate_disconnects_total",
        "Total accepted MQTT connections that have ended, by reason.",
        broker.disconnects_by_reason().map(by_reason),
    );
    scrape.family(
        "quorate_connections_refused_total",
        "Total MQTT connections that were refused before or at CONNECT, by reason.",
        broker.refusals.totals().map(by_reason),
    );
    scrape.gauge(
        "quorate_client_descriptors",
        "Number of file descriptors that MQTT connections use.",
        broker.descriptors.used(),
    );
    scrape.gauge(
        "quorate_client_descriptors_limit",
        "Number of file descriptors that MQTT connections may use.",
        broker.descriptors.limit(),
    );
    scrape.counter(
        "quorate_client_events_dropped_total",
        "Total connect and disconnect events that may not have reached every subscriber.",
        broker.dropped_events.load(Relaxed),
    );
    scrape.counter(
        "quorate_message_log_skipped_total",
        "Total wills and client events that were not stored for a consumer in \
         sessions.refuse_when_full, because the message log had no room left for it.",
        broker.skipped_for_backlog.load(Relaxed),
    );
    scrape.counter(
        "quorate_messages_not_captured_total",
        "Total QoS 0 messages, wills and client events that a stream, a queue or the quota on \
         delayed messages had no room for.",
        broker.not_captured.load(Relaxed),
    );
    scrape.counter(
        "quorate_stream_messages_missed_total",
        "Total messages that a stream removed before a reader on this node got to them.",
        broker.missed_in_streams.load(Relaxed),
    );
    scrape.counter(
        "quorate_delayed_messages_held_back_total",
        "Total delayed messages that this node did not publish when they became due, because their \
         publisher had lost its credentials or rights.",
        broker.delayed_held_back.load(Relaxed),
    );
    scrape.counter(
        "quorate_messages_withheld_total",
        "Total times that a stored message was kept for a session that had lost its right to it.",
        broker.withheld.load(Relaxed),
    );
    scrape.gauge(
        "quorate_subscriptions",
        "Number of subscriptions of the sessions on this node.",
        admin.subscription_count(),
    );
    scrape.counter(
        "quorate_packets_received_total",
        "Total MQTT packets received from clients.",
        broker.packets_received.load(Relaxed),
    );
    scrape.counter(
        "quorate_packets_sent_total",
        "Total MQTT packets sent to clients.",
        broker.packets_sent.load(Relaxed),
    );
    scrape.counter(
        "quorate_received_bytes_total",
        "Total bytes read from the sockets of clients.",
        broker.bytes_received.load(Relaxed),
    );
    scrape.counter(
        "quorate_sent_bytes_total",
        "Total bytes of MQTT packets written to clients.",
        broker.bytes_sent.load(Relaxed),
    );
    scrape.gauge(
        "quorate_connections",
        "Number of open connections on this node's MQTT listeners.",
        broker.connections.load(Relaxed),
    );
    scrape.gauge(
        "quorate_clients",
        "Number of MQTT clients connected to this node.",
        broker.clients.load(Relaxed),
    );
    scrape.gauge(
        "quorate_sessions",
        "Number of sessions on this node, connected or offline.",
        broker.sessions.load(Relaxed),
    );
    let memory = broker.health.memory();
    scrape.gauge(
        "quorate_memory_used_bytes",
        "Memory counted towards node.max_memory, in bytes; 0 without a limit.",
        memory.map_or(0, |memory| memory.used),
    );
    scrape.gauge(
        "quorate_memory_limit_bytes",
        "Effective value of node.max_memory, in bytes; 0 without a limit.",
        memory.map_or(0, |memory| memory.limit),
    );
    scrape.gauge(
        "quorate_memory_pressure",
        "Memory pressure: none (0), disconnecting the largest clients (1), also refusing \
         connections and subscriptions (2), or also pausing publishers (3).",
        broker.health.pressure() as u64,
    );
    scrape.counter(
        "quorate_clients_shed_total",
        "Total clients disconnected to stay within node.max_memory.",
        broker.health.shed_clients.load(Relaxed),
    );
    scrape.counter(
        "quorate_messages_published_total",
        "Total messages published by clients of this node.",
        broker.published.load(Relaxed),
    );
    scrape.counter(
        "quorate_messages_delivered_total",
        "Total messages delivered to sessions on this node.",
        broker.delivered.load(Relaxed),
    );
    scrape.family(
        "quorate_messages_dropped_total",
        "Total messages dropped instead of delivered to a session on this node, by reason.",
        broker.dropped().map(by_reason),
    );
    scrape.counter(
        "quorate_messages_retain_failed_total",
        "Total messages that could not be stored as retained messages.",
        broker.not_retained.load(Relaxed),
    );
    scrape.counter(
        "quorate_messages_forwarded_total",
        "Total messages forwarded to other nodes, counted once per destination node.",
        broker.forwarded.load(Relaxed),
    );
    scrape.counter(
        "quorate_peer_messages_received_total",
        "Total messages received from other nodes.",
        broker.received.load(Relaxed),
    );
    scrape.counter(
        "quorate_messages_forward_dropped_total",
        "Total QoS 0 messages dropped because the destination node was stalled or backlogged.",
        broker.not_forwarded.load(Relaxed),
    );
    scrape.gauge(
        "quorate_relayed_peers",
        "Number of peers that are reachable only by relaying through a core.",
        broker.relayed_peers.load(Relaxed),
    );
    scrape.counter(
        "quorate_visibility_timeouts_total",
        "Total SUBSCRIBE packets refused because a node had not applied them in time.",
        broker.visibility_timeouts.load(Relaxed),
    );
    scrape.counter(
        "quorate_peer_invalid_frames_total",
        "Total invalid frames received from other nodes.",
        broker.rejected_frames.load(Relaxed),
    );
    scrape.family(
        "quorate_quota_rejections_total",
        "Total requests of this node's clients that exceeded a quota, by quota.",
        Resource::ALL.map(|resource| {
            let count = broker.quota_rejections[resource as usize].load(Relaxed);
            ([("quota", resource.name())], ConstCounter::new(count))
        }),
    );
    scrape.counter(
        "quorate_subscriptions_refused_total",
        "Total topic filters that were refused because of a limit per client.",
        broker.refused_filters.load(Relaxed),
    );
    scrape.counter(
        "quorate_authentication_failures_total",
        "Total client connection attempts that failed authentication.",
        broker.unauthenticated.load(Relaxed),
    );
    scrape.gauge(
        "quorate_authentication_pending",
        "Logins that are waiting for a password check, a token check or a backend.",
        broker.logins.pending.load(Relaxed),
    );
    scrape.family(
        "quorate_authentication_backend_errors_total",
        "Total failed requests to the HTTP backend, PostgreSQL and the JWKS server, by backend.",
        [
            ("http", broker.logins.http_errors.load(Relaxed)),
            ("jwks", broker.logins.jwks_errors.load(Relaxed)),
            ("postgres", broker.logins.postgres_errors.load(Relaxed)),
        ]
        .map(|(backend, count)| ([("backend", backend)], ConstCounter::new(count))),
    );
    scrape.family(
        "quorate_authorization_denials_total",
        "Total publishes, wills and subscriptions that were not authorised, by action.",
        [
            ("publish", broker.denied_publishes.load(Relaxed)),
            ("subscribe", broker.denied_subscriptions.load(Relaxed)),
        ]
        .map(|(action, count)| ([("action", action)], ConstCounter::new(count))),
    );
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use futures::FutureExt;
    use futures::future::join_all;
    use parking_lot::Mutex;
    use quorate_model::ids::TenantId;

    use super::*;

    #[tokio::test]
    async fn abandoned_scrape_keeps_its_turn_until_its_work_ends() {
        let queue = ScrapeQueue::default();
        let finish = Arc::new(Barrier::new(2));
        let in_scrape = Arc::clone(&finish);
        let registry = scrape::registry(move |_| {
            in_scrape.wait();
        });
        let response = respond(registry, &queue, Scraper::Anonymous).now_or_never();
        let is_free = queue.lock_common().now_or_never().is_some();
        finish.wait();

        assert!(response.is_none());
        assert!(!is_free);
        let next = respond(Registry::default(), &queue, Scraper::Anonymous);
        next.await.unwrap();
    }

    #[tokio::test]
    async fn waiting_scrapes_of_one_scraper_share_a_rendering() {
        let queue = ScrapeQueue::default();
        let rendered = Arc::new(Mutex::new(Vec::new()));
        let scrape_as = |tenant: u32| {
            let rendered = Arc::clone(&rendered);
            let registry = scrape::registry(move |scrape| {
                rendered.lock().push(tenant);
                scrape.gauge("tenant", "Tenant.", u64::from(tenant));
            });
            render(registry, &queue, Scraper::Confined(TenantId::new(tenant)))
        };
        let tenants = [1, 1, 1, 1, 2];
        let running = queue.lock_common().await;
        let mut scrapes = Box::pin(join_all(tenants.map(scrape_as)));
        assert!(scrapes.as_mut().now_or_never().is_none());
        drop(running);

        for (tenant, text) in tenants.into_iter().zip(scrapes.await) {
            let expected = format!("tenant {tenant}\n");
            assert!(text.unwrap().ends_with(expected.as_bytes()));
        }
        assert_eq!(*rendered.lock(), [1, 2]);
        scrape_as(1).await.unwrap();
        assert_eq!(*rendered.lock(), [1, 2, 1]);
    }

    #[tokio::test]
    async fn metrics_use_prometheus_text_format() {
        let registry = scrape::registry(|scrape| {
            scrape.gauge("clients", "Client count.", 12_u64);
            let lost = |reason, count: u64| ([("reason", reason)], ConstCounter::new(count));
            scrape.family("lost_total", "Lost.", [lost("a", 1), lost("b\"\\\n", 0)]);
        });
        let queue = ScrapeQueue::default();
        let response = respond(registry, &queue, Scraper::Anonymous).await.unwrap();
        let content_type = "text/plain; version=0.0.4; charset=utf-8";
        assert_eq!(response.headers()[CONTENT_TYPE], content_type);
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
        let expected = "# HELP clients Client count.\n# TYPE clients gauge\nclients 12\n\
                        # HELP lost_total Lost.\n# TYPE lost_total counter\n\
                        lost_total{reason=\"a\"} 1\nlost_total{reason=\"b\\\"\\\\\\n\"} 0\n";
        assert_eq!(body.unwrap(), expected);
    }
}
