//! Applies a change of users, rules, bans, keys, CAs or listeners to the existing sessions.
//!
//! A *sweep* visits every session of the reactor, or of the tenant that has changed, a bounded number
//! per turn, and disconnects the clients that may no longer be connected. A session whose
//! permissions have changed is *reviewed*: the messages that it may no longer receive leave its
//! queue. Those from the message log have already gone back there, to be withheld.
//!
//! A subscription that is no longer authorised is kept, and resumes if it is authorised again.
//! Usually it stays in the router and its messages are just not delivered. In two cases it is
//! *suspended*, that is, taken out of the router: if it is shared, because it would take messages
//! from the rest of its group, and if it is denied by a rule on the literal filter of a SUBSCRIBE,
//! because such a rule cannot be checked per message.

use quorate_model::access::Coverage;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::Input;

use crate::messaging::authorization::{CertificateState, Denied};
use crate::messaging::{authorization, delivery, subscribe};
use crate::shared::Shared;
use crate::state::connection::{Connection, Connections};
use crate::state::session::{Loss, Sessions};
use crate::state::turn::{Effect, Turn};
use crate::util::ids::{ConnectionKey, SessionHandle, SessionKey};
use crate::util::{Sweep, TenantSweeps};

/// Session slots that a sweep visits in one turn.
pub(crate) const SWEEP_SLOTS_PER_TURN: u32 = 1_024;
/// The work after which a sweep visits no further slot in this turn, about 20 ms.
pub(crate) const SWEEP_WORK_PER_TURN: usize = 128 * 1_024;
/// What each certificate of a chain counts for when that is verified again. Its signature takes up
/// to a millisecond.
const SLOTS_PER_CERTIFICATE: u32 = 128;
/// Above this many filters, a session's review covers only the subscriptions that may have to be
/// suspended, and each of its deliveries is checked against the rules instead.
const MAX_REVIEWED_FILTERS: usize = 1_024;

pub(crate) struct RevocationHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) sweep: &'a mut Sweep,
    pub(crate) tenant_sweeps: &'a mut TenantSweeps,
    pub(crate) certificate_sweep: &'a mut Sweep,
}

impl RevocationHandler<'_> {
    /// Visits the next slot. Returns false if the sweep or this turn's share of it is complete.
    pub(crate) fn sweep_next(&mut self) -> bool {
        let first_from = |tenant, slot| self.sessions.first_slot_of(tenant, slot);
        let of_all = self.sweep.next_slot();
        let Some(slot) = of_all.or_else(|| self.tenant_sweeps.next_slot(first_from)) else {
            return false;
        };
        self.visit(SessionKey(slot));
        true
    }

    /// Like [`Self::sweep_next`], for certificates that are doubtful or whose expiry is outdated.
    /// Verifying them all can take minutes, so they have a sweep of their own, which delays no ban.
    pub(crate) fn verify_next(&mut self) -> bool {
        let Some(session) = self.certificate_sweep.next_slot().map(SessionKey) else {
            return false;
        };
        let Some(key) = self
            .sessions
            .get(session)
            .and_then(|entry| entry.connection)
        else {
            return true;
        };
        let state = authorization::certificate_state(self.shared, self.connections, key);
        let names = self.connections.get(key).and_then(Connection::client_names);
        let cost = SLOTS_PER_CERTIFICATE * names.map_or(0, |names| names.certificate_count as u32);
        if state == CertificateState::Doubtful
            && !authorization::confirm_certificate(self.shared, self.connections, key)
        {
            self.certificate_sweep.spend(cost);
            if !authorization::verify_certificate(self.shared, self.connections, key) {
                tracing::debug!("disconnecting client: its listener no longer trusts its CA");
                let reason = ReasonCode::NotAuthorized;
                self.sessions
                    .revoke(session, reason, self.connections, self.turn);
                return true;
            }
        }
        let entry = &mut self.sessions[session];
        if authorization::is_expiry_outdated(self.shared, self.connections, entry) {
            self.certificate_sweep.spend(cost);
            authorization::update_expiry(self.shared, self.connections, entry);
            self.sessions.arm_timer(session, self.turn);
        }
        true
    }

    /// Applies the present settings of a connected client's listener.
    fn follow_listener(&mut self, session: SessionKey) {
        let Some(entry) = self.sessions.get(session) else {
            return;
        };
        let Some(key) = entry.connection else {
            return;
        };
        let shared = self.shared;
        let identity = entry.access.identity();
        let is_unwelcome = !authorization::is_authenticated(shared, &shared.policy.get(), identity);
        let reason = if !shared.listeners.is_open(usize::from(identity.listener)) {
            ReasonCode::UseAnotherServer
        } else if is_unwelcome {
            ReasonCode::NotAuthorized
        } else {
            return self.connections.update_rate_limits(key, self.turn.now());
        };
        self.sessions
            .revoke(session, reason, self.connections, self.turn);
    }

    /// Disconnects a QUIC client that has moved to a banned address, and schedules the next check.
    pub(crate) fn check_quic_address(&mut self, key: ConnectionKey) {
        self.connections.schedule_address_check(key, self.turn);
        let Some(session) = self.connections.session(key) else {
            return;
        };
        let Some(address) = self.connections.get(key).and_then(Connection::quic_address) else {
            return;
        };
        let entry = &self.sessions[session];
        let client = entry.session.client_id();
        let identity = entry.access.identity();
        let has_moved = address != identity.address.to_canonical();
        if has_moved && authorization::is_banned(self.shared, client, identity.user(), address) {
            self.visit(session);
        }
    }

    fn visit(&mut self, session: SessionKey) {
        self.follow_listener(session);
        let Some(entry) = self.sessions.get(session) else {
            return;
        };
        let client = entry.session.client_id();
        let identity = entry.access.identity();
        let is_banned_at =
            |address| authorization::is_banned(self.shared, client, identity.user(), address);
        let is_banned = entry.connection.is_some_and(|key| {
            let migrated = self.connections.get(key).and_then(Connection::quic_address);
            is_banned_at(identity.address) || migrated.is_some_and(is_banned_at)
        });
        let certificate = entry.connection.map_or(CertificateState::Valid, |key| {
            authorization::certificate_state(self.shared, self.connections, key)
        });
        let settings = entry.connection.map_or(Ok(()), |key| {
            authorization::check_certificate_settings(self.shared, self.connections, key, identity)
        });
        if certificate == CertificateState::Doubtful
            || authorization::is_expiry_outdated(self.shared, self.connections, entry)
        {
            self.certificate_sweep.restart(self.sessions.slot_count());
        }
        let sessions = &mut *self.sessions;
        let connections = &mut *self.connections;
        if is_banned {
            // The ban may have ended by the time that the will is due.
            let entry = &mut sessions[session];
            if let Some(will) = entry.session.cancel_will() {
                let client = entry.session.client_id();
                let topic = will.message().topic();
                authorization::report(self.shared, Denied::Publish, client, topic, self.turn);
                entry.drop_cancelled_will(self.turn);
            }
            // The Banned reason code is valid only in CONNACK.
            sessions.revoke(
                session,
                ReasonCode::AdministrativeAction,
                connections,
                self.turn,
            );
        } else if certificate == CertificateState::Revoked {
            tracing::debug!("disconnecting client: its certificate has been revoked");
            sessions.revoke(session, ReasonCode::NotAuthorized, connections, self.turn);
        } else if certificate == CertificateState::Missing {
            tracing::debug!("disconnecting client: its listener now requires a certificate");
            sessions.revoke(session, ReasonCode::NotAuthorized, connections, self.turn);
        } else if let Err(detail) = settings {
            tracing::debug!("disconnecting client: {detail}");
            sessions.revoke(session, ReasonCode::NotAuthorized, connections, self.turn);
        }
        authorization::refresh(session, sessions, connections, self.shared, self.turn);
    }

    pub(crate) fn review(&mut self, handle: SessionHandle) {
        if self.sessions.contains(handle) {
            self.review_subscriptions(handle.key);
            self.withdraw_messages(handle.key);
        }
    }

    fn review_subscriptions(&mut self, session: SessionKey) {
        let addr = self.turn.addr(session);
        let entry = &mut self.sessions[session];
        let client = entry.session.client_id().clone();
        let mut has_resumed = false;
        for subscription in entry.access.take_suspended() {
            let filter = &subscription.filter;
            let qos = subscription.params.qos;
            if entry.access.may_subscribe(&client, filter, qos) {
                subscribe::restore_subscription(
                    session,
                    entry,
                    subscription,
                    self.shared,
                    self.turn,
                );
                has_resumed = true;
            } else {
                entry.access.suspend(subscription);
            }
        }
        if has_resumed {
            // The router assumes that a new member of a shared subscription is connected, but this
            // session may be offline.
            delivery::set_connection(self.shared, addr, entry, entry.connection);
        }
        let reviews_all =
            entry.filters.len() <= MAX_REVIEWED_FILTERS || entry.access.has_literal_rules(&client);
        let filters: Vec<TopicFilter> = if reviews_all {
            entry.filters.iter().cloned().collect()
        } else {
            entry.filters.shared().cloned().collect()
        };
        let mut may_receive_all = reviews_all;
        // The subscriptions to streams and queues have a review of their own.
        for filter in filters.into_iter().filter(|filter| !filter.is_for_object()) {
            let subscription = self.shared.router.read().subscription(addr, &filter);
            // A subscription that is not in the router is still suspended.
            let Some(subscription) = subscription else {
                may_receive_all = false;
                continue;
            };
            let qos = subscription.params.qos;
            let group = filter.share_group();
            let coverage = entry.access.coverage(&client, filter.pattern(), group, qos);
            may_receive_all &= coverage == Coverage::All;
            let needs_no_suspension = coverage == Coverage::None && group.is_none();
            if !needs_no_suspension && !entry.access.may_subscribe(&client, &filter, qos) {
                if let Some(replays) = &mut entry.retained_cursors {
                    replays.remove(&filter);
                }
                subscribe::remove_from_router(session, filter, self.shared, self.turn);
                entry.access.suspend(subscription);
            }
        }
        // A replay's window outlasts the subscription that has filled it.
        if let Some(persistent) = &entry.persistent
            && let Some(window) = persistent.replay_window()
        {
            let is_denied = |topic: &str| entry.access.denies_at_every_qos(&client, topic, None);
            may_receive_all &= !window.topics().any(is_denied);
        }
        entry.access.on_reviewed(may_receive_all);
        self.turn.add_work(entry.access.take_work());
    }

    /// An offline session keeps its messages, because it is reviewed again when it resumes.
    fn withdraw_messages(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        if entry.connection.is_none() {
            return;
        }
        let client = entry.session.client_id().clone();
        let access = &entry.access;
        let is_denied =
            |topic: &str, group: Option<&str>| access.denies_at_every_qos(&client, topic, group);
        let (count, undelivered) = entry.session.withdraw(is_denied);
        self.turn.add_work(entry.access.take_work());
        if count == 0 {
            return;
        }
        self.sessions
            .record_loss(session, Loss::NotAuthorized, count);
        self.turn.emit(Effect::Redispatch(undelivered));
        (self.sessions).notify(session, Input::Writable, self.connections, self.turn);
    }
}
