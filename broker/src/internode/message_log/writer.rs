//! Batches this node's writes to one shard of the message log. One batch is in flight while the
//! next ones accumulate. A [`Batcher`] decides when the next is due.
//!
//! A write appends a message, or concerns the ID by which the log deduplicates a QoS 2 publish: it
//! *releases* that ID before a PUBCOMP or an error PUBREC, or *looks it up*. The ID carries the
//! session's epoch. Once the log has seen an epoch, it ignores that session's writes with an older
//! one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_model::ids::{Epoch, Revision, SessionId, Timestamp};
use quorate_model::message_log::{
    MessageWriter, PublishId, ShardCommand, ShardReply, StoredMessage, Urgency,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::AckToken;

use quorate_mqtt::time::MonotonicTime;

use super::object_windows::WindowCharge;
use crate::internode::batching::{Batcher, Patience};
use crate::internode::queue_load::QueueLoad;
use crate::util::ids::{ConnectionKey, PendingAckId, ReactorNumber, SessionHandle};

/// The size limit of one batch, unless a single message is larger.
const MAX_BATCH_BYTES: usize = 1024 * 1024;
const MAX_APPEND_COMMANDS: usize = 1_024;
const MAX_LOOKUP_COMMANDS: usize = 1_024;
/// Once this much is queued, clients that publish to the shard are paused.
const QUEUE_FULL_BYTES: usize = 16 * 1024 * 1024;

/// How much one release or lookup counts towards `MAX_BATCH_BYTES` and `QUEUE_FULL_BYTES`.
const ID_BYTES: usize = 64;

/// What a reactor has to complete once a write has finished.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LogWaiter {
    /// A publish that waits for its PUBACK or PUBREC.
    Message(PendingAckId),
    /// A QoS 2 exchange that waits for an operation on its packet ID.
    Id {
        waiter: IdWaiter,
        /// `Failed` until `record_id_outcomes` is called.
        outcome: IdOutcome,
    },
    /// A retransmission that waits to learn whether a shard of an earlier generation has it.
    Probe {
        session: SessionHandle,
        probe: ProbeId,
        /// `Failed` until `record_id_outcomes` is called.
        outcome: LookupOutcome,
    },
}

/// Tells the probes of one session apart.
pub(crate) type ProbeId = (ConnectionKey, PacketId);

impl LogWaiter {
    pub(crate) const fn is_message(&self) -> bool {
        matches!(self, Self::Message(_))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct IdWaiter {
    pub(crate) session: SessionHandle,
    pub(crate) ack_token: AckToken,
    pub(crate) operation: IdOperation,
    pub(crate) received_at: MonotonicTime,
    /// Set if the response waits for several shards. All their waiters have the same value.
    pub(crate) joint: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum IdOperation {
    /// Precedes a PUBCOMP, or the error PUBREC for `refusal`.
    Release { refusal: Option<ReasonCode> },
    /// Decides whether a retransmission is acknowledged in spite of `refusal`.
    Lookup { refusal: ReasonCode },
}

/// The outcome of an `IdOperation`. That of a joint one is the least of its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IdOutcome {
    /// The operation may or may not be in the log.
    Failed,
    NotFound,
    /// The ID was released, or found.
    Succeeded,
}

/// What one shard has answered to a lookup.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LookupOutcome {
    Failed,
    NotFound,
    /// See `ShardReply::NoIdsLeft`.
    NoIdsLeft,
    /// With the revision of `ShardReply::RoutedAt`, or 0.
    Found(Revision),
}

impl From<LookupOutcome> for IdOutcome {
    fn from(outcome: LookupOutcome) -> Self {
        match outcome {
            LookupOutcome::Failed => Self::Failed,
            LookupOutcome::NotFound | LookupOutcome::NoIdsLeft => Self::NotFound,
            LookupOutcome::Found(_) => Self::Succeeded,
        }
    }
}

pub(crate) type LogWaiters = Vec<(ReactorNumber, LogWaiter)>;

/// Call this for a batch that has been written. Its lookups and their replies are in the same order.
pub(crate) fn record_id_outcomes(waiters: &mut LogWaiters, replies: &[ShardReply]) {
    let mut lookups = replies.iter().filter_map(|reply| match reply {
        ShardReply::RoutedAt { revision } => Some(LookupOutcome::Found(*revision)),
        ShardReply::LookedUp { is_stored: true } => Some(LookupOutcome::Found(Revision::default())),
        ShardReply::LookedUp { is_stored: false } => Some(LookupOutcome::NotFound),
        ShardReply::NoIdsLeft => Some(LookupOutcome::NoIdsLeft),
        _ => None,
    });
    for (_, waiter) in waiters {
        let mut next_lookup = || lookups.next().unwrap_or(LookupOutcome::Failed);
        match waiter {
            LogWaiter::Message(_) => {}
            LogWaiter::Id { waiter, outcome } => {
                *outcome = match waiter.operation {
                    IdOperation::Release { .. } => IdOutcome::Succeeded,
                    IdOperation::Lookup { .. } => next_lookup().into(),
                };
            }
            LogWaiter::Probe { outcome, .. } => *outcome = next_lookup(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct LogWriter {
    queue: Mutex<Queue>,
    /// The size of the queued messages for which a publisher waits.
    load: QueueLoad,
    is_shard_busy: AtomicBool,
    /// A copy of what the view says. Updated after each write, and while publishers wait for it.
    is_shard_overfull: AtomicBool,
}

#[derive(Debug, Default)]
struct Queue {
    batches: VecDeque<LogBatch>,
    bytes: usize,
    /// A batch is being written. It has left `batches`, but still counts towards `bytes`.
    is_in_flight: bool,
    batcher: Batcher,
    /// The reactors that have yet to learn that some of their messages have failed, each with the
    /// publishes that have been refused since. The event that reports the failure ends this.
    refused: BTreeMap<ReactorNumber, Vec<LogWaiter>>,
}

/// The appends, releases and lookups that are written in one request.
#[derive(Debug, Default)]
pub(crate) struct LogBatch {
    released_ids: Vec<PublishId>,
    looked_up_ids: Vec<PublishId>,
    /// The messages to append, already encoded, in groups that were routed at one revision.
    messages: Vec<(Revision, MessageWriter)>,
    /// The total size of the messages, plus `ID_BYTES` per release or lookup.
    pub(crate) bytes: usize,
    /// Nothing more may be added, because the batch has enough commands, or the next message could
    /// conflict with a release in it.
    is_closed: bool,
    /// The sessions with a release in this batch, each with the epoch of its latest one.
    release_epochs: BTreeMap<SessionId, Epoch>,
    /// When the oldest packet behind its QoS 2 IDs was received. `None` if it has had no ID.
    pub(crate) ids_received_at: Option<MonotonicTime>,
    pub(crate) waiters: LogWaiters,
    /// To be kept until the write has ended.
    pub(crate) charges: Vec<WindowCharge>,
    /// What the batch adds to `LogWriter::load`.
    shares: Vec<(ReactorNumber, usize)>,
}

impl LogWriter {
    /// Queues a message. `view_revision` is the revision of the cluster state in which this node
    /// looked up the message's subscribers; later subscriptions do not receive it. Returns whether
    /// the queue is full, so that the publisher should be paused.
    pub(crate) fn append(
        &self,
        message: &StoredMessage<'_>,
        view_revision: Revision,
        received_at: MonotonicTime,
        waiter: Option<(ReactorNumber, LogWaiter)>,
        patience: Patience,
        charges: Vec<WindowCharge>,
    ) -> bool {
        let mut queue = self.queue.lock();
        if let Some((reactor, waiter)) = waiter
            && let Some(refused) = queue.refused.get_mut(&reactor)
        {
            refused.push(waiter);
            return false;
        }
        if let (Some(id), Some(last)) = (message.id, queue.batches.back_mut()) {
            // A batch's releases are applied after its messages. A message with a newer epoch would
            // make the log ignore the session's releases as outdated, so it needs a new batch.
            let release_epoch = last.release_epochs.get(&id.unreleased.session);
            last.is_closed |= release_epoch.is_some_and(|epoch| *epoch < id.epoch);
        }
        let bytes = message.encoded_len();
        let batch = queue.batch_with_capacity(bytes);
        batch.add_message(message, view_revision);
        if message.id.is_some() {
            batch.record_id(received_at);
        }
        batch.bytes += bytes;
        if let Some((reactor, _)) = &waiter {
            self.load.add(*reactor, bytes);
            batch.shares.push((*reactor, bytes));
        }
        batch.waiters.extend(waiter);
        batch.charges.extend(charges);
        queue.batcher.add(patience, bytes);
        queue.bytes += bytes;
        queue.is_full()
    }

    /// Queues the release of a packet ID, after which the ID can identify a new message.
    /// Returns whether the client should be paused.
    pub(crate) fn release(
        &self,
        id: PublishId,
        waiter: (ReactorNumber, LogWaiter),
        patience: Patience,
    ) -> bool {
        self.add_id_operation(waiter, patience, |batch| {
            batch.released_ids.push(id);
            batch.release_epochs.insert(id.unreleased.session, id.epoch);
        })
    }

    /// Queues the lookup of a packet ID. Returns whether the client should be paused.
    pub(crate) fn look_up(
        &self,
        id: PublishId,
        waiter: (ReactorNumber, LogWaiter),
        patience: Patience,
    ) -> bool {
        self.add_id_operation(waiter, patience, |batch| {
            batch.looked_up_ids.push(id);
            batch.is_closed |= batch.looked_up_ids.len() >= MAX_LOOKUP_COMMANDS;
        })
    }

    fn add_id_operation(
        &self,
        waiter: (ReactorNumber, LogWaiter),
        patience: Patience,
        add_to: impl FnOnce(&mut LogBatch),
    ) -> bool {
        let mut queue = self.queue.lock();
        let batch = queue.batch_with_capacity(ID_BYTES);
        add_to(batch);
        if let (_, LogWaiter::Id { waiter, .. }) = &waiter {
            batch.record_id(waiter.received_at);
        }
        batch.bytes += ID_BYTES;
        batch.waiters.push(waiter);
        queue.batcher.add(patience, ID_BYTES);
        queue.bytes += ID_BYTES;
        queue.is_full()
    }

    /// Whether the shard gets enough messages for lingering to save Raft entries.
    pub(crate) fn is_shard_busy(&self) -> bool {
        self.is_shard_busy.load(Ordering::Relaxed)
    }

    /// Records how many messages the shard has stored since this node's previous append.
    pub(crate) fn record_arrivals(&self, count: u64, now: MonotonicTime, interval_ms: u64) {
        let mut queue = self.queue.lock();
        let batcher = &mut queue.batcher;
        batcher.record_arrivals(count, now);
        let is_busy = batcher.is_worth_lingering(Patience::Commit, interval_ms);
        self.is_shard_busy.store(is_busy, Ordering::Relaxed);
    }

    /// Returns the next batch to write, unless one is in flight or it lingers. In the latter case,
    /// `retry_at` is lowered to the time at which to call this again.
    pub(crate) fn start_write(
        &self,
        now: MonotonicTime,
        interval_ms: u64,
        cluster_time: impl FnOnce() -> Timestamp,
        retry_at: &mut MonotonicTime,
    ) -> Option<(LogBatch, Urgency)> {
        let mut queue = self.queue.lock();
        let lingers_until = queue.batcher.poll(now, interval_ms, cluster_time);
        *retry_at = lingers_until.min(*retry_at);
        let urgency = queue.batcher.due()?;
        if queue.is_in_flight {
            return None;
        }
        let mut batch = queue.batches.pop_front()?;
        if queue.batches.is_empty() {
            queue.batcher.clear();
        }
        queue.is_in_flight = true;
        self.remove_from_load(&mut batch);
        Some((batch, urgency))
    }

    pub(crate) fn is_shard_overfull(&self) -> bool {
        self.is_shard_overfull.load(Ordering::Relaxed)
    }

    pub(crate) fn set_shard_overfull(&self, is_overfull: bool) {
        self.is_shard_overfull.store(is_overfull, Ordering::Relaxed);
    }

    /// Whether the reactor's heavy publishers must wait, behind a full batch or for retention.
    #[inline]
    pub(crate) fn is_congested(&self, reactor: ReactorNumber) -> bool {
        self.load.is_congested(reactor, MAX_BATCH_BYTES) || self.is_shard_overfull()
    }

    /// Whether publishers wait for at least half as much as makes the queue congested, although the
    /// shard has room.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.load.total() >= MAX_BATCH_BYTES / 2 && !self.is_shard_overfull()
    }

    fn remove_from_load(&self, batch: &mut LogBatch) {
        for (reactor, bytes) in batch.shares.drain(..) {
            self.load.remove(reactor, bytes);
        }
    }

    /// Discards the queued messages after a failed write, and adds their waiters to those of that
    /// write. Writing them would put them ahead of the retransmissions of the failed ones. For the
    /// same reason, each reactor with a failed message is refused until it calls `resume`. Releases
    /// and lookups are kept. Returns the size of the messages, which the caller must add to that of
    /// the batch.
    pub(crate) fn discard_messages(&self, waiters: &mut LogWaiters) -> usize {
        let mut bytes = 0;
        let mut queue = self.queue.lock();
        for batch in &mut queue.batches {
            self.remove_from_load(batch);
            batch.messages.clear();
            let id_count = batch.released_ids.len() + batch.looked_up_ids.len();
            let kept_bytes = id_count * ID_BYTES;
            bytes += batch.bytes - kept_bytes;
            batch.bytes = kept_bytes;
            waiters.extend(
                batch
                    .waiters
                    .extract_if(.., |(_, waiter)| waiter.is_message()),
            );
        }
        queue.batches.retain(|batch| batch.bytes > 0);
        if queue.batches.is_empty() {
            queue.batcher.clear();
        }
        for (reactor, _) in waiters.iter().filter(|(_, waiter)| waiter.is_message()) {
            queue.refused.entry(*reactor).or_default();
        }
        bytes
    }

    /// Accepts the reactor's messages again. Returns the refused publishes, which it must fail.
    pub(crate) fn resume(&self, reactor: ReactorNumber) -> Vec<LogWaiter> {
        let refused = self.queue.lock().refused.remove(&reactor);
        refused.unwrap_or_default()
    }

    /// Records that the write in flight has succeeded or failed; `bytes` is the size of its batch.
    /// Returns whether paused publishers can resume.
    pub(crate) fn finish_write(&self, bytes: usize) -> bool {
        let mut queue = self.queue.lock();
        let was_full = queue.is_full();
        queue.is_in_flight = false;
        queue.bytes -= bytes;
        was_full && !queue.is_full()
    }

    /// Returns whether no write is queued or in flight.
    pub(crate) fn is_empty(&self) -> bool {
        let queue = self.queue.lock();
        queue.batches.is_empty() && !queue.is_in_flight
    }

    pub(crate) fn is_full(&self) -> bool {
        self.queue.lock().is_full()
    }
}

impl Queue {
    const fn is_full(&self) -> bool {
        self.bytes >= QUEUE_FULL_BYTES
    }

    /// Returns the last batch if it can take `bytes` more, and otherwise starts a new one.
    fn batch_with_capacity(&mut self, bytes: usize) -> &mut LogBatch {
        let fits = self.batches.back().is_some_and(|last| {
            !last.is_closed && (last.bytes == 0 || last.bytes + bytes <= MAX_BATCH_BYTES)
        });
        if !fits {
            if !self.batches.is_empty() {
                self.batcher.hurry();
            }
            self.batches.push_back(LogBatch::default());
        }
        let last = self.batches.len() - 1;
        &mut self.batches[last]
    }
}

impl LogBatch {
    fn record_id(&mut self, received_at: MonotonicTime) {
        let oldest = self.ids_received_at.get_or_insert(received_at);
        *oldest = received_at.min(*oldest);
    }

    fn add_message(&mut self, message: &StoredMessage<'_>, view_revision: Revision) {
        let last = self.messages.last_mut();
        if let Some((_, messages)) = last.filter(|(revision, _)| *revision == view_revision) {
            return messages.add(message);
        }
        let mut messages = MessageWriter::default();
        messages.add(message);
        self.messages.push((view_revision, messages));
        self.is_closed |= self.messages.len() >= MAX_APPEND_COMMANDS;
    }

    /// Converts the batch into commands for the shard: messages, releases, and then lookups. In any
    /// other order, a command with a newer epoch could make the log ignore the session's earlier
    /// ones.
    pub(crate) fn into_commands(self) -> Vec<ShardCommand> {
        let mut commands = Vec::new();
        for (view_revision, messages) in self.messages {
            commands.push(ShardCommand::Append {
                view_revision,
                messages: messages.into_bytes(),
            });
        }
        if !self.released_ids.is_empty() {
            let ids = self.released_ids;
            commands.push(ShardCommand::ReleaseIds { ids });
        }
        for id in self.looked_up_ids {
            commands.push(ShardCommand::LookUpId { id });
        }
        commands
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quorate_model::message_log::{Addressees, LoggedFor, UnreleasedId};

    use super::*;

    const RECEIVED_AT: MonotonicTime = MonotonicTime::from_millis(0);

    const INTERVAL_MS: u64 = 10;
    const CLUSTER_TIME_AT_START_MS: u64 = 5_003;

    fn publish_id(packet_id: u16, epoch: u64) -> PublishId {
        PublishId {
            unreleased: UnreleasedId {
                session: SessionId::new(1),
                packet_id,
            },
            epoch: Epoch::new(Revision::new(epoch)),
        }
    }

    fn append(writer: &LogWriter, id: PublishId) {
        let message = StoredMessage {
            id: Some(id),
            topic: "t",
            filters: LoggedFor::default(),
            body: b"",
            addressees: Addressees::default(),
        };
        writer.append(
            &message,
            Revision::default(),
            RECEIVED_AT,
            None,
            Patience::None,
            Vec::new(),
        );
    }

    fn waiter() -> Option<(ReactorNumber, LogWaiter)> {
        let pending_ack = PendingAckId {
            index: 0,
            generation: 0,
        };
        Some((ReactorNumber::new(0), LogWaiter::Message(pending_ack)))
    }

    fn count_batches(writer: &LogWriter) -> usize {
        std::iter::from_fn(|| {
            let batch = start_write(writer, 0)?;
            writer.finish_write(batch.bytes);
            Some(batch)
        })
        .count()
    }

    fn start_write(writer: &LogWriter, now_ms: u64) -> Option<LogBatch> {
        let now = MonotonicTime::from_millis(now_ms);
        let cluster_time = || Timestamp::new(CLUSTER_TIME_AT_START_MS + now_ms);
        let mut retry_at = MonotonicTime::NEVER;
        let started = writer.start_write(now, INTERVAL_MS, cluster_time, &mut retry_at);
        started.map(|(batch, _)| batch)
    }

    #[test]
    fn messages_linger_until_a_tick_of_cluster_time_only_while_the_shard_is_busy() {
        let writer = LogWriter::default();
        let message = StoredMessage {
            id: None,
            topic: "t",
            filters: LoggedFor::default(),
            body: b"",
            addressees: Addressees::default(),
        };
        // Appends a message, and returns how many are written.
        let write = |(now_ms, patience)| {
            writer.append(
                &message,
                Revision::default(),
                RECEIVED_AT,
                None,
                patience,
                Vec::new(),
            );
            let bytes = start_write(&writer, now_ms).map_or(0, |batch| batch.bytes);
            writer.finish_write(bytes);
            bytes / message.encoded_len()
        };
        let record_arrivals = |count, now_ms| {
            writer.record_arrivals(count, MonotonicTime::from_millis(now_ms), INTERVAL_MS);
        };
        record_arrivals(1_000, 0);
        record_arrivals(19, 100);
        assert_eq!(write((100, Patience::Commit)), 1);

        record_arrivals(20, 200);
        let appends = [
            (200, Patience::Commit),
            (206, Patience::Commit),
            (207, Patience::Commit),
            (208, Patience::Commit),
            (209, Patience::None),
        ];
        assert_eq!(appends.map(write), [0, 0, 3, 0, 2]);

        record_arrivals(61, 1_200);
        assert_eq!(write((1_200, Patience::Commit)), 1);
    }

    #[test]
    fn message_is_logged_with_the_revision_at_which_it_was_routed() {
        let writer = LogWriter::default();
        let message = StoredMessage {
            id: None,
            topic: "t",
            filters: LoggedFor::default(),
            body: b"",
            addressees: Addressees::default(),
        };
        for revision in [4, 4, 5] {
            writer.append(
                &message,
                Revision::new(revision),
                RECEIVED_AT,
                None,
                Patience::None,
                Vec::new(),
            );
        }
        let commands = start_write(&writer, 0).unwrap().into_commands();
        let revisions = commands.iter().map(|command| match command {
            ShardCommand::Append { view_revision, .. } => view_revision.get(),
            other => panic!("{other:?}"),
        });
        assert!(revisions.eq([4, 5]));
    }

    #[test]
    fn appends_and_releases_share_a_batch_unless_they_conflict() {
        let writer = LogWriter::default();
        append(&writer, publish_id(2, 5));
        writer.release(publish_id(1, 5), waiter().unwrap(), Patience::None);
        append(&writer, publish_id(3, 5));
        assert_eq!(count_batches(&writer), 1);
        // In the same batch, the message's newer epoch would invalidate the release.
        writer.release(publish_id(1, 5), waiter().unwrap(), Patience::None);
        append(&writer, publish_id(2, 6));
        assert_eq!(count_batches(&writer), 2);
    }

    #[test]
    fn messages_are_refused_until_their_reactor_has_learnt_of_a_failed_write() {
        let writer = LogWriter::default();
        let message = StoredMessage {
            id: None,
            topic: "t",
            filters: LoggedFor::default(),
            body: b"",
            addressees: Addressees::default(),
        };
        writer.append(
            &message,
            Revision::default(),
            RECEIVED_AT,
            waiter(),
            Patience::None,
            Vec::new(),
        );
        let mut failed = start_write(&writer, 0).unwrap();
        let bytes = writer.discard_messages(&mut failed.waiters);
        writer.finish_write(failed.bytes + bytes);
        writer.append(
            &message,
            Revision::default(),
            RECEIVED_AT,
            waiter(),
            Patience::None,
            Vec::new(),
        );
        assert!(writer.is_empty());
        assert_eq!(writer.resume(ReactorNumber::new(0)).len(), 1);
        writer.append(
            &message,
            Revision::default(),
            RECEIVED_AT,
            waiter(),
            Patience::None,
            Vec::new(),
        );
        assert_eq!(count_batches(&writer), 1);
    }

    #[test]
    fn failed_write_discards_the_later_messages_but_not_the_releases() {
        let writer = LogWriter::default();
        let reactor = ReactorNumber::new(0);
        let body = vec![0; MAX_BATCH_BYTES];
        let message = StoredMessage {
            id: None,
            topic: "t",
            filters: LoggedFor::default(),
            body: &body,
            addressees: Addressees::default(),
        };
        for _ in 0..3 {
            writer.append(
                &message,
                Revision::default(),
                RECEIVED_AT,
                waiter(),
                Patience::None,
                Vec::new(),
            );
        }
        writer.release(publish_id(1, 5), waiter().unwrap(), Patience::None);
        let failed = start_write(&writer, 0).unwrap();
        assert!(writer.is_congested(reactor));
        let mut waiters = Vec::new();
        let bytes = writer.discard_messages(&mut waiters);
        writer.finish_write(failed.bytes + bytes);
        // The release has a message's waiter here, because only a session can create its own kind.
        assert!(waiters.len() == 3 && !writer.is_congested(reactor));
        assert_eq!(writer.queue.lock().bytes, ID_BYTES);
        let commands = start_write(&writer, 0).unwrap().into_commands();
        assert_matches!(commands[..], [ShardCommand::ReleaseIds { .. }]);
    }
}
