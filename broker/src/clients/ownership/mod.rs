//! Keeps the clients of a reactor consistent with the ownership recorded in the cluster state.
//!
//! A node owns a client through a *claim*, and the claim with the highest epoch wins. This module
//! hands over the clients that another node asks for, and performs *resync*: claiming all local
//! clients and adding all routes again after the node rejoined or restored its view from a
//! snapshot. Claiming the client of an existing session again is a *reclaim*. A successful reclaim
//! gives the session a new epoch, so commands that must carry the epoch are deferred until the
//! reply arrives. A *grant* is the reply to a successful claim of a persistent session.
//!
//! `lifecycle` ends connections and sessions, and `releases` gives up their claims and wills.
//! `offline` chooses the offline sessions that are *unloaded*, that is, left to the cores.
//! `hangups` paces a mass disconnect.
//!
//! See `docs/design/client-ownership.md` for the protocol and its invariants.

mod hangups;
mod lifecycle;
mod offline;
mod releases;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

pub(crate) use hangups::{Hangup, Hangups};
pub(crate) use lifecycle::LifecycleHandler;
use offline::OfflineSessions;
use quorate_model::access::UserName;
use quorate_model::ids::{Epoch, Revision};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::{PreviousWill, Will, WillId};
use quorate_model::session::{SessionGrant, SessionRequest};
use quorate_model::state::Rebuild;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::DisconnectReason;
use releases::request_will;
pub(crate) use releases::{Releases, publish_previous_will, request_orphaned_will};

use crate::clients::presence;
use crate::internode::proposals::{Continuation, DueWill, Reclaim, ResyncGuard};
use crate::messaging::persistent::LogReader;
use crate::messaging::subscribe;
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::session::Sessions;
use crate::state::turn::{Effect, Timer, Turn};
use crate::util::Sweep;
use crate::util::handler;
use crate::util::ids::{SessionHandle, SessionKey};

#[derive(Debug, Default)]
pub(crate) struct Ownership {
    /// The clients with a claim or reclaim in flight.
    claims: BTreeMap<ClientId, ClaimsInFlight>,
    /// The requested handovers of connections whose publishes wait for a will that this node holds.
    postponed_handovers: BTreeMap<ClientId, Epoch>,
    /// Commands to propose again when the retry timer fires.
    retries: Vec<Retry>,
    offline: OfflineSessions,
    resync: Resync,
}

/// A resync queues the commands for this many session slots at a time, and goes on when they have
/// been submitted.
const RESYNC_ROUND_SLOTS: u32 = 256;

#[derive(Debug, Default)]
struct Resync {
    /// Present while sessions remain to be visited.
    guard: Option<ResyncGuard>,
    sweep: Sweep,
    /// The position in the proposal queue that the next round waits for.
    round_end: u64,
}

/// Notices and replies take different paths, so a notice can overtake the reply to the claim that
/// it concerns. It is then kept here until that reply has been handled.
#[derive(Debug, Default)]
struct ClaimsInFlight {
    /// At least 1: the entry is removed with the last reply.
    count: usize,
    handover_requested: Option<Epoch>,
    handover_completed: Option<Revision>,
    kicked: Option<Epoch>,
    /// The epoch of another node that has taken the client.
    taken_over: Option<Epoch>,
}

/// A command that was rejected or got no reply. Its guard keeps the resync unfinished.
#[derive(Debug)]
enum Retry {
    Client(SessionHandle, Option<ResyncGuard>),
    Route(TopicFilter, Option<ResyncGuard>),
    Will(DueWill),
    /// A will that was granted while the node was fenced. It counts as active meanwhile.
    PostponedWill(DueWill),
    WillRemoval(WillId),
}

impl Ownership {
    pub(crate) const fn is_resyncing(&self) -> bool {
        self.resync.guard.is_some()
    }

    pub(crate) fn has_due_resync(&self, shared: &Shared) -> bool {
        self.is_resyncing() && shared.proposals.has_submitted(self.resync.round_end)
    }

    pub(crate) fn begin_claim(&mut self, client: &ClientId) {
        self.claims.entry(client.clone()).or_default().count += 1;
    }

    /// The epoch of a kick that arrived while a claim was in flight, and may concern that claim.
    pub(crate) fn take_kick(&mut self, client: &ClientId) -> Option<Epoch> {
        self.claims.get_mut(client)?.kicked.take()
    }

    /// Records that the reply to a claim has been handled. Returns the epoch of a handover request
    /// that waited for it, which the caller must handle again.
    pub(crate) fn end_claim(&mut self, client: &ClientId) -> Option<Epoch> {
        let claims = self.claims.get_mut(client)?;
        let requested = claims.handover_requested.take();
        claims.count -= 1;
        if claims.count == 0 {
            self.claims.remove(client);
        }
        requested
    }

    /// The epoch of a handover request that waited for a will, which the caller must handle again.
    pub(crate) fn take_postponed_handover(&mut self, client: &ClientId) -> Option<Epoch> {
        self.postponed_handovers.remove(client)
    }

    pub(crate) fn record_handover(&mut self, client: &ClientId, revision: Revision) {
        if let Some(claims) = self.claims.get_mut(client) {
            claims.handover_completed = Some(revision);
        }
    }

    /// Whether another node has already replaced the claim that was granted at `epoch`.
    pub(crate) fn is_taken_over(&self, client: &ClientId, epoch: Epoch) -> bool {
        let claims = self.claims.get(client);
        claims.is_some_and(|claims| claims.taken_over > Some(epoch))
    }

    /// Whether the handover that a claim requested at `revision` has already completed.
    pub(crate) fn is_handed_over(&self, client: &ClientId, revision: Revision) -> bool {
        let claims = self.claims.get(client);
        claims.is_some_and(|claims| claims.handover_completed >= Some(revision))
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

    /// Handles another node's claim of `client` at `epoch`. The notice is stale if this node's own
    /// claim is at least as new.
    pub(crate) fn on_takeover(&mut self, client: &ClientId, epoch: Epoch) {
        if let Some(claims) = self.ownership.claims.get_mut(client) {
            claims.taken_over = claims.taken_over.max(Some(epoch));
        }
        if let Some(session) = self.sessions.find(client)
            && self.sessions[session].epoch < epoch
        {
            self.lifecycle_handler().end_taken_over_session(session);
        }
    }

    /// Gives up this node's claim at `epoch`, because the client has connected to another node.
    /// That node waits without a timeout for a `Release`, a `LeaveSession` or a newer claim.
    pub(crate) fn on_handover_requested(&mut self, client: ClientId, epoch: Epoch) {
        let session = self.sessions.find(&client);
        if let Some(session) = session.filter(|session| self.sessions[*session].epoch >= epoch) {
            if self.sessions[session].epoch == epoch {
                self.hand_over(session);
            }
        } else if let Some(claims) = self.ownership.claims.get_mut(&client) {
            claims.handover_requested = claims.handover_requested.max(Some(epoch));
        } else {
            // No connection uses the claim. Its release is under way, or a reply was lost.
            self.on_takeover(&client, epoch);
            self.abandon_claim(client, epoch);
        }
    }

    fn hand_over(&mut self, session: SessionKey) {
        let entry = &self.sessions[session];
        let reason = ReasonCode::SessionTakenOver;
        let connection = entry.connection;
        if connection.is_some_and(|key| self.connections.is_queued_behind_will(key)) {
            // Closing now would drop those packets, and the claim must wait for the will anyway.
            let client = entry.session.client_id().clone();
            self.ownership
                .postponed_handovers
                .insert(client, entry.epoch);
        } else if entry.persistent.is_none() {
            self.lifecycle_handler().end_session(session, reason);
        } else if entry.connection.is_some() {
            self.lifecycle_handler()
                .disconnect(session, DisconnectReason::new(reason));
        } else {
            // The first report of the disconnect may have failed.
            self.log_reader
                .go_offline(session, self.sessions, self.turn);
        }
    }

    /// Disconnects a client whose session the cluster has ended, and discards the local copy,
    /// unless the client has reconnected since. Each connection after `epoch` has a higher one.
    pub(crate) fn on_kicked(&mut self, client: &ClientId, epoch: Epoch) {
        if let Some(claims) = self.ownership.claims.get_mut(client) {
            claims.kicked = claims.kicked.max(Some(epoch));
        }
        if let Some(session) = self.sessions.find(client)
            && self.sessions[session].epoch <= epoch
        {
            self.lifecycle_handler()
                .end_session(session, ReasonCode::AdministrativeAction);
        }
    }

    /// Claims all local clients and adds all routes again, because the cluster may have dropped
    /// them or given the clients to other nodes.
    /// A node requests another resync only after giving up on the last, which this one replaces.
    pub(crate) fn resync(&mut self, guard: ResyncGuard) {
        let resync = &mut self.ownership.resync;
        resync.guard = Some(guard);
        resync.sweep.restart(self.sessions.slot_count());
        resync.round_end = 0;
        self.advance_resync();
    }

    /// Starts the next round, if one is due.
    pub(crate) fn advance_resync(&mut self) {
        let is_due = self.ownership.has_due_resync(self.shared);
        let resync = &mut self.ownership.resync;
        let Some(guard) = resync.guard.take_if(|_| is_due) else {
            return;
        };
        resync.sweep.start_turn(RESYNC_ROUND_SLOTS);
        // Retry the queued commands for wills first. Each names the epoch that stored the will, and
        // a new claim of the same client would replace that will.
        for retry in mem::take(&mut self.ownership.retries) {
            match retry {
                Retry::Will(will) => request_will(will, self.turn),
                Retry::WillRemoval(id) => self.turn.remove_will(id),
                other => self.ownership.retries.push(other),
            }
        }
        let mut routes = BTreeSet::<TopicFilter>::new();
        while let Some(session) = self.ownership.resync.sweep.next_slot().map(SessionKey) {
            let Some(epoch) = self.sessions.get(session).map(|entry| entry.epoch) else {
                continue;
            };
            self.reclaim(session, Some(epoch), Some(guard.clone()));
            routes.extend(self.sessions[session].filters.iter().cloned());
        }
        for filter in routes {
            subscribe::resync_route(filter, Some(guard.clone()), self.shared, self.turn);
        }
        let resync = &mut self.ownership.resync;
        resync.round_end = self.shared.proposals.end_position();
        resync.guard = resync.sweep.is_active().then_some(guard);
    }

    /// Claims the client of an existing session again, storing its current will with the claim. The
    /// claim is a compare-and-set: it succeeds only if the client's current epoch is
    /// `expected_epoch`. Pass `None` if the cluster has dropped this node's claim, so that the
    /// client has no owner. `guard` is `None` unless the reclaim is part of a resync.
    pub(crate) fn reclaim(
        &mut self,
        key: SessionKey,
        expected_epoch: Option<Epoch>,
        guard: Option<ResyncGuard>,
    ) {
        let session = self.sessions.handle(key);
        let entry = &mut self.sessions[key];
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
                client: client.clone(),
                request: SessionRequest {
                    expected: expected_epoch,
                    clean_start: false,
                    expiry_s: entry.session.session_expiry_s(),
                    user,
                    adopts_anonymous: false,
                    will,
                    cursors: self.shared.log.end_cursors().unwrap_or_default(),
                    has_local_state: true,
                },
            },
            None => claim_command(client.clone(), user, false, will, expected_epoch),
        };
        let was_lost = expected_epoch.is_none();
        self.ownership.begin_claim(&client);
        let reclaim = Reclaim {
            session,
            client,
            epoch: entry.epoch,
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
        let session = reclaim.session.key;
        let number = reclaim.session.number;
        let granted_epoch = granted_epoch(&reply);
        let Some(entry) = self.sessions.resolve_mut(reclaim.session) else {
            // The session ended during the reclaim.
            settle_replaced_will(&reclaim, &reply, self.turn);
            return self.releases.finish(number, granted_epoch, self.turn);
        };
        entry.is_reclaiming = false;
        if let Reply::SessionClaimed(grant) | Reply::SessionResumed(grant, ..) = &reply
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
        // A recovery gives every session a new epoch. Another claim would only be undone as above,
        // and that would start the expiry interval of an offline session again.
        let is_obsolete = entry.connection.is_none()
            && entry.persistent.is_some()
            && precedes_recovery(entry.epoch, self.shared);
        match reply {
            // The client has no owner: the cluster dropped this node's claim. Claim it afresh.
            Reply::Rejected(Rejection::ClaimLost { current: None }) if !is_obsolete => {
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
                // Another node owns the client or is publishing its will, or the copy is obsolete.
                None => {
                    self.releases.finish(number, None, self.turn);
                    self.lifecycle_handler().end_taken_over_session(session);
                }
            },
        }
    }

    /// Continues a session under the epoch of its reclaim.
    fn on_reclaimed(&mut self, reclaim: &Reclaim, reply: &Reply) {
        let session = reclaim.session.key;
        settle_replaced_will(reclaim, reply, self.turn);
        // Every claim marks the client as connected; correct that if it is not.
        self.log_reader
            .go_offline(session, self.sessions, self.turn);
        self.log_reader.restart(session, self.sessions, self.shared);
        self.propose_deferred_commands(session);
        let entry = &mut self.sessions[session];
        // A normal DISCONNECT may have cancelled the will in the meantime.
        entry.drop_cancelled_will(self.turn);
        // This node had stored a will, but the claim found none to replace: the cluster
        // has published it.
        let will_was_published = reclaim.had_stored_will && previous_will(reply).is_none();
        if will_was_published {
            // The reclaim stored the will again. Remove it, so that it is not published
            // twice.
            entry.drop_stored_will(self.turn);
        }
        // While it had no claim, a clean session may have missed messages, or been taken over by a
        // connection that has since ended. A persistent session reads from the message log, and its
        // grant reveals a takeover.
        let is_stale = reclaim.was_lost && entry.persistent.is_none();
        if will_was_published || is_stale {
            // Reconnecting lets the client announce that it is alive, and the disconnect warns it
            // that it may have missed messages.
            let reason = DisconnectReason::new(ReasonCode::UseAnotherServer);
            self.lifecycle_handler().disconnect(session, reason);
        } else if entry.connection.is_some() {
            presence::announce_connected(entry, false, self.shared, self.turn);
        }
    }

    /// Proposes the commands deferred during a reclaim, updated to the session's current epoch.
    fn propose_deferred_commands(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        assert!(!entry.is_reclaiming, "the epoch is about to change");
        let current_epoch = entry.epoch;
        let is_connected = entry.connection.is_some();
        for (mut command, continuation) in entry.take_deferred_commands() {
            match &mut command {
                // The client has reconnected in the meantime, so do not mark the session offline.
                Command::LeaveSession { .. } if is_connected => continue,
                Command::Subscribe { request, .. } => request.epoch = current_epoch,
                Command::Unsubscribe { epoch, .. }
                | Command::LeaveSession { epoch, .. }
                | Command::ReleaseRetainedId { epoch, .. } => {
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
                self.turn
                    .remove_will(WillId::of_client(client.clone(), epoch));
                // The claim marked the client as connected, which it is not.
                self.abandon_claim(client, epoch);
            }
        }
    }

    /// Gives up a claim that no connection will use, and leaves any session offline.
    pub(crate) fn abandon_claim(&mut self, client: ClientId, epoch: Epoch) {
        let leave = Command::LeaveSession {
            client,
            epoch,
            // Also give up ownership. The expiry interval from the claim applies.
            expiry_s: None,
        };
        self.turn.propose(leave, Continuation::Nothing);
    }

    /// Records that the client of a session has disconnected.
    pub(crate) fn on_offline(&mut self, session: SessionHandle) {
        let entry = &self.sessions[session.key];
        if entry.persistent.is_some() {
            let offline = &mut self.ownership.offline;
            let limit = offline::limit(self.shared);
            offline.push((session, entry.connect_seq), limit, self.turn);
        }
    }

    /// Queues an offline session whose backlog is growing for unloading, if it is ready for that.
    pub(crate) fn on_offline_backlog(&mut self, session: SessionHandle) {
        let entry = self.sessions.resolve(session);
        if let Some(entry) = entry.filter(|entry| offline::is_fully_stored(entry)) {
            let offline = &mut self.ownership.offline;
            let limit = offline::limit(self.shared);
            offline.push_backlogged((session, entry.connect_seq), limit, self.turn);
        }
    }

    /// Gives up some of the sessions that have a backlog or have been offline longest. The cores
    /// keep them, and the next node to serve one loads it from there.
    pub(crate) fn unload_offline_sessions(&mut self) {
        let limit = offline::limit(self.shared);
        let mut filters_left = offline::MAX_FILTERS_PER_TIMER;
        for disconnect in self.ownership.offline.take_backlogged() {
            // A session that stays is queued again if its backlog keeps growing.
            self.try_unload(disconnect, &mut filters_left);
        }
        for disconnect in self.ownership.offline.take_excess(limit, self.turn) {
            if !self.try_unload(disconnect, &mut filters_left) {
                self.ownership.offline.push(disconnect, limit, self.turn);
            }
        }
    }

    /// Returns false if the session is still offline and in memory.
    fn try_unload(&mut self, disconnect: offline::Disconnect, filters_left: &mut usize) -> bool {
        let (session, connect_seq) = disconnect;
        let entry = self.sessions.resolve(session);
        let Some(entry) = entry.filter(|entry| entry.connect_seq == connect_seq) else {
            return true;
        };
        let client = entry.session.client_id().clone();
        let epoch = entry.epoch;
        let is_ready = offline::is_fully_stored(entry)
            && !self.ownership.claims.contains_key(&client)
            && !self.turn.is_fenced();
        if !is_ready || *filters_left == 0 {
            return false;
        }
        *filters_left = filters_left.saturating_sub(entry.filters.len());
        self.lifecycle_handler().forget(session.key);
        self.abandon_claim(client, epoch);
        true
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
            Some(Reply::Rejected(Rejection::NoRoomForEvent)) => {
                self.turn.emit(Effect::PublishEvent(will.will.message));
            }
            Some(Reply::Rejected(rejection)) => {
                let client = will.will.client.as_str();
                tracing::debug!(?client, %rejection, "will not published: request rejected");
                if !self.releases.is_will_active(&will.id()) {
                    self.end_will(&will.id());
                }
            }
            Some(_) => self.turn.emit(Effect::PublishWill(will)),
            None => {
                self.releases.expect_will(will.id());
                self.retry_later(Retry::Will(will));
            }
        }
    }

    /// Requests the will again. Another node may have taken it if this one was suspended.
    pub(crate) fn on_will_failed(&mut self, id: &WillId) {
        if let Some(will) = self.releases.suspend_will(id) {
            self.retry_later(Retry::Will(will));
        }
    }

    /// Keeps a will that was granted to this fenced node until its lease returns. The leader's next
    /// offer could come seconds later, and the client cannot connect elsewhere until then.
    pub(crate) fn postpone_will(&mut self, will: DueWill) {
        if self.releases.begin_will(will.id()) {
            self.retry_later(Retry::PostponedWill(will));
        }
    }

    /// `reply` is `None` if the outcome is unknown, and the removal is then retried later.
    pub(crate) fn on_will_removed(&mut self, id: WillId, reply: Option<&Reply>) {
        if reply.is_none() {
            self.retry_later(Retry::WillRemoval(id));
        } else {
            self.end_will(&id);
        }
    }

    /// Resumes what waited for a will: the close of its connection, the publishes of the client's
    /// next one, and the takeovers of that.
    fn end_will(&mut self, id: &WillId) {
        if let Some(connection) = self.releases.end_will(id) {
            self.connections.close(connection, self.turn);
        }
        if self.releases.holds_will_of(&id.client) {
            return;
        }
        if let Some(session) = self.sessions.find(&id.client)
            && let Some(connection) = self.sessions[session].connection
        {
            self.connections.set_awaits_will(connection, false);
        }
        self.turn.emit(Effect::ResumeTakeovers(id.client.clone()));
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
                        Some(epoch) => {
                            // Take a will that has fallen due, or the reclaim would replace it.
                            self.releases.finish(session.number, Some(epoch), self.turn);
                            self.reclaim(session.key, Some(epoch), guard);
                        }
                        None => self.releases.finish(session.number, None, self.turn),
                    }
                }
                Retry::Route(filter, guard) => {
                    subscribe::resync_route(filter, guard, self.shared, self.turn);
                }
                Retry::Will(will) => request_will(will, self.turn),
                Retry::PostponedWill(_) if self.turn.is_fenced() => self.retry_later(retry),
                Retry::PostponedWill(will) => {
                    // Another node may have taken the will while this one was suspended.
                    self.releases.suspend_will(&will.id());
                    request_will(will, self.turn);
                }
                Retry::WillRemoval(id) => self.turn.remove_will(id),
            }
        }
    }
}

/// Disposes of the will that a reclaim has taken. The session's own will is discarded, because the
/// reclaim has stored it again. Any other belongs to a connection that has ended.
fn settle_replaced_will(reclaim: &Reclaim, reply: &Reply, turn: &mut Turn) {
    match previous_will(reply) {
        Some(will) if will.epoch == reclaim.epoch => {
            turn.remove_will(WillId::of_client(reclaim.client.clone(), will.epoch));
        }
        Some(will) => publish_previous_will(&reclaim.client, will, turn),
        None => {}
    }
}

fn precedes_recovery(epoch: Epoch, shared: &Shared) -> bool {
    let mut revision = Revision::default();
    shared.control.view(&mut |view| revision = view.revision());
    Rebuild::lies_between(epoch.revision().get(), revision.get())
}

fn previous_will(reply: &Reply) -> Option<&PreviousWill> {
    match reply {
        Reply::ClaimedWithPreviousWill { will, .. } => Some(will),
        Reply::SessionClaimed(grant) | Reply::SessionResumed(grant, ..) => grant.will.as_ref(),
        _ => None,
    }
}

/// The epoch of the claim that `reply` grants, if it grants one.
pub(crate) fn granted_epoch(reply: &Reply) -> Option<Epoch> {
    match reply {
        Reply::Claimed { epoch } | Reply::ClaimedWithPreviousWill { epoch, .. } => Some(*epoch),
        Reply::SessionClaimed(grant) | Reply::SessionResumed(grant, ..) => Some(grant.epoch),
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
    use crate::runtime::fixture::{Fixture, epoch};

    fn run(
        fixture: &mut Fixture,
        ownership: &mut Ownership,
        operation: impl FnOnce(&mut OwnershipHandler<'_>),
    ) {
        operation(&mut OwnershipHandler {
            shared: &fixture.shared,
            turn: &mut fixture.turn,
            connections: &mut fixture.connections,
            sessions: &mut fixture.sessions,
            log_reader: &mut LogReader::default(),
            releases: &mut Releases::default(),
            ownership,
        });
    }

    #[test]
    fn only_a_newer_remote_claim_ends_the_session() {
        let mut fixture = Fixture::new();
        let mut ownership = Ownership::default();
        let session = fixture.session("a");
        let client = fixture.sessions[session].session.client_id().clone();
        for (remote, is_newer) in [(epoch(1), false), (epoch(2), true)] {
            run(&mut fixture, &mut ownership, |handler| {
                handler.on_takeover(&client, remote);
            });
            assert_eq!(fixture.sessions.find(&client).is_none(), is_newer);
        }
        let epoch = epoch(1);
        assert_eq!(fixture.proposed(), [Command::Release { client, epoch }]);
    }

    #[test]
    fn handover_request_waits_for_the_reply_that_it_overtook() {
        let mut fixture = Fixture::new();
        let mut ownership = Ownership::default();
        let client = ClientId::new("a").unwrap();
        let epoch = epoch(2);
        ownership.begin_claim(&client);
        run(&mut fixture, &mut ownership, |handler| {
            handler.on_handover_requested(client.clone(), epoch);
        });
        assert!(fixture.proposed().is_empty());
        assert_eq!(ownership.end_claim(&client), Some(epoch));

        // The reply has left no session, so the claim is abandoned.
        run(&mut fixture, &mut ownership, |handler| {
            handler.on_handover_requested(client.clone(), epoch);
        });
        let leave = Command::LeaveSession {
            client,
            epoch,
            expiry_s: None,
        };
        assert_eq!(fixture.proposed(), [leave]);
    }

    #[test]
    fn kick_is_kept_for_the_reply_that_it_overtook() {
        let mut fixture = Fixture::new();
        let mut ownership = Ownership::default();
        let client = ClientId::new("a").unwrap();
        ownership.begin_claim(&client);
        run(&mut fixture, &mut ownership, |handler| {
            handler.on_kicked(&client, epoch(2));
        });
        assert_eq!(ownership.take_kick(&client), Some(epoch(2)));
    }

    #[test]
    fn early_completion_answers_only_earlier_claims() {
        let mut ownership = Ownership::default();
        let client = ClientId::new("a").unwrap();
        ownership.begin_claim(&client);
        assert!(!ownership.is_handed_over(&client, Revision::new(4)));
        ownership.record_handover(&client, Revision::new(5));
        assert!(ownership.is_handed_over(&client, Revision::new(4)));
        assert!(!ownership.is_handed_over(&client, Revision::new(6)));
    }
}
