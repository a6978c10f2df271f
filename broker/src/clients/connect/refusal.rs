//! Refuses a CONNECT, and leaves a record of it for the operator.

use std::fmt::Display;

use quorate_model::session::client_id::ClientId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::shared::Shared;
use crate::state::connection::{Connections, PendingConnect};
use crate::state::turn::Turn;
use crate::telemetry::refusals::{Refusal, RefusalCause};
use crate::telemetry::trace::{Subject, TraceKind};
use crate::util::ids::ConnectionKey;

/// The sender of a CONNECT.
#[derive(Clone, Copy)]
pub(super) struct Applicant<'a> {
    pub(super) key: ConnectionKey,
    pub(super) version: Version,
    /// Not necessarily valid. `None` if the CONNECT could not be decoded.
    pub(super) client: Option<&'a str>,
}

impl<'a> Applicant<'a> {
    pub(super) fn new(key: ConnectionKey, pending: &'a PendingConnect) -> Self {
        Self {
            key,
            version: pending.params.negotiated.version,
            client: Some(pending.params.client_id.as_str()),
        }
    }

    /// Sends an error CONNACK and closes the connection. The client is not told the `detail`.
    pub(super) fn refuse(
        self,
        reason: ReasonCode,
        detail: &dyn Display,
        shared: &Shared,
        connections: &mut Connections,
        turn: &mut Turn,
    ) {
        self.record(reason, detail, shared, connections, turn);
        connections.refuse(self.key, self.version, reason, turn);
    }

    pub(super) fn record(
        self,
        reason: ReasonCode,
        detail: &dyn Display,
        shared: &Shared,
        connections: &Connections,
        turn: &Turn,
    ) {
        let refusal = Refusal {
            cause: RefusalCause::of(reason),
            client: self.client,
            detail,
        };
        connections.record_refusal(self.key, refusal, turn.now());
        if shared.tracer.is_active()
            && let Some(Ok(client)) = self.client.map(ClientId::new)
        {
            let subject = Subject::client(&client);
            let describe = || detail.to_string();
            shared.tracer.record(TraceKind::Refused, subject, describe);
        }
    }
}
