//! Publishes will messages on behalf of a reactor (a broker thread with its own sessions). Wills
//! are also stored in the replicated cluster state, in case their node fails.
//!
//! A will is stored with a *claim*, the command that makes a node the owner of a client ID under a
//! new *epoch* (a fencing token). Before publishing a will, a node must remove it with `TakeWill`
//! or receive it with a later claim. The cluster grants each will to one node, so it is not
//! published twice.

use std::sync::Arc;

use quorate_model::ids::Epoch;
use quorate_model::mutant::Mutant;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will as StoredWill;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_mqtt::message::{Message, MessageRef, SessionNumber};
use quorate_mqtt::session::Will;

use super::Reactor;
use super::resync::RetryItem;
use crate::proposals::Continuation;
use crate::session_table::{SessionEntry, SessionKey};

/// A will that is due, identified as in the cluster state.
#[derive(Debug)]
pub(crate) struct DueWill {
    pub(crate) client: ClientId,
    /// Epoch of the claim that stored the will.
    pub(crate) epoch: Epoch,
    pub(crate) message: Arc<Message>,
}

/// A will to publish, a claim to release, or both. The commands are proposed at once, unless this
/// node is claiming the client again (a *reclaim*): they then have to wait for the new epoch.
#[derive(Debug)]
pub(super) struct DeferredRelease {
    session_number: SessionNumber,
    client: ClientId,
    will: Option<Arc<Message>>,
    /// Set if the claim must be released too: the estimated work of applying that command, counted
    /// as extra bytes towards the size limit of a Raft proposal.
    release_cost: Option<usize>,
}

impl Reactor {
    /// Handles a will that became due while its session continues to exist.
    pub(super) fn on_will_due(&mut self, session: SessionKey, message: Arc<Message>) {
        // If the will is no longer stored under this session's claim, this session must not publish
        // it.
        let entry = &mut self.sessions[session];
        if std::mem::take(&mut entry.has_stored_will) {
            let deferred = DeferredRelease {
                session_number: entry.session.number(),
                client: entry.session.client_id().clone(),
                will: Some(message),
                release_cost: None,
            };
            // `None` while a reclaim is in flight.
            let epoch = entry.stable_epoch();
            self.release_or_defer(deferred, epoch);
        }
    }

    /// Removes the stored will if the session no longer has one, as after a normal DISCONNECT.
    pub(super) fn drop_cancelled_will(&mut self, session: SessionKey) {
        let entry = &self.sessions[session];
        // During a reclaim, the epoch that `TakeWill` must carry is not known yet.
        if !entry.is_reclaiming && entry.has_stored_will && entry.session.will().is_none() {
            self.drop_stored_will(session);
        }
    }

    /// Removes the will from the cluster state without publishing it.
    pub(super) fn drop_stored_will(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        entry.has_stored_will = false;
        let take_will = Command::TakeWill {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
        };
        self.propose(take_will, Continuation::Nothing);
    }

    /// Releases the claim of an ended session, and requests the right to publish its will if one is
    /// due.
    pub(super) fn release_claim(
        &mut self,
        entry: &SessionEntry,
        will: Option<Arc<Message>>,
        release_cost: usize,
    ) {
        let will = will.filter(|_| entry.has_stored_will);
        if self.is_draining && will.is_some() {
            // This node is shutting down and may stop before it could publish the will. Leave it
            // for another node to publish once this one is marked down.
            return;
        }
        let deferred = DeferredRelease {
            session_number: entry.session.number(),
            client: entry.session.client_id().clone(),
            will,
            release_cost: Some(release_cost),
        };
        self.release_or_defer(deferred, entry.stable_epoch());
    }

    /// Proposes the will and release commands, or defers them if `epoch` is not known yet.
    fn release_or_defer(&mut self, deferred: DeferredRelease, epoch: Option<Epoch>) {
        let Some(epoch) = epoch else {
            return self.deferred_releases.push(deferred);
        };
        let client = deferred.client;
        if let Some(message) = deferred.will {
            let client = client.clone();
            self.request_will(DueWill {
                client,
                epoch,
                message,
            });
        }
        if let Some(cost) = deferred.release_cost {
            let release = Command::Release { client, epoch };
            // Queue the command as `propose` would, but with an explicit cost. `self.number`
            // identifies this reactor, and `Continuation::Nothing` ignores the reply.
            self.has_proposed.set(true);
            let proposals = &self.shared.proposals;
            proposals.add_with_cost(release, cost, self.number, Continuation::Nothing);
        }
    }

    /// Proposes the session's deferred commands under the epoch of its reclaim. If the reclaim
    /// failed (`None`), they are dropped and another node handles the will.
    pub(super) fn finish_deferred_releases(
        &mut self,
        session_number: SessionNumber,
        epoch: Option<Epoch>,
    ) {
        while let Some(index) = self
            .deferred_releases
            .iter()
            .position(|deferred| deferred.session_number == session_number)
        {
            let deferred = self.deferred_releases.remove(index);
            if epoch.is_some() {
                self.release_or_defer(deferred, epoch);
            }
        }
    }

    /// Asks the cluster for the exclusive right to publish the will.
    pub(super) fn request_will(&self, will: DueWill) {
        let take_will = Command::TakeWill {
            client: will.client.clone(),
            epoch: will.epoch,
        };
        self.propose(take_will, Continuation::Will(Box::new(will)));
    }

    /// Publishes the will if the cluster granted it. `reply` is `None` if the outcome is unknown,
    /// and the request is then retried later.
    pub(super) fn on_take_will_result(&mut self, will: Box<DueWill>, reply: Option<Reply>) {
        match reply {
            Some(Reply::Rejected(rejection)) => {
                tracing::debug!(client = %will.client, %rejection, "will not published: request rejected");
            }
            Some(_) => self.publish_will(&will.message),
            None => self.schedule_resync_retry(RetryItem::Will(will)),
        }
    }

    /// Publishes the will of a client's previous connection, which this node received with a claim.
    pub(super) fn publish_previous_will(&mut self, will: &StoredWill) {
        let message = Arc::new(Will::message_from_stored(will, self.now));
        self.publish_will(&message);
    }

    /// Requests the right to publish a will that the cluster has offered to this node, because it
    /// is due and no live node has published it.
    pub(super) fn on_orphaned_will(&self, client: ClientId, epoch: Epoch, will: &StoredWill) {
        let message = Arc::new(Will::message_from_stored(will, self.now));
        self.request_will(DueWill {
            client,
            epoch,
            message,
        });
    }

    fn publish_will(&mut self, message: &Arc<Message>) {
        // Mutants are deliberate bugs that tests enable.
        if self.shared.is_mutant(Mutant::WillNever) {
            return;
        } else if self.shared.is_mutant(Mutant::WillTwice) {
            self.publish(&MessageRef::from_shared(message), None, None);
        }
        // A will has no publishing session, so no acknowledgement is sent.
        self.publish(&MessageRef::from_shared(message), None, None);
    }
}
