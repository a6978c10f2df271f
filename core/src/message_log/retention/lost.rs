//! Names and discards the messages of entries that are damaged on every replica.
//!
//! Nothing replaces such an entry, because its other effects on the state are unknown. The shard is
//! compacted past it without its messages, so that it is purged and no replica applies it again.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use quorate_model::ids::{ObjectId, Offset, ShardIndex, StreamOffset, Timestamp};
use quorate_model::message_log::{Compaction, MessageBatchWriter, ShardCommand, Urgency};
use quorate_model::state::ClusterState;
use quorate_raft_store::types::LogId;

use crate::message_log::Shard;
use crate::message_log::index::{FilterSet, IndexError, Posting};
use crate::message_log::objects::lost as objects;
use crate::message_log::retention::error::RetentionError;
use crate::message_log::retention::liveness::Liveness;
use crate::message_log::server::LogServer;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_NAMED_HOLDERS: usize = 100;

/// The messages in some entries that a consumer still needs.
#[derive(Clone, Debug, Default)]
pub struct LostMessages {
    pub count: u64,
    /// When the first and the last were appended.
    pub times: Option<RangeInclusive<Timestamp>>,
    /// By the filter or object key that they were logged for. Only the first few are named.
    pub holders: BTreeMap<String, LostByHolder>,
}

#[derive(Clone, Debug, Default)]
pub struct LostByHolder {
    pub count: u64,
    /// The first and the last, if the holder is an object.
    pub stream_offsets: Option<RangeInclusive<StreamOffset>>,
}

/// What an operator has confirmed. It is not replicated, so a new leader must be told again.
#[derive(Clone, Debug, Default)]
pub(crate) struct Discard {
    /// The collector compacts the shard up to this snapshot point.
    pub(in crate::message_log) point: ShardIndex,
    /// That compaction leaves out these messages.
    pub(super) offsets: Vec<Range<Offset>>,
}

impl LostMessages {
    fn add(&mut self, posting: &Posting, filters: &FilterSet) {
        self.count += 1;
        let time = posting.time;
        let (first, last) = self
            .times
            .take()
            .map_or((time, time), RangeInclusive::into_inner);
        self.times = Some(first.min(time)..=last.max(time));
        for filter in filters.iter() {
            if self.holders.len() < MAX_NAMED_HOLDERS || self.holders.contains_key(filter) {
                self.holders.entry(filter.to_owned()).or_default().count += 1;
            }
        }
    }
}

pub(crate) async fn describe(
    log: &LogServer,
    shard: &Shard,
    entries: &[LogId],
) -> Result<LostMessages, IndexError> {
    let (mut messages, by_object) = find(log, shard, entries).await?;
    let reader = shard.clone();
    let add_offsets = move || {
        for (id, offsets) in by_object {
            if let Some(holder) = messages.holders.get_mut(id.key().as_str()) {
                holder.stream_offsets = objects::stream_offsets(&reader, id, &offsets)?;
            }
        }
        Ok(messages)
    };
    shard.offload(add_offsets).await
}

/// Also returns the ascending offsets of the messages that were logged for each object.
async fn find(
    log: &LogServer,
    shard: &Shard,
    entries: &[LogId],
) -> Result<(LostMessages, BTreeMap<ObjectId, Vec<Offset>>), IndexError> {
    let ranges = shard.offsets_in(entries.iter().map(|id| id.index));
    let (state, index) = shard.state_and_index()?;
    let sessions = log.peers.core().read_local(ClusterState::sessions_snapshot);
    let number = shard.number;
    let search = move || {
        let mut liveness = Liveness::new(&sessions, state.objects(), number);
        let mut messages = LostMessages::default();
        let mut by_object = BTreeMap::<ObjectId, Vec<Offset>>::new();
        for range in ranges {
            let extents = index.extents_after(range.start);
            for extent in extents.take_while(|extent| extent.offsets.start < range.end) {
                for (posting, filters) in liveness.needed_in(&index, extent)? {
                    if !range.contains(&posting.offset) {
                        continue;
                    }
                    messages.add(&posting, &filters);
                    for id in filters.iter().filter_map(ObjectId::from_key) {
                        by_object.entry(id).or_default().push(posting.offset);
                    }
                }
            }
        }
        Ok((messages, by_object))
    };
    shard.offload(search).await
}

/// Removes the messages of `entries` from their objects, and has the collector compact the shard
/// past entry `through`.
pub(crate) async fn discard(
    log: &LogServer,
    shard: &Shard,
    entries: &[LogId],
    through: u64,
) -> Result<(), RetentionError> {
    let mut offsets = Vec::new();
    if shard.stores_objects {
        let (_, by_object) = find(log, shard, entries).await?;
        let reader = shard.clone();
        let evictions = shard.offload(move || objects::evictions(&reader, &by_object));
        for command in evictions.await? {
            commit(log, shard, command).await?;
        }
    } else {
        offsets = shard.offsets_in(entries.iter().map(|id| id.index));
    }
    take_point(log, shard).await?;
    let points = shard.point_sizes();
    let first_beyond = points.iter().find(|(point, _)| point.get() >= through);
    if let Some((point, _)) = first_beyond.or(points.last()) {
        let mut confirmed = shard.discard.lock();
        let confirmed = confirmed.get_or_insert_default();
        confirmed.point = confirmed.point.max(*point);
        offsets.retain(|range| !confirmed.offsets.contains(range));
        confirmed.offsets.extend(offsets);
    }
    Ok(())
}

/// Makes every replica take a snapshot point, by compacting an empty range.
pub(crate) async fn take_point(log: &LogServer, shard: &Shard) -> Result<(), RetentionError> {
    let from = Offset::default();
    let kept = MessageBatchWriter::default().finish(from);
    commit(
        log,
        shard,
        ShardCommand::Compact(Box::new(Compaction { from, kept })),
    )
    .await
}

async fn commit(
    log: &LogServer,
    shard: &Shard,
    command: ShardCommand,
) -> Result<(), RetentionError> {
    let write = log.write(shard.number, vec![command], Urgency::Immediate);
    tokio::time::timeout(COMMIT_TIMEOUT, write).await??;
    Ok(())
}
