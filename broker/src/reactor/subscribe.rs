//! Handles SUBSCRIBE on a reactor (broker thread). Also tells the *router*, this node's
//! subscription table, whether each member of a shared subscription (a *group*) is connected and
//! whether it is *backlogged*, that is, has a queue of unsent messages.
//!
//! A subscription enters the router at once. Its SUBACK waits until the cluster has committed the
//! *route*, which makes other nodes forward matching messages here, and, for a persistent session,
//! the subscription itself. The matching retained messages are sent (*replayed*) after the SUBACK.
//! Each proposed command carries a `Continuation`, which says what to do with its result.
//!
//! A persistent session's unshared QoS 1 and 2 subscriptions are *logged*: they get their messages
//! from a replicated log of stored messages instead of *live*, as they are published. A revision is
//! a Raft log index of the cluster state.

use std::num::NonZeroU32;

use quorate_model::ids::Revision;
use quorate_model::mutant::Mutant;
use quorate_model::retained::QoS;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::{Diagnostics, FilterRequest, Packet, ReasonCodes, SubAck, Subscribe};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::Outbox;
use quorate_mqtt::time::MonotonicTime;

use super::Reactor;
use super::pending_subscriptions::{PendingFilter, PendingSubscribe, RouteRequest};
use crate::connection::{ConnectionKey, ConnectionOutbox};
use crate::proposals::Continuation;
use crate::retained_cursor::RetainedCursor;
use crate::routing::Subscriber;
use crate::session_table::SessionKey;

/// Limits the total length of one client's shared filters, which are attached to every message
/// forwarded for them.
const MAX_SHARED_FILTER_BYTES: usize = 64 * 1024;

/// Minimum interval between reports to the router that a backlogged group member is making
/// progress.
const BACKLOG_REFRESH_INTERVAL_MS: u64 = 20;

impl Reactor {
    pub(super) fn on_subscribe(&mut self, session: SessionKey, subscribe: &Subscribe<'_>) {
        let entry = &self.sessions[session];
        let Some(connection) = entry.connection else {
            return;
        };
        // A `SessionKey` may be reused while the SUBSCRIBE is pending, but a session number never
        // is. The number therefore shows later whether the key still refers to this session.
        let session_number = entry.session.number();
        // Hold back the later publishes of this client until the SUBACK is sent.
        self.begin_subscription_change(connection);
        let subscribe_slot = self.pending_subscribes.next_slot();
        let mut filters = Vec::new();
        let mut pending_commands = 0;
        for request in subscribe.requests.iter() {
            let subscription_id = subscribe.subscription_id;
            let position = (subscribe_slot, filters.len());
            let filter = self.add_subscription(session, &request, subscription_id, position);
            pending_commands += filter.pending_commands;
            filters.push(filter);
        }
        self.pending_subscribes.insert(PendingSubscribe {
            session,
            session_number,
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

    /// Adds one subscription and proposes the commands that it needs. `position` holds the slot of
    /// the pending SUBSCRIBE and the filter's index in that packet. In the result, `existed` means
    /// that the session was already subscribed, and `survives_rejection` that it stays subscribed
    /// even if a command fails.
    fn add_subscription(
        &mut self,
        session: SessionKey,
        request: &FilterRequest<'_>,
        subscription_id: Option<NonZeroU32>,
        position: (u32, usize),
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
        options.qos = options.qos.min(self.shared.config.limits.max_qos);
        let is_persistent = self.sessions[session].persistent.is_some();
        if is_persistent && filter.share_group().is_some() {
            // Cap at QoS 1: a QoS 2 message could not go to another member if this client
            // disconnected in mid-exchange.
            options.qos = options.qos.min(QoS::AtLeastOnce);
        }
        if let Some(reason) = self.filter_rejection(session, &filter) {
            return PendingFilter {
                filter,
                options,
                existed: false,
                pending_commands: 0,
                is_repeated: false,
                survives_rejection: false,
                is_logged: false,
                logged_since: Subscriber::LIVE,
                reason_code: reason.byte(),
            };
        }
        // A logged subscription stays logged when its QoS is lowered to 0. Otherwise the messages
        // waiting for it in the log would be lost.
        let was_logged = is_persistent
            && self
                .shared
                .router()
                .is_logged(self.session_addr(session), &filter);
        let needs_durability = is_persistent && options.qos != QoS::AtMostOnce;
        let is_logged = was_logged || needs_durability && filter.share_group().is_none();
        let subscriber = Subscriber {
            addr: self.session_addr(session),
            subscription_id,
            options,
            logged_since: match is_logged {
                // The earliest revision at which the subscription can commit. Messages published
                // before that are excluded.
                true => self.view_revision().next(),
                false => Subscriber::LIVE,
            },
        };
        let session_number = self.sessions.session_number(session);
        let (subscribe_slot, filter_index) = position;
        // A persistent session's live subscriptions are stored in the cluster state too. A shared
        // one above QoS 0 is not logged for this session, but its messages are logged for the group
        // as a whole. The continuation's `is_logged` covers that case too: it makes the SUBACK wait
        // until every serving node knows that it must log these messages.
        if is_persistent && !is_logged {
            let command = self.subscribe_command(session, filter.clone(), &subscriber);
            let is_for_group = filter.share_group().is_some() && options.qos != QoS::AtMostOnce;
            let continuation = Continuation::Subscription {
                subscribe_slot,
                filter_index,
                is_logged: is_for_group,
            };
            self.propose_for_session(session, command, continuation);
        }
        let mut router = self.shared.router_mut();
        let outcome = router.subscribe(subscriber, session_number, &filter);
        // A session that has unsent messages joins the group as a backlogged member.
        if self.sessions[session].backlogged_since.is_some() {
            router.set_backlogged(self.session_addr(session), &filter, true);
        }
        // `outcome.is_last` means that this logged subscription has replaced the filter's last live
        // one on this node. Only live subscriptions need the route.
        if outcome.is_last {
            let filter = filter.clone();
            self.propose(Command::RemoveRoute { filter }, Continuation::Nothing);
        }
        if is_logged {
            drop(router);
            let command = self.subscribe_command(session, filter.clone(), &subscriber);
            let continuation = Continuation::Subscription {
                subscribe_slot,
                filter_index,
                is_logged,
            };
            self.propose_for_session(session, command, continuation);
            self.sessions[session].filters.insert(filter.clone());
            return PendingFilter {
                filter,
                options,
                existed: outcome.existed,
                pending_commands: 1,
                is_repeated: false,
                // A previous non-logged subscription has already been replaced, so it ends if the
                // cluster rejects this one.
                survives_rejection: was_logged,
                is_logged,
                // A placeholder until the command commits and its revision is known.
                logged_since: Subscriber::LIVE,
                reason_code: options.qos as u8,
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
        // the node is *fenced* (out of contact with the leader for too long), the cluster may have
        // dropped its routes.
        let needs_route_command =
            is_route_unconfirmed || proposals.has_pending_retains() || self.is_fenced;
        if needs_route_command {
            // Propose under the router lock, so that a filter's `AddRoute` and `RemoveRoute`
            // commands are ordered like its first subscribe and last unsubscribe.
            let filter = filter.clone();
            let continuation = Continuation::Route {
                subscribe_slot,
                filter_index,
            };
            self.propose(Command::AddRoute { filter }, continuation);
        }
        drop(router);
        if is_repeated {
            // Keeps a rejection of the earlier `AddRoute` from removing this subscription.
            let request = (session, session_number, filter.clone());
            self.repeated_requests.add(request);
        }
        if !outcome.existed {
            self.sessions[session].filters.insert(filter.clone());
        }
        if filter.share_group().is_some() {
            // The log may hold messages for the group that the new member can take.
            self.shared.notify_group_member_joined(&filter);
        }
        PendingFilter {
            filter,
            options,
            existed: outcome.existed,
            pending_commands: usize::from(needs_route_command) + usize::from(is_persistent),
            is_repeated,
            survives_rejection: outcome.existed && !is_route_unconfirmed,
            is_logged,
            logged_since: Subscriber::LIVE,
            reason_code: options.qos as u8,
        }
    }

    /// The revision of the view, this node's copy of the cluster state.
    fn view_revision(&self) -> Revision {
        let mut revision = Revision::default();
        let control = &self.shared.control;
        control.view(&mut |view| revision = view.revision());
        revision
    }

    /// Returns the reason to refuse a well-formed filter, if there is one.
    fn filter_rejection(&self, session: SessionKey, filter: &TopicFilter) -> Option<ReasonCode> {
        let limits = &self.shared.config.limits;
        let filters = &self.sessions[session].filters;
        if self.pending_subscribes.is_full() {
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
        let shared_lengths = filters.shared().map(|filter| filter.as_str().len());
        let has_too_many_shared = filter.share_group().is_some()
            && shared_lengths.sum::<usize>() + filter.as_str().len() > MAX_SHARED_FILTER_BYTES;
        let bytes = filters.bytes() + filter.as_str().len();
        let is_full = filters.len() >= limits.max_subscriptions
            || bytes > limits.max_subscription_bytes
            || has_too_many_shared;
        // Replacing an existing subscription uses no further quota.
        (is_full && !filters.contains(filter)).then_some(ReasonCode::QuotaExceeded)
    }

    /// Handles the result of the `AddRoute` command for one filter of a pending SUBSCRIBE.
    pub(super) fn on_add_route_result(
        &mut self,
        subscribe_slot: u32,
        filter_index: usize,
        granted: bool,
    ) {
        let pending = self.pending_subscribes.get_mut(subscribe_slot);
        pending.pending_commands -= 1;
        let is_last = pending.pending_commands == 0;
        let pending_filter = &mut pending.filters[filter_index];
        let request = (
            pending.session,
            pending.session_number,
            pending_filter.filter.clone(),
        );
        if pending_filter.is_repeated {
            self.repeated_requests.remove(&request);
        }
        if !granted {
            pending_filter.reason_code = ReasonCode::UnspecifiedError.byte();
            if !pending_filter.survives_rejection {
                self.roll_back_subscription(&request);
            }
        }
        // This `AddRoute` no longer counts as in flight for the filter.
        self.shared.proposals.clear_pending_route(&request.2);
        if is_last {
            self.send_suback(subscribe_slot);
        }
    }

    /// Handles the result of storing a persistent session's subscription. `committed_at` is `None`
    /// if the command failed.
    pub(super) fn on_persistent_subscribe_result(
        &mut self,
        subscribe_slot: u32,
        filter_index: usize,
        committed_at: Option<Revision>,
    ) {
        let pending = self.pending_subscribes.get_mut(subscribe_slot);
        pending.pending_commands -= 1;
        let is_last = pending.pending_commands == 0;
        let pending_filter = &mut pending.filters[filter_index];
        let request = (
            pending.session,
            pending.session_number,
            pending_filter.filter.clone(),
        );
        // Roll back only on the same connection: a newer one may have subscribed again.
        let entry = self.sessions.get(pending.session);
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
        if is_last {
            self.send_suback(subscribe_slot);
        }
    }

    /// Removes a subscription whose command failed, unless the client has requested it again.
    fn roll_back_subscription(&mut self, request: &RouteRequest) {
        let (session, session_number, filter) = request;
        let entry = self.sessions.get(*session);
        let session_exists = entry.is_some_and(|entry| entry.session.number() == *session_number);
        if session_exists && !self.repeated_requests.contains(request) {
            // `None`: no UNSUBSCRIBE waits for the removal.
            self.remove_subscription(*session, filter, None);
        }
    }

    /// Sends the SUBACK, if the connection is still open, and starts replaying retained messages.
    fn send_suback(&mut self, subscribe_slot: u32) {
        let pending = self.pending_subscribes.remove(subscribe_slot);
        self.end_subscription_change(pending.connection);
        let entry = self.sessions.get(pending.session);
        let is_same_connection = entry.is_some_and(|entry| {
            entry.session.number() == pending.session_number
                && entry.connection == Some(pending.connection)
        });
        if !is_same_connection {
            return;
        }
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
        self.send_packet(pending.session, &Packet::SubAck(suback));
        // The client may have unsubscribed from a filter while the SUBSCRIBE was pending.
        let subscribed = &self.sessions[pending.session].filters;
        // Retained messages that other nodes have forwarded may not be in this node's view yet.
        // They are numbered on arrival, and the replay first waits for all up to this number.
        let last_pending_retained = self.shared.pending_retained.last_seq();
        let replays = pending.filters.into_iter().filter_map(|filter| {
            let is_wanted = filter.wants_retained() && subscribed.contains(&filter.filter);
            // The starting position of a scan of the retained messages that match the filter.
            let cursor = RetainedCursor {
                qos: filter.options.qos,
                subscription_id: pending.subscription_id,
                last_topic: None,
                wait_for_seq: last_pending_retained,
                logged_since: filter.logged_since,
                deferred_topics: Vec::new(),
                is_scan_done: false,
                // A placeholder, set when the cursor is added to the session.
                live_seq_at_start: 0,
            };
            is_wanted.then_some((filter.filter, cursor))
        });
        let replays: Vec<_> = replays.collect();
        self.start_replays(pending.session, replays);
    }

    /// Removes a subscription from the router. If it was the filter's last live subscription on
    /// this node, also removes the route.
    pub(super) fn remove_from_router(&self, session: SessionKey, filter: TopicFilter) {
        let mut router = self.shared.router_mut();
        let is_last = router.unsubscribe(self.session_addr(session), &filter);
        // A mutant is a deliberate bug that tests enable.
        if is_last && !self.shared.is_mutant(Mutant::LeakRoutes) {
            self.propose(Command::RemoveRoute { filter }, Continuation::Nothing);
        }
        drop(router);
    }

    /// Sets or clears the session's connection and updates its groups, which prefer connected
    /// members.
    pub(super) fn set_session_connection(
        &mut self,
        session: SessionKey,
        connection: Option<ConnectionKey>,
    ) {
        let addr = self.session_addr(session);
        let entry = &mut self.sessions[session];
        entry.connection = connection;
        entry.backlogged_since = None;
        if let Some(replays) = &mut entry.retained_cursors {
            // Forget which retained messages the previous connection received live.
            replays.delivered_live.clear();
        }
        let mut shared_filters = entry.filters.shared().peekable();
        if shared_filters.peek().is_some() {
            let router = self.shared.router();
            for filter in shared_filters {
                router.set_connected(addr, filter, connection.is_some());
                if connection.is_some() {
                    self.shared.notify_group_member_joined(filter);
                }
            }
        }
    }

    /// Tells the session's groups whether it is backlogged, so that they can prefer other members.
    /// `since` is the time at which it became backlogged or last made progress, or `None` if it has
    /// no unsent messages.
    pub(super) fn set_member_backlogged(
        &mut self,
        session: SessionKey,
        since: Option<MonotonicTime>,
    ) {
        let addr = self.session_addr(session);
        let entry = &mut self.sessions[session];
        entry.backlogged_since = since;
        let router = self.shared.router();
        for filter in entry.filters.shared() {
            router.set_backlogged(addr, filter, since.is_some());
        }
    }

    /// Clears the session's backlogged mark if its queue is empty. Otherwise, if the client has
    /// acknowledged a message, sets the mark again, which tells the router that it is making
    /// progress.
    pub(super) fn report_queue_to_groups(&mut self, session: SessionKey, received_ack: bool) {
        let Some(entry) = self.sessions.get(session) else {
            return;
        };
        let Some(since) = entry.backlogged_since else {
            return;
        };
        if entry.session.queued_messages() == 0 {
            self.set_member_backlogged(session, None);
        } else if received_ack && since.plus_millis(BACKLOG_REFRESH_INTERVAL_MS) <= self.now {
            self.set_member_backlogged(session, Some(self.now));
        }
    }

    /// Sends a packet to the session's client, bypassing the session's state machine.
    pub(super) fn send_packet(&mut self, session: SessionKey, packet: &Packet<'_>) {
        let entry = &self.sessions[session];
        let Some(key) = entry.connection else {
            return;
        };
        let Some(connection) = self.connections.get_mut(key.slot) else {
            return;
        };
        let mut outbox = ConnectionOutbox {
            version: entry.session.negotiated().version,
            max_packet_bytes: entry.session.negotiated().max_packet_bytes,
            output: &mut connection.output,
            pool: &mut self.scratch.outputs,
        };
        outbox.send(packet);
        self.mark_dirty(key);
    }
}

/// Wraps the reason codes of a SUBACK or UNSUBACK. Panics if they are invalid.
pub(super) fn reason_codes(codes: &[u8]) -> ReasonCodes<'_> {
    ReasonCodes::new(codes)
        .unwrap_or_else(|| panic!("broker produced invalid reason codes: {codes:?}"))
}
