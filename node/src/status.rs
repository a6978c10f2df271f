//! Converts internal cluster state into the admin API's `ClusterStatus` and `HistoryEvent`s.
//!
//! Cores are the Raft members; replicants only replicate the cluster state from a core. A revision
//! is an index in the Raft log of the cluster state. Each node that responds to a status query
//! sends a `NodeReport` with its role and applied revision; a member without one is shown as down.
//! A node is *fenced* when its lease, the leader's permission to serve clients, may have expired.

use std::collections::BTreeMap;

use quorate_admin::api::{ClusterStatus, HistoryEvent, NodeState, NodeStatus, Quorum, ThisNode};
use quorate_conf::Config;
use quorate_core::Role;
use quorate_core::{ClusterReport, NodeReport, Phase};
use quorate_model::cluster::Cluster;
use quorate_model::cluster::event::{Event, EventKind};
use quorate_model::cluster::member::{Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{NodeId, Revision};
use quorate_replicant::Readiness;

/// Builds the status as seen by a core. `cluster_report` holds that core's own Raft metrics, the
/// member list, and the reports of the members that responded.
pub(crate) fn from_core_report(
    cluster_report: &ClusterReport,
    this_node: ThisNode,
) -> ClusterStatus {
    // Show a leader only if it currently reports itself as one; the last known leader may be down.
    let is_leader = |node: &NodeId| {
        let report = cluster_report.reports.get(node);
        report.is_some_and(|report| report.role == Role::Leader)
    };
    let leader = cluster_report.metrics.leader.filter(is_leader);
    let node_name = |node: NodeId| {
        let member = cluster_report
            .members
            .iter()
            .find(|member| member.id == node);
        member.map_or_else(|| node.to_string(), |member| member.name.to_string())
    };
    // Lag is measured against the highest revision that any node reports.
    let max_applied = cluster_report
        .reports
        .values()
        .map(|report| report.applied)
        .max()
        .unwrap_or(0);
    let to_u32 = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
    let mut members: Vec<&Member> = cluster_report.members.iter().collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    ClusterStatus {
        cluster_name: cluster_report
            .cluster
            .as_ref()
            .map_or_else(String::new, |cluster| cluster.name.to_string()),
        cluster_id: cluster_report
            .cluster
            .as_ref()
            .map(|cluster| cluster.id.to_string()),
        leader: leader.map(node_name),
        term: cluster_report.metrics.term,
        quorum: Quorum {
            alive: to_u32(cluster_report.voters_alive()),
            voters: to_u32(cluster_report.metrics.voters.len()),
            needed: to_u32(cluster_report.voters_needed()),
        },
        // Without a leader or a reachable quorum, the status may be out of date.
        stale: cluster_report.is_stale(),
        nodes: members
            .into_iter()
            .map(|member| {
                member_status(member, cluster_report.reports.get(&member.id), max_applied)
            })
            .collect(),
        this_node,
    }
}

/// Builds the status as seen by a replicant. A replicant has no Raft metrics, so the voters are
/// derived from the member list and everything else from the nodes' own reports.
pub(crate) fn from_replicant_reports(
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
    let (voters, alive) = (voters.count() as u32, alive.count() as u32);
    let needed = voters / 2 + 1;
    let max_applied = reports.values().map(|report| report.applied).max();
    let mut members: Vec<&Member> = members.iter().collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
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
        stale: leader.is_none() || alive < needed,
        nodes: members
            .into_iter()
            .map(|member| member_status(member, reports.get(&member.id), max_applied.unwrap_or(0)))
            .collect(),
        this_node,
    }
}

pub(crate) const fn describe_readiness(readiness: Readiness) -> &'static str {
    match readiness {
        Readiness::NotJoined => "not in a cluster yet",
        Readiness::CatchingUp => "catching up",
        Readiness::Ready => "ready",
        Readiness::Fenced => "fenced: its lease was not renewed in time",
        Readiness::Stopping => "stopping",
    }
}

/// Builds the status of a node that is not in a cluster.
pub(crate) fn without_cluster(config: &Config, this_node: ThisNode) -> ClusterStatus {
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
        stale: true,
        nodes: Vec::new(),
        this_node,
    }
}

fn member_status(member: &Member, report: Option<&NodeReport>, max_applied: u64) -> NodeStatus {
    NodeStatus {
        name: member.name.to_string(),
        id: member.id.to_string(),
        roles: role_names(member.roles),
        state: report.map_or(NodeState::Down, |report| match report.role {
            Role::Leader => NodeState::Leader,
            Role::Follower => NodeState::Follower,
            Role::Candidate => NodeState::Candidate,
            Role::Learner => NodeState::Learner,
            Role::Stopped => NodeState::Down,
            Role::Ready => NodeState::Ready,
            Role::CatchingUp => NodeState::CatchingUp,
            Role::Fenced => NodeState::Fenced,
        }),
        revision: report.map(|report| report.applied),
        lag: report.map(|report| max_applied.saturating_sub(report.applied)),
        clients: report.and_then(|report| report.clients),
        version: report
            .map_or(&member.version, |report| &report.version)
            .clone(),
        address: member.addresses.join(", "),
    }
}

fn role_names(node_roles: Roles) -> Vec<String> {
    let names = match node_roles {
        Roles::Core => &["core"][..],
        Roles::Replicant => &["replicant"],
        Roles::Both => &["core", "replicant"],
    };
    names.iter().map(ToString::to_string).collect()
}

/// Converts membership events for the API. Node IDs are resolved with `member_name`, or, for former
/// members, from the names recorded in other events.
pub(crate) fn history(
    events: &[(Revision, Event)],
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
            time: event.time.rfc3339(),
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

/// Returns the node that an event is about, if any.
const fn event_node(event: &EventKind) -> Option<(NodeId, &NodeName)> {
    match event {
        EventKind::Admitted { node, name, .. }
        | EventKind::Up { node, name, .. }
        | EventKind::Down { node, name, .. }
        | EventKind::Leaving { node, name }
        | EventKind::Removed { node, name } => Some((*node, name)),
        EventKind::Formed { .. }
        | EventKind::VotersChanged { .. }
        | EventKind::TokenCreated { .. }
        | EventKind::TokenRevoked { .. }
        | EventKind::AuthorityAdded { .. }
        | EventKind::AuthorityRemoved { .. } => None,
    }
}

pub(crate) const fn describe_phase(phase: &Phase) -> &'static str {
    match phase {
        Phase::Idle => "not in a cluster",
        Phase::Joining => "joining a cluster",
        Phase::Member => "a member",
        Phase::Leaving => "leaving its cluster",
        Phase::Removed => "no longer in a cluster",
    }
}
