//! The broker-side state machine for one client's session, from CONNECT until expiry.
//!
//! It does no I/O and reads no clock: [`Session::handle`] takes one [`Input`], writes packets for
//! the client to the [`Outbox`], and returns an [`Output`] for the caller to act on. Subscriptions
//! are stored in the caller's routing index, not here.
//!
//! ```text
//!                open              Closed, expiry > 0
//! ConnectParams ------> attached ---------------------> detached
//!                        |   ^                             |
//!            Closed,     |   `------------ attach ---------+
//!            expiry 0    v                                 | Tick: expired
//!                      Ended  <----------------------------'
//! ```
//!
//! - Interface: `output`, `delivery`.
//! - Lifecycle: `connect`, `timers`, `will`.
//! - Client to broker: `from_client`, `inbound`, `ack_order`.
//! - Broker to client: `outbound`, `queue`, `inflight`, `transmit`.
//! - Message log: `log_progress`, and `lease` for the messages of shared subscriptions.

mod ack_order;
mod connect;
mod delivery;
mod from_client;
mod inbound;
mod inflight;
mod lease;
mod log_progress;
mod outbound;
mod output;
mod quarantine;
mod queue;
#[cfg(test)]
mod tests;
mod timers;
mod transmit;
mod will;
mod window_budget;

use std::num::NonZeroU16;
use std::ops::Range;
use std::sync::Arc;

use ack_order::AckWindow;
pub use connect::{ConnectParams, ConnectRefusal, NegotiatedLimits};
pub use delivery::{
    Delivery, DeliveryOutcome, DeliverySource, DropReason, GroupIdentity, GroupNumber, LateDrops,
    PendingMessage, Redispatch,
};
use inbound::Inbound;
pub use lease::{AckLedger, DeliveryLease, LeaseOutcome};
pub use log_progress::LogPosition;
use log_progress::LogProgress;
use outbound::Outbound;
pub use output::{Accepted, AckToken, DisconnectReason, InboundPublish, Input, Outbox, Output};
use quorate_model::ids::Offset;
use quorate_model::retained::QoS;
use quorate_model::session::Cursor;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::id_range::IdRange;
use quorate_model::stable_hash::ClientHash;
use timers::{Timer, Timers};
use transmit::SendContext;
pub use will::Will;
pub use window_budget::WindowBudget;

use crate::limits::Limits;
use crate::message::{Message, SessionNumber};
use crate::packet::{Diagnostics, Disconnect, Packet};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;
use crate::time::MonotonicTime;

/// The session expiry interval that MQTT 5 defines as unlimited.
const NEVER_EXPIRES: u32 = u32::MAX;

/// One client's session state. Rarely used parts are boxed and allocated on demand, because most
/// sessions are idle.
#[derive(Debug)]
pub struct Session {
    client_id: ClientId,
    number: SessionNumber,
    /// Limits of the current connection, or of the last one while detached.
    negotiated: NegotiatedLimits,
    phase: Phase,
    /// Incremented on every reconnect. The caller reports the result of routing a PUBLISH
    /// asynchronously, and this number reveals a result that belongs to an earlier connection.
    connection_seq: u32,
    session_expiry_s: u32,
    timers: Timers,
    /// How many inbound QoS 1 publishes await their PUBACK; counted against the Receive Maximum.
    unacked_qos1: u16,
    /// The inbound publishes whose PUBACK or PUBREC has not been sent, in order of arrival.
    acks: AckWindow,
    persistence: Persistence,
    /// Without one, the session uses all sequential packet IDs, and no substitutes.
    id_range: Option<IdRange>,
    /// Sequence number of the latest checkpoint.
    checkpoint_seq: u32,
    inbound: Option<Box<Inbound>>,
    outbound: Option<Box<Outbound>>,
    will: Option<Box<Will>>,
    /// Boxed twice, to take one word.
    auth_method: Option<Box<Box<str>>>,
}

/// Keep `Session` small: there is one for every known client, connected or not.
const _: () = assert!(size_of::<Session>() <= 128);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Attached,
    /// The caller has been asked to close the connection, but has not yet reported it closed.
    Closing(ReasonCode),
    /// The client is offline and the session has not expired.
    Detached,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Persistence {
    /// Only this node has the session.
    Local,
    Stored,
    /// Stored since before a restore or recovery, which may have lost checkpoints.
    RolledBack,
}

impl Persistence {
    fn is_stored(self) -> bool {
        self != Self::Local
    }
}

/// The current time and configuration, passed in with every input.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    pub now: MonotonicTime,
    pub limits: &'a Limits,
    /// Another node may be serving the session, so its QoS 1 and 2 messages wait.
    pub is_fenced: bool,
    pub window_budget: WindowBudget,
}

impl Session {
    /// Creates a session for a client whose CONNECT has just been accepted.
    pub fn open(params: ConnectParams, number: SessionNumber, now: MonotonicTime) -> Self {
        let mut session = Self {
            client_id: params.client_id,
            number,
            negotiated: params.negotiated,
            phase: Phase::Attached,
            connection_seq: 0,
            session_expiry_s: params.session_expiry_s,
            timers: Timers::new(),
            unacked_qos1: 0,
            acks: AckWindow::default(),
            persistence: Persistence::Local,
            id_range: None,
            checkpoint_seq: 0,
            inbound: None,
            outbound: None,
            will: params.will,
            auth_method: params.auth_method.map(Box::new),
        };
        session.record_activity(now);
        session
    }

    /// Resumes the session on a new connection. After sending the CONNACK, call
    /// [`handle`](Self::handle) with [`Input::Writable`] to start retransmission.
    ///
    /// Returns the previous connection's will if it is due but no [`Input::Tick`] has reported it
    /// yet, as happens in a takeover. The caller must publish it. A will whose delay has not
    /// elapsed is discarded.
    ///
    /// # Panics
    /// If the client ID differs, Clean Start is set, or the session is not detached.
    #[must_use = "the returned will must be published"]
    pub fn attach(&mut self, params: ConnectParams, now: MonotonicTime) -> Option<Arc<Message>> {
        assert_eq!(
            self.client_id, params.client_id,
            "session belongs to another client"
        );
        assert_eq!(self.phase, Phase::Detached, "session is still connected");
        assert!(
            !params.clean_start,
            "cannot resume a session with Clean Start set"
        );
        let due_will = if self.timers.is_due(Timer::WillDelay, now) {
            self.take_will(now)
        } else {
            None
        };
        self.phase = Phase::Attached;
        self.connection_seq = self.connection_seq.wrapping_add(1);
        self.negotiated = params.negotiated;
        self.session_expiry_s = params.session_expiry_s;
        self.will = params.will;
        self.auth_method = params.auth_method.map(Box::new);
        self.timers = Timers::new();
        self.record_activity(now);
        due_will
    }

    /// Marks the session as stored in the cluster and restores its QoS 2 state from the last
    /// checkpoint, which another node may have written.
    ///
    /// `received` lists the outbound messages for which the client has sent PUBREC.
    pub fn make_persistent(&mut self, received: &[LogPosition]) {
        // A second call, for the replay's messages, must leave a session rolled back.
        if !self.persistence.is_stored() {
            self.persistence = Persistence::Stored;
        }
        for position in received {
            self.outbound().restore(*position);
        }
    }

    /// Sets the range that the cluster has granted to this connection, before anything is sent.
    pub const fn set_id_range(&mut self, range: IdRange) {
        self.id_range = Some(range);
    }

    /// Records that the cluster may have lost checkpoints of this session, so that the client may
    /// hold any packet ID. Each new QoS 2 message from the log then follows a PUBREL for its ID.
    pub const fn mark_rolled_back(&mut self) {
        self.persistence = Persistence::RolledBack;
    }

    pub fn is_rolled_back(&self) -> bool {
        self.persistence == Persistence::RolledBack
    }

    /// Schedules a PUBREL for `id`, which is then in flight until its PUBCOMP. Does nothing if it
    /// is in flight already. Follow with [`Input::Writable`].
    pub fn release_packet_id(&mut self, id: PacketId) {
        self.outbound().release_packet_id(id);
    }

    pub fn is_in_flight(&self, id: PacketId) -> bool {
        let outbound = self.outbound.as_ref();
        outbound.is_some_and(|outbound| outbound.is_in_flight(id))
    }

    /// Restores a QoS 2 message that the last checkpoint lists as unconfirmed.
    pub fn restore_unconfirmed(&mut self, position: LogPosition) {
        self.outbound().restore_unconfirmed(position);
    }

    /// Whether a QoS 2 message from the log waits for a checkpoint that has not been started. Any
    /// input can cause this.
    #[inline]
    pub fn needs_announcement(&self) -> bool {
        let outbound = self.outbound.as_ref();
        outbound.is_some_and(|outbound| outbound.needs_announcement())
    }

    /// Follows from [`Self::needs_announcement`], which can visit a thousand messages. This is cheap
    /// enough for every input.
    #[inline]
    pub fn may_need_announcement(&self) -> bool {
        let outbound = self.outbound.as_ref();
        outbound.is_some_and(|outbound| outbound.may_need_announcement())
    }

    /// Whether a QoS 2 message waits for the commit of checkpoint `seq`, which must then be
    /// proposed even if it equals the previous one.
    pub fn has_announced_in(&self, seq: u32) -> bool {
        let outbound = self.outbound.as_ref();
        outbound.is_some_and(|outbound| outbound.has_announced_in(seq))
    }

    /// Whether a PUBLISH on this connection still awaits its PUBACK or PUBREC.
    pub const fn has_unsent_acks(&self) -> bool {
        !self.acks.is_empty()
    }

    /// Starts a checkpoint. Returns its sequence number and the cursors to commit to the cluster.
    ///
    /// `end_offsets` holds, for each shard of the message log, the offset up to which all matching
    /// messages have been passed to this session.
    pub fn checkpoint(&mut self, end_offsets: &[Offset]) -> (u32, Vec<Cursor>) {
        self.checkpoint_seq += 1;
        let cursors = match &mut self.outbound {
            Some(outbound) => {
                outbound.announce(self.checkpoint_seq, self.negotiated.max_packet_ids());
                outbound.checkpoint(self.checkpoint_seq, end_offsets)
            }
            None => LogProgress::default().checkpoint(self.checkpoint_seq, end_offsets),
        };
        (self.checkpoint_seq, cursors)
    }

    /// The offsets that [`Self::checkpoint`] would store as `Cursor::next`.
    pub fn cursor_offsets(&self, mut end_offsets: Vec<Offset>) -> Vec<Offset> {
        if let Some(outbound) = &self.outbound {
            for (shard, offset) in (0..).zip(&mut end_offsets) {
                *offset = outbound.resume_offset(shard, *offset);
            }
        }
        end_offsets
    }

    /// The progress through the replayed retained messages, of which those before `end_offset` have
    /// been passed to this session. For a checkpoint, call this before [`Self::checkpoint`].
    pub fn replay_cursor(&mut self, end_offset: Offset) -> Cursor {
        match &mut self.outbound {
            Some(outbound) => outbound.replay_cursor(end_offset),
            None => LogProgress::default().cursor(LogPosition::REPLAY_SHARD, end_offset),
        }
    }

    /// If the client may no longer receive an unsent log message, removes all of those that are
    /// unsent. Returns the first in each shard, from which the caller must deliver them again.
    pub fn defer_if_denied(&mut self, is_denied: impl Fn(&str) -> bool) -> Vec<LogPosition> {
        let outbound = self.outbound.as_mut();
        outbound.map_or_else(Vec::new, |outbound| outbound.defer_if_denied(is_denied))
    }

    /// Whether the log message is queued, in flight or known to have been received.
    pub fn has_log_message(&self, position: LogPosition) -> bool {
        self.log_progress()
            .is_some_and(|progress| progress.contains(position) || progress.is_superseded(position))
    }

    /// Whether no log message is unfinished or listed in a checkpoint, so that the session can go
    /// back to earlier offsets without a conflict of packet IDs.
    pub fn is_log_settled(&self) -> bool {
        self.log_progress().is_none_or(LogProgress::is_settled)
    }

    /// Whether the session can settle only by reading beyond `end_offsets`.
    pub fn must_read_beyond(&self, end_offsets: &[Offset]) -> bool {
        self.log_progress()
            .is_some_and(|progress| progress.lists_unread(end_offsets))
    }

    fn log_progress(&self) -> Option<&LogProgress> {
        self.outbound.as_deref().map(Outbound::log_progress)
    }

    /// Removes the unsent messages on topics that the client may no longer receive. Returns their
    /// number, and the ones that another member of a shared subscription must get. Follow with
    /// [`Input::Writable`].
    ///
    /// `is_denied` takes a message's topic and, for a shared subscription, the group's name.
    pub fn withdraw(
        &mut self,
        is_denied: impl Fn(&str, Option<&str>) -> bool,
    ) -> (usize, Vec<Redispatch>) {
        let outbound = self.outbound.as_mut();
        outbound.map_or_else(Default::default, |outbound| outbound.withdraw(is_denied))
    }

    /// Removes a job that has not been sent yet. Follow with [`Input::Writable`].
    pub fn recall_job(&mut self, lease: &DeliveryLease) {
        self.outbound().recall_job(lease);
    }

    /// Frees the packet ID of a QoS 2 log message that the client may have received from another
    /// node, and must not be sent again. Follow with [`Input::Writable`].
    pub fn release_unsent(&mut self, position: LogPosition) {
        self.outbound().release_unsent(position);
    }

    /// Records that a log message is passed over but still owed. If the client may hold its packet
    /// ID, frees that for later messages. Follow with [`Input::Writable`].
    pub fn withhold(&mut self, position: LogPosition, generation: Range<u8>) {
        self.outbound().withhold(position, generation);
    }

    pub const fn client_id(&self) -> &ClientId {
        &self.client_id
    }

    pub const fn number(&self) -> SessionNumber {
        self.number
    }

    pub const fn negotiated(&self) -> &NegotiatedLimits {
        &self.negotiated
    }

    /// Whether the session has a connection, including one that is closing.
    pub fn is_attached(&self) -> bool {
        self.phase != Phase::Detached
    }

    /// Why the session has asked for its connection to be closed, if it has. The reason is
    /// `Success` after any DISCONNECT from the client.
    pub const fn close_reason(&self) -> Option<ReasonCode> {
        match self.phase {
            Phase::Closing(reason) => Some(reason),
            Phase::Attached | Phase::Detached => None,
        }
    }

    /// Up to `limit` messages in flight, followed by up to `limit` queued ones.
    pub fn pending_messages(&self, limit: usize) -> Vec<PendingMessage> {
        let outbound = self.outbound.as_ref();
        outbound.map_or_else(Vec::new, |outbound| outbound.pending_messages(limit))
    }

    /// The topic that the client has assigned to an alias.
    pub fn aliased_topic(&self, alias: NonZeroU16) -> Option<&str> {
        self.inbound
            .as_ref()?
            .resolve_alias(alias)
            .map(|topic| &**topic)
    }

    pub const fn session_expiry_s(&self) -> u32 {
        self.session_expiry_s
    }

    /// The enhanced authentication method from the CONNECT, if any.
    pub fn auth_method(&self) -> Option<&str> {
        self.auth_method.as_deref().map(|method| &**method)
    }

    /// The client's will. `None` once it has been published, or discarded by a normal DISCONNECT.
    pub fn will(&self) -> Option<&Will> {
        self.will.as_deref()
    }

    /// Removes the will, so that it never becomes due.
    pub fn cancel_will(&mut self) -> Option<Box<Will>> {
        self.timers.stop(Timer::WillDelay);
        self.will.take()
    }

    pub fn queued_messages(&self) -> usize {
        self.outbound
            .as_ref()
            .map_or(0, |outbound| outbound.queued_count())
    }

    /// Marks the messages that are now waiting for send quota, except the jobs of work queues.
    pub fn mark_queue(&mut self) {
        if let Some(outbound) = &mut self.outbound {
            outbound.mark_queue();
        }
    }

    /// Whether a message that [`Self::mark_queue`] has marked is still queued.
    pub fn has_marked_messages(&self) -> bool {
        let outbound = self.outbound.as_ref();
        outbound.is_some_and(|outbound| outbound.has_marked_messages())
    }

    /// The send quota for the next queued message, or else for one at QoS 1.
    pub fn next_send_quota(&self) -> usize {
        let outbound = self.outbound.as_ref();
        let qos = outbound.and_then(|outbound| outbound.next_qos());
        self.negotiated()
            .send_quota_for(qos.unwrap_or(QoS::AtLeastOnce))
    }

    /// Whether queued messages or retransmissions are waiting to be sent.
    pub fn has_unsent_messages(&self) -> bool {
        let outbound = self.outbound.as_ref();
        outbound.is_some_and(|outbound| outbound.has_unsent_messages())
    }

    pub fn queued_bytes(&self) -> usize {
        let outbound = self.outbound.as_ref();
        outbound.map_or(0, |outbound| outbound.queued_bytes())
    }

    /// Returns false if at most `max_bytes` are queued. Otherwise [`Output::ResumeDelivery`] follows
    /// once the excess has been sent.
    pub fn await_queue_within(&mut self, max_bytes: usize) -> bool {
        let outbound = self.outbound.as_mut();
        outbound.is_some_and(|outbound| outbound.await_queue_within(max_bytes))
    }

    pub fn inflight_messages(&self) -> usize {
        let outbound = self.outbound.as_ref();
        outbound.map_or(0, |outbound| outbound.inflight_count())
    }

    /// Whether the client is connected, and its connection is not being closed.
    pub fn is_open(&self) -> bool {
        self.phase == Phase::Attached
    }

    /// How many more QoS 1 messages would not have to wait for an ack or behind queued ones.
    pub fn spare_send_quota(&self) -> usize {
        if self.queued_messages() > 0 {
            return 0;
        }
        self.negotiated
            .send_quota()
            .saturating_sub(self.inflight_messages())
    }

    /// The memory that the client can make its session hold: queued and unacknowledged messages,
    /// topic aliases and unreleased packet IDs.
    pub fn held_bytes(&self) -> usize {
        let inbound = self.inbound.as_ref();
        let outbound = self.outbound.as_ref();
        inbound.map_or(0, |inbound| inbound.memory_size())
            + outbound.map_or(0, |outbound| outbound.memory_size())
    }

    /// What the session uses of the [`WindowBudget`].
    #[inline]
    pub fn wide_window_bytes(&self) -> usize {
        let outbound = self.outbound.as_ref();
        outbound.map_or(0, |outbound| outbound.wide_window_bytes())
    }

    /// Number of queued QoS 0 messages that are dropped when the connection ends.
    pub fn unreliable_messages(&self) -> usize {
        let outbound = self.outbound.as_ref();
        outbound.map_or(0, |outbound| outbound.unreliable_count())
    }

    /// Number of messages that are lost with the session: the client has not confirmed them, and
    /// they are not in the message log. Call it after [`Output::Ended`], which takes the messages
    /// that other group members can get.
    pub fn volatile_messages(&self) -> usize {
        let outbound = self.outbound.as_ref();
        outbound.map_or(0, |outbound| outbound.volatile_count())
    }

    /// Returns the drops since the previous call, if there were any.
    #[inline]
    pub fn take_late_drops(&mut self) -> Option<LateDrops> {
        let drops = &mut self.outbound.as_mut()?.late_drops;
        (*drops != LateDrops::default()).then(|| std::mem::take(drops))
    }

    /// Frees the log messages in flight, and returns the position of the first in each shard. The
    /// caller must deliver them again as redeliveries.
    ///
    /// # Panics
    /// If the session has a connection.
    pub fn defer_inflight(&mut self) -> Vec<LogPosition> {
        assert!(!self.is_attached(), "cannot defer: the session is in use");
        let outbound = self.outbound.as_mut();
        outbound.map_or_else(Vec::new, |outbound| outbound.defer_inflight())
    }

    /// The bytes that [`Self::defer_inflight`] would free.
    pub fn deferrable_bytes(&self) -> usize {
        let outbound = self.outbound.as_ref();
        outbound.map_or(0, |outbound| outbound.deferrable_bytes())
    }

    /// The earliest timer deadline, at which the caller must pass in `Input::Tick`.
    pub fn next_timeout(&self) -> MonotonicTime {
        self.timers.next_deadline()
    }

    #[inline]
    pub fn handle<'a>(
        &mut self,
        context: Context<'_>,
        input: Input<'a>,
        outbox: &mut impl Outbox,
    ) -> Output<'a> {
        match input {
            Input::Packet(packet) => self.on_packet(context, packet, outbox),
            Input::Delivery(delivery) => self.on_delivery(context, &delivery, outbox),
            Input::PublishResult(token, result) => self.on_publish_result(token, result, outbox),
            Input::DeliveredNotStored(token, reason) => {
                self.on_delivered_not_stored(token, reason, outbox)
            }
            Input::CheckpointCommitted(seq) => self.on_checkpoint_committed(context, seq, outbox),
            // The client sent a PUBREL, and the cluster has now freed its packet ID. The PUBCOMP
            // reports success even for an unknown ID: another node may have handled the PUBREL and
            // failed before sending the PUBCOMP.
            Input::ReleaseCommitted(token) => self.send_pubcomp(token, ReasonCode::Success, outbox),
            Input::Writable => self.flush(context, outbox),
            Input::Activity => {
                if self.phase == Phase::Attached {
                    self.record_activity(context.now);
                }
                Output::Nothing
            }
            Input::Tick => self.on_tick(context.now, outbox),
            Input::Disconnect(reason) => self.on_disconnect(context.now, &reason, outbox),
            Input::Closed => self.on_closed(context.now),
        }
    }

    fn on_delivery(
        &mut self,
        context: Context<'_>,
        delivery: &Delivery<'_>,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        let (outcome, dropped) = if self.phase == Phase::Attached {
            self.deliver(context, delivery, outbox)
        } else if matches!(delivery.source, DeliverySource::SessionLog(_)) {
            // The message stays in the message log and is read again after a reconnect.
            (DeliveryOutcome::Deferred, 0)
        } else if delivery.qos == QoS::AtMostOnce || !self.outlives_connection() {
            (DeliveryOutcome::Dropped(DropReason::Offline), 0)
        } else {
            self.outbound()
                .enqueue(delivery, context.now, context.limits)
        };
        Output::Delivered { outcome, dropped }
    }

    /// Sends or queues a message for a connected client. Also returns the number of older messages
    /// evicted from the queue.
    fn deliver(
        &mut self,
        context: Context<'_>,
        delivery: &Delivery<'_>,
        outbox: &mut impl Outbox,
    ) -> (DeliveryOutcome, usize) {
        let outlives_connection = self.outlives_connection();
        let mut sender = SendContext {
            now: context.now,
            negotiated: &self.negotiated,
            limits: context.limits,
            is_fenced: context.is_fenced,
            window_budget: context.window_budget,
            is_rolled_back: self.persistence == Persistence::RolledBack,
            id_range: self.id_range,
            outbox,
        };
        let outbound = match &mut self.outbound {
            Some(outbound) => outbound,
            // Fast path: most QoS 0 subscribers never need an `Outbound`.
            None if sender.can_send_statelessly(delivery) => {
                let sent = sender.transmit(delivery, None, false, None);
                let outcome =
                    sent.map_or_else(DeliveryOutcome::Dropped, |()| DeliveryOutcome::Sent);
                return (outcome, 0);
            }
            none @ None => none.insert(Box::new(Outbound::new())),
        };
        outbound.deliver(delivery, outlives_connection, context.limits, &mut sender)
    }

    /// Sends pending messages. Returns `Output::ResumeDelivery` if the queue has room again for
    /// deferred log messages.
    fn flush(&mut self, context: Context<'_>, outbox: &mut impl Outbox) -> Output<'static> {
        let outbound = self.send_pending(context, outbox);
        if outbound.is_some_and(|outbound| outbound.should_resume_delivery(context.limits)) {
            Output::ResumeDelivery
        } else {
            Output::Nothing
        }
    }

    /// Returns `None` if the client is not connected or has never been sent a message.
    fn send_pending(
        &mut self,
        context: Context<'_>,
        outbox: &mut impl Outbox,
    ) -> Option<&mut Outbound> {
        let is_attached = self.phase == Phase::Attached;
        let outbound = self.outbound.as_deref_mut().filter(|_| is_attached)?;
        outbound.flush(&mut SendContext {
            now: context.now,
            negotiated: &self.negotiated,
            limits: context.limits,
            is_fenced: context.is_fenced,
            window_budget: context.window_budget,
            is_rolled_back: self.persistence == Persistence::RolledBack,
            id_range: self.id_range,
            outbox,
        });
        Some(outbound)
    }

    fn on_tick(&mut self, now: MonotonicTime, outbox: &mut impl Outbox) -> Output<'static> {
        match self.timers.take_expired(now) {
            None => Output::Nothing,
            Some(Timer::KeepAlive) => self.close_with_error(
                ReasonCode::KeepAliveTimeout,
                "keep-alive timeout expired",
                outbox,
            ),
            Some(Timer::WillDelay) => match self.take_will(now) {
                Some(will) => Output::Will(will),
                None => Output::Nothing,
            },
            Some(Timer::SessionExpiry) => self.end(now),
        }
    }

    /// Closes the connection because of a client error. MQTT 5 clients receive a DISCONNECT with
    /// `reason` and `reason_string`.
    fn close_with_error(
        &mut self,
        reason: ReasonCode,
        reason_string: &str,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        self.send_disconnect_and_close(reason, Some(reason_string), None, outbox)
    }

    fn on_disconnect(
        &mut self,
        now: MonotonicTime,
        disconnect: &DisconnectReason<'_>,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        if self.phase == Phase::Detached {
            return if disconnect.ends_session {
                self.end(now)
            } else {
                Output::Nothing
            };
        }
        if disconnect.ends_session {
            // With an expiry interval of 0, `on_closed` ends the session.
            self.session_expiry_s = 0;
        }
        if self.close_reason().is_some() {
            return Output::Nothing;
        }
        self.send_disconnect_and_close(disconnect.reason, None, disconnect.server_reference, outbox)
    }

    fn send_disconnect_and_close(
        &mut self,
        reason: ReasonCode,
        reason_string: Option<&str>,
        server_reference: Option<&str>,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        if self.negotiated.version.is_v5() {
            outbox.send(&Packet::Disconnect(Disconnect {
                server_reference,
                diagnostics: Diagnostics {
                    reason_string,
                    ..Diagnostics::default()
                },
                ..Disconnect::new(reason)
            }));
        }
        self.enter_closing(reason)
    }

    /// Asks the caller to close the connection. Further packets from the client are ignored.
    fn enter_closing(&mut self, reason: ReasonCode) -> Output<'static> {
        assert_eq!(
            self.phase,
            Phase::Attached,
            "connection is already closing or closed"
        );
        self.phase = Phase::Closing(reason);
        self.timers.stop(Timer::KeepAlive);
        Output::Close(reason)
    }

    /// Discards per-connection state, then detaches the session or, if its expiry interval is 0,
    /// ends it.
    fn on_closed(&mut self, now: MonotonicTime) -> Output<'static> {
        assert!(
            self.is_attached(),
            "session is detached: no connection to be closed"
        );
        // Acks that have not been sent yet are dropped with the connection.
        self.unacked_qos1 = 0;
        self.acks = AckWindow::default();
        if let Some(inbound) = &mut self.inbound {
            inbound.disconnect();
        }
        self.inbound.take_if(|inbound| inbound.is_empty());
        if let Some(outbound) = &mut self.outbound {
            outbound.disconnect();
        }
        if !self.outlives_connection() {
            return self.end(now);
        }
        self.enter_detached(now)
    }

    fn enter_detached(&mut self, now: MonotonicTime) -> Output<'static> {
        self.phase = Phase::Detached;
        self.timers = Timers::new();
        if self.session_expiry_s != NEVER_EXPIRES {
            let deadline = now.plus_seconds(self.session_expiry_s);
            self.timers.set(Timer::SessionExpiry, deadline);
        }
        if let Some(will) = &self.will {
            self.timers
                .set(Timer::WillDelay, now.plus_seconds(will.delay_s));
        }
        let outbound = self.outbound.as_mut();
        let redispatch = outbound.map(|outbound| outbound.take_for_redispatch(false));
        let outbound = self.outbound.as_mut();
        let deferred = outbound.map(|outbound| outbound.defer_queued());
        self.outbound.take_if(|outbound| outbound.is_empty());
        Output::Detached {
            redispatch: redispatch.unwrap_or_default(),
            deferred: deferred.unwrap_or_default(),
        }
    }

    /// Ends the session. Its will becomes due immediately, regardless of the will delay.
    fn end(&mut self, now: MonotonicTime) -> Output<'static> {
        let outbound = self.outbound.as_mut();
        let redispatch = outbound.map(|outbound| outbound.take_for_redispatch(true));
        Output::Ended {
            will: self.take_will(now),
            redispatch: redispatch.unwrap_or_default(),
        }
    }

    /// Ends a detached session before it expires, because the client connected with Clean Start or
    /// an administrator deleted it.
    ///
    /// # Panics
    /// If the session has a connection.
    pub fn discard(&mut self, now: MonotonicTime) -> Output<'static> {
        assert!(!self.is_attached(), "cannot discard: the session is in use");
        self.end(now)
    }

    /// Removes the will, if any, and returns it as a message to publish.
    fn take_will(&mut self, now: MonotonicTime) -> Option<Arc<Message>> {
        self.timers.stop(Timer::WillDelay);
        let will = self.will.take()?;
        Some(Arc::new(
            will.to_message(now, ClientHash::from_client(&self.client_id)),
        ))
    }

    /// Restarts the keep-alive timer.
    fn record_activity(&mut self, now: MonotonicTime) {
        let keep_alive_ms = self.negotiated.keep_alive_timeout_ms;
        if keep_alive_ms > 0 {
            let deadline = now.plus_millis(u64::from(keep_alive_ms));
            self.timers.set(Timer::KeepAlive, deadline);
        }
    }

    const fn outlives_connection(&self) -> bool {
        self.session_expiry_s > 0
    }

    fn inbound(&mut self) -> &mut Inbound {
        self.inbound.get_or_insert_with(Box::default)
    }

    fn outbound(&mut self) -> &mut Outbound {
        self.outbound
            .get_or_insert_with(|| Box::new(Outbound::new()))
    }

    /// Asserts every invariant.
    pub fn validate(&self) {
        if let Some(inbound) = &self.inbound {
            inbound.validate();
        }
        if let Some(outbound) = &self.outbound {
            outbound.validate(&self.negotiated, self.is_attached());
        }
        match self.phase {
            Phase::Attached | Phase::Closing(_) => {
                assert!(!self.timers.is_set(Timer::SessionExpiry));
                assert!(!self.timers.is_set(Timer::WillDelay));
            }
            Phase::Detached => {
                assert!(
                    self.outlives_connection(),
                    "detached session has a session expiry interval of 0"
                );
                assert!(!self.timers.is_set(Timer::KeepAlive));
                assert_eq!(self.unacked_qos1, 0);
                assert!(self.acks.is_empty());
                assert_eq!(self.will.is_some(), self.timers.is_set(Timer::WillDelay));
            }
        }
        let needs_keep_alive =
            self.phase == Phase::Attached && self.negotiated.keep_alive_timeout_ms > 0;
        assert!(!needs_keep_alive || self.timers.is_set(Timer::KeepAlive));
    }
}
