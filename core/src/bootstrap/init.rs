//! `quorate node init`: forms a new cluster with this node as its only member.
//!
//! With discovery, two safeguards keep a second cluster from forming: the node claims the ID with
//! the discovery backend, and refuses if it has already promised to another founder.

use std::sync::Arc;

use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::probe::BootstrapPromise;
use quorate_model::ids::ClusterId;

use crate::lifecycle::driver::Lifecycle;
use crate::local::bootstrap_mode::{BootstrapDiscovery, BootstrapMode};
use crate::local::context::NodeContext;
use crate::local::error::NodeError;
use crate::local::identity::{Candidacy, MembershipState, NodeIdentity};
use crate::local::identity_store::IdentityStore;
use crate::local::platform::{DiskError, FaultPoint};
use crate::membership::founding::{
    RETRY_DELAY, founding_membership, is_formed, single_node_membership,
};

#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error("this node is already in cluster {cluster}")]
    InCluster { cluster: String },
    #[error("this node is joining a cluster")]
    Joining,
    /// The node has a store that it cannot use, and that may be the only copy of a cluster.
    #[error("{damage}; a new cluster would replace this core's data")]
    HasEarlierData { damage: String },
    #[error("this node is stopping; it will resume forming its cluster after a restart")]
    Stopping,
    /// The discovery backend did not register this cluster, for example because it knows another.
    #[error("{0}")]
    ClaimFailed(String),
    /// During automatic bootstrap, this node agreed to be part of the cluster that `founder` forms.
    #[error("this node has already promised to form a cluster with {founder}")]
    Promised { founder: NodeName },
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Forms a single-node cluster and waits until that is committed. Must not be cancelled, which
/// could leave the cluster half formed.
pub(crate) async fn form_single_node_cluster(
    context: Arc<NodeContext>,
    store: Arc<IdentityStore>,
    lifecycle: Arc<Lifecycle>,
) -> Result<(), InitError> {
    let _membership_guard = lifecycle.lock_membership().await;
    let identity = store.get();
    if let Some(membership) = identity.membership() {
        let cluster = membership.cluster_name.to_string();
        return Err(InitError::InCluster { cluster });
    }
    if identity.pending_join.is_some() {
        return Err(InitError::Joining);
    }
    if let Some(damage) = identity.damage
        && context.platform.has_earlier_data()
    {
        return Err(InitError::HasEarlierData { damage });
    }
    let discovery = context.settings.bootstrap_mode.discovery();
    if discovery.is_some() {
        persist_cluster_id(&context, &store)
            .await
            .map_err(NodeError::from)?;
    }
    let state = store.get().state;
    if let Some(founder) = state.promised_founder() {
        let founder = founder.clone();
        return Err(InitError::Promised { founder });
    }
    let membership = single_node_membership(&context, &state)?;
    if let Some(discovery) = discovery {
        let claim_result = claim_cluster(&store, &**discovery, membership.cluster).await;
        claim_result
            .map_err(NodeError::from)?
            .map_err(InitError::ClaimFailed)?;
        context.fault_point(FaultPoint::BootstrapClaimed);
    }
    let update = store.update(|identity| {
        identity.state = MembershipState::InCluster(membership);
        identity.damage = None;
    });
    update.await.map_err(NodeError::from)?;
    let active = lifecycle.start_incarnation().await?;
    while !is_formed(active.core()) {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Chooses the new cluster's ID and persists it before it is claimed, so that a retry after a
/// lost response claims the same ID. A node that has left a cluster keeps the ID in
/// `claimed_cluster`; a new node keeps it in its promise to itself.
async fn persist_cluster_id(
    context: &NodeContext,
    store: &Arc<IdentityStore>,
) -> Result<(), DiskError> {
    let cluster = context.new_cluster_id();
    let update = store.update(move |identity| {
        if let MembershipState::Removed {
            claimed_cluster, ..
        } = &mut identity.state
        {
            claimed_cluster.get_or_insert(cluster);
        }
    });
    update.await?;
    promise_to_self(context, store).await
}

/// Makes this node a founder by promising to form a new cluster itself, unless it already has a
/// promise or is joining.
pub(crate) async fn promise_to_self(
    context: &NodeContext,
    store: &Arc<IdentityStore>,
) -> Result<(), DiskError> {
    let cluster = context.new_cluster_id();
    let founder_name = context.settings.name.clone();
    let update = store.update(move |identity| {
        if let MembershipState::Bootstrapping(candidacy) = &mut identity.state
            && candidacy.promise.is_none()
            && identity.pending_join.is_none()
        {
            candidacy.promise = Some(BootstrapPromise {
                founder: candidacy.node,
                founder_name,
                cluster,
            });
        }
    });
    update.await?;
    context.fault_point(FaultPoint::BootstrapProposed);
    Ok(())
}

/// Registers `cluster` as the only cluster with the discovery backend, if the backend stores
/// claims. The inner error says why the claim failed.
pub(crate) async fn claim_cluster(
    store: &Arc<IdentityStore>,
    discovery: &dyn BootstrapDiscovery,
    cluster: ClusterId,
) -> Result<Result<(), String>, DiskError> {
    // Record the attempt first, because the claim may succeed even if its response is lost.
    // With `may_have_claimed` set, this node keeps its promise: the backend may accept no other
    // cluster.
    let update = store.update(|identity| {
        if let MembershipState::Bootstrapping(candidacy) = &mut identity.state {
            candidacy.may_have_claimed |= discovery.stores_claims();
        }
    });
    update.await?;
    Ok(discovery.claim(cluster).await)
}

/// The state that the bootstrap mode prescribes for a node that has never been in a cluster.
/// `None` means no change.
pub(crate) fn initial_state(
    context: &NodeContext,
    identity: &NodeIdentity,
) -> Result<Option<MembershipState>, NodeError> {
    let state = &identity.state;
    Ok(match (state, &context.settings.bootstrap_mode) {
        (MembershipState::Restored { node }, _) => {
            let membership = founding_membership(context, *node, context.new_cluster_id(), 0)?;
            Some(MembershipState::InCluster(membership))
        }
        (MembershipState::Fresh, BootstrapMode::Discovery(_)) => {
            Some(MembershipState::Bootstrapping(Candidacy {
                node: context.new_node_id(),
                is_join_only: false,
                promise: None,
                may_have_claimed: false,
            }))
        }
        (MembershipState::Fresh | MembershipState::Bootstrapping(_), BootstrapMode::SingleNode) => {
            // An earlier run, with discovery, found the identity lost and wrote this one.
            if identity.damage.is_some() {
                return Err(NodeError::IdentityLost);
            }
            // An earlier run promised another core to help form its cluster. Breaking that
            // promise could result in two clusters.
            if let Some(founder) = state.promised_founder() {
                let founder = founder.clone();
                return Err(NodeError::AlreadyPromised { founder });
            }
            Some(MembershipState::InCluster(single_node_membership(
                context, state,
            )?))
        }
        _ => None,
    })
}
