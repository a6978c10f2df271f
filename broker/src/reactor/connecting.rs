//! From a CONNECT to a session.

use std::borrow::Cow;
use std::sync::atomic::Ordering;

use quorate_model::ids::Epoch;
use quorate_model::mutant::Mutant;
use quorate_model::session::SessionGrant;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{ConnectParams, DisconnectReason, Input, Outbox, Session};
use quorate_mqtt::version::Version;

use super::announcing::claim_command;
use super::{READ_BYTES, Reactor};
use crate::connection::{ConnectionKey, ConnectionOutbox, PendingConnect, Phase};
use crate::proposals::Continuation;
use crate::session_table::SessionKey;

/// What a CONNACK of version 5 takes that says nothing but why not.
const REFUSAL_BYTES: u32 = 5;

/// A claim that was granted.
struct Grant {
    epoch: Epoch,
    /// The will of the client's last connection, wherever that was.
    inherited: Option<Will>,
    /// Present if the cluster keeps the session.
    entrance: Option<SessionGrant>,
}

impl Grant {
    const fn new(epoch: Epoch, inherited: Option<Will>) -> Self {
        Self {
            epoch,
            inherited,
            entrance: None,
        }
    }

    /// Whether the client had one before.
    fn has_session(&self) -> bool {
        let entrance = self.entrance.as_ref();
        entrance.is_some_and(|entrance| entrance.before.is_some())
    }
}

impl Reactor {
    pub(super) fn on_connect(&mut self, key: ConnectionKey, connect: &Connect<'_>) {
        let answer_bytes = connect.maximum_packet_size.map_or(u32::MAX, Into::into);
        if answer_bytes < REFUSAL_BYTES {
            tracing::debug!(answer_bytes, "a client was refused: it takes no answer");
            return self.leave(key);
        }
        let shared = &self.shared;
        let fresh_id = || loop {
            let id = format!("auto-{:016x}", shared.random());
            if shared.home_of(&id) == self.number {
                break ClientId::new(id).unwrap_or_else(|error| panic!("an id of ours: {error}"));
            }
        };
        let mut terms = Cow::Borrowed(connect);
        if self.is_bridged(key) {
            // An alias holds for all streams of a connection, and a stream that is
            // faster could use it before another has said what it means.
            terms.to_mut().topic_alias_maximum = 0;
        }
        if self.is_fenced {
            // Somewhere else it can be served; here nobody knows whose it is.
            return self.refuse_connect(key, connect.version, ReasonCode::ServerUnavailable);
        }
        match ConnectParams::negotiate(&terms, &shared.config.limits, fresh_id) {
            Ok(opening) if self.is_banned(key, &opening.client_id, None) => {
                self.refuse_banned(key, connect.version);
            }
            Ok(mut opening) => {
                if shared.is_mutant(Mutant::SessionsOutlast) {
                    opening.session_expiry_s = opening.session_expiry_s.saturating_mul(10);
                }
                self.authenticate(key, opening, connect);
            }
            Err(refusal) => {
                tracing::debug!(%refusal, "a client was refused");
                self.refuse_connect(key, connect.version, refusal.reason());
            }
        }
    }

    fn is_bridged(&self, key: ConnectionKey) -> bool {
        let connection = self.connections.get(key.place);
        connection.is_some_and(|connection| connection.socket.is_bridge())
    }

    /// Asks the cluster for the client id. It is free, or held by a session of ours.
    pub(super) fn claim(&mut self, key: ConnectionKey, mut entrant: Box<PendingConnect>) {
        if self.is_fenced {
            // Since it began to show who it is.
            let version = entrant.opening.terms.version;
            return self.refuse_connect(key, version, ReasonCode::ServerUnavailable);
        }
        let user = entrant.user.as_deref();
        if user.is_some() && self.is_banned(key, &entrant.opening.client_id, user) {
            return self.refuse_banned(key, entrant.opening.terms.version);
        }
        if !self.takes_connack(&entrant) {
            tracing::debug!("a client was refused: it takes no packet that lets it in");
            let version = entrant.opening.terms.version;
            return self.refuse_connect(key, version, ReasonCode::ImplementationSpecificError);
        }
        self.hear_out(&entrant.opening.client_id);
        let present = self.sessions.find(&entrant.opening.client_id);
        let will_last = entrant.opening.session_expiry_s > 0;
        if present.is_none() && will_last && self.has_all_sessions() {
            let version = entrant.opening.terms.version;
            return self.refuse_connect(key, version, ReasonCode::QuotaExceeded);
        }
        if self.is_to_be_kept(&entrant) {
            let Some(placed) = self.wait_for_log(key, entrant) else {
                return;
            };
            entrant = placed;
        }
        let expected = present.map(|session| self.sessions[session].epoch);
        self.claim_as(key, entrant, expected);
    }

    /// Reads what the client has sent on an earlier connection. The DISCONNECT that came before
    /// this CONNECT may not have been read yet, and a will would be published that is void.
    fn hear_out(&mut self, client: &ClientId) {
        let session = self.sessions.find(client);
        if let Some(earlier) = session.and_then(|session| self.sessions[session].connection) {
            // The CONNECT is being read out of the usual one.
            let buffer = vec![0; READ_BYTES];
            let usual = std::mem::replace(&mut self.scratch.input, buffer);
            self.read(earlier);
            self.scratch.input = usual;
            let connection = self.connection(earlier);
            if connection.is_some_and(|it| it.sequencer.is_closed()) {
                self.flush_backlog(earlier);
            }
        }
    }

    /// Whether there are as many sessions as there may be. Who leaves none behind is not
    /// asked, and who is being let in is not counted yet: of them there are no more than
    /// connections.
    fn has_all_sessions(&self) -> bool {
        let max_sessions = self.shared.config.max_sessions;
        if self.shared.metrics.sessions.load(Ordering::Relaxed) < max_sessions {
            return false;
        }
        if self.shared.sessions_remark.is_due(self.now) {
            tracing::warn!(
                max_sessions,
                "new clients that would leave a session behind are refused: \
                 mqtt.max_sessions is reached"
            );
        }
        true
    }

    fn refuse_banned(&mut self, key: ConnectionKey, version: Version) {
        tracing::debug!("a client was refused: it is banned");
        self.refuse_connect(key, version, ReasonCode::Banned);
    }

    /// Whether the client takes a packet as large as the one that would let it in, which
    /// has to be the first that it gets.
    fn takes_connack(&self, entrant: &PendingConnect) -> bool {
        let opening = &entrant.opening;
        let limits = &self.shared.config.limits;
        let connack = opening.connack(false, entrant.last_data.as_deref(), limits);
        opening.terms.takes(&Packet::ConnAck(connack))
    }

    pub(super) fn claim_as(
        &mut self,
        key: ConnectionKey,
        mut entrant: Box<PendingConnect>,
        expected: Option<Epoch>,
    ) {
        entrant.expected = expected;
        entrant.is_known = self.has_kept(&entrant.opening, expected);
        if self.is_of_another(&entrant) {
            return self.refuse_another(key, &entrant);
        }
        let opening = &entrant.opening;
        let client = opening.client_id.clone();
        let command = match self.is_to_be_kept(&entrant) {
            true => self.claim_session_command(&entrant, expected),
            false => {
                let will = opening.will.as_ref();
                let will = will.map(|will| will.to_kept(opening.session_expiry_s));
                claim_command(client.clone(), will, expected)
            }
        };
        let Some(connection) = self.connection(key) else {
            return;
        };
        connection.phase = Phase::Claiming(entrant);
        let purpose = Continuation::Claim {
            connection: key,
            takes_over: expected.is_some() && self.sessions.find(&client).is_none(),
            client,
        };
        self.ask(command, purpose);
    }

    pub(super) fn on_claimed(&mut self, key: ConnectionKey, client: ClientId, reply: Reply) {
        let entrant = self.take_entrant(key);
        match (entrant, reply) {
            (entrant, Reply::Claimed { epoch }) => {
                self.on_granted(key, client, entrant, Grant::new(epoch, None));
            }
            (entrant, Reply::Inherited { epoch, will }) => {
                self.on_granted(key, client, entrant, Grant::new(epoch, Some(will)));
            }
            (entrant, Reply::Entered(mut entrance)) => {
                let grant = Grant {
                    epoch: entrance.epoch,
                    inherited: entrance.will.take(),
                    entrance: Some(entrance),
                };
                self.on_granted(key, client, entrant, grant);
            }
            (None, _) => {}
            (Some(mut entrant), Reply::Rejected(Rejection::OtherUser)) => {
                if self.is_to_be_kept(&entrant) {
                    return self.refuse_another(key, &entrant);
                }
                entrant.is_named = true;
                self.claim(key, entrant);
            }
            (Some(entrant), Reply::Awaited) => self.claim_soon(key, entrant),
            (Some(mut entrant), Reply::Rejected(Rejection::ClaimLost { current })) => {
                if self.is_overtaken(&entrant) {
                    tracing::debug!("a client was refused: it has connected again meanwhile");
                    return self.leave(key);
                }
                if self.has_hung_up(key) {
                    // It would be taken from where it is by now, with its session.
                    tracing::debug!("a client hung up before it was let in");
                    return self.lose(key);
                }
                // Whoever has it now was not asked to leave it.
                entrant.is_urgent = false;
                self.claim_as(key, entrant, current);
            }
            (Some(entrant), other) => {
                tracing::warn!(?other, "a claim was not granted");
                let version = entrant.opening.terms.version;
                let reason = match other {
                    Reply::Rejected(Rejection::TooLarge { .. }) => ReasonCode::QuotaExceeded,
                    _ => ReasonCode::ServerUnavailable,
                };
                self.refuse_connect(key, version, reason);
            }
        }
    }

    /// This node serves the client from now on.
    fn on_granted(
        &mut self,
        key: ConnectionKey,
        client: ClientId,
        entrant: Option<Box<PendingConnect>>,
        grant: Grant,
    ) {
        let Some(entrant) = entrant else {
            return self.on_granted_for_nobody(client, &grant);
        };
        let epoch = grant.epoch;
        self.flush_before_takeover(&client, |own| own < epoch);
        let version = entrant.opening.terms.version;
        let present = self.sessions.find(&client);
        let is_overtaken = present.is_some_and(|session| self.sessions[session].epoch > epoch);
        if is_overtaken || self.is_overtaken_elsewhere(&client, epoch) {
            tracing::debug!("a client was refused: it has connected again meanwhile");
            self.refuse_connect(key, version, ReasonCode::ServerUnavailable);
            if let Some(entrance) = &grant.entrance {
                self.drop_unused_routes(entrance);
            }
            // For who is back in time, a will that waits is void.
            let is_void = |will: &&Will| is_overtaken && will.delay_s > 0;
            if let Some(will) = grant.inherited.as_ref().filter(|will| !is_void(will)) {
                self.publish_inherited(will);
            }
        } else if self.is_of_another(&entrant) {
            self.on_granted_for_nobody(client, &grant);
            self.refuse_another(key, &entrant);
        } else if self.is_banned(key, &client, entrant.user.as_deref()) {
            // Since it has asked.
            self.on_granted_for_nobody(client, &grant);
            self.refuse_banned(key, version);
        } else if self.is_gone_meanwhile(&entrant, &grant) {
            // When its client comes back, it gets the session from the cluster.
            self.on_granted_for_nobody(client, &grant);
            self.refuse_connect(key, version, ReasonCode::ServerUnavailable);
        } else {
            self.let_in(key, *entrant, grant);
        }
    }

    /// Whether the cluster has left it to this node to know the session, and that has let it expire.
    fn is_gone_meanwhile(&self, entrant: &PendingConnect, grant: &Grant) -> bool {
        let before = grant.entrance.as_ref().and_then(|entrance| entrance.before);
        let is_here = self.sessions.find(&entrant.opening.client_id).is_some();
        entrant.is_known && before.is_some() && !is_here
    }

    /// Whether a later connection of the same client is in already.
    fn is_overtaken(&self, entrant: &PendingConnect) -> bool {
        let present = self.sessions.find(&entrant.opening.client_id);
        let has_later_connection = present.is_some_and(|session| {
            let entry = &self.sessions[session];
            entry.connection.is_some() && entry.entrant > entrant.number
        });
        // Somebody else who took the id is another client.
        has_later_connection && !self.is_of_another(entrant)
    }

    /// The client did not wait for it, or may not have it.
    fn on_granted_for_nobody(&mut self, client: ClientId, grant: &Grant) {
        let epoch = grant.epoch;
        match &grant.entrance {
            Some(entrance) => {
                self.end_outdated(&client, entrance);
                self.drop_unused_routes(entrance);
            }
            None => self.end_forgotten(&client, epoch),
        }
        match self.sessions.find(&client) {
            Some(session) if self.sessions[session].epoch < epoch => {
                // The will that the cluster keeps now is not that of this session.
                self.sessions[session].serve_under(epoch);
                return self.claim_again(session, Some(epoch), None);
            }
            // It has come after that, and has the claim.
            Some(_) => {}
            // One that has just begun would be there for a client that knows of another one.
            None if grant.has_session() => self.give_back(client, epoch),
            None => self.ask(Command::Release { client, epoch }, Continuation::Nothing),
        }
        if let Some(will) = &grant.inherited {
            self.publish_inherited(will);
        }
    }

    /// This node may not serve them, if it gets them at all. Others may.
    pub(super) fn refuse_claimants(&mut self) {
        let connections = self.connections.iter();
        let claimants = connections.filter(|(_, it)| matches!(it.phase, Phase::Claiming(_)));
        let claimants: Vec<ConnectionKey> = claimants.map(|(_, it)| it.key).collect();
        for key in claimants {
            self.on_claim_lost(key);
        }
    }

    /// Nobody knows whether the claim was granted.
    pub(super) fn on_claim_lost(&mut self, key: ConnectionKey) {
        if let Some(entrant) = self.take_entrant(key) {
            let version = entrant.opening.terms.version;
            self.refuse_connect(key, version, ReasonCode::ServerUnavailable);
        }
    }

    pub(super) fn take_entrant(&mut self, key: ConnectionKey) -> Option<Box<PendingConnect>> {
        let connection = self.connection(key)?;
        let phase = &mut connection.phase;
        match std::mem::replace(phase, Phase::UNDECIDED) {
            Phase::Claiming(entrant) => Some(entrant),
            other => {
                *phase = other;
                None
            }
        }
    }

    /// Whether there is a session under that id that the client may not have.
    fn is_of_another(&self, entrant: &PendingConnect) -> bool {
        let present = self.sessions.find(&entrant.opening.client_id);
        present.is_some_and(|session| self.sessions[session].user != entrant.user)
    }

    fn refuse_another(&mut self, key: ConnectionKey, entrant: &PendingConnect) {
        tracing::debug!("a client was refused: its id is of another user's session");
        let version = entrant.opening.terms.version;
        self.refuse_connect(key, version, ReasonCode::NotAuthorized);
    }

    fn let_in(&mut self, key: ConnectionKey, entrant: PendingConnect, grant: Grant) {
        let Grant {
            epoch,
            inherited,
            entrance,
        } = grant;
        let PendingConnect {
            opening,
            number: entrant,
            user,
            last_data,
            ..
        } = entrant;
        let has_will = opening.will.is_some();
        // For who comes back in time, a will that waits is void.
        let waits = |will: &Will| will.delay_s > 0 && !opening.clean_start;
        let mut is_will_due = inherited.as_ref().is_some_and(|will| !waits(will));
        match &entrance {
            Some(entrance) => self.end_outdated(&opening.client_id, entrance),
            None => self.end_forgotten(&opening.client_id, epoch),
        }
        let earlier = self.take_over(&opening);
        let before = entrance.as_ref().and_then(|entrance| entrance.before);
        let is_present = earlier.is_some() || before.is_some();
        let limits = &self.shared.config.limits;
        let Some(connection) = self.connections.get_mut(key.place) else {
            return;
        };
        let mut outbox = ConnectionOutbox {
            version: opening.terms.version,
            max_packet_bytes: opening.terms.max_packet_bytes,
            output: &mut connection.output,
            pool: &mut self.scratch.outputs,
        };
        let connack = opening.connack(is_present, last_data.as_deref(), limits);
        outbox.send(&Packet::ConnAck(connack));
        let session = match earlier {
            Some(session) => {
                let due = self.sessions[session].session.attach(opening, self.now);
                is_will_due |= due.is_some();
                session
            }
            None => {
                let number = self.shared.next_session();
                let session = Session::open(opening, number, self.now);
                let sessions = &self.shared.metrics.sessions;
                sessions.fetch_add(1, Ordering::Relaxed);
                self.sessions.insert(session, epoch, user)
            }
        };
        connection.phase = Phase::Live(session);
        let clients = &self.shared.metrics.clients;
        clients.fetch_add(1, Ordering::Relaxed);
        let entry = &mut self.sessions[session];
        entry.serve_under(epoch);
        entry.has_kept_will = has_will;
        entry.entrant = entrant;
        if let Some(entrance) = entrance {
            self.go_on_here(session, entrance);
        }
        self.set_connected(session, Some(key));
        self.mark_dirty(key);
        self.arm(session);
        if let Some(will) = inherited.filter(|_| is_will_due) {
            self.publish_inherited(&will);
        }
        // What an earlier connection left is sent again.
        let output = self.handle(session, Input::Room);
        self.on_output(session, output);
        self.continue_replays(session);
        match is_present {
            true => self.read_back(session),
            false => self.read_on(session),
        }
        self.resume(key);
    }

    /// Ends the connection that the client had, and the session if it wants a new one.
    fn take_over(&mut self, opening: &ConnectParams) -> Option<SessionKey> {
        let session = self.sessions.find(&opening.client_id)?;
        // With the claim its will has come to the new connection.
        self.sessions[session].has_kept_will = false;
        if self.sessions[session].connection.is_some() {
            let farewell = DisconnectReason::new(ReasonCode::SessionTakenOver);
            let output = self.handle(session, Input::Disconnect(farewell));
            self.on_output(session, output);
        }
        // It may have ended with its connection.
        let session = self.sessions.find(&opening.client_id)?;
        if opening.clean_start || self.shared.is_mutant(Mutant::Forgetting) {
            let output = self.sessions[session].session.discard(self.now);
            self.on_output(session, output);
            return None;
        }
        Some(session)
    }
}
