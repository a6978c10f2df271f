//! Appends published messages to the message log.
//!
//! All messages of one client go to one session shard, in order, and those for streams and queues
//! to the object shards of their partitions. Each shard has a *writer*, shared by this
//! node's reactors, which sends entries to the log in batches.
//!
//! A retained message is also stored in the cluster state, by a Raft proposal called its *retain
//! command*. The message is passed to the writer only after that command has completed. Until then
//! it waits in the reactor's `AppendQueue` for the shard, and later entries queue behind it.
//!
//! The log deduplicates a persistent client's QoS 2 messages by packet ID. A *release* entry ends
//! that deduplication when the client may reuse the ID; until then, the ID is *unreleased*. These
//! IDs carry the session's epoch, and the log ignores entries with an outdated one. A *lookup*
//! entry asks whether an ID is unreleased.
//!
//! After a resize, a client's *former* shards may still hold its IDs. A retransmission therefore
//! waits for a *probe* of them, and goes to the one that has it. See `docs/design/resize.md`.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::atomic::Ordering;

use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::{
    Addressees, AddresseesBuf, LogAlarm, LoggedFor, LoggedForBuf, PublishId, StoredMessage,
    UnreleasedId,
};
use quorate_model::retained::QoS;
use quorate_model::stable_hash::ClientHash;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::{Message, MessageRef};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{AckToken, DisconnectReason, Input};
use quorate_mqtt::time::MonotonicTime;

use crate::internode::batching::Patience;
use crate::internode::message_log::{
    IdOperation, IdOutcome, IdWaiter, LogWaiter, LookupOutcome, ProbeId, WindowCharge,
};
use crate::internode::proposals::{AppendSlot, Continuation};
use crate::messaging::forwarding::Forwarder;
use crate::shared::Shared;
use crate::state::connection::{Connections, Resource};
use crate::state::session::{IdHolder, Probe, SessionEntry, Sessions};
use crate::state::turn::{Effect, Turn};
use crate::util::ids::{ConnectionKey, LogGeneration, PendingAckId, SessionHandle, SessionKey};

/// Larger messages do not fit into a log entry.
const MAX_MESSAGE_BYTES: usize = 4 * 1024 * 1024;
/// Limits a message together with its filters and addressees. The limits on shapes keep the filters
/// within 3 MiB, and the addressees of `MAX_MEMBERS` nodes take 100 KB apart from their groups.
const MAX_STORED_BYTES: usize = MAX_MESSAGE_BYTES + 3 * 1024 * 1024 + 256 * 1024;
/// Groups are listed among a message's addressees only as far as it stays within this size.
const MAX_BYTES_WITH_GROUPS: usize = 6 * 1024 * 1024;
/// Publishers are paused once a shard's append queue reaches this size.
const APPEND_QUEUE_FULL_BYTES: usize = 4 * 1024 * 1024;

/// `filter_bytes` is the length of the filters that the message is to be logged for, and of its
/// addressees.
pub(crate) fn fits_into_log(message: &MessageRef<'_>, filter_bytes: usize) -> bool {
    let bytes = message.memory_size();
    bytes <= MAX_MESSAGE_BYTES && bytes + filter_bytes <= MAX_STORED_BYTES
}

/// The bytes that the message's addressees may take, beside filters of `filter_bytes`.
pub(crate) fn room_for_addressees(message: &MessageRef<'_>, filter_bytes: usize) -> usize {
    MAX_BYTES_WITH_GROUPS.saturating_sub(message.memory_size() + filter_bytes)
}

/// What an append needs to know about the message's publisher.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AppendSource {
    /// The shard that holds all messages of this client.
    pub(crate) shard: u8,
    /// Deduplication ID, set for QoS 2 messages of persistent sessions, which the client may
    /// retransmit to another node.
    pub(crate) id: Option<PublishId>,
    /// The publisher's session, which is paused if the log cannot keep up.
    session: Option<SessionHandle>,
    /// When the session got the PUBLISH. For a QoS 2 message, this node then held its lease, so the
    /// client had not moved yet.
    received_at: MonotonicTime,
}

/// A message to append, apart from its topic and filters.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) record: Vec<u8>,
    pub(crate) source: AppendSource,
    /// `None` if live subscribers get the message directly.
    pub(crate) addressees: Option<AddresseesBuf>,
    /// The matching groups that were logged when the message was published, if that is known.
    pub(crate) logged_groups: Option<Vec<TopicFilter>>,
    /// The revision of the view in which the log's routes or the addressees were found. `None` if
    /// there were none.
    pub(crate) view_revision: Option<Revision>,
    /// Such a message has no publisher to whom it could be refused.
    pub(crate) is_will_or_event: bool,
    /// For a will, the nodes whose persistent sessions get it.
    pub(crate) will_readers: Box<[NodeId]>,
    pub(crate) ack_id: Option<PendingAckId>,
    pub(crate) charges: Vec<WindowCharge>,
}

impl Append {
    fn addressees(&self) -> Addressees<'_> {
        let addressees = self.addressees.as_ref();
        addressees.map(AddresseesBuf::get).unwrap_or_default()
    }
}

/// Why a node gets a will from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WillRecipient {
    /// Only for its persistent sessions.
    Reader,
    Addressee,
}

/// The appends that are held back to preserve their order.
#[derive(Debug, Default)]
pub(crate) struct Appender {
    /// Indexed by shard, and grown on demand.
    queues: Vec<AppendQueue>,
    /// The addressees and readers of the wills that are being written, by session shard. A will
    /// may also be written to object shards, which have no tail to wait for.
    will_recipients: BTreeMap<(u8, PendingAckId), BTreeMap<NodeId, WillRecipient>>,
    /// For each operation on several shards: how many have yet to answer, and the least outcome.
    joints: BTreeMap<u32, (usize, IdOutcome)>,
    last_joint: u32,
}

/// One shard's entries that wait, in order, behind a message whose retain command is in flight.
#[derive(Debug, Default)]
struct AppendQueue {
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
        topic: Box<str>,
        /// Looked up again when the message is written, unless the node then has no view.
        filters: LoggedForBuf,
        append: Append,
    },
    /// A release or a lookup.
    Id { id: PublishId, waiter: IdWaiter },
    Probe {
        id: PublishId,
        session: SessionHandle,
        probe: ProbeId,
    },
    /// A message that has failed. It stays queued so that the sequence numbers remain valid.
    Discarded { message_bytes: usize },
}

impl LogEntry {
    fn message(topic: &str, filters: LoggedFor<'_>, append: Append) -> Self {
        Self::Message {
            topic: topic.into(),
            filters: filters.into(),
            append,
        }
    }

    /// `None` unless this is a message whose packet ID the log will remember.
    const fn append_with_id(&self) -> Option<&Append> {
        match self {
            Self::Message { append, .. } if append.source.id.is_some() => Some(append),
            _ => None,
        }
    }

    fn discard(&mut self) {
        let message_bytes = self.message_bytes();
        *self = Self::Discarded { message_bytes };
    }

    fn message_bytes(&self) -> usize {
        match self {
            Self::Message {
                topic,
                filters,
                append,
            } => topic.len() + filters.get().as_str().len() + append.record.len(),
            Self::Id { .. } | Self::Probe { .. } => 0,
            Self::Discarded { message_bytes } => *message_bytes,
        }
    }

    fn memory_size(&self) -> usize {
        size_of::<QueuedEntry>() + self.message_bytes()
    }
}

impl AppendQueue {
    /// Returns the entry's sequence number.
    fn push(&mut self, entry: LogEntry, is_ready: bool) -> u64 {
        self.bytes += entry.memory_size();
        self.entries.push_back(QueuedEntry { entry, is_ready });
        self.front_sequence + self.entries.len() as u64 - 1
    }

    fn get_mut(&mut self, sequence: u64) -> Option<&mut QueuedEntry> {
        let index = sequence - self.front_sequence;
        self.entries.get_mut(index as usize)
    }

    fn mark_ready(&mut self, sequence: u64) {
        if let Some(queued) = self.get_mut(sequence) {
            queued.is_ready = true;
        }
    }

    fn pop_ready(&mut self) -> Option<LogEntry> {
        self.entries.front().filter(|queued| queued.is_ready)?;
        let queued = self.entries.pop_front()?;
        self.front_sequence += 1;
        self.bytes -= queued.entry.memory_size();
        Some(queued.entry)
    }

    /// Discards the messages for which a client awaits an ack, and adds those acks to `waiters`.
    fn discard_messages(&mut self, waiters: &mut Vec<LogWaiter>) {
        for queued in &mut self.entries {
            if let LogEntry::Message { append, .. } = &queued.entry
                && let Some(ack_id) = append.ack_id
                && append.source.session.is_some()
            {
                waiters.push(LogWaiter::Message(ack_id));
                queued.entry.discard();
            }
        }
    }

    /// Whether publishers should be paused.
    const fn is_full(&self) -> bool {
        self.bytes >= APPEND_QUEUE_FULL_BYTES
    }
}

impl Appender {
    fn queue(&mut self, shard: u8) -> &mut AppendQueue {
        let shard = usize::from(shard);
        if self.queues.len() <= shard {
            self.queues.resize_with(shard + 1, AppendQueue::default);
        }
        &mut self.queues[shard]
    }

    /// Must be called for each message whose write has ended. The result is empty unless that is
    /// a will.
    pub(crate) fn take_will_recipients(
        &mut self,
        shard: u8,
        ack_id: PendingAckId,
    ) -> BTreeMap<NodeId, WillRecipient> {
        let recipients = self.will_recipients.remove(&(shard, ack_id));
        recipients.unwrap_or_default()
    }

    fn start_joint(&mut self, shards: usize) -> u32 {
        self.last_joint = self.last_joint.wrapping_add(1);
        self.joints
            .insert(self.last_joint, (shards, IdOutcome::Succeeded));
        self.last_joint
    }

    /// Records the outcome of one release or lookup. Returns that of its `joint`, or `None` while
    /// another shard's is outstanding.
    pub(crate) fn join_outcomes(
        &mut self,
        joint: Option<u32>,
        outcome: IdOutcome,
    ) -> Option<IdOutcome> {
        let Some(joint) = joint else {
            return Some(outcome);
        };
        let (outstanding, least) = self.joints.get_mut(&joint)?;
        *outstanding -= 1;
        *least = outcome.min(*least);
        if *outstanding > 0 {
            return None;
        }
        self.joints.remove(&joint).map(|(_, least)| least)
    }

    /// Queues a retained message until its retain command has completed. A session whose
    /// subscription commits before that command does not find the message retained. Delaying the
    /// append ensures that such a session receives the message from the log instead.
    pub(crate) fn queue_retained(
        &mut self,
        topic: &str,
        filters: LoggedFor<'_>,
        append: Append,
    ) -> AppendSlot {
        let shard = append.source.shard;
        let entry = LogEntry::message(topic, filters, append);
        let sequence = self.queue(shard).push(entry, false);
        AppendSlot { shard, sequence }
    }

    /// Discards a message that may not have been retained, if the log would remember its packet ID.
    /// A lookup would take it for retained. After a refusal, the client may also reuse that ID at
    /// once, and this node could fail before it has released the ID. Returns the session whose
    /// message was discarded.
    pub(crate) fn discard_if_has_publish_id(&mut self, slot: AppendSlot) -> Option<SessionHandle> {
        let queued = self.queue(slot.shard).get_mut(slot.sequence)?;
        let session = queued.entry.append_with_id()?.source.session;
        queued.entry.discard();
        session
    }

    /// Discards the session's QoS 2 messages behind `slot`, which would overtake the retransmission
    /// of that one. Returns their acks, which the caller must fail.
    pub(crate) fn discard_later(
        &mut self,
        slot: AppendSlot,
        session: SessionHandle,
    ) -> Vec<PendingAckId> {
        let queue = self.queue(slot.shard);
        let position = (slot.sequence - queue.front_sequence) as usize;
        let mut ack_ids = Vec::new();
        for queued in queue.entries.iter_mut().skip(position + 1) {
            if let Some(append) = queued.entry.append_with_id()
                && append.source.session == Some(session)
            {
                ack_ids.extend(append.ack_id);
                queued.entry.discard();
            }
        }
        ack_ids
    }
}

/// The client's shards in the generations before its current one, in which its session has existed.
/// Leaves out those that are known to have none of its packet IDs.
fn former_shards<'a>(
    entry: &SessionEntry,
    shared: &'a Shared,
) -> impl Iterator<Item = u8> + use<'a> {
    let session = entry.persistent.as_ref().map(|persistent| persistent.id());
    let vacated = entry.persistent.as_ref().map(|state| state.vacated_shards);
    let vacated = vacated.unwrap_or_default();
    let client = ClientHash::from_client(entry.session.client_id());
    let log = &shared.log;
    let mut later = log.generation_before(entry.generation.shards);
    let shards = std::iter::from_fn(move || {
        let successor =
            later.filter(|later| session.is_some_and(|id| !id.is_after(later.since)))?;
        // Object shards lie between the generations.
        let mut ends = (0..=successor.shards.start).rev();
        later = ends.find_map(|end| log.generation_before(end));
        Some(later?.shard_of(client.0))
    });
    shards.filter(move |shard| !vacated.contains(*shard))
}

/// The shards that may have a retransmitted message where this node would not put it.
pub(crate) fn shards_to_probe<'a>(
    entry: &SessionEntry,
    shared: &'a Shared,
) -> impl Iterator<Item = u8> + use<'a> {
    let session = entry.persistent.as_ref().map(|persistent| persistent.id());
    let changed_at = entry.generation.partitions;
    let has_changed =
        changed_at != Revision::default() && session.is_some_and(|id| !id.is_after(changed_at));
    let object_shards = has_changed.then(|| shared.log.object_shards());
    former_shards(entry, shared).chain(object_shards.into_iter().flatten())
}

pub(crate) struct AppendHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) appender: &'a mut Appender,
}

impl AppendHandler<'_> {
    /// Determines the message's shard and deduplication ID. Returns `None` if the message cannot be
    /// logged: it is QoS 0 and those are not stored, or there is no log yet.
    pub(crate) fn source(
        &self,
        message: &MessageRef<'_>,
        session: Option<SessionKey>,
        ack_token: Option<AckToken>,
    ) -> Option<AppendSource> {
        if message.meta.qos == QoS::AtMostOnce && !self.shared.config.mqtt.keep_qos_0 {
            return None;
        }
        let shard = self.shard(message.meta.publisher, session, ack_token)?;
        Some(self.source_in(shard, session, ack_token))
    }

    /// Like [`Self::source`], for a given shard.
    pub(crate) fn source_in(
        &self,
        shard: u8,
        session: Option<SessionKey>,
        ack_token: Option<AckToken>,
    ) -> AppendSource {
        let qos2_token = ack_token.filter(|ack_token| ack_token.qos() == QoS::ExactlyOnce);
        let id = session
            .zip(qos2_token)
            .and_then(|(session, ack_token)| self.publish_id(session, ack_token.packet_id()));
        let session = session.map(|session| self.sessions.handle(session));
        AppendSource {
            shard,
            id,
            session,
            received_at: self.turn.now(),
        }
    }

    /// The shard for a client's message, or `None` if there is no log yet.
    pub(crate) fn shard(
        &self,
        client: Option<ClientHash>,
        session: Option<SessionKey>,
        ack_token: Option<AckToken>,
    ) -> Option<u8> {
        if let Some(session) = session {
            let found = self.probed(session, ack_token);
            let has_id = |shard: &u8| found.iter().any(|(other, _)| other == shard);
            if !found.is_empty()
                && let Some(former) =
                    former_shards(&self.sessions[session], self.shared).find(has_id)
            {
                return Some(former);
            }
        }
        self.shard_in(self.generation(session, ack_token).shards, client)
    }

    /// Only a message with an ack waits for the client's earlier ones, and so stays with them.
    pub(crate) fn generation(
        &self,
        session: Option<SessionKey>,
        ack_token: Option<AckToken>,
    ) -> LogGeneration {
        match session.filter(|_| ack_token.is_some()) {
            Some(session) => self.sessions[session].generation,
            None => self.turn.generation(),
        }
    }

    /// What a probe has found of this message. See `Probe::found`.
    pub(crate) fn probed(
        &self,
        session: SessionKey,
        ack_token: Option<AckToken>,
    ) -> Vec<(u8, Revision)> {
        let entry = &self.sessions[session];
        if let Some(persistent) = &entry.persistent
            && let Some(probe) = &persistent.probe
            && ack_token.is_some_and(|token| token.packet_id() == probe.packet_id)
            && entry.connection == Some(probe.connection)
        {
            let is_unreleased = |(shard, _): &(u8, Revision)| {
                persistent.is_marked_unreleased(probe.packet_id, IdHolder::Shard(*shard))
            };
            return probe.found.iter().copied().filter(is_unreleased).collect();
        }
        Vec::new()
    }

    /// The client's shard in the generation that ends at `log_shards`.
    fn shard_in(&self, log_shards: u8, client: Option<ClientHash>) -> Option<u8> {
        let log = &self.shared.log;
        // A reactor that has yet to learn of the log takes its current generation.
        let generation = log.generation_before(log_shards);
        let generation = generation.or_else(|| log.open()?.last()?.generation())?;
        Some(generation.shard_of(client.map_or(0, |client| client.0)))
    }

    /// Starts a probe for the retransmission at the front of the connection's queue, if it needs one.
    pub(crate) fn probe(&mut self, connection: ConnectionKey, packet_id: PacketId) {
        let Some(session) = self.connections.session(connection) else {
            return;
        };
        let entry = &self.sessions[session];
        let Some(id) = self.publish_id(session, packet_id) else {
            return;
        };
        let shards: Vec<u8> = shards_to_probe(entry, self.shared).collect();
        let generation = entry.generation;
        let is_running_or_done = |other: &Probe| {
            let is_same = other.packet_id == packet_id && other.generation == generation;
            other.connection == connection && (other.outstanding > 0 || is_same)
        };
        let handle = self.sessions.handle(session);
        let Some(persistent) = &mut self.sessions[session].persistent else {
            return;
        };
        if shards.is_empty() || persistent.probe.as_deref().is_some_and(is_running_or_done) {
            return;
        }
        persistent.probe = Some(Box::new(Probe {
            connection,
            packet_id,
            generation,
            outstanding: shards.len() as u8,
            found: Vec::new(),
        }));
        let probe = (connection, packet_id);
        for shard in shards {
            let queue = self.appender.queue(shard);
            if queue.entries.is_empty() {
                self.write_probe(shard, id, handle, probe);
            } else {
                queue.push(
                    LogEntry::Probe {
                        id,
                        session: handle,
                        probe,
                    },
                    true,
                );
            }
        }
    }

    fn write_probe(&self, shard: u8, id: PublishId, session: SessionHandle, probe: ProbeId) {
        let id = self.with_current_epoch(id, Some(session));
        let waiter = LogWaiter::Probe {
            session,
            probe,
            outcome: LookupOutcome::Failed,
        };
        let writer = &self.shared.log.shard(shard).writer;
        writer.look_up(id, (self.turn.reactor(), waiter), Patience::None);
    }

    pub(crate) fn on_probed(
        &mut self,
        shard: u8,
        session: SessionHandle,
        (connection, packet_id): ProbeId,
        outcome: LookupOutcome,
    ) {
        let entry = self.sessions.resolve_mut(session);
        let entry = entry.filter(|entry| entry.connection == Some(connection));
        let Some(persistent) = entry.and_then(|entry| entry.persistent.as_mut()) else {
            return;
        };
        match outcome {
            LookupOutcome::Found(_) => {
                persistent.mark_unreleased(packet_id, IdHolder::Shard(shard));
            }
            LookupOutcome::NotFound => {
                persistent.take_unreleased(packet_id, IdHolder::Shard(shard));
            }
            LookupOutcome::NoIdsLeft => {
                persistent.take_unreleased(packet_id, IdHolder::Shard(shard));
                persistent.vacated_shards.insert(shard);
            }
            LookupOutcome::Failed => {
                let reason = ReasonCode::ServerBusy;
                return self
                    .sessions
                    .disconnect(session.key, reason, self.connections, self.turn);
            }
        }
        if let Some(probe) = &mut persistent.probe {
            probe.outstanding -= 1;
            if let LookupOutcome::Found(routed_at) = outcome {
                probe.found.push((shard, routed_at));
            }
        }
        self.connections.wake(connection);
    }

    /// The ID by which the log deduplicates a QoS 2 publish. `None` unless the session is
    /// persistent.
    fn publish_id(&self, session: SessionKey, packet_id: PacketId) -> Option<PublishId> {
        let entry = self.sessions.get(session)?;
        let unreleased = UnreleasedId {
            session: entry.persistent.as_ref()?.id(),
            packet_id: packet_id.get(),
        };
        Some(PublishId {
            unreleased,
            epoch: entry.epoch,
        })
    }

    /// Appends a message behind any queued entries. Pauses the publisher if the queue or the
    /// shard's writer is full.
    pub(crate) fn append(&mut self, topic: &str, filters: LoggedFor<'_>, append: Append) {
        let source = append.source;
        let entry = source
            .session
            .and_then(|session| self.sessions.resolve(session));
        if let Some(key) = entry.and_then(|entry| entry.connection) {
            // A connection waits for one shard, but its messages can go to several.
            let connection = self.connections.get(key);
            let previous = connection.and_then(|connection| connection.usage.shard());
            let is_overfull = |shard: &u8| self.shared.log.shard(*shard).writer.is_shard_overfull();
            let resource = Resource::Log(previous.filter(is_overfull).unwrap_or(source.shard));
            let bytes = topic.len() + filters.as_str().len() + append.record.len();
            let now = self.turn.now();
            self.connections
                .charge(key, resource, bytes + size_of::<Message>(), now);
        }

        // A fenced node stops capturing QoS 0 messages instead, so that they keep flowing.
        let is_capture = append.ack_id.is_none() && self.shared.log.stores_objects(source.shard);
        let may_pause = !is_capture || !self.turn.is_fenced();
        let queue = self.appender.queue(source.shard);
        let is_full = if queue.entries.is_empty() {
            self.write_message(topic, filters, append)
        } else {
            queue.push(LogEntry::message(topic, filters, append), true);
            queue.is_full()
        };
        if let Some(session) = source.session.filter(|_| is_full && may_pause) {
            self.sessions.pause_publisher(session.key, self.connections);
        }
    }

    pub(crate) fn is_full(&mut self, shard: u8) -> bool {
        self.appender.queue(shard).is_full() || self.shared.log.shard(shard).writer.is_full()
    }

    /// Tells the publisher's `Pace` if its message goes to a busy shard.
    pub(crate) fn record_pace(&mut self, mut sources: impl Iterator<Item = AppendSource>) {
        let is_busy =
            |source: &AppendSource| self.shared.log.shard(source.shard).writer.is_shard_busy();
        if let Some(source) = sources.find(is_busy)
            && let Some(session) = source.session
            && let Some(entry) = self.sessions.resolve_mut(session)
        {
            entry.pace.record_busy_append();
        }
    }

    /// A write without a session, such as a will or a publish over HTTP, does not linger.
    fn patience(&self, session: Option<SessionHandle>) -> Patience {
        let entry = session.and_then(|session| self.sessions.resolve(session));
        entry.map_or(Patience::None, |entry| entry.pace.append_patience())
    }

    /// Passes the message to the shard's writer. Returns whether the publisher should be paused.
    fn write_message(&mut self, topic: &str, filters: LoggedFor<'_>, mut append: Append) -> bool {
        let charges = mem::take(&mut append.charges);
        let accepted = append
            .is_will_or_event
            .then(|| self.without_overfull_backlogs(filters))
            .flatten();
        let filters = accepted.as_ref().map_or(filters, LoggedForBuf::get);
        let addressees = append.addressees();
        let is_needed = !filters.as_str().is_empty() || !addressees.is_empty();
        let Some(view_revision) = append.view_revision.filter(|_| is_needed) else {
            // No subscription needs the topic logged, so the ack need not wait.
            if let Some(ack_id) = append.ack_id {
                self.turn.emit(Effect::ConfirmPublish {
                    ack_id,
                    fallback_peers: 0,
                });
            }
            return false;
        };
        if append.is_will_or_event
            && let Some(ack_id) = append.ack_id
        {
            let mut nodes = BTreeMap::new();
            for node in &append.will_readers {
                nodes.insert(*node, WillRecipient::Reader);
            }
            nodes.extend(
                addressees
                    .iter()
                    .map(|addressee| (addressee.node, WillRecipient::Addressee)),
            );
            nodes.retain(|node, _| node.is_real_node());
            if !nodes.is_empty() {
                let write = (append.source.shard, ack_id);
                self.appender.will_recipients.insert(write, nodes);
            }
        }
        let source = append.source;
        let stored = StoredMessage {
            id: source
                .id
                .map(|id| self.with_current_epoch(id, source.session)),
            topic,
            filters,
            addressees,
            body: &append.record,
        };
        let waiter = append
            .ack_id
            .map(|ack_id| (self.turn.reactor(), LogWaiter::Message(ack_id)));
        let shard = self.shared.log.shard(source.shard);
        shard.writer.append(
            &stored,
            view_revision,
            source.received_at,
            waiter,
            self.patience(source.session),
            charges,
        )
    }

    /// Removes the refused filters once the reserve for wills and events is used up. Returns `None`
    /// if that changes nothing.
    fn without_overfull_backlogs(&self, filters: LoggedFor<'_>) -> Option<LoggedForBuf> {
        let mut accepted = LoggedForBuf::default();
        let mut has_skipped = false;
        self.shared.control.view(&mut |view| {
            if !view.has_alarm(&LogAlarm::NoReserve) {
                return;
            }
            for filter in filters.filters() {
                if view.refuses_filter(&filter) {
                    has_skipped = true;
                } else {
                    accepted.push(&filter);
                }
            }
        });
        let skipped = &self.shared.metrics.skipped_for_backlog;
        skipped.fetch_add(u64::from(has_skipped), Ordering::Relaxed);
        has_skipped.then_some(accepted)
    }

    /// Records that the shard may hold the packet ID, which must then be released there.
    pub(crate) fn mark_unreleased(&mut self, session: SessionKey, packet_id: PacketId, shard: u8) {
        if let Some(persistent) = &mut self.sessions[session].persistent {
            persistent.mark_unreleased(packet_id, IdHolder::Shard(shard));
        }
    }

    /// Records that the cluster state may hold the packet ID of a retained message, and returns
    /// that ID. `None` unless the session is persistent, and the cluster version has such IDs.
    pub(crate) fn mark_retained(
        &mut self,
        session: SessionKey,
        packet_id: PacketId,
    ) -> Option<UnreleasedId> {
        let id = self.publish_id(session, packet_id)?;
        let mut has_retained_ids = false;
        let control = &self.shared.control;
        control.view(&mut |view| has_retained_ids = view.cluster_version() >= 4);
        let persistent = self.sessions[session].persistent.as_mut();
        let persistent = persistent.filter(|_| has_retained_ids)?;
        persistent.mark_unreleased(packet_id, IdHolder::ClusterState);
        Some(id.unreleased)
    }

    /// Like [`Self::mark_unreleased`], for a message that another node may have appended.
    pub(crate) fn mark_unreleased_everywhere(
        &mut self,
        session: SessionKey,
        packet_id: PacketId,
        may_be_retained: bool,
    ) {
        if may_be_retained {
            self.mark_retained(session, packet_id);
        }
        for shard in self.shards_of(session) {
            self.mark_unreleased(session, packet_id, shard);
        }
    }

    /// The shards to which the client's new messages can go.
    fn shards_of(&self, session: SessionKey) -> Vec<u8> {
        let entry = &self.sessions[session];
        let client = ClientHash::from_client(entry.session.client_id());
        let session_shard = self.shard_in(entry.generation.shards, Some(client));
        let object_shards = self.shared.log.object_shards();
        session_shard.into_iter().chain(object_shards).collect()
    }

    /// Returns `id` with the session's current epoch, so that the log does not ignore the entry.
    /// The epoch changes if this node took ownership of the session again while the entry was
    /// queued. If the session has left this node since, even to return, `id` keeps its outdated
    /// epoch, because the client may have completed the exchange elsewhere.
    fn with_current_epoch(&self, id: PublishId, session: Option<SessionHandle>) -> PublishId {
        let entry = session.and_then(|session| self.sessions.resolve(session));
        let epoch = entry.map_or(id.epoch, |entry| entry.epoch);
        PublishId { epoch, ..id }
    }

    /// Marks an append as ready once its retain command has completed, and writes all ready entries
    /// at the front of the queue.
    pub(crate) fn unblock(&mut self, slot: AppendSlot, forwarder: &mut Forwarder) {
        let queue = self.appender.queue(slot.shard);
        let was_full = queue.is_full();
        queue.mark_ready(slot.sequence);
        while let Some(entry) = self.appender.queue(slot.shard).pop_ready() {
            match entry {
                // An object has the messages that were published after its creation.
                LogEntry::Message {
                    topic,
                    filters,
                    append,
                } if self.shared.log.stores_objects(slot.shard) => {
                    self.write_message(&topic, filters.get(), append);
                }
                LogEntry::Message {
                    topic,
                    filters,
                    mut append,
                } => {
                    let routes = forwarder.routes();
                    let current = routes.find_again(
                        self.shared,
                        &topic,
                        append.logged_groups.as_deref(),
                        &mut append.addressees,
                    );
                    let bytes = topic.len() + append.record.len() + current.filter_bytes;
                    if current.is_unknown || bytes > MAX_STORED_BYTES {
                        self.write_message(&topic, filters.get(), append);
                    } else {
                        append.view_revision = current.log_revision;
                        self.write_message(&topic, routes.logged_for(), append);
                    }
                }
                LogEntry::Id { id, waiter } => {
                    self.write_id_operation(slot.shard, id, waiter);
                }
                LogEntry::Probe { id, session, probe } => {
                    self.write_probe(slot.shard, id, session, probe);
                }
                LogEntry::Discarded { .. } => {}
            }
        }
        if was_full && !self.appender.queue(slot.shard).is_full() {
            self.turn.emit(Effect::ResumePublishers);
        }
    }

    /// Adds to the `waiters` of a failed write this reactor's later publishes to the shard, which
    /// would otherwise be stored ahead of the retransmissions. The caller must fail them all.
    pub(crate) fn add_later_appends(&mut self, shard: u8, waiters: &mut Vec<LogWaiter>) {
        if waiters.iter().any(LogWaiter::is_message) {
            let writer = &self.shared.log.shard(shard).writer;
            waiters.extend(writer.resume(self.turn.reactor()));
            self.appender.queue(shard).discard_messages(waiters);
        }
    }

    /// Completes a PUBREL, first releasing the log's deduplication entry if there may be one.
    /// `reason` says whether the session knew the packet ID.
    pub(crate) fn release(&mut self, session: SessionKey, ack_token: AckToken, reason: ReasonCode) {
        // The log may hold an ID that the session does not know, if another node handled the
        // PUBLISH.
        if reason != ReasonCode::Success {
            self.mark_unreleased_everywhere(session, ack_token.packet_id(), true);
            for shard in former_shards(&self.sessions[session], self.shared) {
                self.mark_unreleased(session, ack_token.packet_id(), shard);
            }
        }
        // The packet ID's next message is a new one.
        if let Some(persistent) = &mut self.sessions[session].persistent {
            let packet_id = ack_token.packet_id();
            persistent
                .probe
                .take_if(|probe| probe.packet_id == packet_id && probe.outstanding == 0);
        }
        if !self.start_release(session, ack_token, None) {
            let input = Input::ReleaseCommitted(ack_token);
            self.sessions
                .notify(session, input, self.connections, self.turn);
        }
    }

    /// Releases the packet ID wherever it may be held. Returns false if that is nowhere. `refusal`
    /// is the reason for an error PUBREC that is to follow. The cluster state comes first, and its
    /// reply leads to another call.
    pub(crate) fn start_release(
        &mut self,
        session: SessionKey,
        ack_token: AckToken,
        refusal: Option<ReasonCode>,
    ) -> bool {
        let Some(persistent) = &mut self.sessions[session].persistent else {
            return false;
        };
        let packet_id = ack_token.packet_id();
        if persistent.take_unreleased(packet_id, IdHolder::ClusterState) {
            self.release_retained_id(session, ack_token, refusal);
            return true;
        }
        let marked = persistent.take_unreleased_shards(packet_id);
        self.start_id_operation(
            session,
            ack_token,
            IdOperation::Release { refusal },
            &marked,
        )
    }

    fn release_retained_id(
        &mut self,
        session: SessionKey,
        ack_token: AckToken,
        refusal: Option<ReasonCode>,
    ) {
        let waiter = IdWaiter {
            received_at: self.turn.now(),
            session: self.sessions.handle(session),
            ack_token,
            operation: IdOperation::Release { refusal },
            joint: None,
        };
        let entry = &mut self.sessions[session];
        let command = Command::ReleaseRetainedId {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
            packet_id: ack_token.packet_id().get(),
        };
        entry.propose(command, Continuation::RetainedIdRelease(waiter), self.turn);
    }

    /// Asks whether all of `shards` hold the packet ID. Returns false if there are none, or if one
    /// of them cannot hold it.
    pub(crate) fn start_lookup(
        &mut self,
        session: SessionKey,
        ack_token: AckToken,
        refusal: ReasonCode,
        shards: &[u8],
    ) -> bool {
        let Some(persistent) = &self.sessions[session].persistent else {
            return false;
        };
        let may_hold = |shard: &u8| {
            persistent.is_marked_unreleased(ack_token.packet_id(), IdHolder::Shard(*shard))
        };
        if !shards.iter().all(may_hold) {
            return false;
        }
        self.start_id_operation(session, ack_token, IdOperation::Lookup { refusal }, shards)
    }

    /// Returns whether there is an outcome to wait for.
    fn start_id_operation(
        &mut self,
        session: SessionKey,
        ack_token: AckToken,
        operation: IdOperation,
        shards: &[u8],
    ) -> bool {
        let Some(id) = self.publish_id(session, ack_token.packet_id()) else {
            return false;
        };
        let joint = (shards.len() > 1).then(|| self.appender.start_joint(shards.len()));
        let waiter = IdWaiter {
            received_at: self.turn.now(),
            session: self.sessions.handle(session),
            ack_token,
            operation,
            joint,
        };
        for shard in shards {
            if self.append_id_operation(*shard, id, waiter) {
                self.sessions.pause_publisher(session, self.connections);
            }
        }
        !shards.is_empty()
    }

    /// Appends the operation behind any queued entries. Returns whether the client should be paused.
    fn append_id_operation(&mut self, shard: u8, id: PublishId, waiter: IdWaiter) -> bool {
        let queue = self.appender.queue(shard);
        if queue.entries.is_empty() {
            return self.write_id_operation(shard, id, waiter);
        }
        queue.push(LogEntry::Id { id, waiter }, true);
        queue.is_full()
    }

    /// Passes the operation to the shard's writer. Returns whether the client should be paused.
    fn write_id_operation(&self, shard: u8, id: PublishId, waiter: IdWaiter) -> bool {
        let id = self.with_current_epoch(id, Some(waiter.session));
        let patience = match (waiter.operation, self.sessions.resolve(waiter.session)) {
            (IdOperation::Release { refusal: None }, Some(entry)) => entry.pace.release_patience(),
            _ => self.patience(Some(waiter.session)),
        };
        let reactor = self.turn.reactor();
        let log_waiter = LogWaiter::Id {
            waiter,
            outcome: IdOutcome::Failed,
        };
        let writer = &self.shared.log.shard(shard).writer;
        match waiter.operation {
            IdOperation::Release { .. } => writer.release(id, (reactor, log_waiter), patience),
            IdOperation::Lookup { .. } => writer.look_up(id, (reactor, log_waiter), patience),
        }
    }

    /// Sends the PUBCOMP that waited for a release. If the release may not be in the log,
    /// disconnects the client instead, which then retransmits its PUBREL.
    pub(crate) fn on_release_written(
        &mut self,
        session: SessionHandle,
        ack_token: AckToken,
        is_written: bool,
    ) {
        let Some(entry) = self.sessions.resolve_mut(session) else {
            return;
        };
        entry.pace.record_ack(self.turn.now());
        let input = if is_written {
            Input::ReleaseCommitted(ack_token)
        } else {
            Input::Disconnect(DisconnectReason::new(ReasonCode::ServerBusy))
        };
        self.sessions
            .notify(session.key, input, self.connections, self.turn);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::runtime::fixture::Fixture;

    fn queue_retained(
        appender: &mut Appender,
        record: &[u8],
        source: AppendSource,
        ack_id: Option<PendingAckId>,
    ) -> AppendSlot {
        let append = Append {
            record: record.to_vec(),
            source,
            addressees: None,
            logged_groups: None,
            view_revision: None,
            is_will_or_event: false,
            will_readers: Box::default(),
            ack_id,
            charges: Vec::new(),
        };
        appender.queue_retained("t", LoggedFor::default(), append)
    }

    #[test]
    fn appends_keep_their_order_when_retain_commands_finish_out_of_order() {
        let mut appender = Appender::default();
        let large = vec![0; APPEND_QUEUE_FULL_BYTES];
        let [first, second] = [&large[..], b"2"]
            .map(|payload| queue_retained(&mut appender, payload, AppendSource::default(), None));
        let queue = appender.queue(0);
        queue.mark_ready(second.sequence);
        assert!(queue.pop_ready().is_none() && queue.is_full());
        queue.mark_ready(first.sequence);
        assert!(queue.pop_ready().is_some() && !queue.is_full());
        assert!(queue.pop_ready().is_some() && queue.bytes == 0);
    }

    #[test]
    fn will_awaits_no_reader_of_an_object_shard_that_has_stored_it_first() {
        let session_shard = 0;
        let object_shard = 1;
        let ack_id = PendingAckId {
            index: 0,
            generation: 0,
        };
        let readers = BTreeMap::from([(NodeId::new(1), WillRecipient::Reader)]);
        let mut appender = Appender::default();
        let write = (session_shard, ack_id);
        appender.will_recipients.insert(write, readers.clone());
        let mut take = |shard| appender.take_will_recipients(shard, ack_id);
        assert!(take(object_shard).is_empty());
        assert_eq!(take(session_shard), readers);
    }

    #[test]
    fn failed_write_discards_the_queued_publishes_but_not_a_will() {
        let mut fixture = Fixture::new();
        let mut appender = Appender::default();
        let ack_id = PendingAckId {
            index: 0,
            generation: 0,
        };
        let publisher = fixture.session("publisher");
        let slots = [Some(fixture.sessions.handle(publisher)), None].map(|session| {
            let source = AppendSource {
                session,
                ..AppendSource::default()
            };
            queue_retained(&mut appender, b"x", source, Some(ack_id))
        });
        let queue = appender.queue(0);
        let mut waiters = Vec::new();
        queue.discard_messages(&mut waiters);
        for slot in slots {
            queue.mark_ready(slot.sequence);
        }
        assert_matches!(queue.pop_ready(), Some(LogEntry::Discarded { .. }));
        assert_matches!(queue.pop_ready(), Some(LogEntry::Message { .. }));
        assert_eq!((waiters.len(), queue.bytes), (1, 0));
    }
}
