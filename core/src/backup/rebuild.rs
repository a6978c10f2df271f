//! Validates a stream of records, and writes it as the stores of a core that is the only voter of
//! every Raft group. Only the cluster state is held in memory; messages pass through.

use quorate_model::ids::{Incarnation, NodeId, Offset, Origin, Sequence, ShardIndex};
use quorate_model::limits::MAX_ENTRY_BYTES;
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::message_log::{Compaction, LogLayout, MessageBatch, ShardCommand, ShardState};
use quorate_model::protocol::wire;
use quorate_model::state::command::{Batch, Request};
use quorate_model::state::{ClusterState, Rebuild};
use quorate_raft_store::{Seeder, StoreError};

use crate::backup::file::{BackupError, Record};
use crate::local::platform::Platform;

/// No real shard gets this far, and adding to it cannot overflow.
const MAX_OFFSET: Offset = Offset::new(1 << 62);
const SHARD_SNAPSHOT_INDEX: u64 = 1;
/// For the hash tables of a temporary copy of the state. It has no effect on snapshots.
pub(super) const HASH_SEED: u64 = 0;

/// How much data a backup holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    pub users: u64,
    pub rules: u64,
    pub retained: u64,
    pub sessions: u64,
    pub objects: u64,
    /// The sinks and sources among `objects` that are not paused.
    pub running_connectors: u64,
    pub messages: u64,
}

/// Returns the next record, or `None` at the end of a complete stream.
pub(crate) type NextRecord<'a> = &'a mut dyn FnMut() -> Result<Option<Record>, BackupError>;

/// Splits a stream of records into the state and the shards.
struct Reader<'a> {
    next: NextRecord<'a>,
    /// The first record of the next part.
    peeked: Option<Record>,
    contents: Contents,
}

impl<'a> Reader<'a> {
    fn start(next: NextRecord<'a>) -> Result<(Self, ClusterState), BackupError> {
        let mut after_state = Ok(None);
        let chunks = std::iter::from_fn(|| match next() {
            Ok(Some(Record::State(chunk))) => Some(chunk),
            other => {
                after_state = other;
                None
            }
        });
        let state = ClusterState::restore(HASH_SEED, chunks);
        // A failure to read explains why the snapshot is incomplete.
        let peeked = after_state?;
        let state = state?;
        let view = state.view();
        let policy = state.view().policy();
        let contents = Contents {
            users: policy.user_count() as u64,
            rules: policy.rule_count() as u64,
            retained: view.retained_count() as u64,
            sessions: state.session_count() as u64,
            objects: view.catalog().len() as u64,
            running_connectors: view.catalog().running_connectors().count() as u64,
            messages: 0,
        };
        Ok((
            Self {
                next,
                peeked,
                contents,
            },
            state,
        ))
    }

    /// Passes each batch of `number` to `write`, with the offset at which its range starts. Returns
    /// the end of the shard.
    fn read_shard(
        &mut self,
        number: u8,
        mut write: impl FnMut(Offset, MessageBatch) -> Result<(), BackupError>,
    ) -> Result<Offset, BackupError> {
        let is_own = |record: &mut Record| match record {
            Record::Messages { shard, .. } => *shard == number,
            Record::State(_) | Record::Objects(_) => false,
        };
        let mut from = Offset::default();
        while let Some(Record::Messages { batch, .. }) = self.peeked.take_if(is_own) {
            let offsets: Vec<Offset> = batch.messages().map(|message| message.offset).collect();
            let is_valid = offsets.len() == batch.count()
                && offsets.is_sorted_by(|a, b| a < b)
                && offsets
                    .iter()
                    .all(|offset| (from..batch.next).contains(offset))
                && (from..MAX_OFFSET).contains(&batch.next)
                && batch.bytes() < MAX_ENTRY_BYTES;
            if !is_valid {
                return Err(BackupError::Damaged(format!(
                    "shard {number} has invalid messages"
                )));
            }
            self.contents.messages += offsets.len() as u64;
            write(std::mem::replace(&mut from, batch.next), batch)?;
            self.peeked = (self.next)()?;
        }
        Ok(from)
    }

    /// Reads the rows that follow the messages of an object shard.
    fn request_objects(&mut self) -> Result<ObjectTables, BackupError> {
        let mut objects = ObjectTables::default();
        let has_rows = |record: &mut Record| matches!(record, Record::Objects(_));
        while let Some(Record::Objects(rows)) = self.peeked.take_if(has_rows) {
            objects.apply_rows(rows);
            self.peeked = (self.next)()?;
        }
        Ok(objects)
    }

    fn finish(self) -> Result<Contents, BackupError> {
        match self.peeked {
            None => Ok(self.contents),
            Some(_) => Err(BackupError::Damaged(String::from(
                "its records are out of order",
            ))),
        }
    }
}

fn shard_count(state: &ClusterState) -> u8 {
    state.view().log_layout().map_or(0, LogLayout::shard_count)
}

/// Makes the checks of [`write_stores`] without writing anything.
pub(crate) fn check(next: NextRecord<'_>) -> Result<Contents, BackupError> {
    let (mut reader, state) = Reader::start(next)?;
    for shard in 0..shard_count(&state) {
        reader.read_shard(shard, |_, _| Ok(()))?;
        if state.view().is_object_shard(shard) {
            reader.request_objects()?;
        }
    }
    reader.finish()
}

/// Creates the stores for `plan.node` under the node ID `store`, which must have none yet.
pub(crate) fn write_stores(
    platform: &dyn Platform,
    store: NodeId,
    next: NextRecord<'_>,
    plan: &Rebuild,
) -> Result<Contents, BackupError> {
    let (mut reader, mut state) = Reader::start(next)?;
    state.use_prepared_object_shards();
    let mut missed_partitions = Vec::new();
    let metadata = platform.open_store(store)?;
    for shard in 0..shard_count(&state) {
        let engine = platform
            .open_shard(store, shard, true)?
            .ok_or(StoreError::Stopped)?;
        let mut seeder = Seeder::new(&*engine, SHARD_SNAPSHOT_INDEX);
        let mut sequence = Sequence::default();
        let mut write = |from, kept| {
            sequence = sequence.next();
            Ok(seeder.append(encode_entry(plan, sequence, Compaction { from, kept }))?)
        };
        let copied_end = reader.read_shard(shard, &mut write)?;
        let highest_cursor = state.sessions_snapshot().highest_cursor(shard);
        let seen_end = copied_end.max(highest_cursor).min(MAX_OFFSET);
        let closed_at = state.view().shard_map().and_then(|map| map.end_of(shard));
        // Sessions and replicants may have read messages that the copy lacks, and would skip any
        // new ones with the same offsets. A closed shard gets none.
        let end = match closed_at {
            Some(end) => end.max(seen_end),
            None => Offset::new(plan.beyond(seen_end.get())),
        };
        write(copied_end, MessageBatch::empty(end))?;
        let mut objects = ObjectTables::default();
        if state.view().is_object_shard(shard) {
            objects = reader.request_objects()?;
            let catalog = state.view().catalog_of(shard).unwrap_or_default();
            objects.rebuild(&catalog, plan.time);
            let missed = objects.ids().filter(|id| !catalog.contains(*id));
            missed_partitions.extend(missed.map(|id| (id, catalog.shard())));
        }
        let mut initial =
            ShardState::awaiting_messages(ShardIndex::new(SHARD_SNAPSHOT_INDEX), end, objects);
        if closed_at.is_some() {
            initial.seal();
        }
        let mut snapshot = initial.snapshot();
        seeder.finish(
            plan.node.get(),
            std::iter::from_fn(|| snapshot.next_chunk()),
        )?;
    }
    let contents = reader.finish()?;
    state.adopt_partitions(&missed_partitions);
    let mut snapshot = state.rebuild(plan)?;
    let seeder = Seeder::new(&*metadata, snapshot.revision().get());
    seeder.finish(
        plan.node.get(),
        std::iter::from_fn(|| snapshot.next_chunk()),
    )?;
    Ok(contents)
}

/// A compaction stores messages under the offsets that they already have.
fn encode_entry(plan: &Rebuild, sequence: Sequence, compaction: Compaction) -> Vec<u8> {
    let request = Request {
        // Precedes every real incarnation, so no later request is mistaken for a retry.
        origin: Origin {
            node: plan.node,
            incarnation: Incarnation::default(),
        },
        sequence,
        commands: vec![ShardCommand::Compact(Box::new(compaction))],
    };
    wire::compress_batch(wire::encode_batch(&Batch {
        time: plan.time,
        requests: vec![request],
    }))
}
