//! The types that openraft is instantiated with.

use openraft::impls::OneshotResponder;
use openraft::{EmptyNode, Entry, RaftTypeConfig, ServerState, TokioInstant};
use quorate_model::state::reply::RequestOutcome;
use quorate_raft_store::{Payload, SnapshotFile};

use crate::runtime::RaftRuntime;

/// openraft's type parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

/// What applying one entry answers: one outcome a request of its batch, none
/// for an entry that is no batch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcomes(pub Vec<RequestOutcome>);

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, EmptyNode>;
pub(crate) type RaftState = openraft::RaftState<u64, EmptyNode, TokioInstant>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<u64, EmptyNode>;
pub(crate) type ServerMetrics = openraft::metrics::RaftServerMetrics<u64, EmptyNode>;

/// Who leads, as far as a node knows. openraft names the holder of the vote,
/// which a leader still is after it removed itself and stepped down.
pub(crate) fn leader_of(metrics: &ServerMetrics) -> Option<u64> {
    let is_me = metrics.current_leader == Some(metrics.id);
    let leader = metrics.current_leader;
    leader.filter(|_| !is_me || metrics.state == ServerState::Leader)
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
