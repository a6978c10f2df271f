//! Handles SUBSCRIBE and UNSUBSCRIBE.
//!
//! A subscription enters the router at once. Its SUBACK waits until the cluster has committed the
//! route and, for a persistent session, the subscription itself, and then until these are
//! *visible*: every serving node has applied them, or is suspended or down. A subscription that is
//! still waiting after `Timing::failover_timeout` is refused.
//!
//! The matching retained messages are replayed from the view after the SUBACK. The view must
//! include every retained message that was committed before the SUBSCRIBE, so a subscription that
//! needs no command of its own waits for a *barrier*, a command that changes nothing.
//!
//! A subscription is removed from this node at once, and a persistent session's UNSUBACK waits
//! until it has been removed from the cluster state.
//!
//! A persistent session's unshared QoS 1 and 2 subscriptions are *logged*: they get their messages
//! from the message log instead of *live*, as they are published.
//!
//! See `docs/design/subscription-visibility.md` for the protocol and its invariants.

mod admission;
mod objects;
mod pending;
mod routes;
mod slices;

use std::collections::HashMap;
use std::mem;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use foldhash::fast::RandomState;
use pending::{
    OpenRequests, PendingFilter, PendingSubscribe, PendingSubscribes, PendingUnsubscribe, Stage,
    Wait, requests_retained,
};
use quorate_model::ids::Revision;
use quorate_model::object::{OFFSET_PROPERTY, subscribed_filter};
use quorate_model::retained::QoS;
use quorate_model::session::SubscriptionRequest;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::{
    Diagnostics, FilterRequest, Packet, ReasonCodes, SubAck, Subscribe, UnsubAck, Unsubscribe,
};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::time::MonotonicTime;
pub(crate) use routes::{
    drop_unused_routes, record_route, remove_from_router, restore_subscription, resync_route,
};
use slices::{Change, FILTERS_PER_SLICE, Remainder};

use crate::internode::proposals::{Continuation, FilterSlot, Unsubscription};
use crate::messaging::authorization::{self, Denied};
use crate::messaging::delivery::LocalDelivery;
use crate::messaging::retained::{ReplayHandler, Replays};
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::mailbox::ReactorEvent;
use crate::state::routing::Subscriber;
use crate::state::session::Sessions;
use crate::state::session::trace_packet;
use crate::state::turn::{Effect, ObjectChange, Timer, Turn};
use crate::telemetry::incidents::{Occurrence, RequestFailure};
use crate::telemetry::trace::TraceKind;
use crate::util::ids::{ConnectionKey, SessionHandle, SessionKey};
use crate::util::{Slab, handler};

/// The subscription changes of one reactor that the cluster has yet to confirm.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    subscribes: PendingSubscribes,
    unsubscribes: Slab<PendingUnsubscribe>,
    open_requests: OpenRequests,
    seeks: objects::Seeks,
    remainders: HashMap<ConnectionKey, Remainder, RandomState>,
    /// The SUBSCRIBEs that share the barrier proposed at the end of this turn.
    barrier_waiters: Vec<u32>,
    /// The deadline of the earliest `Timer::Subscribe` that has not fired.
    timer_deadline: Option<MonotonicTime>,
    /// The lowest revision for which a `VisibilityWaitEnded` event is due.
    awaited_revision: Option<Revision>,
    /// Removals to propose again when the retry timer fires.
    retries: Vec<Unsubscription>,
}

impl Subscriptions {
    pub(crate) const fn needs_barrier(&self) -> bool {
        !self.barrier_waiters.is_empty()
    }

    /// Proposes one barrier for all the SUBSCRIBEs of this turn that need one.
    pub(crate) fn propose_barrier(&mut self, turn: &mut Turn) {
        if self.needs_barrier() {
            let waiters = mem::take(&mut self.barrier_waiters);
            turn.propose(Command::Barrier, Continuation::Barrier(waiters));
        }
    }
}

/// Remembers the refused filters of a SUBSCRIBE for its client's diagnosis.
fn record_refusals(pending: &PendingSubscribe, sessions: &mut Sessions) {
    // The Reason String is about the first filter that a stream or queue refused.
    let mut reason_string = pending.reason_string.as_deref();
    for refused in pending.filters.iter().filter(|filter| !filter.is_granted()) {
        if !sessions.contains(pending.session) {
            return;
        }
        let reason = ReasonCode::from_byte(refused.reason_code);
        let failure = match reason {
            Some(ReasonCode::NotAuthorized) => RequestFailure::SubscriptionDenied,
            _ => RequestFailure::SubscriptionRefused,
        };
        let general = match reason {
            Some(ReasonCode::NotAuthorized) => "",
            Some(ReasonCode::QuotaExceeded) => "over a quota, or a limit on subscriptions",
            Some(ReasonCode::TopicFilterInvalid) => "the filter is invalid, reserved or too deep",
            Some(ReasonCode::SharedSubscriptionsNotSupported) => "mqtt.shared_subscription is off",
            Some(ReasonCode::WildcardSubscriptionsNotSupported) => {
                "mqtt.wildcard_subscription is off"
            }
            _ => "the cluster did not confirm it",
        };
        let is_by_object =
            refused.filter.is_for_object() && reason != Some(ReasonCode::QuotaExceeded);
        let detail = reason_string.take_if(|_| is_by_object).unwrap_or(general);
        let filter = subscribed_filter(&refused.filter);
        let occurrence = Occurrence::once(&filter, detail);
        sessions.record_incident(pending.session.key, failure, occurrence);
    }
}

pub(crate) struct SubscribeHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) replays: &'a mut Replays,
    pub(crate) subscriptions: &'a mut Subscriptions,
}

impl SubscribeHandler<'_> {
    pub(crate) fn on_subscribe(
        &mut self,
        connection: ConnectionKey,
        session: SessionKey,
        subscribe: &Subscribe<'_>,
    ) {
        if !authorization::refresh(
            session,
            self.sessions,
            self.connections,
            self.shared,
            self.turn,
        ) {
            return;
        }
        self.connections.begin_subscription_change(connection);
        let timeout_ms = self.shared.config.timing.failover_timeout.as_millis() as u64;
        let mut properties = subscribe.user_properties.iter();
        let stream_start = properties.find(|(name, _)| *name == OFFSET_PROPERTY);
        let slot = self.subscriptions.subscribes.insert(PendingSubscribe {
            session: self.sessions.handle(session),
            is_persistent: self.sessions[session].persistent.is_some(),
            connection,
            packet_id: subscribe.packet_id,
            subscription_id: subscribe.subscription_id,
            stream_start: stream_start.map(|(_, start)| start.parse()),
            reason_string: None,
            filter_count: subscribe.requests.iter().count(),
            filters: Vec::new(),
            // Stands for the filters that have not been handled yet.
            pending_commands: 1,
            // The barrier follows the last slice, so a timeout before that must not skip it.
            awaits_barrier: true,
            stage: Stage::Committing,
            deadline: self.turn.now().plus_millis(timeout_ms),
            wait: None,
        });
        let bytes = self.subscriptions.subscribes.get_mut(slot).memory_size();
        self.connections.charge_subscribe(connection, bytes);
        let mut requests = subscribe.requests.iter();
        for request in requests.by_ref().take(FILTERS_PER_SLICE) {
            self.add_filter(session, slot, &request);
        }
        // Bounds the work of the SUBACK, which refuses the further filters without a look at them.
        let rest = requests.take(self.sessions.limits().max_subscriptions);
        let rest = rest.map(|request| (request.filter, Some(request.options)));
        if self.defer_filters(connection, Change::Subscribe(slot), rest) {
            // Starts the timeout.
            self.advance(slot);
        } else {
            self.on_last_slice(slot);
        }
    }

    fn add_filter(&mut self, session: SessionKey, subscribe: u32, request: &FilterRequest<'_>) {
        let pending = self.subscriptions.subscribes.get_mut(subscribe);
        let subscription_id = pending.subscription_id;
        let filter = pending.filters.len();
        let connection = pending.connection;
        let slot = FilterSlot { subscribe, filter };
        let mut filter = self.add_subscription(session, request, subscription_id, slot);
        if filter.is_granted() {
            filter.is_open = true;
            let request = (self.sessions.handle(session), filter.filter.clone());
            let open_requests = &mut self.subscriptions.open_requests;
            open_requests.open(request, filter.survives_rejection);
        }
        self.connections
            .charge_subscribe(connection, filter.memory_size());
        self.subscriptions.subscribes.push_filter(subscribe, filter);
    }

    /// Continues a SUBSCRIBE to which no more filters will be added.
    fn on_last_slice(&mut self, slot: u32) {
        let mut filters = self.subscriptions.subscribes.get_mut(slot).filters.iter();
        let lacks_barrier =
            filters.any(|filter| filter.wants_retained() && !filter.has_own_barrier);
        let awaits_barrier = lacks_barrier && self.may_miss_retained();
        if awaits_barrier {
            self.subscriptions.barrier_waiters.push(slot);
        }
        let pending = self.subscriptions.subscribes.get_mut(slot);
        pending.awaits_barrier = awaits_barrier;
        pending.pending_commands -= 1;
        self.advance(slot);
    }

    /// Whether the view may lack a retained message that was published before now. In a cluster of
    /// one node, the view has every commit, so only an uncommitted retain command can be missing.
    fn may_miss_retained(&self) -> bool {
        if self.shared.proposals.has_pending_retains() || self.shared.peers.has_peers() {
            return true;
        }
        let mut is_only_member = false;
        let control = &self.shared.control;
        control.view(&mut |view| is_only_member = view.members().nth(1).is_none());
        !is_only_member
    }

    /// The form in which a valid filter of the session's client is kept. `None` if the prefix of
    /// its tenant makes it too long.
    fn stored_filter(&self, session: SessionKey, requested: &str) -> Option<TopicFilter> {
        let entry = &self.sessions[session];
        let filter = TopicFilter::in_tenant(entry.access.identity().tenant, requested).ok()?;
        Some(entry.filters.stored_form(filter))
    }

    /// Adds one subscription and proposes the commands that it needs.
    fn add_subscription(
        &mut self,
        session: SessionKey,
        request: &FilterRequest<'_>,
        subscription_id: Option<NonZeroU32>,
        slot: FilterSlot,
    ) -> PendingFilter {
        let mut options = request.options;
        let Some(filter) = self.stored_filter(session, request.filter) else {
            let plain = TopicFilter::new(request.filter)
                .unwrap_or_else(|error| panic!("filter was validated by the session: {error}"));
            return PendingFilter::new(plain, options, ReasonCode::TopicFilterInvalid.byte());
        };
        // The deliveries would not match a subscription to the stored form itself.
        if subscribed_filter(&filter) != request.filter {
            return PendingFilter::new(filter, options, ReasonCode::TopicFilterInvalid.byte());
        }
        // A bridge is a client that is itself a broker. It must not get its own messages back, and
        // needs the original RETAIN flag to pass on.
        if self.sessions[session].session.negotiated().is_bridge {
            // No Local is not defined for shared subscriptions (MQTT-3.8.3-4).
            options.no_local = filter.share_group().is_none();
            options.retain_as_published = true;
        }
        options.qos = options.qos.min(self.sessions.limits().max_qos);
        let is_persistent = self.sessions[session].persistent.is_some();
        if filter.share_group().is_some() && self.shared.log.open().is_some() {
            // Cap at QoS 1: a QoS 2 message could not go to another member if this client
            // disconnected in mid-exchange (MQTT-4.8.2-5).
            options.qos = options.qos.min(QoS::AtLeastOnce);
        }
        let is_for_object = filter.is_for_object();
        if is_for_object {
            options.qos = objects::granted_qos(&filter, options.qos);
        }
        let is_overloaded = self.is_overloaded(session, &filter, slot);
        let shared = self.shared;
        let entry = &mut self.sessions[session];
        let now = self.turn.now();
        authorization::trace(
            shared,
            entry,
            ("subscribe", filter.pattern()),
            |rules, client| rules.subscribe(client, &filter, options.qos),
        );
        let admitted = admission::admit(entry, (&filter, options.qos), is_overloaded, shared, now);
        let admitted = match admitted {
            Ok(()) if is_for_object => self.admit_to_object(session, (&filter, options.qos), slot),
            other => other.map(|()| None),
        };
        let entry = &mut self.sessions[session];
        self.turn.add_work(entry.access.take_work());
        let client = entry.session.client_id();
        let seek = match admitted {
            Ok(seek) => seek,
            Err(reason) => {
                if reason == ReasonCode::NotAuthorized {
                    authorization::report(
                        shared,
                        Denied::Subscribe,
                        client,
                        request.filter,
                        self.turn,
                    );
                }
                return PendingFilter::new(filter, options, reason.byte());
            }
        };
        entry.access.on_subscribed(client, &filter, options.qos);
        self.turn.add_work(entry.access.take_work());
        if let Some(seek) = seek {
            self.start_seek(seek);
        }
        // A logged subscription stays logged when its QoS is lowered to 0. Otherwise the messages
        // waiting for it in the log would be lost.
        let was_logged = is_persistent
            && self
                .shared
                .router
                .read()
                .is_logged(self.turn.addr(session), &filter);
        let needs_durability = is_persistent && options.qos != QoS::AtMostOnce && !is_for_object;
        let is_logged = was_logged || needs_durability && filter.share_group().is_none();
        let subscriber = Subscriber {
            addr: self.turn.addr(session),
            subscription_id,
            options,
            logged_since: if is_logged {
                // The earliest revision at which the subscription can commit. Messages published
                // before that are excluded.
                self.view_revision().next()
            } else {
                Subscriber::LIVE
            },
        };
        let handle = self.sessions.handle(session);
        // A persistent session's live subscriptions are stored in the cluster state too. A shared
        // one above QoS 0 is not logged for this session, but its messages are logged for the group
        // as a whole.
        if is_persistent && !is_logged {
            self.store_subscription(&filter, &subscriber, slot);
        }
        let mut router = self.shared.router.write();
        let outcome = router.subscribe(subscriber, handle.number, &filter);
        let max_packet_bytes = self.sessions[session].session.negotiated().max_packet_bytes;
        router.set_max_packet_bytes(self.turn.addr(session), max_packet_bytes);
        // A session that has unsent messages joins the group as a busy member.
        if self.sessions[session].busy_since.is_some() {
            router.set_busy(self.turn.addr(session), true);
        }
        // `outcome.is_last` means that this logged subscription has replaced the filter's last live
        // one on this node. Only live subscriptions need the route.
        if outcome.is_last {
            let filter = filter.clone();
            self.turn
                .propose(Command::RemoveRoute { filter }, Continuation::Nothing);
        }
        if is_logged {
            drop(router);
            self.store_subscription(&filter, &subscriber, slot);
            self.sessions[session].filters.insert(filter.clone());
            return PendingFilter {
                existed: outcome.existed,
                pending_commands: 1,
                // A previous non-logged subscription has already been replaced, so it ends if the
                // cluster rejects this one.
                survives_rejection: was_logged,
                has_own_barrier: true,
                is_logged,
                ..PendingFilter::new(filter, options, options.qos as u8)
            };
        }
        // `is_first` means that this is the filter's first live subscription on this node. An
        // `AddRoute` that is in flight may still be rejected, so no subscription can rely on it.
        let is_route_unconfirmed =
            outcome.is_first || self.shared.proposals.is_route_pending(&filter);
        // If the node is fenced, the cluster may have dropped its routes.
        let existing_route = if is_route_unconfirmed || self.turn.is_fenced() {
            None
        } else {
            routes::existing_route(&filter, options.qos, self.shared)
        };
        let needs_route_command = existing_route.is_none();
        if needs_route_command {
            // Propose under the router lock, so that a filter's `AddRoute` and `RemoveRoute`
            // commands are ordered like its first subscribe and last unsubscribe.
            let user = self.sessions[session].access.user();
            let command = routes::route_command(&router, filter.clone(), user);
            self.turn.propose(command, Continuation::Route(slot));
        }
        drop(router);
        if !outcome.existed {
            self.sessions[session].filters.insert(filter.clone());
        }
        if filter.share_group().is_some() {
            // The log may hold messages for the group that the new member can take.
            self.shared.mailboxes.notify_group_changed(&filter);
        }
        let route_revision = existing_route.unwrap_or_default();
        PendingFilter {
            existed: outcome.existed,
            pending_commands: usize::from(needs_route_command)
                + usize::from(is_persistent)
                + usize::from(seek.is_some()),
            survives_rejection: outcome.existed
                && !is_route_unconfirmed
                && route_revision <= self.shared.watermark(),
            has_own_barrier: needs_route_command,
            route_revision,
            ..PendingFilter::new(filter, options, options.qos as u8)
        }
    }

    fn view_revision(&self) -> Revision {
        let mut revision = Revision::default();
        let control = &self.shared.control;
        control.view(&mut |view| revision = view.revision());
        revision
    }

    /// Proposes the command that stores a persistent session's subscription in the cluster state.
    /// Call this before adding the filter to the session.
    fn store_subscription(
        &mut self,
        filter: &TopicFilter,
        subscriber: &Subscriber,
        slot: FilterSlot,
    ) {
        let entry = &mut self.sessions[subscriber.addr.session];
        let existed = entry.filters.contains(filter);
        let command = Command::Subscribe {
            client: entry.session.client_id().clone(),
            request: SubscriptionRequest {
                epoch: entry.epoch,
                subscription: subscriber.to_subscription(filter),
                wants_retained: requests_retained(filter, subscriber.options, existed),
            },
        };
        entry.propose(command, Continuation::Subscription(slot), self.turn);
    }

    /// Records why the cluster rejected a filter's command. The result itself follows.
    pub(crate) fn on_quota_exceeded(&mut self, slot: FilterSlot) {
        let pending = self.subscriptions.subscribes.get_mut(slot.subscribe);
        pending.filters[slot.filter].reason_code = ReasonCode::QuotaExceeded.byte();
    }

    /// Handles the result of the `AddRoute` command for one filter of a pending SUBSCRIBE.
    /// `committed_at` is `None` if the command failed.
    pub(crate) fn on_route_result(&mut self, slot: FilterSlot, committed_at: Option<Revision>) {
        let pending = self.subscriptions.subscribes.get_mut(slot.subscribe);
        let pending_filter = &mut pending.filters[slot.filter];
        let filter = pending_filter.filter.clone();
        match committed_at {
            Some(revision) => {
                pending_filter.route_revision = revision;
                record_route(&filter, revision, self.shared);
            }
            None => pending_filter.refuse(),
        }
        if filter.share_group().is_some() {
            // The route may have made the group logged.
            self.shared.mailboxes.notify_group_changed(&filter);
        }
        self.finish_command(slot);
        self.shared.proposals.clear_pending_route(&filter);
    }

    /// Handles the result of storing a persistent session's subscription. `reply` is `None` if the
    /// outcome is unknown.
    pub(crate) fn on_subscription_result(
        &mut self,
        slot: FilterSlot,
        reply: Option<&Reply>,
        revision: Revision,
    ) {
        let pending = self.subscriptions.subscribes.get_mut(slot.subscribe);
        let pending_filter = &mut pending.filters[slot.filter];
        match reply {
            Some(Reply::Subscribed { since }) => {
                // For a repeated subscription, `since` is older than `revision`.
                pending_filter.stored_since = *since;
                pending_filter.stored_at = revision;
            }
            _ => pending_filter.refuse(),
        }
        self.finish_command(slot);
    }

    fn finish_command(&mut self, slot: FilterSlot) {
        let pending = self.subscriptions.subscribes.get_mut(slot.subscribe);
        pending.filters[slot.filter].pending_commands -= 1;
        pending.pending_commands -= 1;
        if pending.pending_commands == 0 {
            self.advance(slot.subscribe);
        }
    }

    pub(crate) fn on_barrier_result(&mut self, slots: Vec<u32>, is_committed: bool) {
        for slot in slots {
            let pending = self.subscriptions.subscribes.get_mut(slot);
            pending.awaits_barrier = false;
            for filter in &mut pending.filters {
                if !is_committed && filter.needs_barrier() {
                    filter.refuse();
                }
            }
            self.advance(slot);
        }
    }

    pub(crate) fn on_timer(&mut self) {
        let now = self.turn.now();
        let timer_deadline = &mut self.subscriptions.timer_deadline;
        timer_deadline.take_if(|deadline| *deadline <= now);
        self.advance_all(self.subscriptions.subscribes.timed_out(now));
    }

    pub(crate) fn on_visibility_wait_ended(&mut self, revision: Revision) {
        let awaited = &mut self.subscriptions.awaited_revision;
        awaited.take_if(|awaited| *awaited == revision);
        let watermark = self.shared.watermark();
        self.shared.recent_routes.forget_visible(watermark);
        self.advance_all(self.subscriptions.subscribes.visible(watermark));
    }

    fn advance_all(&mut self, slots: Vec<u32>) {
        for slot in slots {
            self.advance_one(slot);
        }
        self.request_wake_ups();
    }

    fn advance(&mut self, slot: u32) {
        self.advance_one(slot);
        self.request_wake_ups();
    }

    /// Answers the SUBSCRIBE if it has nothing left to wait for, or has waited too long.
    fn advance_one(&mut self, slot: u32) {
        let wait = self.next_wait(slot);
        self.subscriptions.subscribes.set_wait(slot, wait);
        if wait.is_some() {
            return;
        }
        if self.subscriptions.subscribes.get_mut(slot).stage != Stage::Answered {
            self.send_suback(slot);
        }
        if !self.subscriptions.subscribes.get_mut(slot).is_committing() {
            self.subscriptions.subscribes.remove(slot);
        }
    }

    /// Moves the SUBSCRIBE through its stages, and returns what it must wait for, if anything.
    fn next_wait(&mut self, slot: u32) -> Option<Wait> {
        let pending = self.subscriptions.subscribes.get_mut(slot);
        let deadline = pending.deadline;
        if pending.stage == Stage::Answered || deadline <= self.turn.now() {
            return None;
        }
        if pending.stage == Stage::Committing && !pending.is_committing() {
            pending.stage = Stage::Propagating;
            if pending.is_persistent {
                self.store_replays(slot);
            }
        }
        let pending = self.subscriptions.subscribes.get_mut(slot);
        if pending.is_committing() {
            let revision = None;
            return Some(Wait { deadline, revision });
        }
        let required = pending.required_revision();
        if required <= self.shared.watermark() {
            return None;
        }
        let revision = Some(required);
        Some(Wait { deadline, revision })
    }

    /// Checkpoints the replays of a persistent session before its SUBACK, so that they continue on
    /// another node if this one fails. The barrier commits after the checkpoint.
    fn store_replays(&mut self, slot: u32) {
        let pending = self.subscriptions.subscribes.get_mut(slot);
        let session = pending.session;
        let replays = pending.replays(0);
        let has_replays = self.sessions.contains(session)
            && self.replay_handler().reserve(session.key, slot, &replays);
        let has_positions = self.store_stream_positions(slot);
        if has_replays || has_positions {
            self.subscriptions.subscribes.get_mut(slot).awaits_barrier = true;
            self.subscriptions.barrier_waiters.push(slot);
        }
    }

    /// Ensures that the earliest wait is ended. However many SUBSCRIBEs are waiting, this takes one
    /// timer and one request to the cluster.
    fn request_wake_ups(&mut self) {
        let state = &mut *self.subscriptions;
        if let Some(deadline) = state.subscribes.next_deadline()
            && state.timer_deadline.is_none_or(|armed| deadline < armed)
        {
            state.timer_deadline = Some(deadline);
            self.turn.set_timer(deadline, Timer::Subscribe);
        }
        if let Some(revision) = state.subscribes.next_revision()
            && state
                .awaited_revision
                .is_none_or(|awaited| revision < awaited)
        {
            state.awaited_revision = Some(revision);
            let mailboxes = Arc::clone(&self.shared.mailboxes);
            let reactor = self.turn.reactor();
            let event = ReactorEvent::VisibilityWaitEnded(revision);
            let wake = move || mailboxes[reactor.index()].push(event);
            self.shared.control.when_visible(revision, Box::new(wake));
        }
    }

    fn replay_handler(&mut self) -> ReplayHandler<'_> {
        handler!(self => ReplayHandler { shared, turn, connections, sessions, delivery, replays })
    }

    /// Refuses and undoes the subscriptions that are not confirmed, sends the SUBACK if the
    /// connection is still open, and starts replaying retained messages.
    fn send_suback(&mut self, slot: u32) {
        let shared = self.shared;
        let watermark = self.shared.watermark();
        let pending = self.subscriptions.subscribes.get_mut(slot);
        let session = pending.session;
        let connection = pending.connection;
        pending.stage = Stage::Answered;
        self.connections.end_subscription_change(connection);
        self.connections
            .release_subscribe(connection, pending.memory_size());
        if pending.required_revision() > watermark {
            let timeouts = &shared.metrics.visibility_timeouts;
            timeouts.fetch_add(1, Ordering::Relaxed);
        }
        pending.refuse_unconfirmed(watermark);
        debug_assert!(
            pending.required_revision() <= watermark,
            "a subscription is granted before it is visible"
        );
        let mut codes = Vec::new();
        let mut undone = Vec::new();
        for filter in &pending.filters {
            codes.push(filter.reason_code);
            if filter.is_granted() && filter.filter.is_for_object() {
                let change = ObjectChange {
                    session,
                    filter: filter.filter.clone(),
                    start: filter.start,
                };
                self.turn.emit(Effect::ReviewObject(Box::new(change)));
            }
            let request = (session, filter.filter.clone());
            let open_requests = &mut self.subscriptions.open_requests;
            if filter.is_open && open_requests.close(&request, filter.is_granted()) {
                undone.push(request.1);
            }
        }
        // The remaining filters were left unhandled because of a limit or the timeout.
        let unhandled = if self.turn.now() < pending.deadline {
            ReasonCode::QuotaExceeded
        } else {
            ReasonCode::UnspecifiedError
        };
        codes.resize(pending.filter_count, unhandled.byte());
        record_refusals(pending, self.sessions);
        let entry = self.sessions.resolve(session);
        let wants_reason =
            entry.is_some_and(|entry| entry.session.negotiated().problem_information);
        let reason_string = pending.reason_string.take().filter(|_| wants_reason);
        let suback = SubAck {
            packet_id: pending.packet_id,
            reasons: reason_codes(&codes),
            diagnostics: Diagnostics {
                reason_string: reason_string.as_deref(),
                ..Diagnostics::default()
            },
        };
        // Retained messages that other nodes have forwarded may not be in this node's view yet.
        // They are numbered on arrival, and a replay first waits for all up to this number.
        let mut replays = pending.replays(shared.pending_retained.last_seq());
        if !self.sessions.contains(session) {
            return;
        }
        for filter in undone {
            self.remove_subscription(session.key, &filter, None);
        }
        self.acknowledge(session, connection, &Packet::SubAck(suback));
        // The client may have unsubscribed from a filter while the SUBSCRIBE was pending.
        let subscribed = &self.sessions[session.key].filters;
        replays.retain(|(key, _)| subscribed.contains(&key.filter));
        self.replay_handler().start(session.key, slot, replays);
    }

    /// Sends a SUBACK or UNSUBACK, unless the connection that requested it has closed.
    fn acknowledge(&mut self, session: SessionHandle, connection: ConnectionKey, ack: &Packet<'_>) {
        let entry = self.sessions.resolve(session);
        if let Some(entry) = entry.filter(|entry| entry.connection == Some(connection)) {
            trace_packet(
                &self.shared.tracer,
                TraceKind::Sent,
                entry.session.client_id(),
                ack,
            );
            self.connections
                .send(connection, entry.session.negotiated(), ack);
        }
    }

    pub(crate) fn on_unsubscribe(
        &mut self,
        connection: ConnectionKey,
        session: SessionKey,
        unsubscribe: &Unsubscribe<'_>,
    ) {
        if let Some(sequencer) = self.connections.sequencer(connection) {
            sequencer.begin_removal();
        }
        let slot = self.subscriptions.unsubscribes.insert(PendingUnsubscribe {
            session: self.sessions.handle(session),
            connection,
            packet_id: unsubscribe.packet_id,
            reason_codes: Vec::new(),
            // Stands for the filters that have not been handled yet.
            pending_commands: 1,
        });
        let mut filters = unsubscribe.filters.iter();
        for filter in filters.by_ref().take(FILTERS_PER_SLICE) {
            self.remove_filter(session, slot, filter);
        }
        let rest = filters.map(|filter| (filter, None));
        if !self.defer_filters(connection, Change::Unsubscribe(slot), rest) {
            self.on_unsubscribe_done(Some(slot));
        }
    }

    /// Removes a subscription and returns whether it existed. `unsubscribe_slot` identifies the
    /// UNSUBSCRIBE, if any, that waits for its removal from the cluster state.
    fn remove_subscription(
        &mut self,
        session: SessionKey,
        filter: &TopicFilter,
        unsubscribe_slot: Option<u32>,
    ) -> bool {
        let entry = &mut self.sessions[session];
        if !entry.filters.remove(filter) {
            return false;
        }
        if let Some(replays) = &mut entry.retained_cursors {
            replays.remove(filter);
        }
        entry.access.forget_suspended(filter);
        remove_from_router(session, filter.clone(), self.shared, self.turn);
        if entry.persistent.is_some() {
            self.propose_unsubscribe(Unsubscription {
                session: self.sessions.handle(session),
                filter: filter.clone(),
                unsubscribe_slot,
            });
        }
        if filter.is_for_object() {
            self.leave_object(session, filter);
        }
        true
    }

    /// Removes the subscription from the cluster state, unless the session has ended or subscribed
    /// again.
    fn propose_unsubscribe(&mut self, unsubscription: Unsubscription) {
        let entry = self.sessions.resolve(unsubscription.session);
        if entry.is_none_or(|entry| entry.filters.contains(&unsubscription.filter)) {
            return self.on_unsubscribe_done(unsubscription.unsubscribe_slot);
        }
        let entry = &mut self.sessions[unsubscription.session.key];
        let command = Command::Unsubscribe {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
            filter: unsubscription.filter.clone(),
        };
        let continuation = Continuation::Unsubscription(Box::new(unsubscription));
        entry.propose(command, continuation, self.turn);
    }

    /// A removal fails if it was sent under an outdated claim, or the session has ended. The retry
    /// uses the current claim, or just completes if the session is gone.
    pub(crate) fn on_unsubscribe_result(
        &mut self,
        unsubscription: Unsubscription,
        is_granted: bool,
    ) {
        let retries = &mut self.subscriptions.retries;
        if is_granted {
            self.on_unsubscribe_done(unsubscription.unsubscribe_slot);
        } else {
            self.turn
                .retry_later(retries, unsubscription, Timer::UnsubscribeRetry);
        }
    }

    pub(crate) fn on_retry_timer(&mut self) {
        for unsubscription in mem::take(&mut self.subscriptions.retries) {
            self.propose_unsubscribe(unsubscription);
        }
    }

    /// Records that one removal has finished, and sends the UNSUBACK after the last.
    fn on_unsubscribe_done(&mut self, unsubscribe_slot: Option<u32>) {
        let Some(unsubscribe_slot) = unsubscribe_slot else {
            return;
        };
        let pending = &mut self.subscriptions.unsubscribes[unsubscribe_slot];
        pending.pending_commands -= 1;
        if pending.pending_commands == 0 {
            self.send_unsuback(unsubscribe_slot);
        }
    }

    fn send_unsuback(&mut self, unsubscribe_slot: u32) {
        let pending = self.subscriptions.unsubscribes.remove(unsubscribe_slot);
        if let Some(sequencer) = self.connections.sequencer(pending.connection) {
            sequencer.end_removal();
            self.connections.wake(pending.connection);
        }
        let unsuback = UnsubAck {
            packet_id: pending.packet_id,
            reasons: reason_codes(&pending.reason_codes),
            diagnostics: Diagnostics::default(),
        };
        self.acknowledge(
            pending.session,
            pending.connection,
            &Packet::UnsubAck(unsuback),
        );
    }
}

/// Wraps the reason codes of a SUBACK or UNSUBACK. Panics if they are invalid.
fn reason_codes(codes: &[u8]) -> ReasonCodes<'_> {
    ReasonCodes::new(codes)
        .unwrap_or_else(|| panic!("broker produced invalid reason codes: {codes:?}"))
}
