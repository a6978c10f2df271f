//! Attacks the leader's cluster (UDP) port from unauthenticated clients. During each attack the
//! cluster must keep committing writes and admitting new cores, and the leader's memory and log
//! output must stay bounded.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use quorate_admin::api::TokenRole;
use quorate_model::ids::ClusterId;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::support::cluster::Cluster;
use crate::support::load::{reserve_cpu, reserve_cpu_if_full};
use crate::support::node::Node;
use crate::support::raw_quic::{
    ADMISSION_ALPN, PEER_ALPN, RawQuicClient, flood_streams, open_idle_connections,
    send_random_datagrams, start_half_open_handshakes,
};
use crate::support::wait::{holds_for, wait_for_text};

/// Minimum time for which an attack runs.
const MIN_ATTACK_DURATION: Duration = Duration::from_secs(2);
/// Allowed growth of the attacked node's resident memory. It leaves room for new members, but not
/// for buffering a frame that claims to be 4 GB.
const MAX_RSS_GROWTH_KB: u64 = 48 * 1024;
/// Maximum number of refusals, warnings and errors in the log, regardless of the number of
/// attempts.
const MAX_LOG_LINES: usize = 10;

struct AttackFixture {
    base_dir: TempDir,
    /// The first node is the leader and the target of the attack.
    cluster: Cluster,
    initial_rss_kb: u64,
    /// The length of the attacked node's log before the attack.
    initial_log_bytes: usize,
    /// Runs the attack's tasks in the background.
    runtime: Runtime,
}

impl AttackFixture {
    fn start() -> Self {
        let base_dir = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::form(base_dir.path(), 3);
        let leader = cluster.leader_index();
        cluster.cores.swap(0, leader);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        Self {
            initial_rss_kb: cluster.cores[0].rss_kb(),
            initial_log_bytes: cluster.cores[0].full_log().len(),
            base_dir,
            cluster,
            runtime,
        }
    }

    fn target(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.cluster.cores[0].transport_port).into()
    }

    fn launch(&self, attack: impl Future<Output = JoinSet<()>>) -> JoinSet<()> {
        self.runtime.block_on(attack)
    }

    /// Checks that the cluster works during and after the attack, which lasts until the attacked
    /// node has logged every `expected` message.
    #[track_caller]
    fn assert_withstands(mut self, attack: JoinSet<()>, expected: &[&str]) {
        let started_at = Instant::now();
        self.assert_writes_and_admits("core4");
        wait_for_text(expected, || {
            self.assert_memory_bounded();
            Ok(self.warnings().join("\n"))
        });
        let remaining = MIN_ATTACK_DURATION.saturating_sub(started_at.elapsed());
        holds_for(remaining, || {
            self.assert_all_nodes_write();
            self.assert_memory_bounded();
        });
        assert!(!attack.is_empty(), "the attack stopped early");
        drop(attack);
        self.assert_writes_and_admits("core5");
        let status = self.cluster.wait_healthy();
        assert_eq!(status.nodes.len(), 5, "{status:?}");
        let lines = self.warnings();
        assert!(lines.len() <= MAX_LOG_LINES, "{lines:#?}");
    }

    /// Warnings, errors and refusals that the attacked node has logged since the attack began.
    fn warnings(&self) -> Vec<String> {
        let log = self.cluster.cores[0]
            .full_log()
            .split_off(self.initial_log_bytes);
        // A refused connection is logged at info level, as "peer connection failed".
        let markers = [" WARN ", " ERROR ", "peer connection failed"];
        let is_relevant = |line: &&str| markers.iter().any(|marker| line.contains(marker));
        log.lines().filter(is_relevant).map(str::to_owned).collect()
    }

    /// Checks that every node can write, and that a new core called `joiner` can join.
    #[track_caller]
    fn assert_writes_and_admits(&mut self, joiner: &str) {
        self.assert_all_nodes_write();
        let node = Node::start_standalone(self.base_dir.path(), joiner);
        let token = self.cluster.cores[0].create_core_token();
        let start = Instant::now();
        let output = node.join(&self.cluster.cores[0].core_address(), &token);
        assert_eq!(output.code, 0, "{joiner}: {output:?}");
        println!("{joiner} joined within {:.1?}", start.elapsed());
        self.cluster.cores.push(node);
        self.assert_all_nodes_write();
        self.assert_memory_bounded();
    }

    /// Creates a join token through each node, as an example of a write that Raft must commit.
    #[track_caller]
    fn assert_all_nodes_write(&self) {
        for node in &self.cluster.cores {
            node.create_token(TokenRole::Replicant, 600);
        }
    }

    #[track_caller]
    fn assert_memory_bounded(&self) {
        let rss_kb = self.cluster.cores[0].rss_kb();
        let growth_kb = rss_kb.saturating_sub(self.initial_rss_kb);
        assert!(
            growth_kb < MAX_RSS_GROWTH_KB,
            "RSS grew from {} to {rss_kb} KB",
            self.initial_rss_kb
        );
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn withstands_random_datagrams() {
    reserve_cpu();
    let fixture = AttackFixture::start();
    let attack = fixture.launch(send_random_datagrams(fixture.target()));
    fixture.assert_withstands(attack, &[]);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn withstands_half_open_handshakes() {
    reserve_cpu();
    let fixture = AttackFixture::start();
    // Start 300 QUIC handshakes per second, none of which completes.
    let attack = fixture.launch(start_half_open_handshakes(fixture.target(), 300));
    fixture.assert_withstands(attack, &["the handshake timed out"]);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn withstands_idle_connections() {
    reserve_cpu_if_full();
    let fixture = AttackFixture::start();
    let attack = fixture.launch(open_idle_connections(fixture.target(), 100));
    fixture.assert_withstands(attack, &[]);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn withstands_four_gigabyte_frame() {
    reserve_cpu_if_full();
    let fixture = AttackFixture::start();
    // A valid 8-byte stream preface, then a frame header that declares a length of `u32::MAX`.
    let frame = b"QRST\x01\x01\0\0\xff\xff\xff\xff\x01\0\0\0\0\0\0\0\0\0\0\0";
    let attack = fixture.launch(async {
        let client = RawQuicClient::anonymous(&[ADMISSION_ALPN]);
        flood_streams(client, fixture.target(), frame.to_vec())
    });
    fixture.assert_withstands(attack, &["a frame of 4294967295 bytes exceeds the limit"]);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn withstands_certificate_from_foreign_ca() {
    reserve_cpu_if_full();
    let fixture = AttackFixture::start();
    let status = fixture.cluster.cores[0].status().unwrap();
    let cluster_id = u128::from_str_radix(&status.cluster_id.unwrap(), 16).unwrap();
    let attack = fixture.launch(async {
        // The client's certificate names this cluster, but an unrelated CA has signed it.
        let client = RawQuicClient::with_foreign_ca(ClusterId::new(cluster_id));
        flood_streams(client, fixture.target(), Vec::new())
    });
    let reason = "its certificate was not issued by a CA of this cluster";
    fixture.assert_withstands(attack, &[reason]);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn withstands_wrong_protocols() {
    reserve_cpu_if_full();
    let fixture = AttackFixture::start();
    let garbage = b"GET / HTTP/1.1\r\n\r\n";
    let mut attack = fixture.launch(async {
        let mut attack = JoinSet::new();
        // Offer no ALPN protocol, an unknown one, and each of the two real ones.
        for protocols in [
            &[][..],
            &[b"h3".as_slice()],
            &[PEER_ALPN],
            &[ADMISSION_ALPN],
        ] {
            let client = RawQuicClient::anonymous(protocols);
            let target = fixture.target();
            attack.spawn(async move {
                let mut flood = flood_streams(client, target, garbage.to_vec());
                flood.join_next().await;
            });
        }
        attack
    });
    assert!(attack.try_join_next().is_none());
    fixture.assert_withstands(
        attack,
        &["it presented no certificate", "invalid stream preface"],
    );
}
