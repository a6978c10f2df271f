//! Messages on their way from a client to others.

use std::num::NonZeroU32;
use std::sync::Arc;

use quorate_model::mutant::Mutant;
use quorate_model::retained::{self, QoS};
use quorate_model::stable_hash::ClientHash;
use quorate_model::state::command::Command;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::codec::write_properties;
use quorate_mqtt::message::{MessageMeta, MessageRef, SessionNumber};
use quorate_mqtt::moment::MonotonicTime;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{
    Delivery, DeliveryLease, DeliveryOutcome, DisconnectReason, DropReason, GroupNumber,
    InboundPublish, Input, Output, Redispatch,
};

use super::{Reactor, Stamp};
use crate::mailbox::{Dispatch, Recipient};
use crate::proposals::{Continuation, Publisher};
use crate::routing::{Groups, MemberElsewhere, RedispatchReason, Routed, Target};
use crate::session_table::SessionKey;

/// How many members of a group a message is offered to before it counts as lost.
pub(super) const MOST_TRIED: u8 = 16;

impl Reactor {
    pub(super) fn on_arrival(&mut self, session: SessionKey, arrival: &InboundPublish<'_>) {
        let publish = &arrival.publish;
        let limits = &self.shared.config.limits;
        if limits.has_too_many_levels(arrival.topic()) {
            return self.refuse_arrival(session, arrival, ReasonCode::TopicNameInvalid);
        }
        let expiry_s = publish.properties.expiry_s;
        let number = self.sessions.number(session);
        let traits = MessageMeta {
            qos: publish.qos,
            retain: publish.retain,
            expires: expiry_s.map_or(MonotonicTime::NEVER, |seconds| {
                self.now.plus_seconds(seconds)
            }),
            publisher: Some(ClientHash::of(self.sessions[session].session.client_id())),
        };
        let mut properties = std::mem::take(&mut self.scratch.properties);
        properties.clear();
        write_properties(&publish.properties, &mut properties);
        let message = MessageRef::new(traits, arrival.topic(), &properties, publish.payload);
        let publisher = arrival.ticket.map(|ticket| Publisher {
            session,
            number,
            ticket,
            is_matched: false,
            outstanding: None,
        });
        if publish.duplicate && publish.qos == QoS::ExactlyOnce {
            self.doubt_release(session, arrival.ticket);
        }
        match arrival.was_handed_out {
            true => self.publish_again(&message, session, publisher),
            false => self.publish(&message, Some(session), publisher),
        }
        self.scratch.properties = properties;
    }

    /// Says why the message goes nowhere; for one that nobody waits for an answer to,
    /// with the end of the connection.
    fn refuse_arrival(
        &mut self,
        session: SessionKey,
        arrival: &InboundPublish<'_>,
        reason: ReasonCode,
    ) {
        let input = match arrival.ticket {
            Some(ticket) => Input::Verdict(ticket, Err(reason)),
            None => Input::Disconnect(DisconnectReason::new(reason)),
        };
        let output = self.handle(session, input);
        self.on_output(session, output);
    }

    /// Hands the message to all who want it, here and on other nodes, and has it retained if
    /// it is to be.
    pub(super) fn publish(
        &mut self,
        message: &MessageRef<'_>,
        by: Option<SessionKey>,
        mut publisher: Option<Publisher>,
    ) {
        self.tally.published += 1;
        let retain = message.traits.retain.then(|| self.retain_command(message));
        let is_overfull = retain.is_some() && self.shared.proposals.is_overfull();
        let lacks_room = match &retain {
            Some(command) => is_overfull || self.lacks_room(command),
            None => false,
        };
        let concerns_others = self.shared.neighbours.are_there() || self.shared.log.is_used();
        if concerns_others {
            self.open_log();
        }
        let mut routed = std::mem::take(&mut self.scratch.routed);
        let router = self.shared.router();
        match concerns_others {
            true => {
                let (shared, topic) = (&self.shared, (message.topic, message.traits.qos));
                self.forwarding
                    .find(shared, &router, topic, message.traits.publisher);
            }
            false => self.forwarding.find_nobody(),
        }
        let found = self.forwarding.found();
        let (nodes, logged_as_of) = (found.nodes(), found.logged_as_of);
        // What is to be retained is logged after that, if somebody wants it by then.
        let is_to_be_retained = retain.is_some() && !lacks_room;
        let sender = (concerns_others && (logged_as_of.is_some() || is_to_be_retained))
            .then(|| self.log_sender(message, by, publisher.as_ref()))
            .flatten();
        let is_log_full = self.forwarding.found().is_log_full;
        // A will has nobody who could be refused, and comes once.
        let is_refusable = publisher.is_some() || message.traits.qos == QoS::AtMostOnce;
        let is_unloggable =
            sender.is_some() && (is_log_full && is_refusable || !Self::fits_into_log(message));
        let is_unknown = self.forwarding.found().is_unknown;
        if let Some(publisher) = &publisher
            && (is_overfull || is_unloggable || is_unknown || self.is_way_full())
        {
            drop(router);
            self.scratch.routed = routed;
            if is_unknown || self.may_be_logged(publisher) {
                // Without an answer, its client sends it again, and not as a new one.
                let farewell = DisconnectReason::new(ReasonCode::ServerBusy);
                let output = self.handle(publisher.session, Input::Disconnect(farewell));
                self.on_output(publisher.session, output);
            }
            let refusal = Err(ReasonCode::QuotaExceeded);
            return self.tell(publisher, Input::Verdict(publisher.ticket, refusal));
        }
        let sender = sender.filter(|_| !is_unloggable);
        if let Some((sender, session)) = sender.zip(by)
            && router.reads_from_log(self.seat(session), message.topic, &mut self.router_cache)
        {
            self.log.echoes.insert(session, sender.shard);
        }
        router.route(
            message,
            Groups::AllBut(&self.forwarding.found().elsewhere),
            self.number,
            &mut self.router_cache,
            &mut self.sessions,
            &mut routed,
        );
        if self.shared.is_mutant(Mutant::FallingOver) {
            assert_ne!(self.now.millis() % 2_048, 0, "a bug that was planted");
        }
        if let Some(publisher) = &mut publisher {
            publisher.is_matched = routed.is_matched() || nodes > 0 || logged_as_of.is_some();
            let awaits_log = sender.is_some() && !self.shared.is_mutant(Mutant::AckBeforeLogged);
            let others = match self.shared.is_mutant(Mutant::AckBeforeAccept) {
                true => 0,
                false => nodes + usize::from(awaits_log),
            };
            if others > 0 || self.is_fenced {
                self.unaccepted.add(publisher, others, self.is_fenced);
            }
        }
        let waiting = publisher.and_then(|publisher| publisher.outstanding);
        let is_decided = match retain {
            Some(command) if !lacks_room => {
                // As long as the router is held: who subscribes later, and is not handed
                // the message, has a route that is decided after it.
                let (within, control) = (self.shared.config.retained_bound, &*self.shared.control);
                let arrivals = &self.shared.arrivals;
                arrivals.note_own(message, control, within, self.now);
                let told = self.forwarding.told(&command);
                let to_log = sender.map(|sender| self.log.wait(message, sender, waiting));
                let purpose = Continuation::Retain {
                    to_log,
                    publisher,
                    told,
                };
                self.ask(command, purpose);
                false
            }
            _ => true,
        };
        drop(router);
        self.deliver_all(message, &mut routed);
        self.scratch.routed = routed;
        if nodes > 0 {
            self.forward(message, waiting, by);
        }
        if let Some(sender) = sender {
            self.remember_logged(by, sender);
            if let Some(view) = logged_as_of.filter(|_| is_decided) {
                self.log(message, sender, view, waiting);
            }
        }
        if lacks_room {
            self.on_no_room(publisher);
        } else if is_decided {
            self.on_published(publisher);
        }
    }

    /// Those who are there have had the message. It may still have to be retained, or to come into
    /// the message log, which takes nothing twice.
    fn publish_again(
        &mut self,
        message: &MessageRef<'_>,
        by: SessionKey,
        publisher: Option<Publisher>,
    ) {
        let retain = message.traits.retain.then(|| self.retain_command(message));
        let lacks_room = matches!(&retain, Some(command) if self.lacks_room(command));
        let retain = retain.filter(|_| !lacks_room);
        let logged_as_of = self.forwarding.logged_as_of(&self.shared, message.topic);
        let sender = self.log_sender(message, Some(by), publisher.as_ref());
        let sender = sender.filter(|sender| {
            let is_known_again = sender.id.is_some() && Self::fits_into_log(message);
            is_known_again && (logged_as_of.is_some() || retain.is_some())
        });
        let publisher = publisher.map(|mut publisher| {
            publisher.is_matched = true;
            if sender.is_some() {
                self.unaccepted.add(&mut publisher, 1, self.is_fenced);
            }
            publisher
        });
        let waiting = publisher.and_then(|publisher| publisher.outstanding);
        if let Some(sender) = sender {
            self.remember_logged(Some(by), sender);
        }
        if let Some(command) = retain {
            let to_log = sender.map(|sender| self.log.wait(message, sender, waiting));
            let purpose = Continuation::Retain {
                to_log,
                publisher,
                told: None,
            };
            return self.ask(command, purpose);
        }
        if let Some((sender, view)) = sender.zip(logged_as_of) {
            self.log(message, sender, view, waiting);
        }
        match lacks_room {
            true => self.on_no_room(publisher),
            false => self.on_published(publisher),
        }
    }

    /// Hands out what another reactor has handed over.
    pub(super) fn on_parcels(&mut self, parcels: Vec<Dispatch>) {
        for Dispatch { message, to } in parcels {
            let message = MessageRef::of(&message);
            match to {
                Recipient::Subscribers => self.route_handed_over(&message),
                Recipient::Member { target, number } => {
                    self.deliver_to_member(&message, target, number);
                }
            }
            if self.has_heavy_output {
                self.write_heavy();
            }
        }
    }

    fn route_handed_over(&mut self, message: &MessageRef<'_>) {
        let mut routed = std::mem::take(&mut self.scratch.routed);
        self.shared.router().route_handed_over(
            message,
            self.number,
            &mut self.router_cache,
            &mut self.sessions,
            &mut routed,
        );
        self.deliver_all(message, &mut routed);
        self.scratch.routed = routed;
    }

    /// The member may be gone by now, or away: then another one of its group gets the
    /// message.
    fn deliver_to_member(
        &mut self,
        message: &MessageRef<'_>,
        target: Target,
        number: SessionNumber,
    ) {
        let entry = self.sessions.get(target.session);
        let entry = entry.filter(|entry| entry.session.number() == number);
        let Some(group) = target.group else {
            return self.deliver(message, target);
        };
        if target.loan.is_some() {
            if entry.is_some() {
                self.deliver(message, target);
            }
            return;
        }
        let Some(entry) = entry else {
            return self.hand_on(message, group);
        };
        if entry.connection.is_none() && target.tried < MOST_TRIED {
            let tried = target.tried + 1;
            if self.deliver_to_heir(
                message,
                target.session,
                group,
                RedispatchReason::Away { tried },
                None,
            ) {
                return;
            }
            // This node's sessions end with it.
            if self.is_draining && self.hand_to_node(message, group) {
                return;
            }
        }
        self.deliver(message, target);
    }

    /// Hands on what a member of a group left behind.
    pub(super) fn pass_on(&mut self, orphans: Vec<Redispatch>) {
        for orphan in orphans {
            self.hand_on(&MessageRef::of(&orphan.message), orphan.group);
        }
    }

    /// Says whether there is another node that has members of the group.
    fn hand_to_node(&mut self, message: &MessageRef<'_>, group: GroupNumber) -> bool {
        let filter = self.shared.router().filter_of(group).cloned();
        filter.is_some_and(|filter| self.give_to_node(message, &filter, 0, false).is_some())
    }

    /// Finds somebody for a message whose receiver has gone, here or on another node.
    fn hand_on(&mut self, message: &MessageRef<'_>, group: GroupNumber) {
        let filter = self.shared.router().filter_of(group).cloned();
        if let Some(filter) = filter {
            self.give_to_group(message, &filter, 0);
        }
    }

    /// Says whether there is another one.
    pub(super) fn deliver_to_heir(
        &mut self,
        message: &MessageRef<'_>,
        gone: SessionKey,
        group: GroupNumber,
        why: RedispatchReason,
        loan: Option<&Arc<DeliveryLease>>,
    ) -> bool {
        let mut heir = Routed::default();
        let gone = self.seat(gone);
        let router = self.shared.router();
        router.heir(group, gone, why, message, self.number, &mut heir);
        drop(router);
        if let Some(loan) = loan {
            heir.lend(loan);
        }
        let is_there = heir.is_matched();
        self.deliver_all(message, &mut heir);
        is_there
    }

    pub(super) fn deliver_all(&mut self, message: &MessageRef<'_>, routed: &mut Routed) {
        for reactor in std::mem::take(&mut routed.elsewhere) {
            self.send_parcel(reactor, message, Recipient::Subscribers);
        }
        for member in routed.members.drain(..) {
            let MemberElsewhere {
                reactor,
                target,
                number,
            } = member;
            self.send_parcel(reactor, message, Recipient::Member { target, number });
        }
        for target in routed.targets.drain(..) {
            self.deliver(message, target);
        }
    }

    /// Says what becomes of it, and how many others were dropped for it.
    pub(super) fn deliver_target(
        &mut self,
        message: &MessageRef<'_>,
        target: &mut Target,
        stamp: Option<Stamp>,
    ) -> (DeliveryOutcome, usize) {
        let many = &mut target.more_ids;
        let subscription_ids: &[NonZeroU32] = match target.subscription_id.as_slice() {
            [id] if !many.is_empty() => {
                many.insert(0, *id);
                many
            }
            one => one,
        };
        let kept = self.sessions[target.session].kept.as_ref();
        let may_have_been = stamp
            .zip(kept)
            .is_some_and(|(Stamp { place, time }, kept)| kept.may_have(place, time))
            || target.loan.as_ref().is_some_and(|loan| loan.is_again());
        let qos = message.traits.qos.min(target.qos);
        let delivery = Delivery {
            message,
            qos,
            retain: message.traits.retain && target.retain_as_published,
            subscription_ids,
            group: target.group,
            place: stamp.map(|stamp| stamp.place),
            loan: target.loan.as_ref(),
            // No message of QoS 0 may say so.
            is_repeated: may_have_been && qos != QoS::AtMostOnce,
        };
        let Output::Delivered { fate, dropped } =
            self.handle(target.session, Input::Delivery(delivery))
        else {
            panic!("a message was delivered, and the session does not say what became of it");
        };
        let waits = matches!(
            fate,
            DeliveryOutcome::Queued | DeliveryOutcome::Dropped(DropReason::QueueFull)
        );
        if waits && target.group.is_some() && self.sessions[target.session].behind.is_none() {
            self.set_behind(target.session, Some(self.now));
        }
        (fate, dropped)
    }

    fn deliver(&mut self, message: &MessageRef<'_>, mut target: Target) {
        if let Some(loan) = target.loan.clone() {
            return self.deliver_lent(message, target, &loan);
        }
        let (fate, dropped) = self.deliver_target(message, &mut target, None);
        // What is queued may be dropped later.
        let is_sent = fate == DeliveryOutcome::Sent;
        let must_arrive = message.traits.qos.min(target.qos) != QoS::AtMostOnce;
        if fate == DeliveryOutcome::Dropped(DropReason::QueueFull) && must_arrive {
            // Another member may have room.
            let tried = target.tried + 1;
            if let Some(group) = target.group
                && target.tried < MOST_TRIED
                && self.deliver_to_heir(
                    message,
                    target.session,
                    group,
                    RedispatchReason::Full { tried },
                    None,
                )
            {
                return;
            }
            let number = self.sessions.number(target.session);
            self.overflowed.push((target.session, number));
        }
        self.on_delivered(fate, dropped);
        if message.traits.retain
            && let Some(entry) = self.sessions.get_mut(target.session)
            && let Some(replays) = &mut entry.replays
        {
            match is_sent {
                true => replays.passed.note(message.topic, message.payload),
                false => replays.passed.miss(message.topic),
            }
        }
    }

    /// What has the message kept for those who subscribe later; one without a payload
    /// ends what was kept.
    fn retain_command(&self, message: &MessageRef<'_>) -> Command {
        let Ok(topic) = TopicName::new(message.topic) else {
            panic!("{:?} was decoded as a topic", message.topic);
        };
        match message.payload {
            [] => Command::ClearRetained { topic },
            payload => Command::Retain {
                topic,
                message: retained::Message {
                    qos: message.traits.qos,
                    payload: payload.to_vec(),
                    properties: message.properties.to_vec(),
                    expires: self.wall_expiry(message.traits.expires),
                },
                within: self.shared.config.retained_bound,
            },
        }
    }

    /// When a message expires that the cluster keeps.
    pub(super) fn moment_of(
        &self,
        expires: Option<quorate_model::ids::Timestamp>,
    ) -> MonotonicTime {
        expires.map_or(MonotonicTime::NEVER, |expires| {
            self.now
                .plus_millis(expires.millis_since(self.shared.clock.wall_now()))
        })
    }

    pub(super) fn wall_expiry(
        &self,
        expires: MonotonicTime,
    ) -> Option<quorate_model::ids::Timestamp> {
        let left = self.now.millis_until(expires);
        (expires != MonotonicTime::NEVER).then(|| self.shared.clock.wall_now().plus_millis(left))
    }
}
