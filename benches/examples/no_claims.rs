//! A baseline broker for measuring the cost of a claim, the Raft commit with which a node becomes
//! the owner of a client ID on CONNECT. It runs the real broker against a stub control plane (the
//! broker's interface to the cluster) that accepts every command at once. It stores no retained
//! messages and persists nothing.
//!
//! ```text
//! cargo run --profile dist -p quorate-benches -F examples --example no_claims -- 1890
//! ```

#![allow(
    clippy::print_stderr,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a benchmark program may panic on the first error"
)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_broker::{
    AuthenticationConfig, Broker, BrokerConfig, Committed, ControlPlane, ListenerConfig,
    ListenerTransport, ProposalCallback, SharedStrategy, VisibilityWait,
};
use quorate_model::ids::{Epoch, Revision};
use quorate_model::retained::RetainedQuota;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::limits::Limits;

/// Reports every command as committed, without replicating or applying it.
struct StubControlPlane {
    /// The cluster state that the broker reads; always empty.
    view: ClusterView,
    /// Stands in for the Raft log index of the next commit.
    revision: AtomicU64,
}

impl ControlPlane for StubControlPlane {
    fn propose(&self, commands: Vec<Command>, on_commit: ProposalCallback) {
        let revision = Revision::new(self.revision.fetch_add(1, Ordering::Relaxed));
        let reply = |command| match command {
            Command::Claim { .. } | Command::ClaimWithWill { .. } => Reply::Claimed {
                // The epoch orders the owners of a client ID: the higher one wins.
                epoch: Epoch::new(revision),
            },
            _ => Reply::Done,
        };
        let replies = commands.into_iter().map(reply).collect();
        on_commit(Ok(Committed { revision, replies }));
    }

    fn view(&self, read: &mut dyn FnMut(&ClusterView)) {
        read(&self.view);
    }

    /// Reports at once that all nodes have applied the revision.
    fn when_visible(&self, _: Revision, _: VisibilityWait, callback: Box<dyn FnOnce(bool) + Send>) {
        callback(true);
    }
}

fn main() {
    let port = std::env::args().nth(1).expect("usage: no_claims PORT");
    let listener = ListenerConfig {
        name: "tcp.default".to_owned(),
        bind: ([127, 0, 0, 1], port.parse().unwrap()).into(),
        max_connections: 1_000_000,
        max_connect_rate: None,
        first_packet_timeout: Duration::from_secs(20),
        max_bytes_rate: None,
        max_messages_rate: None,
        transport: ListenerTransport::TCP,
    };
    let config = BrokerConfig {
        listeners: vec![listener],
        authentication: AuthenticationConfig::default(),
        limits: Limits::default(),
        max_partial_packet_bytes: 1 << 30,
        max_sessions: 1_000_000,
        retained_quota: RetainedQuota::UNLIMITED,
        shared_strategy: SharedStrategy::RoundRobin,
        // Do not store QoS 0 messages for persistent sessions.
        keep_qos_0: false,
        threads: std::thread::available_parallelism().map_or(1, Into::into),
        server_reference: None,
        hash_seed: 7,
        drain_timeout: Duration::from_secs(5),
    };
    let control_plane = StubControlPlane {
        // The argument is an arbitrary hash seed.
        view: ClusterView::new(7),
        revision: AtomicU64::new(1),
    };
    let broker = Broker::start(config, Arc::new(control_plane)).unwrap();
    eprintln!(
        "process {} listening on {}",
        std::process::id(),
        broker.addresses()[0]
    );
    loop {
        std::thread::park();
    }
}
