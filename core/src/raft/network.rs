//! openraft's network layer: sends Raft's RPCs to the other members of the group.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{self, BoxFuture, Either, select};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, RaftNetworkFactory, RaftNetworkV2};
use quorate_model::ids::NodeId;
use quorate_raft_store::{SnapshotFile, StoreError, StoreHealth};
use quorate_transport::Link;
use tokio::sync::Semaphore;

use crate::raft::check_quorum::QuorumGate;
use crate::raft::peer::Peer;
use crate::raft::quiescence::Quiescence;
use crate::raft::snapshot::sender;
use crate::raft::tie_break::{Candidate, TieBreak};
use crate::raft::types::{GroupKind, LogId, Snapshot, TypeConfig, Vote};
use crate::raft::wire::message::{Append, PeerRequest, PeerResponse, RequestVote};
use crate::raft::wire::raft::{WireEntry, WireLogId, WireVote};

type CallResult<T> = Result<T, RPCError<TypeConfig>>;

/// Appends in flight to one peer.
const PIPELINE_DEPTH: usize = 4;
/// Bytes in flight to one peer. A larger append is sent alone, so that appends do not compete for a
/// slow link and all time out.
const PIPELINE_BYTES: u32 = 256 * 1024;
/// An append's timeout grows with the bytes in flight, by `MAX_TRANSFER_TIME` at this many.
/// Heartbeats are sent separately meanwhile.
const LARGE_TRANSFER_BYTES: u32 = 64 * 1024;
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(5);

pub(crate) struct PeerNetworkFactory {
    pub(crate) link: Arc<dyn Link>,
    /// Size limit for a whole encoded message.
    pub(crate) max_message_bytes: usize,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) quorum_gate: QuorumGate,
    pub(crate) tie_break: TieBreak,
    pub(crate) quiescence: Arc<Quiescence>,
    pub(crate) kind: GroupKind,
    pub(crate) store_health: StoreHealth,
}

pub(crate) struct PeerNetwork {
    peer: Peer,
    heartbeat_interval: Duration,
    quorum_gate: QuorumGate,
    tie_break: TieBreak,
    quiescence: Arc<Quiescence>,
    kind: GroupKind,
    store_health: StoreHealth,
    /// One permit for each of `PIPELINE_BYTES`.
    window: Semaphore,
}

impl RaftNetworkFactory<TypeConfig> for PeerNetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> PeerNetwork {
        let node = NodeId::new(target);
        PeerNetwork {
            peer: Peer::new(node, Arc::clone(&self.link), self.max_message_bytes),
            heartbeat_interval: self.heartbeat_interval,
            quorum_gate: self.quorum_gate.clone(),
            tie_break: self.tie_break.clone(),
            quiescence: Arc::clone(&self.quiescence),
            kind: self.kind,
            store_health: self.store_health.clone(),
            window: Semaphore::new(PIPELINE_BYTES as usize),
        }
    }
}

/// An encoded AppendEntries request, with the log IDs that its response refers to.
struct EncodedAppend {
    request: Bytes,
    vote: Vote,
    prev_log_id: Option<LogId>,
    last_log_id: Option<LogId>,
}

impl EncodedAppend {
    fn new(rpc: &AppendEntriesRequest<TypeConfig>, quiescence: &Quiescence) -> Self {
        let request = PeerRequest::Append(Append {
            vote: WireVote::from(&rpc.vote),
            prev_log_id: rpc.prev_log_id.as_ref().map(WireLogId::from),
            entries: rpc.entries.iter().map(WireEntry::from_entry).collect(),
            leader_commit: rpc.leader_commit.as_ref().map(WireLogId::from),
            is_quiescent: quiescence.is_quiescent(),
        });
        let last_entry = rpc.entries.last().map(|entry| entry.log_id);
        Self {
            request: request.encode(),
            vote: rpc.vote,
            prev_log_id: rpc.prev_log_id,
            last_log_id: last_entry.or(rpc.prev_log_id),
        }
    }
}

impl PeerNetwork {
    async fn append(&self, append: &EncodedAppend) -> CallResult<AppendResult<TypeConfig>> {
        let admitted = self.quorum_gate.admit(&self.peer).await;
        admitted.map_err(|lost| Unreachable::new(&lost))?;
        let timeout = self.append_timeout(append);
        let request = append.request.clone();
        // Read before sending: a later acknowledgement would not contradict a conflict.
        let acknowledged = self
            .quorum_gate
            .acknowledged_by(self.peer.node, append.vote);
        let response = self.peer.call_encoded(request, timeout).await?;
        self.quorum_gate.record_response(self.peer.node);
        match (response, append.prev_log_id) {
            (PeerResponse::Appended, _) => Ok(Ok(append.last_log_id)),
            // An append to the start of the log cannot conflict; openraft would panic.
            (PeerResponse::Conflict, Some(log_id)) => {
                if Some(log_id) > acknowledged {
                    return Ok(Err(AppendError::Conflict { log_id, hint: None }));
                }
                // The follower has lost data, and perhaps votes too, so it must rebuild itself. If
                // this call fails, the next heartbeat repeats it.
                let vote = WireVote::from(&append.vote);
                let reverted = PeerRequest::LogReverted { vote };
                self.peer.call(&reverted, timeout).await?;
                Err(self.peer.unexpected_response().into())
            }
            (PeerResponse::HigherVote(vote), _) if Vote::from(vote) > append.vote => {
                Ok(Err(AppendError::HigherVote(vote.into())))
            }
            _ => Err(self.peer.unexpected_response().into()),
        }
    }

    /// An append that times out still occupies the link. If a slow link were enough to cause that,
    /// each retry would wait behind the earlier attempts, and the follower would never catch up.
    fn append_timeout(&self, append: &EncodedAppend) -> Duration {
        let in_flight = PIPELINE_BYTES as usize - self.window.available_permits();
        let bytes = in_flight.max(append.request.len());
        let bytes = bytes.min(LARGE_TRANSFER_BYTES as usize) as u32;
        self.heartbeat_interval * 3 + MAX_TRANSFER_TIME * bytes / LARGE_TRANSFER_BYTES
    }

    /// Sends appends without waiting for earlier responses, and yields the responses in order.
    /// openraft drops the stream after the first error or rejection.
    fn pipeline(
        &self,
        appends: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send,
    ) -> impl Stream<Item = CallResult<AppendResult<TypeConfig>>> + Send {
        let appends = appends.enumerate().filter(|(position, rpc)| {
            // After its first request, a stream omits the entries only to pass on the commit index.
            // A shard's followers get that with the next entry or heartbeat instead.
            let is_commit_only = *position > 0 && rpc.entries.is_empty();
            let is_needed = !is_commit_only || self.kind == GroupKind::Metadata;
            future::ready(is_needed || self.check_not_stuck(*position, rpc).is_err())
        });
        let responses = appends.map(move |(position, rpc)| {
            let progress = self.check_not_stuck(position, &rpc);
            // The quorum gate would hold back a replica that is catching up during a pause.
            if !rpc.entries.is_empty() {
                self.quiescence.record_request();
            }
            let append = EncodedAppend::new(&rpc, &self.quiescence);
            async move {
                if let Err(damaged) = progress {
                    return (append, Err(Unreachable::new(&damaged).into()));
                }
                let bytes = append.request.len().min(PIPELINE_BYTES as usize) as u32;
                let _permits = self.window.acquire_many(bytes).await;
                let response = self.append(&append).await;
                (append, response)
            }
        });
        let responses = run_in_order(responses).enumerate();
        responses.then(move |(position, (append, response))| async move {
            match response? {
                // A link may reorder calls, so this append may have overtaken the previous one,
                // which has since succeeded. openraft would take the conflict for a lost log.
                Err(AppendError::Conflict { .. }) if position > 0 => self.append(&append).await,
                result => Ok(result),
            }
        })
    }

    /// Ends a stream that waits for a damaged entry. While it lasts, openraft neither purges that
    /// entry nor sends a snapshot in its place.
    fn check_not_stuck(
        &self,
        position: usize,
        rpc: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), StoreError> {
        let next = rpc.prev_log_id.map_or(0, |previous| previous.index + 1);
        let is_idle = position > 0 && rpc.entries.is_empty();
        if is_idle && self.store_health.damage().entries.contains_key(&next) {
            let location = format!("log entry {next}");
            return Err(StoreError::Damaged { location });
        }
        Ok(())
    }

    async fn request_vote(
        &self,
        request: PeerRequest,
        option: RPCOption,
    ) -> CallResult<VoteResponse<TypeConfig>> {
        let response = self.peer.call(&request, option.hard_ttl()).await?;
        self.quorum_gate.record_response(self.peer.node);
        match response {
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
}

/// Runs up to `PIPELINE_DEPTH` of the `calls` at a time, and yields their results in order.
/// `StreamExt::buffered` would wake its own task after starting a call.
fn run_in_order<F: Future>(calls: impl Stream<Item = F>) -> impl Stream<Item = F::Output> {
    let mut calls = Box::pin(calls.fuse());
    let mut running = VecDeque::new();
    futures::stream::poll_fn(move |cx| {
        while running.len() < PIPELINE_DEPTH
            && let Poll::Ready(Some(call)) = calls.poll_next_unpin(cx)
        {
            running.push_back(Box::pin(future::maybe_done(call)));
        }
        for call in &mut running {
            let _ = call.as_mut().poll(cx);
        }
        let oldest = running.front_mut();
        if let Some(result) = oldest.and_then(|call| call.as_mut().take_output()) {
            running.pop_front();
            return Poll::Ready(Some(result));
        }
        if running.is_empty() && calls.is_done() {
            return Poll::Ready(None);
        }
        Poll::Pending
    })
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> CallResult<AppendResult<TypeConfig>> {
        self.append(&EncodedAppend::new(&rpc, &self.quiescence))
            .await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        appends: S,
        _: RPCOption,
    ) -> BoxFuture<'s, CallResult<BoxStream<'s, CallResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(future::ok(self.pipeline(appends).boxed()))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> CallResult<VoteResponse<TypeConfig>> {
        let request = PeerRequest::Vote(RequestVote::from(&rpc));
        self.request_vote(request, option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> CallResult<VoteResponse<TypeConfig>> {
        let local = Candidate {
            last_log_id: rpc.last_log_id,
            node: NodeId::new(rpc.vote.leader_id.voted_for),
        };
        let campaign = self.tie_break.campaign(local);
        campaign.map_err(|other| Unreachable::new(&other))?;
        let request = PeerRequest::PreVote(RequestVote::from(&rpc));
        self.request_vote(request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let transfer = std::pin::pin!(sender::send(&self.peer, vote, snapshot));
        match select(std::pin::pin!(cancel), transfer).await {
            Either::Left((closed, _)) => Err(closed.into()),
            Either::Right((result, _)) => result,
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> CallResult<TransferLeaderResponse<TypeConfig>> {
        let request = PeerRequest::TransferLeader {
            vote: WireVote::from(rpc.from_leader()),
            successor: *rpc.to_node_id(),
            last_log_id: rpc.last_log_id().map(WireLogId::from),
        };
        // openraft only logs the outcome. A failed transfer ends in an ordinary election.
        self.peer.call(&request, option.hard_ttl()).await?;
        Ok(Ok(()))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(self.heartbeat_interval)))
    }
}

#[cfg(test)]
#[path = "network_tests.rs"]
mod tests;
