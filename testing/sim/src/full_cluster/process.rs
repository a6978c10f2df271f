//! A node process in the full-cluster simulation: a core (Raft node) or a replicant (non-Raft
//! node), plus its broker if it serves clients. The broker's reactors (event loops) are stepped
//! from one task instead of running on their own threads, which keeps the run deterministic.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures::FutureExt;
use futures::future::BoxFuture;
use quinn::AsyncUdpSocket;
use quorate_broker::{Peers, ServingLease, SteppedBroker};
use quorate_core::{CoreNode, DiskError, FaultPoint, JoinOptions, NodeIdentity, Phase, Platform};
use quorate_core::{IoMode, WallClock};
use quorate_model::ids::{NodeId, Timestamp};
use quorate_raft_store::{Engine, StoreError};
use quorate_replicant::{self as replicant, Replicant, ReplicantIdentity};
use quorate_wiring::{ClusterControlPlane, ClusterHandle, run_fencing};

use crate::full_cluster::event::Observation;
use crate::full_cluster::feed_lag;
use crate::full_cluster::machine::{Machine, PORT, address};
use crate::full_cluster::observer::Observer;
use crate::full_cluster::settings;
use crate::full_cluster::world::World;
use crate::membership::socket::SimSocket;
use crate::process_disk::{DiskInterceptor, ProcessDisk};
use crate::runtime::NodeContext;
use quorate_checkers::rng::Rng;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum delay between two turns (event loop iterations) of a reactor. Simulates scheduling on a
/// busy machine.
const MAX_TURN_DELAY_MS: u64 = 6;

/// One run of a node, from boot until it crashes.
pub struct Process {
    /// The simulated host, whose disk and clock outlive the process.
    pub machine: Arc<Machine>,
    /// State shared by the whole simulation: the plan (the run's parameters), the network faults
    /// and the recorded observations.
    pub world: Arc<World>,
    /// This process's source of deterministic randomness and time.
    context: NodeContext,
}

impl Process {
    pub fn new(machine: Arc<Machine>, context: NodeContext, world: Arc<World>) -> Self {
        Self {
            machine,
            world,
            context,
        }
    }

    /// Records an event for the invariant checks.
    pub fn observe(&self, observation: Observation) {
        self.world.observe(self.machine.id, observation);
    }

    /// Runs the node. Returns only if the node fails, which is an invariant violation. An injected
    /// crash drops this future instead.
    pub async fn run(self: Arc<Self>, boot_count: u64) -> turmoil::Result {
        self.observe(Observation::Started { boot_count });
        // The broker's links to other nodes. `Peers` also records whether the broker may serve
        // clients.
        let peers = Peers::default();
        let handle = match self.start(&peers).await {
            Ok(handle) => handle,
            Err(error) => return self.report_exit(&error),
        };
        self.machine.set_node(handle.clone());
        // Only a node with the replicant role runs a broker; a core may have that role too.
        // `failed` waits for a fatal error.
        if !self.machine.roles.is_replicant() {
            return self.report_exit(&handle.failed().await);
        }
        // The broker is *fenced* (acknowledges nothing) unless the node holds a lease from the
        // leader. `run_fencing` copies the lease's state into `peers`. Its last argument is
        // `serve_when_isolated`: if it were true, a node that had served once would never be fenced
        // again.
        peers.set_lease(ServingLease::Expired);
        quorate_core::spawn(run_fencing(handle.clone(), peers.clone(), false));
        // Generates load in the replication lag benchmark; returns at once in other runs.
        let (id, world) = (self.machine.id, Arc::clone(&self.world));
        quorate_core::spawn(feed_lag::add_routes(handle.clone(), id, world));
        let failure = tokio::select! {
            biased;
            failure = handle.failed() => failure,
            failure = self.serve(handle.clone(), peers) => failure,
        };
        self.report_exit(&failure)
    }

    async fn start(self: &Arc<Self>, peers: &Peers) -> Result<ClusterHandle, String> {
        let platform = Arc::new(SimPlatform(Arc::clone(self)));
        if !self.machine.roles.is_core() {
            let node = Replicant::start(settings::replicant(self, peers), platform);
            let node = node.map_err(|error| error.to_string())?;
            return Ok(ClusterHandle::Replicant(node));
        }
        let started = CoreNode::start(
            settings::core(self, peers),
            platform,
            Arc::clone(&self.machine.clock) as _,
            // Reports what the core does to the invariant checks.
            Arc::new(Observer::new(Arc::clone(self), peers.clone())),
        );
        let node = started.await.map_err(|error| error.to_string())?;
        quorate_core::spawn(join(node.clone()));
        Ok(ClusterHandle::Core(node))
    }

    /// Runs the broker and returns its error if it fails. As in production, the broker starts only
    /// once the node is no longer fenced, that is, once it holds a lease from the leader.
    async fn serve(&self, handle: ClusterHandle, peers: Peers) -> String {
        while peers.is_fenced() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // The longest time a SUBACK waits for all nodes to learn of its subscription.
        let visibility_wait = Duration::from_millis(self.world.plan.visibility_wait_ms);
        // The broker's interface to the cluster, and the task that submits its commands to Raft.
        let (control_plane, proposer_task) = ClusterControlPlane::new(handle, visibility_wait);
        quorate_core::spawn(proposer_task);
        let config = settings::broker(self);
        let broker = SteppedBroker::start(config, control_plane, peers.clone(), wall_now);
        let mut broker = match broker {
            Ok(broker) => broker,
            Err(error) => return error.to_string(),
        };
        self.machine.start_listening();
        loop {
            self.machine.set_serving(!peers.is_fenced());
            if let Err(error) = self.step_broker(&mut broker) {
                return error.to_string();
            }
            let delay_ms = self
                .context
                .with_rng(|rng| rng.between(1, MAX_TURN_DELAY_MS));
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }
    }

    /// Accepts pending connections and runs one turn of each reactor, starting with a random one.
    fn step_broker(&self, broker: &mut SteppedBroker) -> io::Result<()> {
        while let Some(stream) = self.machine.accept() {
            broker.accept(stream)?;
        }
        let count = broker.reactor_count();
        let first = self.context.with_rng(|rng| rng.below(count as u64)) as usize;
        (0..count).try_for_each(|offset| broker.turn((first + offset) % count))
    }

    /// Reports the exit as a violation: this simulation injects no disk errors, so no node should
    /// exit.
    fn report_exit(&self, error: &str) -> turmoil::Result {
        self.machine.clear_node();
        let detail = format!("machine {}: {error}", self.machine.id);
        self.world.fail("no unexpected node exit", detail);
        Ok(())
    }

    /// Makes each disk sync take a random amount of simulated time.
    fn io_mode(self: &Arc<Self>) -> IoMode {
        let process = Arc::clone(self);
        IoMode::Paced(Box::new(move || -> BoxFuture<'static, ()> {
            let max_micros = process.world.plan.max_sync_ms * 1_000;
            let micros = process.context.with_rng(|rng| rng.below(max_micros + 1));
            tokio::time::sleep(Duration::from_micros(micros)).boxed()
        }))
    }

    /// Opens a simulated UDP socket on which the network faults may drop or duplicate datagrams.
    fn bind(self: &Arc<Self>, port: u16) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let process = Arc::clone(self);
        SimSocket::bind(port, move || {
            process.world.network_faults.draw_copies(&process.context)
        })
    }

    fn random(&self) -> u128 {
        let draw = || u128::from(self.context.with_rng(Rng::next_u64));
        draw() << 64 | draw()
    }
}

/// Makes a core that is not yet a member join the cluster through machine 1.
async fn join(node: CoreNode) {
    while node.phase() != Phase::Member {
        if node.phase() == Phase::Idle {
            let options = JoinOptions {
                core: format!("{}:{PORT}", address(1)),
                // No token is needed, because all simulated nodes share a secret.
                token: None,
                // The node may discard its existing data in order to join.
                may_wipe: true,
            };
            // The loop retries on failure.
            let _ = node.join(options).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn wall_now() -> Timestamp {
    NodeContext::current().wall_now()
}

impl DiskInterceptor for Process {
    /// Passes every write and sync through unchanged.
    fn intercept(
        &self,
        _: &'static str,
        perform: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        perform()
    }
}

/// Implements the node's platform interfaces (disk, sockets, randomness) on the simulated machine.
struct SimPlatform(Arc<Process>);

impl Platform for SimPlatform {
    /// Reads the node's stored cluster membership and credentials; `None` on the first start.
    fn load_identity(&self) -> Result<Option<NodeIdentity>, DiskError> {
        let bytes = self.0.machine.storage.load_identity();
        let identity = bytes.map(|bytes| NodeIdentity::decode(&bytes)).transpose();
        identity.map_err(|error| DiskError {
            operation: "read",
            target: String::from("the identity"),
            cause: error.to_string(),
        })
    }

    fn save_identity(&self, identity: &NodeIdentity) -> Result<(), DiskError> {
        self.0.machine.storage.save_identity(identity.encode());
        Ok(())
    }

    /// Opens the Raft store. Stores are keyed by node ID, which changes with each join.
    fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError> {
        let disk = self.0.machine.storage.open_store(node);
        Ok(Arc::new(ProcessDisk::new(disk, Arc::clone(&self.0))))
    }

    /// Opens one store per shard of the message log, which holds messages for persistent sessions.
    fn open_shards(&self, node: NodeId, shards: u8) -> Result<Vec<Arc<dyn Engine>>, StoreError> {
        let disks = self.0.machine.storage.open_shards(node, shards);
        Ok(ProcessDisk::wrap_all(disks, &self.0))
    }

    fn has_store(&self, node: NodeId) -> bool {
        self.0.machine.storage.has_store(node)
    }

    fn discard_stores_except(&self, node: Option<NodeId>) -> Result<(), DiskError> {
        self.0.machine.storage.discard_stores_except(node);
        Ok(())
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.bind(PORT)
    }

    /// Binds a temporary socket, on any free port, from which to ask to join a cluster.
    fn bind_for_join(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.bind(0)
    }

    fn io_mode(&self) -> IoMode {
        self.0.io_mode()
    }

    fn random(&self) -> u128 {
        self.0.random()
    }

    // This simulation injects no crashes at specific protocol steps.
    fn fault_point(&self, _: FaultPoint) {}
}

impl replicant::Platform for SimPlatform {
    fn load_identity(&self) -> Result<Option<ReplicantIdentity>, replicant::DiskError> {
        let bytes = self.0.machine.storage.load_identity();
        let identity = bytes.map(|bytes| ReplicantIdentity::decode(&bytes));
        let identity = identity.transpose();
        identity.map_err(|error| replicant::DiskError(error.to_string()))
    }

    fn save_identity(&self, identity: &ReplicantIdentity) -> Result<(), replicant::DiskError> {
        self.0.machine.storage.save_identity(identity.encode());
        Ok(())
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.bind(PORT)
    }

    fn bind_for_join(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.bind(0)
    }

    fn random(&self) -> u128 {
        self.0.random()
    }

    fn now(&self) -> Timestamp {
        self.0.machine.clock.now()
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("Process")
            .field(&self.machine)
            .finish()
    }
}
