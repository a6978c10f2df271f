//! A node forms a cluster of itself alone.
//!
//! The identity with the new cluster's id is on the disk first. Each step after
//! that looks whether it was done before, so a crash in between repeats none.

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
use crate::bootstrap::startup::lone_membership;
use crate::node::active_member::ActiveMember;
use crate::node::core_node::{CoreNode, Inner};
use crate::node::error::NodeError;
use crate::node::identity::{MemberStage, Membership, MembershipState};
use crate::node::platform::{DiskError, FaultPoint};
use crate::raft::membership::FormError;

const PAUSE: Duration = Duration::from_millis(50);

/// Why no cluster was formed on demand.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error("this node is in the cluster {cluster} already")]
    InCluster { cluster: String },
    #[error("this node is about to join a cluster")]
    Joining,
    #[error("this node is stopping; it goes on forming its cluster when it starts again")]
    Stopping,
    #[error("{0}")]
    Claimed(String),
    #[error("this node has promised to form a cluster with {founder}")]
    Promised { founder: NodeName },
    #[error(transparent)]
    Node(#[from] NodeError),
}

impl CoreNode {
    /// Forms a cluster of this node alone; returns when it is formed.
    pub async fn init(&self) -> Result<(), InitError> {
        let node = self.clone();
        let formed = self
            .inner
            .to_its_end(async move { node.form_alone().await });
        formed.await.unwrap_or(Err(InitError::Stopping))
    }

    async fn form_alone(&self) -> Result<(), InitError> {
        let inner = &self.inner;
        let _changing = inner.changing.lock().await;
        let identity = inner.identity();
        if let Some(membership) = identity.membership() {
            let cluster = membership.cluster_name.to_string();
            return Err(InitError::InCluster { cluster });
        }
        if identity.joining.is_some() {
            return Err(InitError::Joining);
        }
        let lookout = inner.world.settings.beginning.lookout();
        if lookout.is_some() {
            self.choose_cluster().await.map_err(NodeError::from)?;
        }
        let standing = inner.identity().standing;
        if let Some(founder) = standing.promised_to() {
            let founder = founder.clone();
            return Err(InitError::Promised { founder });
        }
        let membership = lone_membership(&inner.world, &standing)?;
        if let Some(lookout) = lookout {
            let claimed = inner.claim(&**lookout, membership.cluster).await;
            claimed
                .map_err(NodeError::from)?
                .map_err(InitError::Claimed)?;
            inner.world.surroundings.reach(FaultPoint::FormingClaimed);
        }
        let changed = inner.change(|identity| identity.standing = MembershipState::In(membership));
        changed.await.map_err(NodeError::from)?;
        let life = inner.live().await?;
        while life
            .core
            .read_stale(|state| state.authorities().next().is_none())
            .value
        {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// On the disk before it is claimed: if the answer is lost, the same is claimed again.
    async fn choose_cluster(&self) -> Result<(), DiskError> {
        let cluster = ClusterId::new(self.inner.world.surroundings.random());
        let chosen = self.inner.change(move |identity| {
            if let MembershipState::Out { claims, .. } = &mut identity.standing {
                claims.get_or_insert(cluster);
            }
        });
        chosen.await?;
        self.inner.propose().await
    }
}

impl Inner {
    /// Has this cluster remembered as the one, if anything outside does that; or says why it is not.
    pub(crate) async fn claim(
        self: &Arc<Self>,
        lookout: &dyn BootstrapDiscovery,
        cluster: ClusterId,
    ) -> Result<Result<(), String>, DiskError> {
        // Before it is asked for: the answer may be lost.
        let noted = self.change(|identity| {
            if let MembershipState::Waiting(candidacy) = &mut identity.standing {
                candidacy.has_claimed |= lookout.remembers();
            }
        });
        noted.await?;
        Ok(lookout.claim(cluster).await)
    }
}

/// Runs until the cluster is formed.
pub(crate) async fn run(
    inner: Arc<Inner>,
    life: Arc<ActiveMember>,
    membership: Membership,
    key: SecretKey,
) {
    match life.core.form(BTreeSet::from([membership.node])).await {
        Ok(()) | Err(FormError::AlreadyFormed) => {}
        Err(FormError::Stopped) => return,
        Err(error @ FormError::NotAMember { .. }) => return inner.fail(error.to_string()),
    }
    let commands = match first_commands(&inner, &membership, &key) {
        Ok(commands) => commands,
        Err(error) => return inner.fail(format!("the cluster was not formed: {error}")),
    };
    loop {
        match life.core.propose_many(commands.clone()).await {
            Ok(committed) => match committed.replies.first() {
                Some(Reply::Rejected(Rejection::AlreadyFormed)) | Some(Reply::Done) => break,
                other => return inner.fail(format!("the cluster was not formed: {other:?}")),
            },
            Err(_)
                if life
                    .core
                    .read_stale(|state| state.authorities().next().is_some())
                    .value =>
            {
                break;
            }
            Err(error) => {
                tracing::debug!(%error, "the cluster is not formed yet");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    let noted = inner.change(|identity| {
        if let MembershipState::In(membership) = &mut identity.standing {
            membership.stage = MemberStage::Member;
        }
    });
    match noted.await {
        Ok(()) => tracing::info!(
            cluster = %membership.cluster_name, id = %membership.cluster, "formed a cluster"
        ),
        Err(error) => inner.fail(error.to_string()),
    }
}

/// In one request: a cluster without an authority never is.
fn first_commands(
    inner: &Inner,
    membership: &Membership,
    key: &SecretKey,
) -> Result<Vec<Command>, CaError> {
    let own_key = NodeKey::restore(membership.credentials.key.as_bytes())?;
    let settings = &inner.world.settings;
    let founder = Member {
        id: membership.node,
        name: settings.name.clone(),
        roles: membership.roles,
        key: *own_key.public().bytes(),
        addresses: settings.advertise.clone(),
        version: settings.version.clone(),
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
    let layout = LogLayout {
        shards: settings.shards,
        founder: membership.node,
    };
    commands.push(layout.to_command());
    for (serial, certificate) in &membership.credentials.authorities {
        commands.push(Command::AddAuthority {
            serial: *serial,
            certificate: certificate.clone(),
            key: key.clone(),
        });
    }
    Ok(commands)
}
