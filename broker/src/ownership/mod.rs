//! Keeps the clients of a reactor consistent with the ownership recorded in the cluster state.
//!
//! A node owns a client through a *claim*, and the claim with the highest epoch wins. This module
//! ends the sessions that another node has claimed, and performs *resync*: claiming all local
//! clients and adding all routes again after the node rejoined or restored its view from a
//! snapshot. Claiming the client of an existing session again is a *reclaim*. A successful reclaim
//! gives the session a new epoch, so commands that must carry the epoch are deferred until the
//! reply arrives. A *grant* is the reply to a successful claim of a persistent session.
//!
//! `lifecycle` ends connections and sessions, and `releases` gives up their claims and wills.

mod lifecycle;
mod releases;

use std::collections::{BTreeSet, VecDeque};
use std::mem;

pub(crate) use lifecycle::LifecycleHandler;
use quorate_model::access::UserName;
use quorate_model::ids::Epoch;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will;
use quorate_model::session::{SessionGrant, SessionRequest};
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::DisconnectReason;
use releases::request_will;
pub(crate) use releases::{Releases, publish_previous_will, request_orphaned_will};

use crate::connection::Connections;
use crate::ids::{SessionHandle, SessionKey};
use crate::persistent::LogReader;
use crate::proposals::{Continuation, DueWill, Reclaim, ResyncGuard};
use crate::session::Sessions;
use crate::shared::Shared;
use crate::subscribe;
use crate::turn::{Effect, Timer, Turn};
use crate::util::handler;

/// Number of takeovers remembered for comparison with local claims that are still in flight.
const MAX_RECENT_TAKEOVERS: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct Ownership {
    /// Clients recently claimed by other nodes, each with the epoch of that claim. Used to detect
    /// that one of this node's claims was superseded before its reply arrived.
    recent_takeovers: VecDeque<(ClientId, Epoch)>,
    /// Commands to propose again when the retry timer fires.
    retries: Vec<Retry>,
}

/// A command that was rejected or got no reply. Its guard keeps the resync unfinished.
#[derive(Debug)]
enum Retry {
    Client(SessionHandle, Option<ResyncGuard>),
    Route(TopicFilter, Option<ResyncGuard>),
    Will(DueWill),
}

impl Ownership {
    fn record_takeover(&mut self, client: ClientId, epoch: Epoch) {
        if self.recent_takeovers.len() >= MAX_RECENT_TAKEOVERS {
            self.recent_takeovers.pop_front();
        }
        self.recent_takeovers.push_back((client, epoch));
    }

    /// Whether another node has claimed the client after `epoch`.
    pub(crate) fn has_newer_remote_claim(&self, client: &ClientId, epoch: Epoch) -> bool {
        let is_newer_claim = |(claimed_client, claim_epoch): &(ClientId, Epoch)| {
            claimed_client == client && epoch < *claim_epoch
        };
        self.recent_takeovers.iter().any(is_newer_claim)
    }
}

pub(crate) struct OwnershipHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) log_reader: &'a mut LogReader,
    pub(crate) releases: &'a mut Releases,
    pub(crate) ownership: &'a mut Ownership,
}

impl OwnershipHandler<'_> {
    fn lifecycle_handler(&mut self) -> LifecycleHandler<'_> {
        handler!(self => LifecycleHandler {
            shared, turn, connections, sessions, log_reader, releases
        })
    }

    /// Handles another node's claim of `client` at `epoch`.
    pub(crate) fn on_takeover(&mut self, client: ClientId, epoch: Epoch) {
        if let Some(session) = self.sessions.find(&client) {
            // This node's own claim is at least as new, so the notice is stale.
            if self.sessions[session].epoch >= epoch {
                return;
            }
            self.lifecycle_handler().end_taken_over_session(session);
        }
        // Remember the takeover: an older claim by this node may still be awaiting its reply.
        self.ownership.record_takeover(client, epoch);
    }

    /// Disconnects a client that has connected to another node, which now waits for the session.
    /// The request is stale, and ignored, if this node has claimed the session again since `epoch`.
    pub(crate) fn on_handover_requested(&mut self, client: &ClientId, epoch: Epoch) {
        if let Some(session) = self.sessions.find(client)
            && self.sessions[session].epoch <= epoch
        {
            let reason = DisconnectReason::new(ReasonCode::SessionTakenOver);
            self.lifecycle_handler().disconnect(session, reason);
        }
    }

    /// Disconnects a kicked client and discards its session, even a persistent one, unless the
    /// client has reconnected since the kick was issued. `epoch` identifies the connection that was
    /// kicked; each later connection of the client has a higher epoch.
    pub(crate) fn on_kicked(&mut self, client: &ClientId, epoch: Epoch) {
        if let Some(session) = self.sessions.find(client)
            && self.sessions[session].epoch <= epoch
        {
            self.lifecycle_handler()
                .end_session(session, ReasonCode::AdministrativeAction);
        }
    }

    /// Claims all local clients and adds all routes again, because the cluster may have dropped
    /// them or given the clients to other nodes.
    pub(crate) fn resync(&mut self, guard: &ResyncGuard) {
        // Retry the queued requests to publish wills first. Each names the epoch that stored the
        // will, and a new claim of the same client would discard that will.
        for retry in mem::take(&mut self.ownership.retries) {
            match retry {
                Retry::Will(will) => request_will(will, self.turn),
                other => self.ownership.retries.push(other),
            }
        }
        let mut routes = BTreeSet::<TopicFilter>::new();
        for SessionHandle { key: session, .. } in self.sessions.handles() {
            let epoch = self.sessions[session].epoch;
            self.reclaim(session, Some(epoch), Some(guard.clone()));
            routes.extend(self.sessions[session].filters.iter().cloned());
        }
        for filter in routes {
            subscribe::resync_route(filter, Some(guard.clone()), self.shared, self.turn);
        }
    }

    /// Claims the client of an existing session again, storing its current will with the claim. The
    /// claim is a compare-and-set: it succeeds only if the client's current epoch is
    /// `expected_epoch`. Pass `None` if the cluster has dropped this node's claim, so that the
    /// client has no owner. `guard` is `None` unless the reclaim is part of a resync.
    pub(crate) fn reclaim(
        &mut self,
        session: SessionKey,
        expected_epoch: Option<Epoch>,
        guard: Option<ResyncGuard>,
    ) {
        let (session, entry) = (self.sessions.handle(session), &mut self.sessions[session]);
        let state = &entry.session;
        let client = state.client_id().clone();
        let will = state.will();
        let identity = entry.access.identity();
        let will = will.map(|will| identity.stored_will(&client, will, state.session_expiry_s()));
        let user = identity.user().cloned();
        entry.is_reclaiming = true;
        let had_stored_will = mem::replace(&mut entry.has_stored_will, will.is_some());
        let command = match entry.persistent {
            Some(_) => Command::ClaimSession {
                client,
                request: SessionRequest {
                    expected: expected_epoch,
                    clean_start: false,
                    expiry_s: entry.session.session_expiry_s(),
                    user,
                    adopts_anonymous: false,
                    will,
                    cursors: self.shared.log.end_cursors().unwrap_or_default(),
                    has_local_state: true,
                    force_takeover: true,
                },
            },
            None => claim_command(client, user, false, will, expected_epoch),
        };
        let was_lost = expected_epoch.is_none();
        let reclaim = Reclaim {
            session,
            had_stored_will,
            was_lost,
            guard,
        };
        self.turn.propose(command, Continuation::Reclaim(reclaim));
    }

    /// Handles the reply to `reclaim`, which is `None` if the outcome is unknown.
    ///
    /// If the client disconnected during the reclaim, publishing its will and releasing its claim
    /// had to wait for the new epoch; `Releases::finish` does both.
    pub(crate) fn on_reclaim_result(&mut self, reclaim: Reclaim, reply: Option<Reply>) {
        let Some(reply) = reply else {
            return self.retry_later(Retry::Client(reclaim.session, reclaim.guard));
        };
        let (session, number) = (reclaim.session.key, reclaim.session.number);
        let granted_epoch = granted_epoch(&reply);
        let Some(entry) = self.sessions.resolve_mut(reclaim.session) else {
            // The session ended during the reclaim.
            return self.releases.finish(number, granted_epoch, self.turn);
        };
        entry.is_reclaiming = false;
        if let Reply::SessionClaimed(grant) = &reply
            && grant.previous_epoch != Some(entry.epoch)
        {
            // The claim of this persistent session did not replace this node's own: the session has
            // since been served by another node or has ended, so the local copy is stale. Undo the
            // claim to leave the cluster's copy as it was.
            let client = entry.session.client_id().clone();
            self.releases.finish(number, None, self.turn);
            self.undo_claim(client, grant);
            self.lifecycle_handler().end_taken_over_session(session);
            // The claim also added routes for the session's subscriptions.
            return subscribe::drop_unused_routes(grant, self.shared, self.turn);
        }
        match reply {
            // The client has no owner: the cluster dropped this node's claim. Claim it afresh.
            Reply::Rejected(Rejection::ClaimLost { current: None }) => {
                // The rejected claim stored no will, so undo the change that `reclaim` made.
                entry.has_stored_will = reclaim.had_stored_will;
                let epoch = Some(entry.epoch);
                self.releases.finish(number, epoch, self.turn);
                self.reclaim(session, None, reclaim.guard);
            }
            // The winning claim is no newer than the session's epoch: this node itself has claimed
            // the client again in the meantime, so the session stays.
            Reply::Rejected(Rejection::ClaimLost {
                current: Some(current_epoch),
            }) if current_epoch <= entry.epoch => {
                let epoch = Some(entry.epoch);
                self.releases.finish(number, epoch, self.turn);
                self.propose_deferred_commands(session);
            }
            _ => match granted_epoch {
                Some(epoch) => {
                    entry.set_epoch(epoch);
                    self.releases.finish(number, granted_epoch, self.turn);
                    self.on_reclaimed(&reclaim, &reply);
                }
                // Any other rejection: this node no longer owns the client.
                None => self.lifecycle_handler().end_taken_over_session(session),
            },
        }
    }

    /// Continues a session under the epoch of its reclaim.
    fn on_reclaimed(&mut self, reclaim: &Reclaim, reply: &Reply) {
        let session = reclaim.session.key;
        // Every claim marks the client as connected; correct that if it is not.
        self.log_reader
            .go_offline(session, self.sessions, self.turn);
        self.log_reader.restart(session, self.sessions, self.shared);
        self.propose_deferred_commands(session);
        let entry = &mut self.sessions[session];
        // A normal DISCONNECT may have cancelled the will in the meantime.
        entry.drop_cancelled_will(self.turn);
        // A claim returns the will that it replaced, normally for the new owner to publish. Do not
        // publish it here: a reclaim continues the session and ends no connection.
        let will_was_returned = match reply {
            Reply::ClaimedWithPreviousWill { .. } => true,
            Reply::SessionClaimed(grant) => grant.will.is_some(),
            _ => false,
        };
        // This node had stored a will, but the claim found none to replace: the cluster
        // has published it.
        let will_was_published = reclaim.had_stored_will && !will_was_returned;
        if will_was_published {
            // The reclaim stored the will again. Remove it, so that it is not published
            // twice.
            entry.drop_stored_will(self.turn);
        }
        // The routes were lost with the claim, so a subscriber may have missed messages. Persistent
        // sessions are not affected, because their QoS 1 and 2 messages are in the message log.
        let missed_messages =
            reclaim.was_lost && entry.persistent.is_none() && entry.filters.len() > 0;
        if will_was_published || missed_messages {
            // Reconnecting lets the client announce that it is alive, and the disconnect warns it
            // that it may have missed messages.
            let reason = DisconnectReason::new(ReasonCode::UseAnotherServer);
            self.lifecycle_handler().disconnect(session, reason);
        }
    }

    /// Proposes the commands deferred during a reclaim, updated to the session's current epoch.
    fn propose_deferred_commands(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        let (current_epoch, is_connected) = (entry.epoch, entry.connection.is_some());
        for (mut command, continuation) in entry.take_deferred_commands() {
            match &mut command {
                // The client has reconnected in the meantime, so do not mark the session offline.
                Command::LeaveSession { .. } if is_connected => continue,
                Command::Subscribe { request, .. } => request.epoch = current_epoch,
                Command::Unsubscribe { epoch, .. } | Command::LeaveSession { epoch, .. } => {
                    *epoch = current_epoch;
                }
                other => panic!("unexpected deferred command: {other:?}"),
            }
            self.turn.propose(command, continuation);
        }
    }

    /// Reverts a persistent-session claim made for a stale local session. Drops the will that the
    /// claim stored, and publishes the will that the claim replaced.
    fn undo_claim(&mut self, client: ClientId, grant: &SessionGrant) {
        let epoch = grant.epoch;
        if let Some(will) = &grant.will {
            publish_previous_will(&client, will, self.turn);
        }
        match grant.previous_epoch {
            // The claim created an empty session. Delete it, or the client would mistake it for its
            // old one.
            None => self
                .turn
                .propose(Command::Release { client, epoch }, Continuation::Nothing),
            Some(_) => {
                let take_will = Command::TakeWill {
                    client: client.clone(),
                    epoch,
                };
                self.turn.propose(take_will, Continuation::Nothing);
                // The claim marked the client as connected, which it is not.
                self.mark_session_offline(client, epoch);
            }
        }
    }

    /// Marks a claimed session as offline again because no connection will use it.
    pub(crate) fn mark_session_offline(&mut self, client: ClientId, epoch: Epoch) {
        let leave = Command::LeaveSession {
            client,
            epoch,
            // Also give up ownership. The expiry interval from the claim applies.
            expiry_s: None,
        };
        self.turn.propose(leave, Continuation::Nothing);
    }

    /// Handles the result of adding a route for which no SUBSCRIBE waits.
    pub(crate) fn on_route_result(
        &mut self,
        filter: TopicFilter,
        guard: Option<ResyncGuard>,
        reply: Option<&Reply>,
    ) {
        // While a route is marked as pending, new subscriptions to its filter do not rely
        // on it. Clear the mark, whatever the result.
        self.shared.proposals.clear_pending_route(&filter);
        match reply {
            None => self.retry_later(Retry::Route(filter, guard)),
            // The cluster has no capacity for the route, so the resync does not wait for it.
            Some(Reply::Rejected(_)) => self.retry_later(Retry::Route(filter, None)),
            Some(_) => {}
        }
    }

    /// Publishes the will if the cluster granted it. `reply` is `None` if the outcome is unknown,
    /// and the request is then retried later.
    pub(crate) fn on_will_result(&mut self, will: DueWill, reply: Option<&Reply>) {
        match reply {
            Some(Reply::Rejected(rejection)) => {
                let client = &will.will.client;
                tracing::debug!(%client, %rejection, "will not published: request rejected");
            }
            Some(_) => self.turn.emit(Effect::PublishWill(will.will)),
            None => self.retry_later(Retry::Will(will)),
        }
    }

    fn retry_later(&mut self, retry: Retry) {
        self.turn
            .retry_later(&mut self.ownership.retries, retry, Timer::ResyncRetry);
    }

    pub(crate) fn on_retry_timer(&mut self) {
        for retry in mem::take(&mut self.ownership.retries) {
            match retry {
                Retry::Client(session, guard) => {
                    match self.sessions.resolve(session).map(|entry| entry.epoch) {
                        Some(epoch) => self.reclaim(session.key, Some(epoch), guard),
                        None => self.releases.finish(session.number, None, self.turn),
                    }
                }
                Retry::Route(filter, guard) => {
                    subscribe::resync_route(filter, guard, self.shared, self.turn);
                }
                Retry::Will(will) => request_will(will, self.turn),
            }
        }
    }
}

/// The epoch of the claim that `reply` grants, if it grants one.
pub(crate) fn granted_epoch(reply: &Reply) -> Option<Epoch> {
    match reply {
        Reply::Claimed { epoch } | Reply::ClaimedWithPreviousWill { epoch, .. } => Some(*epoch),
        Reply::SessionClaimed(grant) => Some(grant.epoch),
        _ => None,
    }
}

/// Builds the claim for a client without a persistent session, including its will if it has one.
pub(crate) fn claim_command(
    client: ClientId,
    user: Option<UserName>,
    adopts_anonymous: bool,
    will: Option<Will>,
    expected_epoch: Option<Epoch>,
) -> Command {
    match will {
        // Only this command names a user. With these values, it creates no session.
        _ if user.is_some() => Command::ClaimSession {
            client,
            request: SessionRequest {
                expected: expected_epoch,
                clean_start: true,
                expiry_s: 0,
                user,
                adopts_anonymous,
                will,
                cursors: Vec::new(),
                has_local_state: false,
                force_takeover: false,
            },
        },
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, epoch};

    #[test]
    fn only_a_newer_remote_claim_ends_the_session_and_is_remembered() {
        let (mut fixture, mut ownership) = (Fixture::new(), Ownership::default());
        let session = fixture.session("a");
        let client = fixture.sessions[session].session.client_id().clone();
        for (remote, is_newer) in [(epoch(1), false), (epoch(2), true)] {
            OwnershipHandler {
                shared: &fixture.shared,
                turn: &mut fixture.turn,
                connections: &mut fixture.connections,
                sessions: &mut fixture.sessions,
                log_reader: &mut LogReader::default(),
                releases: &mut Releases::default(),
                ownership: &mut ownership,
            }
            .on_takeover(client.clone(), remote);
            assert_eq!(fixture.sessions.find(&client).is_none(), is_newer);
            assert_eq!(
                ownership.has_newer_remote_claim(&client, epoch(1)),
                is_newer
            );
        }
        let epoch = epoch(1);
        assert_eq!(fixture.proposed(), [Command::Release { client, epoch }]);
    }
}
