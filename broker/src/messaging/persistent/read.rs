//! Delivers messages from the message log to the connected persistent sessions of one reactor.
//!
//! A core returns only the messages for sessions that it knows this node to own. A read therefore
//! serves a session only if that core has applied the session's claim, whose Raft index is
//! `claim_revision`.
//!
//! The node fetches the *tail* (the newest messages) of each shard once for all its sessions, and
//! passes each resulting *tail batch* to every reactor. A session that is further behind catches up
//! through separate reads. A session has one `ReadState` per shard:
//!
//! ```text
//! connect --> catching up --near the tail--> joining --covered by a tail batch--> tailing
//!                  ^                                                                 |
//!                  `------------------ session's queue was full ---------------------'
//! ```
//!
//! A tail batch *covers* a session if it starts at or before the session's next offset and was read
//! after its claim, so that none of the session's messages is missing. A joining session is waiting
//! for such a batch.
//!
//! Just after a reconnect, a session *merges* the shards: its messages are buffered until every
//! shard has responded, the buffer is full or a timeout passes, and then delivered in timestamp
//! order. Later messages are delivered as they are read.

use std::mem;

use quorate_model::ids::{Offset, Timestamp};
use quorate_model::message_log::{FetchedMessage, MessageBatch};
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::session::{DeliveryOutcome, LogPosition};

use super::checkpoint::{self, Checkpoints};
use super::echoes::Echoes;
use super::record::{self, LoggedMessage};
use crate::internode::message_log::{CatchUpCursor, CatchUpQueue, TailBatch};
use crate::messaging::delivery::{DeliveryHandler, LocalDelivery, StoredAt};
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::routing::Recipients;
use crate::state::session::{LogStamp, ReadState, ResumeMerge, Sessions, Target};
use crate::state::turn::{Effect, Timer, Turn};
use crate::util::handler;
use crate::util::ids::{ReactorNumber, SessionHandle, SessionKey};

/// The number of deliveries after which the rest of a catch-up response is discarded and read
/// again. Bounds the work of one turn of the event loop.
const MAX_CATCH_UP_DELIVERIES: usize = 32_768;
/// How long to wait for all shards. Messages read later are delivered after the merged ones.
const MERGE_TIMEOUT_MS: u64 = 100;

/// How far a reactor's sessions have read the message log.
#[derive(Debug, Default)]
pub(crate) struct LogReader {
    /// For each shard, the offset before which all messages have been delivered to tailing
    /// sessions.
    dispatched: Vec<Offset>,
    /// Sessions that are joining the tail, by shard.
    joining: Vec<Vec<SessionHandle>>,
    /// Sessions that lag behind the tail, by shard.
    catch_up: Vec<CatchUpQueue<SessionKey>>,
    echoes: Echoes,
    /// The shard whose tail batch is being delivered.
    delivering_shard: Option<u8>,
    /// Sessions that asked to resume reading `delivering_shard` in the middle of its batch. They
    /// resume once the batch is finished.
    postponed_reads: Vec<SessionHandle>,
    /// Reused for routing each message.
    recipients: Recipients,
}

impl LogReader {
    /// Initialises the state for each shard, once the message log exists.
    pub(crate) fn open(&mut self, shared: &Shared) {
        let shard_count = shared.log.open().map_or(0, <[_]>::len);
        if self.dispatched.len() < shard_count {
            self.init_shards(shard_count);
        }
    }

    fn init_shards(&mut self, shard_count: usize) {
        self.dispatched.resize(shard_count, Offset::default());
        self.joining.resize_with(shard_count, Vec::new);
        self.catch_up.resize_with(shard_count, CatchUpQueue::new);
    }

    pub(crate) fn dispatched(&self) -> &[Offset] {
        &self.dispatched
    }

    /// Must be called when a session is removed.
    pub(crate) fn forget(&mut self, session: SessionKey) {
        self.cancel_catch_up(session);
        self.echoes.remove(session);
    }

    /// Must be called when a session's read positions are reset.
    pub(crate) fn cancel_catch_up(&mut self, session: SessionKey) {
        for queue in &mut self.catch_up {
            queue.remove(session);
        }
    }

    /// Starts or resumes reading all shards for a connected persistent session.
    pub(crate) fn resume(&mut self, session: SessionKey, sessions: &mut Sessions, shared: &Shared) {
        for shard in 0..self.dispatched.len() {
            self.resume_shard(session, shard as u8, sessions, shared);
        }
    }

    /// Buffers the messages of a client that has just reconnected, in order to merge the shards.
    pub(crate) fn start_merge(
        &self,
        session: SessionKey,
        sessions: &mut Sessions,
        turn: &mut Turn,
    ) {
        let shard_count = self.dispatched.len();
        let handle = sessions.handle(session);
        let Some(persistent) = &mut sessions[session].persistent else {
            return;
        };
        // Merge only if the session is near the tail of every shard. A session that lags far behind
        // gets its messages as they are read.
        let is_near_tail = |read_state: &ReadState| matches!(read_state, ReadState::JoiningTail(_));
        if shard_count > 1 && persistent.read_states.iter().all(is_near_tail) {
            let deadline = turn.now().plus_millis(MERGE_TIMEOUT_MS);
            persistent.resume_merge = Some(Box::new(ResumeMerge::new(shard_count, deadline)));
            turn.set_timer(deadline, Timer::resume_merge(handle));
        }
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
        if let Some(window) = sessions[session].replay_window() {
            window.rewind(deferred);
        }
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
        if let Some(window) = &mut persistent.replay {
            window.rewind(&deferred);
        }
        self.rewind(session, &deferred, sessions);
    }

    /// Marks a persistent session as offline in the cluster, once it has no connection and its
    /// QoS 2 publishes all have a result.
    pub(crate) fn go_offline(&self, session: SessionKey, sessions: &mut Sessions, turn: &mut Turn) {
        if let Some(persistent) = &mut sessions[session].persistent {
            persistent.is_going_offline = true;
            checkpoint::mark_offline_if_settled(session, sessions, &self.dispatched, turn);
        }
    }

    /// Cancels the session's reads and any merge. Reading will resume from its read offsets, or
    /// from the positions in `deferred` where those are lower.
    fn rewind(&mut self, session: SessionKey, deferred: &[LogPosition], sessions: &mut Sessions) {
        let Some(persistent) = &mut sessions[session].persistent else {
            return;
        };
        let read_offsets = persistent.next_offsets(&self.dispatched);
        for (shard, read_offset) in read_offsets.into_iter().enumerate() {
            let mut deferred = deferred.iter();
            let deferred = deferred.find(|position| usize::from(position.shard) == shard);
            let next = deferred.map_or(read_offset, |position| position.offset.min(read_offset));
            persistent.read_states[shard] = ReadState::catching_up(next);
        }
        persistent.resume_merge = None;
        persistent.follows = false;
        self.cancel_catch_up(session);
    }

    /// Resumes a session that is behind in `shard` and not yet queued for a read. It joins the tail
    /// if it is close enough, or else enters the catch-up queue.
    fn resume_shard(
        &mut self,
        session: SessionKey,
        shard: u8,
        sessions: &mut Sessions,
        shared: &Shared,
    ) {
        let handle = sessions.handle(session);
        let entry = &mut sessions[session];
        let claim_revision = entry.epoch.revision();
        if self.delivering_shard == Some(shard) {
            // The session may have skipped a message of the current batch, so it must not join
            // midway.
            return self.postponed_reads.push(handle);
        }
        let is_connected = entry.connection.is_some();
        let Some(persistent) = entry.persistent.as_mut().filter(|_| is_connected) else {
            return;
        };
        let read_state = &mut persistent.read_states[usize::from(shard)];
        let ReadState::CatchingUp {
            next,
            is_queued: false,
        } = *read_state
        else {
            return;
        };
        let tail = &shared.log.shards()[usize::from(shard)].tail;
        if tail.is_near(next) {
            *read_state = ReadState::JoiningTail(next);
            self.joining[usize::from(shard)].push(handle);
            if let Some(request) = tail.join(next, claim_revision) {
                shared.log.send_tail_fetch(shard, request);
            }
            return;
        }
        self.queue_catch_up(session, shard, next, sessions);
    }

    fn queue_catch_up(
        &mut self,
        session: SessionKey,
        shard: u8,
        next: Offset,
        sessions: &mut Sessions,
    ) {
        let entry = &mut sessions[session];
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        let is_queued = true;
        persistent.read_states[usize::from(shard)] = ReadState::CatchingUp { next, is_queued };
        let cursor = CatchUpCursor {
            client: entry.session.client_id().clone(),
            offset: next,
            claim_revision: entry.epoch.revision(),
        };
        self.catch_up[usize::from(shard)].push(session, cursor);
    }

    /// Sends a read for each shard whose catch-up queue is ready for one. Runs at the end of a
    /// turn, so that the sessions queued during the turn share a read.
    pub(crate) fn start_catch_up_reads(&mut self, reactor: ReactorNumber, shared: &Shared) {
        for (shard, queue) in (0..).zip(&mut self.catch_up) {
            if let Some(read) = queue.start_read(shard) {
                shared.log.send_catch_up_read(reactor, read);
            }
        }
    }

    /// Records that the session will get a message that it has published back through `shard`.
    pub(crate) fn expect_echo(&mut self, session: SessionKey, shard: u8) {
        self.echoes.insert(session, shard);
    }

    pub(crate) fn expects_echo(&self, session: SessionKey) -> bool {
        self.echoes.contains(session)
    }

    /// Continues what waited for the result of a persistent session's publish.
    pub(crate) fn on_publish_answered(
        &mut self,
        session: SessionKey,
        sessions: &mut Sessions,
        connections: &mut Connections,
        shared: &Shared,
        turn: &mut Turn,
    ) {
        checkpoint::checkpoint_after_rejection(session, sessions, &self.dispatched, turn);
        checkpoint::mark_offline_if_settled(session, sessions, &self.dispatched, turn);
        self.wake_if_acked(session, sessions, connections, shared);
    }

    /// Wakes a SUBSCRIBE or UNSUBSCRIBE that waited for the session's publishes to be acknowledged
    /// or to echo back.
    fn wake_if_acked(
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
            self.echoes.remove_if_caught_up(
                session,
                &persistent.read_states,
                &self.dispatched,
                appended,
            );
            if let Some(key) = entry.connection {
                connections.wake(key);
            }
        }
    }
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
        self.log_reader.open(self.shared);
        self.log_reader.delivering_shard = Some(batch.shard);
    }

    pub(crate) fn deliver_tail_message(&mut self, batch: &TailBatch, fetched: &FetchedMessage<'_>) {
        if let Some(logged) = record::decode(self.shared, batch.shard, fetched, self.turn.now()) {
            let mut recipients = mem::take(&mut self.log_reader.recipients);
            self.shared.router.read().route_from_log(
                &logged.message,
                logged.origin,
                self.turn.reactor(),
                self.delivery.router_cache(),
                self.sessions,
                &mut recipients,
            );
            self.deliver_to_tail_readers(batch, &logged, &mut recipients);
            self.log_reader.recipients = recipients;
        }
        let dispatched = &mut self.log_reader.dispatched[usize::from(batch.shard)];
        *dispatched = fetched.offset.next().max(*dispatched);
    }

    /// Delivers a message of a tail batch to those `recipients` that are tailing, or that are
    /// joining and covered by the batch. Sessions that are catching up get it from their own reads.
    fn deliver_to_tail_readers(
        &mut self,
        batch: &TailBatch,
        logged: &LoggedMessage<'_>,
        recipients: &mut Recipients,
    ) {
        let shard = usize::from(batch.shard);
        let offset = logged.stamp.position.offset;
        self.turn.add_work(recipients.targets.len());
        for target in recipients.targets.drain(..) {
            let entry = &mut self.sessions[target.session];
            let claim_revision = entry.epoch.revision();
            let Some(persistent) = &mut entry.persistent else {
                continue;
            };
            // Whether a joining session whose next offset is `next` gets the message now.
            let is_due = |next| offset >= next && batch.covers(next, claim_revision);
            match (persistent.read_states[shard], &mut persistent.resume_merge) {
                (ReadState::JoiningTail(next), Some(merge)) => {
                    if is_due(merge.end_or(shard, next)) {
                        merge.add(&logged.message, logged.stamp, target);
                    }
                }
                (ReadState::JoiningTail(next), None) if !is_due(next) => {}
                // The session has already received this message.
                (ReadState::Tailing, _) if offset < self.log_reader.dispatched[shard] => {}
                (ReadState::CatchingUp { .. }, _) => {}
                (ReadState::Tailing | ReadState::JoiningTail(_), _) => {
                    self.deliver_logged(&logged.message, logged.stamp, target);
                }
            }
        }
    }

    /// Advances the sessions that are joining the tail, and fetches the next batch.
    pub(crate) fn finish_tail_batch(&mut self, batch: &TailBatch) {
        let shard = usize::from(batch.shard);
        self.log_reader.delivering_shard = None;
        // `end` is where this batch stops, and `dispatched` is how far the tailing sessions have
        // got. `end` can be lower, because a fetch for joining sessions starts behind the tail.
        let end = batch.batch.next;
        let dispatched = batch.tail_offset.max(self.log_reader.dispatched[shard]);
        self.log_reader.dispatched[shard] = dispatched;
        let tail = &self.shared.log.shards()[shard].tail;
        let mut completed_merges = Vec::new();
        let mut lagging = Vec::new();
        for session in mem::take(&mut self.log_reader.joining[shard]) {
            let entry = self.sessions.resolve_mut(session);
            let Some(entry) = entry else { continue };
            let claim_revision = entry.epoch.revision();
            let Some(persistent) = &mut entry.persistent else {
                continue;
            };
            // The session may have disconnected or filled its queue since it began to join.
            let ReadState::JoiningTail(next) = persistent.read_states[shard] else {
                continue;
            };
            // A session with a `resume_merge` stays in the joining state until its buffered
            // messages are delivered.
            if let Some(merge) = &mut persistent.resume_merge {
                let next = merge.end_or(shard, next);
                if batch.covers(next, claim_revision) {
                    merge.set_end(shard, next.max(end));
                } else {
                    _ = tail.join(next, claim_revision);
                }
                if merge.is_complete() {
                    completed_merges.push(session);
                }
                self.log_reader.joining[shard].push(session);
                continue;
            }
            // The batch leaves a gap for this session, so ask for one that covers it. Here and
            // above, `join` returns no request, because no fetch is sent while a batch is being
            // delivered.
            if !batch.covers(next, claim_revision) {
                self.log_reader.joining[shard].push(session);
                tail.join(next, claim_revision);
                continue;
            }
            let reached = next.max(end);
            // The session advanced but is still behind the tailing sessions, so it goes back to
            // catching up.
            if reached < dispatched && batch.made_progress() {
                persistent.read_states[shard] = ReadState::catching_up(reached);
                lagging.push((session, reached));
                continue;
            }
            // The session starts tailing if it is level with the tailing sessions. The exception is
            // an empty response to an *urgent* fetch, which is made for a joining session and
            // answered without waiting for messages. The core that answered may lag behind the
            // other cores, so such a response does not prove that there are no newer messages.
            if reached == dispatched && !batch.is_empty_urgent_response() {
                persistent.read_states[shard] = ReadState::Tailing;
                // Messages from `end` on cannot be duplicates.
                persistent.maybe_sent[shard] = persistent.maybe_sent[shard].min(end);
                continue;
            }
            // The session is not yet known to be at the tail, so it stays in the joining state
            // until the next batch.
            persistent.read_states[shard] = ReadState::JoiningTail(reached);
            self.log_reader.joining[shard].push(session);
        }
        for (session, next) in lagging {
            self.log_reader
                .queue_catch_up(session.key, batch.shard, next, self.sessions);
        }
        for session in completed_merges {
            if self.sessions.contains(session) {
                self.flush_merge(session.key);
            }
        }
        let reader = &mut *self.log_reader;
        for session in mem::take(&mut reader.postponed_reads) {
            if self.sessions.contains(session) {
                reader.resume_shard(session.key, batch.shard, self.sessions, self.shared);
            }
        }
        // An UNSUBSCRIBE must not take effect before the client's earlier messages have echoed back
        // to it, and this batch may have delivered the echo.
        for session in reader.echoes.sessions_in(batch.shard) {
            reader.wake_if_acked(session, self.sessions, self.connections, self.shared);
        }
        // The last reactor to finish the batch fetches the next one.
        if let Some(request) = tail.finish_dispatch() {
            self.shared.log.send_tail_fetch(batch.shard, request);
        }
    }

    /// Delivers a message and updates the session's read state. Returns false if the session
    /// deferred the message because its queue is full; the message is then read again later.
    fn deliver_logged(
        &mut self,
        message: &MessageRef<'_>,
        stamp: LogStamp,
        mut target: Target,
    ) -> bool {
        let session = target.session;
        let position = stamp.position;
        let stored_at = || StoredAt::Log {
            shard: position.shard,
            offset: position.offset,
        };
        let copy = self.delivery.copies().share(message, stored_at);
        let shared_message = copy.as_ref().map(MessageRef::from_shared);
        let message = shared_message.as_ref().unwrap_or(message);
        let mut delivery = handler!(self => DeliveryHandler {
            shared, turn, connections, sessions, delivery
        });
        let outcome = delivery.deliver_to_session(message, &mut target, Some(stamp));
        delivery.count_dropped(session, outcome);
        let is_deferred = outcome == DeliveryOutcome::Deferred;
        if let Some(persistent) = &mut self.sessions[session].persistent {
            let read_state = &mut persistent.read_states[usize::from(position.shard)];
            match read_state {
                // Reading resumes from this message once the session's queue has drained.
                _ if is_deferred => *read_state = ReadState::catching_up(position.offset),
                ReadState::JoiningTail(next) => *next = position.offset.next(),
                ReadState::Tailing | ReadState::CatchingUp { .. } => {}
            }
        }
        // A session that has deferred a message must stop following the reactor's cursor.
        self.checkpoints.schedule(session, self.sessions, self.turn);
        !is_deferred
    }

    /// Delivers a catch-up response, which is `None` if the read failed, and schedules the next
    /// read of each session that it advances.
    pub(crate) fn on_catch_up(&mut self, shard: u8, response: Option<&MessageBatch>) {
        let index = usize::from(shard);
        // The sessions that the response advances, each with the first offset that it needs.
        let mut readers = self.log_reader.catch_up[index].finish_read(response);
        let Some(response) = response else { return };
        // Keep only the sessions that are still waiting at the offset for which they were queued.
        readers.retain(|session, &mut next| {
            let persistent = self
                .sessions
                .get(*session)
                .and_then(|entry| entry.persistent.as_ref());
            let is_queued = true;
            persistent.is_some_and(|persistent| {
                persistent.read_states[index] == ReadState::CatchingUp { next, is_queued }
            })
        });
        let mut end = response.next;
        let mut deliveries = 0;
        let mut recipients = mem::take(&mut self.log_reader.recipients);
        for fetched in response.messages() {
            if readers.is_empty() || deliveries >= MAX_CATCH_UP_DELIVERIES {
                end = fetched.offset;
                break;
            }
            let Some(logged) = record::decode(self.shared, shard, &fetched, self.turn.now()) else {
                continue;
            };
            self.shared.router.read().route_from_log_among(
                &logged.message,
                logged.origin,
                (self.turn.reactor(), &readers),
                self.delivery.router_cache(),
                self.sessions,
                &mut recipients,
            );
            for target in recipients.targets.drain(..) {
                let session = target.session;
                // The read is shared, so it may start before this session's next offset.
                if fetched.offset < readers[&session] {
                    continue;
                }
                deliveries += 1;
                if !self.deliver_logged(&logged.message, logged.stamp, target) {
                    // The session resumes from this message once its outbound queue has drained.
                    readers.remove(&session);
                }
            }
        }
        self.turn.add_work(deliveries);
        self.log_reader.recipients = recipients;
        for (session, offset) in readers {
            if let Some(persistent) = &mut self.sessions[session].persistent {
                persistent.read_states[index] = ReadState::catching_up(offset.max(end));
            }
            self.log_reader
                .resume_shard(session, shard, self.sessions, self.shared);
        }
    }

    pub(crate) fn on_merge_timer(&mut self, session: SessionKey, timer: Timer) {
        let entry = self.sessions.get(session);
        let merge = entry.and_then(|entry| entry.persistent.as_ref()?.resume_merge.as_ref());
        // The timer is stale if the merge has finished, or a later reconnect or session has started
        // another.
        if merge.is_none_or(|merge| merge.deadline > self.turn.now())
            || timer != Timer::resume_merge(self.sessions.handle(session))
        {
            return;
        }
        if self.turn.is_fenced() {
            // The session may have moved to another node, so deliver nothing yet.
            self.turn.set_timer_in(MERGE_TIMEOUT_MS, timer);
        } else {
            self.flush_merge(session);
        }
    }

    /// Delivers the buffered messages in timestamp order and ends the merge.
    pub(crate) fn flush_merge(&mut self, session: SessionKey) {
        let persistent = self.sessions[session].persistent.as_mut();
        let Some(mut merge) = persistent.and_then(|persistent| persistent.resume_merge.take())
        else {
            return;
        };
        let mut messages = merge.take_messages().into_iter();
        while let Some(merged) = messages.next() {
            let message = MessageRef::from_shared(&merged.message);
            if self.deliver_logged(&message, merged.stamp, merged.target) {
                continue;
            }
            // The session's queue is full. `deliver_logged` has arranged for this message to be
            // read again. Do the same for the rest, by rewinding each shard to its first
            // undelivered message.
            for undelivered in messages {
                merge.rewind_to(undelivered.stamp.position);
            }
            break;
        }
        let handle = self.sessions.handle(session);
        let entry = &mut self.sessions[session];
        let claim_revision = entry.epoch.revision();
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        for (shard, read_state) in persistent.read_states.iter_mut().enumerate() {
            // Continue from where the merge ended. The session is still registered as joining the
            // tail, so only its offset changes.
            if let (ReadState::JoiningTail(_), Some(merged_offset)) =
                (*read_state, merge.end(shard))
            {
                if self.log_reader.delivering_shard == Some(shard as u8) {
                    // The rest of the current batch must not overtake messages that were rewound.
                    *read_state = ReadState::catching_up(merged_offset);
                    self.log_reader.postponed_reads.push(handle);
                    continue;
                }
                *read_state = ReadState::JoiningTail(merged_offset);
                let tail = &self.shared.log.shards()[shard].tail;
                // If the tail has moved on during the merge, the gap must be fetched.
                if merged_offset < self.log_reader.dispatched[shard]
                    && let Some(request) = tail.join(merged_offset, claim_revision)
                {
                    self.shared.log.send_tail_fetch(shard as u8, request);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::state::command::Command;
    use quorate_mqtt::packet_id::PacketId;

    use super::*;
    use crate::runtime::fixture::Fixture;

    #[test]
    fn disconnect_rewinds_to_the_first_unsent_message_before_going_offline() {
        let mut fixture = Fixture::new();
        let mut reader = LogReader::default();
        let session = fixture.persistent_session("a");
        reader.init_shards(1);
        reader.dispatched[0] = Offset::new(9);
        fixture.sessions[session]
            .persistent
            .as_mut()
            .unwrap()
            .read_states[0] = ReadState::Tailing;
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
