//! Closes connections, removes sessions and drains the reactor (one of the broker's event-loop
//! threads) for shutdown. Also runs the reactor's timers, including keep-alive and session expiry.
//!
//! Packets that must wait for earlier ones are queued in the connection's *backlog*, which its
//! `sequencer` manages. A connection whose client has gone may stay until that backlog is handled.
//!
//! *Closing* a connection sends its remaining output first, whereas *aborting* it does not. Both
//! *detach* the session from the connection, and both end in `drop_connection`.
//!
//! `drive_session` feeds an input to a session's state machine, and `on_session_output` acts on the
//! result, which may close the connection or end the session. The `SessionKey` of a removed session
//! can be reused, but its *session number* cannot. Code that may have ended a session compares the
//! number before it uses the key again.
//!
//! A *persistent* session outlives its connection and its node. It is stored in the Raft-replicated
//! *cluster state*, and reads its messages from the *message log*, a separate replicated store.

use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_mqtt::message::Message;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input};
use quorate_mqtt::time::MonotonicTime;

use super::{Phase, Reactor};
use crate::connection::{Connection, ConnectionKey};
use crate::deadlines::Timer;
use crate::proposals::release_cost;
use crate::session_table::SessionKey;

/// How long a closing connection stays open for the client to read its final packets.
const LINGER_MS: u64 = 2_000;
/// How long backpressure or a rate limit may delay the remaining input of a failed socket.
const FAILED_SOCKET_GRACE_MS: u64 = 2_000;

impl Reactor {
    /// Closes a connection gracefully: the session is detached at once, and the socket is closed
    /// after the remaining output has been sent.
    pub(super) fn close_connection(&mut self, key: ConnectionKey) {
        let linger_ms = match self.is_draining {
            true => self.shared.config.drain_timeout.as_millis() as u64,
            false => LINGER_MS,
        };
        let deadline = self.now.plus_millis(linger_ms);
        let Some(connection) = self.connection(key) else {
            return;
        };
        let closing = Phase::Closing {
            is_write_shut_down: false,
            deadline,
        };
        let previous_phase = std::mem::replace(&mut connection.phase, closing);
        connection.input = Vec::new();
        // Protocol layers such as TLS and WebSocket may have closing messages of their own to send.
        let has_final_output = connection.output.is_some() || connection.layers.is_some();
        if let Some(layers) = &mut connection.layers {
            layers.close();
        }
        // `input` has been freed, so stop charging it to the memory budget for incomplete packets.
        self.clear_partial_packet_usage(key);
        let sequencer = &mut self.connections[key.slot].sequencer;
        sequencer.clear(&mut self.backlog_budget);
        if has_final_output {
            // Schedule a write.
            self.mark_dirty(key);
            self.deadlines.add(deadline, Timer::Connection(key));
        } else {
            // Nothing is left to send. This is usual in MQTT 3, where the server sends no
            // DISCONNECT.
            self.drop_connection(key);
        }
        if let Phase::Connected(session) = previous_phase {
            self.detach_session(session);
        }
    }

    /// Handles a reset or a failed write. Input that has already arrived may end in a DISCONNECT,
    /// so the socket of a client with a session is read until EOF or [`FAILED_SOCKET_GRACE_MS`] has
    /// passed. Repeated calls do not extend that time.
    pub(super) fn on_socket_error(&mut self, key: ConnectionKey) {
        let connection = self.connection(key);
        let Some(connection) = connection.filter(|connection| connection.session().is_some())
        else {
            return self.abort_connection(key);
        };
        if !std::mem::replace(&mut connection.has_failed, true) {
            // Force EOF after the buffered input: some write errors leave the socket open.
            let _ = connection.socket.shutdown(Shutdown::Both);
            // Schedule a read, and end the connection once the socket has no more input.
            connection.is_half_closed = true;
            self.readable.push(key);
            let deadline = self.now.plus_millis(FAILED_SOCKET_GRACE_MS);
            self.deadlines.add(deadline, Timer::FailedSocket(key));
        }
        // If a full backlog has stopped reads, handle its packets without further waiting, so that
        // the remaining input can be read.
        self.unblock_failed_socket(key);
    }

    /// Closes a connection without sending anything more. If it has a backlog, the close is
    /// deferred until those packets have been handled.
    pub(super) fn abort_connection(&mut self, key: ConnectionKey) {
        if self.defer_close(key) {
            return;
        }
        let Some(connection) = self.connection(key) else {
            return;
        };
        let session = connection.session();
        self.drop_connection(key);
        if let Some(session) = session {
            self.detach_session(session);
        }
    }

    /// Removes the connection and closes its socket. Does not detach its session.
    pub(super) fn drop_connection(&mut self, key: ConnectionKey) {
        if self.connection(key).is_none() {
            return;
        }
        let mut connection = self.connections.remove(key.slot);
        connection.sequencer.clear(&mut self.backlog_budget);
        // Closing deregisters the socket only if no other handle to it is open.
        let _ = self.poll.registry().deregister(&mut connection.socket);
        self.clear_partial_packet_usage(key);
        self.decrement_connection_counts(&connection);
    }

    pub(super) fn decrement_connection_counts(&self, connection: &Connection) {
        // A bridge socket carries a QUIC connection, whose own task decrements the listener's
        // count.
        if !connection.socket.is_bridge() {
            self.shared.listeners[usize::from(connection.listener)].remove_connection();
        }
        let metrics = &self.shared.metrics;
        metrics.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Tells a session that its connection has closed, which may end the session.
    fn detach_session(&mut self, session: SessionKey) {
        let clients = &self.shared.metrics.clients;
        clients.fetch_sub(1, Ordering::Relaxed);
        self.set_session_connection(session, None);
        let entry = &mut self.sessions[session];
        entry.reauthentication = None;
        let session_number = self.sessions.session_number(session);
        let output = self.drive_session(session, Input::Closed);
        self.on_session_output(session, output);
        let entry = self.sessions.get(session);
        if entry.is_some_and(|entry| entry.session.number() == session_number) {
            // The session outlives the connection, so schedule its next timeout, such as expiry.
            self.tick_session(session);
        }
    }

    /// Runs the session's due timeouts and schedules its next timer.
    pub(super) fn tick_session(&mut self, session: SessionKey) {
        let session_number = self.sessions.session_number(session);
        let connection = self.sessions[session].connection;
        let connection = connection.and_then(|key| self.connection(key));
        if let Some(connection) =
            connection.filter(|connection| connection.is_paused || connection.sequencer.is_closed())
        {
            // The connection is paused by backpressure, or its client has gone and only the backlog
            // remains. It is not being read, so PINGREQs go unseen: extend the keep-alive.
            let key = connection.key;
            self.extend_keep_alive(key);
        }
        loop {
            let entry = self.sessions.get(session);
            let Some(entry) = entry.filter(|entry| entry.session.number() == session_number) else {
                return;
            };
            if entry.session.next_timeout() > self.now {
                break;
            }
            let output = self.drive_session(session, Input::Tick);
            self.on_session_output(session, output);
        }
        self.arm_session_timer(session);
    }

    /// Ensures that a timer fires no later than the session's next timeout.
    pub(super) fn arm_session_timer(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        // `arm_timer` returns `None` if there is no timeout or an early enough timer is pending.
        if let Some(deadline) = entry.arm_timer(self.now) {
            let session_number = entry.session.number();
            self.deadlines
                .add(deadline, Timer::session(session, session_number));
        }
    }

    pub(super) fn run_expired_timers(&mut self) {
        while let Some(timers) = self.deadlines.take_expired(self.now) {
            for timer in timers {
                match timer {
                    Timer::Connection(key) => self.on_connection_timer(key),
                    // Retries registering the client IDs and filters that the cluster has not
                    // confirmed.
                    Timer::ResyncRetry => self.on_resync_retry_timer(),
                    // Stops waiting for the client's previous node to hand over its session, and
                    // takes ownership of the session regardless.
                    Timer::SessionHandover(key) => self.claim_after_handover(key),
                    // Commits the progress of persistent sessions that have received messages.
                    Timer::Checkpoint => self.on_checkpoint_timer(),
                    // Commits the progress of idle persistent sessions.
                    Timer::IdleCheckpoint => self.checkpoint_idle_sessions(),
                    // Polls for the stored messages of shared subscriptions.
                    Timer::GroupFetch => self.on_group_timer(),
                    Timer::RateLimit(key) => self.on_rate_limit_timer(key),
                    // The client has gone and its backlog has taken too long: handle the rest
                    // without waiting for the cluster, then close.
                    Timer::DeferredClose(key) => self.flush_backlog(key),
                    Timer::FailedSocket(key) => self.abort_connection(key),
                    // Resumes accepting on a listener that exceeded its connection rate.
                    Timer::Listener(listener) => {
                        self.on_accept_timer(usize::from(listener));
                    }
                    // A resumed session collects its offline messages from all shards of the
                    // message log and merges them before sending. This timer ends that wait.
                    Timer::ResumeMerge(key, _) => {
                        let entry = self.sessions.get(key);
                        let session_number = entry.map(|entry| entry.session.number());
                        if session_number.is_some_and(|session_number| {
                            timer == Timer::resume_merge(key, session_number)
                        }) {
                            self.on_merge_timeout(key);
                        }
                    }
                    Timer::Session(key, _) => {
                        let Some(entry) = self.sessions.get_mut(key) else {
                            continue;
                        };
                        // The timer's second field is derived from the session number, so the
                        // comparison fails if the key now belongs to another session.
                        if timer == Timer::session(key, entry.session.number()) {
                            // Record that no timer is pending, so that a new one can be armed.
                            entry.next_timer = MonotonicTime::NEVER;
                            self.tick_session(key);
                        }
                    }
                }
            }
        }
    }

    /// Enforces the deadline of the connection's current phase. Timers are never cancelled, so the
    /// one that fired may belong to an earlier phase.
    fn on_connection_timer(&mut self, key: ConnectionKey) {
        let now = self.now;
        let Some(connection) = self.connection(key) else {
            return;
        };
        match connection.phase {
            Phase::AwaitingConnect { deadline } if deadline <= now => self.drop_connection(key),
            Phase::Authenticating(ref authenticating) if authenticating.pending.deadline <= now => {
                self.on_authentication_timeout(key);
            }
            // The cluster has not confirmed in time that this node owns the client ID, so refuse
            // the client.
            Phase::Claiming(ref pending) if pending.deadline <= now => {
                self.on_claim_unresolved(key);
            }
            Phase::Closing { deadline, .. } if deadline <= now => self.drop_connection(key),
            Phase::AwaitingConnect { .. }
            | Phase::Closing { .. }
            | Phase::Migrating { .. }
            | Phase::Authenticating(_)
            | Phase::Claiming(_)
            | Phase::Connected(_) => {}
        }
    }

    /// Removes an ended session and its subscriptions, and releases this node's *claim* (its
    /// ownership of the client ID). `will` is the session's will message, if one is due.
    pub(super) fn remove_session(&mut self, session: SessionKey, will: Option<Arc<Message>>) {
        let entry = &mut self.sessions[session];
        // `cost` estimates the work of deleting the session from the cluster state, which grows
        // with its filters. It limits how many such commands are proposed in one batch.
        let cost = match entry.persistent {
            Some(_) => release_cost(entry.filters.len(), entry.filters.bytes()),
            None => 0,
        };
        let filters = entry.filters.take();
        for filter in filters {
            self.remove_from_router(session, filter);
        }
        // Cancel the session's reads from the message log, and its wait for echoes (messages that
        // the session published to its own subscriptions).
        self.log.cancel_catch_up(session);
        self.log.echoes.remove(session);
        let mut entry = self.sessions.remove(session);
        let sessions = &self.shared.metrics.sessions;
        sessions.fetch_sub(1, Ordering::Relaxed);
        self.release_claim(&entry, will, cost);
        // The session may have held back cluster commands while its client ID was being claimed
        // again. They will never be sent now, so fail them. A `continuation` is the operation that
        // waits for a command's reply.
        let deferred_commands = entry
            .persistent
            .as_mut()
            .map(|persistent| &mut persistent.deferred_commands);
        for (_, continuation) in deferred_commands.map(std::mem::take).unwrap_or_default() {
            self.on_no_reply(continuation);
        }
    }

    /// Disconnects every connected client, after handling its queued packets.
    pub(super) fn disconnect_all(&mut self, reason: ReasonCode) {
        let shared = Arc::clone(&self.shared);
        let disconnect = DisconnectReason {
            server_reference: shared.config.server_reference.as_deref(),
            ..DisconnectReason::new(reason)
        };
        for session in self.sessions.keys() {
            if let Some(key) = self
                .sessions
                .get(session)
                .and_then(|entry| entry.connection)
            {
                self.flush_backlog(key);
            }
        }
        for session in self.sessions.keys() {
            if self.sessions[session].connection.is_some() {
                let output = self.drive_session(session, Input::Disconnect(disconnect));
                self.on_session_output(session, output);
            }
        }
    }

    /// Starts shutdown: stops accepting connections and disconnects all clients.
    pub(super) fn drain(&mut self) {
        self.is_draining = true;
        for mut listener in std::mem::take(&mut self.listeners) {
            let _ = self.poll.registry().deregister(&mut listener.socket);
        }
        self.disconnect_all(ReasonCode::ServerShuttingDown);
        // Connected clients are now `Closing`; the others have not completed their CONNECT.
        let unestablished: Vec<ConnectionKey> = self
            .connections
            .iter()
            .filter(|(_, connection)| !matches!(connection.phase, Phase::Closing { .. }))
            .map(|(_, connection)| connection.key)
            .collect();
        for key in unestablished {
            self.drop_connection(key);
        }
    }
}
