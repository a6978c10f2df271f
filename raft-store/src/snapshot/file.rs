//! The snapshot data type exchanged with openraft, and the digest that protects its chunks.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::EmptyNode;
use quorate_model::protocol::frame;
use xxhash_rust::xxh3::Xxh3;

use crate::format::record::{self, SnapshotRecord};
use crate::format::types::Term;
use crate::format::{keys, parts};
use crate::{Engine, StoreError, StoreHealth, Tree};

pub type Snapshot = openraft::Snapshot<Term, u64, EmptyNode, SnapshotFile>;

/// The contents of a Raft snapshot: an ordered list of chunks and their digest. Despite the name,
/// it is not a file of its own: stored chunks are values in the Raft store's key-value engine.
///
/// A snapshot received from another node is held in memory. A local one is read from disk chunk by
/// chunk, so sending it needs no in-memory copy of the state. Its chunks are not deleted while a
/// `SnapshotFile` refers to them.
#[derive(Clone)]
pub struct SnapshotFile {
    digest: u128,
    chunks: Chunks,
}

#[derive(Clone)]
enum Chunks {
    Memory(Vec<Bytes>),
    Stored(Arc<StoredSnapshot>),
}

impl SnapshotFile {
    /// Wraps chunks and their expected digest. Use [`SnapshotFile::verify`] to check that they
    /// match.
    pub fn with_digest(chunks: Vec<Bytes>, digest: u128) -> Self {
        let chunks = Chunks::Memory(chunks);
        Self { digest, chunks }
    }

    /// Wraps chunks and computes their digest.
    pub fn from_chunks(chunks: Vec<Bytes>) -> Self {
        let mut hasher = ChunkHasher::default();
        chunks.iter().for_each(|chunk| hasher.update(chunk));
        Self::with_digest(chunks, hasher.digest())
    }

    /// The xxh3-128 hash of the length and contents of every chunk, in order.
    pub fn digest(&self) -> u128 {
        self.digest
    }

    pub fn chunk_count(&self) -> usize {
        match &self.chunks {
            Chunks::Memory(chunks) => chunks.len(),
            Chunks::Stored(snapshot) => snapshot.record.chunk_count as usize,
        }
    }

    pub fn total_bytes(&self) -> u64 {
        match &self.chunks {
            Chunks::Memory(chunks) => chunks.iter().map(|chunk| chunk.len() as u64).sum(),
            Chunks::Stored(snapshot) => snapshot.record.total_bytes,
        }
    }

    /// Returns one chunk, or an error if `index` is out of range. For a stored snapshot this reads
    /// the disk and may block for about a millisecond.
    pub fn chunk(&self, index: usize) -> Result<Bytes, StoreError> {
        match &self.chunks {
            Chunks::Memory(chunks) => chunks.get(index).cloned().ok_or_else(|| {
                let count = chunks.len();
                let detail = format!("chunk index {index} is out of range for {count} chunks");
                StoreError::corrupt("snapshot", detail)
            }),
            Chunks::Stored(snapshot) => snapshot.chunk(index).inspect_err(|error| {
                // The index comes from a peer, so one that is out of range is not a store failure.
                if index < self.chunk_count() {
                    snapshot.health.fail(error);
                }
            }),
        }
    }

    /// Reads all chunks into memory.
    pub fn chunks(&self) -> Result<Vec<Bytes>, StoreError> {
        (0..self.chunk_count())
            .map(|index| self.chunk(index))
            .collect()
    }

    /// Returns whether the chunks match the digest.
    pub fn verify(&self) -> Result<bool, StoreError> {
        let mut hasher = ChunkHasher::default();
        for index in 0..self.chunk_count() {
            hasher.update(&self.chunk(index)?);
        }
        Ok(hasher.digest() == self.digest)
    }
}

/// A complete snapshot on disk. Its chunks are not deleted while this value is alive.
pub(crate) struct StoredSnapshot {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) health: StoreHealth,
    pub(crate) record: SnapshotRecord,
}

impl StoredSnapshot {
    /// The chunks stay on disk and are read on demand.
    pub(crate) fn into_raft_snapshot(self: Arc<Self>) -> Snapshot {
        let (meta, digest) = (self.record.meta(), self.record.digest);
        let chunks = Chunks::Stored(self);
        let snapshot = SnapshotFile { digest, chunks };
        Snapshot { meta, snapshot }
    }

    /// Reads the chunk at `index` from the engine and verifies its checksum.
    fn chunk(&self, index: usize) -> Result<Bytes, StoreError> {
        let (sequence, count) = (self.record.sequence, self.record.chunk_count);
        let location = || format!("snapshot {sequence}, chunk {index} of {count}");
        let Some(index) = u32::try_from(index).ok().filter(|index| *index < count) else {
            return Err(StoreError::corrupt(location(), "there is no such chunk"));
        };
        let prefix = keys::chunk(sequence, index);
        let encoded = parts::get(self.engine.as_ref(), Tree::Snapshot, &prefix)?;
        let encoded = encoded.ok_or_else(|| StoreError::corrupt(location(), "it is missing"))?;
        let body = frame::decode_raw(record::CHUNK, &encoded)
            .map_err(|error| StoreError::from_frame_error(location(), &error))?;
        Ok(Bytes::copy_from_slice(body))
    }
}

impl fmt::Debug for SnapshotFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("SnapshotFile")
            .field("chunks", &self.chunk_count())
            .field("bytes", &self.total_bytes())
            .field("digest", &format_args!("{:032x}", self.digest))
            .finish()
    }
}

/// Computes a snapshot's digest incrementally.
#[derive(Default)]
pub(crate) struct ChunkHasher(Xxh3);

impl ChunkHasher {
    /// Hashes the length too, so that moving a chunk boundary changes the digest.
    pub(crate) fn update(&mut self, chunk: &[u8]) {
        self.0.update(&(chunk.len() as u64).to_le_bytes());
        self.0.update(chunk);
    }

    pub(crate) fn digest(&self) -> u128 {
        self.0.digest128()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_covers_contents_boundaries_and_order() {
        let file = |chunks: &[&'static str]| {
            SnapshotFile::from_chunks(chunks.iter().map(|chunk| Bytes::from(*chunk)).collect())
        };
        let original = file(&["ab", "c"]);
        assert!(original.verify().unwrap());
        for other in [
            file(&["a", "bc"]),
            file(&["c", "ab"]),
            file(&["abc"]),
            file(&["ab"]),
        ] {
            assert_ne!(other.digest(), original.digest());
            let mismatched = SnapshotFile::with_digest(other.chunks().unwrap(), original.digest());
            assert!(!mismatched.verify().unwrap());
        }
        assert!(original.chunk(2).is_err());
    }
}
