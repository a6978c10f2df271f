//! The task that serves a follower's snapshot requests, one at a time.
//!
//! A request runs to completion even if its RPC is cancelled, so that the leader's retry finds the
//! result instead of sending the snapshot again.

use std::sync::Arc;
use std::time::Duration;

use openraft::LogIdOptionExt as _;
use quorate_model::ids::NodeId;
use quorate_raft_store::SnapshotStore;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::WINDOW_CHUNKS;
use super::receiver::{SnapshotReceiver, ValidatorFactory};
use crate::raft::group::Group;
use crate::raft::types::{Raft, Snapshot, TypeConfig, Vote};
use crate::raft::wire::message::{PeerResponse, Refusal, SnapshotBegin, SnapshotChunk};
use crate::raft::wire::raft::WireVote;

/// A transfer that receives no request for this long is abandoned, and its chunks are deleted.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a response waits for an installation. Must stay below the sender's call timeout.
const INSTALL_WAIT: Duration = Duration::from_secs(1);

enum Request {
    Begin(SnapshotBegin),
    Chunk(SnapshotChunk),
    Finish { transfer_id: u64 },
}

struct Call {
    from: NodeId,
    request: Request,
    reply: oneshot::Sender<Result<PeerResponse, Refusal>>,
}

/// Passes requests to the [`Installer`]. Callers wait while its queue is full.
pub(crate) struct InstallerHandle {
    calls: mpsc::Sender<Call>,
}

pub(crate) struct Installer {
    group: Arc<Group>,
    store: Arc<SnapshotStore<TypeConfig>>,
    receiver: SnapshotReceiver,
    calls: mpsc::Receiver<Call>,
}

impl InstallerHandle {
    pub(crate) async fn begin(
        &self,
        from: NodeId,
        begin: SnapshotBegin,
    ) -> Result<PeerResponse, Refusal> {
        self.call(from, Request::Begin(begin)).await
    }

    pub(crate) async fn chunk(
        &self,
        from: NodeId,
        chunk: SnapshotChunk,
    ) -> Result<PeerResponse, Refusal> {
        self.call(from, Request::Chunk(chunk)).await
    }

    pub(crate) async fn finish(
        &self,
        from: NodeId,
        transfer_id: u64,
    ) -> Result<PeerResponse, Refusal> {
        let call = self.call(from, Request::Finish { transfer_id });
        let result = timeout(INSTALL_WAIT, call).await;
        result.unwrap_or(Ok(PeerResponse::SnapshotInstalling))
    }

    async fn call(&self, from: NodeId, request: Request) -> Result<PeerResponse, Refusal> {
        let (reply, response) = oneshot::channel();
        let call = Call {
            from,
            request,
            reply,
        };
        self.calls.send(call).await.map_err(|_| Refusal::Stopped)?;
        response.await.map_err(|_| Refusal::Stopped)?
    }
}

impl Installer {
    pub(crate) fn new(
        group: Arc<Group>,
        store: Arc<SnapshotStore<TypeConfig>>,
        new_validator: ValidatorFactory,
    ) -> (InstallerHandle, Self) {
        let (sender, calls) = mpsc::channel(WINDOW_CHUNKS);
        let handle = InstallerHandle { calls: sender };
        let installer = Self {
            group,
            receiver: SnapshotReceiver::new(Arc::clone(&store), new_validator),
            store,
            calls,
        };
        (handle, installer)
    }

    /// Runs until the replica stops.
    pub(crate) async fn run(mut self) {
        let stop = self.group.stop.clone();
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = self.serve_calls() => {}
        }
    }

    async fn serve_calls(&mut self) {
        loop {
            let next = timeout(IDLE_TIMEOUT, self.calls.recv()).await;
            match next {
                Ok(Some(call)) => {
                    let response = self.serve(call.from, call.request).await;
                    // The RPC may have been cancelled.
                    let _ = call.reply.send(response);
                }
                Ok(None) => return,
                Err(_) => self.receiver.abandon(),
            }
            // The store reports its failure to the supervisor.
            let _ = self.store.delete_unused().await;
        }
    }

    async fn serve(&mut self, from: NodeId, request: Request) -> Result<PeerResponse, Refusal> {
        let transfer_id = match &request {
            Request::Begin(begin) => begin.transfer_id,
            Request::Chunk(chunk) => chunk.transfer_id,
            Request::Finish { transfer_id } => *transfer_id,
        };
        if let Some(vote) = self.receiver.installed_vote(from, transfer_id) {
            return Ok(PeerResponse::SnapshotFinished { vote });
        }
        let index = match request {
            Request::Begin(begin) => self.receiver.begin(from, begin)?,
            Request::Chunk(chunk) => self.receiver.receive_chunk(from, chunk).await?,
            Request::Finish { .. } => return self.finish(from, transfer_id).await,
        };
        Ok(PeerResponse::SnapshotNext { index })
    }

    async fn finish(&mut self, from: NodeId, transfer_id: u64) -> Result<PeerResponse, Refusal> {
        let (sender_vote, snapshot) = self.receiver.finish(from, transfer_id).await?;
        let own_vote = install(&self.group.raft, sender_vote, snapshot).await?;
        let vote = WireVote::from(&own_vote);
        // A vote higher than the sender's means that openraft rejected the snapshot.
        if own_vote <= sender_vote {
            self.receiver.record_installed(from, transfer_id, vote);
        }
        Ok(PeerResponse::SnapshotFinished { vote })
    }
}

/// Installs a snapshot from the leader with `vote`, and returns this node's vote afterwards.
async fn install(raft: &Raft, vote: Vote, snapshot: Snapshot) -> Result<Vote, Refusal> {
    let last_log_id = snapshot.meta.last_log_id;
    let committed = raft.with_raft_state(|state| state.local_committed().copied());
    let committed = committed.await.map_err(|_| Refusal::Stopped)?;
    // Only a faulty peer sends such a snapshot, on which openraft would panic.
    if last_log_id > committed && last_log_id.index() <= committed.index() {
        let detail = String::from("the snapshot contradicts a committed entry");
        return Err(Refusal::Malformed { detail });
    }
    let response = raft.install_full_snapshot(vote, snapshot).await;
    Ok(response.map_err(|_| Refusal::Stopped)?.vote)
}
