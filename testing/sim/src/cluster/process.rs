//! One run of a node, from boot until it crashes, and the platform (disk, sockets, randomness) that
//! the node runs on.

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use quinn::AsyncUdpSocket;
use quorate_checkers::rng::Rng;
use quorate_core::{
    ApplyObserver, BootstrapMode, CompactionConfig, CoreConfig, CoreNode, DiskError, FaultPoint,
    IoMode, NodeIdentity, NodeSettings, Platform, TimeSource,
};
use quorate_model::cluster::ClusterName;
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::state::RestoredConnectors;
use quorate_model::timing::Timing;
use quorate_raft_store::{Engine, StoreError};
use quorate_replicant::{self as replicant, Replicant, ReplicantIdentity, ReplicantSettings};
use quorate_transport::{NoForwarding, TransportConfig};

use crate::cluster::environment::environment;
use crate::cluster::machine::Machine;
use crate::cluster::socket::SimSocket;
use crate::engine::driver::{Driver, Host};
use crate::engine::event::HostEvent;
use crate::engine::oracle::NO_UNEXPECTED_EXIT;
use crate::engine::process_disk::{DiskInterceptor, ProcessDisk};
use crate::engine::runtime::{NodeContext, lock};
use crate::engine::scenario::Scenario;
use crate::engine::world::World;

const DEAD: &str = "the process is dead";

pub struct Process<S: Scenario> {
    pub machine: Arc<Machine>,
    pub world: Arc<World<S>>,
    /// 1 for the machine's first process.
    pub boot_count: u64,
    pub context: NodeContext,
    /// Set when the process crashes at a crash point. The running task continues until it yields,
    /// so its side effects must be suppressed.
    is_dead: AtomicBool,
}

impl<S: Scenario> Process<S> {
    /// Adds `machines`, which have the same address, to the simulation. Each of their processes
    /// executes `main`, which returns only if the node fails, and has its own random stream, derived
    /// from `seed` and `label`.
    pub fn install<F: Future<Output = String> + 'static>(
        driver: &mut Driver<S>,
        world: &Arc<World<S>>,
        machines: &[Arc<Machine>],
        (seed, label): (u64, u64),
        main: fn(Arc<Self>) -> F,
    ) {
        let world = Arc::clone(world);
        let boot = move |machine: Arc<Machine>, address: IpAddr| {
            let world = Arc::clone(&world);
            async move {
                if machine.address() == address {
                    let boot_count = machine.count_boot();
                    let rng = Rng::derive(seed, &[label, machine.id, boot_count]);
                    let context = NodeContext::new(rng, Arc::clone(&machine.gate))
                        .with_clock(Arc::clone(&machine.clock))
                        .with_counters(Arc::clone(&machine.counters))
                        .with_cpu(machine.cpu.clone());
                    let process = Arc::new(Self {
                        machine,
                        world,
                        boot_count,
                        context,
                        is_dead: AtomicBool::new(false),
                    });
                    process.log(format!("starts (boot {boot_count})"));
                    let error = process.context.scope(main(Arc::clone(&process))).await;
                    process.report_exit(&error);
                }
            }
        };
        let hosted = machines.to_vec();
        driver.add_host(&machines[0], move |_, address| {
            let processes = hosted
                .iter()
                .map(|machine| boot(Arc::clone(machine), address));
            join_all(processes).map(|_| turmoil::Result::Ok(()))
        });
        for guest in &machines[1..] {
            driver.add_guest(Arc::<Machine>::clone(guest));
        }
    }

    /// A node may exit only if its disk has failed.
    fn report_exit(&self, error: &str) {
        if self.is_dead() {
            return;
        }
        self.machine.forget_process();
        if self.machine.storage.is_failing() {
            self.log(format!("exits: {error}"));
        } else {
            let detail = format!("machine {}: {error}", self.machine.id);
            self.world.fail(NO_UNEXPECTED_EXIT, detail);
        }
    }

    pub fn is_dead(&self) -> bool {
        self.is_dead.load(Ordering::Relaxed)
    }

    pub fn observe(&self, observation: S::Observation) {
        if !self.is_dead() {
            self.world.observe(self.machine.id, observation);
        }
    }

    pub fn log(&self, text: String) {
        self.observe(HostEvent::Log { text }.into());
    }

    /// The settings of a core that forms a cluster of its own and has no broker.
    pub fn core_settings(
        &self,
        cluster_name: &str,
        adjust: fn(CoreConfig) -> CoreConfig,
    ) -> NodeSettings {
        let snapshots = self.world.plan.snapshots();
        NodeSettings {
            name: self.machine.name(),
            roles: self.machine.roles,
            cluster_name: ClusterName::new(cluster_name).unwrap_or_else(|error| panic!("{error}")),
            advertise: vec![self.machine.endpoint()],
            version: String::from("sim"),
            memory_limit: None,
            cookie: None,
            replicant_secret: None,
            pki: None,
            bootstrap_mode: BootstrapMode::SingleNode,
            shards: 1,
            shard_replicas: Some(3),
            zone: None,
            timing: Timing::DEFAULT,
            transport: transport(),
            environment: environment(),
            forward_handler: Arc::new(NoForwarding),
            broker_problems: Arc::new(Vec::new),
            client_count: Arc::new(|| None),
            declarations: None,
            adjust_config: Box::new(move |config| {
                adjust(CoreConfig {
                    compaction: CompactionConfig {
                        min_log_bytes: snapshots.min_log_bytes,
                        tail_entries: snapshots.tail_entries,
                        shard_purge_bytes: snapshots.min_log_bytes,
                        ..config.compaction
                    },
                    hash_seed: NodeContext::current().with_rng(Rng::next_u64),
                    ..config
                })
            }),
        }
    }

    pub async fn start_core(
        self: &Arc<Self>,
        settings: NodeSettings,
        observer: Arc<dyn ApplyObserver>,
    ) -> Result<CoreNode, String> {
        let platform = Arc::new(SimPlatform(Arc::clone(self)));
        let clock = Arc::clone(&self.machine.clock);
        let started = CoreNode::start(settings, platform, clock, observer).await;
        started.map_err(|error| error.to_string())
    }

    /// Writes a backup to the machine's empty storage.
    pub fn restore(self: &Arc<Self>, mut backup: &[u8]) -> Result<(), String> {
        let platform = SimPlatform(Arc::clone(self));
        let now = self.machine.clock.now();
        let name = self.machine.name();
        let connectors = RestoredConnectors::Unchanged;
        quorate_core::restore_backup(&platform, &mut backup, &name, now, connectors)
            .map_err(|error| error.to_string())
    }

    pub fn start_replicant(
        self: &Arc<Self>,
        settings: ReplicantSettings,
    ) -> Result<Replicant, String> {
        let platform = Arc::new(SimPlatform(Arc::clone(self)));
        Replicant::start(settings, platform).map_err(|error| error.to_string())
    }

    /// Binds to `port`, or to any free port if it is 0.
    fn bind(self: &Arc<Self>, port: u16) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let process = Arc::clone(self);
        SimSocket::bind(port, move || {
            if process.is_dead() {
                0
            } else {
                process
                    .machine
                    .counters
                    .packets
                    .fetch_add(1, Ordering::Relaxed);
                process.world.network_faults.draw_copies(&process.context)
            }
        })
    }

    fn random(&self) -> u128 {
        let draw = || u128::from(self.context.with_rng(Rng::next_u64));
        draw() << 64 | draw()
    }

    fn check_alive(&self, operation: &'static str) -> Result<(), DiskError> {
        if self.is_dead() {
            Err(identity_error(operation, DEAD.to_owned()))
        } else {
            Ok(())
        }
    }
}

pub fn transport() -> TransportConfig {
    TransportConfig {
        // The simulated network has no MTU.
        enable_mtu_discovery: false,
        ..TransportConfig::default()
    }
}

impl<S: Scenario> DiskInterceptor for Process<S> {
    fn intercept(
        &self,
        operation: &'static str,
        perform: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if self.is_dead() {
            return Err(StoreError::disk(operation, "store", DEAD));
        }
        perform()
    }
}

struct SimPlatform<S: Scenario>(Arc<Process<S>>);

impl<S: Scenario> Platform for SimPlatform<S> {
    fn load_identity(&self) -> Result<Option<NodeIdentity>, DiskError> {
        let bytes = self.0.machine.storage.load_identity();
        let identity = bytes.map(|bytes| NodeIdentity::decode(&bytes)).transpose();
        identity.map_err(|error| identity_error("read", error.to_string()))
    }

    fn save_identity(&self, identity: &NodeIdentity) -> Result<(), DiskError> {
        self.0.check_alive("write")?;
        self.0.machine.storage.save_identity(identity.encode());
        Ok(())
    }

    fn load_clock_skew(&self) -> Result<u64, DiskError> {
        Ok(self.0.machine.storage.load_clock_skew())
    }

    fn save_clock_skew(&self, skew_ms: u64) -> Result<(), DiskError> {
        self.0.check_alive("write")?;
        self.0.machine.storage.save_clock_skew(skew_ms);
        Ok(())
    }

    fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError> {
        let disk = self.0.machine.storage.open_store(node);
        Ok(Arc::new(ProcessDisk::new(disk, Arc::clone(&self.0))))
    }

    fn open_shard(
        &self,
        node: NodeId,
        shard: u8,
        may_create: bool,
    ) -> Result<Option<Arc<dyn Engine>>, StoreError> {
        self.0
            .check_alive("create")
            .map_err(|_| StoreError::Stopped)?;
        let disk = self.0.machine.storage.open_shard(node, shard, may_create);
        Ok(disk.map(|disk| Arc::new(ProcessDisk::new(disk, Arc::clone(&self.0))) as _))
    }

    fn delete_shard(&self, node: NodeId, shard: u8) -> Result<(), StoreError> {
        self.0
            .check_alive("remove")
            .map_err(|_| StoreError::Stopped)?;
        self.0.machine.storage.delete_shard(node, shard);
        Ok(())
    }

    fn has_store(&self, node: NodeId) -> bool {
        self.0.machine.storage.has_store(node)
    }

    fn discard_stores_except(&self, node: Option<NodeId>) -> Result<(), DiskError> {
        self.0.check_alive("remove")?;
        self.0.machine.storage.discard_stores_except(node);
        Ok(())
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.bind(self.0.machine.port())
    }

    fn bind_for_join(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.bind(0)
    }

    /// Makes each disk sync take a random amount of simulated time.
    fn io_mode(&self) -> IoMode {
        let process = Arc::clone(&self.0);
        IoMode::Paced(Box::new(move || -> BoxFuture<'static, ()> {
            process
                .machine
                .counters
                .syncs
                .fetch_add(1, Ordering::Relaxed);
            let max_micros = process.machine.max_sync_ms() * 1_000;
            let micros = process.context.with_rng(|rng| rng.below(max_micros + 1));
            tokio::time::sleep(Duration::from_micros(micros)).boxed()
        }))
    }

    fn random(&self) -> u128 {
        self.0.random()
    }

    fn fault_point(&self, point: FaultPoint) {
        let Process {
            machine,
            world,
            is_dead,
            ..
        } = &*self.0;
        if self.0.is_dead() {
            return;
        }
        let reached = HostEvent::FaultPointReached {
            point: format!("{point:?}"),
        };
        lock(&world.oracle).observe_host(machine.id, reached);
        if world.trigger_crash_point(point, machine.id) {
            // No task is polled again, and the current one has no more effects.
            is_dead.store(true, Ordering::Relaxed);
            machine.gate.close();
        }
    }
}

impl<S: Scenario> replicant::Platform for SimPlatform<S> {
    fn load_identity(&self) -> Result<Option<ReplicantIdentity>, replicant::DiskError> {
        let bytes = self.0.machine.storage.load_identity();
        let identity = bytes.map(|bytes| ReplicantIdentity::decode(&bytes));
        identity
            .transpose()
            .map_err(|error| replicant::DiskError(error.to_string()))
    }

    fn save_identity(&self, identity: &ReplicantIdentity) -> Result<(), replicant::DiskError> {
        self.0.machine.storage.save_identity(identity.encode());
        Ok(())
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.bind(self.0.machine.port())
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

fn identity_error(operation: &'static str, cause: String) -> DiskError {
    DiskError {
        operation,
        target: String::from("the identity"),
        cause,
    }
}
