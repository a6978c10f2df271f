//! Keeps the clients of a reactor (a broker thread) consistent with the ownership recorded in the
//! Raft-replicated cluster state.
//!
//! A node owns a client through a *claim*, and the claim with the highest *epoch* (the Raft index
//! at which it committed) wins. The claim also stores the client's will, so that the cluster can
//! publish it if the node fails. A node that loses contact with the leader for too long (its
//! *lease* expires) loses its claims and its *routes*, the topic filters for which other nodes
//! forward messages to it.
//!
//! This module ends sessions that another node has claimed, and performs *resync*: claiming all
//! local clients and adding all routes again after the node rejoined or restored its cluster state
//! from a snapshot. Claiming the client of an existing session again is a *reclaim*. A successful
//! reclaim gives the session a new epoch, so commands that must carry the epoch are deferred until
//! the reply arrives.
//!
//! Each command is proposed with a `Continuation`, which says how to handle its reply. A *grant* is
//! the reply to a successful claim of a persistent session, whose state is kept in the cluster.

use std::collections::BTreeSet;

use quorate_model::ids::Epoch;
use quorate_model::session::SessionGrant;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input};
use tokio::sync::mpsc;

use super::{DueWill, Reactor, Unsubscription};
use crate::deadlines::Timer;
use crate::proposals::Continuation;
use crate::session_table::SessionKey;

/// Number of takeovers remembered for comparison with local claims that are still in flight.
const MAX_RECENT_TAKEOVERS: usize = 1_024;

const RESYNC_RETRY_DELAY_MS: u64 = 200;

/// Work to retry because its command was rejected or got no reply.
#[derive(Debug)]
pub(super) enum RetryItem {
    /// A client to claim again. Session keys are reused, so the number confirms that it is still
    /// the same session.
    Client(SessionKey, SessionNumber, Option<ResyncGuard>),
    Route(TopicFilter, ResyncGuard),
    /// A subscription to remove from the cluster state.
    Unsubscription(Box<Unsubscription>),
    /// A request to remove this will from the cluster state. Only the node whose request succeeds
    /// may publish it.
    Will(Box<DueWill>),
}

/// Held by each unfinished resync step. Nothing is sent on the channel: the task that requested the
/// resync waits for it to close, which happens when all clones are dropped.
pub(crate) type ResyncGuard = mpsc::Sender<()>;

impl Reactor {
    /// Handles another node's claim of `client` at `epoch`.
    pub(super) fn on_takeover(&mut self, client: ClientId, epoch: Epoch) {
        if let Some(session) = self.sessions.find(&client) {
            // This node's own claim is at least as new, so the notice is stale.
            if self.sessions[session].epoch >= epoch {
                return;
            }
            self.end_taken_over_session(session);
        }
        // Remember the takeover: an older claim by this node may still be awaiting its reply.
        if self.recent_takeovers.len() >= MAX_RECENT_TAKEOVERS {
            self.recent_takeovers.pop_front();
        }
        self.recent_takeovers.push_back((client, epoch));
    }

    /// Whether another node has claimed the client after `epoch`.
    pub(super) fn has_newer_remote_claim(&self, client: &ClientId, epoch: Epoch) -> bool {
        let is_newer_claim = |(claimed_client, claim_epoch): &(ClientId, Epoch)| {
            claimed_client == client && epoch < *claim_epoch
        };
        self.recent_takeovers.iter().any(is_newer_claim)
    }

    /// Ends a session superseded by a newer claim. The new owner is responsible for the will.
    pub(super) fn end_taken_over_session(&mut self, session: SessionKey) {
        self.sessions[session].has_stored_will = false;
        self.end_session(session, ReasonCode::SessionTakenOver);
    }

    /// Disconnects the client, if it is connected, and discards its session.
    pub(super) fn end_session(&mut self, session: SessionKey, reason: ReasonCode) {
        let session_number = self.sessions.session_number(session);
        if self.sessions[session].connection.is_some() {
            let output =
                self.drive_session(session, Input::Disconnect(DisconnectReason::new(reason)));
            self.on_session_output(session, output);
        }
        // Disconnecting may already have ended the session.
        let entry = self.sessions.get_mut(session);
        if let Some(entry) = entry.filter(|entry| entry.session.number() == session_number) {
            let output = entry.session.discard(self.now);
            self.on_session_output(session, output);
        }
    }

    /// Claims all local clients and adds all routes again, because the cluster may have dropped
    /// them or given the clients to other nodes.
    pub(super) fn resync(&mut self, guard: &ResyncGuard) {
        // Publishes received while the lease may have expired were left unacknowledged. Reject
        // them, because they may have missed subscribers on other nodes.
        self.reject_withheld_publishes();
        // Retry the queued requests to publish wills first. Each names the epoch that stored the
        // will, and a new claim of the same client would discard that will.
        let retries = std::mem::take(&mut self.resync_retries);
        for item in retries {
            match item {
                RetryItem::Will(will) => self.request_will(*will),
                other => self.resync_retries.push(other),
            }
        }
        let mut routes = BTreeSet::<TopicFilter>::new();
        for session in self.sessions.keys() {
            let epoch = self.sessions[session].epoch;
            self.reclaim(session, Some(epoch), Some(guard.clone()));
            routes.extend(self.sessions[session].filters.iter().cloned());
        }
        for filter in routes {
            self.resync_route(filter, guard.clone());
        }
    }

    /// Adds the route again if the filter still has local subscribers.
    fn resync_route(&self, filter: TopicFilter, guard: ResyncGuard) {
        // Propose under the router lock, as the removal of a filter's last subscription does, so
        // that `AddRoute` and `RemoveRoute` stay in order.
        let router = self.shared.router();
        if router.needs_route(&filter) {
            let continuation = Continuation::ResyncRoute {
                filter: filter.clone(),
                done: guard,
            };
            self.propose(Command::AddRoute { filter }, continuation);
        }
        drop(router);
    }

    /// Claims the client of an existing session again, storing its current will with the claim. The
    /// claim is a compare-and-set: it succeeds only if the client's current epoch is
    /// `expected_epoch`. Pass `None` if the cluster has dropped this node's claim, so that the
    /// client has no owner. `guard` is `None` unless the reclaim is part of a resync.
    pub(super) fn reclaim(
        &mut self,
        session: SessionKey,
        expected_epoch: Option<Epoch>,
        guard: Option<ResyncGuard>,
    ) {
        let entry = &mut self.sessions[session];
        let state = &entry.session;
        let client = state.client_id().clone();
        let will = state.will();
        let will = will.map(|will| will.to_stored(state.session_expiry_s()));
        entry.is_reclaiming = true;
        let had_stored_will = std::mem::replace(&mut entry.has_stored_will, will.is_some());
        let continuation = Continuation::Reclaim {
            session,
            session_number: state.number(),
            had_stored_will,
            was_lost: expected_epoch.is_none(),
            done: guard,
        };
        let command = match self.sessions[session].persistent.is_some() {
            true => self.reclaim_session_command(session, will, expected_epoch),
            false => claim_command(client, will, expected_epoch),
        };
        self.propose(command, continuation);
    }

    /// Handles the reply to `reclaim`. `had_stored_will` is set if this node had stored a will for
    /// the client before the reclaim. `claim_was_lost` is set if the cluster had dropped this
    /// node's earlier claim.
    ///
    /// If the client disconnected during the reclaim, publishing its will and releasing its claim
    /// had to wait for the new epoch. `finish_deferred_releases` does both under the epoch passed
    /// to it, or abandons both if passed `None`.
    pub(super) fn on_reclaimed(
        &mut self,
        (session, session_number): (SessionKey, SessionNumber),
        had_stored_will: bool,
        claim_was_lost: bool,
        guard: Option<ResyncGuard>,
        reply: Reply,
    ) {
        let granted_epoch = match &reply {
            // A claim returns the will that it replaced, normally for the new owner to publish. Do
            // not publish it here: a reclaim continues the session and ends no connection.
            Reply::Claimed { epoch } | Reply::ClaimedWithPreviousWill { epoch, .. } => Some(*epoch),
            Reply::SessionClaimed(grant) => Some(grant.epoch),
            _ => None,
        };
        let will_was_returned = match &reply {
            Reply::ClaimedWithPreviousWill { .. } => true,
            Reply::SessionClaimed(grant) => grant.will.is_some(),
            _ => false,
        };
        let entry = self.sessions.get_mut(session);
        let Some(entry) = entry.filter(|entry| entry.session.number() == session_number) else {
            // The session ended during the reclaim.
            return self.finish_deferred_releases(session_number, granted_epoch);
        };
        entry.is_reclaiming = false;
        if let Reply::SessionClaimed(grant) = &reply
            && grant.previous_epoch != Some(entry.epoch)
        {
            // The claim of this persistent session did not replace this node's own: the session has
            // since been served by another node or has ended, so the local copy is stale. Undo the
            // claim to leave the cluster's copy as it was.
            let client = entry.session.client_id().clone();
            self.finish_deferred_releases(session_number, None);
            self.undo_claim(client, grant);
            self.end_taken_over_session(session);
            // The claim also added routes for the session's subscriptions.
            return self.drop_unused_routes(grant);
        }
        match reply {
            // The client has no owner: the cluster dropped this node's claim. Claim it afresh.
            Reply::Rejected(Rejection::ClaimLost { current: None }) => {
                // The rejected claim stored no will, so undo the change that `reclaim` made.
                entry.has_stored_will = had_stored_will;
                let epoch = Some(entry.epoch);
                self.finish_deferred_releases(session_number, epoch);
                self.reclaim(session, None, guard);
            }
            // The winning claim is no newer than the session's epoch: this node itself has claimed
            // the client again in the meantime, so the session stays.
            Reply::Rejected(Rejection::ClaimLost {
                current: Some(current_epoch),
            }) if current_epoch <= entry.epoch => {
                let epoch = Some(entry.epoch);
                self.finish_deferred_releases(session_number, epoch);
                self.propose_deferred_commands(session);
            }
            _ => match granted_epoch {
                Some(epoch) => {
                    entry.set_epoch(epoch);
                    self.finish_deferred_releases(session_number, granted_epoch);
                    // The claim marked the client as connected; correct that if it is not.
                    self.leave_session_after_reclaim(session);
                    // Under the new claim, restart the reads of the message log (the store of
                    // messages for persistent sessions) and propose the commands that were held
                    // back during the reclaim.
                    self.restart_log_reads(session);
                    self.propose_deferred_commands(session);
                    // A normal DISCONNECT may have cancelled the will in the meantime.
                    self.drop_cancelled_will(session);
                    // This node had stored a will, but the claim found none to replace: the cluster
                    // has published it.
                    let will_was_published = had_stored_will && !will_was_returned;
                    if will_was_published {
                        // The reclaim stored the will again. Remove it, so that it is not published
                        // twice.
                        self.drop_stored_will(session);
                    }
                    let entry = &self.sessions[session];
                    // The routes were lost with the claim, so a subscriber may have missed
                    // messages. Persistent sessions are not affected, because their QoS 1 and 2
                    // messages are in the message log.
                    let missed_messages =
                        claim_was_lost && entry.persistent.is_none() && entry.filters.len() > 0;
                    if will_was_published || missed_messages {
                        self.force_reconnect(session);
                    }
                }
                // Any other rejection: this node no longer owns the client.
                None => self.end_taken_over_session(session),
            },
        }
    }

    /// Reverts a persistent-session claim made for a stale local session. Drops the will that the
    /// claim stored, and publishes the will that the claim replaced.
    fn undo_claim(&mut self, client: ClientId, grant: &SessionGrant) {
        let epoch = grant.epoch;
        match grant.previous_epoch {
            // The claim created an empty session. Delete it, or the client would mistake it for its
            // old one.
            None => self.propose(Command::Release { client, epoch }, Continuation::Nothing),
            Some(_) => {
                let take_will = Command::TakeWill {
                    client: client.clone(),
                    epoch,
                };
                self.propose(take_will, Continuation::Nothing);
                // The claim marked the client as connected, which it is not.
                self.mark_session_offline(client, epoch);
            }
        }
        if let Some(will) = &grant.will {
            self.publish_previous_will(will);
        }
    }

    /// Disconnects a client whose claim the cluster dropped when this node's lease expired. If the
    /// client's will was published, reconnecting lets the client announce that it is alive. If the
    /// client has subscriptions, the disconnect warns it that it may have missed messages.
    fn force_reconnect(&mut self, session: SessionKey) {
        if self.sessions[session].connection.is_some() {
            let disconnect = DisconnectReason::new(ReasonCode::UseAnotherServer);
            let output = self.drive_session(session, Input::Disconnect(disconnect));
            self.on_session_output(session, output);
        }
    }

    /// Retries `item` after a delay. The item keeps its guard, so the resync stays unfinished.
    pub(super) fn schedule_resync_retry(&mut self, item: RetryItem) {
        if self.resync_retries.is_empty() {
            let retry_at = self.now.plus_millis(RESYNC_RETRY_DELAY_MS);
            self.deadlines.add(retry_at, Timer::ResyncRetry);
        }
        self.resync_retries.push(item);
    }

    pub(super) fn on_resync_retry_timer(&mut self) {
        for item in std::mem::take(&mut self.resync_retries) {
            match item {
                RetryItem::Client(session, session_number, guard) => {
                    let entry = self.sessions.get(session);
                    let entry = entry.filter(|entry| entry.session.number() == session_number);
                    match entry.map(|entry| entry.epoch) {
                        Some(epoch) => self.reclaim(session, Some(epoch), guard),
                        None => self.finish_deferred_releases(session_number, None),
                    }
                }
                RetryItem::Route(filter, guard) => self.resync_route(filter, guard),
                RetryItem::Unsubscription(unsubscription) => {
                    self.propose_unsubscribe(unsubscription);
                }
                RetryItem::Will(will) => self.request_will(*will),
            }
        }
    }
}

/// Builds the claim for a client without a persistent session, including its will if it has one.
pub(super) fn claim_command(
    client: ClientId,
    will: Option<Will>,
    expected_epoch: Option<Epoch>,
) -> Command {
    match will {
        Some(will) => Command::ClaimWithWill {
            client,
            will,
            expected_epoch,
        },
        None => Command::Claim {
            client,
            expected_epoch,
        },
    }
}
