//! Wires the parts of one incarnation: its Raft groups, transport, RPC services and background
//! tasks. An `ActiveMember` lasts until the node shuts down, is removed, or is marked down.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quinn::AsyncUdpSocket;
use quorate_model::ids::{Incarnation, NodeId, Origin, Revision};
use quorate_model::protocol::lease::LeaseResponse;
use quorate_model::state::command::Command;
use quorate_transport::{
    Backoff, Caller, ForwardHandler, KnownPeer, LeaseHolder, OneWayReceiver, PeerDirectory, Serve,
    ServedSubscription, Service, Supporter, TaskGroup, Transport, dispatch_forwarded,
};
use tokio::sync::{SetOnce, watch};
use tokio::time::Instant;

use crate::api::control::ControlService;
use crate::api::queries::Queries;
use crate::backup::export::ExportService;
use crate::config::CoreConfig;
use crate::feed::{FeedLog, FeedServer, FeedSubscribers, ReportedCursors, Transfers};
use crate::health::Health;
use crate::lease::detector::FailureDetector;
use crate::lease::host::CoreLeaseHost;
use crate::lease::observer::LeaseObserver;
use crate::lease::service::LeaseService;
use crate::lifecycle::leader_logging;
use crate::lifecycle::registration::{
    IncarnationStatus, check_cluster_version, register_and_monitor,
};
use crate::lifecycle::shard_host::{Damage, ShardHost};
use crate::local::context::NodeContext;
use crate::local::error::NodeError;
use crate::local::identity::{MemberStage, Membership};
use crate::local::identity_store::IdentityStore;
use crate::local::stores::Stores;
use crate::membership::admission::AdmissionService;
use crate::membership::certificates::Certificates;
use crate::membership::operation::OperationStatus;
use crate::membership::reconciler::{ReconciledGroup, Reconciler};
use crate::membership::removal::RemovalService;
use crate::membership::{autoclean, awaited_cores, founding, promotion};
use crate::message_log::push;
use crate::message_log::resize;
use crate::message_log::retention::{accountant, adjustments, disk_space, limits};
use crate::message_log::server::LogServer;
use crate::message_log::shards::Shards;
use crate::peers::client::{DeferredTransport, Peers};
use crate::peers::clock_skew::SkewRecord;
use crate::peers::cluster_time::ClusterTime;
use crate::peers::sync::PeerSync;
use crate::raft::wire::message::{PeerResponse, Refusal};
use crate::runtime::new_task_group;
use crate::scrub::copies;
use crate::scrub::scrubber::Scrubber;
use crate::scrub::status::Scrub;
use crate::sessions::{quotas, wills};
use crate::state::core::Core;
use crate::state::members::core_peers;
use crate::watermark::agent::WatermarkAgent;
use crate::watermark::service::WatermarkService;

/// How long a stopping node waits for each attempt to notify its peers.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles to the components of a running incarnation.
pub(crate) struct ActiveMember {
    pub(crate) peers: Peers,
    pub(crate) shards: Arc<Shards>,
    pub(crate) log_server: Arc<LogServer>,
    pub(crate) control: Arc<ControlService>,
    pub(crate) exports: Arc<ExportService>,
    pub(crate) queries: Queries,
    pub(crate) scrub: Arc<Scrub>,
    pub(crate) directory: Arc<PeerDirectory>,
    transport: Transport,
    peer_sync: Arc<PeerSync>,
    watermark: watch::Receiver<Revision>,
    announced: watch::Receiver<Revision>,
    lease: Arc<LeaseHolder>,
    status: watch::Receiver<IncarnationStatus>,
    shard_damage: Arc<SetOnce<Damage>>,
    tasks: TaskGroup,
}

/// Identifies the period for which a broker's registration of its clients with the cluster is
/// valid. It changes with each incarnation and with each installed snapshot, because a snapshot
/// skips changes that the broker would have had to act on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncGeneration {
    incarnation: Incarnation,
    snapshot_count: u64,
}

impl ActiveMember {
    /// Opens the Raft store, then starts the transport and the background tasks.
    pub(crate) async fn start(
        context: &Arc<NodeContext>,
        identity: &Arc<IdentityStore>,
        stores: &Stores,
        operation: &OperationStatus,
        membership: &Membership,
        incarnation: Incarnation,
        socket: Arc<dyn AsyncUdpSocket>,
    ) -> Result<Arc<Self>, NodeError> {
        let node = membership.node;
        // Refuse to start without the store: a node that has lost its Raft vote could vote twice.
        // The exception is a node that is still founding the cluster (`Forming`), because it may
        // not have created its store yet.
        let may_have_voted = !matches!(membership.stage, MemberStage::Forming(_));
        if may_have_voted && !context.platform.has_store(node) {
            return Err(NodeError::StoreMissing { node });
        }
        let directory = Arc::<PeerDirectory>::default();
        for peer in &membership.peers {
            peer.clone().add_to(&directory);
        }
        let deferred = DeferredTransport::default();
        // Each applied entry passes through `peer_sync`, then `feed_log`, which records it for
        // replicants, and then the node's own observer.
        let feed_log = Arc::new(FeedLog::new(Arc::clone(&context.observer)));
        let announced = feed_log.watch_announced();
        let peer_sync = PeerSync::new(
            node,
            Arc::clone(&directory),
            deferred.clone(),
            Arc::clone(&feed_log) as _,
        );
        let peer_sync = Arc::new(peer_sync);
        let origin = Origin { node, incarnation };
        let timing = context.settings.timing;
        let supporter = Supporter::new(origin, timing.lease(), Instant::now());
        let supporter = Arc::new(Mutex::new(supporter));
        let lease = Arc::new(LeaseHolder::new(timing, context.cluster_clock.clone()));
        let lease_observer = LeaseObserver {
            origin,
            supporter: Arc::clone(&supporter),
            holder: Arc::clone(&lease),
            inner: Arc::clone(&peer_sync) as _,
        };
        let config = CoreConfig {
            serves_clients: membership.roles.is_replicant(),
            memory_limit: context.settings.memory_limit,
            timing,
            ..CoreConfig::new(node, incarnation)
        };
        // A node that is forming or joining a cluster may still have the time of another.
        let knows_time =
            membership.stage == MemberStage::Member && context.cluster_clock.is_synchronized();
        let skew = SkewRecord::load(Arc::clone(&context.platform));
        let previous_skew_ms = match membership.stage {
            // A founder's skew was measured in another cluster.
            MemberStage::Forming(_) => 0,
            _ => skew.saved_ms(),
        };
        let time = ClusterTime::new(
            context.cluster_clock.clone(),
            knows_time,
            Arc::clone(&context.wall_clock),
            previous_skew_ms,
        );
        let time = Arc::new(time);
        let core = Core::start(
            (context.settings.adjust_config)(config),
            stores.open_store(node)?,
            context.platform.io_mode(),
            deferred.link(Service::Raft),
            Arc::clone(&time) as _,
            Arc::new(lease_observer),
        )
        .await?;
        // The shards are not open yet, and no other node has heard from this one.
        if let Err(error) = check_cluster_version(context, &core) {
            core.shutdown().await;
            return Err(error.into());
        }

        let peers = Peers::new(core.clone(), deferred.clone());
        let shards = Arc::<Shards>::default();
        let health = Arc::<Health>::default();
        let platform = &context.platform;
        let leases = Arc::new(LeaseService {
            peers: peers.clone(),
            supporter,
        });
        let watermark_service = Arc::new(WatermarkService::new(core.clone()));
        let removals = Arc::new(RemovalService {
            peers: peers.clone(),
            shards: Arc::clone(&shards),
            platform: Arc::clone(platform),
        });
        let certificates = Arc::new(Certificates::new(
            Arc::clone(context),
            Arc::clone(identity),
            peers.clone(),
            &membership.credentials,
        ));
        let log_server = LogServer::new(peers.clone(), Arc::clone(&shards), Arc::clone(&health));
        let log_server = Arc::new(log_server);
        let control = Arc::new(ControlService {
            log: Arc::clone(&log_server),
            context: Arc::clone(context),
            peers: peers.clone(),
            watermark: Arc::clone(&watermark_service),
            lease: Arc::clone(&lease),
            removals: Arc::clone(&removals),
            certificates: Arc::clone(&certificates),
            health: Arc::clone(&health),
            time: Arc::clone(&time),
        });
        let subscribers = Arc::<FeedSubscribers>::default();
        let watermark_agent = WatermarkAgent::new(
            peers.clone(),
            watermark_service,
            Arc::clone(&subscribers),
            feed_log.watch_awaited(),
        );
        let reported_cursors = Arc::<ReportedCursors>::default();
        let feed = FeedServer {
            core: core.clone(),
            log: feed_log,
            subscribers,
            cursors: Arc::clone(&reported_cursors),
            transfers: Transfers::default(),
            watermark: watermark_agent.watch_watermark(),
            agent_running: watermark_agent.watch_running(),
            refusals: Arc::clone(&context.refusals),
            health: Arc::clone(&health),
            time: Arc::clone(&time),
        };
        let admission = AdmissionService {
            context: Arc::clone(context),
            identity: Arc::clone(identity),
            core: core.clone(),
            removals: Arc::clone(&removals),
            cluster: membership.cluster,
        };
        let exports = Arc::new(ExportService::new(peers.clone(), Arc::clone(&shards)));
        let services = Arc::new(Services {
            exports: Arc::clone(&exports),
            peers: peers.clone(),
            shards: Arc::clone(&shards),
            log_server: Arc::clone(&log_server),
            admission: Arc::new(admission),
            control: Arc::clone(&control),
            feed: Arc::new(feed),
            leases: Arc::clone(&leases),
            forward_handler: Arc::clone(&context.settings.forward_handler),
        });
        let started = context.start_transport(
            membership,
            incarnation,
            socket,
            Arc::clone(&directory),
            services,
        );
        let transport = match started {
            Ok(transport) => transport,
            Err(error) => {
                core.shutdown().await;
                return Err(error);
            }
        };
        deferred.set(&transport);
        context.settings.forward_handler.set_transport(&transport);

        let tasks = new_task_group();
        let reconciler = Arc::new(Reconciler {
            peers: peers.clone(),
            shards: Arc::clone(&shards),
            leases: Arc::clone(&leases),
            platform: Arc::clone(platform),
        });
        tasks.spawn(Arc::clone(&reconciler).run(ReconciledGroup::Metadata, peer_sync.subscribe()));
        tasks.spawn(Arc::clone(&time).run(peers.clone(), skew));
        tasks.spawn(awaited_cores::run(
            Arc::clone(context),
            peers.clone(),
            Arc::clone(&shards),
        ));
        for peer in &membership.peers {
            tasks.spawn(introduce(peers.clone(), Arc::clone(&directory), peer.node));
        }
        let watermark = watermark_agent.watch_watermark();
        watermark_agent.spawn(&tasks);
        if membership.roles.is_replicant() {
            let host = CoreLeaseHost {
                holder: Arc::clone(&lease),
                service: Arc::clone(&leases),
                health: Arc::clone(&health),
                time: Arc::clone(&time),
                observer: Arc::clone(&context.observer),
            };
            tasks.spawn(host.run());
        }
        tasks.spawn(FailureDetector::new(leases, Arc::clone(&health)).run());
        tasks.spawn(reported_cursors.run(core.clone()));
        tasks.spawn(quotas::run(core.clone()));
        tasks.spawn(wills::run(core.clone()));
        tasks.spawn(adjustments::run(Arc::clone(&log_server)));
        tasks.spawn(resize::run(
            Arc::clone(&log_server),
            peer_sync.subscribe(),
            watermark.clone(),
        ));
        tasks.spawn(accountant::run(Arc::clone(&log_server)));
        tasks.spawn(limits::run(Arc::clone(&log_server), Arc::clone(&health)));
        tasks.spawn(disk_space::monitor(
            peers.clone(),
            Arc::clone(platform),
            Arc::clone(&shards),
            Arc::clone(&health),
        ));
        let metadata_group = Arc::clone(core.replica().group());
        tasks.spawn(Arc::clone(&health).watch(peers.clone(), metadata_group));

        tasks.spawn(autoclean::run(
            peers.clone(),
            removals,
            Arc::clone(&time) as _,
        ));
        let (status_tx, status) = watch::channel(IncarnationStatus::Unregistered);
        tasks.spawn(register_and_monitor(
            Arc::clone(context),
            peers.clone(),
            transport.clone(),
            peer_sync.subscribe(),
            status_tx,
        ));
        match &membership.stage {
            MemberStage::Forming(founding) => tasks.spawn(founding::run(
                Arc::clone(context),
                Arc::clone(identity),
                core.clone(),
                membership.clone(),
                founding.clone(),
            )),
            MemberStage::Joining => tasks.spawn(promotion::run(
                Arc::clone(context),
                Arc::clone(identity),
                operation.clone(),
                peers.clone(),
                Arc::clone(&shards),
            )),
            MemberStage::Member => {}
        }
        let scrub = Arc::<Scrub>::default();
        let scrubber = Scrubber {
            scrub: Arc::clone(&scrub),
            core: core.clone(),
            shards: Arc::clone(&shards),
            identity: Arc::clone(identity),
        };
        tasks.spawn(scrubber.run());
        let shard_host = ShardHost {
            scrub: Arc::clone(&scrub),
            context: Arc::clone(context),
            log: Arc::clone(&log_server),
            health,
            clock: time,
            reconciler,
            changed: peer_sync.subscribe(),
            watermark: watermark.clone(),
            tasks: tasks.clone(),
            is_only_core: membership.stage == MemberStage::Member && membership.peers.is_empty(),
        };
        let shard_damage = Arc::new(SetOnce::new());
        let damage_slot = Arc::clone(&shard_damage);
        tasks.spawn(async move {
            if let Some(damage) = shard_host.run().await {
                let _ = damage_slot.set(damage);
            }
        });
        tasks.spawn(Arc::clone(&exports).expire_jobs());
        tasks.spawn(leader_logging::run(core.clone()));
        tasks.spawn(certificates.run(transport.clone()));
        tasks.spawn(persist_peer_hints(
            Arc::clone(context),
            Arc::clone(identity),
            core,
            peer_sync.subscribe(),
        ));

        let queries = Queries {
            context: Arc::clone(context),
            identity: Arc::clone(identity),
            peers: peers.clone(),
            control: Arc::clone(&control),
        };
        Ok(Arc::new(Self {
            peers,
            shards,
            log_server,
            control,
            exports,
            queries,
            scrub,
            directory,
            transport,
            peer_sync,
            watermark,
            announced,
            lease,
            status,
            shard_damage,
            tasks,
        }))
    }

    pub(crate) const fn core(&self) -> &Core {
        self.peers.core()
    }

    pub(crate) fn node(&self) -> NodeId {
        self.core().node()
    }

    /// Spawns a task that ends with this incarnation.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    pub(crate) fn status(&self) -> IncarnationStatus {
        self.status.borrow().clone()
    }

    pub(crate) fn watch_status(&self) -> watch::Receiver<IncarnationStatus> {
        self.status.clone()
    }

    /// Waits until a shard turns out to be damaged, which may be never.
    pub(crate) async fn shard_damage(&self) -> Damage {
        self.shard_damage.wait().await.clone()
    }

    pub(crate) const fn transport(&self) -> &Transport {
        &self.transport
    }

    pub(crate) fn lease_deadline(&self) -> Option<Instant> {
        self.lease.deadline()
    }

    pub(crate) fn announced_revision(&self) -> Revision {
        *self.announced.borrow()
    }

    /// Resolves when the status, lease or sync generation may have changed since this call.
    pub(crate) fn changed(&self) -> BoxFuture<'static, ()> {
        let mut status = self.status.clone();
        status.mark_unchanged();
        let mut members = self.peer_sync.subscribe();
        let mut deadline = self.lease.watch_deadline();
        Box::pin(async move {
            tokio::select! {
                biased;
                Ok(()) = status.changed() => {}
                Ok(()) = members.changed() => {}
                Ok(()) = deadline.changed() => {}
                // The incarnation has stopped.
                else => std::future::pending().await,
            }
        })
    }

    pub(crate) fn watermark(&self) -> Revision {
        *self.watermark.borrow()
    }

    /// Waits until the visibility watermark reaches `revision`. Returns false if this incarnation
    /// stops first.
    pub(crate) async fn wait_until_visible(&self, revision: Revision) -> bool {
        let mut watermark = self.watermark.clone();
        let reached = watermark.wait_for(|watermark| *watermark >= revision);
        reached.await.is_ok()
    }

    /// Marks this node down on shutdown if it serves clients, so that other nodes need not wait for
    /// its lease to expire.
    pub(crate) async fn report_down(&self) {
        let serves_clients = self.core().read_local(|state| {
            let member = state.view().member(self.node());
            member.is_some_and(|member| member.roles.is_replicant())
        });
        if serves_clients && self.status() == IncarnationStatus::Up {
            let command = Command::MemberDown {
                node: self.node(),
                incarnation: self.transport.incarnation(),
            };
            // Best effort: without a quorum, the lease simply expires.
            let core = self.core();
            let _ = core.propose_with_timeout(command, SHUTDOWN_TIMEOUT).await;
        }
    }

    /// Hands over every Raft group that this node leads, so that the other cores need not wait for
    /// an election timeout after it stops. Best effort; takes at most one leader lease.
    pub(crate) async fn transfer_leadership(&self) {
        let shards = self.shards.all();
        let mut transfers = vec![self.core().replica().group().transfer_leadership()];
        for shard in &shards {
            transfers.push(shard.replica.group().transfer_leadership());
        }
        join_all(transfers).await;
    }

    pub(crate) fn sync_generation(&self) -> SyncGeneration {
        SyncGeneration {
            incarnation: self.transport.incarnation(),
            snapshot_count: self.peer_sync.snapshot_count(),
        }
    }

    /// Stops all tasks, Raft groups and the transport, and waits for them to finish.
    pub(crate) async fn shutdown(&self) {
        self.tasks.stop().await;
        self.lease.clear();
        self.shards.shutdown().await;
        self.core().shutdown().await;
        self.transport.shutdown(SHUTDOWN_TIMEOUT).await;
    }
}

/// Persists the other cores' addresses on each membership change, for use at the next start. A
/// failed write is fatal to the node.
async fn persist_peer_hints(
    context: Arc<NodeContext>,
    identity: Arc<IdentityStore>,
    core: Core,
    mut members_changed: watch::Receiver<u64>,
) {
    let node = core.node();
    loop {
        // Skip states that do not contain this node: they are old ones, seen during log replay.
        let other_cores = core.read_local(|state| {
            let is_member = state.view().member(node).is_some();
            is_member.then(|| core_peers(state, node))
        });
        if let Some(other_cores) = other_cores {
            let update = identity.update_membership(|membership| {
                if membership.node == node {
                    membership.peers = other_cores;
                }
            });
            if let Err(error) = update.await {
                return context.fail(error);
            }
        }
        if members_changed.changed().await.is_err() {
            return;
        }
    }
}

/// Connects to the core `to`, with retries, so that `to` learns this node's address. Otherwise `to`
/// might keep dialling an outdated address, with growing backoff. Gives up if `to` is no longer in
/// the directory.
async fn introduce(peers: Peers, directory: Arc<PeerDirectory>, to: NodeId) {
    let mut backoff = Backoff::default();
    // Asking for the core's status report serves only to make the connection.
    while peers.fetch_report(to).await.is_none() && directory.entry(to).is_some() {
        backoff.wait().await;
    }
}

/// Routes incoming RPCs and streams to the service that handles them.
struct Services {
    peers: Peers,
    shards: Arc<Shards>,
    log_server: Arc<LogServer>,
    admission: Arc<AdmissionService>,
    control: Arc<ControlService>,
    exports: Arc<ExportService>,
    feed: Arc<FeedServer>,
    leases: Arc<LeaseService>,
    forward_handler: Arc<dyn ForwardHandler>,
}

impl Serve for Services {
    fn serve(&self, caller: Caller, service: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        match (caller, service) {
            (Caller::Node(_), Service::Shard) if copies::is_request(&request) => {
                let shards = Arc::clone(&self.shards);
                async move { copies::serve(&shards, request).await }.boxed()
            }
            (Caller::Node(_), Service::Raft | Service::Shard) if self.exports.is_frozen() => {
                std::future::ready(PeerResponse::Refused(Refusal::Stopped).encode()).boxed()
            }
            // A recovery waits for the leases to run out.
            (Caller::Node(_), Service::Lease) if self.exports.is_frozen() => {
                std::future::ready(LeaseResponse::Refused.encode().into()).boxed()
            }
            (Caller::Node(peer), Service::Lease) => {
                std::future::ready(self.leases.handle(&peer, &request)).boxed()
            }
            (Caller::Node(_), Service::Export) => {
                let exports = Arc::clone(&self.exports);
                async move { exports.handle(&request).await }.boxed()
            }
            (Caller::Node(peer), Service::Raft) => {
                let core = self.peers.core().clone();
                async move { core.handle(peer.node, request).await }.boxed()
            }
            // `Shard` is the Raft traffic of the message log; `Log` is its appends and reads.
            (Caller::Node(peer), Service::Shard) => {
                let shards = Arc::clone(&self.shards);
                let core = self.peers.core().clone();
                async move { shards.handle(&core, peer.node, request).await }.boxed()
            }
            (Caller::Node(peer), Service::Log) => {
                let log_server = Arc::clone(&self.log_server);
                async move { log_server.handle(&peer, &request).await }.boxed()
            }
            (Caller::Node(peer), Service::Feed) => {
                let feed = Arc::clone(&self.feed);
                async move { feed.handle(&peer, &request).await }.boxed()
            }
            (caller, Service::Admin) => match self.control.context.admin_handler.get() {
                Some(handler) => handler.serve(caller, service, request),
                None => std::future::ready(Bytes::new()).boxed(),
            },
            (Caller::Node(peer), _) => {
                let control = Arc::clone(&self.control);
                async move { control.handle(&peer, &request).await }.boxed()
            }
            (Caller::Unauthenticated(session), _) => {
                let admission = Arc::clone(&self.admission);
                async move { admission.handle(&session, &request).await }.boxed()
            }
        }
    }

    fn subscribe(&self, caller: Caller, service: Service, request: Bytes) -> ServedSubscription {
        match (caller, service) {
            (Caller::Node(peer), Service::Log) => {
                push::serve(Arc::clone(&self.log_server), peer, &request)
            }
            (Caller::Node(peer), Service::Feed) => Arc::clone(&self.feed).subscribe(peer, &request),
            _ => ServedSubscription::new(futures::stream::empty()),
        }
    }

    fn receive(
        &self,
        peer: KnownPeer,
        service: Service,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        match (service, self.peers.transport().get()) {
            // Pass the stream on between two nodes that cannot reach each other.
            (Service::Relay, Some(transport)) => transport.clone().relay(peer, stream).boxed(),
            _ => {
                dispatch_forwarded(Arc::clone(&self.forward_handler), peer, service, stream).boxed()
            }
        }
    }
}
