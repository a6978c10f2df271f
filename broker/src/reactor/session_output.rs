//! Carries out the actions that a session's state machine requests of its *reactor* (the broker
//! thread that owns it), such as routing a publish or closing the connection.
//!
//! A persistent session reads its messages from the replicated *message log*, and records its
//! progress there by committing a *checkpoint* to the cluster state.

use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DeliveryOutcome, DisconnectReason, DropReason, Input, Output};

use super::Reactor;
use crate::session_table::SessionKey;

impl Reactor {
    #[inline]
    pub(super) fn on_session_output(&mut self, session: SessionKey, output: Output<'_>) {
        match output {
            Output::Nothing => {}
            Output::Publish(inbound) => self.on_inbound_publish(session, &inbound),
            Output::Delivered { outcome, dropped } => self.record_delivery(outcome, dropped),
            Output::Subscribe(subscribe) => self.on_subscribe(session, &subscribe),
            Output::Unsubscribe(unsubscribe) => self.on_unsubscribe(session, &unsubscribe),
            Output::Authenticate(auth) => self.on_reauthenticate(session, &auth),
            Output::Will(will) => self.on_will_due(session, will),
            Output::Close(_) => {
                if let Some(connection) = self.sessions[session].connection {
                    self.close_connection(connection);
                }
            }
            // The client sent PUBREC for a message from the log. The PUBREL waits until a
            // checkpoint has recorded that, so that no other node resends the PUBLISH.
            Output::CheckpointNeeded => self.schedule_urgent_checkpoint(session),
            // A persistent session received a PUBREL; its packet ID must be released in the
            // cluster.
            Output::Release(ack_token, reason) => self.on_pubrel(session, ack_token, reason),
            // The session's queue has room again for messages from the log.
            Output::ResumeDelivery => self.continue_log_reads(session),
            // The connection has closed, but the session remains. `undelivered` messages go to
            // other members of their shared subscriptions; `deferred` ones will be read from the
            // log again.
            Output::Detached {
                redispatch: undelivered,
                deferred,
            } => {
                // If a normal DISCONNECT cancelled the will, remove the cluster's copy too.
                self.drop_cancelled_will(session);
                self.stop_log_reads(session, &deferred);
                self.redispatch_all(undelivered);
            }
            Output::Ended {
                will,
                redispatch: undelivered,
            } => {
                self.remove_session(session, will);
                self.redispatch_all(undelivered);
            }
        }
    }

    /// Updates the delivery metrics. `dropped` counts the queued messages evicted to make space.
    pub(super) fn record_delivery(&mut self, outcome: DeliveryOutcome, dropped: usize) {
        let metrics = &self.shared.metrics;
        match outcome {
            DeliveryOutcome::Sent | DeliveryOutcome::Queued => self.counters.delivered += 1,
            // The session already has the message, or will read it from the log later.
            DeliveryOutcome::Duplicate | DeliveryOutcome::Deferred => {}
            DeliveryOutcome::Dropped(reason) => metrics.count_dropped(reason, 1),
        }
        if dropped > 0 {
            metrics.count_dropped(DropReason::QueueFull, dropped as u64);
        }
    }

    /// Disconnects clients whose full queue lost a QoS 1 or 2 message, so that they notice the
    /// loss. This runs after a message has been delivered to all its recipients, because ending a
    /// session earlier would invalidate the list of recipients.
    pub(super) fn disconnect_overflowed(&mut self) {
        for (session, session_number) in std::mem::take(&mut self.overflowed) {
            let entry = self.sessions.get(session);
            // The key may since have been reused for another session, which has a different number.
            let is_connected = entry.is_some_and(|entry| {
                entry.session.number() == session_number && entry.connection.is_some()
            });
            if is_connected {
                let disconnect = DisconnectReason::new(ReasonCode::QuotaExceeded);
                let output = self.drive_session(session, Input::Disconnect(disconnect));
                self.on_session_output(session, output);
            }
        }
    }
}
