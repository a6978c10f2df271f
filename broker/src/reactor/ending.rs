//! Connections and sessions that end.

use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_mqtt::message::Message;
use quorate_mqtt::moment::MonotonicTime;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input};

use super::{Phase, Reactor};
use crate::connection::{Connection, ConnectionKey};
use crate::deadlines::Timer;
use crate::proposals::release_cost;
use crate::session_table::SessionKey;

/// How long a client may take to read its last words.
const LINGER_MS: u64 = 2_000;
/// How long backpressure or a rate limit may delay the remaining input of a failed socket.
const FAILED_SOCKET_GRACE_MS: u64 = 2_000;

impl Reactor {
    /// The broker ends the connection: the session is told at once, and the socket is
    /// closed when what is to be sent has been sent.
    pub(super) fn leave(&mut self, key: ConnectionKey) {
        let linger_ms = match self.is_draining {
            true => self.shared.config.drain_timeout.as_millis() as u64,
            false => LINGER_MS,
        };
        let until = self.now.plus_millis(linger_ms);
        let Some(connection) = self.connection(key) else {
            return;
        };
        let leaving = Phase::Leaving {
            is_shut: false,
            until,
        };
        let before = std::mem::replace(&mut connection.phase, leaving);
        connection.input = Vec::new();
        let has_last_words = connection.output.is_some() || connection.layers.is_some();
        if let Some(layers) = &mut connection.layers {
            layers.close();
        }
        self.forget_unfinished(key);
        let sequencer = &mut self.connections[key.place].sequencer;
        sequencer.clear(&mut self.backlog_budget);
        if has_last_words {
            self.mark_dirty(key);
            self.deadlines.add(until, Timer::Connection(key));
        } else {
            // There are none: the client had them, or speaks version 3.
            self.drop_connection(key);
        }
        if let Phase::Live(session) = before {
            self.detach(session);
        }
    }

    /// Handles a reset or a failed write. Input that has already arrived may end in a DISCONNECT,
    /// so a client with a session is read until EOF or [`FAILED_SOCKET_GRACE_MS`] has passed.
    /// Repeated calls do not extend that time.
    pub(super) fn on_socket_error(&mut self, key: ConnectionKey) {
        let connection = self.connection(key);
        let Some(connection) = connection.filter(|it| it.session().is_some()) else {
            return self.lose(key);
        };
        if !std::mem::replace(&mut connection.has_failed, true) {
            // Force EOF after the buffered input: some write errors leave the socket open.
            let _ = connection.socket.shutdown(Shutdown::Both);
            connection.is_half_closed = true;
            self.ready.push(key);
            let deadline = self.now.plus_millis(FAILED_SOCKET_GRACE_MS);
            self.deadlines.add(deadline, Timer::FailedSocket(key));
        }
        self.unblock_failed_socket(key);
    }

    /// The socket is gone.
    pub(super) fn lose(&mut self, key: ConnectionKey) {
        if self.defer_close(key) {
            return;
        }
        let Some(connection) = self.connection(key) else {
            return;
        };
        let session = connection.session();
        self.drop_connection(key);
        if let Some(session) = session {
            self.detach(session);
        }
    }

    pub(super) fn drop_connection(&mut self, key: ConnectionKey) {
        if self.connection(key).is_none() {
            return;
        }
        let mut connection = self.connections.remove(key.place);
        connection.sequencer.clear(&mut self.backlog_budget);
        // Closing the socket does it too, where nothing else holds it.
        let _ = self.poll.registry().deregister(&mut connection.socket);
        self.forget_unfinished(key);
        self.count_out(&connection);
    }

    pub(super) fn count_out(&self, connection: &Connection) {
        // The other end of a bridge counts for itself.
        if !connection.socket.is_bridge() {
            self.shared.listeners[usize::from(connection.listener)].exit();
        }
        let metrics = &self.shared.metrics;
        metrics.connections.fetch_sub(1, Ordering::Relaxed);
    }

    fn detach(&mut self, session: SessionKey) {
        let clients = &self.shared.metrics.clients;
        clients.fetch_sub(1, Ordering::Relaxed);
        self.set_connected(session, None);
        let entry = &mut self.sessions[session];
        entry.reauthentication = None;
        let number = self.sessions.number(session);
        let output = self.handle(session, Input::Closed);
        self.on_output(session, output);
        let entry = self.sessions.get(session);
        if entry.is_some_and(|entry| entry.session.number() == number) {
            self.tick(session);
        }
    }

    /// Lets the session do all that is due, and sees when it wants to be looked at next.
    pub(super) fn tick(&mut self, session: SessionKey) {
        let number = self.sessions.number(session);
        let connection = self.sessions[session].connection;
        let connection = connection.and_then(|key| self.connection(key));
        if let Some(connection) = connection.filter(|it| it.is_held || it.sequencer.is_closed()) {
            // Whatever it says, nobody listens.
            let key = connection.key;
            self.on_sign_of_life(key);
        }
        loop {
            let entry = self.sessions.get(session);
            let Some(entry) = entry.filter(|entry| entry.session.number() == number) else {
                return;
            };
            if entry.session.next_timeout() > self.now {
                break;
            }
            let output = self.handle(session, Input::Tick);
            self.on_output(session, output);
        }
        self.arm(session);
    }

    /// Sees to it that the session is looked at when it wants to be.
    pub(super) fn arm(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        if let Some(at) = entry.arm(self.now) {
            let number = entry.session.number();
            self.deadlines.add(at, Timer::session(session, number));
        }
    }

    pub(super) fn on_deadlines(&mut self) {
        while let Some(subjects) = self.deadlines.take_expired(self.now) {
            for subject in subjects {
                match subject {
                    Timer::Connection(key) => self.on_connection_deadline(key),
                    Timer::Unannounced => self.on_unannounced_deadline(),
                    Timer::Served(key) => self.claim_at_last(key),
                    Timer::Progress => self.on_progress_deadline(),
                    Timer::Laggards => self.note_laggards(),
                    Timer::Groups => self.on_groups_deadline(),
                    Timer::Paced(key) => self.on_pace(key),
                    Timer::DeferredClose(key) => self.flush_backlog(key),
                    Timer::FailedSocket(key) => self.lose(key),
                    Timer::Listener(listener) => {
                        self.on_listener_deadline(usize::from(listener));
                    }
                    Timer::Returning(key, _) => {
                        let entry = self.sessions.get(key);
                        let number = entry.map(|entry| entry.session.number());
                        if number.is_some_and(|it| subject == Timer::returning(key, it)) {
                            self.on_returning_deadline(key);
                        }
                    }
                    Timer::Session(key, _) => {
                        let Some(entry) = self.sessions.get_mut(key) else {
                            continue;
                        };
                        if subject == Timer::session(key, entry.session.number()) {
                            entry.armed = MonotonicTime::NEVER;
                            self.tick(key);
                        }
                    }
                }
            }
        }
    }

    fn on_connection_deadline(&mut self, key: ConnectionKey) {
        let now = self.now;
        let Some(connection) = self.connection(key) else {
            return;
        };
        match connection.phase {
            Phase::Silent { until } if until <= now => self.drop_connection(key),
            Phase::Authenticating(ref authenticating) if authenticating.entrant.until <= now => {
                self.on_authentication_deadline(key);
            }
            Phase::Claiming(ref entrant) if entrant.until <= now => self.on_claim_lost(key),
            Phase::Leaving { until, .. } if until <= now => self.drop_connection(key),
            Phase::Silent { .. }
            | Phase::Leaving { .. }
            | Phase::Departing { .. }
            | Phase::Authenticating(_)
            | Phase::Claiming(_)
            | Phase::Live(_) => {}
        }
    }

    /// Removes a session that is over, with all that it wanted.
    pub(super) fn forget(&mut self, session: SessionKey, will: Option<Arc<Message>>) {
        let entry = &mut self.sessions[session];
        let cost = match entry.kept {
            Some(_) => release_cost(entry.filters.len(), entry.filters.bytes()),
            None => 0,
        };
        let filters = entry.filters.take();
        for filter in filters {
            self.leave_router(session, filter);
        }
        self.log.cancel_catch_up(session);
        self.log.echoes.remove(session);
        let mut entry = self.sessions.remove(session);
        let sessions = &self.shared.metrics.sessions;
        sessions.fetch_sub(1, Ordering::Relaxed);
        self.leave_cluster(&entry, will, cost);
        let postponed = entry.kept.as_mut().map(|kept| &mut kept.postponed);
        for (_, purpose) in postponed.map(std::mem::take).unwrap_or_default() {
            self.on_no_reply(purpose);
        }
    }

    /// Ends all connections of clients that are in.
    pub(super) fn send_all_away(&mut self, reason: ReasonCode) {
        let shared = Arc::clone(&self.shared);
        let farewell = DisconnectReason {
            server_reference: shared.config.server_reference.as_deref(),
            ..DisconnectReason::new(reason)
        };
        for session in self.sessions.keys() {
            if let Some(key) = self.sessions.get(session).and_then(|it| it.connection) {
                self.flush_backlog(key);
            }
        }
        for session in self.sessions.keys() {
            if self.sessions[session].connection.is_some() {
                let output = self.handle(session, Input::Disconnect(farewell));
                self.on_output(session, output);
            }
        }
    }

    /// Takes no more clients, and sends those that are there away.
    pub(super) fn drain(&mut self) {
        self.is_draining = true;
        for mut listener in std::mem::take(&mut self.listeners) {
            let _ = self.poll.registry().deregister(&mut listener.socket);
        }
        self.send_all_away(ReasonCode::ServerShuttingDown);
        let others: Vec<ConnectionKey> = self
            .connections
            .iter()
            .filter(|(_, connection)| !matches!(connection.phase, Phase::Leaving { .. }))
            .map(|(_, connection)| connection.key)
            .collect();
        for key in others {
            self.drop_connection(key);
        }
    }
}
