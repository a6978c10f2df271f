//! The reactor: a broker thread whose event loop serves its own MQTT connections and sessions.
//!
//! One iteration of the loop is a *turn*. A turn handles all input before it writes, so that socket
//! writes and *proposals* (commands for the Raft-replicated cluster state) are batched:
//!
//! ```text
//! poll --> read, decode, session, route --> output buffers --> propose, forward, write
//!   ^      mailbox events, timers                                        |
//!   `--------------------------------------------------------------------'
//! ```
//!
//! A session never leaves its reactor. Reactors interact only through their mailboxes (event
//! queues) and `Shared`, which holds the *router* (the node's subscription table), the proposal
//! queue, the links to *peers* (other nodes) and the *message log*, the replicated store of
//! messages for persistent sessions.
//!
//! To serve a client, a node *claims* its client ID in the cluster state. A claim's *epoch* is the
//! Raft index at which it committed, and the claim with the highest epoch wins.
//!
//! `impl Reactor` is split by subject:
//!
//! - Event loop: `events`, `poll_timeout`, `proposal_results`, `session_output`.
//! - Socket I/O: `accept`, `migrate`, `read`, `write`, `layered_io`, `partial_packets`,
//!   `packet_backlog`, `close`.
//! - CONNECT: `connect`, `authenticate`, `reauthenticate`, `refuse`, `bans`.
//! - PUBLISH: `publish`, `dispatch` (to other reactors), `forward` and `receive` (to and from
//!   peers), `pending_acks`, `wills`.
//! - Subscriptions: `subscribe`, `unsubscribe`, `pending_subscriptions`.
//! - Retained messages: `retained_replay`, `retained_quota`, `late_subscribers`.
//! - Persistent sessions: `session_claim`, `log_append`, `log_read`, `resume`, `checkpoint`,
//!   `shared_groups`.
//! - Cluster and admin API: `resync`, `describe`.

mod accept;
mod authenticate;
mod bans;
mod checkpoint;
mod clock;
mod close;
mod connect;
mod describe;
mod dispatch;
mod events;
mod forward;
mod late_subscribers;
mod layered_io;
mod log_append;
mod log_read;
mod migrate;
mod null_outbox;
mod packet_backlog;
mod partial_packets;
mod pending_acks;
mod pending_subscriptions;
mod poll_timeout;
mod proposal_results;
mod publish;
mod read;
mod reauthenticate;
mod receive;
mod refuse;
mod resume;
mod resync;
mod retained_quota;
mod retained_replay;
mod session_claim;
mod session_output;
mod shared_groups;
mod subscribe;
mod unsubscribe;
mod wills;
mod write;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

pub(crate) use accept::ListenerSocket;
pub(crate) use clock::Clock;
use dispatch::DispatchBuffers;
use forward::Forwarding;
pub(crate) use log_append::AppendSlot;
use log_read::LogState;
pub(crate) use log_read::{LogStamp, LoggedMessage};
use mio::{Events, Poll, Token};
use null_outbox::NullOutbox;
use pending_acks::PendingAcks;
use pending_subscriptions::{PendingSubscribes, PendingUnsubscribe, RepeatedRequests};
use quorate_model::ids::Epoch;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::session::{Context, Input, Output as SessionOutput};
use quorate_mqtt::time::MonotonicTime;
use resync::RetryItem;
use retained_replay::MAX_SCANNED_TOPICS_PER_TURN;
use shared_groups::GroupConsumers;
pub(crate) use unsubscribe::Unsubscription;
use wills::DeferredRelease;
pub(crate) use wills::DueWill;

use crate::connection::{
    BacklogBudget, Connection, ConnectionKey, ConnectionOutbox, OutputPool, Phase,
};
use crate::deadlines::Deadlines;
use crate::metrics::LocalCounters;
use crate::partial_packets::{PRE_CONNECT_LIMIT_BYTES, PartialPacketBudget};
use crate::peers::NOTICE_TIMEOUT;
use crate::proposals::Continuation;
use crate::routing::{Recipients, Router, RouterCache};
use crate::session_addr::{ReactorNumber, SessionAddr};
use crate::session_table::{SessionKey, SessionTable};
use crate::shared::Shared;
use crate::slab::Slab;

/// Poll token of the mailbox's waker.
pub(crate) const WAKER: Token = Token(usize::MAX);
/// Poll tokens below this value identify listeners; the rest identify connections.
const FIRST_CONNECTION_TOKEN: usize = 1 << 16;
const MAX_EVENTS_PER_POLL: usize = 1024;
/// Non-blocking polls made before writing, so that input arriving meanwhile shares the writes.
const EXTRA_POLLS_PER_TURN: usize = 2;
/// Size of the read buffer, which limits a single read from one connection.
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// An output buffer of this size is written without waiting for the end of the turn.
const EARLY_FLUSH_BYTES: usize = 64 * 1024;

/// The state of one broker thread.
pub(crate) struct Reactor {
    number: ReactorNumber,
    poll: Poll,
    shared: Arc<Shared>,
    listeners: Vec<ListenerSocket>,
    connections: Slab<Connection>,
    /// Generation of the next `ConnectionKey`, which distinguishes reuses of a slab slot.
    next_generation: u32,
    /// CONNECT packets received so far; orders competing connections of one client.
    connect_count: u64,
    /// Round-robin position for spreading handshakes over the reactors.
    last_assigned_reactor: usize,
    /// Limits the memory for partly received packets of clients that have not completed CONNECT.
    pre_connect_budget: PartialPacketBudget,
    /// Limits the memory for partly received packets of connected clients.
    connected_budget: PartialPacketBudget,
    sessions: SessionTable,
    /// This reactor's cache of the router's recent topic lookups.
    router_cache: RouterCache,
    /// The pending timers.
    deadlines: Deadlines,
    /// SUBSCRIBE packets that have not been acknowledged yet.
    pending_subscribes: PendingSubscribes,
    /// UNSUBSCRIBE packets that have not been acknowledged yet.
    pending_unsubscribes: Slab<PendingUnsubscribe>,
    /// Subscriptions that were requested again while the cluster was still registering their topic
    /// filter. If the earlier request fails, it must not remove them.
    repeated_requests: RepeatedRequests,
    /// Messages buffered for other reactors.
    outgoing: DispatchBuffers,
    /// Messages buffered for peers, and the publishers paused by congested peers.
    forwarding: Forwarding,
    /// Publishes that wait for peers or the message log before they can be acknowledged.
    pending_acks: PendingAcks,
    /// This reactor's progress in reading the message log, and its sessions' pending checkpoints.
    log: LogState,
    /// The shared subscriptions for which this reactor reads the message log.
    groups: GroupConsumers,
    /// Clients recently claimed by other nodes, each with the epoch of that claim. Used to detect
    /// that one of this node's claims was superseded before its reply arrived.
    recent_takeovers: VecDeque<(ClientId, Epoch)>,
    /// Commands to propose again when the retry timer fires. Most belong to a *resync*, which
    /// registers this node's clients and topic filters with the cluster again.
    resync_retries: Vec<RetryItem>,
    /// Commands that publish a will or give up a claim, held back while a resync claims the client
    /// ID again, because they must carry the new claim's epoch.
    deferred_releases: Vec<DeferredRelease>,
    /// This node's lease (its time-limited permission from the leader to serve clients) may have
    /// expired, so other nodes may own its clients. No publish is acknowledged while this is set.
    is_fenced: bool,
    /// Metric increments, added to the shared metrics at the end of each turn.
    counters: LocalCounters,
    /// The time of the latest poll.
    now: MonotonicTime,
    /// Connections with output to write.
    dirty: Vec<ConnectionKey>,
    /// Some output buffer has reached `EARLY_FLUSH_BYTES`.
    needs_early_flush: bool,
    /// Connections whose socket may hold unread data; read again after the next poll.
    readable: Vec<ConnectionKey>,
    /// Connections that are not read because the proposal queue or another reactor's mailbox is
    /// full.
    paused: Vec<ConnectionKey>,
    /// Connections whose *backlog* may be able to proceed. A backlog holds received packets that
    /// wait for an earlier one to complete, such as a PUBLISH behind an unacknowledged SUBSCRIBE.
    woken_backlogs: Vec<ConnectionKey>,
    /// Bytes held in the backlogs of all of this reactor's connections.
    backlog_budget: BacklogBudget,
    /// Whether the packet being handled has led to a proposal. A full proposal queue pauses a
    /// connected client only if that client adds to the queue.
    has_proposed: Cell<bool>,
    /// Connections to move, at the end of the turn, to the reactor that their client ID hashes to.
    migrating: Vec<(ConnectionKey, ReactorNumber)>,
    /// Sessions whose *replay* (sending the retained messages for a new subscription) waits for
    /// `retained_scan_budget`. Here and below, the `SessionNumber`, which is never reused, shows
    /// whether the key still refers to the same session.
    scheduled_replays: VecDeque<(SessionKey, SessionNumber)>,
    /// Sessions whose replay waits for a retained message to appear in this node's copy of the
    /// cluster state, keyed by that message's sequence number in
    /// [`PendingRetained`](crate::pending_retained::PendingRetained).
    blocked_replays: BTreeMap<u64, Vec<(SessionKey, SessionNumber)>>,
    /// Number of retained topics that may still be scanned in this turn.
    retained_scan_budget: usize,
    /// Sessions that dropped a QoS 1 or 2 message because their queue was full. Their clients are
    /// disconnected, so that they notice the loss.
    overflowed: Vec<(SessionKey, SessionNumber)>,
    scratch: Scratch,
    /// The broker is shutting down, and this reactor is disconnecting its clients.
    is_draining: bool,
    /// When this reactor began to disconnect its clients for shutdown.
    drain_started_at: MonotonicTime,
}

/// Buffers reused across turns to avoid allocation.
#[derive(Default)]
struct Scratch {
    /// The buffer for socket reads.
    input: Vec<u8>,
    /// Input after TLS decryption.
    plaintext: Vec<u8>,
    /// The subscribers that match the message being routed.
    recipients: Recipients,
    /// The encoded MQTT 5 properties of the PUBLISH being handled.
    properties: Vec<u8>,
    /// Spare output buffers. A connection holds one only while it has something to send.
    outputs: OutputPool,
}

impl Reactor {
    pub(crate) fn new(
        number: ReactorNumber,
        poll: Poll,
        shared: Arc<Shared>,
        listeners: Vec<ListenerSocket>,
    ) -> io::Result<Self> {
        let mut reactor = Self {
            number,
            poll,
            router_cache: Router::new_cache(),
            outgoing: DispatchBuffers::new(shared.mailboxes.len()),
            forwarding: Forwarding::new(),
            pending_acks: PendingAcks::default(),
            log: LogState::default(),
            groups: GroupConsumers::default(),
            recent_takeovers: VecDeque::new(),
            resync_retries: Vec::new(),
            deferred_releases: Vec::new(),
            is_fenced: false,
            now: shared.clock.now(),
            sessions: SessionTable::new(shared.config.hash_seed),
            pre_connect_budget: PartialPacketBudget::new(
                PRE_CONNECT_LIMIT_BYTES,
                Arc::clone(&shared.pre_connect_partial_bytes),
            ),
            connected_budget: PartialPacketBudget::new(
                shared.config.max_partial_packet_bytes,
                Arc::clone(&shared.connected_partial_bytes),
            ),
            shared,
            listeners,
            connections: Slab::new(),
            next_generation: 0,
            connect_count: 0,
            last_assigned_reactor: 0,
            deadlines: Deadlines::default(),
            pending_subscribes: PendingSubscribes::new(),
            pending_unsubscribes: Slab::new(),
            repeated_requests: RepeatedRequests::default(),
            counters: LocalCounters::default(),
            dirty: Vec::new(),
            needs_early_flush: false,
            readable: Vec::new(),
            paused: Vec::new(),
            woken_backlogs: Vec::new(),
            backlog_budget: BacklogBudget::default(),
            has_proposed: Cell::new(false),
            migrating: Vec::new(),
            scheduled_replays: VecDeque::new(),
            blocked_replays: BTreeMap::new(),
            retained_scan_budget: 0,
            overflowed: Vec::new(),
            scratch: Scratch {
                input: vec![0; READ_BUFFER_BYTES],
                ..Scratch::default()
            },
            is_draining: false,
            drain_started_at: MonotonicTime::NEVER,
        };
        reactor.register_listeners()?;
        Ok(reactor)
    }

    pub(crate) fn spawn(self) -> io::Result<JoinHandle<io::Result<()>>> {
        std::thread::Builder::new()
            .name(format!("reactor-{}", self.number.index()))
            .spawn(move || self.run())
    }

    /// Runs turns until the reactor has drained, that is, disconnected its clients for shutdown.
    fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(MAX_EVENTS_PER_POLL);
        while !self.is_finished() {
            let was_draining = self.is_draining;
            self.turn(&mut events, self.poll_timeout())?;
            if self.is_draining && !was_draining {
                // This turn handled the shutdown request. Tell the other reactors: each waits for
                // the rest to get this far before it exits, because they may still send it
                // messages.
                self.shared.drained_reactors.fetch_add(1, Ordering::SeqCst);
                self.drain_started_at = self.now;
            }
        }
        self.shared.metrics.reactors.fetch_sub(1, Ordering::Relaxed);
        Ok(())
    }

    /// Runs one turn: waits up to `timeout` for events, handles them and writes the output.
    pub(crate) fn turn(
        &mut self,
        events: &mut Events,
        timeout: Option<Duration>,
    ) -> io::Result<()> {
        self.poll(events, timeout)?;
        self.retained_scan_budget = MAX_SCANNED_TOPICS_PER_TURN;
        self.handle_events(events);
        for _ in 0..EXTRA_POLLS_PER_TURN {
            self.poll(events, Some(Duration::ZERO))?;
            if events.is_empty() {
                break;
            }
            self.handle_events(events);
        }
        self.run_expired_timers();
        self.continue_scheduled_replays();
        self.drain_woken_backlogs();
        self.disconnect_overflowed();
        // A checkpoint commits a persistent session's progress to the cluster state. Urgent ones
        // cannot wait for the checkpoint timer.
        self.run_urgent_checkpoints();
        // Send what the turn has queued for the cluster state, the message log, other reactors,
        // peers and clients, in that order.
        self.shared.propose();
        self.shared.write_log();
        self.flush_dispatches();
        self.send_peer_batches();
        self.flush_outputs();
        // Writing may have closed connections, which can queue more commands and messages.
        self.shared.propose();
        self.shared.write_log();
        self.flush_dispatches();
        self.send_peer_batches();
        // Read the message log for the sessions that have fallen behind it.
        self.start_catch_up_reads();
        self.migrate_connections();
        self.counters.flush_to(&self.shared.metrics);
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

    fn handle_events(&mut self, events: &Events) {
        let previous_poll = std::mem::replace(&mut self.now, self.shared.clock.now());
        if !self.is_fenced && !self.shared.has_lease_at(self.now) {
            self.set_fenced(true);
        }
        if previous_poll.plus_millis(NOTICE_TIMEOUT.as_millis() as u64) <= self.now {
            // When another node claims a client, a notice in the mailbox tells this reactor to end
            // the session, and the takeover waits at most `NOTICE_TIMEOUT` for that. The thread may
            // have stalled for that long, so its clients may be on other nodes by now. Handle the
            // mailbox before any socket.
            self.drain_mailbox();
        }
        for event in events {
            self.on_io_event(event);
        }
        for key in std::mem::take(&mut self.readable) {
            self.read(key);
        }
    }

    fn on_io_event(&mut self, event: &mio::event::Event) {
        match event.token() {
            WAKER => self.drain_mailbox(),
            Token(listener) if listener < FIRST_CONNECTION_TOKEN => self.accept(listener),
            token => {
                let key = key_for_token(token);
                let Some(connection) = self.connection(key) else {
                    return;
                };
                connection.is_half_closed |= event.is_read_closed();
                if connection.is_paused && (event.is_error() || event.is_write_closed()) {
                    // A paused connection is not read, so no read would report the error.
                    return self.on_socket_error(key);
                }
                if event.is_writable() {
                    self.mark_dirty(key);
                }
                if event.is_readable() || event.is_read_closed() || event.is_error() {
                    self.read(key);
                }
            }
        }
    }

    /// Queues a command for the cluster; `Shared::propose` sends the queue later in the turn. The
    /// reply is handled according to `continuation`.
    fn propose(&self, command: Command, continuation: Continuation) {
        self.has_proposed.set(true);
        self.shared
            .proposals
            .add(command, self.number, continuation);
    }

    /// Returns the address that identifies one of this reactor's sessions throughout the node.
    const fn session_addr(&self, session: SessionKey) -> SessionAddr {
        SessionAddr {
            reactor: self.number,
            session,
        }
    }

    /// Returns `None` if the connection has closed, even if its slot has been reused.
    fn connection(&mut self, key: ConnectionKey) -> Option<&mut Connection> {
        let connection = self.connections.get_mut(key.slot)?;
        (connection.key == key).then_some(connection)
    }

    /// Feeds an input to a session's state machine. Packets that the session sends go to its
    /// connection, if it has one. The returned output is the action that the reactor must take
    /// next; the caller normally passes it to `on_session_output`.
    #[inline]
    fn drive_session<'a>(&mut self, key: SessionKey, input: Input<'a>) -> SessionOutput<'a> {
        let entry = &mut self.sessions[key];
        let context = Context {
            now: self.now,
            limits: &self.shared.config.limits,
        };
        let connection = entry.connection;
        let Some(connection) = connection.and_then(|key| self.connections.get_mut(key.slot)) else {
            return entry.session.handle(context, input, &mut NullOutbox);
        };
        let mut outbox = ConnectionOutbox {
            version: entry.session.negotiated().version,
            max_packet_bytes: entry.session.negotiated().max_packet_bytes,
            output: &mut connection.output,
            pool: &mut self.scratch.outputs,
        };
        let output = entry.session.handle(context, input, &mut outbox);
        if let Some(buffer) = &connection.output {
            self.needs_early_flush |= buffer.pending_bytes() >= EARLY_FLUSH_BYTES;
            if !connection.is_dirty {
                connection.is_dirty = true;
                self.dirty.push(connection.key);
            }
        }
        output
    }

    /// Schedules the connection for writing in this turn.
    fn mark_dirty(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        if !connection.is_dirty {
            connection.is_dirty = true;
            self.dirty.push(key);
        }
    }
}

/// Packs the key's generation into the high 32 bits and its slot, offset past the listeners'
/// tokens, into the low 32 bits.
const fn token_for_key(key: ConnectionKey) -> Token {
    Token((key.generation as usize) << 32 | (key.slot as usize + FIRST_CONNECTION_TOKEN))
}

const fn key_for_token(token: Token) -> ConnectionKey {
    ConnectionKey {
        slot: ((token.0 & 0xffff_ffff) - FIRST_CONNECTION_TOKEN) as u32,
        generation: (token.0 >> 32) as u32,
    }
}
