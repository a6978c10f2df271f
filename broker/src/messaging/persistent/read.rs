//! Delivers messages from the message log to the connected persistent sessions of one reactor.
//!
//! The node fetches the *tail* (the newest messages) of each shard once for all its sessions, and
//! passes each resulting *tail batch* to every reactor. A session that is behind catches up through
//! separate reads, which merge the shards in the order in which the messages were appended. Its
//! read state for each shard says which of the two applies. The tail also brings the messages that
//! are *addressed* to this node's live subscribers.
//!
//! There are two queues for these reads. A session starts in the one for recent messages, and moves
//! to the other if it has more than a quick read returns. The backlog of one session thus delays
//! neither the tail, nor a session that resumes without a backlog.
//!
//! The lagging sessions have equal shares of the memory for reading ahead of their clients.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::num::NonZeroU16;
use std::sync::atomic::Ordering;

use quorate_model::ids::{Offset, Timestamp};
use quorate_model::message_log::{CatchUpBatch, FetchedMessage, MessageId, ReadDepth};
use quorate_model::state::command::Command;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::session::{DeliveryOutcome, Input, LogPosition};

use super::checkpoint::{self, Checkpoints};
use super::echoes::{EchoPaths, Echoes};
use super::record::{self, LoggedMessage};
use super::withholding::{self, Disposition};
use crate::internode::message_log::{CatchUpCursor, CatchUpQueue, MergedReads, TailBatch};
use crate::internode::proposals::Continuation;
use crate::messaging::authorization;
use crate::messaging::delivery::{self, Broadcasts, DeliveryHandler, LocalDelivery, StoredAt};
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::mailbox::Path;
use crate::state::routing::{LogOrigin, Recipients};
use crate::state::session::{
    LogStamp, Loss, PersistentSession, Reading, SessionEntry, Sessions, Target,
};
use crate::state::turn::{Effect, Turn};
use crate::telemetry::trace::{Subject, TraceKind};
use crate::util::handler;
use crate::util::ids::{LogGeneration, ReactorNumber, SessionHandle, SessionKey};

/// The offline sessions that the tail may keep visiting for each message, in a few microseconds.
const MAX_OFFLINE_TARGETS: usize = 64;
/// Any further one is unloaded after this many messages, so that a rare broadcast unloads none.
const MISSED_BEFORE_UNLOAD: u8 = 32;
/// The lagging sessions of a node read ahead by this fraction of its memory.
const READ_AHEAD_FRACTION: u64 = 32;
/// What a session may read from a shard, however many others lag.
const MIN_READ_KIB: u64 = 2;

/// How far a reactor's sessions have read the message log.
#[derive(Debug)]
pub(crate) struct LogReader {
    /// For each shard, the offset before which all messages have been delivered to tailing
    /// sessions. It stays at the shard's oldest broadcast, and otherwise equals `passed`.
    dispatched: Vec<Offset>,
    /// For each shard, the offset before which all messages have been delivered, or are `broadcasts`.
    passed: Vec<Offset>,
    broadcasts: Broadcasts<(LogOrigin, LogStamp)>,
    /// For each shard, the sessions that wait for a tail batch that covers them.
    uncovered: Vec<Vec<SessionHandle>>,
    recent_reads: CatchUpQueue<SessionKey>,
    backlog_reads: CatchUpQueue<SessionKey>,
    /// The lagging sessions that wait for their clients. None of them is queued for a read.
    paused: BTreeSet<SessionKey>,
    echoes: Echoes,
    /// Reused for routing each message.
    recipients: Recipients,
}

impl Default for LogReader {
    fn default() -> Self {
        Self {
            dispatched: Vec::new(),
            passed: Vec::new(),
            broadcasts: Broadcasts::default(),
            uncovered: Vec::new(),
            recent_reads: CatchUpQueue::new(ReadDepth::Recent),
            backlog_reads: CatchUpQueue::new(ReadDepth::All),
            paused: BTreeSet::new(),
            echoes: Echoes::default(),
            recipients: Recipients::default(),
        }
    }
}

impl LogReader {
    /// Catches up with the shards that the node knows of, and with those whose tail has finished.
    pub(crate) fn sync(&mut self, shared: &Shared, sessions: &mut Sessions, turn: &mut Turn) {
        let shards = shared.log.shards();
        if self.dispatched.len() < shards.len() {
            self.add_shards(shards.len(), sessions);
        }
        turn.set_generation(LogGeneration {
            shards: self.dispatched.len() as u8,
            partitions: shared.log.repartitioned_at(),
        });
        for (number, shard) in (0..).zip(shards) {
            let Some(end) = shard.end().filter(|_| shard.tail.is_finished()) else {
                continue;
            };
            let index = usize::from(number);
            self.pass_to(number, self.passed[index].max(end));
            for session in mem::take(&mut self.uncovered[index]) {
                if sessions.contains(session) {
                    self.join_tail_or_read(session.key, sessions, shared);
                }
            }
        }
    }

    fn add_shards(&mut self, count: usize, sessions: &mut Sessions) {
        let previous = self.dispatched.len();
        self.init_shards(count);
        for key in sessions.keys() {
            let entry = sessions.get_mut(key);
            let Some(persistent) = entry.and_then(|entry| entry.persistent.as_mut()) else {
                continue;
            };
            persistent.add_shards(count);
            if persistent.reading() != Reading::Stopped && !persistent.is_tailing() {
                for uncovered in &mut self.uncovered[previous..] {
                    uncovered.push(sessions.handle(key));
                }
            }
        }
    }

    /// Returns how many shards the session may read: those of each generation whose predecessors it
    /// has read to their ends. It leaves the closed shards that it has finished, by tailing them.
    fn readable_shards(&self, persistent: &mut PersistentSession, shared: &Shared) -> usize {
        let mut readable = self.dispatched.len();
        for (number, dispatched) in self.dispatched.iter().enumerate() {
            if number == readable {
                break;
            }
            let shard = shared.log.shard(number as u8);
            if let Some(end) = shard.end().filter(|end| self.passed[number] >= *end) {
                persistent.cover(number, end);
                persistent.try_join_tail(number, *dispatched);
            }
            let next = persistent.next_offset(number, *dispatched);
            if shard.end().is_none_or(|end| next < end) {
                readable = shared.log.peers_of(number as u8).end.into();
            }
        }
        readable
    }

    fn init_shards(&mut self, shard_count: usize) {
        self.dispatched.resize(shard_count, Offset::default());
        self.passed.resize(shard_count, Offset::default());
        self.uncovered.resize_with(shard_count, Vec::new);
    }

    pub(crate) fn dispatched(&self) -> &[Offset] {
        &self.dispatched
    }

    pub(crate) const fn broadcasts(&self) -> &Broadcasts<(LogOrigin, LogStamp)> {
        &self.broadcasts
    }

    /// Moves the tail of `shard` to `offset`.
    #[inline]
    fn pass_to(&mut self, shard: u8, offset: Offset) {
        let mut positions = self.broadcasts.origins().map(|(_, stamp)| stamp.position);
        let oldest = positions.find(|position| position.shard == shard);
        self.passed[usize::from(shard)] = offset;
        self.dispatched[usize::from(shard)] = oldest.map_or(offset, |position| position.offset);
    }

    /// Must be called when a session is removed.
    pub(crate) fn forget(&mut self, session: SessionKey) {
        self.cancel_catch_up(session);
        self.echoes.remove(session);
    }

    /// Must be called when a session's read positions are reset.
    pub(crate) fn cancel_catch_up(&mut self, session: SessionKey) {
        self.recent_reads.remove(session);
        self.backlog_reads.remove(session);
        self.paused.remove(&session);
    }

    /// Starts or resumes reading for a connected persistent session.
    pub(crate) fn resume(&mut self, session: SessionKey, sessions: &mut Sessions, shared: &Shared) {
        let handle = sessions.handle(session);
        let entry = &mut sessions[session];
        let claim_revision = entry.epoch.revision();
        let is_connected = entry.connection.is_some();
        let Some(persistent) = entry.persistent.as_mut().filter(|_| is_connected) else {
            return;
        };
        let depth = match persistent.resume() {
            Reading::Active => return,
            Reading::Paused => ReadDepth::All,
            Reading::Stopped => {
                for (shard, uncovered) in shared.log.shards().iter().zip(&mut self.uncovered) {
                    if !shard.tail.is_finished() {
                        shard.tail.cover(claim_revision);
                        uncovered.push(handle);
                    }
                }
                ReadDepth::Recent
            }
        };
        self.paused.remove(&session);
        self.queue_read(session, depth, sessions, shared);
    }

    /// Restarts the session's reads after this node has claimed the session again, so that they are
    /// served only by a core that has applied the new claim.
    pub(crate) fn restart(
        &mut self,
        session: SessionKey,
        sessions: &mut Sessions,
        shared: &Shared,
    ) {
        self.rewind(session, &[], sessions);
        self.resume(session, sessions, shared);
    }

    /// Stops reading for a client that has disconnected, and checkpoints its session. `deferred`
    /// holds, per shard, the first message that was removed unsent from the session's queue.
    pub(crate) fn stop(
        &mut self,
        session: SessionKey,
        deferred: &[LogPosition],
        sessions: &mut Sessions,
        turn: &mut Turn,
    ) {
        self.rewind(session, deferred, sessions);
        checkpoint::checkpoint(session, sessions, &self.dispatched, turn);
        // Until that checkpoint has committed, the session holds the reactor's cursor back.
        turn.emit(Effect::WentOffline(sessions.handle(session)));
        self.go_offline(session, sessions, turn);
    }

    /// Frees the messages that an offline session keeps for retransmission. They are read again
    /// when it resumes. Its cursors already precede them, so no checkpoint is needed.
    pub(crate) fn defer_inflight(
        &mut self,
        session: SessionKey,
        sessions: &mut Sessions,
        now: Timestamp,
    ) {
        let entry = &mut sessions[session];
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        persistent.assume_sent(&self.dispatched, now);
        let deferred = entry.session.defer_inflight();
        sessions.update_window_charge(session);
        self.rewind(session, &deferred, sessions);
    }

    /// Marks a persistent session as offline in the cluster, unless it has a connection. This starts
    /// the session's expiry interval; this node remains the owner.
    ///
    /// The client's unacknowledged publishes need not be waited for. It retransmits them, and a
    /// shard stores whichever copy of a QoS 2 message arrives first.
    pub(crate) fn go_offline(&self, session: SessionKey, sessions: &mut Sessions, turn: &mut Turn) {
        let entry = &sessions[session];
        if entry.persistent.is_none() || entry.connection.is_some() {
            return;
        }
        checkpoint::checkpoint(session, sessions, &self.dispatched, turn);
        let entry = &mut sessions[session];
        let leave = Command::LeaveSession {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
            expiry_s: Some(entry.session.session_expiry_s()),
        };
        entry.propose(leave, Continuation::Nothing, turn);
    }

    /// Cancels the session's reads. Reading will resume from its read offsets, or
    /// from the positions in `deferred` where those are lower.
    fn rewind(&mut self, session: SessionKey, deferred: &[LogPosition], sessions: &mut Sessions) {
        let Some(persistent) = &mut sessions[session].persistent else {
            return;
        };
        persistent.stop(&self.dispatched, deferred);
        self.cancel_catch_up(session);
    }

    const fn queue(&mut self, depth: ReadDepth) -> &mut CatchUpQueue<SessionKey> {
        match depth {
            ReadDepth::Recent => &mut self.recent_reads,
            ReadDepth::All => &mut self.backlog_reads,
        }
    }

    fn is_queued(&self, session: SessionKey) -> bool {
        self.recent_reads.contains(session) || self.backlog_reads.contains(session)
    }

    /// Whether the session has yet to read earlier messages from the log. A session without any
    /// need not be tailing, because it joins a shard's tail only with the next batch.
    pub(crate) fn has_backlog(&self, session: SessionKey, sessions: &Sessions) -> bool {
        let persistent = sessions[session].persistent.as_ref();
        persistent.is_some_and(|persistent| {
            persistent.reading() != Reading::Active
                || persistent.has_gap()
                || self.is_queued(session)
        })
    }

    /// Queues a read of the shards that the session may read, and does not tail.
    fn queue_read(
        &mut self,
        session: SessionKey,
        depth: ReadDepth,
        sessions: &mut Sessions,
        shared: &Shared,
    ) {
        let entry = &mut sessions[session];
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        let readable = self.readable_shards(persistent, shared);
        let mut next = persistent.lagging_positions();
        next.retain(|position| usize::from(position.shard) < readable);
        let cursor = CatchUpCursor {
            client: entry.session.client_id().clone(),
            next,
            claim_revision: entry.epoch.revision(),
            caught_up_messages: persistent.caught_up_messages(),
        };
        if !cursor.next.is_empty() {
            self.queue(depth).push(session, cursor);
        }
    }

    /// Lets a session that has read to the end of the log, and waits for nothing else, join the
    /// tail wherever it can. Queues another read if the tail has moved on meanwhile.
    fn join_tail_or_read(&mut self, session: SessionKey, sessions: &mut Sessions, shared: &Shared) {
        let Some(persistent) = &mut sessions[session].persistent else {
            return;
        };
        if persistent.reading() != Reading::Active || self.is_queued(session) {
            return;
        }
        let readable = self.readable_shards(persistent, shared);
        for (shard, dispatched) in self.dispatched.iter().enumerate().take(readable) {
            persistent.try_join_tail(shard, *dispatched);
        }
        if persistent.has_gap() {
            self.queue_read(session, ReadDepth::Recent, sessions, shared);
        }
    }

    /// Stops reading until the session's queue has room. That includes the shards whose tail it
    /// follows, whose new messages would otherwise overtake the older ones of the others.
    fn pause(&mut self, session: SessionKey, sessions: &mut Sessions) {
        self.cancel_catch_up(session);
        if let Some(persistent) = &mut sessions[session].persistent {
            persistent.pause(&self.dispatched);
            self.paused.insert(session);
        }
    }

    /// The bytes that each lagging session may read ahead of its client. `None` if the node has no
    /// memory limit.
    fn read_ahead_share(&self, shared: &Shared) -> Option<u64> {
        let limit = shared.metrics.health.memory()?.limit;
        let budget = limit / READ_AHEAD_FRACTION / shared.mailboxes.len() as u64;
        let lagging = self.recent_reads.len() + self.backlog_reads.len() + self.paused.len();
        Some(budget / lagging.max(1) as u64)
    }

    /// Starts a round for each queue that is ready for one. Runs at the end of a turn, so that the
    /// sessions queued during the turn share a round.
    pub(crate) fn start_catch_up_reads(&mut self, reactor: ReactorNumber, shared: &Shared) {
        if !self.recent_reads.is_round_due() && !self.backlog_reads.is_round_due() {
            return;
        }
        let current = shared.log.generation_before(self.dispatched.len() as u8);
        let shard_count = current.map_or(1, |current| current.shards.len()) as u64;
        let max_session_kib = self.read_ahead_share(shared).and_then(|share| {
            let kib = MIN_READ_KIB.max((share / shard_count) >> 10);
            NonZeroU16::new(u16::try_from(kib).ok()?)
        });
        for queue in [&mut self.recent_reads, &mut self.backlog_reads] {
            for read in queue.start_round(&self.passed, max_session_kib) {
                shared.log.send_catch_up_read(reactor, read);
            }
        }
    }

    /// Records that the session will get a message that it has published back through `shard`.
    pub(crate) fn expect_echo(&mut self, session: SessionKey, shard: u8, paths: EchoPaths) {
        self.echoes.insert(session, shard, paths);
    }

    pub(crate) fn expects_addressed_echo(&self, session: SessionKey) -> bool {
        self.echoes.is_addressed(session)
    }

    pub(crate) fn expects_echo(&self, session: SessionKey) -> bool {
        self.echoes.contains(session)
    }

    /// Wakes a SUBSCRIBE or UNSUBSCRIBE that waited for the session's publishes to be acknowledged
    /// or to echo back.
    pub(crate) fn wake_if_acked(
        &mut self,
        session: SessionKey,
        sessions: &Sessions,
        connections: &mut Connections,
        shared: &Shared,
    ) {
        if let Some(entry) = sessions.get(session)
            && let Some(persistent) = &entry.persistent
            && !entry.session.has_unsent_acks()
        {
            let appended = |shard: usize| shared.log.shards()[shard].appended();
            self.echoes
                .remove_if_caught_up(session, persistent, &self.dispatched, appended);
            if let Some(key) = entry.connection {
                connections.wake(key);
            }
        }
    }
}

/// A message of the tail for this node's live subscribers, and for one member of each of `groups`.
pub(crate) struct AddressedMessage<'a> {
    pub(crate) message: MessageRef<'a>,
    pub(crate) groups: Vec<&'a str>,
}

pub(crate) struct ReadHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) checkpoints: &'a mut Checkpoints,
    pub(crate) log_reader: &'a mut LogReader,
}

impl ReadHandler<'_> {
    /// Starts a tail batch. Call `deliver_tail_message` for each of its messages, then
    /// `finish_tail_batch`. That may take several turns, but no other batch may start meanwhile.
    pub(crate) fn start_tail_batch(&mut self, batch: &TailBatch) {
        if self.log_reader.dispatched.len() < self.shared.log.shards().len() {
            self.log_reader.sync(self.shared, self.sessions, self.turn);
        }
        batch
            .retained_recorded
            .call_once(|| self.record_pending_retained(batch));
        let reader = &mut *self.log_reader;
        let shard = usize::from(batch.request.shard);
        let from = reader.passed[shard].max(batch.request.from);
        reader.pass_to(batch.request.shard, from);
        let uncovered = mem::take(&mut reader.uncovered[shard]);
        self.turn.add_work(uncovered.len());
        for session in uncovered {
            let Some(entry) = self.sessions.resolve_mut(session) else {
                continue;
            };
            let claim_revision = entry.epoch.revision();
            let persistent = entry.persistent.as_mut();
            let reading = persistent.filter(|state| state.reading() != Reading::Stopped);
            let Some(persistent) = reading else {
                continue;
            };
            if batch.covers(claim_revision) {
                persistent.cover(shard, from);
                reader.join_tail_or_read(session.key, self.sessions, self.shared);
            } else {
                reader.uncovered[shard].push(session);
            }
        }
    }

    /// An addressed message can arrive before the view shows it as retained. New subscribers must
    /// then not get the previous one.
    fn record_pending_retained(&self, batch: &TailBatch) {
        let shared = self.shared;
        let control = &*shared.control;
        let now = self.turn.now();
        for fetched in batch.batch.messages() {
            if !shared.log.is_addressed_here(fetched.addressees) {
                continue;
            }
            let logged = record::decode(shared, batch.request.shard, &fetched, now);
            let Some(logged) = logged.filter(|logged| logged.message.meta.retain) else {
                continue;
            };
            let mut is_in_view = false;
            control.view(&mut |view| is_in_view = view.revision() >= fetched.view_revision);
            if !is_in_view {
                shared
                    .pending_retained
                    .record(&logged.message, control, now);
            }
        }
    }

    /// Delivers the message to the persistent sessions. Returns it if it is also addressed to this
    /// node.
    pub(crate) fn deliver_tail_message<'m>(
        &mut self,
        batch: &TailBatch,
        fetched: &FetchedMessage<'m>,
    ) -> Option<AddressedMessage<'m>> {
        let shard = batch.request.shard;
        // If a session defers this message, it continues here.
        self.log_reader.pass_to(shard, fetched.offset);
        let logged = record::decode(self.shared, shard, fetched, self.turn.now());
        if let Some(logged) = &logged {
            self.offer_to_sessions(logged);
        }
        self.log_reader.pass_to(shard, fetched.offset.next());
        if !self.shared.log.is_addressed_here(fetched.addressees) {
            return None;
        }
        let local_node = self.shared.log.local_node()?;
        let addressees = fetched.addressees.iter();
        let local = addressees.filter(|addressee| addressee.node == local_node);
        Some(AddressedMessage {
            message: logged?.message,
            groups: local.filter_map(|addressee| addressee.group).collect(),
        })
    }

    fn offer_to_sessions(&mut self, logged: &LoggedMessage<'_>) {
        let mut recipients = mem::take(&mut self.log_reader.recipients);
        self.shared.router.read().route_from_log(
            &logged.message,
            logged.origin,
            self.turn.reactor(),
            self.delivery.router_cache(),
            self.sessions,
            &mut recipients,
        );
        if !self.log_reader.broadcasts.is_empty() {
            for target in &recipients.targets {
                self.offer_pending_broadcasts(target.session);
            }
        }
        self.fan_out(logged, &mut recipients, MAX_OFFLINE_TARGETS);
        if mem::take(&mut recipients.is_broadcast) {
            let broadcasts = &mut self.log_reader.broadcasts;
            broadcasts.push(&logged.message, (logged.origin, logged.stamp));
            self.shared.log.start_broadcast(logged.id());
            self.turn
                .add_work(self.shared.config.slices.direct_targets.get());
        }
        self.log_reader.recipients = recipients;
    }

    /// `max_offline` of the recipients may stay loaded although they are offline.
    fn fan_out(
        &mut self,
        logged: &LoggedMessage<'_>,
        recipients: &mut Recipients,
        max_offline: usize,
    ) {
        self.turn.add_work(recipients.targets.len());
        if recipients.targets.len() > max_offline {
            self.limit_offline_targets(&recipients.targets, max_offline);
        }
        let start = self.connections.start_fan_out();
        for target in recipients.targets.drain(..) {
            self.offer_tail_message(logged, target);
        }
        self.connections.end_fan_out(start);
        // The cores count the message in its publisher's backlog until the cursor has passed it.
        if let Some(session) = recipients.suppressed.take() {
            self.checkpoints.schedule(session, self.sessions, self.turn);
        }
    }

    /// Delivers the next slice of the oldest broadcast from the log. Returns false if there is none.
    pub(crate) fn advance_broadcast(&mut self) -> bool {
        let Some((broadcast, first)) = self.log_reader.broadcasts.oldest() else {
            return false;
        };
        let logged = LoggedMessage::from_broadcast(&broadcast);
        let message = &logged.message;
        let mut recipients = mem::take(&mut self.log_reader.recipients);
        let first = self.turn.addr(first);
        let limit = delivery::slice_targets(self.shared);
        let cache = self.delivery.router_cache();
        let router = self.shared.router.read();
        let next = router.route_slice(message, first, limit, cache, self.sessions, &mut recipients);
        self.turn.add_work(1 + recipients.targets.len());
        let reactor = first.reactor;
        router.keep_log_readers(
            message,
            logged.origin,
            reactor,
            cache,
            self.sessions,
            &mut recipients,
        );
        drop(router);
        recipients.targets.retain(|target| {
            let persistent = self.sessions[target.session].persistent.as_mut();
            persistent.is_some_and(|persistent| {
                let passed = &mut persistent.passed_broadcast;
                mem::replace(passed, broadcast.number.max(*passed)) < broadcast.number
            })
        });
        self.turn
            .add_work(recipients.targets.len() * (broadcast.work_per_target() - 1));
        let start = self.connections.start_fan_out();
        self.fan_out(&logged, &mut recipients, 0);
        self.connections.end_broadcast_slice(start);
        let reader = &mut *self.log_reader;
        reader.recipients = recipients;
        reader.broadcasts.advance(next);
        if next.is_none() {
            let id = logged.id();
            reader.pass_to(id.shard, reader.passed[usize::from(id.shard)]);
            self.shared.log.finish_broadcast(id);
            self.wake_echoes(id.shard);
        }
        true
    }

    /// Offers the session the broadcasts from the log that have yet to reach it.
    fn offer_pending_broadcasts(&mut self, session: SessionKey) {
        let mut recipients = Recipients::default();
        while let Some(persistent) = &mut self.sessions[session].persistent
            && let Some(broadcast) = self
                .log_reader
                .broadcasts
                .next_for(&mut persistent.passed_broadcast)
        {
            let logged = LoggedMessage::from_broadcast(&broadcast);
            self.shared.router.read().route_from_log_to(
                &logged.message,
                logged.origin,
                self.turn.addr(session),
                self.delivery.router_cache(),
                self.sessions,
                &mut recipients,
            );
            self.turn.add_work(1);
            self.fan_out(&logged, &mut recipients, 0);
        }
    }

    /// Has the offline sessions beyond `max_offline` unloaded, if messages keep coming.
    fn limit_offline_targets(&mut self, targets: &[Target], max_offline: usize) {
        let mut offline = 0;
        for target in targets {
            let entry = &mut self.sessions[target.session];
            if entry.connection.is_some() {
                continue;
            }
            offline += 1;
            if offline > max_offline
                && let Some(persistent) = &mut entry.persistent
                && persistent
                    .count_missed()
                    .is_multiple_of(MISSED_BEFORE_UNLOAD)
            {
                let session = self.sessions.handle(target.session);
                self.turn.emit(Effect::OfflineBacklog(session));
            }
        }
    }

    /// A session that is not tailing gets the message from a catch-up read instead.
    fn offer_tail_message(&mut self, logged: &LoggedMessage<'_>, target: Target) {
        let session = target.session;
        let position = logged.stamp.position;
        let Some(persistent) = &mut self.sessions[session].persistent else {
            return;
        };
        if !persistent.on_tail_message(position) {
            if persistent.has_gap() {
                self.log_reader
                    .join_tail_or_read(session, self.sessions, self.shared);
            }
            return;
        }
        let is_taken = self.deliver_logged(logged, target);
        if !is_taken {
            self.log_reader.pause(session, self.sessions);
        }
        match &mut self.sessions[session].persistent {
            Some(persistent) if is_taken => persistent.on_tail_delivery(position),
            // Now that the session has left the tail, this records that it has missed the message.
            Some(persistent) => _ = persistent.on_tail_message(position),
            None => {}
        }
    }

    /// Ends a tail batch, and fetches the next.
    pub(crate) fn finish_tail_batch(&mut self, batch: &TailBatch) {
        let shard = batch.request.shard;
        self.log_reader.pass_to(shard, batch.batch.next);
        self.wake_echoes(shard);
        self.shared.log.finish_tail_batch(shard);
    }

    /// An UNSUBSCRIBE must not take effect before the client's earlier messages have echoed back to
    /// it, and the tail may just have delivered the echo.
    fn wake_echoes(&mut self, shard: u8) {
        let reader = &mut *self.log_reader;
        for session in reader.echoes.sessions_in(shard) {
            reader.wake_if_acked(session, self.sessions, self.connections, self.shared);
        }
    }

    /// Returns false if the session has deferred the message, as when its queue is full. The caller
    /// must then pause it, and arrange for the message to be read again.
    fn deliver_logged(&mut self, logged: &LoggedMessage<'_>, target: Target) -> bool {
        let session = target.session;
        handler!(self => DeliveryHandler { shared, turn, connections, sessions, delivery })
            .bring_up_to_date(session);
        // A session that defers or withholds a message must stop following the reactor's cursor.
        self.checkpoints.schedule(session, self.sessions, self.turn);
        authorization::refresh(
            session,
            self.sessions,
            self.connections,
            self.shared,
            self.turn,
        );
        let entry = &mut self.sessions[session];
        let dispatched = &self.log_reader.dispatched;
        let disposition = withholding::dispose(logged, &target, entry, dispatched, self.shared);
        self.turn.add_work(entry.access.take_work());
        match disposition {
            Disposition::Deliver => self.pass_on(logged, target),
            Disposition::Skip => true,
            Disposition::Withheld => {
                self.on_withheld(session, logged);
                true
            }
            Disposition::Defer => false,
        }
    }

    fn on_withheld(&mut self, session: SessionKey, logged: &LoggedMessage<'_>) {
        self.shared.metrics.withheld.fetch_add(1, Ordering::Relaxed);
        let entry = &mut self.sessions[session];
        if self.shared.tracer.is_active() {
            let subject = Subject::message(Some(entry.session.client_id()), &logged.message);
            let detail = || "withheld until the client may receive it again".to_owned();
            self.shared
                .tracer
                .record(TraceKind::Queued, subject, detail);
        }
        let position = logged.stamp.position;
        let generation = self.shared.log.peers_of(position.shard);
        entry.session.withhold(position, generation);
        self.sessions
            .notify(session, Input::Writable, self.connections, self.turn);
    }

    /// Returns the same as `deliver_logged`.
    fn pass_on(&mut self, logged: &LoggedMessage<'_>, mut target: Target) -> bool {
        let session = target.session;
        let stored_at = || StoredAt::Log(logged.id());
        let copy = self.delivery.copies().share(&logged.message, stored_at);
        let shared_message = copy.as_ref().map(MessageRef::from_shared);
        let message = shared_message.as_ref().unwrap_or(&logged.message);
        let mut delivery = handler!(self => DeliveryHandler {
            shared, turn, connections, sessions, delivery
        });
        let outcome = delivery.deliver_refreshed(message, &mut target, Some(logged.stamp));
        delivery.count_dropped(session, outcome);
        if matches!(outcome, DeliveryOutcome::Sent | DeliveryOutcome::Queued) {
            let path = Path::Logged(logged.id(), logged.origin.view_revision);
            delivery.track_retained(message, path, [session]);
        }
        outcome != DeliveryOutcome::Deferred
    }

    /// Precedes the review of a session whose permissions have changed. If they deny an unsent
    /// message from the log, goes back to the first unsent one, and returns true.
    pub(crate) fn defer_denied(&mut self, handle: SessionHandle) -> bool {
        let Some(SessionEntry {
            session,
            access,
            persistent: Some(persistent),
            connection: Some(_),
            ..
        }) = self.sessions.resolve_mut(handle)
        else {
            return false;
        };
        let client = session.client_id().clone();
        let inflight = session.inflight_messages();
        let deferred =
            session.defer_if_denied(|topic| access.denies_at_every_qos(&client, topic, None));
        if deferred.is_empty() {
            return false;
        }
        if session.inflight_messages() < inflight {
            let now = self.shared.control.cluster_time();
            persistent.assume_sent(&self.log_reader.dispatched, now);
        }
        self.log_reader.rewind(handle.key, &deferred, self.sessions);
        self.checkpoints
            .schedule(handle.key, self.sessions, self.turn);
        true
    }

    /// Follows the review, with the result of [`Self::defer_denied`].
    pub(crate) fn on_reviewed(&mut self, handle: SessionHandle, has_deferred: bool) {
        let entry = self.sessions.resolve(handle);
        let Some(persistent) = entry.and_then(|entry| entry.persistent.as_ref()) else {
            return;
        };
        // The previous permissions may have been the reason for a pause.
        if has_deferred || persistent.reading() == Reading::Paused {
            self.log_reader
                .resume(handle.key, self.sessions, self.shared);
            self.sessions
                .notify(handle.key, Input::Writable, self.connections, self.turn);
        }
        self.release_withheld(handle);
    }

    /// If a release is due, goes back to the withheld messages. Until the session has settled, each
    /// periodic checkpoint calls this again.
    pub(crate) fn release_withheld(&mut self, handle: SessionHandle) {
        let session = handle.key;
        if !self
            .sessions
            .resolve(handle)
            .is_some_and(SessionEntry::is_release_due)
        {
            return;
        }
        self.checkpoints.schedule(session, self.sessions, self.turn);
        if !self.sessions[session].session.is_log_settled() {
            return;
        }
        self.log_reader.rewind(session, &[], self.sessions);
        if let Some(persistent) = &mut self.sessions[session].persistent {
            persistent.release_holds(&self.log_reader.dispatched);
        }
        self.log_reader.resume(session, self.sessions, self.shared);
    }

    /// Handles the response to a catch-up read, which is `None` if the read has failed. The last
    /// response of a round delivers the messages of all.
    pub(crate) fn on_catch_up(
        &mut self,
        depth: ReadDepth,
        shard: u8,
        response: Option<CatchUpBatch>,
    ) {
        // The sessions of the round count only until it has ended.
        let share = self.log_reader.read_ahead_share(self.shared);
        let Some(round) = self.log_reader.queue(depth).on_response(shard, response) else {
            return;
        };
        let mut messages = BTreeMap::new();
        for (&shard, batch) in &round.batches {
            for fetched in batch.messages.messages() {
                let logged = record::decode(self.shared, shard, &fetched, self.turn.now());
                messages.extend(logged.map(|logged| (logged.id(), logged)));
            }
        }
        for (session, reads) in round.sessions {
            self.turn.add_work(1 + reads.messages.len());
            if reads.next.is_empty() {
                // All its reads have failed, which does not show that the session has a backlog.
                self.log_reader
                    .queue_read(session, depth, self.sessions, self.shared);
                continue;
            }
            self.catch_up_session(session, reads, &messages, share);
            let reader = &mut *self.log_reader;
            if reader.echoes.contains(session) {
                reader.wake_if_acked(session, self.sessions, self.connections, self.shared);
            }
        }
    }

    /// Delivers what one session gets from a round, and decides how it reads on. Its next read
    /// waits until at most half of its `share` is queued.
    fn catch_up_session(
        &mut self,
        session: SessionKey,
        reads: MergedReads,
        messages: &BTreeMap<MessageId, LoggedMessage<'_>>,
        share: Option<u64>,
    ) {
        let mut deferred = reads.messages.as_slice();
        while let [id, later @ ..] = deferred {
            let logged = messages.get(id);
            if logged.is_some_and(|logged| !self.deliver_caught_up(session, logged)) {
                break;
            }
            deferred = later;
        }
        if !reads.messages.is_empty() {
            // The cursor must also pass the messages that were skipped.
            self.checkpoints.schedule(session, self.sessions, self.turn);
        }
        let max_bytes = share.map_or(usize::MAX, |share| (share / 2) as usize);
        let awaits_client =
            !reads.is_at_end && self.sessions[session].session.await_queue_within(max_bytes);
        let Some(persistent) = &mut self.sessions[session].persistent else {
            return;
        };
        persistent.count_caught_up(reads.messages.len() - deferred.len());
        for next in &reads.next {
            let first_deferred = deferred.iter().find(|id| id.shard == next.shard);
            let offset = first_deferred.map_or(next.offset, |id| id.offset);
            persistent.advance(next.shard, offset);
        }
        let reader = &mut *self.log_reader;
        if !deferred.is_empty() || awaits_client {
            reader.pause(session, self.sessions);
        } else if reads.is_at_end && !reads.has_failed_read {
            reader.join_tail_or_read(session, self.sessions, self.shared);
        } else {
            if reads.is_at_end {
                // The shards that have responded need not wait for one that is unavailable.
                for shard in reads.next.iter().map(|next| usize::from(next.shard)) {
                    persistent.try_join_tail(shard, reader.dispatched[shard]);
                }
            }
            reader.queue_read(session, ReadDepth::All, self.sessions, self.shared);
        }
    }

    /// Like `deliver_logged`. Skips a message that the session no longer subscribes to.
    fn deliver_caught_up(&mut self, session: SessionKey, logged: &LoggedMessage<'_>) -> bool {
        let mut recipients = mem::take(&mut self.log_reader.recipients);
        self.shared.router.read().route_from_log_to(
            &logged.message,
            logged.origin,
            self.turn.addr(session),
            self.delivery.router_cache(),
            self.sessions,
            &mut recipients,
        );
        let target = recipients.targets.pop();
        recipients.suppressed = None;
        self.log_reader.recipients = recipients;
        match target {
            Some(target) => self.deliver_logged(logged, target),
            None => self.withhold_if_suspended(session, logged),
        }
    }

    /// Handles a message that no subscription in the router wants. Returns the same as
    /// `deliver_logged`.
    fn withhold_if_suspended(&mut self, session: SessionKey, logged: &LoggedMessage<'_>) -> bool {
        let access = &self.sessions[session].access;
        let topic = logged.message.topic;
        if access.suspended_readers(topic).next().is_none() {
            return true;
        }
        self.checkpoints.schedule(session, self.sessions, self.turn);
        authorization::refresh(
            session,
            self.sessions,
            self.connections,
            self.shared,
            self.turn,
        );
        let entry = &mut self.sessions[session];
        let dispatched = &self.log_reader.dispatched;
        match withholding::dispose_suspended(logged, entry, dispatched, self.shared) {
            Disposition::Deliver => self.sessions.record_loss(session, Loss::NotAuthorized, 1),
            Disposition::Skip => {}
            Disposition::Withheld => self.on_withheld(session, logged),
            Disposition::Defer => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use quorate_mqtt::packet_id::PacketId;

    use super::*;
    use crate::runtime::fixture::Fixture;
    use crate::state::session::ReadState;

    #[test]
    fn disconnect_rewinds_to_the_first_unsent_message_before_going_offline() {
        let mut fixture = Fixture::new();
        let mut reader = LogReader::default();
        let session = fixture.persistent_session("a");
        reader.init_shards(1);
        reader.dispatched[0] = Offset::new(9);
        let persistent = fixture.sessions[session].persistent.as_mut().unwrap();
        persistent.set_read_state(0, ReadState::tailing());
        let offset = Offset::new(4);
        let packet_id = PacketId::for_log_message(0, 1, offset);
        let unsent = LogPosition {
            shard: 0,
            offset,
            packet_id,
        };
        reader.stop(session, &[unsent], &mut fixture.sessions, &mut fixture.turn);
        let proposed = fixture.proposed();
        let [
            Command::CommitCursors { checkpoint, .. },
            Command::LeaveSession { .. },
        ] = &proposed[..]
        else {
            panic!("{proposed:?}");
        };
        assert_eq!(checkpoint.cursors[0].next, offset);
    }
}
