//! The last stage of a join: a *core* (a node that takes part in Raft) that has been admitted to
//! the cluster waits to catch up and be promoted to voter.
//!
//! It must become a voter both in the Raft group of the cluster state and in each *shard* of the
//! *message log*, which stores messages for persistent sessions. The leaders do the promotion. This
//! task only reports progress to the operator and records completion.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::control::{self, REPORT_TIMEOUT};
use crate::membership::operation::{MembershipOperation, OperationProgress, OperationStep};
use crate::metrics::CoreMetrics;
use crate::node::active_member::ActiveMember;
use crate::node::core_node::NodeInner;
use crate::node::identity::{MemberStage, MembershipState};
use crate::node::platform::FaultPoint;
use quorate_model::message_log::LogLayout;
use quorate_model::protocol::control::{ControlRequest, ControlResponse};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the cluster has marked this node up and it is a voter in every Raft group, then
/// persists that the join is complete. Runs again after each restart until then.
///
/// `inner` is the node's long-lived state, and `active` holds the Raft groups and transport of its
/// current incarnation (run).
pub(crate) async fn run(inner: Arc<NodeInner>, active: Arc<ActiveMember>) {
    publish_progress(&inner, MembershipOperation::new(OperationStep::CatchingUp));
    let incarnation = inner.identity().incarnation;
    let mut was_registered = false;
    // Zero until the leader has reported it.
    let mut leader_last_index = 0;
    let mut last_fetched_at = Instant::now();
    loop {
        let metrics = active.core.metrics();
        // `active.core` is the cluster state's Raft group. `read_stale` reads the local copy of
        // that state, which may miss recent commits; that only delays completion.
        let is_up = active.core.read_stale(|state| {
            let member = state.view().member(active.node);
            member.is_some_and(|member| member.is_up() && member.incarnation == incarnation)
        });
        if is_up.value && !was_registered {
            was_registered = true;
            // At a fault point, a test may crash or pause the node.
            inner
                .context
                .platform
                .fault_point(FaultPoint::JoinAnnounced);
        }
        // The layout, which includes the number of shards, is a setting in the cluster state.
        // Without it there are no shards to wait for.
        let has_message_log = active
            .core
            .read_stale(|state| LogLayout::from_view(state.view()).is_some());
        let has_joined_shards = !has_message_log.value || active.shards.is_voter_in_all();
        if is_up.value && metrics.voters.contains(&active.node) && has_joined_shards {
            break;
        }
        // The timeout for fetching the leader's status report doubles as the refresh interval.
        if leader_last_index == 0 || last_fetched_at.elapsed() >= REPORT_TIMEOUT {
            last_fetched_at = Instant::now();
            leader_last_index = fetch_leader_last_index(&active, &metrics)
                .await
                .unwrap_or(leader_last_index);
        }
        let applied_index = metrics.applied.map_or(0, |applied| applied.get());
        let is_caught_up =
            is_up.value && applied_index >= leader_last_index && leader_last_index > 0;
        let operation = MembershipOperation {
            step: if is_caught_up {
                OperationStep::Promoting
            } else {
                OperationStep::CatchingUp
            },
            progress: (leader_last_index > 0).then_some(OperationProgress {
                done: applied_index.min(leader_last_index),
                total: leader_last_index,
            }),
            last_error: peer_refusal(&inner, &active, &metrics),
            outcome: None,
        };
        publish_progress(&inner, operation);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    inner.context.platform.fault_point(FaultPoint::JoinPromoted);
    let update = inner.update_identity(|identity| {
        if let MembershipState::InCluster(membership) = &mut identity.state {
            membership.stage = MemberStage::Member;
        }
    });
    if let Err(error) = update.await {
        return inner.report_fatal_error(error.to_string());
    }
    let identity = inner.identity();
    let cluster = identity
        .membership()
        .map_or_else(String::new, |membership| {
            membership.cluster_name.to_string()
        });
    let cluster_id = identity
        .membership()
        .map(|membership| tracing::field::display(membership.cluster));
    tracing::info!(cluster, cluster_id, "joined cluster as a voter");
    let operation = MembershipOperation {
        outcome: Some(Ok(format!("joined the cluster {cluster}"))),
        ..MembershipOperation::new(OperationStep::Promoting)
    };
    publish_progress(&inner, operation);
}

/// While no leader is known, returns a peer's reason for refusing this node's connections, if any.
fn peer_refusal(inner: &NodeInner, active: &ActiveMember, metrics: &CoreMetrics) -> Option<String> {
    if metrics.leader.is_some() {
        return None;
    }
    let identity = inner.identity();
    let mut peers = identity.membership()?.peers.iter();
    peers.find_map(|peer| {
        let refusal = active.transport.persistent_refusal(peer.node)?;
        Some(format!("{}: {refusal}", peer.name))
    })
}

/// Publishes join progress, unless a leave has started since, whose progress takes precedence.
fn publish_progress(inner: &NodeInner, next: MembershipOperation) {
    inner.operation.send_if_modified(|operation| {
        let is_joining = operation
            .as_ref()
            .is_none_or(|operation| operation.step.is_joining());
        if is_joining {
            *operation = Some(next);
        }
        is_joining
    });
}

/// Asks the leader for its status report, and returns the index of its last log entry.
async fn fetch_leader_last_index(active: &ActiveMember, metrics: &CoreMetrics) -> Option<u64> {
    let leader = metrics.leader.filter(|leader| *leader != active.node)?;
    let request = ControlRequest::Report;
    match control::call(&active.transport, leader, &request, REPORT_TIMEOUT).await {
        Ok(ControlResponse::Report(report)) => Some(report.last_log),
        _ => None,
    }
}
