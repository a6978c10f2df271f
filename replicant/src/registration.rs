//! Registers a replicant with the cluster, then has its broker register its clients and routes (a
//! *resync*). When the view shows that the leader has marked the node down, registers again under a
//! new incarnation.

use std::cmp::Ordering;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_model::cluster::member::Member;
use quorate_model::cluster::profile::Profile;
use quorate_model::ids::{Incarnation, Origin, Revision};
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply, RequestRejection};
use quorate_transport::{Backoff, Transport};

use crate::identity_store::IdentityStore;
use crate::platform::DiskError;
use crate::proposer::Proposer;
use crate::readiness::StageEvent;
use crate::settings::ReplicantSettings;
use crate::status::Status;
use crate::upstream::ProposeError;
use crate::view::View;

const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(2);
const PROFILE_RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) enum RegistrationEnd {
    /// Another process has registered this node's incarnation.
    Duplicate,
    /// The identity cannot be saved.
    Disk(DiskError),
}

pub(crate) struct Registration {
    settings: Arc<ReplicantSettings>,
    identity: Arc<IdentityStore>,
    view: Arc<View>,
    status: Arc<Status>,
    proposer: Arc<Proposer>,
    /// Set when the node marks itself down for shutdown, so that it does not rejoin.
    is_deregistering: AtomicBool,
}

impl Registration {
    pub(crate) const fn new(
        settings: Arc<ReplicantSettings>,
        identity: Arc<IdentityStore>,
        view: Arc<View>,
        status: Arc<Status>,
        proposer: Arc<Proposer>,
    ) -> Self {
        Self {
            settings,
            identity,
            view,
            status,
            proposer,
            is_deregistering: AtomicBool::new(false),
        }
    }

    /// Keeps the node registered until that has become impossible.
    pub(crate) async fn run(&self, transport: &Transport) -> RegistrationEnd {
        // Wait for a valid view before registering. Once this node is up, every SUBACK in the
        // cluster waits until this node has applied the subscription, and fetching the view as a
        // snapshot can take a long time.
        self.view.wait_until(|| !self.view.needs_snapshot()).await;
        self.wait_for_supported_version().await;
        // This process has not proposed anything yet.
        if self.is_incarnation_up(|_| true) {
            return RegistrationEnd::Duplicate;
        }
        // Copies that start together can both succeed, but only one has its addresses recorded.
        let is_elsewhere = |member: &Member| member.addresses != self.settings.advertise;
        let is_duplicate = || self.is_incarnation_up(is_elsewhere);
        tokio::select! {
            biased;
            () = self.view.wait_until(is_duplicate) => RegistrationEnd::Duplicate,
            Err(error) = self.stay_registered(transport) => RegistrationEnd::Disk(error),
        }
    }

    /// Whether the view shows this node's current incarnation as up, and as meeting `condition`.
    fn is_incarnation_up(&self, condition: impl Fn(&Member) -> bool) -> bool {
        let origin = self.identity.origin();
        let is_up = self.view.read(|view| {
            view.member(origin.node).is_some_and(|member| {
                member.incarnation == origin.incarnation && member.is_up() && condition(member)
            })
        });
        is_up == Some(true)
    }

    /// Returns only if the identity cannot be saved.
    async fn stay_registered(&self, transport: &Transport) -> Result<(), DiskError> {
        loop {
            let registered_at = self.register(transport).await?;
            self.status.advance(StageEvent::MarkedUp);
            tokio::select! {
                biased;
                () = self.resync_until_marked_down(registered_at) => {}
                () = self.report_zone() => {}
            }
            if self.is_deregistering.load(Relaxed) {
                return std::future::pending().await;
            }
            let expired = self.identity.origin().incarnation;
            tracing::warn!(old_incarnation = %expired, "lease expired; rejoining with a new incarnation");
            self.status.advance(StageEvent::Unregistered);
            self.status.lease().clear();
            self.status.update_readiness();
            self.start_next_incarnation(transport, expired)?;
        }
    }

    /// Brings this node's zone in the cluster state up to date. Never returns.
    async fn report_zone(&self) {
        let node = self.identity.origin().node;
        let zone = &self.settings.zone;
        while self.view.read(|view| view.zone(node) == zone.as_ref()) != Some(true) {
            if self.view.read(|view| view.accepts_profiles()) == Some(true) {
                let command = Command::SetProfile(Box::new(Profile {
                    zone: zone.clone(),
                    ..Profile::default()
                }));
                if let Err(error) = self.proposer.propose(vec![command]).await {
                    tracing::debug!(%error, "failed to report this node's zone; retrying");
                }
            }
            tokio::time::sleep(PROFILE_RETRY_DELAY).await;
        }
        std::future::pending::<()>().await;
    }

    /// A cluster that is too old is not fatal, because the view may be from a core that lags.
    async fn wait_for_supported_version(&self) {
        let protocols = self.settings.transport.protocols;
        let check = || self.view.read(|view| protocols.check_cluster(view));
        if let Some(Err(error)) = check() {
            tracing::error!(%error, "cannot register with the cluster");
            self.view.wait_until(|| check() == Some(Ok(()))).await;
        }
    }

    pub(crate) async fn deregister(&self) {
        let Origin { node, incarnation } = self.identity.origin();
        self.is_deregistering.store(true, Relaxed);
        // With a lapsed lease, either no leader is reachable or it is about to suspend the node.
        if self.status.stage().is_registered() && !self.status.has_lease_lapsed() {
            let down = vec![Command::MemberDown { node, incarnation }];
            // Best effort: if this fails, the lease simply expires.
            let _ = tokio::time::timeout(DEREGISTER_TIMEOUT, self.proposer.propose(down)).await;
        }
    }

    /// A snapshot skips changes that the broker would have acted on, so each one requires another
    /// resync.
    async fn resync_until_marked_down(&self, registered_at: Revision) {
        while !self.is_marked_down(registered_at) {
            let snapshots = self.view.snapshots();
            let has_new_snapshot = || self.view.snapshots() != snapshots;
            tokio::select! {
                () = self.settings.observer.resync() => {}
                // The cluster rejects requests from an incarnation that is down, so the resync
                // cannot finish.
                () = self.view.wait_until(|| self.is_marked_down(registered_at)) => return,
            }
            if !has_new_snapshot() {
                self.status.advance(StageEvent::Resynced);
                self.status.update_readiness();
            }
            self.view
                .wait_until(|| self.is_marked_down(registered_at) || has_new_snapshot())
                .await;
        }
    }

    /// Proposes `MemberUp` until it is accepted, moving to a higher incarnation if necessary.
    /// Returns the revision at which it was.
    async fn register(&self, transport: &Transport) -> Result<Revision, DiskError> {
        let mut backoff = Backoff::default();
        loop {
            let up = Command::MemberUp {
                max_version: self.settings.transport.protocols.max_cluster_version(),
                memory_limit: self.settings.memory_limit,
                incarnation: self.identity.origin().incarnation,
                addresses: self.settings.advertise.clone(),
                version: self.settings.version.clone(),
            };
            // `Some` if the cluster rejected our incarnation; holds the one that it knows.
            let cluster_incarnation = match self.proposer.propose(vec![up]).await {
                Ok(committed) => match committed.replies.first() {
                    Some(Reply::Rejected(Rejection::IncarnationMismatch { current, .. })) => {
                        Some(*current)
                    }
                    Some(Reply::Rejected(rejection)) => {
                        tracing::error!(%rejection, "registration rejected by the cluster; retrying");
                        None
                    }
                    _ => return Ok(committed.revision),
                },
                Err(ProposeError::Rejected(
                    RequestRejection::Down {
                        incarnation: cluster_incarnation,
                        ..
                    }
                    | RequestRejection::OldIncarnation {
                        current: cluster_incarnation,
                        ..
                    },
                )) => Some(cluster_incarnation),
                Err(error) => {
                    tracing::debug!(%error, "failed to register this incarnation; retrying");
                    None
                }
            };
            if let Some(cluster_incarnation) = cluster_incarnation {
                self.start_next_incarnation(transport, cluster_incarnation)?;
            }
            backoff.wait().await;
        }
    }

    /// Moves to an incarnation above both the local one and `cluster_incarnation`.
    fn start_next_incarnation(
        &self,
        transport: &Transport,
        cluster_incarnation: Incarnation,
    ) -> Result<(), DiskError> {
        self.identity.update(|identity| {
            identity.incarnation = identity.incarnation.max(cluster_incarnation).next();
        })?;
        transport.set_incarnation(self.identity.origin().incarnation);
        Ok(())
    }

    /// Whether the view shows the current incarnation of this node as down. After a recovery from a
    /// core that had missed the registration, it shows an earlier incarnation instead.
    fn is_marked_down(&self, registered_at: Revision) -> bool {
        let origin = self.identity.origin();
        let is_down = self.view.read(|view| {
            view.member(origin.node).is_some_and(|member| {
                match member.incarnation.cmp(&origin.incarnation) {
                    Ordering::Less => view.revision() >= registered_at,
                    Ordering::Equal => !member.is_up(),
                    Ordering::Greater => false,
                }
            })
        });
        is_down == Some(true)
    }
}
