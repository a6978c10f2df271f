//! Read path of the Raft log, and the in-memory log state shared by readers and the *I/O worker*,
//! which performs all of the store's disk writes.
//!
//! Recent entries come from an in-memory cache and older ones from the storage engine, a key-value
//! store. An appended entry is readable at once, even before it is synced.

use std::fmt;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use openraft::{OptionalSend, RaftLogReader};

use crate::log_cache::LogCache;
use crate::types::{Entry, EntryPayload, LogId, Vote};
use crate::{Engine, StoreError, StoreHealth, StoreTypes, Tree, keys, parts, record};

/// A read handle to the log; each replication task has one. It does not keep the I/O worker alive.
#[derive(Clone)]
pub struct LogReader {
    shared: Arc<SharedLog>,
    replication_read_bytes: usize,
}

/// Log state shared by the `LogStore` (through which openraft changes the log), the readers and the
/// I/O worker.
pub(crate) struct SharedLog {
    engine: Arc<dyn Engine>,
    /// Records the store's first error, which the node reports when it stops.
    health: StoreHealth,
    view: Mutex<LogView>,
}

/// The current state of the log, including changes that are not durable yet.
#[derive(Debug)]
pub(crate) struct LogView {
    pub(crate) vote: Option<Vote>,
    /// The ID of the last entry known to be committed.
    pub(crate) committed: Option<LogId>,
    /// The ID of the last entry purged from the start of the log because a snapshot covers it.
    pub(crate) purged: Option<LogId>,
    /// The first index that can be read. Earlier entries may still be on disk, because purged
    /// entries are deleted in the background.
    pub(crate) first_index: u64,
    /// The ID of the last entry, or the last purged ID if the log is empty.
    pub(crate) last: Option<LogId>,
    /// The newest entries, including all that have not been written to the engine yet.
    pub(crate) cache: LogCache,
}

impl LogView {
    /// One past the index of the last entry.
    pub(crate) fn end_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }
}

impl SharedLog {
    pub(crate) fn new(engine: Arc<dyn Engine>, health: StoreHealth, view: LogView) -> Self {
        let view = Mutex::new(view);
        Self {
            engine,
            health,
            view,
        }
    }

    pub(crate) fn health(&self) -> &StoreHealth {
        &self.health
    }

    /// Ignores poisoning: nothing under the lock is expected to panic, and a partial update would
    /// be no worse than the panic that caused it.
    pub(crate) fn lock(&self) -> MutexGuard<'_, LogView> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the entries in `from..to`, omitting any that are not in the log. Stops early rather
    /// than exceed `max_bytes`, but the first entry is returned whatever its size.
    pub(crate) fn read(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let (engine_from, engine_to, cached) = {
            let view = self.lock();
            let from = from.max(view.first_index);
            let to = to.min(view.end_index());
            // The cache holds a suffix of the log. Entries before `cached_from` come from the
            // engine.
            let cached_from = view
                .cache
                .first_index()
                .unwrap_or(to)
                .clamp(from, to.max(from));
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
            let view = self.lock();
            if index < view.first_index || index >= view.end_index() {
                return Ok(None);
            }
        }
        result
            .map(Some)
            .inspect_err(|error| self.health.fail(error))
    }
}

/// Reads and decodes the entry at `index` from `engine`, and returns it with its stored size.
pub(crate) fn read_entry(engine: &dyn Engine, index: u64) -> Result<(Entry, usize), StoreError> {
    let location = || format!("log entry {index}");
    // A large entry is stored in parts under consecutive keys, which `parts::get` joins.
    let bytes = parts::get(engine, Tree::Log, &keys::log(index))?;
    let bytes = bytes.ok_or_else(|| StoreError::corrupt(location(), "it is missing"))?;
    let entry: Entry = record::decode_entry(&bytes)
        .map_err(|error| StoreError::from_frame_error(location(), &error))?;
    if entry.log_id.index != index {
        let found_index = entry.log_id.index;
        let detail = format!("its key holds entry {found_index} instead");
        return Err(StoreError::corrupt(location(), detail));
    }
    Ok((entry, bytes.len()))
}

fn payload_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(payload) => payload.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

/// Converts `range` to an inclusive start and an exclusive end.
pub(crate) fn half_open_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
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
    pub(crate) fn new(shared: Arc<SharedLog>, replication_read_bytes: usize) -> Self {
        Self {
            shared,
            replication_read_bytes,
        }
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

impl Debug for LogReader {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("LogReader").finish_non_exhaustive()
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
        Ok(self.shared.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        Ok(self.shared.read(from, to, self.replication_read_bytes)?)
    }
}
