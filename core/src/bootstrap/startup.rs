//! What a start does before the node lives: who it is, and in which life.

use quorate_model::cluster::authority::SecretKey;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_transport::admission::StoredCredentials;
use quorate_transport::{CertificateAuthority, NodeKey, PeerIdentity, Subject};

use crate::node::core_node::{NodeContext, NodeSettings};
use crate::node::error::NodeError;
use crate::node::identity::{Candidacy, MemberStage, Membership, MembershipState, NodeIdentity};

/// Reads the identity, or makes the first one, and counts this life.
pub(crate) fn begin_life(world: &NodeContext) -> Result<NodeIdentity, NodeError> {
    let settings = &world.settings;
    let stored = world.surroundings.load_identity()?;
    let mut identity = stored.unwrap_or_else(|| NodeIdentity {
        name: settings.name.clone(),
        incarnation: Incarnation::new(0),
        standing: MembershipState::Fresh,
        joining: None,
        is_outlived: false,
    });
    if identity.is_outlived {
        return Err(NodeError::Outlived);
    }
    if identity.name != settings.name {
        return Err(NodeError::OtherName {
            stored: identity.name,
            configured: settings.name.clone(),
        });
    }
    if let Some(membership) = identity.membership()
        && membership.roles != settings.roles
    {
        return Err(NodeError::OtherRoles {
            stored: membership.roles,
            configured: settings.roles,
        });
    }
    if let Some(membership) = identity.membership()
        && ![&membership.cluster_name, &membership.configured_name]
            .contains(&&settings.cluster_name)
    {
        return Err(NodeError::OtherCluster {
            stored: membership.cluster_name.clone(),
            configured: settings.cluster_name.clone(),
        });
    }
    check_pki(settings)?;
    identity.incarnation = identity.incarnation.next();
    world.surroundings.save_identity(&identity)?;
    Ok(identity)
}

/// A certificate of the operator's own has to speak for this node.
fn check_pki(settings: &NodeSettings) -> Result<(), NodeError> {
    let Some(pki) = &settings.pki else {
        return Ok(());
    };
    let identity = pki.identity();
    if identity.subject == Subject::Name(settings.name.clone()) && identity.roles == settings.roles
    {
        return Ok(());
    }
    Err(NodeError::OtherCertificate {
        certificate: identity.to_string(),
        name: settings.name.clone(),
        roles: settings.roles,
    })
}

/// A membership of a cluster that this node makes, and has for itself: of the one that it was to
/// form before, if there is one.
pub(crate) fn lone_membership(
    world: &NodeContext,
    standing: &MembershipState,
) -> Result<Membership, NodeError> {
    let (node, cluster) = match standing {
        MembershipState::Waiting(Candidacy {
            promise: Some(own), ..
        }) => (own.founder, own.cluster),
        MembershipState::Out {
            claims: Some(cluster),
            ..
        } => (new_node_id(world), *cluster),
        _ => (
            new_node_id(world),
            ClusterId::new(world.surroundings.random()),
        ),
    };
    founding_membership(world, node, cluster)
}

pub(crate) fn founding_membership(
    world: &NodeContext,
    node: NodeId,
    cluster: ClusterId,
) -> Result<Membership, NodeError> {
    let now = world.clock.now();
    let authority = CertificateAuthority::make(cluster, 1, now)?;
    let key = NodeKey::generate()?;
    let identity = PeerIdentity::of_node(cluster, node, world.settings.roles);
    let certificate = authority.issue(&identity, &key.public(), now)?;
    Ok(Membership {
        cluster,
        cluster_name: world.settings.cluster_name.clone(),
        configured_name: world.settings.cluster_name.clone(),
        node,
        roles: world.settings.roles,
        election_slot: 0,
        stage: MemberStage::Forming(SecretKey::new(authority.key_bytes().to_vec())),
        credentials: StoredCredentials {
            key: SecretKey::new(key.bytes().to_vec()),
            certificate: certificate.to_vec(),
            authorities: vec![(1, authority.certificate().to_vec())],
            issued: now,
        },
        peers: Vec::new(),
    })
}

pub(crate) fn new_node_id(world: &NodeContext) -> NodeId {
    NodeId::drawn(world.surroundings.random() as u64)
}
