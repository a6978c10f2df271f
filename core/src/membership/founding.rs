//! Creates a new cluster with this core, its *founder*, as the only member.
//!
//! The founder's membership is persisted first. Every later step is idempotent, so formation
//! resumes safely after a crash.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::log_layout::default_replication;
use quorate_model::cluster::member::{Liveness, Member};
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_transport::admission::StoredCredentials;
use quorate_transport::{CaError, CertificateAuthority, NodeKey, PeerIdentity};

use crate::local::context::{NodeContext, NodeSettings};
use crate::local::error::NodeError;
use crate::local::identity::{Candidacy, Founding, MemberStage, Membership, MembershipState};
use crate::local::identity_store::IdentityStore;
use crate::message_log::retention::{disk_space, limits};
use crate::raft::membership::FormError;
use crate::sessions::quotas;
use crate::state::core::Core;

pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Creates the membership for a new single-node cluster. Reuses the cluster ID that an earlier,
/// unfinished attempt to form a cluster has persisted, if any.
pub(crate) fn single_node_membership(
    context: &NodeContext,
    state: &MembershipState,
) -> Result<Membership, NodeError> {
    let (node, cluster) = match state {
        // Callers have checked that the promised founder is this node.
        MembershipState::Bootstrapping(Candidacy {
            promise: Some(promise),
            ..
        }) => (promise.founder, promise.cluster),
        // The node has left a cluster, and an unfinished `quorate node init` chose this ID.
        MembershipState::Removed {
            claimed_cluster: Some(cluster),
            ..
        } => (context.new_node_id(), *cluster),
        _ => (context.new_node_id(), context.new_cluster_id()),
    };
    founding_membership(context, node, cluster, 0)
}

/// Creates the membership of a cluster's founder, with a new CA and a node certificate signed by
/// it. See [`Founding`] for `awaited_cores`.
pub(crate) fn founding_membership(
    context: &NodeContext,
    node: NodeId,
    cluster: ClusterId,
    awaited_cores: u16,
) -> Result<Membership, NodeError> {
    let now = context.wall_clock.now();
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
        stage: MemberStage::Forming(Founding {
            ca_key: SecretKey::new(authority.key_bytes().to_vec()),
            awaited_cores,
        }),
        credentials: StoredCredentials {
            key: SecretKey::new(key.bytes().to_vec()),
            certificate: certificate.to_vec(),
            authorities: vec![(1, authority.certificate().to_vec())],
            issued_at: now,
        },
        peers: Vec::new(),
    })
}

/// Initialises the Raft group and commits the cluster's first entry, retrying failed proposals.
/// Other errors are fatal to the node.
pub(crate) async fn run(
    context: Arc<NodeContext>,
    identity: Arc<IdentityStore>,
    core: Core,
    membership: Membership,
    founding: Founding,
) {
    match core.form(BTreeSet::from([membership.node])).await {
        Ok(()) | Err(FormError::AlreadyFormed) => {}
        Err(FormError::Stopped) => return,
        Err(error @ FormError::NotAMember { .. }) => {
            return context.fail(error);
        }
    }
    let incarnation = identity.get().incarnation;
    let commands = match initial_commands(&context.settings, incarnation, &membership, &founding) {
        Ok(commands) => commands,
        Err(error) => {
            return context.fail(format!("failed to form the cluster: {error}"));
        }
    };
    loop {
        match core.propose_many(commands.clone()).await {
            Ok(committed) => match committed.replies.first() {
                Some(Reply::Rejected(Rejection::AlreadyFormed)) | Some(Reply::Done) => break,
                other => {
                    return context.fail(format!(
                        "failed to form the cluster: unexpected reply {other:?}"
                    ));
                }
            },
            // An earlier attempt was committed after all.
            Err(_) if is_formed(&core) => break,
            Err(error) => {
                tracing::debug!(%error, "failed to commit the initial cluster state; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    // The first entry cannot hold these, because they need the cluster version that it sets. No I/O
    // precedes the budget's proposal, whereas a message needs open shards and a consumer.
    if let Some(disk) = disk_space::initial_room(&core, &*context.platform) {
        limits::fit_new_cluster(&core, disk).await;
        quotas::check(&core).await;
    }
    let update = identity.update_membership(|membership| membership.stage = MemberStage::Member);
    match update.await {
        Ok(()) => tracing::info!(
            cluster = %membership.cluster_name, cluster_id = %membership.cluster,
            "formed a cluster with this node as its only member"
        ),
        Err(error) => context.fail(error),
    }
}

/// The commands that create the cluster. They are proposed in one request, so that a cluster never
/// exists without a CA.
fn initial_commands(
    settings: &NodeSettings,
    incarnation: Incarnation,
    membership: &Membership,
    founding: &Founding,
) -> Result<Vec<Command>, CaError> {
    let node_key = NodeKey::restore(membership.credentials.key.as_bytes())?;
    let founder = Member {
        id: membership.node,
        name: settings.name.clone(),
        roles: membership.roles,
        key: *node_key.public().bytes(),
        addresses: settings.advertise.clone(),
        version: settings.version.clone(),
        max_version: settings.transport.protocols.max_cluster_version(),
        memory_limit: settings.memory_limit,
        lease: Lease::default(),
        retiring: false,
        incarnation,
        liveness: Liveness::Up,
    };
    let mut commands = vec![Command::Form {
        id: membership.cluster,
        name: membership.cluster_name.clone(),
        founders: vec![founder],
    }];
    if founding.awaited_cores > 1 {
        let count = founding.awaited_cores;
        commands.push(Command::AwaitCores { count });
    }
    let automatic = default_replication(founding.awaited_cores.into());
    commands.push(Command::CreateLog {
        shards: settings.shards,
        replication: settings.shard_replicas.unwrap_or(automatic),
    });
    for (serial, certificate) in &membership.credentials.authorities {
        commands.push(Command::AddAuthority {
            serial: *serial,
            certificate: certificate.clone(),
            key: founding.ca_key.clone(),
        });
    }
    Ok(commands)
}

/// Whether this core has applied the cluster's first entry, which includes its first CA.
pub(crate) fn is_formed(core: &Core) -> bool {
    core.read_local(|state| state.authorities().next().is_some())
}
