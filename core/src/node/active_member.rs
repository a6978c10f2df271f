//! A node while it is in a cluster: its core, its end of the network, and the
//! tasks around them, from a start to the stop or the removal.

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
    PeerDirectory, Serve, Service, Transport, TransportParts, hand_over,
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
use crate::node::incarnation::{IncarnationStatus, announce};
use crate::sessions::wills;
use crate::state::cluster_time::ClusterTime;
use crate::state::core::Core;

pub(crate) const GOODBYE: Duration = Duration::from_secs(1);

pub(crate) struct ActiveMember {
    pub(crate) node: NodeId,
    pub(crate) core: Core,
    pub(crate) transport: Transport,
    pub(crate) control: Arc<ControlService>,
    pub(crate) roster: Arc<PeerSync>,
    pub(crate) directory: Arc<PeerDirectory>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) time: Arc<ClusterTime>,
    /// All nodes that serve clients have heeded that much.
    pub(crate) watermark: watch::Receiver<Revision>,
    /// Until when this node may serve clients, unless a leader hears of it again.
    pub(crate) serves_until: watch::Receiver<Option<Instant>>,
    pub(crate) outlook: watch::Receiver<IncarnationStatus>,
    stop: watch::Sender<bool>,
    tasks: tokio::sync::Mutex<Vec<tokio::task::JoinHandle<()>>>,
}

/// What a node has told the cluster of its clients holds for a life, and until the node gets a
/// snapshot: what others told it meanwhile is not in that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncGeneration {
    life: Incarnation,
    snapshots: u64,
}

impl ActiveMember {
    pub(crate) async fn begin(
        world: &Arc<NodeContext>,
        membership: &Membership,
        incarnation: Incarnation,
        socket: Arc<dyn AsyncUdpSocket>,
    ) -> Result<Arc<Self>, NodeError> {
        let node = membership.node;
        // A vote that is forgotten can be given twice.
        let has_promised = !matches!(membership.stage, MemberStage::Forming(_));
        if has_promised && !world.surroundings.has_store(node) {
            return Err(NodeError::LogLost { node });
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
        let log = Arc::new(FeedLog::new(Arc::clone(&world.observer)));
        let roster = PeerSync::new(node, Arc::clone(&directory), Arc::clone(&log) as _);
        let roster = Arc::new(roster);
        let config = CoreConfig {
            has_clients: membership.roles.is_replicant(),
            timing: world.settings.timing,
            planted: world.settings.planted,
            ..CoreConfig::new(node, incarnation, membership.election_slot)
        };
        let time = (!has_promised).then(|| world.clock.now());
        let time = Arc::new(ClusterTime::new(time));
        let link = Arc::<LateLink>::default();
        let core = Core::start(
            (world.settings.tune)(config),
            world.open_store(node)?,
            world.surroundings.io_mode(),
            Arc::clone(&link) as Arc<dyn Link>,
            Arc::clone(&time) as _,
            Arc::clone(&roster) as _,
        )
        .await?;
        let control = Arc::new(ControlService {
            core: core.clone(),
            name: world.settings.name.clone(),
            version: world.settings.version.clone(),
            authority: AtomicU32::new(membership.credentials.signer()),
            trusted: AtomicU32::new(membership.credentials.newest_trusted()),
            transport: OnceLock::new(),
            surroundings: Arc::clone(&world.surroundings),
            clients: Arc::clone(&world.settings.clients),
            courier: Arc::clone(&world.settings.courier),
            leases: LeaseTable::new(core.config().timing.lease_expiry),
            shards: Arc::new(Shards::new()),
            clock: Arc::clone(&world.clock),
        });
        let shards = Arc::clone(&control.shards);
        let own = Origin { node, incarnation };
        let pulse = Arc::new(LeaseAgent {
            control: Arc::clone(&control),
            followers: Arc::default(),
            own: membership.roles.is_replicant().then_some(own),
            observer: Arc::clone(&world.observer),
            watermark: watch::Sender::default(),
            granted: watch::Sender::default(),
            heeded: watch::Sender::default(),
            serves_until: watch::Sender::default(),
        });
        let feed = FeedServer::new(
            core.clone(),
            log,
            Arc::clone(&pulse.followers),
            pulse.watermark.subscribe(),
            Arc::clone(&world.refusals),
        );
        let known = Arc::clone(&directory);
        let services = Services {
            door: Arc::new(AdmissionService {
                core: core.clone(),
                cluster: membership.cluster,
                world: Arc::clone(world),
            }),
            control: Arc::clone(&control),
            feed: Arc::new(feed),
            courier: Arc::clone(&world.settings.courier),
        };
        let parts = (socket, directory, services);
        let transport = match start_transport(world, membership, incarnation, parts) {
            Ok(transport) => transport,
            Err(error) => {
                core.shutdown().await;
                return Err(error);
            }
        };
        link.set(&transport);
        roster.set_transport(transport.clone());
        let _ = control.transport.set(transport.clone());
        world.settings.courier.begin(&transport);
        let (outlook, seen) = watch::channel(IncarnationStatus::Unannounced);
        let life = Arc::new(Self {
            node,
            core,
            transport,
            control,
            roster,
            directory: Arc::clone(&known),
            shards,
            time,
            watermark: pulse.watermark.subscribe(),
            serves_until: pulse.serves_until.subscribe(),
            outlook: seen,
            stop: watch::Sender::new(false),
            tasks: tokio::sync::Mutex::default(),
        });
        let keeper = reconciler::run(
            Arc::clone(&life.control),
            ReconciledGroup::Cluster,
            life.roster.watch(),
        );
        life.spawn(keeper).await;
        let time = Arc::clone(&life.time).follow(Arc::clone(&life.control));
        life.spawn(time).await;
        for peer in &membership.peers {
            let greeting = introduce(Arc::clone(&life.control), Arc::clone(&known), peer.node);
            life.spawn(greeting).await;
        }
        life.spawn(Arc::clone(&pulse).renew()).await;
        life.spawn(Arc::clone(&pulse).lease_followers()).await;
        life.spawn(Arc::clone(&pulse).lease_own()).await;
        life.spawn(Arc::clone(&pulse).report()).await;
        life.spawn(Arc::clone(&pulse).learn()).await;
        life.spawn(pulse.bury()).await;
        life.spawn(wills::offer(Arc::clone(&life.control))).await;
        life.spawn(disk_space::forget_the_silent(Arc::clone(&life.control)))
            .await;
        life.spawn(disk_space::watch(Arc::clone(&life.control)))
            .await;
        life.spawn(backlog_quota::run(Arc::clone(&life.control)))
            .await;
        let cleaner = autoclean::run(Arc::clone(&life.control), Arc::clone(&life.time));
        life.spawn(cleaner).await;
        let announcer = announce(Arc::clone(world), Arc::clone(&life), incarnation, outlook);
        life.spawn(announcer).await;
        Ok(life)
    }

    pub(crate) fn stand(&self) -> SyncGeneration {
        SyncGeneration {
            life: self.transport.incarnation(),
            snapshots: self.roster.snapshots(),
        }
    }

    /// A task that ends with this life.
    pub(crate) async fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut stop = self.stop.subscribe();
        let task = crate::spawn(async move {
            tokio::select! {
                biased;
                // A closed channel means that the life is over.
                _ = stop.wait_for(|is_stopping| *is_stopping) => {}
                () = task => {}
            }
        });
        self.tasks.lock().await.push(task);
    }

    /// Returns when nothing of this life is left.
    pub(crate) async fn end(&self) {
        self.stop.send_replace(true);
        for task in self.tasks.lock().await.drain(..) {
            // What it ended with has been said by it.
            let _ = task.await;
        }
        self.shards.end().await;
        self.core.shutdown().await;
        self.transport.shutdown(GOODBYE).await;
    }
}

fn start_transport(
    world: &Arc<NodeContext>,
    membership: &Membership,
    incarnation: Incarnation,
    (socket, directory, services): (Arc<dyn AsyncUdpSocket>, Arc<PeerDirectory>, Services),
) -> Result<Transport, NodeError> {
    let settings = &world.settings;
    let transport = Transport::start(TransportParts {
        config: settings.transport.clone(),
        environment: settings.environment.clone(),
        socket,
        credentials: match &settings.pki {
            Some(own) => own.clone(),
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
        serve: Arc::new(services),
        refusals: Arc::clone(&world.refusals),
    })?;
    Ok(transport)
}

/// Lets a core that this node knows know where this node is: its own attempts
/// may go to an address of before, and pause after they failed.
async fn introduce(control: Arc<ControlService>, directory: Arc<PeerDirectory>, to: NodeId) {
    let mut backoff = Backoff::default();
    while control.ask_report(to).await.is_none() && directory.entry(to).is_some() {
        backoff.wait().await;
    }
}

/// What others ask of this node.
struct Services {
    door: Arc<AdmissionService>,
    control: Arc<ControlService>,
    feed: Arc<FeedServer>,
    courier: Arc<dyn ForwardHandler>,
}

impl Serve for Services {
    fn serve(&self, caller: Caller, service: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        match (caller, service) {
            (Caller::Node(peer), Service::Raft) => {
                let core = self.control.core.clone();
                async move { core.handle(peer.node, request).await }.boxed()
            }
            (Caller::Node(peer), Service::Shard) => {
                let shards = Arc::clone(&self.control.shards);
                async move { shards.handle(peer.node, request).await }.boxed()
            }
            (Caller::Node(peer), Service::Log) => {
                let log = LogServer::new(Arc::clone(&self.control));
                async move { log.answer(&peer, &request).await }.boxed()
            }
            (Caller::Node(peer), Service::Feed) => {
                let feed = Arc::clone(&self.feed);
                async move { feed.answer(&peer, &request).await }.boxed()
            }
            (Caller::Node(peer), _) => {
                let control = Arc::clone(&self.control);
                async move { control.answer(&peer, &request).await }.boxed()
            }
            (Caller::Stranger(session), _) => {
                let door = Arc::clone(&self.door);
                async move { door.answer(&session, &request).await }.boxed()
            }
        }
    }

    fn receive(
        &self,
        peer: KnownPeer,
        service: Service,
        flow: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        match (service, self.control.transport.get()) {
            (Service::Detour, Some(transport)) => transport.clone().carry(peer, flow).boxed(),
            _ => hand_over(Arc::clone(&self.courier), peer, service, flow).boxed(),
        }
    }
}

/// The core starts before the transport that its calls go over.
#[derive(Default)]
struct LateLink {
    link: OnceLock<Arc<dyn Link>>,
}

impl LateLink {
    fn set(&self, transport: &Transport) {
        // Set once, by whoever made it.
        let _ = self.link.set(transport.link(Service::Raft));
    }
}

impl Link for LateLink {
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
        f.debug_struct("Life")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
