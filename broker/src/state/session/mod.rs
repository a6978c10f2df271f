//! The sessions of one reactor, indexed by key and by client ID. A client ID has at most one.
//!
//! [`Sessions`] feeds each session's state machine and connects it to its client's output buffer.
//! The other modules hold the parts of a [`SessionEntry`], which higher layers advance.

mod access;
mod checkpoint_state;
mod drops;
mod filter_set;
mod group_verdicts;
mod pace;
mod packet_trace;
mod persistent;
mod read_state;
mod replay_window;
mod retained_cursor;
mod target;
mod traffic;
mod wide_windows;
mod withheld;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use access::SessionAccess;
use drops::Drops;
pub(crate) use drops::Loss;
pub(crate) use filter_set::{FilterSet, group_cost};
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use pace::Pace;
use packet_trace::TracingOutbox;
pub(crate) use packet_trace::trace_packet;
pub(crate) use persistent::{
    IdHolder, LogStamp, PersistentSession, Probe, Progress, qos2_positions,
};
use quorate_auth::scram::Exchange;
use quorate_model::ids::{Epoch, TenantId, Timestamp};
use quorate_model::session::Subscription;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::event::DisconnectCause;
use quorate_model::session::replay::{ReplayCheckpoint, ReplayKey};
use quorate_model::session::will::WillId;
use quorate_model::stable_hash::ClientHash;
use quorate_model::state::command::Command;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{Context, DisconnectReason, Input, Output, Session};
use quorate_mqtt::time::MonotonicTime;
#[cfg(test)]
pub(crate) use read_state::ReadState;
pub(crate) use read_state::Reading;
pub(crate) use replay_window::ReplayWindow;
use retained_cursor::RetainedCursors;
pub(crate) use retained_cursor::{DeliveredLive, RetainedCursor};
pub(crate) use target::Target;
pub(crate) use traffic::ClientTraffic;
use traffic::MeteredOutbox;
use wide_windows::{WideWindows, WindowCharge};
pub(crate) use withheld::{Cause, Decided};

use crate::internode::proposals::Continuation;
use crate::state::connection::{Connections, Identity, NullOutbox, PauseReason};
use crate::state::tenant_traffic::RateWaiters;
use crate::state::turn::{Effect, Timer, Turn};
use crate::telemetry::incidents::{IncidentKind, Occurrence, SessionIncidents};
use crate::telemetry::trace::{TraceKind, Tracer};
use crate::util::ids::{ConnectionKey, LogGeneration, SessionHandle, SessionKey};
use crate::util::{Requester, Slab};

/// The furthest ahead that a session's timer is set; `arm_timer` explains why.
const MAX_TIMER_DELAY_S: u32 = 600;

/// How far a group member's queue may exceed its limits for a message that no other member can
/// take. That absorbs the backlog of members that leave.
const RESERVE_FACTOR: usize = 4;

/// Numbers the sessions of all reactors, starting at 1.
#[derive(Debug, Default)]
pub(crate) struct SessionNumbers(AtomicU64);

impl SessionNumbers {
    pub(crate) fn allocate(&self) -> SessionNumber {
        SessionNumber(self.0.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// A session together with what the reactor tracks about it.
#[derive(Debug)]
pub(crate) struct SessionEntry {
    /// The MQTT protocol state machine.
    pub(crate) session: Session,
    /// `None` while the client is offline.
    pub(crate) connection: Option<ConnectionKey>,
    /// The sequence number of the session's latest CONNECT, used to order racing connections.
    pub(crate) connect_seq: u64,
    /// When the client connected or, if it is offline, disconnected.
    pub(crate) since: Timestamp,
    /// How long the client's messages may linger.
    pub(crate) pace: Pace,
    pub(crate) traffic: ClientTraffic,
    /// Why the latest connection ended. `None` while it lasts, unless it is being closed with no
    /// reason code, or one that would mislead.
    pub(crate) disconnect_cause: Option<DisconnectCause>,
    pub(crate) access: SessionAccess,
    /// The re-authentication exchange in progress, if any.
    pub(crate) reauthentication: Option<Box<Exchange>>,
    /// The epoch of this node's claim of the client ID.
    pub(crate) epoch: Epoch,
    /// The client ID is being claimed again, so `epoch` is about to change.
    pub(crate) is_reclaiming: bool,
    /// Whether the cluster state holds the client's will under `epoch`.
    pub(crate) has_stored_will: bool,
    /// Whether one of the client's retain commands may still linger in the proposal queue.
    pub(crate) has_lingering_retain: bool,
    /// Present if the session is stored in the cluster state.
    pub(crate) persistent: Option<Box<PersistentSession>>,
    /// Set when a shared subscription's message finds this session behind, and cleared when it has
    /// caught up. Meanwhile, other members of the group are preferred. The time is
    /// refreshed periodically while the client keeps acknowledging messages.
    pub(crate) busy_since: Option<MonotonicTime>,
    /// The filters under which the session is registered in the node's subscription table.
    pub(crate) filters: FilterSet,
    /// For each new subscription, how far the sending of retained messages has progressed.
    pub(crate) retained_cursors: Option<Box<RetainedCursors>>,
    /// `Turn::generation` when the client last had no unacknowledged publish. It appends to that
    /// generation, so that none of its messages can be stored ahead of one that then fails.
    pub(crate) generation: LogGeneration,
    /// The number of the last live broadcast that the session has got, or does not subscribe to.
    pub(crate) passed_broadcast: u64,
    /// The deadline of the session's earliest pending timer, or `NEVER` once a timer has fired.
    next_timer: MonotonicTime,
    /// The *stamp* (a number assigned to each routed message) of the last message that matched this
    /// session. It reveals a second match, so that overlapping subscriptions yield one delivery.
    match_stamp: u32,
    /// This session's position in that message's list of recipients.
    target_index: u32,
    window_charge: WindowCharge,
}

impl SessionEntry {
    /// Adopts the epoch of a new claim. A persistent session also forgets which cursors it last
    /// saved, because the cluster may have rejected that save under the old epoch.
    pub(crate) fn set_epoch(&mut self, epoch: Epoch) {
        self.epoch = epoch;
        if let Some(persistent) = &mut self.persistent {
            persistent.checkpoints().invalidate();
        }
    }

    pub(crate) fn requester(&self, hash_seed: u64) -> Requester {
        let user = self.access.user().map(|user| user.as_str());
        Requester::new(hash_seed, user, self.session.client_id().as_str())
    }

    /// Returns the epoch, or `None` while the client ID is being claimed again.
    pub(crate) fn stable_epoch(&self) -> Option<Epoch> {
        (!self.is_reclaiming).then_some(self.epoch)
    }

    /// Removes the stored will if the session no longer has one, as after a normal DISCONNECT.
    pub(crate) fn drop_cancelled_will(&mut self, turn: &mut Turn) {
        // During a reclaim, the epoch that `RemoveWill` must carry is not known yet.
        if !self.is_reclaiming && self.has_stored_will && self.session.will().is_none() {
            self.drop_stored_will(turn);
        }
    }

    /// Removes the will from the cluster state without publishing it.
    pub(crate) fn drop_stored_will(&mut self, turn: &mut Turn) {
        self.has_stored_will = false;
        turn.remove_will(WillId::of_client(
            self.session.client_id().clone(),
            self.epoch,
        ));
    }

    /// Proposes a command that carries the session's epoch. While the session is being reclaimed,
    /// the command is deferred until the new epoch is known.
    pub(crate) fn propose(
        &mut self,
        command: Command,
        continuation: Continuation,
        turn: &mut Turn,
    ) {
        match &mut self.persistent {
            Some(persistent) if self.is_reclaiming => {
                persistent.defer_command(command, continuation);
            }
            _ => turn.propose(command, continuation),
        }
    }

    pub(crate) fn take_deferred_commands(&mut self) -> Vec<(Command, Continuation)> {
        let persistent = self.persistent.as_deref_mut();
        persistent.map_or_else(Vec::new, PersistentSession::take_deferred_commands)
    }

    /// Whether the connected client's permissions have changed since messages were withheld.
    pub(crate) fn is_release_due(&self) -> bool {
        let persistent = self.persistent.as_deref();
        let Some(withheld) = persistent.and_then(PersistentSession::withheld) else {
            return false;
        };
        self.connection.is_some()
            && withheld.is_release_due(self.access.fingerprint(self.session.client_id()))
    }

    /// Whether retained messages have yet to be sent or, in a persistent session, acknowledged.
    pub(crate) fn is_replaying(&self) -> bool {
        let persistent = self.persistent.as_deref();
        let window = persistent.and_then(PersistentSession::replay_window);
        self.retained_cursors.is_some() || window.is_some()
    }

    pub(crate) fn replay_window(&mut self) -> Option<&mut ReplayWindow> {
        self.persistent.as_mut()?.replay_window_mut()
    }

    /// Removes the acknowledged messages from the replay window.
    pub(crate) fn trim_replay_window(&mut self) {
        let persistent = self.persistent.as_deref_mut();
        if let Some(window) = persistent.and_then(PersistentSession::replay_window_mut) {
            window.trim(&mut self.session);
        }
    }

    /// The progress of a persistent session's replays, for a checkpoint.
    pub(crate) fn replay_checkpoint(&mut self) -> Option<Box<ReplayCheckpoint>> {
        let session = &mut self.session;
        let cursors = self.retained_cursors.as_deref();
        match self.persistent.as_mut()?.replay_window_mut() {
            Some(window) => window.checkpoint(session, cursors),
            None => ReplayWindow::default().checkpoint(session, Some(cursors?)),
        }
    }

    /// Resumes the replays in the checkpoint from which the session was restored. `unfinished` are
    /// those of its `subscriptions` that have not been scanned to the end.
    pub(crate) fn restore_replays(
        &mut self,
        unfinished: Vec<ReplayKey>,
        subscriptions: &[Subscription],
    ) {
        let Some(persistent) = &mut self.persistent else {
            return;
        };
        let Some(checkpoint) = persistent.stored_replay().cloned() else {
            return;
        };
        *persistent.open_replay_window() = ReplayWindow::restore(&checkpoint, &mut self.session);
        let by_filter: BTreeMap<_, _> = subscriptions
            .iter()
            .map(|subscription| (&subscription.filter, subscription))
            .collect();
        for key in unfinished {
            let Some(subscription) = by_filter.get(&key.filter) else {
                continue;
            };
            let cursor = RetainedCursor::restore(&key, subscription, checkpoint.position.as_ref());
            let cursors = self.retained_cursors.get_or_insert_default();
            cursors.insert(key, cursor);
        }
    }

    /// Returns the deadline of a timer that the caller must set for the session's next timeout,
    /// such as its keep-alive. Returns `None` if there is no timeout or a pending timer fires soon
    /// enough. The delay is capped because timers cannot be cancelled: a removed session's timer
    /// stays queued until it fires.
    fn arm_timer(&mut self, now: MonotonicTime) -> Option<MonotonicTime> {
        let mut timeout = self.session.next_timeout();
        if self.connection.is_some() {
            timeout = timeout.min(self.access.expires());
        }
        if timeout == MonotonicTime::NEVER {
            return None;
        }
        let deadline = timeout.min(now.plus_seconds(MAX_TIMER_DELAY_S));
        if deadline >= self.next_timer {
            return None;
        }
        self.next_timer = deadline;
        Some(deadline)
    }
}

pub(crate) struct Sessions {
    entries: Slab<SessionEntry>,
    /// The keys of `entries`, hashed by client ID. The IDs are stored only in the entries.
    by_client: Box<[HashTable<SessionKey>; CLIENT_TABLES]>,
    /// The slots of the sessions that are not of the default tenant.
    by_tenant: BTreeSet<(TenantId, u32)>,
    hasher: FixedState,
    /// The stamp that `next_match_stamp` last returned. Zero is never a message's stamp.
    last_match_stamp: u32,
    limits: Limits,
    /// `limits` with the larger queue of `drive_with_reserve`.
    reserve_limits: Limits,
    /// The slot at which `next_connected` continues.
    rotation: u32,
    /// Sessions whose next QoS 2 message may wait for a checkpoint. One may be listed repeatedly.
    due_announcements: Vec<SessionHandle>,
    /// Equals `Turn::is_fenced`.
    is_fenced: bool,
    pub(crate) wide_windows: WideWindows,
    pub(crate) rate_waiters: RateWaiters,
    pub(crate) drops: Drops,
    incidents: SessionIncidents,
    tracer: Arc<Tracer>,
}

/// A single table of a million sessions would take a tenth of a second to grow.
const CLIENT_TABLES: usize = 64;

/// Uses bits of the hash that a table itself does not, which are the lowest and the highest seven.
const fn table_of(hash: u64) -> usize {
    (hash >> 48) as usize % CLIENT_TABLES
}

fn with_reserve(limits: &Limits) -> Limits {
    Limits {
        max_queue_bytes: limits.max_queue_bytes.saturating_mul(RESERVE_FACTOR),
        max_queue_messages: limits.max_queue_messages.saturating_mul(RESERVE_FACTOR),
        ..limits.clone()
    }
}

impl Sessions {
    #[allow(clippy::disallowed_methods, reason = "in-memory table")]
    pub(crate) fn new(hash_seed: u64, limits: &Limits, tracer: Arc<Tracer>) -> Self {
        Self {
            entries: Slab::new(),
            by_client: Box::new([const { HashTable::new() }; CLIENT_TABLES]),
            by_tenant: BTreeSet::new(),
            hasher: FixedState::with_seed(hash_seed),
            last_match_stamp: 0,
            limits: limits.clone(),
            reserve_limits: with_reserve(limits),
            rotation: 0,
            due_announcements: Vec::new(),
            is_fenced: false,
            wide_windows: WideWindows::new(),
            rate_waiters: RateWaiters::default(),
            drops: Drops::new(Arc::clone(&tracer)),
            incidents: SessionIncidents::default(),
            tracer,
        }
    }

    /// # Panics
    /// If the client already has a session.
    pub(crate) fn insert(
        &mut self,
        session: Session,
        epoch: Epoch,
        identity: Identity,
    ) -> SessionKey {
        let hash = self.hasher.hash_one(session.client_id());
        assert!(
            self.find(session.client_id()).is_none(),
            "client already has a session"
        );
        let pace = Pace::new(ClientHash::from_client(session.client_id()));
        let tenant = session.client_id().tenant();
        let key = self.entries.insert(SessionEntry {
            session,
            connection: None,
            connect_seq: 0,
            since: Timestamp::default(),
            pace,
            traffic: ClientTraffic::default(),
            disconnect_cause: None,
            access: SessionAccess::new(identity),
            reauthentication: None,
            epoch,
            is_reclaiming: false,
            busy_since: None,
            has_stored_will: false,
            has_lingering_retain: false,
            persistent: None,
            filters: FilterSet::new(),
            retained_cursors: None,
            generation: LogGeneration::UNKNOWN,
            passed_broadcast: 0,
            next_timer: MonotonicTime::NEVER,
            match_stamp: 0,
            target_index: 0,
            window_charge: WindowCharge::default(),
        });
        if !tenant.is_default() {
            self.by_tenant.insert((tenant, key));
        }
        let key = SessionKey(key);
        let entries = &self.entries;
        let hasher = &self.hasher;
        self.by_client[table_of(hash)].insert_unique(hash, key, |key| {
            hasher.hash_one(entries[key.0].session.client_id())
        });
        key
    }

    /// The first slot from `from` on that has a session of `tenant`, which is not the default one.
    pub(crate) fn first_slot_of(&self, tenant: TenantId, from: u32) -> Option<u32> {
        let mut slots = self.by_tenant.range((tenant, from)..=(tenant, u32::MAX));
        slots.next().map(|(_, slot)| *slot)
    }

    pub(crate) fn find(&self, client_id: &ClientId) -> Option<SessionKey> {
        let hash = self.hasher.hash_one(client_id);
        let has_client_id = |key: &SessionKey| self.entries[key.0].session.client_id() == client_id;
        self.by_client[table_of(hash)]
            .find(hash, has_client_id)
            .copied()
    }

    pub(crate) fn remove(&mut self, key: SessionKey) -> SessionEntry {
        let mut entry = self.entries.remove(key.0);
        let tenant = entry.session.client_id().tenant();
        self.by_tenant.remove(&(tenant, key.0));
        let principal = || entry.access.identity().holder();
        self.wide_windows
            .update(key, &mut entry.window_charge, 0, principal);
        let loss = if entry.session.is_attached() {
            self.drops.close_reason
        } else {
            Loss::SessionExpired
        };
        let client = (&entry.session, entry.access.identity());
        let messages = entry.session.volatile_messages();
        self.drops
            .record(client, loss, messages, &mut self.incidents);
        let hash = self.hasher.hash_one(entry.session.client_id());
        if let Ok(occupied) =
            self.by_client[table_of(hash)].find_entry(hash, |candidate| *candidate == key)
        {
            occupied.remove();
        }
        entry
    }

    /// Counts and logs messages that the session will never get.
    pub(crate) fn record_loss(&mut self, key: SessionKey, loss: Loss, messages: usize) {
        let entry = &self.entries[key.0];
        let client = (&entry.session, entry.access.identity());
        self.drops
            .record(client, loss, messages, &mut self.incidents);
    }

    /// Like `record_loss`, for one message whose delivery has already been traced.
    pub(crate) fn count_loss(&mut self, key: SessionKey, loss: Loss) {
        self.drops.count(&self.entries[key.0].session, loss, 1);
        // The delivery records the other losses with their topic, even if it tries another member.
        if matches!(loss, Loss::QueueFull | Loss::Expired) {
            self.record_incident(key, loss.failure(), Occurrence::times(1));
        }
    }

    /// Remembers a failure for the diagnosis of the session's client.
    pub(crate) fn record_incident(
        &mut self,
        key: SessionKey,
        kind: impl Into<IncidentKind>,
        occurrence: Occurrence<'_>,
    ) {
        let entry = &self.entries[key.0];
        let client = entry.session.client_id();
        let identity = entry.access.identity();
        let source = (identity.address, identity.user());
        self.incidents
            .record(client, source, kind.into(), occurrence);
    }

    pub(crate) const fn incidents(&self) -> &SessionIncidents {
        &self.incidents
    }

    pub(crate) fn get(&self, key: SessionKey) -> Option<&SessionEntry> {
        self.entries.get(key.0)
    }

    pub(crate) fn get_mut(&mut self, key: SessionKey) -> Option<&mut SessionEntry> {
        self.entries.get_mut(key.0)
    }

    pub(crate) fn handle(&self, key: SessionKey) -> SessionHandle {
        let number = self[key].session.number();
        SessionHandle { key, number }
    }

    /// Returns `None` if the session has ended.
    pub(crate) fn resolve(&self, handle: SessionHandle) -> Option<&SessionEntry> {
        let entry = self.get(handle.key);
        entry.filter(|entry| entry.session.number() == handle.number)
    }

    pub(crate) fn resolve_mut(&mut self, handle: SessionHandle) -> Option<&mut SessionEntry> {
        let entry = self.get_mut(handle.key);
        entry.filter(|entry| entry.session.number() == handle.number)
    }

    pub(crate) fn contains(&self, handle: SessionHandle) -> bool {
        self.resolve(handle).is_some()
    }

    /// An upper bound on the session keys in use.
    pub(crate) fn slot_count(&self) -> u32 {
        self.entries.slot_count()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = SessionKey> + use<> {
        (0..self.slot_count()).map(SessionKey)
    }

    pub(crate) fn handles(&self) -> Vec<SessionHandle> {
        let keys = self.entries.iter().map(|(key, _)| SessionKey(key));
        keys.map(|key| self.handle(key)).collect()
    }

    pub(crate) const fn set_fenced(&mut self, is_fenced: bool) {
        self.is_fenced = is_fenced;
    }

    /// Returns up to `count` connected sessions, continuing where the previous call stopped.
    pub(crate) fn next_connected(&mut self, count: usize) -> Vec<SessionHandle> {
        let slots = (self.rotation..self.slot_count()).chain(0..self.rotation);
        let is_connected = |slot: &u32| {
            self.entries
                .get(*slot)
                .is_some_and(|entry| entry.connection.is_some())
        };
        let slots: Vec<u32> = slots.filter(is_connected).take(count).collect();
        self.rotation = slots.last().map_or(0, |last| last + 1);
        slots
            .into_iter()
            .map(|slot| self.handle(SessionKey(slot)))
            .collect()
    }

    pub(crate) const fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(crate) fn set_limits(&mut self, limits: &Limits) {
        self.limits = limits.clone();
        self.reserve_limits = with_reserve(limits);
    }

    /// Feeds an input to a session's state machine, and returns the action that it requests. The
    /// packets that it sends go to its connection, if it has one.
    #[inline]
    pub(crate) fn drive<'a>(
        &mut self,
        key: SessionKey,
        input: Input<'a>,
        connections: &mut Connections,
        now: MonotonicTime,
    ) -> Output<'a> {
        let SessionEntry {
            session,
            connection,
            persistent,
            pace,
            traffic,
            access,
            window_charge,
            ..
        } = &mut self.entries[key.0];
        let principal = || access.identity().holder();
        let context = Context {
            now,
            limits: &self.limits,
            is_fenced: self.is_fenced && persistent.is_some(),
            window_budget: self.wide_windows.budget_for(window_charge, principal),
        };
        let negotiated = session.negotiated();
        let format = (negotiated.version, negotiated.max_packet_bytes);
        if matches!(input, Input::Closed) {
            let loss = self.drops.close_reason;
            let client = (&*session, access.identity());
            let messages = session.unreliable_messages();
            self.drops
                .record(client, loss, messages, &mut self.incidents);
        }
        let outbox = connection.and_then(|key| connections.outbox(key, format));
        let meter = &mut traffic.delivered;
        let tenant = traffic.tenant.as_deref();
        let outbox = outbox.map(|inner| MeteredOutbox {
            inner,
            meter,
            tenant,
            pace,
            now,
        });
        // `input` and `output` are large. Passing them through a closure would copy both.
        let output = match outbox {
            Some(outbox) if self.tracer.is_active() => {
                handle_traced(session, context, input, outbox, &self.tracer)
            }
            Some(mut outbox) => session.handle(context, input, &mut outbox),
            None => session.handle(context, input, &mut NullOutbox),
        };
        if let Some(key) = *connection {
            connections.schedule_write(key);
        }
        self.wide_windows
            .update(key, window_charge, session.wide_window_bytes(), principal);
        if session.may_need_announcement() {
            let number = session.number();
            self.due_announcements.push(SessionHandle { key, number });
        }
        if let Some(late) = session.take_late_drops() {
            let client = (&*session, access.identity());
            let incidents = &mut self.incidents;
            self.drops
                .record(client, Loss::Expired, late.expired as usize, incidents);
            self.drops
                .record(client, Loss::TooLarge, late.too_large as usize, incidents);
        }
        output
    }

    /// Accounts for messages in flight that were freed outside [`Self::drive`].
    pub(crate) fn update_window_charge(&mut self, key: SessionKey) {
        let entry = &mut self.entries[key.0];
        let bytes = entry.session.wide_window_bytes();
        let principal = || entry.access.identity().holder();
        self.wide_windows
            .update(key, &mut entry.window_charge, bytes, principal);
    }

    pub(crate) const fn has_due_announcements(&self) -> bool {
        !self.due_announcements.is_empty()
    }

    pub(crate) fn take_due_announcements(&mut self) -> Vec<SessionHandle> {
        let mut due = std::mem::take(&mut self.due_announcements);
        due.sort_unstable_by_key(|session| session.number);
        due.dedup();
        due
    }

    /// Like `drive`, but lets the session's queue grow to `RESERVE_FACTOR` times its limits.
    pub(crate) fn drive_with_reserve<'a>(
        &mut self,
        key: SessionKey,
        input: Input<'a>,
        connections: &mut Connections,
        now: MonotonicTime,
    ) -> Output<'a> {
        std::mem::swap(&mut self.limits, &mut self.reserve_limits);
        let output = self.drive(key, input, connections, now);
        std::mem::swap(&mut self.limits, &mut self.reserve_limits);
        output
    }

    /// Like `drive`, for the inputs whose only consequences are effects: any but a packet, a
    /// delivery, a tick and a closed connection. The session is not removed before the effects run.
    pub(crate) fn notify(
        &mut self,
        key: SessionKey,
        input: Input<'_>,
        connections: &mut Connections,
        turn: &mut Turn,
    ) {
        match self.drive(key, input, connections, turn.now()) {
            Output::Nothing => {}
            Output::Close(reason) => {
                if let Some(connection) = self[key].connection {
                    turn.emit(match reason {
                        ReasonCode::ServerBusy | ReasonCode::QuotaExceeded => {
                            Effect::Interrupt(connection)
                        }
                        _ => Effect::Close(connection),
                    });
                }
            }
            Output::ResumeDelivery => turn.emit(Effect::ResumeLogReads(self.handle(key))),
            output => panic!("unexpected session output: {output:?}"),
        }
    }

    /// Sends a DISCONNECT where the protocol has one, and closes the connection in an effect.
    pub(crate) fn disconnect(
        &mut self,
        key: SessionKey,
        reason: ReasonCode,
        connections: &mut Connections,
        turn: &mut Turn,
    ) {
        let input = Input::Disconnect(DisconnectReason::new(reason));
        self.notify(key, input, connections, turn);
    }

    /// Like `disconnect`, for a change of the client's rights or listener. No job can have caused
    /// that, so those that the client holds lose no attempt.
    pub(crate) fn revoke(
        &mut self,
        key: SessionKey,
        reason: ReasonCode,
        connections: &mut Connections,
        turn: &mut Turn,
    ) {
        if self[key].session.is_open() {
            turn.emit(Effect::ExcuseJobs(self.handle(key)));
        }
        self.disconnect(key, reason, connections, turn);
    }

    /// Restarts the keep-alive timer of the connection's session although no packet was handled.
    pub(crate) fn extend_keep_alive(
        &mut self,
        key: ConnectionKey,
        connections: &mut Connections,
        turn: &mut Turn,
    ) {
        if let Some(session) = connections.session(key) {
            self.notify(session, Input::Activity, connections, turn);
        }
    }

    /// Applies backpressure to a client that publishes faster than a peer or the log can absorb.
    pub(crate) fn pause_publisher(&self, key: SessionKey, connections: &mut Connections) {
        if let Some(connection) = self.get(key).and_then(|entry| entry.connection) {
            connections.pause(connection, PauseReason::DestinationCongested);
        }
    }

    /// Called when a client has gone. If its connection has queued packets, arranges to close it
    /// after they have been handled, and returns true.
    pub(crate) fn defer_close(
        &self,
        key: ConnectionKey,
        connections: &mut Connections,
        turn: &mut Turn,
    ) -> bool {
        let session = connections.session(key);
        let Some(session) = session.filter(|_| connections.has_queued_packets(key)) else {
            return false;
        };
        let should_flush = if turn.is_fenced() {
            // A flush drops the publishes that wait for the lease, which usually returns at once.
            turn.refuses_connects()
        } else {
            // Pending subscriptions matter only if the session outlives the connection.
            self[session].session.session_expiry_s() == 0
        };
        connections.defer_close(key, should_flush, turn);
        true
    }

    /// Ensures that a timer fires no later than the session's next timeout.
    pub(crate) fn arm_timer(&mut self, key: SessionKey, turn: &mut Turn) {
        if let Some(deadline) = self[key].arm_timer(turn.now()) {
            turn.set_timer(deadline, Timer::session(self.handle(key)));
        }
    }

    /// Records that `timer` has fired, so that a new one can be armed. Returns false if it was set
    /// for an earlier session with this key.
    pub(crate) fn disarm_timer(&mut self, key: SessionKey, timer: Timer) -> bool {
        let is_current = self.get(key).is_some() && timer == Timer::session(self.handle(key));
        if is_current {
            self[key].next_timer = MonotonicTime::NEVER;
        }
        is_current
    }

    /// Returns a stamp that no session carries yet, for routing one message.
    pub(crate) fn next_match_stamp(&mut self) -> u32 {
        self.last_match_stamp = self.last_match_stamp.wrapping_add(1);
        if self.last_match_stamp == 0 {
            // The counter wraps around once in four billion messages. Clear the old stamps, so that
            // none can equal a new one.
            self.entries
                .iter_mut()
                .for_each(|entry| entry.match_stamp = 0);
            self.last_match_stamp = 1;
        }
        self.last_match_stamp
    }

    /// Records that the session is entry `target_index` in the list of recipients of the message
    /// that `stamp` identifies, and returns `None`. If the session has already matched this
    /// message, returns the earlier index instead.
    pub(crate) fn stamp(
        &mut self,
        key: SessionKey,
        stamp: u32,
        target_index: usize,
    ) -> Option<usize> {
        let entry = &mut self.entries[key.0];
        if entry.match_stamp == stamp {
            return Some(entry.target_index as usize);
        }
        entry.match_stamp = stamp;
        entry.target_index = target_index as u32;
        None
    }
}

#[cold]
fn handle_traced<'a>(
    session: &mut Session,
    context: Context<'_>,
    input: Input<'a>,
    inner: MeteredOutbox<'_>,
    tracer: &Tracer,
) -> Output<'a> {
    let client = &session.client_id().clone();
    if let Input::Packet(packet) = &input {
        let mut packet = packet.clone();
        if let Packet::Publish(publish) = &mut packet
            && publish.topic.is_empty()
        {
            let topic = publish
                .topic_alias
                .and_then(|alias| session.aliased_topic(alias));
            publish.topic = topic.unwrap_or_default();
        }
        trace_packet(tracer, TraceKind::Received, client, &packet);
    }
    session.handle(
        context,
        input,
        &mut TracingOutbox {
            inner,
            tracer,
            client,
        },
    )
}

impl std::ops::Index<SessionKey> for Sessions {
    type Output = SessionEntry;

    fn index(&self, key: SessionKey) -> &SessionEntry {
        &self.entries[key.0]
    }
}

impl std::ops::IndexMut<SessionKey> for Sessions {
    fn index_mut(&mut self, key: SessionKey) -> &mut SessionEntry {
        &mut self.entries[key.0]
    }
}

#[cfg(test)]
mod tests {
    use quorate_mqtt::packet::Connect;
    use quorate_mqtt::session::ConnectParams;
    use quorate_mqtt::version::Version;

    use super::*;
    use crate::runtime::fixture::epoch;

    const START: MonotonicTime = MonotonicTime::from_millis(1_000);

    /// Returns a session with the given keep-alive, and the time at which it times out.
    fn session(keep_alive_s: u16) -> (Session, MonotonicTime) {
        let mut connect = Connect::new(Version::V5, "client");
        connect.keep_alive_s = keep_alive_s;
        let params = ConnectParams::negotiate(&connect, &Limits::default(), || {
            panic!("the CONNECT has a client ID")
        });
        let session = Session::open(params.unwrap(), SessionNumber(1), START);
        let timeout = session.next_timeout();
        (session, timeout)
    }

    /// Returns the deadlines of all timers set until the keep-alive times out.
    fn timer_deadlines(keep_alive_s: u16) -> Vec<MonotonicTime> {
        let (session, timeout) = session(keep_alive_s);
        let mut table = Sessions::new(7, &Limits::default(), Arc::default());
        let key = table.insert(session, epoch(1), crate::runtime::fixture::anonymous());
        let entry = &mut table[key];
        let mut deadlines = Vec::new();
        let mut now = START;
        while now < timeout
            && let Some(deadline) = entry.arm_timer(now)
        {
            assert!(now < deadline && deadline <= timeout);
            assert_eq!(entry.arm_timer(now), None, "timer was armed twice");
            // Simulate the timer firing.
            entry.next_timer = MonotonicTime::NEVER;
            deadlines.push(deadline);
            now = deadline;
        }
        deadlines
    }

    #[test]
    fn handle_and_timer_of_an_ended_session_miss_its_successor() {
        let mut table = Sessions::new(7, &Limits::default(), Arc::default());
        let key = table.insert(
            session(60).0,
            epoch(1),
            crate::runtime::fixture::anonymous(),
        );
        let current = table.handle(key);
        let ended = SessionHandle {
            key,
            number: SessionNumber(0),
        };
        assert!(table.contains(current) && !table.contains(ended));
        assert!(table.disarm_timer(key, Timer::session(current)));
        assert!(!table.disarm_timer(key, Timer::session(ended)));
        table.remove(key);
        assert!(!table.contains(current));
    }

    #[test]
    fn timer_fires_at_keep_alive_timeout() {
        let (_, timeout) = session(60);
        assert_eq!(timer_deadlines(60), [timeout]);
        assert_eq!(timer_deadlines(0), []);
    }

    /// If timers were not capped, a client that keeps reconnecting with new sessions would pile up
    /// stale timers.
    #[test]
    fn long_timeout_is_split_into_bounded_timers() {
        let (_, timeout) = session(u16::MAX);
        let deadlines = timer_deadlines(u16::MAX);
        assert_eq!(deadlines.last(), Some(&timeout));
        let mut previous = START;
        for deadline in deadlines {
            assert!(previous.millis_until(deadline) <= 600_000);
            previous = deadline;
        }
    }
}
