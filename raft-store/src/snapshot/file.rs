//! The snapshot data type exchanged with openraft, and the digest that protects its chunks.

use std::sync::Arc;
use std::{fmt, mem};

use quorate_model::protocol::frame;
use xxhash_rust::xxh3::Xxh3;

use crate::format::types::{Membership, Term};
use crate::format::{keys, parts, record};
use crate::{Engine, Offload, StoreError, StoreHealth, Tree};

pub type Snapshot = openraft::Snapshot<Term, Membership, SnapshotFile>;

/// The contents of a Raft snapshot: an ordered list of durable chunks, which are read on demand.
/// They are not deleted while a `SnapshotFile` refers to them.
#[derive(Clone)]
pub struct SnapshotFile {
    pub(super) location: Arc<ChunkLocation>,
    pub(super) chunk_count: u32,
    /// Without the chunks' headers.
    pub(super) total_bytes: u64,
    pub(super) digest: u128,
}

/// Where the chunks of one snapshot are stored. They may be deleted once this value is dropped.
pub(super) struct ChunkLocation {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) sequence: u64,
    pub(super) health: StoreHealth,
    pub(super) offload: Offload,
}

impl SnapshotFile {
    /// The snapshot of a store that is only read, so that nothing deletes its chunks.
    pub(crate) fn offline(engine: Arc<dyn Engine>, record: &record::SnapshotRecord) -> Self {
        Self {
            location: Arc::new(ChunkLocation {
                engine,
                sequence: record.sequence,
                health: StoreHealth::default(),
                offload: Offload::Inline,
            }),
            chunk_count: record.chunk_count,
            total_bytes: record.total_bytes,
            digest: record.digest,
        }
    }

    /// The [`ChunkHasher`] digest of the chunks.
    pub fn digest(&self) -> u128 {
        self.digest
    }

    pub fn chunk_count(&self) -> usize {
        self.chunk_count as usize
    }

    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Reads one chunk and verifies its checksum. Fails if `index` is out of range. Damage is
    /// marked, so that the snapshot is built again. Any other error is fatal to the store.
    pub async fn read_chunk(&self, index: usize) -> Result<Vec<u8>, StoreError> {
        let index = u32::try_from(index).unwrap_or(u32::MAX);
        if index >= self.chunk_count {
            let detail = "there is no such chunk";
            return Err(StoreError::corrupt(self.chunk_name(index), detail));
        }
        let file = self.clone();
        let result = self.location.offload.run(move || file.read(index)).await;
        let health = &self.location.health;
        result.inspect_err(|error| {
            if error.is_damage() {
                health.update_damage(|damage| !mem::replace(&mut damage.snapshot, true));
            } else {
                health.fail(error);
            }
        })
    }

    /// Makes the next reads show what the disk holds, and not a cache. Blocks.
    pub fn reload(&self) {
        let ChunkLocation {
            engine, sequence, ..
        } = &*self.location;
        let [from, to] = [*sequence, sequence + 1].map(keys::snapshot);
        match engine.chunk_files() {
            Some(files) => files.reload(*sequence),
            None => engine.reload(Tree::Snapshot, &from, &to),
        }
    }

    /// Lets `consume` read the chunks in order, and returns its result if all chunks are intact and
    /// match the digest. Blocks.
    pub(crate) fn stream<T>(
        &self,
        consume: impl FnOnce(&mut dyn Iterator<Item = Vec<u8>>) -> T,
    ) -> Result<T, StoreError> {
        let mut hasher = ChunkHasher::default();
        let mut failure = None;
        let chunks = (0..self.chunk_count).map_while(|index| match self.read(index) {
            Ok(chunk) => {
                hasher.update(&chunk);
                Some(chunk)
            }
            Err(error) => {
                failure = Some(error);
                None
            }
        });
        let mut chunks = chunks.fuse();
        let output = consume(&mut chunks);
        // The digest also covers the chunks that `consume` did not ask for.
        chunks.for_each(drop);
        if let Some(error) = failure {
            return Err(error);
        }
        if hasher.digest() != self.digest {
            let name = format!("snapshot {}", self.location.sequence);
            let detail = "its chunks do not match its digest";
            return Err(StoreError::corrupt(name, detail));
        }
        Ok(output)
    }

    fn read(&self, index: u32) -> Result<Vec<u8>, StoreError> {
        let engine = self.location.engine.as_ref();
        let sequence = self.location.sequence;
        let encoded = match engine.chunk_files() {
            Some(files) => files.read(sequence, index)?,
            None => parts::get(engine, Tree::Snapshot, &keys::chunk(sequence, index))?,
        };
        let missing = || StoreError::corrupt(self.chunk_name(index), "it is missing");
        let encoded = encoded.ok_or_else(missing)?;
        let body = frame::decode_raw(record::CHUNK, &encoded)
            .map_err(|error| StoreError::from_frame_error(self.chunk_name(index), &error))?;
        Ok(body.to_vec())
    }

    fn chunk_name(&self, index: u32) -> String {
        let sequence = self.location.sequence;
        let count = self.chunk_count;
        format!("snapshot {sequence}, chunk {index} of {count}")
    }
}

impl fmt::Debug for SnapshotFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("SnapshotFile")
            .field("chunks", &self.chunk_count)
            .field("bytes", &self.total_bytes)
            .field("digest", &format_args!("{:032x}", self.digest))
            .finish()
    }
}

/// Computes a snapshot's digest: the xxh3-128 hash of the length and contents of every chunk.
#[derive(Default)]
pub struct ChunkHasher(Xxh3);

impl ChunkHasher {
    pub fn update(&mut self, chunk: &[u8]) {
        self.0.update(&(chunk.len() as u64).to_le_bytes());
        self.0.update(chunk);
    }

    pub fn digest(&self) -> u128 {
        self.0.digest128()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(chunks: &[&str]) -> u128 {
        let mut hasher = ChunkHasher::default();
        for chunk in chunks {
            hasher.update(chunk.as_bytes());
        }
        hasher.digest()
    }

    #[test]
    fn digest_covers_contents_boundaries_and_order() {
        let others: [&[&str]; 4] = [&["a", "bc"], &["c", "ab"], &["abc"], &["ab"]];
        for other in others {
            assert_ne!(digest(other), digest(&["ab", "c"]));
        }
    }
}
