//! Reads streams for their subscribers, the *readers*.
//!
//! A reader that is behind has reads of its own, which fill at most half of its session's queue. At
//! the end of its stream it joins the stream's *tail*. One waiting read serves all of the
//! reactor's tails on a shard. A reader that has no room for a message leaves the tail, and later reads from there.
//!
//! A scan also serves its *companions*: the filtered readers of the same principal that wait within
//! its reach. They keep their own turns, so a fleet moves at the sum of its readers' speeds.
//!
//! ```text
//! due ── its turn ──> reading ── at the end ──> live
//!  ^                     |                        |
//!  `── blocked <─────────┴───── no room ──────────'
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{ObjectId, Offset, StreamOffset, Timestamp};
use quorate_model::message_log::objects::{
    ObjectRequest, ObjectResponse, StreamBatch, StreamPart, StreamPosition, StreamRead,
};
use quorate_model::message_log::{FetchedMessage, Record};
use quorate_model::object::{
    OFFSET_PROPERTY, ORIGINAL_TOPIC_PROPERTY, ObjectShard, StreamStart, TIME_PROPERTY,
};
use quorate_model::retained::QoS;
use quorate_model::stable_hash::ClientHash;
use quorate_model::tenant;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::FilterIndex;
use quorate_mqtt::codec::set_user_properties;
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::session::{AckLedger, DeliveryOutcome, DeliverySource, DropReason};
use quorate_mqtt::time::MonotonicTime;

use super::access::ResolvedStream;
use super::outlet::{self, Outlet, OutletId};
use super::reads::{FULL_READ_MESSAGES, Permit, ReadCost, ReadKind, ReadQueue};
use crate::messaging::delivery::{DeliveryHandler, LocalDelivery};
use crate::messaging::persistent::Checkpoints;
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::mailbox::{ReactorEvent, StreamReadId};
use crate::state::session::Sessions;
use crate::state::turn::{Timer, Turn};
use crate::telemetry::incidents::{DeliveryFailure, Occurrence};
use crate::telemetry::reader_lag::LagGauge;
use crate::telemetry::scanners::Scanner;
use crate::util::{PreciseTime, Requester, handler};

/// Limits the reads in flight for the tails on one shard.
const MAX_TAIL_READS: usize = 4;
/// How often the blocked readers are checked. Their own acks wake them sooner, but the session's
/// queue may be full of other messages.
const TIMER_INTERVAL_MS: u64 = 128;
/// Each reader's position takes a command of its own, so thousands of them take turns.
const CHECKPOINTS_PER_INTERVAL: usize = 64;
/// A live reader whose filter matches nothing would resume far back. Its position follows the tail
/// after this many messages, plus `SKIP_MESSAGES_PER_READER` to pay for the checkpoints.
const MIN_SKIP_MESSAGES: u64 = 4_096;
const SKIP_MESSAGES_PER_READER: u64 = 16;
/// A companion leaves a read after this many matches that it does not receive.
const MAX_UNDELIVERED_MATCHES: u64 = 16;

#[derive(Debug)]
pub(crate) struct Streams {
    readers: BTreeMap<OutletId, Reader>,
    /// Each reader is in `due`, `queue`, `in_flight` or `blocked`, or in a tail. The end of the
    /// turn empties `due`.
    due: VecDeque<OutletId>,
    queue: ReadQueue,
    /// Also has the reads of readers that have been removed since.
    in_flight: BTreeMap<OutletId, OwnRead>,
    blocked: BTreeSet<OutletId>,
    tails: BTreeMap<ObjectId, Tail>,
    tail_reads: BTreeMap<ObjectShard, TailReads>,
    /// The readers whose stored position is outdated.
    moved: BTreeSet<OutletId>,
    /// The readers whose sessions have a position that no checkpoint has been asked for.
    uncommitted: VecDeque<OutletId>,
    ledger: Arc<AckLedger>,
    is_timer_armed: bool,
    /// As of the latest response.
    clock_offset: ClockOffset,
    /// Reused for each message.
    properties: Vec<u8>,
    recipients: Vec<OutletId>,
}

/// The reads for the tails on one shard.
#[derive(Debug, Default)]
struct TailReads {
    in_flight: usize,
    /// The number of the latest. An earlier one lacks the newest tail.
    last: u64,
    is_needed: bool,
}

#[derive(Debug)]
struct Reader {
    outlet: Outlet,
    requester: Requester,
    stream: ObjectId,
    shard: ObjectShard,
    topics: Option<TopicFilter>,
    /// Every earlier message has been passed to the session, or is not for it.
    next: StreamPosition,
    /// The messages in the session and when they were stored, by their offsets in the shard.
    unacked: BTreeMap<Offset, (StreamOffset, Timestamp)>,
    /// What its latest read has turned out to be.
    read_kind: Option<ReadKind>,
    /// How many messages that read has passed, and the next is expected to.
    reach: u64,
    /// Its seek or latest read has reached the end, so a short read takes it to the tail.
    is_near_end: bool,
    /// The messages since the start of its latest read, and those of them that the session got.
    offered: u64,
    delivered: u64,
    /// The next message was too large for the room that was left.
    needs_empty_queue: bool,
    /// What the persistent session had when the reader last looked. If that has changed, a SUBSCRIBE
    /// is about to replace the reader.
    stored: Option<(ObjectId, StreamPosition)>,
    /// The reader is in `uncommitted`.
    is_uncommitted: bool,
    /// When the latest message that was offered to the reader had been stored. Before the first,
    /// when the reader was added. `None` in a tail.
    behind_at: Option<Timestamp>,
    lag: LagGauge,
}

/// The read of a single reader.
#[derive(Debug)]
struct OwnRead {
    permit: Permit,
    sent_at: PreciseTime,
    from: StreamOffset,
    /// `None` before the response, and if the read has failed.
    found: Option<Found>,
    sharing: Option<Sharing>,
}

/// The companions of a read, whose messages this reactor filters instead of the core.
#[derive(Debug)]
struct Sharing {
    /// Each is at or after the read's start, and has been offered its messages so far. The value
    /// is the number of removed messages that it passes.
    companions: BTreeMap<OutletId, u64>,
    /// Also has the read's own reader, and the companions that have left.
    by_filter: FilterIndex<Vec<OutletId>>,
}

/// What remains to be known of a `StreamPart` once its messages have been delivered.
#[derive(Clone, Copy, Debug)]
struct Found {
    examined: u64,
    missed: u64,
    is_at_end: bool,
}

#[derive(Debug)]
struct Tail {
    shard: ObjectShard,
    /// No reader of the tail lacks an earlier message.
    next: StreamPosition,
    readers: BTreeSet<OutletId>,
    /// The same readers, by whether they have a filter.
    unfiltered: BTreeSet<OutletId>,
    filtered: FilterIndex<BTreeSet<OutletId>>,
    /// No reader of the tail is positioned before this offset.
    skipped_to: StreamOffset,
}

impl Reader {
    /// Where the session resumes.
    fn first_unacked(&self) -> StreamPosition {
        match self.unacked.first_key_value() {
            Some((&shard_offset, &(offset, _))) => StreamPosition {
                offset,
                shard_offset,
            },
            None => self.next,
        }
    }

    /// How many offsets from the reader's position on have no message in an unfiltered `part`.
    fn absent_from(&self, part: &StreamPart) -> u64 {
        let next = self.next.offset;
        let earlier = part.messages.partition_point(|(offset, _)| *offset < next);
        let present = (part.messages.len() - earlier) as u64;
        part.next.offset.get().saturating_sub(next.get() + present)
    }

    fn update_lag(&self) {
        let first_unacked = self.unacked.values().next();
        let oldest = first_unacked.map(|(_, stored_at)| *stored_at);
        self.lag.set(oldest.or(self.behind_at));
    }

    /// Whether the session's queue takes at most this many quarters of its limits.
    fn is_queue_within(&self, quarters: usize, sessions: &Sessions) -> bool {
        let limits = sessions.limits();
        self.outlet.open_session(sessions).is_some_and(|session| {
            session.queued_messages() <= limits.max_queue_messages / 4 * quarters
                && session.queued_bytes() <= limits.max_queue_bytes / 4 * quarters
        })
    }

    /// A reader with a filter has to show that it is not scanning.
    fn expected_read_kind(&self) -> ReadKind {
        match (self.read_kind, &self.topics) {
            _ if self.is_near_end => ReadKind::Replay,
            (Some(kind), _) => kind,
            (None, Some(_)) => ReadKind::Scan,
            (None, None) => ReadKind::Replay,
        }
    }

    fn wants_read(&self, sessions: &Sessions) -> bool {
        if self.needs_empty_queue {
            self.is_queue_within(0, sessions)
        } else {
            self.is_queue_within(1, sessions)
        }
    }
}

impl Tail {
    fn insert(&mut self, reader: &Reader) {
        let id = reader.outlet.id;
        self.readers.insert(id);
        let readers = match &reader.topics {
            Some(topics) => self
                .filtered
                .get_or_insert_filter_with(topics, BTreeSet::new),
            None => &mut self.unfiltered,
        };
        readers.insert(id);
    }

    fn remove(&mut self, reader: &Reader) {
        let id = reader.outlet.id;
        self.readers.remove(&id);
        self.unfiltered.remove(&id);
        if let Some(topics) = &reader.topics
            && let Some(readers) = self.filtered.get_mut(topics.as_str())
        {
            readers.remove(&id);
            if readers.is_empty() {
                self.filtered.remove(topics.as_str());
            }
        }
    }
}

impl Streams {
    pub(crate) fn new() -> Self {
        Self {
            readers: BTreeMap::new(),
            due: VecDeque::new(),
            queue: ReadQueue::new(),
            in_flight: BTreeMap::new(),
            blocked: BTreeSet::new(),
            tails: BTreeMap::new(),
            tail_reads: BTreeMap::new(),
            moved: BTreeSet::new(),
            uncommitted: VecDeque::new(),
            // The leases never leave this reactor, which collects their outcomes in each turn.
            ledger: AckLedger::new(|| {}),
            is_timer_armed: false,
            clock_offset: ClockOffset::default(),
            properties: Vec::new(),
            recipients: Vec::new(),
        }
    }

    /// Whether [`StreamHandler::store_positions`] has something to do.
    #[inline]
    pub(crate) fn has_progress(&self) -> bool {
        self.ledger.has_outcomes() || !self.moved.is_empty()
    }

    pub(super) fn remove_reader(&mut self, id: OutletId) {
        self.leave_tail(id);
        self.queue.remove(id);
        self.blocked.remove(&id);
        self.readers.remove(&id);
    }

    /// `None` if the read has too few companions.
    fn share(&mut self, permit: Permit, hash_seed: u64) -> Option<Sharing> {
        let owner = self.readers.get(&permit.reader)?;
        let own_topics = owner.topics.clone()?;
        let stream = owner.stream;
        let from = owner.next.offset.get();
        let reach = from..=from.saturating_add(owner.reach);
        let mut companions = BTreeMap::new();
        let mut by_filter = FilterIndex::new(hash_seed);
        for id in self.queue.companions(permit) {
            if let Some(reader) = self.readers.get_mut(&id)
                && let Some(topics) = &reader.topics
                && reader.stream == stream
                && reach.contains(&reader.next.offset.get())
            {
                by_filter
                    .get_or_insert_filter_with(topics, Vec::new)
                    .push(id);
                companions.insert(id, 0);
                reader.offered = 0;
                reader.delivered = 0;
            }
        }
        if companions.len() < self.queue.min_companions(permit) {
            return None;
        }
        by_filter
            .get_or_insert_filter_with(&own_topics, Vec::new)
            .push(permit.reader);
        Some(Sharing {
            companions,
            by_filter,
        })
    }

    fn sharing(&mut self, read: StreamReadId) -> Option<&mut Sharing> {
        match read {
            StreamReadId::Reader(id) => self.in_flight.get_mut(&OutletId(id))?.sharing.as_mut(),
            StreamReadId::Tails(..) => None,
        }
    }

    /// Counts the read as in flight.
    fn next_tail_read(&mut self) -> Option<(ObjectShard, u64)> {
        for (shard, reads) in &mut self.tail_reads {
            if reads.in_flight < MAX_TAIL_READS
                && mem::take(&mut reads.is_needed)
                && self.tails.values().any(|tail| tail.shard == *shard)
            {
                reads.in_flight += 1;
                reads.last += 1;
                return Some((*shard, reads.last));
            }
        }
        None
    }

    fn is_in_tail(&self, id: OutletId) -> bool {
        let reader = self.readers.get(&id);
        let tail = reader.and_then(|reader| self.tails.get(&reader.stream));
        tail.is_some_and(|tail| tail.readers.contains(&id))
    }

    fn leave_tail(&mut self, id: OutletId) {
        if let Some(reader) = self.readers.get(&id)
            && let Some(tail) = self.tails.get_mut(&reader.stream)
        {
            tail.remove(reader);
            if tail.readers.is_empty() {
                self.tails.remove(&reader.stream);
            }
        }
    }
}

pub(crate) struct StreamHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) checkpoints: &'a mut Checkpoints,
    pub(crate) streams: &'a mut Streams,
}

impl StreamHandler<'_> {
    /// Adds a reader, or updates its options. Without `start`, a new one resumes from the session's
    /// position. Returns false if there is none, because its SUBSCRIBE was never acknowledged.
    pub(super) fn set_reader(
        &mut self,
        outlet: Outlet,
        stream: ResolvedStream,
        start: Option<StreamPosition>,
    ) -> bool {
        let id = outlet.id;
        if let Some(reader) = self.streams.readers.get_mut(&id) {
            reader.outlet = outlet;
            return true;
        }
        let persistent = self.sessions[outlet.session.key].persistent.as_ref();
        let stored = persistent.and_then(|persistent| persistent.stream_position(&outlet.filter));
        let next = match (start, stored) {
            (Some(start), _) => start,
            (None, Some((stored_id, position))) if stored_id == stream.id => position,
            // The stream is newer than the subscription, so all of its messages are.
            (None, Some(_)) => StreamPosition::default(),
            (None, None) => return false,
        };
        let requester = self.sessions[outlet.session.key].requester(self.shared.config.hash_seed);
        let reader = Reader {
            outlet,
            requester,
            stream: stream.id,
            shard: stream.shard,
            topics: stream.topics,
            next,
            unacked: BTreeMap::new(),
            read_kind: None,
            reach: FULL_READ_MESSAGES,
            is_near_end: start.is_some()
                && matches!(stream.start, None | Some(StreamStart::Latest)),
            offered: 0,
            delivered: 0,
            needs_empty_queue: false,
            stored,
            is_uncommitted: false,
            behind_at: Some(self.shared.control.cluster_time()),
            lag: self.shared.metrics.reader_lag.register(stream.id),
        };
        reader.update_lag();
        self.streams.readers.insert(id, reader);
        self.streams.due.push_back(id);
        self.streams.moved.insert(id);
        true
    }

    /// Sends the reads that are due. Call it at the end of each turn.
    pub(crate) fn start_reads(&mut self) {
        while let Some(id) = self.streams.due.pop_front() {
            self.enqueue(id);
        }
        let now = self.turn.now();
        while let Some(permit) = self.streams.queue.pop(now) {
            if !self.start_own_read(permit) {
                self.streams.queue.finish(permit);
            }
        }
        if let Some(deadline) = self.streams.queue.take_deadline(now) {
            self.turn.set_exact_timer(deadline, Timer::Scans);
        }
        while let Some((shard, number)) = self.streams.next_tail_read() {
            let tails = self.streams.tails.iter();
            let tails = tails.filter(|(_, tail)| tail.shard == shard);
            let streams = Vec::from_iter(tails.map(|(id, tail)| (*id, tail.next)));
            let read = StreamReadId::Tails(shard, number);
            self.send(read, self.request(read, streams, None));
        }
    }

    /// Must not be called while a tail's part is being delivered, because the tail is then further
    /// on than its position says.
    fn enqueue(&mut self, id: OutletId) {
        self.try_join_tail(id, false);
        if let Some(reader) = self.streams.readers.get(&id)
            && !self.streams.is_in_tail(id)
        {
            let kind = reader.expected_read_kind();
            self.streams.queue.push(id, reader.requester, kind);
        }
    }

    /// Returns false if the reader has to wait again.
    fn start_own_read(&mut self, permit: Permit) -> bool {
        let id = permit.reader;
        let Some(reader) = self.streams.readers.get_mut(&id) else {
            return false;
        };
        if !reader.wants_read(self.sessions) {
            self.block(id);
            return false;
        }
        // A client could otherwise scan without a pause, by subscribing again for each read.
        let is_presumed_replay = permit.kind == ReadKind::Replay && reader.read_kind.is_none();
        let debts = &self.shared.scan_debts;
        if is_presumed_replay && debts.is_in_debt(permit.requester.client, self.turn.now()) {
            self.streams
                .queue
                .push(id, permit.requester, ReadKind::Scan);
            return false;
        }
        self.shared
            .read_contention
            .lock()
            .record_turn(permit.requester.principal, self.turn.now());
        reader.offered = 0;
        reader.delivered = 0;
        let from = reader.next.offset;
        let streams = vec![(reader.stream, reader.next)];
        let topics = reader.topics.clone();
        let read_id = StreamReadId::Reader(id.0);
        let mut request = self.request(read_id, streams, topics);
        let sharing = self.streams.share(permit, self.shared.config.hash_seed);
        if sharing.is_some() {
            // The limit on bytes stays, or the response could time out on a slow link.
            request.topics = None;
            request.max_messages = u32::MAX;
        }
        let read = OwnRead {
            permit,
            sent_at: self.shared.clock.precise_now(),
            from,
            found: None,
            sharing,
        };
        self.streams.in_flight.insert(id, read);
        self.send(read_id, request);
        true
    }

    fn request(
        &self,
        read: StreamReadId,
        streams: Vec<(ObjectId, StreamPosition)>,
        topics: Option<TopicFilter>,
    ) -> StreamRead {
        let limits = self.sessions.limits();
        let half = |limit: usize| u32::try_from(limit.div_ceil(2)).unwrap_or(u32::MAX);
        StreamRead {
            streams,
            topics,
            max_messages: half(limits.max_queue_messages),
            max_bytes: half(limits.max_queue_bytes),
            waits: matches!(read, StreamReadId::Tails(..)),
        }
    }

    fn send(&self, read: StreamReadId, request: StreamRead) {
        let request = ObjectRequest::Read(request);
        self.shared
            .log
            .request_objects(self.turn.reactor(), request, move |response| {
                // A failed read is repeated like one that has found nothing.
                let batch = match response {
                    Some(ObjectResponse::Read(batch)) => batch,
                    _ => StreamBatch::default(),
                };
                ReactorEvent::StreamBatch(read, Box::new(batch))
            });
    }

    /// Returns whether `part` continues where its reader or tail is. If so, pass its messages to
    /// [`Self::deliver`], and then the part to [`Self::finish_part`].
    pub(crate) fn start_part(&mut self, read: StreamReadId, part: &mut StreamPart) -> bool {
        // The rest of a part can come here again in a later turn.
        let missed = mem::take(&mut part.missed);
        if let StreamReadId::Reader(id) = read
            && let Some(own) = self.streams.in_flight.get_mut(&OutletId(id))
        {
            let length = part.next.offset.get().saturating_sub(part.from.get());
            own.found.get_or_insert(Found {
                examined: length.saturating_sub(missed),
                missed,
                is_at_end: part.is_at_end,
            });
            if let Some(sharing) = own.sharing.as_mut().filter(|_| missed > 0) {
                for (id, count) in &mut sharing.companions {
                    let reader = self.streams.readers.get(id);
                    *count = reader.map_or(0, |reader| missed.min(reader.absent_from(part)));
                }
            }
        }
        let next = match read {
            StreamReadId::Reader(id) => self
                .streams
                .readers
                .get(&OutletId(id))
                .map(|reader| reader.next),
            StreamReadId::Tails(..) => self.streams.tails.get(&part.stream).map(|tail| tail.next),
        };
        if next.map(|next| next.offset) != Some(part.from) {
            return false;
        }
        self.streams.clock_offset = outlet::clock_offset(self.shared);
        if matches!(read, StreamReadId::Tails(..)) {
            self.count_missed(missed);
        }
        true
    }

    fn count_missed(&self, missed: u64) {
        if missed == 0 {
            return;
        }
        let counter = &self.shared.metrics.missed_in_streams;
        let total = counter.fetch_add(missed, Ordering::Relaxed);
        if self.shared.stream_gap_warning.should_log(self.turn.now()) {
            tracing::warn!(
                messages = total + missed,
                "a stream has removed messages before a reader got to them"
            );
        }
    }

    /// Moves the reader or tail forwards, once all messages before `next` have been delivered.
    pub(crate) fn move_to(&mut self, read: StreamReadId, stream: ObjectId, next: StreamPosition) {
        match read {
            StreamReadId::Reader(id) => self.advance(OutletId(id), next),
            StreamReadId::Tails(..) => self.advance_tail(stream, next),
        }
    }

    /// Returns false if the rest of the part is to be discarded.
    pub(crate) fn deliver(
        &mut self,
        read: StreamReadId,
        stream: ObjectId,
        offset: StreamOffset,
        fetched: &FetchedMessage<'_>,
    ) -> bool {
        let mut sharers: Vec<OutletId> = Vec::new();
        if let Some(sharing) = self.streams.sharing(read) {
            sharing
                .by_filter
                .for_each_match(fetched.topic, |readers| sharers.extend(readers));
            self.turn.add_work(1);
            if sharers.is_empty() {
                return true;
            }
        }
        let Some(record) = Record::decode(fetched.body) else {
            return true;
        };
        let mut properties = mem::take(&mut self.streams.properties);
        let time = outlet::time_property(self.streams.clock_offset, fetched.time);
        let added = [(OFFSET_PROPERTY, offset.get()), (TIME_PROPERTY, time)];
        let topic = (ORIGINAL_TOPIC_PROPERTY, tenant::plain(fetched.topic));
        set_user_properties(record.properties, &added, topic, &mut properties);
        let meta = MessageMeta {
            qos: QoS::AtLeastOnce,
            retain: false,
            // A stream returns the same messages to every reader.
            expires: MonotonicTime::NEVER,
            publisher: record.publisher,
        };
        let message = MessageRef::new(meta, fetched.topic, &properties, record.payload);
        let position = StreamPosition {
            offset,
            shard_offset: fetched.offset,
        };
        let continues = match read {
            StreamReadId::Reader(id) if !sharers.is_empty() => {
                self.deliver_to_sharers(OutletId(id), &sharers, &message, position, fetched.time)
            }
            StreamReadId::Reader(id) => {
                self.mark_behind(OutletId(id), fetched.time);
                self.deliver_to(OutletId(id), &message, position, fetched.time)
            }
            StreamReadId::Tails(..) => {
                self.deliver_to_tail(stream, &message, position, fetched.time)
            }
        };
        self.streams.properties = properties;
        continues
    }

    /// Returns false if the read's `owner` has no room.
    fn deliver_to_sharers(
        &mut self,
        owner: OutletId,
        sharers: &[OutletId],
        message: &MessageRef<'_>,
        position: StreamPosition,
        stored_at: Timestamp,
    ) -> bool {
        let read = StreamReadId::Reader(owner.0);
        let mut continues = true;
        for &id in sharers {
            self.turn.add_work(1);
            let sharing = self.streams.sharing(read);
            let is_companion = sharing.is_some_and(|sharing| sharing.companions.contains_key(&id));
            if id != owner && !is_companion {
                continue;
            }
            self.mark_behind(id, stored_at);
            let has_room = self.deliver_to(id, message, position, stored_at);
            continues &= has_room || is_companion;
            let is_wasteful =
                |reader: &Reader| reader.offered > reader.delivered + MAX_UNDELIVERED_MATCHES;
            let leaves = !has_room || self.streams.readers.get(&id).is_some_and(is_wasteful);
            if leaves && let Some(sharing) = self.streams.sharing(read) {
                sharing.companions.remove(&id);
            }
        }
        continues
    }

    fn deliver_to_tail(
        &mut self,
        stream: ObjectId,
        message: &MessageRef<'_>,
        position: StreamPosition,
        stored_at: Timestamp,
    ) -> bool {
        let Some(tail) = self.streams.tails.get(&stream) else {
            return false;
        };
        let mut recipients = mem::take(&mut self.streams.recipients);
        recipients.extend(&tail.unfiltered);
        tail.filtered
            .for_each_match(message.topic, |readers| recipients.extend(readers));
        self.turn.add_work(1);
        for id in recipients.drain(..) {
            if !self.deliver_to(id, message, position, stored_at) {
                self.streams.leave_tail(id);
                self.mark_behind(id, stored_at);
                self.block(id);
            }
        }
        self.streams.recipients = recipients;
        true
    }

    /// Returns false if the reader has no room. It is then positioned at the message.
    fn deliver_to(
        &mut self,
        id: OutletId,
        message: &MessageRef<'_>,
        position: StreamPosition,
        stored_at: Timestamp,
    ) -> bool {
        let Some(reader) = self.streams.readers.get_mut(&id) else {
            return false;
        };
        // The reader may have been ahead of the tail when it joined.
        if position.offset < reader.next.offset {
            return true;
        }
        reader.next = position;
        if !reader.is_queue_within(2, self.sessions) {
            return false;
        }
        let outlet = &reader.outlet;
        let client = self.sessions[outlet.session.key].session.client_id();
        let is_own =
            outlet.no_local && message.meta.publisher == Some(ClientHash::from_client(client));
        if !is_own {
            let mut handler =
                handler!(self => DeliveryHandler { shared, turn, connections, sessions, delivery });
            let lease = outlet.new_lease(&self.streams.ledger, 0, position.shard_offset, false);
            let outcome = outlet.send(&mut handler, message, DeliverySource::Stream(lease));
            reader.needs_empty_queue = outcome == DeliveryOutcome::Dropped(DropReason::QueueFull);
            reader.delivered += u64::from(!matches!(outcome, DeliveryOutcome::Dropped(_)));
            match outcome {
                DeliveryOutcome::Dropped(DropReason::QueueFull | DropReason::Offline) => {
                    return false;
                }
                DeliveryOutcome::Dropped(_) if outlet.open_session(handler.sessions).is_none() => {
                    return false;
                }
                DeliveryOutcome::Dropped(_) => handler.count_dropped(outlet.session.key, outcome),
                DeliveryOutcome::Sent if outlet.qos == QoS::AtMostOnce => {}
                _ => {
                    let unacked = (position.offset, stored_at);
                    reader.unacked.insert(position.shard_offset, unacked);
                    reader.update_lag();
                }
            }
        }
        reader.offered += 1;
        reader.next = StreamPosition {
            offset: StreamOffset::new(position.offset.get() + 1),
            shard_offset: position.shard_offset.next(),
        };
        if reader.unacked.is_empty() {
            self.streams.moved.insert(id);
        }
        true
    }

    /// Called once all messages of `part` have been delivered.
    pub(crate) fn finish_part(&mut self, read: StreamReadId, part: &StreamPart) {
        self.move_to(read, part.stream, part.next);
        if let StreamReadId::Reader(id) = read {
            self.try_join_tail(OutletId(id), part.is_at_end);
        }
        let Some(sharing) = self.streams.sharing(read) else {
            return;
        };
        for (id, missed) in mem::take(&mut sharing.companions) {
            self.advance(id, part.next);
            self.record_gap(id, missed);
            self.try_join_tail(id, part.is_at_end);
        }
    }

    fn advance(&mut self, id: OutletId, next: StreamPosition) {
        if let Some(reader) = self.streams.readers.get_mut(&id)
            && reader.next.offset < next.offset
        {
            reader.next = next;
            self.streams.moved.insert(id);
        }
    }

    fn advance_tail(&mut self, stream: ObjectId, next: StreamPosition) {
        let Some(tail) = self.streams.tails.get_mut(&stream) else {
            return;
        };
        tail.next = next;
        let interval = MIN_SKIP_MESSAGES + SKIP_MESSAGES_PER_READER * tail.readers.len() as u64;
        if next.offset.get() >= tail.skipped_to.get() + interval {
            tail.skipped_to = next.offset;
            for id in tail.readers.clone() {
                self.advance(id, next);
            }
        }
    }

    fn try_join_tail(&mut self, id: OutletId, is_at_end: bool) {
        let streams = &mut *self.streams;
        let Some(reader) = streams.readers.get_mut(&id) else {
            return;
        };
        if is_at_end && !streams.tails.contains_key(&reader.stream) {
            let tail = Tail {
                shard: reader.shard,
                next: reader.next,
                readers: BTreeSet::new(),
                unfiltered: BTreeSet::new(),
                filtered: FilterIndex::new(self.shared.config.hash_seed),
                skipped_to: reader.next.offset,
            };
            streams.tails.insert(reader.stream, tail);
            streams
                .tail_reads
                .entry(reader.shard)
                .or_default()
                .is_needed = true;
        }
        if let Some(tail) = streams.tails.get_mut(&reader.stream)
            && reader.next.offset >= tail.next.offset
        {
            tail.insert(reader);
            streams.queue.remove(id);
            reader.behind_at = None;
            reader.update_lag();
        }
    }

    /// Called after the last part of a response.
    pub(crate) fn finish_read(&mut self, read: StreamReadId) {
        match read {
            StreamReadId::Reader(id) => self.finish_own_read(OutletId(id)),
            StreamReadId::Tails(shard, number) => {
                let reads = self.streams.tail_reads.entry(shard).or_default();
                reads.in_flight -= 1;
                reads.is_needed |= number == reads.last;
            }
        }
        self.store_positions();
    }

    fn finish_own_read(&mut self, id: OutletId) {
        let Some(read) = self.streams.in_flight.remove(&id) else {
            panic!("{id:?} has no read in flight");
        };
        self.streams.queue.finish(read.permit);
        if !self.streams.is_in_tail(id) {
            self.streams.due.push_back(id);
        }
        let Some(found) = read.found else {
            return;
        };
        if self.review_read(id, read.from, found) == ReadKind::Scan {
            let now = self.turn.now();
            let is_contended = self.shared.read_contention.lock().is_active(now);
            let cost = ReadCost {
                duration: self.shared.clock.precise_now().since(read.sent_at),
                examined: found.examined,
                is_at_end: found.is_at_end,
                is_contended,
            };
            let requester = read.permit.requester;
            let debts = &self.shared.scan_debts;
            let queue = &mut self.streams.queue;
            if queue.charge_scan(requester, cost, debts, now) {
                self.record_pause(id);
            }
        }
    }

    fn record_pause(&self, id: OutletId) {
        if let Some(reader) = self.streams.readers.get(&id)
            && let Some(entry) = self.sessions.resolve(reader.outlet.session)
        {
            let scanner = Scanner {
                user: entry.access.user().map(|user| user.as_str().to_owned()),
                client_id: entry.session.client_id().as_str().to_owned(),
            };
            let principal = reader.requester.principal;
            self.shared
                .scanners
                .record_pause(principal, scanner, self.turn.now());
        }
    }

    /// Counts the removed messages that the reader has passed, and returns what the read was.
    fn review_read(&mut self, id: OutletId, from: StreamOffset, found: Found) -> ReadKind {
        let Some(reader) = self.streams.readers.get_mut(&id) else {
            return ReadKind::Scan;
        };
        let passed = reader.next.offset.get().saturating_sub(from.get());
        // A reader that has stopped within the part meets the later gaps again.
        let missed = found.missed.min(passed.saturating_sub(reader.offered));
        let kind = ReadKind::of(passed - missed, reader.delivered);
        reader.is_near_end = found.is_at_end;
        if passed > missed {
            reader.read_kind = Some(kind);
            reader.reach = passed;
        }
        self.record_gap(id, missed);
        kind
    }

    fn record_gap(&mut self, id: OutletId, missed: u64) {
        let Some(reader) = self.streams.readers.get(&id) else {
            return;
        };
        let session = reader.outlet.session;
        if missed > 0 && self.sessions.contains(session) {
            let occurrence = Occurrence::times(missed);
            self.sessions
                .record_incident(session.key, DeliveryFailure::StreamGap, occurrence);
        }
        self.count_missed(missed);
    }

    fn mark_behind(&mut self, id: OutletId, stored_at: Timestamp) {
        if let Some(reader) = self.streams.readers.get_mut(&id) {
            reader.behind_at = Some(stored_at);
            reader.update_lag();
        }
    }

    fn block(&mut self, id: OutletId) {
        self.streams.queue.remove(id);
        self.streams.blocked.insert(id);
        self.arm_timer();
    }

    fn arm_timer(&mut self) {
        let has_work = !self.streams.blocked.is_empty() || !self.streams.uncommitted.is_empty();
        if has_work && !mem::replace(&mut self.streams.is_timer_armed, true) {
            self.turn.set_timer_in(TIMER_INTERVAL_MS, Timer::Streams);
        }
    }

    pub(crate) fn on_timer(&mut self) {
        self.streams.is_timer_armed = false;
        let mut scheduled = 0;
        while scheduled < CHECKPOINTS_PER_INTERVAL
            && let Some(id) = self.streams.uncommitted.pop_front()
        {
            if let Some(reader) = self.streams.readers.get_mut(&id)
                && self.sessions.contains(reader.outlet.session)
            {
                reader.is_uncommitted = false;
                self.checkpoints
                    .schedule(reader.outlet.session.key, self.sessions, self.turn);
                scheduled += 1;
            }
        }
        self.arm_timer();
        for id in mem::take(&mut self.streams.blocked) {
            match self.streams.readers.get(&id) {
                Some(reader) if reader.wants_read(self.sessions) => self.streams.due.push_back(id),
                Some(_) => self.block(id),
                None => {}
            }
        }
    }

    /// Passes the readers' progress to their persistent sessions. A session's last checkpoint has
    /// only the acks that were collected before its connection closed.
    pub(crate) fn store_positions(&mut self) {
        let streams = &mut *self.streams;
        for outcome in streams.ledger.take_outcomes() {
            let id = OutletId(outcome.holder);
            if let Some(reader) = streams.readers.get_mut(&id) {
                // An open session gives up a message only if it can never be sent.
                if outcome.is_acked || reader.outlet.open_session(self.sessions).is_some() {
                    reader.unacked.remove(&outcome.offset);
                    streams.moved.insert(id);
                }
            }
        }
        while let Some(id) = streams.moved.pop_first() {
            let Some(reader) = streams.readers.get_mut(&id) else {
                continue;
            };
            reader.update_lag();
            if reader.wants_read(self.sessions) && streams.blocked.remove(&id) {
                streams.due.push_back(id);
            }
            let Outlet {
                session,
                connection,
                filter,
                ..
            } = &reader.outlet;
            if let Some(entry) = self.sessions.resolve_mut(*session)
                && entry.connection == Some(*connection)
                && let Some(persistent) = &mut entry.persistent
                && persistent.stream_position(filter) == reader.stored
            {
                let position = reader.first_unacked();
                persistent.set_stream_position(filter, reader.stream, position);
                reader.stored = Some((reader.stream, position));
                if !mem::replace(&mut reader.is_uncommitted, true) {
                    streams.uncommitted.push_back(id);
                }
            }
        }
        self.arm_timer();
    }
}
