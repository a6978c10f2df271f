//! Serves the workers of sinks on any replica of the object shard. A sink has one reader, which takes
//! its messages in order, so a core keeps nothing for it between two requests.

use std::collections::BTreeMap;

use quorate_model::ids::{ObjectId, Offset, StreamOffset, Timestamp};
use quorate_model::message_log::objects::{
    Amount, Failure, ObjectCommand, ObjectOutcomes, ObjectTables, Pending, SinkBatch, message_size,
};
use quorate_model::message_log::{ShardCommand, Urgency};
use quorate_model::object::ObjectKind;
use quorate_model::protocol::feed::FeedRefusal;

use super::read::{catch_up, check_count, check_version, load, query, wait_for_objects};
use super::snapshot::ObjectSnapshot;
use super::v3;
use crate::message_log::Shard;
use crate::message_log::index::IndexError;
use crate::message_log::server::LogServer;
use crate::state::core::Core;

const MAX_BATCH: Amount = Amount {
    messages: SinkBatch::MAX_MESSAGES as u64,
    bytes: 1 << 20,
};
/// Bounds the memory of a sink that makes dead letters faster than the leader removes them.
const MAX_UNEVICTED_DEAD_LETTERS: u64 = 3 * ObjectTables::MAX_PENDING;
/// Far more than the entries of one batch, even after a compaction has moved its messages.
const MAX_VERIFIED_BYTES: usize = 256 << 20;

pub(super) async fn read(
    core: &Core,
    shard: &Shard,
    sink: ObjectId,
    from: Option<Offset>,
) -> Result<SinkBatch, FeedRefusal> {
    if from.is_none() {
        // An outdated cursor would repeat messages.
        catch_up(core, shard).await?;
    }
    let from = from.unwrap_or_default();
    let version = core.read_local(|state| state.view().cluster_version());
    query(shard, move |shard, snapshot| {
        let is_blocked = if version < 4 {
            v3::is_blocked(sink, &snapshot.tables)
        } else {
            snapshot.tables.dead_letters(sink).messages >= MAX_UNEVICTED_DEAD_LETTERS
        };
        read_batch(shard, snapshot, sink, from, is_blocked)
    })
    .await
}

fn read_batch(
    shard: &Shard,
    snapshot: &ObjectSnapshot,
    sink: ObjectId,
    from: Offset,
    is_blocked: bool,
) -> Result<SinkBatch, IndexError> {
    let progress = snapshot.progress(sink);
    let start = from.max(progress.cursor.offset);
    let mut offsets = Vec::new();
    if !is_blocked && progress.after_cursor().messages > 0 {
        offsets = snapshot.offsets_from(sink, start, MAX_BATCH)?;
    }
    let (mut batch, returned) = load(shard, &offsets, None, MAX_BATCH)?;
    batch.next = returned.last().map_or(start, |last| last.next());
    let has_more = !batch.is_empty() && snapshot.has_message_from(sink, batch.next)?;
    Ok(SinkBatch {
        batch,
        has_more,
        has_retries: has_retries(&snapshot.tables, sink),
        is_blocked,
        end: progress.next_offset(),
    })
}

fn has_retries(tables: &ObjectTables, sink: ObjectId) -> bool {
    tables
        .retriable_from(sink, Offset::default())
        .next()
        .is_some()
}

/// A retry is noticed only by the next request, because it does not change the sink's progress.
pub(super) async fn wait(
    core: &Core,
    shard: &Shard,
    sinks: &[(ObjectId, StreamOffset)],
) -> Result<Vec<ObjectId>, FeedRefusal> {
    check_count(sinks.len())?;
    let tables = shard.objects();
    let ids = sinks.iter().map(|(sink, _)| *sink);
    let retrying: Vec<ObjectId> = ids.filter(|sink| has_retries(&tables, *sink)).collect();
    if !retrying.is_empty() {
        return Ok(retrying);
    }
    let ends: BTreeMap<ObjectId, StreamOffset> = sinks.iter().copied().collect();
    Ok(wait_for_objects(core, shard, &ends).await)
}

pub(super) async fn skip(
    log: &LogServer,
    shard: &Shard,
    sink: ObjectId,
    offsets: Vec<Offset>,
) -> Result<(), FeedRefusal> {
    let core = log.peers.core();
    check_version(core)?;
    if offsets.len() > SinkBatch::MAX_MESSAGES as usize || !offsets.is_sorted() {
        return Err(FeedRefusal::malformed("too many offsets, or not in order"));
    }
    let kind = core.read_local(|state| Some(state.view().catalog().get(sink)?.spec.kind()));
    if kind != Some(ObjectKind::Sink) {
        return Err(FeedRefusal::unavailable("this core knows no such sink"));
    }
    // The worker may have read from a replica that is ahead of this one.
    catch_up(core, shard).await?;
    if shard.objects().gap_count(sink) >= ObjectTables::MAX_GAPS {
        return Ok(());
    }
    let mut eviction = query(shard, move |_, snapshot| {
        snapshot.eviction(sink, of_one_batch(snapshot, sink, &offsets)?)
    })
    .await?;
    eviction.pending.clear();
    if eviction.gaps.is_empty() {
        return Ok(());
    }
    let command = ObjectCommand::Evict(Box::new(eviction));
    let commands = vec![ShardCommand::Object(sink, Box::new(command))];
    let written = log.write(shard.number, commands, Urgency::Immediate).await;
    written.map(drop).map_err(FeedRefusal::unavailable)
}

/// Leaves out the `offsets` that no read can have returned together with the first, because an
/// eviction visits all messages between them.
fn of_one_batch<'a>(
    snapshot: &ObjectSnapshot,
    sink: ObjectId,
    offsets: &'a [Offset],
) -> Result<&'a [Offset], IndexError> {
    let Some((first, last)) = offsets.first().zip(offsets.last()) else {
        return Ok(offsets);
    };
    let mut end = snapshot.progress(sink).cursor.offset.max(*first);
    let mut rest = Amount {
        bytes: u64::MAX,
        ..MAX_BATCH
    };
    while rest.messages > 0 && end <= *last {
        let held = snapshot.offsets_from(sink, end, rest)?;
        let Some(newest) = held.last() else {
            break;
        };
        end = newest.next();
        rest.messages -= held.len() as u64;
    }
    Ok(&offsets[..offsets.partition_point(|offset| *offset < end)])
}

pub(super) async fn commit(
    log: &LogServer,
    shard: &Shard,
    outcomes: &[ObjectOutcomes],
) -> Result<(), FeedRefusal> {
    let core = log.peers.core();
    let catalog = core.read_local(|state| state.view().catalog().clone());
    let mut outcomes = outcomes.to_vec();
    outcomes.retain(|sink| !catalog.is_deleted(sink.id));
    let mut rows = 0;
    for sink in &outcomes {
        let kind = catalog.get(sink.id).map(|object| object.spec.kind());
        if kind != Some(ObjectKind::Sink) {
            return Err(FeedRefusal::unavailable("this core knows no such sink"));
        }
        if !sink.unacked.iter().all(|(_, row)| is_sink_row(row)) {
            return Err(FeedRefusal::malformed("a pending message is invalid"));
        }
        rows += 1 + sink.unacked.len() + sink.acked.len();
    }
    if rows > ObjectTables::ROWS_PER_COMMAND {
        return Err(FeedRefusal::malformed("too many outcomes in a request"));
    }
    if outcomes.is_empty() {
        return Ok(());
    }
    // The worker may have read from a replica that is ahead of this one.
    catch_up(core, shard).await?;
    let checkpoints = query(shard, move |shard, snapshot| {
        let verify = |sink| verify_outcomes(shard, &snapshot.tables, sink);
        let verified: Result<Vec<_>, _> = outcomes.iter().map(verify).collect();
        snapshot.checkpoints(&verified?)
    })
    .await?;
    let commands = checkpoints
        .into_iter()
        .map(|(id, command)| ShardCommand::Object(id, Box::new(command)))
        .collect();
    let written = log.write(shard.number, commands, Urgency::Immediate).await;
    written.map(drop).map_err(FeedRefusal::unavailable)
}

/// A worker reports only dead letters, and messages that it has yet to attempt.
fn is_sink_row(row: &Pending) -> bool {
    match &row.last_failure {
        Some(Failure::Sink(reason)) => {
            row.is_dead_letter()
                && row.failed_attempts <= 1
                && reason.len() <= Failure::MAX_REASON_BYTES
        }
        Some(_) => false,
        None => row.due == Timestamp::default() && row.failed_attempts == 0,
    }
}

/// Leaves out the messages that the sink no longer holds, and takes the time and size of the others
/// from the log. Fails if a row is not that of one of the sink's messages, which no read would get
/// past.
fn verify_outcomes(
    shard: &Shard,
    tables: &ObjectTables,
    reported: &ObjectOutcomes,
) -> Result<ObjectOutcomes, IndexError> {
    let id = reported.id;
    let is_held = |offset: Offset| tables.holds_any(id, offset, offset);
    let rows = reported.unacked.iter().cloned();
    let mut rows: BTreeMap<Offset, Pending> = rows.filter(|(offset, _)| is_held(*offset)).collect();
    let stored = rows.range(..shard.end_offset());
    let offsets: Vec<Offset> = stored.map(|(offset, _)| *offset).collect();
    let key = id.key();
    let mut unacked = Vec::with_capacity(offsets.len());
    shard.read_messages_while(&offsets, MAX_VERIFIED_BYTES, |message| {
        let is_own = message
            .filters
            .object_keys()
            .any(|other| other == key.as_str());
        if is_own && let Some(mut row) = rows.remove(&message.offset) {
            row.time = message.time;
            row.bytes = message_size(message.topic, message.body);
            unacked.push((message.offset, row));
        }
        is_own
    })?;
    if !rows.is_empty() {
        // Unless the row is forged, a new snapshot shows that its message has been removed.
        return Err(IndexError::Outdated);
    }
    // Only an operator or a limit may remove a dead letter.
    let is_retry = |offset: &Offset| {
        let row = tables.pending(id, *offset);
        row.is_some_and(|row| !row.is_dead_letter())
    };
    Ok(ObjectOutcomes {
        id,
        cursor: reported.cursor,
        unacked,
        acked: reported.acked.iter().copied().filter(is_retry).collect(),
    })
}
