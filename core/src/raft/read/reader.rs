//! Linearizable and stale reads of the cluster state on any Raft member.
//!
//! A linearizable read fetches a read index from the leader, which first confirms its leadership
//! with a quorum. The read then waits until the local state has applied that many entries.
//! Concurrent reads share one request for a read index, both on this node and on the leader. Such a
//! shared request is a *round*, and `ReadRounds::join` waits for the result of the next one.

use std::sync::Arc;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use quorate_model::ids::{NodeId, Revision};

use crate::raft::group::{Group, LeaderCallError};
use crate::raft::read::rounds::{ReadIndex, ReadRounds};
use crate::raft::wire::message::{PeerRequest, PeerResponse, Refusal};

/// The result of a linearizable read. `revision` covers every write committed before it began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Read<T> {
    pub revision: Revision,
    pub value: T,
}

/// The result of a local read, which may miss recent writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stale<T> {
    pub revision: Revision,
    pub value: T,
    pub leader: Option<NodeId>,
    /// Whether this node knows of no leader, or is a leader that no quorum has acknowledged
    /// recently.
    pub is_isolated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("this core is installing a snapshot")]
    InstallingSnapshot,
    #[error("no leader confirmed the read in time")]
    Timeout,
    #[error("too many pending reads; try again later")]
    Overloaded,
    #[error("this node is stopping")]
    Stopped,
}

/// Gets a read index from `local_reads`, retrying with backoff while there is no leader or no
/// quorum.
pub(crate) async fn read_index(
    group: &Group,
    local_reads: &ReadRounds,
) -> Result<ReadIndex, ReadError> {
    // `search` only paces the retries.
    let mut search = group.search_leader();
    loop {
        match local_reads.join().await {
            Ok(index) => return Ok(index),
            // `Stopped` is final only if this node is shutting down; otherwise retry.
            Err(Refusal::Stopped) if group.stop.is_cancelled() => return Err(ReadError::Stopped),
            Err(Refusal::Overloaded) => return Err(ReadError::Overloaded),
            Err(refusal) => search.record_failure(&LeaderCallError::Refused(refusal)),
        }
        search.next().await;
    }
}

/// Runs one round for this node's readers: gets a read index from the current leader. If this node
/// is the leader, it joins the next round of `leader_reads`, which runs `confirm_leadership`.
pub(crate) async fn fetch_read_index(
    group: Arc<Group>,
    leader_reads: ReadRounds,
) -> Result<ReadIndex, Refusal> {
    group.quiescence.record_request();
    let leader = group.leader().ok_or(Refusal::NotLeader { leader: None })?;
    if leader == group.node() {
        return leader_reads.join().await;
    }
    let request = PeerRequest::ReadIndex.encode();
    match group.call_leader(leader, request).await {
        Ok(PeerResponse::ReadIndex { read_index }) => Ok(read_index),
        Err(LeaderCallError::Refused(Refusal::NotLeader { leader })) => {
            Err(Refusal::NotLeader { leader })
        }
        // Report any other failure as `NoQuorum`, so that the readers retry.
        Ok(_) | Err(_) => Err(Refusal::NoQuorum),
    }
}

/// Runs one round on the leader: confirms leadership with a quorum and returns the read index.
pub(crate) async fn confirm_leadership(group: Arc<Group>) -> Result<ReadIndex, Refusal> {
    group.quiescence.record_request();
    match group.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
        // A read index counts entries, so it is one more than the log index.
        Ok((read_log_id, _)) => Ok(read_log_id.index() + 1),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
            Err(Refusal::NotLeader {
                leader: forward.leader_id,
            })
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            Err(Refusal::NoQuorum)
        }
        Err(RaftError::Fatal(_)) => Err(Refusal::Stopped),
    }
}
