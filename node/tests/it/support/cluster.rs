//! A test cluster of core nodes (Raft members), each running in its own process.

use std::path::Path;

use quorate_admin::api::{ClusterStatus, NodeState, NodeStatus};

use super::node::Node;
use super::wait::wait_until;
use super::writer::Targets;

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    /// Admin API clients for `nodes`. A test may share them with a background thread that keeps
    /// writing to the cluster.
    pub(crate) targets: Targets,
}

impl Cluster {
    /// Starts `size` cores, each as a single-node cluster, and joins all the others to the first.
    /// Returns once the cluster is healthy.
    pub(crate) fn form(base_dir: &Path, size: usize) -> Self {
        let mut cluster = Self {
            nodes: vec![Node::start_standalone(base_dir, "core1")],
            targets: Targets::default(),
        };
        cluster.update_targets();
        for number in 2..=size {
            cluster.add(Node::start_standalone(base_dir, &format!("core{number}")));
        }
        cluster
    }

    /// Joins a running node to the cluster through the first node, and waits until the cluster is
    /// healthy.
    #[track_caller]
    pub(crate) fn add(&mut self, node: Node) {
        let token = self.nodes[0].create_core_token();
        let output = node.join(&self.nodes[0].core_address(), &token);
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
        self.nodes.push(node);
        self.update_targets();
        self.wait_healthy();
    }

    /// Removes a node from `nodes` and `targets`. Does not stop it or change the cluster's
    /// membership.
    pub(crate) fn remove(&mut self, index: usize) -> Node {
        let node = self.nodes.remove(index);
        self.update_targets();
        node
    }

    fn update_targets(&self) {
        let clients = self.nodes.iter().map(Node::admin_client);
        self.targets.set(clients.collect());
    }

    /// Waits until all cores are up, are voters and agree on the leader. Returns the first node's
    /// status.
    #[track_caller]
    pub(crate) fn wait_healthy(&mut self) -> ClusterStatus {
        for node in &mut self.nodes {
            node.wait_until_member();
        }
        wait_until("the cluster is healthy", || {
            let first = self.nodes[0].status()?;
            for node in &self.nodes {
                let status = node.status()?;
                if !is_healthy(&status, self.nodes.len()) || status.leader != first.leader {
                    return Err(format!("{} sees {status:?}", node.name));
                }
            }
            Ok(first)
        })
    }

    /// Waits until the cluster is healthy and returns the leader's index in `nodes`.
    #[track_caller]
    pub(crate) fn leader_index(&mut self) -> usize {
        let status = self.wait_healthy();
        self.index_of(status.leader.as_deref().unwrap_or_default())
    }

    /// Waits until the cluster is healthy and returns a follower's index in `nodes`.
    #[track_caller]
    pub(crate) fn follower_index(&mut self) -> usize {
        let leader = self.leader_index();
        (leader + 1) % self.nodes.len()
    }

    /// All nodes except the one at index `excluded`.
    pub(crate) fn others(&self, excluded: usize) -> Vec<&Node> {
        let nodes = self.nodes.iter().enumerate();
        nodes
            .filter(|(index, _)| *index != excluded)
            .map(|(_, node)| node)
            .collect()
    }

    #[track_caller]
    fn index_of(&self, name: &str) -> usize {
        let index = self.nodes.iter().position(|node| node.name == name);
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
