//! What sessions want done.

use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DeliveryOutcome, DisconnectReason, DropReason, Input, Output};

use super::Reactor;
use crate::session_table::SessionKey;

impl Reactor {
    #[inline]
    pub(super) fn on_output(&mut self, session: SessionKey, output: Output<'_>) {
        match output {
            Output::Nothing => {}
            Output::Publish(arrival) => self.on_arrival(session, &arrival),
            Output::Delivered { fate, dropped } => self.on_delivered(fate, dropped),
            Output::Subscribe(subscribe) => self.on_subscribe(session, &subscribe),
            Output::Unsubscribe(unsubscribe) => self.on_unsubscribe(session, &unsubscribe),
            Output::Authenticate(auth) => self.on_reauthenticate(session, &auth),
            Output::Will(will) => self.on_will(session, will),
            Output::Close(_) => {
                if let Some(connection) = self.sessions[session].connection {
                    self.leave(connection);
                }
            }
            Output::Received => self.note_receipt(session),
            Output::Release(ticket, reason) => self.on_release(session, ticket, reason),
            Output::TakesMore => self.read_on(session),
            Output::Detached { orphans, deferred } => {
                self.drop_void_will(session);
                self.leave_log(session, &deferred);
                self.pass_on(orphans);
            }
            Output::Ended { will, orphans } => {
                self.forget(session, will);
                self.pass_on(orphans);
            }
        }
    }

    pub(super) fn on_delivered(&mut self, fate: DeliveryOutcome, dropped: usize) {
        let metrics = &self.shared.metrics;
        match fate {
            DeliveryOutcome::Sent | DeliveryOutcome::Queued => self.tally.delivered += 1,
            DeliveryOutcome::Known | DeliveryOutcome::Deferred => {}
            DeliveryOutcome::Dropped(reason) => metrics.count_dropped(reason, 1),
        }
        if dropped > 0 {
            metrics.count_dropped(DropReason::QueueFull, dropped as u64);
        }
    }

    /// Ends the connections of clients that did not take in time what they were sent: so
    /// they learn of it. Not while messages are handed out: that walks over sessions.
    pub(super) fn end_overflowed(&mut self) {
        for (session, number) in std::mem::take(&mut self.overflowed) {
            let entry = self.sessions.get(session);
            let is_there = entry.is_some_and(|entry| {
                entry.session.number() == number && entry.connection.is_some()
            });
            if is_there {
                let farewell = DisconnectReason::new(ReasonCode::QuotaExceeded);
                let output = self.handle(session, Input::Disconnect(farewell));
                self.on_output(session, output);
            }
        }
    }
}
