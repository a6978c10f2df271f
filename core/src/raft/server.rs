//! Serves the RPCs that other members send to this Raft replica. Requests are validated before they
//! reach openraft.
//!
//! Besides appends and votes, peers forward proposals and read-index requests to the leader.
//! Snapshot requests are passed on to `snapshot::installer`.

use std::sync::Arc;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::RaftError;
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use quorate_model::ids::NodeId;
use quorate_model::message_log::Urgency;
use quorate_model::protocol::wire::{self, RaftCommand};

use crate::config::MAX_REQUEST_BYTES;
use crate::raft::group::Group;
use crate::raft::propose::leader_queue::LeaderQueue;
use crate::raft::read::rounds::ReadRounds;
use crate::raft::snapshot::installer::InstallerHandle;
use crate::raft::tie_break::Candidate;
use crate::raft::types::{LogId, TypeConfig, Vote};
use crate::raft::wire::check;
use crate::raft::wire::message::{Append, PeerRequest, PeerResponse, Refusal, SnapshotBegin};
use crate::raft::wire::raft::{WireEntry, WireLogId, WireVote};

pub(crate) struct PeerServer<C: RaftCommand> {
    group: Arc<Group>,
    leader_queue: Arc<LeaderQueue<C>>,
    leader_reads: ReadRounds,
    installer: InstallerHandle,
}

impl<C: RaftCommand> PeerServer<C> {
    pub(crate) fn new(
        group: Arc<Group>,
        leader_queue: Arc<LeaderQueue<C>>,
        leader_reads: ReadRounds,
        installer: InstallerHandle,
    ) -> Self {
        Self {
            group,
            leader_queue,
            leader_reads,
            installer,
        }
    }

    /// Returns the encoded response to `request`. Malformed input gets a `Refused` response.
    pub(crate) async fn handle(&self, from: NodeId, request: &[u8]) -> Bytes {
        let response = self.serve(from, request).await;
        response.unwrap_or_else(PeerResponse::Refused).encode()
    }

    async fn serve(&self, from: NodeId, request: &[u8]) -> Result<PeerResponse, Refusal> {
        let limit = self.group.config.limits.message_bytes;
        let request = PeerRequest::decode(request, limit)?;
        if matches!(
            request,
            PeerRequest::Vote(_) | PeerRequest::TransferLeader { .. }
        ) {
            self.group.quiescence.record_request();
        }
        match request {
            PeerRequest::Append(append) => self.append(from, append).await,
            PeerRequest::Vote(request) => {
                check::check_candidate(from, request.vote)?;
                vote_response(self.group.raft.vote(request.into()).await)
            }
            PeerRequest::PreVote(request) => {
                check::check_candidate(from, request.vote)?;
                self.pre_vote(from, request.into()).await
            }
            PeerRequest::SnapshotBegin(begin) => self.begin_snapshot(from, begin).await,
            PeerRequest::SnapshotChunk(chunk) => self.installer.chunk(from, chunk).await,
            PeerRequest::SnapshotFinish { transfer_id } => {
                self.installer.finish(from, transfer_id).await
            }
            PeerRequest::Propose { request, urgency } => self.propose(&request, urgency).await,
            PeerRequest::ReadIndex => {
                let read_index = self.leader_reads.join().await?;
                Ok(PeerResponse::ReadIndex { read_index })
            }
            PeerRequest::TransferLeader {
                vote,
                successor,
                last_log_id,
            } => {
                check::check_leader(from, vote)?;
                let last_log_id = last_log_id.map(LogId::from);
                let request = TransferLeaderRequest::new(vote.into(), successor, last_log_id);
                match self.group.raft.handle_transfer_leader(request).await {
                    Ok(_) => Ok(PeerResponse::TransferNoted),
                    Err(_) => Err(Refusal::Stopped),
                }
            }
            PeerRequest::LogReverted { vote } => {
                check::check_leader(from, vote)?;
                self.group.reverted.cancel();
                Err(Refusal::Stopped)
            }
            // Goes through openraft's task, so that a replica that has hung does not respond.
            PeerRequest::Ping => match self.group.raft.with_raft_state(|_| ()).await {
                Ok(()) => Ok(PeerResponse::Pong),
                Err(_) => Err(Refusal::Stopped),
            },
        }
    }

    async fn pre_vote(
        &self,
        node: NodeId,
        request: VoteRequest<TypeConfig>,
    ) -> Result<PeerResponse, Refusal> {
        let last_log_id = request.last_log_id;
        // During a pause, openraft's leader lease expires although the leader is well.
        let trusts_leader = self.group.quiescence.trusts_leader();
        self.group.quiescence.record_request();
        let mut result = self.group.raft.pre_vote(request).await;
        if let Ok(response) = &mut result {
            let candidate = Candidate { last_log_id, node };
            response.vote_granted =
                response.vote_granted && !trusts_leader && self.group.tie_break.grant(candidate);
        }
        vote_response(result)
    }

    async fn append(&self, from: NodeId, append: Append) -> Result<PeerResponse, Refusal> {
        check::check_append::<C>(from, &append)?;
        let entries = append.entries.into_iter().map(WireEntry::into_entry);
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: append.vote.into(),
            prev_log_id: append.prev_log_id.map(LogId::from),
            entries: entries.collect(),
            leader_commit: append.leader_commit.map(LogId::from),
        };
        let result = self.group.raft.append_entries(request).await;
        match result.map_err(|_| Refusal::Stopped)? {
            Ok(_) => {
                self.group.quiescence.on_append(append.is_quiescent);
                Ok(PeerResponse::Appended)
            }
            Err(AppendError::Conflict { .. }) => Ok(PeerResponse::Conflict),
            Err(AppendError::HigherVote(vote)) => {
                Ok(PeerResponse::HigherVote(WireVote::from(&vote)))
            }
        }
    }

    async fn begin_snapshot(
        &self,
        from: NodeId,
        begin: SnapshotBegin,
    ) -> Result<PeerResponse, Refusal> {
        let current_vote = self.group.raft.server_metrics().borrow_watched().vote;
        if current_vote > Vote::from(begin.vote) {
            // Reject a stale leader now rather than after the whole transfer. Despite its name,
            // `SnapshotFinished` means "not installed" if it carries a vote higher than the
            // sender's.
            let vote = WireVote::from(&current_vote);
            return Ok(PeerResponse::SnapshotFinished { vote });
        }
        self.installer.begin(from, begin).await
    }

    /// Queues a proposal and waits for its outcome. The node that made the proposal need not be the
    /// sender: peers also relay requests from nodes outside the Raft group.
    async fn propose(&self, bytes: &[u8], urgency: Urgency) -> Result<PeerResponse, Refusal> {
        Refusal::check_size(bytes.len(), MAX_REQUEST_BYTES)?;
        let request = wire::decode_request::<C>(bytes)?;
        self.group.wake().await;
        let submission = self.leader_queue.submit(request, bytes.len(), urgency);
        // After `call_timeout`, the sender gives up on this RPC and retries, so waiting longer is
        // pointless. The request stays queued: the queue recognises the retry as a duplicate and
        // gives it the original's outcome.
        let result = tokio::time::timeout(self.group.call_timeout(), submission).await;
        let outcome = result.map_err(|_| Refusal::NoQuorum)??;
        Ok(PeerResponse::Proposed {
            outcome: wire::encode_outcome::<C>(&outcome),
        })
    }
}

fn vote_response(
    result: Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>>,
) -> Result<PeerResponse, Refusal> {
    let response = result.map_err(|_| Refusal::Stopped)?;
    Ok(PeerResponse::Voted {
        vote: WireVote::from(&response.vote),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(WireLogId::from),
    })
}

#[cfg(test)]
#[path = "server_tests.rs"]
mod tests;
