//! What the cluster decided.

use quorate_model::ids::Revision;
use quorate_model::state::reply::Reply;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{Accepted, Input};
use tokio::sync::mpsc;

use super::Reactor;
use super::announcing::ResyncItem;
use crate::proposals::{Continuation, ProposalResult, Publisher};

impl Reactor {
    pub(super) fn on_decided(&mut self, answers: Vec<ProposalResult>) {
        for answer in answers {
            let ProposalResult {
                purpose,
                reply,
                revision,
            } = answer;
            match reply {
                Some(reply) => self.on_reply(purpose, reply, revision),
                None => self.on_no_reply(purpose),
            }
        }
        self.tell_latecomers();
    }

    fn on_reply(&mut self, purpose: Continuation, reply: Reply, revision: Revision) {
        match purpose {
            Continuation::Nothing => {}
            Continuation::Claim {
                connection, client, ..
            } => self.on_claimed(connection, client, reply),
            Continuation::Reclaim {
                session,
                number,
                had_kept_will,
                was_lost,
                done,
            } => self.on_reclaimed((session, number), had_kept_will, was_lost, done, reply),
            Continuation::Will(will) => self.on_will_answer(will, Some(reply)),
            Continuation::Announced {
                filter,
                done: _done,
            } => {
                self.shared.proposals.route_is_settled(&filter);
                if matches!(reply, Reply::Rejected(_)) {
                    // There is no room for it. Nobody waits until there is.
                    let (nobody, _) = mpsc::channel(1);
                    self.announce_later(ResyncItem::Route(filter, nobody));
                }
            }
            Continuation::Route { subscribe, filter } => {
                let granted = !matches!(reply, Reply::Rejected(_));
                self.on_route_decided(subscribe, filter, granted);
            }
            Continuation::Subscription {
                subscribe, filter, ..
            } => {
                let granted = !matches!(reply, Reply::Rejected(_));
                self.on_subscription_decided(subscribe, filter, granted.then_some(revision));
            }
            Continuation::Unsubscription(given_up) => match reply {
                // The session is claimed anew, or gone.
                Reply::Rejected(_) => self.announce_later(ResyncItem::Unsubscription(given_up)),
                _ => self.on_unsubscribed(given_up.unsubscribe),
            },
            Continuation::Noted {
                session,
                number,
                note,
            } => self.on_noted(session, number, note, Some(&reply)),
            Continuation::Retain {
                to_log,
                publisher,
                told,
            } => {
                if let Some(turn) = to_log {
                    self.log_now(turn);
                }
                if matches!(reply, Reply::Rejected(_)) {
                    return self.on_no_room(publisher);
                }
                if let Some(told) = told {
                    self.forwarding.note_retained(*told);
                }
                self.on_published(publisher);
            }
        }
    }

    /// This life of the node is over for the cluster: what it had of it is void, and what it
    /// still has is announced in the next one.
    pub(super) fn on_no_reply(&mut self, purpose: Continuation) {
        match purpose {
            Continuation::Nothing => {}
            Continuation::Claim { connection, .. } => self.on_claim_lost(connection),
            Continuation::Reclaim {
                session,
                number,
                done,
                ..
            } => self.announce_later(ResyncItem::Client(session, number, done)),
            Continuation::Will(will) => self.on_will_answer(will, None),
            Continuation::Announced { filter, done } => {
                self.shared.proposals.route_is_settled(&filter);
                self.announce_later(ResyncItem::Route(filter, done));
            }
            Continuation::Route { subscribe, filter } => {
                self.on_route_decided(subscribe, filter, false)
            }
            Continuation::Subscription {
                subscribe, filter, ..
            } => {
                self.on_subscription_decided(subscribe, filter, None);
            }
            Continuation::Unsubscription(given_up) => {
                self.announce_later(ResyncItem::Unsubscription(given_up));
            }
            Continuation::Noted {
                session,
                number,
                note,
            } => self.on_noted(session, number, note, None),
            Continuation::Retain {
                to_log, publisher, ..
            } => {
                if let Some(turn) = to_log {
                    self.log_now(turn);
                }
                self.on_not_kept(publisher, ReasonCode::UnspecifiedError);
            }
        }
    }

    /// This node has done what it has to do for the message.
    pub(super) fn on_published(&mut self, publisher: Option<Publisher>) {
        let Some(publisher) = publisher else {
            return;
        };
        match publisher.outstanding {
            Some(outstanding) => self.on_part(outstanding),
            None => self.acknowledge(&publisher),
        }
    }

    pub(super) fn acknowledge(&mut self, publisher: &Publisher) {
        let is_matched = publisher.is_matched;
        let accepted = Ok(Accepted { is_matched });
        self.tell(publisher, Input::Verdict(publisher.ticket, accepted));
    }

    pub(super) fn on_not_kept(&mut self, publisher: Option<Publisher>, reason: ReasonCode) {
        if let Some(publisher) = publisher {
            let outstanding = publisher.outstanding;
            if outstanding.is_some_and(|outstanding| !self.unaccepted.forget(outstanding)) {
                // The client has had its answer.
                return;
            }
            self.tell(&publisher, Input::NotKept(publisher.ticket, reason));
        }
    }

    /// Nothing if the session is over.
    pub(super) fn tell(&mut self, publisher: &Publisher, input: Input<'static>) {
        let session = self.sessions.get(publisher.session);
        if session.is_some_and(|entry| entry.session.number() == publisher.number) {
            let entry = &mut self.sessions[publisher.session];
            let is_persistent = entry.kept.is_some();
            if is_persistent {
                // Publishes that were refused on arrival never reached the log.
                entry.session.take_sent_refusals();
            }
            let output = self.handle(publisher.session, input);
            if is_persistent {
                for id in self.sessions[publisher.session]
                    .session
                    .take_sent_refusals()
                {
                    self.release_refused(publisher.session, id);
                }
            }
            self.on_output(publisher.session, output);
            self.leave_when_decided(publisher.session);
            self.wake_backlog_if_acked(publisher.session);
        }
    }
}
