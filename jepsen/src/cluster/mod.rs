//! The cluster under test: its node processes and the network between them. Nodes are identified by
//! their index in `Cluster::nodes`.
//!
//! - `config`, `tls`: the configuration of a node, and the certificate of its TLS listener.
//! - `exec`: confines a process before it becomes a node.
//! - `layout`: node names and addresses.
//! - `machine`: each node's fault-injecting disk and clock.
//! - `membership`: forms the cluster, and adds and removes nodes.
//! - `network`: the fault-injecting network.
//! - `node`: one node process.
//! - `operations`: backup, restore and upgrade.
//! - `work_dir`: the temporary directory for node data.

mod config;
mod exec;
mod layout;
mod machine;
mod membership;
mod network;
mod node;
mod operations;
mod tls;
mod work_dir;

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use futures::future::join_all;
use quorate_admin::api::{ClusterStatus, NodeState};
use rustls::ClientConfig;

pub(crate) use self::exec::{EXEC_NODE, exec_node};
pub(crate) use self::layout::Role;
use self::layout::{Layout, NetworkMode};
pub(crate) use self::network::{Link, Network, PacketCounts};
pub(crate) use self::node::Node;
use self::work_dir::WorkDir;
use crate::binary::Binary;
use crate::client::MqttEndpoint;
use crate::plan::Plan;
use crate::plan::fault::{FaultKind, LinkFaults};
use crate::recorder::Recorder;
use crate::tier::Tier;

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    /// The faulty links of each active fault, by fault ID.
    link_faults: BTreeMap<u32, Vec<(Link, LinkFaults)>>,
    layout: Layout,
    /// For clients of the TLS listeners, if the nodes have any.
    tls: Option<Arc<ClientConfig>>,
    /// Declared last, so that the directory is removed after the nodes have been dropped.
    work_dir: WorkDir,
}

impl Cluster {
    /// Prepares the nodes and the network for `plan`, without starting any node.
    pub(crate) async fn new(
        plan: &Plan,
        binary: &Binary,
        log_dir: &Path,
        recorder: &Recorder,
    ) -> anyhow::Result<Self> {
        let work_dir = WorkDir::new()?;
        let secret = format!("jepsen {} {}", recorder.run_id(), std::process::id());
        for name in [config::COOKIE_FILE, config::REPLICANT_SECRET_FILE] {
            // Pad the secret, because nodes consider a short one weak.
            work_dir.write_private(name, &format!("{name} {secret:-<32}\n"))?;
        }
        fs::create_dir_all(log_dir)?;

        let network_mode = match plan.settings.tier {
            Tier::Userns | Tier::Root => NetworkMode::Namespaces,
            Tier::Process | Tier::Auto => {
                NetworkMode::loopback().context("no free loopback subnet")?
            }
        };
        // The spare core comes last, and is not a member until a fault adds it.
        let spares = u32::from(plan.has_fault(|kind| *kind == FaultKind::AddCore));
        let cores = plan.settings.cores;
        let replicants = plan.settings.replicants;
        let layout = Layout::new(network_mode, cores, replicants, spares);
        let network = Network::start(&layout).await?;
        let settings = &plan.settings;
        let dir = work_dir.path();
        let tls = settings.tls.then(|| tls::issue(&layout, &work_dir));
        let tls = tls.transpose().context("cannot create a TLS certificate")?;
        let mut nodes = Vec::new();
        for index in 0..layout.node_count() {
            let mut node = Node::new(index, binary, &layout, settings, dir, log_dir, recorder);
            install_fault_injectors(&mut node, plan)?;
            nodes.push(node);
        }
        Ok(Self {
            nodes,
            network,
            link_faults: BTreeMap::new(),
            layout,
            tls,
            work_dir,
        })
    }

    /// The MQTT listeners of the replicants, followed by those of any cores with both roles.
    pub(crate) fn mqtt_endpoints(&self) -> Vec<MqttEndpoint> {
        let mut nodes = self.members();
        nodes.retain(|node| self.nodes[*node].serves_clients);
        nodes.sort_by_key(|node| self.nodes[*node].role == Role::Core);
        let endpoints = nodes.into_iter().map(|node| MqttEndpoint {
            node: self.nodes[node].name.clone(),
            address: self.layout.mqtt_address(node),
            tls: self
                .tls
                .clone()
                .map(|config| (self.layout.tls_address(node), config)),
        });
        endpoints.collect()
    }

    /// The directory that holds the nodes' data.
    pub(crate) fn dir(&self) -> &Path {
        self.work_dir.path()
    }

    /// The address at which every node reaches the harness, whatever the network faults.
    pub(crate) const fn harness_ip(&self) -> Ipv4Addr {
        match self.layout.network_mode {
            NetworkMode::Loopback { .. } => Ipv4Addr::LOCALHOST,
            NetworkMode::Namespaces => self.layout.gateway_ip(0),
        }
    }

    /// Replaces the faulty links of one fault, and keeps those of the others.
    pub(crate) fn set_link_faults(
        &mut self,
        fault_id: u32,
        links: Vec<(Link, LinkFaults)>,
    ) -> anyhow::Result<()> {
        self.link_faults.insert(fault_id, links);
        self.link_faults.retain(|_, links| !links.is_empty());
        let mut links: Vec<_> = self.link_faults.values().flatten().copied().collect();
        // The first entry for a link takes precedence.
        links.sort_by_key(|(_, faults)| !faults.is_blocked);
        self.network.set_faults(&links)
    }

    /// The indices of the nodes that currently belong to the cluster.
    pub(crate) fn members(&self) -> Vec<usize> {
        let nodes = self.nodes.iter().enumerate();
        let members = nodes.filter(|(_, node)| node.is_member);
        members.map(|(index, _)| index).collect()
    }

    pub(crate) fn members_with_role(&self, role: Role) -> Vec<usize> {
        let mut members = self.members();
        members.retain(|member| self.nodes[*member].role == role);
        members
    }

    /// Index of the extra core that a membership fault can add. Valid only if the plan has such a
    /// fault.
    const fn spare_core(&self) -> usize {
        self.nodes.len() - 1
    }

    async fn fetch_statuses(
        &self,
        members: Vec<usize>,
    ) -> Vec<(&Node, Result<ClusterStatus, String>)> {
        let requests = members.into_iter().map(|index| async move {
            let node = &self.nodes[index];
            (node, node.status().await.map_err(|error| error.to_string()))
        });
        join_all(requests).await
    }

    /// Returns `None` once all members are healthy and at the same revision.
    pub(crate) async fn convergence_problem(&self) -> Option<String> {
        let mut revision = None;
        for (node, status) in self.fetch_statuses(self.members()).await {
            let status = match status {
                Ok(status) => status,
                Err(error) => return Some(format!("{} is not responding: {error}", node.name)),
            };
            if let Some(problem) = self.health_problem(&status) {
                return Some(format!("{} reports: {problem}", node.name));
            }
            let own_revision = node.entry_in(&status).and_then(|entry| entry.revision);
            if *revision.get_or_insert(own_revision) != own_revision {
                return Some(format!(
                    "{} is at a different revision: {own_revision:?}",
                    node.name
                ));
            }
        }
        None
    }

    /// Whether `node` is ready, and every member reports all cores as voters and all replicants as
    /// ready.
    pub(crate) async fn has_recovered(&self, node: usize) -> bool {
        let statuses = self.fetch_statuses(self.members()).await;
        let is_healthy = |status: &ClusterStatus| self.health_problem(status).is_none();
        statuses
            .iter()
            .all(|(_, status)| status.as_ref().is_ok_and(is_healthy))
            && self.nodes[node].is_ready().await
    }

    fn health_problem(&self, status: &ClusterStatus) -> Option<String> {
        if status.stale || status.leader.is_none() {
            return Some("no leader with a quorum".to_owned());
        }
        self.members().into_iter().find_map(|index| {
            let node = &self.nodes[index];
            let state = node.entry_in(status).map(|entry| entry.state);
            let is_healthy = match node.role {
                Role::Core => matches!(state, Some(NodeState::Leader | NodeState::Follower)),
                Role::Replicant => state == Some(NodeState::Ready),
            };
            (!is_healthy).then(|| format!("{} is {state:?}", node.name))
        })
    }

    /// Returns the leader's position in `nodes` and its Raft term, according to the core that
    /// reports the highest term.
    pub(crate) async fn leader(&self) -> Option<(usize, u64)> {
        let cores = self.members_with_role(Role::Core);
        let responses = self.fetch_statuses(cores).await.into_iter();
        let statuses = responses.filter_map(|(_, status)| status.ok());
        let statuses = statuses.filter(|status| !status.stale && status.leader.is_some());
        let latest = statuses.max_by_key(|status| status.term)?;
        let name = latest.leader?;
        let index = self.nodes.iter().position(|node| node.full_name == name)?;
        Some((index, latest.term))
    }

    /// Stops all nodes. Replicants stop first because they notify the cores as they shut down.
    pub(crate) async fn stop(&mut self) {
        for role in [Role::Replicant, Role::Core] {
            let nodes = self.nodes.iter_mut().filter(|node| node.role == role);
            join_all(nodes.map(Node::stop)).await;
        }
    }
}

/// A common default, which the abuse `silent-connections` exceeds.
const LOW_OPEN_FILE_LIMIT: usize = 1_024;

fn install_fault_injectors(node: &mut Node, plan: &Plan) -> anyhow::Result<()> {
    if plan.has_fault(|kind| matches!(kind, FaultKind::Clock { .. })) {
        node.machine.install_clock_shim()?;
    }
    let is_silent = |name: &str| name == "silent-connections";
    if plan.has_fault(|kind| matches!(kind, FaultKind::Abuse { name, .. } if is_silent(name))) {
        // A client has two connections during a takeover.
        let connections = 2 * plan.settings.clients as usize;
        node.open_file_limit = Some(LOW_OPEN_FILE_LIMIT + connections);
    }
    if node.role == Role::Core && plan.has_fault(|kind| matches!(kind, FaultKind::Disk { .. })) {
        node.machine.install_disk_shim()?;
        // A loop device, which can fill up or lose power, needs root.
        if plan.settings.tier == Tier::Root {
            node.machine.mount_loop_disk()?;
        }
    }
    Ok(())
}
