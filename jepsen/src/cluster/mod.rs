//! The nodes, each a process, and what the harness can do to them.

mod forming;
mod home;
mod layout;
mod machine;
mod network;
mod node;

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Context;
use futures::future::join_all;
use quorate_admin::api::{ClusterStatus, NodeState};

use self::home::Home;
pub(crate) use self::layout::Role;
use self::layout::{Ground, Layout};
pub(crate) use self::network::{Counts, Network, Quality, Way};
pub(crate) use self::node::Node;
use crate::binary::Binary;
use crate::client::Place;
use crate::nemesis::{DiskTrouble, Kind};
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::tier::Tier;

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    layout: Layout,
    /// Dropped after the nodes.
    _home: Home,
}

impl Cluster {
    /// `logs` is a directory for what the nodes say. Nothing runs yet.
    pub(crate) async fn new(
        plan: &Plan,
        binary: &Binary,
        logs: &Path,
        recorder: &Recorder,
    ) -> anyhow::Result<Self> {
        let home = Home::new()?;
        let secret = format!("jepsen {} {}", recorder.run(), std::process::id());
        let cookie = home.path().join("cookie");
        let mut options = OpenOptions::new();
        let file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&cookie);
        file.and_then(|mut file| writeln!(file, "{secret:-<32}"))?;
        fs::create_dir_all(logs)?;

        let ground = match plan.settings.tier {
            Tier::Userns | Tier::Root => Ground::Namespaces,
            Tier::Process | Tier::Auto => Ground::loopback().context("no addresses are free")?,
        };
        let spares = u32::from(plan.has(|kind| *kind == Kind::Grow));
        let (cores, replicants) = (plan.settings.cores, plan.settings.replicants);
        let layout = Layout::new(ground, cores, replicants, spares);
        let network = Network::start(&layout).await?;
        let mut nodes = Vec::new();
        for at in 0..layout.size() {
            let mut node = Node::new(at, binary, &layout, home.path(), logs, recorder);
            node.is_member = at < (cores + replicants) as usize;
            node.planted.clone_from(&plan.settings.plant);
            equip(&mut node, plan)?;
            nodes.push(node);
        }
        Ok(Self {
            nodes,
            network,
            layout,
            _home: home,
        })
    }

    /// Where clients may go.
    pub(crate) fn places(&self) -> Vec<Place> {
        let serving = self.of_role(Role::Replicant).into_iter();
        let places = serving.map(|at| Place {
            node: self.nodes[at].name.clone(),
            address: self.nodes[at].mqtt,
        });
        places.collect()
    }

    pub(crate) fn members(&self) -> Vec<usize> {
        let nodes = self.nodes.iter().enumerate();
        let members = nodes.filter(|(_, node)| node.is_member);
        members.map(|(at, _)| at).collect()
    }

    pub(crate) fn of_role(&self, role: Role) -> Vec<usize> {
        let mut members = self.members();
        members.retain(|member| self.nodes[*member].role == role);
        members
    }

    /// The core that may join later. It is the last node.
    pub(crate) const fn spare(&self) -> usize {
        self.nodes.len() - 1
    }

    async fn ask(&self, members: Vec<usize>) -> Vec<(&Node, Result<ClusterStatus, String>)> {
        let asked = members.into_iter().map(|at| async move {
            let status = self.nodes[at].status().await;
            (&self.nodes[at], status.map_err(|error| error.to_string()))
        });
        join_all(asked).await
    }

    /// What is missing until all nodes serve and know the same.
    pub(crate) async fn unrest(&self) -> Option<String> {
        let mut revision = None;
        for (node, status) in self.ask(self.members()).await {
            let status = match status {
                Ok(status) => status,
                Err(error) => return Some(format!("{} does not answer: {error}", node.name)),
            };
            if let Some(unrest) = self.unrest_of(&status) {
                return Some(format!("{} says: {unrest}", node.name));
            }
            let own = status.nodes.iter().find(|it| it.name == node.full_name);
            let own = own.and_then(|own| own.revision);
            if *revision.get_or_insert(own) != own {
                return Some(format!("{} is at another revision: {own:?}", node.name));
            }
        }
        None
    }

    fn unrest_of(&self, status: &ClusterStatus) -> Option<String> {
        if status.stale || status.leader.is_none() {
            return Some("there is no leader that a majority hears".to_owned());
        }
        self.members().into_iter().find_map(|at| {
            let node = &self.nodes[at];
            let known = status.nodes.iter().find(|it| it.name == node.full_name);
            let state = known.map(|known| known.state);
            let is_well = match node.role {
                Role::Core => matches!(state, Some(NodeState::Leader | NodeState::Follower)),
                Role::Replicant => state == Some(NodeState::Ready),
            };
            (!is_well).then(|| format!("{} is {state:?}", node.name))
        })
    }

    /// Who leads, as far as anybody knows, and since which term.
    pub(crate) async fn leader(&self) -> Option<(usize, u64)> {
        let answers = self.ask(self.of_role(Role::Core)).await.into_iter();
        let known = answers.filter_map(|(_, status)| status.ok());
        let known = known.filter(|status| !status.stale && status.leader.is_some());
        let latest = known.max_by_key(|status| status.term)?;
        let name = latest.leader?;
        let at = self.nodes.iter().position(|node| node.full_name == name)?;
        Some((at, latest.term))
    }

    /// Replicants first: they say goodbye to the cores.
    pub(crate) async fn stop(&mut self) {
        for role in [Role::Replicant, Role::Core] {
            let nodes = self.nodes.iter_mut().filter(|node| node.role == role);
            join_all(nodes.map(Node::stop)).await;
        }
    }
}

/// With the clock and the disk that the plan is going to need.
fn equip(node: &mut Node, plan: &Plan) -> anyhow::Result<()> {
    if plan.has(|kind| matches!(kind, Kind::Clock { .. })) {
        node.machine.give_clock()?;
    }
    let troubles = plan.faults.iter().filter_map(|fault| match &fault.kind {
        Kind::Disk { trouble, .. } => Some(*trouble),
        _ => None,
    });
    let troubles: Vec<DiskTrouble> = troubles.collect();
    if node.role == Role::Core && !troubles.is_empty() {
        node.machine.give_disk()?;
    }
    if node.role == Role::Core && !troubles.is_empty() && plan.settings.tier == Tier::Root {
        node.machine.give_power()?;
    }
    Ok(())
}
