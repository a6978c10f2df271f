//! Accepts TCP connections within each listener's rate and connection limits, and takes on the
//! connections that QUIC listeners have accepted.
//!
//! Once the file descriptors or a listener's connections are used up, a new connection replaces one
//! that has not authenticated or only lingers. If there is none, the new one is refused.
//!
//! The kernel's queue is first in, first out, so a connection that waits holds up all behind it.
//! Once that has lasted for a while, the connections of a flooding address *give way*: each is
//! closed if another follows it. A connection that has ended without sending anything never waits.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::sync::atomic::Ordering;

use mio::net::TcpStream;
use quorate_listener::{Socket, TokenBucket, login_reserve, proxy_protocol};
use quorate_mqtt::time::MonotonicTime;
use socket2::SockRef;

use crate::shared::Shared;
use crate::state::connection::{Connection, Connections, Pool};
use crate::state::mailbox::{AcceptedSocket, ReactorEvent};
use crate::state::turn::{Timer, Turn};
use crate::telemetry::refusals::{Refusal, RefusalCause};
use crate::util::LogThrottle;

/// What the reactor that polls a listener's TCP socket keeps for it.
#[derive(Debug, Default)]
struct AcceptState {
    /// `None` if the accept rate is unlimited.
    rate_limiter: Option<TokenBucket>,
    /// An accepted connection that waits for the rate, or for another to be shed.
    waiting: Option<(TcpStream, SocketAddr)>,
    /// When a connection first had to wait, since the queue was last empty.
    blocked_since: Option<MonotonicTime>,
    /// A timer is set to resume accepting.
    is_retry_scheduled: bool,
}

/// Why a connection cannot be taken on yet.
#[derive(Clone, Copy)]
enum Shortage {
    Rate { ready_at: MonotonicTime },
    Room(Pool),
}

/// The length of the TCP accept queue; the kernel may cap it. It is large because all clients of a
/// failed node reconnect at once, and a dropped SYN is only retried after a second.
pub(crate) const LISTEN_BACKLOG: i32 = 4_096;
/// Delay after a failed `accept`. A timer is needed because polling is edge-triggered and does not
/// report the queued connections again.
const ACCEPT_RETRY_DELAY_MS: u64 = 100;
/// Delay while a connection waits for another to be shed.
const SHED_RETRY_DELAY_MS: u64 = 10;
/// Bounds the time for which a flood of connections keeps the reactor from its clients.
const MAX_ACCEPTS_PER_CALL: usize = 1_024;
/// The most connections that a reactor closes for one `ReactorEvent::ShedConnections`.
const SHED_BATCH: usize = 32;
/// How long connections may hold up the queue before a flood gives way. A shorter burst only waits.
const MAX_BLOCKED_MS: u64 = 1_000;
/// An address floods if its sheddable connections amount to this much of `max_connect_rate`.
const MAX_PENDING_SECONDS: u32 = 2;
/// The longest PROXY header that is understood before its connection is read.
const PEEK_BYTES: usize = 4_096;

/// Asks all reactors to close sheddable connections of the pool. Returns false if there are none.
pub(crate) fn request_shedding(shared: &Shared, pool: Pool) -> bool {
    let has_sheddable = shared.occupancy.has_sheddable(pool);
    if has_sheddable {
        let mailboxes = &shared.mailboxes;
        mailboxes.broadcast(|| ReactorEvent::ShedConnections(pool));
    }
    has_sheddable
}

/// Whether shedding should go on. It frees a little more than one connection needs, because others
/// are likely to follow.
fn is_short(shared: &Shared, pool: Pool) -> bool {
    let (used, limit) = match pool {
        Pool::Descriptors => {
            let descriptors = &shared.metrics.descriptors;
            (descriptors.used(), descriptors.limit())
        }
        Pool::Listener(index) => {
            let listener = &shared.listeners[usize::from(index)];
            (listener.connection_count(), listener.max_open())
        }
    };
    let headroom = (login_reserve(limit) / 4).clamp(2, SHED_BATCH);
    used.saturating_add(headroom) > limit
}

/// The client's address, if the PROXY header has arrived. The header stays in the socket.
fn peek_proxy_source(socket: &TcpStream) -> Option<SocketAddr> {
    let mut buffer = [0; PEEK_BYTES];
    let length = socket.peek(&mut buffer).ok()?;
    let header = proxy_protocol::read(&buffer[..length]).ok().flatten()?;
    header.source
}

/// Whether the client has closed or reset the connection without sending anything. One that has
/// sent something must be served even so, because a PUBLISH may follow its CONNECT.
fn has_ended_without_input(socket: &TcpStream) -> bool {
    match socket.peek(&mut [0; 1]) {
        Ok(length) => length == 0,
        Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
    }
}

impl AcceptState {
    /// Returns when the next connection may be accepted, or `None` if that is now.
    fn throttled_until(
        &mut self,
        rate: Option<NonZeroU32>,
        now: MonotonicTime,
    ) -> Option<MonotonicTime> {
        let wanted = rate.map(|rate| TokenBucket::full(rate, now));
        TokenBucket::follow(&mut self.rate_limiter, wanted);
        let rate_limiter = self.rate_limiter.as_mut()?;
        (rate_limiter.available(now) == 0).then(|| rate_limiter.ready_at(1))
    }
}

#[derive(Default)]
pub(crate) struct Acceptor {
    /// The listeners that this reactor has accepted from. An index is also the socket's poll token.
    listeners: BTreeMap<usize, AcceptState>,
    /// Round-robin position for spreading handshakes over the reactors.
    last_assigned_reactor: usize,
    error_warning: LogThrottle,
}

impl Acceptor {
    fn state(&mut self, listener: usize) -> &mut AcceptState {
        self.listeners.entry(listener).or_default()
    }

    /// Drops the connections that wait.
    pub(crate) fn close(&mut self) {
        self.listeners.clear();
    }
}

pub(crate) struct AcceptHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) acceptor: &'a mut Acceptor,
}

impl AcceptHandler<'_> {
    /// Resumes accepting at `retry_at`. Until then, new connections wait in the kernel's queue.
    fn schedule_accept(&mut self, listener: usize, retry_at: MonotonicTime) {
        let state = self.acceptor.state(listener);
        if !std::mem::replace(&mut state.is_retry_scheduled, true) {
            self.turn
                .set_timer(retry_at, Timer::Listener(listener as u16));
        }
    }

    pub(crate) fn on_timer(&mut self, listener: usize, limit: Option<usize>) {
        self.acceptor.state(listener).is_retry_scheduled = false;
        self.accept(listener, limit);
    }

    /// Sets the length of the kernel's queues to `limit` for each reactor, or else to the default.
    pub(crate) fn set_backlog(&self, limit: Option<usize>) {
        let backlog = self.for_all_reactors(limit, LISTEN_BACKLOG as usize);
        for listener in self.acceptor.listeners.keys() {
            if let Some(socket) = &*self.shared.listeners.tcp_socket(*listener) {
                // After a failure, the queue merely keeps its length.
                let _ = SockRef::from(socket).listen(backlog as i32);
            }
        }
    }

    /// Clients spread evenly over the reactors, so the limit of this one holds for each of them.
    fn for_all_reactors(&self, limit: Option<usize>, max: usize) -> usize {
        let reactors = self.shared.mailboxes.len();
        limit.map_or(max, |limit| max.min(limit * reactors))
    }

    /// Accepts connections until the queue is empty or accepting has to pause. `limit` is set while
    /// admission control throttles accepting.
    pub(crate) fn accept(&mut self, listener: usize, limit: Option<usize>) {
        let now = self.turn.now();
        for _ in 0..self.for_all_reactors(limit, MAX_ACCEPTS_PER_CALL) {
            let Some((socket, peer)) = self.next_connection(listener) else {
                return;
            };
            // A connection that its address has no room for must not replace another.
            if self.is_address_full(listener, peer) {
                self.record_refusal(peer, RefusalCause::AddressLimit);
                continue;
            }
            let Err(shortage) = self.acquire(listener) else {
                self.on_tcp_accepted(listener, socket, peer);
                continue;
            };
            if has_ended_without_input(&socket) {
                continue;
            }
            if let Some((address, cause)) = self.must_give_way(listener, &socket, peer)
                && let Some(next) = self.accept_socket(listener)
            {
                let detail = "closed to let others be accepted; the address has many connections \
                              that have not logged in";
                let refusal = Refusal::before_connect(cause, &detail);
                self.shared.metrics.refusals.record(address, refusal, now);
                self.acceptor.state(listener).waiting = Some(next);
                continue;
            }
            let retry_at = match shortage {
                Shortage::Rate { ready_at } => ready_at,
                Shortage::Room(pool) if request_shedding(self.shared, pool) => {
                    now.plus_millis(SHED_RETRY_DELAY_MS)
                }
                Shortage::Room(pool) => {
                    self.record_refusal(peer, pool.refusal_cause());
                    continue;
                }
            };
            let state = self.acceptor.state(listener);
            state.waiting = Some((socket, peer));
            state.blocked_since.get_or_insert(now);
            return self.schedule_accept(listener, retry_at);
        }
        self.schedule_accept(listener, now.plus_millis(1));
    }

    /// Returns `None` if the queue is empty, or a timer has been set to try again.
    fn next_connection(&mut self, listener: usize) -> Option<(TcpStream, SocketAddr)> {
        let state = self.acceptor.state(listener);
        if self.shared.listeners.tcp_socket(listener).is_none() {
            state.waiting = None;
        }
        if state.waiting.is_some() {
            // Until the timer fires, so that a flood cannot multiply the requests to shed.
            return state.waiting.take_if(|_| !state.is_retry_scheduled);
        }
        let accepted = self.accept_socket(listener);
        if accepted.is_none() {
            self.acceptor.state(listener).blocked_since = None;
        }
        accepted
    }

    /// Takes the next connection from the kernel's queue.
    fn accept_socket(&mut self, listener: usize) -> Option<(TcpStream, SocketAddr)> {
        let now = self.turn.now();
        let listeners = &self.shared.listeners;
        let result = listeners.tcp_socket(listener).as_ref()?.accept();
        match result {
            Ok(accepted) => Some(accepted),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            // The client aborted or the system is out of resources. Neither is fatal to the
            // existing connections.
            Err(error) => {
                if self.acceptor.error_warning.should_log(now) {
                    tracing::warn!(%error, "failed to accept connection");
                }
                self.schedule_accept(listener, now.plus_millis(ACCEPT_RETRY_DELAY_MS));
                None
            }
        }
    }

    fn is_address_full(&self, listener: usize, peer: SocketAddr) -> bool {
        let listener = &self.shared.listeners[listener];
        let is_client_address = !listener.config().common.proxy_protocol;
        is_client_address && listener.addresses().is_full(peer.ip())
    }

    /// Returns the client's address and the limit that it exhausts, if a connection that has to wait
    /// may no longer hold up the queue.
    fn must_give_way(
        &mut self,
        index: usize,
        socket: &TcpStream,
        peer: SocketAddr,
    ) -> Option<(IpAddr, RefusalCause)> {
        let blocked_since = self.acceptor.state(index).blocked_since?;
        if self.turn.now() < blocked_since.plus_millis(MAX_BLOCKED_MS) {
            return None;
        }
        let shared = self.shared;
        let config = shared.listeners[index].config();
        let address = if config.common.proxy_protocol {
            peek_proxy_source(socket).unwrap_or(peer).ip()
        } else {
            peer.ip()
        };
        let listener_pool = Pool::Listener(index as u16);
        for pool in [listener_pool, Pool::Descriptors] {
            if is_short(shared, pool) && shared.occupancy.is_among_largest(pool, address) {
                return Some((address, pool.refusal_cause()));
            }
        }
        // A fleet behind one address may use the whole rate, as long as its clients log in.
        let rate = config.common.max_connect_rate?;
        let allowance = rate.get().saturating_mul(MAX_PENDING_SECONDS) as usize;
        let pending = shared.occupancy.sheddable_usage(listener_pool, address);
        let churn = shared.listeners[index].churn();
        let is_churning = churn.check(address, rate, self.turn.now());
        (pending >= allowance || is_churning).then_some((address, RefusalCause::AddressLimit))
    }

    /// Acquires room for a connection, and charges it to the listener's rate.
    fn acquire(&mut self, index: usize) -> Result<(), Shortage> {
        let now = self.turn.now();
        let rate = self.shared.listeners[index]
            .config()
            .common
            .max_connect_rate;
        if let Some(ready_at) = self.acceptor.state(index).throttled_until(rate, now) {
            return Err(Shortage::Rate { ready_at });
        }
        self.acquire_room(index).map_err(Shortage::Room)?;
        if let Some(rate_limiter) = &mut self.acceptor.state(index).rate_limiter {
            rate_limiter.take(1);
        }
        Ok(())
    }

    /// Acquires a descriptor if the listener has room, or returns the pool that is full. Sheds a
    /// connection first, if that is needed and this reactor has the one that is due.
    fn acquire_room(&mut self, index: usize) -> Result<(), Pool> {
        let shared = self.shared;
        let listener = &shared.listeners[index];
        if listener.is_full() {
            let pool = Pool::Listener(index as u16);
            self.shed(pool, 1);
            if listener.is_full() {
                return Err(pool);
            }
        }
        let descriptors = &shared.metrics.descriptors;
        if !descriptors.try_acquire(1) {
            self.shed(Pool::Descriptors, 1);
            if !descriptors.try_acquire(1) {
                return Err(Pool::Descriptors);
            }
        }
        Ok(())
    }

    pub(crate) fn on_shed_request(&mut self, pool: Pool) {
        self.shed(pool, SHED_BATCH);
    }

    /// Closes this reactor's part of the next `count` connections that are due to be shed.
    fn shed(&mut self, pool: Pool, count: usize) {
        let now = self.turn.now();
        for victim in self.shared.occupancy.to_shed(pool, count, now) {
            if victim.reactor == self.turn.reactor() && is_short(self.shared, pool) {
                self.connections.shed(victim.key, pool, now);
            }
        }
    }

    fn record_refusal(&self, peer: SocketAddr, cause: RefusalCause) {
        let refusal = Refusal::at_limit(cause);
        let refusals = &self.shared.metrics.refusals;
        refusals.record(peer.ip(), refusal, self.turn.now());
    }

    /// The connection's descriptor has been acquired.
    fn on_tcp_accepted(&mut self, index: usize, socket: TcpStream, peer: SocketAddr) {
        let shared = self.shared;
        let listener = &shared.listeners[index];
        if !listener.try_add_connection() {
            self.record_refusal(peer, RefusalCause::ConnectionLimit);
            return shared.metrics.descriptors.release(1);
        }
        let timeout = listener.config().common.first_packet_timeout.get();
        let timeout_ms = timeout.as_millis() as u64;
        let connect_deadline = self.turn.now().plus_millis(timeout_ms);
        if !self.add_connection(index, Socket::Tcp(socket), peer, connect_deadline) {
            listener.remove_connection();
            shared.metrics.descriptors.release(1);
        }
    }

    /// Adds a connection accepted by a QUIC listener, which enforces the connection limit itself.
    /// If the broker is shutting down (draining), the connection is dropped instead.
    pub(crate) fn on_quic_accepted(&mut self, accepted: AcceptedSocket) {
        if !self.turn.is_draining() {
            let AcceptedSocket {
                listener_index: listener,
                socket,
                peer,
                connect_deadline,
            } = accepted;
            self.add_connection(listener, socket, peer, connect_deadline);
        }
    }

    /// Sets up a connection and assigns it to a reactor. The client must send its CONNECT by
    /// `connect_deadline`. Returns false if its address has too many, or TLS setup fails.
    fn add_connection(
        &mut self,
        index: usize,
        socket: Socket,
        peer: SocketAddr,
        connect_deadline: MonotonicTime,
    ) -> bool {
        let shared = self.shared;
        let listener = &shared.listeners[index];
        let layers = match listener.layers_builder(self.turn.now()).build() {
            Ok(layers) => layers,
            Err(error) => {
                tracing::warn!(%error, "failed to create TLS session");
                return false;
            }
        };
        let mut connection = Connection::new(index, socket, peer, layers, connect_deadline);
        // Behind a proxy, the client's address is counted when its CONNECT arrives.
        if !listener.config().common.proxy_protocol && !connection.count_address(listener) {
            self.record_refusal(peer, RefusalCause::AddressLimit);
            return false;
        }
        shared.metrics.connections.fetch_add(1, Ordering::Relaxed);
        let needs_tls_handshake = listener.needs_tls_handshake();
        connection.needs_handshake = needs_tls_handshake;
        if needs_tls_handshake {
            connection.requests_certificate = listener.verifies_clients();
        }
        // Handshakes are CPU-intensive, so spread them over the reactors. Other connections are
        // cheap to keep here until the client ID in their CONNECT determines their reactor.
        let mut reactor = self.turn.reactor().index();
        if needs_tls_handshake {
            reactor = (self.acceptor.last_assigned_reactor + 1) % shared.mailboxes.len();
            self.acceptor.last_assigned_reactor = reactor;
        }
        if reactor == self.turn.reactor().index() {
            self.connections.adopt(connection, self.turn);
        } else {
            shared.mailboxes[reactor].push(ReactorEvent::MigratedConnection(Box::new(connection)));
        }
        true
    }
}
