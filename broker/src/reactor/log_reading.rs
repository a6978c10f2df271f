//! Messages out of the message log, for sessions that the cluster keeps.
//!
//! ```text
//! connected ── far behind: catch-up queue <────────────── has room again
//!    |                |                                        |
//!    `── near ── Joining ── covered by a round ── Along ── no room: Apart
//! ```

use std::sync::Arc;

use quorate_model::ids::{Offset, Timestamp};
use quorate_model::message_log::{FetchedMessage, MessageBatch};
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::message::{MessageMeta, MessageRef, SessionNumber};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::session::{DeliveryOutcome, LogPosition};

use super::Reactor;
use super::log_writing::LogQueue;
use crate::connection::ConnectionKey;
use crate::kept_session::Reading;
use crate::mailbox::ReactorEvent;
use crate::message_log::{CatchUpCursor, CatchUpQueue, Echoes, Record, TailBatch};
use crate::routing::{LogOrigin, Routed, Target};
use crate::session_table::SessionKey;

/// Bounds the work of one reactor turn. The rest of a catch-up response is read again.
const MAX_CATCH_UP_DELIVERIES: usize = 32_768;

/// What a reactor has to do with the message log.
#[derive(Debug, Default)]
pub(super) struct LogReader {
    /// All before that message has been handed out to those that read along, by shard.
    pub(super) reach: Vec<Offset>,
    /// Who is to read along.
    joining: Vec<Vec<(SessionKey, SessionNumber)>>,
    /// Sessions that lag behind the tail, by shard.
    catch_up: Vec<CatchUpQueue<SessionKey>>,
    pub(super) echoes: Echoes,
    pub(super) queues: Vec<LogQueue>,
    /// Those whose progress the cluster is to be told.
    pub(super) noting: Vec<(SessionKey, SessionNumber)>,
    /// Of those, the ones whose clients wait for that.
    pub(super) urgent: Vec<(SessionKey, SessionNumber)>,
    /// Whether it is looked at them soon.
    pub(super) is_armed: bool,
    /// The shard of which something is being handed out, and who is to read on there after that.
    handing_out: Option<u8>,
    postponed: Vec<(SessionKey, SessionNumber)>,
    /// Clients that cannot come in before it is known where the log ends.
    pub(super) unplaced: Vec<ConnectionKey>,
    /// What was read while this node may have been given up: its clients' sessions may be elsewhere.
    pub(super) withheld: Vec<ReactorEvent>,
    /// Those that wait for another node to leave their session.
    pub(super) served_elsewhere: Vec<(ClientId, ConnectionKey)>,
}

/// A message that was read back.
pub(crate) struct Logged<'a> {
    pub(crate) message: MessageRef<'a>,
    pub(super) origin: LogOrigin,
    pub(crate) stamp: Stamp,
}

/// Where a message is in the log, and when it came there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub(crate) place: LogPosition,
    pub(crate) time: Timestamp,
}

impl LogReader {
    /// Has a place for each shard.
    pub(super) fn open(&mut self, shards: usize) {
        self.reach.resize(shards, Offset::default());
        self.joining.resize_with(shards, Vec::new);
        self.queues.resize_with(shards, LogQueue::default);
        self.catch_up.resize_with(shards, CatchUpQueue::new);
    }

    /// Must be called when a session is removed or its cursors are reset.
    pub(super) fn cancel_catch_up(&mut self, session: SessionKey) {
        for queue in &mut self.catch_up {
            queue.remove(session);
        }
    }
}

impl Reactor {
    /// Has a session get what it wants of all shards, for as long as it is connected.
    pub(super) fn read_on(&mut self, session: SessionKey) {
        for shard in 0..self.log.reach.len() {
            self.read_shard_on(session, shard as u8);
        }
    }

    /// Whoever is asked has to know that the session is served here since that time.
    pub(super) fn read_anew(&mut self, session: SessionKey) {
        if let Some(kept) = &mut self.sessions[session].kept {
            let ends = kept.ends(&self.log.reach);
            kept.reading = ends.into_iter().map(Reading::apart).collect();
            kept.returning = None;
            self.log.cancel_catch_up(session);
            self.read_on(session);
        }
    }

    fn read_shard_on(&mut self, session: SessionKey, shard: u8) {
        let entry = &mut self.sessions[session];
        let (number, since) = (entry.session.number(), entry.epoch.revision());
        if self.log.handing_out == Some(shard) {
            // It may have let a message pass.
            return self.log.postponed.push((session, number));
        }
        let is_connected = entry.connection.is_some();
        let Some(kept) = entry.kept.as_mut().filter(|_| is_connected) else {
            return;
        };
        let reading = &mut kept.reading[usize::from(shard)];
        let Reading::Apart {
            next,
            is_asked: false,
        } = *reading
        else {
            return;
        };
        let tail = &self.shared.log.shards()[usize::from(shard)].tail;
        if tail.is_near(next) {
            *reading = Reading::Joining(next);
            self.log.joining[usize::from(shard)].push((session, number));
            if let Some(question) = tail.join(next, since) {
                self.shared.ask_log(shard, question);
            }
            return;
        }
        self.queue_catch_up(session, shard, next);
    }

    fn queue_catch_up(&mut self, session: SessionKey, shard: u8, next: Offset) {
        let entry = &mut self.sessions[session];
        let Some(kept) = &mut entry.kept else {
            return;
        };
        let is_asked = true;
        kept.reading[usize::from(shard)] = Reading::Apart { next, is_asked };
        let cursor = CatchUpCursor {
            client: entry.session.client_id().clone(),
            offset: next,
            claimed_at: entry.epoch.revision(),
        };
        self.log.catch_up[usize::from(shard)].push(session, cursor);
    }

    /// Runs at the end of a turn, so that the sessions queued during the turn share a read.
    pub(super) fn start_catch_up_reads(&mut self) {
        for (shard, queue) in (0..).zip(&mut self.log.catch_up) {
            if let Some(read) = queue.start_read(shard) {
                self.shared.send_catch_up_read(self.number, read);
            }
        }
    }

    /// Hands out what has come to a shard to those that read along.
    pub(super) fn on_found(&mut self, round: &Arc<TailBatch>) {
        self.open_log();
        let shard = usize::from(round.shard);
        self.log.handing_out = Some(round.shard);
        for found in round.portion.messages() {
            self.hand_out_logged(round, &found);
            let reach = &mut self.log.reach[shard];
            *reach = found.number.next().max(*reach);
            if self.has_heavy_output {
                self.write_heavy();
            }
        }
        self.log.handing_out = None;
        let end = round.portion.next;
        let reach = round.reach.max(self.log.reach[shard]);
        self.log.reach[shard] = reach;
        let tail = &self.shared.log.shards()[shard].tail;
        let (mut returned, mut behind) = (Vec::new(), Vec::new());
        for (session, number) in std::mem::take(&mut self.log.joining[shard]) {
            let entry = self.sessions.get_mut(session);
            let entry = entry.filter(|entry| entry.session.number() == number);
            let Some(entry) = entry else { continue };
            let since = entry.epoch.revision();
            let Some(kept) = &mut entry.kept else {
                continue;
            };
            // It may have left, or have no room any more.
            let Reading::Joining(next) = kept.reading[shard] else {
                continue;
            };
            if let Some(returning) = &mut kept.returning {
                let next = returning.reached(shard, next);
                match round.covers(next, since) {
                    true => returning.reach(shard, next.max(end)),
                    false => _ = tail.join(next, since),
                }
                if returning.is_complete() {
                    returned.push((session, number));
                }
                self.log.joining[shard].push((session, number));
                continue;
            }
            if !round.covers(next, since) {
                self.log.joining[shard].push((session, number));
                tail.join(next, since);
                continue;
            }
            let reached = next.max(end);
            if reached < reach && round.is_progress() {
                kept.reading[shard] = Reading::apart(reached);
                behind.push((session, reached));
                continue;
            }
            if reached == reach && !round.is_idle() {
                kept.reading[shard] = Reading::Along;
                // Whatever is new from now on, no other node has sent.
                kept.sent[shard] = kept.sent[shard].min(end);
                continue;
            }
            // Another core may have known more, or this one knows no more yet.
            kept.reading[shard] = Reading::Joining(reached);
            self.log.joining[shard].push((session, number));
        }
        for (session, next) in behind {
            self.queue_catch_up(session, round.shard, next);
        }
        for (session, number) in returned {
            let entry = self.sessions.get(session);
            if entry.is_some_and(|entry| entry.session.number() == number) {
                self.hand_out_returned(session);
            }
        }
        for (session, number) in std::mem::take(&mut self.log.postponed) {
            let entry = self.sessions.get(session);
            if entry.is_some_and(|entry| entry.session.number() == number) {
                self.read_shard_on(session, round.shard);
            }
        }
        for session in self.log.echoes.sessions_in(round.shard) {
            self.wake_backlog_if_acked(session);
        }
        let tail = &self.shared.log.shards()[shard].tail;
        if let Some(question) = tail.finish() {
            self.shared.ask_log(round.shard, question);
        }
    }

    fn hand_out_logged(&mut self, round: &TailBatch, found: &FetchedMessage<'_>) {
        let Some(logged) = self.open_logged(round.shard, found) else {
            return;
        };
        let mut routed = std::mem::take(&mut self.scratch.routed);
        self.shared.router().read(
            &logged.message,
            logged.origin,
            self.number,
            &mut self.router_cache,
            &mut self.sessions,
            &mut routed,
        );
        self.hand_to_readers(round, &logged, &mut routed);
        self.scratch.routed = routed;
    }

    fn hand_to_readers(&mut self, round: &TailBatch, logged: &Logged<'_>, routed: &mut Routed) {
        let (shard, number) = (usize::from(round.shard), logged.stamp.place.number);
        for target in routed.targets.drain(..) {
            let entry = &mut self.sessions[target.session];
            let since = entry.epoch.revision();
            let Some(kept) = &mut entry.kept else {
                continue;
            };
            let is_due = |next| number >= next && round.covers(next, since);
            match (kept.reading[shard], &mut kept.returning) {
                (Reading::Joining(next), Some(returning)) => {
                    if is_due(returning.reached(shard, next)) {
                        returning.add(logged, target);
                    }
                }
                (Reading::Joining(next), None) if !is_due(next) => {}
                (Reading::Along, _) if number < self.log.reach[shard] => {}
                (Reading::Apart { .. }, _) => {}
                (Reading::Along | Reading::Joining(_), _) => {
                    self.deliver_logged(&logged.message, logged.stamp, target);
                }
            }
        }
    }

    /// None for what no broker has written.
    pub(super) fn open_logged<'a>(
        &self,
        shard: u8,
        found: &FetchedMessage<'a>,
    ) -> Option<Logged<'a>> {
        let Some(content) = Record::read(found.rest) else {
            tracing::warn!(shard, message = %found.number, "what the log has there is no message");
            return None;
        };
        let traits = MessageMeta {
            qos: content.qos,
            retain: content.retain,
            expires: self.moment_of(content.expires),
            publisher: content.publisher,
        };
        let shards = self.log.reach.len() as u8;
        Some(Logged {
            message: MessageRef::new(traits, found.topic, content.properties, content.payload),
            origin: LogOrigin {
                publisher: content.publisher,
                view: found.view,
            },
            stamp: Stamp {
                place: LogPosition {
                    shard,
                    number: found.number,
                    packet_id: PacketId::of_logged(shard, shards, found.number),
                },
                time: found.time,
            },
        })
    }

    /// Says whether the session has taken it.
    pub(super) fn deliver_logged(
        &mut self,
        message: &MessageRef<'_>,
        stamp: Stamp,
        mut target: Target,
    ) -> bool {
        let (session, place) = (target.session, stamp.place);
        let (fate, dropped) = self.deliver_target(message, &mut target, Some(stamp));
        let is_deferred = fate == DeliveryOutcome::Deferred;
        self.on_delivered(fate, dropped);
        if let Some(kept) = &mut self.sessions[session].kept {
            let reading = &mut kept.reading[usize::from(place.shard)];
            match reading {
                _ if is_deferred => *reading = Reading::apart(place.number),
                Reading::Joining(next) => *next = place.number.next(),
                Reading::Along | Reading::Apart { .. } => {}
            }
        }
        if !is_deferred {
            self.note_soon(session);
        }
        !is_deferred
    }

    /// Delivers a catch-up response and schedules the next read of each session that it advances.
    pub(super) fn on_catch_up(&mut self, shard: u8, response: Option<&MessageBatch>) {
        let index = usize::from(shard);
        let mut readers = self.log.catch_up[index].finish_read(response);
        let Some(response) = response else { return };
        readers.retain(|session, &mut next| {
            let kept = self.sessions.get(*session).and_then(|it| it.kept.as_ref());
            let is_asked = true;
            kept.is_some_and(|kept| kept.reading[index] == Reading::Apart { next, is_asked })
        });
        let (mut end, mut deliveries) = (response.next, 0);
        let mut routed = std::mem::take(&mut self.scratch.routed);
        for found in response.messages() {
            if readers.is_empty() || deliveries >= MAX_CATCH_UP_DELIVERIES {
                end = found.number;
                break;
            }
            let Some(logged) = self.open_logged(shard, &found) else {
                continue;
            };
            self.shared.router().read_among(
                &logged.message,
                logged.origin,
                (self.number, &readers),
                &mut self.router_cache,
                &mut self.sessions,
                &mut routed,
            );
            for target in routed.targets.drain(..) {
                let session = target.session;
                if found.number < readers[&session] {
                    continue;
                }
                deliveries += 1;
                if !self.deliver_logged(&logged.message, logged.stamp, target) {
                    // The session resumes from this message once its outbound queue has drained.
                    readers.remove(&session);
                }
            }
        }
        self.scratch.routed = routed;
        for (session, offset) in readers {
            if let Some(kept) = &mut self.sessions[session].kept {
                kept.reading[index] = Reading::apart(offset.max(end));
            }
            self.read_shard_on(session, shard);
        }
    }
}
