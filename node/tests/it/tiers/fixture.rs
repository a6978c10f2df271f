//! Cores and replicants, each a process.

use std::net::SocketAddr;
use std::path::Path;

use quorate_admin::api::{NodeState, TokenRole};
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use crate::client::Client;
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::until;

const HOUR_S: u64 = 3_600;

pub(crate) struct Tiers {
    pub(crate) cores: Cluster,
    pub(crate) replicants: Vec<Replicant>,
}

pub(crate) struct Replicant {
    pub(crate) node: Node,
    pub(crate) address: SocketAddr,
}

impl Tiers {
    pub(crate) fn start(home: &Path, cores: usize, replicants: usize) -> Self {
        let mut tiers = Self {
            cores: Cluster::form(home, cores),
            replicants: Vec::new(),
        };
        for number in 1..=replicants {
            let replicant = tiers.new_replicant(home, &format!("rep{number}"));
            tiers.add(replicant);
        }
        tiers
    }

    /// Not started.
    pub(crate) fn new_replicant(&self, home: &Path, short_name: &str) -> Replicant {
        let port = free_port();
        let token = self.cores.nodes[0].token(TokenRole::Replicant, HOUR_S);
        let seeds = self.cores.nodes.iter().map(Node::core_address);
        let seeds: Vec<String> = seeds.collect();
        let mut node = Node::new(home, short_name);
        node.sets = vec![
            "node.roles=replicant".to_owned(),
            format!("node.token={token}"),
            "cluster.discovery_strategy=static".to_owned(),
            format!("cluster.static.seeds={}", seeds.join(",")),
            format!("listeners.tcp.default.bind=127.0.0.1:{port}"),
            // More than any test sends: none may depend on how fast its client reads.
            "mqtt.max_queue_bytes=64MB".to_owned(),
        ];
        Replicant {
            node,
            address: ([127, 0, 0, 1], port).into(),
        }
    }

    /// Starts it, and waits until it serves.
    pub(crate) fn add(&mut self, mut replicant: Replicant) {
        replicant.node.start();
        replicant.wait_ready();
        self.replicants.push(replicant);
    }

    pub(crate) fn address(&self, replicant: usize) -> SocketAddr {
        self.replicants[replicant].address
    }
}

impl Replicant {
    #[track_caller]
    pub(crate) fn wait_ready(&self) {
        until(&format!("{} is ready", self.node.name), || {
            let status = self.node.status()?;
            let own = status.nodes.iter().find(|it| it.name == self.node.name);
            match own.map(|own| own.state) {
                // It answers for itself a moment before its broker listens.
                Some(NodeState::Ready) if self.listens() => Ok(()),
                _ => Err(format!("{status:?}\n{}", self.node.log())),
            }
        });
    }

    fn listens(&self) -> bool {
        std::net::TcpStream::connect(self.address).is_ok()
    }
}

/// A client of version 5 that is in.
pub(crate) fn client(address: SocketAddr, id: &str) -> Client {
    let mut client = Client::open(address, Version::V5);
    client.connect(&Connect::new(Version::V5, id));
    client
}
