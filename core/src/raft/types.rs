//! The openraft type configuration, and aliases for openraft's generic types.

use std::any::Any;

use openraft::type_config::alias::WatchReceiverOf;
use openraft::{EmptyNode, ServerState};
use quorate_model::protocol::wire::RaftCommand;
use quorate_model::state::reply::RequestOutcome;
pub(crate) use quorate_raft_store::types::{LeaderId, LogId, Snapshot, SnapshotMeta, Vote};
use quorate_raft_store::{Payload, StateMachineStore};

use crate::runtime::RaftRuntime;

openraft::declare_raft_types!(
    /// openraft's type parameters.
    pub TypeConfig:
        D = Payload,
        R = Outcomes,
        Node = EmptyNode,
        LeaderId = LeaderId,
        AsyncRuntime = RaftRuntime,
);

/// The result of applying one log entry, which holds a batch of requests from the cluster's nodes:
/// one outcome per request. The default value is for blank and membership entries.
///
/// The type of the outcomes is erased, so that openraft is compiled once for both kinds of group.
#[derive(Debug, Default)]
pub struct Outcomes(Option<Box<dyn Any + Send + Sync>>);

impl Outcomes {
    pub(crate) fn new<C: RaftCommand>(outcomes: Vec<RequestOutcome<C::Replies>>) -> Self {
        Self(Some(Box::new(outcomes)))
    }

    /// Panics unless the entry was a batch of `C`.
    pub(crate) fn into_vec<C: RaftCommand>(self) -> Vec<RequestOutcome<C::Replies>> {
        match self.0.and_then(|outcomes| outcomes.downcast().ok()) {
            Some(outcomes) => *outcomes,
            None => panic!("the state machine returned no outcomes of the batch's command type"),
        }
    }
}

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachineStore<TypeConfig>>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type ServerMetrics = openraft::metrics::RaftServerMetrics<TypeConfig>;
pub(crate) type ServerMetricsWatch = WatchReceiverOf<TypeConfig, ServerMetrics>;

/// The current leader, as far as this node knows. openraft keeps reporting this node as leader
/// after it has removed itself from the group and stepped down; that case yields `None`.
pub(crate) fn current_leader(metrics: &ServerMetrics) -> Option<u64> {
    let is_self = metrics.current_leader == Some(metrics.id);
    let leader = metrics.current_leader;
    leader.filter(|_| !is_self || metrics.state == ServerState::Leader)
}

/// The current term, if this node is the leader.
pub(crate) fn leader_term(metrics: &ServerMetrics) -> Option<u64> {
    let is_leader = current_leader(metrics) == Some(metrics.id);
    is_leader.then_some(metrics.vote.leader_id.term)
}

/// What a Raft group replicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupKind {
    /// The cluster state. Every core reads its own replica, and the leader detects failed nodes.
    Metadata,
    /// A shard of the message log. Its leader serves the reads, and is needed only for requests.
    Shard,
}
