//! Registers the current incarnation with the cluster and detects when the cluster ends it.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::profile::Profile;
use quorate_model::ids::Incarnation;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, RequestRejection};
use quorate_model::version::TooOld;
use quorate_transport::{Backoff, Refusal, Transport};
use tokio::sync::watch;

use crate::local::context::NodeContext;
use crate::peers::client::Peers;
use crate::raft::propose::proposer::ProposeError;
use crate::state::core::Core;
use crate::state::members::core_peers;

/// How often a non-voter contacts the other cores to find out whether it was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(3);
const PROFILE_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster's view of this node's current incarnation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IncarnationStatus {
    /// The cluster has not committed this incarnation's `MemberUp` yet.
    Unregistered,
    Up,
    /// The leader marked this incarnation down because its lease was not renewed in time.
    LeaseExpired,
    Removed,
    /// The cluster knows a later incarnation: this node's data was copied or restored from a
    /// backup.
    Superseded {
        detail: String,
    },
}

/// Registers this incarnation, retrying until the cluster accepts it, then monitors it. Publishes
/// each change through `status`, and returns when the incarnation has ended.
pub(crate) async fn register_and_monitor(
    context: Arc<NodeContext>,
    peers: Peers,
    transport: Transport,
    members_changed: watch::Receiver<u64>,
    status: watch::Sender<IncarnationStatus>,
) {
    let incarnation = transport.incarnation();
    let watch_state =
        register_and_watch_state(&context, &peers, incarnation, members_changed, &status);
    let final_status = tokio::select! {
        biased;
        final_status = wait_for_peer_refusal(&transport) => final_status,
        final_status = watch_state => final_status,
    };
    status.send_replace(final_status);
}

/// Fails if this core is a member of a cluster that is too old for it. A state from before its
/// admission does not count: a new core replays the cluster's past, with its earlier versions.
pub(crate) fn check_cluster_version(context: &NodeContext, core: &Core) -> Result<(), TooOld> {
    if !has_applied_admission(core) {
        return Ok(());
    }
    let protocols = context.settings.transport.protocols;
    core.read_local(|state| protocols.check_cluster(state.view()))
}

fn has_applied_admission(core: &Core) -> bool {
    core.read_local(|state| state.view().member(core.node()).is_some())
}

/// Waits until a core refuses this node's connection because it was removed or superseded.
async fn wait_for_peer_refusal(transport: &Transport) -> IncarnationStatus {
    let mut refusal_rx = transport.watch_eviction();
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

async fn register_and_watch_state(
    context: &NodeContext,
    peers: &Peers,
    incarnation: Incarnation,
    mut members_changed: watch::Receiver<u64>,
    status: &watch::Sender<IncarnationStatus>,
) -> IncarnationStatus {
    let core = peers.core();
    let mut backoff = Backoff::default();
    // Catch up before proposing `MemberUp`: once a node that serves clients is up, every SUBACK in
    // the cluster waits for that node to apply the subscription. A linearizable read succeeds only
    // when this node has applied everything that was committed before the read.
    // A new core also catches up, to learn the cluster version before it can become a voter.
    let must_catch_up = || core.config().serves_clients || !has_applied_admission(core);
    while must_catch_up() && core.read(|_| ()).await.is_err() {
        backoff.wait().await;
    }
    if let Err(error) = check_cluster_version(context, core) {
        context.fail(error);
        return std::future::pending().await;
    }
    backoff.reset();
    loop {
        match propose_up(context, core, incarnation).await {
            Ok(()) => break,
            Err(Some(final_status)) => return final_status,
            Err(None) => backoff.wait().await,
        }
    }
    report_profile(context, core).await;
    status.send_replace(IncarnationStatus::Up);
    loop {
        let node = core.node();
        // A stale read only delays detection: a removed node leaves a tombstone in the cluster
        // state, and a down record counts only if it is for this incarnation.
        let (is_removed, is_down) = core.read_local(|state| {
            let member = state.view().member(node);
            let is_down =
                member.is_some_and(|member| !member.is_up() && member.incarnation == incarnation);
            (state.has_tombstone(node), is_down)
        });
        if is_removed {
            return IncarnationStatus::Removed;
        }
        if is_down {
            return IncarnationStatus::LeaseExpired;
        }
        report_profile(context, core).await;
        tokio::select! {
            biased;
            result = members_changed.changed() => if result.is_err() {
                // No more entries will be applied: the incarnation is stopping.
                std::future::pending::<()>().await;
            },
            () = core.sleep_aligned(REMOVAL_CHECK_INTERVAL) => probe_for_removal(peers).await,
        }
    }
}

fn own_profile(context: &NodeContext) -> Profile {
    Profile {
        zone: context.settings.zone.clone(),
        log_replicas: context.settings.shard_replicas,
    }
}

/// Makes one attempt to bring this core's profile in the cluster state up to date.
async fn report_profile(context: &NodeContext, core: &Core) {
    let profile = own_profile(context);
    let is_outdated = core.read_local(|state| {
        let view = state.view();
        view.accepts_profiles() && view.profile(core.node()) != Some(&profile)
    });
    if !is_outdated {
        return;
    }
    let command = Command::SetProfile(Box::new(profile));
    if let Err(error) = core.propose_with_timeout(command, PROFILE_TIMEOUT).await {
        tracing::debug!(%error, "failed to report this core's profile; will retry");
    }
}

/// Contacts the other cores if this node is not a voter.
///
/// A non-voter makes no calls of its own and may never receive the entry that removes it. Every
/// core refuses connections from a removed node, and [`wait_for_peer_refusal`] detects that
/// refusal.
async fn probe_for_removal(peers: &Peers) {
    let core = peers.core();
    let node = peers.core().node();
    if core.metrics().voters.contains(&node) {
        return;
    }
    let cores = core.read_local(|state| core_peers(state, node));
    // Only the connection attempt matters, not the peer's status report.
    for peer in cores {
        peers.fetch_report(peer.node).await;
    }
}

/// Proposes `MemberUp` once. `Err(None)` means retry; `Err(Some(_))` means that the incarnation has
/// ended.
async fn propose_up(
    context: &NodeContext,
    core: &Core,
    incarnation: Incarnation,
) -> Result<(), Option<IncarnationStatus>> {
    let command = Command::MemberUp {
        max_version: context.settings.transport.protocols.max_cluster_version(),
        memory_limit: context.settings.memory_limit,
        incarnation,
        addresses: context.settings.advertise.clone(),
        version: context.settings.version.clone(),
    };
    match core.propose(command).await {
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
