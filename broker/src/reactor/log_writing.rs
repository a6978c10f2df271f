//! Messages of this reactor's clients on their way into the message log.
//!
//! ```text
//! publish ──────────────────────────> written ── accepted, as by another node
//!    `─ to be retained: LogTurn ── retained ──^
//!          `── what its publisher sends after that waits behind it
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_model::ids::Revision;
use quorate_model::message_log::{PublishId, StoredMessage, UnreleasedId};
use quorate_model::mutant::Mutant;
use quorate_model::retained::QoS;
use quorate_model::stable_hash::ClientHash;
use quorate_mqtt::message::{Message, MessageRef};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{AckToken, DisconnectReason, Input};

use super::Reactor;
use super::log_reading::LogReader;
use crate::message_log::{LogWaiter, Record};
use crate::neighbours::PendingAckId;
use crate::proposals::Publisher;
use crate::session_table::SessionKey;

/// More than that has no place in an entry of the log.
const MAX_MESSAGE_BYTES: usize = 4 * 1024 * 1024;
/// With more than that waiting for its turn, nothing more is read from those who publish to it.
const FULL_BYTES: usize = 4 * 1024 * 1024;

/// Who publishes a message, as the log has to know.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogSender {
    /// All messages of one client are in one shard.
    pub(super) shard: u8,
    /// Of a message that its client may send again to another node.
    pub(super) id: Option<PublishId>,
    session: Option<SessionKey>,
}

/// The place of a message that is logged when it is retained.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendSlot {
    shard: u8,
    number: u64,
}

/// What has to keep its order.
#[derive(Debug, Default)]
pub(super) struct LogQueue {
    /// The number of the first one.
    first: u64,
    entries: VecDeque<Queued>,
    bytes: usize,
}

#[derive(Debug)]
struct Queued {
    entry: LogEntry,
    /// It waits for those before it and for nothing else.
    is_ready: bool,
}

#[derive(Debug)]
enum LogEntry {
    Message {
        message: Arc<Message>,
        sender: LogSender,
        waiting: Option<PendingAckId>,
    },
    Release {
        id: PublishId,
        waiter: Option<LogWaiter>,
    },
}

impl LogEntry {
    fn weight(&self) -> usize {
        size_of::<Queued>()
            + match self {
                Self::Message { message, .. } => message.weight(),
                Self::Release { .. } => 0,
            }
    }
}

impl LogQueue {
    /// Returns its number.
    fn push(&mut self, entry: LogEntry, is_ready: bool) -> u64 {
        self.bytes += entry.weight();
        self.entries.push_back(Queued { entry, is_ready });
        self.first + self.entries.len() as u64 - 1
    }

    fn pop_ready(&mut self) -> Option<LogEntry> {
        self.entries.front().filter(|queued| queued.is_ready)?;
        let queued = self.entries.pop_front()?;
        self.first += 1;
        self.bytes -= queued.entry.weight();
        Some(queued.entry)
    }

    /// Whether those who add to it should wait.
    const fn is_full(&self) -> bool {
        self.bytes >= FULL_BYTES
    }
}

impl LogReader {
    /// The message is logged when it is retained: who subscribes until then, and does not find it,
    /// gets it out of the log.
    pub(super) fn wait(
        &mut self,
        message: &MessageRef<'_>,
        sender: LogSender,
        waiting: Option<PendingAckId>,
    ) -> AppendSlot {
        let entry = LogEntry::Message {
            message: message.keep(),
            sender,
            waiting,
        };
        let queue = &mut self.queues[usize::from(sender.shard)];
        AppendSlot {
            shard: sender.shard,
            number: queue.push(entry, false),
        }
    }
}

impl Reactor {
    /// None if the message log has no part in it.
    pub(super) fn log_sender(
        &self,
        message: &MessageRef<'_>,
        by: Option<SessionKey>,
        publisher: Option<&Publisher>,
    ) -> Option<LogSender> {
        let keeps_qos_0 = self.shared.config.keeps_qos_0;
        if message.traits.qos == QoS::AtMostOnce && !keeps_qos_0 {
            return None;
        }
        let shards = self.log.reach.len() as u64;
        if shards == 0 {
            return None;
        }
        let entry = by.and_then(|session| self.sessions.get(session));
        let kept = entry.and_then(|entry| Some((entry.epoch, entry.kept.as_ref()?.id)));
        let ticket = publisher.map(|publisher| publisher.ticket);
        let id = match (kept, ticket.filter(|it| it.qos() == QoS::ExactlyOnce)) {
            (Some((epoch, session)), Some(ticket)) => Some(PublishId {
                unreleased: UnreleasedId {
                    session,
                    packet: ticket.packet_id().get(),
                },
                epoch,
            }),
            _ => None,
        };
        let sorted_by = match self.shared.is_mutant(Mutant::ShardByTopic) {
            true => message.topic.bytes().map(u64::from).sum(),
            false => message.traits.publisher.map_or(0, |mark| mark.0),
        };
        Some(LogSender {
            shard: (sorted_by % shards) as u8,
            id,
            session: by,
        })
    }

    /// Whether the log can have a message of that size.
    pub(super) fn fits_into_log(message: &MessageRef<'_>) -> bool {
        message.weight() <= MAX_MESSAGE_BYTES
    }

    /// Has the message logged, which somebody wants as of that entry.
    pub(super) fn log(
        &mut self,
        message: &MessageRef<'_>,
        sender: LogSender,
        view: Revision,
        waiting: Option<PendingAckId>,
    ) {
        let queue = &mut self.log.queues[usize::from(sender.shard)];
        let is_full = match queue.entries.is_empty() {
            true => self.write_to_log(message, sender, view, waiting),
            false => {
                let entry = LogEntry::Message {
                    message: message.keep(),
                    sender,
                    waiting,
                };
                queue.push(entry, true);
                queue.is_full()
            }
        };
        if let Some(session) = sender.session.filter(|_| is_full) {
            self.hold_for_line(session);
        }
    }

    /// Says whether there is so much that its publisher has to wait.
    fn write_to_log(
        &mut self,
        message: &MessageRef<'_>,
        sender: LogSender,
        view: Revision,
        waiting: Option<PendingAckId>,
    ) -> bool {
        let expires = self.wall_expiry(message.traits.expires);
        let content = Record {
            qos: message.traits.qos,
            retain: message.traits.retain,
            publisher: message.traits.publisher,
            expires,
            properties: message.properties,
            payload: message.payload,
        }
        .to_bytes();
        let kept = StoredMessage {
            id: sender.id.map(|id| self.renewed(id, sender.session)),
            topic: message.topic,
            rest: &content,
        };
        let waiter = waiting.map(|waiting| (self.number, LogWaiter::Message(waiting)));
        let shard = &self.shared.log.shards()[usize::from(sender.shard)];
        shard.writer.keep(&kept, view, waiter)
    }

    /// The client may send it again to another node.
    pub(super) fn remember_logged(&mut self, by: Option<SessionKey>, sender: LogSender) {
        let entry = by.and_then(|session| self.sessions.get_mut(session));
        if let Some(id) = sender.id
            && let Some(kept) = entry.and_then(|entry| entry.kept.as_mut())
        {
            kept.unreleased.extend(PacketId::new(id.unreleased.packet));
        }
    }

    /// The client has sent it to another node before, perhaps. That may have had it logged and died,
    /// and nobody may want it any more: it has to be released all the same.
    pub(super) fn doubt_release(&mut self, session: SessionKey, ticket: Option<AckToken>) {
        let kept = self.sessions[session].kept.as_mut();
        if let Some((kept, ticket)) = kept.zip(ticket) {
            kept.unreleased.insert(ticket.packet_id());
        }
    }

    /// Whether the log may have the message that is published. Who is refused sends it as a new one.
    pub(super) fn may_be_logged(&self, publisher: &Publisher) -> bool {
        let kept = self.sessions[publisher.session].kept.as_ref();
        let is_once = publisher.ticket.qos() == QoS::ExactlyOnce;
        is_once && kept.is_some_and(|kept| kept.unreleased.contains(&publisher.ticket.packet_id()))
    }

    /// It may have waited, and its client be served under another epoch.
    fn renewed(&self, id: PublishId, session: Option<SessionKey>) -> PublishId {
        let entry = session.and_then(|session| self.sessions.get(session));
        let kept = entry.and_then(|entry| Some((entry.epoch, entry.kept.as_ref()?.id)));
        match kept {
            Some((epoch, session)) if session == id.unreleased.session => PublishId { epoch, ..id },
            _ => id,
        }
    }

    /// It is decided whether the message is retained.
    pub(super) fn log_now(&mut self, turn: AppendSlot) {
        let shard = usize::from(turn.shard);
        let queue = &mut self.log.queues[shard];
        let was_full = queue.is_full();
        let at = turn.number - queue.first;
        if let Some(queued) = queue.entries.get_mut(at as usize) {
            queued.is_ready = true;
        }
        while let Some(entry) = self.log.queues[shard].pop_ready() {
            match entry {
                LogEntry::Message {
                    message,
                    sender,
                    waiting,
                } => self.log_in_turn(&MessageRef::of(&message), sender, waiting),
                LogEntry::Release { id, waiter } => {
                    self.write_release(turn.shard, id, waiter);
                }
            }
        }
        if was_full && !self.log.queues[shard].is_full() {
            self.on_line_load();
        }
    }

    fn log_in_turn(
        &mut self,
        message: &MessageRef<'_>,
        sender: LogSender,
        waiting: Option<PendingAckId>,
    ) {
        match self.forwarding.logged_as_of(&self.shared, message.topic) {
            Some(view) => {
                self.write_to_log(message, sender, view, waiting);
            }
            // Nobody wants it any more.
            None => {
                if let Some(waiting) = waiting {
                    self.on_part(waiting);
                }
            }
        }
    }

    /// If the log has the message, it has to know that its client is done with it.
    pub(super) fn release_in_log(
        &mut self,
        session: SessionKey,
        ticket: AckToken,
        reason: ReasonCode,
    ) {
        let (client_shard, entry) = (self.shard_of(session), &mut self.sessions[session]);
        let (number, epoch) = (entry.session.number(), entry.epoch);
        let kept = entry.kept.as_mut();
        let id = kept.and_then(|kept| {
            let is_logged = kept.unreleased.remove(&ticket.packet_id());
            let may_be_logged = is_logged || reason != ReasonCode::Success;
            may_be_logged.then_some(kept.id)
        });
        let Some((shard, id)) = client_shard.zip(id) else {
            let output = self.handle(session, Input::Released(ticket));
            return self.on_output(session, output);
        };
        let unreleased = UnreleasedId {
            session: id,
            packet: ticket.packet_id().get(),
        };
        let waiter = LogWaiter::Release {
            session,
            number,
            ticket,
        };
        let id = PublishId { unreleased, epoch };
        if self.release_in_turn(shard, id, Some(waiter)) {
            self.hold_for_line(session);
        }
    }

    /// Releases the log's deduplication entry once an error PUBREC has been sent, because the client
    /// may now reuse the ID. Until then, the entry must stay to catch a retransmission.
    pub(super) fn release_refused(&mut self, session: SessionKey, id: PacketId) {
        let (client_shard, entry) = (self.shard_of(session), &mut self.sessions[session]);
        let epoch = entry.epoch;
        if let Some((shard, kept)) = client_shard.zip(entry.kept.as_mut())
            && kept.unreleased.remove(&id)
        {
            let unreleased = UnreleasedId {
                session: kept.id,
                packet: id.get(),
            };
            self.release_in_turn(shard, PublishId { unreleased, epoch }, None);
        }
    }

    /// Says whether its client should be held.
    fn release_in_turn(&mut self, shard: u8, id: PublishId, waiter: Option<LogWaiter>) -> bool {
        let queue = &mut self.log.queues[usize::from(shard)];
        if queue.entries.is_empty() {
            return self.write_release(shard, id, waiter);
        }
        queue.push(LogEntry::Release { id, waiter }, true);
        queue.is_full()
    }

    fn write_release(&self, shard: u8, id: PublishId, waiter: Option<LogWaiter>) -> bool {
        let session = waiter.and_then(|waiter| match waiter {
            LogWaiter::Release { session, .. } => Some(session),
            LogWaiter::Message(_) => None,
        });
        let id = self.renewed(id, session);
        let waiter = waiter.map(|waiter| (self.number, waiter));
        let shard = &self.shared.log.shards()[usize::from(shard)];
        shard.writer.release(id, waiter)
    }

    fn shard_of(&self, session: SessionKey) -> Option<u8> {
        let shards = self.shared.log.shards().len() as u64;
        let mark = ClientHash::of(self.sessions[session].session.client_id());
        (shards > 0).then(|| (mark.0 % shards) as u8)
    }

    pub(super) fn on_logged(&mut self, waiters: Vec<LogWaiter>, is_written: bool) {
        for waiter in waiters {
            match waiter {
                LogWaiter::Message(outstanding) if is_written => self.on_part(outstanding),
                LogWaiter::Message(outstanding) => self.refuse(outstanding),
                LogWaiter::Release {
                    session,
                    number,
                    ticket,
                } => {
                    let entry = self.sessions.get(session);
                    if entry.is_some_and(|entry| entry.session.number() == number) {
                        let input = match is_written {
                            true => Input::Released(ticket),
                            // It asks again when it comes back.
                            false => {
                                Input::Disconnect(DisconnectReason::new(ReasonCode::ServerBusy))
                            }
                        };
                        let output = self.handle(session, input);
                        self.on_output(session, output);
                    }
                }
            }
        }
    }
}
