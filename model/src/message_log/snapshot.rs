//! Chunked snapshots of a shard: its offsets and the tables that deduplicate requests and QoS 2
//! messages. A snapshot contains no messages: those stay in the shard's Raft log.
//!
//! ```text
//! Header Requests* Publishers* Unreleased* Runs* Addressed* Objects* End(digest)
//! ```

use std::iter;

use rkyv::{Archive, Deserialize, Serialize};

use crate::frame::{self, Format};
use crate::ids::{Digest, Epoch, NodeId, Offset, Revision, SessionId, ShardIndex, Timestamp};
use crate::message_log::addressed::AddressedOffsets;
use crate::message_log::objects::ObjectRow;
use crate::message_log::schema::LastRequest;
use crate::message_log::{Run, ShardState, UnreleasedId};
use crate::state::{ChunkKind, ChunkOrder, PendingChunks, RestoreError, row_batches};

const CHUNK_FORMAT: Format = Format::new(*b"QSHD", 1);

#[derive(Debug, Archive, Serialize, Deserialize)]
enum Chunk {
    Header(Header),
    Requests(Vec<(NodeId, LastRequest)>),
    Publishers(Vec<(SessionId, Epoch)>),
    Unreleased(Vec<UnreleasedId>),
    Runs(Vec<(Offset, Run)>),
    Addressed(Vec<(NodeId, AddressedOffsets)>),
    Objects(Vec<ObjectRow>),
    End { digest: Digest },
}

/// The fields of a [`ShardState`] other than its tables.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(super) struct Header {
    last_applied: ShardIndex,
    chain_hash: Digest,
    time: Timestamp,
    next_offset: Offset,
    trim_offset: Offset,
    compacted_to: Offset,
    counted_through: Revision,
}

/// A point-in-time copy of a shard's state that is encoded one chunk at a time.
#[derive(Debug)]
pub struct ShardSnapshot(PendingChunks<Chunk>);

/// Checks the encoding and order of chunks as they arrive, without storing them.
#[derive(Debug, Default)]
pub struct ShardChunkValidator {
    order: ChunkOrder,
    last_applied: ShardIndex,
}

impl Header {
    pub(super) const fn of(state: &ShardState) -> Self {
        Self {
            last_applied: state.last_applied,
            chain_hash: state.chain_hash,
            time: state.time,
            next_offset: state.next_offset,
            trim_offset: state.trim_offset,
            compacted_to: state.compacted_to,
            counted_through: state.counted_through,
        }
    }

    pub(super) const fn write_to(&self, state: &mut ShardState) {
        state.last_applied = self.last_applied;
        state.chain_hash = self.chain_hash;
        state.time = self.time;
        state.next_offset = self.next_offset;
        state.trim_offset = self.trim_offset;
        state.compacted_to = self.compacted_to;
        state.counted_through = self.counted_through;
    }
}

impl ShardSnapshot {
    pub(super) fn new(state: &ShardState) -> Self {
        let header = Chunk::Header(Header::of(state));
        let unreleased = row_batches(&state.unreleased)
            .map(|rows| Chunk::Unreleased(rows.into_iter().map(|(id, ())| id).collect()));
        let digest = state.digest();
        let chunks = iter::once(header)
            .chain(row_batches(&state.requests).map(Chunk::Requests))
            .chain(row_batches(&state.publishers).map(Chunk::Publishers))
            .chain(unreleased)
            .chain(row_batches(&state.runs).map(Chunk::Runs))
            .chain(row_batches(&state.addressed).map(Chunk::Addressed))
            .chain(state.objects.row_batches().map(Chunk::Objects))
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
    let mut state = ShardState::default();
    let mut order = ChunkOrder::default();
    let mut recorded = Digest::EMPTY;
    for bytes in chunks {
        let chunk = frame::decode::<Chunk>(CHUNK_FORMAT, bytes.as_ref());
        let chunk = chunk.map_err(|source| order.decode_error(source))?;
        order.push(chunk.kind())?;
        match chunk {
            Chunk::Header(header) => header.write_to(&mut state),
            Chunk::Requests(rows) => state.requests.extend(rows),
            Chunk::Publishers(rows) => state.publishers.extend(rows),
            Chunk::Unreleased(ids) => state.unreleased.extend(ids.into_iter().map(|id| (id, ()))),
            Chunk::Runs(rows) => state.runs.extend(rows),
            Chunk::Addressed(rows) => state.addressed.extend(rows),
            Chunk::Objects(rows) => state.objects.apply_rows(rows),
            Chunk::End { digest } => recorded = digest,
        }
    }
    order.finish()?;
    check_restored(&state, recorded)?;
    Ok(state)
}

pub(super) fn check_restored(state: &ShardState, recorded: Digest) -> Result<(), RestoreError> {
    let computed = state.digest();
    if recorded != computed {
        return Err(RestoreError::DigestMismatch { recorded, computed });
    }
    if ![state.trim_offset, state.compacted_to, state.next_offset].is_sorted() {
        let detail = String::from("the offsets of the shard are out of order");
        return Err(RestoreError::Inconsistent { detail });
    }
    Ok(())
}

impl ShardChunkValidator {
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let chunk = frame::decode::<Chunk>(CHUNK_FORMAT, bytes);
        let chunk = chunk.map_err(|source| self.order.decode_error(source))?;
        if let Chunk::Header(header) = &chunk {
            self.last_applied = header.last_applied;
        }
        self.order.push(chunk.kind())
    }

    /// Returns the snapshot's last entry, or an error if chunks are missing.
    pub fn finish(&self) -> Result<ShardIndex, RestoreError> {
        self.order.finish().map(|()| self.last_applied)
    }
}

impl Chunk {
    const fn kind(&self) -> ChunkKind {
        match self {
            Self::Header(_) => ChunkKind::Header,
            Self::End { .. } => ChunkKind::End,
            Self::Requests(_)
            | Self::Publishers(_)
            | Self::Unreleased(_)
            | Self::Runs(_)
            | Self::Objects(_)
            | Self::Addressed(_) => ChunkKind::Rows,
        }
    }
}
