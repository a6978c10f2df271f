//! Forms a new cluster with this node as its only member and first *core* (Raft member).
//!
//! The node's identity file, with the new cluster's ID, is persisted first. Every later step is
//! idempotent, so formation resumes safely after a crash.
//!
//! If discovery (the lookup of other cores in DNS, etcd and so on) is configured, two safeguards
//! keep a second cluster from forming. First, the ID is *claimed*: registered with the discovery
//! backend. Second, each new core gives a durable *promise* to only one *founder*, the node that
//! forms the cluster. This node promises to itself, and forms no cluster if it has already promised
//! to another node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::member::{Liveness, Member};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::ClusterId;
use quorate_model::message_log::LogLayout;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_transport::{CaError, NodeKey};

use crate::bootstrap::mode::BootstrapDiscovery;
use crate::bootstrap::startup::single_node_membership;
use crate::node::active_member::ActiveMember;
use crate::node::core_node::{CoreNode, NodeInner};
use crate::node::error::NodeError;
use crate::node::identity::{MemberStage, Membership, MembershipState};
use crate::node::platform::{DiskError, FaultPoint};
use crate::raft::membership::FormError;

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Why `quorate node init` did not form a cluster.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error("this node is already in cluster {cluster}")]
    InCluster { cluster: String },
    #[error("this node is joining a cluster")]
    Joining,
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

impl CoreNode {
    /// Forms a single-node cluster and waits until that is committed.
    pub async fn init(&self) -> Result<(), InitError> {
        // `run_to_completion` uses a separate task, so that a cancelled caller cannot leave the
        // cluster half formed. It returns `None` if the node stops first.
        let node = self.clone();
        let result = self
            .inner
            .run_to_completion(async move { node.form_single_node_cluster().await });
        result.await.unwrap_or(Err(InitError::Stopping))
    }

    async fn form_single_node_cluster(&self) -> Result<(), InitError> {
        let inner = &self.inner;
        let _membership_guard = inner.membership_lock.lock().await;
        let identity = inner.identity();
        if let Some(membership) = identity.membership() {
            let cluster = membership.cluster_name.to_string();
            return Err(InitError::InCluster { cluster });
        }
        if identity.pending_join.is_some() {
            return Err(InitError::Joining);
        }
        let discovery = inner.context.settings.bootstrap_mode.discovery();
        if discovery.is_some() {
            self.persist_cluster_id().await.map_err(NodeError::from)?;
        }
        let state = inner.identity().state;
        // `promised_founder` ignores this node's promise to itself.
        if let Some(founder) = state.promised_founder() {
            let founder = founder.clone();
            return Err(InitError::Promised { founder });
        }
        let membership = single_node_membership(&inner.context, &state)?;
        if let Some(discovery) = discovery {
            let claim_result = inner.claim_cluster(&**discovery, membership.cluster).await;
            claim_result
                .map_err(NodeError::from)?
                .map_err(InitError::ClaimFailed)?;
            // A test may crash or pause the node here: the ID is claimed, but the membership is not
            // persisted yet.
            inner
                .context
                .platform
                .fault_point(FaultPoint::BootstrapClaimed);
        }
        let update = inner
            .update_identity(|identity| identity.state = MembershipState::InCluster(membership));
        update.await.map_err(NodeError::from)?;
        // An incarnation is one run of this node as a member. Starting it starts Raft and the
        // transport, and spawns `run` below to commit the initial state.
        let active = inner.start_incarnation().await?;
        // The initial state includes the first certificate authority (CA), so it is committed once
        // a CA appears. `read_stale` reads this node's copy of the replicated state.
        while active
            .core
            .read_stale(|state| state.authorities().next().is_none())
            .value
        {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Chooses the new cluster's ID and persists it before it is claimed, so that a retry after a
    /// lost response claims the same ID. A node that has left a cluster keeps the ID in
    /// `claimed_cluster`; a new node keeps it in its promise to itself.
    async fn persist_cluster_id(&self) -> Result<(), DiskError> {
        let cluster = ClusterId::new(self.inner.context.platform.random());
        let update = self.inner.update_identity(move |identity| {
            if let MembershipState::Removed {
                claimed_cluster, ..
            } = &mut identity.state
            {
                claimed_cluster.get_or_insert(cluster);
            }
        });
        update.await?;
        self.inner.promise_to_self().await
    }
}

impl NodeInner {
    /// Registers `cluster` as the only cluster with the discovery backend, if the backend stores
    /// claims. The inner error says why the claim failed.
    pub(crate) async fn claim_cluster(
        self: &Arc<Self>,
        discovery: &dyn BootstrapDiscovery,
        cluster: ClusterId,
    ) -> Result<Result<(), String>, DiskError> {
        // Record the attempt first, because the claim may succeed even if its response is lost.
        // With `may_have_claimed` set, this node keeps its promise: the backend may accept no other
        // cluster.
        let update = self.update_identity(|identity| {
            if let MembershipState::Bootstrapping(candidacy) = &mut identity.state {
                candidacy.may_have_claimed |= discovery.stores_claims();
            }
        });
        update.await?;
        Ok(discovery.claim(cluster).await)
    }
}

/// Initialises the Raft group and commits the cluster's first entry, retrying failed proposals.
/// Other errors are fatal to the node. `inner` is the node's long-lived state, and `active` its
/// running Raft member and transport.
pub(crate) async fn run(
    inner: Arc<NodeInner>,
    active: Arc<ActiveMember>,
    membership: Membership,
    ca_key: SecretKey,
) {
    match active.core.form(BTreeSet::from([membership.node])).await {
        Ok(()) | Err(FormError::AlreadyFormed) => {}
        Err(FormError::Stopped) => return,
        Err(error @ FormError::NotAMember { .. }) => {
            return inner.report_fatal_error(error.to_string());
        }
    }
    let commands = match initial_commands(&inner, &membership, &ca_key) {
        Ok(commands) => commands,
        Err(error) => {
            return inner.report_fatal_error(format!("failed to form the cluster: {error}"));
        }
    };
    loop {
        match active.core.propose_many(commands.clone()).await {
            Ok(committed) => match committed.replies.first() {
                Some(Reply::Rejected(Rejection::AlreadyFormed)) | Some(Reply::Done) => break,
                other => {
                    return inner.report_fatal_error(format!(
                        "failed to form the cluster: unexpected reply {other:?}"
                    ));
                }
            },
            // The cluster already has a CA, so an earlier attempt was committed after all.
            Err(_)
                if active
                    .core
                    .read_stale(|state| state.authorities().next().is_some())
                    .value =>
            {
                break;
            }
            Err(error) => {
                tracing::debug!(%error, "failed to commit the initial cluster state; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    // Leave the `Forming` stage, so that the next start does not run this function again.
    let update = inner.update_identity(|identity| {
        if let MembershipState::InCluster(membership) = &mut identity.state {
            membership.stage = MemberStage::Member;
        }
    });
    match update.await {
        Ok(()) => tracing::info!(
            cluster = %membership.cluster_name, cluster_id = %membership.cluster,
            "formed a cluster with this node as its only member"
        ),
        Err(error) => inner.report_fatal_error(error.to_string()),
    }
}

/// The commands that create the cluster. They are proposed in one request, so that a cluster never
/// exists without a CA.
fn initial_commands(
    inner: &NodeInner,
    membership: &Membership,
    ca_key: &SecretKey,
) -> Result<Vec<Command>, CaError> {
    let node_key = NodeKey::restore(membership.credentials.key.as_bytes())?;
    let settings = &inner.context.settings;
    let founder = Member {
        id: membership.node,
        name: settings.name.clone(),
        roles: membership.roles,
        key: *node_key.public().bytes(),
        addresses: settings.advertise.clone(),
        version: settings.version.clone(),
        // The slot staggers the election timeouts of the cores.
        election_slot: Some(membership.election_slot),
        retiring: false,
        incarnation: inner.identity().incarnation,
        liveness: Liveness::Up,
    };
    let mut commands = vec![Command::Form {
        id: membership.cluster,
        name: membership.cluster_name.clone(),
        founders: vec![founder],
    }];
    // The message log, which stores messages for persistent sessions, is split into shards. Each is
    // a Raft group that this node will initialise.
    let layout = LogLayout {
        shards: settings.shards,
        founder: membership.node,
    };
    commands.push(layout.to_command());
    for (serial, certificate) in &membership.credentials.authorities {
        commands.push(Command::AddAuthority {
            serial: *serial,
            certificate: certificate.clone(),
            key: ca_key.clone(),
        });
    }
    Ok(commands)
}
