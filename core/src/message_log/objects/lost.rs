//! Names and removes an object's messages from the index alone, when their entries are lost. These
//! functions may wait for the disk.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_model::ids::{ObjectId, Offset, StreamOffset};
use quorate_model::message_log::ShardCommand;
use quorate_model::message_log::objects::{ObjectCommand, ObjectTables};

use super::snapshot::{ObjectSnapshot, SeekTarget};
use crate::message_log::Shard;
use crate::message_log::index::IndexError;

/// The stream offsets of the first and the last of these messages that the object holds.
pub(in crate::message_log) fn stream_offsets(
    shard: &Shard,
    id: ObjectId,
    offsets: &[Offset],
) -> Result<Option<RangeInclusive<StreamOffset>>, IndexError> {
    let snapshot = ObjectSnapshot::of(shard)?;
    let progress = snapshot.progress(id);
    let mut held = offsets
        .iter()
        .filter(|at| snapshot.tables.holds_any(id, **at, **at));
    let Some(first) = held.next() else {
        return Ok(None);
    };
    let last = held.next_back().unwrap_or(first);
    let [first, last] = [first, last].map(|offset| {
        let cursor = snapshot.seek(id, SeekTarget::Offset(*offset));
        cursor.map(|cursor| progress.stream_offset(cursor.passed.messages))
    });
    Ok(Some(first?..=last?))
}

/// The commands that drop these messages from each object, and from the sinks that read it.
pub(in crate::message_log) fn evictions(
    shard: &Shard,
    lost: &BTreeMap<ObjectId, Vec<Offset>>,
) -> Result<Vec<ShardCommand>, IndexError> {
    let snapshot = ObjectSnapshot::of(shard)?;
    let mut commands = Vec::new();
    for (&object, offsets) in lost {
        for id in std::iter::once(object).chain(snapshot.tables.sinks_of(object)) {
            for offsets in offsets.chunks(ObjectTables::ROWS_PER_COMMAND) {
                let mut eviction = snapshot.eviction(id, offsets)?;
                // A checkpoint that commits first can make any of them pending.
                eviction.pending = offsets.to_vec();
                eviction.is_drop = true;
                let command = ObjectCommand::Evict(Box::new(eviction));
                commands.push(ShardCommand::Object(id, Box::new(command)));
            }
        }
    }
    Ok(commands)
}
