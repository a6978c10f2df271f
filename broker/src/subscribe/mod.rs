//! Handles SUBSCRIBE and UNSUBSCRIBE.
//!
//! A subscription enters the router at once. Its SUBACK waits until the cluster has committed the
//! route and, for a persistent session, the subscription itself. The matching retained messages are
//! replayed after the SUBACK. Likewise, a subscription is removed from this node at once, and a
//! persistent session's UNSUBACK waits until it has been removed from the cluster state.
//!
//! A persistent session's unshared QoS 1 and 2 subscriptions are *logged*: they get their messages
//! from the message log instead of *live*, as they are published.

mod admission;
mod pending;
mod routes;
mod slices;

use std::collections::HashMap;
use std::mem;
use std::num::NonZeroU32;

use foldhash::fast::RandomState;
use pending::{
    PendingFilter, PendingSubscribe, PendingSubscribes, PendingUnsubscribe, RepeatedRequests,
    RouteRequest,
};
use quorate_model::ids::Revision;
use quorate_model::retained::QoS;
use quorate_model::session::SubscriptionRequest;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::{
    Diagnostics, FilterRequest, Packet, ReasonCodes, SubAck, Subscribe, UnsubAck, Unsubscribe,
};
use quorate_mqtt::reason::ReasonCode;
pub(crate) use routes::{
    drop_unused_routes, remove_from_router, restore_subscription, resync_route,
};
use slices::{Change, FILTERS_PER_SLICE, Remainder};

use crate::authorization::{self, Denied};
use crate::connection::Connections;
use crate::delivery::LocalDelivery;
use crate::ids::{ConnectionKey, SessionHandle, SessionKey};
use crate::proposals::{Continuation, FilterSlot, Unsubscription};
use crate::retained::{ReplayHandler, Replays};
use crate::routing::Subscriber;
use crate::session::{RetainedCursor, Sessions};
use crate::shared::Shared;
use crate::turn::{Timer, Turn};
use crate::util::{Slab, handler};

/// The subscription changes of one reactor that the cluster has yet to confirm.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    subscribes: PendingSubscribes,
    unsubscribes: Slab<PendingUnsubscribe>,
    repeated_requests: RepeatedRequests,
    remainders: HashMap<ConnectionKey, Remainder, RandomState>,
    /// Removals to propose again when the retry timer fires.
    retries: Vec<Unsubscription>,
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
        let subscribe_slot = self.subscriptions.subscribes.next_slot();
        let mut filters = Vec::new();
        let mut pending_commands = 0;
        let mut requests = subscribe.requests.iter();
        for request in requests.by_ref().take(FILTERS_PER_SLICE) {
            let subscription_id = subscribe.subscription_id;
            let slot = FilterSlot {
                subscribe: subscribe_slot,
                filter: filters.len(),
            };
            let filter = self.add_subscription(session, &request, subscription_id, slot);
            pending_commands += filter.pending_commands;
            filters.push(filter);
        }
        let rest = requests.map(|request| (request.filter, Some(request.options)));
        let change = Change::Subscribe(subscribe_slot);
        pending_commands += usize::from(self.defer_filters(connection, change, rest));
        self.subscriptions.subscribes.insert(PendingSubscribe {
            session: self.sessions.handle(session),
            connection,
            packet_id: subscribe.packet_id,
            subscription_id: subscribe.subscription_id,
            filters,
            pending_commands,
        });
        if pending_commands == 0 {
            self.send_suback(subscribe_slot);
        }
    }

    /// Adds one subscription and proposes the commands that it needs.
    fn add_subscription(
        &mut self,
        session: SessionKey,
        request: &FilterRequest<'_>,
        subscription_id: Option<NonZeroU32>,
        slot: FilterSlot,
    ) -> PendingFilter {
        let filter = TopicFilter::new(request.filter)
            .unwrap_or_else(|error| panic!("filter was validated by the session: {error}"));
        let mut options = request.options;
        // A bridge is a client that is itself a broker. It must not get its own messages back, and
        // needs the original RETAIN flag to pass on.
        if self.sessions[session].session.negotiated().is_bridge {
            // No Local is not defined for shared subscriptions (MQTT-3.8.3-4).
            options.no_local = filter.share_group().is_none();
            options.retain_as_published = true;
        }
        options.qos = options.qos.min(self.shared.limits.max_qos);
        let is_persistent = self.sessions[session].persistent.is_some();
        if is_persistent && filter.share_group().is_some() {
            // Cap at QoS 1: a QoS 2 message could not go to another member if this client
            // disconnected in mid-exchange.
            options.qos = options.qos.min(QoS::AtLeastOnce);
        }
        let is_overloaded = self.is_overloaded(session, slot);
        let (shared, entry) = (self.shared, &mut self.sessions[session]);
        let admitted =
            admission::admit(entry, (&filter, options.qos), is_overloaded, &shared.limits);
        let client = entry.session.client_id();
        if let Err(reason) = admitted {
            if reason == ReasonCode::NotAuthorized {
                authorization::report(shared, Denied::Subscribe, client, request.filter, self.turn);
            }
            return PendingFilter::new(filter, options, reason.byte());
        }
        entry.access.on_subscribed(client, &filter, options.qos);
        // A logged subscription stays logged when its QoS is lowered to 0. Otherwise the messages
        // waiting for it in the log would be lost.
        let was_logged = is_persistent
            && self
                .shared
                .router
                .read()
                .is_logged(self.turn.addr(session), &filter);
        let needs_durability = is_persistent && options.qos != QoS::AtMostOnce;
        let is_logged = was_logged || needs_durability && filter.share_group().is_none();
        let subscriber = Subscriber {
            addr: self.turn.addr(session),
            subscription_id,
            options,
            logged_since: match is_logged {
                // The earliest revision at which the subscription can commit. Messages published
                // before that are excluded.
                true => self.view_revision().next(),
                false => Subscriber::LIVE,
            },
        };
        let handle = self.sessions.handle(session);
        // A persistent session's live subscriptions are stored in the cluster state too. A shared
        // one above QoS 0 is not logged for this session, but its messages are logged for the group
        // as a whole. The continuation's `is_logged` covers that case too: it makes the SUBACK wait
        // until every serving node knows that it must log these messages.
        if is_persistent && !is_logged {
            let is_for_group = filter.share_group().is_some() && options.qos != QoS::AtMostOnce;
            self.store_subscription(&filter, &subscriber, slot, is_for_group);
        }
        let mut router = self.shared.router.write();
        let outcome = router.subscribe(subscriber, handle.number, &filter);
        // A session that has unsent messages joins the group as a busy member.
        if self.sessions[session].busy_since.is_some() {
            router.set_busy(self.turn.addr(session), &filter, true);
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
            self.store_subscription(&filter, &subscriber, slot, is_logged);
            self.sessions[session].filters.insert(filter.clone());
            return PendingFilter {
                existed: outcome.existed,
                pending_commands: 1,
                // A previous non-logged subscription has already been replaced, so it ends if the
                // cluster rejects this one.
                survives_rejection: was_logged,
                is_logged,
                ..PendingFilter::new(filter, options, options.qos as u8)
            };
        }
        let proposals = &self.shared.proposals;
        // The request is *repeated* if an `AddRoute` for this filter is already in flight. That
        // command may still be rejected, so this subscription cannot rely on it.
        let is_repeated = proposals.is_route_pending(&filter);
        // `is_first` means that this is the filter's first live subscription on this node.
        let is_route_unconfirmed = outcome.is_first || is_repeated;
        // Two other cases need an `AddRoute` even if the route exists. If a change to a retained
        // message is in flight, the `AddRoute` commits after it, so the replay sees that change. If
        // the node is fenced, the cluster may have dropped its routes.
        let needs_route_command =
            is_route_unconfirmed || proposals.has_pending_retains() || self.turn.is_fenced();
        if needs_route_command {
            // Propose under the router lock, so that a filter's `AddRoute` and `RemoveRoute`
            // commands are ordered like its first subscribe and last unsubscribe.
            let filter = filter.clone();
            self.turn
                .propose(Command::AddRoute { filter }, Continuation::Route(slot));
        }
        drop(router);
        if is_repeated {
            // Keeps a rejection of the earlier `AddRoute` from removing this subscription.
            self.subscriptions
                .repeated_requests
                .add((handle, filter.clone()));
        }
        if !outcome.existed {
            self.sessions[session].filters.insert(filter.clone());
        }
        if filter.share_group().is_some() {
            // The log may hold messages for the group that the new member can take.
            self.shared.mailboxes.notify_group_member_joined(&filter);
        }
        PendingFilter {
            existed: outcome.existed,
            pending_commands: usize::from(needs_route_command) + usize::from(is_persistent),
            is_repeated,
            survives_rejection: outcome.existed && !is_route_unconfirmed,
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
    fn store_subscription(
        &mut self,
        filter: &TopicFilter,
        subscriber: &Subscriber,
        slot: FilterSlot,
        is_logged: bool,
    ) {
        let entry = &mut self.sessions[subscriber.addr.session];
        let command = Command::Subscribe {
            client: entry.session.client_id().clone(),
            request: SubscriptionRequest {
                epoch: entry.epoch,
                subscription: subscriber.to_subscription(filter),
            },
        };
        let continuation = Continuation::Subscription { slot, is_logged };
        entry.propose(command, continuation, self.turn);
    }

    /// Handles the result of the `AddRoute` command for one filter of a pending SUBSCRIBE.
    pub(crate) fn on_route_result(&mut self, slot: FilterSlot, is_granted: bool) {
        let pending = self.subscriptions.subscribes.get_mut(slot.subscribe);
        let pending_filter = &mut pending.filters[slot.filter];
        let request = (pending.session, pending_filter.filter.clone());
        if pending_filter.is_repeated {
            self.subscriptions.repeated_requests.remove(&request);
        }
        if !is_granted {
            pending_filter.reason_code = ReasonCode::UnspecifiedError.byte();
            if !pending_filter.survives_rejection {
                self.roll_back_subscription(&request);
            }
        }
        self.shared.proposals.clear_pending_route(&request.1);
        self.finish_command(slot);
    }

    /// Handles the result of storing a persistent session's subscription. `committed_at` is `None`
    /// if the command failed.
    pub(crate) fn on_subscription_result(
        &mut self,
        slot: FilterSlot,
        committed_at: Option<Revision>,
    ) {
        let pending = self.subscriptions.subscribes.get_mut(slot.subscribe);
        let pending_filter = &mut pending.filters[slot.filter];
        let request = (pending.session, pending_filter.filter.clone());
        // Roll back only on the same connection: a newer one may have subscribed again.
        let entry = self.sessions.resolve(pending.session);
        let is_same_connection =
            entry.is_some_and(|entry| entry.connection == Some(pending.connection));
        let should_roll_back =
            committed_at.is_none() && !pending_filter.survives_rejection && is_same_connection;
        match committed_at {
            Some(committed_at) if pending_filter.is_logged => {
                pending_filter.logged_since = committed_at;
            }
            Some(_) => {}
            None => pending_filter.reason_code = ReasonCode::UnspecifiedError.byte(),
        }
        if should_roll_back {
            self.roll_back_subscription(&request);
        }
        self.finish_command(slot);
    }

    fn finish_command(&mut self, slot: FilterSlot) {
        let pending = self.subscriptions.subscribes.get_mut(slot.subscribe);
        pending.pending_commands -= 1;
        if pending.pending_commands == 0 {
            self.send_suback(slot.subscribe);
        }
    }

    /// Removes a subscription whose command failed, unless the client has requested it again.
    fn roll_back_subscription(&mut self, request: &RouteRequest) {
        let (session, filter) = request;
        if self.sessions.contains(*session)
            && !self.subscriptions.repeated_requests.contains(request)
        {
            self.remove_subscription(session.key, filter, None);
        }
    }

    /// Sends the SUBACK, if the connection is still open, and starts replaying retained messages.
    fn send_suback(&mut self, subscribe_slot: u32) {
        let pending = self.subscriptions.subscribes.remove(subscribe_slot);
        let codes: Vec<u8> = pending
            .filters
            .iter()
            .map(|filter| filter.reason_code)
            .collect();
        let suback = SubAck {
            packet_id: pending.packet_id,
            reasons: reason_codes(&codes),
            diagnostics: Diagnostics::default(),
        };
        if !self.acknowledge(pending.session, pending.connection, &Packet::SubAck(suback)) {
            return;
        }
        // The client may have unsubscribed from a filter while the SUBSCRIBE was pending.
        let subscribed = &self.sessions[pending.session.key].filters;
        // Retained messages that other nodes have forwarded may not be in this node's view yet.
        // They are numbered on arrival, and the replay first waits for all up to this number.
        let last_pending_retained = self.shared.pending_retained.last_seq();
        let replays = pending.filters.into_iter().filter_map(|filter| {
            let is_wanted = filter.wants_retained() && subscribed.contains(&filter.filter);
            let cursor = RetainedCursor {
                qos: filter.options.qos,
                subscription_id: pending.subscription_id,
                wait_for_seq: last_pending_retained,
                logged_since: filter.logged_since,
                last_topic: None,
                deferred_topics: Vec::new(),
                is_scan_done: false,
                // A placeholder, set when the cursor is added to the session.
                live_seq_at_start: 0,
            };
            is_wanted.then_some((filter.filter, cursor))
        });
        let replays: Vec<_> = replays.collect();
        handler!(self => ReplayHandler { shared, turn, connections, sessions, delivery, replays })
            .start(pending.session.key, replays);
    }

    /// Ends a subscription change. Returns false if the connection that requested it has closed.
    fn acknowledge(
        &mut self,
        session: SessionHandle,
        connection: ConnectionKey,
        ack: &Packet<'_>,
    ) -> bool {
        self.connections.end_subscription_change(connection);
        let entry = self.sessions.resolve(session);
        let Some(entry) = entry.filter(|entry| entry.connection == Some(connection)) else {
            return false;
        };
        self.connections
            .send(connection, entry.session.negotiated(), ack);
        true
    }

    pub(crate) fn on_unsubscribe(
        &mut self,
        connection: ConnectionKey,
        session: SessionKey,
        unsubscribe: &Unsubscribe<'_>,
    ) {
        self.connections.begin_subscription_change(connection);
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
        true
    }

    /// Removes the subscription from the cluster state, unless the session has ended or subscribed
    /// again.
    fn propose_unsubscribe(&mut self, unsubscription: Unsubscription) {
        let entry = self.sessions.resolve_mut(unsubscription.session);
        let entry = entry.filter(|entry| !entry.filters.contains(&unsubscription.filter));
        let Some(entry) = entry else {
            return self.on_unsubscribe_done(unsubscription.unsubscribe_slot);
        };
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
        match is_granted {
            true => self.on_unsubscribe_done(unsubscription.unsubscribe_slot),
            false => self
                .turn
                .retry_later(retries, unsubscription, Timer::UnsubscribeRetry),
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
