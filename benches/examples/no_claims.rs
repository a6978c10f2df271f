//! A broker that asks nobody whose a client is, to see what claims cost: the same reactors, and a
//! cluster that has agreed before it is asked. Nothing is retained, and it ends with its process.
//!
//! ```text
//! cargo run --profile dist -p quorate-benches -F examples --example no_claims -- 1890
//! ```

#![allow(
    clippy::print_stderr,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a program of one measurement ends with the first thing that is wrong"
)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_broker::{
    AuthenticationConfig, Broker, BrokerConfig, Committed, ControlPlane, ListenerConfig,
    ListenerTransport, ProposalCallback, SharedStrategy, VisibilityWait,
};
use quorate_model::ids::{Epoch, Revision};
use quorate_model::mutant::ActiveMutant;
use quorate_model::retained::RetainedQuota;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::limits::Limits;

struct Yes {
    view: ClusterView,
    revision: AtomicU64,
}

impl ControlPlane for Yes {
    fn propose(&self, commands: Vec<Command>, done: ProposalCallback) {
        let revision = Revision::new(self.revision.fetch_add(1, Ordering::Relaxed));
        let reply = |command| match command {
            Command::Claim { .. } | Command::ClaimWithWill { .. } => Reply::Claimed {
                epoch: Epoch::new(revision),
            },
            _ => Reply::Done,
        };
        let replies = commands.into_iter().map(reply).collect();
        done(Ok(Committed { revision, replies }));
    }

    fn view(&self, look: &mut dyn FnMut(&ClusterView)) {
        look(&self.view);
    }

    fn when_heeded(&self, _: Revision, _: VisibilityWait, then: Box<dyn FnOnce(bool) + Send>) {
        then(true);
    }
}

fn main() {
    let port = std::env::args().nth(1).expect("the port to listen on");
    let listener = ListenerConfig {
        name: "tcp.default".to_owned(),
        bind: ([127, 0, 0, 1], port.parse().unwrap()).into(),
        max_connections: 1_000_000,
        max_connect_rate: None,
        first_packet_timeout: Duration::from_secs(20),
        max_bytes_rate: None,
        max_messages_rate: None,
        carrier: ListenerTransport::TCP,
    };
    let config = BrokerConfig {
        listeners: vec![listener],
        authentication: AuthenticationConfig::default(),
        limits: Limits::default(),
        max_partial_packet_bytes: 1 << 30,
        max_sessions: 1_000_000,
        retained_bound: RetainedQuota::NONE,
        shared_strategy: SharedStrategy::RoundRobin,
        keeps_qos_0: false,
        threads: std::thread::available_parallelism().map_or(1, Into::into),
        server_reference: None,
        hash_seed: 7,
        drain_timeout: Duration::from_secs(5),
        planted: ActiveMutant::NOTHING,
    };
    let plane = Yes {
        view: ClusterView::new(7),
        revision: AtomicU64::new(1),
    };
    let broker = Broker::start(config, Arc::new(plane)).unwrap();
    eprintln!(
        "process {} listens on {}",
        std::process::id(),
        broker.addresses()[0]
    );
    loop {
        std::thread::park();
    }
}
