//! Delivers messages to the sessions of this node.
//!
//! A *target* is one session that is to receive a message, and to *dispatch* a message is to pass
//! it to another reactor. Every message for a session, whether live, retained or from the log, goes
//! through [`DeliveryHandler::deliver_to_session`].

mod broadcasts;
mod contest_shares;
mod contests;
mod copies;
mod dispatch;
mod members;

use std::collections::BTreeSet;
use std::mem;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub(crate) use broadcasts::{Broadcast, Broadcasts};
use contest_shares::Audience;
use contests::Contests;
pub(crate) use contests::{Contest, LastCopy, StoredValue};
pub(crate) use copies::StoredAt;
use copies::StoredCopies;
use dispatch::DispatchBuffers;
pub(crate) use members::{report_queue, set_connection};
use quorate_model::retained::QoS;
use quorate_model::tenant;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{
    Delivery, DeliveryLease, DeliveryOutcome, DeliverySource, DropReason, GroupIdentity,
    GroupNumber, Input, LogPosition, Output, Redispatch,
};

use crate::internode::proposals::Writer;
use crate::messaging::authorization;
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::mailbox::{Path, ReactorEvent, Recipient};
use crate::state::routing::{
    GroupSelection, Recipients, RedispatchReason, RemoteMember, Router, RouterCache,
};
use crate::state::session::{LogStamp, Loss, Sessions, Target};
use crate::state::turn::{Effect, Turn};
use crate::telemetry::incidents::{DeliveryFailure, Occurrence};
use crate::telemetry::trace::{Subject, TraceKind};
use crate::util::ids::{ReactorNumber, SessionHandle, SessionKey};

/// Limits how many members of a shared-subscription group are tried for one message. If all their
/// queues are full and the message is not from the log, as many attempts follow in which a member
/// may use its *reserve*: its queue may grow to `RESERVE_FACTOR` times its limits.
const MAX_MEMBER_ATTEMPTS: u8 = 16;
/// A broadcast is routed, and its large outputs are written, this many subscribers at a time.
const MAX_SLICE_TARGETS: usize = 256;
/// A session with more subscriptions may be in so many groups that it is cheaper to copy a message
/// than to check it for each.
const MAX_UNCACHED_FILTERS: usize = 16;
/// A delivery may hash its topic, and compare it with ACL rules. This much takes one unit of work.
pub(crate) const DELIVERED_TOPIC_BYTES_PER_WORK: usize = 1_024;

pub(crate) struct LocalDelivery {
    reactor: ReactorNumber,
    router_cache: RouterCache,
    /// The result of the latest routing, until it is delivered.
    recipients: Recipients,
    broadcasts: Broadcasts<Path>,
    dispatches: DispatchBuffers,
    copies: StoredCopies,
    contests: Contests,
    /// Sessions that dropped a QoS 1 or 2 message because their queue was full. Their clients are
    /// disconnected, so that they notice the loss.
    overflowed: Vec<SessionHandle>,
    /// The groups whose overflow has been announced to all reactors in this turn.
    overflowed_groups: BTreeSet<GroupNumber>,
}

impl LocalDelivery {
    pub(crate) fn new(reactor: ReactorNumber, reactor_count: usize) -> Self {
        Self {
            reactor,
            router_cache: Router::new_cache(),
            recipients: Recipients::default(),
            broadcasts: Broadcasts::default(),
            dispatches: DispatchBuffers::new(reactor_count),
            copies: StoredCopies::default(),
            contests: Contests::default(),
            overflowed: Vec::new(),
            overflowed_groups: BTreeSet::new(),
        }
    }

    pub(crate) const fn router_cache(&mut self) -> &mut RouterCache {
        &mut self.router_cache
    }

    pub(crate) const fn broadcasts(&self) -> &Broadcasts<Path> {
        &self.broadcasts
    }

    pub(crate) const fn copies(&mut self) -> &mut StoredCopies {
        &mut self.copies
    }

    pub(crate) const fn contests(&mut self) -> &mut Contests {
        &mut self.contests
    }

    /// The path of a message that this reactor publishes, or passes on to a group.
    pub(crate) const fn own_path(&self) -> Path {
        Path::Live {
            writer: Writer::Local,
            lane: self.reactor.0,
        }
    }

    pub(crate) const fn dispatches(&mut self) -> &mut DispatchBuffers {
        &mut self.dispatches
    }

    /// Finds the message's recipients on this node, and returns whether there are any. Release the
    /// router's lock, then call [`DeliveryHandler::deliver_routed`].
    pub(crate) fn route(
        &mut self,
        router: &Router,
        message: &MessageRef<'_>,
        groups: GroupSelection<'_>,
        sessions: &mut Sessions,
    ) -> bool {
        let cache = &mut self.router_cache;
        let recipients = &mut self.recipients;
        router.route(message, groups, self.reactor, cache, sessions, recipients);
        recipients.is_matched()
    }

    /// Like [`Self::route`], but chooses one local member of `group` as the only recipient. `lease`
    /// tracks the delivery if the message came from the log.
    pub(crate) fn route_to_group(
        &mut self,
        router: &Router,
        message: &MessageRef<'_>,
        group: GroupNumber,
        lease: Option<Arc<DeliveryLease>>,
    ) {
        router.route_to_group(group, message, self.reactor, &mut self.recipients);
        if let Some(lease) = lease {
            // From here on only the recipients hold the lease.
            self.recipients.attach_lease(&lease);
        }
    }

    pub(crate) fn take_overflowed(&mut self) -> Vec<SessionHandle> {
        self.overflowed_groups.clear();
        mem::take(&mut self.overflowed)
    }
}

/// The most subscribers of one filter in a slice of a broadcast.
pub(crate) fn slice_targets(shared: &Shared) -> usize {
    MAX_SLICE_TARGETS.min(shared.config.slices.deliveries.get())
}

pub(crate) struct DeliveryHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
}

impl DeliveryHandler<'_> {
    /// Delivers to the recipients that [`LocalDelivery::route`] has found.
    pub(crate) fn deliver_routed(&mut self, message: &MessageRef<'_>) {
        self.deliver_routed_from(message, self.delivery.own_path());
    }

    /// Like [`Self::deliver_routed`], but pauses a `publisher` that adds to too many broadcasts.
    pub(crate) fn deliver_published(
        &mut self,
        message: &MessageRef<'_>,
        publisher: Option<SessionKey>,
    ) {
        let is_broadcast = self.delivery.recipients.is_broadcast;
        self.deliver_routed(message);
        if is_broadcast
            && self.delivery.broadcasts.is_congested()
            && let Some(publisher) = publisher
        {
            self.sessions.pause_publisher(publisher, self.connections);
        }
    }

    /// Like [`Self::deliver_routed`], for a message that this reactor has not published.
    pub(crate) fn deliver_routed_from(&mut self, message: &MessageRef<'_>, path: Path) {
        let mut recipients = mem::take(&mut self.delivery.recipients);
        if !self.delivery.broadcasts.is_empty() {
            for target in &recipients.targets {
                self.bring_up_to_date(target.session);
            }
        }
        let mailboxes = &self.shared.mailboxes;
        for reactor in mem::take(&mut recipients.other_reactors) {
            let dispatches = &mut self.delivery.dispatches;
            dispatches.add(reactor, message, Recipient::Subscribers(path), mailboxes);
        }
        self.fan_out(message, path, &mut recipients);
        if mem::take(&mut recipients.is_broadcast) {
            self.delivery.broadcasts.push(message, path);
            self.turn
                .add_work(self.shared.config.slices.direct_targets.get());
        }
        self.delivery.recipients = recipients;
    }

    fn fan_out(&mut self, message: &MessageRef<'_>, path: Path, recipients: &mut Recipients) {
        if message.meta.retain {
            let targets = recipients.targets.iter();
            let non_shared = targets.filter(|target| target.source.group().is_none());
            self.track_retained(message, path, non_shared.map(|target| target.session));
        }
        let start = self.connections.start_fan_out();
        self.deliver_all(message, recipients);
        self.connections.end_fan_out(start);
    }

    /// Delivers the next slice of the oldest live broadcast. Returns false if there is none.
    pub(crate) fn advance_broadcast(&mut self) -> bool {
        let Some((broadcast, first)) = self.delivery.broadcasts.oldest() else {
            return false;
        };
        let message = MessageRef::from_shared(&broadcast.message);
        let mut recipients = mem::take(&mut self.delivery.recipients);
        let router = self.shared.router.read();
        let next = router.route_slice(
            &message,
            self.turn.addr(first),
            slice_targets(self.shared),
            &mut self.delivery.router_cache,
            self.sessions,
            &mut recipients,
        );
        self.turn.add_work(1 + recipients.targets.len());
        router.remove_logged_targets(&message, &mut recipients);
        drop(router);
        recipients.targets.retain(|target| {
            let passed = &mut self.sessions[target.session].passed_broadcast;
            mem::replace(passed, broadcast.number.max(*passed)) < broadcast.number
        });
        self.turn
            .add_work(recipients.targets.len() * (broadcast.work_per_target() - 1));
        let start = self.connections.start_fan_out();
        self.fan_out(&message, broadcast.origin, &mut recipients);
        self.connections.end_broadcast_slice(start);
        self.delivery.recipients = recipients;
        let was_congested = self.delivery.broadcasts.is_congested();
        self.delivery.broadcasts.advance(next);
        if was_congested && !self.delivery.broadcasts.is_congested() {
            self.turn.emit(Effect::ResumePublishers);
        }
        true
    }

    /// Gives the session the live broadcasts that have yet to reach it. Must precede whatever would
    /// otherwise overtake them: another message, a change of its subscriptions or its disconnect.
    #[inline]
    pub(crate) fn bring_up_to_date(&mut self, session: SessionKey) {
        if !self.delivery.broadcasts.is_empty() {
            self.deliver_pending_broadcasts(session);
        }
    }

    fn deliver_pending_broadcasts(&mut self, session: SessionKey) {
        let mut recipients = Recipients::default();
        while let Some(broadcast) = self
            .delivery
            .broadcasts
            .next_for(&mut self.sessions[session].passed_broadcast)
        {
            let message = MessageRef::from_shared(&broadcast.message);
            let addr = self.turn.addr(session);
            let cache = &mut self.delivery.router_cache;
            let router = self.shared.router.read();
            router.route_to(&message, addr, cache, self.sessions, &mut recipients);
            router.remove_logged_targets(&message, &mut recipients);
            drop(router);
            self.turn.add_work(1);
            self.fan_out(&message, broadcast.origin, &mut recipients);
        }
    }

    /// Records that the non-shared subscriptions of `sessions` get this message, if it is retained.
    #[inline]
    pub(crate) fn track_retained(
        &mut self,
        message: &MessageRef<'_>,
        path: Path,
        sessions: impl IntoIterator<Item = SessionKey, IntoIter: Clone>,
    ) {
        let sessions = sessions.into_iter();
        let contests = &mut self.delivery.contests;
        if message.meta.retain
            && let Some(audience) = Audience::of(sessions.clone())
            && let Some(copy) = contests.observe(message, path, audience, self.turn)
        {
            // Only a fenced node sends QoS 0 messages ahead of the queued ones.
            let may_overtake = self.turn.is_fenced() && message.meta.qos == QoS::AtMostOnce;
            for session in sessions {
                let mut copy = copy;
                if may_overtake && self.sessions[session].session.queued_messages() > 0 {
                    copy.last_copy.payload_hash = None;
                }
                contests.record(copy, self.sessions.handle(session));
            }
        }
    }

    /// Delivers a message that is not forwarded to other nodes.
    pub(crate) fn deliver_locally(&mut self, message: &MessageRef<'_>) {
        let groups = GroupSelection::AllExcept(&[]);
        self.delivery
            .route(&self.shared.router.read(), message, groups, self.sessions);
        self.deliver_routed(message);
    }

    /// Delivers a message from another reactor to this reactor's subscribers. Groups are skipped,
    /// because the sender has already chosen a member of each.
    pub(crate) fn deliver_dispatched(&mut self, message: &MessageRef<'_>, path: Path) {
        self.shared.router.read().route_dispatched(
            message,
            self.turn.reactor(),
            &mut self.delivery.router_cache,
            self.sessions,
            &mut self.delivery.recipients,
        );
        self.deliver_routed_from(message, path);
    }

    /// Delivers to the targets on this reactor, and dispatches the message to the chosen members on
    /// other reactors.
    fn deliver_all(&mut self, message: &MessageRef<'_>, recipients: &mut Recipients) {
        self.turn.add_work(recipients.remote_members.len());
        let dispatches = &mut self.delivery.dispatches;
        let mailboxes = &self.shared.mailboxes;
        for RemoteMember {
            reactor,
            target,
            session_number,
        } in recipients.remote_members.drain(..)
        {
            let member = Recipient::GroupMember {
                target,
                session_number,
            };
            dispatches.add(reactor, message, member, mailboxes);
        }
        let work_per_target = 1 + message.topic.len() / DELIVERED_TOPIC_BYTES_PER_WORK;
        self.turn
            .add_work(recipients.targets.len() * work_per_target);
        for target in recipients.targets.drain(..) {
            self.deliver(message, target);
        }
    }

    /// Delivers to one session. If its queue is too full for a QoS 1 or 2 message, tries another
    /// group member, or else has the session, or its whole group, disconnected.
    pub(crate) fn deliver(&mut self, message: &MessageRef<'_>, mut target: Target) {
        if let DeliverySource::LoggedGroup(_, lease) = &target.source {
            let lease = Arc::clone(lease);
            return self.deliver_leased(message, target, &lease);
        }
        let outcome = self.deliver_to_session(message, &mut target, None);
        if outcome == DeliveryOutcome::Dropped(DropReason::TooLarge)
            && self.try_larger_member(message, &target)
        {
            return;
        }
        let is_reliable = message.meta.qos.min(target.qos) != QoS::AtMostOnce;
        if outcome == DeliveryOutcome::Dropped(DropReason::QueueFull) && is_reliable {
            let attempts = target.attempts + 1;
            let reason = match target.min_packet_bytes {
                Some(bytes) => RedispatchReason::TooLarge {
                    attempts,
                    min_packet_bytes: bytes.get() as usize,
                },
                None => RedispatchReason::QueueFull { attempts },
            };
            if self.try_other_member(message, &target, reason) {
                return;
            }
            match target.source.group() {
                // No other member is available, so try this one again with its reserve.
                Some(_) if target.attempts < MAX_MEMBER_ATTEMPTS => {
                    target.attempts = MAX_MEMBER_ATTEMPTS;
                    return self.deliver(message, target);
                }
                // If the message was too large for some members, those may well be keeping up, so
                // the next arm disconnects only this full one.
                Some(group) if target.min_packet_bytes.is_none() => self.disconnect_group(group),
                // Ending the session now would invalidate the message's list of recipients.
                Some(_) | None => self
                    .delivery
                    .overflowed
                    .push(self.sessions.handle(target.session)),
            }
        }
        if let DeliverySource::Group(group) = target.source
            && self.is_leaving_group(target.session, outcome)
        {
            let message = message.to_shared();
            return self
                .turn
                .emit(Effect::Redispatch(vec![Redispatch { group, message }]));
        }
        self.count_dropped(target.session, outcome);
        // If retained messages are still being sent for a new subscription, record whether this
        // newly published (*live*) message was sent to the client. If so, its retained copy is
        // skipped, so that the client does not get it twice.
        if message.meta.retain
            && let Some(entry) = self.sessions.get_mut(target.session)
            && let Some(replays) = &mut entry.retained_cursors
        {
            // A queued message may still be dropped, so it does not count as sent.
            if outcome == DeliveryOutcome::Sent {
                replays
                    .delivered_live
                    .record(message.topic, message.payload);
            } else {
                replays.delivered_live.record_dropped(message.topic);
            }
        }
    }

    /// Disconnects every local member of a group that loses a message, so that none of them stays
    /// connected without noticing the loss.
    fn disconnect_group(&mut self, group: &GroupIdentity) {
        if self.delivery.overflowed_groups.insert(group.number) {
            tracing::warn!(
                group = group.filter.as_str(),
                "disconnecting the members of a shared subscription: all their queues are full"
            );
            let mailboxes = &self.shared.mailboxes;
            mailboxes.broadcast(|| ReactorEvent::GroupOverflowed(group.number));
        }
    }

    /// Whether a member has dropped a message because a revocation is taking it out of its group: a
    /// pending `Effect` is about to suspend its subscription or close its connection.
    fn is_leaving_group(&self, session: SessionKey, outcome: DeliveryOutcome) -> bool {
        match outcome {
            DeliveryOutcome::Dropped(DropReason::NotAuthorized) => true,
            DeliveryOutcome::Dropped(DropReason::Offline) => {
                self.sessions[session].connection.is_some()
            }
            _ => false,
        }
    }

    /// Delivers a leased message to the member `target`. If neither that member nor a fallback
    /// member takes the message, the lease is dropped and the message returns to the group.
    fn deliver_leased(
        &mut self,
        message: &MessageRef<'_>,
        mut target: Target,
        lease: &DeliveryLease,
    ) {
        if self.sessions[target.session].connection.is_none() {
            // The member is offline; without an ack, the message returns to the group.
            return;
        }
        let outcome = self.deliver_to_session(message, &mut target, None);
        let is_full = outcome == DeliveryOutcome::Dropped(DropReason::QueueFull);
        if is_full {
            lease.mark_queue_full();
        }
        let reason = RedispatchReason::LoggedMessageRefused {
            attempts: target.attempts + 1,
        };
        if is_full && self.try_other_member(message, &target, reason) {
            return;
        }
        // Whether to ack now, because no acknowledgement will come from the client.
        let is_finished = match outcome {
            DeliveryOutcome::Sent => message.meta.qos.min(target.qos) == QoS::AtMostOnce,
            DeliveryOutcome::Dropped(DropReason::Expired) => true,
            DeliveryOutcome::Dropped(DropReason::TooLarge) => {
                // A member whose queue was full may accept the message later.
                if self.try_larger_member(message, &target) || lease.hit_full_queue() {
                    return;
                }
                if !lease.is_last_attempt() && self.leaders_reassign_oversized() {
                    return lease.reject(ReasonCode::PacketTooLarge);
                }
                true
            }
            // Without an ack, the message returns to the group and is delivered later.
            DeliveryOutcome::Dropped(
                DropReason::QueueFull | DropReason::Offline | DropReason::NotAuthorized,
            ) => return,
            // A queued message keeps its lease until it has been delivered. `Duplicate` (already
            // received) and `Deferred` (left in the log) arise only if a log position is given.
            DeliveryOutcome::Queued | DeliveryOutcome::Duplicate | DeliveryOutcome::Deferred => {
                false
            }
        };
        if is_finished {
            lease.ack();
        }
        self.count_dropped(target.session, outcome);
    }

    /// A leader on 0.3 would ignore the report of a message that is too large for this node.
    fn leaders_reassign_oversized(&self) -> bool {
        let mut is_version_3 = false;
        let control = &self.shared.control;
        control.view(&mut |view| is_version_3 = view.cluster_version() < 4);
        !is_version_3
    }

    /// Like [`Self::try_other_member`], for a message that is too large for `failed`. The exact
    /// size of the packet depends on the member, so the next one may refuse it too.
    #[cold]
    fn try_larger_member(&mut self, message: &MessageRef<'_>, failed: &Target) -> bool {
        let negotiated = self.sessions[failed.session].session.negotiated();
        let above_limit = (negotiated.max_packet_bytes as usize).saturating_add(1);
        let topic = tenant::plain(message.topic);
        let content_bytes = topic.len() + message.properties.len() + message.payload.len();
        let reason = RedispatchReason::TooLarge {
            attempts: failed.attempts + 1,
            min_packet_bytes: content_bytes.max(above_limit),
        };
        self.try_other_member(message, failed, reason)
    }

    /// If `failed` is a group member, delivers to another member on this node instead. Returns
    /// whether one was found within the limit on attempts.
    pub(crate) fn try_other_member(
        &mut self,
        message: &MessageRef<'_>,
        failed: &Target,
        reason: RedispatchReason,
    ) -> bool {
        let max_attempts = match reason {
            RedispatchReason::QueueFull { .. } => 2 * MAX_MEMBER_ATTEMPTS,
            // After the last attempt for a full queue, the message must still find a member that
            // accepts its size.
            RedispatchReason::TooLarge { .. } => 3 * MAX_MEMBER_ATTEMPTS,
            _ => MAX_MEMBER_ATTEMPTS,
        };
        let Some(group) = failed
            .group_number()
            .filter(|_| failed.attempts < max_attempts)
        else {
            return false;
        };
        let mut fallback = Recipients::default();
        let excluded = self.turn.addr(failed.session);
        let router = self.shared.router.read();
        router.route_to_fallback_member(
            group,
            excluded,
            reason,
            message,
            self.turn.reactor(),
            &mut fallback,
        );
        drop(router);
        if let Some(lease) = failed.source.lease() {
            fallback.attach_lease(lease);
        }
        let has_fallback = fallback.is_matched();
        self.deliver_all(message, &mut fallback);
        has_fallback
    }

    /// The one place where a message is passed to a session. `stamp` is its position and time in
    /// the message log, if the session reads it from there. Unless another member gets the message
    /// instead, pass the outcome to `count_dropped`.
    pub(crate) fn deliver_to_session(
        &mut self,
        message: &MessageRef<'_>,
        target: &mut Target,
        stamp: Option<LogStamp>,
    ) -> DeliveryOutcome {
        // A client that is being disconnected gets no message: its session queues or defers it.
        authorization::refresh(
            target.session,
            self.sessions,
            self.connections,
            self.shared,
            self.turn,
        );
        self.deliver_refreshed(message, target, stamp)
    }

    /// Continues `deliver_to_session`, for a caller that has just refreshed the permissions itself
    /// and relies on their staying the same.
    #[inline]
    pub(crate) fn deliver_refreshed(
        &mut self,
        message: &MessageRef<'_>,
        target: &mut Target,
        stamp: Option<LogStamp>,
    ) -> DeliveryOutcome {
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
                    .source
                    .lease()
                    .is_some_and(|lease| lease.is_redelivery());
        let qos = message.meta.qos.min(target.qos);
        let session = target.session;
        let entry = &mut self.sessions[session];
        let client = entry.session.client_id();
        let may_receive = if entry.filters.len() > MAX_UNCACHED_FILTERS {
            entry.access.may_receive_cached(client, message, target)
        } else {
            entry.access.may_receive(client, message.topic, target)
        };
        self.turn.add_work(entry.access.take_work());
        if !may_receive {
            if let Some(stamp) = stamp.filter(|_| may_be_duplicate && qos == QoS::ExactlyOnce) {
                entry.session.release_unsent(stamp.position);
                self.sessions
                    .notify(session, Input::Writable, self.connections, self.turn);
            }
            let outcome = DeliveryOutcome::Dropped(DropReason::NotAuthorized);
            self.trace(session, message, outcome);
            let occurrence = Occurrence::once(message.topic, "");
            self.sessions
                .record_incident(session, DeliveryFailure::Denied, occurrence);
            return outcome;
        }
        if message.meta.retain
            && stamp.is_none_or(|stamp| stamp.position.shard != LogPosition::REPLAY_SHARD)
            && let Some(window) = entry.replay_window()
        {
            window.mark_overtaken(message.topic);
        }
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
        let session_log = stamp.map(|stamp| DeliverySource::SessionLog(stamp.position));
        let delivery = Delivery {
            message,
            qos,
            retain: message.meta.retain && target.retain_as_published,
            subscription_ids,
            source: session_log.as_ref().unwrap_or(&target.source),
            // The DUP flag must not be set on QoS 0 messages.
            is_redelivery: may_be_duplicate && qos != QoS::AtMostOnce,
        };
        let input = Input::Delivery(delivery);
        let now = self.turn.now();
        let has_reserve = matches!(target.source, DeliverySource::Group(_));
        let output = if has_reserve && target.attempts >= MAX_MEMBER_ATTEMPTS {
            self.sessions
                .drive_with_reserve(session, input, self.connections, now)
        } else {
            self.sessions.drive(session, input, self.connections, now)
        };
        let Output::Delivered {
            outcome,
            dropped: evicted,
        } = output
        else {
            panic!("session must answer a delivery with Output::Delivered");
        };
        if matches!(outcome, DeliveryOutcome::Sent | DeliveryOutcome::Queued) {
            self.turn.counters().delivered += 1;
            if let Some(group) = target.source.group() {
                group.delivered.fetch_add(1, Ordering::Relaxed);
            }
        }
        if outcome != DeliveryOutcome::Sent {
            self.trace(session, message, outcome);
            if outcome == DeliveryOutcome::Dropped(DropReason::TooLarge) {
                self.record_oversized(session, message);
            }
        }
        if evicted > 0 {
            self.sessions.record_loss(session, Loss::QueueFull, evicted);
        }
        if target.source.group().is_some() {
            let addr = self.turn.addr(target.session);
            let entry = &mut self.sessions[target.session];
            members::report_delivery(self.shared, addr, entry, now);
        }
        outcome
    }

    /// Traces a delivery that sent no packet.
    fn trace(&self, session: SessionKey, message: &MessageRef<'_>, outcome: DeliveryOutcome) {
        if !self.shared.tracer.is_active() {
            return;
        }
        let entry = &self.sessions[session];
        let (kind, detail) = match (outcome, entry.connection) {
            (DeliveryOutcome::Sent | DeliveryOutcome::Duplicate, _) => return,
            (DeliveryOutcome::Dropped(reason), _) => (
                TraceKind::Dropped,
                Loss::from_drop(reason).map_or("offline", Loss::name),
            ),
            (DeliveryOutcome::Queued | DeliveryOutcome::Deferred, None) => {
                (TraceKind::Queued, "the client is offline")
            }
            (DeliveryOutcome::Queued, Some(_)) => (
                TraceKind::Queued,
                "the client has yet to read or acknowledge earlier messages",
            ),
            (DeliveryOutcome::Deferred, Some(_)) => (
                TraceKind::Queued,
                "the queue is full; kept in the message log",
            ),
        };
        let subject = Subject::message(Some(entry.session.client_id()), message);
        self.shared
            .tracer
            .record(kind, subject, || detail.to_owned());
    }

    #[cold]
    fn record_oversized(&mut self, session: SessionKey, message: &MessageRef<'_>) {
        let limit = self.sessions[session].session.negotiated().max_packet_bytes;
        let bytes = message.payload.len();
        let detail = format!("payload of {bytes} bytes; the client's limit is {limit} per packet");
        let occurrence = Occurrence::once(message.topic, &detail);
        self.sessions
            .record_incident(session, DeliveryFailure::TooLarge, occurrence);
    }

    #[inline]
    pub(crate) fn count_dropped(&mut self, session: SessionKey, outcome: DeliveryOutcome) {
        if let DeliveryOutcome::Dropped(reason) = outcome
            && let Some(loss) = Loss::from_drop(reason)
        {
            self.sessions.count_loss(session, loss);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::topic::filter::TopicFilter;
    use quorate_mqtt::packet::{RetainHandling, SubscriptionOptions};

    use super::*;
    use crate::runtime::fixture::{Fixture, message};
    use crate::state::routing::Subscriber;

    /// Subscribes two sessions to `filter` and delivers `count` messages. Returns the length of
    /// each session's queue, and the number of sessions and groups that overflowed.
    fn deliver(filter: &str, count: usize) -> ([usize; 2], usize) {
        let mut fixture = Fixture::new();
        let keys = ["a", "b"].map(|client| fixture.session(client));
        let Fixture {
            shared,
            turn,
            sessions,
            connections,
        } = &mut fixture;
        let options = SubscriptionOptions {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::Never,
        };
        for key in keys {
            let subscriber = Subscriber {
                addr: turn.addr(key),
                subscription_id: None,
                options,
                logged_since: Subscriber::LIVE,
            };
            let number = sessions.handle(key).number;
            let filter = TopicFilter::new(filter).unwrap();
            shared.router.write().subscribe(subscriber, number, &filter);
        }
        let delivery = &mut LocalDelivery::new(turn.reactor(), 1);
        let message = message(QoS::AtLeastOnce, b"");
        for _ in 0..count {
            let groups = GroupSelection::AllExcept(&[]);
            assert!(delivery.route(&shared.router.read(), &message, groups, sessions));
            DeliveryHandler {
                shared,
                turn,
                connections,
                sessions,
                delivery,
            }
            .deliver_routed(&message);
        }
        let queued = keys.map(|key| sessions[key].session.queued_messages());
        let groups = delivery.overflowed_groups.len();
        (queued, groups + delivery.take_overflowed().len())
    }

    #[test]
    fn session_that_loses_a_qos_1_message_is_marked_for_disconnection() {
        assert_eq!(deliver("t", 1), ([1, 1], 0));
        assert_eq!(deliver("t", 2), ([1, 1], 2));
    }

    #[test]
    fn group_overflows_once_and_only_when_every_reserve_is_full() {
        assert_eq!(deliver("$share/g/t", 2), ([1, 1], 0));
        assert_eq!(deliver("$share/g/t", 8), ([4, 4], 0));
        assert_eq!(deliver("$share/g/t", 10), ([4, 4], 1));
    }
}
