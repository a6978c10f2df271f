//! Evens out the nodes' connections: `/api/v1/cluster/rebalance`. See ADR 0068.
//!
//! The request and its progress are replicated settings, so a new leader continues where the old
//! one stopped. The leader works in rounds: it has the busiest nodes disconnect some clients, waits
//! for those to reconnect through the load balancer, and counts again.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use quorate_admin::JsonBody;
use quorate_admin::api::{NodeClients, Problem, RebalanceRequest, RebalanceState, RebalanceStatus};
use quorate_core::{CoreNode, Role, SystemClock, WallClock};
use quorate_model::cluster::member::Member;
use quorate_model::state::command::Command;
use quorate_model::version;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use utoipa_axum::routes;

use super::caller::Caller;
use super::drain::check_rate;
use super::local_node::{HandlerState, LocalNode, Router};
use super::members::Query;
use super::monitoring::report::Report;

/// Written by the API. It is separate from the progress, so the leader cannot undo a cancellation.
const JOB_KEY: &str = "rebalance.job";
const PROGRESS_KEY: &str = "rebalance.progress";

/// How far the busiest and the idlest node may differ, in percent of the mean.
const TOLERANCE_PERCENT: u64 = 5;
const ROUND_SECONDS: u64 = 2;
/// How long a round waits for its clients to reconnect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_FUTILE_ROUNDS: u32 = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ORDER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Job {
    /// The time of the request.
    id: u64,
    rate: u32,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Progress {
    job: u64,
    state: RebalanceState,
    moved: u64,
    /// The number of clients once nine in ten of the last round have reconnected.
    expected_clients: Option<u64>,
    /// The lowest imbalance so far, as a fraction of all clients, and the rounds since then.
    best_imbalance: f64,
    futile_rounds: u32,
}

pub(super) fn router() -> Router {
    Router::new().routes(routes!(rebalance_status, start_rebalance, cancel_rebalance))
}

/// Get the running or most recent rebalance, and the connections of each node.
#[utoipa::path(
    get, path = "/api/v1/cluster/rebalance", tag = "cluster",
    responses((status = OK, body = RebalanceStatus), Problem)
)]
async fn rebalance_status(State(node): HandlerState) -> Json<RebalanceStatus> {
    status(&node).await
}

/// Start evening out the nodes' connections, or restart at another rate.
#[utoipa::path(
    post, path = "/api/v1/cluster/rebalance", tag = "cluster",
    request_body = RebalanceRequest,
    responses((status = OK, body = RebalanceStatus), Problem)
)]
async fn start_rebalance(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<RebalanceRequest>,
) -> Result<Json<RebalanceStatus>, Problem> {
    node.require_version(version::V2)?;
    let (id, rate) = (SystemClock.now().get(), check_rate(request.rate)?);
    let (target, command) = (
        format!("{rate} clients/s"),
        store(JOB_KEY, &Job { id, rate }),
    );
    node.commit(&caller, "rebalance.start", target, command)
        .await?;
    Ok(status(&node).await)
}

/// Stop the rebalance after its current round.
#[utoipa::path(
    delete, path = "/api/v1/cluster/rebalance", tag = "cluster",
    responses((status = OK, body = RebalanceStatus), Problem)
)]
async fn cancel_rebalance(
    State(node): HandlerState,
    caller: Caller,
) -> Result<Json<RebalanceStatus>, Problem> {
    let (target, key) = (node.config.cluster.name.to_string(), JOB_KEY.to_owned());
    node.commit(
        &caller,
        "rebalance.cancel",
        target,
        Command::RemoveSetting { key },
    )
    .await?;
    Ok(status(&node).await)
}

async fn status(node: &LocalNode) -> Json<RebalanceStatus> {
    let progress = current(node).map(|(_, progress)| progress);
    let nodes = count_clients(node)
        .await
        .into_iter()
        .map(|(member, clients)| NodeClients {
            name: member.name.to_string(),
            clients,
        });
    Json(RebalanceStatus {
        state: progress.map_or(RebalanceState::Idle, |progress| progress.state),
        moved: progress.map_or(0, |progress| progress.moved),
        nodes: nodes.collect(),
    })
}

fn store(key: &str, value: &impl Serialize) -> Command {
    Command::SetSetting {
        key: key.to_owned(),
        value: serde_json::to_string(value).unwrap_or_default(),
    }
}

fn load<T: DeserializeOwned>(node: &LocalNode, key: &str) -> Option<T> {
    node.view(|view| serde_json::from_str(view.setting(key)?).ok())
        .ok()?
}

fn current(node: &LocalNode) -> Option<(Job, Progress)> {
    let job: Job = load(node, JOB_KEY)?;
    let progress = load::<Progress>(node, PROGRESS_KEY).filter(|progress| progress.job == job.id);
    Some((job, progress.unwrap_or(Progress::new(job))))
}

async fn count_clients(node: &LocalNode) -> Vec<(Member, u64)> {
    let reports = node
        .members
        .ask_all::<Report>(node.members.serving(), |_| Query::Report)
        .await;
    let counts = reports.received.into_iter();
    counts
        .filter_map(|(member, report)| Some((member, report.clients_if_ready()?)))
        .collect()
}

/// Runs the requested rebalances while this node is the leader, until the task is aborted.
pub(crate) async fn run(node: Arc<LocalNode>) {
    let Ok(core) = node.core() else {
        return;
    };
    loop {
        match current(&node).filter(|(_, progress)| progress.state == RebalanceState::Running) {
            Some((job, progress)) if is_leader(core) => run_round(&node, job, progress).await,
            _ => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_leader(core: &CoreNode) -> bool {
    let metrics = core.core().map(|core| core.metrics());
    metrics.is_some_and(|metrics| metrics.role == Role::Leader && !metrics.has_lost_quorum())
}

/// Waits for the previous round, which may be another leader's. Clients that are still away would
/// lower the mean, so that too many more would be moved.
async fn count_after_reconnects(node: &LocalNode, expected: Option<u64>) -> Vec<(Member, u64)> {
    if expected.is_some() {
        sleep(Duration::from_secs(ROUND_SECONDS)).await;
    }
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    loop {
        let nodes = count_clients(node).await;
        let total: u64 = nodes.iter().map(|(_, clients)| clients).sum();
        if Some(total) >= expected || Instant::now() >= deadline {
            return nodes;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn run_round(node: &LocalNode, job: Job, mut progress: Progress) {
    let nodes = count_after_reconnects(node, progress.expected_clients).await;
    if current(node).is_none_or(|(current, _)| current.id != job.id) {
        return;
    }
    let counts: Vec<u64> = nodes.iter().map(|(_, clients)| *clients).collect();
    let orders = progress.plan_round(&counts, u64::from(job.rate) * ROUND_SECONDS);
    // Without a quorum, no client could reconnect.
    if node
        .propose(vec![store(PROGRESS_KEY, &progress)])
        .await
        .is_err()
    {
        return;
    }
    if progress.state != RebalanceState::Running {
        return tracing::info!(state = ?progress.state, moved = progress.moved, "rebalance ended");
    }
    let donors = nodes.iter().zip(&orders).filter(|(_, count)| **count > 0);
    let calls = donors.map(|((member, _), &count)| async move {
        let rate = count.div_ceil(ROUND_SECONDS) as u32;
        node.members
            .ask_once::<()>(
                member.id,
                &Query::MoveClients { count, rate },
                ORDER_TIMEOUT,
            )
            .await
    });
    join_all(calls).await;
}

impl Progress {
    const fn new(job: Job) -> Self {
        Self {
            job: job.id,
            state: RebalanceState::Running,
            moved: 0,
            expected_clients: None,
            best_imbalance: 1.0,
            futile_rounds: 0,
        }
    }

    /// Returns how many clients each node is to disconnect, at most `budget` in all, or ends the
    /// rebalance.
    fn plan_round(&mut self, counts: &[u64], budget: u64) -> Vec<u64> {
        let (Some(min), Some(max)) = (counts.iter().min(), counts.iter().max()) else {
            self.state = RebalanceState::Stalled;
            return Vec::new();
        };
        let total: u64 = counts.iter().sum();
        let mean = total / counts.len() as u64;
        if max - min <= (mean * TOLERANCE_PERCENT / 100).max(1) {
            self.state = RebalanceState::Balanced;
            return Vec::new();
        }
        let excess = counts.iter().map(|count| count.saturating_sub(mean));
        let total_excess: u64 = excess.clone().sum();
        let imbalance = total_excess as f64 / total as f64;
        self.futile_rounds = if imbalance < self.best_imbalance {
            0
        } else {
            self.futile_rounds + 1
        };
        self.best_imbalance = self.best_imbalance.min(imbalance);
        if self.futile_rounds >= MAX_FUTILE_ROUNDS {
            self.state = RebalanceState::Stalled;
            return Vec::new();
        }
        let (mut budget, mut total_excess) = (budget.min(total_excess), total_excess);
        self.moved += budget;
        self.expected_clients = Some(total - budget / 10);
        let share = |excess: u64| {
            let share = (excess * budget).div_ceil(total_excess.max(1));
            (budget, total_excess) = (budget - share, total_excess - excess);
            share
        };
        excess.map(share).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs rounds with a load balancer that `choose`s a node from the counts, the node that a
    /// client has left, and the number of clients placed so far.
    fn simulate(
        mut counts: Vec<u64>,
        choose: impl Fn(&[u64], usize, usize) -> usize,
    ) -> (Progress, Vec<u64>) {
        let (mut progress, mut placed) = (Progress::new(Job { id: 1, rate: 500 }), 0);
        while progress.state == RebalanceState::Running {
            let orders = progress.plan_round(&counts, 1_000);
            assert!(orders.iter().sum::<u64>() <= 1_000);
            for (from, count) in orders.into_iter().enumerate() {
                for _ in 0..count {
                    counts[from] -= 1;
                    let to = choose(&counts, from, placed);
                    counts[to] += 1;
                    placed += 1;
                }
            }
        }
        (progress, counts)
    }

    #[test]
    fn least_connections_moves_only_the_excess() {
        let idlest =
            |counts: &[u64], _, _| (0..counts.len()).min_by_key(|node| counts[*node]).unwrap();
        let (progress, counts) = simulate(vec![4_500, 4_500, 0], idlest);
        assert_eq!(
            (progress.state, progress.moved),
            (RebalanceState::Balanced, 3_000)
        );
        assert_eq!(counts, [3_000; 3]);
    }

    #[test]
    fn round_robin_converges() {
        let (progress, counts) = simulate(vec![3_000, 4_000, 3_000, 0, 0], |counts, _, placed| {
            placed % counts.len()
        });
        assert_eq!(progress.state, RebalanceState::Balanced);
        assert!(
            counts.iter().all(|count| count.abs_diff(2_000) <= 100),
            "{counts:?}"
        );
    }

    #[test]
    fn gives_up_if_clients_return_to_their_node() {
        let (progress, _) = simulate(vec![100, 0], |_, from, _| from);
        assert_eq!(progress.state, RebalanceState::Stalled);
    }
}
