//! The sessions and groups that have recently ended while they may have had a backlog. The leader
//! of each shard counts their messages before it removes them.
//!
//! Every core derives the list as it applies entries, so it survives a change of leader. It decides
//! nothing, and is in neither snapshots nor the digest.

use std::sync::Arc;

use imbl::Vector;

use crate::ids::{Revision, Timestamp};
use crate::session::cursors::CompactCursors;
use crate::session::reader_id::ReaderId;
use crate::state::ReadPosition;
use crate::topic::filter::TopicFilter;

/// The oldest readers are forgotten beyond this size, which is about 100,000 of them.
const MAX_BYTES: usize = 16 << 20;
/// The estimated memory of a reader or a filter, excluding its text.
const OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
pub struct EndedReader {
    pub reader: ReaderId,
    /// The entry that deleted it.
    pub revision: Revision,
    /// It was owed no later message.
    pub time: Timestamp,
    pub(super) cursors: CompactCursors,
    /// The reader's filters, each with the revision at which it subscribed.
    pub(super) filters: Box<[(TopicFilter, Revision)]>,
}

/// Oldest first. Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub(super) struct EndedReaders {
    readers: Vector<Arc<EndedReader>>,
    bytes: usize,
}

impl EndedReader {
    /// Its filters, with its last positions in `shard`.
    pub fn positions(&self, shard: u8) -> impl Iterator<Item = (TopicFilter, ReadPosition)> {
        let next = self.cursors.next(shard);
        let filters = self.filters.iter().cloned();
        filters.map(move |(filter, since)| (filter, ReadPosition { next, since }))
    }

    fn bytes(&self) -> usize {
        let filters = self.filters.iter().map(|(filter, _)| filter.as_str());
        let texts = filters.chain([self.reader.name()]);
        texts.map(|text| OVERHEAD_BYTES + text.len()).sum()
    }
}

impl EndedReaders {
    pub(super) fn push(&mut self, reader: EndedReader) {
        self.bytes += reader.bytes();
        self.readers.push_back(Arc::new(reader));
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.readers.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }

    /// Those that were deleted after `revision`, newest first.
    pub(super) fn after(&self, revision: Revision) -> impl Iterator<Item = &EndedReader> {
        let newest_first = self.readers.iter().rev().map(Arc::as_ref);
        newest_first.take_while(move |ended| ended.revision > revision)
    }
}
