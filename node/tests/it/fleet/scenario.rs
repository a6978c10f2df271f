//! Drives a cluster and its workload from the test thread, and watches for stalls.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use super::ledger::Counts;
use super::workload::{Fleet, PlannedMessage, Workload};
use crate::support::node::Node;
use crate::support::wait::until;
use crate::tiers::fixture::Tiers;

/// The replicant that serves the publishers.
const INGRESS: usize = 0;
/// The replicant that devices fail over to.
pub(super) const STANDBY: usize = 1;
/// The replicant that devices start on. It is last, so removing it keeps the other indexes.
pub(super) const PRIMARY: usize = 2;

/// Enough client IDs to spread messages over the shards of the message log.
const PUBLISHERS: usize = 16;
const SPARE_FILES: usize = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Scenario {
    workload: Arc<Workload>,
    devices: JoinSet<()>,
    /// Publishers and probes, which finish on their own.
    jobs: JoinSet<()>,
    probes: usize,
    /// Expected values of [`Self::stability_counters`], if they must not change.
    baseline: Option<BTreeMap<String, u64>>,
    started: Instant,
    // Dropped in this order: clients, nodes, data directories.
    runtime: Runtime,
    tiers: Tiers,
    _home: TempDir,
}

impl Scenario {
    /// Starts three cores and three replicants with default settings.
    pub(super) fn start(fleet: Fleet) -> Self {
        raise_file_limit(fleet.sessions + SPARE_FILES);
        let home = tempfile::tempdir().unwrap();
        let mut tiers = Tiers::start(home.path(), 3, 0);
        for name in ["ingress", "standby", "primary"] {
            let mut replicant = tiers.new_replicant(home.path(), name);
            replicant.node.sets.retain(|set| !set.starts_with("mqtt."));
            tiers.add(replicant);
        }
        // A single worker leaves the other CPUs to the cluster.
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        Self {
            workload: Arc::new(Workload::new(fleet, tiers.address(PRIMARY))),
            devices: JoinSet::new(),
            jobs: JoinSet::new(),
            probes: 0,
            baseline: None,
            started: Instant::now(),
            runtime,
            tiers,
            _home: home,
        }
    }

    /// From now on, every wait fails on an election, a snapshot or a new incarnation.
    pub(super) fn require_stability(&mut self) {
        self.baseline = Some(self.stability_counters());
    }

    /// Creates all sessions on the primary and waits for their SUBACKs.
    pub(super) fn subscribe(&mut self) {
        self.spawn_devices(false, Duration::ZERO);
        let sessions = self.workload.fleet.sessions;
        self.wait("subscribe", |this| sessions - this.connected());
    }

    /// Closes all connections without a DISCONNECT and waits until the replicants have noticed.
    pub(super) fn disconnect(&mut self) {
        self.runtime.block_on(self.devices.shutdown());
        self.workload.state().connected = 0;
        self.wait("disconnect", |this| {
            this.replicants()
                .map(|node| node.metric("quorate_clients") as usize)
                .sum()
        });
    }

    /// Starts reconnecting the disconnected devices, evenly spaced over `spread`.
    pub(super) fn resume(&mut self, replicant: usize, spread: Duration) {
        self.workload.redirect(self.tiers.address(replicant));
        self.spawn_devices(true, spread);
    }

    fn spawn_devices(&mut self, resume: bool, spread: Duration) {
        let sessions = self.workload.fleet.sessions;
        for device in 0..sessions {
            let delay = spread.mul_f64(device as f64 / sessions as f64);
            let task = Arc::clone(&self.workload).run_device(device, resume, delay);
            self.devices.spawn_on(task, self.runtime.handle());
        }
    }

    /// Starts publishing one message for each item of `topics`, at `rate` per second.
    pub(super) fn publish(&mut self, topics: impl Iterator<Item = usize>, rate: usize) {
        let mut plans: [VecDeque<PlannedMessage>; PUBLISHERS] = Default::default();
        let start = Instant::now();
        for (index, topic) in topics.enumerate() {
            let id = self.workload.state().ledger.plan(topic);
            let due = start + Duration::from_secs_f64(index as f64 / rate as f64);
            // MQTT orders messages per publisher, so each topic has only one.
            plans[topic % PUBLISHERS].push_back(PlannedMessage { id, topic, due });
        }
        let address = self.tiers.address(INGRESS);
        for (index, plan) in plans.into_iter().enumerate() {
            let client_id = format!("publisher-{index}");
            let task = Arc::clone(&self.workload).run_publisher(address, client_id, plan);
            self.jobs.spawn_on(task, self.runtime.handle());
        }
    }

    /// Checks that new clients can connect, publish and receive on every live replicant.
    pub(super) fn probe(&mut self) {
        let replicants = self.tiers.replicants.len();
        for index in 0..replicants {
            self.probes += 1;
            let name = format!("probe-{}", self.probes);
            let from = self.tiers.address(index);
            let to = self.tiers.address((index + 1) % replicants);
            let task = Arc::clone(&self.workload).run_probe(name, from, to);
            self.jobs.spawn_on(task, self.runtime.handle());
        }
        self.wait("probe", |this| this.jobs.len());
    }

    /// Kills the primary and returns its name. Its devices reconnect to the standby.
    pub(super) fn kill_primary(&mut self) -> String {
        let mut primary = self.tiers.replicants.remove(PRIMARY);
        self.workload.redirect(self.tiers.address(STANDBY));
        self.kill(&mut primary.node);
        primary.node.name.clone()
    }

    pub(super) fn kill_core_followed_by(&mut self, replicant: usize) {
        let node = &self.tiers.replicants[replicant].node;
        let index = until("the replicant follows a core", || {
            let followed = self.tiers.cores.nodes.iter().position(|core| {
                let name = &core.name;
                node.metric(&format!("quorate_replicant_upstream{{core=\"{name}\"}}")) == 1
            });
            followed.ok_or_else(|| "it follows none".to_owned())
        });
        let mut core = self.tiers.cores.remove(index);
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
        self.wait("reconnect", |this| count.saturating_sub(this.connected()));
        self.workload.state().last_connect
    }

    pub(super) fn wait_acked(&mut self, count: usize) {
        self.wait("publish", |this| count.saturating_sub(this.counts().acked));
    }

    /// Waits until every message has been acknowledged and delivered.
    pub(super) fn wait_delivered(&mut self) {
        self.wait("deliver", |this| {
            let counts = this.counts();
            (counts.planned - counts.acked) + (counts.planned - counts.delivered)
        });
    }

    /// Waits for a new membership event about a killed node. Needs [`Self::require_stability`].
    pub(super) fn wait_marked_down(&mut self, name: &str) {
        let before = self.baseline.as_ref().unwrap()[&membership_key(name)];
        self.wait("lease expiry", |this| {
            usize::from(this.membership_events(name) == before)
        });
    }

    /// Polls until `remaining` is zero. Only a new minimum counts as progress, so connections
    /// that flap do not hide a stall.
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
            let left = remaining(self);
            if left == 0 {
                break;
            }
            if left < minimum {
                minimum = left;
                last_progress = Instant::now();
            }
            assert!(
                last_progress.elapsed() < STALL_TIMEOUT,
                "{phase}: no progress for {STALL_TIMEOUT:?}, {left} remaining"
            );
            assert!(
                self.started.elapsed() < SCENARIO_TIMEOUT,
                "{phase}: scenario timed out after {SCENARIO_TIMEOUT:?}, {left} remaining"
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

    fn check_cluster(&mut self, phase: &str) {
        let replicants = self.tiers.replicants.iter_mut().map(|it| &mut it.node);
        for node in self.tiers.cores.nodes.iter_mut().chain(replicants) {
            assert!(node.is_running(), "{phase}: {} exited", node.name);
        }
        if let Some(baseline) = &self.baseline {
            for (counter, value) in self.stability_counters() {
                assert_eq!(value, baseline[&counter], "{phase}: {counter} changed");
            }
        }
    }

    fn stability_counters(&self) -> BTreeMap<String, u64> {
        let mut counters = BTreeMap::new();
        for node in &self.tiers.cores.nodes {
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

    /// The history gains an event when a node is marked down or starts a new incarnation.
    fn membership_events(&self, name: &str) -> u64 {
        let history = self.tiers.cores.nodes[0].history();
        history
            .iter()
            .filter(|event| event.what.contains(name))
            .count() as u64
    }

    /// Prints the timings of a recovery. Call it after [`Self::wait_delivered`].
    pub(super) fn report_recovery(&self, started: Instant, reconnected: Instant) {
        let backlog = self.workload.state().ledger.backlog_deliveries(reconnected);
        let drained = backlog.iter().copied().max().unwrap_or(reconnected);
        self.log(&format!(
            "result: {} sessions reconnected in {:.2?}; the remaining backlog of {} messages \
             was delivered {:.2?} after the last reconnect",
            self.workload.fleet.sessions,
            reconnected - started,
            backlog.len(),
            drained - reconnected,
        ));
    }

    fn report_progress(&self, phase: &str) {
        let Counts {
            planned,
            acked,
            delivered,
            duplicates,
        } = self.counts();
        let nodes = self.tiers.cores.nodes.iter().chain(self.replicants());
        let cpu: Vec<String> = nodes.map(format_cpu_time).collect();
        self.log(&format!(
            "{phase}: connected={} acked={acked}/{planned} delivered={delivered} \
             duplicates={duplicates} | CPU seconds: {}",
            self.connected(),
            cpu.join(" "),
        ));
        let errors = std::mem::take(&mut self.workload.state().errors);
        if !errors.is_empty() {
            self.log(&format!("connection errors: {errors:?}"));
        }
    }

    fn log(&self, line: &str) {
        println!("{:6.1}s {line}", self.started.elapsed().as_secs_f64());
    }

    fn connected(&self) -> usize {
        self.workload.state().connected
    }

    fn counts(&self) -> Counts {
        self.workload.state().ledger.counts()
    }

    fn replicants(&self) -> impl Iterator<Item = &Node> {
        self.tiers.replicants.iter().map(|it| &it.node)
    }
}

fn membership_key(name: &str) -> String {
    format!("membership event count (lease expiry, new incarnation) of {name}")
}

fn format_cpu_time(node: &Node) -> String {
    let (name, _) = node.name.split_once('@').unwrap();
    format!("{name}={:.1}", node.cpu_time().as_secs_f64())
}

fn raise_file_limit(needed: usize) {
    let mut limit = getrlimit(Resource::Nofile);
    assert!(
        limit.maximum.is_none_or(|maximum| maximum >= needed as u64),
        "{needed} open files are needed: raise `ulimit -Hn` or lower FLEET_SESSIONS"
    );
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
}
