//! In-memory cache of the newest Raft log entries, bounded by count and size.

use std::collections::VecDeque;

use crate::format::types::Entry;

/// The newest log entries, contiguous up to the end of the log.
///
/// An entry is cached as soon as it is appended, and written to the on-disk storage engine later.
/// It is never evicted before that write, so any entry that is not cached can be read from the
/// engine.
#[derive(Debug)]
pub(crate) struct LogCache {
    /// Oldest first.
    entries: VecDeque<CachedEntry>,
    bytes: usize,
    /// Unwritten entries may exceed the limits.
    max_entries: usize,
    max_bytes: usize,
    /// Entries below this index have been written to the engine (or purged), and may be evicted.
    written_end: u64,
}

#[derive(Debug)]
struct CachedEntry {
    entry: Entry,
    bytes: usize,
}

impl LogCache {
    pub(crate) fn new(max_entries: usize, max_bytes: usize, written_end: u64) -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            max_entries,
            max_bytes,
            written_end,
        }
    }

    pub(crate) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|cached| cached.entry.log_id.index)
    }

    pub(crate) fn written_end(&self) -> u64 {
        self.written_end
    }

    pub(crate) fn contains(&self, index: u64) -> bool {
        let Some(first) = self.first_index() else {
            return false;
        };
        (first..first + self.entries.len() as u64).contains(&index)
    }

    pub(crate) fn last(&self) -> Option<&Entry> {
        self.entries.back().map(|cached| &cached.entry)
    }

    /// Appends `entry`, which must directly follow the last one. `bytes` is its size on disk.
    pub(crate) fn push(&mut self, entry: Entry, bytes: usize) {
        if let Some(last) = self.last() {
            let last = last.log_id.index;
            let next = entry.log_id.index;
            assert!(
                next == last + 1,
                "entry {next} does not follow entry {last}"
            );
        }
        self.bytes += bytes;
        self.entries.push_back(CachedEntry { entry, bytes });
    }

    /// Records that the engine holds all entries up to and including `index`, and evicts written
    /// entries while the cache exceeds its limits.
    pub(crate) fn mark_written(&mut self, index: u64) {
        self.written_end = self.written_end.max(index + 1);
        while self.exceeds_limits() && self.first_index() < Some(self.written_end) {
            self.pop_front();
        }
    }

    fn exceeds_limits(&self) -> bool {
        self.entries.len() > self.max_entries || self.bytes > self.max_bytes
    }

    /// Removes the entries from `index` onwards.
    pub(crate) fn truncate(&mut self, index: u64) {
        while self.last().is_some_and(|entry| entry.log_id.index >= index) {
            if let Some(cached) = self.entries.pop_back() {
                self.bytes -= cached.bytes;
            }
        }
        self.written_end = self.written_end.min(index);
    }

    /// Removes the entries up to and including `index`.
    pub(crate) fn purge(&mut self, index: u64) {
        while self.first_index().is_some_and(|first| first <= index) {
            self.pop_front();
        }
        self.written_end = self.written_end.max(index + 1);
    }

    /// Returns the cached entries with indexes in `from..to`.
    pub(crate) fn range(&self, from: u64, to: u64) -> Vec<Entry> {
        let Some(first_index) = self.first_index() else {
            return Vec::new();
        };
        let skip = usize::try_from(from.saturating_sub(first_index)).unwrap_or(usize::MAX);
        let entries = self.entries.iter().map(|cached| &cached.entry).skip(skip);
        entries
            .take_while(|entry| entry.log_id.index < to)
            .cloned()
            .collect()
    }

    fn pop_front(&mut self) {
        if let Some(cached) = self.entries.pop_front() {
            self.bytes -= cached.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::types::{EntryPayload, LogId};

    /// A cache of the unwritten entries in `range`, each of size `bytes`.
    fn cache_with(range: std::ops::Range<u64>, bytes: usize) -> LogCache {
        let mut cache = LogCache::new(10, 1_000, range.start);
        for index in range {
            let entry = Entry {
                log_id: LogId::new_term_index(1, index),
                payload: EntryPayload::Blank,
            };
            cache.push(entry, bytes);
        }
        cache
    }

    #[test]
    fn cache_is_bounded_by_count_and_size() {
        for (bytes, expected_len) in [(1, 10), (100, 10), (200, 5), (2_000, 0)] {
            let mut cache = cache_with(0..100, bytes);
            cache.mark_written(99);
            assert_eq!(
                cache.entries.len(),
                expected_len,
                "entries of {bytes} bytes"
            );
            assert_eq!(cache.bytes, expected_len * bytes);
        }
    }

    #[test]
    fn unwritten_entries_are_never_evicted() {
        let mut cache = cache_with(0..100, 2_000);
        assert_eq!(cache.first_index(), Some(0));
        cache.mark_written(39);
        assert_eq!(cache.first_index(), Some(40));
        assert_eq!(cache.range(0, 100).len(), 60);
    }
}
