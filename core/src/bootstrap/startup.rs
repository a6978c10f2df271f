//! Prepares the persistent identity of a core (a node that is a Raft member) at startup: validates
//! it against the configuration and increments the incarnation, a counter of the node's runs. Also
//! creates the credentials of a *founder*, the core that creates a new cluster.

use quorate_model::cluster::authority::SecretKey;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_transport::admission::StoredCredentials;
use quorate_transport::{CertificateAuthority, NodeKey, PeerIdentity, Subject};

use crate::node::core_node::{NodeContext, NodeSettings};
use crate::node::error::NodeError;
use crate::node::identity::{Candidacy, MemberStage, Membership, MembershipState, NodeIdentity};

/// Loads or creates the identity, checks it against the configuration, and persists it with the
/// next incarnation.
pub(crate) fn prepare_identity(context: &NodeContext) -> Result<NodeIdentity, NodeError> {
    let settings = &context.settings;
    let stored = context.platform.load_identity()?;
    let mut identity = stored.unwrap_or_else(|| NodeIdentity {
        name: settings.name.clone(),
        incarnation: Incarnation::new(0),
        state: MembershipState::Fresh,
        pending_join: None,
        is_superseded: false,
    });
    // The cluster has seen a later incarnation of this node, so this data is a stale copy.
    if identity.is_superseded {
        return Err(NodeError::Superseded);
    }
    if identity.name != settings.name {
        return Err(NodeError::NameMismatch {
            stored: identity.name,
            configured: settings.name.clone(),
        });
    }
    if let Some(membership) = identity.membership()
        && membership.roles != settings.roles
    {
        return Err(NodeError::RolesMismatch {
            stored: membership.roles,
            configured: settings.roles,
        });
    }
    // `cluster_name` is the cluster's actual name, and `configured_cluster_name` is the name that
    // was in this node's configuration when it joined. They can differ, because a node may keep the
    // configuration of a cluster that it had formed earlier. Either name is accepted.
    if let Some(membership) = identity.membership()
        && ![
            &membership.cluster_name,
            &membership.configured_cluster_name,
        ]
        .contains(&&settings.cluster_name)
    {
        return Err(NodeError::ClusterNameMismatch {
            stored: membership.cluster_name.clone(),
            configured: settings.cluster_name.clone(),
        });
    }
    check_external_certificate(settings)?;
    identity.incarnation = identity.incarnation.next();
    context.platform.save_identity(&identity)?;
    Ok(identity)
}

/// Checks that a certificate from an external CA matches this node's name and roles.
fn check_external_certificate(settings: &NodeSettings) -> Result<(), NodeError> {
    let Some(pki) = &settings.pki else {
        return Ok(());
    };
    let identity = pki.identity();
    if identity.subject == Subject::Name(settings.name.clone()) && identity.roles == settings.roles
    {
        return Ok(());
    }
    Err(NodeError::CertificateMismatch {
        certificate: identity.to_string(),
        name: settings.name.clone(),
        roles: settings.roles,
    })
}

/// Creates the membership for a new single-node cluster. Reuses the cluster ID that an earlier,
/// unfinished attempt to form a cluster has persisted, if any.
pub(crate) fn single_node_membership(
    context: &NodeContext,
    state: &MembershipState,
) -> Result<Membership, NodeError> {
    let (node, cluster) = match state {
        // An unfinished bootstrap, in which new cores agree on a founder, left a `promise`: this
        // node's durable choice of a founder and a cluster ID. Callers have checked that the chosen
        // founder is this node.
        MembershipState::Bootstrapping(Candidacy {
            promise: Some(promise),
            ..
        }) => (promise.founder, promise.cluster),
        // The node has left a cluster, and an unfinished `quorate node init` chose this ID.
        MembershipState::Removed {
            claimed_cluster: Some(cluster),
            ..
        } => (new_node_id(context), *cluster),
        _ => (
            new_node_id(context),
            ClusterId::new(context.platform.random()),
        ),
    };
    founding_membership(context, node, cluster)
}

/// Creates the membership of a cluster's founder, with a new CA and a node certificate signed by
/// it.
pub(crate) fn founding_membership(
    context: &NodeContext,
    node: NodeId,
    cluster: ClusterId,
) -> Result<Membership, NodeError> {
    let now = context.clock.now();
    // A cluster's first CA has serial 1.
    let authority = CertificateAuthority::generate(cluster, 1, now)?;
    let key = NodeKey::generate()?;
    let identity = PeerIdentity::for_node(cluster, node, context.settings.roles);
    let certificate = authority.issue(&identity, &key.public(), now)?;
    Ok(Membership {
        cluster,
        cluster_name: context.settings.cluster_name.clone(),
        configured_cluster_name: context.settings.cluster_name.clone(),
        node,
        roles: context.settings.roles,
        // Slots stagger the cores' election timeouts; the founder takes the first.
        election_slot: 0,
        // Keep the CA's key until it is committed to the cluster state.
        stage: MemberStage::Forming(SecretKey::new(authority.key_bytes().to_vec())),
        credentials: StoredCredentials {
            key: SecretKey::new(key.bytes().to_vec()),
            certificate: certificate.to_vec(),
            authorities: vec![(1, authority.certificate().to_vec())],
            issued_at: now,
        },
        peers: Vec::new(),
    })
}

pub(crate) fn new_node_id(context: &NodeContext) -> NodeId {
    NodeId::from_random(context.platform.random() as u64)
}
