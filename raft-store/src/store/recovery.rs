//! Startup recovery of the Raft store: validates the stored vote, log and snapshot record, then
//! removes what a crash left behind. All checks run before any write, so a rejected store is left
//! unchanged.

use std::ops::Range;

use quorate_model::protocol::frame::{self, Format, FrameError};

use crate::engine::batches;
use crate::format::identify::StoredLog;
use crate::format::keys::{self, next_key};
use crate::format::record::{self, SnapshotRecord, StoreRecord};
use crate::format::types::{LogId, Vote};
use crate::format::{points, read_entry};
use crate::{DamagePolicy, Engine, StoreError, Tree, Write};

/// Upper bound on log indexes and snapshot sequence numbers. No real store reaches it.
const MAX_PLAUSIBLE_INDEX: u64 = u64::MAX >> 1;
/// Number of keys fetched per engine call when scanning or deleting.
const KEY_SCAN_LIMIT: usize = 10_000;

/// The validated contents of a store.
#[derive(Debug)]
pub(crate) struct RecoveredState {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    /// The first and last entry after `purged`, or `None` if the log is empty.
    pub(crate) log: Option<LogBounds>,
    pub(crate) snapshot: Option<SnapshotRecord>,
}

/// The IDs of the first and last log entry.
type LogBounds = (LogId, LogId);

impl RecoveredState {
    /// The ID of the last entry, or the last purged ID if the log is empty.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.log.map(|(_, last)| last).or(self.purged)
    }

    pub(crate) fn snapshot_last_log_id(&self) -> Option<LogId> {
        self.snapshot.as_ref()?.meta().last_log_id
    }
}

/// Reads and validates the metadata and the log's keys, then removes what a crash left behind. Only
/// the first, last and committed entries are decoded; other entries and snapshot chunks are
/// verified when they are read.
pub(crate) fn recover(
    engine: &dyn Engine,
    on_damage: DamagePolicy,
) -> Result<RecoveredState, StoreError> {
    let is_new = check_format(engine)?;
    let mut recovered = RecoveredState {
        vote: read_meta(engine, keys::VOTE, record::decode_vote)?,
        committed: read_log_id(engine, keys::COMMITTED, record::COMMITTED)?,
        purged: read_log_id(engine, keys::PURGED, record::PURGED)?,
        log: None,
        snapshot: read_meta(engine, keys::SNAPSHOT, |bytes| {
            frame::decode(record::SNAPSHOT, bytes)
        })?,
    };
    check_index_ranges(&recovered)?;
    check_purged(&recovered)?;
    let stored = StoredLog {
        indexes: read_log_indexes(engine, recovered.purged)?,
        purged: recovered.purged,
        max_term: recovered.vote.map_or(0, |vote| vote.leader_id.term),
    };
    let id_at = |index| match read_entry(engine, index) {
        Err(error)
            if error.is_damage()
                && on_damage == DamagePolicy::Mark
                && stored.indexes.contains(&index) =>
        {
            let mut ids = stored.identify(engine, index)?.into_iter().flatten();
            ids.find(|id| id.index == index).ok_or(error)
        }
        read => read.map(|(entry, _)| entry.log_id),
    };
    if !stored.indexes.is_empty() {
        recovered.log = Some((id_at(stored.indexes.start)?, id_at(stored.indexes.end - 1)?));
    }
    check_vote(&recovered)?;
    check_committed(&recovered, id_at)?;
    let purge_write = discard_superseded_log(&mut recovered);
    // Record the purge before `remove_leftovers` deletes the entries.
    if let Some(write) = purge_write {
        engine.write(vec![write])?;
    }
    remove_leftovers(engine, &recovered)?;
    if is_new {
        let layout = record::LAYOUT_VERSION;
        let value = frame::encode(record::STORE, &StoreRecord { layout });
        engine.write(vec![Write::put(Tree::Meta, keys::FORMAT, value)])?;
    }
    // Writes of a killed process can be readable without being durable. Sync them, because Raft
    // relies on everything recovered here.
    engine.sync()?;
    Ok(recovered)
}

/// Checks the record that holds the version of the store's key layout, and returns whether the
/// store is new (empty). Fails if the version differs, or if a store with data has no version.
fn check_format(engine: &dyn Engine) -> Result<bool, StoreError> {
    let decode = |bytes: &[u8]| frame::decode::<StoreRecord>(record::STORE, bytes);
    if let Some(store_record) = read_meta(engine, keys::FORMAT, decode)? {
        if store_record.layout > record::LAYOUT_VERSION {
            return Err(StoreError::NewerFormat {
                location: meta_location(keys::FORMAT),
                found: store_record.layout,
                supported: record::LAYOUT_VERSION,
            });
        }
        if store_record.layout < record::LAYOUT_VERSION {
            return Err(StoreError::OlderFormat {
                location: meta_location(keys::FORMAT),
                found: store_record.layout,
                supported: record::LAYOUT_VERSION,
            });
        }
        return Ok(false);
    }
    for tree in Tree::ALL {
        if engine.last(tree)?.is_some() {
            let detail = format!("it is missing, but the tree `{tree}` holds data");
            return Err(StoreError::corrupt(meta_location(keys::FORMAT), detail));
        }
    }
    Ok(true)
}

/// Rejects indexes and sequence numbers so large that incrementing them could overflow. No store
/// writes such values, so the record is corrupt even if its checksum is valid.
fn check_index_ranges(recovered: &RecoveredState) -> Result<(), StoreError> {
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    let sequence = recovered.snapshot.as_ref().map(|record| record.sequence);
    let numbers = [
        (keys::PURGED, index(recovered.purged)),
        (keys::COMMITTED, index(recovered.committed)),
        (keys::SNAPSHOT, index(recovered.snapshot_last_log_id())),
        (keys::SNAPSHOT, sequence.unwrap_or(0)),
    ];
    for (key, number) in numbers {
        if number > MAX_PLAUSIBLE_INDEX {
            let detail = format!("the value {number} is out of range");
            return Err(StoreError::corrupt(meta_location(key), detail));
        }
    }
    Ok(())
}

/// Checks that the snapshot covers all purged entries. A purge is written only after such a
/// snapshot, so a gap means that data was lost.
fn check_purged(recovered: &RecoveredState) -> Result<(), StoreError> {
    let purged = recovered.purged.map(|purged| purged.index);
    let snapshot_index = recovered.snapshot_last_log_id().map(|log_id| log_id.index);
    if purged > snapshot_index {
        let detail = format!(
            "the log is purged up to {purged:?}, but the snapshot ends at {snapshot_index:?}"
        );
        return Err(StoreError::corrupt(meta_location(keys::PURGED), detail));
    }
    Ok(())
}

/// Discards a log that the snapshot supersedes, and returns the write that records the purge.
///
/// A crash between installing a snapshot from the leader and purging the log leaves a log that does
/// not extend past the snapshot. That log may conflict with the snapshot (it can have a later term
/// and still be shorter), so all of it is dropped. Only `recovered` is changed here; the caller
/// applies the write and deletes the entries.
fn discard_superseded_log(recovered: &mut RecoveredState) -> Option<Write> {
    let snapshot_last = recovered.snapshot_last_log_id()?;
    let (_, last) = recovered.log?;
    // Keep a log that extends past the snapshot, or that ends with the snapshot's last entry.
    if last.index > snapshot_last.index || last == snapshot_last {
        return None;
    }
    recovered.log = None;
    recovered.purged = Some(snapshot_last);
    Some(record::put_purged(snapshot_last))
}

/// Returns the indexes of the entries after `purged`. Fails if the log has a gap.
fn read_log_indexes(engine: &dyn Engine, purged: Option<LogId>) -> Result<Range<u64>, StoreError> {
    let start = purged.map_or(0, |purged| purged.index + 1);
    let mut from = keys::log(start);
    let mut checker = LogKeyChecker {
        next_index: start,
        next_part: 0,
        is_torn: false,
    };
    loop {
        let keys = engine.keys(Tree::Log, &from, keys::UPPER_BOUND, KEY_SCAN_LIMIT)?;
        for key in &keys {
            checker.check_next(key)?;
        }
        match keys.last() {
            Some(last) if keys.len() == KEY_SCAN_LIMIT => from = next_key(last),
            _ => break,
        }
    }
    Ok(start..checker.next_index)
}

/// Checks that log keys, visited in ascending order, have no gaps. Each entry is stored as
/// consecutive parts numbered from 0. Part 0 is written last, so its presence shows that the entry
/// is complete.
struct LogKeyChecker {
    /// The index of the next expected entry.
    next_index: u64,
    /// The next expected part number of entry `next_index - 1`.
    next_part: u16,
    /// Whether entry `next_index` has later parts but no part 0. Such an entry was being written or
    /// removed when the process stopped. It does not count as part of the log, and no entry may
    /// follow it.
    is_torn: bool,
}

impl LogKeyChecker {
    fn check_next(&mut self, key: &[u8]) -> Result<(), StoreError> {
        let Some((index, part)) = keys::parse_log(key) else {
            let detail = format!("{key:02x?} is not a valid log key");
            return Err(StoreError::corrupt("the log", detail));
        };
        let next_index = self.next_index;
        // A later part of an entry whose part 0 is missing.
        if part > 0 && index == next_index {
            self.is_torn = true;
            return Ok(());
        }
        // The start of the next entry.
        if part == 0 && index == next_index && !self.is_torn {
            self.next_index += 1;
            self.next_part = 1;
            return Ok(());
        }
        // The next part of the current entry.
        if part > 0 && part == self.next_part && index.checked_add(1) == Some(next_index) {
            self.next_part += 1;
            return Ok(());
        }
        let detail = format!("expected entry {next_index}, found part {part} of entry {index}");
        Err(StoreError::corrupt("the log", detail))
    }
}

/// Checks that the vote is not older than the log or snapshot. Entries and snapshots of a term are
/// only written after a vote for that term.
fn check_vote(recovered: &RecoveredState) -> Result<(), StoreError> {
    let vote_term = recovered.vote.map_or(0, |vote| vote.leader_id.term);
    let newest = recovered
        .last_log_id()
        .max(recovered.snapshot_last_log_id());
    let newest_term = newest.map_or(0, |log_id| log_id.leader_id.term);
    if vote_term < newest_term {
        let detail = format!(
            "the vote is for term {vote_term}, but there are entries of term {newest_term}"
        );
        return Err(StoreError::corrupt(meta_location(keys::VOTE), detail));
    }
    Ok(())
}

/// Checks that the committed entry is in the snapshot or the log. The committed ID is written after
/// the entries it covers, and those are never truncated, so a missing entry means that data was
/// lost. A store without a committed ID is valid, because the leader sends the ID again.
fn check_committed(
    recovered: &RecoveredState,
    id_at: impl Fn(u64) -> Result<LogId, StoreError>,
) -> Result<(), StoreError> {
    let Some(committed) = recovered.committed else {
        return Ok(());
    };
    if Some(committed) <= recovered.snapshot_last_log_id() {
        return Ok(());
    }
    let last = recovered.last_log_id();
    if last < Some(committed) {
        let last = last.map_or("none".to_owned(), |last| last.to_string());
        let detail = format!("entry {committed} was committed, but the last one is {last}");
        return Err(StoreError::corrupt(meta_location(keys::COMMITTED), detail));
    }
    let found_id = id_at(committed.index)?;
    if found_id != committed {
        let detail = format!("entry {committed} was committed, but the log holds {found_id}");
        return Err(StoreError::corrupt(meta_location(keys::COMMITTED), detail));
    }
    Ok(())
}

/// Deletes purged entries and their snapshot points, a partially written entry, and the chunks of
/// all snapshots but the current one.
fn remove_leftovers(engine: &dyn Engine, recovered: &RecoveredState) -> Result<(), StoreError> {
    if let Some(purged) = recovered.purged {
        let to = keys::log(purged.index + 1);
        remove_range(engine, Tree::Log, &[], &to)?;
        let to = keys::point(purged.index + 1);
        remove_range(engine, Tree::Points, &[], &to)?;
    }
    // Parts of an entry that was only partially written or removed.
    let end = recovered.last_log_id().map_or(0, |last| last.index + 1);
    remove_range(engine, Tree::Log, &keys::log(end), keys::UPPER_BOUND)?;
    if let Some(files) = engine.chunk_files() {
        let current = recovered.snapshot.as_ref();
        return files.remove_all_except(current.map(|current| current.sequence));
    }
    let Some(current) = &recovered.snapshot else {
        return remove_range(engine, Tree::Snapshot, &[], keys::UPPER_BOUND);
    };
    let [start, end] = [current.sequence, current.sequence + 1].map(keys::snapshot);
    remove_range(engine, Tree::Snapshot, &[], &start)?;
    remove_range(engine, Tree::Snapshot, &end, keys::UPPER_BOUND)
}

/// Durably deletes the snapshot points from index `since` onwards, complete or not.
pub(crate) fn remove_points_since(engine: &dyn Engine, since: u64) -> Result<(), StoreError> {
    if points::next_index(engine, since)?.is_none() {
        return Ok(());
    }
    remove_range(engine, Tree::Points, &keys::point(since), keys::UPPER_BOUND)?;
    engine.sync()
}

/// Deletes the keys in `from..to`. An empty `from` means the start of the tree.
fn remove_range(engine: &dyn Engine, tree: Tree, from: &[u8], to: &[u8]) -> Result<(), StoreError> {
    loop {
        let keys = engine.keys(tree, from, to, KEY_SCAN_LIMIT)?;
        if keys.is_empty() {
            return Ok(());
        }
        let removals = keys.into_iter().map(|key| Write::Remove { tree, key });
        batches::write(engine, removals)?;
    }
}

fn read_log_id(
    engine: &dyn Engine,
    key: &[u8],
    format: Format,
) -> Result<Option<LogId>, StoreError> {
    read_meta(engine, key, |bytes| record::decode_log_id(format, bytes))
}

fn read_meta<T>(
    engine: &dyn Engine,
    key: &[u8],
    decode: impl FnOnce(&[u8]) -> Result<T, FrameError>,
) -> Result<Option<T>, StoreError> {
    let Some(bytes) = engine.get(Tree::Meta, key)? else {
        return Ok(None);
    };
    let decoded = decode(&bytes);
    decoded
        .map(Some)
        .map_err(|error| StoreError::from_frame_error(meta_location(key), &error))
}

fn meta_location(key: &[u8]) -> String {
    format!("the store's record `{}`", String::from_utf8_lossy(key))
}
