//! A cluster of node processes.

use std::net::SocketAddr;
use std::path::Path;

use quorate_admin::api::{ClusterStatus, NodeState, NodeStatus, TokenRole};

use crate::load::reserve_nodes;
use crate::node::Node;
use crate::wait::wait_until;
use crate::writer::Targets;

const TOKEN_TTL_S: u64 = 3_600;

pub struct Cluster {
    pub cores: Vec<Node>,
    pub replicants: Vec<Node>,
    /// Admin API clients for `cores`. A test may share them with a background thread that keeps
    /// writing to the cluster.
    pub targets: Targets,
}

impl Cluster {
    /// Takes over cores that are already running.
    pub fn new(cores: Vec<Node>) -> Self {
        let cluster = Self {
            cores,
            replicants: Vec::new(),
            targets: Targets::default(),
        };
        cluster.update_targets();
        cluster
    }

    /// Starts the given numbers of cores and replicants, and waits until all are ready.
    pub fn start(base_dir: &Path, cores: usize, replicants: usize) -> Self {
        reserve_nodes(cores + replicants);
        let mut cluster = Self::form(base_dir, cores);
        for number in 1..=replicants {
            let replicant = cluster.new_replicant(base_dir, &format!("rep{number}"));
            cluster.add_replicant(replicant);
        }
        cluster
    }

    /// Starts `size` cores, each as a single-node cluster, and joins all the others to the first.
    /// Returns once the cluster is healthy.
    pub fn form(base_dir: &Path, size: usize) -> Self {
        reserve_nodes(size);
        let mut cluster = Self::new(vec![Node::start_standalone(base_dir, "core1")]);
        for number in 2..=size {
            cluster.add(Node::start_standalone(base_dir, &format!("core{number}")));
        }
        cluster
    }

    /// Joins a running node to the cluster through the first node, and waits until the cluster is
    /// healthy.
    #[track_caller]
    pub fn add(&mut self, node: Node) {
        let token = self.cores[0].create_core_token();
        node.join(&self.cores[0].core_address(), &token)
            .expect_quiet_success();
        self.cores.push(node);
        self.update_targets();
        self.wait_healthy();
    }

    /// Configures a replicant without starting it; pass it to `add_replicant`.
    pub fn new_replicant(&self, base_dir: &Path, short_name: &str) -> Node {
        let token = self.cores[0].create_token(TokenRole::Replicant, TOKEN_TTL_S);
        let seeds: Vec<String> = self.cores.iter().map(Node::core_address).collect();
        let mut node = Node::replicant(base_dir, short_name, &seeds.join(","), &token);
        node.listen_mqtt();
        node
    }

    /// Starts `replicant` and waits until it serves clients.
    pub fn add_replicant(&mut self, mut replicant: Node) {
        replicant.start();
        replicant.wait_ready();
        self.replicants.push(replicant);
    }

    /// The MQTT address of the replicant with this index.
    pub fn address(&self, replicant: usize) -> SocketAddr {
        self.replicants[replicant].mqtt_address()
    }

    /// Removes a node from `cores` and `targets`. Does not stop it or change the cluster's
    /// membership.
    pub fn remove(&mut self, index: usize) -> Node {
        let node = self.cores.remove(index);
        self.update_targets();
        node
    }

    fn update_targets(&self) {
        let clients = self.cores.iter().map(Node::admin_client);
        self.targets.set(clients.collect());
    }

    /// Waits until all cores are up, are voters and agree on the leader. Returns the first node's
    /// status.
    #[track_caller]
    pub fn wait_healthy(&mut self) -> ClusterStatus {
        for node in &mut self.cores {
            node.wait_until_member();
        }
        wait_until("the cluster is healthy", || {
            let first = self.cores[0].status()?;
            for node in &self.cores {
                let status = node.status()?;
                if !is_healthy(&status, self.cores.len()) || status.leader != first.leader {
                    return Err(format!("{} sees {status:?}", node.name));
                }
            }
            Ok(first)
        })
    }

    /// Waits until the cluster is healthy and returns the leader's index in `cores`.
    #[track_caller]
    pub fn leader_index(&mut self) -> usize {
        let status = self.wait_healthy();
        self.index_of(status.leader.as_deref().unwrap_or_default())
    }

    /// Waits until the cluster is healthy and returns a follower's index in `cores`.
    #[track_caller]
    pub fn follower_index(&mut self) -> usize {
        let leader = self.leader_index();
        (leader + 1) % self.cores.len()
    }

    /// All cores except the one at index `excluded`.
    pub fn others(&self, excluded: usize) -> Vec<&Node> {
        let nodes = self.cores.iter().enumerate();
        nodes
            .filter(|(index, _)| *index != excluded)
            .map(|(_, node)| node)
            .collect()
    }

    #[track_caller]
    fn index_of(&self, name: &str) -> usize {
        let index = self.cores.iter().position(|node| node.name == name);
        index.unwrap_or_else(|| panic!("no node is named {name:?}"))
    }
}

fn is_core(node: &NodeStatus) -> bool {
    node.roles.iter().any(|role| role == "core")
}

/// Whether `status` shows exactly `size` cores, all of them live voters, and is not stale. A node
/// marks its status stale if it cannot reach a leader or a quorum.
fn is_healthy(status: &ClusterStatus, size: usize) -> bool {
    let is_active_voter =
        |node: &NodeStatus| matches!(node.state, NodeState::Leader | NodeState::Follower);
    let quorum = status.quorum;
    let mut cores = status.nodes.iter().filter(|node| is_core(node));
    !status.stale
        && cores.clone().count() == size
        && cores.all(is_active_voter)
        && (quorum.alive, quorum.voters) == (size as u32, size as u32)
}
