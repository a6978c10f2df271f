//! A simulated machine: what outlives the processes on it, and how others find them.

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
use crate::drive::Drive;
use crate::mesh::process::Process;
use crate::mesh::world::World;
use crate::processor::Processor;
use crate::runtime::{Gate, NodeContext, lock};
use quorate_checkers::rng::Rng;

pub const PORT: u16 = 4370;

pub struct Machine {
    pub id: u64,
    pub roles: Roles,
    pub gate: Arc<Gate>,
    pub clock: Arc<SimClock>,
    /// None if computing takes no time.
    pub processor: Option<Arc<Processor>>,
    pub drive: Drive,
    lives: AtomicU64,
    member: Mutex<Option<ClusterHandle>>,
    /// Whether the broker may serve, by the clock of its process.
    may_serve: AtomicBool,
    /// Clients that have knocked; none if nobody serves them.
    door: Mutex<Option<VecDeque<UnixStream>>>,
}

impl Machine {
    pub fn new(id: u64, roles: Roles, processor: Option<Arc<Processor>>) -> Self {
        Self {
            id,
            roles,
            gate: Arc::default(),
            clock: Arc::default(),
            processor,
            drive: Drive::default(),
            lives: AtomicU64::new(0),
            member: Mutex::default(),
            may_serve: AtomicBool::default(),
            door: Mutex::default(),
        }
    }

    pub fn name(&self) -> NodeName {
        let name = format!("node{id}@192.168.0.{id}", id = self.id);
        NodeName::new(name).unwrap_or_else(|error| panic!("{error}"))
    }

    /// What runs here, seen from outside.
    pub fn member(&self) -> Option<ClusterHandle> {
        lock(&self.member).clone()
    }

    pub fn set_member(&self, member: ClusterHandle) {
        lock(&self.member).replace(member);
    }

    /// The process is gone, and nobody opens to clients any more.
    pub fn forget_member(&self) {
        lock(&self.member).take();
        lock(&self.door).take();
        self.let_serve(false);
    }

    pub fn let_serve(&self, may_serve: bool) {
        self.may_serve.store(may_serve, Ordering::Relaxed);
    }

    pub fn serves(&self) -> bool {
        self.may_serve.load(Ordering::Relaxed)
    }

    pub fn open_door(&self) {
        lock(&self.door).get_or_insert_default();
    }

    /// A client's end of a connection, if there is a broker.
    pub fn knock(&self) -> Option<UnixStream> {
        let mut door = lock(&self.door);
        let door = door.as_mut()?;
        let (one, other) = UnixStream::pair().unwrap_or_else(|error| panic!("no sockets: {error}"));
        door.push_back(other);
        Some(one)
    }

    pub fn take_visitor(&self) -> Option<UnixStream> {
        lock(&self.door).as_mut()?.pop_front()
    }

    /// One life of the process.
    pub async fn run(self: Arc<Self>, world: Arc<World>) -> turmoil::Result {
        let life = self.lives.fetch_add(1, Ordering::Relaxed) + 1;
        let rng = Rng::derive(world.plan.seed, &[201, self.id, life]);
        let context = NodeContext::new(rng, Arc::clone(&self.gate));
        let context = context.with_clock(Arc::clone(&self.clock));
        let context = context.with_processor(self.processor.clone());
        let process = Arc::new(Process::new(self, context.clone(), world));
        context.scope(process.run(life)).await
    }
}

/// The host name and the address of a machine in turmoil.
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
