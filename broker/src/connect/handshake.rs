//! Negotiates a CONNECT and authenticates the client by certificate, password or MQTT 5 enhanced
//! authentication (an exchange of AUTH packets). An authenticated client is passed on to `claim`.
//!
//! Also handles re-authentication: an AUTH exchange on an established connection, during which
//! other packets continue to flow.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use data_encoding::BASE64;
use quorate_model::access::{Method, Principal, UserName};
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::codec::frame::Frame;
use quorate_mqtt::codec::{DecodeError, decode, decode_connect};
use quorate_mqtt::packet::{Auth, Connect, Diagnostics, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{ConnectParams, NegotiatedLimits};
use quorate_mqtt::version::Version;

use super::bans;
use crate::authentication::{AuthDecision, Password, PasswordJob, Step};
use crate::connection::{
    AuthStage, Authenticating, Connection, Connections, PendingConnect, Phase,
};
use crate::ids::{ConnectionKey, SessionKey};
use crate::mailbox::ReactorEvent;
use crate::session::Sessions;
use crate::shared::Shared;
use crate::turn::{Effect, Turn};
use crate::util::random_bytes;

/// Size of an MQTT 5 CONNACK without properties.
const MIN_CONNACK_BYTES: u32 = 5;

#[derive(Debug, Default)]
pub(crate) struct Handshakes {
    /// CONNECT packets received so far; orders competing connections of one client.
    connect_count: u64,
}

pub(crate) struct HandshakeHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) handshakes: &'a mut Handshakes,
}

impl HandshakeHandler<'_> {
    /// Handles a packet from a client that has not completed CONNECT.
    pub(crate) fn on_packet(&mut self, key: ConnectionKey, frame: Frame<'_>) {
        let phase = self
            .connections
            .get(key)
            .map(|connection| &connection.phase);
        if let Some(Phase::Authenticating(_)) = phase {
            return self.on_auth_exchange_frame(key, frame);
        }
        match decode_connect(frame) {
            Ok(connect) => self.on_connect(key, &connect),
            Err(error) => self.on_decode_error(key, error),
        }
    }

    fn on_connect(&mut self, key: ConnectionKey, connect: &Connect<'_>) {
        let max_packet_bytes = connect.maximum_packet_size.map_or(u32::MAX, Into::into);
        if max_packet_bytes < MIN_CONNACK_BYTES {
            tracing::debug!(
                max_packet_bytes,
                "connect refused: maximum packet size is too small for a CONNACK"
            );
            self.connections.close(key, self.turn);
            return;
        }
        let (shared, reactor) = (self.shared, self.turn.reactor());
        // A generated ID must hash to this reactor, which will hold the session.
        let generate_client_id = || loop {
            let id = format!("auto-{:016x}", u64::from_le_bytes(random_bytes()));
            if shared.mailboxes.owning_reactor(&id) == reactor {
                break ClientId::new(id)
                    .unwrap_or_else(|error| panic!("generated client ID is invalid: {error}"));
            }
        };
        let mut effective_connect = Cow::Borrowed(connect);
        if self.connections.get(key).is_some_and(Connection::is_quic) {
            // Disable topic aliases over QUIC: they apply to all streams of a connection, so one
            // stream could use an alias before another has defined it.
            effective_connect.to_mut().topic_alias_maximum = 0;
        }
        if self.turn.is_fenced() {
            // This node's lease may have expired, so it cannot own clients. Another node can.
            return self.refuse(key, connect.version, ReasonCode::ServerUnavailable);
        }
        let Some(identity) = self
            .connections
            .get(key)
            .map(Connection::anonymous_identity)
        else {
            return;
        };
        match ConnectParams::negotiate(&effective_connect, &shared.limits, generate_client_id) {
            // The user is not known yet, so the claim checks the bans again.
            Ok(params) if bans::is_banned(shared, &params.client_id, &identity) => {
                tracing::debug!("connect refused: client is banned");
                self.refuse(key, connect.version, ReasonCode::Banned);
            }
            Ok(params) => self.authenticate(key, params, connect),
            Err(refusal) => {
                tracing::debug!(%refusal, "connect refused: negotiation failed");
                self.refuse(key, connect.version, refusal.reason());
            }
        }
    }

    fn authenticate(&mut self, key: ConnectionKey, params: ConnectParams, connect: &Connect<'_>) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        // The deadline for sending CONNECT also applies to authentication.
        let Phase::AwaitingConnect { deadline } = connection.phase else {
            panic!("CONNECT handled in an unexpected phase: {connection:?}");
        };
        let has_certificate = connection.has_verified_cert();
        self.handshakes.connect_count += 1;
        let pending = Box::new(PendingConnect::new(
            params,
            connection.anonymous_identity(),
            self.handshakes.connect_count,
            deadline,
        ));
        match self.shared.authenticator.decide(connect, has_certificate) {
            // No credentials need checking: the client has a verified certificate, or anonymous
            // access is allowed.
            AuthDecision::Accept => self.start_claim(key, pending),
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
            AuthDecision::Method {
                name: method,
                initial_data,
            } => {
                let step = self
                    .shared
                    .authenticator
                    .begin_exchange(method, initial_data, &nonce());
                self.on_auth_step(key, pending, step);
            }
        }
    }

    /// Queues the password for a worker thread, because hashing it would stall the reactor. The
    /// result arrives in this reactor's mailbox and is passed to `on_password_checked`. Reads from
    /// the connection are paused until then.
    fn start_password_check(
        &mut self,
        key: ConnectionKey,
        pending: Box<PendingConnect>,
        username: &str,
        password: &[u8],
    ) {
        let (mailboxes, reactor) = (Arc::clone(&self.shared.mailboxes), self.turn.reactor());
        let job = PasswordJob {
            name: username.into(),
            password: Password::new(password),
            deadline: pending.deadline,
            callback: Box::new(move |user| {
                let connection = key;
                mailboxes[reactor.index()].push(ReactorEvent::PasswordChecked { connection, user });
            }),
        };
        if self.shared.authenticator.queue_password_check(job).is_err() {
            tracing::debug!("connect refused: password check queue is full");
            let version = pending.params.negotiated.version;
            return self.refuse(key, version, ReasonCode::ServerBusy);
        }
        self.set_authenticating(key, pending, AuthStage::Password);
    }

    /// Handles the result of a password check. `user` is `None` if the user name or password was
    /// wrong.
    pub(crate) fn on_password_checked(&mut self, key: ConnectionKey, user: Option<Arc<str>>) {
        // The connection may have closed during the check.
        let Some(Authenticating { mut pending, .. }) = self.connections.take_authenticating(key)
        else {
            return;
        };
        if user.is_none() {
            let version = pending.params.negotiated.version;
            let client_id = pending.params.client_id.as_str();
            tracing::debug!(client_id, "connect refused: unknown user or wrong password");
            let reason = ReasonCode::BadUserNameOrPassword;
            return self.refuse_unauthenticated(key, version, reason);
        }
        pending.identity.principal = user.and_then(principal);
        self.start_claim(key, pending);
    }

    /// Handles a packet during enhanced authentication, when only AUTH and DISCONNECT are allowed.
    fn on_auth_exchange_frame(&mut self, key: ConnectionKey, frame: Frame<'_>) {
        match decode(Version::V5, frame) {
            Ok(Packet::Auth(auth)) => self.on_auth_response(key, &auth),
            // The client aborted authentication. Close the connection without a response.
            Ok(Packet::Disconnect(_)) => _ = self.connections.remove(key),
            Ok(packet) => {
                let packet = packet.name();
                tracing::debug!(packet, "connect refused: unexpected packet before CONNACK");
                self.refuse(key, Version::V5, ReasonCode::ProtocolError);
            }
            Err(error) => self.on_decode_error(key, error),
        }
    }

    /// Passes the client's response to a challenge to the authentication method.
    fn on_auth_response(&mut self, key: ConnectionKey, auth: &Auth<'_>) {
        let Some(Authenticating { pending, stage }) = self.connections.take_authenticating(key)
        else {
            return;
        };
        let AuthStage::Exchange(exchange) = stage else {
            panic!("reads must be paused during a password check");
        };
        let is_same_method = auth.method == pending.params.auth_method.as_deref();
        if auth.reason != ReasonCode::ContinueAuthentication || !is_same_method {
            tracing::debug!("connect refused: AUTH has the wrong method or reason code");
            return self.refuse(key, Version::V5, ReasonCode::ProtocolError);
        }
        let step = exchange.advance(auth.data.unwrap_or_default());
        self.on_auth_step(key, pending, step);
    }

    /// Acts on the authentication method's verdict: challenges, accepts or refuses the client.
    fn on_auth_step(&mut self, key: ConnectionKey, mut pending: Box<PendingConnect>, step: Step) {
        match step {
            Step::Challenge { data, next } => {
                let (params, reason) = (&pending.params, ReasonCode::ContinueAuthentication);
                let challenge = auth_packet(reason, params.auth_method.as_deref(), &data);
                if self.try_send(key, params.negotiated, &challenge) {
                    return self.set_authenticating(key, pending, AuthStage::Exchange(next));
                }
                tracing::debug!("connect refused: challenge exceeds client's maximum packet size");
                self.refuse(key, Version::V5, ReasonCode::ImplementationSpecificError);
            }
            Step::Granted { data, user } => {
                pending.identity.principal = principal(user);
                // The method's last message to the client is sent in the CONNACK.
                pending.final_auth_data = Some(data);
                self.start_claim(key, pending);
            }
            Step::Refused(refusal) => {
                tracing::debug!(%refusal, "connect refused: authentication failed");
                self.refuse_unauthenticated(key, Version::V5, refusal.reason_code());
            }
        }
    }

    /// Returns false if the packet exceeds the client's Maximum Packet Size.
    fn try_send(
        &mut self,
        key: ConnectionKey,
        negotiated: NegotiatedLimits,
        packet: &Packet<'_>,
    ) -> bool {
        let fits = negotiated.fits_packet(packet);
        if fits {
            self.connections.send(key, &negotiated, packet);
        }
        fits
    }

    fn set_authenticating(
        &mut self,
        key: ConnectionKey,
        pending: Box<PendingConnect>,
        stage: AuthStage,
    ) {
        let authenticating = Box::new(Authenticating { pending, stage });
        self.connections
            .set_phase(key, Phase::Authenticating(authenticating));
    }

    fn start_claim(&mut self, key: ConnectionKey, pending: Box<PendingConnect>) {
        self.connections.set_phase(key, Phase::Claiming(pending));
        self.turn.emit(Effect::Claim(key));
    }

    /// Enforces the deadline by which a connection must have completed its CONNECT.
    pub(crate) fn on_timer(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        let version = |pending: &PendingConnect| pending.params.negotiated.version;
        // A client is told if the delay is the broker's fault, and otherwise just dropped.
        let (deadline, refusal) = match &connection.phase {
            Phase::AwaitingConnect { deadline } => (*deadline, None),
            Phase::Authenticating(authenticating) => {
                let Authenticating { pending, stage } = &**authenticating;
                let refusal = (version(pending), ReasonCode::ServerBusy);
                (pending.deadline, stage.is_password().then_some(refusal))
            }
            Phase::Claiming(pending) => (
                pending.deadline,
                Some((version(pending), ReasonCode::ServerUnavailable)),
            ),
            Phase::Migrating { .. } | Phase::Connected(_) | Phase::Closing { .. } => return,
        };
        match refusal {
            _ if deadline > self.turn.now() => {}
            Some((version, reason)) => self.refuse(key, version, reason),
            None => _ = self.connections.remove(key),
        }
    }

    /// Closes a connection that sent a malformed packet, with a reason code where possible.
    pub(crate) fn on_decode_error(&mut self, key: ConnectionKey, error: DecodeError) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        tracing::debug!(peer = %connection.peer, %error, "closing connection: malformed packet");
        let is_unknown_version = matches!(error, DecodeError::UnknownVersion { .. });
        match connection.phase {
            // This is a second CONNECT. Unsupported Protocol Version is valid only in CONNACK.
            Phase::Connected(session) if is_unknown_version => {
                self.disconnect(session, ReasonCode::ProtocolError);
            }
            Phase::Connected(session) => self.disconnect(session, error.reason()),
            // Clients rely on an MQTT 3.1.1 CONNACK to retry with another protocol level.
            Phase::AwaitingConnect { .. } if is_unknown_version => {
                self.refuse(key, Version::V3_1_1, error.reason());
            }
            Phase::AwaitingConnect { .. } => _ = self.connections.close(key, self.turn),
            Phase::Authenticating(_) => {
                // A CONNACK cannot carry every decoding error's reason code.
                let reason = match error.reason() {
                    reason @ (ReasonCode::ProtocolError | ReasonCode::PacketTooLarge) => reason,
                    _ => ReasonCode::MalformedPacket,
                };
                self.refuse(key, Version::V5, reason);
            }
            Phase::Migrating { .. } | Phase::Claiming(_) | Phase::Closing { .. } => {
                self.connections.remove(key);
            }
        }
    }

    fn refuse(&mut self, key: ConnectionKey, version: Version, reason: ReasonCode) {
        self.connections.refuse(key, version, reason, self.turn);
    }

    fn refuse_unauthenticated(&mut self, key: ConnectionKey, version: Version, reason: ReasonCode) {
        let metrics = &self.shared.metrics;
        metrics.unauthenticated.fetch_add(1, Ordering::Relaxed);
        self.refuse(key, version, reason);
    }

    /// Handles an AUTH packet from a connected client. The session has checked that its method
    /// matches the CONNECT's.
    pub(crate) fn on_reauthenticate(
        &mut self,
        key: ConnectionKey,
        session: SessionKey,
        auth: &Auth<'_>,
    ) {
        let data = auth.data.unwrap_or_default();
        let method = auth.method.unwrap_or_default();
        let entry = &mut self.sessions[session];
        let step = match (auth.reason, entry.reauthentication.take()) {
            (ReasonCode::ReAuthenticate, None) => {
                self.shared
                    .authenticator
                    .begin_exchange(method, data, &nonce())
            }
            (ReasonCode::ContinueAuthentication, Some(exchange)) => exchange.advance(data),
            // The client continued without an exchange in progress, or restarted during one.
            _ => return self.disconnect(session, ReasonCode::ProtocolError),
        };
        let (reason, data) = match step {
            Step::Challenge { data, next } => {
                entry.reauthentication = Some(next);
                (ReasonCode::ContinueAuthentication, data)
            }
            Step::Granted { data, user }
                if entry.access.user().map(UserName::as_str) == Some(&*user) =>
            {
                (ReasonCode::Success, data)
            }
            Step::Granted { .. } => {
                tracing::debug!("disconnecting client: re-authenticated as a different user");
                return self.disconnect(session, ReasonCode::NotAuthorized);
            }
            Step::Refused(refusal) => {
                tracing::debug!(%refusal, "disconnecting client: re-authentication failed");
                self.shared
                    .metrics
                    .unauthenticated
                    .fetch_add(1, Ordering::Relaxed);
                return self.disconnect(session, refusal.reason_code());
            }
        };
        let negotiated = *entry.session.negotiated();
        if !self.try_send(key, negotiated, &auth_packet(reason, Some(method), &data)) {
            // If the packet were just dropped, the client would wait for it forever.
            self.disconnect(session, ReasonCode::PacketTooLarge);
        }
    }

    fn disconnect(&mut self, session: SessionKey, reason: ReasonCode) {
        self.sessions
            .disconnect(session, reason, self.connections, self.turn);
    }
}

fn principal(user: Arc<str>) -> Option<Box<Principal>> {
    let name = UserName::new(user).ok()?;
    Some(Box::new(Principal {
        name,
        method: Method::Certificate,
    }))
}

fn auth_packet<'a>(reason: ReasonCode, method: Option<&'a str>, data: &'a [u8]) -> Packet<'a> {
    Packet::Auth(Auth {
        reason,
        method,
        data: Some(data),
        diagnostics: Diagnostics::default(),
    })
}

/// Returns an unpredictable SCRAM nonce: printable characters without a comma.
fn nonce() -> String {
    BASE64.encode(&random_bytes::<18>())
}
