//! The read path of the Raft log, and the in-memory log state that readers share with the writers.
//!
//! Recent entries come from a cache and older ones from the engine. An appended entry is readable
//! at once, even before it is synced.

pub(crate) mod cache;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use quorate_model::histogram::Histogram;

use crate::format::read_entry;
use crate::format::types::{Entry, EntryPayload, LogId, Vote};
use crate::log::cache::LogCache;
use crate::{Engine, StoreError, StoreHealth, StoreTypes};

/// A read handle to the log; each replication task has one. It does not keep the I/O worker alive.
#[derive(Clone, Debug)]
pub struct LogReader {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) replication_read_bytes: usize,
}

/// Log state shared by the `LogStore`, the readers and the I/O worker.
#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) health: StoreHealth,
    pub(crate) sync_latency: Arc<Histogram>,
    pub(crate) view: Mutex<LogView>,
}

/// The current state of the log, including changes that are not durable yet.
#[derive(Debug)]
pub(crate) struct LogView {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    /// The first index that can be read. Earlier entries may still be on disk, because purged
    /// entries are deleted in the background.
    pub(crate) first_index: u64,
    /// The ID of the last entry, or the last purged ID if the log is empty.
    pub(crate) last: Option<LogId>,
    /// The newest entries, including all that have not been written to the engine yet. Unless
    /// it is empty, it ends at the index of `last`.
    pub(crate) cache: LogCache,
}

impl LogView {
    /// One past the index of the last entry.
    pub(crate) fn end_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    pub(crate) fn assert_cache_is_suffix(&self) {
        if let Some(cached) = self.cache.last() {
            assert_eq!(
                cached.log_id.index + 1,
                self.end_index(),
                "the cache does not end where the log does"
            );
        }
    }
}

impl SharedLog {
    /// Reads the entries in `from..to`, omitting any that are not in the log. Stops early rather
    /// than exceed `max_bytes`, but the first entry is returned whatever its size.
    fn read(&self, from: u64, to: u64, max_bytes: usize) -> Result<Vec<Entry>, StoreError> {
        let (engine_from, engine_to, cached) = {
            let view = self.view.lock();
            let from = from.max(view.first_index);
            let to = to.min(view.end_index());
            // The cache holds a suffix of the log. Entries before `cached_from` come from the
            // engine.
            let cached_from = view.cache.first_index().unwrap_or(to);
            let cached_from = cached_from.clamp(from, to.max(from));
            (from, cached_from, view.cache.range(cached_from, to))
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in engine_from..engine_to {
            let Some((entry, length)) = self.read_entry(index)? else {
                continue;
            };
            bytes += length;
            if bytes > max_bytes && !entries.is_empty() {
                return Ok(entries);
            }
            entries.push(entry);
        }
        for entry in cached {
            bytes += payload_bytes(&entry);
            if bytes > max_bytes && !entries.is_empty() {
                return Ok(entries);
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    /// Reads one entry and its stored size from the engine. Returns `None` if the entry was purged
    /// or truncated concurrently. Any other failure is recorded in `health`, and is fatal to the
    /// node.
    fn read_entry(&self, index: u64) -> Result<Option<(Entry, usize)>, StoreError> {
        let result = read_entry(self.engine.as_ref(), index);
        // The engine is read without the lock, so the entry may have left the log in the meantime.
        if result.is_err() {
            let view = self.view.lock();
            if index < view.first_index || index >= view.end_index() {
                return Ok(None);
            }
        }
        result
            .map(Some)
            .inspect_err(|error| self.health.fail(error))
    }
}

fn payload_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(payload) => payload.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

/// Converts `range` to an inclusive start and an exclusive end.
fn half_open_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl LogReader {
    /// The ID of the last entry, committed or not.
    pub fn last_log_id(&self) -> Option<LogId> {
        self.shared.view.lock().last
    }

    /// Returns the entry at `index`, or `None` if the log does not have it.
    pub fn entry(&self, index: u64) -> Result<Option<Entry>, StoreError> {
        Ok(self.shared.read(index, index.saturating_add(1), 0)?.pop())
    }

    /// Returns the index and payload of the entries in `from..to`, skipping blank and membership
    /// entries. Stops at the first entry that has been purged, so the result is empty if entry
    /// `from` has been. Also stops rather than exceed `max_bytes`, but the first entry is read
    /// whatever its size.
    pub fn payloads(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let entries = self.shared.read(from, to, max_bytes)?;
        // `read` omits purged entries, so stop at the first gap in the indexes.
        let contiguous = (from..)
            .zip(entries)
            .take_while(|(index, entry)| entry.log_id.index == *index);
        let payloads = contiguous.filter_map(|(index, entry)| match entry.payload {
            EntryPayload::Normal(payload) => Some((index, payload.0)),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        Ok(payloads.collect())
    }
}

impl<C: StoreTypes> RaftLogReader<C> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (from, to) = half_open_bounds(&range);
        Ok(self.shared.read(from, to, usize::MAX)?)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.view.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        Ok(self.shared.read(from, to, self.replication_read_bytes)?)
    }
}
