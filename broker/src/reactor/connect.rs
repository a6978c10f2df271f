//! Handles CONNECT in a reactor (a broker thread with its own connections and sessions): negotiates
//! parameters, claims the client ID and attaches a session.
//!
//! A *claim* is the cluster command that makes this node the owner of a client ID. Its *epoch* is
//! the Raft index at which it committed, and the highest epoch wins. A successful CONNACK is sent
//! only after the claim has been granted. The claim also stores the connection's will in the
//! cluster, replacing that of the previous connection.
//!
//! A *session claim* also creates or resumes a persistent session, which is stored in the cluster
//! and reads its messages from the replicated *message log*. The *local session* is the session,
//! persistent or not, that this reactor holds in memory for a client ID.
//!
//! A node is *fenced* when its lease, a time-limited permission to serve clients, may have expired.
//! It then refuses all clients.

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

use super::resync::claim_command;
use super::{READ_BUFFER_BYTES, Reactor};
use crate::connection::{ConnectionKey, ConnectionOutbox, PendingConnect, Phase};
use crate::proposals::Continuation;
use crate::session_table::SessionKey;

/// Size of an MQTT 5 CONNACK without properties.
const MIN_CONNACK_BYTES: u32 = 5;

/// The result of a successful claim.
struct ClaimGrant {
    epoch: Epoch,
    /// The will of the client's previous connection on any node, which this node must now publish
    /// or discard.
    previous_will: Option<Will>,
    /// Present if the session is persistent.
    session_grant: Option<SessionGrant>,
}

impl ClaimGrant {
    const fn new(epoch: Epoch, previous_will: Option<Will>) -> Self {
        Self {
            epoch,
            previous_will,
            session_grant: None,
        }
    }

    /// Whether the client already had a persistent session.
    fn resumes_session(&self) -> bool {
        let session_grant = self.session_grant.as_ref();
        session_grant.is_some_and(|session_grant| session_grant.previous_epoch.is_some())
    }
}

impl Reactor {
    /// Validates a CONNECT and starts authentication. If that succeeds, `claim_client` is called.
    pub(super) fn on_connect(&mut self, key: ConnectionKey, connect: &Connect<'_>) {
        let max_packet_bytes = connect.maximum_packet_size.map_or(u32::MAX, Into::into);
        if max_packet_bytes < MIN_CONNACK_BYTES {
            tracing::debug!(
                max_packet_bytes,
                "connect refused: maximum packet size is too small for a CONNACK"
            );
            return self.close_connection(key);
        }
        let shared = &self.shared;
        // A generated ID must hash to this reactor, which will hold the session.
        let generate_client_id = || loop {
            let id = format!("auto-{:016x}", shared.random());
            if shared.owning_reactor(&id) == self.number {
                break ClientId::new(id)
                    .unwrap_or_else(|error| panic!("generated client ID is invalid: {error}"));
            }
        };
        let mut effective_connect = Cow::Borrowed(connect);
        if self.is_quic(key) {
            // Disable topic aliases over QUIC: they apply to all streams of a connection, so one
            // stream could use an alias before another has defined it.
            effective_connect.to_mut().topic_alias_maximum = 0;
        }
        if self.is_fenced {
            // This node's lease may have expired, so it cannot own clients. Another node can.
            return self.refuse_connect(key, connect.version, ReasonCode::ServerUnavailable);
        }
        match ConnectParams::negotiate(
            &effective_connect,
            &shared.config.limits,
            generate_client_id,
        ) {
            // The user is not known yet (`None`), so `claim_client` checks the bans again.
            Ok(params) if self.is_banned(key, &params.client_id, None) => {
                self.refuse_banned(key, connect.version);
            }
            Ok(mut params) => {
                // Mutants are deliberate bugs that tests enable.
                if shared.is_mutant(Mutant::LateSessionExpiry) {
                    params.session_expiry_s = params.session_expiry_s.saturating_mul(10);
                }
                self.authenticate(key, params, connect);
            }
            Err(refusal) => {
                tracing::debug!(%refusal, "connect refused: negotiation failed");
                self.refuse_connect(key, connect.version, refusal.reason());
            }
        }
    }

    fn is_quic(&self, key: ConnectionKey) -> bool {
        let connection = self.connections.get(key.slot);
        // Only QUIC connections reach the reactor through a bridge, a task that relays their
        // streams.
        connection.is_some_and(|connection| connection.socket.is_bridge())
    }

    /// Checks bans and limits for an authenticated client, then claims its ID.
    pub(super) fn claim_client(&mut self, key: ConnectionKey, mut pending: Box<PendingConnect>) {
        if self.is_fenced {
            // The node was fenced while the client was authenticating.
            let version = pending.params.negotiated.version;
            return self.refuse_connect(key, version, ReasonCode::ServerUnavailable);
        }
        let user = pending.user.as_deref();
        if user.is_some() && self.is_banned(key, &pending.params.client_id, user) {
            return self.refuse_banned(key, pending.params.negotiated.version);
        }
        if !self.connack_fits(&pending) {
            tracing::debug!("connect refused: CONNACK exceeds client's maximum packet size");
            let version = pending.params.negotiated.version;
            return self.refuse_connect(key, version, ReasonCode::ImplementationSpecificError);
        }
        self.drain_previous_connection(&pending.params.client_id);
        let local_session = self.sessions.find(&pending.params.client_id);
        let outlives_connection = pending.params.session_expiry_s > 0;
        if local_session.is_none() && outlives_connection && self.is_session_limit_reached() {
            let version = pending.params.negotiated.version;
            return self.refuse_connect(key, version, ReasonCode::QuotaExceeded);
        }
        if self.needs_session_claim(&pending) {
            // A new session starts at the end of the message log. If that position is not known
            // yet, `wait_for_log_ends` parks the connect, to be continued later, and returns
            // `None`.
            let Some(ready) = self.wait_for_log_ends(key, pending) else {
                return;
            };
            pending = ready;
        }
        // Assume that the owner is this node if it has the session, and otherwise that there is
        // none. If that is wrong, the rejection reports the current epoch, and `on_claim_reply`
        // retries.
        let expected_epoch = local_session.map(|session| self.sessions[session].epoch);
        self.propose_claim(key, pending, expected_epoch);
    }

    /// Reads pending input from the client's previous connection. An unread DISCONNECT there would
    /// otherwise be missed, and its will published by mistake.
    fn drain_previous_connection(&mut self, client: &ClientId) {
        let session = self.sessions.find(client);
        if let Some(previous) = session.and_then(|session| self.sessions[session].connection) {
            // The scratch buffer is in use for the CONNECT, so read into a temporary one.
            let buffer = vec![0; READ_BUFFER_BYTES];
            let saved_buffer = std::mem::replace(&mut self.scratch.input, buffer);
            self.read(previous);
            self.scratch.input = saved_buffer;
            let connection = self.connection(previous);
            // The sequencer holds a backlog of packets that wait for earlier ones, such as a
            // PUBLISH behind an unacknowledged SUBSCRIBE. If the connection has ended, handle that
            // backlog now.
            if connection.is_some_and(|connection| connection.sequencer.is_closed()) {
                self.flush_backlog(previous);
            }
        }
    }

    /// Whether `mqtt.max_sessions` is reached. Only sessions that outlive their connection are
    /// refused. Pending connects are not counted, so the limit can be exceeded, but by no more than
    /// the connection limit.
    fn is_session_limit_reached(&self) -> bool {
        let max_sessions = self.shared.config.max_sessions;
        if self.shared.metrics.sessions.load(Ordering::Relaxed) < max_sessions {
            return false;
        }
        if self.shared.max_sessions_throttle.should_log(self.now) {
            tracing::warn!(
                max_sessions,
                "mqtt.max_sessions reached; refusing new sessions that would outlive \
                 their connection"
            );
        }
        true
    }

    fn refuse_banned(&mut self, key: ConnectionKey, version: Version) {
        tracing::debug!("connect refused: client is banned");
        self.refuse_connect(key, version, ReasonCode::Banned);
    }

    /// Whether a successful CONNACK fits the client's Maximum Packet Size.
    fn connack_fits(&self, pending: &PendingConnect) -> bool {
        let params = &pending.params;
        let limits = &self.shared.config.limits;
        // The Session Present flag (`false` here) does not affect the size.
        let connack = params.connack(false, pending.final_auth_data.as_deref(), limits);
        params.negotiated.fits_packet(&Packet::ConnAck(connack))
    }

    /// Proposes the claim. It succeeds only if the client's current epoch is `expected_epoch`;
    /// `None` means that the client has no owner.
    pub(super) fn propose_claim(
        &mut self,
        key: ConnectionKey,
        mut pending: Box<PendingConnect>,
        expected_epoch: Option<Epoch>,
    ) {
        pending.expected_epoch = expected_epoch;
        // If this node already holds the persistent session, the cluster need not send its state.
        pending.has_local_session = self.has_session_at_epoch(&pending.params, expected_epoch);
        if self.belongs_to_other_user(&pending) {
            return self.refuse_user_mismatch(key, &pending);
        }
        let params = &pending.params;
        let client = params.client_id.clone();
        let command = match self.needs_session_claim(&pending) {
            true => self.claim_session_command(&pending, expected_epoch),
            false => {
                let will = params.will.as_ref();
                let will = will.map(|will| will.to_stored(params.session_expiry_s));
                claim_command(client.clone(), will, expected_epoch)
            }
        };
        let Some(connection) = self.connection(key) else {
            return;
        };
        connection.phase = Phase::Claiming(pending);
        // The continuation passes the cluster's reply to `on_claim_reply`. `takes_over` means that
        // another node may own the client ID. The reply then waits briefly for all nodes to apply
        // the claim.
        let continuation = Continuation::Claim {
            connection: key,
            takes_over: expected_epoch.is_some() && self.sessions.find(&client).is_none(),
            client,
        };
        self.propose(command, continuation);
    }

    /// Completes, retries or refuses a connect according to the cluster's reply to its claim.
    pub(super) fn on_claim_reply(&mut self, key: ConnectionKey, client: ClientId, reply: Reply) {
        // `None` if the client has disconnected or been refused since the claim was proposed.
        let pending = self.take_pending_connect(key);
        match (pending, reply) {
            (pending, Reply::Claimed { epoch }) => {
                self.on_claim_granted(key, client, pending, ClaimGrant::new(epoch, None));
            }
            (pending, Reply::ClaimedWithPreviousWill { epoch, will }) => {
                self.on_claim_granted(key, client, pending, ClaimGrant::new(epoch, Some(will)));
            }
            (pending, Reply::SessionClaimed(mut session_grant)) => {
                let grant = ClaimGrant {
                    epoch: session_grant.epoch,
                    previous_will: session_grant.will.take(),
                    session_grant: Some(session_grant),
                };
                self.on_claim_granted(key, client, pending, grant);
            }
            // The claim failed and the client is gone, so there is nothing to undo.
            (None, _) => {}
            (Some(mut pending), Reply::Rejected(Rejection::UserMismatch)) => {
                if self.needs_session_claim(&pending) {
                    return self.refuse_user_mismatch(key, &pending);
                }
                // The stored session belongs to an authenticated user. Retry as a session claim,
                // which checks whether it is the same user.
                pending.session_has_user = true;
                self.claim_client(key, pending);
            }
            // The current owner must first *hand over* the session, that is, save its state to the
            // cluster.
            (Some(pending), Reply::HandoverPending) => self.await_handover(key, pending),
            (
                Some(mut pending),
                Reply::Rejected(Rejection::ClaimLost {
                    current: current_epoch,
                }),
            ) => {
                // The expected epoch was wrong. Retry with the current one, if the client still
                // needs this connection.
                if self.has_newer_connection(&pending) {
                    tracing::debug!("connect refused: superseded by a newer connection");
                    return self.close_connection(key);
                }
                if self.has_hung_up(key) {
                    // Retrying would take the session from wherever the client has reconnected.
                    tracing::debug!("client disconnected before CONNACK");
                    return self.abort_connection(key);
                }
                // A handover timeout sets `is_forced`, which takes the session without a handover.
                // The session now has a different owner, so wait for that owner's handover first.
                pending.is_forced = false;
                self.propose_claim(key, pending, current_epoch);
            }
            (Some(pending), reply) => {
                tracing::warn!(?reply, "client claim rejected");
                let version = pending.params.negotiated.version;
                let reason = match reply {
                    Reply::Rejected(Rejection::TooLarge { .. }) => ReasonCode::QuotaExceeded,
                    _ => ReasonCode::ServerUnavailable,
                };
                self.refuse_connect(key, version, reason);
            }
        }
    }

    /// Completes the connect, unless the client became ineligible while its claim was in flight.
    fn on_claim_granted(
        &mut self,
        key: ConnectionKey,
        client: ClientId,
        pending: Option<Box<PendingConnect>>,
        grant: ClaimGrant,
    ) {
        let Some(pending) = pending else {
            return self.on_unused_grant(client, &grant);
        };
        let epoch = grant.epoch;
        // Handle the packets still queued on the client's older local connection before it is
        // closed.
        self.flush_before_takeover(&client, |local_epoch| local_epoch < epoch);
        let version = pending.params.negotiated.version;
        let local_session = self.sessions.find(&client);
        let is_superseded =
            local_session.is_some_and(|session| self.sessions[session].epoch > epoch);
        if is_superseded || self.has_newer_remote_claim(&client, epoch) {
            tracing::debug!("connect refused: superseded by a newer connection");
            self.refuse_connect(key, version, ReasonCode::ServerUnavailable);
            if let Some(session_grant) = &grant.session_grant {
                // The claim made other nodes forward the session's messages here; undo that.
                self.drop_unused_routes(session_grant);
            }
            // The claim has made this node responsible for the previous connection's will. A
            // delayed will is cancelled if a newer local connection shows that the client is back
            // in time.
            let is_cancelled = |will: &&Will| is_superseded && will.delay_s > 0;
            if let Some(will) = grant
                .previous_will
                .as_ref()
                .filter(|will| !is_cancelled(will))
            {
                self.publish_previous_will(will);
            }
        } else if self.belongs_to_other_user(&pending) {
            self.on_unused_grant(client, &grant);
            self.refuse_user_mismatch(key, &pending);
        } else if self.is_banned(key, &client, pending.user.as_deref()) {
            // The ban was added while the claim was in flight.
            self.on_unused_grant(client, &grant);
            self.refuse_banned(key, version);
        } else if self.local_session_expired(&pending, &grant) {
            // On its next attempt, the client gets the full session from the cluster.
            self.on_unused_grant(client, &grant);
            self.refuse_connect(key, version, ReasonCode::ServerUnavailable);
        } else {
            self.complete_connect(key, *pending, grant);
        }
    }

    /// Whether the grant omits the session's state because this node had a copy when it proposed
    /// the claim (`pending.has_local_session`), and that copy has since expired.
    fn local_session_expired(&self, pending: &PendingConnect, grant: &ClaimGrant) -> bool {
        let previous_epoch = grant
            .session_grant
            .as_ref()
            .and_then(|session_grant| session_grant.previous_epoch);
        let has_local_session = self.sessions.find(&pending.params.client_id).is_some();
        pending.has_local_session && previous_epoch.is_some() && !has_local_session
    }

    /// Whether a later CONNECT of the same client has already succeeded.
    fn has_newer_connection(&self, pending: &PendingConnect) -> bool {
        let local_session = self.sessions.find(&pending.params.client_id);
        let has_later_connection = local_session.is_some_and(|session| {
            let entry = &self.sessions[session];
            entry.connection.is_some() && entry.connect_seq > pending.connect_seq
        });
        // A different user with the same client ID does not count as the same client.
        has_later_connection && !self.belongs_to_other_user(pending)
    }

    /// Disposes of a granted claim whose client has disconnected or is being refused.
    fn on_unused_grant(&mut self, client: ClientId, grant: &ClaimGrant) {
        let epoch = grant.epoch;
        // End the client's local session if the grant shows that it is outdated (`stale`), or that
        // the cluster no longer has it (`deleted`).
        match &grant.session_grant {
            Some(session_grant) => {
                self.end_session_if_stale(&client, session_grant);
                self.drop_unused_routes(session_grant);
            }
            None => self.end_session_if_deleted(&client, epoch),
        }
        match self.sessions.find(&client) {
            Some(session) if self.sessions[session].epoch < epoch => {
                // The claim has replaced this session's stored will with that of the failed
                // connection. Claim again to restore the session's will.
                self.sessions[session].set_epoch(epoch);
                // `None`: nothing waits for this claim to finish.
                return self.reclaim(session, Some(epoch), None);
            }
            // A newer local claim has superseded this one.
            Some(_) => {}
            // No connection will use the claim. If the persistent session already existed, mark it
            // as offline again. Otherwise release the client ID: on its next connect, the client
            // could mistake a session that this claim created for its earlier one.
            None if grant.resumes_session() => self.mark_session_offline(client, epoch),
            None => self.propose(Command::Release { client, epoch }, Continuation::Nothing),
        }
        if let Some(will) = &grant.previous_will {
            self.publish_previous_will(will);
        }
    }

    /// Refuses all clients whose claim is in flight, so that they can try another node. Called when
    /// this node is fenced.
    pub(super) fn refuse_pending_claims(&mut self) {
        let connections = self.connections.iter();
        let claiming =
            connections.filter(|(_, connection)| matches!(connection.phase, Phase::Claiming(_)));
        let claiming: Vec<ConnectionKey> = claiming.map(|(_, connection)| connection.key).collect();
        for key in claiming {
            self.on_claim_unresolved(key);
        }
    }

    /// Refuses a client whose claim has an unknown outcome.
    pub(super) fn on_claim_unresolved(&mut self, key: ConnectionKey) {
        if let Some(pending) = self.take_pending_connect(key) {
            let version = pending.params.negotiated.version;
            self.refuse_connect(key, version, ReasonCode::ServerUnavailable);
        }
    }

    /// Takes the pending connect out of a connection that awaits its claim. The caller must then
    /// set a new phase or close the connection.
    pub(super) fn take_pending_connect(
        &mut self,
        key: ConnectionKey,
    ) -> Option<Box<PendingConnect>> {
        let connection = self.connection(key)?;
        let phase = &mut connection.phase;
        match std::mem::replace(phase, Phase::PLACEHOLDER) {
            Phase::Claiming(pending) => Some(pending),
            other => {
                *phase = other;
                None
            }
        }
    }

    /// Whether a local session with this client ID belongs to a different user.
    fn belongs_to_other_user(&self, pending: &PendingConnect) -> bool {
        let local_session = self.sessions.find(&pending.params.client_id);
        local_session.is_some_and(|session| self.sessions[session].user != pending.user)
    }

    fn refuse_user_mismatch(&mut self, key: ConnectionKey, pending: &PendingConnect) {
        tracing::debug!("connect refused: session belongs to another user");
        let version = pending.params.negotiated.version;
        self.refuse_connect(key, version, ReasonCode::NotAuthorized);
    }

    /// Sends the CONNACK and attaches the connection to a new or resumed session.
    fn complete_connect(&mut self, key: ConnectionKey, pending: PendingConnect, grant: ClaimGrant) {
        let ClaimGrant {
            epoch,
            previous_will,
            session_grant,
        } = grant;
        let PendingConnect {
            params,
            connect_seq,
            user,
            final_auth_data,
            ..
        } = pending;
        let has_will = params.will.is_some();
        // A delayed will is cancelled if the client resumes its session in time.
        let is_cancelled = |will: &Will| will.delay_s > 0 && !params.clean_start;
        let mut is_will_due = previous_will
            .as_ref()
            .is_some_and(|will| !is_cancelled(will));
        // End an outdated or deleted local session first, so that it is not resumed.
        match &session_grant {
            Some(session_grant) => self.end_session_if_stale(&params.client_id, session_grant),
            None => self.end_session_if_deleted(&params.client_id, epoch),
        }
        let resumed_session = self.take_over_local_session(&params);
        // `previous_epoch` is set if the claim resumed a session stored in the cluster.
        let previous_epoch = session_grant
            .as_ref()
            .and_then(|session_grant| session_grant.previous_epoch);
        let session_present = resumed_session.is_some() || previous_epoch.is_some();
        let limits = &self.shared.config.limits;
        let Some(connection) = self.connections.get_mut(key.slot) else {
            return;
        };
        let mut outbox = ConnectionOutbox {
            version: params.negotiated.version,
            max_packet_bytes: params.negotiated.max_packet_bytes,
            output: &mut connection.output,
            pool: &mut self.scratch.outputs,
        };
        let connack = params.connack(session_present, final_auth_data.as_deref(), limits);
        outbox.send(&Packet::ConnAck(connack));
        let session = match resumed_session {
            Some(session) => {
                // `attach` returns the previous connection's will if it is due. The copy that came
                // with the grant is published below.
                let due_will = self.sessions[session].session.attach(params, self.now);
                is_will_due |= due_will.is_some();
                session
            }
            None => {
                let session_number = self.shared.allocate_session_number();
                let session = Session::open(params, session_number, self.now);
                let sessions = &self.shared.metrics.sessions;
                sessions.fetch_add(1, Ordering::Relaxed);
                self.sessions.insert(session, epoch, user)
            }
        };
        connection.phase = Phase::Connected(session);
        let clients = &self.shared.metrics.clients;
        clients.fetch_add(1, Ordering::Relaxed);
        let entry = &mut self.sessions[session];
        entry.set_epoch(epoch);
        entry.has_stored_will = has_will;
        entry.connect_seq = connect_seq;
        if let Some(session_grant) = session_grant {
            // Make the session persistent and load its stored state, unless it already is
            // persistent on this node.
            self.restore_session(session, session_grant);
        }
        self.set_session_connection(session, Some(key));
        // Schedule the connection for writing.
        self.mark_dirty(key);
        self.arm_session_timer(session);
        if let Some(will) = previous_will.filter(|_| is_will_due) {
            self.publish_previous_will(&will);
        }
        // Retransmit what the previous connection left unacknowledged.
        let output = self.drive_session(session, Input::Writable);
        self.on_session_output(session, output);
        // Continue sending retained messages to the session's new subscriptions.
        self.continue_replays(session);
        // Start reading the session's messages from the log. For a resumed session,
        // `resume_log_reads` also merges the backlogs of the log's shards (partitions), if
        // possible.
        match session_present {
            true => self.resume_log_reads(session),
            false => self.continue_log_reads(session),
        }
        // Handle the packets that the client has sent after its CONNECT.
        self.resume_reads(key);
    }

    /// Closes the client's previous local connection and returns the session to resume, if any.
    /// With Clean Start, the session is discarded instead.
    fn take_over_local_session(&mut self, params: &ConnectParams) -> Option<SessionKey> {
        let session = self.sessions.find(&params.client_id)?;
        // The claim has passed the stored will to the new connection.
        self.sessions[session].has_stored_will = false;
        if self.sessions[session].connection.is_some() {
            let disconnect = DisconnectReason::new(ReasonCode::SessionTakenOver);
            let output = self.drive_session(session, Input::Disconnect(disconnect));
            self.on_session_output(session, output);
        }
        // Disconnecting may already have ended the session.
        let session = self.sessions.find(&params.client_id)?;
        if params.clean_start || self.shared.is_mutant(Mutant::DiscardSession) {
            let output = self.sessions[session].session.discard(self.now);
            self.on_session_output(session, output);
            return None;
        }
        Some(session)
    }
}
