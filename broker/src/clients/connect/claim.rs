//! Claims the ID of an authenticated client, and attaches its connection to a session.
//!
//! A successful CONNACK is sent only after the claim has been granted. The claim also stores the
//! connection's will in the cluster, replacing that of the previous connection. A *session claim*
//! also creates or resumes a persistent session. The *local session* is the session, persistent or
//! not, that this reactor holds in memory for a client ID.
//!
//! The reactor takes these steps, and runs the effects of each before the next:
//!
//! 1. `check` checks bans and limits. The reactor reads the client's previous connection.
//! 2. `claim` proposes the claim. If the client is connected to another node, the claim is repeated
//!    after a *handover*: once that node has closed the connection, or has been suspended.
//! 3. `on_reply` closes the previous connection.
//! 4. `attach` sends the CONNACK.
//!
//! See `docs/design/client-ownership.md` for the protocol and its invariants.

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::Ordering;

use quorate_model::ids::{Epoch, Origin, Revision, TenantId};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::hold::Withholding;
use quorate_model::session::id_range::IdRange;
use quorate_model::session::will::{PreviousWill, WillId};
use quorate_model::session::{SessionGrant, SessionRequest};
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_mqtt::codec::UserProperties;
use quorate_mqtt::packet::{CLUSTER_PROPERTY, Packet, VERSION_PROPERTY};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{ConnectParams, DisconnectReason, Session};

use super::refusal::Applicant;
use super::waiting::WaitingConnections;
use crate::clients::ownership::{
    LifecycleHandler, Ownership, OwnershipHandler, Releases, claim_command, publish_previous_will,
};
use crate::clients::presence;
use crate::internode::proposals::Continuation;
use crate::messaging::authorization::CertificateState;
use crate::messaging::persistent::LogReader;
use crate::messaging::{authorization, delivery, publish, subscribe};
use crate::shared::Shared;
use crate::state::connection::{Connection, Connections, PendingConnect, Phase};
use crate::state::mailbox::ReactorEvent;
use crate::state::quotas::Holder;
use crate::state::session::trace_packet;
use crate::state::session::{PersistentSession, Sessions, qos2_positions};
use crate::state::turn::{Effect, FILTER_WORK, Timer, Turn};
use crate::telemetry::trace::TraceKind;
use crate::util::handler;
use crate::util::ids::{ConnectionKey, SessionKey};

const NO_LEASE: &str = "the node has no lease";
/// How long a CONNECT waits for a will that holds back the previous connection's publishes.
const MAX_WILL_WAIT_MS: u64 = 1_000;

/// The connections whose claim cannot be proposed yet.
#[derive(Debug, Default)]
pub(crate) struct WaitingClaims {
    /// The end of each shard must be known: a new session starts there, and so do the messages that
    /// are addressed to this node.
    for_log_ends: Vec<ConnectionKey>,
    /// Each client's newest connection that waits for a handover, and the node that it waits for.
    /// An entry stays until the handover ends, even if its connection closes.
    for_handover: BTreeMap<ClientId, (ConnectionKey, Origin)>,
    /// Each client's newest connection that would take over one whose publishes wait for a will.
    /// If it closes, its entry stays until this node holds no will of the client.
    for_will: BTreeMap<ClientId, ConnectionKey>,
}

/// The result of a successful claim.
struct ClaimGrant {
    epoch: Epoch,
    /// The will of the client's previous connection on any node, which this node must now publish
    /// or discard.
    previous_will: Option<PreviousWill>,
    /// Present if the session is persistent.
    session_grant: Option<SessionGrant>,
    withholding: Withholding,
    id_range: Option<IdRange>,
}

impl ClaimGrant {
    /// The epoch of the persistent session that the claim resumed, if the client had one.
    fn previous_epoch(&self) -> Option<Epoch> {
        self.session_grant.as_ref()?.previous_epoch
    }
}

/// A client whose claim was granted and whose previous connection has been closed.
pub(crate) struct Granted {
    pending: Box<PendingConnect>,
    grant: ClaimGrant,
    /// The local session to resume.
    resumed_session: Option<SessionKey>,
}

pub(crate) struct ClaimHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) log_reader: &'a mut LogReader,
    pub(crate) releases: &'a mut Releases,
    pub(crate) ownership: &'a mut Ownership,
    pub(crate) claims: &'a mut WaitingClaims,
    pub(crate) waiting: &'a mut WaitingConnections,
}

impl ClaimHandler<'_> {
    fn lifecycle_handler(&mut self) -> LifecycleHandler<'_> {
        handler!(self => LifecycleHandler {
            shared, turn, connections, sessions, log_reader, releases
        })
    }

    fn ownership_handler(&mut self) -> OwnershipHandler<'_> {
        handler!(self => OwnershipHandler {
            shared, turn, connections, sessions, log_reader, releases, ownership
        })
    }

    /// Refuses an authenticated client that may not connect. Otherwise returns its previous
    /// connection, if it has one on this reactor.
    pub(crate) fn check(&mut self, key: ConnectionKey) -> Option<ConnectionKey> {
        let pending = self.connections.pending_connect(key)?;
        let (reason, detail) = if self.turn.is_fenced() {
            // The node was fenced while the client was authenticating.
            (ReasonCode::ServerUnavailable, NO_LEASE)
        } else if let Err(refusal) = self.check_identity(key, pending) {
            refusal
        } else if let Err(reason) = self.check_will(pending) {
            (reason, "the will's topic is not allowed")
        } else if !self.connack_fits(pending) {
            let detail = "the CONNACK exceeds the client's Maximum Packet Size";
            (ReasonCode::ImplementationSpecificError, detail)
        } else {
            return self.sessions[self.sessions.find(&pending.params.client_id)?].connection;
        };
        let pending = self.connections.take_pending_connect(key)?;
        self.refuse(key, &pending, reason, detail);
        None
    }

    /// Checks for a ban, and that the credentials have not been revoked since they were verified.
    fn check_identity(
        &self,
        key: ConnectionKey,
        pending: &PendingConnect,
    ) -> Result<(), (ReasonCode, &'static str)> {
        let shared = self.shared;
        let identity = &pending.identity;
        if authorization::is_banned(
            shared,
            &pending.params.client_id,
            identity.user(),
            identity.address,
        ) {
            return Err((ReasonCode::Banned, "the client is banned"));
        }
        if !shared.listeners.is_open(usize::from(identity.listener)) {
            return Err((
                ReasonCode::ServerUnavailable,
                "the listener has been closed",
            ));
        }
        let refuse = |detail| Err((ReasonCode::NotAuthorized, detail));
        let certificate = authorization::certificate_state(shared, self.connections, key);
        if certificate == CertificateState::Revoked {
            return refuse("the certificate has been revoked");
        }
        if certificate == CertificateState::Missing {
            return refuse("the listener now requires a certificate");
        }
        if !authorization::confirm_certificate(shared, self.connections, key) {
            return refuse("the certificate has expired, or the listener no longer trusts its CA");
        }
        authorization::check_certificate_settings(shared, self.connections, key, identity)
            .map_err(|detail| (ReasonCode::NotAuthorized, detail))?;
        if !authorization::is_authenticated(shared, &shared.policy.get(), identity) {
            return refuse("the credentials are no longer valid");
        }
        Ok(())
    }

    /// The will is authorised now, while the client can be told, and again when it is due.
    fn check_will(&self, pending: &PendingConnect) -> Result<(), ReasonCode> {
        let Some(will) = &pending.params.will else {
            return Ok(());
        };
        let id = &pending.params.client_id;
        let will = will.message();
        let topic = will.topic();
        let meta = will.meta();
        let client = pending.identity.client(id);
        let permissions = self.shared.policy.get().permissions(client);
        let decision = permissions.publish(client, topic, meta.qos, meta.retain);
        publish::admit(
            self.shared,
            self.sessions.limits(),
            id,
            topic,
            decision.is_allowed(),
            self.turn,
        )
    }

    /// Whether a successful CONNACK fits the client's Maximum Packet Size.
    fn connack_fits(&self, pending: &PendingConnect) -> bool {
        let params = &pending.params;
        let limits = &self.shared.limits.get();
        // The Session Present flag (`false` here) does not affect the size.
        let connack = params.connack(false, pending.final_auth_data.as_deref(), limits);
        params.negotiated.fits_packet(&Packet::ConnAck(connack))
    }

    /// Claims the client ID, unless the connection has been refused.
    pub(crate) fn claim(&mut self, key: ConnectionKey) {
        let Some(pending) = self.connections.take_pending_connect(key) else {
            return;
        };
        // Admission can let a later CONNECT of the client go first.
        if self.has_newer_connection(&pending) {
            return self.close_superseded(key);
        }
        // Many more connections than the reserve holds may have been waiting.
        let metrics = &self.shared.metrics;
        let clients = metrics.clients.load(Ordering::Relaxed);
        if !metrics.health.has_room(clients, pending.params.clean_start) {
            let detail = "the node is short of memory";
            return self.refuse(key, &pending, ReasonCode::ServerBusy, detail);
        }
        if metrics.health.is_refusing() {
            self.connections.admit_to_memory_reserve(key);
        }
        let local_session = self.sessions.find(&pending.params.client_id);
        let outlives_connection = pending.params.session_expiry_s > 0;
        if local_session.is_none() && outlives_connection && self.is_session_limit_reached(&pending)
        {
            let detail = "mqtt.max_sessions is reached, or the principal's share of it";
            return self.refuse(key, &pending, ReasonCode::QuotaExceeded, detail);
        }
        if !self.shared.log.follow_tail() {
            self.connections.set_phase(key, Phase::Claiming(pending));
            return self.await_log_ends(key);
        }
        // Assume that the owner is this node if it has the session, and otherwise that there is
        // none. If that is wrong, the rejection reports the current epoch, and `on_reply` retries.
        let expected_epoch = local_session.map(|session| self.sessions[session].epoch);
        self.propose_claim(key, pending, expected_epoch);
    }

    fn await_log_ends(&mut self, key: ConnectionKey) {
        let waiting = &mut self.claims.for_log_ends;
        // Clients that give up and reconnect would otherwise fill the list.
        if waiting.len() == waiting.capacity() {
            waiting.retain(|key| self.connections.pending_connect(*key).is_some());
            waiting.reserve(waiting.len());
        }
        waiting.push(key);
    }

    /// Whether `mqtt.max_sessions`, or the principal's share of it, is reached. Only sessions that
    /// outlive their connection are refused. Pending connects are not counted, so the limit can be
    /// exceeded, but by no more than the connection limit.
    fn is_session_limit_reached(&self, pending: &PendingConnect) -> bool {
        let max_sessions = match self.shared.limits.key(|mqtt| mqtt.max_sessions) {
            Some(configured) => configured as usize,
            None => self.shared.config.auto_max_sessions(),
        };
        let has_used_share = Holder::of(&pending.identity).is_some_and(|holder| {
            let percent = self.shared.quotas.session_count(&holder) * 100 / max_sessions;
            percent > 0 && percent as u64 >= self.shared.cluster_quotas().principal_percent
        });
        if self.shared.metrics.sessions.load(Ordering::Relaxed) < max_sessions && !has_used_share {
            return false;
        }
        if self.shared.max_sessions_warning.should_log(self.turn.now()) {
            tracing::warn!(
                max_sessions,
                "mqtt.max_sessions reached, or a principal's share of it; refusing new sessions \
                 that would outlive their connection"
            );
        }
        true
    }

    /// Whether this CONNECT may create, resume or replace a persistent session. If not, a simpler
    /// claim of the client ID alone is enough.
    fn needs_session_claim(&self, pending: &PendingConnect) -> bool {
        let params = &pending.params;
        // Nothing persists until the message log exists; before then, `open` returns `None`.
        let may_persist = params.session_expiry_s > 0 || !params.clean_start;
        may_persist && self.shared.log.open().is_some()
    }

    /// Starts the tail of a log that has just been created, and resumes the claims that waited for
    /// the tail.
    pub(crate) fn on_log_changed(&mut self) {
        let log = &self.shared.log;
        log.refresh();
        self.log_reader.sync(self.shared, self.sessions, self.turn);
        let needs_tail = !self.claims.for_log_ends.is_empty() || log.has_early_clients();
        if needs_tail && log.follow_tail() {
            for key in mem::take(&mut self.claims.for_log_ends) {
                self.turn.emit(Effect::Claim(key));
            }
        }
    }

    /// Proposes the claim. It succeeds only if the client's current epoch is `expected_epoch`;
    /// `None` means that the client has no owner.
    fn propose_claim(
        &mut self,
        key: ConnectionKey,
        mut pending: Box<PendingConnect>,
        expected_epoch: Option<Epoch>,
    ) {
        pending.expected_epoch = expected_epoch;
        pending.has_local_session = self.has_session_at_epoch(&pending.params, expected_epoch);
        if self.belongs_to_other_user(&pending) {
            return self.refuse_user_mismatch(key, &pending);
        }
        let local_session = self.sessions.find(&pending.params.client_id);
        let previous = local_session.and_then(|session| self.sessions[session].connection);
        if previous.is_some_and(|previous| self.connections.is_queued_behind_will(previous)) {
            return self.await_will(key, pending);
        }
        let params = &pending.params;
        let client = params.client_id.clone();
        let command = if self.needs_session_claim(&pending) {
            // From now on, publishing checks for subscriptions that are served from the log.
            self.shared.log.mark_used();
            self.claim_session_command(&pending, expected_epoch)
        } else {
            let user = pending.identity.user().cloned();
            let will = pending.stored_will();
            claim_command(
                client.clone(),
                user,
                self.adopts_anonymous(pending.identity.tenant),
                will,
                expected_epoch,
            )
        };
        self.connections.set_phase(key, Phase::Claiming(pending));
        self.ownership.begin_claim(&client);
        self.waiting.admission.on_claim_proposed(self.turn.now());
        let continuation = Continuation::Claim {
            connection: key,
            client,
        };
        self.turn.propose(command, continuation);
    }

    /// Whether this node holds the client's persistent session as of `epoch`, so that the cluster
    /// need not send it.
    fn has_session_at_epoch(&self, params: &ConnectParams, epoch: Option<Epoch>) -> bool {
        let session = self.sessions.find(&params.client_id);
        session.is_some_and(|session| {
            let entry = &self.sessions[session];
            // A session with an expiry interval of 0 ends with its connection and cannot be
            // resumed.
            let outlives_connection = entry.session.session_expiry_s() > 0;
            entry.persistent.is_some() && outlives_connection && Some(entry.epoch) == epoch
        })
    }

    /// Builds the claim for a connecting client. The log's end offsets must be known.
    fn claim_session_command(
        &self,
        pending: &PendingConnect,
        expected_epoch: Option<Epoch>,
    ) -> Command {
        let params = &pending.params;
        Command::ClaimSession {
            client: params.client_id.clone(),
            request: SessionRequest {
                expected: expected_epoch,
                clean_start: params.clean_start,
                expiry_s: params.session_expiry_s,
                user: pending.identity.user().cloned(),
                adopts_anonymous: self.adopts_anonymous(pending.identity.tenant),
                will: pending.stored_will(),
                // The starting position in each shard, used only if the claim creates the session.
                cursors: self.shared.log.end_cursors().unwrap_or_default(),
                has_local_state: pending.has_local_session,
            },
        }
    }

    /// Retries or refuses a connect according to the reply to its claim, or returns what `attach`
    /// needs to complete it. `reply` is `None` if the outcome is unknown. `revision` is that of the
    /// claim's Raft entry.
    pub(crate) fn on_reply(
        &mut self,
        key: ConnectionKey,
        client: ClientId,
        reply: Option<Reply>,
        revision: Revision,
    ) -> Option<Granted> {
        self.waiting.admission.on_claim_answered(self.turn.now());
        // `None` if the client has disconnected or been refused since the claim was proposed.
        let pending = self.connections.take_pending_connect(key);
        let mut withholding = Withholding::default();
        let mut id_range = None;
        let (epoch, previous_will, session_grant) = match reply {
            Some(Reply::Claimed { epoch }) => (epoch, None, None),
            Some(Reply::ClaimedWithPreviousWill { epoch, will }) => (epoch, Some(will), None),
            Some(Reply::SessionClaimed(mut grant)) => (grant.epoch, grant.will.take(), Some(grant)),
            Some(Reply::SessionResumed(mut grant, stored, range)) => {
                withholding = *stored;
                id_range = Some(range);
                (grant.epoch, grant.will.take(), Some(grant))
            }
            Some(Reply::HandoverPending { holder }) => {
                self.await_handover(key, pending?, holder, revision);
                return None;
            }
            // If the client is gone as well, there is nothing to undo.
            reply => {
                self.on_not_granted(key, pending?, reply);
                return None;
            }
        };
        let grant = ClaimGrant {
            epoch,
            previous_will,
            session_grant,
            withholding,
            id_range,
        };
        let Some(pending) = pending else {
            self.on_unused_grant(client, &grant);
            return None;
        };
        self.on_granted(key, client, pending, grant)
    }

    fn on_not_granted(
        &mut self,
        key: ConnectionKey,
        pending: Box<PendingConnect>,
        reply: Option<Reply>,
    ) {
        match reply {
            None => {
                let detail = "the cluster did not respond to the claim";
                self.refuse(key, &pending, ReasonCode::ServerUnavailable, detail);
            }
            Some(Reply::Rejected(Rejection::UserMismatch)) => {
                self.refuse_user_mismatch(key, &pending);
            }
            // The expected epoch was wrong.
            Some(Reply::Rejected(Rejection::ClaimLost { current })) => {
                self.retry(key, pending, current);
            }
            // `refuse` limits its log lines, so clients at a quota cannot flood the node's log.
            Some(Reply::Rejected(rejection @ Rejection::TooLarge { .. })) => {
                let detail = rejection.to_string();
                self.refuse(key, &pending, ReasonCode::QuotaExceeded, &detail);
            }
            Some(reply) => {
                tracing::warn!(?reply, "client claim rejected");
                let detail = "the cluster rejected the claim";
                self.refuse(key, &pending, ReasonCode::ServerUnavailable, detail);
            }
        }
    }

    /// Claims again, if the client still needs this connection.
    fn retry(&mut self, key: ConnectionKey, pending: Box<PendingConnect>, expected: Option<Epoch>) {
        let connection = self.connections.get(key);
        if self.has_newer_connection(&pending) {
            self.close_superseded(key);
        } else if connection.is_none_or(Connection::has_hung_up) {
            // Retrying would take the session from wherever the client has reconnected.
            tracing::debug!("client disconnected before CONNACK");
            self.connections.remove(key);
        } else {
            self.propose_claim(key, pending, expected);
        }
    }

    fn close_superseded(&mut self, key: ConnectionKey) {
        tracing::debug!("connect refused: superseded by a newer connection");
        self.connections.close(key, self.turn);
    }

    /// Whether a later CONNECT of the same client has already succeeded.
    fn has_newer_connection(&self, pending: &PendingConnect) -> bool {
        let local_session = self.sessions.find(&pending.params.client_id);
        let has_later_connection = local_session.is_some_and(|session| {
            let entry = &self.sessions[session];
            // A late Clean Start would also discard what a connection has left behind.
            let is_at_risk = entry.connection.is_some()
                || (entry.persistent.is_some() && pending.params.clean_start);
            is_at_risk && entry.connect_seq > pending.connect_seq
        });
        // A different user with the same client ID does not count as the same client.
        has_later_connection && !self.belongs_to_other_user(pending)
    }

    /// Parks a connection whose claim at `revision` must wait for `holder`. Nothing is proposed
    /// until a notice or the view shows that the wait is over.
    fn await_handover(
        &mut self,
        key: ConnectionKey,
        pending: Box<PendingConnect>,
        holder: Origin,
        revision: Revision,
    ) {
        let client = pending.params.client_id.clone();
        if self.ownership.is_handed_over(&client, revision) || self.has_failed(holder) {
            let expected_epoch = pending.expected_epoch;
            return self.retry(key, pending, expected_epoch);
        }
        let rival = self
            .claims
            .for_handover
            .get(&client)
            .map(|(rival, _)| *rival);
        if self.park(key, pending, rival) {
            self.claims.for_handover.insert(client, (key, holder));
        }
    }

    /// Parks a connection until its predecessor can publish what it has queued.
    fn await_will(&mut self, key: ConnectionKey, pending: Box<PendingConnect>) {
        let client = pending.params.client_id.clone();
        let rival = self.claims.for_will.get(&client).copied();
        if self.park(key, pending, rival) {
            self.claims.for_will.insert(client, key);
            self.turn
                .set_timer_in(MAX_WILL_WAIT_MS, Timer::WillWait(key));
        }
    }

    /// Gives up on the predecessor's packets, so that a stuck will does not lock its client out.
    pub(crate) fn on_will_wait_timeout(&mut self, key: ConnectionKey) {
        let Some(pending) = self.connections.pending_connect(key) else {
            return;
        };
        let client = pending.params.client_id.clone();
        if self.claims.for_will.get(&client) != Some(&key) {
            return;
        }
        let is_successor =
            !self.has_newer_connection(pending) && !self.belongs_to_other_user(pending);
        if is_successor && let Some(session) = self.sessions.find(&client) {
            let reason = DisconnectReason::new(ReasonCode::SessionTakenOver);
            self.lifecycle_handler().disconnect(session, reason);
        }
        self.end_will_wait(&client);
    }

    pub(crate) fn end_will_wait(&mut self, client: &ClientId) {
        if let Some(key) = self.claims.for_will.remove(client) {
            self.turn.emit(Effect::Claim(key));
        }
    }

    /// Lets a connection wait in the place of `rival`. Returns false if it was closed instead.
    fn park(
        &mut self,
        key: ConnectionKey,
        mut pending: Box<PendingConnect>,
        rival: Option<ConnectionKey>,
    ) -> bool {
        // Only the client's newest connection waits, because it would supersede the others.
        if let Some(rival) = rival
            && let Some(rival_pending) = self.connections.pending_connect(rival)
        {
            if rival_pending.connect_seq > pending.connect_seq {
                self.close_superseded(key);
                return false;
            }
            self.close_superseded(rival);
        }
        if !mem::replace(&mut pending.has_waited, true) {
            let timeout_ms = self.shared.config.timing.failover_timeout.as_millis() as u64;
            let deadline = self.turn.now().plus_millis(timeout_ms);
            pending.deadline = pending.deadline.max(deadline);
            self.turn.set_timer(pending.deadline, Timer::Connect(key));
        }
        self.connections.set_phase(key, Phase::Claiming(pending));
        true
    }

    /// Whether the node is suspended or down, and so will not hand over its clients.
    fn has_failed(&self, origin: Origin) -> bool {
        let mut has_failed = false;
        self.shared
            .control
            .view(&mut |view| has_failed = !view.is_active(origin));
        has_failed
    }

    /// Repeats the claim that waited for the client's handover, which completed at `revision` and
    /// left an owner with the epoch `current`.
    pub(crate) fn on_handover_done(
        &mut self,
        client: &ClientId,
        revision: Revision,
        current: Option<Epoch>,
    ) {
        self.ownership.record_handover(client, revision);
        if let Some((key, _)) = self.claims.for_handover.remove(client) {
            self.resume_claim(key, current);
        }
    }

    /// Repeats the claims that wait for a node that has failed.
    pub(crate) fn review_handovers(&mut self) {
        for (client, (key, holder)) in mem::take(&mut self.claims.for_handover) {
            if self.has_failed(holder) {
                let pending = self.connections.pending_connect(key);
                self.resume_claim(key, pending.and_then(|pending| pending.expected_epoch));
            } else {
                self.claims.for_handover.insert(client, (key, holder));
            }
        }
    }

    fn resume_claim(&mut self, key: ConnectionKey, expected_epoch: Option<Epoch>) {
        if let Some(pending) = self.connections.take_pending_connect(key) {
            self.retry(key, pending, expected_epoch);
        }
    }

    /// Takes over from the client's previous connection, unless the client became ineligible while
    /// its claim was in flight.
    fn on_granted(
        &mut self,
        key: ConnectionKey,
        client: ClientId,
        pending: Box<PendingConnect>,
        grant: ClaimGrant,
    ) -> Option<Granted> {
        let epoch = grant.epoch;
        let local_session = self.sessions.find(&client);
        let is_superseded =
            local_session.is_some_and(|session| self.sessions[session].epoch > epoch);
        if is_superseded {
            let detail = "superseded by a newer connection";
            self.refuse(key, &pending, ReasonCode::ServerUnavailable, detail);
            if let Some(session_grant) = &grant.session_grant {
                // The claim made other nodes forward the session's messages here; undo that.
                subscribe::drop_unused_routes(session_grant, self.shared, self.turn);
            }
            // The newer connection shows that the client is back in time to cancel a delayed will.
            if let Some(previous) = &grant.previous_will {
                self.settle_will(&client, previous, previous.will.delay_s == 0);
            }
        } else if self.ownership.is_taken_over(&client, epoch) {
            // This node was suspended before the reply arrived.
            self.on_unused_grant(client, &grant);
            self.close_superseded(key);
        } else if self.turn.is_fenced() {
            // The notice of a takeover may still be on its way.
            self.on_unused_grant(client, &grant);
            self.refuse(key, &pending, ReasonCode::ServerUnavailable, NO_LEASE);
        } else if self.belongs_to_other_user(&pending) {
            self.on_unused_grant(client, &grant);
            self.refuse_user_mismatch(key, &pending);
        } else if let Err((reason, detail)) = self.check_identity(key, &pending) {
            // The client was banned or its user removed while the claim was in flight.
            self.on_unused_grant(client, &grant);
            self.refuse(key, &pending, reason, detail);
        } else if self.local_session_expired(&pending, &grant) {
            // Giving up the claim leaves no owner, and the next grant carries the full session.
            self.on_unused_grant(client, &grant);
            self.retry(key, pending, None);
        } else {
            // End an outdated local session first, so that it is not resumed.
            self.end_session_if_outdated(&client, &grant);
            let resumed_session = self.take_over_local_session(&pending.params);
            return Some(Granted {
                pending,
                grant,
                resumed_session,
            });
        }
        None
    }

    /// Publishes or discards the will that a claim has taken.
    fn settle_will(&mut self, client: &ClientId, previous: &PreviousWill, is_due: bool) {
        if is_due {
            publish_previous_will(client, previous, self.turn);
        } else {
            self.turn
                .remove_will(WillId::of_client(client.clone(), previous.epoch));
        }
    }

    /// Whether the grant omits the session's state because this node had a copy when it proposed
    /// the claim (`pending.has_local_session`), and that copy has since expired.
    fn local_session_expired(&self, pending: &PendingConnect, grant: &ClaimGrant) -> bool {
        let has_local_session = self.sessions.find(&pending.params.client_id).is_some();
        pending.has_local_session && grant.previous_epoch().is_some() && !has_local_session
    }

    /// Ends the client's local session if `grant` shows that it is outdated.
    fn end_session_if_outdated(&mut self, client: &ClientId, grant: &ClaimGrant) {
        let Some(session) = self.sessions.find(client) else {
            return;
        };
        let entry = &self.sessions[session];
        let is_persistent = entry.persistent.is_some();
        let is_outdated = match grant.session_grant {
            // A copy that predates the grant is current only if its epoch is the one that the grant
            // replaced. Otherwise, another node may have served the session since.
            Some(_) => {
                let is_current = is_persistent && Some(entry.epoch) == grant.previous_epoch();
                entry.epoch <= grant.epoch && !is_current
            }
            // A claim of the client ID alone shows that the cluster has no persistent session.
            None => is_persistent && entry.epoch < grant.epoch,
        };
        if is_outdated {
            self.lifecycle_handler().end_taken_over_session(session);
        }
    }

    /// Disposes of a granted claim whose client has disconnected or is being refused.
    fn on_unused_grant(&mut self, client: ClientId, grant: &ClaimGrant) {
        let epoch = grant.epoch;
        self.end_session_if_outdated(&client, grant);
        if grant.previous_epoch().is_some()
            && let Some(session) = self.sessions.find(&client)
            && self.sessions[session].epoch < epoch
            && self.is_adoptable(session)
        {
            // The claim has given the session to a principal, so reclaiming it for the anonymous
            // copy would fail and delete it. The cluster's copy is up to date.
            self.lifecycle_handler().end_taken_over_session(session);
        }
        if let Some(session_grant) = &grant.session_grant {
            subscribe::drop_unused_routes(session_grant, self.shared, self.turn);
        }
        let id = client.clone();
        let mut is_will_due = true;
        match self.sessions.find(&client) {
            Some(session) if self.sessions[session].epoch < epoch => {
                // The claim has replaced this session's stored will with that of the failed
                // connection. Claim again to restore the session's will.
                let entry = &mut self.sessions[session];
                is_will_due = !mem::take(&mut entry.has_stored_will);
                entry.set_epoch(epoch);
                self.ownership_handler().reclaim(session, Some(epoch), None);
            }
            // A newer local claim has superseded this one.
            Some(_) => {}
            // No connection will use the claim. If the persistent session already existed, mark it
            // as offline again. Otherwise release the client ID: on its next connect, the client
            // could mistake a session that this claim created for its earlier one.
            None if grant.previous_epoch().is_some() => {
                // The will of a connection that was never accepted is not published.
                self.turn
                    .remove_will(WillId::of_client(client.clone(), epoch));
                self.ownership_handler().abandon_claim(client, epoch);
            }
            None => self
                .turn
                .propose(Command::Release { client, epoch }, Continuation::Nothing),
        }
        if let Some(previous) = &grant.previous_will {
            self.settle_will(&id, previous, is_will_due);
        }
    }

    /// Closes the client's previous local connection and returns the session to resume, if any.
    /// With Clean Start, the session is discarded instead.
    fn take_over_local_session(&mut self, params: &ConnectParams) -> Option<SessionKey> {
        let session = self.sessions.find(&params.client_id)?;
        // The claim has passed the stored will to the new connection.
        self.sessions[session].has_stored_will = false;
        let reason = ReasonCode::SessionTakenOver;
        if params.clean_start {
            self.lifecycle_handler().end_session(session, reason);
        } else {
            self.lifecycle_handler()
                .disconnect(session, DisconnectReason::new(reason));
        }
        // Disconnecting alone ends a session that does not outlive its connection.
        self.sessions.find(&params.client_id)
    }

    /// Sends the CONNACK and attaches the connection to a new or resumed session. Returns the
    /// session and the Session Present flag.
    pub(crate) fn attach(&mut self, key: ConnectionKey, granted: Granted) -> Option<SessionKey> {
        for (victim, pool) in self.connections.get(key)?.confirm_login() {
            let mailbox = &self.shared.mailboxes[victim.reactor.index()];
            mailbox.push(ReactorEvent::Displace(victim.key, pool));
        }
        let Granted {
            pending,
            grant,
            resumed_session,
        } = granted;
        let session_present = resumed_session.is_some() || grant.previous_epoch().is_some();
        let ClaimGrant {
            epoch,
            previous_will,
            session_grant,
            withholding,
            id_range,
        } = grant;
        let PendingConnect {
            params,
            connect_seq,
            identity,
            final_auth_data,
            received_at,
            ..
        } = *pending;
        let clean_start = params.clean_start;
        let client = params.client_id.clone();
        let has_will = params.will.is_some();
        let account = self.shared.quotas.account(Holder::of(&identity));
        // A delayed will is cancelled if the client resumes its session in time.
        let mut is_will_due = previous_will
            .as_ref()
            .is_some_and(|previous| previous.will.delay_s == 0 || !session_present);
        let limits = &self.shared.limits.get();
        let mut connack = params.connack(session_present, final_auth_data.as_deref(), limits);
        let mut user_properties = Vec::new();
        if params.negotiated.is_connector {
            connack.diagnostics.user_properties =
                self.cluster_properties(&client, &mut user_properties);
        }
        let connack = Packet::ConnAck(connack);
        trace_packet(&self.shared.tracer, TraceKind::Sent, &client, &connack);
        self.connections.send(key, &params.negotiated, &connack);
        let latency = self.shared.clock.precise_now().since(received_at);
        self.shared.metrics.connect_latency.observe(latency, 1);
        let session = match resumed_session {
            Some(session) => {
                // `attach` returns the previous connection's will if it is due. The copy that came
                // with the grant is published below.
                let due_will = self.sessions[session]
                    .session
                    .attach(params, self.turn.now());
                is_will_due |= due_will.is_some();
                self.sessions[session].access.set_identity(identity);
                session
            }
            None => {
                let session_number = self.shared.session_numbers.allocate();
                let session = Session::open(params, session_number, self.turn.now());
                let sessions = &self.shared.metrics.sessions;
                sessions.fetch_add(1, Ordering::Relaxed);
                self.sessions.insert(session, epoch, identity)
            }
        };
        self.connections.set_phase(key, Phase::Connected(session));
        let clients = &self.shared.metrics.clients;
        clients.fetch_add(1, Ordering::Relaxed);
        let entry = &mut self.sessions[session];
        entry.set_epoch(epoch);
        entry.has_stored_will = has_will;
        entry.connect_seq = connect_seq;
        entry.filters.charge_to(account);
        presence::on_connected(entry, clean_start, self.shared, self.turn);
        if let Some(session_grant) = session_grant {
            let stored_since = withholding.login.since;
            self.restore_session(session, session_grant, withholding);
            // There is a range from cluster version 4 on, which a login's record needs too.
            if let Some(range) = id_range.or_else(|| self.first_id_range()) {
                self.sessions[session].session.set_id_range(range);
                self.record_login(session, stored_since);
            }
        }
        let addr = self.turn.addr(session);
        let entry = &mut self.sessions[session];
        delivery::set_connection(self.shared, addr, entry, Some(key));
        authorization::init_expiry(self.shared, self.connections, entry, self.turn);
        self.sessions.arm_timer(session, self.turn);
        authorization::refresh(
            session,
            self.sessions,
            self.connections,
            self.shared,
            self.turn,
        );
        let publishes_will = previous_will.is_some() && is_will_due;
        if publishes_will || self.releases.holds_will_of(&client) {
            self.connections.set_awaits_will(key, true);
        }
        if let Some(previous) = &previous_will {
            self.settle_will(&client, previous, is_will_due);
        }
        Some(session)
    }

    /// Has the cluster store that the new connection may have other rights than the previous one.
    fn record_login(&mut self, session: SessionKey, stored_since: Revision) {
        let entry = &mut self.sessions[session];
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        let client = entry.access.identity().client(entry.session.client_id());
        let fingerprint = self.shared.policy.get().login_fingerprint(client);
        if persistent.set_login(fingerprint, entry.epoch.revision(), stored_since) {
            self.turn
                .emit(Effect::Checkpoint(self.sessions.handle(session)));
        }
    }

    /// The range of a new session, or `None` if the next claim may not advance it.
    fn first_id_range(&self) -> Option<IdRange> {
        let mut version = 0;
        self.shared
            .control
            .view(&mut |view| version = view.cluster_version());
        (version >= IdRange::SINCE_VERSION).then(IdRange::default)
    }

    fn cluster_properties<'b>(
        &self,
        client: &ClientId,
        buffer: &'b mut Vec<u8>,
    ) -> UserProperties<'b> {
        let mut properties = Vec::new();
        self.shared.control.view(&mut |view| {
            if let Some(cluster) = view.cluster() {
                properties.push((CLUSTER_PROPERTY, client.tenant().broker_id(cluster.id)));
                properties.push((VERSION_PROPERTY, view.cluster_version().to_string()));
            }
        });
        let pairs = properties.iter().map(|(name, value)| (*name, &**value));
        UserProperties::build(pairs, buffer)
    }

    /// Makes a session persistent and loads its checkpoint and subscriptions from `grant`. Does
    /// nothing if the session is already persistent on this node.
    fn restore_session(
        &mut self,
        session: SessionKey,
        grant: SessionGrant,
        withholding: Withholding,
    ) {
        let shard_count = self.log_reader.dispatched().len();
        let entry = &mut self.sessions[session];
        if entry.persistent.is_some() {
            return;
        }
        let checkpoint = grant.checkpoint;
        // Unfinished QoS 2 deliveries.
        let cursors = &checkpoint.cursors;
        let position = |shard, offset| self.shared.log.position(shard, offset);
        let received = qos2_positions(cursors, |cursor| &cursor.received, position);
        let unconfirmed = qos2_positions(cursors, |cursor| &cursor.unconfirmed, position);
        entry.session.make_persistent(&received);
        if grant.is_rolled_back {
            entry.session.mark_rolled_back();
        }
        for position in &unconfirmed {
            entry.session.restore_unconfirmed(*position);
        }
        let mut persistent =
            PersistentSession::new(grant.session, checkpoint, grant.sent_until, shard_count);
        let has_holds = !withholding.holds.is_empty();
        persistent.restore_withholding(withholding);
        entry.persistent = Some(Box::new(persistent));
        // The session's log positions have been reset, so cancel any read of older messages.
        self.log_reader.cancel_catch_up(session);
        self.turn.add_work(grant.subscriptions.len() * FILTER_WORK);
        entry.restore_replays(grant.replays, &grant.subscriptions);
        for subscription in grant.subscriptions {
            subscribe::restore_subscription(session, entry, subscription, self.shared, self.turn);
        }
        if has_holds {
            // An unrestricted client gets no review that would release them.
            self.turn
                .emit(Effect::ReleaseWithheld(self.sessions.handle(session)));
        }
        if !unconfirmed.is_empty() {
            // A checkpoint schedules the PUBREL of any unconfirmed message that cannot be resent.
            self.turn
                .emit(Effect::Checkpoint(self.sessions.handle(session)));
        }
    }

    /// Refuses all clients whose claim is in flight, so that they can try another node. Called when
    /// this node has lost its lease, or may have missed notices about those claims.
    pub(crate) fn refuse_all(&mut self) {
        self.waiting.admission.forget_waiting_claims();
        let is_claiming = |connection: &Connection| matches!(connection.phase, Phase::Claiming(_));
        for key in self.connections.keys_where(is_claiming) {
            if let Some(pending) = self.connections.take_pending_connect(key) {
                self.refuse(key, &pending, ReasonCode::ServerUnavailable, NO_LEASE);
            }
        }
    }

    /// False if the connection's client ID has a session here that belongs to another user.
    pub(crate) fn may_take_over(&self, key: ConnectionKey) -> bool {
        let pending = self.connections.pending_connect(key);
        pending.is_some_and(|pending| !self.belongs_to_other_user(pending))
    }

    /// Whether a local session with this client ID belongs to a different user.
    fn belongs_to_other_user(&self, pending: &PendingConnect) -> bool {
        let local_session = self.sessions.find(&pending.params.client_id);
        local_session.is_some_and(|session| {
            self.sessions[session].access.user() != pending.identity.user()
                && !self.is_adoptable(session)
        })
    }

    fn is_adoptable(&self, session: SessionKey) -> bool {
        let entry = &self.sessions[session];
        let is_offline_anonymous = entry.access.user().is_none() && entry.connection.is_none();
        is_offline_anonymous && self.adopts_anonymous(entry.session.client_id().tenant())
    }

    /// Once anonymous access has ended, an offline anonymous session goes to the first principal
    /// that asks for it. Otherwise, giving a fleet credentials would lock it out of its sessions.
    fn adopts_anonymous(&self, tenant: TenantId) -> bool {
        let policy = self.shared.policy.get();
        !self
            .shared
            .authenticator
            .allows_anonymous_anywhere(tenant, &policy)
    }

    fn refuse_user_mismatch(&mut self, key: ConnectionKey, pending: &PendingConnect) {
        let detail = "the client ID belongs to another user";
        self.refuse(key, pending, ReasonCode::NotAuthorized, detail);
    }

    fn refuse(
        &mut self,
        key: ConnectionKey,
        pending: &PendingConnect,
        reason: ReasonCode,
        detail: &str,
    ) {
        let applicant = Applicant::new(key, pending);
        applicant.refuse(reason, &detail, self.shared, self.connections, self.turn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fixture::{Fixture, epoch};

    /// Returns the commands that follow a grant at epoch 2 for a connection that has closed.
    fn grant_too_late(mut fixture: Fixture, client: &ClientId) -> Vec<Command> {
        let mut handler = ClaimHandler {
            shared: &fixture.shared,
            turn: &mut fixture.turn,
            connections: &mut fixture.connections,
            sessions: &mut fixture.sessions,
            log_reader: &mut LogReader::default(),
            releases: &mut Releases::default(),
            ownership: &mut Ownership::default(),
            claims: &mut WaitingClaims::default(),
            waiting: &mut WaitingConnections::new(&fixture.shared.config.timing),
        };
        let closed = ConnectionKey {
            slot: 0,
            generation: 0,
        };
        let reply = Some(Reply::Claimed { epoch: epoch(2) });
        let granted = handler.on_reply(closed, client.clone(), reply, Revision::new(2));
        assert!(granted.is_none());
        fixture.proposed()
    }

    #[test]
    fn unused_grant_is_released() {
        let client = ClientId::new("a").unwrap();
        let epoch = epoch(2);
        let proposed = grant_too_late(Fixture::new(), &client);
        assert_eq!(proposed, [Command::Release { client, epoch }]);
    }

    #[test]
    fn unused_grant_passes_to_the_local_session_that_it_replaced() {
        let mut fixture = Fixture::new();
        let client = ClientId::new("a").unwrap();
        fixture.session("a");
        let proposed = grant_too_late(fixture, &client);
        assert_eq!(
            proposed,
            [claim_command(client, None, false, None, Some(epoch(2)))]
        );
    }
}
