//! Wills that are due. The cluster keeps them too, for the case that this node dies, and
//! grants each to one node: whoever gets it publishes it, and nobody else does.

use std::sync::Arc;

use quorate_model::ids::Epoch;
use quorate_model::mutant::Mutant;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will as KeptWill;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_mqtt::message::{Message, MessageRef, SessionNumber};
use quorate_mqtt::session::Will;

use super::Reactor;
use super::announcing::ResyncItem;
use crate::proposals::Continuation;
use crate::session_table::{SessionEntry, SessionKey};

/// A will, as the cluster knows it.
#[derive(Debug)]
pub(crate) struct DueWill {
    pub(crate) client: ClientId,
    /// Of the claim that it came with.
    pub(crate) epoch: Epoch,
    pub(crate) message: Arc<Message>,
}

/// What became due while its client was being claimed again: the cluster knows it under an
/// epoch that this node does not know yet.
#[derive(Debug)]
pub(super) struct DeferredRelease {
    session: SessionNumber,
    client: ClientId,
    will: Option<Arc<Message>>,
    /// Set if the claim is to be released too: the proposal cost of doing so.
    release_cost: Option<usize>,
}

impl Reactor {
    /// Of a session that goes on.
    pub(super) fn on_will(&mut self, session: SessionKey, message: Arc<Message>) {
        let entry = &mut self.sessions[session];
        if std::mem::take(&mut entry.has_kept_will) {
            let left = DeferredRelease {
                session: entry.session.number(),
                client: entry.session.client_id().clone(),
                will: Some(message),
                release_cost: None,
            };
            let epoch = entry.settled_epoch();
            self.settle_will(left, epoch);
        }
    }

    /// If its client has said goodbye, there is none any more.
    pub(super) fn drop_void_will(&mut self, session: SessionKey) {
        let entry = &self.sessions[session];
        if !entry.is_reclaimed && entry.has_kept_will && entry.session.will().is_none() {
            self.drop_will(session);
        }
    }

    /// Nobody publishes it any more.
    pub(super) fn drop_will(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        entry.has_kept_will = false;
        let take = Command::TakeWill {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
        };
        self.ask(take, Continuation::Nothing);
    }

    /// Gives up what the cluster has of a session that is over.
    pub(super) fn leave_cluster(
        &mut self,
        entry: &SessionEntry,
        will: Option<Arc<Message>>,
        release_cost: usize,
    ) {
        let will = will.filter(|_| entry.has_kept_will);
        if self.is_draining && will.is_some() {
            // Nobody would be here any more to publish it. When the cluster knows that this
            // node has gone, another one does.
            return;
        }
        let left = DeferredRelease {
            session: entry.session.number(),
            client: entry.session.client_id().clone(),
            will,
            release_cost: Some(release_cost),
        };
        self.settle_will(left, entry.settled_epoch());
    }

    /// Later, if it is not known under which epoch.
    fn settle_will(&mut self, left: DeferredRelease, epoch: Option<Epoch>) {
        let Some(epoch) = epoch else {
            return self.belated.push(left);
        };
        let client = left.client;
        if let Some(message) = left.will {
            let client = client.clone();
            self.ask_for_will(DueWill {
                client,
                epoch,
                message,
            });
        }
        if let Some(cost) = left.release_cost {
            let release = Command::Release { client, epoch };
            self.has_asked.set(true);
            let proposals = &self.shared.proposals;
            proposals.add_with_cost(release, cost, self.number, Continuation::Nothing);
        }
    }

    /// The client was claimed again, under that epoch. None if it was not: then others see to
    /// its will.
    pub(super) fn settle_belated(&mut self, session: SessionNumber, epoch: Option<Epoch>) {
        while let Some(at) = self.belated.iter().position(|it| it.session == session) {
            let left = self.belated.remove(at);
            if epoch.is_some() {
                self.settle_will(left, epoch);
            }
        }
    }

    pub(super) fn ask_for_will(&self, will: DueWill) {
        let take = Command::TakeWill {
            client: will.client.clone(),
            epoch: will.epoch,
        };
        self.ask(take, Continuation::Will(Box::new(will)));
    }

    pub(super) fn on_will_answer(&mut self, will: Box<DueWill>, reply: Option<Reply>) {
        match reply {
            Some(Reply::Rejected(rejection)) => {
                tracing::debug!(client = %will.client, %rejection, "a will is not published here");
            }
            Some(_) => self.publish_will(&will.message),
            None => self.announce_later(ResyncItem::Will(will)),
        }
    }

    /// What the last connection of a client has left to the node that it has come to.
    pub(super) fn publish_inherited(&mut self, will: &KeptWill) {
        let message = Arc::new(Will::message_of(will, self.now));
        self.publish_will(&message);
    }

    /// No node has published it that is there.
    pub(super) fn on_offered(&self, client: ClientId, epoch: Epoch, will: &KeptWill) {
        let message = Arc::new(Will::message_of(will, self.now));
        self.ask_for_will(DueWill {
            client,
            epoch,
            message,
        });
    }

    fn publish_will(&mut self, message: &Arc<Message>) {
        if self.shared.is_mutant(Mutant::WillNever) {
            return;
        } else if self.shared.is_mutant(Mutant::WillTwice) {
            self.publish(&MessageRef::of(message), None, None);
        }
        self.publish(&MessageRef::of(message), None, None);
    }
}
