//! This node's part in the cluster, whatever its role is.

use futures::future::join_all;
use quorate_broker::{Committed, Unavailable};
use quorate_core::CoreNode;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::{Assignment, GroupFetch, LogRead, MessageBatch};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, Role};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Replies;
use quorate_model::state::view::ClusterView;
use quorate_model::timing::Timing;
use quorate_replicant::Replicant;

/// Enough to tell whether it is this node that is cut off, or all are.
const MOST_ASKED: usize = 9;

pub enum ClusterHandle {
    Core(CoreNode),
    Replicant(Replicant),
}

impl ClusterHandle {
    pub(crate) fn timing(&self) -> &Timing {
        match self {
            Self::Core(node) => node.timing(),
            Self::Replicant(node) => node.timing(),
        }
    }

    /// Has the commands committed in order, and seen by this node, however long it takes. An
    /// error says that this life of the node is over, or has not begun.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Committed, Unavailable> {
        match self {
            Self::Core(node) => {
                let core = node.core();
                let core = core.ok_or_else(|| unavailable("the node is in no cluster"))?;
                let committed = core.propose_many(commands).await.map_err(unavailable)?;
                Ok(Committed {
                    revision: committed.revision,
                    replies: committed.replies,
                })
            }
            Self::Replicant(node) => {
                let committed = node.propose(commands).await.map_err(unavailable)?;
                Ok(Committed {
                    revision: committed.revision,
                    replies: committed.replies,
                })
            }
        }
    }

    /// Has the commands written to a shard of the message log, exactly once, however long it takes.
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

    /// What has come to a shard that clients of this node may want. Held back until there is
    /// something, or for a while.
    pub async fn read_log(&self, read: LogRead) -> Result<MessageBatch, Unavailable> {
        match self {
            Self::Core(node) => node.read_log(read).await.map_err(unavailable),
            Self::Replicant(node) => node.read_log(read).await.map_err(unavailable),
        }
    }

    /// What there is for the members that a group has at this node. None if the log has nothing for
    /// that group.
    pub async fn take_for_group(
        &self,
        wish: GroupFetch,
    ) -> Result<Option<Assignment>, Unavailable> {
        let dealt = match self {
            Self::Core(node) => node.take_for_group(wish).await,
            Self::Replicant(node) => node.take_for_group(wish).await,
        };
        match dealt {
            Ok(dealt) => Ok(Some(dealt)),
            Err(FeedRefusal::NotAllowed { .. }) => Ok(None),
            Err(refusal) => Err(unavailable(refusal)),
        }
    }

    /// Not at all while the node knows nothing.
    pub fn view(&self, look: impl FnOnce(&ClusterView)) {
        match self {
            Self::Core(node) => {
                if let Some(core) = node.core() {
                    core.read_stale(|state| look(state.view()));
                }
            }
            Self::Replicant(node) => node.view(look),
        }
    }

    /// One question to one member, which may be this node.
    pub async fn ask(
        &self,
        node: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, String> {
        match self {
            Self::Core(core) => core.ask(node, request).await,
            Self::Replicant(replicant) => replicant.ask(node, request).await,
        }
    }

    /// Those that answer for the cluster: this node alone if it is one, or else the one that it
    /// follows before the others.
    pub fn cores(&self) -> Vec<NodeId> {
        let node = match self {
            Self::Core(node) => {
                let identity = node.identity();
                let membership = identity.membership();
                return membership.map(|own| own.node).into_iter().collect();
            }
            Self::Replicant(node) => node,
        };
        let followed = node.followed().map(|(core, _)| core);
        let mut cores: Vec<NodeId> = followed.into_iter().collect();
        node.view(|view| {
            let members = view.members().filter(|member| member.is_staying_core());
            cores.extend(
                members
                    .map(|core| core.id)
                    .filter(|core| Some(*core) != followed),
            );
        });
        cores
    }

    /// Whether clients of this node, which may not serve, would be better off elsewhere: another
    /// one serves, or most do not answer. Cores without clients do not count: if they are all
    /// gone, no node is better than another.
    pub async fn is_worse_off(&self) -> bool {
        let mut others = Vec::new();
        self.view(|view| {
            let serving = view
                .members()
                .filter(|it| it.is_up() && it.roles.is_replicant());
            let serving: Vec<NodeId> = serving.map(|it| it.id).collect();
            // The next ones in their circle, so that each is asked by as many.
            let own = serving.partition_point(|id| Some(*id) < view.own());
            let circle = serving.iter().cycle().skip(own).take(serving.len());
            let circle = circle.filter(|id| Some(**id) != view.own());
            others = circle.take(MOST_ASKED).copied().collect();
        });
        let asked = others
            .iter()
            .map(|node| self.ask(*node, ControlRequest::Report));
        let mut reached = 0;
        for answer in join_all(asked).await {
            if let Ok(ControlResponse::Report(report)) = answer {
                // Of a core it is not said whether it may serve: it may lead alone.
                if report.role == Role::Ready {
                    return true;
                }
                reached += 1;
            }
        }
        (reached + 1) * 2 <= others.len() + 1
    }

    /// Waits until all nodes that serve clients have heeded what was decided up to there.
    pub async fn heeded_by_all(&self, revision: Revision) {
        match self {
            Self::Core(node) => node.heeded_by_all(revision).await,
            Self::Replicant(node) => node.heeded_by_all(revision).await,
        }
    }

    /// Waits until the node cannot go on; for ever if that never happens.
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
                node.say_down().await;
                node.shutdown().await;
            }
        }
    }
}

impl Clone for ClusterHandle {
    fn clone(&self) -> Self {
        match self {
            Self::Core(node) => Self::Core(node.clone()),
            Self::Replicant(node) => Self::Replicant(node.clone()),
        }
    }
}

pub(crate) fn unavailable(why: impl ToString) -> Unavailable {
    Unavailable {
        why: why.to_string(),
    }
}
