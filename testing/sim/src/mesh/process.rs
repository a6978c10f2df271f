//! One process on a machine: a core or a replicant, and its broker, whose reactors take
//! turns with everything else.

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
use quorate_wiring::{ClusterControlPlane, ClusterHandle, fence};

use crate::mesh::event::Observation;
use crate::mesh::feed_lag;
use crate::mesh::machine::{Machine, PORT, address};
use crate::mesh::observer::Observer;
use crate::mesh::settings;
use crate::mesh::world::World;
use crate::process_disk::{DiskUser, ProcessDisk};
use crate::runtime::NodeContext;
use crate::tier::socket::SimSocket;
use quorate_checkers::rng::Rng;

const LOOK: Duration = Duration::from_millis(20);
/// The longest that a reactor is kept from its next turn, as by a busy machine.
const LONGEST_PAUSE_MS: u64 = 6;

pub struct Process {
    pub machine: Arc<Machine>,
    pub world: Arc<World>,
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

    pub fn observe(&self, what: Observation) {
        self.world.observe(self.machine.id, what);
    }

    /// Returns when the node gives up, which none may.
    pub async fn run(self: Arc<Self>, life: u64) -> turmoil::Result {
        self.observe(Observation::Started { life });
        let neighbours = Peers::default();
        let member = match self.start(&neighbours).await {
            Ok(member) => member,
            Err(error) => return self.stop(&error),
        };
        self.machine.set_member(member.clone());
        if !self.machine.roles.is_replicant() {
            return self.stop(&member.failed().await);
        }
        neighbours.serve(ServingLease::Over);
        quorate_core::spawn(fence(member.clone(), neighbours.clone(), false));
        let (id, world) = (self.machine.id, Arc::clone(&self.world));
        quorate_core::spawn(feed_lag::add_routes(member.clone(), id, world));
        let failure = tokio::select! {
            biased;
            failure = member.failed() => failure,
            failure = self.serve(member.clone(), neighbours) => failure,
        };
        self.stop(&failure)
    }

    async fn start(self: &Arc<Self>, neighbours: &Peers) -> Result<ClusterHandle, String> {
        let hands = Arc::new(Hands(Arc::clone(self)));
        if !self.machine.roles.is_core() {
            let node = Replicant::start(settings::replicant(self, neighbours), hands);
            let node = node.map_err(|error| error.to_string())?;
            return Ok(ClusterHandle::Replicant(node));
        }
        let started = CoreNode::start(
            settings::core(self, neighbours),
            hands,
            Arc::clone(&self.machine.clock) as _,
            Arc::new(Observer::new(Arc::clone(self), neighbours.clone())),
        );
        let node = started.await.map_err(|error| error.to_string())?;
        quorate_core::spawn(join(node.clone()));
        Ok(ClusterHandle::Core(node))
    }

    /// Begins when the node may serve, as a process does.
    async fn serve(&self, member: ClusterHandle, neighbours: Peers) -> String {
        while neighbours.is_fenced() {
            tokio::time::sleep(LOOK).await;
        }
        let wait = Duration::from_millis(self.world.plan.visibility_wait_ms);
        let (plane, proposing) = ClusterControlPlane::new(member, wait);
        quorate_core::spawn(proposing);
        let config = settings::broker(self);
        let turns = SteppedBroker::start(config, plane, neighbours.clone(), wall_now);
        let mut turns = match turns {
            Ok(turns) => turns,
            Err(error) => return error.to_string(),
        };
        self.machine.open_door();
        loop {
            self.machine.let_serve(!neighbours.is_fenced());
            if let Err(error) = self.take_turns(&mut turns) {
                return error.to_string();
            }
            let pause = self.context.draw(|rng| rng.between(1, LONGEST_PAUSE_MS));
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Each reactor has one, in any order.
    fn take_turns(&self, turns: &mut SteppedBroker) -> io::Result<()> {
        while let Some(visitor) = self.machine.take_visitor() {
            turns.admit(visitor)?;
        }
        let count = turns.reactors();
        let first = self.context.draw(|rng| rng.below(count as u64)) as usize;
        (0..count).try_for_each(|it| turns.turn((first + it) % count))
    }

    /// No disk of these runs fails, so no node has a reason to stop.
    fn stop(&self, error: &str) -> turmoil::Result {
        self.machine.forget_member();
        let detail = format!("machine {}: {error}", self.machine.id);
        self.world.fail("nodes never stop by themselves", detail);
        Ok(())
    }

    fn pace(self: &Arc<Self>) -> IoMode {
        let process = Arc::clone(self);
        IoMode::Paced(Box::new(move || -> BoxFuture<'static, ()> {
            let longest = process.world.plan.sync_ms * 1_000;
            let lasts = process.context.draw(|rng| rng.below(longest + 1));
            tokio::time::sleep(Duration::from_micros(lasts)).boxed()
        }))
    }

    fn bind(self: &Arc<Self>, port: u16) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let process = Arc::clone(self);
        SimSocket::bind(port, move || process.world.weather.copies(&process.context))
    }

    fn random(&self) -> u128 {
        let draw = || u128::from(self.context.draw(Rng::draw));
        draw() << 64 | draw()
    }
}

/// Has a core that is in no cluster ask the first one to let it in.
async fn join(node: CoreNode) {
    while node.phase() != Phase::Member {
        if node.phase() == Phase::Idle {
            let order = JoinOptions {
                core: format!("{}:{PORT}", address(1)),
                token: None,
                may_wipe: true,
            };
            // It is tried again.
            let _ = node.join(order).await;
        }
        tokio::time::sleep(LOOK).await;
    }
}

fn wall_now() -> Timestamp {
    NodeContext::current().wall_now()
}

impl DiskUser for Process {
    fn change(
        &self,
        _: &'static str,
        change: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        change()
    }
}

/// The machine in the hands of one process.
struct Hands(Arc<Process>);

impl Platform for Hands {
    fn load_identity(&self) -> Result<Option<NodeIdentity>, DiskError> {
        let bytes = self.0.machine.drive.load_identity();
        let identity = bytes.map(|bytes| NodeIdentity::decode(&bytes)).transpose();
        identity.map_err(|error| DiskError {
            operation: "read",
            place: String::from("the identity"),
            cause: error.to_string(),
        })
    }

    fn save_identity(&self, identity: &NodeIdentity) -> Result<(), DiskError> {
        self.0.machine.drive.save_identity(identity.encode());
        Ok(())
    }

    fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError> {
        let disk = self.0.machine.drive.open_store(node);
        Ok(Arc::new(ProcessDisk::new(disk, Arc::clone(&self.0))))
    }

    fn open_shards(&self, node: NodeId, shards: u8) -> Result<Vec<Arc<dyn Engine>>, StoreError> {
        let disks = self.0.machine.drive.open_shards(node, shards);
        Ok(ProcessDisk::several(disks, &self.0))
    }

    fn has_store(&self, node: NodeId) -> bool {
        self.0.machine.drive.has_store(node)
    }

    fn discard_stores_except(&self, node: Option<NodeId>) -> Result<(), DiskError> {
        self.0.machine.drive.discard_stores_except(node);
        Ok(())
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.bind(PORT)
    }

    fn bind_for_visit(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.bind(0)
    }

    fn io_mode(&self) -> IoMode {
        self.0.pace()
    }

    fn random(&self) -> u128 {
        self.0.random()
    }

    fn reach(&self, _: FaultPoint) {}
}

impl replicant::Platform for Hands {
    fn load_identity(&self) -> Result<Option<ReplicantIdentity>, replicant::DiskError> {
        let bytes = self.0.machine.drive.load_identity();
        let identity = bytes.map(|bytes| ReplicantIdentity::decode(&bytes));
        let identity = identity.transpose();
        identity.map_err(|error| replicant::DiskError(error.to_string()))
    }

    fn save_identity(&self, identity: &ReplicantIdentity) -> Result<(), replicant::DiskError> {
        self.0.machine.drive.save_identity(identity.encode());
        Ok(())
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.bind(PORT)
    }

    fn bind_for_visit(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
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
