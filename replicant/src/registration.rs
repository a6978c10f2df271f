//! Registers a replicant (a node outside Raft) with the cluster, then has its MQTT broker register
//! its clients and subscribed filters (a *resync*).
//!
//! Each registration is for one *incarnation*, a counter that increases when the node restarts or
//! rejoins. If the node fails to renew its lease (its time-limited permission to serve), the leader
//! marks it down. The node sees this in its *view*, the local copy of the cluster state, and
//! registers again under a new incarnation.

use std::sync::atomic::Ordering::Relaxed;

use quorate_model::ids::Incarnation;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply, RequestRejection};
use quorate_transport::{Backoff, Transport};

use crate::inner::{Inner, lock};
use crate::proposer::ProposeError;

/// Keeps the node registered. `inner` is the state shared by the replicant's tasks. Returns only
/// after a fatal error or on shutdown.
pub(crate) async fn run(inner: &Inner, transport: &Transport) {
    // Changes whenever the view advances.
    let mut applied = inner.applied.subscribe();
    // Wait for a valid view before registering. Once this node is up, every SUBACK in the cluster
    // waits until this node has applied the subscription, and fetching the view as a snapshot can
    // take a long time.
    while inner.needs_snapshot() {
        if applied.changed().await.is_err() {
            return;
        }
    }
    loop {
        if !register(inner, transport).await {
            return;
        }
        inner.is_registered.send_replace(true);
        while !is_marked_down(inner) {
            // The number of times that the view has been restored from a snapshot. A snapshot skips
            // changes that the broker would have acted on, so each one requires another resync.
            let snapshot_count = inner.snapshots();
            tokio::select! {
                // The observer is the broker.
                () = inner.settings.observer.resync() => {}
                // The cluster rejects requests from an incarnation that is down, so the resync
                // cannot finish.
                () = wait_until_marked_down(inner) => break,
            }
            // The resync counts only if no snapshot was installed while it ran. The node is not
            // ready to serve clients until `is_synced` is set.
            if snapshot_count == inner.snapshots() {
                inner.is_synced.send_replace(true);
                inner.update_readiness();
            }
            // Wait until the node has to register or resync again.
            while !is_marked_down(inner) && snapshot_count == inner.snapshots() {
                if applied.changed().await.is_err() {
                    return;
                }
            }
        }
        // The node marked itself down in order to shut down, so it must not rejoin.
        if inner.is_deregistering.load(Relaxed) {
            return std::future::pending().await;
        }
        tracing::warn!(
            old_incarnation = %inner.origin().incarnation,
            "lease expired; rejoining with a new incarnation"
        );
        inner.is_synced.send_replace(false);
        inner.is_registered.send_replace(false);
        lock(&inner.lease).revoke();
        inner.update_readiness();
        let expired = inner.origin().incarnation;
        if !start_next_incarnation(inner, transport, expired) {
            return;
        }
    }
}

/// Proposes `MemberUp` until it is accepted, moving to a higher incarnation if necessary. Returns
/// `false` on a fatal error.
async fn register(inner: &Inner, transport: &Transport) -> bool {
    let mut backoff = Backoff::default();
    loop {
        let up = Command::MemberUp {
            incarnation: inner.origin().incarnation,
            addresses: inner.settings.advertise.clone(),
            version: inner.settings.version.clone(),
        };
        // `Some` if the cluster rejected our incarnation; holds the one that it knows.
        let cluster_incarnation = match inner.propose(vec![up]).await {
            Ok(committed) => match committed.replies.first() {
                Some(Reply::Rejected(Rejection::IncarnationMismatch { current, .. })) => {
                    Some(*current)
                }
                Some(Reply::Rejected(rejection)) => {
                    tracing::error!(%rejection, "registration rejected by the cluster; retrying");
                    None
                }
                _ => return true,
            },
            Err(ProposeError::Rejected(
                RequestRejection::Down {
                    incarnation: cluster_incarnation,
                    ..
                }
                | RequestRejection::OldIncarnation {
                    current: cluster_incarnation,
                    ..
                },
            )) => Some(cluster_incarnation),
            Err(error) => {
                tracing::debug!(%error, "failed to register this incarnation; retrying");
                None
            }
        };
        if let Some(cluster_incarnation) = cluster_incarnation
            && !start_next_incarnation(inner, transport, cluster_incarnation)
        {
            return false;
        }
        backoff.wait().await;
    }
}

/// Moves to an incarnation above both the local one and `cluster_incarnation`. Returns `false` if
/// the new incarnation could not be saved to disk, which is fatal to the node.
fn start_next_incarnation(
    inner: &Inner,
    transport: &Transport,
    cluster_incarnation: Incarnation,
) -> bool {
    let is_saved = inner.update_identity(|identity| {
        identity.incarnation = identity.incarnation.max(cluster_incarnation).next();
    });
    if is_saved {
        transport.set_incarnation(inner.origin().incarnation);
    }
    is_saved
}

async fn wait_until_marked_down(inner: &Inner) {
    let mut applied = inner.applied.subscribe();
    // The sender lives as long as the node.
    while !is_marked_down(inner) && applied.changed().await.is_ok() {}
}

/// Whether the view shows the current incarnation of this node as down.
fn is_marked_down(inner: &Inner) -> bool {
    let origin = inner.origin();
    let replica = inner.replica();
    let view = replica.as_ref().map(|replica| replica.view());
    let member = view.and_then(|view| view.member(origin.node));
    member.is_some_and(|member| !member.is_up() && member.incarnation == origin.incarnation)
}
