//! Accepts TCP connections within each listener's rate and connection limits, and takes on the
//! connections that QUIC listeners have accepted.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::atomic::Ordering;

use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token};
use quorate_listener::{Socket, TokenBucket};
use quorate_mqtt::time::MonotonicTime;

use crate::shared::Shared;
use crate::state::connection::{Connection, Connections};
use crate::state::mailbox::{AcceptedSocket, ReactorEvent};
use crate::state::turn::{Timer, Turn};
use crate::util::LogThrottle;

/// A listening TCP socket polled by one reactor.
#[derive(Debug)]
pub(crate) struct ListenerSocket {
    socket: TcpListener,
    /// Index of the listener in the broker's configuration.
    config_index: usize,
    /// `None` if the accept rate is unlimited.
    rate_limiter: Option<TokenBucket>,
    /// A timer is set to resume accepting.
    is_retry_scheduled: bool,
}

/// Delay after a failed `accept`. A timer is needed because polling is edge-triggered and does not
/// report the queued connections again.
const ACCEPT_RETRY_DELAY_MS: u64 = 100;

impl ListenerSocket {
    pub(crate) fn new(
        socket: TcpListener,
        config_index: usize,
        rate: Option<NonZeroU32>,
        now: MonotonicTime,
    ) -> Self {
        let rate_limiter = rate.map(|rate| TokenBucket::full(rate, now));
        Self {
            socket,
            config_index,
            rate_limiter,
            is_retry_scheduled: false,
        }
    }

    /// Returns when the next connection may be accepted, or `None` if that is now.
    fn throttled_until(&mut self, now: MonotonicTime) -> Option<MonotonicTime> {
        let rate_limiter = self.rate_limiter.as_mut()?;
        (rate_limiter.available(now) == 0).then(|| rate_limiter.ready_at(1))
    }
}

pub(crate) struct Acceptor {
    /// A listener's index here is its poll token, and differs from its index in the configuration.
    listeners: Vec<ListenerSocket>,
    /// Round-robin position for spreading handshakes over the reactors.
    last_assigned_reactor: usize,
    error_warning: LogThrottle,
}

impl Acceptor {
    pub(crate) fn new(mut listeners: Vec<ListenerSocket>, registry: &Registry) -> io::Result<Self> {
        for (index, listener) in listeners.iter_mut().enumerate() {
            registry.register(&mut listener.socket, Token(index), Interest::READABLE)?;
        }
        Ok(Self {
            listeners,
            last_assigned_reactor: 0,
            error_warning: LogThrottle::default(),
        })
    }

    pub(crate) fn close(&mut self, registry: &Registry) {
        for mut listener in self.listeners.drain(..) {
            let _ = registry.deregister(&mut listener.socket);
        }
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
        if let Some(socket) = self.acceptor.listeners.get_mut(listener)
            && !std::mem::replace(&mut socket.is_retry_scheduled, true)
        {
            self.turn
                .set_timer(retry_at, Timer::Listener(listener as u16));
        }
    }

    pub(crate) fn on_timer(&mut self, listener: usize) {
        if let Some(socket) = self.acceptor.listeners.get_mut(listener) {
            socket.is_retry_scheduled = false;
            self.accept(listener);
        }
    }

    /// Accepts connections until the queue is empty, the rate limit is reached or `accept` fails.
    pub(crate) fn accept(&mut self, listener: usize) {
        loop {
            let now = self.turn.now();
            let Some(socket) = self.acceptor.listeners.get_mut(listener) else {
                return;
            };
            if let Some(ready_at) = socket.throttled_until(now) {
                return self.schedule_accept(listener, ready_at);
            }
            let accepted = socket.socket.accept();
            if let (Ok(_), Some(rate_limiter)) = (&accepted, &mut socket.rate_limiter) {
                rate_limiter.take(1);
            }
            match accepted {
                Ok((socket, peer)) => self.on_tcp_accepted(listener, socket, peer),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // The client aborted or the process is out of file descriptors. Neither is fatal to
                // the existing connections.
                Err(error) => {
                    if self.acceptor.error_warning.should_log(now) {
                        tracing::warn!(%error, "failed to accept connection");
                    }
                    return self.schedule_accept(listener, now.plus_millis(ACCEPT_RETRY_DELAY_MS));
                }
            }
        }
    }

    fn on_tcp_accepted(&mut self, listener: usize, socket: TcpStream, peer: SocketAddr) {
        let config_index = self.acceptor.listeners[listener].config_index;
        let listener = &self.shared.listeners[config_index];
        if !listener.try_add_connection() {
            tracing::debug!(%peer, "connection refused: listener is at its connection limit");
            return;
        }
        let timeout = listener.config.common.first_packet_timeout.get();
        let timeout_ms = timeout.as_millis() as u64;
        let connect_deadline = self.turn.now().plus_millis(timeout_ms);
        if !self.add_connection(config_index, Socket::Tcp(socket), peer, connect_deadline) {
            self.shared.listeners[config_index].remove_connection();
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
    /// `connect_deadline`. Returns false if TLS setup fails.
    fn add_connection(
        &mut self,
        config_index: usize,
        socket: Socket,
        peer: SocketAddr,
        connect_deadline: MonotonicTime,
    ) -> bool {
        let shared = self.shared;
        let layers = match shared.listeners[config_index]
            .layers_builder(self.turn.now())
            .build()
        {
            Ok(layers) => layers,
            Err(error) => {
                tracing::warn!(%error, "failed to create TLS session");
                return false;
            }
        };
        socket.set_nodelay();
        shared.metrics.connections.fetch_add(1, Ordering::Relaxed);
        let needs_tls_handshake = shared.listeners[config_index].needs_tls_handshake();
        let connection = Connection::new(config_index, socket, peer, layers, connect_deadline);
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
