//! Stores and loads the postings of blocks. Those of a stored block are an attachment of a snapshot
//! point in the Raft store, and the most recently used are cached.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::ShardIndex;
use quorate_model::protocol::compression;
use quorate_model::protocol::frame::{self, Format};
use quorate_raft_store::StoreError;

use super::block::{PointLists, Posting};

const FORMAT: Format = Format::new(*b"QPST", 2);
/// About 2.5 MB. The newest entry is kept whatever its size.
const MAX_CACHED_POSTINGS: usize = 65_536;
/// Far above the size of any block's postings.
const MAX_DECODED_BYTES: usize = 1 << 30;

pub(crate) type Postings = Arc<Vec<Posting>>;

#[derive(Clone, Debug)]
pub(super) enum PostingsLocation {
    Memory(Postings),
    Stored(AttachmentId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AttachmentId {
    pub(crate) point: ShardIndex,
    pub(crate) number: u32,
}

/// Reads the stored parts of the index from the shard's store.
pub(crate) trait Attachments: Send + Sync {
    /// May wait for the disk. `None` if the point has been purged.
    fn read(&self, id: AttachmentId) -> Result<Option<Vec<u8>>, StoreError>;

    /// Like [`Self::read`], for the lists in the point's summary.
    fn read_lists(&self, point: ShardIndex) -> Result<Option<PointLists>, StoreError>;
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum IndexError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A new snapshot of the index does not have the problem.
    #[error("the messages were moved or removed while they were being read")]
    Outdated,
    #[error("this replica has yet to receive the older messages")]
    Incomplete,
}

/// Least recently used first.
#[derive(Debug, Default)]
pub(super) struct PostingsCache(Mutex<VecDeque<(AttachmentId, Postings)>>);

pub(super) fn encode(postings: &Postings) -> Vec<u8> {
    let encoded: Vec<_> = postings.iter().map(Posting::encode).collect();
    compression::compress(frame::encode_raw(
        FORMAT,
        encoded.as_flattened().as_flattened(),
    ))
}

fn decode(id: AttachmentId, bytes: &[u8]) -> Result<Postings, StoreError> {
    let corrupt = |error| StoreError::corrupt(format!("the index at entry {}", id.point), error);
    let bytes = compression::decompress(bytes, MAX_DECODED_BYTES).map_err(corrupt)?;
    let body = frame::decode_raw(FORMAT, &bytes).map_err(corrupt)?;
    let (words, _) = body.as_chunks();
    let (encoded, _) = words.as_chunks();
    Ok(Arc::new(encoded.iter().map(Posting::decode).collect()))
}

impl PostingsCache {
    pub(super) fn load(
        &self,
        id: AttachmentId,
        store: &dyn Attachments,
    ) -> Result<Postings, IndexError> {
        if let Some(postings) = self.get(id) {
            return Ok(postings);
        }
        let bytes = store.read(id)?.ok_or(IndexError::Outdated)?;
        let postings = decode(id, &bytes)?;
        self.insert(id, Arc::clone(&postings));
        Ok(postings)
    }

    fn get(&self, id: AttachmentId) -> Option<Postings> {
        let mut cached = self.0.lock();
        let position = cached.iter().rposition(|(other, _)| *other == id)?;
        let (_, postings) = cached.remove(position)?;
        cached.push_back((id, Arc::clone(&postings)));
        Some(postings)
    }

    pub(super) fn insert(&self, id: AttachmentId, postings: Postings) {
        const MAX_CACHED_BLOCKS: usize = 64;
        let mut cached = self.0.lock();
        let mut count: usize = cached.iter().map(|(_, postings)| postings.len()).sum();
        while (count + postings.len() > MAX_CACHED_POSTINGS || cached.len() >= MAX_CACHED_BLOCKS)
            && let Some((_, evicted)) = cached.pop_front()
        {
            count -= evicted.len();
        }
        cached.push_back((id, postings));
    }
}
