//! Three cores and three replicants, which are started at once, again and again.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use quorate_admin::api::{ClusterStatus, NodeState};

use super::lan::{Host, Lan};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::until;

const CORES: usize = 3;
const REPLICANTS: usize = 3;
const COOKIE: &str = "node.cookie=a secret of all these nodes";

type Inside<'a> = Box<dyn Fn(&[Node]) + 'a>;

pub(crate) struct Starts<'a> {
    strategy: &'static str,
    nodes: Vec<Place>,
    before: Box<dyn Fn() + 'a>,
    inside: Inside<'a>,
}

/// Where a node is, and what it is called.
#[derive(Clone)]
pub(crate) struct Place {
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    namespace: Option<String>,
}

impl<'a> Starts<'a> {
    /// On one address, each with a port of its own.
    pub(crate) fn new(strategy: &'static str) -> Self {
        Self::at(strategy, |_| ("127.0.0.1".to_owned(), free_port(), None))
    }

    /// Each with an address of its own, all with the same port.
    pub(crate) fn on_one_port(strategy: &'static str) -> Self {
        let port = free_port();
        Self::at(strategy, |number| {
            (format!("127.0.0.{}", number + 2), port, None)
        })
    }

    /// Each on a host of its own.
    pub(crate) fn on(lan: &Lan, strategy: &'static str) -> Self {
        Self::at(strategy, |number| {
            let Host { namespace, address } = lan.hosts[number].clone();
            (address, 4370, Some(namespace))
        })
    }

    fn at(strategy: &'static str, place: impl Fn(usize) -> (String, u16, Option<String>)) -> Self {
        let nodes = (0..CORES + REPLICANTS).map(|number| {
            let (host, port, namespace) = place(number);
            let name = match number {
                core if core < CORES => format!("core{}", core + 1),
                replicant => format!("rep{}", replicant + 1 - CORES),
            };
            Place {
                name: format!("{name}@{host}"),
                host,
                port,
                namespace,
            }
        });
        Self {
            strategy,
            nodes: nodes.collect(),
            before: Box::new(|| {}),
            inside: Box::new(|_| {}),
        }
    }

    pub(crate) fn before_each_round(mut self, before: impl Fn() + 'a) -> Self {
        self.before = Box::new(before);
        self
    }

    pub(crate) fn when_all_are_in(mut self, inside: impl Fn(&[Node]) + 'a) -> Self {
        self.inside = Box::new(inside);
        self
    }

    pub(crate) fn cores(&self) -> impl Iterator<Item = Place> {
        self.nodes[..CORES].iter().cloned()
    }

    pub(crate) fn port(&self) -> u16 {
        self.nodes[0].port
    }

    pub(crate) fn run(&self, sets: &[String]) {
        let rounds = std::env::var("ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
        let mut times: Vec<Duration> = (0..rounds).map(|round| self.round(round, sets)).collect();
        times.sort_unstable();
        let [median, worst] = [times.len() / 2, times.len() - 1].map(|at| times[at].as_secs_f64());
        println!(
            "{}: {rounds} times one cluster, after {median:.1} s, {worst:.1} s at most",
            self.strategy
        );
    }

    /// How long it took until all were in.
    fn round(&self, round: u32, sets: &[String]) -> Duration {
        (self.before)();
        let home = tempfile::tempdir().unwrap();
        let cluster = format!("{}{round}", self.strategy);
        let mut nodes: Vec<Node> = (0..self.nodes.len())
            .map(|number| {
                let mut node = self.node(home.path(), number);
                node.sets.push(format!("cluster.name={cluster}"));
                node.sets.extend_from_slice(sets);
                node
            })
            .collect();
        let mut order: Vec<usize> = (0..nodes.len()).collect();
        order.sort_by_cached_key(|_| RandomState::new().hash_one(round));
        let (count, began) = (nodes.len(), Instant::now());
        for at in order {
            nodes[at].start();
        }
        until("all are one cluster", || {
            let mut clusters = BTreeSet::new();
            for node in &nodes {
                let status = node.status()?;
                clusters.extend(status.cluster_id.clone());
                assert!(clusters.len() < 2, "{clusters:?}");
                check(&status, count).map_err(|missing| format!("{}: {missing}", node.name))?;
            }
            Ok(())
        });
        let took = began.elapsed();
        (self.inside)(&nodes);
        let formed = nodes
            .iter()
            .filter(|node| node.whole_log().contains("formed a cluster"));
        assert_eq!(formed.count(), 1);
        nodes.iter().for_each(Node::ask_to_end);
        nodes.iter_mut().for_each(Node::wait_dead);
        took
    }

    /// The third place is that of the cluster, the second one that of a replicant, and at the first
    /// one there is nobody.
    pub(crate) fn join_among_others(&self, sets: &[String]) {
        let home = tempfile::tempdir().unwrap();
        let at = |number: usize, place: usize| {
            let mut node = self.node(home.path(), number);
            let Place { host, port, .. } = &self.nodes[place];
            node.sets.push(format!("transport.bind={host}:{port}"));
            node.sets.push(format!("transport.advertise={host}:{port}"));
            node.sets.extend_from_slice(sets);
            node
        };
        let mut nodes = [at(2, 2), at(CORES, 1), at(1, CORES + 1)];
        nodes[0].start();
        until("it looks for others", || nodes[0].status());
        let formed = nodes[0].run(&["node", "init"]);
        assert_eq!(formed.code, 0, "{formed:?}");
        for node in &mut nodes[1..] {
            node.start();
        }
        until("all three are in", || {
            let count = nodes[0].status()?.nodes.len();
            (count == 3).then_some(()).ok_or(format!("{count} nodes"))
        });
    }

    fn node(&self, home: &std::path::Path, number: usize) -> Node {
        let place = &self.nodes[number];
        let (short_name, _) = place.name.split_once('@').unwrap();
        let mut node = Node::new(home, short_name);
        node.name.clone_from(&place.name);
        node.namespace.clone_from(&place.namespace);
        node.sets = vec![
            COOKIE.to_owned(),
            format!("cluster.discovery_strategy={}", self.strategy),
            format!("transport.bind={}:{}", place.host, place.port),
        ];
        if self.strategy == "static" {
            // They are not found by what they call themselves.
            node.sets
                .push(format!("transport.advertise=localhost:{}", place.port));
        }
        node.sets.extend(match number {
            core if core < CORES => vec![
                "node.roles=core".to_owned(),
                format!("cluster.bootstrap_expect={CORES}"),
                // The machine chooses one for the others.
                format!("cluster.mcast.iface={}", place.host),
            ],
            _ => vec![
                "node.roles=replicant".to_owned(),
                format!("listeners.tcp.default.bind={}:{}", place.host, free_port()),
            ],
        });
        node
    }
}

fn check(status: &ClusterStatus, count: usize) -> Result<(), String> {
    let serves = |state| {
        matches!(
            state,
            NodeState::Leader | NodeState::Follower | NodeState::Ready
        )
    };
    let is_whole = status.nodes.len() == count
        && status.quorum.voters as usize == CORES
        && status.nodes.iter().all(|node| serves(node.state));
    is_whole.then_some(()).ok_or_else(|| format!("{status:?}"))
}
