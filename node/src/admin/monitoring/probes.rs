//! The `/livez` and `/readyz` health probes. They are served from memory, so that a probe does not
//! hang when the cluster does.

use std::sync::atomic::Ordering::Relaxed;

use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::{HealthCheck, QueryParams};
use quorate_core::{CoreNode, DiskState, Phase, Role};
use quorate_model::state::view::ClusterView;
use quorate_replicant::{Readiness, Replicant};
use quorate_wiring::ClusterHandle;
use serde::Deserialize;
use tokio::time::Instant;
use utoipa_axum::routes;

use crate::admin::local_node::{HandlerState, LocalNode, Router};

pub(super) fn router() -> Router {
    Router::new().routes(routes!(livez)).routes(routes!(readyz))
}

/// Liveness probe. Fails if a broker thread stays stuck, but ignores the state of the cluster.
#[utoipa::path(
    get,
    path = "/livez",
    tag = "probes",
    responses(
        (status = OK, description = "Alive", body = String, content_type = "text/plain"),
        (status = 503, description = "Stuck", body = String, content_type = "text/plain")
    )
)]
async fn livez(State(node): HandlerState) -> (StatusCode, String) {
    match node.broker.fatal_condition() {
        Some(condition) => (StatusCode::SERVICE_UNAVAILABLE, format!("{condition}\n")),
        None => (StatusCode::OK, "ok\n".to_owned()),
    }
}

#[derive(Deserialize)]
struct ReadyQuery {
    /// Only its presence matters, as in `/readyz?verbose`.
    verbose: Option<String>,
}

/// Readiness probe. Succeeds if all health checks pass.
#[utoipa::path(
    get,
    path = "/readyz",
    tag = "probes",
    params(("verbose" = Option<String>, Query, description = "If present, list each check")),
    responses(
        (status = OK, description = "Ready", body = String, content_type = "text/plain"),
        (status = 503, description = "Not ready", body = String, content_type = "text/plain")
    )
)]
async fn readyz(
    State(node): HandlerState,
    QueryParams(query): QueryParams<ReadyQuery>,
) -> (StatusCode, String) {
    let (mut checks, is_member) = match &node.cluster {
        ClusterHandle::Core(core) => (core_checks(&node, core), core.phase() == Phase::Member),
        ClusterHandle::Replicant(replicant) => {
            let is_member = replicant.identity().membership.is_some();
            (replicant_checks(&node, replicant, is_member), is_member)
        }
    };
    if let expected @ 1.. = node.cluster.awaited_cores() {
        let detail = format!("waiting until {expected} cores vote (cluster.bootstrap_expect)");
        checks.push(check("bootstrap", false, Some(detail)));
    }
    let discovery = node.discovery.as_ref();
    checks.extend(discovery.map(|discovery| discovery.health_check(is_member)));
    checks.extend(node.broker.health_checks());
    let unopened = node.live_config.unopened_listeners();
    if !unopened.is_empty() {
        let names = unopened.join(", ");
        let detail = format!("{names} failed to open; see `quorate cluster alarms`");
        checks.push(check("listeners", false, Some(detail)));
    }
    if node.is_stalled_alone.load(Relaxed) {
        let detail = "this node cannot use a shard that other nodes can".to_owned();
        checks.push(check("shards", false, Some(detail)));
    }
    let (status, text) = report(&checks, query.verbose.is_some());
    match query.verbose {
        Some(_) => (status, node.broker.warnings() + &text),
        None => (status, text),
    }
}

fn report(checks: &[HealthCheck], is_verbose: bool) -> (StatusCode, String) {
    let line = |check: &HealthCheck| {
        let sign = if check.ok { '+' } else { '-' };
        match &check.detail {
            Some(detail) => format!("[{sign}] {}: {detail}\n", check.name),
            None => format!("[{sign}] {}\n", check.name),
        }
    };
    let text: String = checks.iter().filter(|_| is_verbose).map(line).collect();
    if checks.iter().all(|check| check.ok) {
        (StatusCode::OK, text + "ready\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, text + "not ready\n")
    }
}

fn check(name: &str, ok: bool, detail: Option<String>) -> HealthCheck {
    let name = name.to_owned();
    HealthCheck { name, ok, detail }
}

fn core_checks(node: &LocalNode, core: &CoreNode) -> Vec<HealthCheck> {
    let phase = core.phase();
    let is_joined = phase == Phase::Member || phase == Phase::Leaving;
    let membership = match node.join_blocker().filter(|_| phase == Phase::Idle) {
        Some(reason) => format!("this node is not in a cluster: {reason}"),
        None => format!("this node is {}", describe_phase(&phase)),
    };
    let is_up = core.is_up();
    let not_up = (!is_up).then(|| "the cluster has not registered this node's start".to_owned());
    let metrics = core.core().map(|raft| raft.metrics());
    let metrics =
        metrics.filter(|metrics| metrics.role != Role::Stopped && !metrics.has_lost_quorum());
    let leader = metrics.as_ref().and_then(|metrics| metrics.leader);
    let leader = leader.map(|id| core.member_name(id).unwrap_or_else(|| id.to_string()));
    // Only a core that also serves MQTT clients needs a lease.
    let serves_clients = node.config.node.roles.is_replicant();
    let lease = serves_clients.then(|| lease_check(node, core.lease_deadline()));
    let reaches_majority = metrics.is_some() && lease.as_ref().is_some_and(|lease| lease.ok);
    // A damaged shard has an alarm. It may be damaged on all cores, which can serve clients anyway.
    let is_log_open = core.has_message_log_started();
    let log_closed = (!is_log_open).then(|| "not open yet".to_owned());
    let mut checks = vec![
        check("joined", is_joined, Some(membership)),
        check("announced", is_up, not_up),
        leader_check(leader, reaches_majority),
        check("message log", is_log_open, log_closed),
    ];
    if let Some(raft) = core.core()
        && let Err(error) = raft.read_complete(|_| ())
    {
        checks.push(check("state", false, Some(error.to_string())));
    }
    // If the log is full everywhere, the clients that would drain it have no better node.
    let is_log_full = || node.view(ClusterView::is_log_full).unwrap_or(false);
    if core.disk_state() == Some(DiskState::Low) && !is_log_full() {
        let detail = "less than sessions.min_free_disk is free".to_owned();
        checks.push(check("disk", false, Some(detail)));
    }
    checks.extend(lease);
    checks
}

fn replicant_checks(node: &LocalNode, replicant: &Replicant, is_member: bool) -> Vec<HealthCheck> {
    let membership = match node.join_blocker() {
        _ if is_member => "this node is a member".to_owned(),
        Some(error) => error,
        None => "this node has not joined a cluster yet".to_owned(),
    };
    let lag = replicant.lag();
    let view = if node.view(|_| ()).is_ok() {
        let detail = format!("this node's copy of the cluster state is {lag} entries behind");
        check("view", lag <= Readiness::MAX_LAG_WHILE_READY, Some(detail))
    } else {
        check("view", false, node.join_blocker().filter(|_| is_member))
    };
    let readiness = *replicant.watch_readiness().borrow();
    let state = format!("this node is {}", describe_readiness(readiness));
    vec![
        check("joined", is_member, Some(membership)),
        view,
        lease_check(node, replicant.lease_deadline()),
        check("ready", readiness == Readiness::Ready, Some(state)),
    ]
}

/// An election concerns all cores at once, so it must not take those that serve clients out of the
/// load balancer.
fn leader_check(leader: Option<String>, reaches_majority: bool) -> HealthCheck {
    let (ok, detail) = match leader {
        Some(name) => (true, name),
        None if reaches_majority => (true, "the cores are electing one".to_owned()),
        None => (
            false,
            "no leader is reachable, or the cores have no quorum".to_owned(),
        ),
    };
    check("leader", ok, Some(detail))
}

fn lease_check(node: &LocalNode, deadline: Option<Instant>) -> HealthCheck {
    // The broker gets the lease only after it has registered its clients with the cluster.
    let is_broker_fenced = node.broker.admin().is_some_and(|broker| broker.is_fenced());
    let remaining = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
    let (ok, detail) = match remaining {
        None => (false, "not acquired since starting or rejoining".to_owned()),
        Some(left) if left.is_zero() => (
            false,
            "expired; no majority of the cores has renewed it".to_owned(),
        ),
        Some(_) if is_broker_fenced => (false, "acquired, but not yet in use".to_owned()),
        Some(left) => (true, format!("{:.1}s remaining", left.as_secs_f64())),
    };
    check("lease", ok, Some(detail))
}

const fn describe_phase(phase: &Phase) -> &'static str {
    match phase {
        Phase::Idle => "not in a cluster",
        Phase::Joining => "joining a cluster",
        Phase::Member => "a member",
        Phase::Leaving => "leaving its cluster",
        Phase::Removed => "no longer in a cluster",
    }
}

const fn describe_readiness(readiness: Readiness) -> &'static str {
    match readiness {
        Readiness::NotJoined => "not in a cluster yet",
        Readiness::CatchingUp => "catching up",
        Readiness::Ready => "ready",
        Readiness::Fenced => "fenced: its lease was not renewed in time",
        Readiness::Stopping => "stopping",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn core_that_holds_its_lease_stays_ready_during_an_election() {
        assert!(leader_check(None, true).ok);
        assert!(!leader_check(None, false).ok);
    }

    #[test]
    fn node_is_ready_only_if_every_check_passes() {
        let probe = |has_quorum, is_verbose| {
            let quorum = check("quorum", has_quorum, Some("1 of 3 cores respond".into()));
            let (status, text) = report(&[check("joined", true, None), quorum], is_verbose);
            (status.as_u16(), text)
        };
        assert_eq!(probe(true, false), (200, "ready\n".to_owned()));
        assert_eq!(probe(false, false), (503, "not ready\n".to_owned()));
        let verbose = "[+] joined\n[-] quorum: 1 of 3 cores respond\nnot ready\n";
        assert_eq!(probe(false, true), (503, verbose.to_owned()));
    }
}
