//! A simulated machine. It owns what survives a crash (disk, clock and address), and connects the
//! driver and the MQTT clients to the process that currently runs on it.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorate_checkers::rng::Rng;
use quorate_core::CoreNode;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_wiring::ClusterHandle;
use tokio::runtime::Handle;

use crate::cluster::storage::MachineStorage;
use crate::engine::clock::SimClock;
use crate::engine::counters::Counters;
use crate::engine::cpu::SimCpu;
use crate::engine::driver::Host;
use crate::engine::runtime::{NodeContext, PauseGate, lock};

/// The cluster transport port of every node that has its own address.
pub const PORT: u16 = 4370;

pub struct Machine {
    pub id: u64,
    pub roles: Roles,
    /// The machine whose IP address this one has. Normally that is itself.
    host_id: u64,
    pub gate: Arc<PauseGate>,
    pub clock: Arc<SimClock>,
    /// Charges computation to simulated time; `None` if computation is instantaneous.
    pub cpu: Option<Arc<SimCpu>>,
    pub counters: Arc<Counters>,
    pub storage: MachineStorage,
    /// The number of subnets that the machine can move between, to change its address.
    subnets: u8,
    subnet: AtomicU8,
    max_sync_ms: AtomicU64,
    boot_count: AtomicU64,
    node: Mutex<Option<ClusterHandle>>,
    runtime: Mutex<Option<(Handle, NodeContext)>>,
    /// Whether the broker holds a lease. The process reports this itself because expiry depends on
    /// its own clock.
    is_serving: AtomicBool,
    /// Whether the running process has been asked to stop.
    is_stopping: AtomicBool,
    /// Client connections waiting to be accepted; `None` while no broker is listening.
    accept_queue: Mutex<Option<VecDeque<Incoming>>>,
}

/// The broker's end of a new connection.
pub struct Incoming {
    pub stream: UnixStream,
    /// The index of the listener.
    pub listener: u16,
    /// The name in the client's certificate.
    pub user: Option<String>,
}

impl Machine {
    pub fn new(id: u64, roles: Roles, subnets: u8, cpu: Option<Arc<SimCpu>>) -> Self {
        Self {
            id,
            roles,
            host_id: id,
            gate: Arc::default(),
            clock: Arc::default(),
            cpu,
            counters: Arc::default(),
            storage: MachineStorage::default(),
            subnets,
            subnet: AtomicU8::default(),
            max_sync_ms: AtomicU64::default(),
            boot_count: AtomicU64::default(),
            node: Mutex::default(),
            runtime: Mutex::default(),
            is_serving: AtomicBool::default(),
            is_stopping: AtomicBool::default(),
            accept_queue: Mutex::default(),
        }
    }

    /// Makes this machine use another port at the address of the earlier machine `host_id`.
    #[must_use]
    pub fn with_host(self, host_id: u64) -> Self {
        Self { host_id, ..self }
    }

    pub(super) const fn port(&self) -> u16 {
        PORT + (self.id - self.host_id) as u16
    }

    /// The address and port at which other nodes reach this one.
    pub fn endpoint(&self) -> String {
        format!("{}:{}", self.address(), self.port())
    }

    /// Moves the machine to the next subnet, where its next process will start.
    pub fn switch_subnet(&self) {
        let subnet = self.subnet.load(Ordering::Relaxed);
        self.subnet
            .store((subnet + 1) % self.subnets, Ordering::Relaxed);
    }

    pub(super) fn max_sync_ms(&self) -> u64 {
        self.max_sync_ms.load(Ordering::Relaxed)
    }

    /// Returns 1 for the first boot.
    pub(super) fn count_boot(&self) -> u64 {
        self.boot_count.fetch_add(1, Ordering::Relaxed) + 1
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
        lock(&self.runtime).replace((Handle::current(), NodeContext::current()));
    }

    /// That of the running node, on which a script can make the calls of an operator.
    pub fn runtime(&self) -> Option<(Handle, NodeContext)> {
        lock(&self.runtime).clone()
    }

    /// The running node, if it is a core.
    pub fn core_node(&self) -> Option<CoreNode> {
        match self.node()? {
            ClusterHandle::Core(node) => Some(node),
            ClusterHandle::Replicant(_) => None,
        }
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

    pub fn is_listening(&self) -> bool {
        lock(&self.accept_queue).is_some()
    }

    /// Asks the process to stop, and refuses new client connections.
    pub fn request_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        lock(&self.accept_queue).take();
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Opens a connection and returns the client's end, or `None` if no broker is listening.
    pub fn connect(&self, listener: u16, user: Option<&str>) -> Option<UnixStream> {
        let mut accept_queue = lock(&self.accept_queue);
        let accept_queue = accept_queue.as_mut()?;
        let (client_end, broker_end) = UnixStream::pair()
            .unwrap_or_else(|error| panic!("failed to create a socket pair: {error}"));
        accept_queue.push_back(Incoming {
            stream: broker_end,
            listener,
            user: user.map(str::to_owned),
        });
        Some(client_end)
    }

    pub fn accept(&self) -> Option<Incoming> {
        lock(&self.accept_queue).as_mut()?.pop_front()
    }
}

impl Host for Machine {
    fn address(&self) -> IpAddr {
        address(self.host_id, self.subnet.load(Ordering::Relaxed))
    }

    fn addresses(&self) -> Vec<IpAddr> {
        (0..self.subnets)
            .map(|subnet| address(self.host_id, subnet))
            .collect()
    }

    fn gate(&self) -> &PauseGate {
        &self.gate
    }

    fn clock(&self) -> &SimClock {
        &self.clock
    }

    fn set_max_sync_ms(&self, max_sync_ms: u64) {
        self.max_sync_ms.store(max_sync_ms, Ordering::Relaxed);
    }

    fn set_broken_disk(&self, is_broken: bool) {
        self.storage.set_failing(is_broken);
    }

    fn lose_power(&self, rng: &mut Rng) -> (usize, usize) {
        self.storage.lose_power(rng)
    }

    fn forget_process(&self) {
        lock(&self.node).take();
        lock(&self.runtime).take();
        lock(&self.accept_queue).take();
        self.set_serving(false);
        self.is_stopping.store(false, Ordering::Relaxed);
    }
}

/// The [`Machine::endpoint`] of a machine that has not moved.
pub fn initial_endpoint(machine: u64) -> String {
    format!("{}:{PORT}", address(machine, 0))
}

fn address(machine: u64, subnet: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(192, 168, subnet, machine as u8))
}
