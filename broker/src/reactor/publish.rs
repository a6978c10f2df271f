//! Routes a published message to local subscribers, peers (other nodes), the message log (the
//! replicated store for persistent sessions) and the retained store, and delivers messages to the
//! sessions of this reactor (broker thread).
//!
//! The *router* is this node's subscription table. A *target* is one session that is to receive a
//! message, and to *dispatch* a message is to pass it to another reactor of this node. A *group* is
//! the set of subscribers (*members*) of one shared subscription.
//!
//! A QoS 1 or 2 publish is acknowledged only after the destination peers and the log have
//! acknowledged it and its retain command, if any, has committed through Raft. It is not
//! acknowledged while the node is *fenced*, that is, while the Raft leader's permission to serve
//! clients may have expired.
//!
//! The log deduplicates the QoS 2 messages of persistent sessions by packet ID. Such an ID is
//! *unreleased* until the log is told to forget it.

use std::num::NonZeroU32;
use std::sync::Arc;

use quorate_model::mutant::Mutant;
use quorate_model::retained::{self, QoS};
use quorate_model::stable_hash::ClientHash;
use quorate_model::state::command::Command;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::codec::write_properties;
use quorate_mqtt::message::{MessageMeta, MessageRef, SessionNumber};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{
    Delivery, DeliveryLease, DeliveryOutcome, DisconnectReason, DropReason, GroupNumber,
    InboundPublish, Input, Output, Redispatch,
};
use quorate_mqtt::time::MonotonicTime;

use super::{LogStamp, Reactor};
use crate::mailbox::{Dispatch, Recipient};
use crate::proposals::{Continuation, Publisher};
use crate::routing::{GroupSelection, Recipients, RedispatchReason, RemoteMember, Target};
use crate::session_table::SessionKey;

/// Limits how many members of a shared-subscription group are tried for one message.
pub(super) const MAX_MEMBER_ATTEMPTS: u8 = 16;

impl Reactor {
    pub(super) fn on_inbound_publish(&mut self, session: SessionKey, inbound: &InboundPublish<'_>) {
        let publish = &inbound.publish;
        let limits = &self.shared.config.limits;
        if limits.has_too_many_levels(inbound.topic()) {
            return self.reject_inbound_publish(session, inbound, ReasonCode::TopicNameInvalid);
        }
        let expiry_s = publish.properties.expiry_s;
        // A `SessionKey` may be reused, but a session number never is. The number shows later
        // whether the key still refers to this session.
        let session_number = self.sessions.session_number(session);
        let meta = MessageMeta {
            qos: publish.qos,
            retain: publish.retain,
            expires: expiry_s.map_or(MonotonicTime::NEVER, |seconds| {
                self.now.plus_seconds(seconds)
            }),
            publisher: Some(ClientHash::from_client(
                self.sessions[session].session.client_id(),
            )),
        };
        let mut properties = std::mem::take(&mut self.scratch.properties);
        properties.clear();
        write_properties(&publish.properties, &mut properties);
        let message = MessageRef::new(meta, inbound.topic(), &properties, publish.payload);
        let publisher = inbound.ack_token.map(|ack_token| Publisher {
            session,
            session_number,
            ack_token,
            is_matched: false,
            pending_ack: None,
        });
        // A node that has since failed may have appended the first transmission to the log, so the
        // packet ID will have to be released even if this node appends nothing.
        if publish.duplicate && publish.qos == QoS::ExactlyOnce {
            self.assume_unreleased(session, inbound.ack_token);
        }
        match inbound.already_delivered {
            true => self.publish_retransmission(&message, session, publisher),
            false => self.publish(&message, Some(session), publisher),
        }
        self.scratch.properties = properties;
    }

    /// Rejects a publish with an error ack. QoS 0 has no ack, so the client is disconnected
    /// instead.
    fn reject_inbound_publish(
        &mut self,
        session: SessionKey,
        inbound: &InboundPublish<'_>,
        reason: ReasonCode,
    ) {
        let input = match inbound.ack_token {
            Some(ack_token) => Input::PublishResult(ack_token, Err(reason)),
            None => Input::Disconnect(DisconnectReason::new(reason)),
        };
        let output = self.drive_session(session, input);
        self.on_session_output(session, output);
    }

    /// Sends a message to all its destinations, and retains it if requested.
    ///
    /// `origin` is the publishing session, or `None` for a will. `publisher` holds what is needed
    /// to send the PUBACK or PUBREC, and is `None` if no ack is expected.
    pub(super) fn publish(
        &mut self,
        message: &MessageRef<'_>,
        origin: Option<SessionKey>,
        mut publisher: Option<Publisher>,
    ) {
        self.counters.published += 1;
        let retain_command = message.meta.retain.then(|| self.retain_command(message));
        // The proposal queue holds the commands that wait to be committed through Raft.
        let is_proposal_queue_overfull =
            retain_command.is_some() && self.shared.proposals.is_at_hard_limit();
        // If true, the message is not retained, though it may still be delivered.
        let exceeds_retained_quota = match &retain_command {
            Some(command) => is_proposal_queue_overfull || self.exceeds_retained_quota(command),
            None => false,
        };
        // If this is false, only local subscribers can need the message.
        let has_peers_or_log = self.shared.peers.has_peers() || self.shared.log.is_used();
        if has_peers_or_log {
            // Set up this reactor's state for the log. Only the first call after the log has been
            // created does anything.
            self.open_log();
        }
        let mut recipients = std::mem::take(&mut self.scratch.recipients);
        let router = self.shared.router();
        match has_peers_or_log {
            true => {
                let (shared, topic) = (&self.shared, (message.topic, message.meta.qos));
                self.forwarding
                    .find_destinations(shared, &router, topic, message.meta.publisher);
            }
            false => self.forwarding.clear_destinations(),
        }
        let destinations = self.forwarding.destinations();
        // `log_revision` is set if a persistent subscription needs the message in the log. It is
        // the Raft index of the cluster state in which that subscription was found.
        let (peer_count, log_revision) = (destinations.node_count(), destinations.log_revision);
        // `append_source` holds the log shard (partition) and the deduplication ID, and is set if
        // the message may be appended. A retained message is appended only after its retain command
        // has committed, and only if a persistent subscription matches by then.
        let will_retain = retain_command.is_some() && !exceeds_retained_quota;
        let append_source = (has_peers_or_log && (log_revision.is_some() || will_retain))
            .then(|| self.append_source(message, origin, publisher.as_ref()))
            .flatten();
        let is_log_full = self.forwarding.destinations().is_log_full;
        // A QoS 1 or 2 message without a `publisher` is a will. It is appended even if the log is
        // full, because it is published once and no client can retry it.
        let is_refusable = publisher.is_some() || message.meta.qos == QoS::AtMostOnce;
        let is_unloggable = append_source.is_some()
            && (is_log_full && is_refusable || !Self::fits_into_log(message));
        // The routes are briefly unknown while this node has no copy of the cluster state.
        let are_routes_unknown = self.forwarding.destinations().is_unknown;
        // Refuse the publish if it cannot be stored or forwarded everywhere that it must go. A
        // message without an ack cannot be refused, so it goes wherever it can.
        if let Some(publisher) = &publisher
            && (is_proposal_queue_overfull
                || is_unloggable
                || are_routes_unknown
                || self.is_any_destination_full())
        {
            drop(router);
            self.scratch.recipients = recipients;
            if are_routes_unknown || self.may_already_be_logged(publisher) {
                // Disconnect without an ack if the routes are unknown, or if the log may hold this
                // QoS 2 message from an earlier transmission. The client then retransmits the
                // message instead of publishing it as a new one.
                let disconnect = DisconnectReason::new(ReasonCode::ServerBusy);
                let output = self.drive_session(publisher.session, Input::Disconnect(disconnect));
                self.on_session_output(publisher.session, output);
            }
            let refusal = Err(ReasonCode::QuotaExceeded);
            return self.notify_publisher(
                publisher,
                Input::PublishResult(publisher.ack_token, refusal),
            );
        }
        let append_source = append_source.filter(|_| !is_unloggable);
        if let Some((append_source, session)) = append_source.zip(origin)
            && router.reads_from_log(
                self.session_addr(session),
                message.topic,
                &mut self.router_cache,
            )
        {
            // The publisher will get its own message back through the log (an *echo*). A later
            // UNSUBSCRIBE from it must wait for that.
            self.log.echoes.insert(session, append_source.shard);
        }
        // Collect the local recipients. The excluded groups get the message on another node or
        // through the log.
        router.route(
            message,
            GroupSelection::AllExcept(&self.forwarding.destinations().excluded_groups),
            self.number,
            &mut self.router_cache,
            &mut self.sessions,
            &mut recipients,
        );
        // Mutants are deliberate bugs that tests enable.
        if self.shared.is_mutant(Mutant::RandomPanic) {
            assert_ne!(self.now.millis() % 2_048, 0, "injected bug: reactor panic");
        }
        if let Some(publisher) = &mut publisher {
            publisher.is_matched =
                recipients.is_matched() || peer_count > 0 || log_revision.is_some();
            let awaits_log =
                append_source.is_some() && !self.shared.is_mutant(Mutant::AckBeforeLogged);
            let remote_acks = match self.shared.is_mutant(Mutant::AckBeforePeerAck) {
                true => 0,
                false => peer_count + usize::from(awaits_log),
            };
            // Defer the ack until the peers and the log have confirmed the message and the node is
            // not fenced. `add` sets `publisher.pending_ack`, the ID that their confirmations refer
            // to.
            if remote_acks > 0 || self.is_fenced {
                self.pending_acks
                    .add(publisher, remote_acks, self.is_fenced);
            }
        }
        let ack_id = publisher.and_then(|publisher| publisher.pending_ack);
        // `false` if a retain command is proposed: its result then completes the publish.
        let has_no_pending_retain = match retain_command {
            Some(command) if !exceeds_retained_quota => {
                // Propose while holding the router lock. A client that subscribes later misses the
                // live message, but its subscription then commits after this command, so it finds
                // the retained message.
                let (quota, control) = (self.shared.config.retained_quota, &*self.shared.control);
                let pending_retained = &self.shared.pending_retained;
                // Supersede any retained message for this topic that a peer has forwarded but that
                // the cluster state does not show yet.
                pending_retained.record_local(message, control, quota, self.now);
                // Remember which peers get the message now, so that any that subscribe before the
                // command commits can be found afterwards.
                let forwarded_to = self.forwarding.forwarded_to(&command);
                let append_slot = append_source.map(|append_source| {
                    self.log
                        .queue_retained_append(message, append_source, ack_id)
                });
                let continuation = Continuation::Retain {
                    append_slot,
                    publisher,
                    forwarded_to,
                };
                self.propose(command, continuation);
                false
            }
            _ => true,
        };
        drop(router);
        self.deliver_all(message, &mut recipients);
        self.scratch.recipients = recipients;
        if peer_count > 0 {
            self.forward(message, ack_id, origin);
        }
        if let Some(append_source) = append_source {
            self.track_unreleased(origin, append_source);
            if let Some(view_revision) = log_revision.filter(|_| has_no_pending_retain) {
                self.append_to_log(message, append_source, view_revision, ack_id);
            }
        }
        if exceeds_retained_quota {
            self.on_retained_quota_exceeded(publisher);
        } else if has_no_pending_retain {
            self.on_local_publish_done(publisher);
        }
    }

    /// Handles a retransmission that live subscribers have already received. It may still need to
    /// be retained or appended to the message log, which deduplicates it.
    fn publish_retransmission(
        &mut self,
        message: &MessageRef<'_>,
        origin: SessionKey,
        publisher: Option<Publisher>,
    ) {
        let retain_command = message.meta.retain.then(|| self.retain_command(message));
        let exceeds_retained_quota =
            matches!(&retain_command, Some(command) if self.exceeds_retained_quota(command));
        let retain_command = retain_command.filter(|_| !exceeds_retained_quota);
        let log_revision = self.forwarding.log_revision(&self.shared, message.topic);
        let append_source = self.append_source(message, Some(origin), publisher.as_ref());
        let append_source = append_source.filter(|append_source| {
            // Without a deduplication ID, the log could store the message twice.
            let is_deduplicated = append_source.id.is_some() && Self::fits_into_log(message);
            is_deduplicated && (log_revision.is_some() || retain_command.is_some())
        });
        let publisher = publisher.map(|mut publisher| {
            publisher.is_matched = true;
            if append_source.is_some() {
                // Wait for one confirmation, that of the log.
                self.pending_acks.add(&mut publisher, 1, self.is_fenced);
            }
            publisher
        });
        let ack_id = publisher.and_then(|publisher| publisher.pending_ack);
        if let Some(append_source) = append_source {
            self.track_unreleased(Some(origin), append_source);
        }
        if let Some(command) = retain_command {
            let append_slot = append_source.map(|append_source| {
                self.log
                    .queue_retained_append(message, append_source, ack_id)
            });
            let continuation = Continuation::Retain {
                append_slot,
                publisher,
                forwarded_to: None,
            };
            return self.propose(command, continuation);
        }
        if let Some((append_source, view_revision)) = append_source.zip(log_revision) {
            self.append_to_log(message, append_source, view_revision, ack_id);
        }
        match exceeds_retained_quota {
            true => self.on_retained_quota_exceeded(publisher),
            false => self.on_local_publish_done(publisher),
        }
    }

    /// Delivers messages dispatched by another reactor.
    pub(super) fn on_dispatches(&mut self, dispatches: Vec<Dispatch>) {
        for Dispatch { message, recipient } in dispatches {
            let message = MessageRef::from_shared(&message);
            match recipient {
                Recipient::Subscribers => self.route_dispatched(&message),
                Recipient::GroupMember {
                    target,
                    session_number,
                } => {
                    self.deliver_to_member(&message, target, session_number);
                }
            }
            // The flag is set when a connection's output buffer has grown large.
            if self.needs_early_flush {
                self.flush_large_outputs();
            }
        }
    }

    /// Delivers a dispatched message to this reactor's subscribers. Groups are skipped, because the
    /// sending reactor has already chosen a member of each.
    fn route_dispatched(&mut self, message: &MessageRef<'_>) {
        let mut recipients = std::mem::take(&mut self.scratch.recipients);
        self.shared.router().route_dispatched(
            message,
            self.number,
            &mut self.router_cache,
            &mut self.sessions,
            &mut recipients,
        );
        self.deliver_all(message, &mut recipients);
        self.scratch.recipients = recipients;
    }

    /// Delivers to the group member that another reactor chose. If that session has since ended or
    /// gone offline, another member gets the message.
    fn deliver_to_member(
        &mut self,
        message: &MessageRef<'_>,
        target: Target,
        session_number: SessionNumber,
    ) {
        let entry = self.sessions.get(target.session);
        let entry = entry.filter(|entry| entry.session.number() == session_number);
        let Some(group) = target.group else {
            return self.deliver(message, target);
        };
        // A group message from the message log has a *lease*, a guard that tracks its delivery. If
        // the lease is dropped without an ack, the message returns to the group by itself.
        if target.lease.is_some() {
            if entry.is_some() {
                self.deliver(message, target);
            }
            return;
        }
        let Some(entry) = entry else {
            return self.redispatch_to_group(message, group);
        };
        // The chosen member is offline, so look for a connected one. If there is none, the message
        // is normally queued in the offline session.
        if entry.connection.is_none() && target.attempts < MAX_MEMBER_ATTEMPTS {
            let attempts = target.attempts + 1;
            if self.deliver_to_fallback_member(
                message,
                target.session,
                group,
                RedispatchReason::Disconnected { attempts },
                None,
            ) {
                return;
            }
            // This node is shutting down, so a message queued in an offline session would be lost.
            if self.is_draining && self.redispatch_to_peer(message, group) {
                return;
            }
        }
        self.deliver(message, target);
    }

    /// Passes the group messages that a departing member had not acknowledged to other members.
    pub(super) fn redispatch_all(&mut self, undelivered: Vec<Redispatch>) {
        for redispatch in undelivered {
            self.redispatch_to_group(
                &MessageRef::from_shared(&redispatch.message),
                redispatch.group,
            );
        }
    }

    /// Forwards the message to another node with members of the group. Returns whether such a node
    /// exists.
    fn redispatch_to_peer(&mut self, message: &MessageRef<'_>, group: GroupNumber) -> bool {
        let filter = self.shared.router().group_filter(group).cloned();
        filter.is_some_and(|filter| {
            // The arguments say that the message has made no hops between nodes so far (0), and
            // that no local member can queue it (`false`).
            self.forward_to_group_peer(message, &filter, 0, false)
                .is_some()
        })
    }

    /// Sends the message to another member of the group, on this node or a peer.
    fn redispatch_to_group(&mut self, message: &MessageRef<'_>, group: GroupNumber) {
        let filter = self.shared.router().group_filter(group).cloned();
        if let Some(filter) = filter {
            // The message has made no hops between nodes so far (0).
            self.deliver_to_group(message, &filter, 0);
        }
    }

    /// Delivers to a group member on this node other than `excluded`. Returns whether such a member
    /// was found. `lease` tracks the delivery if the message came from the message log.
    pub(super) fn deliver_to_fallback_member(
        &mut self,
        message: &MessageRef<'_>,
        excluded: SessionKey,
        group: GroupNumber,
        reason: RedispatchReason,
        lease: Option<&Arc<DeliveryLease>>,
    ) -> bool {
        let mut fallback = Recipients::default();
        let excluded = self.session_addr(excluded);
        let router = self.shared.router();
        router.route_to_fallback_member(
            group,
            excluded,
            reason,
            message,
            self.number,
            &mut fallback,
        );
        drop(router);
        if let Some(lease) = lease {
            fallback.attach_lease(lease);
        }
        let has_fallback = fallback.is_matched();
        self.deliver_all(message, &mut fallback);
        has_fallback
    }

    /// Delivers to the targets on this reactor and dispatches the message to the other reactors.
    pub(super) fn deliver_all(&mut self, message: &MessageRef<'_>, recipients: &mut Recipients) {
        for reactor in std::mem::take(&mut recipients.other_reactors) {
            self.dispatch_to_reactor(reactor, message, Recipient::Subscribers);
        }
        // Group members on other reactors of this node.
        for member in recipients.remote_members.drain(..) {
            let RemoteMember {
                reactor,
                target,
                session_number,
            } = member;
            self.dispatch_to_reactor(
                reactor,
                message,
                Recipient::GroupMember {
                    target,
                    session_number,
                },
            );
        }
        for target in recipients.targets.drain(..) {
            self.deliver(message, target);
        }
    }

    /// Passes the message to the target's session. `stamp` is its position and time in the message
    /// log, if it was read from there. Returns the outcome and the number of queued messages
    /// evicted to make space.
    pub(super) fn deliver_to_session(
        &mut self,
        message: &MessageRef<'_>,
        target: &mut Target,
        stamp: Option<LogStamp>,
    ) -> (DeliveryOutcome, usize) {
        // A target has extra IDs if several of the session's subscriptions match. Gather all IDs in
        // one slice.
        let extra_ids = &mut target.extra_subscription_ids;
        let subscription_ids: &[NonZeroU32] = match target.subscription_id.as_slice() {
            [id] if !extra_ids.is_empty() => {
                extra_ids.insert(0, *id);
                extra_ids
            }
            single_id => single_id,
        };
        let persistent = self.sessions[target.session].persistent.as_ref();
        // Another node may already have sent the message to this client, or to another member of
        // its group.
        let may_be_duplicate =
            stamp
                .zip(persistent)
                .is_some_and(|(LogStamp { position, time }, persistent)| {
                    persistent.may_have_been_sent(position, time)
                })
                || target
                    .lease
                    .as_ref()
                    .is_some_and(|lease| lease.is_redelivery());
        let qos = message.meta.qos.min(target.qos);
        let delivery = Delivery {
            message,
            qos,
            retain: message.meta.retain && target.retain_as_published,
            subscription_ids,
            group: target.group,
            log_position: stamp.map(|stamp| stamp.position),
            lease: target.lease.as_ref(),
            // The DUP flag must not be set on QoS 0 messages.
            is_redelivery: may_be_duplicate && qos != QoS::AtMostOnce,
        };
        let Output::Delivered { outcome, dropped } =
            self.drive_session(target.session, Input::Delivery(delivery))
        else {
            panic!("session must answer a delivery with Output::Delivered");
        };
        let is_backlogged = matches!(
            outcome,
            DeliveryOutcome::Queued | DeliveryOutcome::Dropped(DropReason::QueueFull)
        );
        // Mark a group member that has fallen behind, so that other members are preferred.
        if is_backlogged
            && target.group.is_some()
            && self.sessions[target.session].backlogged_since.is_none()
        {
            self.set_member_backlogged(target.session, Some(self.now));
        }
        (outcome, dropped)
    }

    /// Delivers to one session. If its queue is too full for a QoS 1 or 2 message, tries another
    /// group member, or else marks the session for disconnection.
    fn deliver(&mut self, message: &MessageRef<'_>, mut target: Target) {
        if let Some(lease) = target.lease.clone() {
            return self.deliver_leased(message, target, &lease);
        }
        // `None`: the message was not read from the log.
        let (outcome, dropped) = self.deliver_to_session(message, &mut target, None);
        // A queued message may still be dropped, so it does not count as sent.
        let is_sent = outcome == DeliveryOutcome::Sent;
        let is_reliable = message.meta.qos.min(target.qos) != QoS::AtMostOnce;
        if outcome == DeliveryOutcome::Dropped(DropReason::QueueFull) && is_reliable {
            // Another member may have queue space.
            let attempts = target.attempts + 1;
            if let Some(group) = target.group
                && target.attempts < MAX_MEMBER_ATTEMPTS
                && self.deliver_to_fallback_member(
                    message,
                    target.session,
                    group,
                    RedispatchReason::QueueFull { attempts },
                    None,
                )
            {
                return;
            }
            let session_number = self.sessions.session_number(target.session);
            // The client will be disconnected, so that it notices the loss.
            self.overflowed.push((target.session, session_number));
        }
        self.record_delivery(outcome, dropped);
        // If retained messages are still being sent for a new subscription, record whether this
        // newly published (*live*) message was sent to the client. If so, its retained copy is
        // skipped, so that the client does not get it twice.
        if message.meta.retain
            && let Some(entry) = self.sessions.get_mut(target.session)
            && let Some(replays) = &mut entry.retained_cursors
        {
            match is_sent {
                true => replays
                    .delivered_live
                    .record(message.topic, message.payload),
                false => replays.delivered_live.record_dropped(message.topic),
            }
        }
    }

    /// Builds the command that retains the message, or clears the topic if the payload is empty.
    fn retain_command(&self, message: &MessageRef<'_>) -> Command {
        let Ok(topic) = TopicName::new(message.topic) else {
            panic!("decoder accepted the invalid topic {:?}", message.topic);
        };
        match message.payload {
            [] => Command::ClearRetained { topic },
            payload => Command::Retain {
                topic,
                message: retained::Message {
                    qos: message.meta.qos,
                    payload: payload.to_vec(),
                    properties: message.properties.to_vec(),
                    expires: self.wall_expiry(message.meta.expires),
                },
                quota: self.shared.config.retained_quota,
            },
        }
    }

    /// Converts a stored wall-clock expiry to monotonic time.
    pub(super) fn monotonic_expiry(
        &self,
        expires: Option<quorate_model::ids::Timestamp>,
    ) -> MonotonicTime {
        expires.map_or(MonotonicTime::NEVER, |expires| {
            self.now
                .plus_millis(expires.millis_since(self.shared.clock.wall_now()))
        })
    }

    /// Converts a monotonic expiry to wall-clock time for storage.
    pub(super) fn wall_expiry(
        &self,
        expires: MonotonicTime,
    ) -> Option<quorate_model::ids::Timestamp> {
        let remaining_ms = self.now.millis_until(expires);
        (expires != MonotonicTime::NEVER)
            .then(|| self.shared.clock.wall_now().plus_millis(remaining_ms))
    }
}
