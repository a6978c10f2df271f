//! What this node tells the cluster of its clients, and is told of them.

use std::collections::BTreeSet;

use quorate_model::ids::Epoch;
use quorate_model::session::SessionGrant;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input};
use tokio::sync::mpsc;

use super::{DueWill, Reactor, Unsubscription};
use crate::deadlines::Timer;
use crate::proposals::Continuation;
use crate::session_table::SessionKey;

/// Clients that were taken while it was not known here whether this node has them.
const MOST_OVERTAKEN: usize = 1_024;

/// Before the cluster is asked again.
const PAUSE_MS: u64 = 200;

/// What the cluster has to be told of again.
#[derive(Debug)]
pub(super) enum ResyncItem {
    Client(SessionKey, SessionNumber, Option<Done>),
    Route(TopicFilter, Done),
    Unsubscription(Box<Unsubscription>),
    /// That this node would publish it.
    Will(Box<DueWill>),
}

/// Held by whatever has to be done before somebody goes on.
pub(crate) type Done = mpsc::Sender<()>;

impl Reactor {
    /// Another node serves the client.
    pub(super) fn on_taken(&mut self, client: ClientId, epoch: Epoch) {
        if let Some(session) = self.sessions.find(&client) {
            if self.sessions[session].epoch >= epoch {
                return;
            }
            self.end_taken(session);
        }
        // An earlier claim of this node may not have been answered yet.
        if self.overtaken.len() >= MOST_OVERTAKEN {
            self.overtaken.pop_front();
        }
        self.overtaken.push_back((client, epoch));
    }

    /// Whether another node has claimed the client after this one did.
    pub(super) fn is_overtaken_elsewhere(&self, client: &ClientId, epoch: Epoch) -> bool {
        let is_it = |(taken, by): &(ClientId, Epoch)| taken == client && epoch < *by;
        self.overtaken.iter().any(is_it)
    }

    /// The client is served elsewhere. Whoever has taken it has its will, too.
    pub(super) fn end_taken(&mut self, session: SessionKey) {
        self.sessions[session].has_kept_will = false;
        self.end_session(session, ReasonCode::SessionTakenOver);
    }

    /// Ends the connection, if there is one, and the session.
    pub(super) fn end_session(&mut self, session: SessionKey, reason: ReasonCode) {
        let number = self.sessions.number(session);
        if self.sessions[session].connection.is_some() {
            let output = self.handle(session, Input::Disconnect(DisconnectReason::new(reason)));
            self.on_output(session, output);
        }
        // It may have ended with its connection.
        let entry = self.sessions.get_mut(session);
        if let Some(entry) = entry.filter(|entry| entry.session.number() == number) {
            let output = entry.session.discard(self.now);
            self.on_output(session, output);
        }
    }

    /// Claims all clients again, and asks for all routes: the cluster may know nothing of
    /// them, or have given them to others.
    pub(super) fn announce(&mut self, done: &Done) {
        self.refuse_withheld();
        // Before the claims, which would end them.
        let unannounced = std::mem::take(&mut self.unannounced);
        for what in unannounced {
            match what {
                ResyncItem::Will(will) => self.ask_for_will(*will),
                other => self.unannounced.push(other),
            }
        }
        let mut routes = BTreeSet::<TopicFilter>::new();
        for session in self.sessions.keys() {
            let epoch = self.sessions[session].epoch;
            self.claim_again(session, Some(epoch), Some(done.clone()));
            routes.extend(self.sessions[session].filters.iter().cloned());
        }
        for filter in routes {
            self.announce_route(filter, done.clone());
        }
    }

    fn announce_route(&self, filter: TopicFilter, done: Done) {
        // As long as the router is held, as whoever ends the last subscription does.
        let router = self.shared.router();
        if router.has(&filter) {
            let purpose = Continuation::Announced {
                filter: filter.clone(),
                done,
            };
            self.ask(Command::AddRoute { filter }, purpose);
        }
        drop(router);
    }

    /// Keeps the will of its client, too, as it is now.
    pub(super) fn claim_again(
        &mut self,
        session: SessionKey,
        expected: Option<Epoch>,
        done: Option<Done>,
    ) {
        let entry = &mut self.sessions[session];
        let state = &entry.session;
        let client = state.client_id().clone();
        let will = state.will();
        let will = will.map(|will| will.to_kept(state.session_expiry_s()));
        entry.is_reclaimed = true;
        let had_kept_will = std::mem::replace(&mut entry.has_kept_will, will.is_some());
        let purpose = Continuation::Reclaim {
            session,
            number: state.number(),
            had_kept_will,
            was_lost: expected.is_none(),
            done,
        };
        let command = match self.sessions[session].kept.is_some() {
            true => self.reclaim_session_command(session, will, expected),
            false => claim_command(client, will, expected),
        };
        self.ask(command, purpose);
    }

    pub(super) fn on_reclaimed(
        &mut self,
        (session, number): (SessionKey, SessionNumber),
        had_kept_will: bool,
        was_lost: bool,
        done: Option<Done>,
        reply: Reply,
    ) {
        let granted = match &reply {
            // Nobody has to publish what it inherits: the client has been here all along.
            Reply::Claimed { epoch } | Reply::Inherited { epoch, .. } => Some(*epoch),
            Reply::Entered(entrance) => Some(entrance.epoch),
            _ => None,
        };
        let has_inherited = match &reply {
            Reply::Inherited { .. } => true,
            Reply::Entered(entrance) => entrance.will.is_some(),
            _ => false,
        };
        let entry = self.sessions.get_mut(session);
        let Some(entry) = entry.filter(|entry| entry.session.number() == number) else {
            return self.settle_belated(number, granted);
        };
        entry.is_reclaimed = false;
        if let Reply::Entered(entrance) = &reply
            && entrance.before != Some(entry.epoch)
        {
            // Another node has served it meanwhile, or it is over. Its client finds it as it was.
            let client = entry.session.client_id().clone();
            self.settle_belated(number, None);
            self.undo_claim(client, entrance);
            self.end_taken(session);
            return self.drop_unused_routes(entrance);
        }
        match reply {
            Reply::Rejected(Rejection::ClaimLost { current: None }) => {
                entry.has_kept_will = had_kept_will;
                let epoch = Some(entry.epoch);
                self.settle_belated(number, epoch);
                self.claim_again(session, None, done);
            }
            // It was claimed anew here meanwhile.
            Reply::Rejected(Rejection::ClaimLost {
                current: Some(current),
            }) if current <= entry.epoch => {
                let epoch = Some(entry.epoch);
                self.settle_belated(number, epoch);
                self.ask_postponed(session);
            }
            _ => match granted {
                Some(epoch) => {
                    entry.serve_under(epoch);
                    self.settle_belated(number, granted);
                    self.leave_again(session);
                    self.read_anew(session);
                    self.ask_postponed(session);
                    self.drop_void_will(session);
                    let is_said_dead = had_kept_will && !has_inherited;
                    if is_said_dead {
                        self.drop_will(session);
                    }
                    let entry = &self.sessions[session];
                    // What has to arrive is in the message log.
                    let has_missed = was_lost && entry.kept.is_none() && entry.filters.len() > 0;
                    if is_said_dead || has_missed {
                        self.have_connect_anew(session);
                    }
                }
                None => self.end_taken(session),
            },
        }
    }

    /// Leaves a session that this node had no reason to claim, without the will that it came with.
    fn undo_claim(&mut self, client: ClientId, entrance: &SessionGrant) {
        let epoch = entrance.epoch;
        match entrance.before {
            // It began with the claim, and its client would take it for the one that it had.
            None => self.ask(Command::Release { client, epoch }, Continuation::Nothing),
            Some(_) => {
                let take = Command::TakeWill {
                    client: client.clone(),
                    epoch,
                };
                self.ask(take, Continuation::Nothing);
                self.give_back(client, epoch);
            }
        }
        if let Some(will) = &entrance.will {
            self.publish_inherited(will);
        }
    }

    /// The cluster had given this node up. If another one has published the will of its client,
    /// everybody has to learn that it lives; and if the client has subscriptions, it has missed
    /// what was published meanwhile, and has to know.
    fn have_connect_anew(&mut self, session: SessionKey) {
        if self.sessions[session].connection.is_some() {
            let farewell = DisconnectReason::new(ReasonCode::UseAnotherServer);
            let output = self.handle(session, Input::Disconnect(farewell));
            self.on_output(session, output);
        }
    }

    /// The cluster has not answered. Whoever waits for it waits on.
    pub(super) fn announce_later(&mut self, what: ResyncItem) {
        if self.unannounced.is_empty() {
            let at = self.now.plus_millis(PAUSE_MS);
            self.deadlines.add(at, Timer::Unannounced);
        }
        self.unannounced.push(what);
    }

    pub(super) fn on_unannounced_deadline(&mut self) {
        for what in std::mem::take(&mut self.unannounced) {
            match what {
                ResyncItem::Client(session, number, done) => {
                    let entry = self.sessions.get(session);
                    let entry = entry.filter(|entry| entry.session.number() == number);
                    match entry.map(|entry| entry.epoch) {
                        Some(epoch) => self.claim_again(session, Some(epoch), done),
                        None => self.settle_belated(number, None),
                    }
                }
                ResyncItem::Route(filter, done) => self.announce_route(filter, done),
                ResyncItem::Unsubscription(given_up) => self.end_subscription(given_up),
                ResyncItem::Will(will) => self.ask_for_will(*will),
            }
        }
    }
}

/// The claim of a client that may have a will.
pub(super) fn claim_command(
    client: ClientId,
    will: Option<Will>,
    expected: Option<Epoch>,
) -> Command {
    match will {
        Some(will) => Command::ClaimWithWill {
            client,
            will,
            expected,
        },
        None => Command::Claim { client, expected },
    }
}
