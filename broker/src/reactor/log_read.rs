//! Delivers messages from the message log to the connected persistent sessions of one reactor (a
//! broker thread; a *turn* is one iteration of its event loop).
//!
//! The *message log* stores the messages of persistent sessions. It is split into shards, which are
//! replicated on the *cores* (the Raft nodes) and read from one of them. A core returns only the
//! messages for sessions that it knows this node to own. A read therefore serves a session only if
//! that core has applied the session's *claim*, the command that made this node its owner.
//! `claim_revision`, taken from the session's `epoch`, is the claim's Raft index.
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
//! Just after a reconnect, a session may have a `resume_merge`: a buffer that collects its messages
//! from all shards, so that they can be delivered in timestamp order.

use std::sync::Arc;

use quorate_model::ids::{Offset, Timestamp};
use quorate_model::message_log::{FetchedMessage, MessageBatch};
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::message::{MessageMeta, MessageRef, SessionNumber};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::session::{DeliveryOutcome, LogPosition};

use super::Reactor;
use super::log_append::AppendQueue;
use crate::connection::ConnectionKey;
use crate::mailbox::ReactorEvent;
use crate::message_log::{CatchUpCursor, CatchUpQueue, Echoes, Record, TailBatch};
use crate::persistent_session::ReadState;
use crate::routing::{LogOrigin, Recipients, Target};
use crate::session_table::SessionKey;

/// The number of deliveries after which the rest of a catch-up response is discarded and read
/// again. Bounds the work of one turn of the event loop.
const MAX_CATCH_UP_DELIVERIES: usize = 32_768;

/// A reactor's state for reading and appending to the message log, and for checkpoints, which save
/// a session's progress in the cluster.
///
/// Session keys are reused, so queued keys are paired with the session's unique number.
#[derive(Debug, Default)]
pub(super) struct LogState {
    /// For each shard, the offset before which all messages have been delivered to tailing
    /// sessions.
    pub(super) dispatched: Vec<Offset>,
    /// Sessions that are joining the tail, by shard.
    joining: Vec<Vec<(SessionKey, SessionNumber)>>,
    /// Sessions that lag behind the tail, by shard.
    catch_up: Vec<CatchUpQueue<SessionKey>>,
    /// Sessions that wait for an *echo*: a message that they published themselves, coming back to
    /// them through the log.
    pub(super) echoes: Echoes,
    /// Appends held back to preserve their order, by shard.
    pub(super) append_queues: Vec<AppendQueue>,
    /// Sessions to include in the next periodic checkpoint.
    pub(super) scheduled_checkpoints: Vec<(SessionKey, SessionNumber)>,
    /// Sessions to checkpoint in this turn.
    pub(super) urgent_checkpoints: Vec<(SessionKey, SessionNumber)>,
    pub(super) is_checkpoint_timer_armed: bool,
    /// The shard whose tail batch is being delivered.
    delivering_shard: Option<u8>,
    /// Sessions that asked to resume reading `delivering_shard` in the middle of its batch. They
    /// resume once the batch is finished.
    postponed_reads: Vec<(SessionKey, SessionNumber)>,
    /// Connections whose CONNECT waits until the end offset of every shard is known, because a new
    /// session starts there.
    pub(super) awaiting_log_ends: Vec<ConnectionKey>,
    /// Read results held back while this node is out of contact with the cluster's leader, because
    /// other nodes may have taken over this node's sessions.
    pub(super) withheld_events: Vec<ReactorEvent>,
    /// Connections whose CONNECT waits for another node to hand over the session.
    pub(super) awaiting_handover: Vec<(ClientId, ConnectionKey)>,
}

/// A message decoded from the log.
pub(crate) struct LoggedMessage<'a> {
    pub(crate) message: MessageRef<'a>,
    /// The publisher, and the revision (Raft index) of the cluster state that the publisher's node
    /// had applied. Subscriptions made after that revision do not get the message.
    pub(super) origin: LogOrigin,
    pub(crate) stamp: LogStamp,
}

/// A message's position in the log and the time at which it was appended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogStamp {
    pub(crate) position: LogPosition,
    pub(crate) time: Timestamp,
}

impl LogState {
    pub(super) fn init_shards(&mut self, shard_count: usize) {
        self.dispatched.resize(shard_count, Offset::default());
        self.joining.resize_with(shard_count, Vec::new);
        self.append_queues
            .resize_with(shard_count, AppendQueue::default);
        self.catch_up.resize_with(shard_count, CatchUpQueue::new);
    }

    /// Must be called when a session is removed or its read positions are reset.
    pub(super) fn cancel_catch_up(&mut self, session: SessionKey) {
        for queue in &mut self.catch_up {
            queue.remove(session);
        }
    }
}

impl Reactor {
    /// Starts or resumes reading all shards for a connected persistent session.
    pub(super) fn continue_log_reads(&mut self, session: SessionKey) {
        for shard in 0..self.log.dispatched.len() {
            self.continue_shard_read(session, shard as u8);
        }
    }

    /// Restarts the session's reads after this node has claimed the session again, so that they are
    /// served only by a core that has applied the new claim.
    pub(super) fn restart_log_reads(&mut self, session: SessionKey) {
        if let Some(persistent) = &mut self.sessions[session].persistent {
            let read_offsets = persistent.next_offsets(&self.log.dispatched);
            persistent.read_states = read_offsets
                .into_iter()
                .map(ReadState::catching_up)
                .collect();
            persistent.resume_merge = None;
            self.log.cancel_catch_up(session);
            self.continue_log_reads(session);
        }
    }

    /// Resumes a session that is behind in `shard` and not yet queued for a read. It joins the tail
    /// if it is close enough, or else enters the catch-up queue.
    fn continue_shard_read(&mut self, session: SessionKey, shard: u8) {
        let entry = &mut self.sessions[session];
        let (session_number, claim_revision) = (entry.session.number(), entry.epoch.revision());
        if self.log.delivering_shard == Some(shard) {
            // The session may have skipped a message of the current batch, so it must not join
            // midway.
            return self.log.postponed_reads.push((session, session_number));
        }
        let is_connected = entry.connection.is_some();
        let Some(persistent) = entry.persistent.as_mut().filter(|_| is_connected) else {
            return;
        };
        let read_state = &mut persistent.read_states[usize::from(shard)];
        // `is_queued` says that the session is already in the catch-up queue.
        let ReadState::CatchingUp {
            next,
            is_queued: false,
        } = *read_state
        else {
            return;
        };
        let tail = &self.shared.log.shards()[usize::from(shard)].tail;
        if tail.is_near(next) {
            *read_state = ReadState::JoiningTail(next);
            self.log.joining[usize::from(shard)].push((session, session_number));
            // `join` asks for a tail batch that covers the session. It returns a request if one can
            // be sent now; otherwise a later fetch includes the session.
            if let Some(request) = tail.join(next, claim_revision) {
                self.shared.send_tail_fetch(shard, request);
            }
            return;
        }
        self.queue_catch_up(session, shard, next);
    }

    fn queue_catch_up(&mut self, session: SessionKey, shard: u8, next: Offset) {
        let entry = &mut self.sessions[session];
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
        self.log.catch_up[usize::from(shard)].push(session, cursor);
    }

    /// Sends a read for each shard whose catch-up queue is ready for one. Runs at the end of a
    /// turn, so that the sessions queued during the turn share a read.
    pub(super) fn start_catch_up_reads(&mut self) {
        for (shard, queue) in (0..).zip(&mut self.log.catch_up) {
            if let Some(read) = queue.start_read(shard) {
                self.shared.send_catch_up_read(self.number, read);
            }
        }
    }

    /// Delivers a batch read from a shard's tail, then advances the sessions that are joining it.
    pub(super) fn on_tail_batch(&mut self, batch: &Arc<TailBatch>) {
        // Initialise the per-shard state, if that has not happened yet.
        self.open_log();
        let shard = usize::from(batch.shard);
        self.log.delivering_shard = Some(batch.shard);
        for fetched in batch.batch.messages() {
            self.route_tail_message(batch, &fetched);
            let dispatched = &mut self.log.dispatched[shard];
            *dispatched = fetched.offset.next().max(*dispatched);
            // Write out large output buffers now, instead of at the end of the turn.
            if self.needs_early_flush {
                self.flush_large_outputs();
            }
        }
        self.log.delivering_shard = None;
        // `end` is where this batch stops, and `dispatched` is how far the tailing sessions have
        // got. `end` can be lower, because a fetch for joining sessions starts behind the tail.
        let end = batch.batch.next;
        let dispatched = batch.tail_offset.max(self.log.dispatched[shard]);
        self.log.dispatched[shard] = dispatched;
        let tail = &self.shared.log.shards()[shard].tail;
        let (mut completed_merges, mut lagging) = (Vec::new(), Vec::new());
        for (session, session_number) in std::mem::take(&mut self.log.joining[shard]) {
            let entry = self.sessions.get_mut(session);
            let entry = entry.filter(|entry| entry.session.number() == session_number);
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
            // messages are delivered. That happens once the merge is complete: every shard has
            // responded, or the buffer is full.
            if let Some(merge) = &mut persistent.resume_merge {
                // The offset up to which the merge has collected this shard, or `next` if it has
                // not started on it.
                let next = merge.end_or(shard, next);
                match batch.covers(next, claim_revision) {
                    true => merge.set_end(shard, next.max(end)),
                    false => _ = tail.join(next, claim_revision),
                }
                if merge.is_complete() {
                    completed_merges.push((session, session_number));
                }
                self.log.joining[shard].push((session, session_number));
                continue;
            }
            // The batch leaves a gap for this session, so ask for one that covers it. Here and
            // above, `join` returns no request, because no fetch is sent while a batch is being
            // delivered.
            if !batch.covers(next, claim_revision) {
                self.log.joining[shard].push((session, session_number));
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
                // `maybe_sent` is the offset below which another node may have sent messages to the
                // client. Messages from `end` on cannot be duplicates.
                persistent.maybe_sent[shard] = persistent.maybe_sent[shard].min(end);
                continue;
            }
            // The session is not yet known to be at the tail, so it stays in the joining state
            // until the next batch.
            persistent.read_states[shard] = ReadState::JoiningTail(reached);
            self.log.joining[shard].push((session, session_number));
        }
        for (session, next) in lagging {
            self.queue_catch_up(session, batch.shard, next);
        }
        for (session, session_number) in completed_merges {
            let entry = self.sessions.get(session);
            if entry.is_some_and(|entry| entry.session.number() == session_number) {
                self.flush_resume_merge(session);
            }
        }
        for (session, session_number) in std::mem::take(&mut self.log.postponed_reads) {
            let entry = self.sessions.get(session);
            if entry.is_some_and(|entry| entry.session.number() == session_number) {
                self.continue_shard_read(session, batch.shard);
            }
        }
        // An UNSUBSCRIBE must not take effect before the client's earlier messages have echoed back
        // to it, and this batch may have delivered the echo. If so, `wake_backlog_if_acked` lets
        // the client's held-back packets proceed.
        for session in self.log.echoes.sessions_in(batch.shard) {
            self.wake_backlog_if_acked(session);
        }
        // The last reactor to finish the batch fetches the next one.
        let tail = &self.shared.log.shards()[shard].tail;
        if let Some(request) = tail.finish_dispatch() {
            self.shared.send_tail_fetch(batch.shard, request);
        }
    }

    /// Finds this reactor's subscribers of one message in a tail batch, and delivers it to them.
    fn route_tail_message(&mut self, batch: &TailBatch, fetched: &FetchedMessage<'_>) {
        let Some(logged) = self.decode_logged(batch.shard, fetched) else {
            return;
        };
        let mut recipients = std::mem::take(&mut self.scratch.recipients);
        self.shared.router().route_from_log(
            &logged.message,
            logged.origin,
            self.number,
            &mut self.router_cache,
            &mut self.sessions,
            &mut recipients,
        );
        self.deliver_to_tail_readers(batch, &logged, &mut recipients);
        self.scratch.recipients = recipients;
    }

    /// Delivers a message of a tail batch to those `recipients` that are tailing, or that are
    /// joining and covered by the batch. Sessions that are catching up get it from their own reads.
    fn deliver_to_tail_readers(
        &mut self,
        batch: &TailBatch,
        logged: &LoggedMessage<'_>,
        recipients: &mut Recipients,
    ) {
        let (shard, offset) = (usize::from(batch.shard), logged.stamp.position.offset);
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
                        merge.add(logged, target);
                    }
                }
                (ReadState::JoiningTail(next), None) if !is_due(next) => {}
                // The session has already received this message.
                (ReadState::Tailing, _) if offset < self.log.dispatched[shard] => {}
                (ReadState::CatchingUp { .. }, _) => {}
                (ReadState::Tailing | ReadState::JoiningTail(_), _) => {
                    self.deliver_logged(&logged.message, logged.stamp, target);
                }
            }
        }
    }

    /// Returns `None`, and logs a warning, if the record is malformed.
    pub(super) fn decode_logged<'a>(
        &self,
        shard: u8,
        fetched: &FetchedMessage<'a>,
    ) -> Option<LoggedMessage<'a>> {
        let Some(record) = Record::decode(fetched.body) else {
            tracing::warn!(shard, offset = %fetched.offset, "skipping malformed log record");
            return None;
        };
        let meta = MessageMeta {
            qos: record.qos,
            retain: record.retain,
            expires: self.monotonic_expiry(record.expires),
            publisher: record.publisher,
        };
        let shard_count = self.log.dispatched.len() as u8;
        Some(LoggedMessage {
            message: MessageRef::new(meta, fetched.topic, record.properties, record.payload),
            origin: LogOrigin {
                publisher: record.publisher,
                view_revision: fetched.view_revision,
            },
            stamp: LogStamp {
                position: LogPosition {
                    shard,
                    offset: fetched.offset,
                    // Derived from the position, so that every node uses the same packet ID.
                    packet_id: PacketId::for_log_message(shard, shard_count, fetched.offset),
                },
                time: fetched.time,
            },
        })
    }

    /// Delivers a message and updates the session's read state. Returns false if the session
    /// deferred the message because its queue is full; the message is then read again later.
    pub(super) fn deliver_logged(
        &mut self,
        message: &MessageRef<'_>,
        stamp: LogStamp,
        mut target: Target,
    ) -> bool {
        let (session, position) = (target.session, stamp.position);
        // `dropped` counts the queued messages that were evicted to make space.
        let (outcome, dropped) = self.deliver_to_session(message, &mut target, Some(stamp));
        let is_deferred = outcome == DeliveryOutcome::Deferred;
        self.record_delivery(outcome, dropped);
        if let Some(persistent) = &mut self.sessions[session].persistent {
            let read_state = &mut persistent.read_states[usize::from(position.shard)];
            match read_state {
                // Reading resumes from this message once the session's queue has drained.
                _ if is_deferred => *read_state = ReadState::catching_up(position.offset),
                ReadState::JoiningTail(next) => *next = position.offset.next(),
                ReadState::Tailing | ReadState::CatchingUp { .. } => {}
            }
        }
        if !is_deferred {
            self.schedule_checkpoint(session);
        }
        !is_deferred
    }

    /// Delivers a catch-up response, which is `None` if the read failed, and schedules the next
    /// read of each session that it advances.
    pub(super) fn on_catch_up(&mut self, shard: u8, response: Option<&MessageBatch>) {
        let index = usize::from(shard);
        // The sessions that the response advances, each with the first offset that it needs.
        let mut readers = self.log.catch_up[index].finish_read(response);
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
        let (mut end, mut deliveries) = (response.next, 0);
        let mut recipients = std::mem::take(&mut self.scratch.recipients);
        for fetched in response.messages() {
            if readers.is_empty() || deliveries >= MAX_CATCH_UP_DELIVERIES {
                end = fetched.offset;
                break;
            }
            let Some(logged) = self.decode_logged(shard, &fetched) else {
                continue;
            };
            self.shared.router().route_from_log_among(
                &logged.message,
                logged.origin,
                (self.number, &readers),
                &mut self.router_cache,
                &mut self.sessions,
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
        self.scratch.recipients = recipients;
        for (session, offset) in readers {
            if let Some(persistent) = &mut self.sessions[session].persistent {
                persistent.read_states[index] = ReadState::catching_up(offset.max(end));
            }
            self.continue_shard_read(session, shard);
        }
    }
}
