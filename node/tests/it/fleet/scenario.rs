//! Drives a fleet test from the test thread: starts the cluster, kills nodes, and fails if progress
//! stalls.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use super::ledger::Counts;
use super::workload::{Fleet, PlannedMessage, Workload};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::wait::wait_until;

/// The replicant that serves the publishers.
const INGRESS: usize = 0;
/// The replicant that devices fail over to.
pub(super) const STANDBY: usize = 1;
/// The replicant that devices start on. It is last, so removing it keeps the other indexes.
pub(super) const PRIMARY: usize = 2;

/// The number of publishing clients. It is large enough for their client IDs to spread the messages
/// over the shards (partitions) of the log that stores messages for persistent sessions.
const PUBLISHERS: usize = 16;
const SPARE_FILE_DESCRIPTORS: usize = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Scenario {
    workload: Arc<Workload>,
    devices: JoinSet<()>,
    /// Publishers and probes, which finish on their own.
    jobs: JoinSet<()>,
    /// The number of probes started so far, which gives each a unique name.
    probe_count: usize,
    /// The values that [`Self::stability_counters`] must keep. Set by `require_stability`.
    baseline: Option<BTreeMap<String, u64>>,
    started_at: Instant,
    // Dropped in this order: clients, nodes, data directories.
    runtime: Runtime,
    cluster: Cluster,
    _base_dir: TempDir,
}

impl Scenario {
    /// Starts three cores and three replicants with default settings. `fleet.sessions` is the
    /// number of devices.
    pub(super) fn start(fleet: Fleet) -> Self {
        let needed = (fleet.sessions + SPARE_FILE_DESCRIPTORS) as u64;
        let limit = getrlimit(Resource::Nofile).maximum;
        assert!(
            limit.is_none_or(|limit| limit >= needed),
            "{needed} open files are needed: raise `ulimit -Hn` or lower FLEET_SESSIONS"
        );
        let base_dir = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start(base_dir.path(), 3, 0);
        for name in ["ingress", "standby", "primary"] {
            let mut replicant = cluster.new_replicant(base_dir.path(), name);
            // Drop the enlarged MQTT queue limit that other tests use.
            replicant
                .settings
                .retain(|setting| !setting.starts_with("mqtt."));
            cluster.add_replicant(replicant);
        }
        // A single worker leaves the other CPUs to the cluster.
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        Self {
            workload: Arc::new(Workload::new(fleet, cluster.address(PRIMARY))),
            devices: JoinSet::new(),
            jobs: JoinSet::new(),
            probe_count: 0,
            baseline: None,
            started_at: Instant::now(),
            runtime,
            cluster,
            _base_dir: base_dir,
        }
    }

    /// From now on, every wait fails if the cores hold an election, or if a replicant loads a
    /// snapshot, is marked down or rejoins.
    pub(super) fn require_stability(&mut self) {
        self.baseline = Some(self.stability_counters());
    }

    /// Creates all sessions on the primary and waits for their SUBACKs.
    pub(super) fn subscribe(&mut self) {
        self.spawn_devices(false, Duration::ZERO);
        let sessions = self.workload.fleet.sessions;
        self.wait("subscribe", |scenario| sessions - scenario.connected());
    }

    /// Closes all connections without a DISCONNECT and waits until the replicants have noticed.
    pub(super) fn disconnect(&mut self) {
        self.runtime.block_on(self.devices.shutdown());
        self.workload.state().connected = 0;
        self.wait("disconnect", |scenario| {
            scenario
                .replicants()
                .map(|node| node.metric("quorate_clients") as usize)
                .sum()
        });
    }

    /// Starts reconnecting the disconnected devices to `replicant`, evenly spaced over `spread`.
    pub(super) fn resume(&mut self, replicant: usize, spread: Duration) {
        self.workload.redirect(self.cluster.address(replicant));
        self.spawn_devices(true, spread);
    }

    /// Starts one task per device, evenly spaced over `spread`. With `resume`, the sessions already
    /// exist, so the devices do not subscribe.
    fn spawn_devices(&mut self, resume: bool, spread: Duration) {
        let sessions = self.workload.fleet.sessions;
        for device in 0..sessions {
            let delay = spread.mul_f64(device as f64 / sessions as f64);
            let task = Arc::clone(&self.workload).run_device(device, resume, delay);
            self.devices.spawn_on(task, self.runtime.handle());
        }
    }

    /// Starts publishing one message for each topic number in `topics`, at `rate` per second.
    pub(super) fn publish(&mut self, topics: impl Iterator<Item = usize>, rate: usize) {
        let mut plans: [VecDeque<PlannedMessage>; PUBLISHERS] = Default::default();
        let start = Instant::now();
        for (index, topic) in topics.enumerate() {
            let id = self.workload.state().ledger.plan(topic);
            let due = start + Duration::from_secs_f64(index as f64 / rate as f64);
            // MQTT orders messages per publisher, so each topic has only one.
            plans[topic % PUBLISHERS].push_back(PlannedMessage { id, topic, due });
        }
        let address = self.cluster.address(INGRESS);
        for (index, plan) in plans.into_iter().enumerate() {
            let client_id = format!("publisher-{index}");
            let task = Arc::clone(&self.workload).run_publisher(address, client_id, plan);
            self.jobs.spawn_on(task, self.runtime.handle());
        }
    }

    /// Checks that new clients can connect, publish and receive on every live replicant.
    pub(super) fn probe(&mut self) {
        let replicants = self.cluster.replicants.len();
        for index in 0..replicants {
            self.probe_count += 1;
            let name = format!("probe-{}", self.probe_count);
            let from = self.cluster.address(index);
            let to = self.cluster.address((index + 1) % replicants);
            let task = Arc::clone(&self.workload).run_probe(name, from, to);
            self.jobs.spawn_on(task, self.runtime.handle());
        }
        self.wait("probe", |scenario| scenario.jobs.len());
    }

    /// Kills the primary and returns its name. Its devices reconnect to the standby.
    pub(super) fn kill_primary(&mut self) -> String {
        let mut primary = self.cluster.replicants.remove(PRIMARY);
        self.workload.redirect(self.cluster.address(STANDBY));
        self.kill(&mut primary);
        primary.name.clone()
    }

    /// Kills the core from which the given replicant replicates the cluster state.
    pub(super) fn kill_upstream_core_of(&mut self, replicant: usize) {
        let node = &self.cluster.replicants[replicant];
        let index = wait_until("the replicant has an upstream core", || {
            let upstream = self.cluster.cores.iter().position(|core| {
                let name = &core.name;
                node.metric(&format!("quorate_replicant_upstream{{core=\"{name}\"}}")) == 1
            });
            upstream.ok_or_else(|| "no upstream core".to_owned())
        });
        let mut core = self.cluster.remove(index);
        self.kill(&mut core);
    }

    fn kill(&self, node: &mut Node) {
        self.log(&format!(
            "kill -9 {} | CPU seconds: {}",
            node.name,
            format_cpu_time(node)
        ));
        node.kill();
    }

    /// Waits until `count` devices are connected, and returns the time of the latest CONNACK.
    pub(super) fn wait_connected(&mut self, count: usize) -> Instant {
        self.wait("reconnect", |scenario| {
            count.saturating_sub(scenario.connected())
        });
        self.workload.state().last_connect
    }

    pub(super) fn wait_acked(&mut self, count: usize) {
        self.wait("publish", |scenario| {
            count.saturating_sub(scenario.counts().acked)
        });
    }

    /// Waits until every message has been acknowledged and delivered.
    pub(super) fn wait_delivered(&mut self) {
        self.wait("deliver", |scenario| {
            let counts = scenario.counts();
            (counts.planned - counts.acked) + (counts.planned - counts.delivered)
        });
    }

    /// Waits until the leader has marked the killed replicant `name` down, which adds an event to
    /// the cluster's history. [`Self::require_stability`] must have been called before the kill.
    pub(super) fn wait_marked_down(&mut self, name: &str) {
        let before = self.baseline.as_ref().unwrap()[&membership_key(name)];
        self.wait("lease expiry", |scenario| {
            usize::from(scenario.membership_events(name) == before)
        });
    }

    /// Polls until `remaining` returns zero, and panics if a client fails or progress stalls. Only
    /// a new minimum counts as progress, so connections that flap do not hide a stall. `phase`
    /// labels the output.
    fn wait(&mut self, phase: &str, remaining: impl Fn(&Self) -> usize) {
        let start = Instant::now();
        let (mut last_progress, mut last_report) = (start, start);
        let mut minimum = usize::MAX;
        loop {
            for tasks in [&mut self.devices, &mut self.jobs] {
                while let Some(result) = tasks.try_join_next() {
                    result.expect("a client failed");
                }
            }
            let remaining_count = remaining(self);
            if remaining_count == 0 {
                break;
            }
            if remaining_count < minimum {
                minimum = remaining_count;
                last_progress = Instant::now();
            }
            assert!(
                last_progress.elapsed() < STALL_TIMEOUT,
                "{phase}: no progress for {STALL_TIMEOUT:?}, {remaining_count} remaining"
            );
            assert!(
                self.started_at.elapsed() < SCENARIO_TIMEOUT,
                "{phase}: scenario timed out after {SCENARIO_TIMEOUT:?}, {remaining_count} remaining"
            );
            if last_report.elapsed() >= REPORT_INTERVAL {
                last_report = Instant::now();
                self.report_progress(phase);
                self.check_cluster(phase);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.report_progress(&format!("{phase} done in {:.1?}", start.elapsed()));
        self.check_cluster(phase);
    }

    /// Asserts that no node has exited and, if stability is required, that no counter has changed.
    fn check_cluster(&mut self, phase: &str) {
        let replicants = self.cluster.replicants.iter_mut();
        for node in self.cluster.cores.iter_mut().chain(replicants) {
            assert!(node.is_running(), "{phase}: {} exited", node.name);
        }
        if let Some(baseline) = &self.baseline {
            for (counter, value) in self.stability_counters() {
                assert_eq!(value, baseline[&counter], "{phase}: {counter} changed");
            }
        }
    }

    /// Counters that stay constant in a stable cluster, keyed by description. A replicant loads a
    /// snapshot of the cluster state if it falls too far behind its core.
    fn stability_counters(&self) -> BTreeMap<String, u64> {
        let mut counters = BTreeMap::new();
        for node in &self.cluster.cores {
            let term = node.metric("quorate_raft_term");
            counters.insert(format!("Raft term of {}", node.name), term);
        }
        for node in self.replicants() {
            let name = &node.name;
            let snapshots = node.metric("quorate_replicant_snapshots_total");
            counters.insert(format!("snapshot count of {name}"), snapshots);
            counters.insert(membership_key(name), self.membership_events(name));
        }
        counters
    }

    /// Counts the events about the node `name` in the cluster's history, which gains one whenever a
    /// node is marked down or rejoins.
    fn membership_events(&self, name: &str) -> u64 {
        let history = self.cluster.cores[0].history();
        history
            .iter()
            .filter(|event| event.event.contains(name))
            .count() as u64
    }

    /// Prints the timings of a recovery. Call it after [`Self::wait_delivered`].
    pub(super) fn report_recovery(&self, started_at: Instant, reconnected_at: Instant) {
        let backlog = self
            .workload
            .state()
            .ledger
            .backlog_deliveries(reconnected_at);
        let drained_at = backlog.iter().copied().max().unwrap_or(reconnected_at);
        self.log(&format!(
            "result: {} sessions reconnected in {:.2?}; the remaining backlog of {} messages \
             was delivered {:.2?} after the last reconnect",
            self.workload.fleet.sessions,
            reconnected_at - started_at,
            backlog.len(),
            drained_at - reconnected_at,
        ));
    }

    fn report_progress(&self, phase: &str) {
        let counts = self.counts();
        let nodes = self.cluster.cores.iter().chain(self.replicants());
        let cpu: Vec<String> = nodes.map(format_cpu_time).collect();
        self.log(&format!(
            "{phase}: connected={} {counts:?} | CPU seconds: {}",
            self.connected(),
            cpu.join(" "),
        ));
        let errors = std::mem::take(&mut self.workload.state().errors);
        if !errors.is_empty() {
            self.log(&format!("connection errors: {errors:?}"));
        }
    }

    fn log(&self, line: &str) {
        println!("{:6.1}s {line}", self.started_at.elapsed().as_secs_f64());
    }

    fn connected(&self) -> usize {
        self.workload.state().connected
    }

    fn counts(&self) -> Counts {
        self.workload.state().ledger.counts()
    }

    fn replicants(&self) -> impl Iterator<Item = &Node> {
        self.cluster.replicants.iter()
    }
}

/// The key of a node's event count in `stability_counters`. A node that restarts or rejoins begins
/// a new incarnation.
fn membership_key(name: &str) -> String {
    format!("membership event count (lease expiry, new incarnation) of {name}")
}

fn format_cpu_time(node: &Node) -> String {
    let (name, _) = node.name.split_once('@').unwrap();
    format!("{name}={:.1}", node.cpu_time().as_secs_f64())
}
