//! Chunked snapshots of the state of one shard of the message log.
//!
//! The message log stores MQTT messages for persistent sessions and is split into *shards*, each a
//! Raft group. A snapshot holds the shard's offsets and the tables that deduplicate requests and
//! QoS 2 messages. It contains no messages: those stay in the shard's Raft log.
//!
//! ```text
//! Header Requests* Publishers* Unreleased* End(digest)
//! ```

use std::iter;

use rkyv::{Archive, Deserialize, Serialize};

use crate::frame::{self, Format};
use crate::ids::{Digest, Epoch, NodeId, Offset, Revision, SessionId, Timestamp};

use crate::message_log::{ShardState, UnreleasedId};
use crate::state::schema::AppliedRequest;
use crate::state::{ChunkKind, ChunkOrder, PendingChunks, Progress, RestoreError, pages};

const CHUNK_FORMAT: Format = Format::new(*b"QSHD", 1);

#[derive(Debug, Archive, Serialize, Deserialize)]
enum Chunk {
    Header {
        /// The Raft index of the last applied entry.
        revision: Revision,
        /// Hash chained over all applied entries.
        chain_hash: Digest,
        /// The latest leader timestamp of any applied entry.
        time: Timestamp,
        /// The offset that the next message will get.
        next_offset: Offset,
        /// Messages below this offset are no longer needed.
        trim_offset: Offset,
    },
    /// The last applied request of each node, to deduplicate retries.
    Requests(Vec<(NodeId, AppliedRequest)>),
    /// The highest epoch seen for each publishing session. The epoch is a fencing token that
    /// increases whenever a node takes ownership of the session.
    Publishers(Vec<(SessionId, Epoch)>),
    /// The QoS 2 messages that await PUBREL.
    Unreleased(Vec<UnreleasedId>),
    End {
        /// Hash of the state, which `restore` verifies.
        digest: Digest,
    },
}

/// A point-in-time copy of a shard's state that is encoded one chunk at a time.
#[derive(Debug)]
pub struct ShardSnapshot(PendingChunks<Chunk>);

/// Checks the encoding and order of chunks as they arrive, without storing them.
#[derive(Debug, Default)]
pub struct ShardChunkValidator {
    order: ChunkOrder,
    revision: Revision,
}

impl ShardSnapshot {
    pub(super) fn new(state: &ShardState) -> Self {
        let header = Chunk::Header {
            revision: state.revision(),
            chain_hash: state.chain_hash(),
            time: state.time(),
            next_offset: state.next_offset,
            trim_offset: state.trim_offset,
        };
        let unreleased = pages(&state.unreleased)
            .map(|rows| Chunk::Unreleased(rows.into_iter().map(|(id, ())| id).collect()));
        let digest = state.digest();
        let chunks = iter::once(header)
            .chain(pages(&state.requests).map(Chunk::Requests))
            .chain(pages(&state.publishers).map(Chunk::Publishers))
            .chain(unreleased)
            .chain([Chunk::End { digest }]);
        Self(PendingChunks(Box::new(chunks)))
    }

    /// Encodes the next chunk. Returns `None` after the last one.
    pub fn next_chunk(&mut self) -> Option<Vec<u8>> {
        let Self(PendingChunks(chunks)) = self;
        Some(frame::encode(CHUNK_FORMAT, &chunks.next()?))
    }
}

pub(super) fn restore(
    chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Result<ShardState, RestoreError> {
    let (mut state, mut order) = (ShardState::default(), ChunkOrder::default());
    let mut recorded = Digest::EMPTY;
    for bytes in chunks {
        let chunk = frame::decode::<Chunk>(CHUNK_FORMAT, bytes.as_ref());
        let chunk = chunk.map_err(|source| order.decode_error(source))?;
        order.push(chunk.kind())?;
        match chunk {
            Chunk::Header {
                revision,
                chain_hash,
                time,
                next_offset,
                trim_offset,
            } => {
                state.progress = Progress {
                    revision,
                    chain_hash,
                    time,
                };
                (state.next_offset, state.trim_offset) = (next_offset, trim_offset);
            }
            Chunk::Requests(rows) => state.requests.extend(rows),
            Chunk::Publishers(rows) => state.publishers.extend(rows),
            Chunk::Unreleased(ids) => state.unreleased.extend(ids.into_iter().map(|id| (id, ()))),
            Chunk::End { digest } => recorded = digest,
        }
    }
    order.finish()?;
    let computed = state.digest();
    if recorded != computed {
        return Err(RestoreError::DigestMismatch { recorded, computed });
    }
    if state.trim_offset > state.next_offset {
        let detail = String::from("the trim offset is beyond the end of the shard");
        return Err(RestoreError::Inconsistent { detail });
    }
    Ok(state)
}

impl ShardChunkValidator {
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let chunk = frame::decode::<Chunk>(CHUNK_FORMAT, bytes);
        let chunk = chunk.map_err(|source| self.order.decode_error(source))?;
        if let Chunk::Header { revision, .. } = chunk {
            self.revision = revision;
        }
        self.order.push(chunk.kind())
    }

    /// Returns the snapshot's revision, or an error if chunks are missing.
    pub fn finish(&self) -> Result<Revision, RestoreError> {
        self.order.finish().map(|()| self.revision)
    }
}

impl Chunk {
    const fn kind(&self) -> ChunkKind {
        match self {
            Self::Header { .. } => ChunkKind::Header,
            Self::End { .. } => ChunkKind::End,
            Self::Requests(_) | Self::Publishers(_) | Self::Unreleased(_) => ChunkKind::Rows,
        }
    }
}
