//! One process in the simulation of cluster membership changes. It runs a core (a Raft node) plus
//! the tasks that administer it and generate load.
//!
//! The process crashes when the node reaches a protocol step (`FaultPoint`) that the run's plan
//! selects as a crash point. A restart creates a new `Process` on the same `Machine`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use futures::FutureExt;
use futures::future::BoxFuture;
use quinn::AsyncUdpSocket;
use quorate_core::IoMode;
use quorate_core::{CoreNode, DiskError, FaultPoint, NodeIdentity, Platform};
use quorate_model::ids::NodeId;
use quorate_raft_store::{Engine, StoreError};

use crate::membership::admin_client::AdminClient;
use crate::membership::ca_rotator::CaRotator;
use crate::membership::event::Observation;
use crate::membership::log_workload::LogWorkload;
use crate::membership::machine::{Machine, PORT};
use crate::membership::observer::Observer;
use crate::membership::operator::Operator;
use crate::membership::settings;
use crate::membership::settings_workload::SettingsWorkload;
use crate::membership::socket::SimSocket;
use crate::membership::world::World;
use crate::process_disk::{DiskInterceptor, ProcessDisk};
use crate::runtime::{NodeContext, lock};
use quorate_checkers::rng::Rng;

pub struct Process {
    /// The simulated host, whose disk and clock outlive the process.
    pub machine: Arc<Machine>,
    /// State shared by the whole run, including the invariant checkers.
    pub world: Arc<World>,
    /// Provides this process's seeded random number generator.
    context: NodeContext,
    /// Set when the process crashes at a crash point. The running task continues until it yields,
    /// so its side effects must be suppressed.
    is_dead: AtomicBool,
}

impl Process {
    pub fn new(machine: Arc<Machine>, context: NodeContext, world: Arc<World>) -> Self {
        Self {
            machine,
            world,
            context,
            is_dead: AtomicBool::new(false),
        }
    }

    pub fn is_dead(&self) -> bool {
        self.is_dead.load(Ordering::Relaxed)
    }

    /// Whether the process is alive and its node is in the cluster that all machines are meant to
    /// join.
    pub fn is_live_member(&self) -> bool {
        let node = self.machine.node().filter(|_| !self.is_dead());
        node.is_some_and(|node| self.is_in_target_cluster(&node))
    }

    /// Whether `node` is in the cluster that all machines are meant to join.
    pub fn is_in_target_cluster(&self, node: &CoreNode) -> bool {
        let target = lock(&self.world.admin).target_cluster;
        let identity = node.identity();
        let cluster = identity.membership().map(|membership| membership.cluster);
        cluster.is_some() && cluster == target
    }

    /// How many copies of the next outgoing datagram are delivered; 0 drops it.
    fn datagram_copies(&self) -> usize {
        match self.is_dead() {
            true => 0,
            false => self.world.network_faults.draw_copies(&self.context),
        }
    }

    /// Reports an event to the invariant checkers, unless the process has crashed.
    pub fn observe(&self, observation: Observation) {
        if !self.is_dead() {
            self.world.observe(self.machine.id, observation);
        }
    }

    /// Runs the node. Returns only if the node fails, which is an invariant violation.
    pub async fn run(self: Arc<Self>, boot_count: u64) -> turmoil::Result {
        self.observe(Observation::Started { boot_count });
        let started = CoreNode::start(
            settings::node_settings(&self),
            Arc::new(SimPlatform(Arc::clone(&self))),
            Arc::clone(&self.machine.clock) as _,
            Arc::new(Observer::new(Arc::clone(&self))),
        );
        let node: CoreNode = match started.await {
            Ok(node) => node,
            Err(error) => return self.report_exit(&error.to_string()),
        };
        self.machine.set_node(node.clone());
        // `Operator` makes the node join and leave, `AdminClient` creates join tokens and removes
        // other members, `CaRotator` replaces the cluster's certificate authority, and
        // `SettingsWorkload` writes replicated key-value pairs.
        quorate_core::spawn(Operator::new(Arc::clone(&self), node.clone()).run());
        quorate_core::spawn(AdminClient::new(Arc::clone(&self), node.clone()).run());
        quorate_core::spawn(CaRotator::new(Arc::clone(&self), node.clone()).run());
        quorate_core::spawn(
            SettingsWorkload::new(Arc::clone(&self), node.clone(), boot_count).run(),
        );
        // Load on the message log, which stores the messages of persistent MQTT sessions.
        LogWorkload::start(&self, &node, boot_count);
        // `failed` resolves only when the node stops with a fatal error.
        let failure = node.failed().await;
        self.report_exit(&failure)
    }

    /// Reports the exit as a violation: this simulation injects no disk errors, so no node should
    /// exit.
    fn report_exit(&self, error: &str) -> turmoil::Result {
        if self.is_dead() {
            return Ok(());
        }
        self.machine.clear_node();
        self.observe(Observation::Stopped {
            error: error.to_owned(),
        });
        let detail = format!("machine {}: {error}", self.machine.id);
        self.world.fail("no unexpected node exit", detail);
        Ok(())
    }

    /// Simulates an immediate crash. No task is polled again, and the current one has no more
    /// effects.
    fn crash(&self) {
        self.is_dead.store(true, Ordering::Relaxed);
        // A closed gate stops the machine's tasks from being polled.
        self.machine.gate.close();
    }

    /// Makes each disk sync take a random amount of simulated time.
    fn io_mode(self: &Arc<Self>) -> IoMode {
        let process = Arc::clone(self);
        // In this mode, the store awaits the returned future between each write and its sync.
        IoMode::Paced(Box::new(move || -> BoxFuture<'static, ()> {
            let max_micros = process.machine.max_sync_ms.load(Ordering::Relaxed) * 1_000;
            let micros = process.context.with_rng(|rng| rng.below(max_micros + 1));
            tokio::time::sleep(Duration::from_micros(micros)).boxed()
        }))
    }
}

/// Rejects disk writes after the process has crashed.
impl DiskInterceptor for Process {
    fn intercept(
        &self,
        operation: &'static str,
        change: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if self.is_dead() {
            return Err(StoreError::disk(operation, "store", "the process is dead"));
        }
        change()
    }
}

/// Implements the node's platform interface (disk, sockets, randomness) on the simulated machine.
struct SimPlatform(Arc<Process>);

impl Platform for SimPlatform {
    /// Reads the node's stored identity, which includes its cluster membership and certificate.
    fn load_identity(&self) -> Result<Option<NodeIdentity>, DiskError> {
        let bytes = self.0.machine.storage.load_identity();
        let identity = bytes.map(|bytes| NodeIdentity::decode(&bytes)).transpose();
        identity.map_err(|error| disk_error("read", error.to_string()))
    }

    fn save_identity(&self, identity: &NodeIdentity) -> Result<(), DiskError> {
        if self.0.is_dead() {
            return Err(disk_error("write", String::from("the process is dead")));
        }
        self.0.machine.storage.save_identity(identity.encode());
        Ok(())
    }

    /// Opens the Raft store. Stores are keyed by node ID, which changes with each join.
    fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError> {
        let disk = self.0.machine.storage.open_store(node);
        Ok(Arc::new(ProcessDisk::new(disk, Arc::clone(&self.0))))
    }

    /// Opens one store for each shard (partition) of the message log.
    fn open_shards(&self, node: NodeId, shards: u8) -> Result<Vec<Arc<dyn Engine>>, StoreError> {
        let disks = self.0.machine.storage.open_shards(node, shards);
        Ok(ProcessDisk::wrap_all(disks, &self.0))
    }

    fn has_store(&self, node: NodeId) -> bool {
        self.0.machine.storage.has_store(node)
    }

    fn discard_stores_except(&self, node: Option<NodeId>) -> Result<(), DiskError> {
        if self.0.is_dead() {
            return Err(disk_error("remove", String::from("the process is dead")));
        }
        self.0.machine.storage.discard_stores_except(node);
        Ok(())
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let process = Arc::clone(&self.0);
        SimSocket::bind(PORT, move || process.datagram_copies())
    }

    /// Binds a temporary socket, on any free port, from which to ask to join a cluster.
    fn bind_for_join(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let process = Arc::clone(&self.0);
        SimSocket::bind(0, move || process.datagram_copies())
    }

    fn io_mode(&self) -> IoMode {
        self.0.io_mode()
    }

    fn random(&self) -> u128 {
        let draw = || u128::from(self.0.context.with_rng(Rng::next_u64));
        draw() << 64 | draw()
    }

    fn fault_point(&self, point: FaultPoint) {
        let process = &self.0;
        process.observe(Observation::FaultPointReached {
            point: format!("{point:?}"),
        });
        if !process.is_dead() && process.world.trigger_crash_point(point, process.machine.id) {
            process.crash();
        }
    }
}

fn disk_error(operation: &'static str, cause: String) -> DiskError {
    DiskError {
        operation,
        target: String::from("the identity"),
        cause,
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
