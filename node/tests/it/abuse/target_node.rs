//! The node process that the abusive-client tests attack, with assertions on its memory growth,
//! open files, log volume and ability to serve well-behaved clients.

use std::net::{Ipv4Addr, SocketAddr};

use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;
use rustix::process::{Resource, getrlimit};
use tempfile::TempDir;

use crate::support::client::{Client, message};
use crate::support::load::{quick_or_full, reserve_cpu, reserve_cpu_if_full};
use crate::support::node::Node;
use crate::support::wait::{ensure, wait_until};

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
}

impl TargetNode {
    /// Starts a node with extra `--set` settings. With `TEST_FULL=1`, waits until no other
    /// CPU-heavy test is running.
    pub(crate) fn start(settings: &[&str]) -> Self {
        reserve_cpu_if_full();
        Self::launch(settings)
    }

    /// Like `start`, but always waits until no other CPU-heavy test is running. Use it for an
    /// attack that saturates a CPU even at the reduced size used without `TEST_FULL=1`.
    pub(crate) fn start_cpu_heavy(settings: &[&str]) -> Self {
        reserve_cpu();
        Self::launch(settings)
    }

    /// Starts the node, waits until it serves clients, and records the baseline.
    fn launch(settings: &[&str]) -> Self {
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
            let mut subscriber = self.connect(version, "good-subscriber");
            subscriber.subscribe_to("good/+", QoS::AtLeastOnce);
            let mut publisher = self.connect(version, "good-publisher");
            publisher.publish(&message("good/one", QoS::AtLeastOnce, b"x"));
            let received = subscriber.expect_message("good/one", b"x");
            assert_eq!(received.as_publish().qos, QoS::AtLeastOnce);
        }
    }

    /// Asserts that the node still serves clients, and that its memory and log are within bounds.
    #[track_caller]
    pub(crate) fn assert_withstood(&mut self, limit_mb: u64) {
        self.assert_serves();
        self.assert_growth_below(limit_mb);
    }

    /// Asserts that peak memory has grown by less than `limit_mb` since the baseline, and that
    /// the log has only a few warnings.
    #[track_caller]
    pub(crate) fn assert_growth_below(&self, limit_mb: u64) {
        let baseline_kb = self.baseline_rss_kb;
        let growth_kb = self.node.peak_rss_kb().saturating_sub(baseline_kb);
        let report = format!("grew by {growth_kb} KB from {baseline_kb} KB; limit {limit_mb} MB");
        println!("{report}");
        assert!(growth_kb < limit_mb * 1024, "{report}");
        let log = self.node.full_log();
        let is_warning = |line: &&str| line.contains(" WARN ") || line.contains(" ERROR ");
        let warnings = log.lines().filter(is_warning).count();
        assert!(warnings <= MAX_LOG_WARNINGS, "{}", self.node.log_tail());
    }

    /// Waits until the node has closed the attackers' connections.
    #[track_caller]
    pub(crate) fn wait_connections_closed(&self) {
        wait_until("the attackers' connections are closed", || {
            let open_files = self.node.open_files();
            let baseline = self.baseline_open_files;
            // Allow for the files that the store opens and closes.
            ensure(open_files <= baseline + 16, (open_files, baseline))
        });
    }

    pub(crate) fn open(&self, version: Version) -> Client {
        Client::open(self.mqtt_address, version)
    }

    #[track_caller]
    pub(crate) fn connect(&self, version: Version, client_id: &str) -> Client {
        Client::connected(self.mqtt_address, version, client_id)
    }

    /// Opens up to `wanted` MQTT 5.0 connections without sending CONNECT.
    pub(crate) fn open_many(&self, wanted: usize) -> Vec<Client> {
        let count = cap_connections(wanted);
        (0..count).map(|_| self.open(Version::V5)).collect()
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
