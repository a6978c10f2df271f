//! openraft's network layer: sends AppendEntries, vote and snapshot RPCs to the other Raft members.

use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Either, select};
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, RaftNetwork, RaftNetworkFactory, Snapshot};
use quorate_model::ids::NodeId;
use quorate_transport::Link;

use crate::raft::election::check_quorum::QuorumGate;
use crate::raft::election::higher_vote::{HigherVoteSeen, HigherVotes};
use crate::raft::peer::{Peer, PeerError};
use crate::raft::snapshot::sender;
use crate::raft::types::{LogId, TypeConfig, Vote};
use crate::raft::wire::message::{Append, PeerRequest, PeerResponse};
use crate::raft::wire::raft::{WireEntry, WireLogId, WireVote};

type CallError = RPCError<u64, EmptyNode, RaftError<u64>>;

/// Appends larger than this may take longer to transfer than openraft waits for a response.
const LARGE_APPEND_BYTES: usize = 64 * 1024;
/// Total timeout for a large append, across openraft's retries.
const LARGE_APPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates a [`PeerNetwork`] for each node that openraft contacts.
pub(crate) struct PeerNetworkFactory {
    /// Carries encoded requests to other nodes.
    pub(crate) link: Arc<dyn Link>,
    /// Size limit for a whole encoded message.
    pub(crate) max_message_bytes: usize,
    /// Size limit for the entry payloads in one append. A single entry may exceed it.
    pub(crate) max_append_bytes: usize,
    /// Delay before openraft contacts an unreachable peer again.
    pub(crate) backoff: Duration,
    /// Delivers the higher votes (later terms, for example) that peers report to openraft, without
    /// triggering the crash described at `report_higher_vote`.
    pub(crate) higher_votes: HigherVotes,
    /// Blocks appends while this leader has no quorum, so that the followers can elect another.
    pub(crate) quorum_gate: QuorumGate,
}

/// openraft's RPC client for one peer.
///
/// openraft 0.9 cancels an append after one heartbeat interval and sends it again. That works for
/// small appends: the retry finds the entries in the follower's log and succeeds at once. A large
/// append would never complete, so its call is stored here and survives the cancellation. The retry
/// resumes waiting for the stored call, and sends a heartbeat to keep the follower from starting an
/// election.
pub(crate) struct PeerNetwork {
    peer: Peer,
    max_append_bytes: usize,
    backoff: Duration,
    higher_votes: HigherVotes,
    quorum_gate: QuorumGate,
    large_append: Mutex<Option<LargeAppend>>,
}

/// A large append in flight, with the fields needed to recognise openraft's retry of it.
struct LargeAppend {
    vote: WireVote,
    prev_log_id: Option<WireLogId>,
    last_log_id: LogId,
    call: BoxFuture<'static, Result<PeerResponse, PeerError>>,
}

impl RaftNetworkFactory<TypeConfig> for PeerNetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> PeerNetwork {
        let node = NodeId::new(target);
        PeerNetwork {
            peer: Peer::new(node, Arc::clone(&self.link), self.max_message_bytes),
            max_append_bytes: self.max_append_bytes,
            backoff: self.backoff,
            higher_votes: self.higher_votes.clone(),
            quorum_gate: self.quorum_gate.clone(),
            large_append: Mutex::new(None),
        }
    }
}

impl PeerNetwork {
    /// Returns the leading entries that fit into one message (always at least the first) and their
    /// payload size.
    fn entries_within_limit(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
    ) -> (Vec<WireEntry>, usize) {
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in &rpc.entries {
            let size = match &entry.payload {
                openraft::EntryPayload::Normal(payload) => payload.as_slice().len(),
                openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => 0,
            };
            if !entries.is_empty() && bytes + size > self.max_append_bytes {
                break;
            }
            bytes += size;
            entries.push(WireEntry::from_entry(entry));
        }
        (entries, bytes)
    }

    async fn append_small(
        &mut self,
        message: Append,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerError> {
        self.peer.call(&PeerRequest::Append(message), timeout).await
    }

    /// Starts a large append or resumes the matching one in flight. Returns the response and the
    /// last entry that it covers, which may precede `last_log_id` on a retry.
    async fn append_large(
        &mut self,
        message: Append,
        last_log_id: LogId,
        timeout: Duration,
    ) -> Result<(PeerResponse, LogId), PeerError> {
        let resumable = self.large_append_mut().take_if(|pending| {
            pending.vote == message.vote
                && pending.prev_log_id == message.prev_log_id
                && pending.last_log_id <= last_log_id
        });
        let heartbeat = Append {
            entries: Vec::new(),
            ..message
        };
        let is_retry = resumable.is_some();
        if !is_retry {
            let (vote, prev_log_id) = (message.vote, message.prev_log_id);
            let request = PeerRequest::Append(Append {
                entries: message.entries,
                ..heartbeat
            });
            let call = start_large_append(self.peer.clone(), request.encode());
            *self.large_append_mut() = Some(LargeAppend {
                vote,
                prev_log_id,
                last_log_id,
                call,
            });
        } else {
            *self.large_append_mut() = resumable;
        }
        let peer = self.peer.clone();
        // Both branches above stored a call, so this cannot fail.
        let Some(pending) = self.large_append_mut().as_mut() else {
            return Err(peer.unexpected_response());
        };
        let acked_log_id = pending.last_log_id;
        // If openraft drops this future here, the call stays in `self` for the retry.
        let response = if is_retry {
            let request = PeerRequest::Append(heartbeat).encode();
            let heartbeat_call = std::pin::pin!(peer.call_encoded(request, timeout));
            match select(&mut pending.call, heartbeat_call).await {
                Either::Left((response, _)) => response,
                // Of the heartbeat's results, only a higher vote matters. Otherwise keep waiting
                // for the append.
                Either::Right((Ok(PeerResponse::HigherVote(vote)), _)) => {
                    Ok(PeerResponse::HigherVote(vote))
                }
                Either::Right((_, call)) => call.await,
            }
        } else {
            (&mut pending.call).await
        };
        *self.large_append_mut() = None;
        Ok((response?, acked_log_id))
    }

    /// Passes a peer's higher vote to `HigherVotes` and returns the error to give openraft in its
    /// place. openraft 0.9 can crash if it sees that vote in a replication response.
    fn report_higher_vote(&self, vote: Vote) -> HigherVoteSeen {
        self.higher_votes.report(self.peer.node, vote)
    }

    fn large_append_mut(&mut self) -> &mut Option<LargeAppend> {
        match self.large_append.get_mut() {
            Ok(pending) => pending,
            // Never locked, so never poisoned; the mutex only makes the type `Sync`.
            Err(poisoned) => poisoned.into_inner(),
        }
    }
}

fn start_large_append(
    peer: Peer,
    request: Bytes,
) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
    Box::pin(async move { peer.call_encoded(request, LARGE_APPEND_TIMEOUT).await })
}

impl RaftNetwork<TypeConfig> for PeerNetwork {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        if let Err(quorum_lost) = self.quorum_gate.check() {
            return Err(RPCError::Unreachable(Unreachable::new(&quorum_lost)));
        }
        let (entries, bytes) = self.entries_within_limit(&rpc);
        let entry_count = entries.len();
        let message = Append {
            vote: WireVote::from(&rpc.vote),
            prev_log_id: rpc.prev_log_id.as_ref().map(WireLogId::from),
            leader_commit: rpc.leader_commit.as_ref().map(WireLogId::from),
            entries,
        };
        let last_log_id = entry_count
            .checked_sub(1)
            .map(|index| rpc.entries[index].log_id);
        let (response, acked_log_id) = match last_log_id {
            Some(last_log_id) if bytes > LARGE_APPEND_BYTES => {
                let (response, acked_log_id) = self
                    .append_large(message, last_log_id, option.hard_ttl())
                    .await?;
                (response, Some(acked_log_id))
            }
            _ => {
                // New entries supersede a pending large append; a heartbeat does not.
                if last_log_id.is_some() {
                    *self.large_append_mut() = None;
                }
                let response = self.append_small(message, option.hard_ttl()).await?;
                (response, last_log_id)
            }
        };
        match response {
            PeerResponse::Appended
                if acked_log_id == rpc.entries.last().map(|entry| entry.log_id) =>
            {
                Ok(AppendEntriesResponse::Success)
            }
            // Only some of the entries were sent, because of the size limit or because an earlier,
            // shorter append was resumed. openraft sends the rest next.
            PeerResponse::Appended => Ok(AppendEntriesResponse::PartialSuccess(acked_log_id)),
            PeerResponse::Conflict => Ok(AppendEntriesResponse::Conflict),
            PeerResponse::HigherVote(vote) if Vote::from(vote) > rpc.vote => Err(
                RPCError::Unreachable(Unreachable::new(&self.report_higher_vote(vote.into()))),
            ),
            _ => Err(self.peer.unexpected_response().into()),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, CallError> {
        let request = PeerRequest::Vote {
            vote: WireVote::from(&rpc.vote),
            last_log_id: rpc.last_log_id.as_ref().map(WireLogId::from),
        };
        match self.peer.call(&request, option.hard_ttl()).await? {
            PeerResponse::Voted {
                vote,
                granted,
                last_log_id,
            } => Ok(VoteResponse::new(
                Vote::from(vote),
                last_log_id.map(LogId::from),
                granted,
            )),
            _ => Err(self.peer.unexpected_response().into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let transfer = std::pin::pin!(sender::send(&self.peer, vote, snapshot));
        match select(std::pin::pin!(cancel), transfer).await {
            Either::Left((closed, _)) => Err(closed.into()),
            Either::Right((Ok(response), _)) if response.vote > vote => {
                Err(StreamingError::Unreachable(Unreachable::new(
                    &self.report_higher_vote(response.vote),
                )))
            }
            Either::Right((result, _)) => result,
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.backoff))
    }
}

impl fmt::Debug for PeerNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerNetwork")
            .field("peer", &self.peer)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
#[path = "network_tests.rs"]
mod tests;
