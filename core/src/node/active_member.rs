//! The running parts of a core (a node that runs Raft) while it is a cluster member: its Raft
//! groups, transport, RPC services and background tasks. One Raft group, the metadata group,
//! replicates the cluster state. The others are the *shards* of the message log, which stores MQTT
//! messages for persistent sessions.
//!
//! An `ActiveMember` lasts for one *incarnation*: until the node shuts down, is removed, or loses
//! its lease (the leader's permission to serve clients).

use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quinn::AsyncUdpSocket;
use quorate_model::ids::{Incarnation, NodeId, Origin, Revision};
use quorate_transport::admission::PeerHint;
use quorate_transport::{
    Backoff, Caller, ForwardHandler, Hello, KnownPeer, Link, LinkError, OneWayReceiver,
    PeerDirectory, Serve, Service, Transport, TransportParts, dispatch_forwarded,
};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::control::ControlService;
use crate::config::CoreConfig;
use crate::feed::{FeedLog, FeedServer};
use crate::lease::agent::LeaseAgent;
use crate::lease::table::LeaseTable;
use crate::membership::admission::AdmissionService;
use crate::membership::peer_sync::PeerSync;
use crate::membership::reconciler::ReconciledGroup;
use crate::membership::{autoclean, reconciler};
use crate::message_log::retention::{backlog_quota, disk_space};
use crate::message_log::server::LogServer;
use crate::message_log::shards::Shards;
use crate::node::core_node::NodeContext;
use crate::node::error::NodeError;
use crate::node::identity::{MemberStage, Membership};
use crate::node::incarnation::{IncarnationStatus, register_and_monitor};
use crate::sessions::wills;
use crate::state::cluster_time::ClusterTime;
use crate::state::core::Core;

/// How long a stopping node waits for each attempt to notify its peers.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct ActiveMember {
    pub(crate) node: NodeId,
    /// Handle to the replicated cluster state.
    pub(crate) core: Core,
    pub(crate) transport: Transport,
    /// Serves control RPCs, and gives background tasks access to the state and to other nodes.
    pub(crate) control: Arc<ControlService>,
    /// Keeps `directory` in step with the replicated member table.
    pub(crate) peer_sync: Arc<PeerSync>,
    /// The addresses of the other nodes.
    pub(crate) directory: Arc<PeerDirectory>,
    pub(crate) shards: Arc<Shards>,
    /// The wall clock for Raft entries, which follows the majority of the voters' clocks.
    pub(crate) time: Arc<ClusterTime>,
    /// The highest revision (Raft index of the cluster state) that every node that serves clients
    /// has applied.
    pub(crate) watermark: watch::Receiver<Revision>,
    /// When this node's lease to serve clients expires, unless the leader renews it.
    pub(crate) lease_deadline: watch::Receiver<Option<Instant>>,
    /// Whether the cluster has registered this incarnation and still accepts it.
    pub(crate) status: watch::Receiver<IncarnationStatus>,
    stop: watch::Sender<bool>,
    tasks: tokio::sync::Mutex<Vec<tokio::task::JoinHandle<()>>>,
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
    /// Opens the Raft store, then starts the transport and the background tasks. `context` holds
    /// the settings and dependencies that outlive an incarnation, and `membership` the node's ID,
    /// roles and credentials in this cluster.
    pub(crate) async fn start(
        context: &Arc<NodeContext>,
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
            let PeerHint {
                node,
                name,
                addresses,
                incarnation,
            } = peer.clone();
            directory.set_member(node, name, addresses, incarnation);
        }
        // Each applied entry passes through `peer_sync`, then `feed_log`, which records it for
        // replicants (the broker nodes outside Raft), and then the node's own observer. A core that
        // serves clients also has the replicant role.
        let feed_log = Arc::new(FeedLog::new(Arc::clone(&context.observer)));
        let peer_sync = PeerSync::new(node, Arc::clone(&directory), Arc::clone(&feed_log) as _);
        let peer_sync = Arc::new(peer_sync);
        let config = CoreConfig {
            serves_clients: membership.roles.is_replicant(),
            timing: context.settings.timing,
            ..CoreConfig::new(node, incarnation)
        };
        // The node that is founding the cluster starts from its own clock. Other nodes learn the
        // time from the voters.
        let time = (!may_have_voted).then(|| context.clock.now());
        let time = Arc::new(ClusterTime::new(time));
        let link = Arc::<DeferredLink>::default();
        let core = Core::start(
            (context.settings.adjust_config)(config),
            context.open_store(node)?,
            context.platform.io_mode(),
            Arc::clone(&link) as Arc<dyn Link>,
            Arc::clone(&time) as _,
            Arc::clone(&peer_sync) as _,
        )
        .await?;
        let control = Arc::new(ControlService {
            core: core.clone(),
            name: context.settings.name.clone(),
            version: context.settings.version.clone(),
            signing_ca_serial: AtomicU32::new(membership.credentials.issuer_serial()),
            newest_trusted_ca_serial: AtomicU32::new(membership.credentials.newest_ca_serial()),
            transport: OnceLock::new(),
            platform: Arc::clone(&context.platform),
            client_count: Arc::clone(&context.settings.client_count),
            forward_handler: Arc::clone(&context.settings.forward_handler),
            leases: LeaseTable::new(core.config().timing.lease_expiry),
            shards: Arc::new(Shards::new()),
            clock: Arc::clone(&context.clock),
        });
        let shards = Arc::clone(&control.shards);
        let origin = Origin { node, incarnation };
        // Renews the leases of this node and of the replicants that poll it (its `subscribers`),
        // and reports how far they have applied the cluster state.
        let lease_agent = Arc::new(LeaseAgent {
            control: Arc::clone(&control),
            subscribers: Arc::default(),
            local_origin: membership.roles.is_replicant().then_some(origin),
            observer: Arc::clone(&context.observer),
            watermark: watch::Sender::default(),
            latest_grant: watch::Sender::default(),
            processed_entries: watch::Sender::default(),
            lease_deadline: watch::Sender::default(),
        });
        let feed = FeedServer::new(
            core.clone(),
            feed_log,
            Arc::clone(&lease_agent.subscribers),
            lease_agent.watermark.subscribe(),
            Arc::clone(&context.refusals),
        );
        let shared_directory = Arc::clone(&directory);
        let services = Services {
            admission: Arc::new(AdmissionService {
                core: core.clone(),
                cluster: membership.cluster,
                context: Arc::clone(context),
            }),
            control: Arc::clone(&control),
            feed: Arc::new(feed),
            forward_handler: Arc::clone(&context.settings.forward_handler),
        };
        let parts = (socket, directory, services);
        let transport = match start_transport(context, membership, incarnation, parts) {
            Ok(transport) => transport,
            Err(error) => {
                core.shutdown().await;
                return Err(error);
            }
        };
        link.set(&transport);
        peer_sync.set_transport(transport.clone());
        let _ = control.transport.set(transport.clone());
        context.settings.forward_handler.set_transport(&transport);
        let (status_tx, status_rx) = watch::channel(IncarnationStatus::Unregistered);
        let active = Arc::new(Self {
            node,
            core,
            transport,
            control,
            peer_sync,
            directory: Arc::clone(&shared_directory),
            shards,
            time,
            watermark: lease_agent.watermark.subscribe(),
            lease_deadline: lease_agent.lease_deadline.subscribe(),
            status: status_rx,
            stop: watch::Sender::new(false),
            tasks: tokio::sync::Mutex::default(),
        });
        // Moves the Raft voters and learners towards the member table.
        let reconcile_task = reconciler::run(
            Arc::clone(&active.control),
            ReconciledGroup::Metadata,
            active.peer_sync.subscribe(),
        );
        active.spawn(reconcile_task).await;
        let time_sync_task = Arc::clone(&active.time).run(Arc::clone(&active.control));
        active.spawn(time_sync_task).await;
        for peer in &membership.peers {
            let introduction = introduce(
                Arc::clone(&active.control),
                Arc::clone(&shared_directory),
                peer.node,
            );
            active.spawn(introduction).await;
        }
        // The lease tasks. Only the leader acts in `expire_leases`, which marks nodes down.
        active.spawn(Arc::clone(&lease_agent).renew_leases()).await;
        active
            .spawn(Arc::clone(&lease_agent).grant_replicant_leases())
            .await;
        active
            .spawn(Arc::clone(&lease_agent).extend_local_lease())
            .await;
        active
            .spawn(Arc::clone(&lease_agent).report_progress())
            .await;
        active
            .spawn(Arc::clone(&lease_agent).poll_watermark())
            .await;
        active.spawn(lease_agent.expire_leases()).await;
        // On the leader, expires persistent sessions and assigns due will messages to nodes for
        // publishing.
        active.spawn(wills::run(Arc::clone(&active.control))).await;
        // A core that is short of disk space raises a flag in the cluster state. The leader clears
        // the flags of unreachable cores.
        active
            .spawn(disk_space::clear_stale_flags(Arc::clone(&active.control)))
            .await;
        active
            .spawn(disk_space::monitor(Arc::clone(&active.control)))
            .await;
        // Limits the unread messages stored for each offline session.
        active
            .spawn(backlog_quota::run(Arc::clone(&active.control)))
            .await;
        // Removes members that have been down for a long time.
        let autoclean_task = autoclean::run(Arc::clone(&active.control), Arc::clone(&active.time));
        active.spawn(autoclean_task).await;
        let registration_task = register_and_monitor(
            Arc::clone(context),
            Arc::clone(&active),
            incarnation,
            status_tx,
        );
        active.spawn(registration_task).await;
        Ok(active)
    }

    pub(crate) fn sync_generation(&self) -> SyncGeneration {
        SyncGeneration {
            incarnation: self.transport.incarnation(),
            snapshot_count: self.peer_sync.snapshot_count(),
        }
    }

    /// Spawns a task that is cancelled when this incarnation stops.
    pub(crate) async fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut stop = self.stop.subscribe();
        let task = crate::spawn(async move {
            tokio::select! {
                biased;
                // A closed channel also means that the incarnation has stopped.
                _ = stop.wait_for(|is_stopping| *is_stopping) => {}
                () = task => {}
            }
        });
        self.tasks.lock().await.push(task);
    }

    /// Stops all tasks, Raft groups and the transport, and waits for them to finish.
    pub(crate) async fn shutdown(&self) {
        self.stop.send_replace(true);
        for task in self.tasks.lock().await.drain(..) {
            // A task reports its own failure.
            let _ = task.await;
        }
        self.shards.shutdown().await;
        self.core.shutdown().await;
        self.transport.shutdown(SHUTDOWN_TIMEOUT).await;
    }
}

fn start_transport(
    context: &Arc<NodeContext>,
    membership: &Membership,
    incarnation: Incarnation,
    (socket, directory, services): (Arc<dyn AsyncUdpSocket>, Arc<PeerDirectory>, Services),
) -> Result<Transport, NodeError> {
    let settings = &context.settings;
    let transport = Transport::start(TransportParts {
        config: settings.transport.clone(),
        environment: settings.environment.clone(),
        socket,
        credentials: match &settings.pki {
            Some(external_credentials) => external_credentials.clone(),
            None => membership.credentials.load()?,
        },
        hello: Hello {
            protocols: settings.transport.protocols,
            cluster: membership.cluster,
            node: membership.node,
            incarnation,
            name: settings.name.clone(),
            roles: membership.roles,
            addresses: settings.advertise.clone(),
            version: settings.version.clone(),
        },
        directory,
        handler: Arc::new(services),
        refusals: Arc::clone(&context.refusals),
    })?;
    Ok(transport)
}

/// Connects to the core `to`, with retries, so that `to` learns this node's address. Otherwise `to`
/// might keep dialling an outdated address, with growing backoff. Gives up if `to` is no longer in
/// the directory.
async fn introduce(control: Arc<ControlService>, directory: Arc<PeerDirectory>, to: NodeId) {
    let mut backoff = Backoff::default();
    // Asking for the core's status report serves only to make the connection.
    while control.fetch_report(to).await.is_none() && directory.entry(to).is_some() {
        backoff.wait().await;
    }
}

/// Routes incoming RPCs and streams to the service that handles them.
struct Services {
    admission: Arc<AdmissionService>,
    control: Arc<ControlService>,
    /// Streams state changes to replicants, the broker nodes outside Raft.
    feed: Arc<FeedServer>,
    /// Receives the MQTT messages that other nodes forward to this one.
    forward_handler: Arc<dyn ForwardHandler>,
}

impl Serve for Services {
    fn serve(&self, caller: Caller, service: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        match (caller, service) {
            (Caller::Node(peer), Service::Raft) => {
                let core = self.control.core.clone();
                async move { core.handle(peer.node, request).await }.boxed()
            }
            // `Shard` is the Raft traffic of the message log; `Log` is its appends and reads.
            (Caller::Node(peer), Service::Shard) => {
                let shards = Arc::clone(&self.control.shards);
                async move { shards.handle(peer.node, request).await }.boxed()
            }
            (Caller::Node(peer), Service::Log) => {
                let log_server = LogServer::new(Arc::clone(&self.control));
                async move { log_server.handle(&peer, &request).await }.boxed()
            }
            (Caller::Node(peer), Service::Feed) => {
                let feed = Arc::clone(&self.feed);
                async move { feed.handle(&peer, &request).await }.boxed()
            }
            (Caller::Node(peer), _) => {
                let control = Arc::clone(&self.control);
                async move { control.handle(&peer, &request).await }.boxed()
            }
            // A node that is not a member yet, such as one that asks to join.
            (Caller::Unauthenticated(session), _) => {
                let admission = Arc::clone(&self.admission);
                async move { admission.handle(&session, &request).await }.boxed()
            }
        }
    }

    fn receive(
        &self,
        peer: KnownPeer,
        service: Service,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        match (service, self.control.transport.get()) {
            // Pass the stream on between two nodes that cannot reach each other.
            (Service::Relay, Some(transport)) => transport.clone().relay(peer, stream).boxed(),
            _ => {
                dispatch_forwarded(Arc::clone(&self.forward_handler), peer, service, stream).boxed()
            }
        }
    }
}

/// A Raft `Link` whose transport is supplied later, because Raft starts before the transport does.
#[derive(Default)]
struct DeferredLink {
    link: OnceLock<Arc<dyn Link>>,
}

impl DeferredLink {
    fn set(&self, transport: &Transport) {
        // Only `ActiveMember::start` calls this, and only once.
        let _ = self.link.set(transport.link(Service::Raft));
    }
}

impl Link for DeferredLink {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        match self.link.get() {
            Some(link) => link.call(to, request, timeout),
            None => {
                let detail = String::from("this node's transport has not started yet");
                async move { Err(LinkError::Unreachable { to, detail }) }.boxed()
            }
        }
    }
}

impl std::fmt::Debug for ActiveMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ActiveMember")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
