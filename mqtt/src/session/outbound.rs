//! The way of messages to the client.
//!
//! ```text
//! delivery --+--> sent, QoS 0
//!            +--> sent, in flight until acknowledged
//!            `--> queue --> the same, once there is room and quota
//! ```

use quorate_model::ids::Offset;
use quorate_model::retained::QoS;
use quorate_model::session::Cursor;

use super::aliases::AliasesToClient;
use super::delivery::{Delivery, DeliveryOutcome, DropReason, OutboundMessage, Redispatch};
use super::inflight::{Awaits, Entry, Inflight};
use super::log_progress::{LogPosition, LogProgress};
use super::outbox::Outbox;
use super::queue::{Pushed, Queue};
use super::sending::SendContext;
use super::terms::NegotiatedLimits;
use crate::limits::Limits;
use crate::message::MessageRef;
use crate::moment::MonotonicTime;
use crate::packet::{Acknowledgement, Packet};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;

#[derive(Debug)]
pub(super) struct Outbound {
    inflight: Inflight,
    queue: Queue,
    aliases: AliasesToClient,
    log: LogProgress,
    /// Something stayed in the message log because there was no room for it.
    has_deferred: bool,
}

impl Outbound {
    pub(super) fn new() -> Self {
        Self {
            inflight: Inflight::new(),
            queue: Queue::new(),
            aliases: AliasesToClient::default(),
            log: LogProgress::default(),
            has_deferred: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.inflight.len() == 0 && self.queue.len() == 0 && self.log.is_empty()
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.bytes()
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn inflight(&self) -> usize {
        self.inflight.len()
    }

    /// Sends what may be sent at once, and keeps the rest.
    pub(super) fn deliver(
        &mut self,
        delivery: &Delivery<'_>,
        is_lasting: bool,
        limits: &Limits,
        sending: &mut SendContext<'_, impl Outbox>,
    ) -> (DeliveryOutcome, usize) {
        if delivery.place.is_some_and(|place| self.log.has(place)) {
            return (DeliveryOutcome::Known, 0);
        }
        let goes_now = match delivery.qos {
            QoS::AtMostOnce => {
                let is_first = match delivery.place {
                    Some(_) => !self.queue.has_reliable() && self.inflight.is_caught_up(),
                    None => !self.queue.has_unreliable(),
                };
                is_first && sending.outbox.has_room()
            }
            QoS::AtLeastOnce | QoS::ExactlyOnce => {
                !self.queue.has_reliable()
                    && self.may_send_new(sending)
                    && self.has_id_for(delivery.place)
            }
        };
        if !goes_now {
            return self.enqueue(delivery, sending.now, limits);
        }
        let packet_id = self.id_for(delivery.qos, delivery.place);
        if let Err(reason) = sending.transmit(delivery, packet_id, false, &mut self.aliases) {
            return (DeliveryOutcome::Dropped(reason), 0);
        }
        if let Some(packet_id) = packet_id {
            // What can be sent again is kept: to a client that comes back, or, of a
            // shared subscription, to another one.
            let keep_message = is_lasting || delivery.group.is_some();
            let kept = OutboundMessage::new(delivery, keep_message);
            self.inflight.push(packet_id, awaits(delivery.qos), kept);
            if let Some(place) = delivery.place {
                self.log.take(place);
            }
        }
        (DeliveryOutcome::Sent, 0)
    }

    /// Also says how many older messages were dropped for it.
    pub(super) fn enqueue(
        &mut self,
        delivery: &Delivery<'_>,
        now: MonotonicTime,
        limits: &Limits,
    ) -> (DeliveryOutcome, usize) {
        if delivery.expires() <= now {
            return (DeliveryOutcome::Dropped(DropReason::Expired), 0);
        }
        let kept = OutboundMessage::new(delivery, true);
        for expired in self.queue.make_room(kept.weight(), now, limits) {
            expired.settle();
            if let Some(place) = expired.place {
                self.log.end(place);
            }
        }
        match self.queue.push(kept, limits) {
            Pushed::Taken { dropped } => {
                if let Some(place) = delivery.place {
                    self.log.take(place);
                }
                (DeliveryOutcome::Queued, dropped)
            }
            Pushed::Full if delivery.place.is_some() => {
                self.has_deferred = true;
                (DeliveryOutcome::Deferred, 0)
            }
            Pushed::Full => (DeliveryOutcome::Dropped(DropReason::QueueFull), 0),
        }
    }

    fn id_for(&mut self, qos: QoS, place: Option<LogPosition>) -> Option<PacketId> {
        match (qos, place) {
            (QoS::AtMostOnce, _) => None,
            (_, Some(place)) => Some(place.packet_id),
            (_, None) => Some(self.inflight.free_id()),
        }
    }

    /// Messages of the log have to have the ids that they have.
    fn has_id_for(&self, place: Option<LogPosition>) -> bool {
        place.is_none_or(|place| {
            self.inflight.awaits(place.packet_id).is_none() && !self.log.is_blocked(place)
        })
    }

    /// Whether something was deferred that there is room for now. Asked once for all of it.
    pub(super) fn takes_more(&mut self, limits: &Limits) -> bool {
        let has_room = self.queued() <= limits.max_queue_messages / 2
            && self.queued_bytes() <= limits.max_queue_bytes / 2;
        has_room && std::mem::take(&mut self.has_deferred)
    }

    /// What waits for a client that is not there stays in the log as well. Returns the first of
    /// each shard.
    pub(super) fn defer_queued(&mut self) -> Vec<LogPosition> {
        self.has_deferred = false;
        let deferred = self.queue.take_unless(|kept| kept.place.is_none());
        let deferred: Vec<LogPosition> =
            deferred.into_iter().filter_map(|kept| kept.place).collect();
        deferred.iter().for_each(|place| self.log.end(*place));
        LogProgress::first_of(deferred.into_iter())
    }

    /// One of QoS 2 that the client has, as another node knows.
    pub(super) fn resume(&mut self, place: LogPosition) {
        self.inflight
            .resume(place.packet_id, OutboundMessage::released(place));
        self.log.resume(place);
    }

    pub(super) fn note(&mut self, note: u32, ends: &[Offset]) -> Vec<Cursor> {
        self.log.note(note, ends)
    }

    pub(super) fn on_noted(&mut self, note: u32) -> Vec<PacketId> {
        self.log.on_noted(note);
        self.inflight.on_noted(note)
    }

    /// The client says that it has a message. Whether the cluster has to know that first, by the
    /// next note.
    pub(super) fn begin_to_note(&mut self, id: PacketId, reason: ReasonCode, next: u32) -> bool {
        let place = self.inflight.place(id);
        let Some(place) = place.filter(|_| !reason.is_error()) else {
            return false;
        };
        let awaits = self.inflight.awaits(id);
        if awaits == Some(Awaits::Receipt) {
            self.log.receive(place);
            self.inflight.received_and_noted_by(id, next);
        }
        awaits == Some(Awaits::Receipt)
    }

    fn end(&mut self, id: PacketId) {
        if let Some(entry) = self.inflight.remove(id) {
            self.settle(&entry.kept);
        }
    }

    /// Nobody will send it again.
    fn settle(&mut self, kept: &OutboundMessage) {
        kept.settle();
        if let Some(place) = kept.place {
            self.log.end(place);
        }
    }

    /// A message that the client does not release takes a place for as long as that
    /// lasts, or there would be more of them with every connection.
    fn may_send_new(&self, sending: &SendContext<'_, impl Outbox>) -> bool {
        let quota = usize::from(sending.terms.send_quota.get());
        self.inflight.is_caught_up() && self.inflight.len() < quota && sending.outbox.has_room()
    }

    fn may_send_again(&self, sending: &SendContext<'_, impl Outbox>) -> bool {
        let quota = usize::from(sending.terms.send_quota.get());
        self.inflight.counting() < quota && sending.outbox.has_room()
    }

    pub(super) fn wants_room(&self) -> bool {
        self.queued() > 0 || !self.inflight.is_caught_up()
    }

    /// Sends all that there is room and quota for: first what an earlier connection
    /// left, then what waits.
    pub(super) fn flush(&mut self, sending: &mut SendContext<'_, impl Outbox>) {
        while sending.outbox.has_room() && self.send_again(sending) {}
        while sending.outbox.has_room()
            && let Some(kept) = self.queue.pop_unreliable()
        {
            self.send_kept(kept, sending);
        }
        while self.queue.has_reliable()
            && self.may_send_new(sending)
            && self.has_id_for(self.queue.next_place())
            && let Some(kept) = self.queue.pop_reliable()
        {
            self.send_kept(kept, sending);
        }
    }

    /// Whether there was something, and quota for it.
    fn send_again(&mut self, sending: &mut SendContext<'_, impl Outbox>) -> bool {
        let Some(entry) = self.inflight.next_unsent() else {
            return false;
        };
        let packet_id = entry.packet_id;
        if matches!(entry.awaits, Awaits::Note(_)) {
            self.inflight.mark_sent();
            return true;
        }
        let Some(message) = entry.kept.message.clone() else {
            let release = Acknowledgement::new(packet_id, ReasonCode::Success);
            sending.outbox.send(&Packet::PubRel(release));
            self.inflight.mark_sent();
            return true;
        };
        if !self.may_send_again(sending) {
            return false;
        }
        let kept = entry.kept.clone();
        let passing = MessageRef::of(&message);
        let sent = sending.transmit(
            &kept.delivery(&passing),
            Some(packet_id),
            true,
            &mut self.aliases,
        );
        match sent {
            Ok(()) => self.inflight.mark_sent(),
            Err(_) => {
                self.inflight.drop_unsent();
                self.settle(&kept);
            }
        }
        true
    }

    fn send_kept(&mut self, kept: OutboundMessage, sending: &mut SendContext<'_, impl Outbox>) {
        let Some(message) = kept.message.clone() else {
            return;
        };
        let passing = MessageRef::of(&message);
        let packet_id = self.id_for(kept.qos, kept.place);
        let sent = sending.transmit(
            &kept.delivery(&passing),
            packet_id,
            false,
            &mut self.aliases,
        );
        match (sent, packet_id) {
            (Ok(()), Some(packet_id)) => self.inflight.push(packet_id, awaits(kept.qos), kept),
            // Others of its group may take it.
            (Err(DropReason::TooLarge), _) if kept.loan.is_some() => {}
            (Ok(()), None) | (Err(_), _) => self.settle(&kept),
        }
    }

    pub(super) fn on_puback(&mut self, id: PacketId) {
        if self.inflight.awaits(id) == Some(Awaits::Acknowledgement) {
            self.end(id);
        }
    }

    /// What is to be answered, if anything.
    pub(super) fn on_pubrec(&mut self, id: PacketId, reason: ReasonCode) -> Option<ReasonCode> {
        match self.inflight.awaits(id) {
            Some(Awaits::Receipt) if reason.is_error() => {
                if let Some(place) = self.inflight.place(id) {
                    self.log.receive(place);
                }
                self.end(id);
                None
            }
            // It is answered when the cluster knows.
            Some(Awaits::Note(_)) => None,
            Some(Awaits::Receipt) => {
                self.inflight.received(id);
                Some(ReasonCode::Success)
            }
            Some(Awaits::Completion) => Some(ReasonCode::Success),
            // A message that asks for PUBACK is not released.
            Some(Awaits::Acknowledgement) => None,
            None if reason.is_error() => None,
            None => Some(ReasonCode::PacketIdentifierNotFound),
        }
    }

    pub(super) fn on_pubcomp(&mut self, id: PacketId) {
        if self.inflight.awaits(id) == Some(Awaits::Completion) {
            self.end(id);
        }
    }

    /// Messages of QoS 0 end with the connection, as do aliases.
    pub(super) fn disconnect(&mut self) {
        self.inflight.disconnect();
        self.aliases = AliasesToClient::default();
        self.queue.take_unless(OutboundMessage::is_reliable);
    }

    /// Messages of shared subscriptions that others may take. One of QoS 2 that was
    /// sent stays with its receiver, and so does what was sent with QoS 1 while the
    /// receiver may come back, unless it is lent.
    pub(super) fn take_orphans(&mut self, session_ended: bool) -> Vec<Redispatch> {
        let may_go = |entry: &Entry| {
            let is_free = session_ended || entry.kept.loan.is_some();
            is_free && entry.awaits == Awaits::Acknowledgement
        };
        let mut orphans = self.inflight.take_unless(|entry| !may_go(entry));
        if session_ended {
            self.inflight.settle_all();
        }
        orphans.extend(self.queue.take_unless(|kept| kept.group.is_none()));
        orphans
            .into_iter()
            .filter_map(OutboundMessage::into_orphan)
            .collect()
    }

    pub(super) fn validate(&self, terms: &NegotiatedLimits, is_attached: bool) {
        self.inflight.validate();
        self.queue.validate();
        let counting = self.inflight.counting();
        assert!(counting <= usize::from(terms.send_quota.get()));
        assert!(is_attached || counting == 0);
        assert!(
            is_attached || !self.queue.has_unreliable(),
            "kept for nobody"
        );
    }
}

impl OutboundMessage {
    fn delivery<'a>(&'a self, message: &'a MessageRef<'a>) -> Delivery<'a> {
        Delivery {
            message,
            qos: self.qos,
            retain: self.retain,
            subscription_ids: self.subscription_ids.as_slice(),
            group: self.group,
            place: self.place,
            loan: self.loan.as_ref(),
            is_repeated: self.is_repeated,
        }
    }
}

const fn awaits(qos: QoS) -> Awaits {
    match qos {
        QoS::ExactlyOnce => Awaits::Receipt,
        QoS::AtMostOnce | QoS::AtLeastOnce => Awaits::Acknowledgement,
    }
}
