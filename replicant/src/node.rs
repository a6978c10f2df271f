//! `Replicant`, the public handle for starting, querying and stopping a replicant, and its
//! settings.
//!
//! A replicant serves MQTT clients without being a Raft member. It replicates a *view* (part of the
//! cluster state) from one *core* (Raft member), its *upstream*, and may serve only while it holds
//! a time-limited *lease* from the leader. Each restart or rejoin is a new *incarnation* of the
//! node, which must register with the cluster. The node's *identity* is its durable record of its
//! ID, key, incarnation and membership. Unless qualified by "Raft", a *member* is any node of the
//! cluster, whether core or replicant.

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

use crate::identity::ReplicantIdentity;
use crate::inner::{Inner, lock};
use crate::join::{self, JoinError};
use crate::lifecycle;
use crate::observer::ViewObserver;
use crate::platform::{DiskError, Platform};
use crate::proposer::{Committed, ProposeError};
use crate::readiness::Readiness;

/// How long `reports` waits for a member's status report before leaving that member out.
const REPORT_TIMEOUT: Duration = Duration::from_millis(700);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CONCURRENT_REPORTS: usize = 16;
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration and callbacks that a replicant starts with.
pub struct ReplicantSettings {
    pub name: NodeName,
    pub cluster_name: ClusterName,
    /// The `host:port` addresses at which cores may be found. `None` until discovery has a result.
    pub discovered_cores: watch::Receiver<Option<Vec<String>>>,
    /// The addresses at which other nodes reach this one.
    pub advertise: Vec<String>,
    pub version: String,
    /// The cluster's shared secret, which admits a node without a join token.
    pub cookie: Option<CookieKey>,
    pub token: Option<JoinToken>,
    /// Credentials from an external PKI, used instead of those issued by the cluster's CA.
    pub pki: Option<Credentials>,
    /// The timeouts and intervals of the cluster protocols, such as the lease duration.
    pub timing: Timing,
    pub transport: TransportConfig,
    /// The runtime, clock and DNS resolver, which the simulator replaces.
    pub environment: Environment,
    /// Seeds the hash tables of the view.
    pub hash_seed: u64,
    /// Notified of changes to the view.
    pub observer: Arc<dyn ViewObserver>,
    /// Receives the messages that other brokers forward to this node.
    pub forward_handler: Arc<dyn ForwardHandler>,
    /// Returns the number of connected MQTT clients, or `None` if the broker has not started.
    pub client_count: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
}

/// A cloneable handle to a running replicant, which runs until [`Replicant::shutdown`].
#[derive(Clone)]
pub struct Replicant {
    pub(crate) inner: Arc<Inner>,
}

/// Why a replicant failed to start.
#[derive(Debug, thiserror::Error)]
pub enum ReplicantError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(
        "node.name is {configured}, but the data directory belongs to node {stored}; \
         a node cannot be renamed"
    )]
    NameMismatch {
        stored: NodeName,
        configured: NodeName,
    },
    #[error(
        "cluster.name is {configured}, but this node is a member of cluster {stored}; \
         a cluster cannot be renamed"
    )]
    ClusterMismatch {
        stored: ClusterName,
        configured: ClusterName,
    },
    #[error("failed to generate the node key: {0}")]
    Key(String),
    /// The message starts with the configuration key to set, `node.token`.
    #[error("node.token: a replicant needs a join token or the cluster's cookie to join")]
    MissingCredentials,
}

impl Replicant {
    /// Starts the replicant in the background. Use [`Replicant::watch_readiness`] to learn when it
    /// can serve clients. `platform` provides the stored identity, the sockets and randomness.
    pub fn start(
        settings: ReplicantSettings,
        platform: Arc<dyn Platform>,
    ) -> Result<Self, ReplicantError> {
        let identity = start_incarnation(&settings, &*platform)?;
        // A node that is not yet a member needs a credential with which to join.
        let can_join = settings.token.is_some() || settings.cookie.is_some();
        if identity.membership.is_none() && !can_join {
            return Err(ReplicantError::MissingCredentials);
        }
        let inner = Arc::new(Inner::new(settings, platform, identity));
        let runtime = Arc::clone(&inner.settings.environment.runtime);
        runtime.spawn(Box::pin(lifecycle::run(Arc::clone(&inner))));
        Ok(Self { inner })
    }

    pub fn timing(&self) -> &Timing {
        &self.inner.settings.timing
    }

    pub fn identity(&self) -> ReplicantIdentity {
        self.inner.identity()
    }

    pub fn watch_readiness(&self) -> watch::Receiver<Readiness> {
        self.inner.readiness.subscribe()
    }

    /// Why the latest attempt to join the cluster failed. `None` once the node is admitted.
    pub fn last_join_error(&self) -> Option<JoinError> {
        lock(&self.inner.last_join_error).clone()
    }

    /// Commits the commands in order, in one Raft entry, and waits until this node has applied it.
    /// Retries without a time limit. If the future is dropped, the outcome is unknown.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Committed, ProposeError> {
        // The cluster rejects requests from an unregistered incarnation.
        let mut registered = self.inner.is_registered.subscribe();
        let wait = registered.wait_for(|is_registered| *is_registered);
        wait.await.map_err(|_| ProposeError::Stopped)?;
        self.inner.propose(commands).await
    }

    /// Calls `read` with the cluster view, unless there is none yet. The view is locked during the
    /// call, so `read` must be quick.
    pub fn view(&self, read: impl FnOnce(&ClusterView)) {
        // The replica holds the view together with the Raft log index that it reflects.
        if let Some(replica) = &*self.inner.replica() {
            read(replica.view());
        }
    }

    /// Waits until every node that serves clients has applied `revision` (a Raft log index) and
    /// its broker has put the changes into effect.
    pub async fn wait_until_visible(&self, revision: Revision) {
        // The watermark is the highest revision that all those nodes have put into effect.
        let mut watermark = self.inner.watermark.subscribe();
        // The sender lives as long as this handle.
        let _ = watermark.wait_for(|watermark| *watermark >= revision).await;
    }

    /// This node's status report.
    pub fn report(&self) -> NodeReport {
        self.inner.report()
    }

    /// Collects the status reports of all members that respond in time, including this node.
    pub async fn reports(&self) -> BTreeMap<NodeId, NodeReport> {
        let local_report = self.report();
        let mut others = Vec::new();
        self.view(|view| {
            let members = view.members().map(|member| member.id);
            others = members.filter(|node| *node != local_report.node).collect();
        });
        let calls = others.into_iter().map(|node| async move {
            let (_, transport) = self.upstream()?;
            let request = ControlRequest::Report.encode().into();
            let response = transport.call(node, Service::Control, request, REPORT_TIMEOUT);
            match ControlResponse::decode(&response.await.ok()?) {
                Ok(ControlResponse::Report(report)) => Some((node, report)),
                _ => None,
            }
        });
        let calls = stream::iter(calls).buffer_unordered(MAX_CONCURRENT_REPORTS);
        let mut reports: BTreeMap<_, _> = calls.filter_map(ready).collect().await;
        reports.insert(local_report.node, local_report);
        reports
    }

    /// Sends one control (cluster management) request to a member, which may be this node.
    pub async fn call(
        &self,
        node: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, String> {
        // `origin` returns this node's ID and current incarnation.
        if node == self.inner.origin().node {
            return Ok(self.inner.handle_control(request).await);
        }
        let transport = lock(&self.inner.transport).clone();
        let transport = transport.ok_or("this node is not in a cluster")?;
        let request = request.encode().into();
        let response = transport
            .call(node, Service::Control, request, CALL_TIMEOUT)
            .await;
        let response = response.map_err(|error| error.to_string())?;
        ControlResponse::decode(&response).map_err(|error| error.to_string())
    }

    /// The number of Raft entries by which this node trails its upstream core.
    pub fn lag(&self) -> u64 {
        self.inner.lag()
    }

    /// When the lease expires or expired. `None` until a lease is granted. The node gives up its
    /// lease, making this `None` again, when it rejoins or reloads its view from a snapshot.
    pub fn lease_deadline(&self) -> Option<Instant> {
        lock(&self.inner.lease).deadline()
    }

    /// The core that this node replicates from, and this node's transport.
    pub fn upstream(&self) -> Option<(NodeId, Transport)> {
        self.inner.upstream.borrow().clone()
    }

    /// The number of times the view was restored from a snapshot.
    pub fn snapshots(&self) -> u64 {
        self.inner.snapshots.load(Relaxed)
    }

    /// The number of times the view diverged from the upstream core's.
    pub fn divergences(&self) -> u64 {
        self.inner.divergences.load(Relaxed)
    }

    /// The number of connections and requests from other nodes that were refused.
    pub fn refusal_count(&self) -> u64 {
        self.inner.refusals.count()
    }

    /// Waits for a fatal error and returns its description. Never returns otherwise.
    pub async fn failed(&self) -> String {
        let mut failure = self.inner.failure.subscribe();
        match failure.wait_for(Option::is_some).await {
            Ok(failure) => failure.clone().unwrap_or_default(),
            Err(_) => String::from("the replicant has stopped"),
        }
    }

    /// Marks this incarnation down before a shutdown, so that the cluster need not wait for its
    /// lease to expire.
    pub async fn deregister(&self) {
        let Origin { node, incarnation } = self.inner.origin();
        let down = Command::MemberDown { node, incarnation };
        // Keeps the node from rejoining with a new incarnation once it sees itself marked down.
        self.inner.is_deregistering.store(true, Relaxed);
        let is_registered = *self.inner.is_registered.borrow();
        if is_registered {
            let proposal = tokio::time::timeout(DEREGISTER_TIMEOUT, self.inner.propose(vec![down]));
            // Best effort: if this fails, the lease simply expires.
            let _ = proposal.await;
        }
    }

    /// Stops the replicant without removing it from the cluster. Returns once its tasks and
    /// transport have stopped.
    pub async fn shutdown(&self) {
        self.inner.is_stopping.send_replace(true);
        let mut stopped = self.inner.is_stopped.subscribe();
        let _ = stopped.wait_for(|is_stopped| *is_stopped).await;
    }
}

/// Loads or creates the identity, checks it against the settings, and saves it with the next
/// incarnation.
fn start_incarnation(
    settings: &ReplicantSettings,
    platform: &dyn Platform,
) -> Result<ReplicantIdentity, ReplicantError> {
    let mut identity = match platform.load_identity()? {
        Some(stored) if stored.name != settings.name => {
            return Err(ReplicantError::NameMismatch {
                stored: stored.name,
                configured: settings.name.clone(),
            });
        }
        Some(stored) => {
            let cluster = stored
                .membership
                .as_ref()
                .map(|membership| &membership.cluster_name);
            if let Some(cluster) = cluster
                && *cluster != settings.cluster_name
            {
                return Err(ReplicantError::ClusterMismatch {
                    stored: cluster.clone(),
                    configured: settings.cluster_name.clone(),
                });
            }
            stored
        }
        None => new_identity(settings.name.clone(), Incarnation::default(), platform)?,
    };
    identity.incarnation = identity.incarnation.next();
    platform.save_identity(&identity)?;
    Ok(identity)
}

/// Creates an identity with a new node ID and key, and no membership.
pub(crate) fn new_identity(
    name: NodeName,
    incarnation: Incarnation,
    platform: &dyn Platform,
) -> Result<ReplicantIdentity, ReplicantError> {
    let generated = join::generate_id_and_key(platform.random());
    let (node, key) = generated.map_err(|error| ReplicantError::Key(error.to_string()))?;
    Ok(ReplicantIdentity {
        name,
        incarnation,
        node,
        key,
        membership: None,
    })
}
