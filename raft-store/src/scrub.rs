//! Verifies a store's records in small steps, and replaces damaged ones. See
//! `docs/design/scrub.md`.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use crate::engine::{FilePosition, SCRUB_STEP_BYTES, ScrubStep};
use crate::format::points::{self, Point};
use crate::format::types::{Entry, LogId};
use crate::format::{identify, keys, parts, record};
use crate::log::SharedLog;
use crate::{Damage, LogReader, Offload, PointRecord, StoreError, StoreHealth, Tree, Write};

const ENTRIES_PER_STEP: u64 = 64;
/// The least that reading a record costs.
const MIN_READ_BYTES: usize = 4_096;

/// A handle for verifying and repairing a store, whether or not Raft runs on it. Its methods block,
/// and are meant for [`Self::run`].
#[derive(Clone, Debug)]
pub struct StoreScrubber {
    shared: Arc<SharedLog>,
    offload: Offload,
}

impl StoreScrubber {
    pub fn new(log: LogReader) -> Self {
        Self {
            shared: log.shared,
            offload: log.offload,
        }
    }

    /// Does not block.
    pub fn health(&self) -> &StoreHealth {
        &self.shared.health
    }

    /// The indexes of the log. Does not block.
    pub fn indexes(&self) -> Range<u64> {
        let view = self.shared.view.lock();
        view.first_index.min(view.end_index())..view.end_index()
    }

    /// The first entry that the state restored at startup did not cover. Does not block.
    pub fn restored_end(&self) -> u64 {
        self.shared.view.lock().restored_end
    }

    /// The first snapshot point at or after `index`. Does not block.
    pub fn point_from(&self, index: u64) -> Option<u64> {
        let view = self.shared.view.lock();
        view.points.range(index..).next().map(|(index, _)| *index)
    }

    /// Runs `work` where it may block, unless the store has been closed.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = self.clone();
        let guarded = move || {
            let _running = store.shared.scrubbing.read();
            if store.health().is_closed() {
                return Err(StoreError::Stopped);
            }
            work(&store)
        };
        self.offload.run(guarded).await
    }

    /// Fails the reads that wait for a repair, and returns once no [`Self::run`] is at work.
    pub async fn close(self) {
        self.health().close();
        let shared = self.shared;
        let wait = move || {
            drop(shared.scrubbing.write());
            Ok(())
        };
        // This fails only if the runtime is stopping.
        let _ = self.offload.run(wait).await;
    }

    /// Verifies the first few of these entries, and marks the damaged ones.
    pub fn verify_entries(&self, indexes: Range<u64>) -> Result<ScrubStep<u64>, StoreError> {
        let mut index = indexes.start.max(self.indexes().start);
        let end = indexes.end.min(index + ENTRIES_PER_STEP);
        let engine = &self.shared.engine;
        engine.reload(Tree::Log, &keys::log(index), &keys::log(end));
        let mut step = ScrubStep::default();
        while index < end && step.bytes < SCRUB_STEP_BYTES {
            step.bytes += self.verify_entry(index)?.max(MIN_READ_BYTES);
            index += 1;
        }
        step.next = (index < indexes.end).then_some(index);
        Ok(step)
    }

    /// Verifies the entries that Raft reads when it starts.
    pub fn verify_unapplied(&self) -> Result<(), StoreError> {
        let mut unapplied = self.restored_end()..self.indexes().end;
        unapplied.try_for_each(|index| self.verify_entry(index).map(drop))
    }

    /// Whether Raft needs an entry that is damaged in order to start. Does not block.
    pub fn has_unapplied_damage(&self) -> bool {
        let unapplied = self.restored_end()..;
        self.health()
            .damage()
            .entries
            .range(unapplied)
            .next()
            .is_some()
    }

    fn verify_entry(&self, index: u64) -> Result<usize, StoreError> {
        match self.shared.read_stored(index) {
            Ok(Some((_, bytes))) => Ok(bytes),
            Ok(None) | Err(StoreError::Damaged { .. }) => Ok(0),
            Err(error) => {
                // Damage that could not be marked: the store cannot tell what it has lost.
                if error.is_damage() {
                    self.health().fail(&error);
                }
                Err(error)
            }
        }
    }

    /// Verifies the first of these snapshot points, and marks it if it is damaged.
    pub fn verify_points(&self, indexes: Range<u64>) -> Result<ScrubStep<u64>, StoreError> {
        let mut step = ScrubStep::default();
        let Some(index) = self
            .point_from(indexes.start)
            .filter(|at| *at < indexes.end)
        else {
            return Ok(step);
        };
        step.next = Some(index + 1);
        let engine = self.shared.engine.as_ref();
        engine.reload(Tree::Points, &keys::point(index), &keys::point(index + 1));
        let mut read = || {
            let summary = points::read_summary(engine, index)?;
            step.bytes += MIN_READ_BYTES + summary.map_or(0, |record| record.summary.len());
            let mut number = 0;
            while let Some(attachment) = points::read_attachment(engine, index, number)? {
                step.bytes += attachment.len();
                number += 1;
            }
            Ok(Some(()))
        };
        match self.shared.check_point(index, read()) {
            Ok(_) | Err(StoreError::Damaged { .. }) => Ok(step),
            Err(error) => Err(error),
        }
    }

    /// See [`Engine::verify_files`](crate::Engine::verify_files).
    pub fn verify_files(&self, from: FilePosition) -> Result<ScrubStep<FilePosition>, StoreError> {
        self.shared.engine.verify_files(from)
    }

    /// The entry with this ID, if the log has it. Fails with `Damaged` if it has, but not intact.
    pub fn entry(&self, log_id: LogId) -> Result<Option<Entry>, StoreError> {
        let index = log_id.index;
        match self.shared.read(index, index.saturating_add(1), 0) {
            Ok(mut entries) => Ok(entries.pop().filter(|entry| entry.log_id == log_id)),
            Err(error) => match self.health().damage().entries.get(&index) {
                Some(term) if *term != log_id.leader_id.term => Ok(None),
                _ => Err(error),
            },
        }
    }

    /// Recovers a damaged entry without a copy, if it is blank or only one bit has flipped. Can
    /// take seconds.
    pub fn reconstruct(&self, log_id: LogId) -> Option<Entry> {
        identify::reconstruct(self.shared.engine.as_ref(), log_id)
    }

    /// Durably replaces the damaged entry that has the same log ID, if the log still has one.
    pub fn repair_entry(&self, entry: &Entry) -> Result<(), StoreError> {
        let index = entry.log_id.index;
        let term = entry.log_id.leader_id.term;
        let mut writes = Vec::new();
        let part_bytes = self.shared.engine.part_bytes();
        let bytes = record::encode_entry(entry);
        parts::put_in_parts_of(
            part_bytes,
            &mut writes,
            Tree::Log,
            &keys::log(index),
            &bytes,
        )?;
        let is_marked = |damage: &Damage| damage.entries.get(&index) == Some(&term);
        let range = keys::log(index)..keys::log(index + 1);
        self.replace(Tree::Log, range, writes, is_marked)?;
        self.health()
            .update_damage(|damage| is_marked(damage) && damage.entries.remove(&index).is_some());
        Ok(())
    }

    /// Durably replaces a damaged snapshot point. `None` only removes the mark of one that the
    /// machine no longer needs.
    pub fn repair_point(&self, index: u64, record: Option<PointRecord>) -> Result<(), StoreError> {
        let link = self.shared.view.lock().points.get(&index).cloned();
        if let Some(((meta, previous), record)) = link.zip(record) {
            let writes = points::encode(&Point {
                index,
                meta,
                previous,
                record,
            })?;
            let range = keys::point(index)..keys::point(index + 1);
            self.replace(Tree::Points, range, writes, |damage| {
                damage.points.contains(&index)
            })?;
        }
        self.health()
            .update_damage(|damage| damage.points.remove(&index));
        Ok(())
    }

    /// Atomically makes `writes` the only keys in `range`.
    fn replace(
        &self,
        tree: Tree,
        range: Range<Vec<u8>>,
        mut writes: Vec<Write>,
        is_marked: impl FnOnce(&Damage) -> bool,
    ) -> Result<(), StoreError> {
        // A truncation or purge removes the mark, and only then deletes keys, under this lock. A
        // repair can therefore not bring back what they have deleted.
        let _deleting = self.shared.deleting.lock();
        if let Some(error) = self.health().error() {
            return Err(error);
        }
        if !is_marked(&self.health().damage()) {
            return Ok(());
        }
        let engine = &self.shared.engine;
        let stored = engine.keys(tree, &range.start, &range.end, usize::MAX)?;
        let mut surplus = BTreeSet::from_iter(stored);
        for Write::Put { key, .. } | Write::Remove { key, .. } in &writes {
            surplus.remove(key);
        }
        writes.extend(surplus.into_iter().map(|key| Write::remove(tree, key)));
        let result = engine.write(writes).and_then(|()| engine.sync());
        result.inspect_err(|error| self.health().fail(error))
    }
}
