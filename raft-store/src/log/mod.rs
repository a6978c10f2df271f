//! The read path of the Raft log, and the in-memory log state that readers share with the writers.
//!
//! Recent entries come from a cache and older ones from the engine. An appended entry is readable
//! at once, even before it is synced. openraft's reads reach the engine only through [`Offload`].

pub(crate) mod cache;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use quorate_model::histogram::Histogram;

use crate::format::points::{self, Point};
use crate::format::read_entry;
use crate::format::types::{Entry, EntryPayload, LogId, Vote};
use crate::log::cache::LogCache;
use crate::{Engine, Offload, StoreError, StoreHealth, StoreTypes};

/// A read handle to the log; each replication task has one. It does not keep the I/O worker alive.
#[derive(Clone, Debug)]
pub struct LogReader {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) replication_read_bytes: usize,
    pub(crate) offload: Offload,
}

/// Log state shared by the `LogStore`, the readers and the I/O worker.
#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) health: StoreHealth,
    pub(crate) sync_latency: Arc<Histogram>,
    /// Never held while the engine is called, so async tasks may lock it.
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
    /// Counts truncations, so that a read from the engine can tell that it overlapped one.
    pub(crate) truncations: u64,
    /// The snapshot points that have not been written to the engine yet, by entry index. Each has a
    /// job for the I/O worker, whose queue therefore bounds their number.
    pub(crate) unwritten_points: BTreeMap<u64, Arc<Point>>,
}

struct ReadPlan {
    /// The indexes to read from the engine.
    uncached: Range<u64>,
    /// The entries that follow them.
    cached: Vec<Entry>,
    /// The value of [`LogView::truncations`] when the plan was made.
    truncations: u64,
}

/// Collects entries up to a size limit. The first entry is accepted whatever its size.
struct LimitedEntries {
    entries: Vec<Entry>,
    bytes: usize,
    max_bytes: usize,
}

impl LimitedEntries {
    fn new(max_bytes: usize) -> Self {
        Self {
            entries: Vec::new(),
            bytes: 0,
            max_bytes,
        }
    }

    /// Adds `entry`, or returns false if the limit has been reached.
    fn push(&mut self, entry: Entry, bytes: usize) -> bool {
        self.bytes += bytes;
        if self.bytes > self.max_bytes && !self.entries.is_empty() {
            return false;
        }
        self.entries.push(entry);
        true
    }

    /// Adds as many of `cached` as fit, and returns all entries.
    fn finish(mut self, cached: Vec<Entry>) -> Vec<Entry> {
        for entry in cached {
            let bytes = payload_bytes(&entry);
            if !self.push(entry, bytes) {
                break;
            }
        }
        self.entries
    }
}

impl LogView {
    /// One past the index of the last entry.
    pub(crate) fn end_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    fn is_purged(&self, index: u64) -> bool {
        self.purged.is_some_and(|purged| index <= purged.index)
    }

    /// Splits the entries of the log in `from..to` by where they must be read.
    fn plan_read(&self, from: u64, to: u64) -> ReadPlan {
        let from = from.max(self.first_index);
        let to = to.min(self.end_index());
        // The cache holds a suffix of the log.
        let cached_from = self.cache.first_index().unwrap_or(to);
        let cached_from = cached_from.clamp(from, to.max(from));
        ReadPlan {
            uncached: from..cached_from,
            cached: self.cache.range(cached_from, to),
            truncations: self.truncations,
        }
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
    /// than exceed `max_bytes`, but the first entry is returned whatever its size. An error is
    /// recorded in `health`, and is fatal to the node.
    fn read(&self, from: u64, to: u64, max_bytes: usize) -> Result<Vec<Entry>, StoreError> {
        loop {
            let plan = self.view.lock().plan_read(from, to);
            let truncations = plan.truncations;
            let result = self.execute_read(plan, max_bytes);
            // After a truncation, the result could mix entries of the old and the new log.
            if self.view.lock().truncations == truncations {
                return result.inspect_err(|error| self.health.fail(error));
            }
        }
    }

    fn execute_read(&self, plan: ReadPlan, max_bytes: usize) -> Result<Vec<Entry>, StoreError> {
        let mut limited = LimitedEntries::new(max_bytes);
        for index in plan.uncached {
            let (entry, bytes) = match read_entry(self.engine.as_ref(), index) {
                Ok(found) => found,
                // The engine is read without the lock, so the entry may be gone by now.
                Err(_) if self.view.lock().is_purged(index) => continue,
                Err(error) => return Err(error),
            };
            if !limited.push(entry, bytes) {
                return Ok(limited.entries);
            }
        }
        Ok(limited.finish(plan.cached))
    }
}

/// Returns the index and payload of the normal entries, up to the first gap after `from`.
fn contiguous_payloads(from: u64, entries: Vec<Entry>) -> Vec<(u64, Bytes)> {
    let contiguous = (from..)
        .zip(entries)
        .take_while(|(index, entry)| entry.log_id.index == *index);
    let payloads = contiguous.filter_map(|(index, entry)| match entry.payload {
        EntryPayload::Normal(payload) => Some((index, payload.0)),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    });
    payloads.collect()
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

    /// Returns the entry at `index`, or `None` if the log does not have it. Blocks.
    pub fn entry(&self, index: u64) -> Result<Option<Entry>, StoreError> {
        Ok(self.shared.read(index, index.saturating_add(1), 0)?.pop())
    }

    /// Returns the index and payload of the entries in `from..to`, skipping blank and membership
    /// entries. Stops at the first entry that has been purged, so the result is empty if entry
    /// `from` has been. Also stops rather than exceed `max_bytes`, but the first entry is read
    /// whatever its size. Blocks.
    pub fn payloads(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let entries = self.shared.read(from, to, max_bytes)?;
        Ok(contiguous_payloads(from, entries))
    }

    /// Like [`Self::payloads`], but never touches the engine, and so does not block. Returns `None`
    /// unless entry `from` is in the cache.
    pub fn cached_payloads(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> Option<Vec<(u64, Bytes)>> {
        let view = self.shared.view.lock();
        if !view.cache.contains(from) {
            return None;
        }
        let cached = view.cache.range(from, to);
        drop(view);
        let entries = LimitedEntries::new(max_bytes).finish(cached);
        Some(contiguous_payloads(from, entries))
    }

    /// Returns attachment `number` of the snapshot point at entry `index`, or `None` if the entry
    /// has been purged or there is no such attachment. Blocks. An error is fatal to the node.
    pub fn attachment(&self, index: u64, number: u32) -> Result<Option<Vec<u8>>, StoreError> {
        let shared = &self.shared;
        let unwritten = shared.view.lock().unwritten_points.get(&index).cloned();
        let result = match unwritten {
            Some(point) => Ok(point.record.attachments.get(number as usize).cloned()),
            None => points::read_attachment(shared.engine.as_ref(), index, number),
        };
        // Checked last, because a record that is deleted during the read looks damaged.
        if shared.view.lock().is_purged(index) {
            return Ok(None);
        }
        result.inspect_err(|error| shared.health.fail(error))
    }

    /// Like `SharedLog::read`, but offloads the read unless the cache can serve all of it.
    async fn read_async(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let plan = self.shared.view.lock().plan_read(from, to);
        if plan.uncached.is_empty() {
            return Ok(LimitedEntries::new(max_bytes).finish(plan.cached));
        }
        drop(plan);
        let shared = Arc::clone(&self.shared);
        let read = move || shared.read(from, to, max_bytes);
        self.offload.run(read).await
    }
}

impl<C: StoreTypes> RaftLogReader<C> for LogReader {
    /// Must return the whole range. openraft asks for 64 entries at a time at startup, and later
    /// for those that it is about to apply. Replication uses `limited_get_log_entries`.
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (from, to) = half_open_bounds(&range);
        Ok(self.read_async(from, to, usize::MAX).await?)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.view.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        Ok(self
            .read_async(from, to, self.replication_read_bytes)
            .await?)
    }
}
