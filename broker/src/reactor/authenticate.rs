//! Authenticates a connecting client by certificate, password or MQTT 5 enhanced authentication (an
//! exchange of AUTH packets). This runs on the reactor (event-loop thread) that owns the
//! connection. A `PendingConnect` holds the client's CONNECT parameters in the meantime.
//!
//! On success, `claim_client` goes on to make this node the owner of the client ID in the cluster.
//! On failure, `refuse_connect` sends an error CONNACK and closes the connection.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_mqtt::codec::frame::Frame;
use quorate_mqtt::codec::{DecodeError, decode};
use quorate_mqtt::packet::{Auth, Connect, Diagnostics, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{ConnectParams, Outbox};
use quorate_mqtt::version::Version;

use super::Reactor;
use crate::authentication::{AuthDecision, Password, PasswordJob, Step};
use crate::connection::{
    AuthStage, Authenticating, ConnectionKey, ConnectionOutbox, PendingConnect, Phase,
};
use crate::mailbox::ReactorEvent;

impl Reactor {
    /// Starts authenticating the client that sent `connect` on connection `key`. `params` holds
    /// the client ID and the settings negotiated from that packet.
    pub(super) fn authenticate(
        &mut self,
        key: ConnectionKey,
        params: ConnectParams,
        connect: &Connect<'_>,
    ) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        // The deadline for sending CONNECT also applies to authentication.
        let Phase::AwaitingConnect { deadline } = connection.phase else {
            panic!("CONNECT handled in an unexpected phase: {connection:?}");
        };
        let has_certificate = connection.has_verified_cert();
        // Number the CONNECT, so that competing connections with the same client ID can be ordered.
        self.connect_count += 1;
        let pending = Box::new(PendingConnect::new(params, self.connect_count, deadline));
        match self.shared.authenticator.decide(connect, has_certificate) {
            // No credentials need checking: the client has a verified certificate, or anonymous
            // access is allowed.
            AuthDecision::Accept => self.claim_client(key, pending),
            AuthDecision::Reject(reason) => {
                tracing::debug!(%reason, "connect refused: authentication failed");
                self.refuse_unauthenticated(key, connect.version, reason);
            }
            AuthDecision::Password {
                name: username,
                password,
            } => {
                self.start_password_check(key, pending, username, password);
            }
            // The CONNECT names an enhanced authentication method, such as SCRAM.
            AuthDecision::Method {
                name: method,
                initial_data,
            } => {
                let step = self.shared.authenticator.begin_exchange(
                    method,
                    initial_data,
                    &self.shared.nonce(),
                );
                self.on_auth_step(key, pending, step);
            }
        }
    }

    /// Queues the password for a worker thread, because hashing it would stall the reactor. The
    /// result arrives in this reactor's mailbox (event queue) and is passed to
    /// `on_password_checked`. Reads from the connection are paused until then.
    fn start_password_check(
        &mut self,
        key: ConnectionKey,
        pending: Box<PendingConnect>,
        username: &str,
        password: &[u8],
    ) {
        let (shared, reactor) = (Arc::clone(&self.shared), self.number);
        let job = PasswordJob {
            name: username.into(),
            password: Password::new(password),
            deadline: pending.deadline,
            callback: Box::new(move |user| {
                let connection = key;
                shared.mailboxes[reactor.index()]
                    .push(ReactorEvent::PasswordChecked { connection, user });
            }),
        };
        if self.shared.authenticator.queue_password_check(job).is_err() {
            tracing::debug!("connect refused: password check queue is full");
            let version = pending.params.negotiated.version;
            return self.refuse_connect(key, version, ReasonCode::ServerBusy);
        }
        self.set_authenticating(key, pending, AuthStage::Password);
    }

    /// Handles the result of a password check. `user` is `None` if the user name or password was
    /// wrong.
    pub(super) fn on_password_checked(&mut self, key: ConnectionKey, user: Option<Arc<str>>) {
        // The connection may have closed during the check.
        let Some(Authenticating { mut pending, .. }) = self.take_authenticating(key) else {
            return;
        };
        if user.is_none() {
            let version = pending.params.negotiated.version;
            let client_id = pending.params.client_id.as_str();
            tracing::debug!(client_id, "connect refused: unknown user or wrong password");
            let reason = ReasonCode::BadUserNameOrPassword;
            return self.refuse_unauthenticated(key, version, reason);
        }
        pending.user = user;
        self.claim_client(key, pending);
    }

    /// Handles a packet during enhanced authentication, when only AUTH and DISCONNECT are allowed.
    pub(super) fn on_auth_exchange_frame(&mut self, key: ConnectionKey, frame: Frame<'_>) {
        match decode(Version::V5, frame) {
            Ok(Packet::Auth(auth)) => self.on_auth_response(key, &auth),
            // The client aborted authentication. Close the connection without a response.
            Ok(Packet::Disconnect(_)) => self.abort_connection(key),
            Ok(packet) => {
                let packet = packet.name();
                tracing::debug!(packet, "connect refused: unexpected packet before CONNACK");
                self.refuse_connect(key, Version::V5, ReasonCode::ProtocolError);
            }
            Err(error) => self.on_decode_error(key, error),
        }
    }

    /// Passes the client's response to a challenge to the authentication method.
    fn on_auth_response(&mut self, key: ConnectionKey, auth: &Auth<'_>) {
        let Some(Authenticating { pending, stage }) = self.take_authenticating(key) else {
            return;
        };
        let AuthStage::Exchange(exchange) = stage else {
            panic!("reads must be paused during a password check");
        };
        let is_same_method = auth.method == pending.params.auth_method.as_deref();
        if auth.reason != ReasonCode::ContinueAuthentication || !is_same_method {
            tracing::debug!("connect refused: AUTH has the wrong method or reason code");
            return self.refuse_connect(key, Version::V5, ReasonCode::ProtocolError);
        }
        let step = exchange.advance(auth.data.unwrap_or_default());
        self.on_auth_step(key, pending, step);
    }

    /// Acts on the authentication method's verdict: challenges, accepts or refuses the client.
    fn on_auth_step(&mut self, key: ConnectionKey, mut pending: Box<PendingConnect>, step: Step) {
        match step {
            Step::Challenge { data, next } => {
                if self.send_challenge(key, &pending, &data) {
                    self.set_authenticating(key, pending, AuthStage::Exchange(next));
                }
            }
            Step::Granted { data, user } => {
                pending.user = Some(user);
                // The method's last message to the client is sent in the CONNACK.
                pending.final_auth_data = Some(data);
                self.claim_client(key, pending);
            }
            Step::Refused(refusal) => {
                tracing::debug!(%refusal, "connect refused: authentication failed");
                self.refuse_unauthenticated(key, Version::V5, refusal.reason_code());
            }
        }
    }

    /// Sends an AUTH challenge and returns whether it was sent. Refuses the client if the challenge
    /// exceeds its Maximum Packet Size.
    fn send_challenge(
        &mut self,
        key: ConnectionKey,
        pending: &PendingConnect,
        data: &[u8],
    ) -> bool {
        let challenge = Packet::Auth(Auth {
            reason: ReasonCode::ContinueAuthentication,
            method: pending.params.auth_method.as_deref(),
            data: Some(data),
            diagnostics: Diagnostics::default(),
        });
        if !pending.params.negotiated.fits_packet(&challenge) {
            tracing::debug!("connect refused: challenge exceeds client's maximum packet size");
            self.refuse_connect(key, Version::V5, ReasonCode::ImplementationSpecificError);
            return false;
        }
        let Some(connection) = self.connections.get_mut(key.slot) else {
            return false;
        };
        let mut outbox = ConnectionOutbox {
            version: Version::V5,
            max_packet_bytes: pending.params.negotiated.max_packet_bytes,
            output: &mut connection.output,
            pool: &mut self.scratch.outputs,
        };
        outbox.send(&challenge);
        // Schedule the connection for writing in this turn of the event loop.
        self.mark_dirty(key);
        true
    }

    fn set_authenticating(
        &mut self,
        key: ConnectionKey,
        pending: Box<PendingConnect>,
        stage: AuthStage,
    ) {
        if let Some(connection) = self.connection(key) {
            let authenticating = Authenticating { pending, stage };
            connection.phase = Phase::Authenticating(Box::new(authenticating));
        }
    }

    /// Takes the authentication state out of the connection. The caller must then set a new phase
    /// or close the connection. Returns `None` if the connection is gone or is in another phase.
    fn take_authenticating(&mut self, key: ConnectionKey) -> Option<Authenticating> {
        let connection = self.connection(key)?;
        let phase = &mut connection.phase;
        match std::mem::replace(phase, Phase::PLACEHOLDER) {
            Phase::Authenticating(authenticating) => Some(*authenticating),
            other => {
                *phase = other;
                None
            }
        }
    }

    /// Handles a client that was not authenticated by its deadline. A late password check is the
    /// broker's fault, so the client is refused with `ServerBusy`. A client that was too slow in an
    /// AUTH exchange is dropped without a CONNACK.
    pub(super) fn on_authentication_timeout(&mut self, key: ConnectionKey) {
        match self.take_authenticating(key) {
            Some(Authenticating { pending, stage }) if stage.is_password() => {
                let version = pending.params.negotiated.version;
                self.refuse_connect(key, version, ReasonCode::ServerBusy);
            }
            _ => self.drop_connection(key),
        }
    }

    /// Refuses a client that sent an undecodable packet during authentication. A CONNACK cannot
    /// carry every decoding error's reason code, so all but two are reported as `MalformedPacket`.
    pub(super) fn refuse_undecodable_auth(&mut self, key: ConnectionKey, error: DecodeError) {
        let reason = match error.reason() {
            reason @ (ReasonCode::ProtocolError | ReasonCode::PacketTooLarge) => reason,
            _ => ReasonCode::MalformedPacket,
        };
        self.refuse_connect(key, Version::V5, reason);
    }

    /// Refuses the connection and counts an authentication failure in the metrics.
    fn refuse_unauthenticated(&mut self, key: ConnectionKey, version: Version, reason: ReasonCode) {
        let metrics = &self.shared.metrics;
        metrics.unauthenticated.fetch_add(1, Ordering::Relaxed);
        self.refuse_connect(key, version, reason);
    }
}
