//! Serves seeks, reads and listings on any replica of the object shard. A core keeps nothing for a
//! stream's reader between two reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{ObjectId, Offset, StreamOffset};
use quorate_model::message_log::objects::{
    Amount, ListRequest, Listing, ObjectCursor, ObjectRequest, ObjectResponse, ObjectSizes,
    ObjectTables, Place, Progress, Search, SeekError, StreamBatch, StreamPart, StreamPosition,
    StreamRead,
};
use quorate_model::message_log::{FetchedMessage, LoggedFor, MessageBatch, MessageBatchWriter};
use quorate_model::object::{MAX_OBJECTS, StreamStart};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::topic::filter::TopicFilter;
use tokio::time::{timeout, timeout_at};

use super::snapshot::{HeldMessage, ObjectSnapshot, SeekTarget};
use super::{rewinds, search, sinks, sources};
use crate::message_log::Shard;
use crate::message_log::index::IndexError;
use crate::message_log::server::LogServer;
use crate::message_log::tail::idle_deadline;
use crate::state::core::Core;

/// Long enough for an election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(1_800);
/// The most that one response holds.
const MAX_RESPONSE: Amount = Amount {
    messages: 8_192,
    bytes: 2 << 20,
};
/// The most that one request reads of the Raft log, apart from its last entry.
const MAX_SCANNED_BYTES: usize = 8 << 20;
/// How often a request is tried on a new snapshot, if a compaction overtakes it.
const ATTEMPTS: usize = 3;

pub(in crate::message_log) async fn serve(
    log: &LogServer,
    shard: &Shard,
    request: &ObjectRequest,
) -> Result<ObjectResponse, FeedRefusal> {
    let core = log.peers.core();
    match request {
        ObjectRequest::Seek(id, start) => {
            catch_up(core, shard).await?;
            let id = *id;
            let start = in_cluster_time(core, *start);
            let _permit = match start {
                StreamStart::Offset(_) | StreamStart::Time(_) => shard.seeks.acquire().await.ok(),
                StreamStart::Earliest | StreamStart::Latest => None,
            };
            let found = query(shard, move |_, snapshot| seek(snapshot, id, start));
            found.await.map(ObjectResponse::Seek)
        }
        ObjectRequest::Read(request) => {
            check_count(request.streams.len())?;
            let mut request = request.clone();
            if request.waits {
                let streams = request.streams.iter();
                let ends = streams
                    .map(|(id, position)| (*id, position.offset))
                    .collect();
                let ready = wait_for_objects(core, shard, &ends).await;
                request
                    .streams
                    .retain(|(id, _)| ready.binary_search(id).is_ok());
            }
            if request.streams.is_empty() {
                return Ok(ObjectResponse::Read(StreamBatch::default()));
            }
            let batch = query(shard, move |shard, snapshot| {
                read(shard, snapshot, &request)
            });
            batch.await.map(ObjectResponse::Read)
        }
        ObjectRequest::Stats(ids) => {
            check_count(ids.len())?;
            catch_up(core, shard).await?;
            let tables = shard.objects();
            let stats = ids.iter().map(|id| tables.stats(*id));
            Ok(ObjectResponse::Stats(stats.collect()))
        }
        ObjectRequest::Sizes(id) => {
            catch_up(core, shard).await?;
            let tables = shard.objects();
            Ok(ObjectResponse::Sizes(Box::new(ObjectSizes {
                waiting: tables.waiting(*id),
                dead_letters: tables.dead_letters(*id),
            })))
        }
        ObjectRequest::List(request) => {
            catch_up(core, shard).await?;
            let request = *request;
            let listing = query(shard, move |shard, snapshot| list(shard, snapshot, request));
            listing.await.map(ObjectResponse::List)
        }
        ObjectRequest::ReadSink(sink, from) => {
            let batch = sinks::read(core, shard, *sink, *from).await?;
            Ok(ObjectResponse::ReadSink(batch))
        }
        ObjectRequest::ReadRewoundSink(count, sink, from) => {
            rewinds::wait(shard, *sink, *count).await?;
            let batch = sinks::read(core, shard, *sink, *from).await?;
            Ok(ObjectResponse::ReadSink(batch))
        }
        ObjectRequest::ReadNumberedSink(count, sink, from) => {
            if *count > 0 {
                rewinds::wait(shard, *sink, *count).await?;
            }
            let batch = sinks::read_numbered(core, shard, *sink, *from).await?;
            Ok(ObjectResponse::ReadNumberedSink(Box::new(batch)))
        }
        ObjectRequest::AwaitSinks(ends) => {
            let ready = sinks::wait(core, shard, ends).await?;
            Ok(ObjectResponse::AwaitSinks(ready))
        }
        ObjectRequest::CommitSinks(outcomes) => {
            let outcomes = outcomes.iter().map(|sink| (0, sink.clone())).collect();
            sinks::commit(log, shard, outcomes).await?;
            Ok(ObjectResponse::CommitSinks)
        }
        ObjectRequest::CommitRewoundSinks(outcomes) => {
            sinks::commit(log, shard, outcomes.clone()).await?;
            Ok(ObjectResponse::CommitSinks)
        }
        ObjectRequest::StoreDeadLetters(source, batch) => {
            let is_stored = sources::store_dead_letters(log, shard, *source, batch).await?;
            Ok(ObjectResponse::StoreDeadLetters { is_stored })
        }
        ObjectRequest::Find(request) => {
            let listing = search::find(log, shard, Search::clone(request)).await?;
            Ok(ObjectResponse::Find(listing))
        }
        ObjectRequest::Resolve(action, request) => {
            let resolution = search::resolve(log, shard, *action, Search::clone(request)).await?;
            Ok(ObjectResponse::Resolve(resolution))
        }
        ObjectRequest::Removed(sink, offsets) => {
            let removed = sinks::removed(core, shard, *sink, offsets.clone()).await?;
            Ok(ObjectResponse::Removed(removed))
        }
    }
}

pub(super) fn check_count(objects: usize) -> Result<(), FeedRefusal> {
    if objects > MAX_OBJECTS {
        return Err(FeedRefusal::malformed("too many objects in a request"));
    }
    Ok(())
}

/// Fails unless every core can apply gaps.
pub(super) fn check_version(core: &Core) -> Result<(), FeedRefusal> {
    if core.read_local(|state| state.view().cluster_version()) < 4 {
        return Err(FeedRefusal::unavailable("the upgrade is not finalized"));
    }
    Ok(())
}

/// Waits until this replica has every message that has been acknowledged.
pub(super) async fn catch_up(core: &Core, shard: &Shard) -> Result<(), FeedRefusal> {
    // If the leader has failed, a quiescent follower has yet to notice.
    shard.replica.group().quiescence.record_request();
    let limit = core.config().timing.with_latency(CATCH_UP_TIMEOUT);
    match timeout(limit, shard.replica.catch_up()).await {
        Ok(Ok(())) => Ok(()),
        _ => Err(FeedRefusal::unavailable("the object shard has no leader")),
    }
}

pub(super) fn in_cluster_time(core: &Core, start: StreamStart) -> StreamStart {
    let StreamStart::Time(time) = start else {
        return start;
    };
    let clock_offset = core.read_local(|state| state.view().clock_offset());
    StreamStart::Time(clock_offset.to_cluster(time))
}

/// Returns the objects that have grown beyond their `ends`, in ascending order, or none at the idle
/// deadline.
pub(super) async fn wait_for_objects(
    core: &Core,
    shard: &Shard,
    ends: &BTreeMap<ObjectId, StreamOffset>,
) -> Vec<ObjectId> {
    let deadline = idle_deadline(core);
    let mut applied = shard.replica.watch_applied();
    let mut seen: Option<ObjectTables> = None;
    loop {
        applied.borrow_and_update();
        let tables = shard.objects();
        let has_grown = |id: &ObjectId| {
            let known = tables.progress(*id).zip(ends.get(id));
            known.is_some_and(|(progress, end)| progress.next_offset() > *end)
        };
        let mut ready: Vec<_> = match &seen {
            None => ends.keys().copied().filter(has_grown).collect(),
            Some(seen) => seen.changed_ids(&tables).filter(has_grown).collect(),
        };
        ready.sort_unstable();
        seen = Some(tables);
        if !ready.is_empty() {
            return ready;
        }
        let Ok(Ok(())) = timeout_at(deadline, applied.changed()).await else {
            return ready;
        };
    }
}

pub(super) async fn query<T: Send + 'static>(
    shard: &Shard,
    query: impl Fn(&Shard, &ObjectSnapshot) -> Result<T, IndexError> + Send + Sync + 'static,
) -> Result<T, FeedRefusal> {
    let query = Arc::new(query);
    for _ in 0..ATTEMPTS {
        let query = Arc::clone(&query);
        let reader = shard.clone();
        let attempt = move || query(&reader, &ObjectSnapshot::of(&reader)?);
        match shard.offload(attempt).await {
            Err(IndexError::Outdated) => {}
            result => return result.map_err(FeedRefusal::unavailable),
        }
    }
    Err(FeedRefusal::unavailable(IndexError::Outdated))
}

fn position(progress: &Progress, cursor: ObjectCursor) -> StreamPosition {
    StreamPosition {
        offset: progress.stream_offset(cursor.passed.messages),
        shard_offset: cursor.offset,
    }
}

fn seek(
    snapshot: &ObjectSnapshot,
    id: ObjectId,
    start: StreamStart,
) -> Result<Result<StreamPosition, SeekError>, IndexError> {
    let progress = snapshot.progress(id);
    let cursor = match start {
        StreamStart::Earliest => progress.cursor,
        StreamStart::Latest => snapshot.end(&progress),
        StreamStart::Time(time) => snapshot.seek(id, SeekTarget::Time(time))?,
        StreamStart::Offset(requested) => {
            let ordinal = progress.ordinal(requested);
            if ordinal < progress.cursor.passed.messages {
                let first = progress.first_offset();
                return Ok(Err(SeekError::Removed { requested, first }));
            }
            if ordinal > progress.appended.messages {
                let next = progress.next_offset();
                return Ok(Err(SeekError::BeyondEnd { requested, next }));
            }
            snapshot.seek(id, SeekTarget::Ordinal(ordinal))?
        }
    };
    Ok(Ok(position(&progress, cursor)))
}

/// The next messages of one stream, of which a read may get through only some.
struct Candidates {
    stream: ObjectId,
    progress: Progress,
    requested: StreamOffset,
    /// Where the search for them has started. Only its ordinal is known, and not its size.
    start: Place,
    held: Vec<HeldMessage>,
}

impl Candidates {
    fn find(
        snapshot: &ObjectSnapshot,
        (stream, from): (ObjectId, StreamPosition),
        limit: Amount,
    ) -> Result<Self, IndexError> {
        let progress = snapshot.progress(stream);
        let mut start = Place {
            offset: from.shard_offset,
            passed: Amount {
                messages: progress.ordinal(from.offset),
                bytes: 0,
            },
        };
        if start.passed.messages <= progress.cursor.passed.messages {
            start = progress.cursor.place();
        }
        let mut held = Vec::new();
        if start.passed.messages < progress.appended.messages {
            held = snapshot.held_from(stream, start, limit)?;
        }
        Ok(Self {
            stream,
            progress,
            requested: from.offset,
            start,
            held,
        })
    }

    fn offsets(&self) -> impl Iterator<Item = Offset> {
        self.held.iter().map(|message| message.before.offset)
    }

    /// `returned` has the offsets of the batch, and `end` is where reading has stopped.
    fn into_part(self, tables: &ObjectTables, returned: &[Offset], end: Offset) -> StreamPart {
        let progress = &self.progress;
        let count = self.held.partition_point(|held| held.before.offset < end);
        let examined = &self.held[..count];
        let mut messages = Vec::new();
        for HeldMessage { before, .. } in examined {
            if let Ok(index) = returned.binary_search(&before.offset) {
                messages.push((progress.stream_offset(before.passed.messages), index as u32));
            }
        }
        let mut next = examined.last().map_or(self.start, |last| last.after);
        // A reader must not wait before a gap at the end of the stream, as if that were messages.
        if let Some(gap) = tables.gaps_after(self.stream, next.offset).next()
            && gap.start.passed.messages <= next.passed.messages
        {
            next = gap.end;
        }
        // A reader chooses its position, which therefore need not agree with the stream.
        let passed = next
            .passed
            .messages
            .saturating_sub(progress.ordinal(self.requested));
        StreamPart {
            stream: self.stream,
            from: self.requested,
            missed: passed.saturating_sub(count as u64),
            messages,
            next: StreamPosition {
                offset: progress.stream_offset(next.passed.messages),
                shard_offset: next.offset,
            },
            is_at_end: next.passed.messages >= progress.appended.messages,
        }
    }
}

fn read(
    shard: &Shard,
    snapshot: &ObjectSnapshot,
    request: &StreamRead,
) -> Result<StreamBatch, IndexError> {
    let limit = Amount {
        messages: MAX_RESPONSE.messages.min(request.max_messages.into()),
        bytes: MAX_RESPONSE.bytes.min(request.max_bytes.into()),
    };
    // With a filter, most of the candidates may be passed over.
    let mut stream_limit = if request.topics.is_some() {
        MAX_RESPONSE
    } else {
        limit
    };
    stream_limit.messages /= request.streams.len() as u64;
    stream_limit.bytes /= request.streams.len() as u64;
    let mut streams = Vec::with_capacity(request.streams.len());
    let mut offsets = Vec::new();
    for stream in &request.streams {
        let candidates = Candidates::find(snapshot, *stream, stream_limit)?;
        offsets.extend(candidates.offsets());
        streams.push(candidates);
    }
    offsets.sort_unstable();
    offsets.dedup();
    let (batch, returned) = load(shard, &offsets, request.topics.as_ref(), limit)?;
    let streams = streams.into_iter();
    let parts = streams.map(|stream| stream.into_part(&snapshot.tables, &returned, batch.next));
    Ok(StreamBatch {
        parts: parts.collect(),
        batch,
    })
}

/// Reads the messages at `offsets` that match `topics`, until `limit` is reached. Returns them and
/// their offsets. The batch's `next` is where reading has stopped.
pub(super) fn load(
    shard: &Shard,
    offsets: &[Offset],
    topics: Option<&TopicFilter>,
    limit: Amount,
) -> Result<(MessageBatch, Vec<Offset>), IndexError> {
    let mut batch = MessageBatchWriter::default();
    let mut returned = Vec::new();
    let mut examined = 0;
    let end = shard.read_messages_while(offsets, MAX_SCANNED_BYTES, |message| {
        let is_full = batch.count() as u64 >= limit.messages || batch.len() as u64 >= limit.bytes;
        if is_full && !batch.is_empty() {
            return false;
        }
        if batch.is_empty() && topics.is_none() {
            // The messages of one stream tend to be of similar size.
            let bytes = message.encoded_len();
            let count = offsets.len().min(limit.bytes as usize / bytes + 1);
            batch.reserve(count, bytes);
        }
        examined += 1;
        if topics.is_none_or(|topics| topics.overlaps(message.topic)) {
            let filters = LoggedFor::default();
            batch.add(&FetchedMessage { filters, ..message });
            returned.push(message.offset);
        }
        true
    })?;
    if examined < offsets.partition_point(|offset| *offset < end) {
        // Retention has overtaken the read, and only a new snapshot shows what it has removed.
        return Err(IndexError::Outdated);
    }
    Ok((batch.finish(end), returned))
}

fn list(
    shard: &Shard,
    snapshot: &ObjectSnapshot,
    request: ListRequest,
) -> Result<Listing, IndexError> {
    let limit = Amount {
        messages: u64::from(request.limit).clamp(1, MAX_RESPONSE.messages),
        ..MAX_RESPONSE
    };
    let offsets = snapshot.select(request.object, request.selection, request.from, limit)?;
    let (batch, returned) = load(shard, &offsets, None, limit)?;
    let mut next = None;
    if let Some(last) = returned.last() {
        next = snapshot.first_selected(request.object, request.selection, last.next())?;
    }
    let row = |offset: &Offset| snapshot.tables.pending(request.object, *offset).cloned();
    Ok(Listing {
        batch,
        pending: returned.iter().map(row).collect(),
        next,
    })
}
