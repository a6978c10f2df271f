//! The snapshot data type exchanged with openraft, and the digest that protects its chunks.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use crate::StoreError;
use crate::snapshot_store::StoredSnapshot;

/// The contents of a Raft snapshot: an ordered list of chunks and their digest. Despite the name,
/// it is not a file of its own: stored chunks are values in the Raft store's key-value engine.
///
/// A snapshot received from another node is held in memory. A local one is read from disk chunk by
/// chunk, so sending it needs no in-memory copy of the state. Its chunks are not deleted while a
/// `SnapshotFile` refers to them.
#[derive(Clone, Default)]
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
        let digest = compute_digest(&chunks);
        Self::with_digest(chunks, digest)
    }

    pub(crate) fn stored(snapshot: Arc<StoredSnapshot>) -> Self {
        Self {
            digest: snapshot.digest(),
            chunks: Chunks::Stored(snapshot),
        }
    }

    /// The xxh3-128 hash of the length and contents of every chunk, in order.
    pub fn digest(&self) -> u128 {
        self.digest
    }

    pub fn chunk_count(&self) -> usize {
        match &self.chunks {
            Chunks::Memory(chunks) => chunks.len(),
            Chunks::Stored(snapshot) => snapshot.chunk_count(),
        }
    }

    /// The total size of all chunks.
    pub fn total_bytes(&self) -> u64 {
        match &self.chunks {
            Chunks::Memory(chunks) => chunks.iter().map(|chunk| chunk.len() as u64).sum(),
            Chunks::Stored(snapshot) => snapshot.total_bytes(),
        }
    }

    /// Returns one chunk, or an error if `index` is out of range. For a stored snapshot this reads
    /// the disk and may block for about a millisecond.
    pub fn chunk(&self, index: usize) -> Result<Bytes, StoreError> {
        match &self.chunks {
            Chunks::Memory(chunks) => chunks.get(index).cloned().ok_or_else(|| {
                let count = chunks.len();
                StoreError::corrupt(
                    "snapshot",
                    format!("chunk index {index} is out of range for {count} chunks"),
                )
            }),
            Chunks::Stored(snapshot) => snapshot.chunk(index),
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

impl Default for Chunks {
    fn default() -> Self {
        Self::Memory(Vec::new())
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

fn compute_digest(chunks: &[Bytes]) -> u128 {
    let mut hasher = ChunkHasher::default();
    for chunk in chunks {
        hasher.update(chunk);
    }
    hasher.digest()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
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
