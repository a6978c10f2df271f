//! Reads the store of a stopped replica, without running Raft.

use std::sync::Arc;

use crate::format::identify::{self, StoredLog};
use crate::format::read_entry;
use crate::format::types::{Entry, LogId, SnapshotMeta};
use crate::snapshot::file::Snapshot;
use crate::store::recovery;
use crate::{DamagePolicy, Engine, SnapshotFile, StoreError};

/// A snapshot and all entries after it, whether or not they are committed. Its methods block.
#[derive(Clone)]
pub struct OfflineStore {
    engine: Arc<dyn Engine>,
    snapshot: Option<Snapshot>,
    purged: Option<LogId>,
    last: LogId,
}

impl OfflineStore {
    /// Returns `None` if the store is empty. Like a startup, this removes what a crash left behind.
    pub fn open(engine: Arc<dyn Engine>) -> Result<Option<Self>, StoreError> {
        let recovered = recovery::recover(engine.as_ref(), DamagePolicy::Mark)?;
        let last = recovered
            .last_log_id()
            .max(recovered.snapshot_last_log_id());
        let snapshot = recovered.snapshot.map(|record| Snapshot {
            meta: record.meta(),
            snapshot: SnapshotFile::offline(Arc::clone(&engine), &record),
        });
        Ok(last.map(|last| Self {
            engine,
            snapshot,
            purged: recovered.purged,
            last,
        }))
    }

    pub const fn last_log_id(&self) -> LogId {
        self.last
    }

    pub fn snapshot_meta(&self) -> SnapshotMeta {
        let meta = self.snapshot.as_ref().map(|stored| stored.meta.clone());
        meta.unwrap_or_default()
    }

    /// Passes the snapshot's chunks to `decode`. Returns `None` if there is no snapshot.
    pub fn read_snapshot<T>(
        &self,
        decode: impl FnOnce(&mut dyn Iterator<Item = Vec<u8>>) -> T,
    ) -> Result<Option<T>, StoreError> {
        let stored = self.snapshot.as_ref();
        stored
            .map(|stored| stored.snapshot.stream(decode))
            .transpose()
    }

    /// Reads an entry. If it is damaged, takes it from one of the group's `replicas`, or corrects it.
    pub fn entry(&self, index: u64, replicas: &[Self]) -> Result<Entry, StoreError> {
        self.own_entry(index).or_else(|error| {
            let copy = |replica: &Self| {
                let entry = replica.own_entry(index).ok()?;
                self.matches_through(index, replica).then_some(entry)
            };
            let found = replicas.iter().find_map(copy);
            found.or_else(|| self.reconstruct(index)).ok_or(error)
        })
    }

    fn reconstruct(&self, index: u64) -> Option<Entry> {
        let first = self.purged.map_or(0, |purged| purged.index + 1);
        let log = StoredLog {
            indexes: first..self.last.index + 1,
            purged: self.purged,
            max_term: self.last.leader_id.term,
        };
        let ids = log.identify(self.engine.as_ref(), index).ok()??;
        let log_id = ids.into_iter().find(|id| id.index == index)?;
        identify::reconstruct(self.engine.as_ref(), log_id)
    }

    fn own_entry(&self, index: u64) -> Result<Entry, StoreError> {
        Ok(read_entry(self.engine.as_ref(), index)?.0)
    }

    /// Raft's log matching property: two logs that share a log ID also share all earlier entries.
    fn matches_through(&self, index: u64, other: &Self) -> bool {
        let last_of_both = self.last.index.min(other.last.index);
        (index..=last_of_both).rev().any(|index| {
            let own = self.log_id(index);
            own.is_some() && own == other.log_id(index)
        })
    }

    fn log_id(&self, index: u64) -> Option<LogId> {
        if index == self.last.index {
            return Some(self.last);
        }
        Some(self.own_entry(index).ok()?.log_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::types::EntryPayload;
    use crate::format::{keys, parts, record};
    use crate::{MemoryEngine, Tree};

    /// A log with an entry for each of `terms`, in which `damage` flips bits of the second.
    fn store(terms: &[u64], damage: u8) -> OfflineStore {
        let engine = MemoryEngine::default();
        let mut last = LogId::new_term_index(0, 0);
        for (index, term) in (0..).zip(terms) {
            last = LogId::new_term_index(*term, index);
            let mut value = record::encode_entry(&Entry {
                log_id: last,
                payload: EntryPayload::Normal(vec![7; 40].into()),
            });
            if index == 1 {
                *value.last_mut().unwrap() ^= damage;
            }
            let mut writes = Vec::new();
            let key = keys::log(index);
            let part_bytes = engine.part_bytes();
            parts::put_in_parts_of(part_bytes, &mut writes, Tree::Log, &key, &value).unwrap();
            engine.write(writes).unwrap();
        }
        OfflineStore {
            engine: Arc::new(engine),
            snapshot: None,
            purged: None,
            last,
        }
    }

    #[test]
    fn flipped_bit_is_corrected_without_a_copy() {
        assert!(store(&[1, 1, 1], 0x10).entry(1, &[]).is_ok());
    }

    #[test]
    fn damaged_entry_is_taken_only_from_a_matching_log() {
        let damaged = store(&[1, 2, 2, 3], 0xff);
        let replicas = [store(&[1, 1, 1], 0), store(&[1, 2, 2, 2, 2], 0)];
        assert!(damaged.entry(1, &replicas[..1]).is_err());
        let entry = damaged.entry(1, &replicas).unwrap();
        assert_eq!(entry.log_id, LogId::new_term_index(2, 1));
    }
}
