//! Fixture that starts three cores and three replicants at once, in random order, and checks that
//! they form exactly one cluster with a given discovery strategy.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use quorate_admin::api::{ClusterStatus, NodeState};

use super::lan::{Host, Lan};
use super::new_core;
use crate::support::load::reserve_nodes;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::{ensure, wait_for_value, wait_until};

const CORES: usize = 3;
const REPLICANTS: usize = 3;

type FormedHook<'a> = Box<dyn Fn(&[Node]) + 'a>;

pub(crate) struct ConcurrentStart<'a> {
    /// The value of `cluster.discovery_strategy`: how the nodes find the cores.
    strategy: &'static str,
    /// The cores, followed by the replicants.
    nodes: Vec<NodeLocation>,
    before_round: Box<dyn Fn() + 'a>,
    after_formed: FormedHook<'a>,
}

/// The name and network location of one node.
#[derive(Clone)]
pub(crate) struct NodeLocation {
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The Linux network namespace to run in, if any.
    namespace: Option<String>,
}

impl<'a> ConcurrentStart<'a> {
    /// Puts all nodes on one IP address, each with its own port.
    pub(crate) fn new(strategy: &'static str) -> Self {
        Self::with_locations(strategy, |_| ("127.0.0.1".to_owned(), free_port(), None))
    }

    /// Gives each node its own loopback address, all with the same port.
    pub(crate) fn on_one_port(strategy: &'static str) -> Self {
        let port = free_port();
        Self::with_locations(strategy, |number| {
            (format!("127.0.0.{}", number + 2), port, None)
        })
    }

    /// Puts each node on its own host of `lan`.
    pub(crate) fn on_lan(lan: &Lan, strategy: &'static str) -> Self {
        Self::with_locations(strategy, |number| {
            // Each node has its own host, so all can use the default cluster port.
            let Host { namespace, address } = lan.hosts[number].clone();
            (address, 4370, Some(namespace))
        })
    }

    /// `locate` maps a node's index to its host, port and network namespace.
    fn with_locations(
        strategy: &'static str,
        locate: impl Fn(usize) -> (String, u16, Option<String>),
    ) -> Self {
        let nodes = (0..CORES + REPLICANTS).map(|number| {
            let (host, port, namespace) = locate(number);
            let name = match number {
                core if core < CORES => format!("core{}", core + 1),
                replicant => format!("rep{}", replicant + 1 - CORES),
            };
            NodeLocation {
                name: format!("{name}@{host}"),
                host,
                port,
                namespace,
            }
        });
        Self {
            strategy,
            nodes: nodes.collect(),
            before_round: Box::new(|| {}),
            after_formed: Box::new(|_| {}),
        }
    }

    /// Sets a hook that runs before each round, that is, each time `run` forms a new cluster.
    pub(crate) fn before_each_round(mut self, before_round: impl Fn() + 'a) -> Self {
        self.before_round = Box::new(before_round);
        self
    }

    /// Sets a hook that runs in each round once all nodes have joined, before they are stopped.
    pub(crate) fn after_cluster_forms(mut self, after_formed: impl Fn(&[Node]) + 'a) -> Self {
        self.after_formed = Box::new(after_formed);
        self
    }

    pub(crate) fn cores(&self) -> impl Iterator<Item = NodeLocation> {
        self.nodes[..CORES].iter().cloned()
    }

    /// The port that all nodes share, for a fixture created by `on_one_port`.
    pub(crate) fn port(&self) -> u16 {
        self.nodes[0].port
    }

    /// Bootstraps a new cluster `ROUNDS` times (an environment variable, default 1) and prints how
    /// long it took. `settings` are extra `key=value` settings for every node.
    pub(crate) fn run(&self, settings: &[String]) {
        let rounds = std::env::var("ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
        let mut times: Vec<Duration> = (0..rounds)
            .map(|round| self.run_round(round, settings))
            .collect();
        times.sort_unstable();
        let [median, worst] =
            [times.len() / 2, times.len() - 1].map(|index| times[index].as_secs_f64());
        println!(
            "{}: formed {rounds} clusters; median {median:.1} s, maximum {worst:.1} s",
            self.strategy
        );
    }

    /// Bootstraps one cluster and returns the time until every node had joined.
    fn run_round(&self, round: u32, settings: &[String]) -> Duration {
        reserve_nodes(self.nodes.len());
        (self.before_round)();
        let dir = tempfile::tempdir().unwrap();
        let cluster_name = format!("{}{round}", self.strategy);
        let mut nodes: Vec<Node> = (0..self.nodes.len())
            .map(|number| {
                let node = self.configure_node(dir.path(), number).with(settings);
                node.with([format!("cluster.name={cluster_name}")])
            })
            .collect();
        let mut order: Vec<usize> = (0..nodes.len()).collect();
        // Shuffle: each `RandomState` yields a different hash.
        order.sort_by_cached_key(|_| RandomState::new().hash_one(round));
        let count = nodes.len();
        let start = Instant::now();
        for index in order {
            nodes[index].start();
        }
        wait_until("all nodes form one cluster", || {
            let mut cluster_ids = BTreeSet::new();
            for node in &nodes {
                let status = node.status()?;
                cluster_ids.extend(status.cluster_id.clone());
                assert!(
                    cluster_ids.len() < 2,
                    "several clusters formed: {cluster_ids:?}"
                );
                check_fully_formed(&status, count)
                    .map_err(|error| format!("{}: {error}", node.name))?;
            }
            Ok(())
        });
        let elapsed = start.elapsed();
        (self.after_formed)(&nodes);
        // Exactly one core must have created the cluster; all other nodes joined it.
        let founders = nodes
            .iter()
            .filter(|node| node.full_log().contains("formed a cluster"));
        assert_eq!(founders.count(), 1);
        nodes.iter().for_each(Node::send_sigterm);
        nodes.iter_mut().for_each(Node::wait_for_exit);
        elapsed
    }

    /// Checks that nodes find a cluster when only one discovered address leads to it. Nothing
    /// listens at the first core address, a replicant at the second, and the cluster's only core at
    /// the third.
    pub(crate) fn join_despite_stale_addresses(&self, settings: &[String]) {
        let dir = tempfile::tempdir().unwrap();
        // Configures node `number`, but at the address of node `location_index`.
        let node_at = |number: usize, location_index: usize| {
            let NodeLocation { host, port, .. } = &self.nodes[location_index];
            let addresses =
                ["bind", "advertise"].map(|key| format!("transport.{key}={host}:{port}"));
            let node = self.configure_node(dir.path(), number);
            node.with(addresses).with(settings)
        };
        // In order: the cluster's only core, the replicant, and a second core that will join.
        // Discovery lists only the first `CORES` addresses, so it does not list the second core's.
        let mut nodes = [node_at(2, 2), node_at(CORES, 1), node_at(1, CORES + 1)];
        nodes[0].start();
        wait_until("the first core responds", || nodes[0].status());
        // `node init` makes the core form a cluster alone, without waiting for the others.
        nodes[0].cli("node init").expect_success();
        for node in &mut nodes[1..] {
            node.start();
        }
        wait_for_value("the member count", Ok(3), || nodes[0].member_count());
    }

    /// Configures, but does not start, the node with index `number` in `self.nodes`.
    fn configure_node(&self, dir: &std::path::Path, number: usize) -> Node {
        let location = &self.nodes[number];
        let NodeLocation { host, port, .. } = location;
        let (short_name, _) = location.name.split_once('@').unwrap();
        let mut node = if number < CORES {
            new_core(dir, short_name).with([
                format!("cluster.bootstrap_expect={CORES}"),
                // Replicants leave the interface unset, so the operating system chooses theirs.
                format!("cluster.mcast.iface={host}"),
            ])
        } else {
            let listener = format!("listeners.tcp.default.bind={host}:{}", free_port());
            Node::new(dir, short_name).with([
                super::REPLICANT_SECRET_SETTING,
                "node.roles=replicant",
                listener.as_str(),
            ])
        };
        node.name.clone_from(&location.name);
        node.namespace.clone_from(&location.namespace);
        if self.strategy == "static" {
            // Cover the case in which a node advertises an address (`localhost`) other than the one
            // in the configured list of cores (`127.0.0.1`).
            node = node.with([format!("transport.advertise=localhost:{port}")]);
        }
        node.with([
            format!("cluster.discovery_strategy={}", self.strategy),
            format!("transport.bind={host}:{port}"),
        ])
    }
}

/// Checks that `status` lists `count` nodes, all of them up, and that every core is a voter.
fn check_fully_formed(status: &ClusterStatus, count: usize) -> Result<(), String> {
    let is_up = |state| {
        matches!(
            state,
            NodeState::Leader | NodeState::Follower | NodeState::Ready
        )
    };
    let is_complete = status.nodes.len() == count
        && status.quorum.voters as usize == CORES
        && status.nodes.iter().all(|node| is_up(node.state));
    ensure(is_complete, status)
}
