//! A broker without threads, for the deterministic simulator and for benchmarks. It runs the
//! production reactors, but each advances only when the caller steps it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mio::{Events, Token};
use quorate_listener::{ClientNames, MemoryStream, Socket};
use quorate_model::ids::Timestamp;
use tokio::sync::oneshot;

use super::admin::BrokerAdmin;
use super::configurator::{StartError, first_error};
use super::handle::create_polls;
use super::reactor::Reactor;
use crate::cluster::Peers;
use crate::config::BrokerConfig;
use crate::internode::control_plane::ControlPlane;
use crate::shared::Shared;
use crate::state::mailbox::{AcceptedSocket, ReactorEvent};
use crate::util::Clock;
use crate::util::ids::ReactorNumber;

/// Maximum number of I/O readiness events handled in one turn.
const EVENT_CAPACITY: usize = 256;

/// A broker that is driven by calls to [`SteppedBroker::turn`].
///
/// It uses the clock of the tokio runtime in which it is created and stepped, so time can be
/// paused. It binds no sockets: clients are attached with [`SteppedBroker::accept`].
pub struct SteppedBroker {
    shared: Arc<Shared>,
    reactors: Vec<Reactor>,
    events: Events,
}

impl SteppedBroker {
    /// Creates the broker and its reactors without starting any thread. `wall_clock` replaces the
    /// system's time of day.
    pub fn start(
        config: BrokerConfig,
        control: Arc<dyn ControlPlane>,
        peers: Peers,
        wall_clock: fn() -> Timestamp,
    ) -> Result<Self, StartError> {
        let (polls, mailboxes) = create_polls(config.threads())?;
        let clock = Clock::with_wall_clock(wall_clock);
        let shared = Arc::new(Shared::new(config, control, mailboxes, peers, clock));
        open_without_sockets(&shared)?;
        let reactors = polls.into_iter().enumerate().map(|(index, poll)| {
            let reactor = ReactorNumber::new(index);
            Reactor::new(reactor, poll, Arc::clone(&shared))
        });
        let reactors = reactors.collect::<io::Result<_>>()?;
        shared.peers.attach(&shared.peer_context, &*shared.control);
        Ok(Self {
            shared,
            reactors,
            events: Events::with_capacity(EVENT_CAPACITY),
        })
    }

    /// Serves `stream` as a client connection of the listener with this index. The client holds the other
    /// end. With `common_name`, it has a verified certificate, which is the one kind of login that
    /// needs no other thread.
    pub fn accept(
        &self,
        listener: u16,
        stream: UnixStream,
        common_name: Option<String>,
    ) -> io::Result<()> {
        stream.set_nonblocking(true)?;
        let client_names = common_name.map(|common_name| {
            let mut names = Box::<ClientNames>::default();
            names.common_name = Some(common_name);
            names
        });
        // `Socket::Bridge` normally connects a reactor to a task that relays a QUIC connection.
        // There is no such task here, so nothing waits for the guard to be dropped.
        let (drop_guard, _) = oneshot::channel();
        let socket = Socket::Bridge {
            stream: mio::net::UnixStream::from_std(stream),
            client_names,
            quic: Weak::new(),
            _drop_guard: drop_guard,
        };
        post_socket(&self.shared, listener, socket);
        Ok(())
    }

    /// Separates the reactors, so that each can be stepped on a thread of its own.
    pub fn split(self) -> (SteppedHandle, Vec<SteppedReactor>) {
        let reactors = self.reactors.into_iter().map(|reactor| SteppedReactor {
            reactor,
            events: Events::with_capacity(EVENT_CAPACITY),
        });
        (SteppedHandle(self.shared), reactors.collect())
    }

    pub fn admin(&self) -> BrokerAdmin {
        BrokerAdmin(Arc::clone(&self.shared))
    }

    pub const fn reactor_count(&self) -> usize {
        self.reactors.len()
    }

    /// Runs one iteration of a reactor's event loop without blocking.
    pub fn turn(&mut self, reactor: usize) -> io::Result<()> {
        let reactor = &mut self.reactors[reactor];
        reactor.run_turn(&mut self.events, Some(Duration::ZERO))?;
        reactor.track_drain();
        Ok(())
    }

    /// Makes the next turns disconnect all clients, as a node does when it is asked to stop.
    pub fn start_draining(&self) {
        self.shared.mailboxes.broadcast(|| ReactorEvent::Drain);
    }

    /// Whether the reactors have drained, and all the work that they queued has been handed over.
    pub fn is_drained(&self) -> bool {
        let shared = &self.shared;
        self.reactors.iter().all(Reactor::is_finished)
            && shared.proposals.is_empty()
            && shared.is_flushed()
    }
}

/// What remains of a [`SteppedBroker`] without its reactors.
pub struct SteppedHandle(Arc<Shared>);

impl SteppedHandle {
    /// Serves `stream` as a client connection of the first listener. It counts towards the same
    /// limits as a TCP connection.
    pub fn accept(&self, stream: Box<dyn MemoryStream>) -> io::Result<()> {
        let listener = &self.0.listeners[0];
        if !listener.try_add_connection() {
            return Err(io::Error::other("the listener is at max_connections"));
        }
        if !self.0.metrics.descriptors.try_acquire(1) {
            listener.remove_connection();
            return Err(io::Error::other("the broker is at max_descriptors"));
        }
        post_socket(&self.0, 0, Socket::Memory(stream));
        Ok(())
    }

    /// Ends the wait in a reactor's current or next turn.
    pub fn wake(&self, reactor: usize) -> io::Result<()> {
        self.0.mailboxes[reactor].wake()
    }

    pub fn admin(&self) -> BrokerAdmin {
        BrokerAdmin(Arc::clone(&self.0))
    }
}

pub struct SteppedReactor {
    reactor: Reactor,
    events: Events,
}

impl SteppedReactor {
    /// Runs one iteration of the event loop, which waits for at most `max_wait` if it has no work.
    /// `readable` are the tokens of the memory streams that have new input or have ended.
    pub fn turn(&mut self, readable: &[Token], max_wait: Duration) -> io::Result<()> {
        for token in readable {
            self.reactor.schedule_read(*token);
        }
        let timeout = self.reactor.poll_timeout();
        let timeout = timeout.map_or(max_wait, |timeout| timeout.min(max_wait));
        self.reactor.run_turn(&mut self.events, Some(timeout))
    }
}

/// Sets up the listeners and authenticators of the initial configuration.
pub(super) fn open_without_sockets(shared: &Shared) -> Result<(), StartError> {
    let config = &shared.config;
    let authenticator = &shared.authenticator;
    first_error(authenticator.configure(config.auth_sections()))?;
    for listener in &config.listeners {
        let index = shared.listeners.add(shared.new_listener(listener)?);
        authenticator.set_chain(index, config.chain(listener));
        shared
            .listeners
            .set_address(index, Some(listener.common.bind));
    }
    Ok(())
}

fn post_socket(shared: &Shared, listener: u16, socket: Socket) {
    let config = shared.listeners[usize::from(listener)].config();
    let timeout = config.common.first_packet_timeout.get();
    let now = shared.clock.now();
    shared.mailboxes[0].push(ReactorEvent::NewSocket(AcceptedSocket {
        listener_index: listener.into(),
        socket,
        peer: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        connect_deadline: now.plus_millis(timeout.as_millis() as u64),
    }));
}
