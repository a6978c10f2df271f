//! Handles UNSUBSCRIBE on a reactor, a broker thread with its own connections and sessions.
//!
//! A subscription is removed from this node at once. A persistent session's subscriptions are also
//! stored in the Raft-replicated cluster state, so its UNSUBACK waits until a command has removed
//! each of them there.

use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::packet::{Diagnostics, Packet, UnsubAck, Unsubscribe};
use quorate_mqtt::reason::ReasonCode;

use super::Reactor;
use super::pending_subscriptions::PendingUnsubscribe;
use super::subscribe::reason_codes;
use crate::proposals::Continuation;
use crate::session_table::SessionKey;

/// A subscription that was removed locally and must still be removed from the cluster state, or it
/// would reappear when the session moves to another node.
#[derive(Debug)]
pub(crate) struct Unsubscription {
    session: SessionKey,
    /// Session keys are reused but numbers are not, so this shows whether `session` still refers to
    /// the same session.
    session_number: SessionNumber,
    filter: TopicFilter,
    /// Index in `pending_unsubscribes` of the UNSUBSCRIBE that waits for the removal, if any.
    pub(super) unsubscribe_slot: Option<u32>,
}

impl Reactor {
    pub(super) fn on_unsubscribe(&mut self, session: SessionKey, unsubscribe: &Unsubscribe<'_>) {
        let entry = &self.sessions[session];
        let Some(connection) = entry.connection else {
            return;
        };
        // A resumed session buffers the messages that arrived while it was offline, in order to
        // sort them. Deliver those now, or they would follow the UNSUBACK.
        self.flush_resume_merge(session);
        let entry = &self.sessions[session];
        let (session_number, is_persistent) = (entry.session.number(), entry.persistent.is_some());
        // Hold back the connection's later PUBLISH packets until the UNSUBACK has been sent.
        self.begin_subscription_change(connection);
        // The index that `insert` below will use. The commands need it before then.
        let unsubscribe_slot = self.pending_unsubscribes.next_index();
        let (mut codes, mut pending_commands) = (Vec::new(), 0);
        for filter in unsubscribe.filters.iter() {
            let filter = TopicFilter::new(filter)
                .unwrap_or_else(|error| panic!("filter was validated by the session: {error}"));
            let existed = self.remove_subscription(session, &filter, Some(unsubscribe_slot));
            pending_commands += usize::from(existed && is_persistent);
            codes.push(match existed {
                true => ReasonCode::Success.byte(),
                false => ReasonCode::NoSubscriptionExisted.byte(),
            });
        }
        self.pending_unsubscribes.insert(PendingUnsubscribe {
            session,
            session_number,
            connection,
            packet_id: unsubscribe.packet_id,
            reason_codes: codes,
            pending_commands,
        });
        if pending_commands == 0 {
            self.send_unsuback(unsubscribe_slot);
        }
    }

    /// Removes a subscription and returns whether it existed. `unsubscribe_slot` identifies the
    /// UNSUBSCRIBE, if any, that waits for its removal from the cluster state.
    pub(super) fn remove_subscription(
        &mut self,
        session: SessionKey,
        filter: &TopicFilter,
        unsubscribe_slot: Option<u32>,
    ) -> bool {
        let entry = &mut self.sessions[session];
        if !entry.filters.remove(filter) {
            return false;
        }
        // Stop sending the retained messages that are still due for this filter.
        if let Some(replays) = &mut entry.retained_cursors {
            replays.remove(filter);
        }
        self.remove_from_router(session, filter.clone());
        if self.sessions[session].persistent.is_some() {
            self.propose_unsubscribe(Box::new(Unsubscription {
                session,
                session_number: self.sessions.session_number(session),
                filter: filter.clone(),
                unsubscribe_slot,
            }));
        }
        true
    }

    /// Removes the subscription from the cluster state, unless the session has ended or subscribed
    /// again.
    pub(super) fn propose_unsubscribe(&mut self, unsubscription: Box<Unsubscription>) {
        let entry = self.sessions.get(unsubscription.session);
        let entry = entry.filter(|entry| {
            let is_same_session = entry.session.number() == unsubscription.session_number;
            is_same_session && !entry.filters.contains(&unsubscription.filter)
        });
        let Some(entry) = entry else {
            return self.on_unsubscribe_done(unsubscription.unsubscribe_slot);
        };
        // The epoch identifies this node's ownership of the client ID; the cluster rejects the
        // command if it is outdated. The continuation says how to handle the reply.
        let command = Command::Unsubscribe {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
            filter: unsubscription.filter.clone(),
        };
        self.propose_for_session(
            unsubscription.session,
            command,
            Continuation::Unsubscription(unsubscription),
        );
    }

    /// Records that one removal has finished, and sends the UNSUBACK after the last.
    pub(super) fn on_unsubscribe_done(&mut self, unsubscribe_slot: Option<u32>) {
        let Some(unsubscribe_slot) = unsubscribe_slot else {
            return;
        };
        let pending = &mut self.pending_unsubscribes[unsubscribe_slot];
        pending.pending_commands -= 1;
        if pending.pending_commands == 0 {
            self.send_unsuback(unsubscribe_slot);
        }
    }

    fn send_unsuback(&mut self, unsubscribe_slot: u32) {
        let pending = self.pending_unsubscribes.remove(unsubscribe_slot);
        self.end_subscription_change(pending.connection);
        let entry = self.sessions.get(pending.session);
        let is_same_connection = entry.is_some_and(|entry| {
            entry.session.number() == pending.session_number
                && entry.connection == Some(pending.connection)
        });
        if is_same_connection {
            let unsuback = UnsubAck {
                packet_id: pending.packet_id,
                reasons: reason_codes(&pending.reason_codes),
                diagnostics: Diagnostics::default(),
            };
            self.send_packet(pending.session, &Packet::UnsubAck(unsuback));
        }
    }
}
