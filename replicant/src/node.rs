//! `Replicant`, the public handle. It creates the components of a replicant and passes each call to
//! the one that serves it.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{StreamExt, stream};
use quorate_model::ids::{NodeId, Revision};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, NodeReport};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Replies;
use quorate_model::state::view::ClusterView;
use quorate_model::timing::Timing;
use quorate_transport::{
    ClusterClock, LeaseHolder, LogRole, MessageLog, PeerDirectory, RefusalLog, Serve, Transport,
};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::identity::ReplicantIdentity;
use crate::identity_store::IdentityStore;
use crate::join::{JoinError, Joiner};
use crate::lease_host::ReplicantLeaseHost;
use crate::lifecycle::Lifecycle;
use crate::log::ReplicantLog;
use crate::platform::Platform;
use crate::proposer::Proposer;
use crate::readiness::{Readiness, Stage, StageEvent};
use crate::registration::Registration;
use crate::services::Services;
use crate::settings::{ReplicantError, ReplicantSettings};
use crate::status::Status;
use crate::upstream::{ProposeError, Upstream};
use crate::view::View;

/// How long `reports` waits for a member's status report before leaving that member out.
const REPORT_TIMEOUT: Duration = Duration::from_millis(700);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const SEARCH_TIMEOUT: Duration = Duration::from_secs(25);
const MAX_CONCURRENT_REPORTS: usize = 16;

/// A cloneable handle to a running replicant, which runs until [`Replicant::shutdown`].
#[derive(Clone)]
pub struct Replicant {
    settings: Arc<ReplicantSettings>,
    refusals: Arc<RefusalLog>,
    identity: Arc<IdentityStore>,
    view: Arc<View>,
    upstream: Arc<Upstream>,
    status: Arc<Status>,
    proposer: Arc<Proposer>,
    log: Arc<ReplicantLog>,
    joiner: Arc<Joiner>,
    registration: Arc<Registration>,
    services: Arc<Services>,
    clock: ClusterClock,
}

impl Replicant {
    /// Starts the replicant in the background. Use [`Replicant::watch_readiness`] to learn when it
    /// can serve clients. `platform` provides the stored identity, the sockets and randomness.
    pub fn start(
        settings: ReplicantSettings,
        platform: Arc<dyn Platform>,
    ) -> Result<Self, ReplicantError> {
        let identity = Arc::new(IdentityStore::open(&settings, Arc::clone(&platform))?);
        let can_join = settings.token.is_some()
            || settings.replicant_secret.is_some()
            || settings.cookie.is_some();
        if identity.get().membership.is_none() && !can_join {
            return Err(ReplicantError::MissingCredentials);
        }
        let settings = Arc::new(settings);
        let directory = Arc::<PeerDirectory>::default();
        let view = Arc::new(View::new(
            Arc::clone(&settings.observer),
            Arc::clone(&directory),
        ));
        let upstream = Arc::<Upstream>::default();
        let clock = ClusterClock::new(platform.now());
        let status = Arc::new(Status::new(
            view.clone(),
            upstream.clone(),
            LeaseHolder::new(settings.timing, clock.clone()),
        ));
        let proposer = Arc::new(Proposer::new(
            identity.clone(),
            view.clone(),
            upstream.clone(),
        ));
        let node = Self {
            log: Arc::new(ReplicantLog::new(
                identity.clone(),
                view.clone(),
                upstream.clone(),
                status.clone(),
                settings.timing,
            )),
            joiner: Arc::new(Joiner::new(
                settings.clone(),
                platform.clone(),
                identity.clone(),
            )),
            registration: Arc::new(Registration::new(
                settings.clone(),
                identity.clone(),
                view.clone(),
                status.clone(),
                proposer.clone(),
            )),
            services: Arc::new(Services {
                admin_handler: OnceLock::new(),
                settings: settings.clone(),
                identity: identity.clone(),
                view: view.clone(),
                status: status.clone(),
            }),
            refusals: Arc::default(),
            clock,
            settings,
            identity,
            view,
            upstream,
            status,
            proposer,
        };
        let lifecycle = Lifecycle {
            clock: node.clock.clone(),
            settings: node.settings.clone(),
            platform,
            directory,
            refusals: node.refusals.clone(),
            identity: node.identity.clone(),
            view: node.view.clone(),
            upstream: node.upstream.clone(),
            status: node.status.clone(),
            joiner: node.joiner.clone(),
            registration: node.registration.clone(),
            services: node.services.clone(),
        };
        let lease_host = ReplicantLeaseHost {
            settings: node.settings.clone(),
            clock: node.clock.clone(),
            view: node.view.clone(),
            upstream: node.upstream.clone(),
            status: node.status.clone(),
            proposer: node.proposer.clone(),
        };
        let runtime = &node.settings.environment.runtime;
        runtime.spawn(Box::pin(lifecycle.run()));
        runtime.spawn(Box::pin(lease_host.run()));
        Ok(node)
    }

    pub fn timing(&self) -> &Timing {
        &self.settings.timing
    }

    pub fn identity(&self) -> ReplicantIdentity {
        self.identity.get()
    }

    pub fn watch_readiness(&self) -> watch::Receiver<Readiness> {
        self.status.watch_readiness()
    }

    /// Why the latest attempt to join the cluster failed. `None` once the node is admitted.
    pub fn last_join_error(&self) -> Option<JoinError> {
        self.joiner.last_error()
    }

    /// Commits the commands in order, in one Raft entry, and waits until this node has applied it.
    /// Retries without a time limit. If the future is dropped, the outcome is unknown.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Replies, ProposeError> {
        // The cluster rejects requests from an unregistered incarnation.
        self.status.wait_for_stage(Stage::is_registered).await;
        self.proposer.propose(commands).await
    }

    pub fn message_log(&self) -> MessageLog {
        let role: Arc<dyn LogRole> = self.log.clone();
        MessageLog::new(move || Some(Arc::clone(&role)))
    }

    /// Calls `read` with the cluster view, unless there is none yet. The view is locked during the
    /// call, so `read` must be quick.
    pub fn view(&self, read: impl FnOnce(&ClusterView)) {
        self.view.read(read);
    }

    /// Waits until every node that serves clients has applied `revision` and its broker has put the
    /// changes into effect.
    pub async fn wait_until_visible(&self, revision: Revision) {
        self.view.wait_until_visible(revision).await;
    }

    /// The visibility watermark, as far as this node knows it.
    pub fn watermark(&self) -> Revision {
        self.view.watermark()
    }

    pub fn report(&self) -> NodeReport {
        self.services.report()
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
            let call = self
                .upstream
                .call_control(node, ControlRequest::Report, REPORT_TIMEOUT);
            match call.await {
                Ok(ControlResponse::Report(report)) => Some((node, report)),
                _ => None,
            }
        });
        let calls = stream::iter(calls).buffer_unordered(MAX_CONCURRENT_REPORTS);
        let mut reports: BTreeMap<_, _> = calls.filter_map(ready).collect().await;
        reports.insert(local_report.node, local_report);
        reports
    }

    /// Sends one control request to a member, which may be this node.
    pub async fn call(
        &self,
        node: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, String> {
        if node == self.identity.origin().node {
            return Ok(self.services.handle_control(&request));
        }
        let timeout = if request.is_search() {
            SEARCH_TIMEOUT
        } else {
            CALL_TIMEOUT
        };
        self.upstream.call_control(node, request, timeout).await
    }

    /// Sets the handler of other nodes' admin queries, unless there is one. Until then, they get an
    /// empty response.
    pub fn set_admin_handler(&self, handler: Arc<dyn Serve>) {
        let _ = self.services.admin_handler.set(handler);
    }

    /// The number of Raft entries by which this node trails its upstream core.
    pub fn lag(&self) -> u64 {
        self.view.lag()
    }

    pub const fn cluster_clock(&self) -> &ClusterClock {
        &self.clock
    }

    pub fn watch_lease_deadline(&self) -> watch::Receiver<Option<Instant>> {
        self.status.lease().watch_deadline()
    }

    /// When the lease expires or expired. `None` if this incarnation has had no lease.
    pub fn lease_deadline(&self) -> Option<Instant> {
        self.status.lease().deadline()
    }

    /// The core that this node replicates from, and this node's transport.
    pub fn upstream(&self) -> Option<(NodeId, Transport)> {
        self.upstream.current()
    }

    /// The number of times the view was restored from a snapshot.
    pub fn snapshots(&self) -> u64 {
        self.view.snapshots()
    }

    /// The number of times the view diverged from the upstream core's.
    pub fn divergences(&self) -> u64 {
        self.view.divergences()
    }

    /// The number of connections and requests from other nodes that were refused.
    pub fn refusal_count(&self) -> u64 {
        self.refusals.count()
    }

    /// Waits for a fatal error and returns its description. Never returns otherwise.
    pub async fn failed(&self) -> String {
        self.status.failed().await
    }

    /// Marks this incarnation down before a shutdown, so that the cluster need not wait for its
    /// lease to expire.
    pub async fn deregister(&self) {
        self.registration.deregister().await;
    }

    /// Stops the replicant without removing it from the cluster. Returns once its tasks and
    /// transport have stopped.
    pub async fn shutdown(&self) {
        self.status.advance(StageEvent::StopRequested);
        self.status
            .wait_for_stage(|stage| stage == Stage::Stopped)
            .await;
    }
}
