//! Periodic actions of an MQTT client in the full-cluster simulation: reconnecting, going offline,
//! taking over its own session and resubscribing.

use quorate_checkers::history::Action;

use super::{Client, CloseReason};
use crate::scenarios::full_cluster::plan::Behaviour;

impl Client {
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
                let expiry_ms = u64::from(self.plan.session_expiry_s()) * 1_000;
                self.next_connect_ms = now_ms + self.rng.between(100, 2 * expiry_ms);
            }
            Behaviour::Takeover { .. } => {
                // Leave the old connection open: the cluster must close it.
                self.old_connections.extend(self.connection.take());
                self.pick_random_machine();
                self.next_connect_ms = now_ms;
            }
            Behaviour::Resubscribe { .. } => {
                // Skip this round while any packet awaits an acknowledgement.
                if !self.session.is_idle() || self.plan.subscriptions.is_empty() {
                    return;
                }
                let subscription = self.rng.pick(&self.plan.subscriptions).clone();
                self.invoke_for_filter(&subscription.filter, |connection, filter| {
                    Action::Unsubscribe { connection, filter }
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
