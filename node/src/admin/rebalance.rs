//! Evens out the nodes' connections: `/api/v1/cluster/rebalance`. See ADR 0068.
//!
//! The request and its progress are part of the cluster state. The leader works in rounds: it has
//! the busiest nodes disconnect some clients, waits for those to reconnect through the load
//! balancer, and counts again.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use quorate_admin::JsonBody;
use quorate_admin::api::{NodeClients, Problem, RebalanceRequest, RebalanceState, RebalanceStatus};
use quorate_core::{CoreNode, Role};
use quorate_model::cluster::member::Member;
use quorate_model::cluster::rebalance::{Rebalance, RebalancePhase};
use quorate_model::state::command::Command;
use quorate_transport::sleep_aligned;
use tokio::time::{Instant, sleep};
use utoipa_axum::routes;

use super::caller::Caller;
use super::drain::check_rate;
use super::local_node::{HandlerState, LocalNode, Router};
use super::members::Query;
use super::monitoring::report::Report;

const ROUND_SECONDS: u64 = 2;
/// How long a round waits for its clients to reconnect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ORDER_TIMEOUT: Duration = Duration::from_secs(1);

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
    let rate = check_rate(request.rate)?;
    let target = format!("{rate} clients/s");
    let command = Command::StartRebalance { rate };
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
    let target = node.config.cluster.name.to_string();
    let command = Command::CancelRebalance;
    node.commit(&caller, "rebalance.cancel", target, command)
        .await?;
    Ok(status(&node).await)
}

async fn status(node: &LocalNode) -> Json<RebalanceStatus> {
    let progress = current(node).map(|rebalance| rebalance.progress);
    let state = match progress.map(|progress| progress.phase) {
        None => RebalanceState::Idle,
        Some(RebalancePhase::Running) => RebalanceState::Running,
        Some(RebalancePhase::Balanced) => RebalanceState::Balanced,
        Some(RebalancePhase::Stalled) => RebalanceState::Stalled,
    };
    let nodes = count_clients(node)
        .await
        .into_iter()
        .map(|(member, clients)| NodeClients {
            name: member.name.to_string(),
            clients,
        });
    Json(RebalanceStatus {
        state,
        moved: progress.map_or(0, |progress| progress.moved),
        nodes: nodes.collect(),
    })
}

fn current(node: &LocalNode) -> Option<Rebalance> {
    node.view(|view| view.rebalance().copied()).ok()?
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
        if let Some(rebalance) = current(&node)
            && rebalance.progress.phase == RebalancePhase::Running
            && is_leader(core)
        {
            run_round(&node, rebalance).await;
        }
        sleep_aligned(node.cluster.clock().now(), POLL_INTERVAL).await;
    }
}

pub(super) fn is_leader(core: &CoreNode) -> bool {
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

async fn run_round(node: &LocalNode, rebalance: Rebalance) {
    let Rebalance {
        started,
        rate,
        mut progress,
    } = rebalance;
    let nodes = count_after_reconnects(node, progress.expected_clients).await;
    if current(node).is_none_or(|current| current.started != started) {
        return;
    }
    let counts: Vec<u64> = nodes.iter().map(|(_, clients)| *clients).collect();
    let orders = progress.plan_round(&counts, u64::from(rate) * ROUND_SECONDS);
    let report = Command::ReportRebalance { started, progress };
    // Without a quorum, no client could reconnect.
    if node.propose(vec![report]).await.is_err() {
        return;
    }
    if progress.phase != RebalancePhase::Running {
        return tracing::info!(state = ?progress.phase, moved = progress.moved, "rebalance ended");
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
