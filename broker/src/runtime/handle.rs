//! The handle to a running broker: binds the listeners, starts the reactor threads, reloads
//! certificates, and shuts down gracefully.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mio::net::TcpListener;
use mio::{Poll, Waker};
use quorate_auth::SetupError;
use quorate_conf::{ListenerKind, Verify};
use quorate_listener::{CertificateError, Listener, ListenerError, QuicListener};
use socket2::{Domain, Socket, Type};
use thiserror::Error;

use super::admin::BrokerAdmin;
use super::monitor::Monitor;
use super::quic_host::BrokerQuicHost;
use super::reactor::{POLL_INTERVAL, Reactor, WAKER};
use crate::clients::ingress::LISTEN_BACKLOG;
use crate::clients::ingress::ListenerSocket;
use crate::cluster::Peers;
use crate::config::BrokerConfig;
use crate::internode::control_plane::ControlPlane;
use crate::internode::proposals::FailedRetains;
use crate::shared::Shared;
use crate::state::mailbox::{Mailbox, ReactorEvent};
use crate::telemetry::metrics::Metrics;
use crate::util::Clock;
use crate::util::ids::{MAX_REACTORS, ReactorNumber};

/// How long a stopping broker waits for its last messages and commands to be acknowledged.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stopping broker without a lease waits for the next commit. Longer than an election.
const FENCED_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A running MQTT broker. Stop it with [`drain`](Self::drain).
pub struct Broker {
    shared: Arc<Shared>,
    reactor_threads: Vec<JoinHandle<io::Result<()>>>,
    /// Each QUIC listener, with its index in the configuration.
    quic_listeners: Vec<(usize, QuicListener)>,
    addresses: Vec<SocketAddr>,
}

/// A listener's socket, bound but not yet served.
enum BoundSocket {
    Tcp(TcpListener),
    Udp(UdpSocket),
}

/// Why a broker failed to start.
#[derive(Debug, Error)]
pub enum StartError {
    #[error(transparent)]
    Listener(#[from] ListenerError),
    #[error(transparent)]
    Authentication(#[from] SetupError),
    #[error("failed to start the broker: {0}")]
    System(#[from] io::Error),
}

impl Broker {
    /// Checks that the keys and certificates named in `config` can be loaded. Binds nothing.
    pub fn validate_config(config: &BrokerConfig) -> Result<(), StartError> {
        config.authenticator()?;
        for listener in &config.listeners {
            Listener::new(listener.clone())?;
        }
        Ok(())
    }

    /// Binds all listeners and starts serving as a single node.
    pub fn start(config: BrokerConfig, control: Arc<dyn ControlPlane>) -> Result<Self, StartError> {
        Self::start_with_peers(config, control, Peers::default())
    }

    /// Like [`start`](Self::start), but exchanges messages with other nodes through `peers`.
    pub fn start_with_peers(
        config: BrokerConfig,
        control: Arc<dyn ControlPlane>,
        peers: Peers,
    ) -> Result<Self, StartError> {
        let authenticator = config.authenticator()?;
        let mut listeners = Vec::new();
        let mut sockets = Vec::new();
        for (listener_index, listener) in config.listeners.iter().enumerate() {
            listeners.push(Listener::new(listener.clone())?);
            sockets.push((listener_index, BoundSocket::bind(listener)?));
        }
        let addresses = sockets
            .iter()
            .map(|(_, socket)| socket.local_addr())
            .collect::<io::Result<_>>()?;
        let (polls, mailboxes) = create_polls(config.threads())?;
        let clock = Clock::start();
        let shared = Shared::new(
            config,
            listeners,
            control,
            authenticator,
            mailboxes,
            peers,
            clock,
        );
        let shared = Arc::new(shared);
        let now = shared.clock.now();
        let mut tcp_listeners = Vec::new();
        let mut udp_sockets = Vec::new();
        for (listener_index, socket) in sockets {
            let config = &shared.listeners[listener_index].config.common;
            let rate = config.max_connect_rate;
            match socket {
                BoundSocket::Tcp(socket) => {
                    tcp_listeners.push(ListenerSocket::new(socket, listener_index, rate, now));
                }
                BoundSocket::Udp(socket) => udp_sockets.push((listener_index, socket)),
            }
        }
        let mut reactors = Vec::new();
        for (index, poll) in polls.into_iter().enumerate() {
            // The first reactor takes all TCP listeners and accepts connections for every reactor.
            let listeners = std::mem::take(&mut tcp_listeners);
            let reactor_number = ReactorNumber::new(index);
            reactors.push(Reactor::new(
                reactor_number,
                poll,
                Arc::clone(&shared),
                listeners,
            )?);
        }
        let metrics = &shared.metrics;
        metrics.reactors.store(reactors.len(), Ordering::Relaxed);
        let mut quic_listeners = Vec::new();
        for (listener_index, socket) in udp_sockets {
            let host = Box::new(BrokerQuicHost::new(&shared, listener_index));
            let quic = QuicListener::start(socket, host, listener_index, reactors.len())?;
            quic_listeners.push((listener_index, quic));
        }
        // `peers` was created before the broker; connect the two, so that messages from other nodes
        // reach the reactors.
        shared.peers.attach(&shared.peer_context, &*shared.control);
        shared.authenticator.start()?;
        warn_of_open_listeners(&shared);
        let reactor_threads = reactors.into_iter().map(Reactor::spawn);
        let reactor_threads = reactor_threads.collect::<io::Result<_>>()?;
        Ok(Self {
            shared,
            reactor_threads,
            quic_listeners,
            addresses,
        })
    }

    /// Returns the bound address of each listener, in configuration order.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Reloads the certificates and revocation lists of all listeners, which blocks. Connected
    /// clients are affected only if their certificate is now revoked. A listener with a file that
    /// fails to load keeps its current ones, and the first such error is returned.
    pub fn reload_certificates(&self) -> Result<(), ListenerError> {
        let mut first_error = None;
        for (index, listener) in self.shared.listeners.iter().enumerate() {
            if let Err(error) = self.reload_listener(index) {
                first_error.get_or_insert(ListenerError::certificates(&listener.config, error));
            }
        }
        first_error.map_or(Ok(()), Err)
    }

    fn reload_listener(&self, index: usize) -> Result<(), CertificateError> {
        let Some(tls) = self.shared.listeners[index].tls() else {
            return Ok(());
        };
        let has_new_revocations = tls.replace(tls.load_from_files()?);
        if has_new_revocations {
            let mailboxes = &self.shared.mailboxes;
            mailboxes.broadcast(|| ReactorEvent::AccessChanged);
        }
        // A QUIC endpoint keeps its own copy of the TLS configuration, so it must be updated too.
        for (listener_index, quic) in &self.quic_listeners {
            if *listener_index == index {
                quic.set_tls(&tls.current())?;
            }
        }
        Ok(())
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    pub fn admin(&self) -> BrokerAdmin {
        BrokerAdmin(Arc::clone(&self.shared))
    }

    /// Returns a monitor for this broker. Use only one at a time.
    pub fn monitor(&self) -> Monitor {
        Monitor::new(&self.shared)
    }

    /// Returns whether all broker threads are still running. A thread exits on its own only after a
    /// fatal error. The caller must then shut down; [`drain`](Self::drain) reports the error.
    pub fn is_serving(&self) -> bool {
        let is_running = |thread: &JoinHandle<_>| !thread.is_finished();
        self.reactor_threads.iter().all(is_running)
            && self.shared.authenticator.is_running()
            && self
                .quic_listeners
                .iter()
                .all(|(_, quic)| !quic.is_finished())
    }

    /// Disconnects all clients, flushes pending work and waits for all threads to exit.
    pub fn drain(self) -> io::Result<()> {
        self.metrics()
            .is_shutting_down
            .store(true, Ordering::Relaxed);
        for (_, quic) in &self.quic_listeners {
            quic.stop_accepting();
        }
        self.shared.mailboxes.broadcast(|| ReactorEvent::Drain);
        let mut result = Ok(());
        for thread in self.reactor_threads {
            result = result.and(join(thread));
        }
        flush(&self.shared);
        // Signal all QUIC listeners before joining any, so that they shut down in parallel.
        let quic_threads: Vec<_> = self
            .quic_listeners
            .into_iter()
            .map(|(_, quic)| quic.shutdown())
            .collect();
        for thread in quic_threads {
            result = result.and(join(thread));
        }
        self.shared.authenticator.close();
        result
    }
}

fn warn_of_open_listeners(shared: &Shared) {
    let policy = shared.policy.get();
    for (index, listener) in shared.config.listeners.iter().enumerate() {
        let address = listener.common.bind;
        let tls = listener.tls.as_ref();
        let is_restricted = address.ip().to_canonical().is_loopback()
            || tls.is_some_and(|tls| tls.verify == Verify::Required);
        if !is_restricted && shared.authenticator.allows_anonymous(index, &policy) {
            tracing::warn!(
                listener = %listener.id,
                %address,
                "listener accepts anonymous clients from the network; to require authentication, \
                 run `quorate user add` and do not set allow_anonymous to true"
            );
        }
    }
}

/// Stands in for the reactors, which have exited. A failed retain command would otherwise block the
/// queue of proposals.
fn settle_failed_retains(shared: &Shared) {
    for (index, mailbox) in shared.mailboxes.iter().enumerate() {
        let failed = FailedRetains::among(&mailbox.take_proposal_results());
        shared
            .proposals
            .cancel_later_retains(ReactorNumber::new(index), failed);
    }
}

/// Waits a bounded time for the work that the reactors left queued when they exited.
fn flush(shared: &Shared) {
    let mut commits = shared.proposer.commit_count();
    let mut committed_at = Instant::now();
    let mut is_cut_off = false;
    // Wait for queued commands, so that retained messages are not lost at shutdown.
    let is_proposed = wait_until(shared.config.mqtt.drain_timeout.get(), || {
        settle_failed_retains(shared);
        shared.proposer.submit();
        let count = shared.proposer.commit_count();
        if count != commits {
            commits = count;
            committed_at = Instant::now();
        }
        // Neither sign is enough alone: a busy majority commits slowly but renews the lease, and a
        // node that is catching up has no lease but can commit.
        is_cut_off = committed_at.elapsed() >= FENCED_COMMIT_TIMEOUT
            && !shared.lease.is_valid_at(shared.clock.now());
        shared.proposals.is_empty() || is_cut_off
    });
    if is_cut_off {
        tracing::warn!("no majority of cores is reachable; stopping with uncommitted commands");
        return;
    }
    if !is_proposed {
        tracing::warn!("drain timeout reached; stopping with commands not yet proposed");
    }
    // Some of these messages were redirected to shared subscribers on other nodes after their
    // publishers had received an acknowledgement, and would otherwise be lost.
    let is_flushed = wait_until(SHUTDOWN_FLUSH_TIMEOUT, || shared.is_flushed());
    if !is_flushed {
        tracing::warn!("stopping with unacknowledged messages or commands");
    }
}

/// Returns false if `timeout` passes first.
fn wait_until(timeout: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !is_done() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}

/// Creates a `Poll` for each reactor, together with the mailbox that wakes it.
pub(super) fn create_polls(reactors: usize) -> io::Result<(Vec<Poll>, Vec<Mailbox>)> {
    let polls = (0..reactors.clamp(1, MAX_REACTORS)).map(|_| {
        let poll = Poll::new()?;
        let mailbox = Mailbox::new(Waker::new(poll.registry(), WAKER)?);
        Ok((poll, mailbox))
    });
    polls.collect()
}

impl BoundSocket {
    fn bind(listener: &quorate_conf::Listener) -> Result<Self, ListenerError> {
        let address = listener.common.bind;
        let bound = if listener.id.kind == ListenerKind::Quic {
            UdpSocket::bind(address).map(Self::Udp)
        } else {
            bind_tcp(address).map(Self::Tcp)
        };
        bound.map_err(|source| ListenerError::Bind {
            name: listener.id.to_string(),
            address,
            source,
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(socket) => socket.local_addr(),
            Self::Udp(socket) => socket.local_addr(),
        }
    }
}

fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_address(true)?;
    // Small packets such as acknowledgements must be sent at once. Accepted sockets inherit this.
    socket.set_tcp_nodelay(true)?;
    socket.bind(&address.into())?;
    socket.listen(LISTEN_BACKLOG)?;
    Ok(TcpListener::from_std(socket.into()))
}

/// Waits for a thread to exit. If it panicked, the panic continues on the calling thread.
fn join<T>(thread: JoinHandle<T>) -> T {
    match thread.join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepted_sockets_do_not_delay_small_packets() {
        let listener = bind_tcp(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let listener = std::net::TcpListener::from(listener);
        listener.set_nonblocking(false).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(listener.accept().unwrap().0.nodelay().unwrap());
    }
}
