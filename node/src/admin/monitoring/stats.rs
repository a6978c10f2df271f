//! The cluster's recent activity: `/api/v1/cluster/stats`. Every core samples all nodes, so the
//! history still covers a node that has since failed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate_admin::QueryParams;
use quorate_admin::api::{Latency, Problem, Sample, Stats};
use quorate_core::{CoreNode, SystemClock, TimeSource};
use quorate_model::histogram::Distribution;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use utoipa_axum::routes;

use super::alarm_history::{self, Observation};
use super::lone_stall::{self, SampledNode};
use super::pacer::{Pacer, RaftStatus};
use super::report::{Activity, Backlog, CoreReport, Report};
use super::topology::Survey;
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::members::Query;
use crate::admin::stats_history::{Findings, SAMPLE_INTERVAL};

/// For how long after its last drop a node counts as overflowing.
const OVERFLOW_MEMORY: Duration = Duration::from_secs(60);
/// A node counts as slow if the 99th percentile of its PUBACK or CONNACK times exceeds this.
const SLOW_RESPONSE: Duration = Duration::from_secs(1);
/// The pause after measuring the backlogs is this many times as long as the measurement.
const BACKLOG_PAUSE_FACTOR: u32 = 100;
const MAX_BACKLOG_PAUSE: Duration = Duration::from_secs(60);
/// Outlasts a commit that times out. Further observations are dropped.
const MAX_QUEUED_OBSERVATIONS: usize = 16;

pub(super) fn router() -> Router {
    Router::new().routes(routes!(stats))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct StatsQuery {
    /// Only the samples after this time, in milliseconds since the Unix epoch
    #[serde(default)]
    after_ms: u64,
}

/// Get the cluster's connections, rates, latencies and backlog over the last hour.
#[utoipa::path(
    get, path = "/api/v1/cluster/stats", tag = "cluster",
    params(StatsQuery),
    responses((status = OK, body = Stats), Problem)
)]
async fn stats(
    State(node): HandlerState,
    QueryParams(StatsQuery { after_ms }): QueryParams<StatsQuery>,
) -> Result<Json<Stats>, Problem> {
    node.members
        .ask_any_core(&Query::Stats { after_ms })
        .await
        .map(Json)
}

/// Samples the cluster until the task is aborted. Returns at once on a replicant.
pub(crate) async fn collect(node: Arc<LocalNode>) {
    let Ok(core) = node.core() else {
        return;
    };
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_OBSERVATIONS);
    tokio::join!(
        take_samples(&node, sender),
        track_shard_backlogs(&node, core),
        alarm_history::record(&node, receiver),
    );
}

async fn track_shard_backlogs(node: &LocalNode, core: &CoreNode) {
    let mut backlogs = Vec::new();
    loop {
        let started = Instant::now();
        backlogs = core.shard_backlogs(&backlogs).await;
        node.stats.backlogs.lock().clone_from(&backlogs);
        let pause = started.elapsed() * BACKLOG_PAUSE_FACTOR;
        sleep(pause.clamp(SAMPLE_INTERVAL, MAX_BACKLOG_PAUSE)).await;
    }
}

async fn take_samples(node: &LocalNode, observations: mpsc::Sender<Observation>) {
    let mut sampler = Sampler::default();
    let mut pacer = Pacer::default();
    let mut has_history = false;
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let all_members = node.members.select(|_| true);
        let members = Vec::from_iter(all_members.iter().filter(|member| member.is_up()).cloned());
        let time_ms = SystemClock.now().get();
        if members.is_empty() {
            continue;
        }
        let raft = node.cluster.report().as_ref().map(RaftStatus::new);
        if !node.stats.has_reader() && pacer.try_skip(time_ms, raft) {
            continue;
        }
        if !std::mem::replace(&mut has_history, true) {
            adopt_history(node).await;
        }
        let responses = node
            .members
            .ask_all::<Report>(members, |_| Query::Report)
            .await;
        let mut alarms = Vec::new();
        if let Ok(survey) = Survey::new(node, &all_members, &responses.received) {
            alarms.extend(survey.alarms.iter().map(alarm_history::alarm_id));
            let topology = survey.topology;
            *node.stats.fault_tolerance.lock() = topology.survives;
            let _ = observations.try_send(Observation {
                time: node.cluster.clock().now(),
                alarms: survey.alarms,
                is_leader: topology.leader == Some(topology.this_node),
            });
        }
        let reports = responses
            .received
            .into_iter()
            .map(|(member, report)| (member.name.to_string(), report));
        let has_all_reports = responses.unreachable.is_empty();
        let (sample, findings) = sampler.sample(time_ms, reports.collect(), responses.unreachable);
        let is_healthy = has_all_reports && findings.is_empty();
        *node.stats.findings.lock() = findings;
        let Some(sample) = sample else {
            pacer = Pacer::default();
            continue;
        };
        for skipped in pacer.record(&sample, raft, alarms, is_healthy) {
            node.stats.push(skipped);
        }
        node.stats.push(sample);
    }
}

/// Starts from the longest history of another core, so that a restart does not erase it.
async fn adopt_history(node: &LocalNode) {
    let cores = node
        .members
        .select(|member| member.is_up() && member.roles.is_core());
    let responses = node
        .members
        .ask_all::<Stats>(cores, |_| Query::Stats { after_ms: 0 })
        .await;
    let histories = responses
        .received
        .into_iter()
        .map(|(_, stats)| stats.samples);
    for sample in histories.max_by_key(Vec::len).unwrap_or_default() {
        node.stats.push(sample);
    }
}

/// Turns the nodes' totals into rates.
#[derive(Default)]
struct Sampler {
    /// The previous totals of each node that responded, and its uptime at its last overflow.
    previous: BTreeMap<String, (Activity, Option<u64>)>,
    previously_unreachable: Vec<String>,
    previous_lone_stalls: Vec<String>,
    /// By shard. A shard keeps its value until a new leader has measured it.
    backlogs: BTreeMap<u8, Backlog>,
}

impl Sampler {
    /// Returns no sample on the first call, when there are no rates yet.
    fn sample(
        &mut self,
        time_ms: u64,
        reports: Vec<(String, Report)>,
        unreachable: Vec<String>,
    ) -> (Option<Sample>, Findings) {
        let mut sample = Sample {
            time_ms,
            nodes: reports.len() as u32,
            ..Sample::default()
        };
        let previous = std::mem::take(&mut self.previous);
        let mut latencies = Activity::default();
        let mut findings = Findings {
            lone_stalls: self.lone_stalls(&reports),
            ..Findings::default()
        };
        // The largest replica of each shard stands for the shard.
        let mut shards = BTreeMap::<u8, u64>::new();
        for (name, report) in reports {
            add_gauges(&mut sample, &report);
            for (shard, replica) in report.core.iter().flat_map(CoreReport::session_shards) {
                let largest = shards.entry(*shard).or_default();
                *largest = replica.bytes.max(*largest);
            }
            if let Some(core) = &report.core {
                self.backlogs.extend(&core.backlogs);
            }
            let now = report.activity;
            let mut overflowed_at = None;
            // A smaller uptime means that the node has restarted.
            if let Some((before, at)) = previous
                .get(&name)
                .filter(|(before, _)| before.uptime_ms < now.uptime_ms)
            {
                add_rates(&mut sample, &mut latencies, &now, before);
                if is_slow(&now, before) {
                    findings.slow.push(name.clone());
                }
                overflowed_at = (now.overflowed > before.overflowed)
                    .then_some(now.uptime_ms)
                    .or(*at);
            }
            if overflowed_at
                .is_some_and(|at| Duration::from_millis(now.uptime_ms - at) < OVERFLOW_MEMORY)
            {
                findings.overflowing.push(name.clone());
            }
            self.previous.insert(name, (now, overflowed_at));
        }
        sample.puback_latency = percentiles(latencies.puback_latency);
        sample.connect_latency = percentiles(latencies.connect_latency);
        sample.commit_latency = percentiles(latencies.commit_latency);
        self.backlogs.retain(|shard, _| shards.contains_key(shard));
        sample.log_bytes = shards.into_values().fold(0, u64::saturating_add);
        for backlog in self.backlogs.values() {
            sample.backlog = sample.backlog.saturating_add(backlog.messages);
            sample.backlog_bytes = sample.backlog_bytes.saturating_add(backlog.bytes);
        }
        findings.unreachable = std::mem::replace(&mut self.previously_unreachable, unreachable);
        findings
            .unreachable
            .retain(|name| self.previously_unreachable.contains(name));
        ((!previous.is_empty()).then_some(sample), findings)
    }

    /// One sample is not enough, because the nodes do not all get over a shard's outage at once.
    fn lone_stalls(&mut self, reports: &[(String, Report)]) -> Vec<String> {
        let nodes = Vec::from_iter(reports.iter().map(|(name, report)| SampledNode {
            name,
            is_fit: report.clients_if_ready().is_some(),
            shards: &report.shard_use,
        }));
        let current = lone_stall::find(&nodes);
        let mut names = std::mem::replace(&mut self.previous_lone_stalls, current);
        names.retain(|name| self.previous_lone_stalls.contains(name));
        names
    }
}

fn add_gauges(sample: &mut Sample, report: &Report) {
    if let Some(broker) = &report.details.broker {
        sample.clients = sample.clients.saturating_add(broker.clients);
        sample.subscriptions = sample.subscriptions.saturating_add(broker.subscriptions);
    }
    // Every core has a copy of these, so they are not added up.
    if let Some(core) = &report.core {
        sample.persistent_sessions = sample.persistent_sessions.max(core.persistent_sessions);
        sample.retained = sample.retained.max(core.retained);
    }
}

fn add_rates(sample: &mut Sample, latencies: &mut Activity, now: &Activity, before: &Activity) {
    let seconds = (now.uptime_ms - before.uptime_ms) as f64 / 1_000.0;
    let rate =
        |total: fn(&Activity) -> u64| total(now).saturating_sub(total(before)) as f64 / seconds;
    sample.connect_rate += rate(|activity| activity.connects);
    sample.disconnect_rate += rate(|activity| activity.disconnects);
    sample.publish_rate += rate(|activity| activity.published);
    sample.delivery_rate += rate(|activity| activity.delivered);
    sample.drop_rate += rate(|activity| activity.dropped);
    for (total, now, before) in [
        (
            &mut latencies.puback_latency,
            now.puback_latency,
            before.puback_latency,
        ),
        (
            &mut latencies.connect_latency,
            now.connect_latency,
            before.connect_latency,
        ),
        (
            &mut latencies.commit_latency,
            now.commit_latency,
            before.commit_latency,
        ),
    ] {
        *total = total.plus(now.since(before));
    }
}

fn is_slow(now: &Activity, before: &Activity) -> bool {
    let pubacks = now.puback_latency.since(before.puback_latency);
    let connacks = now.connect_latency.since(before.connect_latency);
    let p99 = pubacks.quantile(0.99).max(connacks.quantile(0.99));
    p99.is_some_and(|p99| p99 > SLOW_RESPONSE)
}

fn percentiles(distribution: Distribution) -> Option<Latency> {
    let millis = |quantile| Some(distribution.quantile(quantile)?.as_micros() as f64 / 1_000.0);
    Some(Latency {
        p50_ms: millis(0.5)?,
        p99_ms: millis(0.99)?,
    })
}
