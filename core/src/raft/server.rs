//! The serving side of a link: what other cores ask of this one.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::Snapshot;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};
use quorate_model::ids::NodeId;
use quorate_model::protocol::wire;
use tokio::sync::{Mutex, mpsc};

use crate::raft::election::campaign::CampaignTrigger;
use crate::raft::group::Group;
use crate::raft::propose::leader_queue::{LeaderQueue, MAX_REQUEST_BYTES};
use crate::raft::read::rounds::ReadRounds;
use crate::raft::snapshot::receiver::{SnapshotReceiver, ValidatorFactory};
use crate::raft::types::{LogId, TypeConfig, Vote};
use crate::raft::wire::check;
use crate::raft::wire::message::{Append, PeerRequest, PeerResponse, Refusal, SnapshotBegin};
use crate::raft::wire::raft::{WireLogId, WireVote};

pub(crate) struct PeerServer {
    group: Arc<Group>,
    intake: Arc<LeaderQueue>,
    /// Readers that wait for this node as the leader.
    leading: ReadRounds,
    rivals: Arc<CampaignTrigger>,
    takeover: mpsc::Sender<NodeId>,
    receiver: Arc<Mutex<SnapshotReceiver>>,
}

impl PeerServer {
    pub(crate) fn new(
        group: Arc<Group>,
        intake: Arc<LeaderQueue>,
        leading: ReadRounds,
        rivals: Arc<CampaignTrigger>,
        (takeover, check): (mpsc::Sender<NodeId>, ValidatorFactory),
    ) -> Self {
        let limit = group.config.limits.snapshot_bytes;
        Self {
            group,
            intake,
            leading,
            rivals,
            takeover,
            receiver: Arc::new(Mutex::new(SnapshotReceiver::new(limit, check))),
        }
    }

    /// Answers whatever arrives; what is no request is refused.
    pub(crate) async fn handle(&self, from: NodeId, request: &[u8]) -> Bytes {
        let response = match self.serve(from, request).await {
            Ok(response) => response,
            Err(refusal) => PeerResponse::Refused(refusal),
        };
        response.encode()
    }

    async fn serve(&self, from: NodeId, request: &[u8]) -> Result<PeerResponse, Refusal> {
        let limit = self.group.config.limits.message_bytes;
        match PeerRequest::decode(request, limit)? {
            PeerRequest::Append(append) => self.append(from, append).await,
            PeerRequest::Vote { vote, last } => self.vote(from, vote, last).await,
            PeerRequest::SnapshotBegin(begin) => self.begin_snapshot(from, begin).await,
            PeerRequest::SnapshotChunk(chunk) => {
                let index = self.receiver.lock().await.chunk(from, chunk)?;
                Ok(PeerResponse::SnapshotNext { index })
            }
            PeerRequest::SnapshotFinish { transfer } => self.install(from, transfer).await,
            PeerRequest::Propose { request } => self.propose(&request).await,
            PeerRequest::ReadIndex => {
                let applied = self.leading.join().await?;
                Ok(PeerResponse::ReadIndex { applied })
            }
            PeerRequest::TakeOver => self.take_over(from),
        }
    }

    async fn append(&self, from: NodeId, append: Append) -> Result<PeerResponse, Refusal> {
        check::check_append(from, &append)?;
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: append.vote.into(),
            prev_log_id: append.previous.map(LogId::from),
            entries: append
                .entries
                .into_iter()
                .map(|entry| entry.into_entry())
                .collect(),
            leader_commit: append.committed.map(LogId::from),
        };
        let appended = self.group.raft.append_entries(request).await;
        if let Ok(AppendEntriesResponse::Success | AppendEntriesResponse::Conflict) = appended {
            self.rivals.note_leader();
        }
        match appended {
            Ok(AppendEntriesResponse::Success) => Ok(PeerResponse::Appended),
            Ok(AppendEntriesResponse::Conflict) => Ok(PeerResponse::Conflict),
            Ok(AppendEntriesResponse::HigherVote(vote)) => {
                Ok(PeerResponse::HigherVote(WireVote::from(&vote)))
            }
            // A follower takes all entries or none.
            Ok(AppendEntriesResponse::PartialSuccess(_)) | Err(_) => Err(Refusal::Stopped),
        }
    }

    async fn vote(
        &self,
        from: NodeId,
        vote: WireVote,
        last: Option<WireLogId>,
    ) -> Result<PeerResponse, Refusal> {
        check::check_candidate(from, vote)?;
        let (candidate, last) = (Vote::from(vote), last.map(LogId::from));
        let request = VoteRequest::new(candidate, last);
        let answer = self
            .group
            .raft
            .vote(request)
            .await
            .map_err(|_| Refusal::Stopped)?;
        if !answer.vote_granted && last < answer.last_log_id {
            self.rivals.note_refused(candidate);
        }
        Ok(PeerResponse::Voted {
            vote: WireVote::from(&answer.vote),
            granted: answer.vote_granted,
            last: answer.last_log_id.as_ref().map(WireLogId::from),
        })
    }

    async fn begin_snapshot(
        &self,
        from: NodeId,
        begin: SnapshotBegin,
    ) -> Result<PeerResponse, Refusal> {
        let known = self.group.raft.server_metrics().borrow().vote;
        if known > Vote::from(begin.vote) {
            // Told at the start rather than after the whole transfer.
            let vote = WireVote::from(&known);
            return Ok(PeerResponse::SnapshotInstalled { vote });
        }
        let mut receiver = self.receiver.lock().await;
        match receiver.installed(from, begin.transfer) {
            Some(vote) => Ok(PeerResponse::SnapshotInstalled { vote }),
            None => {
                let index = receiver.begin(from, begin)?;
                Ok(PeerResponse::SnapshotNext { index })
            }
        }
    }

    /// The receiver stays locked: a repeated call waits for the first one.
    async fn install(&self, from: NodeId, transfer: u64) -> Result<PeerResponse, Refusal> {
        let mut receiver = Arc::clone(&self.receiver).lock_owned().await;
        if let Some(vote) = receiver.installed(from, transfer) {
            return Ok(PeerResponse::SnapshotInstalled { vote });
        }
        let received = receiver.finish(from, transfer)?;
        let snapshot = Snapshot::<TypeConfig> {
            meta: received.meta,
            snapshot: Box::new(received.file),
        };
        let (raft, rivals) = (self.group.raft.clone(), Arc::clone(&self.rivals));
        // Installing may outlast the call. A task finishes it even if the call is cancelled, so
        // that the leader's retry finds the result instead of sending the snapshot again.
        let installation = crate::spawn(async move {
            let installed = raft.install_full_snapshot(received.vote, snapshot).await;
            let vote = installed.map_err(|_| Refusal::Stopped)?.vote;
            // A later vote than the sender's means that openraft refused.
            if vote <= received.vote {
                rivals.note_leader();
                receiver.note_installed(from, transfer, WireVote::from(&vote));
            }
            let vote = WireVote::from(&vote);
            Ok(PeerResponse::SnapshotInstalled { vote })
        });
        installation.await.map_err(|_| Refusal::Stopped)?
    }

    /// Only a leader gives its lead away.
    fn take_over(&self, from: NodeId) -> Result<PeerResponse, Refusal> {
        let leader = self.group.leader();
        if leader != Some(from) {
            let leader = leader.map(NodeId::get);
            return Err(Refusal::NotLeader { leader });
        }
        // Full means that it is being done.
        let _ = self.takeover.try_send(from);
        Ok(PeerResponse::TakingOver)
    }

    /// A core speaks for itself and for the replicants that follow it.
    async fn propose(&self, bytes: &[u8]) -> Result<PeerResponse, Refusal> {
        if bytes.len() > MAX_REQUEST_BYTES {
            return Err(Refusal::TooLarge {
                bytes: bytes.len() as u64,
                limit: MAX_REQUEST_BYTES as u64,
            });
        }
        let request = wire::decode_request(bytes)?;
        // The caller asks again after that time; its retry joins this request.
        let answer = self.intake.submit(request, Some(bytes.len()));
        let answer = tokio::time::timeout(self.group.call_timeout(), answer).await;
        let outcome = answer.map_err(|_| Refusal::NoQuorum)??;
        Ok(PeerResponse::Proposed {
            outcome: wire::encode_outcome(&outcome),
        })
    }
}

#[cfg(test)]
#[path = "server_tests.rs"]
mod tests;

impl fmt::Debug for PeerServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerServer")
            .field("group", &self.group)
            .finish_non_exhaustive()
    }
}
