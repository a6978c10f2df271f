//! The sessions and groups that have recently ended while they may have had a backlog. The leader
//! of each shard counts their messages before it removes them.
//!
//! Every core derives the list as it applies entries, so it survives a change of leader. It decides
//! nothing, and is in neither snapshots nor the digest.

use std::sync::Arc;

use imbl::Vector;

use crate::ids::{Revision, Timestamp};
use crate::session::cursors::CompactCursors;
use crate::session::hold::{self, Hold};
use crate::session::reader_id::ReaderId;
use crate::state::ReadPosition;
use crate::topic::filter::TopicFilter;

/// The oldest readers are forgotten beyond this size, which is about 100,000 of them.
const MAX_BYTES: usize = 16 << 20;
/// Leaders count a backlog within seconds, so only a burst of deletions needs `MAX_BYTES`. Readers
/// that were deleted this long ago are forgotten beyond `MIN_BYTES`.
const MAX_AGE_MS: u64 = 600_000;
/// Up to this size, readers are kept at any age, for a shard that has long had no leader.
const MIN_BYTES: usize = 1 << 20;
/// The estimated memory of a reader or a filter, excluding its text.
const OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
pub struct EndedReader {
    pub reader: ReaderId,
    /// The revision of the entry that deleted the reader.
    pub revision: Revision,
    /// The time of the entry that deleted the reader.
    pub(super) deleted_at: Timestamp,
    /// The reader was owed no message that was published after this time.
    pub owed_until: Timestamp,
    pub(super) cursors: CompactCursors,
    pub(super) holds: Vec<Hold>,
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
    /// The reader's filters, with its last positions in `shard`.
    pub fn positions(&self, shard: u8) -> impl Iterator<Item = (TopicFilter, ReadPosition)> {
        let next = self.cursors.next(shard);
        let filters = self.filters.iter().cloned();
        filters.flat_map(move |(filter, since)| {
            let positions = ReadPosition::new(next, since).with_held(&self.holds, shard, &filter);
            positions.map(move |position| (filter.clone(), position))
        })
    }

    fn bytes(&self) -> usize {
        let filters = self.filters.iter().map(|(filter, _)| filter.as_str());
        let texts = filters.chain([self.reader.name()]);
        let texts = texts.map(|text| OVERHEAD_BYTES + text.len());
        texts.sum::<usize>() + hold::total_bytes(&self.holds)
    }
}

impl EndedReaders {
    pub(super) fn push(&mut self, reader: EndedReader) {
        let now = reader.deleted_at;
        self.bytes += reader.bytes();
        self.readers.push_back(Arc::new(reader));
        while let Some(oldest) = self.readers.front() {
            let is_old = now.millis_since(oldest.deleted_at) > MAX_AGE_MS;
            let limit = if is_old { MIN_BYTES } else { MAX_BYTES };
            if self.bytes <= limit {
                break;
            }
            self.bytes -= oldest.bytes();
            self.readers.pop_front();
        }
    }

    /// The readers that were deleted after `revision`, newest first.
    pub(super) fn after(&self, revision: Revision) -> impl Iterator<Item = &EndedReader> {
        let newest_first = self.readers.iter().rev().map(Arc::as_ref);
        newest_first.take_while(move |ended| ended.revision > revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READER_BYTES: usize = 1024;

    fn delete(ended: &mut EndedReaders, count: usize, time_ms: u64) {
        let name = "g".repeat(READER_BYTES - OVERHEAD_BYTES);
        let group = TopicFilter::new(name.as_str()).unwrap();
        for _ in 0..count {
            ended.push(EndedReader {
                reader: ReaderId::Group(group.clone()),
                revision: Revision::new(1),
                deleted_at: Timestamp::new(time_ms),
                owed_until: Timestamp::new(0),
                cursors: CompactCursors::default(),
                holds: Vec::new(),
                filters: Box::default(),
            });
        }
    }

    #[test]
    fn burst_of_ended_readers_is_kept_only_while_it_is_recent() {
        let mut ended = EndedReaders::default();
        delete(&mut ended, MAX_BYTES / READER_BYTES, 1);
        delete(&mut ended, 1, MAX_AGE_MS + 1);
        assert_eq!(ended.readers.len(), MAX_BYTES / READER_BYTES);
        delete(&mut ended, 1, MAX_AGE_MS + 2);
        assert_eq!(ended.readers.len(), MIN_BYTES / READER_BYTES);
    }
}
