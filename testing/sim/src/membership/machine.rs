//! A host in the membership simulation, in which cores (the nodes that run Raft) join and leave a
//! cluster on turmoil's simulated network. The host owns what survives a crash (disk, clock and
//! network address) and gives the simulation driver access to the node that currently runs on it.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorate_core::CoreNode;
use quorate_model::cluster::node_name::NodeName;

use crate::clock::SimClock;
use crate::machine_storage::MachineStorage;
use crate::membership::process::Process;
use crate::membership::world::World;
use crate::runtime::{NodeContext, PauseGate, lock};
use quorate_checkers::rng::Rng;

/// The subnets (third address octet) that a machine can move between, to simulate a change of
/// address. Each machine is registered as one turmoil host per subnet, and only one of those hosts
/// runs at a time.
pub const SUBNETS: [u8; 2] = [0, 1];
/// The cluster transport port of every node.
pub const PORT: u16 = 4370;

pub struct Machine {
    pub id: u64,
    /// While this gate is closed, the machine is paused: its tasks are not polled.
    pub gate: Arc<PauseGate>,
    pub clock: Arc<SimClock>,
    /// The current maximum duration of a disk sync.
    pub max_sync_ms: AtomicU64,
    subnet: AtomicU8,
    boot_count: AtomicU64,
    /// What the node keeps on disk: its identity file and the store of each Raft group.
    pub storage: MachineStorage,
    node: Mutex<Option<CoreNode>>,
}

impl Machine {
    pub fn new(id: u64, max_sync_ms: u64) -> Self {
        Self {
            id,
            gate: Arc::default(),
            clock: Arc::default(),
            max_sync_ms: AtomicU64::new(max_sync_ms),
            subnet: AtomicU8::new(SUBNETS[0]),
            boot_count: AtomicU64::new(0),
            storage: MachineStorage::default(),
            node: Mutex::default(),
        }
    }

    pub fn name(&self) -> NodeName {
        let name = format!("node{id}@192.168.0.{id}", id = self.id);
        NodeName::new(name).unwrap_or_else(|error| panic!("{error}"))
    }

    pub fn address(&self) -> IpAddr {
        address(self.id, self.subnet.load(Ordering::Relaxed))
    }

    /// Moves the machine to the other subnet, where its next process will start.
    pub fn switch_subnet(&self) {
        let subnet = self.subnet.load(Ordering::Relaxed);
        self.subnet.store(SUBNETS[1] - subnet, Ordering::Relaxed);
    }

    /// The running node, or `None` if the process is down.
    pub fn node(&self) -> Option<CoreNode> {
        lock(&self.node).clone()
    }

    pub fn set_node(&self, node: CoreNode) {
        lock(&self.node).replace(node);
    }

    /// Records that the process has exited.
    pub fn clear_node(&self) {
        lock(&self.node).take();
    }

    /// Starts a process and runs it until it exits. Returns at once if the machine is not on
    /// `subnet`. `world` is the state shared by the whole run, including its plan of faults.
    pub async fn run(self: Arc<Self>, subnet: u8, world: Arc<World>) -> turmoil::Result {
        if self.subnet.load(Ordering::Relaxed) != subnet {
            return Ok(());
        }
        let boot_count = self.boot_count.fetch_add(1, Ordering::Relaxed) + 1;
        // The array selects an independent random stream for each boot of each machine. Its first
        // element sets these streams apart from the others derived from the seed.
        let rng = Rng::derive(world.plan.seed, &[1, self.id, boot_count]);
        // The random stream, pause gate and clock that all tasks of this process use.
        let context = NodeContext::new(rng, Arc::clone(&self.gate));
        let context = context.with_clock(Arc::clone(&self.clock));
        let process = Arc::new(Process::new(self, context.clone(), world));
        context.scope(process.run(boot_count)).await
    }
}

/// The machine's IP address on `subnet`, which is also its host name in turmoil.
pub fn address(machine: u64, subnet: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(192, 168, subnet, machine as u8))
}

impl fmt::Debug for Machine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Machine")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}
