//! The read path of the Raft log, and the in-memory log state that readers share with the writers.
//!
//! Recent entries come from a cache and older ones from the engine. An appended entry is readable
//! at once, even before it is synced. openraft's reads reach the engine only through [`Offload`].

pub(crate) mod cache;
pub(crate) mod terms;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::{Mutex, RwLock};
use quorate_model::histogram::Histogram;

use crate::format::identify::{self, MAX_DAMAGED_ENTRIES, StoredLog};
use crate::format::points::{self, Point, point_name};
use crate::format::read_entry;
use crate::format::types::{Entry, EntryPayload, LogId, SnapshotMeta, Vote};
use crate::log::cache::LogCache;
use crate::log::terms::KnownTerms;
use crate::{DamagePolicy, Engine, Offload, StoreError, StoreHealth, StoreTypes};

/// How long replication waits for the repair of an entry before it sends a request without any.
const REPLICATION_REPAIR_WAIT: Duration = Duration::from_secs(2);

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
    pub(crate) on_damage: DamagePolicy,
    /// Held while entries or points are deleted from the engine, or repaired.
    pub(crate) deleting: Mutex<()>,
    /// Held for reading by each step of a scrub or repair.
    pub(crate) scrubbing: RwLock<()>,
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
    pub(crate) terms: KnownTerms,
    /// Counts truncations, so that a read from the engine can tell that it overlapped one.
    pub(crate) truncations: u64,
    /// The snapshot points that have not been written to the engine yet, by entry index. Each has a
    /// job for the I/O worker, whose queue therefore bounds their number.
    pub(crate) unwritten_points: BTreeMap<u64, Arc<Point>>,
    /// The `meta` and `previous` of each point in the log, for writing it again.
    pub(crate) points: BTreeMap<u64, (SnapshotMeta, Option<u64>)>,
    /// The entries before this index were not applied at startup, and never will be.
    pub(crate) restored_end: u64,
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

    fn stored(&self) -> StoredLog {
        let end = self.cache.written_end().min(self.end_index());
        StoredLog {
            indexes: self.first_index..end,
            purged: self.purged,
            max_term: self.last.map_or(0, |last| last.leader_id.term),
        }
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
    /// than exceed `max_bytes`, but the first entry is returned whatever its size. Also stops
    /// before a damaged entry, and fails with `Damaged` if that is the first. Any other error is
    /// recorded in `health`, and is fatal to the node.
    pub(crate) fn read(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        loop {
            let plan = self.view.lock().plan_read(from, to);
            let truncations = plan.truncations;
            let result = self.execute_read(plan, max_bytes);
            // After a truncation, the result could mix entries of the old and the new log.
            if self.view.lock().truncations == truncations {
                return result.inspect_err(|error| self.fail_unless_marked(error));
            }
        }
    }

    fn execute_read(&self, plan: ReadPlan, max_bytes: usize) -> Result<Vec<Entry>, StoreError> {
        let mut limited = LimitedEntries::new(max_bytes);
        for index in plan.uncached {
            let (entry, bytes) = match self.read_stored(index) {
                Ok(Some(found)) => found,
                Ok(None) => continue,
                Err(StoreError::Damaged { .. }) if !limited.entries.is_empty() => {
                    return Ok(limited.entries);
                }
                Err(error) => return Err(error),
            };
            if !limited.push(entry, bytes) {
                return Ok(limited.entries);
            }
        }
        Ok(limited.finish(plan.cached))
    }

    fn fail_unless_marked(&self, error: &StoreError) {
        if !matches!(error, StoreError::Damaged { .. }) {
            self.health.fail(error);
        }
    }

    /// Reads an entry from the engine, and marks it if it is damaged. `None` if the entry has left
    /// the log, or has yet to be written.
    pub(crate) fn read_stored(&self, index: u64) -> Result<Option<(Entry, usize)>, StoreError> {
        let engine = self.engine.as_ref();
        let damaged = || StoreError::Damaged {
            location: format!("log entry {index}"),
        };
        loop {
            let view = self.view.lock();
            let stored = view.stored();
            let truncations = view.truncations;
            drop(view);
            if !stored.indexes.contains(&index) {
                return Ok(None);
            }
            let error = match read_entry(engine, index) {
                Ok((entry, bytes)) => {
                    let mut view = self.view.lock();
                    if view.truncations == truncations {
                        view.terms.add(entry.log_id);
                    }
                    return Ok(Some((entry, bytes)));
                }
                Err(error) => error,
            };
            if self.health.damage().entries.contains_key(&index) {
                return Err(damaged());
            }
            let mut ids = None;
            let is_purged = self.view.lock().is_purged(index);
            if self.on_damage == DamagePolicy::Mark && error.is_damage() && !is_purged {
                let known = self.view.lock().terms.log_id(index);
                ids = match known {
                    Some(id) => Some(vec![id]),
                    None => stored.identify(engine, index)?,
                };
            }
            // The engine is read without the lock, and a half-deleted entry looks damaged.
            let view = self.view.lock();
            if view.truncations != truncations || view.purged != stored.purged {
                continue;
            }
            let has_room = self.health.damage().entries.len() < MAX_DAMAGED_ENTRIES;
            let ids = ids.filter(|_| has_room).ok_or(error)?;
            self.health.update_damage(|damage| {
                damage
                    .entries
                    .extend(ids.iter().map(|id| (id.index, id.leader_id.term)));
                true
            });
            return Err(damaged());
        }
    }

    /// Passes on what was read of the point at `index`, and marks the point if it is damaged.
    pub(crate) fn check_point<T>(
        &self,
        index: u64,
        read: Result<Option<T>, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        // Checked last, because a record that is deleted during the read looks damaged.
        let view = self.view.lock();
        if view.is_purged(index) {
            return Ok(None);
        }
        match read {
            Err(error) if error.is_damage() && self.on_damage == DamagePolicy::Mark => {
                self.health
                    .update_damage(|damage| damage.points.insert(index));
                Err(StoreError::Damaged {
                    location: point_name(index),
                })
            }
            read => read,
        }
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
    /// has been purged or there is no such attachment. Blocks.
    pub fn attachment(&self, index: u64, number: u32) -> Result<Option<Vec<u8>>, StoreError> {
        let shared = &self.shared;
        let unwritten = shared.view.lock().unwritten_points.get(&index).cloned();
        let result = match unwritten {
            Some(point) => Ok(point.record.attachments.get(number as usize).cloned()),
            None => points::read_attachment(shared.engine.as_ref(), index, number),
        };
        let result = shared.check_point(index, result);
        result.inspect_err(|error| shared.fail_unless_marked(error))
    }

    /// Like [`Self::attachment`], for the machine's summary of the point.
    pub fn summary(&self, index: u64) -> Result<Option<Vec<u8>>, StoreError> {
        let shared = &self.shared;
        let unwritten = shared.view.lock().unwritten_points.get(&index).cloned();
        let result = match unwritten {
            Some(point) => Ok(Some(point.record.summary.clone())),
            None => points::read_summary(shared.engine.as_ref(), index)
                .map(|record| record.map(|record| record.summary)),
        };
        let result = shared.check_point(index, result);
        result.inspect_err(|error| shared.fail_unless_marked(error))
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

    /// Waits for the repair of the first entry at or after `from`. Of an entry that it will not
    /// apply, openraft needs only the log ID, so a blank one is returned in its place.
    async fn pass_damage(&self, from: u64) -> Result<Option<Entry>, StoreError> {
        let index = from.max(self.shared.view.lock().first_index);
        let health = &self.shared.health;
        if index >= self.shared.view.lock().restored_end {
            return health.repaired(index).await.map(|()| None);
        }
        let term = health.damage().entries.get(&index).copied();
        Ok(term.map(|term| identify::blank(LogId::new_term_index(term, index))))
    }
}

impl<C: StoreTypes> RaftLogReader<C> for LogReader {
    /// Must return the whole range. openraft asks for 64 entries at a time at startup, and later
    /// for those that it is about to apply. Replication uses `limited_get_log_entries`.
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (mut from, to) = half_open_bounds(&range);
        let mut entries: Vec<Entry> = Vec::new();
        while from < to {
            match self.read_async(from, to, usize::MAX).await {
                Ok(read) if read.is_empty() => break,
                Ok(read) => entries.extend(read),
                Err(StoreError::Damaged { .. }) => entries.extend(self.pass_damage(from).await?),
                Err(error) => return Err(error.into()),
            }
            from = entries.last().map_or(from, |last| last.log_id.index + 1);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.view.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        loop {
            match self.read_async(from, to, self.replication_read_bytes).await {
                Err(StoreError::Damaged { .. }) => {}
                result => return Ok(result?),
            }
            let index = from.max(self.shared.view.lock().first_index);
            let repaired = self.shared.health.repaired(index);
            if tokio::time::timeout(REPLICATION_REPAIR_WAIT, repaired).await != Ok(Ok(())) {
                return Ok(Vec::new());
            }
        }
    }
}
