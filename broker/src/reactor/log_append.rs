//! How a reactor (broker thread) appends published messages to the message log: a replicated log,
//! separate from that of the cluster state, from which persistent sessions read.
//!
//! The log is split into shards. All messages of one client go to one shard, in order. Each shard
//! has a *writer*, shared by this node's reactors, which sends entries to the log in batches and
//! reports the outcome to `on_append_result`.
//!
//! A retained message is also stored in the cluster state, by a Raft proposal called its *retain
//! command*. The message is passed to the writer only after that command has completed. Until then
//! it waits in the reactor's `AppendQueue` for the shard, and later entries queue behind it.
//!
//! The log deduplicates a persistent client's QoS 2 messages by packet ID. A *release* entry ends
//! that deduplication when the client may reuse the ID; until then, the ID is *unreleased*. These
//! IDs carry the session's *epoch*, which increases each time a node takes ownership of the
//! session. The log ignores entries with an outdated epoch.
//!
//! An `ack_id` identifies a publish whose PUBACK or PUBREC waits for the append; `confirm_publish`
//! ends that wait. An `AckToken` holds the packet ID and QoS of a packet to acknowledge.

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
use super::log_read::LogState;
use crate::message_log::{LogWaiter, Record};
use crate::peers::PendingAckId;
use crate::proposals::Publisher;
use crate::session_table::SessionKey;

/// Larger messages do not fit into a log entry.
const MAX_MESSAGE_BYTES: usize = 4 * 1024 * 1024;
/// Publishers are paused once a shard's append queue reaches this size.
const APPEND_QUEUE_FULL_BYTES: usize = 4 * 1024 * 1024;

/// What an append needs to know about the message's publisher.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppendSource {
    /// The shard that holds all messages of this client.
    pub(super) shard: u8,
    /// Deduplication ID, set for QoS 2 messages of persistent sessions, which the client may
    /// retransmit to another node.
    pub(super) id: Option<PublishId>,
    /// The publisher's session, which is paused if the log cannot keep up.
    session: Option<SessionKey>,
}

/// Identifies a queued append that waits for its retain command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendSlot {
    shard: u8,
    sequence: u64,
}

/// One shard's entries that wait, in order, behind a message whose retain command is in flight.
#[derive(Debug, Default)]
pub(super) struct AppendQueue {
    /// Sequence number of the entry at the front.
    front_sequence: u64,
    entries: VecDeque<QueuedEntry>,
    bytes: usize,
}

#[derive(Debug)]
struct QueuedEntry {
    entry: LogEntry,
    /// False while the entry's own retain command is in flight. A ready entry waits only for the
    /// entries ahead of it.
    is_ready: bool,
}

#[derive(Debug)]
enum LogEntry {
    Message {
        message: Arc<Message>,
        source: AppendSource,
        ack_id: Option<PendingAckId>,
    },
    Release {
        id: PublishId,
        /// The PUBREL, if any, whose PUBCOMP waits for this entry to be written.
        waiter: Option<LogWaiter>,
    },
}

impl LogEntry {
    fn memory_size(&self) -> usize {
        size_of::<QueuedEntry>()
            + match self {
                Self::Message { message, .. } => message.memory_size(),
                Self::Release { .. } => 0,
            }
    }
}

impl AppendQueue {
    /// Returns the entry's sequence number.
    fn push(&mut self, entry: LogEntry, is_ready: bool) -> u64 {
        self.bytes += entry.memory_size();
        self.entries.push_back(QueuedEntry { entry, is_ready });
        self.front_sequence + self.entries.len() as u64 - 1
    }

    fn pop_ready(&mut self) -> Option<LogEntry> {
        self.entries.front().filter(|queued| queued.is_ready)?;
        let queued = self.entries.pop_front()?;
        self.front_sequence += 1;
        self.bytes -= queued.entry.memory_size();
        Some(queued.entry)
    }

    /// Whether publishers should be paused.
    const fn is_full(&self) -> bool {
        self.bytes >= APPEND_QUEUE_FULL_BYTES
    }
}

impl LogState {
    /// Queues a retained message until its retain command has completed. A session whose
    /// subscription commits before that command does not find the message retained. Delaying the
    /// append ensures that such a session receives the message from the log instead.
    pub(super) fn queue_retained_append(
        &mut self,
        message: &MessageRef<'_>,
        source: AppendSource,
        ack_id: Option<PendingAckId>,
    ) -> AppendSlot {
        let entry = LogEntry::Message {
            message: message.to_shared(),
            source,
            ack_id,
        };
        let queue = &mut self.append_queues[usize::from(source.shard)];
        // The entry is not ready (`false`) until `unblock_append` is called.
        AppendSlot {
            shard: source.shard,
            sequence: queue.push(entry, false),
        }
    }
}

impl Reactor {
    /// Determines the message's shard and deduplication ID. Returns `None` if the message cannot be
    /// logged: it is QoS 0 and those are not stored, or there is no log yet.
    ///
    /// `publisher_session` is the session that published the message, if any. `publisher` describes
    /// the ack that its client waits for, so it is `None` for QoS 0 messages and wills.
    pub(super) fn append_source(
        &self,
        message: &MessageRef<'_>,
        publisher_session: Option<SessionKey>,
        publisher: Option<&Publisher>,
    ) -> Option<AppendSource> {
        let stores_qos_0 = self.shared.config.keep_qos_0;
        if message.meta.qos == QoS::AtMostOnce && !stores_qos_0 {
            return None;
        }
        // Only the length of `dispatched` matters here: it has one element per shard.
        let shard_count = self.log.dispatched.len() as u64;
        if shard_count == 0 {
            return None;
        }
        let entry = publisher_session.and_then(|session| self.sessions.get(session));
        let persistent = entry.and_then(|entry| Some((entry.epoch, entry.persistent.as_ref()?.id)));
        let ack_token = publisher.map(|publisher| publisher.ack_token);
        let id = match (
            persistent,
            ack_token.filter(|ack_token| ack_token.qos() == QoS::ExactlyOnce),
        ) {
            (Some((epoch, session_id)), Some(ack_token)) => Some(PublishId {
                unreleased: UnreleasedId {
                    session: session_id,
                    packet_id: ack_token.packet_id().get(),
                },
                epoch,
            }),
            _ => None,
        };
        // The shard follows from a hash of the client ID, as in `client_shard`. Sharding by topic
        // is a mutant: a deliberate bug that tests enable.
        let shard_key = match self.shared.is_mutant(Mutant::ShardByTopic) {
            true => message.topic.bytes().map(u64::from).sum(),
            false => message
                .meta
                .publisher
                .map_or(0, |client_hash| client_hash.0),
        };
        Some(AppendSource {
            shard: (shard_key % shard_count) as u8,
            id,
            session: publisher_session,
        })
    }

    pub(super) fn fits_into_log(message: &MessageRef<'_>) -> bool {
        message.memory_size() <= MAX_MESSAGE_BYTES
    }

    /// Appends a message behind any queued entries. Pauses the publisher if the queue or the
    /// shard's writer is full.
    ///
    /// `view_revision` is the Raft index of the cluster state in which this node found that a
    /// subscription needs the message. Subscriptions made after that index do not receive it.
    pub(super) fn append_to_log(
        &mut self,
        message: &MessageRef<'_>,
        source: AppendSource,
        view_revision: Revision,
        ack_id: Option<PendingAckId>,
    ) {
        let queue = &mut self.log.append_queues[usize::from(source.shard)];
        let is_full = match queue.entries.is_empty() {
            true => self.write_to_log(message, source, view_revision, ack_id),
            false => {
                let entry = LogEntry::Message {
                    message: message.to_shared(),
                    source,
                    ack_id,
                };
                queue.push(entry, true);
                queue.is_full()
            }
        };
        if let Some(session) = source.session.filter(|_| is_full) {
            self.pause_publisher(session);
        }
    }

    /// Passes the message to the shard's writer. Returns whether the publisher should be paused.
    fn write_to_log(
        &mut self,
        message: &MessageRef<'_>,
        source: AppendSource,
        view_revision: Revision,
        ack_id: Option<PendingAckId>,
    ) -> bool {
        // Other nodes will read the expiry, so convert it from monotonic to wall-clock time.
        let expires = self.wall_expiry(message.meta.expires);
        let body = Record {
            qos: message.meta.qos,
            retain: message.meta.retain,
            publisher: message.meta.publisher,
            expires,
            properties: message.properties,
            payload: message.payload,
        }
        .to_bytes();
        let stored = StoredMessage {
            id: source
                .id
                .map(|id| self.with_current_epoch(id, source.session)),
            topic: message.topic,
            body: &body,
        };
        // `self.number` identifies this reactor, to which the writer reports the result.
        let waiter = ack_id.map(|ack_id| (self.number, LogWaiter::Message(ack_id)));
        let shard = &self.shared.log.shards()[usize::from(source.shard)];
        shard.writer.append(&stored, view_revision, waiter)
    }

    /// Records in the publisher's session that the log may hold the message's packet ID, which must
    /// then be released later. Does nothing if the message has no deduplication ID.
    pub(super) fn track_unreleased(
        &mut self,
        publisher_session: Option<SessionKey>,
        source: AppendSource,
    ) {
        let entry = publisher_session.and_then(|session| self.sessions.get_mut(session));
        if let Some(id) = source.id
            && let Some(persistent) = entry.and_then(|entry| entry.persistent.as_mut())
        {
            persistent
                .unreleased
                .extend(PacketId::new(id.unreleased.packet_id));
        }
    }

    /// Handles a retransmitted QoS 2 publish. A failed node may have logged the original, so the ID
    /// must be released even if this node does not append the message.
    pub(super) fn assume_unreleased(&mut self, session: SessionKey, ack_token: Option<AckToken>) {
        let persistent = self.sessions[session].persistent.as_mut();
        if let Some((persistent, ack_token)) = persistent.zip(ack_token) {
            persistent.unreleased.insert(ack_token.packet_id());
        }
    }

    /// Whether the log may already hold this QoS 2 message. If so, it must not be rejected, because
    /// the client would publish it again as a new message.
    pub(super) fn may_already_be_logged(&self, publisher: &Publisher) -> bool {
        let persistent = self.sessions[publisher.session].persistent.as_ref();
        let is_qos_2 = publisher.ack_token.qos() == QoS::ExactlyOnce;
        is_qos_2
            && persistent.is_some_and(|persistent| {
                persistent
                    .unreleased
                    .contains(&publisher.ack_token.packet_id())
            })
    }

    /// Returns `id` with the session's current epoch, so that the log does not ignore the entry.
    /// The epoch changes if this node took ownership of the session again while the entry was
    /// queued. Returns `id` unchanged if `session` is `None` or no longer refers to that session.
    fn with_current_epoch(&self, id: PublishId, session: Option<SessionKey>) -> PublishId {
        let entry = session.and_then(|session| self.sessions.get(session));
        let persistent = entry.and_then(|entry| Some((entry.epoch, entry.persistent.as_ref()?.id)));
        match persistent {
            Some((epoch, session_id)) if session_id == id.unreleased.session => {
                PublishId { epoch, ..id }
            }
            _ => id,
        }
    }

    /// Marks an append as ready once its retain command has completed, and writes all ready entries
    /// at the front of the queue.
    pub(super) fn unblock_append(&mut self, slot: AppendSlot) {
        let shard = usize::from(slot.shard);
        let queue = &mut self.log.append_queues[shard];
        let was_full = queue.is_full();
        let index = slot.sequence - queue.front_sequence;
        if let Some(queued) = queue.entries.get_mut(index as usize) {
            queued.is_ready = true;
        }
        while let Some(entry) = self.log.append_queues[shard].pop_ready() {
            match entry {
                LogEntry::Message {
                    message,
                    source,
                    ack_id,
                } => {
                    self.write_dequeued_message(&MessageRef::from_shared(&message), source, ack_id);
                }
                LogEntry::Release { id, waiter } => {
                    self.write_release(slot.shard, id, waiter);
                }
            }
        }
        if was_full && !self.log.append_queues[shard].is_full() {
            self.on_congestion_changed();
        }
    }

    /// Writes a message that has waited in the queue, if a subscription now needs its topic logged.
    /// In that case `log_revision` returns the `view_revision` described at `append_to_log`.
    fn write_dequeued_message(
        &mut self,
        message: &MessageRef<'_>,
        source: AppendSource,
        ack_id: Option<PendingAckId>,
    ) {
        match self.forwarding.log_revision(&self.shared, message.topic) {
            Some(view_revision) => {
                self.write_to_log(message, source, view_revision, ack_id);
            }
            // No subscription needs the topic logged, so the ack need not wait for an append.
            None => {
                if let Some(ack_id) = ack_id {
                    self.confirm_publish(ack_id);
                }
            }
        }
    }

    /// Completes a PUBREL, first releasing the log's deduplication entry if there may be one.
    /// `reason` is the session's result of looking up the packet ID. `Input::ReleaseCommitted`
    /// makes the session send the PUBCOMP, which reports success whatever `reason` is.
    pub(super) fn release_in_log(
        &mut self,
        session: SessionKey,
        ack_token: AckToken,
        reason: ReasonCode,
    ) {
        let (client_shard, entry) = (self.client_shard(session), &mut self.sessions[session]);
        let (session_number, epoch) = (entry.session.number(), entry.epoch);
        let persistent = entry.persistent.as_mut();
        let session_id = persistent.and_then(|persistent| {
            let is_logged = persistent.unreleased.remove(&ack_token.packet_id());
            // A `reason` other than success means that the session does not know the packet ID. The
            // log may still hold the ID, if another node handled the PUBLISH.
            let may_already_be_logged = is_logged || reason != ReasonCode::Success;
            may_already_be_logged.then_some(persistent.id)
        });
        // If the log has nothing to release, the session can send its PUBCOMP at once.
        let Some((shard, session_id)) = client_shard.zip(session_id) else {
            let output = self.drive_session(session, Input::ReleaseCommitted(ack_token));
            return self.on_session_output(session, output);
        };
        let unreleased = UnreleasedId {
            session: session_id,
            packet_id: ack_token.packet_id().get(),
        };
        let waiter = LogWaiter::Release {
            session,
            session_number,
            ack_token,
        };
        let id = PublishId { unreleased, epoch };
        if self.append_release(shard, id, Some(waiter)) {
            self.pause_publisher(session);
        }
    }

    /// Releases the log's deduplication entry once an error PUBREC has been sent, because the
    /// client may now reuse the ID. Until then, the entry must stay to catch a retransmission.
    pub(super) fn release_rejected_publish(&mut self, session: SessionKey, packet_id: PacketId) {
        let (client_shard, entry) = (self.client_shard(session), &mut self.sessions[session]);
        let epoch = entry.epoch;
        if let Some((shard, persistent)) = client_shard.zip(entry.persistent.as_mut())
            && persistent.unreleased.remove(&packet_id)
        {
            let unreleased = UnreleasedId {
                session: persistent.id,
                packet_id: packet_id.get(),
            };
            self.append_release(shard, PublishId { unreleased, epoch }, None);
        }
    }

    /// Appends a release behind any queued entries. Returns whether the client should be paused.
    fn append_release(&mut self, shard: u8, id: PublishId, waiter: Option<LogWaiter>) -> bool {
        let queue = &mut self.log.append_queues[usize::from(shard)];
        if queue.entries.is_empty() {
            return self.write_release(shard, id, waiter);
        }
        queue.push(LogEntry::Release { id, waiter }, true);
        queue.is_full()
    }

    /// Passes the release to the shard's writer. Returns whether the client should be paused.
    fn write_release(&self, shard: u8, id: PublishId, waiter: Option<LogWaiter>) -> bool {
        let session = waiter.and_then(|waiter| match waiter {
            LogWaiter::Release { session, .. } => Some(session),
            LogWaiter::Message(_) => None,
        });
        let id = self.with_current_epoch(id, session);
        let waiter = waiter.map(|waiter| (self.number, waiter));
        let shard = &self.shared.log.shards()[usize::from(shard)];
        shard.writer.release(id, waiter)
    }

    /// The shard that holds the client's messages, or `None` if there is no log yet.
    fn client_shard(&self, session: SessionKey) -> Option<u8> {
        let shard_count = self.shared.log.shards().len() as u64;
        let client_hash = ClientHash::from_client(self.sessions[session].session.client_id());
        (shard_count > 0).then(|| (client_hash.0 % shard_count) as u8)
    }

    /// Completes the publishes and releases that waited for an append. If `is_written` is false,
    /// the entries may or may not be in the log: publishes are then answered with an error, and
    /// clients that wait for a PUBCOMP are disconnected.
    pub(super) fn on_append_result(&mut self, waiters: Vec<LogWaiter>, is_written: bool) {
        for waiter in waiters {
            match waiter {
                LogWaiter::Message(ack_id) if is_written => self.confirm_publish(ack_id),
                LogWaiter::Message(ack_id) => self.reject_pending_publish(ack_id),
                LogWaiter::Release {
                    session,
                    session_number,
                    ack_token,
                } => {
                    let entry = self.sessions.get(session);
                    // The key may have been reused by another session, which has a different
                    // number.
                    if entry.is_some_and(|entry| entry.session.number() == session_number) {
                        let input = match is_written {
                            true => Input::ReleaseCommitted(ack_token),
                            // The client retransmits its PUBREL after reconnecting.
                            false => {
                                Input::Disconnect(DisconnectReason::new(ReasonCode::ServerBusy))
                            }
                        };
                        let output = self.drive_session(session, input);
                        self.on_session_output(session, output);
                    }
                }
            }
        }
    }
}
