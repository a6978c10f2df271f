//! The connections of one reactor, and their socket I/O.
//!
//! Output is collected during a turn and written once at its end, to batch system calls. A packet
//! that must wait for earlier ones goes to its connection's *packet queue*. To *wake* a queue is to
//! schedule a *drain*, which handles the packets that can now proceed; draining at once could
//! re-enter packet handling. When a connection is ending, its queue can be *flushed*: the packets
//! are handled without waiting any longer.
//!
//! A connection's *layers* are the optional stages between its socket and MQTT: the rate limit, the
//! PROXY header, TLS and WebSocket. A connection is *stalled* if its next packet must wait and its
//! packet queue cannot take it.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::mem;
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mio::event::Event;
use mio::{Interest, Registry, Token};
use quorate_auth::Watch;
use quorate_listener::{LayerCloseReason, Listener, WriteStatus, login_reserve};
use quorate_model::ids::TenantId;
use quorate_mqtt::codec::frame::{self, Frame, Split};
use quorate_mqtt::packet::{ConnAck, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{NegotiatedLimits, Outbox};
use quorate_mqtt::time::MonotonicTime;
use quorate_mqtt::version::Version;

use super::contention::{Contention, NodeContention};
use super::fair_share::{Due, Principals, Waiters, share_turn};
use super::partial_packets::{PRE_CONNECT_LIMIT_BYTES, PartialPacketBudget};
use super::sequencer::{PacketQueueBudget, Sequencer};
use super::{
    Authenticating, Barriers, Capacity, Connection, ConnectionOutbox, HandshakeStep, Occupancy,
    OutputPool, PartialPacketTotals, PauseReason, PendingConnect, Phase, Pool, QueuedPacket,
    Resource, starts_with_ack,
};
use crate::config::BrokerConfig;
use crate::state::listeners::Listeners;
use crate::state::turn::{Effect, Timer, Turn};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::refusals::{Refusal, RefusalCause};
use crate::util::ids::{ConnectionKey, ReactorNumber, ReactorSet, SessionKey};
use crate::util::{LogThrottle, Slab};

/// Poll tokens below this value identify listeners; the rest identify connections.
const FIRST_CONNECTION_TOKEN: usize = 1 << 16;
/// Limits a single read from one connection, unless its next packet is large.
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// A *large* packet exceeds the room that the read buffer is sure to have. It is read up to its end,
/// so that it can be handled in that buffer, and so that the next packet leaves a small remainder.
const LARGE_PACKET_BYTES: usize = READ_BUFFER_BYTES - SMALL_REMAINDER_BYTES;
/// How far the read buffer grows for a large packet.
const MAX_READ_BUFFER_BYTES: usize = 2 * READ_BUFFER_BYTES;
/// How much is read after a large packet: enough to learn whether another follows, and its size.
const LOOKAHEAD_BYTES: usize = 1024;
/// `read_ahead` stops once a connection has buffered this much, which is more than the largest
/// receive buffer that Linux grants by default.
const MAX_READ_AHEAD_BYTES: usize = 40 << 20;
/// An output buffer of this size is written without waiting for the end of the turn.
const EARLY_FLUSH_BYTES: usize = 64 * 1024;
/// A fan-out that adds no more writes is never postponed, so that it does not wait for a broadcast.
const SMALL_FAN_OUT_WRITES: usize = 32;
/// The *remainder* is the input left over from the previous read, usually a partial packet. Up to
/// this size, it is copied to the front of the reactor's shared read buffer before the next read. A
/// larger remainder grows in the connection's own buffer, `input`.
const SMALL_REMAINDER_BYTES: usize = READ_BUFFER_BYTES / 4;
/// How long a closing connection stays open for the client to read its final packets.
const LINGER_MS: u64 = 2_000;
/// The longest time that `hold_close` keeps a socket open. Covers an election.
const MAX_CLOSE_HOLD_MS: u64 = 2_000;
/// How long a rate limit may delay the will of a client whose socket has failed.
const MAX_WILL_HOLDUP_MS: u64 = 2_000;
/// How long a packet queue, or input that backpressure or a rate limit delays, may outlive its
/// client. Longer than a SUBACK takes.
const CLOSE_TIMEOUT_MS: u64 = 20_000;
/// quinn does not report that a client has moved, so its address is polled.
const MIN_ADDRESS_CHECK_INTERVAL_MS: u64 = 1_000;
/// Limits those checks for each listener, so that idle connections stay cheap.
const ADDRESS_CHECKS_PER_MS: u64 = 2;
/// How often input that waits for a rate is searched for a PINGREQ.
const PING_SEARCH_INTERVAL_MS: u64 = 1_000;
/// The search stops reading once this much input follows the packet that waits. Each resumption of
/// the connection walks and moves all of it.
const MAX_PING_SEARCH_BYTES: usize = 256 * 1024;

pub(crate) struct Connections {
    slots: Slab<Connection>,
    next_generation: u32,
    registry: Registry,
    listeners: Arc<Listeners>,
    metrics: Arc<Metrics>,
    /// Replaces `LINGER_MS` during shutdown.
    drain_timeout_ms: u64,
    /// Connections with output to write.
    dirty: Vec<ConnectionKey>,
    /// Connections that a fan-out has given output, when the turn had enough to write. Any other
    /// output makes them dirty as usual.
    postponed: VecDeque<ConnectionKey>,
    /// See `Slices::writes`.
    max_writes: usize,
    /// Some output buffer has reached `EARLY_FLUSH_BYTES`.
    needs_early_flush: bool,
    /// Connections whose socket may hold unread data; read again after the next poll.
    readable: Vec<ConnectionKey>,
    /// Paused connections, except those in `yielded` or `waiters` and the stalled ones. A stalled
    /// connection needs no list, because it resumes when its packet queue is woken.
    paused: Vec<(ConnectionKey, PauseReason)>,
    /// Connections that were paused until the next turn, usually because of the work budget.
    yielded: Vec<ConnectionKey>,
    /// The principal whose yielded connections were resumed first in the latest turn.
    first_resumed: u64,
    waiters: Waiters,
    principals: Principals,
    /// The latest connection to use a topic alias, and the length of its aliased topics since it
    /// last yielded.
    aliased: Option<(ConnectionKey, usize)>,
    /// Connections whose packet queue may be able to proceed.
    woken: Vec<ConnectionKey>,
    /// Connections to move, at the end of the turn, to the reactor that their client ID hashes to.
    migrating: Vec<(ConnectionKey, ReactorNumber)>,
    occupancy: Arc<Occupancy>,
    queue_budget: PacketQueueBudget,
    /// Clients that have not completed CONNECT have a budget of their own for partial packets, so
    /// that they cannot cause connected clients to be evicted.
    pre_connect_budget: PartialPacketBudget,
    connected_budget: PartialPacketBudget,
    eviction_warning: Arc<LogThrottle>,
    read_buffers: Option<ReadBuffers>,
    /// Spare output buffers. A connection holds one only while it has something to send.
    outputs: OutputPool,
}

/// The buffers that all connections of a reactor read into.
pub(crate) struct ReadBuffers {
    raw: Vec<u8>,
    /// Input after TLS decryption.
    plaintext: Vec<u8>,
}

/// A connection's unhandled MQTT bytes. Return them with [`Connections::keep_remainder`].
pub(crate) struct Received<'a> {
    /// Borrowed from the read buffers, unless the bytes continue a large remainder.
    bytes: Cow<'a, [u8]>,
    /// How many of the bytes the rate limits allow to be handled now.
    allowed: usize,
    /// Some of the bytes have just arrived. Traffic of the layers themselves, such as a WebSocket
    /// ping, does not count.
    is_fresh: bool,
    is_pre_connect: bool,
}

impl<'a> Received<'a> {
    fn new(
        connection: &mut Connection,
        bytes: Cow<'a, [u8]>,
        is_fresh: bool,
        now: MonotonicTime,
    ) -> Self {
        let layers = connection.layers.as_mut();
        Self {
            allowed: layers.map_or(bytes.len(), |layers| layers.allowed_prefix_len(&bytes, now)),
            bytes,
            is_fresh,
            is_pre_connect: connection.session().is_none(),
        }
    }

    /// The bytes that may be handled now.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.allowed]
    }

    pub(crate) const fn is_fresh(&self) -> bool {
        self.is_fresh
    }
}

/// How a read treats the listener's rate limits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RateLimit {
    Obey,
    /// Reads although earlier packets wait for the message limit.
    ObeyBytes,
    /// The connection's packets wait until the bytes have been paid for.
    Overdraw,
}

/// The number of dirty connections before a fan-out.
#[derive(Clone, Copy)]
pub(crate) struct FanOutStart(usize);

/// The result of a write. Pass it to [`Connections::finish_write`].
pub(crate) struct Written {
    /// The connection's session, if all of its output has been written.
    pub(crate) flushed_session: Option<SessionKey>,
    /// The unsent bytes before the write, if the socket may hold unread input.
    pending_before: Option<usize>,
}

impl Connections {
    pub(crate) fn new(
        registry: Registry,
        config: &BrokerConfig,
        listeners: Arc<Listeners>,
        occupancy: Arc<Occupancy>,
        contention: Arc<NodeContention>,
        (totals, reactor): (&PartialPacketTotals, ReactorNumber),
        metrics: Arc<Metrics>,
    ) -> Self {
        let connected_limit = config.mqtt.max_partial_packet_bytes.bytes() as usize;
        let budget = |limit, buffers| PartialPacketBudget::new(limit, reactor, Arc::clone(buffers));
        Self {
            slots: Slab::new(),
            next_generation: 0,
            registry,
            listeners,
            metrics,
            drain_timeout_ms: config.mqtt.drain_timeout.get().as_millis() as u64,
            dirty: Vec::new(),
            postponed: VecDeque::new(),
            max_writes: config.slices.writes.get(),
            needs_early_flush: false,
            readable: Vec::new(),
            paused: Vec::new(),
            yielded: Vec::new(),
            first_resumed: 0,
            waiters: Waiters::default(),
            principals: Principals::new(Contention::new(contention)),
            aliased: None,
            woken: Vec::new(),
            migrating: Vec::new(),
            occupancy,
            queue_budget: PacketQueueBudget::default(),
            pre_connect_budget: budget(PRE_CONNECT_LIMIT_BYTES, &totals.pre_connect),
            connected_budget: budget(connected_limit, &totals.connected),
            eviction_warning: Arc::clone(&totals.eviction_warning),
            read_buffers: None,
            outputs: OutputPool::default(),
        }
    }

    /// Returns `None` if the connection has closed, even if its slot has been reused.
    #[inline]
    pub(crate) fn get(&self, key: ConnectionKey) -> Option<&Connection> {
        let connection = self.slots.get(key.slot)?;
        (connection.key == key).then_some(connection)
    }

    #[inline]
    pub(crate) fn session(&self, key: ConnectionKey) -> Option<SessionKey> {
        self.get(key)?.session()
    }

    /// An upper bound on the slots in use.
    pub(crate) fn slot_count(&self) -> u32 {
        self.slots.slot_count()
    }

    /// Whether the connection only waits for its turn to end.
    pub(crate) fn is_hung_up(&self, key: ConnectionKey) -> bool {
        self.get(key)
            .is_some_and(|connection| connection.pause == Some(PauseReason::HungUp))
    }

    pub(crate) fn key_at(&self, slot: u32) -> Option<ConnectionKey> {
        self.slots.get(slot).map(|connection| connection.key)
    }

    pub(crate) fn keys_where(&self, keep: impl Fn(&Connection) -> bool) -> Vec<ConnectionKey> {
        let connections = self.slots.iter().filter(|(_, connection)| keep(connection));
        connections.map(|(_, connection)| connection.key).collect()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether there is input to handle without waiting for an event.
    pub(crate) const fn has_pending_input(&self) -> bool {
        !self.readable.is_empty() || !self.woken.is_empty() || !self.yielded.is_empty()
    }

    // Opening and closing.

    /// Registers a new or migrated connection. Returns its key if it has buffered input to handle.
    pub(crate) fn adopt(
        &mut self,
        mut connection: Connection,
        turn: &mut Turn,
    ) -> Option<ConnectionKey> {
        let key = ConnectionKey {
            slot: self.slots.next_index(),
            generation: self.next_generation,
        };
        self.next_generation = self.next_generation.wrapping_add(1);
        let interest = Interest::READABLE | Interest::WRITABLE;
        let source = connection.socket.source();
        let registration = self.registry.register(source, token_for_key(key), interest);
        if let Err(error) = &registration {
            tracing::warn!(%error, "failed to register connection for polling");
        }
        if registration.is_err() || turn.is_draining() {
            self.uncount(&connection);
            return None;
        }
        let (Phase::AwaitingConnect { deadline } | Phase::Migrating { deadline }) =
            connection.phase
        else {
            panic!("connection migrated after its CONNECT was handled: {connection:?}");
        };
        connection.phase = Phase::AwaitingConnect { deadline };
        connection.key = key;
        // The flag may refer to the previous reactor's list.
        connection.is_dirty = false;
        let has_input = !connection.input.is_empty();
        self.slots.insert(connection);
        self.make_sheddable(key, turn);
        turn.set_timer(deadline, Timer::Connect(key));
        self.schedule_address_check(key, turn);
        self.mark_dirty(key);
        has_input.then_some(key)
    }

    /// Does nothing unless the connection exists and uses QUIC.
    pub(crate) fn schedule_address_check(&self, key: ConnectionKey, turn: &mut Turn) {
        if let Some(connection) = self.get(key)
            && connection.is_quic()
        {
            let listener = &self.listeners[usize::from(connection.listener)];
            let round_ms = listener.connection_count() as u64 / ADDRESS_CHECKS_PER_MS;
            let delay_ms = round_ms.max(MIN_ADDRESS_CHECK_INTERVAL_MS);
            turn.set_timer_in(delay_ms, Timer::QuicAddress(key));
        }
    }

    /// Schedules a connection that awaits its CONNECT to move to `owner`.
    pub(crate) fn schedule_migration(&mut self, key: ConnectionKey, owner: ReactorNumber) {
        if let Some(connection) = lookup(&mut self.slots, key)
            && let Phase::AwaitingConnect { deadline } = connection.phase
        {
            connection.phase = Phase::Migrating { deadline };
            self.migrating.push((key, owner));
        }
    }

    /// Removes the connections that are scheduled to move, and passes each to `transfer`.
    pub(crate) fn migrate(&mut self, mut transfer: impl FnMut(ReactorNumber, Connection)) {
        for (key, owner) in mem::take(&mut self.migrating) {
            if let Some(mut connection) = self.take(key) {
                // Only this reactor tracks the pause and the rate limit's timer, so the new reactor
                // would never resume reading.
                connection.pause = None;
                if let Some(layers) = &mut connection.layers {
                    layers.end_throttle();
                }
                transfer(owner, connection);
            }
        }
    }

    pub(crate) fn set_phase(&mut self, key: ConnectionKey, phase: Phase) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            let is_authenticated = matches!(phase, Phase::Claiming(_) | Phase::Connected(_));
            connection.is_authenticated |= is_authenticated;
            connection.phase = phase;
        }
    }

    fn make_sheddable(&mut self, key: ConnectionKey, turn: &Turn) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            let occupant = connection.occupant(turn.reactor());
            let address = connection.peer.ip();
            let registration = self.occupancy.add_sheddable(occupant, address, turn.now());
            connection.registration = Some(registration);
        }
    }

    /// Closes a connection to make room in `pool`, unless it has logged in meanwhile.
    pub(crate) fn shed(&mut self, key: ConnectionKey, pool: Pool, now: MonotonicTime) {
        if self.get(key).is_some_and(Connection::is_sheddable) {
            let detail = "closed before it had logged in, to make room for a new connection";
            let refusal = Refusal::before_connect(pool.refusal_cause(), &detail);
            self.record_refusal(key, refusal, now);
            self.remove(key);
        }
    }

    /// Counts the connection against its principal, `holder`, or returns the pool that has no room.
    /// `predecessor` is the connection that has its client ID.
    pub(crate) fn log_in(
        &mut self,
        key: ConnectionKey,
        holder: u64,
        predecessor: Option<ConnectionKey>,
        reactor: ReactorNumber,
    ) -> Result<(), Pool> {
        let Some(connection) = self.get(key) else {
            return Ok(());
        };
        let descriptors = self.metrics.descriptors.limit();
        let capacity = Capacity {
            descriptors: descriptors - login_reserve(descriptors),
            listener: self.listeners[usize::from(connection.listener)].max_clients(),
        };
        let occupant = connection.occupant(reactor);
        let predecessor = predecessor.and_then(|key| self.get(key)?.registration.as_ref());
        let registration = self
            .occupancy
            .log_in(occupant, holder, predecessor, capacity)?;
        self.slots[key.slot].registration = Some(registration);
        Ok(())
    }

    /// Counts the connection towards the limit for its address, if its listener has one. Returns
    /// false if that is reached.
    pub(crate) fn count_address(&mut self, key: ConnectionKey) -> bool {
        let Some(connection) = lookup(&mut self.slots, key) else {
            return true;
        };
        connection.count_address(&self.listeners[usize::from(connection.listener)])
    }

    /// Does nothing if the connection is closing, so that it is recorded only once.
    pub(crate) fn record_refusal(
        &self,
        key: ConnectionKey,
        refusal: Refusal<'_>,
        now: MonotonicTime,
    ) {
        if let Some(connection) = self.get(key).filter(|other| !other.is_lingering()) {
            let address = connection.peer.ip();
            self.metrics.refusals.record(address, refusal, now);
        }
    }

    /// Called when a client has hung up. Many TLS stacks reject a certificate without an alert. A
    /// TCP health check sends no ClientHello, and so is not recorded.
    fn record_abandoned_handshake(&self, key: ConnectionKey, now: MonotonicTime) {
        let connection = self.get(key).filter(|connection| !connection.is_closing());
        let Some(connection) = connection else {
            return;
        };
        let Some(layers) = &connection.layers else {
            return;
        };
        if layers.is_mid_tls_handshake() {
            let detail = "TLS: the client left during the handshake; it may not trust the \
                          listener's certificate";
            let refusal = Refusal::before_connect(RefusalCause::TlsHandshake, &detail);
            self.record_refusal(key, refusal, now);
        } else if layers.is_tls_unused() {
            self.metrics
                .refusals
                .record_unused_tls(connection.peer.ip());
        }
    }

    pub(crate) fn pending_connect(&self, key: ConnectionKey) -> Option<&PendingConnect> {
        match &self.get(key)?.phase {
            Phase::Claiming(pending) => Some(pending),
            _ => None,
        }
    }

    /// Takes the pending connect out of a connection that awaits its claim. The caller must then
    /// set a new phase or close the connection.
    pub(crate) fn take_pending_connect(
        &mut self,
        key: ConnectionKey,
    ) -> Option<Box<PendingConnect>> {
        let connection = lookup(&mut self.slots, key)?;
        let phase = &mut connection.phase;
        match mem::replace(phase, Phase::PLACEHOLDER) {
            Phase::Claiming(pending) => Some(pending),
            other => {
                *phase = other;
                None
            }
        }
    }

    /// Takes the authentication state out of the connection. The caller must then set a new phase
    /// or close the connection. Returns `None` if the connection is gone or is in another phase.
    pub(crate) fn take_authenticating(&mut self, key: ConnectionKey) -> Option<Authenticating> {
        let connection = lookup(&mut self.slots, key)?;
        let phase = &mut connection.phase;
        match mem::replace(phase, Phase::PLACEHOLDER) {
            Phase::Authenticating(authenticating) => Some(*authenticating),
            other => {
                *phase = other;
                None
            }
        }
    }

    /// Sends an error CONNACK and closes the connection. An MQTT 3 client gets no CONNACK if
    /// `reason` has no equivalent return code.
    pub(crate) fn refuse(
        &mut self,
        key: ConnectionKey,
        version: Version,
        reason: ReasonCode,
        turn: &mut Turn,
    ) {
        if version.is_v5() || reason.has_v3_return_code() {
            let connack = Packet::ConnAck(ConnAck::new(reason));
            if let Some(mut outbox) = self.outbox(key, (version, u32::MAX)) {
                outbox.send(&connack);
            }
            self.schedule_write(key);
        }
        self.close(key, turn);
    }

    /// Closes the socket once the remaining output has been sent. Returns the connection's session,
    /// which the caller must detach at once.
    pub(crate) fn close(&mut self, key: ConnectionKey, turn: &mut Turn) -> Option<SessionKey> {
        let linger_ms = if turn.is_draining() {
            self.drain_timeout_ms
        } else {
            LINGER_MS
        };
        let deadline = turn.now().plus_millis(linger_ms);
        let connection = lookup(&mut self.slots, key)?;
        let session = connection.session();
        count_dropped_input(connection, &self.metrics);
        connection.phase = Phase::Closing {
            is_write_shut_down: false,
            deadline,
        };
        connection.is_close_held = false;
        connection
            .pause
            .take_if(|reason| *reason == PauseReason::AwaitingAdmission);
        drop_queued(
            &mut connection.sequencer,
            &mut self.queue_budget,
            &self.metrics,
        );
        connection.input = Vec::new();
        // Protocol layers such as TLS and WebSocket may have closing messages of their own to send.
        let has_final_output = connection.output.is_some() || connection.layers.is_some();
        if let Some(layers) = &mut connection.layers {
            layers.close();
        }
        if has_final_output {
            // Otherwise one client could hold every descriptor, by taking over from itself.
            if !connection.is_sheddable() {
                self.make_sheddable(key, turn);
            }
            self.charge_partial_packet(key, (0, 0));
            self.mark_dirty(key);
            turn.set_timer(deadline, Timer::Linger(key));
        } else {
            // This is usual in MQTT 3, where the server sends no DISCONNECT.
            self.remove(key);
        }
        session
    }

    /// Stops handling the connection's packets, but keeps its socket open until `close` is called
    /// or `MAX_CLOSE_HOLD_MS` has passed, so that the removal of a cancelled will can commit first.
    /// The caller must detach the connection's session at once.
    pub(crate) fn hold_close(&mut self, key: ConnectionKey, turn: &mut Turn) {
        let Some(connection) = lookup(&mut self.slots, key) else {
            return;
        };
        let deadline = turn.now().plus_millis(MAX_CLOSE_HOLD_MS);
        count_dropped_input(connection, &self.metrics);
        connection.phase = Phase::Closing {
            is_write_shut_down: false,
            deadline,
        };
        connection.is_close_held = true;
        drop_queued(
            &mut connection.sequencer,
            &mut self.queue_budget,
            &self.metrics,
        );
        connection.input = Vec::new();
        self.charge_partial_packet(key, (0, 0));
        turn.set_timer(deadline, Timer::Linger(key));
    }

    pub(crate) fn on_linger_timer(&mut self, key: ConnectionKey, now: MonotonicTime) {
        if let Some(connection) = self.get(key)
            && matches!(connection.phase, Phase::Closing { deadline, .. } if deadline <= now)
        {
            self.remove(key);
        }
    }

    /// Closes the socket at once. Returns the connection's session, which the caller must detach.
    pub(crate) fn remove(&mut self, key: ConnectionKey) -> Option<SessionKey> {
        let connection = self.take(key)?;
        self.uncount(&connection);
        connection.session()
    }

    /// Resets a closing connection whose client does not take its output, instead of lingering.
    pub(crate) fn reset_if_blocked(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.get(key)
            && connection.is_closing()
            && connection.pending_bytes() > 0
        {
            connection.socket.reset_on_close();
            self.remove(key);
        }
    }

    fn take(&mut self, key: ConnectionKey) -> Option<Connection> {
        self.get(key)?;
        let mut connection = self.slots.remove(key.slot);
        count_dropped_input(&connection, &self.metrics);
        drop_queued(
            &mut connection.sequencer,
            &mut self.queue_budget,
            &self.metrics,
        );
        // Closing deregisters a socket if no other handle to it is open, as with any TCP socket.
        let is_migrating = matches!(connection.phase, Phase::Migrating { .. });
        if is_migrating || !matches!(connection.socket, quorate_listener::Socket::Tcp(_)) {
            let _ = self.registry.deregister(connection.socket.source());
        }
        self.charge_partial_packet(key, (0, 0));
        Some(connection)
    }

    fn uncount(&self, connection: &Connection) {
        let listener = &self.listeners[usize::from(connection.listener)];
        let descriptors = &self.metrics.descriptors;
        // A QUIC connection's own task counts it and its descriptors.
        if !connection.is_quic() {
            listener.remove_connection();
            descriptors.release(1);
        }
        if !connection.is_authenticated {
            listener.churn().record_failure(connection.peer.ip());
        }
        if connection.is_address_counted {
            listener.addresses().remove(connection.peer.ip());
        }
        self.metrics.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Handles a reset or a failed write. Input that has already arrived may end in a DISCONNECT,
    /// so the socket of a client with a session is read until EOF or a timeout. Repeated calls do
    /// not extend that time.
    fn on_socket_error(&mut self, key: ConnectionKey, turn: &mut Turn) {
        self.record_abandoned_handshake(key, turn.now());
        let connection = lookup(&mut self.slots, key);
        let Some(connection) = connection.filter(|connection| connection.session().is_some())
        else {
            self.remove(key);
            return;
        };
        if !mem::replace(&mut connection.has_failed, true) {
            // Force EOF after the buffered input: some write errors leave the socket open.
            let _ = connection.socket.shutdown(Shutdown::Both);
            // Schedule a read, and end the connection once the socket has no more input.
            connection.is_half_closed = true;
            self.readable.push(key);
            if has_rate_limit(&self.listeners[usize::from(connection.listener)]) {
                turn.set_timer_in(MAX_WILL_HOLDUP_MS, Timer::OverdueWill(key));
            }
            turn.set_timer_in(CLOSE_TIMEOUT_MS, Timer::FailedSocket(key));
        }
    }

    // Reading.

    /// Records a readiness event, and returns whether the connection must be read.
    pub(crate) fn on_event(&mut self, key: ConnectionKey, event: &Event, turn: &mut Turn) -> bool {
        let Some(connection) = lookup(&mut self.slots, key) else {
            return false;
        };
        connection.is_half_closed |= event.is_read_closed();
        if connection.is_paused() && (event.is_error() || event.is_write_closed()) {
            // A paused connection is not read, so no read would report the error.
            self.on_socket_error(key, turn);
            return false;
        }
        if event.is_writable() {
            self.mark_dirty(key);
        }
        event.is_readable() || event.is_read_closed() || event.is_error()
    }

    /// The step of a TLS handshake for which the next read must be admitted, if any. Returns
    /// `Start` only once.
    #[inline]
    pub(crate) fn take_handshake_step(&mut self, key: ConnectionKey) -> Option<HandshakeStep> {
        let connection = lookup(&mut self.slots, key)?;
        if connection.is_paused() {
            None
        } else if mem::take(&mut connection.needs_handshake) {
            Some(HandshakeStep::Start)
        } else if connection.awaits_certificate() {
            Some(HandshakeStep::Verify)
        } else {
            None
        }
    }

    pub(crate) fn schedule_read(&mut self, key: ConnectionKey) {
        self.readable.push(key);
    }

    pub(crate) fn take_readable(&mut self) -> Vec<ConnectionKey> {
        mem::take(&mut self.readable)
    }

    /// Lends the read buffers. A CONNECT makes the reactor read the client's previous connection
    /// while they are on loan, and that read gets temporary ones.
    pub(crate) fn take_read_buffers(&mut self) -> ReadBuffers {
        self.read_buffers.take().unwrap_or_else(|| ReadBuffers {
            raw: vec![0; READ_BUFFER_BYTES],
            plaintext: Vec::new(),
        })
    }

    pub(crate) fn recycle_read_buffers(&mut self, buffers: ReadBuffers) {
        self.read_buffers = Some(buffers);
    }

    /// Reads once from the socket, as far as the rate limit allows, and decodes the layers.
    pub(crate) fn read<'a>(
        &mut self,
        key: ConnectionKey,
        buffers: &'a mut ReadBuffers,
        turn: &mut Turn,
    ) -> Option<Received<'a>> {
        let connection = lookup(&mut self.slots, key)?;
        // Reads pause while too much output is unsent. A failed socket is exempt: its output will
        // never be sent, and its remaining input is bounded by the receive buffer.
        let waits_for_output = !connection.has_capacity() && !connection.has_failed;
        if !connection.is_input_blocked() && !waits_for_output {
            return self.read_socket(key, buffers, RateLimit::Obey, turn);
        }
        if connection.may_have_unread_close()
            && let Some(received) = self.read_socket(key, buffers, RateLimit::Obey, turn)
        {
            self.keep_remainder(key, received, 0);
        }
        let connection = lookup(&mut self.slots, key)?;
        if connection.is_abandoned() {
            turn.emit(Effect::Abort(key));
        }
        connection.may_have_unread = true;
        None
    }

    /// Reads a connected client's socket regardless of backpressure and rate limits, and returns
    /// its unhandled input. That input stays buffered until the connection's pause ends.
    pub(crate) fn read_ahead(&mut self, key: ConnectionKey, turn: &mut Turn) -> &[u8] {
        // Reading the end of the stream would close the connection ahead of its buffered input.
        let may_read = |connection: &Connection| {
            connection.input.len() < MAX_READ_AHEAD_BYTES && connection.socket.unread_bytes() > 0
        };
        // Only what has arrived by now counts, so that a sender cannot prolong the loop.
        let arrived = self
            .get(key)
            .map_or(0, |connection| connection.socket.unread_bytes());
        for _ in 0..arrived.div_ceil(READ_BUFFER_BYTES - SMALL_REMAINDER_BYTES) {
            if !self.get(key).is_some_and(may_read) {
                break;
            }
            self.pause(key, PauseReason::Yielded);
            let mut buffers = self.take_read_buffers();
            if let Some(received) = self.read_socket(key, &mut buffers, RateLimit::Overdraw, turn) {
                self.keep_remainder(key, received, 0);
            }
            self.recycle_read_buffers(buffers);
        }
        let input = self.get(key).map(|connection| connection.input.as_slice());
        input.unwrap_or_default()
    }

    /// Buffers the input that a rate limit has left in the socket of a connection that is about to
    /// end, so that its messages count as dropped.
    pub(crate) fn read_rate_limited(&mut self, key: ConnectionKey, turn: &mut Turn) {
        if let Some(connection) = self.get(key)
            && connection.session().is_some()
            && has_rate_limit(&self.listeners[usize::from(connection.listener)])
        {
            self.read_ahead(key, turn);
        }
    }

    /// Starts the periodic `search_for_pingreq`, if the connection's packets wait for a rate.
    pub(crate) fn start_ping_search(&mut self, key: ConnectionKey, turn: &mut Turn) {
        if let Some(connection) = lookup(&mut self.slots, key)
            && connection.searched_bytes.is_none()
            && connection.is_held_by_rate()
        {
            connection.searched_bytes = Some(0);
            turn.set_timer_in(PING_SEARCH_INTERVAL_MS, Timer::PingSearch(key));
        }
    }

    /// Takes a PINGREQ from behind the packets that wait for a rate, because its client would give
    /// up before their end. One read and one PINGREQ for each timer bound the work.
    pub(crate) fn search_for_pingreq(
        &mut self,
        key: ConnectionKey,
        turn: &mut Turn,
    ) -> Option<Frame<'static>> {
        let connection = lookup(&mut self.slots, key)?;
        if !connection.is_held_by_rate() {
            connection.searched_bytes = None;
            return None;
        }
        turn.set_timer_in(PING_SEARCH_INTERVAL_MS, Timer::PingSearch(key));
        // A client that has closed its socket would answer the PINGRESP with a reset.
        if connection.is_half_closed || !connection.has_capacity() {
            return None;
        }
        if let Some(pingreq) = connection.take_pingreq() {
            return Some(pingreq);
        }
        let unread = connection.socket.unread_bytes();
        let backlog = connection.bytes_behind_first_packet();
        // A quiet client must not depend on the room that floods leave.
        let has_room = backlog + unread <= SMALL_REMAINDER_BYTES
            || self.connected_budget.has_spare_room(READ_BUFFER_BYTES);
        if unread > 0 && backlog < MAX_PING_SEARCH_BYTES && has_room {
            let mut buffers = self.take_read_buffers();
            if let Some(received) = self.read_socket(key, &mut buffers, RateLimit::ObeyBytes, turn)
            {
                self.keep_remainder(key, received, 0);
            }
            self.recycle_read_buffers(buffers);
        }
        lookup(&mut self.slots, key)?.take_pingreq()
    }

    /// Frees the unhandled input of a connection, which must be closed before the turn ends.
    pub(crate) fn discard_input(&mut self, key: ConnectionKey) {
        let connection = lookup(&mut self.slots, key);
        if let Some(connection) = connection.filter(|connection| !connection.input.is_empty()) {
            count_dropped_input(connection, &self.metrics);
            connection.input = Vec::new();
            // What follows in the socket may begin in the middle of a packet.
            connection.sequencer.close();
            self.charge_partial_packet(key, (0, 0));
        }
    }

    fn read_socket<'a>(
        &mut self,
        key: ConnectionKey,
        buffers: &'a mut ReadBuffers,
        rate_limit: RateLimit,
        turn: &mut Turn,
    ) -> Option<Received<'a>> {
        let ReadBuffers { raw, plaintext } = buffers;
        let connection = lookup(&mut self.slots, key)?;
        let is_closing = connection.is_closing();
        let remainder_len = connection.input.len();
        let (start, mut end) = match &mut connection.layers {
            None if remainder_len <= SMALL_REMAINDER_BYTES => (remainder_len, READ_BUFFER_BYTES),
            Some(layers)
                if rate_limit == RateLimit::Overdraw && layers.close_reason().is_none() =>
            {
                (0, READ_BUFFER_BYTES)
            }
            Some(layers) if rate_limit == RateLimit::ObeyBytes => {
                (0, layers.byte_budget(turn.now()).min(READ_BUFFER_BYTES))
            }
            // A closing connection's input is discarded, so the rate limit does not apply.
            Some(layers) if !is_closing => {
                (0, layers.read_budget(turn.now()).min(READ_BUFFER_BYTES))
            }
            _ => (0, READ_BUFFER_BYTES),
        };
        // Layers hide the packets, and `read_ahead`, which pauses, counts on reads of the usual size.
        let follows_packets = connection.layers.is_none()
            && connection.session().is_some()
            && !connection.is_paused();
        if follows_packets && let Some(missing) = missing_of_large_packet(&connection.input) {
            end = make_room(raw, start + missing);
        }
        if end == 0 {
            // The rate limit is exhausted. Read again when its timer fires.
            connection.may_have_unread = true;
            return None;
        }
        let mut filled = match connection.socket.read(&mut raw[start..end]) {
            Ok(bytes_read @ 1..) => {
                turn.counters().bytes_received += bytes_read as u64;
                start + bytes_read
            }
            Err(error) if is_transient(&error) => return None,
            _ => {
                self.record_abandoned_handshake(key, turn.now());
                turn.emit(Effect::Abort(key));
                return None;
            }
        };
        if start > 0 && !is_closing {
            raw[..start].copy_from_slice(&mem::take(&mut connection.input));
        }
        // This read may have revealed a large packet, the rest of which has probably arrived too.
        let starts_with_packet = follows_packets && connection.input.is_empty();
        if starts_with_packet
            && filled == end
            && end < MAX_READ_BUFFER_BYTES
            && let Some(missing) = missing_of_large_packet(&raw[..filled])
        {
            let new_end = make_room(raw, filled + missing);
            // After an error or EOF, `filled` still equals `end`, so the next read finds it.
            if let Ok(bytes_read @ 1..) = connection.socket.read(&mut raw[filled..new_end]) {
                turn.counters().bytes_received += bytes_read as u64;
                filled += bytes_read;
                end = new_end;
            }
        }
        // Polling is edge-triggered, so no new event will report the rest of the input or an EOF
        // that is already pending. Schedule another read.
        if filled == end || connection.is_half_closed {
            self.readable.push(key);
        }
        if is_closing {
            return None;
        }
        let previous_peer = connection.peer;
        let fresh = match &mut connection.layers {
            None => &raw[..filled],
            Some(layers) => {
                layers.charge_bytes(filled);
                let had_certificate = layers.client_names().is_some();
                let decoded = layers.decode(&mut raw[..filled], plaintext, &mut connection.peer);
                if !had_certificate && let Some(names) = layers.client_names() {
                    let peer = connection.peer;
                    tracing::debug!(%peer, ?names, "client presented a certificate");
                    if let Some(tls) = self.listeners[usize::from(connection.listener)].tls() {
                        layers.record_client_path(tls);
                    }
                }
                // A layer may have data of its own to send, such as a TLS handshake message.
                if layers.wants_write() && !mem::replace(&mut connection.is_dirty, true) {
                    self.dirty.push(key);
                }
                decoded
            }
        };
        // Until its PROXY header arrived, the connection counted for the proxy's address.
        if connection.peer != previous_peer && connection.is_sheddable() {
            let occupant = connection.occupant(turn.reactor());
            let address = connection.peer.ip();
            let registration = self.occupancy.add_sheddable(occupant, address, turn.now());
            connection.registration = Some(registration);
        }
        connection.is_half_closed |= connection.has_closed_layer();
        let mut remainder = mem::take(&mut connection.input);
        let bytes = if remainder.is_empty() {
            Cow::Borrowed(fresh)
        } else {
            remainder.extend_from_slice(fresh);
            Cow::Owned(remainder)
        };
        Some(Received::new(
            connection,
            bytes,
            !fresh.is_empty(),
            turn.now(),
        ))
    }

    /// Takes the input buffered during a pause, and schedules a read if the socket may have more.
    pub(crate) fn take_buffered_input(
        &mut self,
        key: ConnectionKey,
        now: MonotonicTime,
    ) -> Option<Received<'static>> {
        let connection = lookup(&mut self.slots, key)?;
        if mem::take(&mut connection.may_have_unread) {
            self.readable.push(key);
        }
        let bytes = Cow::Owned(mem::take(&mut connection.input));
        Some(Received::new(connection, bytes, false, now))
    }

    /// Stores what follows the first `consumed` bytes. Returns whether that was charged to a memory
    /// budget; the caller must then call `evict_over_budget`.
    pub(crate) fn keep_remainder(
        &mut self,
        key: ConnectionKey,
        received: Received<'_>,
        consumed: usize,
    ) -> bool {
        let Some(connection) = lookup(&mut self.slots, key) else {
            return false;
        };
        if let Some(layers) = &mut connection.layers {
            layers.charge_messages(&received.bytes[..consumed]);
        }
        if let Some(searched_bytes) = &mut connection.searched_bytes {
            // The handling of packets can overtake the search.
            *searched_bytes = searched_bytes.saturating_sub(consumed as u32);
        }
        let is_large = received.bytes.len() - consumed > SMALL_REMAINDER_BYTES;
        // Until CONNECT is accepted, even small buffers count.
        let is_charged =
            received.is_pre_connect || is_large || matches!(received.bytes, Cow::Owned(_));
        connection.input = match received.bytes {
            // The allocation is reused while a large packet is arriving and freed afterwards.
            Cow::Owned(mut bytes) if consumed == 0 || is_large => {
                bytes.drain(..consumed);
                bytes
            }
            bytes => bytes[consumed..].to_vec(),
        };
        if is_charged {
            // Layers such as TLS and WebSocket buffer input of their own.
            let layers = connection.layers.as_ref();
            let buffered =
                connection.input.len() + layers.map_or(0, |layers| layers.buffered_bytes());
            let charges = match connection.phase {
                Phase::Closing { .. } => (0, 0),
                Phase::Connected(_) if buffered <= SMALL_REMAINDER_BYTES => (0, 0),
                Phase::Connected(_) => (0, buffered),
                _ => (buffered, 0),
            };
            self.charge_partial_packet(key, charges);
        }
        is_charged
    }

    fn charge_partial_packet(
        &mut self,
        key: ConnectionKey,
        (pre_connect, connected): (usize, usize),
    ) {
        // Before the login, the tenant is only a claim.
        let mut tenant = TenantId::DEFAULT;
        self.pre_connect_budget.set(key.slot, tenant, pre_connect);
        if connected > 0 {
            let holder = self.get(key).map(Connection::holder);
            tenant = holder.and_then(TenantId::of_holder_key).unwrap_or(tenant);
        }
        self.connected_budget.set(key.slot, tenant, connected);
    }

    /// Evicts the connections with the most buffered input while a budget is exceeded. Returns the
    /// sessions of the connected ones, which the caller must disconnect, and the other reactors
    /// that must call this too.
    pub(crate) fn evict_over_budget(
        &mut self,
        now: MonotonicTime,
    ) -> (Vec<SessionKey>, ReactorSet) {
        let mut others = ReactorSet::default();
        while let Some(slot) = self.pre_connect_budget.evict(&mut others) {
            let largest = self.report_eviction(slot, "pre-connect", now);
            self.remove(largest);
        }
        let mut sessions = Vec::new();
        while let Some(slot) = self.connected_budget.evict(&mut others) {
            let largest = self.report_eviction(slot, "connected", now);
            sessions.extend(self.session(largest));
            self.charge_partial_packet(largest, (0, 0));
        }
        (sessions, others)
    }

    fn report_eviction(&self, slot: u32, budget: &str, now: MonotonicTime) -> ConnectionKey {
        let Connection { key, peer, .. } = &self.slots[slot];
        if self.eviction_warning.should_log(now) {
            tracing::warn!(%peer, budget, "partial packet budget exceeded; closing connection");
        }
        *key
    }

    /// Returns whether a layer has ended, for example with a WebSocket close frame, and all earlier
    /// packets have been handled. Otherwise sets a timer if the rate limit is exceeded.
    pub(crate) fn check_layers(&mut self, key: ConnectionKey, turn: &mut Turn) -> bool {
        let connection = lookup(&mut self.slots, key);
        let Some(connection) = connection.filter(|connection| !connection.is_closing()) else {
            return false;
        };
        let peer = connection.peer;
        let is_blocked = connection.is_input_blocked();
        let is_authenticated = connection.is_authenticated;
        let Some(layers) = &mut connection.layers else {
            return false;
        };
        let throttled_until = layers.begin_throttle(turn.now());
        let has_unhandled_input = is_blocked || layers.has_delayed_packets();
        if !has_unhandled_input && let Some(reason) = layers.close_reason() {
            tracing::debug!(%peer, %reason, "closing connection: transport layer ended");
            if let Some(cause) = refusal_cause(reason).filter(|_| !is_authenticated) {
                let refusal = Refusal::before_connect(cause, reason);
                self.metrics.refusals.record(peer.ip(), refusal, turn.now());
            }
            self.record_abandoned_handshake(key, turn.now());
            return true;
        }
        if let Some(resume_at) = throttled_until {
            turn.set_timer(resume_at, Timer::RateLimit(key));
            self.start_ping_search(key, turn);
        }
        false
    }

    /// Counts a topic of `length` bytes as input, both for the rate limit and for what one read
    /// brings. Must follow the handling of its PUBLISH, or this pause would hide a longer one.
    pub(crate) fn charge_aliased_topic(&mut self, key: ConnectionKey, length: usize, turn: &Turn) {
        let Some(connection) = lookup(&mut self.slots, key) else {
            return;
        };
        if let Some(layers) = &mut connection.layers {
            layers.charge_aliased_topic(length);
        }
        let earlier = self.aliased.take().filter(|(other, _)| *other == key);
        let total = length + earlier.map_or(0, |(_, bytes)| bytes);
        let must_yield = total >= READ_BUFFER_BYTES && turn.may_yield();
        if must_yield || connection.is_overdrawn() {
            // If the rate limit is overdrawn, the next turn starts its timer.
            self.pause(key, PauseReason::Yielded);
        } else {
            self.aliased = Some((key, total));
        }
    }

    /// Applies its listener's present rate limits to a connection that is not being read.
    pub(crate) fn update_rate_limits(&mut self, key: ConnectionKey, now: MonotonicTime) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            let listener = &self.listeners[usize::from(connection.listener)];
            listener.update_rate_limits(&mut connection.layers, now);
        }
    }

    pub(crate) fn end_throttle(&mut self, key: ConnectionKey) {
        if let Some(connection) = lookup(&mut self.slots, key)
            && let Some(layers) = &mut connection.layers
        {
            layers.end_throttle();
        }
    }

    // Backpressure.

    pub(crate) fn pause(&mut self, key: ConnectionKey, reason: PauseReason) {
        let Some(connection) = lookup(&mut self.slots, key) else {
            return;
        };
        connection.may_have_unread = true;
        if !connection.is_paused() {
            connection.pause = Some(reason);
            match reason {
                PauseReason::Yielded => self.yielded.push(key),
                // The read finds out whether the client has already gone.
                PauseReason::AwaitingAdmission if connection.is_half_closed => {
                    self.readable.push(key);
                }
                // The caller keeps track of these connections.
                PauseReason::AwaitingAdmission
                | PauseReason::AwaitingTurn
                | PauseReason::HungUp
                | PauseReason::Stalled
                | PauseReason::TenantRate
                | PauseReason::LinkBusy => {}
                _ => self.paused.push((key, reason)),
            }
        }
    }

    /// Returns the yielded connections that this turn is to resume. The caller must `unpause` each.
    pub(crate) fn take_yielded(&mut self) -> Vec<ConnectionKey> {
        self.principals.start_turn();
        let mut sharing = Vec::new();
        let mut acknowledging = Vec::new();
        for key in mem::take(&mut self.yielded) {
            match self.get(key) {
                // Subscribers whose acks were left for later would overflow.
                Some(connection) if connection.is_acknowledging() => acknowledging.push(key),
                Some(connection) => sharing.push((connection.holder(), key)),
                None => {}
            }
        }
        let (mut resumed, left) = share_turn(sharing, &mut self.first_resumed);
        self.yielded = left;
        resumed.append(&mut acknowledging);
        resumed
    }

    /// Returns the connections paused for `reason`. The caller must `unpause` each.
    pub(crate) fn take_paused(&mut self, reason: PauseReason) -> Vec<ConnectionKey> {
        let paused = self.paused.extract_if(.., |(_, other)| *other == reason);
        paused.map(|(key, _)| key).collect()
    }

    /// Like [`Self::take_paused`], for the first `count` connections that `is_chosen` accepts.
    pub(crate) fn take_some_paused(
        &mut self,
        reason: PauseReason,
        count: usize,
        is_chosen: impl Fn(&Connection) -> bool,
    ) -> Vec<ConnectionKey> {
        let paused = self.paused.extract_if(.., |(key, other)| {
            *other == reason
                && lookup(&mut self.slots, *key).is_none_or(|connection| is_chosen(connection))
        });
        paused.take(count).map(|(key, _)| key).collect()
    }

    pub(crate) fn admit_to_memory_reserve(&mut self, key: ConnectionKey) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            connection.usage.uses_memory_reserve = true;
        }
    }

    /// Ends a pause for `reason`. Returns whether there was one, which may have buffered input.
    pub(crate) fn unpause(&mut self, key: ConnectionKey, reason: PauseReason) -> bool {
        lookup(&mut self.slots, key)
            .is_some_and(|connection| connection.pause.take_if(|other| *other == reason).is_some())
    }

    // Fair shares.

    /// Records that the connection has added `cost` to a shared queue.
    pub(crate) fn charge(
        &mut self,
        key: ConnectionKey,
        resource: Resource,
        cost: usize,
        now: MonotonicTime,
    ) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            let holder = connection.holder();
            self.principals
                .charge(holder, &mut connection.usage, resource, cost, now);
        }
    }

    /// Records that the principal `holder` uses something that others may have to wait for.
    pub(crate) fn record_use(&mut self, holder: u64, now: MonotonicTime) {
        self.principals.contention.record(holder, now);
    }

    /// Whether several principals have recently used the node's queues, links or spent turns.
    pub(crate) fn is_contended(&self, now: MonotonicTime) -> bool {
        self.principals.contention.is_active(now)
    }

    /// Whether even the light connections of `holder` must wait if `resource` is congested.
    #[inline]
    pub(crate) fn is_over_allowance(
        &self,
        holder: u64,
        resource: Resource,
        now: MonotonicTime,
    ) -> bool {
        self.principals.due_at(holder, resource, now) > now
    }

    /// Pauses a client that has been read after the turn's budget was spent, if its principal has
    /// had its share. Acks are exempt, or their subscribers would overflow.
    pub(crate) fn yield_for_principal(
        &mut self,
        key: ConnectionKey,
        received: &Received<'_>,
        now: MonotonicTime,
    ) {
        let is_over_share = self.get(key).is_some_and(|connection| {
            connection.session().is_some()
                && self.principals.has_used_overtime(connection.holder(), now)
        });
        if is_over_share && !starts_with_ack(received.bytes()) {
            self.pause(key, PauseReason::Yielded);
        }
    }

    /// Records the `work` of a client's read after the turn's budget was spent.
    pub(crate) fn charge_overtime(&mut self, key: ConnectionKey, work: usize, now: MonotonicTime) {
        let client = self.get(key).filter(|other| other.session().is_some());
        if let Some(holder) = client.map(Connection::holder) {
            self.principals.charge_overtime(holder, work, now);
        }
    }

    /// Makes a connection wait for admission to a congested queue, until `next_waiter` returns it.
    /// The connection must not be paused already. `cost` is what it is about to add to the queue.
    pub(crate) fn await_turn(
        &mut self,
        key: ConnectionKey,
        resource: Resource,
        cost: usize,
        turn: &Turn,
    ) {
        let now = turn.now();
        let mut own = now;
        let mut holder = 0;
        if let Some(connection) = lookup(&mut self.slots, key) {
            holder = connection.holder();
            own = connection.usage.due_at(resource, cost, now);
            connection.usage.has_awaited_object = matches!(resource, Resource::Object(_));
        }
        let principal = self.principals.due_at(holder, resource, now);
        let is_light = own <= now && principal > now;
        let principal = is_light.then_some(principal);
        self.waiters
            .add(resource, holder, Due { own, principal }, key);
        self.pause(key, PauseReason::AwaitingTurn);
    }

    pub(crate) fn awaited_resources(&self) -> impl Iterator<Item = Resource> {
        self.waiters.resources()
    }

    /// Ends the pause of the connection whose turn it is, and returns it. It may have closed.
    pub(crate) fn next_waiter(
        &mut self,
        resource: Resource,
        is_congested: bool,
        now: MonotonicTime,
    ) -> Option<ConnectionKey> {
        let key = self.waiters.pop(resource, is_congested, now)?;
        self.unpause(key, PauseReason::AwaitingTurn);
        Some(key)
    }

    /// Sets whether the connection's next packet is exempt from waiting, and returns the previous
    /// value.
    pub(crate) fn replace_has_turn(&mut self, key: ConnectionKey, has_turn: bool) -> bool {
        lookup(&mut self.slots, key)
            .is_some_and(|connection| mem::replace(&mut connection.usage.has_turn, has_turn))
    }

    // Packet queues.

    /// Returns false if the queue is full.
    pub(crate) fn enqueue(&mut self, key: ConnectionKey, frame: Frame<'_>) -> bool {
        self.slots[key.slot]
            .sequencer
            .push(frame, &mut self.queue_budget)
    }

    /// Removes the oldest queued packet, unless it still has to wait.
    pub(crate) fn dequeue(
        &mut self,
        key: ConnectionKey,
        barriers: Barriers,
    ) -> Option<QueuedPacket> {
        self.slots[key.slot]
            .sequencer
            .pop(barriers, &mut self.queue_budget)
    }

    pub(crate) fn retain_queued(
        &mut self,
        key: ConnectionKey,
        keep: impl FnMut(Frame<'_>) -> bool,
    ) {
        self.slots[key.slot]
            .sequencer
            .retain(&mut self.queue_budget, keep);
    }

    pub(crate) fn sequencer(&mut self, key: ConnectionKey) -> Option<&mut Sequencer> {
        lookup(&mut self.slots, key).map(|connection| &mut connection.sequencer)
    }

    /// Keeps `watch` for as long as the connection exists.
    pub(crate) fn set_watch(&mut self, key: ConnectionKey, watch: Watch) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            connection._watch = Some(Box::new(watch));
        }
    }

    /// Holds back the connection's publishes, or releases them.
    pub(crate) fn set_awaits_will(&mut self, key: ConnectionKey, awaits_will: bool) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            connection.sequencer.awaits_will = awaits_will;
            self.wake(key);
        }
    }

    /// Whether the connection has queued packets, and a flush would not release its publishes.
    pub(crate) fn is_queued_behind_will(&self, key: ConnectionKey) -> bool {
        self.get(key).is_some_and(|connection| {
            connection.sequencer.awaits_will && connection.sequencer.has_queued_packets()
        })
    }

    /// Holds back the connection's later publishes until `end_subscription_change` is called.
    pub(crate) fn begin_subscription_change(&mut self, key: ConnectionKey) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            connection.sequencer.begin_change();
        }
    }

    pub(crate) fn end_subscription_change(&mut self, key: ConnectionKey) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            connection.sequencer.end_change();
            self.wake(key);
        }
    }

    /// Counts memory that a SUBSCRIBE of the connection holds until `release_subscribe` is called.
    pub(crate) fn charge_subscribe(&mut self, key: ConnectionKey, bytes: usize) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            connection.sequencer.charge_subscribe(bytes);
        }
    }

    pub(crate) fn release_subscribe(&mut self, key: ConnectionKey, bytes: usize) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            connection.sequencer.release_subscribe(bytes);
            self.wake(key);
        }
    }

    pub(crate) fn wake(&mut self, key: ConnectionKey) {
        if self.get(key).is_some_and(Connection::has_waiting_packet)
            && self.woken.last() != Some(&key)
        {
            self.woken.push(key);
        }
    }

    pub(crate) fn take_woken(&mut self) -> Vec<ConnectionKey> {
        mem::take(&mut self.woken)
    }

    pub(crate) fn set_flushing(&mut self, key: ConnectionKey, is_flushing: bool) {
        if let Some(connection) = lookup(&mut self.slots, key) {
            connection.sequencer.set_flushing(is_flushing);
        }
    }

    /// Whether the client has gone, and the connection remains only for its queued packets.
    pub(crate) fn is_close_deferred(&self, key: ConnectionKey) -> bool {
        self.get(key).is_some_and(|connection| {
            connection.session().is_some() && connection.sequencer.is_closed()
        })
    }

    pub(crate) fn has_queued_packets(&self, key: ConnectionKey) -> bool {
        self.get(key)
            .is_some_and(|connection| connection.sequencer.has_queued_packets())
    }

    pub(crate) fn has_queued_qos2(&self, key: ConnectionKey) -> bool {
        self.get(key)
            .is_some_and(|connection| connection.sequencer.has_queued_qos2())
    }

    /// Records that the client has gone. The connection closes once its packet queue has drained or
    /// `CLOSE_TIMEOUT_MS` has passed.
    pub(crate) fn defer_close(&mut self, key: ConnectionKey, should_flush: bool, turn: &mut Turn) {
        count_dropped_input(&self.slots[key.slot], &self.metrics);
        let sequencer = &mut self.slots[key.slot].sequencer;
        if !sequencer.is_closed() {
            sequencer.set_flushing(should_flush);
            sequencer.close();
            turn.set_timer_in(CLOSE_TIMEOUT_MS, Timer::DeferredClose(key));
            self.wake(key);
        }
    }

    // Writing.

    /// Returns an outbox that adds packets to the connection's output, or `None` if the connection
    /// has closed. Call `schedule_write` afterwards.
    #[inline]
    pub(crate) fn outbox(
        &mut self,
        key: ConnectionKey,
        (version, max_packet_bytes): (Version, u32),
    ) -> Option<ConnectionOutbox<'_>> {
        Some(ConnectionOutbox {
            version,
            max_packet_bytes,
            output: &mut lookup(&mut self.slots, key)?.output,
            pool: &mut self.outputs,
        })
    }

    /// Schedules a write of the connection's output, if it has any, for this turn.
    #[inline]
    pub(crate) fn schedule_write(&mut self, key: ConnectionKey) {
        if let Some(connection) = lookup(&mut self.slots, key)
            && let Some(buffer) = &connection.output
        {
            self.needs_early_flush |= buffer.pending_bytes() >= EARLY_FLUSH_BYTES;
            if !connection.is_dirty {
                connection.is_dirty = true;
                self.dirty.push(connection.key);
            }
        }
    }

    /// Sends a packet that does not come from the session's state machine.
    pub(crate) fn send(
        &mut self,
        key: ConnectionKey,
        negotiated: &NegotiatedLimits,
        packet: &Packet<'_>,
    ) {
        let format = (negotiated.version, negotiated.max_packet_bytes);
        if let Some(mut outbox) = self.outbox(key, format) {
            outbox.send(packet);
        }
        self.schedule_write(key);
    }

    fn mark_dirty(&mut self, key: ConnectionKey) {
        if let Some(connection) = lookup(&mut self.slots, key)
            && !mem::replace(&mut connection.is_dirty, true)
        {
            self.dirty.push(key);
        }
    }

    /// Precedes a fan-out. Pass the result to [`Self::end_fan_out`] before anything is written.
    #[inline]
    pub(crate) const fn start_fan_out(&self) -> FanOutStart {
        FanOutStart(self.dirty.len())
    }

    /// Postpones the writes that the fan-out has added beyond a turn's limit, except large ones.
    #[inline]
    pub(crate) fn end_fan_out(&mut self, FanOutStart(earlier_writes): FanOutStart) {
        let kept = earlier_writes.max(self.max_writes);
        let small_writes = SMALL_FAN_OUT_WRITES.min(self.max_writes);
        if self.dirty.len() > kept.max(earlier_writes + small_writes) {
            self.postpone_writes(kept);
        }
    }

    /// Postpones all writes that a slice of a broadcast has added, except large ones. It continues
    /// in every turn, so even a turn's limit would bring more acks than the next turn reads.
    pub(crate) fn end_broadcast_slice(&mut self, FanOutStart(earlier_writes): FanOutStart) {
        self.postpone_writes(earlier_writes);
    }

    fn postpone_writes(&mut self, kept: usize) {
        let postpone = |key: &mut ConnectionKey| {
            let Some(connection) = lookup(&mut self.slots, *key) else {
                return true;
            };
            if connection.is_closing() || connection.pending_bytes() >= EARLY_FLUSH_BYTES {
                return false;
            }
            connection.is_dirty = false;
            if !mem::replace(&mut connection.is_postponed, true) {
                self.postponed.push_back(*key);
            }
            true
        };
        self.dirty.extract_if(kept.., postpone).for_each(drop);
    }

    pub(crate) fn has_postponed_writes(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Makes the oldest postponed writes part of this turn. Each can bring an ack, so they are fewer
    /// than a turn reads: otherwise, the other clients' input would queue behind those acks.
    pub(crate) fn resume_postponed_writes(&mut self) {
        for _ in 0..self.max_writes.div_ceil(4) {
            let Some(key) = self.postponed.pop_front() else {
                // A broadcast can leave room for every connection.
                return self.postponed.shrink_to(self.max_writes);
            };
            if let Some(connection) = lookup(&mut self.slots, key) {
                connection.is_postponed = false;
                self.schedule_write(key);
            }
        }
    }

    /// Returns the connections with output to write, if there are any.
    pub(crate) fn take_dirty(&mut self) -> Option<Vec<ConnectionKey>> {
        (!self.dirty.is_empty()).then(|| mem::take(&mut self.dirty))
    }

    /// Returns the connections whose output is too large to wait for the end of the turn.
    #[inline]
    pub(crate) fn take_large_outputs(&mut self) -> Option<Vec<ConnectionKey>> {
        mem::take(&mut self.needs_early_flush).then(|| {
            let is_large = |key: &mut ConnectionKey| {
                let connection = lookup(&mut self.slots, *key);
                connection.is_some_and(|connection| connection.pending_bytes() >= EARLY_FLUSH_BYTES)
            };
            self.dirty.extract_if(.., is_large).collect()
        })
    }

    /// Writes the pending output, along with the layers' own data. Returns `None` if the connection
    /// has closed or failed.
    pub(crate) fn write(&mut self, key: ConnectionKey, turn: &mut Turn) -> Option<Written> {
        let connection = lookup(&mut self.slots, key)?;
        connection.is_dirty = false;
        let pending_bytes = connection.pending_bytes();
        let pending_before = connection.may_have_unread.then_some(pending_bytes);
        let status = match (&mut connection.layers, connection.output.as_deref_mut()) {
            _ if connection.has_failed => None,
            (Some(layers), output) => layers.write(output, &mut connection.socket).ok(),
            (None, Some(output)) => output.write_to(&mut connection.socket).ok(),
            (None, None) => Some(WriteStatus::Complete),
        };
        let Some(status) = status else {
            self.on_socket_error(key, turn);
            return None;
        };
        let counters = turn.counters();
        counters.bytes_sent += pending_bytes.saturating_sub(connection.pending_bytes()) as u64;
        counters.packets_sent += mem::take(&mut self.outputs.packets);
        if let Some(output) = connection.output.take_if(|output| output.is_empty()) {
            self.outputs.recycle(output);
        }
        let is_flushed = status == WriteStatus::Complete;
        // A closing connection is removed when the client closes its side or the linger time ends.
        if is_flushed
            && !connection.is_close_held
            && let Phase::Closing {
                is_write_shut_down, ..
            } = &mut connection.phase
            && !mem::replace(is_write_shut_down, true)
            && connection.socket.shutdown(Shutdown::Write).is_err()
        {
            self.remove(key);
            return None;
        }
        Some(Written {
            flushed_session: connection.session().filter(|_| is_flushed),
            pending_before,
        })
    }

    /// Resumes reading if the output buffer has space, and returns whether the write counts as
    /// activity: reads pause while a client is slow to take its output, so its PINGREQs go unseen.
    pub(crate) fn finish_write(&mut self, key: ConnectionKey, written: &Written) -> bool {
        let Some(connection) = lookup(&mut self.slots, key) else {
            return false;
        };
        if connection.may_have_unread
            && connection.has_capacity()
            && !connection.phase.blocks_input()
        {
            connection.may_have_unread = false;
            self.readable.push(key);
        }
        written
            .pending_before
            .is_some_and(|before| connection.pending_bytes() < before)
    }
}

/// Borrows only `slots`, so that the other fields of `Connections` stay available.
#[inline]
fn lookup(slots: &mut Slab<Connection>, key: ConnectionKey) -> Option<&mut Connection> {
    let connection = slots.get_mut(key.slot)?;
    (connection.key == key).then_some(connection)
}

/// Counts the QoS 0 messages that a will has held back, because their client will not resend them.
fn drop_queued(sequencer: &mut Sequencer, budget: &mut PacketQueueBudget, metrics: &Metrics) {
    let lost = sequencer.qos0_behind_will() as u64;
    if lost > 0 {
        metrics
            .dropped_disconnected
            .fetch_add(lost, Ordering::Relaxed);
    }
    sequencer.clear(budget);
}

/// Counts the QoS 0 messages in a client's unhandled input. Must precede the end of its `Connected`
/// phase and the closing of its sequencer, either of which drops that input.
fn count_dropped_input(connection: &Connection, metrics: &Metrics) {
    if connection.session().is_none() || connection.sequencer.is_closed() {
        return;
    }
    let mut input = connection.input.as_slice();
    let mut lost = 0;
    while let Ok(Split::Complete { frame, len }) = frame::split(input, usize::MAX) {
        lost += u64::from(frame.is_publish() && !frame.is_reliable_publish());
        input = &input[len..];
    }
    if lost > 0 {
        metrics
            .dropped_disconnected
            .fetch_add(lost, Ordering::Relaxed);
    }
}

/// If `input` is the beginning of a large packet, returns how much more to read.
fn missing_of_large_packet(input: &[u8]) -> Option<usize> {
    match frame::split(input, usize::MAX) {
        Ok(Split::Partial { total: Some(total) }) if total > LARGE_PACKET_BYTES => {
            Some(total - input.len() + LOOKAHEAD_BYTES)
        }
        _ => None,
    }
}

/// Grows the read buffer towards `wanted_end`, and returns where the read must end.
fn make_room(buffer: &mut Vec<u8>, wanted_end: usize) -> usize {
    let end = wanted_end.min(MAX_READ_BUFFER_BYTES);
    if buffer.len() < end {
        buffer.resize(MAX_READ_BUFFER_BYTES, 0);
    }
    end
}

fn has_rate_limit(listener: &Listener) -> bool {
    let config = listener.config();
    config.common.max_bytes_rate.is_some() || config.common.max_messages_rate.is_some()
}

fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
    )
}

const fn refusal_cause(reason: &LayerCloseReason) -> Option<RefusalCause> {
    match reason {
        LayerCloseReason::Closed => None,
        LayerCloseReason::Tls(_) | LayerCloseReason::TlsTooLong => Some(RefusalCause::TlsHandshake),
        LayerCloseReason::Proxy(_)
        | LayerCloseReason::Handshake(_)
        | LayerCloseReason::Frame(_) => Some(RefusalCause::Handshake),
    }
}

/// Packs the key's generation into the high 32 bits and its slot, offset past the listeners'
/// tokens, into the low 32 bits.
const fn token_for_key(key: ConnectionKey) -> Token {
    Token((key.generation as usize) << 32 | (key.slot as usize + FIRST_CONNECTION_TOKEN))
}

/// Returns `None` for a listener's token.
pub(crate) fn key_for_token(token: Token) -> Option<ConnectionKey> {
    let slot = (token.0 & 0xffff_ffff).checked_sub(FIRST_CONNECTION_TOKEN)?;
    Some(ConnectionKey {
        slot: slot as u32,
        generation: (token.0 >> 32) as u32,
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use mio::net::UnixStream;
    use quorate_listener::Socket;

    use super::*;
    use crate::runtime::fixture::Fixture;

    fn connect(connections: &mut Connections, turn: &mut Turn) -> (UnixStream, ConnectionKey) {
        let (client, stream) = UnixStream::pair().unwrap();
        let socket = Socket::Bridge {
            stream,
            client_names: None,
            quic: std::sync::Weak::new(),
            _drop_guard: tokio::sync::oneshot::channel().0,
        };
        let peer = ([127, 0, 0, 1], 1).into();
        let connection = Connection::new(0, socket, peer, None, turn.now().plus_seconds(1));
        connections.adopt(connection, turn);
        (client, connections.key_at(0).unwrap())
    }

    #[test]
    fn large_packets_are_handled_in_the_read_buffer() {
        let Fixture {
            mut connections,
            mut turn,
            ..
        } = Fixture::new();
        let (mut client, key) = connect(&mut connections, &mut turn);
        connections.set_phase(key, Phase::Connected(SessionKey(0)));
        // A PUBLISH with a remaining length of 64 KiB.
        let mut packet = vec![0x30, 0x80, 0x80, 0x04];
        packet.extend((0..1 << 16).map(|index: u32| (index % 251) as u8));
        let mut buffers = connections.take_read_buffers();
        // Reads once. Returns whether the packet was copied, if it is complete.
        let mut read = || {
            let received = connections.read(key, &mut buffers, &mut turn).unwrap();
            let is_complete = received.bytes().starts_with(&packet);
            let is_copied = matches!(received.bytes, Cow::Owned(_));
            let consumed = if is_complete { packet.len() } else { 0 };
            connections.keep_remainder(key, received, consumed);
            is_complete.then_some(is_copied)
        };
        client.write_all(&packet.repeat(2)).unwrap();
        assert_eq!([read(), read()], [Some(false); 2]);

        // A packet that arrives in parts is copied, but the next one is not.
        let (first, second) = packet.split_at(packet.len() / 2);
        client.write_all(first).unwrap();
        assert_eq!(read(), None);
        client.write_all(&[second, &packet[..]].concat()).unwrap();
        assert_eq!([read(), read()], [Some(true), Some(false)]);
    }

    #[test]
    fn principal_that_has_had_its_share_of_a_spent_turn_yields_all_but_acks() {
        let ping: &[u8] = &[0xc0, 0];
        let puback: &[u8] = &[0x40, 2, 0, 1];
        for (packet, is_contended, yields) in [
            (ping, false, false),
            (puback, true, false),
            (ping, true, true),
        ] {
            let Fixture {
                mut connections,
                mut turn,
                ..
            } = Fixture::new();
            let (mut client, key) = connect(&mut connections, &mut turn);
            connections.set_phase(key, Phase::Connected(SessionKey(0)));
            connections.charge_overtime(key, 1 << 20, turn.now());
            if is_contended {
                connections.record_use(1, turn.now());
            }
            client.write_all(packet).unwrap();
            let mut buffers = connections.take_read_buffers();
            let received = connections.read(key, &mut buffers, &mut turn).unwrap();
            connections.yield_for_principal(key, &received, turn.now());
            assert_eq!(connections.take_yielded() == [key], yields);
        }
    }

    /// A DISCONNECT can be behind any amount of input, also on the bridge of a QUIC connection.
    #[test]
    fn read_ahead_takes_all_input_that_has_arrived() {
        let Fixture {
            mut connections,
            mut turn,
            ..
        } = Fixture::new();
        let (mut client, key) = connect(&mut connections, &mut turn);
        let input = vec![0; 1 << 20];
        let mut sent = 0;
        while sent < input.len() {
            sent += client.write(&input[sent..]).unwrap();
            assert_eq!(connections.read_ahead(key, &mut turn).len(), sent);
        }
    }

    #[test]
    fn connection_tokens_round_trip_and_differ_from_listener_tokens() {
        for (slot, generation) in [(0, 0), (7, u32::MAX), (1 << 24, 3)] {
            let key = ConnectionKey { slot, generation };
            assert_eq!(key_for_token(token_for_key(key)), Some(key));
        }
        assert_eq!(key_for_token(Token(FIRST_CONNECTION_TOKEN - 1)), None);
    }
}
