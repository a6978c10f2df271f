//! Clients whose sessions the cluster keeps: how they come in, wherever they have been.

use std::num::NonZeroU32;

use quorate_model::ids::Epoch;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will;
use quorate_model::session::{
    LEAVE_MS, SessionGrant, SessionRequest, Subscription, SubscriptionParams, SubscriptionRequest,
};
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::{RetainHandling, SubscriptionOptions};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{ConnectParams, DisconnectReason, Input};
use tokio::sync::mpsc;

use super::Reactor;
use crate::connection::{ConnectionKey, PendingConnect, Phase};
use crate::deadlines::Timer;
use crate::kept_session::{PersistentSession, received, taken};
use crate::proposals::Continuation;
use crate::routing::Subscriber;
use crate::session_table::SessionKey;

impl Reactor {
    /// Whether the cluster is to keep the session, or may have one.
    pub(super) fn is_to_be_kept(&self, entrant: &PendingConnect) -> bool {
        let opening = &entrant.opening;
        let may_last = opening.session_expiry_s > 0 || !opening.clean_start;
        (may_last || entrant.is_named) && self.shared.log.open(&*self.shared.control).is_some()
    }

    /// Takes note of the message log, as soon as there is one.
    pub(super) fn open_log(&mut self) {
        let shards = self.shared.log.open(&*self.shared.control);
        let shards = shards.map_or(0, <[_]>::len);
        if self.log.reach.len() < shards {
            self.log.open(shards);
            self.note_laggards();
        }
    }

    /// Has the client wait until it is known where the message log ends, for its session to begin
    /// there. Gives it back if it need not wait.
    pub(super) fn wait_for_log(
        &mut self,
        key: ConnectionKey,
        entrant: Box<PendingConnect>,
    ) -> Option<Box<PendingConnect>> {
        self.open_log();
        self.shared.log.use_it();
        self.shared.begin_to_read();
        if self.shared.log.ends().is_some() {
            return Some(entrant);
        }
        if let Some(connection) = self.connection(key) {
            connection.phase = Phase::Claiming(entrant);
            self.log.unplaced.push(key);
        }
        None
    }

    pub(super) fn on_log_ends(&mut self) {
        if self.shared.log.ends().is_some() {
            for key in std::mem::take(&mut self.log.unplaced) {
                if let Some(entrant) = self.take_entrant(key) {
                    self.claim(key, entrant);
                }
            }
        }
    }

    /// Claims the client with its session. Not before it is known where the message log ends.
    pub(super) fn claim_session_command(
        &self,
        entrant: &PendingConnect,
        expected: Option<Epoch>,
    ) -> Command {
        let opening = &entrant.opening;
        let will = opening.will.as_ref();
        Command::ClaimSession {
            client: opening.client_id.clone(),
            wish: SessionRequest {
                expected,
                is_clean: opening.clean_start,
                expiry_s: opening.session_expiry_s,
                user: entrant.user.as_deref().map(str::to_owned),
                will: will.map(|will| will.to_kept(opening.session_expiry_s)),
                positions: self.shared.log.ends().unwrap_or_default(),
                is_known: entrant.is_known,
                is_urgent: entrant.is_urgent,
            },
        }
    }

    /// Another node serves the client, and was told to leave its session in order.
    pub(super) fn claim_soon(&mut self, key: ConnectionKey, entrant: Box<PendingConnect>) {
        let client = entrant.opening.client_id.clone();
        if let Some(connection) = self.connection(key) {
            connection.phase = Phase::Claiming(entrant);
            self.log.served_elsewhere.push((client, key));
            let at = self.now.plus_millis(LEAVE_MS);
            self.deadlines.add(at, Timer::Served(key));
        }
    }

    /// That node has left the session.
    pub(super) fn on_left(&mut self, client: &ClientId) {
        let waiting = self.log.served_elsewhere.iter();
        let waiting = waiting.filter(|(it, _)| it == client);
        let keys: Vec<ConnectionKey> = waiting.map(|(_, key)| *key).collect();
        // All but the last one will be told that their client has come again.
        keys.into_iter().for_each(|key| self.claim_at_last(key));
    }

    /// That node has left the session, or has had its time.
    pub(super) fn claim_at_last(&mut self, key: ConnectionKey) {
        let waiting = &mut self.log.served_elsewhere;
        let Some(at) = waiting.iter().position(|(_, it)| *it == key) else {
            return;
        };
        waiting.swap_remove(at);
        if let Some(mut entrant) = self.take_entrant(key) {
            entrant.is_urgent = true;
            let expected = entrant.expected;
            self.claim_as(key, entrant, expected);
        }
    }

    /// The client has come to another node, which waits for its session.
    pub(super) fn on_wanted(&mut self, client: &ClientId, epoch: Epoch) {
        if let Some(session) = self.sessions.find(client)
            && self.sessions[session].epoch <= epoch
            && self.sessions[session].connection.is_some()
        {
            let farewell = DisconnectReason::new(ReasonCode::SessionTakenOver);
            let output = self.handle(session, Input::Disconnect(farewell));
            self.on_output(session, output);
        }
    }

    /// Whether this node has the session as it was under that epoch, for a client that comes back.
    pub(super) fn has_kept(&self, opening: &ConnectParams, epoch: Option<Epoch>) -> bool {
        let session = self.sessions.find(&opening.client_id);
        session.is_some_and(|session| {
            let entry = &self.sessions[session];
            let is_lasting = entry.session.session_expiry_s() > 0;
            entry.kept.is_some() && is_lasting && Some(entry.epoch) == epoch
        })
    }

    /// The same for a session that this node has had all along.
    pub(super) fn reclaim_session_command(
        &self,
        session: SessionKey,
        will: Option<Will>,
        expected: Option<Epoch>,
    ) -> Command {
        let entry = &self.sessions[session];
        Command::ClaimSession {
            client: entry.session.client_id().clone(),
            wish: SessionRequest {
                expected,
                is_clean: false,
                expiry_s: entry.session.session_expiry_s(),
                user: entry.user.as_deref().map(str::to_owned),
                will,
                positions: self.shared.log.ends().unwrap_or_default(),
                is_known: true,
                is_urgent: true,
            },
        }
    }

    /// A session that this node has is of no use if another node has served it since. Ends it
    /// without a word to the cluster.
    pub(super) fn end_outdated(&mut self, client: &ClientId, entrance: &SessionGrant) {
        let Some(session) = self.sessions.find(client) else {
            return;
        };
        let entry = &self.sessions[session];
        if entry.epoch > entrance.epoch {
            // It has come after that.
            return;
        }
        let is_current = entry.kept.is_some() && Some(entry.epoch) == entrance.before;
        if !is_current {
            self.end_taken(session);
        }
    }

    /// The cluster does not have the session any more that this node has, if it was to keep it: the
    /// client was claimed without one.
    pub(super) fn end_forgotten(&mut self, client: &ClientId, claimed: Epoch) {
        let Some(session) = self.sessions.find(client) else {
            return;
        };
        let entry = &self.sessions[session];
        if entry.kept.is_some() && entry.epoch < claimed {
            self.end_taken(session);
        }
    }

    /// With the claim, this node has got the routes of the session.
    pub(super) fn drop_unused_routes(&self, entrance: &SessionGrant) {
        let unlogged = entrance.subscriptions.iter().filter(|it| !it.is_logged());
        for Subscription { filter, .. } in unlogged {
            let router = self.shared.router_mut();
            if !router.has(filter) {
                let filter = filter.clone();
                self.ask(Command::RemoveRoute { filter }, Continuation::Nothing);
            }
            drop(router);
        }
    }

    /// Nobody is there for the session that was claimed: it waits for its client.
    pub(super) fn give_back(&self, client: ClientId, epoch: Epoch) {
        let leave = Command::LeaveSession {
            client,
            epoch,
            expiry_s: None,
        };
        self.ask(leave, Continuation::Nothing);
    }

    /// The session goes on from where the cluster knows it to be.
    pub(super) fn go_on_here(&mut self, session: SessionKey, entrance: SessionGrant) {
        let shards = self.shared.log.shards().len();
        let entry = &mut self.sessions[session];
        if entry.kept.is_some() {
            return;
        }
        let progress = entrance.progress;
        let received = received(&progress.positions, shards as u8);
        let taken: Vec<PacketId> = taken(&progress).collect();
        entry.session.keep(&received, &taken);
        let kept = PersistentSession::new(entrance.session, progress, entrance.seen, shards);
        entry.kept = Some(Box::new(kept));
        self.log.cancel_catch_up(session);
        for subscription in entrance.subscriptions {
            self.subscribe_again(session, subscription);
        }
    }

    fn subscribe_again(&mut self, session: SessionKey, subscription: Subscription) {
        let is_logged = subscription.is_logged();
        let Subscription {
            filter,
            since,
            terms,
        } = subscription;
        let subscriber = Subscriber {
            seat: self.seat(session),
            subscription_id: NonZeroU32::new(terms.id),
            options: SubscriptionOptions {
                qos: terms.qos,
                no_local: terms.no_local,
                retain_as_published: terms.retain_as_published,
                retain_handling: RetainHandling::Never,
            },
            logged_since: if is_logged { since } else { Subscriber::LIVE },
        };
        let number = self.sessions.number(session);
        let mut router = self.shared.router_mut();
        let done = router.subscribe(subscriber, number, &filter);
        if done.is_first {
            // Nobody waits for it.
            let (nobody, _) = mpsc::channel(1);
            let purpose = Continuation::Announced {
                filter: filter.clone(),
                done: nobody,
            };
            let filter = filter.clone();
            self.ask(Command::AddRoute { filter }, purpose);
        }
        drop(router);
        self.sessions[session].filters.insert(filter);
    }

    /// Says something of a session that the cluster keeps, in the name of whoever serves it.
    pub(super) fn ask_of_kept(
        &mut self,
        session: SessionKey,
        command: Command,
        purpose: Continuation,
    ) {
        let entry = &mut self.sessions[session];
        match &mut entry.kept {
            Some(kept) if entry.is_reclaimed => kept.postponed.push((command, purpose)),
            _ => self.ask(command, purpose),
        }
    }

    /// It is known under which epoch the session is served.
    pub(super) fn ask_postponed(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        let (epoch_now, is_connected) = (entry.epoch, entry.connection.is_some());
        let postponed = entry.kept.as_mut().map(|kept| &mut kept.postponed);
        for (mut command, purpose) in postponed.map(std::mem::take).unwrap_or_default() {
            match &mut command {
                // Its client is back.
                Command::LeaveSession { .. } if is_connected => continue,
                Command::Subscribe { wish, .. } => wish.epoch = epoch_now,
                Command::Unsubscribe { epoch, .. } | Command::LeaveSession { epoch, .. } => {
                    *epoch = epoch_now;
                }
                other => panic!("{other:?} waits for an epoch"),
            }
            self.ask(command, purpose);
        }
    }

    /// What the cluster is to know of a subscription.
    pub(super) fn subscribe_command(
        &self,
        session: SessionKey,
        filter: TopicFilter,
        subscriber: &Subscriber,
    ) -> Command {
        let entry = &self.sessions[session];
        let options = subscriber.options;
        let was_logged = subscriber.is_logged() && options.qos == QoS::AtMostOnce;
        Command::Subscribe {
            client: entry.session.client_id().clone(),
            wish: SubscriptionRequest {
                epoch: entry.epoch,
                subscription: Subscription {
                    filter,
                    since: Subscriber::LIVE,
                    terms: SubscriptionParams {
                        qos: options.qos,
                        no_local: options.no_local,
                        retain_as_published: options.retain_as_published,
                        was_logged,
                        id: subscriber.subscription_id.map_or(0, NonZeroU32::get),
                    },
                },
            },
        }
    }
}
