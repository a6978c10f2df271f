//! Claims persistent sessions for connecting clients and restores them on a reactor (a broker
//! thread with its own connections and sessions).
//!
//! A persistent session is stored in the Raft-replicated cluster state. Its messages are kept in
//! the *message log*, a separate replicated log that is split into shards. A *claim* is the command
//! that makes this node the session's owner under a new, higher *epoch*, and the cluster's reply,
//! the *grant*, carries the stored session. A *reclaim* repeats the claim for a session that the
//! node already serves, for example after the node has rejoined the cluster.
//!
//! If the client is still connected to another node, that node first gets `HANDOVER_TIMEOUT_MS` for
//! a *handover*: it saves the session's progress as a checkpoint, from which this node resumes.
//!
//! A subscription is *logged* if it is served from the message log. Any other is *live*: it gets
//! messages as they are published, and needs a *route*, which makes other nodes forward the
//! filter's messages to this node.
//!
//! `self.shared.log` is the whole node's state for the message log, and `self.log` is this
//! reactor's. In an entry of `self.sessions`, the `session` field is the MQTT state machine, and
//! `persistent` tracks log reads and checkpoints. `propose` submits a command to Raft, with a
//! `Continuation` that says what to do with the reply.

use std::num::NonZeroU32;

use quorate_model::ids::Epoch;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will;
use quorate_model::session::{
    HANDOVER_TIMEOUT_MS, SessionGrant, SessionRequest, Subscription, SubscriptionParams,
    SubscriptionRequest,
};
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::{RetainHandling, SubscriptionOptions};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{ConnectParams, DisconnectReason, Input};
use tokio::sync::mpsc;

use super::Reactor;
use crate::connection::{ConnectionKey, PendingConnect, Phase};
use crate::deadlines::Timer;
use crate::persistent_session::{PersistentSession, awaiting_pubrel, received_qos2_positions};
use crate::proposals::Continuation;
use crate::routing::Subscriber;
use crate::session_table::SessionKey;

impl Reactor {
    /// Whether this CONNECT may create, resume or replace a persistent session. If not, a simpler
    /// claim of the client ID alone is enough.
    pub(super) fn needs_session_claim(&self, pending: &PendingConnect) -> bool {
        let params = &pending.params;
        // `session_has_user` is set once the cluster has reported that the stored session belongs
        // to an authenticated user. Even a client that wants no persistent session must then claim
        // it, so that the cluster can check the user. Nothing persists until the message log
        // exists; before then, `open` returns `None`.
        let may_persist = params.session_expiry_s > 0 || !params.clean_start;
        (may_persist || pending.session_has_user)
            && self.shared.log.open(&*self.shared.control).is_some()
    }

    /// Initialises this reactor's state for each shard, once the message log exists. Does nothing
    /// on later calls.
    pub(super) fn open_log(&mut self) {
        let shards = self.shared.log.open(&*self.shared.control);
        let shard_count = shards.map_or(0, <[_]>::len);
        // `dispatched` has one element per initialised shard.
        if self.log.dispatched.len() < shard_count {
            self.log.init_shards(shard_count);
            // Start the periodic checkpoints of idle sessions: this call also sets their timer.
            self.checkpoint_idle_sessions();
        }
    }

    /// Returns `pending` if the log's end offsets, where a new session starts, are known. Otherwise
    /// parks the connect until they are.
    pub(super) fn wait_for_log_ends(
        &mut self,
        key: ConnectionKey,
        pending: Box<PendingConnect>,
    ) -> Option<Box<PendingConnect>> {
        self.open_log();
        // From now on, publishing checks for subscriptions that are served from the log.
        self.shared.log.mark_used();
        // Follow the newest messages of each shard, which reveals its end offset.
        self.shared.start_tailing();
        if self.shared.log.end_cursors().is_some() {
            return Some(pending);
        }
        if let Some(connection) = self.connection(key) {
            connection.phase = Phase::Claiming(pending);
            self.log.awaiting_log_ends.push(key);
        }
        None
    }

    /// Resumes the connects parked by `wait_for_log_ends`, if the end of every shard is now known.
    pub(super) fn on_log_ends_known(&mut self) {
        if self.shared.log.end_cursors().is_some() {
            for key in std::mem::take(&mut self.log.awaiting_log_ends) {
                if let Some(pending) = self.take_pending_connect(key) {
                    self.claim_client(key, pending);
                }
            }
        }
    }

    /// Builds the claim for a connecting client. The log's end offsets must be known.
    /// `expected_epoch` is the epoch of the owner to replace, or `None` if no owner is expected.
    pub(super) fn claim_session_command(
        &self,
        pending: &PendingConnect,
        expected_epoch: Option<Epoch>,
    ) -> Command {
        let params = &pending.params;
        let will = params.will.as_ref();
        Command::ClaimSession {
            client: params.client_id.clone(),
            request: SessionRequest {
                expected: expected_epoch,
                clean_start: params.clean_start,
                expiry_s: params.session_expiry_s,
                user: pending.user.as_deref().map(str::to_owned),
                will: will.map(|will| will.to_stored(params.session_expiry_s)),
                // The starting position in each shard, used only if the claim creates the session.
                cursors: self.shared.log.end_cursors().unwrap_or_default(),
                // The result of `has_session_at_epoch`.
                has_local_state: pending.has_local_session,
                // Set by `claim_after_handover`.
                force_takeover: pending.is_forced,
            },
        }
    }

    /// Parks the connect while the client's current node hands the session over.
    pub(super) fn await_handover(&mut self, key: ConnectionKey, pending: Box<PendingConnect>) {
        let client = pending.params.client_id.clone();
        if let Some(connection) = self.connection(key) {
            connection.phase = Phase::Claiming(pending);
            self.log.awaiting_handover.push((client, key));
            let deadline = self.now.plus_millis(HANDOVER_TIMEOUT_MS);
            self.deadlines.add(deadline, Timer::SessionHandover(key));
        }
    }

    /// Retries the claims that waited for another node to hand over this client's session.
    pub(super) fn on_handover_done(&mut self, client: &ClientId) {
        let waiting = self.log.awaiting_handover.iter();
        let waiting = waiting.filter(|(waiting_client, _)| waiting_client == client);
        let keys: Vec<ConnectionKey> = waiting.map(|(_, key)| *key).collect();
        // If several connections wait, all of them claim, and the newest supersedes the others.
        keys.into_iter()
            .for_each(|key| self.claim_after_handover(key));
    }

    /// Retries a claim, without further waiting, after the handover has finished or timed out.
    pub(super) fn claim_after_handover(&mut self, key: ConnectionKey) {
        let waiting = &mut self.log.awaiting_handover;
        let Some(index) = waiting
            .iter()
            .position(|(_, waiting_key)| *waiting_key == key)
        else {
            return;
        };
        waiting.swap_remove(index);
        if let Some(mut pending) = self.take_pending_connect(key) {
            // Take the session even if its owner has not handed it over.
            pending.is_forced = true;
            let expected_epoch = pending.expected_epoch;
            self.propose_claim(key, pending, expected_epoch);
        }
    }

    /// Disconnects a client that has connected to another node, which now waits for the session.
    /// The request is stale, and ignored, if this node has claimed the session again since `epoch`.
    pub(super) fn on_handover_requested(&mut self, client: &ClientId, epoch: Epoch) {
        if let Some(session) = self.sessions.find(client)
            && self.sessions[session].epoch <= epoch
            && self.sessions[session].connection.is_some()
        {
            let disconnect = DisconnectReason::new(ReasonCode::SessionTakenOver);
            let output = self.drive_session(session, Input::Disconnect(disconnect));
            self.on_session_output(session, output);
        }
    }

    /// Whether this node holds the client's persistent session as of `epoch`, so that the cluster
    /// need not send it.
    pub(super) fn has_session_at_epoch(
        &self,
        params: &ConnectParams,
        epoch: Option<Epoch>,
    ) -> bool {
        let session = self.sessions.find(&params.client_id);
        session.is_some_and(|session| {
            let entry = &self.sessions[session];
            // A session with an expiry interval of 0 ends with its connection and cannot be
            // resumed.
            let outlives_connection = entry.session.session_expiry_s() > 0;
            entry.persistent.is_some() && outlives_connection && Some(entry.epoch) == epoch
        })
    }

    /// Builds the command that claims a persistent session this node already serves.
    /// `expected_epoch` is that of the claim to replace, or `None` if the cluster has dropped it.
    pub(super) fn reclaim_session_command(
        &self,
        session: SessionKey,
        will: Option<Will>,
        expected_epoch: Option<Epoch>,
    ) -> Command {
        let entry = &self.sessions[session];
        Command::ClaimSession {
            client: entry.session.client_id().clone(),
            request: SessionRequest {
                expected: expected_epoch,
                clean_start: false,
                expiry_s: entry.session.session_expiry_s(),
                user: entry.user.as_deref().map(str::to_owned),
                will,
                cursors: self.shared.log.end_cursors().unwrap_or_default(),
                has_local_state: true,
                force_takeover: true,
            },
        }
    }

    /// Ends this node's copy of the client's session if it is stale, for example because another
    /// node has served the session since. A copy that predates `grant` is current only if its epoch
    /// is the one that `grant` replaced.
    pub(super) fn end_session_if_stale(&mut self, client: &ClientId, grant: &SessionGrant) {
        let Some(session) = self.sessions.find(client) else {
            return;
        };
        let entry = &self.sessions[session];
        if entry.epoch > grant.epoch {
            // The local session belongs to a newer claim.
            return;
        }
        let is_current = entry.persistent.is_some() && Some(entry.epoch) == grant.previous_epoch;
        if !is_current {
            self.end_taken_over_session(session);
        }
    }

    /// Called when a claim of the client ID alone was granted at `claim_epoch`, which shows that
    /// the cluster no longer has a persistent session for it. Ends any older local persistent
    /// session.
    pub(super) fn end_session_if_deleted(&mut self, client: &ClientId, claim_epoch: Epoch) {
        let Some(session) = self.sessions.find(client) else {
            return;
        };
        let entry = &self.sessions[session];
        if entry.persistent.is_some() && entry.epoch < claim_epoch {
            self.end_taken_over_session(session);
        }
    }

    /// Undoes the routing for a grant that will not be used. The claim added a route for each live
    /// subscription; a route is kept only if a local subscriber needs it.
    pub(super) fn drop_unused_routes(&self, grant: &SessionGrant) {
        let unlogged = grant
            .subscriptions
            .iter()
            .filter(|subscription| !subscription.is_logged());
        for Subscription { filter, .. } in unlogged {
            let router = self.shared.router_mut();
            // Propose under the router lock, so that a filter's `AddRoute` and `RemoveRoute`
            // commands stay in order.
            if !router.needs_route(filter) {
                let filter = filter.clone();
                self.propose(Command::RemoveRoute { filter }, Continuation::Nothing);
            }
            drop(router);
        }
    }

    /// Marks a claimed session as offline again because no connection will use it.
    pub(super) fn mark_session_offline(&self, client: ClientId, epoch: Epoch) {
        let leave = Command::LeaveSession {
            client,
            epoch,
            // Also give up ownership. The expiry interval from the claim applies.
            expiry_s: None,
        };
        self.propose(leave, Continuation::Nothing);
    }

    /// Makes a session persistent and loads its checkpoint and subscriptions from `grant`. Does
    /// nothing if the session is already persistent on this node.
    pub(super) fn restore_session(&mut self, session: SessionKey, grant: SessionGrant) {
        let shard_count = self.shared.log.shards().len();
        let entry = &mut self.sessions[session];
        if entry.persistent.is_some() {
            return;
        }
        let checkpoint = grant.checkpoint;
        // Unfinished QoS 2 exchanges: messages for which the client has sent PUBREC, and messages
        // that it has published but not released.
        let received = received_qos2_positions(&checkpoint.cursors, shard_count as u8);
        let awaiting_rel: Vec<PacketId> = awaiting_pubrel(&checkpoint).collect();
        entry.session.make_persistent(&received, &awaiting_rel);
        // No message published after the time `sent_until` has been sent to the client.
        let persistent =
            PersistentSession::new(grant.session, checkpoint, grant.sent_until, shard_count);
        entry.persistent = Some(Box::new(persistent));
        // The session's log positions have been reset, so cancel any read of older messages.
        self.log.cancel_catch_up(session);
        for subscription in grant.subscriptions {
            self.restore_subscription(session, subscription);
        }
    }

    /// Registers a stored subscription with this node's router. A logged subscription covers the
    /// messages published after revision (Raft index) `since`.
    fn restore_subscription(&mut self, session: SessionKey, subscription: Subscription) {
        let is_logged = subscription.is_logged();
        let Subscription {
            filter,
            since,
            params,
        } = subscription;
        let subscriber = Subscriber {
            addr: self.session_addr(session),
            subscription_id: NonZeroU32::new(params.id),
            options: SubscriptionOptions {
                qos: params.qos,
                no_local: params.no_local,
                retain_as_published: params.retain_as_published,
                // Restoring a subscription does not send retained messages again.
                retain_handling: RetainHandling::Never,
            },
            logged_since: if is_logged { since } else { Subscriber::LIVE },
        };
        let session_number = self.sessions.session_number(session);
        let mut router = self.shared.router_mut();
        let outcome = router.subscribe(subscriber, session_number, &filter);
        // The node needs a route if this is the filter's first live subscriber.
        if outcome.is_first {
            // `ResyncRoute` is used because it retries the command if it fails. It signals
            // completion by dropping `done`, but nothing waits for this route, so pass a dummy.
            let (dummy_guard, _) = mpsc::channel(1);
            let continuation = Continuation::ResyncRoute {
                filter: filter.clone(),
                done: dummy_guard,
            };
            let filter = filter.clone();
            self.propose(Command::AddRoute { filter }, continuation);
        }
        drop(router);
        self.sessions[session].filters.insert(filter);
    }

    /// Proposes a command that carries the session's epoch. While the session is being reclaimed,
    /// the command is deferred until the new epoch is known.
    pub(super) fn propose_for_session(
        &mut self,
        session: SessionKey,
        command: Command,
        continuation: Continuation,
    ) {
        let entry = &mut self.sessions[session];
        match &mut entry.persistent {
            Some(persistent) if entry.is_reclaiming => {
                persistent.deferred_commands.push((command, continuation));
            }
            _ => self.propose(command, continuation),
        }
    }

    /// Proposes the commands deferred during a reclaim, updated to the session's current epoch.
    pub(super) fn propose_deferred_commands(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        let (current_epoch, is_connected) = (entry.epoch, entry.connection.is_some());
        let deferred_commands = entry
            .persistent
            .as_mut()
            .map(|persistent| &mut persistent.deferred_commands);
        for (mut command, continuation) in deferred_commands.map(std::mem::take).unwrap_or_default()
        {
            match &mut command {
                // The client has reconnected in the meantime, so do not mark the session offline.
                Command::LeaveSession { .. } if is_connected => continue,
                Command::Subscribe { request, .. } => request.epoch = current_epoch,
                Command::Unsubscribe { epoch, .. } | Command::LeaveSession { epoch, .. } => {
                    *epoch = current_epoch;
                }
                other => panic!("unexpected deferred command: {other:?}"),
            }
            self.propose(command, continuation);
        }
    }

    /// Builds the command that stores a persistent session's subscription in the cluster state.
    pub(super) fn subscribe_command(
        &self,
        session: SessionKey,
        filter: TopicFilter,
        subscriber: &Subscriber,
    ) -> Command {
        let entry = &self.sessions[session];
        let options = subscriber.options;
        // A subscription downgraded to QoS 0 stays on the message log, which may still hold
        // messages for it.
        let was_logged = subscriber.is_logged() && options.qos == QoS::AtMostOnce;
        Command::Subscribe {
            client: entry.session.client_id().clone(),
            request: SubscriptionRequest {
                epoch: entry.epoch,
                subscription: Subscription {
                    filter,
                    // A placeholder value: the cluster sets the revision from which the
                    // subscription applies.
                    since: Subscriber::LIVE,
                    params: SubscriptionParams {
                        qos: options.qos,
                        no_local: options.no_local,
                        retain_as_published: options.retain_as_published,
                        was_logged,
                        id: subscriber.subscription_id.map_or(0, NonZeroU32::get),
                    },
                },
            },
        }
    }
}
