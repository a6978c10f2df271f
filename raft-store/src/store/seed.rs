//! Fills an empty engine with a snapshot and committed entries, without running Raft.

use std::collections::BTreeSet;

use quorate_model::protocol::frame;

use crate::engine::batches;
use crate::format::record::{self, SnapshotRecord, StoreRecord};
use crate::format::types::{
    Entry, EntryPayload, LogId, Membership, SnapshotMeta, StoredMembership, Vote,
};
use crate::format::{keys, parts};
use crate::{ChunkHasher, Engine, StoreError, Tree, Write};

const TERM: u64 = 1;
const SNAPSHOT_SEQUENCE: u64 = 1;
/// Bounds what an engine buffers in memory.
const SYNC_BYTES: usize = 4 << 20;

/// Writes the store of a Raft group with one voter. The store is valid only after
/// [`Seeder::finish`].
pub struct Seeder<'a> {
    engine: &'a dyn Engine,
    /// The last entry that the snapshot covers.
    base: LogId,
    last: LogId,
    unsynced_bytes: usize,
}

impl<'a> Seeder<'a> {
    pub fn new(engine: &'a dyn Engine, snapshot_index: u64) -> Self {
        let base = LogId::new_term_index(TERM, snapshot_index);
        Self {
            engine,
            base,
            last: base,
            unsynced_bytes: 0,
        }
    }

    /// Adds the next entry after the snapshot.
    pub fn append(&mut self, payload: Vec<u8>) -> Result<(), StoreError> {
        self.last.index += 1;
        let entry = Entry {
            log_id: self.last,
            payload: EntryPayload::Normal(payload.into()),
        };
        self.put(
            Tree::Log,
            &keys::log(self.last.index),
            &record::encode_entry(&entry),
        )
    }

    /// Writes the snapshot and the metadata, and makes everything durable.
    pub fn finish(
        mut self,
        voter: u64,
        snapshot: impl Iterator<Item = Vec<u8>>,
    ) -> Result<(), StoreError> {
        let mut hasher = ChunkHasher::default();
        let mut count = 0;
        let mut bytes = 0;
        for chunk in snapshot {
            let framed = frame::encode_raw(record::CHUNK, &chunk);
            match self.engine.chunk_files() {
                Some(files) => files.append(SNAPSHOT_SEQUENCE, &[framed])?,
                None => self.put(
                    Tree::Snapshot,
                    &keys::chunk(SNAPSHOT_SEQUENCE, count),
                    &framed,
                )?,
            }
            hasher.update(&chunk);
            count += 1;
            bytes += chunk.len() as u64;
        }
        let membership = Membership::new_with_defaults(vec![BTreeSet::from([voter])], []);
        let meta = SnapshotMeta {
            last_log_id: Some(self.base),
            last_membership: StoredMembership::new(Some(self.base), membership),
        };
        let snapshot = SnapshotRecord::new(&meta, SNAPSHOT_SEQUENCE, count, bytes, hasher.digest());
        let layout = record::LAYOUT_VERSION;
        let records = [
            (
                keys::FORMAT,
                frame::encode(record::STORE, &StoreRecord { layout }),
            ),
            (keys::VOTE, record::encode_vote(&Vote::new(TERM, voter))),
            (keys::SNAPSHOT, frame::encode(record::SNAPSHOT, &snapshot)),
            (
                keys::PURGED,
                record::encode_log_id(record::PURGED, self.base),
            ),
            (
                keys::COMMITTED,
                record::encode_log_id(record::COMMITTED, self.last),
            ),
        ];
        let writes = records.map(|(key, value)| Write::put(Tree::Meta, key, value));
        self.engine.write(writes.into())?;
        self.engine.sync()
    }

    fn put(&mut self, tree: Tree, prefix: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let mut writes = Vec::new();
        parts::put_in_parts_of(self.engine.part_bytes(), &mut writes, tree, prefix, value)?;
        batches::write(self.engine, writes)?;
        self.unsynced_bytes += value.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            self.unsynced_bytes = 0;
            self.engine.sync()?;
        }
        Ok(())
    }
}
