//! Linearizable and stale reads of the cluster state on any Raft member.
//!
//! A linearizable read fetches a read index from the leader, which first confirms its leadership
//! with a quorum. The read then waits until the local state has applied that many entries.
//! Concurrent reads share one request for a read index, both on this node and on the leader. Such a
//! shared request is a *round*, and `ReadRounds::join` waits for the result of the next one.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use quorate_model::ids::{NodeId, Revision};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::raft::group::{Group, LeaderCallError};
use crate::raft::read::rounds::{ReadIndex, ReadRounds};
use crate::raft::wire::message::{PeerRequest, PeerResponse, Refusal};

/// The result of a linearizable read. `revision`, a Raft log index, covers every write committed
/// before the read began.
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
    /// The leader known to this node, if any.
    pub leader: Option<NodeId>,
    /// Whether this node knows of no leader, or is a leader that no quorum has acknowledged
    /// recently.
    pub is_isolated: bool,
}

/// Why a linearizable read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no leader confirmed the read in time")]
    Timeout,
    #[error("too many pending reads; try again later")]
    Overloaded,
    #[error("this node is stopping")]
    Stopped,
}

/// Serves reads of the cluster state on this node.
pub(crate) struct Reader {
    /// This node's handle to the Raft group.
    group: Arc<Group>,
    /// The number of entries that the state machine has applied.
    applied: watch::Receiver<u64>,
    /// Batches the read-index requests of this node's readers.
    local_reads: ReadRounds,
}

impl Reader {
    pub(crate) fn new(
        group: Arc<Group>,
        applied: watch::Receiver<u64>,
        local_reads: ReadRounds,
    ) -> Self {
        Self {
            applied,
            group,
            local_reads,
        }
    }

    pub(crate) async fn read<T>(
        &self,
        timeout: Duration,
        query: impl FnOnce() -> (Revision, T),
    ) -> Result<Read<T>, ReadError> {
        let caught_up = tokio::time::timeout_at(Instant::now() + timeout, self.catch_up());
        caught_up.await.map_err(|_| ReadError::Timeout)??;
        let (revision, value) = query();
        Ok(Read { revision, value })
    }

    pub(crate) fn read_stale<T>(&self, query: impl FnOnce() -> (Revision, T)) -> Stale<T> {
        let (revision, value) = query();
        let leader = self.group.leader();
        let exceeds_lease = |elapsed| elapsed > self.group.config.leader_lease();
        Stale {
            revision,
            value,
            leader,
            is_isolated: leader.is_none()
                || (leader == Some(self.group.node())
                    && self.group.since_quorum_ack().is_some_and(exceeds_lease)),
        }
    }

    /// Waits until this node has applied everything that was committed before the call.
    async fn catch_up(&self) -> Result<(), ReadError> {
        let index = self.read_index().await?;
        let mut applied = self.applied.clone();
        match applied.wait_for(|applied| *applied >= index).await {
            Ok(_) => Ok(()),
            Err(_) => Err(ReadError::Stopped),
        }
    }

    /// Gets a read index, retrying with backoff while there is no leader or no quorum.
    async fn read_index(&self) -> Result<ReadIndex, ReadError> {
        // `search` only paces the retries: `next` backs off and waits until a leader is known.
        let mut search = self.group.search_leader();
        loop {
            match self.local_reads.join().await {
                Ok(index) => return Ok(index),
                // `Stopped` is final only if this node is shutting down; otherwise retry.
                Err(Refusal::Stopped) if self.group.is_stopping() => {
                    return Err(ReadError::Stopped);
                }
                Err(Refusal::Overloaded) => return Err(ReadError::Overloaded),
                Err(refusal) => search.record_failure(&LeaderCallError::Refused(refusal)),
            }
            search.next().await;
        }
    }
}

/// Runs one round for this node's readers: gets a read index from the current leader. If this node
/// is the leader, it joins the next round of `leader_reads`, which runs `confirm_leadership`.
pub(crate) async fn fetch_read_index(
    group: Arc<Group>,
    leader_reads: ReadRounds,
) -> Result<ReadIndex, Refusal> {
    let leader = group.leader().ok_or(Refusal::NotLeader { leader: None })?;
    if leader == group.node() {
        return leader_reads.join().await;
    }
    match group
        .call_leader(leader, PeerRequest::ReadIndex.encode())
        .await
    {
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

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader")
            .field("group", &self.group)
            .finish_non_exhaustive()
    }
}
