//! Negotiates a CONNECT and authenticates the client, with its listener's authenticators or with
//! SCRAM (an exchange of MQTT 5 AUTH packets). The `claim` module then *claims* the client ID, that
//! is, records in the cluster state that this node owns it.
//!
//! Also handles re-authentication: an AUTH exchange on an established connection, during which
//! other packets continue to flow.

use std::borrow::Cow;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use data_encoding::BASE64;
use quorate_auth::scram::{self, Step};
use quorate_auth::{Certificate, Login, Progress, Refusal, Rights, Tenancy, Verdict};
use quorate_conf::CertificateName;
use quorate_listener::ClientNames;
use quorate_model::access::{Method, Policy, Tenants, UserName};
use quorate_model::ids::TenantId;
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::codec::frame::Frame;
use quorate_mqtt::codec::{DecodeError, decode, decode_connect};
use quorate_mqtt::packet::{Auth, Connect, Diagnostics, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{ConnectParams, NegotiatedLimits};
use quorate_mqtt::version::Version;

use super::client_id;
use super::refusal::{Applicant, recorded_part};
use super::waiting::OVERLOADED;
use crate::clients::presence;
use crate::messaging::authorization::{
    admitted_tenant, cancel_will_unless_allowed, is_banned, is_banned_before_login,
};
use crate::shared::Shared;
use crate::state::connection::{
    AuthStage, Authenticating, Authorities, Connection, Connections, Identity, LoginBudget,
    PendingConnect, Phase, Pool,
};
use crate::state::mailbox::ReactorEvent;
use crate::state::session::{Sessions, trace_packet};
use crate::state::turn::{Effect, Timer, Turn};
use crate::telemetry::incidents::{IncidentKind, Occurrence};
use crate::telemetry::refusals::{self, RefusalCause};
use crate::telemetry::trace::TraceKind;
use crate::util::ids::{ConnectionKey, SessionKey};
use crate::util::random_bytes;

/// Size of an MQTT 5 CONNACK without properties.
const MIN_CONNACK_BYTES: u32 = 5;

#[derive(Debug, Default)]
pub(crate) struct Handshakes {
    /// CONNECT packets received so far; orders competing connections of one client.
    connect_count: u64,
    budget: LoginBudget,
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
            Ok(connect) => self.on_connect(key, &connect, frame.body.len()),
            Err(error) => self.on_decode_error(key, error),
        }
    }

    fn on_connect(&mut self, key: ConnectionKey, connect: &Connect<'_>, bytes: usize) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        let mut identity = Identity {
            tenant: self.claimed_tenant(key, connect),
            ..connection.anonymous_identity()
        };
        // This precedes every refusal, because only the certificate may name the tenant to see it.
        let policy = self.shared.policy.get();
        let tenancy = tenancy(self.shared, connection, &policy, &mut identity);
        let tenant = identity.tenant;
        // The client ID is validated later; this copy is only for traces.
        let traced_client = self
            .shared
            .tracer
            .is_active()
            .then(|| ClientId::in_tenant(tenant, connect.client_id).ok())
            .flatten();
        if let Some(client) = &traced_client {
            trace_packet(
                &self.shared.tracer,
                TraceKind::Received,
                client,
                &Packet::Connect(connect.clone()),
            );
        }
        let applicant = Applicant {
            key,
            version: connect.version,
            tenant,
            client: Some(connect.client_id),
            user_name: connect.user_name.map(recorded_part),
        };
        let max_packet_bytes = connect.maximum_packet_size.map_or(u32::MAX, Into::into);
        if max_packet_bytes < MIN_CONNACK_BYTES {
            let reason = ReasonCode::PacketTooLarge;
            let detail = "the client's Maximum Packet Size is too small for a CONNACK";
            applicant.record(reason, &detail, self.shared, self.connections, self.turn);
            self.connections.close(key, self.turn);
            return;
        }
        let shared = self.shared;
        let reactor = self.turn.reactor();
        // A generated ID must hash to this reactor, which will hold the session.
        let generate_client_id = || loop {
            let id = client_id::generate();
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
        if self.turn.refuses_connects() {
            // Another node can serve the client.
            return self.refuse(
                applicant,
                ReasonCode::ServerUnavailable,
                &"the node has no lease",
            );
        }
        if self
            .shared
            .metrics
            .refuses_new_clients
            .load(Ordering::Relaxed)
        {
            return self.refuse(
                applicant,
                ReasonCode::UseAnotherServer,
                &"the node is being drained",
            );
        }
        let health = &shared.metrics.health;
        let clients = shared.metrics.clients.load(Ordering::Relaxed);
        if !health.has_room(clients, connect.clean_start) {
            return self.refuse(
                applicant,
                ReasonCode::ServerBusy,
                &"the node is short of memory",
            );
        }
        let address = identity.address;
        let listener = &shared.listeners[usize::from(identity.listener)];
        if listener.config().common.proxy_protocol && !self.connections.count_address(key) {
            let client = applicant.stored_client();
            let refusal = refusals::Refusal {
                client: client.as_deref(),
                ..refusals::Refusal::at_limit(RefusalCause::AddressLimit)
            };
            self.connections
                .record_refusal(key, refusal, self.turn.now());
            let reason = ReasonCode::QuotaExceeded;
            return self
                .connections
                .refuse(key, connect.version, reason, self.turn);
        }
        match ConnectParams::negotiate(&effective_connect, &shared.limits.get(), generate_client_id)
        {
            // The user is not known yet, so the claim checks the bans again.
            Ok(params) if is_banned_before_login(shared, &params.client_id, address) => {
                self.refuse(applicant, ReasonCode::Banned, &"the client is banned");
            }
            Ok(params) => self.authenticate(key, params, connect, (identity, tenancy), bytes),
            Err(refusal) => self.refuse(applicant, refusal.reason(), &refusal),
        }
    }

    /// The tenant whose operators are to see the CONNECT if it is refused. It is unverified.
    fn claimed_tenant(&self, key: ConnectionKey, connect: &Connect<'_>) -> TenantId {
        let policy = self.shared.policy.get();
        let tenants = policy.tenants();
        let Some(connection) = self.connections.get(key).filter(|_| !tenants.is_empty()) else {
            return TenantId::DEFAULT;
        };
        let listener = usize::from(connection.anonymous_identity().listener);
        let authenticator = &self.shared.authenticator;
        match authenticator.listener_tenant(listener, &policy) {
            Ok(tenant) if !tenant.is_default() => tenant,
            Err(Refusal::TenantSuspended(tenant)) => tenant,
            _ => authenticator.claimed_tenant(connect.user_name, connect.password, &policy),
        }
    }

    fn authenticate(
        &mut self,
        key: ConnectionKey,
        params: ConnectParams,
        connect: &Connect<'_>,
        (identity, tenancy): (Identity, Result<Tenancy, Refusal>),
        bytes: usize,
    ) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        // The deadline for sending CONNECT stays in force for a client that needs no slow check.
        let Phase::AwaitingConnect { deadline } = connection.phase else {
            panic!("CONNECT handled in an unexpected phase: {connection:?}");
        };
        let shared = self.shared;
        let listener = usize::from(identity.listener);
        self.handshakes.connect_count += 1;
        let connect_seq = self.handshakes.connect_count;
        let mut pending = Box::new(PendingConnect::new(
            params,
            identity,
            connect_seq,
            (self.turn.polled_at(), deadline),
        ));
        pending.user_name = connect.user_name.map(|name| recorded_part(name).into());
        // Exclude the user name and the password from the login budget: the authenticator's queues
        // already count them against their own memory limit.
        let credentials =
            connect.user_name.map_or(0, str::len) + connect.password.map_or(0, <[u8]>::len);
        let bytes = bytes.saturating_sub(credentials);
        let policy = shared.policy.get();
        let tenancy = match tenancy {
            Ok(tenancy) => tenancy,
            Err(refusal) => return self.on_verdict(key, pending, Err(refusal)),
        };
        // An authentication method takes precedence over a password and a certificate.
        if let Some(method) = connect.auth_method {
            let data = connect.auth_data.unwrap_or_default();
            let step = begin_exchange(shared, listener, &tenancy, method, data);
            if matches!(step, Step::Challenge { .. })
                && !self.start_waiting(key, &mut pending, bytes)
            {
                return self.on_verdict(key, pending, Err(Refusal::Busy));
            }
            return self.on_auth_step(key, pending, step);
        }
        let config = shared.listeners[listener].config();
        let tls = config.tls.as_ref();
        let kind = tls.map_or(CertificateName::CommonName, |tls| tls.certificate_name);
        let names = connection.client_names();
        pending.identity.certificate_name = names.map(|_| kind);
        pending.has_password = !connect.password.unwrap_or_default().is_empty();
        let login = Login {
            client_id: pending.params.client_id.clone(),
            address: connection.peer,
            user_name: connect.user_name.map(str::to_owned),
            password: connect.password.map(<[u8]>::to_vec),
            certificate: names.map(|names| certificate(names, kind)),
            tenancy,
            time: shared.control.time_of_day(),
        };
        let mailboxes = Arc::clone(&shared.mailboxes);
        let reactor = self.turn.reactor();
        let reply = move |verdict: Verdict| {
            let connection = key;
            mailboxes[reactor.index()].push(ReactorEvent::LoginChecked {
                connection,
                verdict,
            });
        };
        match (shared.authenticator).authenticate(listener, login, &policy, reply) {
            Progress::Done(verdict) => self.on_verdict(key, pending, verdict),
            Progress::Pending(ticket) => {
                if !self.start_waiting(key, &mut pending, bytes) {
                    return self.on_verdict(key, pending, Err(Refusal::Busy));
                }
                self.set_authenticating(key, pending, AuthStage::Check { ticket });
            }
        }
    }

    /// Replaces the deadline for CONNECT with `auth.timeout`, because the login may be queued
    /// behind many others. Returns false if the login budget has no room for the `bytes` of the
    /// CONNECT that stay in memory meanwhile.
    fn start_waiting(
        &mut self,
        key: ConnectionKey,
        pending: &mut PendingConnect,
        bytes: usize,
    ) -> bool {
        let address = pending.identity.address;
        pending.charge = self.handshakes.budget.charge(address, bytes);
        if pending.charge.is_none() {
            return false;
        }
        let timeout_ms = self.shared.auth.read().timeout.get().as_millis() as u64;
        pending.deadline = self.turn.now().plus_millis(timeout_ms);
        self.turn.set_timer(pending.deadline, Timer::Connect(key));
        true
    }

    pub(crate) fn on_login_checked(&mut self, key: ConnectionKey, verdict: Verdict) {
        // The connection may have closed or timed out during the check.
        let Some(Authenticating { mut pending, stage }) = self.connections.take_authenticating(key)
        else {
            return;
        };
        if let AuthStage::Check { ticket } = &stage {
            pending.identity.voucher = ticket.voucher();
            let mailboxes = Arc::clone(&self.shared.mailboxes);
            let reactor = self.turn.reactor();
            let on_change = move |rights: Rights| {
                mailboxes[reactor.index()].push(ReactorEvent::CredentialsChanged(key, rights));
            };
            if let Some(watch) = self.shared.authenticator.watch(ticket, on_change) {
                self.connections.set_watch(key, watch);
            }
        }
        self.on_verdict(key, pending, verdict);
    }

    /// The client gets its new rights, if it has any, by logging in again.
    pub(crate) fn on_credentials_changed(&mut self, key: ConnectionKey, rights: Rights) {
        let detail = "the client's rows in PostgreSQL have changed";
        let Some(session) = self.connections.session(key) else {
            return self.refuse_login(key, ReasonCode::NotAuthorized, &detail);
        };
        let kind = IncidentKind::Disconnect(presence::cause(Some(ReasonCode::NotAuthorized)));
        self.sessions
            .record_incident(session, kind, Occurrence::explanation(detail));
        let entry = &mut self.sessions[session];
        cancel_will_unless_allowed(self.shared, entry, rights, self.turn);
        self.disconnect(session, ReasonCode::NotAuthorized);
    }

    /// Starts the claim or refuses the client. The claim checks the principal again, because the
    /// user may have changed during authentication.
    fn on_verdict(
        &mut self,
        key: ConnectionKey,
        mut pending: Box<PendingConnect>,
        verdict: Verdict,
    ) {
        let shared = self.shared;
        let connection = self.connections.get(key);
        let listener = usize::from(pending.identity.listener);
        // Its tenant is the one to see any refusal from here on.
        match &verdict {
            Ok(Some(principal)) => pending.identity.tenant = principal.name.tenant(),
            Err(Refusal::TenantSuspended(tenant)) => pending.identity.tenant = *tenant,
            Ok(None) | Err(_) => {}
        }
        let verdict = client_id::check(shared, connection, &pending.params.client_id, verdict);
        let admitted = verdict.and_then(|principal| {
            let policy = shared.policy.get();
            let tenant = admitted_tenant(shared, &policy, listener, principal.as_deref())?;
            Ok((tenant, principal))
        });
        let (tenant, principal) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => {
                let reason = report_refusal(shared, refusal);
                return self.refuse(Applicant::new(key, &pending), reason, &refusal);
            }
        };
        pending.identity.tenant = tenant;
        pending.identity.principal = principal;
        if !depends_on_certificate_name(&pending) {
            pending.identity.certificate_name = None;
        }
        pending.charge = None;
        match pending.params.enter_tenant(tenant) {
            Ok(()) => self.start_claim(key, pending),
            Err(refusal) => self.refuse(Applicant::new(key, &pending), refusal.reason(), &refusal),
        }
    }

    /// Handles a packet during enhanced authentication, when only AUTH and DISCONNECT are allowed.
    fn on_auth_exchange_frame(&mut self, key: ConnectionKey, frame: Frame<'_>) {
        match decode(Version::V5, frame) {
            Ok(Packet::Auth(auth)) => self.on_auth_response(key, &auth),
            // The client aborted authentication. Close the connection without a response.
            Ok(Packet::Disconnect(_)) => _ = self.connections.remove(key),
            Ok(packet) => {
                let detail = format!("unexpected {} before CONNACK", packet.name());
                self.refuse_login(key, ReasonCode::ProtocolError, &detail);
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
            panic!("reads must be paused during a check of credentials");
        };
        let is_same_method = auth.method == pending.params.auth_method.as_deref();
        if auth.reason != ReasonCode::ContinueAuthentication || !is_same_method {
            let applicant = Applicant::new(key, &pending);
            let detail = "AUTH has the wrong method or reason code";
            return self.refuse(applicant, ReasonCode::ProtocolError, &detail);
        }
        let step = exchange.advance(auth.data.unwrap_or_default());
        self.on_auth_step(key, pending, step);
    }

    /// Acts on the authentication method's verdict: challenges, accepts or refuses the client.
    fn on_auth_step(&mut self, key: ConnectionKey, mut pending: Box<PendingConnect>, step: Step) {
        match step {
            Step::Challenge { data, next } => {
                let params = &pending.params;
                let reason = ReasonCode::ContinueAuthentication;
                let challenge = auth_packet(reason, params.auth_method.as_deref(), &data);
                if self.try_send(key, params.negotiated, &challenge) {
                    return self.set_authenticating(key, pending, AuthStage::Exchange(next));
                }
                let reason = ReasonCode::ImplementationSpecificError;
                let detail = "the challenge exceeds the client's Maximum Packet Size";
                self.refuse(Applicant::new(key, &pending), reason, &detail);
            }
            Step::Granted { data, user } => {
                // The method's last message to the client is sent in the CONNACK.
                pending.final_auth_data = Some(data);
                self.on_verdict(key, pending, Ok(Some(Box::new(user))));
            }
            Step::Refused(refusal) => self.on_verdict(key, pending, Err(refusal)),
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

    fn start_claim(&mut self, key: ConnectionKey, mut pending: Box<PendingConnect>) {
        // A banned user must not take any room while its claim waits.
        let user = pending.identity.user();
        let address = pending.identity.address;
        if user.is_some() && is_banned(self.shared, &pending.params.client_id, user, address) {
            let applicant = Applicant::new(key, &pending);
            return self.refuse(applicant, ReasonCode::Banned, &"the client is banned");
        }
        if let Some(principal) = pending.identity.principal.as_deref()
            && self.shared.policy.get().is_revoked(principal)
        {
            let name = recorded_part(principal.name.plain());
            let detail = format!("these credentials of {name:?} have been revoked");
            let applicant = Applicant::new(key, &pending);
            return self.refuse(applicant, ReasonCode::NotAuthorized, &detail);
        }
        let holder = pending.identity.holder();
        let session = self.sessions.find(&pending.params.client_id);
        let predecessor = session.and_then(|session| self.sessions[session].connection);
        let reactor = self.turn.reactor();
        if let Err(pool) = self.connections.log_in(key, holder, predecessor, reactor) {
            return self.refuse_for_room(key, &pending, pool);
        }
        let listener = &self.shared.listeners[usize::from(pending.identity.listener)];
        let of_listener = listener.config().common.max_inflight;
        let limits = &self.shared.limits;
        let mut tenants = Tenants::default();
        if limits.key(|mqtt| !mqtt.max_inflight_by_user.is_empty()) {
            let control = &self.shared.control;
            control.view(&mut |view| tenants.clone_from(view.policy().tenants()));
        }
        let max_inflight = limits.key(|mqtt| mqtt.max_inflight_for(user, of_listener, &tenants));
        pending.params.negotiated.max_inflight = max_inflight;
        self.connections.set_phase(key, Phase::Claiming(pending));
        self.turn.emit(Effect::Claim(key));
    }

    fn refuse_for_room(&mut self, key: ConnectionKey, pending: &PendingConnect, pool: Pool) {
        let client = &pending.params.client_id;
        self.record_lack_of_room(key, client, &pending.identity, pool);
        let version = pending.params.negotiated.version;
        self.connections
            .refuse(key, version, ReasonCode::ServerBusy, self.turn);
    }

    /// Closes a connection whose room has gone to a smaller principal.
    pub(crate) fn displace(&mut self, key: ConnectionKey, pool: Pool) {
        if let Some(pending) = self.connections.take_pending_connect(key) {
            self.refuse_for_room(key, &pending, pool);
        } else if let Some(session) = self.connections.session(key) {
            let entry = &self.sessions[session];
            let client = entry.session.client_id();
            self.record_lack_of_room(key, client, entry.access.identity(), pool);
            self.disconnect(session, ReasonCode::QuotaExceeded);
        }
    }

    fn record_lack_of_room(
        &self,
        key: ConnectionKey,
        client: &ClientId,
        identity: &Identity,
        pool: Pool,
    ) {
        let holder = match identity.user() {
            Some(user) => format!("user {:?} has", user.plain()),
            None => "anonymous clients have".to_owned(),
        };
        let detail = format!("no connection is free, and {holder} at least an even share");
        let refusal = refusals::Refusal {
            cause: pool.refusal_cause(),
            client: Some(client.as_str()),
            detail: &detail,
        };
        self.connections
            .record_refusal(key, refusal, self.turn.now());
    }

    /// Enforces the deadline by which a connection must have completed its CONNECT.
    pub(crate) fn on_timer(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        let now = self.turn.now();
        // A client is told if the delay is the broker's fault, and otherwise just dropped.
        let (deadline, reason, detail) = match &connection.phase {
            Phase::AwaitingConnect { deadline } => {
                (*deadline, None, "no CONNECT within first_packet_timeout")
            }
            Phase::Authenticating(login) => {
                let reason = login.stage.is_check().then_some(ReasonCode::ServerBusy);
                (
                    login.pending.deadline,
                    reason,
                    "no login within auth.timeout",
                )
            }
            Phase::Claiming(pending) if connection.awaits_admission() => {
                (pending.deadline, Some(ReasonCode::ServerBusy), OVERLOADED)
            }
            Phase::Claiming(pending) => {
                let reason = Some(ReasonCode::ServerUnavailable);
                (
                    pending.deadline,
                    reason,
                    "the cluster did not grant the client ID in time",
                )
            }
            Phase::Migrating { .. } | Phase::Connected(_) | Phase::Closing { .. } => return,
        };
        if deadline > now {
            return;
        }
        if let Some(reason) = reason {
            return self.refuse_login(key, reason, &detail);
        }
        let mut refusal = refusals::Refusal::before_connect(RefusalCause::ConnectTimeout, &detail);
        if let Phase::Authenticating(login) = &connection.phase {
            refusal.client = Some(login.pending.params.client_id.as_str());
        }
        self.connections.record_refusal(key, refusal, now);
        self.connections.remove(key);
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
            Phase::Connected(session) => {
                let kind = IncidentKind::Disconnect(presence::cause(Some(error.reason())));
                let detail = error.to_string();
                self.sessions
                    .record_incident(session, kind, Occurrence::explanation(&detail));
                self.disconnect(session, error.reason());
            }
            // Clients rely on an MQTT 3.1.1 CONNACK to retry with another protocol level.
            Phase::AwaitingConnect { .. } if is_unknown_version => {
                let applicant = Applicant {
                    key,
                    version: Version::V3_1_1,
                    tenant: TenantId::DEFAULT,
                    client: None,
                    user_name: None,
                };
                self.refuse(applicant, error.reason(), &error);
            }
            Phase::AwaitingConnect { .. } => {
                let cause = RefusalCause::of(error.reason());
                let refusal = refusals::Refusal::before_connect(cause, &error);
                self.connections
                    .record_refusal(key, refusal, self.turn.now());
                self.connections.close(key, self.turn);
            }
            Phase::Authenticating(_) => {
                // A CONNACK cannot carry every decoding error's reason code.
                let reason = match error.reason() {
                    reason @ (ReasonCode::ProtocolError | ReasonCode::PacketTooLarge) => reason,
                    _ => ReasonCode::MalformedPacket,
                };
                self.refuse_login(key, reason, &error);
            }
            Phase::Migrating { .. } | Phase::Claiming(_) | Phase::Closing { .. } => {
                self.connections.remove(key);
            }
        }
    }

    fn refuse(&mut self, applicant: Applicant<'_>, reason: ReasonCode, detail: &dyn Display) {
        applicant.refuse(reason, detail, self.shared, self.connections, self.turn);
    }

    /// Refuses a client that is being authenticated, or awaits its claim.
    fn refuse_login(&mut self, key: ConnectionKey, reason: ReasonCode, detail: &dyn Display) {
        let pending = match self.connections.take_authenticating(key) {
            Some(authenticating) => Some(authenticating.pending),
            None => self.connections.take_pending_connect(key),
        };
        if let Some(pending) = pending {
            self.refuse(Applicant::new(key, &pending), reason, detail);
        }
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
                let identity = entry.access.identity();
                let listener = usize::from(identity.listener);
                let tenancy = Tenancy::new(Some(identity.tenant), &self.shared.policy.get());
                begin_exchange(self.shared, listener, &tenancy, method, data)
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
            Step::Granted { data, user } if entry.access.user() == Some(&user.name) => {
                entry.access.set_principal(user);
                (ReasonCode::Success, data)
            }
            Step::Granted { .. } => {
                tracing::debug!("disconnecting client: re-authenticated as a different user");
                return self.disconnect(session, ReasonCode::NotAuthorized);
            }
            Step::Refused(refusal) => {
                tracing::debug!(%refusal, "disconnecting client: re-authentication failed");
                let reason = report_refusal(self.shared, refusal);
                return self.disconnect(session, reason);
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

/// What the connection's listener and certificate say about its tenant. `identity` remembers the
/// certificate's CAs, which can change hands, and their tenant, which is to see a refusal.
fn tenancy(
    shared: &Shared,
    connection: &Connection,
    policy: &Policy,
    identity: &mut Identity,
) -> Result<Tenancy, Refusal> {
    let index = usize::from(identity.listener);
    let bound = shared.authenticator.bound_tenant(index, policy)?;
    let mut tenancy = Tenancy::new(bound, policy);
    let listener = &shared.listeners[index];
    // A proxy that terminates TLS does not report the CAs.
    let Some((tls, names)) = listener.tls().zip(connection.client_names()) else {
        return Ok(tenancy);
    };
    let mut authorities = Vec::new();
    if policy.tenants().are_in_use() {
        let verified = tls.authorities_of(names);
        authorities = verified.ok_or(Refusal::StaleCertificate)?.to_vec();
    }
    if bound.is_none()
        && let Some(owner) = policy.tenants().find_by_path(&authorities)
    {
        identity.tenant = owner.id;
    }
    let config = listener.config();
    let requires_tenant = config.tls.as_ref().is_some_and(|tls| tls.require_tenant_ca);
    tenancy.add_certificate(&authorities, requires_tenant)?;
    if !authorities.is_empty() {
        identity.authorities = Some(Box::new(Authorities::new(authorities, policy.tenants())));
    }
    Ok(tenancy)
}

/// Whether another name in its certificate could give an admitted client another principal.
fn depends_on_certificate_name(pending: &PendingConnect) -> bool {
    let Some(principal) = &pending.identity.principal else {
        return false;
    };
    match principal.method {
        Method::Certificate => true,
        Method::Password(_) | Method::Jwt(_) => false,
        // A backend falls back on that name. Without a password, the name precedes the backend.
        Method::Http(_) => {
            let has_own_name = pending.user_name.as_deref() == Some(principal.name.plain());
            !has_own_name || !pending.has_password
        }
    }
}

fn begin_exchange(
    shared: &Shared,
    listener: usize,
    tenancy: &Tenancy,
    method: &str,
    data: &[u8],
) -> Step {
    let policy = shared.policy.get();
    if method != scram::METHOD || !shared.authenticator.offers_scram(listener, &policy) {
        return Step::Refused(Refusal::UnknownMethod);
    }
    let mut cluster = None;
    (shared.control).view(&mut |view| cluster = view.cluster().map(|formed| formed.id));
    // There is no view while the node rejoins.
    cluster.map_or(Step::Refused(Refusal::Busy), |cluster| {
        scram::begin(data, &nonce(), cluster, tenancy, &policy)
    })
}

/// Counts the refusal, and returns the reason code for the client.
fn report_refusal(shared: &Shared, refusal: Refusal) -> ReasonCode {
    if refusal.is_clients_fault() {
        let failures = &shared.metrics.unauthenticated;
        failures.fetch_add(1, Ordering::Relaxed);
    }
    match refusal {
        Refusal::WrongCredentials
        | Refusal::WrongCredentialsAfter(_)
        | Refusal::InvalidToken(_) => ReasonCode::BadUserNameOrPassword,
        Refusal::Busy => ReasonCode::ServerBusy,
        Refusal::Unavailable | Refusal::DatabaseUnavailable | Refusal::InvalidRow(_) => {
            ReasonCode::ServerUnavailable
        }
        Refusal::UnknownMethod => ReasonCode::BadAuthenticationMethod,
        Refusal::ClientIdNotAllowed => ReasonCode::ClientIdentifierNotValid,
        Refusal::MissingCredentials
        | Refusal::MissingCredentialsAfter(_)
        | Refusal::Malformed(_)
        | Refusal::Unsupported(_)
        | Refusal::UnknownTenant
        | Refusal::TenantSuspended(_)
        | Refusal::TenantMismatch
        | Refusal::CertificateWithoutTenant
        | Refusal::StaleCertificate
        | Refusal::WrongProof => ReasonCode::NotAuthorized,
    }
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

/// A client's certificate as the authenticator sees it, named by the part `kind`.
fn certificate(names: &ClientNames, kind: CertificateName) -> Certificate {
    Certificate {
        name: names.get(kind).and_then(UserName::external),
        common_name: names.common_name.clone(),
        subject: names.subject.clone(),
    }
}
