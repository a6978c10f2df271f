//! The node process that the abusive-client tests attack, with assertions on its memory growth,
//! open files, log volume and ability to serve well-behaved clients.

use std::net::{Ipv4Addr, SocketAddr};

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::version::Version;
use rustix::process::{Resource, getrlimit};
use tempfile::TempDir;

use crate::support::client::{Client, message, tcp_connect};
use crate::support::load::{CpuGuard, exclusive_cpu, exclusive_cpu_if_full, quick_or_full};
use crate::support::node::Node;
use crate::support::wait::wait_until;

/// The memory growth allowed whenever many clients connect and disconnect: it covers the node's
/// on-disk store, its Raft log and memory that the allocator retains.
pub(crate) const BASE_GROWTH_MB: u64 = 12;

/// The maximum number of warnings and errors that an attack may cause in the log.
const MAX_LOG_WARNINGS: usize = 10;

pub(crate) struct TargetNode {
    pub(crate) node: Node,
    pub(crate) mqtt_address: SocketAddr,
    _dir: TempDir,
    baseline_rss_kb: u64,
    baseline_open_files: usize,
    /// Keeps other CPU-heavy tests from running at the same time.
    _cpu_guard: Option<CpuGuard>,
}

impl TargetNode {
    /// Starts a node with extra `--set` settings. With `TEST_FULL=1`, waits until no other
    /// CPU-heavy test is running.
    pub(crate) fn start(settings: &[&str]) -> Self {
        Self::launch(settings, exclusive_cpu_if_full())
    }

    /// Like `start`, but always waits until no other CPU-heavy test is running. Use it for an
    /// attack that saturates a CPU even at the reduced size used without `TEST_FULL=1`.
    pub(crate) fn start_cpu_heavy(settings: &[&str]) -> Self {
        Self::launch(settings, Some(exclusive_cpu()))
    }

    /// Starts the node, waits until it serves clients, and records the baseline.
    fn launch(settings: &[&str], cpu_guard: Option<CpuGuard>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings.iter().map(ToString::to_string).collect();
        let node = Node::start_serving(dir.path(), "node", settings);
        let mqtt_address = node.mqtt_address();
        let mut target = Self {
            node,
            mqtt_address,
            _dir: dir,
            baseline_rss_kb: 0,
            baseline_open_files: 0,
            _cpu_guard: cpu_guard,
        };
        target.assert_serves();
        target.reset_baseline();
        target
    }

    /// Records the current memory use and open files as the baseline for later assertions.
    pub(crate) fn reset_baseline(&mut self) {
        self.baseline_open_files = self.node.open_files();
        self.node.reset_peak_rss();
        self.baseline_rss_kb = self.node.rss_kb();
    }

    /// Asserts that well-behaved clients can connect, subscribe and exchange a message.
    #[track_caller]
    pub(crate) fn assert_serves(&mut self) {
        assert!(
            self.node.is_running(),
            "node has exited:\n{}",
            self.node.log_tail()
        );
        for version in [Version::V3_1_1, Version::V5] {
            let mut subscriber = Client::connected(self.mqtt_address, version, "good-subscriber");
            subscriber.subscribe_to("good/+", QoS::AtLeastOnce);
            let mut publisher = Client::connected(self.mqtt_address, version, "good-publisher");
            publisher.send(&Packet::Publish(message(
                "good/one",
                QoS::AtLeastOnce,
                b"x",
            )));
            // 0x40 is PUBACK.
            assert_eq!(publisher.receive().first_byte, 0x40);
            let received = subscriber.receive();
            match received.packet() {
                Packet::Publish(publish) => assert_eq!(
                    (publish.topic, publish.payload, publish.qos),
                    ("good/one", &b"x"[..], QoS::AtLeastOnce)
                ),
                other => panic!("expected a PUBLISH, got {other:?}"),
            }
        }
    }

    /// Asserts that peak memory has grown by less than `limit_mb` since the baseline, and that
    /// the log has only a few warnings. `attack` names the attack in the output.
    #[track_caller]
    pub(crate) fn assert_growth_below(&self, attack: &str, limit_mb: u64) {
        let growth_kb = self.node.peak_rss_kb().saturating_sub(self.baseline_rss_kb);
        println!(
            "{attack}: grew by {growth_kb} KB, limit {} KB",
            limit_mb * 1024
        );
        assert!(
            growth_kb < limit_mb * 1024,
            "{attack}: memory grew by {growth_kb} KB from a baseline of {} KB; the limit is \
             {limit_mb} MB",
            self.baseline_rss_kb
        );
        let log = self.node.full_log();
        let is_warning = |line: &&str| line.contains(" WARN ") || line.contains(" ERROR ");
        let warnings = log.lines().filter(is_warning).count();
        assert!(
            warnings <= MAX_LOG_WARNINGS,
            "{attack}: {warnings} warnings and errors in the log:\n{}",
            self.node.log_tail()
        );
    }

    /// Waits until the node has closed the attackers' connections.
    #[track_caller]
    pub(crate) fn wait_connections_closed(&self) {
        wait_until("the attackers' connections are closed", || {
            let (open_files, baseline) = (self.node.open_files(), self.baseline_open_files);
            // Allow for the files that the store opens and closes.
            let is_at_baseline = open_files <= baseline + 16;
            is_at_baseline
                .then_some(())
                .ok_or(format!("{open_files} open files, baseline {baseline}"))
        });
    }

    /// Waits until at most `max` clients are connected.
    #[track_caller]
    pub(crate) fn wait_clients_at_most(&self, max: usize) {
        wait_until("excess clients are disconnected", || {
            let metrics = self.node.http_get("/metrics").ok_or("no response")?;
            let mut lines = metrics.lines();
            let count = lines.find_map(|line| line.strip_prefix("quorate_clients "));
            let count: usize = count
                .and_then(|count| count.parse().ok())
                .ok_or("quorate_clients metric is missing")?;
            let is_done = count <= max;
            is_done
                .then_some(())
                .ok_or(format!("{count} clients connected"))
        });
    }

    /// Opens up to `wanted` TCP connections to the MQTT listener.
    pub(crate) fn open_connections(&self, wanted: usize) -> Vec<std::net::TcpStream> {
        (0..cap_connections(wanted))
            .map(|_| tcp_connect(self.mqtt_address))
            .collect()
    }
}

pub(crate) fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Caps a connection count at this test's share of the open file limit. Half the limit is left to
/// other tests; the rest serves eight concurrent attacks, or one with `TEST_FULL=1`.
pub(crate) fn cap_connections(wanted: usize) -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    let limit = limit.map_or(usize::MAX, |limit| limit as usize);
    let allowed = wanted.min(limit / 2 / quick_or_full(8, 1));
    if allowed < wanted {
        println!("using {allowed} of {wanted} connections: the open file limit is {limit}");
    }
    allowed
}
