//! Test fixture for a two-tier cluster of real processes: cores, which form the Raft groups, and
//! replicants, which replicate state from the cores and serve MQTT clients.

use std::net::SocketAddr;
use std::path::Path;

use quorate_admin::api::{NodeState, TokenRole};
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use crate::client::Client;
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::wait_until;

const TOKEN_TTL_S: u64 = 3_600;

pub(crate) struct TwoTierCluster {
    pub(crate) cores: Cluster,
    pub(crate) replicants: Vec<Replicant>,
}

pub(crate) struct Replicant {
    pub(crate) node: Node,
    /// The address of the MQTT listener.
    pub(crate) address: SocketAddr,
}

impl TwoTierCluster {
    /// Starts the given numbers of cores and replicants, and waits until all are ready.
    pub(crate) fn start(dir: &Path, cores: usize, replicants: usize) -> Self {
        let mut cluster = Self {
            cores: Cluster::form(dir, cores),
            replicants: Vec::new(),
        };
        for number in 1..=replicants {
            let replicant = cluster.new_replicant(dir, &format!("rep{number}"));
            cluster.add(replicant);
        }
        cluster
    }

    /// Configures a replicant without starting it; pass it to `add`.
    pub(crate) fn new_replicant(&self, dir: &Path, short_name: &str) -> Replicant {
        let port = free_port();
        // At startup, the replicant contacts one of the seed cores and joins with this token.
        let token = self.cores.nodes[0].create_token(TokenRole::Replicant, TOKEN_TTL_S);
        let seeds = self.cores.nodes.iter().map(Node::core_address);
        let seeds: Vec<String> = seeds.collect();
        let mut node = Node::new(dir, short_name);
        node.settings = vec![
            "node.roles=replicant".to_owned(),
            format!("node.token={token}"),
            "cluster.discovery_strategy=static".to_owned(),
            format!("cluster.static.seeds={}", seeds.join(",")),
            format!("listeners.tcp.default.bind=127.0.0.1:{port}"),
            // A client's queue holds more than any test sends, so that no test depends on how fast
            // its client reads.
            "mqtt.max_queue_bytes=64MB".to_owned(),
        ];
        Replicant {
            node,
            address: ([127, 0, 0, 1], port).into(),
        }
    }

    /// Starts `replicant` and waits until it serves clients.
    pub(crate) fn add(&mut self, mut replicant: Replicant) {
        replicant.node.start();
        replicant.wait_ready();
        self.replicants.push(replicant);
    }

    /// Returns the MQTT address of the replicant with this index.
    pub(crate) fn address(&self, replicant: usize) -> SocketAddr {
        self.replicants[replicant].address
    }
}

impl Replicant {
    #[track_caller]
    pub(crate) fn wait_ready(&self) {
        wait_until(&format!("{} is ready", self.node.name), || {
            let status = self.node.status()?;
            let own_status = status.nodes.iter().find(|node| node.name == self.node.name);
            match own_status.map(|own_status| own_status.state) {
                // The node reports itself ready shortly before its MQTT listener opens.
                Some(NodeState::Ready) if self.is_listening() => Ok(()),
                _ => Err(format!("{status:?}\n{}", self.node.log_tail())),
            }
        });
    }

    fn is_listening(&self) -> bool {
        std::net::TcpStream::connect(self.address).is_ok()
    }
}

/// Connects an MQTT 5.0 client and waits for its CONNACK.
pub(crate) fn connect_v5(address: SocketAddr, client_id: &str) -> Client {
    let mut client = Client::open(address, Version::V5);
    client.connect(&Connect::new(Version::V5, client_id));
    client
}
