//! Sends a Raft snapshot to one peer, chunk by chunk.
//!
//! ```text
//! Begin (sizes, digest) -> Next 0 -> Chunk 0 -> Next 1 -> ... -> Finish -> Finished
//! ```
//!
//! Each response names the chunk that the receiver expects next, so retries are idempotent and an
//! interrupted transfer resumes where it stopped.

use std::time::Duration;

use openraft::errors::{StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;

use crate::raft::peer::{Peer, PeerError};
use crate::raft::types::{Snapshot, TypeConfig, Vote};
use crate::raft::wire::message::{PeerRequest, PeerResponse, SnapshotBegin, SnapshotChunk};
use crate::raft::wire::raft::{WireSnapshotMeta, WireVote};

const CHUNK_TIMEOUT: Duration = Duration::from_secs(2);
/// Installing includes writing the whole snapshot to the receiver's disk. If that takes longer than
/// this timeout, the retried request waits for the installation already in progress.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Consecutive network failures after which the transfer is abandoned. openraft restarts the
/// transfer after a backoff.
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
    let mut response = call_with_retries(peer, &begin, CHUNK_TIMEOUT).await?;
    let mut min_index = 0;
    loop {
        let next_index = match response {
            // The index must advance, or a faulty peer could request the same chunk forever.
            PeerResponse::SnapshotNext { index } if index >= min_index => index,
            PeerResponse::SnapshotFinished { vote } => {
                return Ok(SnapshotResponse::new(vote.into()));
            }
            _ => return Err(peer.unexpected_response().into()),
        };
        min_index = next_index.saturating_add(1);
        response = if next_index == file.chunk_count() as u64 {
            let finish = PeerRequest::SnapshotFinish { transfer_id };
            call_with_retries(peer, &finish, INSTALL_TIMEOUT).await?
        } else {
            // The snapshot may just have been replaced, in which case the next attempt sends the
            // new one. The store reports real disk failures itself.
            let bytes = file.chunk(usize::try_from(next_index).unwrap_or(usize::MAX));
            let chunk = PeerRequest::SnapshotChunk(SnapshotChunk {
                transfer_id,
                index: next_index,
                bytes: bytes.map_err(|error| chunk_read_error(&error))?.to_vec(),
            });
            call_with_retries(peer, &chunk, CHUNK_TIMEOUT).await?
        };
    }
}

async fn call_with_retries(
    peer: &Peer,
    request: &PeerRequest,
    timeout: Duration,
) -> Result<PeerResponse, PeerError> {
    let encoded = request.encode();
    let mut attempt = 1;
    loop {
        match peer.call_encoded(encoded.clone(), timeout).await {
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
