//! One machine of the simulator's Raft scenario, and the process that runs on it: a `Core` and
//! clients that read and write through it.
//!
//! The machine (disk, clock, and the gate that pauses its tasks) outlives its processes. Each
//! process is a new *incarnation* with its own RNG, so its random values do not depend on how long
//! the previous one ran.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_checkers::linearizable::claims::NodeIncarnation;
use quorate_checkers::rng::Rng;
use quorate_core::{CompactionConfig, Core, CoreConfig, IoMode, Role};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::state::command::Command;

use crate::engine::clock::SimClock;
use crate::engine::disk::SimDisk;
use crate::engine::driver::Host;
use crate::engine::network::{Endpoint, SimLink, address};
use crate::engine::process_disk::ProcessDisk;
use crate::engine::runtime::{NodeContext, PauseGate, lock};
use crate::scenarios::raft::World;
use crate::scenarios::raft::disk_monitor::DiskMonitor;
use crate::scenarios::raft::event::{Members, Observation};
use crate::scenarios::raft::history::Object;
use crate::scenarios::raft::invariants::FinalState;
use crate::scenarios::raft::observer::Observer;
use crate::scenarios::raft::workload::{self, Client};

#[derive(Debug, Clone)]
pub enum MembershipChange {
    AddLearner(u64),
    ChangeVoters(BTreeSet<u64>),
    Remove(u64),
}

pub struct Node {
    pub id: u64,
    pub disk: Arc<SimDisk>,
    pub clock: Arc<SimClock>,
    pub gate: Arc<PauseGate>,
    /// The current maximum disk sync latency, in milliseconds.
    pub sync_ms: AtomicU64,
    world: Arc<World>,
    incarnation: AtomicU64,
    core: Mutex<Option<Core>>,
    last_observed: Mutex<ObservedMetrics>,
}

/// The Raft metrics at the previous check, used to detect changes.
#[derive(Debug, Default)]
struct ObservedMetrics {
    leader_term: Option<u64>,
    snapshot: Option<u64>,
}

impl Node {
    pub fn new(id: u64, world: Arc<World>) -> Self {
        Self {
            id,
            disk: Arc::new(SimDisk::new(format!("the disk of node {id}"))),
            clock: Arc::default(),
            gate: Arc::default(),
            sync_ms: AtomicU64::new(world.plan.sync_ms),
            world,
            incarnation: AtomicU64::new(0),
            core: Mutex::default(),
            last_observed: Mutex::default(),
        }
    }

    /// Returns the core, or `None` while no process is running.
    pub fn core(&self) -> Option<Core> {
        lock(&self.core).clone()
    }

    /// Captures the running core's state for the end-of-run checks.
    pub fn final_state(&self, objects: &BTreeSet<Object>) -> Option<FinalState> {
        let core = self.core()?;
        let purged = core.metrics().purged.unwrap_or(0);
        let values = core.read_stale(|state| {
            let read_object = |object: &Object| (*object, workload::read_object(state, *object));
            objects.iter().map(read_object).collect()
        });
        Some(FinalState {
            node: self.id,
            revision: values.revision.get(),
            values: values.value,
            log: self.disk.log_after(purged),
        })
    }

    /// Runs one incarnation of the node. Returns when the core fails.
    pub async fn run(self: Arc<Self>) -> turmoil::Result {
        let process = NodeIncarnation {
            node: self.id,
            incarnation: self.incarnation.fetch_add(1, Ordering::Relaxed) + 1,
        };
        let rng = Rng::derive(
            self.world.plan.seed,
            &[1, process.node, process.incarnation],
        );
        let node = self.clone();
        let context = NodeContext::new(rng, self.gate.clone())
            .after_each_poll(move || node.observe_metrics());
        context.scope(self.clone().run_process(process)).await
    }

    async fn run_process(self: Arc<Self>, process: NodeIncarnation) -> turmoil::Result {
        self.observe(Observation::Started {
            incarnation: process.incarnation,
        });
        let network =
            Endpoint::bind(self.world.network_faults.clone(), process.incarnation).await?;
        let observer = Observer::new(self.id, self.world.clone());
        let disk_monitor = Arc::new(DiskMonitor::new(self.id, self.world.clone()));
        self.resolve_failed_sync();
        let result = Core::start(
            self.config(process),
            Arc::new(ProcessDisk::new(self.disk.clone(), disk_monitor.clone())),
            self.io_mode(),
            Arc::new(SimLink(network.clone())),
            self.clock.clone(),
            Arc::new(observer),
        )
        .await;
        let core = match result {
            Ok(core) => core,
            Err(error) => return self.handle_stop(&disk_monitor, &error.to_string()),
        };
        self.observe(Observation::Ready);
        self.start_observing(core.clone());
        quorate_core::spawn(network.run({
            let core = core.clone();
            move |from, request| {
                let core = core.clone();
                async move { core.handle(from, request).await }.boxed()
            }
        }));
        quorate_core::spawn(self.clone().run_membership_changes(core.clone()));
        quorate_core::spawn(self.clone().run_clients(core.clone(), process));
        let failure = core.failed().await;
        self.handle_stop(&disk_monitor, &failure.to_string())
    }

    /// If a sync failed in an earlier process, its data may never have reached the disk. Models
    /// this by discarding unsynced writes as a power loss would.
    fn resolve_failed_sync(&self) {
        if self.disk.has_failed_batches() {
            NodeContext::current().with_rng(|rng| self.disk.lose_power(rng));
        }
    }

    /// Makes `core` visible to `observe_metrics` and the driver. A snapshot that it already has at
    /// startup is not reported as new.
    fn start_observing(&self, core: Core) {
        let snapshot = core.metrics().snapshot;
        *lock(&self.last_observed) = ObservedMetrics {
            leader_term: None,
            snapshot,
        };
        lock(&self.core).replace(core);
    }

    /// Reports new leadership and new snapshots. Runs after every task poll, so that even the
    /// briefest leadership is seen.
    fn observe_metrics(&self) {
        let Some(core) = self.core() else { return };
        let metrics = core.metrics();
        let current = ObservedMetrics {
            leader_term: (metrics.role == Role::Leader).then_some(metrics.term),
            snapshot: metrics.snapshot,
        };
        let leader_term = current.leader_term;
        let snapshot = current.snapshot;
        let previous = std::mem::replace(&mut *lock(&self.last_observed), current);
        if let Some(term) = leader_term.filter(|_| leader_term != previous.leader_term) {
            self.observe(Observation::BecameLeader { term });
        }
        if let Some(revision) = snapshot.filter(|_| snapshot != previous.snapshot) {
            self.observe(Observation::NewSnapshot { revision });
        }
    }

    fn config(&self, process: NodeIncarnation) -> CoreConfig {
        let mut config =
            CoreConfig::new(NodeId::new(self.id), Incarnation::new(process.incarnation));
        config.propose_timeout = Duration::from_secs(3);
        config.read_timeout = Duration::from_secs(3);
        config.membership_timeout = Duration::from_secs(5);
        // The minimum log size before a snapshot, and the number of entries kept after one.
        config.compaction = CompactionConfig {
            min_log_bytes: self.world.plan.snapshots.min_log_bytes,
            tail_entries: self.world.plan.snapshots.tail_entries,
            ..config.compaction
        };
        // Differs between nodes and incarnations, to expose any dependence on hash order.
        config.hash_seed = NodeContext::current().with_rng(Rng::next_u64);
        config
    }

    /// Delays each disk sync by a random time of up to `sync_ms`.
    fn io_mode(self: &Arc<Self>) -> IoMode {
        let node = self.clone();
        IoMode::Paced(Box::new(move || -> BoxFuture<'static, ()> {
            let max_micros = node.sync_ms.load(Ordering::Relaxed) * 1_000;
            let latency_micros = NodeContext::current().with_rng(|rng| rng.below(max_micros + 1));
            tokio::time::sleep(Duration::from_micros(latency_micros)).boxed()
        }))
    }

    /// Records that the core stopped, which is a violation unless its disk failed.
    fn handle_stop(&self, disk_monitor: &DiskMonitor, error: &str) -> turmoil::Result {
        self.forget_process();
        self.observe(Observation::Stopped {
            error: error.to_owned(),
        });
        if !disk_monitor.has_failed() {
            self.world.fail(
                "nodes stop only on disk failure",
                format!("node {} stopped: {error}", self.id),
            );
        }
        Ok(())
    }

    /// Runs this node's clients for the load phase, then waits until a write and a read succeed
    /// again and records the node as recovered. Node 1 forms the cluster first.
    async fn run_clients(self: Arc<Self>, core: Core, process: NodeIncarnation) {
        if self.id == 1 && process.incarnation == 1 {
            self.form_cluster(&core).await;
        }
        let clients = self.world.plan.load.clients_per_node;
        let new_client = |number| {
            let rng = NodeContext::current().with_rng(Rng::fork);
            let number = self.id * clients + number;
            Client::new(self.world.clone(), core.clone(), process, number, rng)
        };
        // This extra client marks the new incarnation as up in the cluster state, and later tests
        // for recovery.
        let mut probe = new_client(0);
        probe.register_incarnation().await;
        for number in 0..clients {
            quorate_core::spawn(new_client(number).run());
        }
        while self.world.is_load_running() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        probe.probe_until_available().await;
        lock(&self.world.state.recovered).insert(self.id);
    }

    /// Initialises the Raft group, then commits the command that creates the cluster state.
    async fn form_cluster(&self, core: &Core) {
        let plan = &self.world.plan;
        let voters = (1..=plan.founders).map(NodeId::new).collect();
        if let Err(error) = core.form(voters).await {
            let detail = format!("initialising the Raft group failed: {error}");
            return self.world.fail("cluster formation succeeds", detail);
        }
        let command = Command::Form {
            id: ClusterId::new(u128::from(plan.seed) + 1),
            name: ClusterName::new("sim").unwrap_or_else(|error| panic!("{error}")),
            founders: plan.nodes().into_iter().map(founding_member).collect(),
        };
        // No retry is needed, as faults start later; a second `Form` would be rejected anyway.
        if let Err(error) = core.propose(command).await {
            let detail = format!("the Form command failed: {error}");
            self.world.fail("cluster formation succeeds", detail);
        }
    }

    /// Executes the queued membership changes one at a time, whenever this node is the leader.
    async fn run_membership_changes(self: Arc<Self>, core: Core) {
        loop {
            tokio::time::sleep(Duration::from_millis(20)).await;
            if core.metrics().role != Role::Leader {
                continue;
            }
            let Some(change) = lock(&self.world.state.membership_changes).pop_front() else {
                continue;
            };
            let before = Members::from_metrics(&core.metrics());
            let result = match &change {
                MembershipChange::AddLearner(node) => core.add_learner(NodeId::new(*node)).await,
                MembershipChange::ChangeVoters(voters) => {
                    let voters = voters.iter().copied().map(NodeId::new).collect();
                    core.change_voters(voters).await
                }
                MembershipChange::Remove(node) => core.remove(NodeId::new(*node)).await,
            };
            if result.is_ok() {
                let after = Members::from_metrics(&core.metrics());
                self.observe(Observation::MembersChanged { before, after });
            }
            let result = result.map_or_else(|error| error.to_string(), |()| "done".to_owned());
            // Membership changes are reported like injected faults, whether or not they succeed.
            self.observe(Observation::Fault {
                description: format!("{change:?}: {result}"),
            });
        }
    }

    fn observe(&self, observation: Observation) {
        self.world.observe(self.id, observation);
    }
}

impl Host for Node {
    fn address(&self) -> IpAddr {
        address(self.id)
    }

    fn gate(&self) -> &PauseGate {
        &self.gate
    }

    fn clock(&self) -> &SimClock {
        &self.clock
    }

    fn set_max_sync_ms(&self, max_sync_ms: u64) {
        self.sync_ms.store(max_sync_ms, Ordering::Relaxed);
    }

    fn set_broken_disk(&self, is_broken: bool) {
        self.disk.set_failing(is_broken);
    }

    fn lose_power(&self, rng: &mut Rng) -> (usize, usize) {
        self.disk.lose_power(rng)
    }

    fn forget_process(&self) {
        lock(&self.core).take();
    }
}

/// The initial member record of a node. Every node, including spares that are not yet in the Raft
/// group, is listed as a founder with incarnation 1.
fn founding_member(node: u64) -> Member {
    let name = format!("node{node}@192.168.0.{node}");
    Member {
        id: NodeId::new(node),
        name: NodeName::new(name).unwrap_or_else(|error| panic!("{error}")),
        roles: Roles::Core,
        key: [0; 32],
        addresses: Vec::new(),
        max_version: 1,
        memory_limit: None,
        version: "sim".to_owned(),
        incarnation: Incarnation::new(1),
        liveness: Liveness::Up,
        lease: Lease::default(),
        retiring: false,
    }
}
