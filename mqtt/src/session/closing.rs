//! Closing a client's connection, and then detaching its session (keeping it while the client is
//! offline) or ending it.

use std::sync::Arc;

use quorate_model::stable_hash::ClientHash;

use super::ack_order::AckWindow;
use super::outbox::Outbox;
use super::output::{DisconnectReason, Output};
use super::timers::{Timer, Timers};
use super::{Phase, Session};
use crate::message::Message;
use crate::packet::{Diagnostics, Disconnect, Packet};
use crate::reason::ReasonCode;
use crate::time::MonotonicTime;

/// The session expiry interval that MQTT 5 defines as unlimited.
const NEVER_EXPIRES: u32 = u32::MAX;

impl Session {
    /// Closes the connection because of a client error. MQTT 5 clients receive a DISCONNECT with
    /// `reason` and `reason_string`.
    pub(super) fn close_with_error(
        &mut self,
        reason: ReasonCode,
        reason_string: &str,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        self.send_disconnect_and_close(reason, Some(reason_string), None, outbox)
    }

    /// Handles the broker's request to disconnect the client, and possibly to end the session.
    pub(super) fn on_disconnect(
        &mut self,
        now: MonotonicTime,
        disconnect: &DisconnectReason<'_>,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        if self.phase == Phase::Detached {
            return match disconnect.ends_session {
                true => self.end(now),
                false => Output::Nothing,
            };
        }
        if disconnect.ends_session {
            // With an expiry interval of 0, `on_closed` ends the session.
            self.session_expiry_s = 0;
        }
        if self.phase == Phase::Closing {
            return Output::Nothing;
        }
        self.send_disconnect_and_close(disconnect.reason, None, disconnect.server_reference, outbox)
    }

    fn send_disconnect_and_close(
        &mut self,
        reason: ReasonCode,
        reason_string: Option<&str>,
        server_reference: Option<&str>,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        if self.negotiated.version.is_v5() {
            outbox.send(&Packet::Disconnect(Disconnect {
                server_reference,
                diagnostics: Diagnostics {
                    reason_string,
                    ..Diagnostics::default()
                },
                ..Disconnect::new(reason)
            }));
        }
        self.enter_closing(reason)
    }

    /// Asks the caller to close the connection. Further packets from the client are ignored.
    pub(super) fn enter_closing(&mut self, reason: ReasonCode) -> Output<'static> {
        assert_eq!(
            self.phase,
            Phase::Attached,
            "connection is already closing or closed"
        );
        self.phase = Phase::Closing;
        self.timers.stop(Timer::KeepAlive);
        Output::Close(reason)
    }

    /// Discards per-connection state, then detaches the session or, if its expiry interval is 0,
    /// ends it.
    pub(super) fn on_closed(&mut self, now: MonotonicTime) -> Output<'static> {
        assert!(
            self.is_attached(),
            "session is detached: no connection to be closed"
        );
        // Acks that have not been sent yet are dropped with the connection.
        self.unacked_qos1 = 0;
        self.acks = AckWindow::default();
        // `inbound` and `outbound` track the messages from and to the client. They are allocated on
        // demand, and freed when empty. `disconnect` resets what belongs to one connection, such as
        // topic aliases.
        if let Some(inbound) = &mut self.inbound {
            inbound.disconnect();
        }
        self.inbound.take_if(|inbound| inbound.is_empty());
        if let Some(outbound) = &mut self.outbound {
            outbound.disconnect();
        }
        if !self.outlives_connection() {
            return self.end(now);
        }
        self.enter_detached(now)
    }

    /// Starts the expiry and will timers, and hands two kinds of outbound message back to the
    /// caller. `redispatch` messages can go to another member of their shared subscription.
    /// `deferred` messages can be read again from the cluster's message log.
    fn enter_detached(&mut self, now: MonotonicTime) -> Output<'static> {
        self.phase = Phase::Detached;
        self.timers = Timers::new();
        if self.session_expiry_s != NEVER_EXPIRES {
            let deadline = now.plus_seconds(self.session_expiry_s);
            self.timers.set(Timer::SessionExpiry, deadline);
        }
        if let Some(will) = &self.will {
            self.timers
                .set(Timer::WillDelay, now.plus_seconds(will.delay_s));
        }
        let outbound = self.outbound.as_mut();
        // `false`: the session has not ended, so it keeps the in-flight messages that it will
        // retransmit.
        let redispatch = outbound.map(|outbound| outbound.take_for_redispatch(false));
        let outbound = self.outbound.as_mut();
        let deferred = outbound.map(|outbound| outbound.defer_queued());
        self.outbound.take_if(|outbound| outbound.is_empty());
        Output::Detached {
            redispatch: redispatch.unwrap_or_default(),
            deferred: deferred.unwrap_or_default(),
        }
    }

    /// Ends the session. Its will becomes due immediately, regardless of the will delay.
    pub(super) fn end(&mut self, now: MonotonicTime) -> Output<'static> {
        let outbound = self.outbound.as_mut();
        // `true`: the session has ended, so its in-flight QoS 1 messages from shared subscriptions
        // go to other members too.
        let redispatch = outbound.map(|outbound| outbound.take_for_redispatch(true));
        Output::Ended {
            will: self.take_will(now),
            redispatch: redispatch.unwrap_or_default(),
        }
    }

    /// Ends a detached session before it expires, because the client connected with Clean Start or
    /// an administrator deleted it.
    ///
    /// # Panics
    /// If the session has a connection.
    pub fn discard(&mut self, now: MonotonicTime) -> Output<'static> {
        assert!(!self.is_attached(), "cannot discard: the session is in use");
        self.end(now)
    }

    /// Removes the will, if any, and returns it as a message to publish.
    pub(super) fn take_will(&mut self, now: MonotonicTime) -> Option<Arc<Message>> {
        self.timers.stop(Timer::WillDelay);
        let will = self.will.take()?;
        Some(Arc::new(
            will.to_message(now, ClientHash::from_client(&self.client_id)),
        ))
    }
}
