//! Periodic actions of an MQTT client in the full-cluster simulation: reconnecting, going offline,
//! taking over its own session and resubscribing.

use super::Client;
use crate::full_cluster::event::{ClientEvent, CloseReason};
use crate::full_cluster::plan::Behaviour;

const SESSION_EXPIRY_S: u32 = 60;
/// Session expiry for clients that go offline. They stay offline for up to twice this time, so
/// their sessions sometimes expire.
const SHORT_SESSION_EXPIRY_S: u64 = 3;

impl Client {
    /// The session expiry interval that the client requests, in seconds.
    pub(super) const fn session_expiry_s(&self) -> u32 {
        match (self.plan.is_persistent, self.plan.behaviour) {
            (false, _) => 0,
            (true, Some(Behaviour::GoOffline { .. })) => SHORT_SESSION_EXPIRY_S as u32,
            (true, _) => SESSION_EXPIRY_S,
        }
    }

    pub(super) fn perform(&mut self, now_ms: u64, behaviour: Behaviour) {
        match behaviour {
            // `disconnect` also schedules the next connection.
            Behaviour::Reconnect { .. } => {
                let is_graceful = self.rng.percent(30);
                let reason = if is_graceful {
                    CloseReason::Graceful
                } else {
                    CloseReason::Abrupt
                };
                self.disconnect(now_ms, reason);
            }
            Behaviour::GoOffline { .. } => {
                self.disconnect(now_ms, CloseReason::Graceful);
                self.next_connect_ms =
                    now_ms + self.rng.between(100, 2 * SHORT_SESSION_EXPIRY_S * 1_000);
            }
            Behaviour::Takeover { .. } => {
                // Leave the old connection open: the cluster must close it.
                self.old_connections.extend(self.connection.take());
                // Choose the simulated node for the new connection.
                self.pick_random_machine();
                self.next_connect_ms = now_ms;
            }
            Behaviour::Resubscribe { .. } => {
                // Skip this round while any packet awaits an acknowledgement.
                if !self.session.is_idle() || self.plan.subscriptions.is_empty() {
                    return;
                }
                let subscription = self.rng.pick(&self.plan.subscriptions).clone();
                // Report the event to the simulation's invariant checks.
                self.observe(ClientEvent::UnsubscribeSent {
                    session: self.session.id,
                    filter: subscription.filter.clone(),
                });
                // The client subscribes again when the UNSUBACK arrives.
                if let Some(connection) = &mut self.connection {
                    self.session
                        .unsubscribe(&mut connection.socket, &subscription);
                }
            }
        }
    }
}
