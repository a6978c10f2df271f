//! Sends a Raft snapshot to one peer. Chunks are read from disk just before they are sent.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use openraft::errors::{StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;
use quorate_raft_store::SnapshotFile;
use tokio::sync::Semaphore;

use super::WINDOW_CHUNKS;
use crate::raft::peer::{Peer, PeerError};
use crate::raft::types::{Snapshot, TypeConfig, Vote};
use crate::raft::wire::message::{PeerRequest, PeerResponse, SnapshotBegin, SnapshotChunk};
use crate::raft::wire::raft::{WireSnapshotMeta, WireVote};

/// Bytes in flight. A larger chunk is sent alone, so that chunks do not compete for a slow link and
/// all time out.
const WINDOW_BYTES: usize = 512 * 1024;
/// Multiplied by the number of the attempt, in case the link is merely slow.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Consecutive network failures after which the transfer is abandoned. openraft restarts the
/// transfer after a backoff, and it resumes where it stopped.
const MAX_ATTEMPTS: u32 = 3;

pub(crate) async fn send(
    peer: &Peer,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
    let file = &snapshot.snapshot;
    let transfer_id = transfer_id_from_digest(file.digest());
    let begin = PeerRequest::SnapshotBegin(SnapshotBegin {
        transfer_id,
        vote: WireVote::from(&vote),
        meta: WireSnapshotMeta::from(&snapshot.meta),
        chunk_count: file.chunk_count() as u64,
        total_bytes: file.total_bytes(),
        digest: file.digest(),
    });
    let first_index = match call_with_retries(peer, begin.encode()).await? {
        PeerResponse::SnapshotNext { index } => usize::try_from(index).unwrap_or(usize::MAX),
        PeerResponse::SnapshotFinished { vote } => return Ok(SnapshotResponse::new(vote.into())),
        _ => return Err(peer.unexpected_response().into()),
    };
    let window = Semaphore::new(WINDOW_BYTES);
    let window = &window;
    // `buffered` completes in order, so no chunk is `WINDOW_CHUNKS` ahead of an unacknowledged one.
    let mut results = stream::iter(first_index..file.chunk_count())
        .map(move |index| send_chunk(peer, file, index, window))
        .buffered(WINDOW_CHUNKS)
        .boxed();
    while let Some(result) = results.next().await {
        result?;
    }
    let finish = PeerRequest::SnapshotFinish { transfer_id }.encode();
    loop {
        match call_with_retries(peer, finish.clone()).await? {
            PeerResponse::SnapshotInstalling => {}
            PeerResponse::SnapshotFinished { vote } => {
                return Ok(SnapshotResponse::new(vote.into()));
            }
            _ => return Err(peer.unexpected_response().into()),
        }
    }
}

async fn send_chunk(
    peer: &Peer,
    file: &SnapshotFile,
    index: usize,
    window: &Semaphore,
) -> Result<(), StreamingError<TypeConfig>> {
    // The store reports disk failures itself.
    let bytes = file.read_chunk(index).await;
    let request = PeerRequest::SnapshotChunk(SnapshotChunk {
        transfer_id: transfer_id_from_digest(file.digest()),
        index: index as u64,
        bytes: bytes.map_err(|error| chunk_read_error(&error))?,
    })
    .encode();
    let permit_count = request.len().min(WINDOW_BYTES) as u32;
    let _permits = window.acquire_many(permit_count).await;
    match call_with_retries(peer, request).await? {
        PeerResponse::SnapshotNext { .. } => Ok(()),
        _ => Err(peer.unexpected_response().into()),
    }
}

async fn call_with_retries(peer: &Peer, request: Bytes) -> Result<PeerResponse, PeerError> {
    let mut attempt = 1;
    loop {
        match peer
            .call_encoded(request.clone(), CALL_TIMEOUT * attempt)
            .await
        {
            Err(PeerError::Link(_)) if attempt < MAX_ATTEMPTS => attempt += 1,
            result => return result,
        }
    }
}

/// Derives the ID from the content, so that a new leader can resume a transfer of the same
/// snapshot.
fn transfer_id_from_digest(digest: u128) -> u64 {
    (digest ^ (digest >> 64)) as u64
}

/// Not a storage error, on which openraft would shut down.
fn chunk_read_error(error: &quorate_raft_store::StoreError) -> StreamingError<TypeConfig> {
    Unreachable::new(error).into()
}
