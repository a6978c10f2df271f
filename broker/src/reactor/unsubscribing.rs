//! UNSUBSCRIBE.

use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::packet::{Diagnostics, Packet, UnsubAck, Unsubscribe};
use quorate_mqtt::reason::ReasonCode;

use super::Reactor;
use super::pending::PendingUnsubscribe;
use super::subscribing::reason_codes;
use crate::proposals::Continuation;
use crate::session_table::SessionKey;

/// What a session has given up that the cluster keeps, and still has to forget: or else the client
/// would have it again at the next node.
#[derive(Debug)]
pub(crate) struct Unsubscription {
    session: SessionKey,
    number: SessionNumber,
    filter: TopicFilter,
    /// None if nobody waits for it.
    pub(super) unsubscribe: Option<u32>,
}

impl Reactor {
    pub(super) fn on_unsubscribe(&mut self, session: SessionKey, unsubscribe: &Unsubscribe<'_>) {
        let entry = &self.sessions[session];
        let Some(connection) = entry.connection else {
            return;
        };
        // What it has not got yet, it would get after the UNSUBACK.
        self.hand_out_returned(session);
        let entry = &self.sessions[session];
        let (number, is_kept) = (entry.session.number(), entry.kept.is_some());
        self.begin_subscription_change(connection);
        let pending = self.unsubscribes.vacant();
        let (mut codes, mut undecided) = (Vec::new(), 0);
        for filter in unsubscribe.filters.iter() {
            let filter = TopicFilter::new(filter)
                .unwrap_or_else(|error| panic!("the session has checked it: {error}"));
            let existed = self.unsubscribe(session, &filter, Some(pending));
            undecided += usize::from(existed && is_kept);
            codes.push(match existed {
                true => ReasonCode::Success.byte(),
                false => ReasonCode::NoSubscriptionExisted.byte(),
            });
        }
        self.unsubscribes.insert(PendingUnsubscribe {
            session,
            number,
            connection,
            packet_id: unsubscribe.packet_id,
            codes,
            undecided,
        });
        if undecided == 0 {
            self.answer_unsubscribe(pending);
        }
    }

    /// Says whether there was such a subscription. `unsubscribe` is the place of an UNSUBSCRIBE
    /// that waits until the cluster does not have it any more.
    pub(super) fn unsubscribe(
        &mut self,
        session: SessionKey,
        filter: &TopicFilter,
        unsubscribe: Option<u32>,
    ) -> bool {
        let entry = &mut self.sessions[session];
        if !entry.filters.remove(filter) {
            return false;
        }
        if let Some(replays) = &mut entry.replays {
            replays.remove(filter);
        }
        self.leave_router(session, filter.clone());
        if self.sessions[session].kept.is_some() {
            self.end_subscription(Box::new(Unsubscription {
                session,
                number: self.sessions.number(session),
                filter: filter.clone(),
                unsubscribe,
            }));
        }
        true
    }

    /// Has the cluster forget the subscription, unless its client has it again.
    pub(super) fn end_subscription(&mut self, given_up: Box<Unsubscription>) {
        let entry = self.sessions.get(given_up.session);
        let entry = entry.filter(|entry| {
            let is_same = entry.session.number() == given_up.number;
            is_same && !entry.filters.contains(&given_up.filter)
        });
        let Some(entry) = entry else {
            return self.on_unsubscribed(given_up.unsubscribe);
        };
        let command = Command::Unsubscribe {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
            filter: given_up.filter.clone(),
        };
        self.ask_of_kept(
            given_up.session,
            command,
            Continuation::Unsubscription(given_up),
        );
    }

    /// The cluster does not have one of its subscriptions any more.
    pub(super) fn on_unsubscribed(&mut self, unsubscribe: Option<u32>) {
        let Some(unsubscribe) = unsubscribe else {
            return;
        };
        let pending = &mut self.unsubscribes[unsubscribe];
        pending.undecided -= 1;
        if pending.undecided == 0 {
            self.answer_unsubscribe(unsubscribe);
        }
    }

    fn answer_unsubscribe(&mut self, unsubscribe: u32) {
        let pending = self.unsubscribes.remove(unsubscribe);
        self.end_subscription_change(pending.connection);
        let entry = self.sessions.get(pending.session);
        let is_there = entry.is_some_and(|entry| {
            entry.session.number() == pending.number && entry.connection == Some(pending.connection)
        });
        if is_there {
            let unsuback = UnsubAck {
                packet_id: pending.packet_id,
                reasons: reason_codes(&pending.codes),
                diagnostics: Diagnostics::default(),
            };
            self.send(pending.session, &Packet::UnsubAck(unsuback));
        }
    }
}
