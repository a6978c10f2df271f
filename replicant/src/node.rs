//! A handle to a replicant, from its start to its end.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::{StreamExt, stream};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{Incarnation, NodeId, Origin, Revision};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, NodeReport};
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_model::timing::Timing;
use quorate_transport::{
    CookieKey, Credentials, Environment, ForwardHandler, JoinToken, Service, Transport,
    TransportConfig,
};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::belonging;
use crate::entering::{self, JoinError};
use crate::heed::ViewObserver;
use crate::identity::ReplicantIdentity;
use crate::inner::{Inner, locked};
use crate::proposer::{Committed, ProposeError};
use crate::standing::Readiness;
use crate::surroundings::{DiskError, Platform};

/// Who does not say within this how it is, says nothing.
const REPORT: Duration = Duration::from_millis(700);
const ASK: Duration = Duration::from_secs(2);
const ASKED_AT_ONCE: usize = 16;
const FAREWELL: Duration = Duration::from_secs(2);

/// What a replicant is told at its start.
pub struct ReplicantSettings {
    pub name: NodeName,
    pub cluster_name: ClusterName,
    /// Where cores may be found: host and port. None until there is an answer.
    pub places: watch::Receiver<Option<Vec<String>>>,
    /// Where others reach this node.
    pub advertise: Vec<String>,
    pub version: String,
    pub cookie: Option<CookieKey>,
    pub token: Option<JoinToken>,
    /// Of the operator's own authority, in place of the cluster's.
    pub pki: Option<Credentials>,
    pub timing: Timing,
    pub transport: TransportConfig,
    pub environment: Environment,
    pub hash_seed: u64,
    pub heed: Arc<dyn ViewObserver>,
    pub courier: Arc<dyn ForwardHandler>,
    /// How many clients are connected to the node.
    pub clients: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
}

/// Clones share the node. Ends with [`Replicant::shutdown`].
#[derive(Clone)]
pub struct Replicant {
    pub(crate) inner: Arc<Inner>,
}

/// Why a replicant did not start.
#[derive(Debug, thiserror::Error)]
pub enum ReplicantError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(
        "this node is {stored}, and its configuration says {configured}; a name is chosen once"
    )]
    OtherName {
        stored: NodeName,
        configured: NodeName,
    },
    #[error(
        "this node is in the cluster {stored}, and its configuration says {configured}; \
         a cluster keeps its name"
    )]
    OtherCluster {
        stored: ClusterName,
        configured: ClusterName,
    },
    #[error("this node has no key: {0}")]
    Key(String),
    #[error(
        "node.token: no core lets a replicant in that has neither a token nor the cluster's cookie"
    )]
    NothingToShow,
}

impl Replicant {
    /// Returns at once; [`Replicant::watch_standing`] tells how it goes on.
    pub fn start(
        settings: ReplicantSettings,
        surroundings: Arc<dyn Platform>,
    ) -> Result<Self, ReplicantError> {
        let identity = begin_life(&settings, &*surroundings)?;
        let can_enter = settings.token.is_some() || settings.cookie.is_some();
        if identity.membership.is_none() && !can_enter {
            return Err(ReplicantError::NothingToShow);
        }
        let inner = Arc::new(Inner::new(settings, surroundings, identity));
        let runtime = Arc::clone(&inner.settings.environment.runtime);
        runtime.spawn(Box::pin(belonging::run(Arc::clone(&inner))));
        Ok(Self { inner })
    }

    pub fn timing(&self) -> &Timing {
        &self.inner.settings.timing
    }

    pub fn identity(&self) -> ReplicantIdentity {
        self.inner.identity()
    }

    pub fn watch_standing(&self) -> watch::Receiver<Readiness> {
        self.inner.standing.subscribe()
    }

    /// Why no core has let this node in, if none has.
    pub fn obstacle(&self) -> Option<JoinError> {
        locked(&self.inner.obstacle).clone()
    }

    /// Has the commands committed in order, all in one entry, and seen by this node, however
    /// long it takes. For who does not wait for the end, the outcome is unknown.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Committed, ProposeError> {
        // A life that is not announced may not ask for anything.
        let mut announced = self.inner.is_announced.subscribe();
        let known = announced.wait_for(|is_announced| *is_announced);
        known.await.map_err(|_| ProposeError::Stopped)?;
        self.inner.propose(commands).await
    }

    /// Looks at what this node knows; not at all before it knows anything. Under a lock: it
    /// must be quick.
    pub fn view(&self, look: impl FnOnce(&ClusterView)) {
        if let Some(following) = &*self.inner.following() {
            look(following.view());
        }
    }

    /// Waits until all nodes that serve clients have heeded what was decided up to there.
    pub async fn heeded_by_all(&self, revision: Revision) {
        let mut watermark = self.inner.watermark.subscribe();
        // The sender lives as long as this handle.
        let _ = watermark.wait_for(|watermark| *watermark >= revision).await;
    }

    pub fn report(&self) -> NodeReport {
        self.inner.report()
    }

    /// What all members say of themselves that answer soon.
    pub async fn reports(&self) -> BTreeMap<NodeId, NodeReport> {
        let own = self.report();
        let mut others = Vec::new();
        self.view(|view| {
            let members = view.members().map(|member| member.id);
            others = members.filter(|node| *node != own.node).collect();
        });
        let asked = others.into_iter().map(|node| async move {
            let (_, transport) = self.followed()?;
            let request = ControlRequest::Report.encode().into();
            let answer = transport.call(node, Service::Control, request, REPORT);
            match ControlResponse::decode(&answer.await.ok()?) {
                Ok(ControlResponse::Report(report)) => Some((node, report)),
                _ => None,
            }
        });
        let asked = stream::iter(asked).buffer_unordered(ASKED_AT_ONCE);
        let mut reports: BTreeMap<_, _> = asked.filter_map(ready).collect().await;
        reports.insert(own.node, own);
        reports
    }

    /// One question to one member, which may be this node.
    pub async fn ask(
        &self,
        node: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, String> {
        if node == self.inner.origin().node {
            return Ok(self.inner.answer(request).await);
        }
        let transport = locked(&self.inner.transport).clone();
        let transport = transport.ok_or("this node is in no cluster")?;
        let request = request.encode().into();
        let answer = transport.call(node, Service::Control, request, ASK).await;
        let answer = answer.map_err(|error| error.to_string())?;
        ControlResponse::decode(&answer).map_err(|error| error.to_string())
    }

    /// How many entries this node is behind the core that it follows.
    pub fn lag(&self) -> u64 {
        self.inner.lag()
    }

    /// None before the first lease.
    pub fn leased_until(&self) -> Option<Instant> {
        locked(&self.inner.lease).until()
    }

    /// The core that it follows, and its end of the network.
    pub fn followed(&self) -> Option<(NodeId, Transport)> {
        self.inner.followed.borrow().clone()
    }

    /// How often it has begun with a snapshot.
    pub fn snapshots(&self) -> u64 {
        self.inner.snapshots.load(Relaxed)
    }

    /// How often it had something else than its core.
    pub fn misfits(&self) -> u64 {
        self.inner.misfits.load(Relaxed)
    }

    /// How many connections and requests of other nodes were refused.
    pub fn refusals(&self) -> u64 {
        self.inner.refusals.count()
    }

    /// Waits until the node cannot go on; for ever if that never happens.
    pub async fn failed(&self) -> String {
        let mut failure = self.inner.failure.subscribe();
        match failure.wait_for(Option::is_some).await {
            Ok(failure) => failure.clone().unwrap_or_default(),
            Err(_) => String::from("the node is gone"),
        }
    }

    /// Tells the cluster that this life is over, so that nobody waits for its lease to end.
    pub async fn say_down(&self) {
        let Origin { node, incarnation } = self.inner.origin();
        let down = Command::MemberDown { node, incarnation };
        self.inner.is_parting.store(true, Relaxed);
        let is_announced = *self.inner.is_announced.borrow();
        if is_announced {
            let said = tokio::time::timeout(FAREWELL, self.inner.propose(vec![down]));
            // Otherwise the lease ends by itself.
            let _ = said.await;
        }
    }

    /// Stops without leaving the cluster; returns when all is let go of.
    pub async fn shutdown(&self) {
        self.inner.is_stopping.send_replace(true);
        let mut over = self.inner.is_over.subscribe();
        let _ = over.wait_for(|is_over| *is_over).await;
    }
}

/// Reads the identity, or makes the first one, and counts this life.
fn begin_life(
    settings: &ReplicantSettings,
    surroundings: &dyn Platform,
) -> Result<ReplicantIdentity, ReplicantError> {
    let mut identity = match surroundings.load_identity()? {
        Some(stored) if stored.name != settings.name => {
            return Err(ReplicantError::OtherName {
                stored: stored.name,
                configured: settings.name.clone(),
            });
        }
        Some(stored) => {
            let cluster = stored.membership.as_ref().map(|it| &it.cluster_name);
            if let Some(cluster) = cluster
                && *cluster != settings.cluster_name
            {
                return Err(ReplicantError::OtherCluster {
                    stored: cluster.clone(),
                    configured: settings.cluster_name.clone(),
                });
            }
            stored
        }
        None => newborn(settings.name.clone(), Incarnation::default(), surroundings)?,
    };
    identity.incarnation = identity.incarnation.next();
    surroundings.save_identity(&identity)?;
    Ok(identity)
}

/// Somebody whom no cluster has seen, after so many lives.
pub(crate) fn newborn(
    name: NodeName,
    incarnation: Incarnation,
    surroundings: &dyn Platform,
) -> Result<ReplicantIdentity, ReplicantError> {
    let made = entering::new_key(surroundings.random());
    let (node, key) = made.map_err(|error| ReplicantError::Key(error.to_string()))?;
    Ok(ReplicantIdentity {
        name,
        incarnation,
        node,
        key,
        membership: None,
    })
}
