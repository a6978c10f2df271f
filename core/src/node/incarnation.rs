//! Registers the current incarnation of a core (Raft member) with the cluster and detects when the
//! cluster ends it.
//!
//! An incarnation is one run of a node, from a start or rejoin until it stops, is removed, or fails
//! to renew its *lease* (its time-limited permission to serve clients) with the leader. The cluster
//! rejects requests from older incarnations. `ActiveMember` holds the Raft member, transport and
//! tasks of the current incarnation. `ActiveMember::core` is the handle to the replicated cluster
//! state, and `read_stale` reads the local copy, which may miss recent writes.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::Incarnation;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, RequestRejection};
use quorate_transport::{Backoff, Refusal};
use tokio::sync::watch;

use crate::membership::admission;
use crate::node::active_member::{ActiveMember, SHUTDOWN_TIMEOUT};
use crate::node::core_node::NodeContext;
use crate::raft::propose::proposer::ProposeError;

/// How often a non-voter contacts the other cores to find out whether it was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The cluster's view of this node's current incarnation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IncarnationStatus {
    /// The cluster has not committed this incarnation's `MemberUp` yet.
    Unregistered,
    Up,
    /// The leader marked this incarnation down because its lease was not renewed in time.
    LeaseExpired,
    /// The cluster has removed the node.
    Removed,
    /// The cluster knows a later incarnation: this node's data was copied or restored from a
    /// backup.
    Superseded {
        detail: String,
    },
}

impl ActiveMember {
    /// Marks this node down on shutdown if it serves clients, so that other nodes need not wait for
    /// its lease to expire.
    pub(crate) async fn report_down(&self) {
        let serves_clients = self.core.read_stale(|state| {
            let member = state.view().member(self.node);
            // Replicant is the role of serving MQTT clients, which a core may also have.
            member.is_some_and(|member| member.roles.is_replicant())
        });
        if serves_clients.value && *self.status.borrow() == IncarnationStatus::Up {
            let command = Command::MemberDown {
                node: self.node,
                incarnation: self.transport.incarnation(),
            };
            // Best effort: without a quorum, the lease simply expires.
            let _ = self
                .core
                .propose_with_timeout(command, SHUTDOWN_TIMEOUT)
                .await;
        }
    }
}

/// Registers this incarnation, retrying until the cluster accepts it, then monitors it. Publishes
/// each change through `status`, and returns when the incarnation has ended.
pub(crate) async fn register_and_monitor(
    context: Arc<NodeContext>,
    active: Arc<ActiveMember>,
    incarnation: Incarnation,
    status: watch::Sender<IncarnationStatus>,
) {
    let final_status = tokio::select! {
        biased;
        final_status = wait_for_peer_refusal(&active) => final_status,
        final_status = register_and_watch_state(&context, &active, incarnation, &status) => final_status,
    };
    status.send_replace(final_status);
}

/// Waits until a core refuses this node's connection because it was removed or superseded.
async fn wait_for_peer_refusal(active: &ActiveMember) -> IncarnationStatus {
    let mut refusal_rx = active.transport.watch_eviction();
    let refusal = refusal_rx.wait_for(Option::is_some).await;
    let refusal = refusal.ok().and_then(|current| current.clone());
    match refusal {
        Some(Refusal::Removed { .. }) => IncarnationStatus::Removed,
        // The only other refusal that `watch_eviction` reports is for an outdated incarnation.
        Some(refusal) => superseded(refusal.to_string()),
        // The transport has stopped, so this task is about to be cancelled.
        None => std::future::pending().await,
    }
}

/// Registers this incarnation, then waits until the cluster state shows it as down or removed.
async fn register_and_watch_state(
    context: &NodeContext,
    active: &ActiveMember,
    incarnation: Incarnation,
    status: &watch::Sender<IncarnationStatus>,
) -> IncarnationStatus {
    // Notified whenever an applied entry or a snapshot changes the cluster's members.
    let mut members_changed = active.peer_sync.subscribe();
    let mut backoff = Backoff::default();
    loop {
        match propose_up(context, active, incarnation).await {
            Ok(()) => break,
            Err(Some(final_status)) => return final_status,
            Err(None) => backoff.wait().await,
        }
    }
    status.send_replace(IncarnationStatus::Up);
    loop {
        let node = active.node;
        // A stale read only delays detection: a removed node leaves a tombstone in the cluster
        // state, and a down record counts only if it is for this incarnation.
        let (is_removed, is_down) = active
            .core
            .read_stale(|state| {
                let member = state.view().member(node);
                let is_down = member
                    .is_some_and(|member| !member.is_up() && member.incarnation == incarnation);
                (state.has_tombstone(node), is_down)
            })
            .value;
        if is_removed {
            return IncarnationStatus::Removed;
        }
        if is_down {
            return IncarnationStatus::LeaseExpired;
        }
        tokio::select! {
            biased;
            result = members_changed.changed() => if result.is_err() {
                // No more entries will be applied: the incarnation is stopping.
                std::future::pending::<()>().await;
            },
            () = tokio::time::sleep(REMOVAL_CHECK_INTERVAL) => probe_for_removal(active).await,
        }
    }
}

/// Contacts the other cores if this node is not a voter.
///
/// A non-voter makes no calls of its own and may never receive the entry that removes it. Every
/// core refuses connections from a removed node, and [`wait_for_peer_refusal`] detects that
/// refusal.
async fn probe_for_removal(active: &ActiveMember) {
    let node = active.node;
    if active.core.metrics().voters.contains(&node) {
        return;
    }
    let peers = active
        .core
        .read_stale(|state| admission::core_peers(state, node));
    // Only the connection attempt matters, not the peer's status report.
    for peer in peers.value {
        active.control.fetch_report(peer.node).await;
    }
}

/// Proposes `MemberUp` once. `Err(None)` means retry; `Err(Some(_))` means that the incarnation has
/// ended.
async fn propose_up(
    context: &NodeContext,
    active: &ActiveMember,
    incarnation: Incarnation,
) -> Result<(), Option<IncarnationStatus>> {
    let command = Command::MemberUp {
        incarnation,
        addresses: context.settings.advertise.clone(),
        version: context.settings.version.clone(),
    };
    match active.core.propose(command).await {
        Ok(committed) => match committed.reply.into_result() {
            Err(Rejection::IncarnationMismatch { current, .. }) => Err(Some(superseded(format!(
                "the latest incarnation is {current}"
            )))),
            Err(rejection) => {
                tracing::error!(%incarnation, %rejection, "cluster refused to mark this node up; retrying");
                Err(None)
            }
            Ok(_) => Ok(()),
        },
        Err(ProposeError::Rejected(RequestRejection::Removed { .. })) => {
            Err(Some(IncarnationStatus::Removed))
        }
        Err(ProposeError::Rejected(RequestRejection::Down { .. })) => {
            Err(Some(IncarnationStatus::LeaseExpired))
        }
        Err(ProposeError::Rejected(rejection @ RequestRejection::OldIncarnation { .. })) => {
            Err(Some(superseded(rejection.to_string())))
        }
        // For example, the cluster is not formed yet, or the leader does not know this node yet.
        Err(_) => Err(None),
    }
}

fn superseded(detail: String) -> IncarnationStatus {
    IncarnationStatus::Superseded { detail }
}
