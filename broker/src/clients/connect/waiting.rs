//! Carries out the decisions of `admission`: makes connections wait, resumes them and refuses them.

use std::mem;

use quorate_model::timing::Timing;
use quorate_mqtt::reason::ReasonCode;

use super::admission::{Admission, REVIEW_INTERVAL_MS};
use super::refusal::Applicant;
use crate::shared::Shared;
use crate::state::connection::{
    Connection, Connections, HandshakeStep, LoginBudget, PauseReason, Phase,
};
use crate::state::session::Sessions;
use crate::state::turn::{Timer, Turn};
use crate::telemetry::refusals::{Refusal, RefusalCause};
use crate::util::ids::ConnectionKey;

pub(super) const OVERLOADED: &str = "too many clients are connecting";

#[derive(Debug)]
pub(crate) struct WaitingConnections {
    pub(crate) admission: Admission,
    /// Bounds the memory of the wills of the connections that wait to claim.
    budget: LoginBudget,
    has_timer: bool,
}

impl WaitingConnections {
    pub(crate) fn new(timing: &Timing) -> Self {
        Self {
            admission: Admission::new(timing),
            budget: LoginBudget::default(),
            has_timer: false,
        }
    }
}

pub(crate) struct AdmissionHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) waiting: &'a mut WaitingConnections,
}

impl AdmissionHandler<'_> {
    /// Returns whether a connection that has input may take a step of its TLS handshake now.
    pub(crate) fn admit_handshake(&mut self, key: ConnectionKey, step: HandshakeStep) -> bool {
        let admission = &mut self.waiting.admission;
        if admission.try_handshake(step, self.shared.clock.now()) {
            return true;
        }
        let holder = self.connections.get(key).map_or(0, Connection::holder);
        if admission.queue_handshake(step, key, holder, self.turn.now()) {
            self.start_waiting(key);
        } else {
            let cause = RefusalCause::of(ReasonCode::ServerBusy);
            let refusal = Refusal::before_connect(cause, &OVERLOADED);
            self.connections
                .record_refusal(key, refusal, self.turn.now());
            self.connections.remove(key);
        }
        false
    }

    /// Returns whether an authenticated client may claim its ID now. On a fenced node it waits,
    /// because the lease usually returns at once.
    pub(crate) fn admit_claim(&mut self, key: ConnectionKey) -> bool {
        // Under overload, a client that has given up may be connected elsewhere by now, and TCP can
        // deliver its CONNECT long afterwards. The queue drops such a connection, unless that has
        // packets to handle.
        let may_be_stale = self.waiting.admission.is_active() || self.is_local_takeover(key);
        let connection = self.connections.get(key);
        let has_given_up = may_be_stale && connection.is_some_and(Connection::has_hung_up);
        let admission = &mut self.waiting.admission;
        let must_wait = has_given_up || self.turn.is_fenced() || !admission.may_claim_at_once();
        // After the grace period of a fenced node, `ClaimHandler::check` refuses the client.
        if !must_wait || self.turn.refuses_connects() {
            return true;
        }
        let Some(mut pending) = self.connections.take_pending_connect(key) else {
            return false;
        };
        let will_bytes = pending.stored_will().map_or(0, |will| will.bytes());
        let address = pending.identity.address;
        pending.charge = self.waiting.budget.charge(address, will_bytes);
        let holder = pending.identity.holder();
        let is_queued =
            pending.charge.is_some() && admission.queue_claim(key, holder, self.turn.now());
        self.connections.set_phase(key, Phase::Claiming(pending));
        if is_queued {
            self.start_waiting(key);
        } else {
            self.refuse(key);
        }
        false
    }

    /// Whether the client of a pending CONNECT has another connection on this node.
    fn is_local_takeover(&self, key: ConnectionKey) -> bool {
        let pending = self.connections.pending_connect(key);
        let session = pending.and_then(|pending| self.sessions.find(&pending.params.client_id));
        session.is_some_and(|session| self.sessions[session].connection.is_some())
    }

    fn start_waiting(&mut self, key: ConnectionKey) {
        self.connections.pause(key, PauseReason::AwaitingAdmission);
        self.set_timer();
    }

    fn set_timer(&mut self) {
        if !mem::replace(&mut self.waiting.has_timer, true) {
            self.turn.set_timer_in(REVIEW_INTERVAL_MS, Timer::Admission);
        }
    }

    /// The next connection that may claim. The caller must end its pause.
    pub(crate) fn next_claim(&mut self) -> Option<ConnectionKey> {
        if self.turn.is_fenced() {
            return None;
        }
        // A connection that has closed since the last poll leaves the queue. The next poll ends it.
        let is_at_eof = |key| self.connections.get(key).is_some_and(Connection::is_at_eof);
        let is_waiting = |key| is_waiting(self.connections, key) && !is_at_eof(key);
        self.waiting
            .admission
            .next_claim(self.turn.now(), is_waiting)
    }

    /// The next connection that may take a step of its handshake. The caller must end its pause.
    pub(crate) fn next_handshake(&mut self) -> Option<ConnectionKey> {
        if !self.waiting.admission.has_due_handshakes() {
            return None;
        }
        let is_waiting = |key| is_waiting(self.connections, key);
        self.waiting
            .admission
            .next_handshake(self.shared.clock.now(), is_waiting)
    }

    pub(crate) fn on_timer(&mut self) {
        self.waiting.has_timer = false;
        let is_waiting = |key| is_waiting(self.connections, key);
        for key in self.waiting.admission.review(is_waiting) {
            self.refuse(key);
        }
        if self.waiting.admission.is_active() {
            self.set_timer();
        }
    }

    fn refuse(&mut self, key: ConnectionKey) {
        if let Some(pending) = self.connections.take_pending_connect(key) {
            let reason = ReasonCode::ServerBusy;
            let applicant = Applicant::new(key, &pending);
            applicant.refuse(
                reason,
                &OVERLOADED,
                self.shared,
                self.connections,
                self.turn,
            );
        }
    }
}

fn is_waiting(connections: &Connections, key: ConnectionKey) -> bool {
    let is_open = |connection: &Connection| !connection.is_closing() && !connection.is_abandoned();
    connections.get(key).is_some_and(is_open)
}
