//! The last stage of a join: an admitted core waits to become a voter in its Raft groups. The
//! leaders do the promotion; this task only reports progress and records completion.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::Origin;

use tokio::time::Instant;

use crate::local::context::NodeContext;
use crate::local::identity::MemberStage;
use crate::local::identity_store::IdentityStore;
use crate::local::platform::FaultPoint;
use crate::membership::operation::{
    MembershipOperation, OperationProgress, OperationStatus, OperationStep,
};
use crate::message_log::shards::Shards;
use crate::metrics::CoreMetrics;
use crate::peers::client::{Peers, REPORT_TIMEOUT};
use crate::state::members::is_live;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the cluster has marked this node up and it is a voter in its Raft groups, then
/// persists that the join is complete. Runs again after each restart until then.
pub(crate) async fn run(
    context: Arc<NodeContext>,
    identity: Arc<IdentityStore>,
    status: OperationStatus,
    peers: Peers,
    shards: Arc<Shards>,
) {
    status.publish_join_progress(MembershipOperation::new(OperationStep::CatchingUp));
    let core = peers.core();
    let incarnation = identity.get().incarnation;
    let node = core.node();
    let mut was_registered = false;
    // Zero until the leader has reported it.
    let mut leader_last_index = 0;
    let mut last_fetched_at = Instant::now();
    loop {
        let metrics = core.metrics();
        // A stale read only delays completion.
        let is_up = core.read_local(|state| is_live(state, Origin { node, incarnation }));
        if is_up && !was_registered {
            was_registered = true;
            context.fault_point(FaultPoint::JoinAnnounced);
        }
        if is_up && metrics.voters.contains(&node) && shards.is_voter_where_needed(core) {
            break;
        }
        // The timeout for fetching the leader's status report doubles as the refresh interval.
        if leader_last_index == 0 || last_fetched_at.elapsed() >= REPORT_TIMEOUT {
            last_fetched_at = Instant::now();
            leader_last_index = fetch_leader_last_index(&peers, &metrics)
                .await
                .unwrap_or(leader_last_index);
        }
        let applied_index = metrics.applied.unwrap_or(0);
        let is_caught_up = is_up && applied_index >= leader_last_index && leader_last_index > 0;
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
            last_error: peer_refusal(&identity, &peers, &metrics),
            outcome: None,
        };
        status.publish_join_progress(operation);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    context.fault_point(FaultPoint::JoinPromoted);
    let update = identity.update_membership(|membership| membership.stage = MemberStage::Member);
    if let Err(error) = update.await {
        return context.fail(error);
    }
    let Some(membership) = identity.membership() else {
        return;
    };
    let cluster = membership.cluster_name.to_string();
    tracing::info!(cluster, cluster_id = %membership.cluster, "joined cluster as a voter");
    let operation = MembershipOperation {
        outcome: Some(Ok(format!("joined the cluster {cluster}"))),
        ..MembershipOperation::new(OperationStep::Promoting)
    };
    status.publish_join_progress(operation);
}

/// While no leader is known, returns a peer's reason for refusing this node's connections, if any.
fn peer_refusal(identity: &IdentityStore, peers: &Peers, metrics: &CoreMetrics) -> Option<String> {
    if metrics.leader.is_some() {
        return None;
    }
    let membership = identity.membership()?;
    let transport = peers.transport().get()?;
    membership.peers.iter().find_map(|peer| {
        let refusal = transport.persistent_refusal(peer.node)?;
        Some(format!("{}: {refusal}", peer.name))
    })
}

async fn fetch_leader_last_index(peers: &Peers, metrics: &CoreMetrics) -> Option<u64> {
    let leader = metrics.leader.filter(|leader| *leader != metrics.node)?;
    Some(peers.fetch_report(leader).await?.last_log)
}
