//! MQTT 5 re-authentication: an AUTH exchange on an established connection, during which other
//! packets continue to flow. It runs on the reactor (event-loop thread) that owns the session.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_mqtt::packet::{Auth, Diagnostics, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input};

use super::Reactor;
use crate::authentication::Step;
use crate::session_table::SessionKey;

impl Reactor {
    /// Handles an AUTH packet. The session has checked that its method matches the CONNECT's.
    pub(super) fn on_reauthenticate(&mut self, session: SessionKey, auth: &Auth<'_>) {
        let data = auth.data.unwrap_or_default();
        let method = auth.method.unwrap_or_default();
        let exchange_in_progress = self.sessions[session].reauthentication.take();
        let shared = &self.shared;
        // The nonce is the server's random contribution to a new SCRAM exchange.
        let step = match (auth.reason, exchange_in_progress) {
            (ReasonCode::ReAuthenticate, None) => {
                shared
                    .authenticator
                    .begin_exchange(method, data, &shared.nonce())
            }
            (ReasonCode::ContinueAuthentication, Some(exchange)) => exchange.advance(data),
            // The client continued without an exchange in progress, or restarted during one.
            _ => return self.disconnect_client(session, ReasonCode::ProtocolError),
        };
        match step {
            Step::Challenge { data, next } => {
                self.sessions[session].reauthentication = Some(next);
                self.send_auth(session, ReasonCode::ContinueAuthentication, method, &data);
            }
            Step::Granted { data, user } => self.on_reauthenticated(session, method, &data, &user),
            Step::Refused(refusal) => {
                tracing::debug!(%refusal, "disconnecting client: re-authentication failed");
                self.shared
                    .metrics
                    .unauthenticated
                    .fetch_add(1, Ordering::Relaxed);
                self.disconnect_client(session, refusal.reason_code());
            }
        }
    }

    /// Completes the exchange, unless it authenticated a different user than the session's.
    fn on_reauthenticated(
        &mut self,
        session: SessionKey,
        method: &str,
        data: &[u8],
        user: &Arc<str>,
    ) {
        if self.sessions[session].user.as_ref() != Some(user) {
            tracing::debug!("disconnecting client: re-authenticated as a different user");
            return self.disconnect_client(session, ReasonCode::NotAuthorized);
        }
        self.send_auth(session, ReasonCode::Success, method, data);
    }

    fn send_auth(&mut self, session: SessionKey, reason: ReasonCode, method: &str, data: &[u8]) {
        let auth = Packet::Auth(Auth {
            reason,
            method: Some(method),
            data: Some(data),
            diagnostics: Diagnostics::default(),
        });
        match self.sessions[session]
            .session
            .negotiated()
            .fits_packet(&auth)
        {
            true => self.send_packet(session, &auth),
            // The packet exceeds the client's Maximum Packet Size. If it were just dropped, the
            // client would wait for it forever.
            false => self.disconnect_client(session, ReasonCode::PacketTooLarge),
        }
    }

    fn disconnect_client(&mut self, session: SessionKey, reason: ReasonCode) {
        let disconnect = DisconnectReason::new(reason);
        let output = self.drive_session(session, Input::Disconnect(disconnect));
        self.on_session_output(session, output);
    }
}
