//! Session state for messages to the client: decides whether to send, queue or drop each one,
//! retransmits after a reconnect and processes the client's acks.
//!
//! ```text
//! delivery --+--> sent (QoS 0)
//!            +--> sent and in flight until acknowledged (QoS 1 and 2)
//!            `--> queued --> sent once the outbox has room and the send quota allows
//! ```
//!
//! When the queue is full, a message from the message log is *deferred* instead of dropped: it is
//! read from the log again later.

use std::collections::BTreeSet;
use std::ops::Range;

use quorate_model::ids::Offset;
use quorate_model::retained::QoS;
use quorate_model::session::Cursor;
use quorate_model::session::id_range::IdRange;

use super::connect::NegotiatedLimits;
use super::delivery::{
    Delivery, DeliveryOutcome, DeliverySource, DropReason, LateDrops, OutboundMessage,
    PendingMessage, Redispatch,
};
use super::inflight::{Awaiting, Entry, Inflight};
use super::lease::DeliveryLease;
use super::log_progress::{LogPosition, LogProgress};
use super::output::Outbox;
use super::quarantine::Quarantine;
use super::queue::{PushOutcome, Queue};
use super::transmit::{OutboundAliases, SendContext};
use super::window_budget::{BASE_WINDOW, WindowBudget};
use crate::limits::Limits;
use crate::message::MessageRef;
use crate::packet::{Acknowledgement, Packet};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;
use crate::time::MonotonicTime;

/// Bounds the PUBRELs that `release_unsent` schedules at a time.
const MAX_UNSENT_RELEASES: usize = 1_024;
/// Bounds the work of a checkpoint, if the send window is larger.
const MAX_ANNOUNCED: usize = 256;

#[derive(Debug)]
pub(super) struct Outbound {
    inflight: Inflight,
    queue: Queue,
    aliases: OutboundAliases,
    log_progress: LogProgress,
    quarantine: Quarantine,
    /// Whether a log message has been deferred because the queue was full.
    has_deferred: bool,
    /// Log messages resume only once this much of the queue has been sent, or the queue is empty.
    /// Other messages, such as a stream's, can keep it long. Nonzero only if `has_deferred`.
    bytes_before_resume: usize,
    /// Whether the client has acknowledged a message on the current connection.
    has_acked: bool,
    pub(super) late_drops: LateDrops,
}

impl Outbound {
    pub(super) fn new() -> Self {
        Self {
            inflight: Inflight::new(),
            queue: Queue::new(),
            aliases: OutboundAliases::default(),
            log_progress: LogProgress::default(),
            quarantine: Quarantine::default(),
            has_deferred: false,
            bytes_before_resume: 0,
            has_acked: false,
            late_drops: LateDrops::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.inflight.len() == 0 && self.queue.len() == 0 && self.log_progress.is_empty()
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.bytes()
    }

    pub(super) fn pending_messages(&self, limit: usize) -> Vec<PendingMessage> {
        let inflight = self.inflight.iter().take(limit).map(|entry| {
            let packet = match entry.awaiting {
                Awaiting::PubAck => "puback",
                Awaiting::PubRec => "pubrec",
                Awaiting::PubComp | Awaiting::Checkpoint(_) => "pubcomp",
            };
            (Some((entry.packet_id, packet)), &entry.outbound)
        });
        let queued = self.queue.iter().take(limit).map(|queued| (None, queued));
        let describe = |(awaiting, outbound): (_, &OutboundMessage)| PendingMessage {
            awaiting,
            qos: outbound.qos,
            message: outbound.message.clone(),
        };
        inflight.chain(queued).map(describe).collect()
    }

    pub(super) fn recall_job(&mut self, lease: &DeliveryLease) {
        self.queue.remove_job(lease);
    }

    pub(super) fn queued_count(&self) -> usize {
        self.queue.len()
    }

    pub(super) const fn mark_queue(&mut self) {
        self.queue.mark_end();
    }

    pub(super) fn has_marked_messages(&self) -> bool {
        self.queue.has_marked()
    }

    pub(super) fn inflight_count(&self) -> usize {
        self.inflight.len()
    }

    pub(super) fn memory_size(&self) -> usize {
        self.queue.bytes() + self.inflight.bytes() + self.aliases.bytes()
    }

    #[inline]
    pub(super) fn wide_window_bytes(&self) -> usize {
        if self.inflight.len() > BASE_WINDOW {
            self.inflight.bytes()
        } else {
            0
        }
    }

    pub(super) fn unreliable_count(&self) -> usize {
        self.queue.unreliable_len()
    }

    /// Number of queued and unconfirmed messages that are not in the message log.
    pub(super) fn volatile_count(&self) -> usize {
        let messages = self.queue.iter().chain(self.inflight.unconfirmed());
        messages
            .filter(|outbound| outbound.source.is_volatile())
            .filter(|outbound| !outbound.is_returned_to_group())
            .count()
    }

    /// Sends the message now if ordering, quota and outbox space allow, and queues it otherwise.
    /// Also returns the number of older messages evicted from the queue.
    pub(super) fn deliver(
        &mut self,
        delivery: &Delivery<'_>,
        outlives_connection: bool,
        limits: &Limits,
        sender: &mut SendContext<'_, impl Outbox>,
    ) -> (DeliveryOutcome, usize) {
        let log_position = delivery.source.log_position();
        let progress = &self.log_progress;
        if let Some(position) = log_position
            && (progress.contains(position) || progress.is_superseded(position))
        {
            return (DeliveryOutcome::Duplicate, 0);
        }
        let retransmission;
        let mut delivery = delivery;
        if log_position.is_some_and(|position| self.log_progress.is_unconfirmed(position)) {
            // The subscription may have been downgraded since the first transmission.
            retransmission = Delivery {
                qos: QoS::ExactlyOnce,
                is_redelivery: true,
                ..*delivery
            };
            delivery = &retransmission;
        }
        // A release would make the client accept a resent message twice. The replay of retained
        // messages releases its own IDs.
        if sender.is_rolled_back
            && let Some(position) = log_position
            && delivery.qos == QoS::ExactlyOnce
            && !self.log_progress.may_client_hold(position)
        {
            let (outcome, evicted) = self.enqueue(delivery, sender.now, limits);
            if outcome == DeliveryOutcome::Queued {
                self.log_progress.require_release(position);
                self.release_packet_ids(sender);
            }
            return (outcome, evicted);
        }
        let can_send_now = match delivery.qos {
            QoS::AtMostOnce => {
                // A QoS 0 log message counts as reliable, so it must not overtake queued reliable
                // messages or pending retransmissions.
                let is_next_in_order = if delivery.source.is_reliable() {
                    !self.queue.has_reliable() && self.inflight.is_fully_retransmitted()
                } else if sender.is_fenced {
                    self.flush_unreliable(sender);
                    !self.queue.has_unreliable()
                } else {
                    let topic = delivery.message.topic;
                    !self.queue.has_unreliable()
                        && self.queue.leader(topic).is_none()
                        && !self.inflight.has_unsent_on(topic)
                };
                is_next_in_order && sender.outbox.has_room()
            }
            QoS::AtLeastOnce | QoS::ExactlyOnce => {
                !self.queue.has_reliable()
                    && self.may_send_new(delivery.qos, sender)
                    && self.is_sendable(delivery.qos, log_position, sender.id_range)
            }
        };
        if !can_send_now {
            // Another member of the group can be tried only while the message is not queued.
            if delivery.source.group().is_some() && !sender.fits(delivery) {
                return (DeliveryOutcome::Dropped(DropReason::TooLarge), 0);
            }
            return self.enqueue(delivery, sender.now, limits);
        }
        let packet_id = self.assign_packet_id(delivery.qos, log_position, sender.id_range);
        let resumes_exchange = self.resumes_exchange(delivery);
        let sent = sender.transmit(
            delivery,
            packet_id,
            resumes_exchange,
            Some(&mut self.aliases),
        );
        if let Err(reason) = sent {
            return (DeliveryOutcome::Dropped(reason), 0);
        }
        if let Some(packet_id) = packet_id {
            // Store the message only if it may be sent again: to this client after a reconnect, or
            // to another member of its shared subscription.
            let store_message = outlives_connection || delivery.source.group().is_some();
            let outbound = OutboundMessage::new(delivery, store_message);
            self.push_inflight(packet_id, outbound);
            if let Some(position) = log_position {
                self.log_progress.add_outstanding(position);
            }
        }
        (DeliveryOutcome::Sent, 0)
    }

    /// Whether the delivery continues a QoS 2 exchange that an earlier connection may have begun.
    fn resumes_exchange(&self, delivery: &Delivery<'_>) -> bool {
        let Some(position) = delivery.source.log_position() else {
            return false;
        };
        delivery.qos == QoS::ExactlyOnce
            && delivery.is_redelivery
            && self.log_progress.may_client_hold(position)
    }

    fn push_inflight(&mut self, packet_id: PacketId, outbound: OutboundMessage) {
        if let Some(position) = outbound.qos2_log_position() {
            self.log_progress.on_qos2_sent(position);
        }
        self.inflight
            .push(packet_id, expected_ack(outbound.qos), outbound);
    }

    /// Queues the message. Also returns the number of older QoS 0 messages evicted to make room.
    pub(super) fn enqueue(
        &mut self,
        delivery: &Delivery<'_>,
        now: MonotonicTime,
        limits: &Limits,
    ) -> (DeliveryOutcome, usize) {
        let resumes_exchange = self.resumes_exchange(delivery);
        if delivery.message.meta.expires <= now && !resumes_exchange {
            return (DeliveryOutcome::Dropped(DropReason::Expired), 0);
        }
        let mut outbound = OutboundMessage::new(delivery, true);
        outbound.resumes_exchange = resumes_exchange;
        let size = outbound.memory_size();
        for expired in self.queue.evict_expired_if_full(size, now, limits) {
            self.drop_late(&expired, DropReason::Expired);
        }
        match self.queue.push(outbound, limits) {
            PushOutcome::Queued { dropped } => {
                if let Some(position) = delivery.source.log_position() {
                    self.log_progress.add_outstanding(position);
                }
                (DeliveryOutcome::Queued, dropped)
            }
            PushOutcome::Full if matches!(delivery.source, DeliverySource::SessionLog(_)) => {
                self.has_deferred = true;
                (DeliveryOutcome::Deferred, 0)
            }
            PushOutcome::Full => (DeliveryOutcome::Dropped(DropReason::QueueFull), 0),
        }
    }

    fn assign_packet_id(
        &mut self,
        qos: QoS,
        log_position: Option<LogPosition>,
        id_range: Option<IdRange>,
    ) -> Option<PacketId> {
        match (qos, log_position) {
            (QoS::AtMostOnce, _) => None,
            (_, Some(position)) if !self.takes_substitute(qos, position, id_range) => {
                Some(position.packet_id)
            }
            _ => Some(self.inflight.allocate_id(id_range)),
        }
    }

    /// A QoS 1 message does not wait for a PUBACK to free its derived ID, because a client that
    /// acknowledges in batches sends none until it has been sent more.
    fn takes_substitute(&self, qos: QoS, position: LogPosition, id_range: Option<IdRange>) -> bool {
        if qos != QoS::AtLeastOnce
            || id_range.is_none()
            || position.shard == LogPosition::REPLAY_SHARD
        {
            return false;
        }
        let is_taken = self.inflight.awaiting(position.packet_id) == Some(Awaiting::PubAck)
            || self.inflight.is_substituted(position.packet_id)
            || self.quarantine.contains(position);
        is_taken && !self.log_progress.has_id_conflict(position)
    }

    /// Whether the cluster state allows the message to be sent.
    fn is_sendable(
        &self,
        qos: QoS,
        log_position: Option<LogPosition>,
        id_range: Option<IdRange>,
    ) -> bool {
        let Some(position) = log_position else {
            return true;
        };
        let is_announced = qos != QoS::ExactlyOnce || self.log_progress.may_send_qos2(position);
        is_announced
            && (self.is_packet_id_ready(position) || self.takes_substitute(qos, position, id_range))
    }

    /// Whether the ID is available, and has been released if the session is rolled back.
    fn is_packet_id_ready(&self, position: LogPosition) -> bool {
        self.is_packet_id_available(position) && !self.log_progress.needs_release(position)
    }

    /// If the next queued message waits for the release of its packet ID, sends the PUBRELs for as
    /// many messages as one checkpoint announces. Each ID is in flight until its PUBCOMP.
    fn release_packet_ids(&mut self, sender: &mut SendContext<'_, impl Outbox>) {
        let next = self.queue.next_reliable();
        let next = next.and_then(OutboundMessage::qos2_log_position);
        let is_waiting = next.is_some_and(|next| self.log_progress.needs_release(next));
        if !is_waiting || !self.may_send_new(QoS::ExactlyOnce, sender) {
            return;
        }
        let send_window = sender.send_window(QoS::ExactlyOnce);
        let batch = self.queue.reliable().take(send_window.min(MAX_ANNOUNCED));
        for position in batch.filter_map(OutboundMessage::qos2_log_position) {
            if !self.log_progress.needs_release(position) {
                continue;
            }
            if !self.is_packet_id_available(position) {
                break;
            }
            self.log_progress.on_release_scheduled(position);
            self.inflight.release(position.packet_id);
        }
        self.retransmit(sender);
    }

    pub(super) fn release_packet_id(&mut self, id: PacketId) {
        if !self.is_in_flight(id) {
            self.inflight.release(id);
        }
    }

    pub(super) fn is_in_flight(&self, id: PacketId) -> bool {
        self.inflight.awaiting(id).is_some()
    }

    /// A log message cannot use its derived ID while another message that derives it is in flight,
    /// even under a substitute, or may still be listed in a committed checkpoint.
    fn is_packet_id_available(&self, position: LogPosition) -> bool {
        !self.is_in_flight(position.packet_id)
            && !self.inflight.is_substituted(position.packet_id)
            && !self.log_progress.has_id_conflict(position)
    }

    /// Returns `true` if messages were deferred and the queue has drained to half its limits.
    /// Clears the flag, so that each resumption is reported once.
    pub(super) fn should_resume_delivery(&mut self, limits: &Limits) -> bool {
        let has_room = self.queued_count() <= limits.max_queue_messages / 2
            && self.queued_bytes() <= limits.max_queue_bytes / 2;
        if self.queued_count() == 0 {
            self.bytes_before_resume = 0;
        }
        has_room && self.bytes_before_resume == 0 && std::mem::take(&mut self.has_deferred)
    }

    pub(super) fn await_queue_within(&mut self, max_bytes: usize) -> bool {
        self.bytes_before_resume = self.queued_bytes().saturating_sub(max_bytes);
        let is_long = self.bytes_before_resume > 0;
        self.has_deferred |= is_long;
        is_long
    }

    /// Removes log messages from the queue when the client goes offline, since they can be read
    /// again. Returns the first removed position in each shard, where reading must resume.
    pub(super) fn defer_queued(&mut self) -> Vec<LogPosition> {
        self.has_deferred = false;
        self.bytes_before_resume = 0;
        let deferred = self
            .queue
            .take_unless(|queued| queued.log_position().is_none());
        self.defer(&deferred)
    }

    /// Like `defer_queued`, for the unconfirmed messages in flight. The client must be offline.
    pub(super) fn defer_inflight(&mut self) -> Vec<LogPosition> {
        let deferred = self.inflight.take_unless(|entry| {
            entry.outbound.log_position().is_none() || entry.outbound.message.is_none()
        });
        self.defer(&deferred)
    }

    /// If a log message on a denied topic has not been sent on this connection, removes all that
    /// have not, so that they are read again in order. Returns the same as `defer_queued`.
    pub(super) fn defer_if_denied(&mut self, is_denied: impl Fn(&str) -> bool) -> Vec<LogPosition> {
        let is_logged = |outbound: &OutboundMessage| {
            let position = outbound.log_position();
            outbound.message.is_some()
                && position.is_some_and(|position| position.shard != LogPosition::REPLAY_SHARD)
        };
        let retransmissions = self.inflight.unsent().map(|entry| &entry.outbound);
        let has_denied = retransmissions
            .chain(self.queue.reliable())
            .any(|outbound| {
                let message = outbound.message.as_ref();
                is_logged(outbound) && message.is_some_and(|message| is_denied(message.topic()))
            });
        if !has_denied {
            return Vec::new();
        }
        let unsent = self
            .inflight
            .unsent()
            .filter(|entry| is_logged(&entry.outbound));
        let ids: Vec<PacketId> = unsent.map(|entry| entry.packet_id).collect();
        let mut deferred = self.queue.take_unless(|queued| !is_logged(queued));
        for id in ids {
            deferred.extend(self.inflight.remove(id).map(|entry| entry.outbound));
        }
        self.defer(&deferred)
    }

    pub(super) const fn log_progress(&self) -> &LogProgress {
        &self.log_progress
    }

    /// The bytes that `defer_inflight` would free.
    pub(super) fn deferrable_bytes(&self) -> usize {
        let messages = self.inflight.unconfirmed();
        let logged = messages.filter(|outbound| outbound.log_position().is_some());
        logged.map(OutboundMessage::memory_size).sum()
    }

    fn defer(&mut self, deferred: &[OutboundMessage]) -> Vec<LogPosition> {
        let positions = deferred.iter().filter_map(|queued| queued.log_position());
        for position in positions.clone() {
            self.log_progress.remove_outstanding(position);
        }
        LogProgress::first_per_shard(positions)
    }

    pub(super) fn restore(&mut self, position: LogPosition) {
        self.inflight.restore(
            position.packet_id,
            OutboundMessage::awaiting_release(Some(position)),
        );
        self.log_progress.restore(position);
    }

    pub(super) fn restore_unconfirmed(&mut self, position: LogPosition) {
        self.log_progress.restore_unconfirmed(position);
    }

    /// Whether the next queued message is a QoS 2 message that only a checkpoint can announce.
    #[inline]
    pub(super) fn needs_announcement(&self) -> bool {
        let next = self.queue.next_reliable();
        let position = next.and_then(OutboundMessage::qos2_log_position);
        position.is_some_and(|position| {
            self.log_progress.needs_announcement(position) && self.may_announce(position)
        })
    }

    #[inline]
    pub(super) fn may_need_announcement(&self) -> bool {
        let next = self.queue.next_reliable();
        let position = next.and_then(OutboundMessage::qos2_log_position);
        position.is_some_and(|position| self.log_progress.needs_announcement(position))
    }

    fn may_announce(&self, position: LogPosition) -> bool {
        self.is_packet_id_ready(position)
            && self.log_progress.is_below_received_limit(position)
            && !self.log_progress.may_supersede_withheld(position)
    }

    pub(super) fn has_announced_in(&self, seq: u32) -> bool {
        self.log_progress.has_announced_in(seq)
    }

    /// Has checkpoint `seq` list the QoS 2 messages among the next `send_window` queued ones. Stops
    /// at a packet ID that is taken: two listed messages with one ID would wait for each other.
    pub(super) fn announce(&mut self, seq: u32, send_window: usize) {
        let mut packet_ids = BTreeSet::new();
        for queued in self.queue.reliable().take(send_window.min(MAX_ANNOUNCED)) {
            let Some(position) = queued.log_position() else {
                continue;
            };
            if !packet_ids.insert(position.packet_id) {
                return;
            }
            if queued.qos == QoS::ExactlyOnce && self.log_progress.needs_announcement(position) {
                if !self.may_announce(position) {
                    return;
                }
                self.log_progress.announce(position, seq);
            }
        }
    }

    pub(super) fn checkpoint(&mut self, seq: u32, end_offsets: &[Offset]) -> Vec<Cursor> {
        // The PUBRELs are sent when this checkpoint commits, at the latest.
        for position in self.log_progress.abandoned(end_offsets) {
            self.release_unsent(position);
        }
        self.log_progress.checkpoint(seq, end_offsets)
    }

    pub(super) fn resume_offset(&self, shard: u8, end_offset: Offset) -> Offset {
        self.log_progress.resume_offset(shard, end_offset)
    }

    pub(super) fn replay_cursor(&mut self, end_offset: Offset) -> Cursor {
        self.log_progress
            .cursor(LogPosition::REPLAY_SHARD, end_offset)
    }

    /// Returns the packet IDs whose PUBREL was waiting for this checkpoint.
    pub(super) fn on_checkpoint_committed(&mut self, seq: u32) -> Vec<PacketId> {
        self.log_progress.on_checkpoint_committed(seq);
        self.inflight.on_checkpoint_committed(seq)
    }

    /// Handles the first successful PUBREC for a log message and returns `true`. Returns `false`
    /// and does nothing for any other PUBREC, which the caller passes to `on_pubrec`.
    ///
    /// The PUBREL must wait until checkpoint number `next_checkpoint` has recorded the PUBREC.
    /// Otherwise a node that resumes the session could resend the PUBLISH after the client has
    /// released the packet ID, and the client would take it for a new message.
    pub(super) fn hold_pubrel_for_checkpoint(
        &mut self,
        id: PacketId,
        reason: ReasonCode,
        next_checkpoint: u32,
    ) -> bool {
        let position = self.inflight.log_position(id);
        let Some(position) = position.filter(|_| !reason.is_error()) else {
            return false;
        };
        if self.inflight.awaiting(id) != Some(Awaiting::PubRec) {
            return false;
        }
        self.log_progress.mark_received(position);
        self.inflight
            .mark_received(id, Awaiting::Checkpoint(next_checkpoint));
        true
    }

    fn remove_inflight(&mut self, id: PacketId) {
        if let Some(entry) = self.inflight.remove(id) {
            self.mark_done(&entry.outbound);
        }
    }

    /// Records that the message will never be sent again, to this client or another group member.
    fn mark_done(&mut self, outbound: &OutboundMessage) {
        outbound.ack_lease();
        if let Some(position) = outbound.log_position() {
            self.log_progress.remove_outstanding(position);
        }
    }

    /// Counts a message that has turned out to be expired or too large, and marks it as done.
    fn drop_late(&mut self, outbound: &OutboundMessage, reason: DropReason) {
        if outbound.source.is_object() {
            // The message returns to its queue, which makes it a dead letter.
            return;
        }
        let count = match reason {
            DropReason::TooLarge => &mut self.late_drops.too_large,
            _ => &mut self.late_drops.expired,
        };
        *count = count.saturating_add(1);
        self.mark_done(outbound);
    }

    /// Whether a new QoS 1 or 2 message may be sent. The entries from earlier connections count
    /// against the quota here, or a client that never sends PUBCOMP could accumulate more with
    /// every reconnect.
    fn may_send_new(&self, qos: QoS, sender: &SendContext<'_, impl Outbox>) -> bool {
        let quota = sender.negotiated.send_quota_for(qos);
        self.inflight.is_fully_retransmitted()
            && self.inflight.awaiting_client() < quota
            && self.inflight.len() < sender.send_window(qos)
            && self.inflight.bytes() < sender.limits.max_inflight_bytes
            && self.is_within(sender.window_budget)
            && !sender.is_fenced
            && sender.outbox.has_room()
    }

    fn is_within(&self, budget: WindowBudget) -> bool {
        self.inflight.awaiting_client() < BASE_WINDOW
            || self.inflight.bytes() < budget.allowance(self.has_acked)
    }

    fn may_retransmit(&self, qos: QoS, sender: &SendContext<'_, impl Outbox>) -> bool {
        let quota = sender.negotiated.send_quota_for(qos);
        self.inflight.quota_used() < quota && !sender.is_fenced && sender.outbox.has_room()
    }

    /// The QoS of the first QoS 1 or 2 message in the queue.
    pub(super) fn next_qos(&self) -> Option<QoS> {
        self.queue.next_reliable().map(|next| next.qos)
    }

    pub(super) fn has_unsent_messages(&self) -> bool {
        self.queued_count() > 0 || !self.inflight.is_fully_retransmitted()
    }

    /// Sends as much as the outbox and the send quota allow: retransmissions first, then queued
    /// messages.
    pub(super) fn flush(&mut self, sender: &mut SendContext<'_, impl Outbox>) {
        self.retransmit(sender);
        self.flush_unreliable(sender);
        while let Some(next) = self.queue.next_reliable()
            && self.may_send_new(next.qos, sender)
            && self.is_sendable(next.qos, next.log_position(), sender.id_range)
            && let Some(outbound) = self.queue.pop_reliable()
        {
            self.send_queued(outbound, sender);
            self.flush_unreliable(sender);
        }
        if sender.is_rolled_back {
            self.release_packet_ids(sender);
        }
    }

    /// QoS 0 must flow during an outage, so it does not wait for a message that needs the lease.
    fn flush_unreliable(&mut self, sender: &mut SendContext<'_, impl Outbox>) {
        while sender.outbox.has_room()
            && (sender.is_fenced || !self.is_unreliable_blocked())
            && let Some(outbound) = self.queue.pop_unreliable()
        {
            self.send_queued(outbound, sender);
        }
    }

    /// Whether the next unreliable message must follow one on its topic that has yet to be sent on
    /// this connection.
    fn is_unreliable_blocked(&mut self) -> bool {
        let topic = self.queue.next_unreliable_topic();
        self.queue.awaits_leader() || topic.is_some_and(|topic| self.inflight.has_unsent_on(topic))
    }

    fn retransmit(&mut self, sender: &mut SendContext<'_, impl Outbox>) {
        while sender.outbox.has_room() && self.retransmit_next(sender) {}
    }

    /// Sends the next PUBLISH or PUBREL in flight that this connection has not had. Returns `false`
    /// if there is none or the send quota is exhausted.
    fn retransmit_next(&mut self, sender: &mut SendContext<'_, impl Outbox>) -> bool {
        let Some(entry) = self.inflight.next_unsent() else {
            return false;
        };
        let packet_id = entry.packet_id;
        // The PUBREL is held back until its checkpoint commits, so there is nothing to send yet.
        if matches!(entry.awaiting, Awaiting::Checkpoint(_)) {
            self.inflight.mark_sent();
            return true;
        }
        // The message is discarded on PUBREC, after which only the PUBREL remains to be sent.
        let Some(message) = entry.outbound.message.clone() else {
            let pubrel = Acknowledgement::new(packet_id, ReasonCode::Success);
            sender.outbox.send(&Packet::PubRel(pubrel));
            self.inflight.mark_sent();
            return true;
        };
        if !self.may_retransmit(entry.outbound.qos, sender) {
            return false;
        }
        let outbound = entry.outbound.clone();
        let message_ref = MessageRef::from_shared(&message);
        let delivery = outbound.to_delivery(&message_ref);
        let sent = sender.transmit(&delivery, Some(packet_id), true, Some(&mut self.aliases));
        match sent {
            Ok(()) => self.inflight.mark_sent(),
            // The message exceeds the Maximum Packet Size of the new connection.
            Err(reason) => {
                self.inflight.drop_unsent();
                self.drop_late(&outbound, reason);
            }
        }
        true
    }

    fn send_queued(
        &mut self,
        outbound: OutboundMessage,
        sender: &mut SendContext<'_, impl Outbox>,
    ) {
        let size = outbound.memory_size();
        self.bytes_before_resume = self.bytes_before_resume.saturating_sub(size);
        let Some(message) = outbound.message.clone() else {
            return;
        };
        let message_ref = MessageRef::from_shared(&message);
        let packet_id =
            self.assign_packet_id(outbound.qos, outbound.log_position(), sender.id_range);
        let delivery = outbound.to_delivery(&message_ref);
        let resumes_exchange = outbound.resumes_exchange;
        let sent = sender.transmit(
            &delivery,
            packet_id,
            resumes_exchange,
            Some(&mut self.aliases),
        );
        match (sent, packet_id) {
            (Ok(()), Some(packet_id)) => self.push_inflight(packet_id, outbound),
            // Drop the lease without acking it: another group member may accept a packet of this
            // size.
            (Err(DropReason::TooLarge), _) if outbound.source.lease().is_some() => {
                outbound.reject_lease(ReasonCode::PacketTooLarge);
                let count = &mut self.late_drops.too_large;
                *count = count.saturating_add(outbound.source.is_object().into());
            }
            (Ok(()), None) => self.mark_done(&outbound),
            (Err(reason), _) => self.drop_late(&outbound, reason),
        }
    }

    pub(super) fn on_puback(
        &mut self,
        id: PacketId,
        reason: ReasonCode,
        negotiated: &NegotiatedLimits,
    ) {
        if self.inflight.awaiting(id) == Some(Awaiting::PubAck)
            && let Some(entry) = self.inflight.remove(id)
        {
            self.has_acked = true;
            if reason.is_error() {
                entry.outbound.reject_lease(reason);
            }
            if let Some(position) = entry.outbound.log_position() {
                if entry.outbound.is_redelivery {
                    self.quarantine
                        .on_redelivery_acked(position, negotiated.send_quota());
                } else {
                    self.quarantine.on_first_delivery_acked(position.shard);
                }
            }
            self.mark_done(&entry.outbound);
        }
    }

    /// Handles a PUBREC. Returns the reason code of the PUBREL to send, if any.
    pub(super) fn on_pubrec(&mut self, id: PacketId, reason: ReasonCode) -> Option<ReasonCode> {
        match self.inflight.awaiting(id) {
            // The client refused the message, which ends the exchange. A log message still counts
            // as received, so that it is not delivered again.
            Some(Awaiting::PubRec) if reason.is_error() => {
                if let Some(position) = self.inflight.log_position(id) {
                    self.log_progress.mark_received(position);
                }
                self.remove_inflight(id);
                None
            }
            // The PUBREL is sent when the checkpoint commits.
            Some(Awaiting::Checkpoint(_)) => None,
            Some(Awaiting::PubRec) => {
                self.inflight.mark_received(id, Awaiting::PubComp);
                Some(ReasonCode::Success)
            }
            // A repeated PUBREC gets the PUBREL again.
            Some(Awaiting::PubComp) => Some(ReasonCode::Success),
            // Ignore a PUBREC for a QoS 1 message.
            Some(Awaiting::PubAck) => None,
            None if reason.is_error() => None,
            None => Some(ReasonCode::PacketIdentifierNotFound),
        }
    }

    pub(super) fn on_pubcomp(&mut self, id: PacketId) {
        if self.inflight.awaiting(id) == Some(Awaiting::PubComp) {
            self.has_acked = true;
            self.remove_inflight(id);
            self.log_progress.on_pubcomp(id);
        }
    }

    /// Resets per-connection state: discards topic aliases and evictable QoS 0 messages, and marks
    /// in-flight messages for retransmission.
    pub(super) fn disconnect(&mut self) {
        self.inflight.disconnect();
        self.has_acked = false;
        self.quarantine = Quarantine::default();
        self.aliases = OutboundAliases::default();
        self.queue.take_unless(OutboundMessage::is_reliable);
    }

    /// Removes the shared subscription messages that can go to other group members.
    ///
    /// Queued messages can always be redispatched. In-flight QoS 2 messages never can, because this
    /// client may already have them. In-flight QoS 1 messages can if the session has ended or they
    /// hold a lease. Leased messages are removed but not returned, because dropping the lease
    /// causes redelivery.
    pub(super) fn take_for_redispatch(&mut self, session_ended: bool) -> Vec<Redispatch> {
        let can_redispatch = |entry: &Entry| {
            let can_reassign = match entry.outbound.source {
                DeliverySource::Live | DeliverySource::SessionLog(_) => false,
                DeliverySource::Group(_) => session_ended,
                DeliverySource::LoggedGroup(..)
                | DeliverySource::Queue(_)
                | DeliverySource::Stream(_) => true,
            };
            can_reassign && entry.awaiting == Awaiting::PubAck
        };
        let mut removed = self.inflight.take_unless(|entry| !can_redispatch(entry));
        if session_ended {
            // Only the groups' QoS 2 messages still have leases. Ack those, so that dropping the
            // session does not redeliver them to another member.
            self.inflight.ack_all_leases();
        }
        let stays = |outbound: &OutboundMessage| outbound.source.is_ordinary();
        removed.extend(self.queue.take_unless(stays));
        removed
            .into_iter()
            .filter_map(OutboundMessage::into_redispatch)
            .collect()
    }

    /// Removes the messages on denied topics that have not been sent on the current connection.
    /// Those that have been sent give up their leases, which would hold back their groups' cursors
    /// if the client never acknowledged them.
    ///
    /// The client may hold the packet ID of a QoS 2 message from an earlier connection, and would
    /// take the next message with that ID for a duplicate. It therefore still gets the PUBREL.
    pub(super) fn withdraw(
        &mut self,
        is_denied: impl Fn(&str, Option<&str>) -> bool,
    ) -> (usize, Vec<Redispatch>) {
        let is_denied = |outbound: &OutboundMessage| {
            let message = outbound.message.as_ref();
            let group = outbound.source.group();
            let group = group.and_then(|group| group.filter.share_group());
            message.is_some_and(|message| is_denied(message.topic(), group))
        };
        self.inflight.return_to_groups(is_denied);
        let unsent = self
            .inflight
            .unsent()
            .filter(|entry| is_denied(&entry.outbound));
        let unsent: Vec<_> = unsent
            .map(|entry| (entry.packet_id, entry.awaiting))
            .collect();
        let mut removed = self.queue.take_unless(|outbound| !is_denied(outbound));
        let count = unsent.len() + removed.len();
        for (id, awaiting) in unsent {
            if awaiting == Awaiting::PubAck {
                removed.extend(self.inflight.remove(id).map(|entry| entry.outbound));
                continue;
            }
            if let Some(position) = self.inflight.log_position(id) {
                self.log_progress.mark_received(position);
            }
            self.inflight.mark_received(id, Awaiting::PubComp);
        }
        for outbound in &removed {
            if let Some(position) = outbound.log_position() {
                self.log_progress.remove_outstanding(position);
                if outbound.resumes_exchange {
                    self.release_unsent(position);
                }
            }
        }
        let redispatch = removed
            .into_iter()
            .filter_map(OutboundMessage::into_redispatch);
        (count, redispatch.collect())
    }

    /// Schedules a PUBREL for a QoS 2 log message that will not be sent, but that another node may
    /// have sent.
    pub(super) fn release_unsent(&mut self, position: LogPosition) {
        // Releasing any other message could take the packet ID of an earlier one that is queued.
        if self.log_progress.may_client_hold(position)
            && self.inflight.len() - self.inflight.quota_used() < MAX_UNSENT_RELEASES
            && !self.log_progress.contains(position)
            && self.is_packet_id_available(position)
        {
            self.restore(position);
        }
    }

    /// Unlike `release_unsent`, does not count the message as received.
    pub(super) fn withhold(&mut self, position: LogPosition, generation: Range<u8>) {
        self.log_progress.on_withheld(position, generation);
        if self.log_progress.is_unconfirmed(position) && !self.is_in_flight(position.packet_id) {
            self.log_progress.begin_withheld_release(position);
            self.inflight.release(position.packet_id);
        }
    }

    pub(super) fn validate(&self, negotiated: &NegotiatedLimits, is_attached: bool) {
        self.inflight.validate();
        self.queue.validate();
        let quota_used = self.inflight.quota_used();
        assert!(quota_used <= negotiated.max_packet_ids());
        assert!(is_attached || quota_used == 0);
        assert!(
            is_attached || !self.queue.has_unreliable(),
            "QoS 0 messages are queued for an offline client"
        );
    }
}

const fn expected_ack(qos: QoS) -> Awaiting {
    match qos {
        QoS::ExactlyOnce => Awaiting::PubRec,
        QoS::AtMostOnce | QoS::AtLeastOnce => Awaiting::PubAck,
    }
}
