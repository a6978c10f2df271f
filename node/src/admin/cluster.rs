//! Cluster status and membership: `/api/v1/cluster`.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    ClusterStatus, DiskAlarm, ForceLeaveRequest, HistoryEvent, NodeState, NodeStatus, Problem,
    Quorum, ThisNode,
};
use quorate_admin::{JsonBody, PageRequest, QueryParams};
use quorate_conf::Config;
use quorate_core::{ClusterReport, DiskState, NodeReport, Role};
use quorate_model::cluster::Cluster;
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::cluster::event::{Event, EventKind};
use quorate_model::cluster::member::{Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::state::ClusterState;
use quorate_wiring::ClusterHandle;
use serde::Deserialize;
use utoipa_axum::routes;

use super::caller::Caller;
use super::local_node::{Consistency, HandlerState, LocalNode, Router};
use super::node::this_node;
use super::{fault_tolerance, problems};

const DEFAULT_HISTORY_LIMIT: u32 = 50;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(status))
        .routes(routes!(history))
        .routes(routes!(force_leave))
}

/// Get the cluster status as seen by this node. It is marked stale if there is no quorum.
#[utoipa::path(
    get,
    path = "/api/v1/cluster/status",
    tag = "cluster",
    responses((status = OK, body = ClusterStatus), Problem)
)]
async fn status(State(node): HandlerState) -> Json<ClusterStatus> {
    let (mut status, survives) = tokio::join!(gather_status(&node), fault_tolerance::survey(&node));
    status.survives = survives;
    let mut zones = node.zones();
    for member in &mut status.nodes {
        member.zone = zones.remove(&member.name);
    }
    Json(status)
}

async fn gather_status(node: &LocalNode) -> ClusterStatus {
    match &node.cluster {
        ClusterHandle::Core(core) => {
            let this_node = this_node(node);
            match core.status().await {
                Some(report) => from_core_report(&report, this_node),
                None => without_cluster(&node.config, this_node),
            }
        }
        ClusterHandle::Replicant(replicant) => {
            let reports = replicant.reports().await;
            let mut members = Vec::new();
            let mut cluster = None;
            replicant.view(|view| {
                members = view.members().cloned().collect();
                cluster = view.cluster().cloned();
            });
            let this_node = this_node(node);
            match cluster {
                Some(cluster) => from_replicant_reports(&cluster, &members, &reports, this_node),
                None => without_cluster(&node.config, this_node),
            }
        }
    }
}

#[derive(Deserialize)]
struct HistoryQuery {
    limit: Option<u32>,
}

/// List the most recent membership events, oldest first.
#[utoipa::path(
    get,
    path = "/api/v1/cluster/history",
    tag = "cluster",
    params(("limit" = Option<u32>, Query, description = "Event count, 1-1000 (default 50)")),
    responses((status = OK, body = Vec<HistoryEvent>), Problem)
)]
async fn history(
    State(node): HandlerState,
    consistency: Consistency,
    QueryParams(query): QueryParams<HistoryQuery>,
) -> Result<Json<Vec<HistoryEvent>>, Problem> {
    let limit = PageRequest::check_limit(query.limit.unwrap_or(DEFAULT_HISTORY_LIMIT))?;
    let core = node.core()?;
    // Fetch the whole history: an event may identify a node only by ID, while its name appears in
    // an earlier event.
    let events = match consistency {
        Consistency::Linearizable => core
            .history(usize::MAX)
            .await
            .map_err(|error| problems::from_query_error(&error))?,
        Consistency::Stale => {
            let copy = |state: &ClusterState| {
                state
                    .events()
                    .map(|(at, event)| (at, event.clone()))
                    .collect()
            };
            node.read_with(consistency, copy).await?
        }
    };
    let offset = node.cluster.clock_offset();
    let mut events = history_events(&events, offset, |id| core.member_name(id));
    let excess = events.len().saturating_sub(limit as usize);
    Ok(Json(events.split_off(excess)))
}

/// Remove a node that is down. It cannot rejoin with its old data.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/force-leave",
    tag = "cluster",
    request_body = ForceLeaveRequest,
    responses((status = NO_CONTENT, description = "Node removed"), Problem)
)]
async fn force_leave(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<ForceLeaveRequest>,
) -> Result<StatusCode, Problem> {
    let core = node.core()?;
    let name = NodeName::new(request.name).map_err(Problem::usage)?;
    let target = name.to_string();
    let result = core.force_leave(name).await;
    result.map_err(|error| problems::from_leave_error(&error))?;
    node.audit(&caller, "cluster.force-leave", target).await;
    Ok(StatusCode::NO_CONTENT)
}

fn from_core_report(report: &ClusterReport, this_node: ThisNode) -> ClusterStatus {
    // Show a leader only if it currently reports itself as one; the last known leader may be down.
    let is_leader = |node: &NodeId| {
        report
            .reports
            .get(node)
            .is_some_and(|own| own.role == Role::Leader)
    };
    let node_name = |node: NodeId| {
        let member = report.members.iter().find(|member| member.id == node);
        member.map_or_else(|| node.to_string(), |member| member.name.to_string())
    };
    let to_u32 = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
    let cluster = report.cluster.as_ref();
    ClusterStatus {
        cluster_name: cluster.map_or_else(String::new, |cluster| cluster.name.to_string()),
        cluster_id: cluster.map(|cluster| cluster.id.to_string()),
        leader: report.metrics.leader.filter(is_leader).map(node_name),
        term: report.metrics.term,
        quorum: Quorum {
            alive: to_u32(report.voters_alive()),
            voters: to_u32(report.metrics.voters.len()),
            needed: to_u32(report.voters_needed()),
        },
        survives: None,
        stale: report.is_stale(),
        nodes: member_statuses(&report.members, &report.reports),
        this_node,
    }
}

/// Builds the status as seen by a replicant. A replicant has no Raft metrics, so the voters are
/// derived from the member list and everything else from the nodes' own reports.
fn from_replicant_reports(
    cluster: &Cluster,
    members: &[Member],
    reports: &BTreeMap<NodeId, NodeReport>,
    this_node: ThisNode,
) -> ClusterStatus {
    let leader = reports.values().find(|report| report.role == Role::Leader);
    // A *staying* core is one that is not leaving the cluster. It is a voter, or soon will be.
    let voters = members.iter().filter(|member| member.is_staying_core());
    let alive = voters
        .clone()
        .filter(|member| reports.contains_key(&member.id));
    let voters = voters.count() as u32;
    let alive = alive.count() as u32;
    let needed = voters / 2 + 1;
    ClusterStatus {
        cluster_name: cluster.name.to_string(),
        cluster_id: Some(cluster.id.to_string()),
        leader: leader.map(|report| report.name.to_string()),
        term: leader.map_or(0, |report| report.term),
        quorum: Quorum {
            alive,
            voters,
            needed,
        },
        survives: None,
        stale: leader.is_none() || alive < needed,
        nodes: member_statuses(members, reports),
        this_node,
    }
}

fn without_cluster(config: &Config, this_node: ThisNode) -> ClusterStatus {
    ClusterStatus {
        cluster_name: config.cluster.name.to_string(),
        cluster_id: None,
        leader: None,
        term: 0,
        quorum: Quorum {
            alive: 0,
            voters: 0,
            needed: 0,
        },
        survives: None,
        stale: true,
        nodes: Vec::new(),
        this_node,
    }
}

/// Lists the members, sorted by name. One without a report did not respond, and is shown as down.
fn member_statuses(members: &[Member], reports: &BTreeMap<NodeId, NodeReport>) -> Vec<NodeStatus> {
    // Lag is measured against the highest revision that any node reports.
    let max_applied = reports.values().map(|report| report.applied).max();
    let mut members: Vec<&Member> = members.iter().collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members
        .into_iter()
        .map(|member| member_status(member, reports.get(&member.id), max_applied.unwrap_or(0)))
        .collect()
}

fn member_status(member: &Member, report: Option<&NodeReport>, max_applied: u64) -> NodeStatus {
    NodeStatus {
        name: member.name.to_string(),
        id: member.id.to_string(),
        roles: role_names(member.roles),
        zone: None,
        state: report.map_or(NodeState::Down, |report| node_state(report.role)),
        suspended: member.is_suspended(),
        revision: report.map(|report| report.applied),
        lag: report.map(|report| max_applied.saturating_sub(report.applied)),
        clients: report.and_then(|report| report.clients),
        problems: report.map_or_else(Vec::new, |report| report.broker_problems.clone()),
        version: report
            .map_or(&member.version, |report| &report.version)
            .clone(),
        address: member.addresses.join(", "),
        disk_alarm: report.and_then(|report| disk_alarm(report.disk?)),
    }
}

pub(super) const fn node_state(role: Role) -> NodeState {
    match role {
        Role::Leader => NodeState::Leader,
        Role::Follower => NodeState::Follower,
        Role::Candidate => NodeState::Candidate,
        Role::Learner => NodeState::Learner,
        Role::Stopped => NodeState::Down,
        Role::Ready => NodeState::Ready,
        Role::CatchingUp => NodeState::CatchingUp,
        Role::Fenced => NodeState::Fenced,
    }
}

pub(super) const fn disk_alarm(disk: DiskState) -> Option<DiskAlarm> {
    match disk {
        DiskState::Ok => None,
        DiskState::Low => Some(DiskAlarm::Low),
        DiskState::Slow => Some(DiskAlarm::Slow),
    }
}

pub(super) fn role_names(node_roles: Roles) -> Vec<String> {
    let names = match node_roles {
        Roles::Core => &["core"][..],
        Roles::Replicant => &["replicant"],
        Roles::Both => &["core", "replicant"],
    };
    names.iter().map(ToString::to_string).collect()
}

/// Converts membership events for the API. Node IDs are resolved with `member_name`, or, for former
/// members, from the names recorded in other events.
fn history_events(
    events: &[(Revision, Event)],
    offset: ClockOffset,
    member_name: impl Fn(NodeId) -> Option<String>,
) -> Vec<HistoryEvent> {
    let names: BTreeMap<NodeId, &NodeName> = events
        .iter()
        .filter_map(|(_, event)| event_node(&event.kind))
        .collect();
    let node_name = |node: &NodeId| {
        let former_name = || names.get(node).map(ToString::to_string);
        let known_name = member_name(*node).or_else(former_name);
        known_name.unwrap_or_else(|| node.to_string())
    };
    events
        .iter()
        .map(|(revision, event)| HistoryEvent {
            revision: revision.get(),
            time: offset.format(event.time),
            event: match &event.kind {
                EventKind::VotersChanged { voters } => {
                    let mut voters: Vec<String> = voters.iter().map(node_name).collect();
                    voters.sort_unstable();
                    format!("voters changed to {}", voters.join(", "))
                }
                other => other.to_string(),
            },
            by: event.requested_by.as_ref().map(ToString::to_string),
        })
        .collect()
}

const fn event_node(event: &EventKind) -> Option<(NodeId, &NodeName)> {
    match event {
        EventKind::Admitted { node, name, .. }
        | EventKind::Up { node, name, .. }
        | EventKind::Down { node, name, .. }
        | EventKind::Suspended { node, name }
        | EventKind::Resumed { node, name }
        | EventKind::Leaving { node, name }
        | EventKind::Removed { node, name } => Some((*node, name)),
        EventKind::Formed { .. }
        | EventKind::VotersChanged { .. }
        | EventKind::Upgraded { .. }
        | EventKind::TokenCreated { .. }
        | EventKind::TokenRevoked { .. }
        | EventKind::AuthorityAdded { .. }
        | EventKind::AuthorityRemoved { .. } => None,
    }
}
