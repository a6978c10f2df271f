//! The openraft type configuration, and aliases for openraft's generic types.

use openraft::impls::OneshotResponder;
use openraft::{EmptyNode, Entry, RaftTypeConfig, ServerState, TokioInstant};
use quorate_model::state::reply::RequestOutcome;
use quorate_raft_store::{Payload, SnapshotFile};

use crate::runtime::RaftRuntime;

/// openraft's type parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

/// The result of applying one log entry, which holds a batch of requests from the cluster's nodes:
/// one outcome per request. Empty for blank and membership entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcomes(pub Vec<RequestOutcome>);

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, EmptyNode>;
pub(crate) type RaftState = openraft::RaftState<u64, EmptyNode, TokioInstant>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<u64, EmptyNode>;
pub(crate) type ServerMetrics = openraft::metrics::RaftServerMetrics<u64, EmptyNode>;

/// The current leader, as far as this node knows. openraft keeps reporting this node as leader
/// after it has removed itself from the group and stepped down; that case yields `None`.
pub(crate) fn current_leader(metrics: &ServerMetrics) -> Option<u64> {
    let is_self = metrics.current_leader == Some(metrics.id);
    let leader = metrics.current_leader;
    leader.filter(|_| !is_self || metrics.state == ServerState::Leader)
}

impl RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = Outcomes;
    type NodeId = u64;
    type Node = EmptyNode;
    type Entry = Entry<Self>;
    type SnapshotData = SnapshotFile;
    type AsyncRuntime = RaftRuntime;
    type Responder = OneshotResponder<Self>;
}
