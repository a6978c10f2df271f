//! Accepts a QUIC connection: completes the handshake, waits for the first stream, and hands one
//! end of a Unix socket pair to a reactor. The bridge then runs in the connection's task.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, Incoming, RecvStream, SendStream};
use quorate_mqtt::time::MonotonicTime;
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::bridge::{self, BridgeLimits};
use super::flood::FloodWatch;
use super::handshakes::{HandshakeId, Handshakes};
use super::host::{QuicHost, QuicRefusal};
use super::listener::ListenerCommand;
use super::partial_packets::{Account, PartialPackets};
use super::suspects::{Standing, Suspects};
use crate::socket::Socket;
use crate::tls::{ClientNames, ReloadableTls};

/// With this many handshakes in progress, new clients must first validate their address by
/// answering a QUIC Retry packet.
const RETRY_THRESHOLD: usize = 64;
/// Bounds the memory of connections without a stream, which use no file descriptor.
const MAX_HANDSHAKES: usize = 16_384;
/// Paused handshakes take room from those that wait to be accepted, so further ones start at once.
const MAX_PAUSED_HANDSHAKES: usize = 64;
/// The two ends of a connection's socket pair.
const DESCRIPTORS_PER_CONNECTION: usize = 2;
/// How often, and for how long each time, a connection waits for others to be shed.
const SHED_ATTEMPTS: usize = 20;
const SHED_WAIT: Duration = Duration::from_millis(10);

/// State shared by the connection tasks of one QUIC listener.
pub(super) struct AcceptState {
    pub(super) host: Box<dyn QuicHost>,
    pub(super) floods: Arc<FloodWatch>,
    /// The permit of each connection that has not opened its first stream. Dropping the sender
    /// beside it closes the connection.
    handshakes: Mutex<Handshakes<(ConnectionPermit, oneshot::Sender<()>)>>,
    suspects: Mutex<Suspects>,
    paused_handshakes: Semaphore,
    partial_packets: Arc<PartialPackets>,
}

/// Counts a connection against the listener's connection limit until dropped.
struct ConnectionPermit(Arc<AcceptState>);

/// An entry of `AcceptState::handshakes`, which is removed when this is dropped.
pub(super) struct Handshake {
    state: Arc<AcceptState>,
    id: HandshakeId,
    /// Resolves when the connection is shed.
    shed: oneshot::Receiver<()>,
}

/// Counts a connection's file descriptors until dropped.
struct DescriptorPermit<'a>(&'a dyn QuicHost);

impl<'a> DescriptorPermit<'a> {
    async fn acquire(host: &'a dyn QuicHost) -> Option<Self> {
        for _ in 0..SHED_ATTEMPTS {
            if host.try_acquire_descriptors(DESCRIPTORS_PER_CONNECTION) {
                return Some(Self(host));
            }
            if !host.request_shedding() {
                break;
            }
            sleep(SHED_WAIT).await;
        }
        None
    }
}

impl Drop for DescriptorPermit<'_> {
    fn drop(&mut self) {
        self.0.release_descriptors(DESCRIPTORS_PER_CONNECTION);
    }
}

impl ConnectionPermit {
    /// Returns `None` if the listener is at its connection limit.
    fn try_acquire(state: &Arc<AcceptState>) -> Option<Self> {
        state
            .host
            .listener()
            .try_add_connection()
            .then(|| Self(Arc::clone(state)))
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.host.listener().remove_connection();
    }
}

impl Handshake {
    /// Returns `None` if there is no room for a connection from `address`, and none can be shed.
    pub(super) fn admit(state: &Arc<AcceptState>, address: IpAddr) -> Option<Self> {
        let now = state.host.now();
        let mut handshakes = state.handshakes.lock();
        let free_permit = if handshakes.count() < MAX_HANDSHAKES {
            ConnectionPermit::try_acquire(state)
        } else {
            None
        };
        let permit = match free_permit {
            Some(permit) => permit,
            // The permit changes hands directly, so that the flood cannot take it back.
            None => handshakes.shed_for(address, now)?.0,
        };
        let (sender, shed) = oneshot::channel();
        let id = handshakes.insert(address, now, (permit, sender));
        Some(Self {
            state: Arc::clone(state),
            id,
            shed,
        })
    }

    /// Returns `None` if the connection has been shed.
    fn finish(self) -> Option<ConnectionPermit> {
        let (permit, _) = self.state.handshakes.lock().remove(self.id)?;
        Some(permit)
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        self.state.handshakes.lock().remove(self.id);
    }
}

impl AcceptState {
    pub(super) fn new(host: Box<dyn QuicHost>) -> Self {
        let partial_packets = Arc::new(PartialPackets::new(host.max_partial_packet_bytes()));
        Self {
            host,
            partial_packets,
            floods: Arc::default(),
            handshakes: Mutex::default(),
            suspects: Mutex::default(),
            paused_handshakes: Semaphore::new(MAX_PAUSED_HANDSHAKES),
        }
    }

    /// Whether the client must retry with an address validation token. Under load, this stops
    /// spoofed addresses from causing handshake work, reflected traffic or shedding.
    pub(super) fn requires_retry(&self, incoming: &Incoming) -> bool {
        let handshakes = self.handshakes.lock().count();
        let is_under_load = handshakes >= RETRY_THRESHOLD || self.host.listener().is_full();
        is_under_load && !incoming.remote_address_validated()
    }

    /// Returns once a handshake from `address` may start. It waits for at most `max_wait`.
    async fn await_turn(&self, address: IpAddr, max_wait: Duration) -> Standing {
        let now = self.host.now();
        let standing = self.suspects.lock().standing(address, now);
        if let Standing::Suspect { until } = standing
            && now < until
            && let Ok(_permit) = self.paused_handshakes.try_acquire()
        {
            sleep(Duration::from_millis(now.millis_until(until)).min(max_wait)).await;
        }
        standing
    }

    /// Hands `reactor_socket` to the host. CONNECT must arrive by `deadline`. The returned receiver
    /// resolves when the reactor drops the connection.
    fn dispatch_to_reactor(
        &self,
        reactor_socket: UnixStream,
        connection: &Arc<Connection>,
        peer: SocketAddr,
        names: Option<ClientNames>,
        deadline: MonotonicTime,
    ) -> oneshot::Receiver<()> {
        let (drop_guard, released) = oneshot::channel();
        let socket = Socket::Bridge {
            stream: mio::net::UnixStream::from_std(reactor_socket),
            client_names: names.map(Box::new),
            quic: Arc::downgrade(connection),
            _drop_guard: drop_guard,
        };
        self.host.adopt(socket, peer, deadline);
        released
    }
}

/// Serves a connection from its first packet until it closes.
pub(super) async fn serve(
    mut handshake: Handshake,
    incoming: Incoming,
    mut commands: watch::Receiver<ListenerCommand>,
) {
    let state = Arc::clone(&handshake.state);
    // The handshake proves this address, unlike one to which the connection may claim to migrate.
    let peer = incoming.remote_address();
    let is_validated = incoming.remote_address_validated();
    let listener = state.host.listener();
    let first_packet_timeout = listener.config().common.first_packet_timeout.get();
    let now = state.host.now();
    let deadline = now.plus_millis(first_packet_timeout.as_millis() as u64);
    let started = listener.tls().and_then(ReloadableTls::now);
    let establishing = async {
        let standing = state.await_turn(peer.ip(), first_packet_timeout / 4).await;
        let (connection, streams) = establish(incoming, &state, standing).await?;
        Ok::<_, ConnectionError>((connection, streams, standing))
    };
    let on_flood = || state.suspects.lock().on_flood(peer.ip(), state.host.now());
    let result = tokio::select! {
        result = timeout(first_packet_timeout, establishing) => result,
        _ = &mut handshake.shed => return state.host.on_refused(peer, &QuicRefusal::Shed),
        // Abandon the handshake if the listener stops accepting connections.
        _ = commands.wait_for(|command| *command != ListenerCommand::Serve) => return,
    };
    // Otherwise a forged address could be made to pay.
    if is_validated && !matches!(result, Ok(Ok(_))) {
        listener.churn().record_failure(peer.ip());
    }
    let Some(_permit) = handshake.finish() else {
        return state.host.on_refused(peer, &QuicRefusal::Shed);
    };
    let (connection, streams, standing) = match result {
        Ok(Ok(established)) => established,
        Ok(Err(error @ (ConnectionError::ApplicationClosed(_) | ConnectionError::TimedOut))) => {
            return tracing::debug!(%peer, %error, "QUIC client left before its first stream");
        }
        // `close_on_flood` has reported it.
        Ok(Err(ConnectionError::LocallyClosed)) => return on_flood(),
        Ok(Err(error)) => return state.host.on_refused(peer, &QuicRefusal::Handshake(error)),
        Err(_) => return state.host.on_refused(peer, &QuicRefusal::Timeout),
    };
    let tls = listener.tls().zip(started);
    let names = tls.and_then(|(tls, started)| client_names(&connection, tls, started));
    if let Some(names) = &names {
        tracing::debug!(%peer, subject = ?names.subject, "client certificate verified");
    }
    let Some(_descriptors) = DescriptorPermit::acquire(&*state.host).await else {
        return state.host.on_refused(peer, &QuicRefusal::DescriptorLimit);
    };
    let (bridge_socket, reactor_socket) = match socket_pair() {
        Ok(pair) => pair,
        // Like a failed TCP accept, this affects only the one connection.
        Err(error) => {
            return tracing::warn!(%error, "failed to create socket pair for QUIC connection");
        }
    };
    let connection = Arc::new(connection);
    let reactor_released =
        state.dispatch_to_reactor(reactor_socket, &connection, peer, names, deadline);
    let limits = BridgeLimits {
        max_packet_bytes: state.host.max_packet_bytes(),
        hash_seed: state.host.hash_seed(),
    };
    let bytes_read = Arc::new(AtomicU64::new(0));
    let account = Arc::new(Account::new(&state.partial_packets));
    let mut relay = pin!(bridge::run(
        Connection::clone(&connection),
        streams,
        bridge_socket,
        reactor_released,
        limits,
        Arc::clone(&account),
        Arc::clone(&bytes_read),
    ));
    tokio::select! {
        () = &mut relay => {}
        // The permits are held until the reactor has noticed the close.
        () = state.floods.close_on_flood(&connection, &*state.host, standing, &bytes_read) => {
            on_flood();
            relay.await;
        }
    }
    if account.is_evicted() {
        state.host.on_refused(peer, &QuicRefusal::PartialPackets);
    }
}

/// Completes the handshake and waits for the client to open its first stream, the control stream.
async fn establish(
    incoming: Incoming,
    state: &AcceptState,
    standing: Standing,
) -> Result<(Connection, (SendStream, RecvStream)), ConnectionError> {
    let connection = incoming.accept()?.await?;
    let bytes_read = AtomicU64::new(0);
    let control = tokio::select! {
        control = connection.accept_bi() => control?,
        () = state.floods.close_on_flood(&connection, &*state.host, standing, &bytes_read) => {
            return Err(ConnectionError::LocallyClosed);
        }
    };
    Ok((connection, control))
}

fn socket_pair() -> io::Result<(tokio::net::UnixStream, UnixStream)> {
    let (bridge_socket, reactor_socket) = UnixStream::pair()?;
    bridge_socket.set_nonblocking(true)?;
    reactor_socket.set_nonblocking(true)?;
    Ok((
        tokio::net::UnixStream::from_std(bridge_socket)?,
        reactor_socket,
    ))
}

/// The names in the client's certificate, if it presented one. The handshake has verified it.
fn client_names(
    connection: &Connection,
    tls: &ReloadableTls,
    started: UnixTime,
) -> Option<ClientNames> {
    let identity = connection.peer_identity()?;
    let chain = identity.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    let mut names = ClientNames::from_chain(&chain, started)?;
    tls.record_path(&mut names, &chain);
    names.quic_certificates = *chain;
    Some(names)
}
