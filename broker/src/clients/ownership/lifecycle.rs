//! Ends connections and sessions. Every call has finished with both when it returns, so the layers
//! above can close an old connection and attach a new one in sequence.
//!
//! *Closing* a connection sends its remaining output first, whereas *aborting* it does not. Both
//! *detach* its session, which ends the session unless it outlives its connection.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::session::will::WillId;
use quorate_model::state::command::Command;
use quorate_mqtt::message::Message;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input, Output};

use super::releases::Releases;
use crate::clients::presence;
use crate::internode::proposals::{Continuation, release_cost};
use crate::messaging::persistent::LogReader;
use crate::messaging::{delivery, subscribe};
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::session::{SessionEntry, Sessions};
use crate::state::turn::{Effect, FILTER_WORK, Turn};
use crate::util::ids::{ConnectionKey, SessionKey};

pub(crate) struct LifecycleHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) log_reader: &'a mut LogReader,
    pub(crate) releases: &'a mut Releases,
}

impl LifecycleHandler<'_> {
    /// Does nothing if the connection is already closing.
    pub(crate) fn close(&mut self, key: ConnectionKey) {
        if let Some(session) = self.connections.session(key)
            && self.await_will_removal(session, key)
        {
            self.connections.hold_close(key, self.turn);
            self.detach(session);
        } else if self
            .connections
            .get(key)
            .is_some_and(|connection| !connection.is_closing())
            && let Some(session) = self.connections.close(key, self.turn)
        {
            self.detach(session);
        }
    }

    /// Returns whether a DISCONNECT has cancelled a will that the cluster still stores. The socket
    /// then closes when the removal has committed, so that the close confirms it to the client.
    fn await_will_removal(&mut self, session: SessionKey, key: ConnectionKey) -> bool {
        let entry = &mut self.sessions[session];
        if entry.is_reclaiming || entry.session.will().is_some() {
            return false;
        }
        let id = WillId::of_client(entry.session.client_id().clone(), entry.epoch);
        // A DISCONNECT that had to queue has proposed the removal already.
        let must_wait = entry.has_stored_will || self.releases.is_will_active(&id);
        if must_wait {
            entry.drop_cancelled_will(self.turn);
            self.releases.close_after_removal(id, key);
        }
        must_wait
    }

    /// If the connection has queued packets, it is closed only after they have been handled.
    pub(crate) fn abort(&mut self, key: ConnectionKey) {
        if !self.sessions.defer_close(key, self.connections, self.turn)
            && let Some(session) = self.connections.remove(key)
        {
            self.detach(session);
        }
    }

    /// Disconnects the session's client, if it is connected.
    pub(crate) fn disconnect(&mut self, session: SessionKey, reason: DisconnectReason<'_>) {
        if let Some(key) = self.sessions[session].connection {
            // The output is `Close`, unless the session has already asked for that in an effect.
            self.sessions.drive(
                session,
                Input::Disconnect(reason),
                self.connections,
                self.turn.now(),
            );
            self.close(key);
        }
    }

    /// Disconnects the client, if it is connected, and discards its session.
    pub(crate) fn end_session(&mut self, session: SessionKey, reason: ReasonCode) {
        let handle = self.sessions.handle(session);
        self.disconnect(session, DisconnectReason::new(reason));
        // Disconnecting may already have ended the session.
        if let Some(entry) = self.sessions.resolve_mut(handle) {
            let output = entry.session.discard(self.turn.now());
            self.on_output(session, output);
        }
    }

    /// Ends a session superseded by a newer claim. The new owner is responsible for the will.
    pub(crate) fn end_taken_over_session(&mut self, session: SessionKey) {
        self.sessions[session].has_stored_will = false;
        self.end_session(session, ReasonCode::SessionTakenOver);
    }

    fn detach(&mut self, session: SessionKey) {
        self.shared.metrics.clients.fetch_sub(1, Ordering::Relaxed);
        let handle = self.sessions.handle(session);
        let entry = &mut self.sessions[session];
        delivery::set_connection(self.shared, self.turn.addr(session), entry, None);
        entry.reauthentication = None;
        if entry.filters.has_objects() {
            self.turn.emit(Effect::ReviewObjects(handle));
        }
        presence::on_disconnected(entry, self.shared, self.turn);
        presence::record_abnormal_end(session, self.sessions);
        self.drive(session, Input::Closed);
        if self.sessions.contains(handle) {
            // The session outlives the connection, so schedule its next timeout, such as expiry.
            self.tick(session);
        }
    }

    /// Runs the session's due timeouts and schedules its next timer.
    pub(crate) fn tick(&mut self, session: SessionKey) {
        let handle = self.sessions.handle(session);
        let entry = &self.sessions[session];
        if entry.connection.is_none() && self.turn.is_draining() {
            // The cluster handles the session's will and expiry once this node is down.
            return;
        }
        if entry.connection.is_some() && entry.access.expires() <= self.turn.now() {
            let client = entry.session.client_id().as_str();
            tracing::debug!(
                ?client,
                "disconnecting client: its credentials have expired"
            );
            return self.disconnect(session, DisconnectReason::new(ReasonCode::NotAuthorized));
        }
        if let Some(key) = self.sessions[session].connection
            && let Some(connection) = self.connections.get(key)
            && (connection.is_paused()
                || connection.is_overdrawn()
                || connection.sequencer.is_closed())
        {
            // The connection is paused by backpressure, or its client has gone and only queued
            // packets remain. It is not being read, so PINGREQs go unseen: extend the keep-alive.
            self.sessions
                .extend_keep_alive(key, self.connections, self.turn);
        }
        while let Some(entry) = self.sessions.resolve(handle) {
            if entry.session.next_timeout() > self.turn.now() {
                return self.sessions.arm_timer(session, self.turn);
            }
            let is_offline = entry.connection.is_none();
            self.drive(session, Input::Tick);
            if is_offline && !self.sessions.contains(handle) {
                self.shared
                    .metrics
                    .expired_sessions
                    .fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    fn drive(&mut self, session: SessionKey, input: Input<'_>) {
        let output = self
            .sessions
            .drive(session, input, self.connections, self.turn.now());
        self.on_output(session, output);
    }

    fn on_output(&mut self, session: SessionKey, output: Output<'_>) {
        let entry = &mut self.sessions[session];
        let undelivered = match output {
            Output::Nothing => return,
            Output::Close(_) => {
                if let Some(key) = entry.connection {
                    self.close(key);
                }
                return;
            }
            Output::Will(will) => {
                // Only a will that is still stored under the session's claim may be published.
                if mem::take(&mut entry.has_stored_will) {
                    self.releases.release(entry, Some(will), None, self.turn);
                }
                return;
            }
            Output::Detached {
                redispatch,
                deferred,
            } => {
                entry.drop_cancelled_will(self.turn);
                self.log_reader
                    .stop(session, &deferred, self.sessions, self.turn);
                redispatch
            }
            Output::Ended { will, redispatch } => {
                self.remove(session, will);
                redispatch
            }
            output => panic!("unexpected session output: {output:?}"),
        };
        if !undelivered.is_empty() {
            self.turn.emit(Effect::Redispatch(undelivered));
        }
    }

    /// Removes a session and its subscriptions from this node, but not from the cluster state.
    pub(super) fn forget(&mut self, session: SessionKey) -> SessionEntry {
        let entry = &mut self.sessions[session];
        self.turn.add_work(entry.filters.len() * FILTER_WORK);
        for filter in entry.filters.take() {
            subscribe::remove_from_router(session, filter, self.shared, self.turn);
        }
        self.log_reader.forget(session);
        let entry = self.sessions.remove(session);
        self.shared.metrics.sessions.fetch_sub(1, Ordering::Relaxed);
        entry
    }

    /// Removes an ended session and its subscriptions, and releases its claim. `will` is the
    /// session's will message, if one is due.
    fn remove(&mut self, session: SessionKey, will: Option<Arc<Message>>) {
        let entry = &self.sessions[session];
        let cost = match entry.persistent {
            Some(_) => release_cost(entry.filters.len(), entry.filters.bytes()),
            None => 0,
        };
        let mut entry = self.forget(session);
        let will = will.filter(|_| entry.has_stored_will);
        if will.is_none() || !self.turn.is_draining() {
            self.releases.release(&entry, will, Some(cost), self.turn);
        } else if let Some(epoch) = entry.stable_epoch() {
            // This node may stop before it could publish the will. It keeps the claim and reports
            // only the disconnect, so the will goes to the client's next owner without a wait, or
            // to any node once this one is down.
            let leave = Command::LeaveSession {
                client: entry.session.client_id().clone(),
                epoch,
                expiry_s: Some(0),
            };
            self.turn.propose(leave, Continuation::Nothing);
        }
        for (_, continuation) in entry.take_deferred_commands() {
            self.turn.emit(Effect::Abandon(continuation));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::runtime::fixture::{Fixture, epoch};

    fn run(fixture: &mut Fixture, operation: impl FnOnce(&mut LifecycleHandler<'_>)) {
        operation(&mut LifecycleHandler {
            shared: &fixture.shared,
            turn: &mut fixture.turn,
            connections: &mut fixture.connections,
            sessions: &mut fixture.sessions,
            log_reader: &mut LogReader::default(),
            releases: &mut Releases::default(),
        });
    }

    #[test]
    fn offline_session_is_released_when_it_expires() {
        let mut fixture = Fixture::new();
        let session = fixture.session("a");
        let client = fixture.sessions[session].session.client_id().clone();
        run(&mut fixture, |lifecycle| lifecycle.tick(session));
        assert!(fixture.proposed().is_empty());

        fixture.turn.set_now(fixture.turn.next_deadline().unwrap());
        run(&mut fixture, |lifecycle| lifecycle.tick(session));
        assert!(fixture.sessions.find(&client).is_none());
        let epoch = epoch(1);
        assert_eq!(fixture.proposed(), [Command::Release { client, epoch }]);
    }

    #[test]
    fn session_that_ends_during_a_reclaim_abandons_its_deferred_commands() {
        let mut fixture = Fixture::new();
        let session = fixture.persistent_session("a");
        let entry = &mut fixture.sessions[session];
        entry.is_reclaiming = true;
        let leave = Command::LeaveSession {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
            expiry_s: None,
        };
        entry.propose(leave, Continuation::Nothing, &mut fixture.turn);
        run(&mut fixture, |lifecycle| {
            lifecycle.end_taken_over_session(session);
        });
        assert!(fixture.proposed().is_empty());
        let effects = fixture.turn.take_effects();
        assert_matches!(effects.as_deref(), Some([Effect::Abandon(_)]));
    }
}
