//! The main task of a replicant: joins the cluster, runs the tasks of a member, and joins again
//! under a new identity if the node is removed.
//!
//! ```text
//! join ──> start transport ──> replicate view ──> register ──> serve clients
//!   ^                                                ^              |
//!   |                                                `──────────────┤ marked down
//!   `───────────────────────────────────────────────────────────────' removed
//! ```
//!
//! See `docs/design/membership.md` for the protocol and its invariants.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::member::Roles;
use quorate_transport::admission::PeerHint;
use quorate_transport::sleep_aligned;
use quorate_transport::{
    ClusterClock, Credentials, Hello, PeerDirectory, Refusal, RefusalLog, Transport,
    TransportError, TransportParts,
};
use tokio::time::Instant;

use crate::certificate::CertificateRenewal;
use crate::identity::Membership;
use crate::identity_store::IdentityStore;
use crate::join::Joiner;
use crate::platform::{DiskError, Platform};
use crate::readiness::{Readiness, Stage, StageEvent};
use crate::registration::{Registration, RegistrationEnd};
use crate::replication::Replication;
use crate::services::Services;
use crate::settings::ReplicantSettings;
use crate::status::Status;
use crate::upstream::Upstream;
use crate::view::View;

const TRANSPORT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Applies without a lease, when connections to unreachable cores would use up the whole timeout.
const FENCED_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);
const BIND_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to retry binding: QUIC keeps the previous socket open for a few round trips after
/// shutdown.
const BIND_TIMEOUT: Duration = Duration::from_secs(60);
/// Readiness is polled because a lease expires without any event.
const READINESS_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Applies while the node is ready. The broker does not depend on it to notice that the lease ends.
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const SAVE_CORES_INTERVAL: Duration = Duration::from_secs(2);

const DUPLICATE: &str = "another process is running as this replicant, because its data directory \
    was copied, as with a cloned VM image; give this node a node.name of its own, and start it with \
    an empty data directory";

enum MembershipEnd {
    Removed,
    /// Another process has this node's ID and incarnation. The cluster would take the writes of one
    /// for retries of the other.
    Duplicate,
    Failed(String),
}

/// The components that the main task drives.
pub(crate) struct Lifecycle {
    pub(crate) clock: ClusterClock,
    pub(crate) settings: Arc<ReplicantSettings>,
    pub(crate) platform: Arc<dyn Platform>,
    pub(crate) directory: Arc<PeerDirectory>,
    pub(crate) refusals: Arc<RefusalLog>,
    pub(crate) identity: Arc<IdentityStore>,
    pub(crate) view: Arc<View>,
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) status: Arc<Status>,
    pub(crate) joiner: Arc<Joiner>,
    pub(crate) registration: Arc<Registration>,
    pub(crate) services: Arc<Services>,
}

impl Lifecycle {
    /// Runs until the node is shut down or fails.
    pub(crate) async fn run(self) {
        tokio::select! {
            biased;
            () = self.status.wait_for_stage(Stage::is_stopping) => {}
            reason = self.join_and_serve() => self.status.fail(reason),
        }
        self.status.advance(StageEvent::StopRequested);
        self.disconnect().await;
        self.status.advance(StageEvent::TasksEnded);
    }

    /// Returns only on a fatal error.
    async fn join_and_serve(&self) -> String {
        loop {
            let membership = match self.identity.get().membership {
                Some(membership) => membership,
                None => {
                    let membership = self.joiner.join().await;
                    let joined = Some(membership.clone());
                    if let Err(error) = self
                        .identity
                        .update(|identity| identity.membership = joined)
                    {
                        return error.to_string();
                    }
                    tracing::info!(cluster = %membership.cluster_name, "joined the cluster");
                    membership
                }
            };
            self.joiner.stay_in(membership.cluster);
            match self.run_member(&membership).await {
                MembershipEnd::Removed => {}
                MembershipEnd::Duplicate => return self.give_up_identity().await,
                MembershipEnd::Failed(reason) => return reason,
            }
            self.disconnect().await;
            tracing::warn!("removed from the cluster; trying to join again with a new node ID");
            self.view.clear();
            self.status.lease().clear();
            if let Err(error) = self.identity.reset() {
                return error.to_string();
            }
        }
    }

    /// Leaves the node ID to the other process, and returns the fatal error. Otherwise a restart
    /// would supersede that process, and the two would displace each other in turn.
    async fn give_up_identity(&self) -> String {
        self.disconnect().await;
        match self.identity.reset() {
            Ok(()) => DUPLICATE.to_owned(),
            Err(error) => format!("{DUPLICATE}; {error}"),
        }
    }

    /// Runs all tasks of a member until the node is removed or one of them fails.
    async fn run_member(&self, membership: &Membership) -> MembershipEnd {
        let transport = match self.start_transport(membership).await {
            Ok(transport) => transport,
            Err(error) => return MembershipEnd::Failed(error.to_string()),
        };
        self.upstream.set_transport(&transport);
        self.settings.forward_handler.set_transport(&transport);
        let replication = Replication {
            settings: &self.settings,
            identity: &self.identity,
            view: &self.view,
            upstream: &self.upstream,
            status: &self.status,
            transport: &transport,
            clock: &self.clock,
        };
        let renewal = CertificateRenewal {
            has_external_pki: self.settings.pki.is_some(),
            identity: &self.identity,
            view: &self.view,
            upstream: &self.upstream,
            status: &self.status,
            joiner: &self.joiner,
            directory: &self.directory,
            transport: &transport,
        };
        let error = tokio::select! {
            biased;
            end = wait_for_eviction(&transport) => return end,
            error = replication.run() => return MembershipEnd::Failed(error.to_string()),
            end = self.registration.run(&transport) => match end {
                RegistrationEnd::Duplicate => return MembershipEnd::Duplicate,
                RegistrationEnd::Disk(error) => error,
            },
            never = monitor_readiness(&self.status, &self.clock) => never,
            Err(error) = persist_cores(&self.identity, &self.view) => error,
            Err(error) = renewal.run() => error,
        };
        MembershipEnd::Failed(error.to_string())
    }

    /// Resets the state that depends on the transport, then shuts the transport down.
    async fn disconnect(&self) {
        self.status.advance(StageEvent::Unregistered);
        let transport = self.upstream.disconnect();
        self.status.update_readiness();
        if let Some(transport) = transport {
            let timeout = if self.status.has_lease_lapsed() {
                FENCED_SHUTDOWN_TIMEOUT
            } else {
                TRANSPORT_SHUTDOWN_TIMEOUT
            };
            transport.shutdown(timeout).await;
        }
    }

    async fn start_transport(&self, membership: &Membership) -> Result<Transport, TransportError> {
        let settings = &self.settings;
        for core in membership.cores.clone() {
            core.add_to(&self.directory);
        }
        let credentials: Credentials = match &settings.pki {
            Some(external) => external.clone(),
            None => membership.credentials.load()?,
        };
        let deadline = Instant::now() + BIND_TIMEOUT;
        let socket = loop {
            match self.platform.bind() {
                Ok(socket) => break socket,
                Err(error) if Instant::now() >= deadline => return Err(error.into()),
                Err(_) => tokio::time::sleep(BIND_RETRY_DELAY).await,
            }
        };
        let origin = self.identity.origin();
        Transport::start(TransportParts {
            config: settings.transport.clone(),
            environment: settings.environment.clone(),
            socket,
            credentials,
            hello: Hello {
                protocols: settings.transport.protocols,
                cluster: membership.cluster,
                node: origin.node,
                incarnation: origin.incarnation,
                name: settings.name.clone(),
                roles: Roles::Replicant,
                addresses: settings.advertise.clone(),
                version: settings.version.clone(),
            },
            directory: Arc::clone(&self.directory),
            handler: Arc::clone(&self.services) as _,
            refusals: Arc::clone(&self.refusals),
        })
    }
}

/// Waits until a core reports that this node was removed or its incarnation superseded.
async fn wait_for_eviction(transport: &Transport) -> MembershipEnd {
    let mut eviction = transport.watch_eviction();
    let evicted = eviction.wait_for(Option::is_some).await;
    match evicted.ok().and_then(|eviction| eviction.clone()) {
        Some(Refusal::Removed { .. }) => MembershipEnd::Removed,
        Some(Refusal::StaleIncarnation { found, latest }) if found == latest => {
            MembershipEnd::Duplicate
        }
        Some(refusal) => MembershipEnd::Failed(format!(
            "a newer incarnation of this node has started: {refusal}; its data directory was \
             copied, or restored to an older state"
        )),
        // The transport has shut down, which happens only when the membership is already ending.
        None => std::future::pending().await,
    }
}

async fn monitor_readiness(status: &Status, clock: &ClusterClock) -> ! {
    let mut deadline = status.lease().watch_deadline();
    loop {
        deadline.mark_unchanged();
        status.update_readiness();
        if status.readiness() != Readiness::Ready {
            let _ = tokio::time::timeout(READINESS_CHECK_INTERVAL, deadline.changed()).await;
            continue;
        }
        tokio::select! {
            biased;
            () = status.wait_for_stage(|stage| stage != Stage::Synced) => {}
            () = sleep_aligned(clock.now(), READY_CHECK_INTERVAL) => {}
        }
    }
}

/// Keeps the core addresses on disk up to date, so that a restart finds the cores even if all have
/// moved since the join.
async fn persist_cores(identity: &IdentityStore, view: &View) -> Result<(), DiskError> {
    loop {
        tokio::time::sleep(SAVE_CORES_INTERVAL).await;
        let cores = view.read(|view| {
            let cores = view.members().filter(|member| member.roles.is_core());
            cores.map(PeerHint::from).collect::<Vec<_>>()
        });
        let stored = identity.get().membership.map(|membership| membership.cores);
        // A view that is waiting to be replaced by a snapshot cannot be trusted.
        if let Some(cores) = cores.filter(|cores| !cores.is_empty() && !view.needs_snapshot())
            && stored.as_ref() != Some(&cores)
        {
            identity.update_membership(|membership| membership.cores = cores)?;
        }
    }
}
