//! Runs a test as a script against a simulated full cluster.
//!
//! A script is ordinary blocking code. Simulated time advances only while it waits: in
//! [`Script::sleep`], in [`Script::wait_until`], or when one of its MQTT clients cannot read or
//! write. Those are the raw clients of the process tests, and the script checks what they receive.
//!
//! The plan may also have clients, which provide *background traffic*: they reconnect by
//! themselves, and the scenario's invariants check their history once the script has ended. Such a
//! script must keep to its own topics, and leave no persistent session or retained message behind.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use quorate_checkers::history::Micros;
use quorate_checkers::indexed::IndexedHistory;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;
use quorate_sim::cluster::machine::Machine;
use quorate_sim::engine::driver::{ActiveFault, Stepper, TICK, UNTIL_ENDED_MS};
use quorate_sim::engine::fault::FaultKind;
use quorate_sim::engine::oracle::Outcome;
use quorate_sim::engine::panics;
use quorate_sim::scenarios::full_cluster::convergence;
use quorate_sim::scenarios::full_cluster::event::MemberStatus;
use quorate_sim::scenarios::full_cluster::plan::{
    ClientPlan, FullClusterPlan, PublishPlan, SubscriptionPlan,
};
use quorate_sim::scenarios::full_cluster::run::Cluster;
use quorate_test_support::client::Client;
use quorate_wiring::ClusterHandle;

/// The longest that a script waits for anything, in simulated time.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL_MS: u64 = 10;
/// Time for the plan's clients to connect and subscribe.
const CLIENT_START_MS: u64 = 500;

thread_local! {
    /// The cluster of the running script. A client's stream must be `Send`, so it cannot hold one.
    static CLUSTER: RefCell<Option<Cluster>> = const { RefCell::new(None) };
}

fn with_cluster<T>(action: impl FnOnce(&mut Cluster) -> T) -> T {
    CLUSTER.with_borrow_mut(|cluster| action(cluster.as_mut().expect("no script is running")))
}

/// A cluster without clients. Machines `1..=cores` are the cores, and the replicants follow.
pub(crate) fn cluster(cores: u64, replicants: u64) -> FullClusterPlan {
    FullClusterPlan {
        isolation_grace: Some(Duration::from_secs(30)),
        ..FullClusterPlan::idle(cores, replicants)
    }
}

/// A background client that subscribes to `filter`.
pub(crate) fn subscriber(id: u32, machine: u64, filter: &str, qos: QoS) -> ClientPlan {
    let filter = filter.to_owned();
    ClientPlan {
        subscriptions: vec![SubscriptionPlan { filter, qos }],
        ..ClientPlan::new(id, machine)
    }
}

/// A background client that publishes to `topic`, at a random QoS each time.
pub(crate) fn publisher(id: u32, machine: u64, topic: &str, interval_ms: u64) -> ClientPlan {
    ClientPlan {
        publishing: Some(PublishPlan {
            topics: vec![topic.to_owned()],
            interval_ms,
            is_retained: false,
        }),
        ..ClientPlan::new(id, machine)
    }
}

pub(crate) fn persistent(client: ClientPlan) -> ClientPlan {
    ClientPlan {
        is_persistent: true,
        ..client
    }
}

/// Starts the plan's cluster and runs `script`, checking the invariants on each event.
pub(crate) fn run(plan: FullClusterPlan, script: impl FnOnce(&Script)) {
    assert!(plan.clients.is_empty(), "use `run_with_traffic`");
    simulate(plan, script);
}

/// Like [`run`], while the plan's clients are active. Then heals all faults, lets the cluster
/// settle and checks the history of those clients.
pub(crate) fn run_with_traffic(plan: FullClusterPlan, script: impl FnOnce(&Script)) -> Traffic {
    simulate(plan, |sim| {
        sim.sleep(CLIENT_START_MS);
        let script_start = sim.now().as_micros() as Micros;
        script(sim);
        with_cluster(|cluster| {
            let settle_time = cluster.settle();
            let outcome = cluster.check(settle_time);
            let timeline = outcome.timeline.join("\n");
            assert_eq!(outcome.violation, None, "{timeline}");
            Traffic {
                outcome,
                history: cluster.history(),
                script_start,
            }
        })
    })
}

/// If a node or the script panics, reports the first panic with the timeline of the run.
fn simulate<T>(plan: FullClusterPlan, script: impl FnOnce(&Script) -> T) -> T {
    let result = panics::catch(|| {
        let mut cluster = Cluster::new(plan, true);
        let started = cluster.start_load(UNTIL_ENDED_MS);
        CLUSTER.set(Some(cluster));
        assert!(started.is_some(), "the cluster did not start");
        script(&Script(()))
    });
    let cluster = CLUSTER.take();
    result.unwrap_or_else(|panic| {
        let timeline = cluster.map(|cluster| cluster.check(None).timeline);
        panic!("{}\n{panic}", timeline.unwrap_or_default().join("\n"))
    })
}

/// What the background clients of a completed run did.
pub(crate) struct Traffic {
    pub(crate) outcome: Outcome,
    pub(crate) history: IndexedHistory,
    script_start: Micros,
}

impl Traffic {
    /// Asserts that the run gave `invariant` at least `minimum` cases to check.
    #[track_caller]
    pub(crate) fn assert_checked(&self, invariant: &str, minimum: u64) {
        let checks = &self.outcome.checks;
        assert!(checks.get(invariant) >= minimum, "{invariant}: {checks}");
    }

    /// Asserts that no client was disconnected, and that each subscriber to `t/#` received every
    /// message published since the script started, even at QoS 0.
    #[track_caller]
    pub(crate) fn assert_undisturbed(&self) {
        assert_eq!(self.outcome.coverage.get("closed by a broker"), 0);
        self.assert_checked("acknowledged delivery", 10);
        for session in &self.history.sessions {
            let mut subscriptions = session.subscriptions.iter();
            if !subscriptions.any(|subscription| subscription.filter == "t/#") {
                continue;
            }
            let received = session.received.iter().map(|(_, message)| &message.id);
            let received: BTreeSet<&String> = received.collect();
            for (id, sent) in &self.history.messages {
                let is_missing = sent.sent_at >= self.script_start && !received.contains(id);
                assert!(!is_missing, "{} missed {sent:?}", session.client);
            }
        }
    }
}

/// A script's handle to its cluster. Nodes are identified by machine number.
pub(crate) struct Script(());

/// Time.
impl Script {
    pub(crate) fn now(&self) -> Duration {
        with_cluster(|cluster| cluster.elapsed())
    }

    pub(crate) fn sleep(&self, duration_ms: u64) {
        advance(Duration::from_millis(duration_ms));
    }

    /// Runs `action`, and asserts that it takes at most `limit_ms`.
    #[track_caller]
    pub(crate) fn within<T>(&self, limit_ms: u64, action: impl FnOnce() -> T) -> T {
        let start = self.now();
        let result = action();
        let elapsed = self.now() - start;
        assert!(
            elapsed <= Duration::from_millis(limit_ms),
            "took {elapsed:?}"
        );
        result
    }

    #[track_caller]
    pub(crate) fn wait_until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        let deadline = self.now() + TIMEOUT;
        while !condition() {
            assert!(self.now() < deadline, "timed out until {description}");
            self.sleep(POLL_INTERVAL_MS);
        }
    }

    /// Waits until all nodes are up and serve clients, and then until each has applied what any had.
    ///
    /// Under traffic their revisions may never be equal, because a replicant learns of entries that
    /// leave its view unchanged only at its next heartbeat.
    #[track_caller]
    pub(crate) fn wait_healthy(&self) {
        let mut target = None;
        self.wait_until("the cluster is healthy", || {
            let applied = with_cluster(|cluster| convergence::applied_revisions(&cluster.machines));
            let revisions = applied.unwrap_or_default();
            let Some(&newest) = revisions.last() else {
                target = None;
                return false;
            };
            let target = *target.get_or_insert(newest);
            revisions.iter().all(|revision| *revision >= target)
        });
    }
}

/// Faults.
impl Script {
    /// Starts a fault, which lasts until it is passed to `heal` or the script ends.
    pub(crate) fn inject(&self, kind: FaultKind) -> ActiveFault {
        let fault = with_cluster(|cluster| cluster.driver.start_fault(kind));
        advance(TICK);
        fault
    }

    /// Ends a fault. This restarts the nodes that it has killed or stopped.
    pub(crate) fn heal(&self, fault: ActiveFault) {
        with_cluster(|cluster| cluster.driver.end_fault(fault));
        advance(TICK);
    }

    pub(crate) fn kill(&self, machines: &[u64]) -> ActiveFault {
        self.inject(FaultKind::Kill(machines.to_vec()))
    }

    pub(crate) fn pause(&self, machine: u64) -> ActiveFault {
        self.inject(FaultKind::Pause(vec![machine]))
    }

    /// Kills the nodes, starts them again at once and waits until the cluster is healthy.
    #[track_caller]
    pub(crate) fn restart(&self, machines: &[u64]) {
        let crash = self.kill(machines);
        self.heal(crash);
        self.wait_healthy();
    }
}

/// MQTT clients.
impl Script {
    /// Opens a connection without sending CONNECT.
    #[track_caller]
    pub(crate) fn open(&self, machine: u64, version: Version) -> Client {
        self.open_as(machine, version, None)
    }

    #[track_caller]
    fn open_as(&self, machine: u64, version: Version, user: Option<&str>) -> Client {
        let socket = self.machine(machine).connect(0, user);
        let socket = socket.expect("the node accepts no connections");
        socket.set_nonblocking(true).unwrap();
        Client::from_stream(Box::new(SteppingStream(socket)), version)
    }

    #[track_caller]
    pub(crate) fn connect_with(&self, machine: u64, connect: &Connect<'_>) -> Client {
        let text = format!("`{}` connects to machine {machine}", connect.client_id);
        with_cluster(|cluster| cluster.driver.log(text));
        let mut client = self.open(machine, connect.version);
        client.connect(connect);
        client
    }

    /// Connects an MQTT 5 client with a clean session.
    #[track_caller]
    pub(crate) fn connect(&self, machine: u64, id: &str) -> Client {
        self.connect_with(machine, &Connect::new(Version::V5, id))
    }

    /// The same, with a certificate for `user`.
    #[track_caller]
    pub(crate) fn connect_as(&self, machine: u64, user: &str, id: &str) -> Client {
        let mut client = self.open_as(machine, Version::V5, Some(user));
        client.connect(&Connect::new(Version::V5, id));
        client
    }

    #[track_caller]
    pub(crate) fn connect_persistent(&self, machine: u64, id: &str) -> Client {
        let connect = Connect {
            clean_start: false,
            session_expiry_s: Some(600),
            ..Connect::new(Version::V5, id)
        };
        self.connect_with(machine, &connect)
    }

    /// Connects a client with a clean session, and subscribes it to `filter` at QoS 1.
    #[track_caller]
    pub(crate) fn subscribed(&self, machine: u64, id: &str, filter: &str) -> Client {
        let mut client = self.connect(machine, id);
        client.subscribe_to(filter, QoS::AtLeastOnce);
        client
    }
}

/// The state of the nodes.
impl Script {
    pub(crate) fn machine(&self, machine: u64) -> Arc<Machine> {
        with_cluster(|cluster| Arc::clone(&cluster.machines[machine as usize - 1]))
    }

    #[track_caller]
    pub(crate) fn node(&self, machine: u64) -> ClusterHandle {
        self.machine(machine).node().expect("the node is down")
    }

    /// Runs `future` in the machine's process, and waits for its result.
    #[track_caller]
    pub(crate) fn block_on<T: Send + 'static>(
        &self,
        machine: u64,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let (runtime, context) = self.machine(machine).runtime().unwrap();
        let task = runtime.spawn(context.scope(future));
        self.wait_until("the call returns", || task.is_finished());
        futures::FutureExt::now_or_never(task).unwrap().unwrap()
    }

    /// The leader of the metadata group, according to the core `observer`.
    pub(crate) fn leader_seen_by(&self, observer: u64) -> Option<u64> {
        let node = self.machine(observer).node()?;
        let leader = node.report()?.leader?;
        let mut machine = None;
        node.view(|view| {
            let member = view.member(leader).map(MemberStatus::from_member);
            machine = member.map(|member| member.machine);
        });
        machine
    }

    /// Waits until the cluster is healthy, and returns the leader of the metadata group.
    #[track_caller]
    pub(crate) fn leader(&self) -> u64 {
        self.wait_healthy();
        self.leader_seen_by(1).expect("no leader")
    }

    /// The entry of `machine` in the member table of the node `observer`.
    #[track_caller]
    pub(crate) fn member_seen_by(&self, observer: u64, machine: u64) -> MemberStatus {
        let mut status = None;
        self.node(observer).view(|view| {
            let mut members = view.members().map(MemberStatus::from_member);
            status = members.find(|member| member.machine == machine);
        });
        status.expect("the observer does not know that member")
    }

    /// The core whose feed `replicant` follows.
    #[track_caller]
    pub(crate) fn upstream(&self, replicant: u64) -> u64 {
        let node = self.node(replicant);
        let upstream = node.cores()[0];
        let mut member = None;
        node.view(|view| member = view.member(upstream).map(MemberStatus::from_member));
        member.expect("no upstream core").machine
    }

    /// The index of the last entry of the metadata group that the node has applied.
    pub(crate) fn applied(&self, machine: u64) -> u64 {
        let report = self.machine(machine).node().and_then(|node| node.report());
        report.map_or(0, |report| report.applied)
    }

    /// The current value of a coverage counter, such as the background clients' `connections`.
    pub(crate) fn count(&self, counter: &str) -> u64 {
        with_cluster(|cluster| cluster.world.oracle.lock().unwrap().coverage.get(counter))
    }
}

/// Advances simulated time, and panics if that violates an invariant.
fn advance(duration: Duration) {
    with_cluster(|cluster| {
        if cluster.run_for(duration).is_none() {
            let violation = cluster.world.oracle.lock().unwrap().violation().cloned();
            panic!("{violation:?}");
        }
    });
}

/// A client's socket, which advances simulated time instead of blocking.
struct SteppingStream(UnixStream);

impl SteppingStream {
    fn retry<T>(mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        for _ in 0..TIMEOUT.as_millis() / TICK.as_millis() {
            match operation() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => advance(TICK),
                result => return result,
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

impl Read for SteppingStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Self::retry(|| self.0.read(buffer))
    }
}

impl Write for SteppingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Self::retry(|| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
