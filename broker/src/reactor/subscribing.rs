//! SUBSCRIBE.

use std::num::NonZeroU32;

use quorate_model::ids::Revision;
use quorate_model::mutant::Mutant;
use quorate_model::retained::QoS;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::moment::MonotonicTime;
use quorate_mqtt::packet::{Diagnostics, FilterRequest, Packet, ReasonCodes, SubAck, Subscribe};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::Outbox;

use super::Reactor;
use super::pending::{PendingFilter, PendingSubscribe, RouteRequest};
use crate::connection::{ConnectionKey, ConnectionOutbox};
use crate::proposals::Continuation;
use crate::replay::RetainedCursor;
use crate::routing::Subscriber;
use crate::session_table::SessionKey;

/// All shared filters of one client. Their names go with each message from another node.
const MOST_SHARED_BYTES: usize = 64 * 1024;

/// How often the groups of a session are told that it gets on, at most.
const BEHIND_AGAIN_MS: u64 = 20;

impl Reactor {
    pub(super) fn on_subscribe(&mut self, session: SessionKey, subscribe: &Subscribe<'_>) {
        let entry = &self.sessions[session];
        let Some(connection) = entry.connection else {
            return;
        };
        let number = entry.session.number();
        self.begin_subscription_change(connection);
        let pending = self.subscribes.vacant();
        let mut filters = Vec::new();
        let mut undecided = 0;
        for request in subscribe.requests.iter() {
            let id = subscribe.subscription_id;
            let place = (pending, filters.len());
            let filter = self.subscribe(session, &request, id, place);
            undecided += filter.undecided;
            filters.push(filter);
        }
        self.subscribes.insert(PendingSubscribe {
            session,
            number,
            connection,
            packet_id: subscribe.packet_id,
            subscription_id: subscribe.subscription_id,
            filters,
            undecided,
        });
        if undecided == 0 {
            self.answer_subscribe(pending);
        }
    }

    /// Sets one subscription, and asks the cluster for its route where it has to know. `place` is
    /// that of the filter, in a SUBSCRIBE that is not answered yet.
    fn subscribe(
        &mut self,
        session: SessionKey,
        request: &FilterRequest<'_>,
        subscription_id: Option<NonZeroU32>,
        place: (u32, usize),
    ) -> PendingFilter {
        let filter = TopicFilter::new(request.filter)
            .unwrap_or_else(|error| panic!("the session has checked it: {error}"));
        let mut options = request.options;
        if self.sessions[session].session.terms().is_bridge {
            // No Local is not defined for shared subscriptions (MQTT-3.8.3-4).
            options.no_local = filter.share_group().is_none();
            options.retain_as_published = true;
        }
        options.qos = options.qos.min(self.shared.config.limits.max_qos);
        let is_kept = self.sessions[session].kept.is_some();
        if is_kept && filter.share_group().is_some() {
            // Its client may leave in the midst of QoS 2, and nobody else could have the message.
            options.qos = options.qos.min(QoS::AtLeastOnce);
        }
        if let Some(refused) = self.refuse_filter(session, &filter) {
            return PendingFilter {
                filter,
                options,
                existed: false,
                undecided: 0,
                is_repeated: false,
                is_kept: false,
                is_logged: false,
                since: Subscriber::LIVE,
                code: refused.byte(),
            };
        }
        // What waits for it in the log is not to be lost because it wants less from now on.
        let was_logged = is_kept && self.shared.router().is_logged(self.seat(session), &filter);
        let must_arrive = is_kept && options.qos != QoS::AtMostOnce;
        let is_logged = was_logged || must_arrive && filter.share_group().is_none();
        let subscriber = Subscriber {
            seat: self.seat(session),
            subscription_id,
            options,
            logged_since: match is_logged {
                // The earliest revision it can commit at; excludes messages published before it.
                true => self.known_revision().next(),
                false => Subscriber::LIVE,
            },
        };
        let number = self.sessions.number(session);
        let (subscribe, index) = place;
        if is_kept && !is_logged {
            let command = self.subscribe_command(session, filter.clone(), &subscriber);
            let is_for_group = filter.share_group().is_some() && options.qos != QoS::AtMostOnce;
            let purpose = Continuation::Subscription {
                subscribe,
                filter: index,
                is_logged: is_for_group,
            };
            self.ask_of_kept(session, command, purpose);
        }
        let mut router = self.shared.router_mut();
        let done = router.subscribe(subscriber, number, &filter);
        if self.sessions[session].behind.is_some() {
            router.set_behind(self.seat(session), &filter, true);
        }
        if done.is_last {
            let filter = filter.clone();
            self.ask(Command::RemoveRoute { filter }, Continuation::Nothing);
        }
        if is_logged {
            drop(router);
            let command = self.subscribe_command(session, filter.clone(), &subscriber);
            let purpose = Continuation::Subscription {
                subscribe,
                filter: index,
                is_logged,
            };
            self.ask_of_kept(session, command, purpose);
            self.sessions[session].filters.insert(filter.clone());
            return PendingFilter {
                filter,
                options,
                existed: done.existed,
                undecided: 1,
                is_repeated: false,
                // One that was live is replaced already: it ends if the cluster refuses this one.
                is_kept: was_logged,
                is_logged,
                since: Subscriber::LIVE,
                code: options.qos as u8,
            };
        }
        let proposals = &self.shared.proposals;
        // Whoever else has asked for it may be told that there is none.
        let is_repeated = proposals.adds_route(&filter);
        let is_unsure = done.is_first || is_repeated;
        // A retained message on its way is seen by who subscribes after it. And while nobody
        // knows whether this node may still serve, the cluster may have dropped its routes.
        let is_undecided = is_unsure || proposals.has_retains() || self.is_fenced;
        if is_undecided {
            // As long as the router is held, so that the cluster is told of the first
            // and the last of a filter in the order in which they came and went.
            let filter = filter.clone();
            let purpose = Continuation::Route {
                subscribe,
                filter: index,
            };
            self.ask(Command::AddRoute { filter }, purpose);
        }
        drop(router);
        if is_repeated {
            let request = (session, number, filter.clone());
            self.repeated_requests.add(request);
        }
        if !done.existed {
            self.sessions[session].filters.insert(filter.clone());
        }
        if filter.share_group().is_some() {
            self.shared.tell_of_member(&filter);
        }
        PendingFilter {
            filter,
            options,
            existed: done.existed,
            undecided: usize::from(is_undecided) + usize::from(is_kept),
            is_repeated,
            is_kept: done.existed && !is_unsure,
            is_logged,
            since: Subscriber::LIVE,
            code: options.qos as u8,
        }
    }

    /// Up to which entry this node knows what the cluster has decided.
    fn known_revision(&self) -> Revision {
        let mut revision = Revision::default();
        let control = &self.shared.control;
        control.view(&mut |view| revision = view.revision());
        revision
    }

    /// Why a filter that is well formed is not taken.
    fn refuse_filter(&self, session: SessionKey, filter: &TopicFilter) -> Option<ReasonCode> {
        let limits = &self.shared.config.limits;
        let filters = &self.sessions[session].filters;
        if self.subscribes.are_too_many() {
            return Some(ReasonCode::QuotaExceeded);
        }
        if filter.share_group().is_some() && !limits.shared_subscriptions {
            return Some(ReasonCode::SharedSubscriptionsNotSupported);
        }
        if filter.is_wildcard() && !limits.wildcard_subscriptions {
            return Some(ReasonCode::WildcardSubscriptionsNotSupported);
        }
        if limits.has_too_many_levels(filter.pattern()) {
            return Some(ReasonCode::TopicFilterInvalid);
        }
        let shared = filters.shared().map(|filter| filter.as_str().len());
        let has_too_many_shared = filter.share_group().is_some()
            && shared.sum::<usize>() + filter.as_str().len() > MOST_SHARED_BYTES;
        let bytes = filters.bytes() + filter.as_str().len();
        let is_full = filters.len() >= limits.max_subscriptions
            || bytes > limits.max_subscription_bytes
            || has_too_many_shared;
        (is_full && !filters.contains(filter)).then_some(ReasonCode::QuotaExceeded)
    }

    pub(super) fn on_route_decided(&mut self, subscribe: u32, filter: usize, granted: bool) {
        let pending = self.subscribes.get_mut(subscribe);
        pending.undecided -= 1;
        let is_last = pending.undecided == 0;
        let decided = &mut pending.filters[filter];
        let request = (pending.session, pending.number, decided.filter.clone());
        if decided.is_repeated {
            self.repeated_requests.remove(&request);
        }
        if !granted {
            decided.code = ReasonCode::UnspecifiedError.byte();
            if !decided.is_kept {
                self.give_up(&request);
            }
        }
        self.shared.proposals.route_is_settled(&request.2);
        if is_last {
            self.answer_subscribe(subscribe);
        }
    }

    /// The same of a session that the cluster keeps. `since` is none if it does not take the
    /// subscription.
    pub(super) fn on_subscription_decided(
        &mut self,
        subscribe: u32,
        filter: usize,
        since: Option<Revision>,
    ) {
        let pending = self.subscribes.get_mut(subscribe);
        pending.undecided -= 1;
        let is_last = pending.undecided == 0;
        let decided = &mut pending.filters[filter];
        let request = (pending.session, pending.number, decided.filter.clone());
        // Over another connection, the client may have asked for it again.
        let entry = self.sessions.get(pending.session);
        let is_same = entry.is_some_and(|entry| entry.connection == Some(pending.connection));
        let is_given_up = since.is_none() && !decided.is_kept && is_same;
        match since {
            Some(since) if decided.is_logged => decided.since = since,
            Some(_) => {}
            None => decided.code = ReasonCode::UnspecifiedError.byte(),
        }
        if is_given_up {
            self.give_up(&request);
        }
        if is_last {
            self.answer_subscribe(subscribe);
        }
    }

    /// Ends a subscription that has no route, unless the client has asked for it again.
    fn give_up(&mut self, request: &RouteRequest) {
        let (session, number, filter) = request;
        let entry = self.sessions.get(*session);
        let is_there = entry.is_some_and(|entry| entry.session.number() == *number);
        if is_there && !self.repeated_requests.contains(request) {
            self.unsubscribe(*session, filter, None);
        }
    }

    fn answer_subscribe(&mut self, subscribe: u32) {
        let pending = self.subscribes.remove(subscribe);
        self.end_subscription_change(pending.connection);
        let entry = self.sessions.get(pending.session);
        let is_there = entry.is_some_and(|entry| {
            entry.session.number() == pending.number && entry.connection == Some(pending.connection)
        });
        if !is_there {
            return;
        }
        let codes: Vec<u8> = pending.filters.iter().map(|filter| filter.code).collect();
        let suback = SubAck {
            packet_id: pending.packet_id,
            reasons: reason_codes(&codes),
            diagnostics: Diagnostics::default(),
        };
        self.send(pending.session, &Packet::SubAck(suback));
        // The client may have given a filter up before its SUBSCRIBE was decided.
        let held = &self.sessions[pending.session].filters;
        let since = self.shared.arrivals.last();
        let replays = pending.filters.into_iter().filter_map(|filter| {
            let is_wanted = filter.wants_retained() && held.contains(&filter.filter);
            let replay = RetainedCursor {
                qos: filter.options.qos,
                subscription_id: pending.subscription_id,
                after: None,
                since,
                logged_since: filter.since,
                late: Vec::new(),
                is_at_the_late: false,
                passed: 0,
            };
            is_wanted.then_some((filter.filter, replay))
        });
        let replays: Vec<_> = replays.collect();
        self.start_replays(pending.session, replays);
    }

    pub(super) fn leave_router(&self, session: SessionKey, filter: TopicFilter) {
        let mut router = self.shared.router_mut();
        let is_last = router.unsubscribe(self.seat(session), &filter);
        if is_last && !self.shared.is_mutant(Mutant::KeepingRoutes) {
            self.ask(Command::RemoveRoute { filter }, Continuation::Nothing);
        }
        drop(router);
    }

    /// Gives a session its connection, or takes it. Where it shares subscriptions, the
    /// other members get its messages while it has none.
    pub(super) fn set_connected(&mut self, session: SessionKey, to: Option<ConnectionKey>) {
        let seat = self.seat(session);
        let entry = &mut self.sessions[session];
        entry.connection = to;
        entry.behind = None;
        if let Some(replays) = &mut entry.replays {
            replays.passed.forget();
        }
        let mut shared_filters = entry.filters.shared().peekable();
        if shared_filters.peek().is_some() {
            let router = self.shared.router();
            for filter in shared_filters {
                router.set_connected(seat, filter, to.is_some());
                if to.is_some() {
                    self.shared.tell_of_member(filter);
                }
            }
        }
    }

    /// Says in its groups whether messages wait for a session.
    pub(super) fn set_behind(&mut self, session: SessionKey, since: Option<MonotonicTime>) {
        let seat = self.seat(session);
        let entry = &mut self.sessions[session];
        entry.behind = since;
        let router = self.shared.router();
        for filter in entry.filters.shared() {
            router.set_behind(seat, filter, since.is_some());
        }
    }

    /// Its client may have taken what waited, or some of it.
    pub(super) fn note_progress(&mut self, session: SessionKey, is_acknowledged: bool) {
        let Some(entry) = self.sessions.get(session) else {
            return;
        };
        let Some(since) = entry.behind else {
            return;
        };
        if entry.session.queued_messages() == 0 {
            self.set_behind(session, None);
        } else if is_acknowledged && since.plus_millis(BEHIND_AGAIN_MS) <= self.now {
            self.set_behind(session, Some(self.now));
        }
    }

    /// Sends a packet that the session itself has no part in.
    pub(super) fn send(&mut self, session: SessionKey, packet: &Packet<'_>) {
        let entry = &self.sessions[session];
        let Some(key) = entry.connection else {
            return;
        };
        let Some(connection) = self.connections.get_mut(key.place) else {
            return;
        };
        let mut outbox = ConnectionOutbox {
            version: entry.session.terms().version,
            max_packet_bytes: entry.session.terms().max_packet_bytes,
            output: &mut connection.output,
            pool: &mut self.scratch.outputs,
        };
        outbox.send(packet);
        self.mark_dirty(key);
    }
}

pub(super) fn reason_codes(codes: &[u8]) -> ReasonCodes<'_> {
    ReasonCodes::new(codes).unwrap_or_else(|| panic!("codes of ours: {codes:?}"))
}
