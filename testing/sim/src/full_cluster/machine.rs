//! A host in the full-cluster simulation. It owns what survives a crash (disk and clock), and
//! connects the simulation driver and the MQTT clients to the process that currently runs on it.

use std::collections::VecDeque;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_wiring::ClusterHandle;

use crate::clock::SimClock;
use crate::cpu::SimCpu;
use crate::full_cluster::process::Process;
use crate::full_cluster::world::World;
use crate::machine_storage::MachineStorage;
use crate::runtime::{NodeContext, PauseGate, lock};
use quorate_checkers::rng::Rng;

/// The cluster transport port of every node.
pub const PORT: u16 = 4370;

pub struct Machine {
    pub id: u64,
    pub roles: Roles,
    /// Closed while the machine is paused, which stops its tasks from being polled.
    pub gate: Arc<PauseGate>,
    pub clock: Arc<SimClock>,
    /// Charges computation to simulated time; `None` if computation is instantaneous.
    pub cpu: Option<Arc<SimCpu>>,
    pub storage: MachineStorage,
    boot_count: AtomicU64,
    /// A handle to the node that the current process runs.
    node: Mutex<Option<ClusterHandle>>,
    /// Whether the broker may serve clients, for which it needs an unexpired lease from the leader.
    /// The process reports this itself because expiry depends on its own clock.
    is_serving: AtomicBool,
    /// Client connections waiting to be accepted; `None` while no broker is listening.
    accept_queue: Mutex<Option<VecDeque<UnixStream>>>,
}

impl Machine {
    pub fn new(id: u64, roles: Roles, cpu: Option<Arc<SimCpu>>) -> Self {
        Self {
            id,
            roles,
            gate: Arc::default(),
            clock: Arc::default(),
            cpu,
            storage: MachineStorage::default(),
            boot_count: AtomicU64::new(0),
            node: Mutex::default(),
            is_serving: AtomicBool::default(),
            accept_queue: Mutex::default(),
        }
    }

    pub fn name(&self) -> NodeName {
        let name = format!("node{id}@192.168.0.{id}", id = self.id);
        NodeName::new(name).unwrap_or_else(|error| panic!("{error}"))
    }

    /// The running node, or `None` if the process is down.
    pub fn node(&self) -> Option<ClusterHandle> {
        lock(&self.node).clone()
    }

    pub fn set_node(&self, node: ClusterHandle) {
        lock(&self.node).replace(node);
    }

    /// Records that the process has exited, and stops accepting client connections.
    pub fn clear_node(&self) {
        lock(&self.node).take();
        lock(&self.accept_queue).take();
        self.set_serving(false);
    }

    pub fn set_serving(&self, is_serving: bool) {
        self.is_serving.store(is_serving, Ordering::Relaxed);
    }

    pub fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Relaxed)
    }

    pub fn start_listening(&self) {
        lock(&self.accept_queue).get_or_insert_default();
    }

    /// Opens a connection and returns the client's end, or `None` if no broker is listening.
    pub fn connect(&self) -> Option<UnixStream> {
        let mut accept_queue = lock(&self.accept_queue);
        let accept_queue = accept_queue.as_mut()?;
        let (client_end, broker_end) = UnixStream::pair()
            .unwrap_or_else(|error| panic!("failed to create a socket pair: {error}"));
        accept_queue.push_back(broker_end);
        Some(client_end)
    }

    pub fn accept(&self) -> Option<UnixStream> {
        lock(&self.accept_queue).as_mut()?.pop_front()
    }

    /// Starts a process and runs it until it exits. turmoil, the network simulator, calls this on
    /// every boot. `world` is the state shared by the whole run.
    pub async fn run(self: Arc<Self>, world: Arc<World>) -> turmoil::Result {
        let boot_count = self.boot_count.fetch_add(1, Ordering::Relaxed) + 1;
        // Each boot gets its own random stream. 201 is an arbitrary label that keeps it apart from
        // the other streams of the same seed.
        let rng = Rng::derive(world.plan.seed, &[201, self.id, boot_count]);
        // Every task of the process runs in this context, which supplies its randomness, pausing,
        // clock and CPU.
        let context = NodeContext::new(rng, Arc::clone(&self.gate));
        let context = context.with_clock(Arc::clone(&self.clock));
        let context = context.with_cpu(self.cpu.clone());
        let process = Arc::new(Process::new(self, context.clone(), world));
        context.scope(process.run(boot_count)).await
    }
}

/// The machine's IP address, which is also its host name in turmoil.
pub fn address(machine: u64) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(192, 168, 0, machine as u8))
}

impl fmt::Debug for Machine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Machine")
            .field("id", &self.id)
            .field("roles", &self.roles)
            .finish_non_exhaustive()
    }
}
