//! The reactor: a broker thread whose event loop serves its own MQTT connections and sessions.
//!
//! One iteration of the loop is a *turn*. A turn handles all input before it writes, so that socket
//! writes and proposals are batched:
//!
//! ```text
//! poll --> read, decode, session, route --> output buffers --> propose, forward, write
//!   ^      mailbox events, timers                                        |
//!   `--------------------------------------------------------------------'
//! ```
//!
//! The reactor owns the components and passes each input to the handler that it concerns. It is the
//! only place that sees them all, so it also runs their [`Effect`]s, and it holds the loops that
//! must stop between two items to do so. A session never leaves its reactor; reactors interact only
//! through their mailboxes and the parts in [`Shared`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;
use std::{io, mem};

use mio::{Events, Poll, Token};
use quorate_model::ids::{Epoch, Offset, Revision, TenantId};
use quorate_model::message_log::FetchedMessage;
use quorate_model::message_log::objects::{StreamBatch, StreamPart, StreamPosition};
use quorate_model::quota::Exceeded;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::notice::Notice;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_mqtt::codec::decode;
use quorate_mqtt::codec::frame::Frame;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input, Output, Redispatch};
use quorate_mqtt::time::MonotonicTime;

use super::inbox::{Inbox, InboxItem};
use crate::clients::connect::{
    AdmissionHandler, ClaimHandler, HandshakeHandler, Handshakes, WaitingClaims, WaitingConnections,
};
use crate::clients::ingress::{AcceptHandler, Acceptor, Next, PacketHandler, is_congested};
use crate::clients::ownership::{
    self, Hangup, Hangups, LifecycleHandler, Ownership, OwnershipHandler, Releases,
};
use crate::clients::presence;
use crate::clients::revocation::{RevocationHandler, SWEEP_SLOTS_PER_TURN, SWEEP_WORK_PER_TURN};
use crate::clients::shedding::Shedder;
use crate::internode::message_log::{LogWaiter, TailBatch};
use crate::internode::peers::{BatchKey, Marker, ReceivedBatch, read_entries_while, split_marker};
use crate::internode::proposals::{
    CommitQuery, Continuation, FailedRetains, ProposalResult, Writer,
};
use crate::messaging::delivery::{self, DeliveryHandler, LocalDelivery};
use crate::messaging::forwarding::{ForwardHandler, Forwarder};
use crate::messaging::objects::{
    Congested, ObjectHandler, ObjectSubscribers, QueueHandler, Queues, StreamHandler, Streams,
};
use crate::messaging::persistent::{
    AddressedMessage, Appender, CheckpointHandler, Checkpoints, GroupConsumers, GroupHandler,
    LogReader, ReadHandler,
};
use crate::messaging::publish::{PublishHandler, Publishes};
use crate::messaging::retained::{RepeatHandler, Repeats, ReplayHandler, Replays};
use crate::messaging::subscribe::{self, SubscribeHandler, Subscriptions};
use crate::shared::Shared;
use crate::state::connection::{
    Connection, Connections, PauseReason, Received, Resource, key_for_token,
};
use crate::state::mailbox::{Dispatch, GroupResponse, ReactorEvent, Recipient, StreamReadId};
use crate::state::session::{Loss, Sessions};
use crate::state::turn::{Effect, Timer, Turn};
use crate::telemetry::health::Pressure;
use crate::telemetry::incidents::{Occurrence, RequestFailure};
use crate::util::ids::{ConnectionKey, LeasePeriod, ReactorNumber, SessionHandle, SessionKey};
use crate::util::{Sweep, TenantSweeps, handler};

/// Poll token of the mailbox's waker.
pub(crate) const WAKER: Token = Token(usize::MAX);
const MAX_EVENTS_PER_POLL: usize = 1024;
/// Non-blocking polls made before writing, so that input arriving meanwhile shares the writes.
const EXTRA_POLLS_PER_TURN: usize = 2;
/// The work of handling a packet, apart from its deliveries, in the units of `Turn::add_work`.
const PACKET_WORK: usize = 4;
/// The work of ending a connection and detaching its session.
const HANGUP_WORK: usize = 16;
/// The length of topic that takes one unit of work to check and match.
const TOPIC_BYTES_PER_WORK: usize = 32;
/// How often to poll for conditions that have no wake-up, such as progress during shutdown.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a reactor without connections waits for the other conditions in `is_finished`, counted
/// from when all reactors have drained.
const MAX_DRAIN_WAIT_MS: u64 = 1_000;
/// How long a drain keeps a connection whose packets wait for the will of its predecessor.
const MAX_DRAIN_WILL_WAIT_MS: u64 = 1_000;
/// Bounds the search of a client's old connection for a DISCONNECT, in reads of about 64 KiB.
const MAX_READS_BEFORE_TAKEOVER: usize = 16;
/// The connections and sessions that one turn wakes after a change of the lease, in about 1 ms.
const WAKE_UP_SLOTS_PER_TURN: u32 = 16_384;

/// The components are listed from the lowest layer up.
pub(crate) struct Reactor {
    poll: Poll,
    shared: Arc<Shared>,
    turn: Turn,
    connections: Connections,
    sessions: Sessions,
    delivery: LocalDelivery,
    forwarder: Forwarder,
    replays: Replays,
    repeats: Repeats,
    appender: Appender,
    /// Until when the queues for the cores linger. Too soon for a timer.
    lingers_until: MonotonicTime,
    checkpoints: Checkpoints,
    log_reader: LogReader,
    groups: GroupConsumers,
    streams: Streams,
    queues: Queues,
    object_subscribers: ObjectSubscribers,
    publishes: Publishes,
    subscriptions: Subscriptions,
    inbox: Inbox,
    releases: Releases,
    hangups: Hangups,
    ownership: Ownership,
    handshakes: Handshakes,
    waiting: WaitingConnections,
    claims: WaitingClaims,
    acceptor: Acceptor,
    sweep: Sweep,
    /// The same for the changes that concern only one tenant.
    tenant_sweeps: TenantSweeps,
    /// Verifies certificates again after a listener has lost a CA.
    certificate_sweep: Sweep,
    /// Finds the connections and sessions that a change of the lease may have unblocked. Fencing
    /// does not depend on it, because each packet is checked when it is handled or sent.
    wake_ups: Sweep,
    /// The connections that a drain or a redirection has yet to end.
    departures: VecDeque<ConnectionKey>,
    /// Those that a drain has set aside because their packets wait for a will.
    held_departures: Vec<ConnectionKey>,
    drain_started_at: MonotonicTime,
    shedder: Shedder,
    /// The latest period of the lease that the mailbox has announced.
    lease_period: LeasePeriod,
    /// The connection whose buffered input `handle_input` has taken.
    reading: Option<ConnectionKey>,
    /// The connection that `interrupt` closes once `handle_input` has returned its input.
    interrupted: Option<ConnectionKey>,
    is_redispatching: bool,
    /// Group messages that a redispatch has displaced or failed to place. See `redispatch`.
    postponed_redispatches: Vec<Redispatch>,
    /// When this reactor found that every reactor had drained or failed.
    all_drained_at: MonotonicTime,
    drain_guard: Option<DrainGuard>,
}

/// When dropped, tells the other reactors that this one has drained or failed. They do not exit
/// before that, because this one may still send them messages.
struct DrainGuard(Arc<Shared>);

impl Drop for DrainGuard {
    fn drop(&mut self) {
        self.0.mailboxes.mark_drained();
    }
}

impl Reactor {
    pub(crate) fn new(number: ReactorNumber, poll: Poll, shared: Arc<Shared>) -> io::Result<Self> {
        let config = &shared.config;
        Ok(Self {
            turn: Turn::new(
                number,
                shared.clock.now(),
                Arc::clone(&shared.proposals),
                shared.config.slices.last_input_work,
            ),
            connections: Connections::new(
                poll.registry().try_clone()?,
                config,
                Arc::clone(&shared.listeners),
                Arc::clone(&shared.occupancy),
                Arc::clone(&shared.contention),
                (&shared.partial_packets, number),
                Arc::clone(&shared.metrics),
            ),
            sessions: Sessions::new(
                config.hash_seed,
                &shared.limits.get(),
                Arc::clone(&shared.tracer),
            ),
            delivery: LocalDelivery::new(number, shared.mailboxes.len()),
            forwarder: Forwarder::new(),
            replays: Replays::default(),
            repeats: Repeats::default(),
            appender: Appender::default(),
            lingers_until: MonotonicTime::NEVER,
            checkpoints: Checkpoints::default(),
            log_reader: LogReader::default(),
            groups: GroupConsumers::default(),
            streams: Streams::new(),
            queues: Queues::new(&shared),
            object_subscribers: ObjectSubscribers::default(),
            publishes: Publishes::new(),
            subscriptions: Subscriptions::default(),
            inbox: Inbox::default(),
            releases: Releases::default(),
            hangups: Hangups::new(shared.mailboxes.len()),
            ownership: Ownership::default(),
            handshakes: Handshakes::default(),
            waiting: WaitingConnections::new(&config.timing),
            claims: WaitingClaims::default(),
            acceptor: Acceptor::default(),
            sweep: Sweep::default(),
            tenant_sweeps: TenantSweeps::default(),
            certificate_sweep: Sweep::default(),
            wake_ups: Sweep::default(),
            departures: VecDeque::new(),
            held_departures: Vec::new(),
            drain_started_at: MonotonicTime::NEVER,
            shedder: Shedder::default(),
            lease_period: LeasePeriod::default(),
            reading: None,
            interrupted: None,
            is_redispatching: false,
            postponed_redispatches: Vec::new(),
            all_drained_at: MonotonicTime::NEVER,
            drain_guard: Some(DrainGuard(Arc::clone(&shared))),
            poll,
            shared,
        })
    }

    pub(crate) fn spawn(self) -> io::Result<JoinHandle<io::Result<()>>> {
        std::thread::Builder::new()
            .name(format!("reactor-{}", self.turn.reactor().index()))
            .spawn(move || self.run())
    }

    /// Runs turns until the reactor has drained, that is, disconnected its clients for shutdown.
    fn run(mut self) -> io::Result<()> {
        quorate_sync::assign_shard(self.turn.reactor().index());
        let mut events = Events::with_capacity(MAX_EVENTS_PER_POLL);
        while !self.is_finished() {
            self.run_turn(&mut events, self.poll_timeout())?;
            self.shared.metrics.health.record_turn(self.turn.reactor());
            self.track_drain();
        }
        self.shared.metrics.reactors.fetch_sub(1, Ordering::Relaxed);
        Ok(())
    }

    /// Must follow each turn. During shutdown, tells the other reactors that this one has drained,
    /// and notes when all have. While a client delays the node's exit, all reactors keep running, so
    /// that they return the messages of logged groups that were in transit.
    pub(crate) fn track_drain(&mut self) {
        if self.turn.is_vacated() && self.connections.is_empty() {
            drop(self.drain_guard.take());
            if self.shared.mailboxes.are_all_drained() {
                self.all_drained_at = self.all_drained_at.min(self.shared.clock.now());
            }
        }
    }

    /// Runs one turn: waits up to `timeout` for events, handles them and writes the output.
    pub(crate) fn run_turn(
        &mut self,
        events: &mut Events,
        timeout: Option<Duration>,
    ) -> io::Result<()> {
        self.poll(events, timeout)?;
        self.replays.renew_budget();
        self.sweep.start_turn(SWEEP_SLOTS_PER_TURN);
        self.tenant_sweeps.start_turn(SWEEP_SLOTS_PER_TURN);
        self.certificate_sweep.start_turn(SWEEP_SLOTS_PER_TURN);
        self.wake_ups.start_turn(WAKE_UP_SLOTS_PER_TURN);
        self.waiting.admission.start_turn();
        self.turn.start();
        if self.has_full_broadcasts() {
            self.turn.spend_budget();
        }
        let yielded = self.connections.take_yielded();
        self.handle_events(events, yielded);
        self.serve_waiters();
        for _ in 0..EXTRA_POLLS_PER_TURN {
            if self.turn.is_over_budget() {
                break;
            }
            self.poll(events, Some(Duration::ZERO))?;
            if events.is_empty() {
                break;
            }
            self.handle_events(events, Vec::new());
        }
        self.run_expired_timers();
        self.advance_checkpoints();
        self.advance_departures();
        self.ownership_handler().advance_resync();
        self.end_waiting_hangups();
        self.admit_waiting();
        self.advance_sweep();
        let postponed = mem::take(&mut self.postponed_redispatches);
        self.redispatch(postponed);
        // A client's packets advance its own replay, which must not keep the others waiting.
        self.replays.renew_budget();
        self.replay_handler().advance_scheduled();
        self.run_effects();
        self.advance_wake_ups();
        for key in self.connections.take_woken() {
            self.drain_packet_queue(key);
        }
        self.advance_object_sweep();
        self.advance_queue_review();
        self.publish_due();
        self.queue_handler().advance();
        self.run_effects();
        self.advance_broadcasts();
        for session in self.delivery.take_overflowed() {
            self.evict(session, Loss::QueueFull);
        }
        self.checkpoint_handler().run_urgent();
        // After the checkpoints, because some SUBACKs rely on the barrier to wait for one.
        self.subscriptions.propose_barrier(&mut self.turn);
        self.send_queued();
        self.connections.resume_postponed_writes();
        // A connection is *dirty* if it has output to write. A write can let its session send more,
        // which makes it dirty again.
        while let Some(dirty) = self.connections.take_dirty() {
            dirty.into_iter().for_each(|key| self.write(key));
        }
        // Writing may have closed connections, which can queue more commands and messages.
        self.send_queued();
        self.log_reader
            .start_catch_up_reads(self.turn.reactor(), &self.shared);
        self.collect_stream_acks();
        self.stream_handler().start_reads();
        // Connections move last, when nothing else refers to them.
        self.connections.migrate(|owner, connection| {
            let event = ReactorEvent::MigratedConnection(Box::new(connection));
            self.shared.mailboxes[owner.index()].push(event);
        });
        self.turn
            .counters()
            .flush_to(&self.shared.metrics, &self.shared.clock);
        Ok(())
    }

    fn poll(&mut self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        match self.poll.poll(events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                events.clear();
                Ok(())
            }
            result => result,
        }
    }

    /// Makes the next turn read a connection whose readiness the poll does not report.
    pub(super) fn schedule_read(&mut self, token: Token) {
        if let Some(key) = key_for_token(token) {
            self.connections.schedule_read(key);
        }
    }

    /// Returns `None` to block until an event arrives.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        let reactor = self.turn.reactor();
        let has_room = |resource| !is_congested(&self.shared, resource, reactor);
        if self.connections.has_pending_input()
            || self.connections.awaited_resources().any(has_room)
            || self.waiting.admission.has_due_handshakes()
            || self.replays.has_scheduled()
            || self.connections.has_postponed_writes()
            || self.has_due_broadcasts()
            || !self.departures.is_empty()
            || self.checkpoints.has_work()
            || self.sessions.has_due_announcements()
            || self.subscriptions.needs_barrier()
            || self.sweep.is_active()
            || self.tenant_sweeps.is_active()
            || self.certificate_sweep.is_active()
            || self.object_subscribers.is_sweeping()
            || self.queues.has_work()
            || self.wake_ups.is_active()
            || self.has_due_hangups()
            || self.ownership.has_due_resync(&self.shared)
            || self.inbox.has_work(&self.turn)
            || !self.postponed_redispatches.is_empty()
        {
            return Some(Duration::ZERO);
        }
        let now = self.shared.clock.now();
        let lingers_until = self.lingers_until.min(self.forwarder.next_poll());
        let batch_due = Some(lingers_until).filter(|due| *due != MonotonicTime::NEVER);
        let next_timer = self.turn.next_deadline().into_iter().chain(batch_due).min();
        let next_timer =
            next_timer.map(|deadline| Duration::from_millis(now.millis_until(deadline)));
        // No event signals that the other reactors have drained, that a replay is unblocked, or
        // that a queue is no longer congested.
        let has_waiters = self.connections.awaited_resources().next().is_some()
            || self.hangups.has_waiting()
            || self.ownership.is_resyncing();
        let must_poll = self.turn.is_draining() || self.replays.has_blocked() || has_waiters;
        next_timer
            .into_iter()
            .chain(must_poll.then_some(POLL_INTERVAL))
            .min()
    }

    /// Whether the event loop can exit: all connections are closed, published wills and delayed
    /// messages have been removed, and the other reactors have stopped choosing this one's sessions
    /// for shared subscription messages that a peer could take.
    pub(crate) fn is_finished(&self) -> bool {
        if self.all_drained_at == MonotonicTime::NEVER || !self.connections.is_empty() {
            return false;
        }
        let is_idle = self.shared.mailboxes[self.turn.reactor().index()].is_empty()
            && !self.inbox.has_work(&self.turn)
            && self.postponed_redispatches.is_empty()
            && !self.releases.has_active_wills()
            && !self.queues.has_unreported()
            && !self.queues.has_uncommitted_delayed();
        // The timeout is needed because the reactor may never become idle: peers can keep filling
        // the mailbox, and removing a will requires a quorum.
        is_idle || self.turn.now() >= self.all_drained_at.plus_millis(MAX_DRAIN_WAIT_MS)
    }

    /// `yielded` are the connections that the previous turn left with unhandled input.
    fn handle_events(&mut self, events: &Events, yielded: Vec<ConnectionKey>) {
        let now = self.shared.clock.now();
        self.turn.set_now(now);
        self.turn.set_polled_at(self.shared.clock.precise_now());
        self.check_lease();
        // Leftover events go first, because unlike connections they have no allowance.
        self.drain_mailbox();
        for key in yielded {
            self.resume(key, PauseReason::Yielded);
        }
        for event in events {
            if event.token() == WAKER {
                self.inbox.on_woken();
                self.drain_mailbox();
            } else if let Some(key) = key_for_token(event.token()) {
                if self.connections.on_event(key, event, &mut self.turn) {
                    self.read(key);
                }
            } else {
                let limit = self.waiting.admission.accept_limit();
                self.accept_handler().accept(event.token().0, limit);
            }
        }
        for key in self.connections.take_readable() {
            self.read(key);
        }
    }

    // From the socket to the handler of a packet.

    /// Reads once from the connection and handles all complete packets. Returns whether there was
    /// any input.
    fn read(&mut self, key: ConnectionKey) -> bool {
        if self.packet_handler().pause_if_full(key) {
            return false;
        }
        if let Some(step) = self.connections.take_handshake_step(key)
            && !self.admission_handler().admit_handshake(key, step)
        {
            return false;
        }
        self.read_admitted(key)
    }

    fn read_admitted(&mut self, key: ConnectionKey) -> bool {
        let mut buffers = self.connections.take_read_buffers();
        let received = self.connections.read(key, &mut buffers, &mut self.turn);
        let has_input = received.is_some();
        if let Some(received) = received {
            if self.turn.is_over_budget() {
                self.handle_overtime_input(key, received);
            } else {
                self.handle_input(key, received);
            }
        }
        self.connections.recycle_read_buffers(buffers);
        self.settle();
        has_input
    }

    /// Each connection has an allowance once the turn's budget is spent. So has each principal, or
    /// thousands of connections would add up to a long turn.
    fn handle_overtime_input(&mut self, key: ConnectionKey, received: Received<'_>) {
        let now = self.turn.now();
        if self.turn.may_yield() {
            self.connections.yield_for_principal(key, &received, now);
        }
        let started_at = self.turn.work();
        self.handle_input(key, received);
        let work = self.turn.work() - started_at;
        self.connections.charge_overtime(key, work, now);
    }

    fn resume_reads(&mut self, key: ConnectionKey) {
        if let Some(received) = self.connections.take_buffered_input(key, self.turn.now()) {
            self.handle_input(key, received);
        }
    }

    fn handle_input(&mut self, key: ConnectionKey, received: Received<'_>) {
        // The process may have been paused since the poll, and this input sent much later.
        self.check_lease();
        let bytes = received.bytes();
        let mut consumed = 0;
        let started_at = self.turn.work();
        let outer = self.reading.replace(key);
        while consumed < bytes.len() {
            self.yield_if_over_budget(key, started_at);
            match self.packet_handler().next(key, &bytes[consumed..]) {
                Next::Packet { frame, len } => {
                    self.handle_packet(key, frame);
                    consumed += len;
                }
                Next::Skip(len) => consumed += len,
                Next::Wait => break,
                Next::Malformed(error) => {
                    self.handshake_handler().on_decode_error(key, error);
                    self.run_effects();
                    consumed = bytes.len();
                }
            }
        }
        self.collect_stream_acks();
        let evicted = self.packet_handler().finish(key, received, consumed);
        self.reading = outer;
        if self.interrupted.take_if(|other| *other == key).is_some() {
            self.interrupt(key);
        }
        self.disconnect_each(evicted, DisconnectReason::new(ReasonCode::QuotaExceeded));
        self.run_effects();
    }

    /// Leaves a client's remaining packets for the next turn if this one has done enough work.
    #[inline]
    fn yield_if_over_budget(&mut self, key: ConnectionKey, started_at: usize) {
        if self.turn.must_yield(started_at)
            && self.turn.may_yield()
            && self.connections.session(key).is_some()
        {
            self.connections.pause(key, PauseReason::Yielded);
        }
    }

    /// Handles the input that a connection has left for the next turn, and runs `then`, without
    /// yielding unless such input has made this turn very long. The connection is about to end, and
    /// that input may include a DISCONNECT.
    fn finish_input(&mut self, key: ConnectionKey, then: impl FnOnce(&mut Self)) {
        let outer = self.turn.replace_is_last_input(true);
        self.resume(key, PauseReason::Yielded);
        self.resume(key, PauseReason::LinkBusy);
        then(self);
        self.turn.replace_is_last_input(outer);
    }

    /// Gives the connections that wait for a shared queue their turn while it has room.
    fn serve_waiters(&mut self) {
        let resources: Vec<Resource> = self.connections.awaited_resources().collect();
        for resource in resources {
            if let Resource::Log(shard) = resource
                && self.shared.log.shard(shard).writer.is_shard_overfull()
            {
                self.shared.log.check_overfull(shard);
            }
            // Serve one even if the budget is spent, so that other work cannot starve them.
            while self.serve_next_waiter(resource) && !self.turn.is_over_budget() {}
        }
    }

    fn serve_next_waiter(&mut self, resource: Resource) -> bool {
        let must_wait = is_congested(&self.shared, resource, self.turn.reactor());
        let Some(key) = self
            .connections
            .next_waiter(resource, must_wait, self.turn.now())
        else {
            return false;
        };
        let had_slice = self.subscribe_handler().handle_next_slice(key);
        self.run_effects();
        if self
            .connections
            .get(key)
            .is_some_and(|connection| !connection.is_paused())
        {
            self.connections.replace_has_turn(key, !had_slice);
            self.drain_packet_queue(key);
            self.resume_reads(key);
            self.connections.replace_has_turn(key, false);
            self.settle();
        }
        true
    }

    /// Resumes the publishers that wait for a tenant's rate, the lightest first.
    fn serve_rate_waiters(&mut self, tenant: TenantId) {
        let Some((limit, count)) = self.sessions.rate_waiters.get(tenant) else {
            return;
        };
        let policy = &self.shared.policy;
        limit.follow(policy.version(), || policy.get_with_version());
        let mut has_yielded = false;
        // A connection that must wait again joins the queue meanwhile.
        for _ in 0..count {
            let Some(key) = self.sessions.rate_waiters.pop(tenant, self.turn.now()) else {
                break;
            };
            if self.connections.unpause(key, PauseReason::TenantRate) {
                self.drain_packet_queue(key);
                self.resume_reads(key);
                self.settle();
            }
            if self.turn.is_over_budget() {
                has_yielded = true;
                break;
            }
        }
        let is_open = |key| self.connections.get(key).is_some();
        if !self.sessions.rate_waiters.review(tenant, is_open) {
            return;
        }
        let soon = self.turn.now().plus_millis(1);
        if has_yielded {
            self.turn.set_exact_timer(soon, Timer::TenantRate(tenant));
        } else {
            self.turn.set_timer(soon, Timer::TenantRate(tenant));
        }
    }

    /// Handles a packet, and applies backpressure if it added to a full proposal queue.
    #[inline]
    fn handle_packet(&mut self, key: ConnectionKey, frame: Frame<'_>) {
        self.turn.counters().packets_received += 1;
        if !frame.is_acknowledgement() {
            self.collect_stream_acks();
        }
        // Clear the cost, so that the check below sees only this packet's proposals.
        self.turn.take_proposed_cost();
        self.turn.add_work(if frame.is_subscription_change() {
            PACKET_WORK + frame.body.len()
        } else {
            PACKET_WORK
        });
        let session = self.connections.session(key);
        match session {
            Some(session) => self.handle_session_packet(key, session, frame),
            None => self.handshake_handler().on_packet(key, frame),
        }
        self.run_effects();
        if let Some(session) = session.filter(|_| self.interrupted.is_none()) {
            // An acknowledgement may have let the session send more of its queue.
            self.on_session_progress(session, frame.is_acknowledgement());
        }
        let cost = self.turn.take_proposed_cost();
        if cost > 0 {
            self.connections
                .charge(key, Resource::Proposals, cost, self.turn.now());
            if self.shared.proposals.is_full() {
                self.connections.pause(key, PauseReason::NodeFull);
            }
        }
    }

    #[inline]
    fn handle_session_packet(&mut self, key: ConnectionKey, session: SessionKey, frame: Frame<'_>) {
        self.delivery_handler().bring_up_to_date(session);
        let version = self.sessions[session].session.negotiated().version;
        let input = match decode(version, frame) {
            // A QUIC bridge injects this for a violation, which it explains to the client itself.
            Ok(Packet::PingResp) if self.connections.get(key).is_some_and(Connection::is_quic) => {
                Input::Disconnect(DisconnectReason::new(ReasonCode::ProtocolError))
            }
            Ok(packet) => Input::Packet(packet),
            Err(error) => return self.handshake_handler().on_decode_error(key, error),
        };
        match self
            .sessions
            .drive(session, input, &mut self.connections, self.turn.now())
        {
            Output::Nothing => {}
            Output::Publish(inbound) => {
                // With a topic alias, a packet of a few bytes can name a topic of 64 KB.
                self.turn
                    .add_work(inbound.topic().len() / TOPIC_BYTES_PER_WORK);
                if let Some(tenant) = &self.sessions[session].traffic.tenant {
                    let now = self.turn.now();
                    let aliased = inbound.aliased_topic.as_ref();
                    let bytes = frame.body.len() + aliased.map_or(0, |topic| topic.len());
                    tenant.limit.charge(bytes, now);
                    tenant.published.record(inbound.publish.payload, now);
                }
                self.publish_handler().on_publish(session, &inbound);
                if let Some(topic) = &inbound.aliased_topic {
                    self.connections
                        .charge_aliased_topic(key, topic.len(), &self.turn);
                }
            }
            Output::PayloadRefused(inbound) => {
                let failure = RequestFailure::PayloadInvalid;
                let occurrence = Occurrence::once(inbound.topic(), "");
                self.sessions.record_incident(session, failure, occurrence);
            }
            Output::Subscribe(request) => self
                .subscribe_handler()
                .on_subscribe(key, session, &request),
            Output::Unsubscribe(request) => {
                self.subscribe_handler()
                    .on_unsubscribe(key, session, &request);
            }
            Output::Authenticate(auth) => self
                .handshake_handler()
                .on_reauthenticate(key, session, &auth),
            Output::Release(ack_token, reason) => {
                self.publish_handler().release(session, ack_token, reason);
            }
            Output::CheckpointNeeded => self
                .checkpoints
                .schedule_for_pubrec(session, &mut self.sessions),
            Output::ResumeDelivery => {
                self.log_reader
                    .resume(session, &mut self.sessions, &self.shared);
            }
            Output::Close(_) => self.lifecycle_handler().close(key),
            output => panic!("unexpected session output for a packet: {output:?}"),
        }
    }

    /// Reports the session's queue to its groups, and continues its replays.
    #[inline]
    fn on_session_progress(&mut self, session: SessionKey, has_acked: bool) {
        if let Some(entry) = self.sessions.get_mut(session) {
            let acked_at = has_acked.then_some(self.turn.now());
            delivery::report_queue(&self.shared, self.turn.addr(session), entry, acked_at);
            if entry.is_replaying() {
                // A backlog in the log may hold older messages on the replay's topics.
                if has_acked && !self.log_reader.has_backlog(session, &self.sessions) {
                    self.replay_handler().advance_after_ack(session);
                } else {
                    self.replay_handler().advance(session);
                }
                self.run_effects();
            }
        }
    }

    /// Handles queued packets until one must wait or backpressure sets in.
    fn drain_packet_queue(&mut self, key: ConnectionKey) {
        let was_stalled = self.connections.unpause(key, PauseReason::Stalled);
        let started_at = self.turn.work();
        while let Some(packet) = self.packet_handler().next_queued(key) {
            self.handle_packet(key, packet.frame());
            self.settle();
            self.yield_if_over_budget(key, started_at);
        }
        let sequencer = self.connections.sequencer(key);
        if let Some(packet_id) = sequencer.and_then(|sequencer| sequencer.next_retransmission()) {
            self.publish_handler().probe(key, packet_id);
        }
        if self.connections.is_close_deferred(key) && !self.connections.has_queued_packets(key) {
            self.run_effect(Effect::Close(key));
        } else if was_stalled {
            self.resume_reads(key);
        }
    }

    /// Handles the queued packets of a connection that is about to end, as far as backpressure
    /// allows. If the connection's close was deferred, also closes it, unless it waits for a will.
    fn flush_packet_queue(&mut self, key: ConnectionKey) {
        self.finish_input(key, |reactor| {
            if reactor.connections.has_queued_packets(key) {
                reactor.connections.set_flushing(key, true);
                reactor.drain_packet_queue(key);
                reactor.connections.set_flushing(key, false);
                let awaits_will = reactor.connections.is_queued_behind_will(key);
                if reactor.connections.is_close_deferred(key) && !awaits_will {
                    reactor.run_effect(Effect::Close(key));
                }
            }
        });
    }

    /// Closes a connection whose client has long gone, and drops what a flush cannot handle.
    fn on_close_timeout(&mut self, key: ConnectionKey) {
        self.flush_packet_queue(key);
        if self.connections.is_close_deferred(key) {
            self.run_effect(Effect::Close(key));
        }
    }

    /// Handles the input of `client`'s current connection before a newer one takes over.
    /// `is_superseded` is given the local session's epoch, and returns false if the takeover is
    /// outdated.
    fn flush_before_takeover(
        &mut self,
        client: &ClientId,
        is_superseded: impl FnOnce(Epoch) -> bool,
    ) {
        if let Some(session) = self.sessions.find(client)
            && is_superseded(self.sessions[session].epoch)
            && let Some(key) = self.sessions[session].connection
        {
            let is_persistent = self.sessions[session].persistent.is_some();
            // The unread input may end in a DISCONNECT, which cancels the will.
            for _ in 0..MAX_READS_BEFORE_TAKEOVER {
                if !self.read(key) {
                    break;
                }
            }
            // A client with a persistent session retransmits its queued QoS 2 messages to the new
            // owner, so flushing them here would duplicate them.
            if !(is_persistent && self.connections.has_queued_qos2(key)) {
                self.flush_packet_queue(key);
            }
            self.connections.read_rate_limited(key, &mut self.turn);
            self.look_for_disconnect(key);
        }
    }

    fn look_for_disconnect(&mut self, key: ConnectionKey) {
        self.packet_handler().look_for_disconnect(key);
        self.run_effects();
    }

    /// Closes a connection after searching its unhandled input for a DISCONNECT. If `handle_input`
    /// holds that input, the close follows the current packet.
    fn interrupt(&mut self, key: ConnectionKey) {
        if self.reading == Some(key) {
            self.connections.pause(key, PauseReason::Yielded);
            self.interrupted = Some(key);
        } else {
            self.look_for_disconnect(key);
            self.run_effect(Effect::Close(key));
        }
    }

    /// Ends a connection whose socket was closed or has failed, or queues it in a mass disconnect.
    fn on_hangup(&mut self, key: ConnectionKey) {
        if !self.is_idle_client(key) || !self.turn.may_yield() {
            self.lifecycle_handler().abort(key);
        } else if self.hangups.must_wait(&self.shared.proposals) {
            self.queue_hangup(key, Hangup::Closed);
        } else {
            self.end_hangup(key, Hangup::Closed);
        }
    }

    fn on_session_timer(&mut self, session: SessionKey) {
        let entry = &self.sessions[session];
        // The only timeout of a connected session is its keep-alive.
        let is_due = entry.session.next_timeout() <= self.turn.now();
        let silent = entry
            .connection
            .filter(|key| is_due && self.is_idle_client(*key));
        match silent {
            None => self.lifecycle_handler().tick(session),
            Some(key) if self.hangups.must_wait(&self.shared.proposals) => {
                self.queue_hangup(key, Hangup::TimedOut);
                // The tick spares a paused connection, unless its credentials have expired.
                self.lifecycle_handler().tick(session);
            }
            Some(_) => {
                self.lifecycle_handler().tick(session);
                self.hangups.record_end(&self.shared.proposals);
            }
        }
    }

    fn is_idle_client(&self, key: ConnectionKey) -> bool {
        self.connections.get(key).is_some_and(|connection| {
            connection.session().is_some()
                && !connection.is_paused()
                && !connection.is_overdrawn()
                && !connection.sequencer.has_queued_packets()
        })
    }

    fn queue_hangup(&mut self, key: ConnectionKey, hangup: Hangup) {
        self.connections.pause(key, PauseReason::HungUp);
        self.hangups.push(key, hangup);
    }

    fn end_hangup(&mut self, key: ConnectionKey, hangup: Hangup) {
        match (hangup, self.connections.session(key)) {
            (Hangup::TimedOut, Some(session)) => {
                let reason = DisconnectReason::new(ReasonCode::KeepAliveTimeout);
                self.lifecycle_handler().disconnect(session, reason);
            }
            _ => self.lifecycle_handler().abort(key),
        }
        self.hangups.record_end(&self.shared.proposals);
    }

    /// After a drain has detached the sessions, only the sockets remain.
    fn has_due_hangups(&self) -> bool {
        self.hangups.has_waiting()
            && (self.turn.is_vacated() || self.hangups.has_room(&self.shared.proposals))
    }

    fn end_waiting_hangups(&mut self) {
        let started_at = self.turn.work();
        while !self.turn.must_yield(started_at)
            && self.has_due_hangups()
            && let Some((key, hangup)) = self.hangups.pop()
        {
            self.turn.add_work(HANGUP_WORK);
            self.end_hangup(key, hangup);
            self.run_effects();
        }
    }

    fn unpause(&mut self, reason: PauseReason) {
        for key in self.connections.take_paused(reason) {
            self.resume(key, reason);
        }
    }

    fn resume_link_waiters(&mut self) {
        for waiter in self.forwarder.review_links(&self.shared) {
            if !self.forwarder.shares().release(waiter) {
                continue;
            }
            self.resume(waiter.user.key, PauseReason::LinkBusy);
            if waiter.has_message() {
                self.drain_packet_queue(waiter.user.key);
            }
            if waiter.has_large_message() {
                // Only sending it shows whether the link is busy again.
                self.forward_handler().send_batches();
            }
        }
        self.forwarder.shares().end_release();
    }

    fn resume(&mut self, key: ConnectionKey, reason: PauseReason) {
        if self.connections.unpause(key, reason) {
            self.connections.wake(key);
            self.resume_reads(key);
            self.settle();
        }
    }

    // From the output buffers to the sockets.

    /// Sends what the turn has queued for the cluster state, the log, other reactors and peers.
    fn send_queued(&mut self) {
        // A draining reactor may exit before anything that lingers would be due.
        let interval_ms = if self.turn.is_draining() {
            0
        } else {
            self.shared.config.batch_interval_ms()
        };
        let proposer = &self.shared.proposer;
        let commands_due = proposer.submit_if_due(self.turn.now(), interval_ms);
        self.lingers_until = commands_due.min(self.shared.log.write(interval_ms));
        self.delivery.dispatches().flush(&self.shared.mailboxes);
        self.forward_handler().send_batches();
        self.forwarder
            .poll_links(&self.shared, self.turn.now(), interval_ms);
        self.run_effects();
        let now = self.turn.now();
        self.sessions.drops.flush_to(&self.shared.metrics, now);
    }

    fn write(&mut self, key: ConnectionKey) {
        if let Some(written) = self.connections.write(key, &mut self.turn) {
            if let Some(session) = written.flushed_session {
                self.on_writable(session);
            }
            if self.connections.finish_write(key, &written) {
                self.sessions
                    .extend_keep_alive(key, &mut self.connections, &mut self.turn);
            }
        }
    }

    /// Lets the session send its retransmissions and queued messages.
    fn on_writable(&mut self, session: SessionKey) {
        if self.sessions[session].session.has_unsent_messages() {
            self.sessions.notify(
                session,
                Input::Writable,
                &mut self.connections,
                &mut self.turn,
            );
            self.run_effects();
            self.collect_stream_acks();
        }
        self.on_session_progress(session, false);
    }

    /// Must follow a client's acks before its connection can close, or its session would get those
    /// messages again.
    #[inline]
    fn collect_stream_acks(&mut self) {
        if self.streams.has_progress() {
            self.stream_handler().store_positions();
            self.run_effects();
        }
    }

    /// Runs the effects, and writes large output buffers early, so that their connections can take
    /// more messages in this turn.
    #[inline]
    fn settle(&mut self) {
        self.run_effects();
        if let Some(large) = self.connections.take_large_outputs() {
            large.into_iter().for_each(|key| self.write(key));
        }
    }

    // Effects, timers, events and proposal results.

    #[inline]
    fn run_effects(&mut self) {
        if let Some(mut effects) = self.turn.take_effects() {
            effects.drain(..).for_each(|effect| self.run_effect(effect));
            self.turn.recycle_effects(effects);
        }
    }

    fn run_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Close(key) => self.lifecycle_handler().close(key),
            Effect::Interrupt(key) => self.interrupt(key),
            Effect::Abort(key) => self.on_hangup(key),
            Effect::Claim(key) => {
                if self.admission_handler().admit_claim(key) {
                    self.claim(key);
                }
            }
            Effect::ResumeLogReads(session) => {
                if self.sessions.contains(session) {
                    self.log_reader
                        .resume(session.key, &mut self.sessions, &self.shared);
                }
            }
            Effect::ReleaseWithheld(session) => self.read_handler().release_withheld(session),
            Effect::Checkpoint(session) => self.checkpoints.schedule_urgent(session),
            Effect::OfflineBacklog(session) => self.ownership_handler().on_offline_backlog(session),
            Effect::WentOffline(session) => {
                if self.sessions.contains(session) {
                    self.checkpoints.schedule_if_following(
                        session.key,
                        &mut self.sessions,
                        &mut self.turn,
                    );
                    self.ownership_handler().on_offline(session);
                }
            }
            Effect::SetCheckpointTimer => {
                Checkpoints::set_timer(self.shared.control.cluster_time(), &mut self.turn);
            }
            Effect::ResumePublishers => {
                self.forwarder.forget_congestion();
                self.unpause(PauseReason::DestinationCongested);
                self.resume_link_waiters();
            }
            Effect::Redispatch(undelivered) => self.redispatch(undelivered),
            // The node's routes and rules may be outdated.
            Effect::PublishWill(will) if self.turn.is_fenced() => {
                self.ownership_handler().postpone_will(will);
            }
            Effect::PublishWill(will) => {
                if self.releases.begin_will(will.id()) {
                    self.publish_handler().publish_will(&will);
                    self.releases.keep_for_retry(will);
                }
            }
            Effect::PublishEvent(event) => self.publish_handler().publish_event(&event),
            Effect::WillSettled(id) => _ = self.releases.begin_will(id),
            Effect::WillFailed(id) => self.ownership_handler().on_will_failed(&id),
            Effect::ResumeTakeovers(client) => self.resume_takeovers(client),
            Effect::ReviewSubscriptions(session) => {
                // This comes first, so that a reader which loses its stream skips no withdrawn message.
                self.object_handler().review_session(session);
                let has_deferred = self.read_handler().defer_denied(session);
                self.revocation_handler().review(session);
                self.read_handler().on_reviewed(session, has_deferred);
            }
            Effect::SweepCertificates => self.certificate_sweep.restart(self.sessions.slot_count()),
            Effect::ExcuseJobs(session) => self.object_handler().excuse(session),
            Effect::ReviewObjects(session) => self.object_handler().review_session(session),
            Effect::ReviewObject(change) => {
                self.object_handler()
                    .review(change.session, &change.filter, change.start);
            }
            Effect::ConfirmPublish {
                ack_id,
                fallback_peers,
            } => self
                .publish_handler()
                .confirm_and_expect(ack_id, fallback_peers),
            Effect::Abandon(continuation) => self.abandon(continuation),
        }
        self.run_effects();
    }

    /// Passes messages to other members of their groups. The chosen member may have lost its rights
    /// too, and hand back messages in turn. Those wait for the next call from `run_turn`: recursion
    /// would go as deep as the group is large, and could choose the same member for ever while the
    /// effect that removes it is still queued.
    fn redispatch(&mut self, undelivered: Vec<Redispatch>) {
        if mem::replace(&mut self.is_redispatching, true) {
            return self.postponed_redispatches.extend(undelivered);
        }
        for redispatch in undelivered {
            let message = MessageRef::from_shared(&redispatch.message);
            self.forward_handler()
                .deliver_to_group(&message, &redispatch.group.filter, 0);
            self.run_effects();
        }
        self.is_redispatching = false;
    }

    fn run_expired_timers(&mut self) {
        while let Some(timers) = self.turn.take_expired_timers() {
            timers.into_iter().for_each(|timer| self.on_timer(timer));
        }
    }

    fn on_timer(&mut self, timer: Timer) {
        match timer {
            Timer::Listener(listener) => {
                let limit = self.waiting.admission.accept_limit();
                self.accept_handler().on_timer(usize::from(listener), limit);
            }
            Timer::Connect(key) => self.handshake_handler().on_timer(key),
            Timer::RateLimit(key) => {
                self.connections.end_throttle(key);
                self.connections.wake(key);
                self.resume_reads(key);
            }
            Timer::TenantRate(tenant) => self.serve_rate_waiters(tenant),
            Timer::PingSearch(key) => {
                if let Some(pingreq) = self.connections.search_for_pingreq(key, &mut self.turn) {
                    self.handle_packet(key, pingreq);
                    self.settle();
                }
            }
            Timer::DeferredClose(key) => self.on_close_timeout(key),
            Timer::WillWait(key) => self.claim_handler().on_will_wait_timeout(key),
            Timer::QueuedChanges(key) => {
                if self.packet_handler().refuse_overdue_changes(key) {
                    self.drain_packet_queue(key);
                }
            }
            Timer::FailedSocket(key) | Timer::OverdueWill(key)
                if self.connections.is_hung_up(key) => {}
            Timer::OverdueWill(key) => {
                self.look_for_disconnect(key);
                if let Some(session) = self.connections.session(key)
                    && self.sessions[session].session.will().is_some()
                {
                    self.lifecycle_handler().abort(key);
                }
            }
            Timer::FailedSocket(key) => {
                self.connections.read_rate_limited(key, &mut self.turn);
                self.look_for_disconnect(key);
                self.lifecycle_handler().abort(key);
            }
            Timer::Linger(key) => self.connections.on_linger_timer(key, self.turn.now()),
            Timer::QuicAddress(key) => self.revocation_handler().check_quic_address(key),
            Timer::Session(session, _) => {
                self.read_if_timed_out(session);
                if self.sessions.disarm_timer(session, timer) {
                    self.on_session_timer(session);
                }
            }
            Timer::ResyncRetry => self.ownership_handler().on_retry_timer(),
            Timer::Subscribe => self.subscribe_handler().on_timer(),
            Timer::DeferredBatches => self.inbox.on_timer(&self.shared, &mut self.turn),
            Timer::TailQueries => self.publish_handler().on_tail_query_timer(),
            Timer::Contests => self.repeat_handler().on_timer(),
            Timer::UnsubscribeRetry => self.subscribe_handler().on_retry_timer(),
            Timer::Checkpoint => self.checkpoint_handler().on_timer(),
            Timer::Unload => self.ownership_handler().unload_offline_sessions(),
            Timer::GroupFetch => self.group_handler().on_timer(),
            Timer::Streams => self.stream_handler().on_timer(),
            // The end of the turn starts the reads.
            Timer::Scans => {}
            Timer::Seeks => self.subscribe_handler().start_waiting_seeks(),
            Timer::Queues => {
                self.queues.due().review(self.turn.now());
                self.queues.start_review();
            }
            Timer::Admission => {
                self.admission_handler().on_timer();
                let limit = self.waiting.admission.backlog_limit();
                self.accept_handler().set_backlog(limit);
            }
            Timer::RefuseConnects if self.turn.refuses_connects() => {
                self.claim_handler().refuse_all();
            }
            Timer::RefuseConnects => {}
        }
        self.run_effects();
    }

    /// Reads a connection whose keep-alive seems to have run out. If this node was paused or is
    /// overloaded, the client's packets are still in the socket.
    fn read_if_timed_out(&mut self, session: SessionKey) {
        if let Some(entry) = self.sessions.get(session)
            && let Some(key) = entry.connection
            && entry.session.next_timeout() <= self.turn.now()
        {
            self.read(key);
        }
    }

    /// Handles the inbox's items until the work budget is spent.
    fn drain_mailbox(&mut self) {
        while !self.turn.is_over_budget()
            && let Some(item) = self.inbox.pop(&self.turn)
        {
            match item {
                InboxItem::PeerBatch(batch) => self.on_peer_batch(batch),
                InboxItem::Event(event) => self.on_mailbox_event(event),
                InboxItem::Mail => self.take_mail(),
            }
        }
    }

    fn take_mail(&mut self) {
        let batch = self.shared.mailboxes[self.turn.reactor().index()].take();
        if batch.was_congested {
            // Senders may have paused because this mailbox was full.
            self.shared
                .peers
                .notify_capacity_available(&self.shared.mailboxes);
        }
        self.inbox.refill(batch.events);
        // The process may have been paused since the poll.
        self.check_lease();
    }

    fn on_mailbox_event(&mut self, event: ReactorEvent) {
        match event {
            ReactorEvent::NewSocket(socket) => self.accept_handler().on_quic_accepted(socket),
            ReactorEvent::MigratedConnection(connection) => {
                if let Some(key) = self.connections.adopt(*connection, &mut self.turn) {
                    self.resume_reads(key);
                }
            }
            ReactorEvent::LoginChecked {
                connection,
                verdict,
            } => self
                .handshake_handler()
                .on_login_checked(connection, verdict),
            ReactorEvent::CredentialsChanged(key, rights) => {
                self.handshake_handler().on_credentials_changed(key, rights);
            }
            ReactorEvent::CapacityAvailable => {
                self.delivery
                    .dispatches()
                    .refresh_congestion(&self.shared.mailboxes);
                // They go first, because a client that floods fills the mailbox again at once.
                if self.queues.due().resume(Congested::Mailbox) {
                    self.publish_due();
                }
                self.unpause(PauseReason::NodeFull);
            }
            ReactorEvent::BackpressureChanged => self.turn.emit(Effect::ResumePublishers),
            ReactorEvent::ProposalResults(results) => self.on_proposal_results(results),
            ReactorEvent::ReplyCountMismatch { commands, replies } => {
                panic!(
                    "cluster sent {replies} replies to {commands} commands; expected \
                     a reply for each command"
                )
            }
            ReactorEvent::VisibilityWaitEnded(revision) => {
                self.subscribe_handler().on_visibility_wait_ended(revision);
            }
            ReactorEvent::Dispatches(dispatches) => self.on_dispatches(dispatches),
            ReactorEvent::PeerBatch(batch) => self.inbox.admit(batch, &self.shared, &mut self.turn),
            ReactorEvent::PeerAcked(ack_ids) => {
                let mut handler = self.publish_handler();
                ack_ids.into_iter().for_each(|id| handler.confirm(id));
            }
            ReactorEvent::UnackedBatches(batches) => {
                for batch in batches {
                    self.forward_handler().redispatch_unacked(batch);
                }
            }
            ReactorEvent::MessagesLost => self.on_messages_lost(),
            ReactorEvent::RoutesLost => self.mark_missed_messages(),
            ReactorEvent::LogWriteDone {
                shard,
                waiters,
                end,
            } => self.on_log_write_done(shard, waiters, end),
            ReactorEvent::LogEndKnown => self.on_log_changed(),
            ReactorEvent::TailBatch(batch) => self.on_tail_batch(&batch, 0),
            ReactorEvent::TailRemainder(batch, delivered) => self.on_tail_batch(&batch, delivered),
            ReactorEvent::TailDelivered => {
                self.inbox.on_tail_delivered(&self.shared, &mut self.turn);
                self.publish_handler().confirm_delivered_wills();
            }
            ReactorEvent::CatchUp {
                depth,
                shard,
                response,
            } => {
                let response = response.map(|batch| *batch);
                self.read_handler().on_catch_up(depth, shard, response);
            }
            ReactorEvent::StreamBatch(read, batch) => self.on_stream_batch(read, batch),
            ReactorEvent::SeekDone(done) => {
                let (seek, response) = *done;
                self.subscribe_handler()
                    .on_seek_done(seek, response.as_ref());
            }
            ReactorEvent::CatalogChanged => {
                self.follow_view();
                self.object_subscribers.on_catalog_changed(&self.shared);
                self.queue_handler().review_delayed();
            }
            ReactorEvent::GroupResponse(response)
                if self.shared.log.stores_objects(response.shard) =>
            {
                self.on_queue_response(*response);
            }
            ReactorEvent::GroupResponse(response) => self.on_group_response(*response),
            ReactorEvent::GroupOutcomes { shard } => self.group_handler().on_outcomes(shard),
            ReactorEvent::GroupChanged(group) => self.group_handler().on_group_changed(&group),
            ReactorEvent::GroupOverflowed(group) => {
                let reactor = self.turn.reactor();
                let members = self.shared.router.read().members_on(group, reactor);
                self.disconnect_each(members, DisconnectReason::new(ReasonCode::QuotaExceeded));
            }
            ReactorEvent::Notice(notice) => self.on_notice(notice),
            ReactorEvent::MembersChanged => {
                self.forwarder.forget_closed_links(&self.shared);
                self.repeat_handler().forget_closed_links();
                self.queue_handler().review_delayed();
                self.claim_handler().review_handovers();
                self.on_log_changed();
            }
            ReactorEvent::AccessChanged => {
                self.sweep.restart(self.sessions.slot_count());
                self.advance_sweep();
            }
            ReactorEvent::TenantAccessChanged(tenant) => {
                self.tenant_sweeps.restart(tenant);
                self.advance_sweep();
            }
            ReactorEvent::Inspect(inspection) => inspection.0(&self.sessions, &self.connections),
            ReactorEvent::Publish(request) => self.publish_handler().publish_request(request),
            ReactorEvent::Statistics(messages) => {
                for message in &messages {
                    self.delivery_handler()
                        .deliver_locally(&MessageRef::from_shared(message));
                    self.run_effects();
                }
            }
            ReactorEvent::Resync(guard) => {
                self.delivery.copies().clear();
                self.queue_handler().review_delayed();
                self.claim_handler().refuse_all();
                self.ownership_handler().resync(guard);
                self.on_log_changed();
            }
            // The event may be stale, so check the lease against the current time.
            ReactorEvent::LeaseChanged(period) => {
                self.lease_period = self.lease_period.max(period);
                let now = self.shared.clock.now();
                self.set_fenced(!self.shared.lease.allows(self.lease_period, now));
                self.check_policy_freshness(now);
            }
            ReactorEvent::Probe => self.on_probe(),
            ReactorEvent::RedirectClients if self.departures.is_empty() => {
                let has_session = |connection: &Connection| connection.session().is_some();
                self.departures = self.connections.keys_where(has_session).into();
            }
            ReactorEvent::RedirectClients => {}
            ReactorEvent::RedirectSome { count, reply } => {
                let sessions = self.sessions.next_connected(count);
                let _ = reply.send(sessions.len());
                self.send_away(sessions, ReasonCode::UseAnotherServer);
            }
            ReactorEvent::Kick { client, reply } => {
                let _ = reply.send(self.kick(&client));
            }
            ReactorEvent::RepeatConnected {
                client,
                sink,
                reply,
            } => {
                let event = self.sessions.find(&client).and_then(|session| {
                    presence::repeated_event(&self.sessions[session], &self.shared, &self.turn)
                });
                match event {
                    Some(event) => self.publish_handler().store_event(&event, sink, reply),
                    None => _ = reply.send(Ok(false)),
                }
            }
            ReactorEvent::ShedConnections(pool) => self.accept_handler().on_shed_request(pool),
            ReactorEvent::Displace(key, pool) => self.handshake_handler().displace(key, pool),
            ReactorEvent::PartialPacketsEvicted => {
                let evicted = self.packet_handler().evict_over_budget();
                self.disconnect_each(evicted, DisconnectReason::new(ReasonCode::QuotaExceeded));
            }
            ReactorEvent::LimitsChanged => self.sessions.set_limits(&self.shared.limits.get()),
            ReactorEvent::Drain => self.drain(),
        }
        self.run_effects();
    }

    fn follow_view(&mut self) {
        if self.shared.log.has_other_generation(self.turn.generation()) {
            self.on_log_changed();
        }
    }

    fn on_log_changed(&mut self) {
        self.claim_handler().on_log_changed();
        self.group_handler().on_log_changed();
    }

    fn on_log_write_done(&mut self, shard: u8, mut waiters: Vec<LogWaiter>, end: Option<Offset>) {
        let is_written = end.is_some();
        if !is_written {
            self.publish_handler()
                .add_later_appends(shard, &mut waiters);
        }
        self.publish_handler()
            .await_addressees(shard, &waiters, end);
        for waiter in waiters {
            self.publish_handler()
                .on_log_written(shard, waiter, is_written);
            self.run_effects();
        }
    }

    fn on_notice(&mut self, notice: Notice) {
        match notice {
            // `epoch` is that of the new owner.
            Notice::TakenOver { client, epoch } => {
                self.flush_before_takeover(&client, |local_epoch| local_epoch < epoch);
                self.ownership_handler().on_takeover(&client, epoch);
            }
            // Here `epoch` is this node's own.
            Notice::HandoverRequested { client, epoch } => {
                self.flush_before_takeover(&client, |local_epoch| local_epoch == epoch);
                self.ownership_handler()
                    .on_handover_requested(client, epoch);
            }
            Notice::HandoverComplete {
                client,
                revision,
                current,
            } => self
                .claim_handler()
                .on_handover_done(&client, revision, current),
            Notice::WillDue { will, id } => {
                ownership::request_orphaned_will(id, &will, &mut self.turn);
            }
            Notice::Kicked { client, epoch } => {
                if let Some(session) = self.sessions.find(&client)
                    && self.sessions[session].epoch <= epoch
                    && let Some(key) = self.sessions[session].connection
                {
                    let session = self.sessions.handle(session);
                    self.object_handler().excuse(session);
                    self.look_for_disconnect(key);
                }
                self.ownership_handler().on_kicked(&client, epoch);
            }
        }
        self.run_effects();
    }

    fn on_proposal_results(&mut self, results: Vec<ProposalResult>) {
        let failed = FailedRetains::among(&results);
        for result in results {
            self.on_proposal_result(result);
        }
        // By now, a session with a failed publish accepts no further ones.
        let proposals = &self.shared.proposals;
        let cancelled = proposals.cancel_later_retains(self.turn.reactor(), failed);
        for continuation in cancelled {
            self.abandon(continuation);
        }
        self.forward_handler().forward_to_late_subscribers();
    }

    /// Fails the operation that waits for a command which will not be submitted.
    fn abandon(&mut self, continuation: Continuation) {
        self.on_proposal_result(ProposalResult {
            continuation,
            reply: None,
            revision: Revision::default(),
        });
    }

    /// Resumes the operation that waited for a command.
    fn on_proposal_result(&mut self, result: ProposalResult) {
        let ProposalResult {
            continuation,
            reply,
            revision,
        } = result;
        if let Some(Reply::Rejected(Rejection::TooLarge { kind, limit })) = reply {
            let exceeded = Exceeded { kind, limit };
            self.shared.quotas.report(exceeded, self.turn.now());
            if let Continuation::Route(slot) | Continuation::Subscription(slot) = continuation {
                self.subscribe_handler().on_quota_exceeded(slot);
            }
        }
        let is_granted = !matches!(reply, None | Some(Reply::Rejected(_)));
        match continuation {
            Continuation::Nothing => {}
            Continuation::Claim { connection, client } => {
                self.on_claim_reply(connection, client.clone(), reply, revision);
                self.end_claim(client);
            }
            Continuation::Reclaim(reclaim) => {
                let client = reclaim.client.clone();
                self.ownership_handler().on_reclaim_result(reclaim, reply);
                self.end_claim(client);
            }
            Continuation::WillRemoval(id) => {
                self.ownership_handler().on_will_removed(id, reply.as_ref());
            }
            Continuation::Will(will) => self
                .ownership_handler()
                .on_will_result(*will, reply.as_ref()),
            Continuation::ResyncRoute { filter, guard } => {
                if is_granted {
                    subscribe::record_route(&filter, revision, &self.shared);
                }
                self.ownership_handler()
                    .on_route_result(filter, guard, reply.as_ref());
            }
            Continuation::Route(slot) => self
                .subscribe_handler()
                .on_route_result(slot, is_granted.then_some(revision)),
            Continuation::Subscription(slot) => {
                self.subscribe_handler()
                    .on_subscription_result(slot, reply.as_ref(), revision);
            }
            Continuation::Barrier(slots) => self
                .subscribe_handler()
                .on_barrier_result(slots, is_granted),
            Continuation::Unsubscription(removal) => self
                .subscribe_handler()
                .on_unsubscribe_result(*removal, is_granted),
            Continuation::ReactorCursor if reply.is_none() => {
                self.checkpoint_handler().retry_reactor_cursor();
            }
            Continuation::ReactorCursor => {}
            Continuation::Checkpoint {
                session,
                checkpoint_seq,
            } => {
                self.checkpoint_handler()
                    .on_result(session, checkpoint_seq, reply.as_ref());
                if self.sessions.contains(session) {
                    self.replay_handler().advance(session.key);
                }
            }
            Continuation::CommitQuery(query) => {
                self.repeat_handler().on_barrier_result(query, is_granted);
            }
            Continuation::RetainedIdRelease(waiter) => self
                .publish_handler()
                .on_retained_id_released(&waiter, is_granted),
            Continuation::Retain {
                append_slots,
                publisher,
                detached_ack,
                forwarded_to,
            } => {
                for slot in append_slots {
                    self.publish_handler().unblock_append(slot, reply.as_ref());
                    self.run_effects();
                }
                self.publish_handler()
                    .on_retain_result(publisher, forwarded_to, reply.as_ref());
                if let Some(ack_id) = detached_ack {
                    self.publish_handler()
                        .on_detached_retained(ack_id, reply.as_ref());
                }
            }
        }
        self.run_effects();
    }

    // Batches of messages, during which large outputs are written.

    /// Like the tail, broadcasts from the log wait while the node is fenced.
    fn has_due_broadcasts(&self) -> bool {
        let has_logged = !self.log_reader.broadcasts().is_empty() && !self.turn.is_fenced();
        has_logged || !self.delivery.broadcasts().is_empty()
    }

    fn has_full_broadcasts(&self) -> bool {
        let is_log_full = self.log_reader.broadcasts().is_full() && !self.turn.is_fenced();
        is_log_full || self.delivery.broadcasts().is_full()
    }

    fn advance_broadcasts(&mut self) {
        let slice = self.shared.config.slices.deliveries.get();
        let end = self.turn.work() + slice;
        while self.turn.work() < end && self.delivery_handler().advance_broadcast() {
            self.settle();
        }
        let end = self.turn.work() + slice;
        while self.turn.work() < end
            && !self.turn.is_fenced()
            && self.read_handler().advance_broadcast()
        {
            self.settle();
        }
    }

    fn advance_checkpoints(&mut self) {
        let slice = self.shared.config.slices.checkpoints.get();
        self.checkpoint_handler().advance_period(slice);
        self.run_effects();
    }

    fn on_dispatches(&mut self, dispatches: Vec<Dispatch>) {
        let mut dispatches = dispatches.into_iter();
        while !self.turn.is_over_budget()
            && let Some(Dispatch { message, recipient }) = dispatches.next()
        {
            let message = MessageRef::from_shared(&message);
            match recipient {
                Recipient::Subscribers(path) => {
                    self.delivery_handler().deliver_dispatched(&message, path);
                }
                Recipient::GroupMember {
                    target,
                    session_number,
                } => self
                    .forward_handler()
                    .deliver_to_member(&message, target, session_number),
            }
            self.settle();
        }
        if !dispatches.as_slice().is_empty() {
            let remainder = ReactorEvent::Dispatches(dispatches.collect());
            self.inbox.return_event(remainder);
        }
    }

    fn on_peer_batch(&mut self, mut batch: ReceivedBatch) {
        let from = batch.key.receiver.node;
        if let Some(marker) = split_marker(&batch.messages).0 {
            self.on_marker(&batch.key, marker);
            self.run_effects();
        }
        // A batch that has arrived during this turn must not get a longer expiry interval.
        batch.received_at = batch.received_at.min(self.turn.now());
        let result = read_entries_while(&batch.messages, batch.received_at, |received| {
            self.forward_handler().receive(&batch.key, &received);
            self.settle();
            !self.turn.is_over_budget()
        });
        match result {
            Ok(read) if read < batch.messages.len() => {
                batch.messages = batch.messages.slice(read..);
                return self.inbox.return_batch(batch);
            }
            Ok(_) => {}
            Err(error) => self.shared.peer_context.report_rejected_frame(from, &error),
        }
        // Ack without waiting for messages passed on to a third node: two nodes waiting for each
        // other would deadlock.
        self.shared.peers.ack_batch(&batch.key);
    }

    fn on_marker(&mut self, batch: &BatchKey, marker: Marker) {
        let peer = batch.receiver.node;
        match marker {
            // The inbox has deferred the batch.
            Marker::Barrier(_) => {}
            Marker::Query(position) => self.publish_handler().on_tail_query(batch, position),
            Marker::Report(position) => self.publish_handler().on_tail_report(peer, position),
            Marker::CommitQuery { id } => self.repeat_handler().on_query(CommitQuery {
                asker: Writer::Peer(peer),
                lane: ReactorNumber(batch.lane),
                id,
            }),
            Marker::CommitReport { id, revision } => {
                self.repeat_handler()
                    .on_report(Writer::Peer(peer), id, revision);
            }
        }
    }

    /// Disconnects the subscribers that may have missed messages, so that they notice. Persistent
    /// sessions get their QoS 1 and 2 messages from the log. A sweep reaches those that get no
    /// further message.
    fn on_messages_lost(&mut self) {
        self.mark_missed_messages();
        self.sweep.restart(self.sessions.slot_count());
    }

    /// Has each subscriber without a persistent session disconnected before its next message.
    fn mark_missed_messages(&mut self) {
        for slot in 0..self.sessions.slot_count() {
            if let Some(entry) = self.sessions.get_mut(SessionKey(slot))
                && entry.connection.is_some()
                && entry.persistent.is_none()
                && entry.filters.len() > 0
            {
                entry.access.on_messages_missed();
            }
        }
    }

    fn on_tail_batch(&mut self, batch: &Arc<TailBatch>, delivered: usize) {
        if batch.may_lack_addressed && delivered == 0 {
            self.on_messages_lost();
        }
        self.read_handler().start_tail_batch(batch);
        for (index, fetched) in batch.batch.messages().enumerate().skip(delivered) {
            if self.turn.is_over_budget() {
                let remainder = ReactorEvent::TailRemainder(Arc::clone(batch), index);
                return self.inbox.return_event(remainder);
            }
            let addressed = self.read_handler().deliver_tail_message(batch, &fetched);
            if let Some(AddressedMessage { message, groups }) = addressed {
                self.forward_handler()
                    .receive_addressed(&message, fetched.view_revision, &groups);
            }
            self.settle();
        }
        self.read_handler().finish_tail_batch(batch);
    }

    fn on_group_response(&mut self, response: GroupResponse) {
        let shard = response.shard;
        for assignment in self.group_handler().on_response(response) {
            self.group_handler().start_assignment(shard, &assignment);
            for (deliveries, fetched) in assignment.by_message() {
                self.group_handler()
                    .deliver(shard, &assignment.groups, deliveries, fetched);
                self.settle();
            }
        }
        self.group_handler().send_requests(shard);
    }

    fn on_queue_response(&mut self, response: GroupResponse) {
        let shard = response.shard;
        for assignment in self.queue_handler().on_response(response) {
            self.queue_handler().start_assignment(shard, &assignment);
            for (deliveries, fetched) in assignment.by_message() {
                for delivery in deliveries {
                    if let Some(key) = assignment.groups.get(delivery.group as usize) {
                        self.queue_handler()
                            .accept(shard, key, *delivery, fetched.as_ref());
                    }
                }
                self.settle();
            }
            for key in assignment.recalled_groups() {
                self.queue_handler().recall(key);
            }
        }
    }

    fn on_stream_batch(&mut self, read: StreamReadId, mut response: Box<StreamBatch>) {
        let messages: Vec<FetchedMessage<'_>> = response.batch.messages().collect();
        while let Some(part) = response.parts.last_mut() {
            if !self.deliver_stream_part(read, part, &messages) {
                return self
                    .inbox
                    .return_event(ReactorEvent::StreamBatch(read, response));
            }
            response.parts.pop();
        }
        self.stream_handler().finish_read(read);
    }

    /// Returns false if the work budget has left some of `part` for a later turn.
    fn deliver_stream_part(
        &mut self,
        read: StreamReadId,
        part: &mut StreamPart,
        messages: &[FetchedMessage<'_>],
    ) -> bool {
        if !self.stream_handler().start_part(read, part) {
            return true;
        }
        for (count, &(offset, index)) in part.messages.iter().enumerate() {
            let Some(fetched) = messages.get(index as usize) else {
                return true;
            };
            if self.turn.is_over_budget() {
                let next = StreamPosition {
                    offset,
                    shard_offset: fetched.offset,
                };
                self.stream_handler().move_to(read, part.stream, next);
                part.from = offset;
                part.messages.drain(..count);
                return false;
            }
            let continues = self
                .stream_handler()
                .deliver(read, part.stream, offset, fetched);
            self.settle();
            if !continues {
                return true;
            }
        }
        self.stream_handler().finish_part(read, part);
        true
    }

    /// Publishes the delayed messages that are due, with the share of a turn that one client gets.
    fn publish_due(&mut self) {
        let started_at = self.turn.work();
        while !self.turn.must_yield(started_at)
            && let Some((sender, due)) = self.queues.due().pop()
        {
            let work = self.turn.work();
            let broadcasts = self.delivery.broadcasts().len();
            self.publish_handler().publish_delayed(due);
            self.settle();
            self.queues.due().charge(sender, self.turn.work() - work);
            // Only a message with many recipients pauses them, because a client's flood can cause
            // the same congestion.
            let is_large = self.turn.is_over_allowance(work);
            let waiting = self.delivery.broadcasts();
            if waiting.len() > broadcasts && waiting.is_congested() {
                self.queues.due().pause(Congested::Broadcasts);
            } else if is_large && self.delivery.dispatches().is_congested() {
                self.queues.due().pause(Congested::Mailbox);
            }
        }
    }

    fn advance_queue_review(&mut self) {
        if self.queues.is_reviewing() {
            let stalled = self.queue_handler().advance_review();
            self.disconnect_each(stalled, DisconnectReason::new(ReasonCode::QuotaExceeded));
            self.run_effects();
        }
    }

    fn advance_object_sweep(&mut self) {
        let started_at = self.turn.work();
        while !self.turn.must_yield(started_at)
            && let Some(session) = self.object_subscribers.next_to_sweep()
        {
            self.object_handler().review_session(session);
            self.run_effects();
        }
    }

    // Sequences that alternate between components and a connection's packets.

    fn admit_waiting(&mut self) {
        while let Some(key) = self.admission_handler().next_handshake() {
            self.connections
                .unpause(key, PauseReason::AwaitingAdmission);
            if !self.packet_handler().pause_if_full(key) {
                self.read_admitted(key);
            }
        }
        while let Some(key) = self.admission_handler().next_claim() {
            self.connections
                .unpause(key, PauseReason::AwaitingAdmission);
            self.claim(key);
            self.run_effects();
        }
    }

    fn claim(&mut self, key: ConnectionKey) {
        if let Some(previous) = self.claim_handler().check(key) {
            // An unread DISCONNECT on the client's previous connection would otherwise be missed,
            // and its will published by mistake.
            self.finish_input(previous, |reactor| {
                reactor.read(previous);
            });
            if self.connections.is_close_deferred(previous) {
                self.flush_packet_queue(previous);
            }
            // The search overdraws a rate limit, which another user must not be able to cause.
            if self.claim_handler().may_take_over(key) {
                self.connections.read_rate_limited(previous, &mut self.turn);
                self.look_for_disconnect(previous);
            }
        }
        self.claim_handler().claim(key);
    }

    /// Handles a kick or a handover request that arrived before the reply to the client's claim.
    fn end_claim(&mut self, client: ClientId) {
        self.run_effects();
        let kicked = self.ownership.take_kick(&client);
        let requested = self.ownership.end_claim(&client);
        if let Some(epoch) = kicked {
            let client = client.clone();
            self.on_notice(Notice::Kicked { client, epoch });
        }
        if let Some(epoch) = requested {
            self.on_notice(Notice::HandoverRequested { client, epoch });
        }
    }

    fn resume_takeovers(&mut self, client: ClientId) {
        self.claim_handler().end_will_wait(&client);
        self.run_effects();
        if let Some(epoch) = self.ownership.take_postponed_handover(&client) {
            self.on_notice(Notice::HandoverRequested { client, epoch });
        }
    }

    fn on_claim_reply(
        &mut self,
        key: ConnectionKey,
        client: ClientId,
        reply: Option<Reply>,
        revision: Revision,
    ) {
        // The client's previous node may have known of a resize before this reactor.
        self.follow_view();
        if let Some(epoch) = reply.as_ref().and_then(ownership::granted_epoch)
            && self.connections.pending_connect(key).is_some()
        {
            self.flush_before_takeover(&client, |local_epoch| local_epoch < epoch);
        }
        let Some(granted) = self.claim_handler().on_reply(key, client, reply, revision) else {
            return;
        };
        // The previous connection's messages go to other members while the client is offline.
        self.run_effects();
        let Some(session) = self.claim_handler().attach(key, granted) else {
            return;
        };
        self.run_effects();
        if self.connections.session(key).is_none() {
            // The client's credentials were revoked just now, and its session may have ended.
            return;
        }
        self.on_writable(session);
        self.log_reader
            .resume(session, &mut self.sessions, &self.shared);
        let session = self.sessions.handle(session);
        self.object_handler().review_session(session);
        // Handle the packets that the client has sent after its CONNECT.
        self.resume_reads(key);
    }

    /// Fences this reactor if the lease has run out. Only a `LeaseChanged` event ends that.
    #[inline]
    fn check_lease(&mut self) {
        let now = self.shared.clock.now();
        if !self.shared.lease.allows(self.lease_period, now) {
            self.set_fenced(true);
        }
        self.check_policy_freshness(now);
    }

    fn set_fenced(&mut self, is_fenced: bool) {
        if self.turn.is_fenced() == is_fenced {
            return;
        }
        // Queued packets may have waited for the lease, or may overtake others without it.
        self.restart_wake_ups();
        self.sessions.set_fenced(is_fenced);
        if is_fenced {
            // QoS 0 publishers must not go on waiting for the object shard.
            self.inbox.push(ReactorEvent::BackpressureChanged);
            // They may be assigned to another node.
            self.queues.due().return_all();
            let grace = self.shared.config.timing.lease();
            return self.turn.fence(grace.as_millis() as u64);
        }
        self.turn.unfence();
        self.inbox.on_unfenced();
        // Makes room for the withheld messages. A session that is woken later, and whose queue is
        // full, reads its stored ones from the log.
        self.advance_wake_ups();
    }

    fn restart_wake_ups(&mut self) {
        self.wake_ups.restart(self.connections.slot_count());
    }

    fn advance_wake_ups(&mut self) {
        while let Some(slot) = self.wake_ups.next_slot() {
            let Some(key) = self.connections.key_at(slot) else {
                continue;
            };
            self.connections.wake(key);
            if !self.turn.is_fenced()
                && let Some(session) = self.connections.session(key)
                && self.sessions[session].session.has_unsent_messages()
            {
                self.on_writable(session);
            }
        }
    }

    /// Holds back publishes while a revocation may have completed without this node: its lease has
    /// expired, and other nodes may be serving.
    #[inline]
    fn check_policy_freshness(&mut self, now: MonotonicTime) {
        let policy = &self.shared.policy;
        let awaits_policy =
            self.turn.is_fenced() && policy.is_in_use() && !policy.is_outage_at(now);
        if self.turn.awaits_policy() && !awaits_policy {
            self.restart_wake_ups();
        }
        self.turn.set_awaits_policy(awaits_policy);
    }

    fn advance_sweep(&mut self) {
        let end = self.turn.work() + SWEEP_WORK_PER_TURN;
        while self.turn.work() < end && self.revocation_handler().sweep_next() {
            self.run_effects();
        }
        while self.revocation_handler().verify_next() {
            self.run_effects();
        }
    }

    /// Answers the monitor, and acts on the memory pressure.
    fn on_probe(&mut self) {
        let shared = Arc::clone(&self.shared);
        let now = self.turn.now();
        let health = &shared.metrics.health;
        if self.turn.reactor().index() == 0 {
            // The monitor must not wait for the lock on the view itself.
            shared.control.view(&mut |view| {
                health
                    .is_log_full
                    .store(view.is_log_full(), Ordering::Relaxed);
            });
        }
        for session in self
            .shedder
            .choose(&shared, &self.connections, &self.sessions, now)
        {
            self.shed(session);
        }
        self.review_window_budget();
        self.sessions.drops.report(now);
        health.answer_probe(self.turn.reactor());
        if health.pressure() < Pressure::Critical {
            self.unpause(PauseReason::MemoryLow);
        } else {
            self.trickle_publishes();
        }
    }

    /// Lets a few paused clients publish one small message each. A consumer's acks may wait behind
    /// it, and a client of the reserve may have come to clear retained messages.
    fn trickle_publishes(&mut self) {
        const CLIENTS_PER_PROBE: usize = 8;
        let reason = PauseReason::MemoryLow;
        let is_consuming = |key: SessionKey| self.sessions[key].session.inflight_messages() > 0;
        let chosen = self
            .connections
            .take_some_paused(reason, CLIENTS_PER_PROBE, |connection| {
                connection.usage.uses_memory_reserve
                    || connection.session().is_some_and(is_consuming)
            });
        for key in chosen {
            if self.connections.unpause(key, reason) {
                self.connections.replace_has_turn(key, true);
                self.drain_packet_queue(key);
                self.resume_reads(key);
                self.connections.replace_has_turn(key, false);
            }
        }
    }

    /// Fits the budget to the memory limit, and keeps offline sessions from using it up.
    fn review_window_budget(&mut self) {
        let reactors = self.shared.mailboxes.len() as u64;
        let memory = self.shared.metrics.health.memory();
        let windows = &mut self.sessions.wide_windows;
        windows.fit_to(memory.map(|usage| {
            // The windows of a resuming fleet would otherwise take the node close to shedding.
            let divisor = if usage.percent() >= 50 { 4 } else { 1 };
            usage.limit / reactors / divisor
        }));
        for key in windows.holders_if_scarce() {
            self.sessions.update_window_charge(key);
            let entry = &self.sessions[key];
            if entry.connection.is_none() && entry.session.deferrable_bytes() > 0 {
                self.shed(self.sessions.handle(key));
            }
        }
    }

    /// Disconnects the session's client, if any, and frees its buffers and the messages that are
    /// also in the log.
    fn shed(&mut self, session: SessionHandle) {
        let entry = self.sessions.resolve(session);
        if let Some(key) = entry.and_then(|entry| entry.connection) {
            self.evict(session, Loss::MemoryLimit);
            self.write(key);
            self.connections.reset_if_blocked(key);
            let health = &self.shared.metrics.health;
            health.shed_clients.fetch_add(1, Ordering::Relaxed);
        }
        let entry = self.sessions.resolve(session);
        if entry.is_some_and(|entry| !entry.session.is_attached()) {
            let now = self.shared.control.cluster_time();
            self.log_reader
                .defer_inflight(session.key, &mut self.sessions, now);
        }
    }

    /// Disconnects a client because of the messages held for it, which count as lost to `loss`.
    fn evict(&mut self, session: SessionHandle, loss: Loss) {
        let entry = self.sessions.resolve(session);
        if let Some(key) = entry.and_then(|entry| entry.connection) {
            self.look_for_disconnect(key);
        }
        if self.sessions.contains(session) {
            self.sessions.drops.close_reason = loss;
            let reason = DisconnectReason::new(ReasonCode::QuotaExceeded);
            self.lifecycle_handler().disconnect(session.key, reason);
            self.sessions.drops.close_reason = Loss::default();
            self.run_effects();
        }
    }

    fn disconnect_each(&mut self, sessions: Vec<SessionHandle>, reason: DisconnectReason<'_>) {
        for session in sessions {
            if self.sessions.contains(session) {
                self.lifecycle_handler().disconnect(session.key, reason);
                self.run_effects();
            }
        }
    }

    /// Disconnects clients that are to continue on another node, after handling their queued
    /// packets.
    fn send_away(&mut self, sessions: Vec<SessionHandle>, reason: ReasonCode) {
        let server_reference = self.shared.limits.key(|mqtt| mqtt.server_reference.clone());
        let disconnect = DisconnectReason {
            server_reference: server_reference.as_deref(),
            ..DisconnectReason::new(reason)
        };
        for &session in &sessions {
            self.object_handler().excuse(session);
            if let Some(key) = self
                .sessions
                .resolve(session)
                .and_then(|entry| entry.connection)
            {
                self.delivery_handler().bring_up_to_date(session.key);
                self.flush_packet_queue(key);
                self.look_for_disconnect(key);
                // Otherwise the receive buffers of all these clients would be in memory at once.
                self.connections.discard_input(key);
            }
        }
        self.disconnect_each(sessions, disconnect);
    }

    /// Closes the client's connection, and leaves its session. Returns whether it had one to close.
    fn kick(&mut self, client: &ClientId) -> bool {
        let Some(session) = self.sessions.find(client) else {
            return false;
        };
        let Some(key) = self.sessions[session].connection else {
            return false;
        };
        let session = self.sessions.handle(session);
        // The jobs that the client holds must not lose an attempt.
        self.object_handler().excuse(session);
        self.look_for_disconnect(key);
        let reason = DisconnectReason::new(ReasonCode::AdministrativeAction);
        self.disconnect_each(vec![session], reason);
        true
    }

    /// Starts shutdown: stops accepting connections, and has all clients disconnected.
    fn drain(&mut self) {
        self.turn.start_draining();
        self.drain_started_at = self.drain_started_at.min(self.turn.now());
        self.queue_handler().review_delayed();
        self.acceptor.close();
        let is_open = |connection: &Connection| !connection.is_closing();
        self.departures = self.connections.keys_where(is_open).into();
    }

    fn advance_departures(&mut self) {
        let is_draining = self.turn.is_draining() && !self.turn.is_vacated();
        if self.departures.is_empty() && !is_draining {
            return;
        }
        let keys = self.next_departures(is_draining);
        let sessions = keys.iter().filter_map(|key| self.connections.session(*key));
        let sessions = sessions
            .map(|session| self.sessions.handle(session))
            .collect();
        if !is_draining {
            return self.send_away(sessions, ReasonCode::UseAnotherServer);
        }
        self.send_away(sessions, ReasonCode::ServerShuttingDown);
        // Connected clients are now `Closing`; the others have not completed their CONNECT.
        for key in keys {
            if self
                .connections
                .get(key)
                .is_some_and(|connection| !connection.is_closing())
            {
                self.connections.remove(key);
            }
        }
        if self.departures.is_empty() && self.held_departures.is_empty() {
            self.turn.set_vacated();
            self.publish_handler().confirm_delivered_wills();
            self.run_effects();
        }
    }

    /// The connections to end in this turn. Ending one that waits for a will would drop its queued
    /// publishes. No will is removed without a lease.
    fn next_departures(&mut self, is_draining: bool) -> Vec<ConnectionKey> {
        let may_hold = is_draining
            && !self.turn.is_fenced()
            && self.drain_started_at.millis_until(self.turn.now()) < MAX_DRAIN_WILL_WAIT_MS;
        let connections = &self.connections;
        let must_hold = |key: ConnectionKey| may_hold && connections.is_queued_behind_will(key);
        let released = self.held_departures.extract_if(.., |key| !must_hold(*key));
        self.departures.extend(released);
        let slice = self.shared.config.slices.departures.get();
        let count = self.departures.len().min(slice);
        let mut keys: Vec<ConnectionKey> = self.departures.drain(..count).collect();
        self.held_departures
            .extend(keys.extract_if(.., |key| must_hold(*key)));
        keys
    }

    // Each handler borrows its own component and those of the lower layers that it calls.

    fn delivery_handler(&mut self) -> DeliveryHandler<'_> {
        handler!(self => DeliveryHandler { shared, turn, connections, sessions, delivery })
    }

    fn forward_handler(&mut self) -> ForwardHandler<'_> {
        handler!(self => ForwardHandler {
            shared, turn, connections, sessions, delivery, forwarder
        })
    }

    fn replay_handler(&mut self) -> ReplayHandler<'_> {
        handler!(self => ReplayHandler { shared, turn, connections, sessions, delivery, replays })
    }

    fn repeat_handler(&mut self) -> RepeatHandler<'_> {
        handler!(self => RepeatHandler {
            shared, turn, connections, sessions, delivery, log_reader, repeats
        })
    }

    fn checkpoint_handler(&mut self) -> CheckpointHandler<'_> {
        CheckpointHandler {
            turn: &mut self.turn,
            connections: &mut self.connections,
            sessions: &mut self.sessions,
            dispatched: self.log_reader.dispatched(),
            checkpoints: &mut self.checkpoints,
        }
    }

    fn read_handler(&mut self) -> ReadHandler<'_> {
        handler!(self => ReadHandler {
            shared, turn, connections, sessions, delivery, checkpoints, log_reader
        })
    }

    fn group_handler(&mut self) -> GroupHandler<'_> {
        handler!(self => GroupHandler { shared, turn, connections, sessions, delivery, groups })
    }

    fn stream_handler(&mut self) -> StreamHandler<'_> {
        handler!(self => StreamHandler {
            shared, turn, connections, sessions, delivery, checkpoints, streams
        })
    }

    fn queue_handler(&mut self) -> QueueHandler<'_> {
        handler!(self => QueueHandler { shared, turn, connections, sessions, delivery, queues })
    }

    fn object_handler(&mut self) -> ObjectHandler<'_> {
        handler!(self => ObjectHandler {
            shared, turn, connections, sessions, delivery, checkpoints, streams, queues,
            object_subscribers
        })
    }

    fn publish_handler(&mut self) -> PublishHandler<'_> {
        handler!(self => PublishHandler {
            shared, turn, connections, sessions, delivery, forwarder, appender, log_reader,
            publishes
        })
    }

    fn subscribe_handler(&mut self) -> SubscribeHandler<'_> {
        SubscribeHandler {
            shared: &self.shared,
            turn: &mut self.turn,
            connections: &mut self.connections,
            sessions: &mut self.sessions,
            delivery: &mut self.delivery,
            replays: &mut self.replays,
            subscriptions: &mut self.subscriptions,
        }
    }

    fn lifecycle_handler(&mut self) -> LifecycleHandler<'_> {
        handler!(self => LifecycleHandler {
            shared, turn, connections, sessions, log_reader, releases
        })
    }

    fn ownership_handler(&mut self) -> OwnershipHandler<'_> {
        handler!(self => OwnershipHandler {
            shared, turn, connections, sessions, log_reader, releases, ownership
        })
    }

    fn handshake_handler(&mut self) -> HandshakeHandler<'_> {
        handler!(self => HandshakeHandler { shared, turn, connections, sessions, handshakes })
    }

    fn admission_handler(&mut self) -> AdmissionHandler<'_> {
        handler!(self => AdmissionHandler { shared, turn, connections, sessions, waiting })
    }

    fn claim_handler(&mut self) -> ClaimHandler<'_> {
        handler!(self => ClaimHandler {
            shared, turn, connections, sessions, log_reader, releases, ownership, claims, waiting
        })
    }

    fn revocation_handler(&mut self) -> RevocationHandler<'_> {
        handler!(self => RevocationHandler {
            shared, turn, connections, sessions, sweep, tenant_sweeps, certificate_sweep
        })
    }

    fn accept_handler(&mut self) -> AcceptHandler<'_> {
        handler!(self => AcceptHandler { shared, turn, connections, acceptor })
    }

    fn packet_handler(&mut self) -> PacketHandler<'_> {
        PacketHandler {
            shared: &self.shared,
            turn: &mut self.turn,
            connections: &mut self.connections,
            sessions: &mut self.sessions,
            forwarder: &mut self.forwarder,
            log_reader: &self.log_reader,
            is_mailbox_congested: self.delivery.dispatches().is_congested(),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::access::command::PolicyChange;
    use quorate_model::access::{
        Action, ManagedBy, Permission, Policy, Rule, RuleId, RuleTopic, StoredRule,
    };
    use quorate_model::ids::{ObjectId, Timestamp};
    use quorate_model::message_log::{Author, Delay, Record};
    use quorate_model::object::{CatalogChange, Object, ObjectKind, ObjectName, ObjectSpec};
    use quorate_model::retained::QoS;
    use quorate_model::session::{Subscription, SubscriptionParams};
    use quorate_model::state::change::Change;
    use quorate_model::state::view::ClusterView;
    use quorate_model::topic::filter::TopicFilter;
    use quorate_mqtt::session::AckLedger;

    use super::*;
    use crate::config::Slices;
    use crate::messaging::objects::DueMessage;
    use crate::runtime::fixture::{Fixture, anonymous, message, shared_with_view};

    /// A reactor with `count` offline sessions that subscribe to `t`, and queue what they get.
    fn reactor_with_subscribers(count: usize) -> Reactor {
        reactor_with_subscribers_to("t", count)
    }

    fn reactor_with_subscribers_to(filter: &str, count: usize) -> Reactor {
        let mut fixture = Fixture::new();
        for number in 0..count {
            let session = fixture.session(&format!("c{number}"));
            let subscription = Subscription {
                filter: TopicFilter::new(filter).unwrap(),
                since: Revision::default(),
                params: SubscriptionParams {
                    qos: QoS::AtMostOnce,
                    no_local: false,
                    retain_as_published: false,
                    was_logged: false,
                    id: 0,
                },
            };
            let entry = &mut fixture.sessions[session];
            let turn = &mut fixture.turn;
            subscribe::restore_subscription(session, entry, subscription, &fixture.shared, turn);
        }
        let shared = Arc::new(fixture.shared);
        let poll = Poll::new().unwrap();
        let number = ReactorNumber::new(0);
        let mut reactor = Reactor::new(number, poll, Arc::clone(&shared)).unwrap();
        reactor.sessions = fixture.sessions;
        reactor
    }

    #[test]
    fn broadcast_takes_a_bounded_part_of_each_turn() {
        let slices = Slices::default();
        let count = 2 * slices.deliveries.get() + 1;
        let mut reactor = reactor_with_subscribers(count);
        let message = message(QoS::AtMostOnce, b"x");
        reactor.delivery_handler().deliver_locally(&message);
        let has_passed = |reactor: &Reactor| {
            let sessions = reactor.sessions.handles().into_iter();
            let markers = sessions.map(|session| reactor.sessions[session.key].passed_broadcast);
            markers.sum::<u64>() as usize
        };
        assert_eq!(has_passed(&reactor), 0);
        reactor
            .delivery_handler()
            .bring_up_to_date(SessionKey(count as u32 - 1));
        assert_eq!(has_passed(&reactor), 1);
        let mut turns = 0;
        while reactor.has_due_broadcasts() {
            assert_eq!(reactor.poll_timeout(), Some(Duration::ZERO));
            let before = has_passed(&reactor);
            reactor.advance_broadcasts();
            assert!(has_passed(&reactor) - before <= slices.deliveries.get());
            turns += 1;
        }
        assert!(turns > 2 && has_passed(&reactor) == count);
    }

    #[test]
    fn delivery_counts_as_more_work_if_its_topic_is_long() {
        let mut reactor = reactor_with_subscribers_to("+", 64);
        let topic = "t".repeat(60 * 1_024);
        let short = message(QoS::AtMostOnce, b"x");
        let long = MessageRef::new(short.meta, &topic, &[], b"x");
        reactor.delivery_handler().deliver_locally(&long);
        assert_eq!(reactor.turn.work(), 64 * 61);
    }

    /// Has `count` rules with this topic.
    fn policy_allowing(topic: &str, count: u64) -> Policy {
        let topic = RuleTopic::filter(topic).unwrap();
        let mut policy = Policy::default();
        for id in 1..=count {
            policy.apply(PolicyChange::RuleAdded(StoredRule {
                id: RuleId::new(id),
                priority: 0,
                source: ManagedBy::Api,
                rule: Rule::new(Permission::Allow, Action::All, topic.clone()),
            }));
        }
        policy
    }

    fn costly_policy() -> Policy {
        policy_allowing(&format!("t{}", "/+".repeat(127)), 1_000)
    }

    #[test]
    fn delivery_counts_as_more_work_if_its_rules_are_costly() {
        let work_under = |policy: Policy| {
            let mut reactor = reactor_with_subscribers(64);
            reactor.shared.policy.set(&policy);
            let message = message(QoS::AtMostOnce, b"x");
            reactor.delivery_handler().deliver_locally(&message);
            reactor.turn.work()
        };
        assert_eq!(work_under(policy_allowing("t", 1_000)), 64);
        assert!(work_under(costly_policy()) > 64 * 100);
    }

    #[test]
    fn sweep_takes_more_turns_if_the_rules_are_costly() {
        let turns_under = |policy: Policy| {
            let mut reactor = reactor_with_subscribers(256);
            reactor.shared.policy.set(&policy);
            reactor.sweep.restart(reactor.sessions.slot_count());
            let mut turns = 0;
            while reactor.sweep.is_active() {
                reactor.turn.start();
                reactor.sweep.start_turn(SWEEP_SLOTS_PER_TURN);
                // Other work must not slow a sweep down.
                reactor.turn.spend_budget();
                reactor.advance_sweep();
                turns += 1;
            }
            turns
        };
        assert_eq!(turns_under(policy_allowing("t", 1_000)), 1);
        assert!(turns_under(costly_policy()) > 1);
    }

    #[test]
    fn subscribers_that_have_missed_messages_leave_in_slices_and_before_the_next_message() {
        let count = SWEEP_SLOTS_PER_TURN + 10;
        let mut fixture = Fixture::new();
        for slot in 0..count {
            let session = fixture.open_session(&format!("c{slot}"));
            let subscription = Subscription {
                filter: TopicFilter::new(if slot == count - 1 { "t" } else { "u" }).unwrap(),
                since: Revision::default(),
                params: SubscriptionParams {
                    qos: QoS::AtLeastOnce,
                    no_local: false,
                    retain_as_published: false,
                    was_logged: false,
                    id: 0,
                },
            };
            let entry = &mut fixture.sessions[session];
            entry.connection = Some(ConnectionKey {
                slot,
                generation: 0,
            });
            let turn = &mut fixture.turn;
            subscribe::restore_subscription(session, entry, subscription, &fixture.shared, turn);
        }
        let shared = Arc::new(fixture.shared);
        let mut reactor =
            Reactor::new(ReactorNumber::new(0), Poll::new().unwrap(), shared).unwrap();
        reactor.sessions = fixture.sessions;
        let sent_away = |reactor: &Reactor| {
            let entries = (0..count).map(|slot| &reactor.sessions[SessionKey(slot)]);
            let reason = Some(ReasonCode::UseAnotherServer);
            entries
                .filter(|entry| entry.session.close_reason() == reason)
                .count() as u32
        };
        reactor.on_messages_lost();
        reactor.sweep.start_turn(SWEEP_SLOTS_PER_TURN);
        reactor.advance_sweep();
        assert_eq!(sent_away(&reactor), SWEEP_SLOTS_PER_TURN);

        let meta = message(QoS::AtLeastOnce, b"x").meta;
        let message = MessageRef::new(meta, "t", &[], b"x");
        reactor.delivery_handler().deliver_locally(&message);
        assert_eq!(sent_away(&reactor), SWEEP_SLOTS_PER_TURN + 1);
        let last = &reactor.sessions[SessionKey(count - 1)];
        assert_eq!(last.session.inflight_messages(), 0);

        reactor.sweep.start_turn(SWEEP_SLOTS_PER_TURN);
        reactor.advance_sweep();
        assert_eq!(sent_away(&reactor), count);
    }

    /// Returns the ledger that gets their outcomes.
    fn add_due_messages(reactor: &mut Reactor, count: u64) -> Arc<AckLedger> {
        let ledger = AckLedger::new(|| {});
        for offset in (0..count).map(Offset::new) {
            reactor.queues.due().push(DueMessage {
                topic: "t".into(),
                record: Box::default(),
                lease: ledger.new_lease(&ObjectId::DELAYED.key(), offset, false),
                is_retry: false,
                assigned_at: reactor.turn.now(),
            });
        }
        ledger
    }

    #[test]
    fn due_messages_get_one_allowance_of_a_spent_turn_and_return_at_a_fence() {
        let mut reactor = reactor_with_subscribers(0);
        let ledger = add_due_messages(&mut reactor, 600);
        for offsets in [0..256, 256..512] {
            assert_eq!(reactor.poll_timeout(), Some(Duration::ZERO));
            reactor.turn.start();
            reactor.turn.spend_budget();
            reactor.publish_due();
            let outcomes = ledger.take_outcomes();
            assert!(outcomes.iter().all(|outcome| outcome.is_acked));
            assert!(outcomes.iter().map(|each| each.offset.get()).eq(offsets));
        }
        reactor.set_fenced(true);
        let outcomes = ledger.take_outcomes();
        assert!(outcomes.len() == 88 && outcomes.iter().all(|outcome| !outcome.is_acked));
    }

    #[test]
    fn due_messages_of_another_client_take_turns_with_a_burst() {
        let mut reactor = reactor_with_subscribers(0);
        let ledger = AckLedger::new(|| {});
        let burst = (0..600).map(|_| ("burst", 1));
        let messages = burst.chain([("other", 3), ("other", 2)]);
        for (offset, (client, due)) in (0..).map(Offset::new).zip(messages) {
            let record = Record {
                qos: QoS::AtLeastOnce,
                retain: false,
                publisher: None,
                expires: None,
                author: Author {
                    client_id: Some(client),
                    principal: Some("fleet"),
                },
                delay: Some(Delay {
                    due: Timestamp::new(due),
                    address: [127, 0, 0, 1].into(),
                    is_stored_user: false,
                    is_granted: true,
                    stamp: None,
                }),
                properties: &[],
                payload: &[],
            };
            reactor.queues.due().push(DueMessage {
                topic: "t".into(),
                record: record.to_bytes().into(),
                lease: ledger.new_lease(&ObjectId::DELAYED.key(), offset, false),
                is_retry: false,
                assigned_at: reactor.turn.now(),
            });
        }
        reactor.turn.spend_budget();
        reactor.publish_due();
        let outcomes = ledger.take_outcomes();
        let offsets = Vec::from_iter(outcomes.iter().map(|each| each.offset.get()));
        assert_eq!(offsets[..6], [0, 601, 1, 600, 2, 3]);
    }

    #[test]
    fn paused_due_messages_resume_at_a_review_unless_they_have_waited_long() {
        for (waited_ms, is_published) in [(64, true), (1_000, false)] {
            let mut reactor = reactor_with_subscribers(0);
            let ledger = add_due_messages(&mut reactor, 1);
            reactor.queues.due().pause(Congested::Broadcasts);
            reactor.publish_due();
            assert!(!ledger.has_outcomes() && !reactor.queues.has_work());
            let now = reactor.turn.now().plus_millis(waited_ms);
            reactor.queues.due().review(now);
            reactor.publish_due();
            assert_eq!(ledger.take_outcomes()[0].is_acked, is_published);
        }
    }

    #[test]
    fn due_messages_that_wait_for_a_mailbox_resume_when_it_has_room() {
        for (cause, resumes) in [(Congested::Mailbox, true), (Congested::Broadcasts, false)] {
            let mut reactor = reactor_with_subscribers(0);
            let ledger = add_due_messages(&mut reactor, 1);
            reactor.queues.due().pause(cause);
            reactor.on_mailbox_event(ReactorEvent::CapacityAvailable);
            assert_eq!(ledger.has_outcomes(), resumes);
        }
    }

    /// Shows the reactor a catalog with one queue of each tenant. Returns the sessions that it then
    /// reviews.
    fn swept_for_queues_of(reactor: &mut Reactor, tenants: &[TenantId]) -> Vec<u32> {
        let mut view = ClusterView::new(7);
        for tenant in tenants {
            let queue = Object {
                id: ObjectId::new((1 + tenant.get()).into()),
                name: ObjectName::in_tenant(*tenant, "q").unwrap(),
                created: Timestamp::default(),
                spec: ObjectSpec::new(ObjectKind::Queue, Vec::new()),
            };
            view.apply_change(&Change::Catalog(Box::new(CatalogChange::ObjectSet(queue))));
        }
        let subscribers = &mut reactor.object_subscribers;
        subscribers.on_catalog_changed(&shared_with_view(view));
        let swept = std::iter::from_fn(|| subscribers.next_to_sweep());
        swept.map(|session| session.key.0).collect()
    }

    #[test]
    fn change_of_an_object_has_only_the_subscribers_of_its_tenant_reviewed() {
        let filter = TopicFilter::new("$queue/q").unwrap();
        let mut reactor = reactor_with_subscribers_to(filter.as_str(), 2);
        let tenants = [TenantId::DEFAULT, TenantId::new(2)];
        for (session, tenant) in reactor.sessions.handles().into_iter().zip(tenants) {
            let mut identity = anonymous();
            identity.tenant = tenant;
            let entry = &mut reactor.sessions[session.key];
            entry.access.set_identity(identity);
            entry.connection = Some(ConnectionKey {
                slot: session.key.0,
                generation: 0,
            });
            reactor.object_handler().review(session, &filter, None);
        }
        // That review has found no view, and is repeated.
        assert!(swept_for_queues_of(&mut reactor, &[]).contains(&0));
        assert_eq!(swept_for_queues_of(&mut reactor, &tenants[..1]), [0]);
        assert_eq!(swept_for_queues_of(&mut reactor, &tenants), [1]);
        assert!(swept_for_queues_of(&mut reactor, &tenants).is_empty());
        assert_eq!(swept_for_queues_of(&mut reactor, &tenants[1..]), [0]);
    }

    #[test]
    fn last_inputs_of_a_turn_share_one_limit() {
        let mut turn = Fixture::new().turn;
        let mut handled_at_once = 0;
        for _ in 0..100 {
            turn.replace_is_last_input(true);
            if !turn.may_yield() {
                handled_at_once += 1;
                turn.add_work(128 * 1024);
            }
            turn.replace_is_last_input(false);
        }
        assert_eq!(handled_at_once, 8);
        turn.start();
        turn.replace_is_last_input(true);
        assert!(!turn.may_yield());
    }

    #[test]
    fn other_work_does_not_use_up_the_limit_of_last_inputs() {
        let mut turn = Fixture::new().turn;
        turn.add_work(1 << 24);
        turn.replace_is_last_input(true);
        assert!(!turn.may_yield());
    }

    #[test]
    fn fan_out_of_mailbox_events_stops_at_the_work_budget_and_resumes_in_order() {
        let mut reactor = reactor_with_subscribers(64);
        let shared = Arc::clone(&reactor.shared);
        // These messages take 1.5 times one turn's work budget to deliver.
        let dispatches = (0..3 * 1024).map(|_| Dispatch {
            message: message(QoS::AtMostOnce, b"x").to_shared(),
            recipient: Recipient::Subscribers(reactor.delivery.own_path()),
        });
        shared.mailboxes[0].push(ReactorEvent::Dispatches(dispatches.collect()));
        shared.mailboxes[0].push(ReactorEvent::Drain);
        reactor.inbox.on_woken();

        reactor.drain_mailbox();
        assert_eq!(reactor.turn.work(), 64 * 2 * 1024);
        assert!(!reactor.turn.is_draining());
        assert_eq!(reactor.poll_timeout(), Some(Duration::ZERO));
        reactor.turn.start();
        reactor.drain_mailbox();
        assert_eq!(reactor.turn.work(), 64 * 1024);
        assert!(reactor.turn.is_draining() && !reactor.inbox.has_work(&reactor.turn));
    }
}
