//! `ClusterHandle`: one interface to this node's cluster role, so that callers need not distinguish
//! cores from replicants.

use futures::future::join_all;
use quorate_broker::{Committed, Unavailable};
use quorate_core::CoreNode;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::{Assignment, GroupFetch, LogRead, MessageBatch};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, Role};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Replies;
use quorate_model::state::view::ClusterView;
use quorate_replicant::Replicant;

/// The most nodes that `probe_peers` asks for their status. This many are enough to tell an
/// isolated node from a cluster-wide outage.
const MAX_PROBED_PEERS: usize = 9;

/// What a node without a lease has learnt from the other nodes that serve clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerStatus {
    /// One of them is ready, or the responding nodes, counting this one, are not a majority.
    Isolated,
    /// All of them respond, none is ready, and none is a core that knows of a leader.
    AllFenced,
    Unknown,
}

#[derive(Clone)]
pub enum ClusterHandle {
    Core(CoreNode),
    Replicant(Replicant),
}

impl ClusterHandle {
    /// Commits the commands in order and waits until this node has applied them, retrying without a
    /// time limit. Fails if the node has not joined the cluster yet, or if its incarnation ends
    /// because it stops or loses its lease.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Committed, Unavailable> {
        let replies = match self {
            Self::Core(node) => {
                let core = node.core();
                let core = core.ok_or_else(|| unavailable("this node is not in a cluster"))?;
                core.propose_many(commands).await.map_err(unavailable)
            }
            Self::Replicant(node) => node.propose(commands).await.map_err(unavailable),
        };
        replies.map(committed)
    }

    pub async fn write_log(
        &self,
        shard: u8,
        commands: Vec<Command>,
    ) -> Result<Replies, Unavailable> {
        match self {
            Self::Core(node) => node.write_log(shard, commands).await.map_err(unavailable),
            Self::Replicant(node) => node.write_log(shard, commands).await.map_err(unavailable),
        }
    }

    pub async fn read_log(&self, read: LogRead) -> Result<MessageBatch, Unavailable> {
        match self {
            Self::Core(node) => node.read_log(read).await.map_err(unavailable),
            Self::Replicant(node) => node.read_log(read).await.map_err(unavailable),
        }
    }

    pub async fn fetch_group(&self, fetch: GroupFetch) -> Result<Assignment, Unavailable> {
        match self {
            Self::Core(node) => node.fetch_group(fetch).await.map_err(unavailable),
            Self::Replicant(node) => node.fetch_group(fetch).await.map_err(unavailable),
        }
    }

    /// Calls `read` with the local view, unless the node has none yet.
    pub fn view(&self, read: impl FnOnce(&ClusterView)) {
        match self {
            Self::Core(node) => {
                if let Some(core) = node.core() {
                    core.read_stale(|state| read(state.view()));
                }
            }
            Self::Replicant(node) => node.view(read),
        }
    }

    pub async fn call(
        &self,
        node: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, String> {
        match self {
            Self::Core(core) => core.call_member(node, request).await,
            Self::Replicant(replicant) => replicant.call(node, request).await,
        }
    }

    /// The cores to send cluster-level requests to, in order of preference. A core returns only
    /// itself; a replicant lists its upstream first.
    pub fn cores(&self) -> Vec<NodeId> {
        let node = match self {
            Self::Core(node) => {
                let own_id = node
                    .identity()
                    .membership()
                    .map(|membership| membership.node);
                return own_id.into_iter().collect();
            }
            Self::Replicant(node) => node,
        };
        let upstream = node.upstream().map(|(core, _)| core);
        let mut cores: Vec<NodeId> = upstream.into_iter().collect();
        node.view(|view| {
            let members = view.members().filter(|member| member.is_staying_core());
            let members = members.map(|core| core.id);
            cores.extend(members.filter(|core| Some(*core) != upstream));
        });
        cores
    }

    /// Probes some of the other nodes, to find out why this one has lost its lease. Cores that
    /// serve no clients are not probed, because losing them affects all nodes equally.
    pub(crate) async fn probe_peers(&self) -> PeerStatus {
        let mut others = Vec::new();
        self.view(|view| {
            // `is_replicant` also holds for a core that serves clients.
            let serving = view
                .members()
                .filter(|member| member.is_up() && member.roles.is_replicant());
            let serving: Vec<NodeId> = serving.map(|member| member.id).collect();
            // Probe the next nodes in ID order, wrapping around, to spread the load evenly.
            let local_index = serving.partition_point(|id| Some(*id) < view.local_node());
            let ring = serving.iter().cycle().skip(local_index).take(serving.len());
            let ring = ring.filter(|id| Some(**id) != view.local_node());
            others = ring.take(MAX_PROBED_PEERS).copied().collect();
        });
        let calls = others
            .iter()
            .map(|node| self.call(*node, ControlRequest::Report));
        let (mut reached, mut has_leader) = (0, false);
        for response in join_all(calls).await {
            if let Ok(ControlResponse::Report(report)) = response {
                // Only replicants report `Ready`. A core reports its Raft role, which does not show
                // whether it can serve: even a leader may have lost its quorum.
                if report.role == Role::Ready {
                    return PeerStatus::Isolated;
                }
                let is_voter = matches!(report.role, Role::Leader | Role::Follower);
                has_leader |= is_voter && report.leader.is_some();
                reached += 1;
            }
        }
        // This node counts as both probed and reached.
        if (reached + 1) * 2 <= others.len() + 1 {
            PeerStatus::Isolated
        } else if reached == others.len() && !has_leader {
            PeerStatus::AllFenced
        } else {
            PeerStatus::Unknown
        }
    }

    pub(crate) fn watermark(&self) -> Revision {
        match self {
            Self::Core(node) => node.watermark(),
            Self::Replicant(node) => node.watermark(),
        }
    }

    /// Waits until every node that serves clients has applied `revision` or is marked down. Returns
    /// false if this is a core and its incarnation stops first.
    pub async fn wait_until_visible(&self, revision: Revision) -> bool {
        match self {
            Self::Core(node) => node.wait_applied_by_all(revision).await,
            Self::Replicant(node) => {
                node.wait_until_visible(revision).await;
                true
            }
        }
    }

    pub async fn failed(&self) -> String {
        match self {
            Self::Core(node) => node.failed().await,
            Self::Replicant(node) => node.failed().await,
        }
    }

    pub async fn shutdown(&self) {
        match self {
            Self::Core(node) => node.shutdown().await,
            Self::Replicant(node) => {
                node.deregister().await;
                node.shutdown().await;
            }
        }
    }
}

pub(crate) fn unavailable(reason: impl ToString) -> Unavailable {
    Unavailable {
        reason: reason.to_string(),
    }
}

pub(crate) fn committed(Replies { revision, replies }: Replies) -> Committed {
    Committed { revision, replies }
}
