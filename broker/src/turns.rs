//! A broker without threads, for a simulator: its reactors do what they do in a process,
//! each when it is told to.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use mio::Events;
use quorate_model::ids::Timestamp;
use tokio::sync::oneshot;

use crate::authentication::Authenticator;
use crate::broker::{StartError, polls};
use crate::config::BrokerConfig;
use crate::connection::Socket;
use crate::control_plane::ControlPlane;
use crate::listener::Listener;
use crate::mailbox::{AcceptedSocket, ReactorEvent};
use crate::neighbours::Peers;
use crate::reactor::{Clock, Reactor};
use crate::seat::ReactorNumber;
use crate::shared::Shared;

const EVENTS: usize = 256;

/// Its clock is that of the tokio runtime in which it is made and turned, so that it may
/// stand still. Nothing is bound: who wants in is brought by [`SteppedBroker::admit`].
pub struct SteppedBroker {
    shared: Arc<Shared>,
    reactors: Vec<Reactor>,
    events: Events,
}

impl SteppedBroker {
    /// `wall` is the wall clock.
    pub fn start(
        config: BrokerConfig,
        control: Arc<dyn ControlPlane>,
        neighbours: Peers,
        wall: fn() -> Timestamp,
    ) -> Result<Self, StartError> {
        let doorkeeper = Authenticator::new(&config.authentication)?;
        let listeners = config.listeners.iter().cloned().map(Listener::new);
        let listeners = listeners.collect::<Result<_, _>>()?;
        let (polls, mailboxes) = polls(config.threads)?;
        let (among, clock) = (neighbours.clone(), Clock::with_wall(wall));
        let shared = Arc::new(Shared::new(
            config, listeners, control, doorkeeper, mailboxes, among, clock,
        ));
        let reactors = polls.into_iter().enumerate().map(|(number, poll)| {
            let number = ReactorNumber::new(number);
            Reactor::new(number, poll, Arc::clone(&shared), Vec::new())
        });
        let reactors = reactors.collect::<io::Result<_>>()?;
        neighbours.attach(&shared);
        Ok(Self {
            shared,
            reactors,
            events: Events::with_capacity(EVENTS),
        })
    }

    /// Takes in a client of the first listener, which has the other end.
    pub fn admit(&self, stream: UnixStream) -> io::Result<()> {
        stream.set_nonblocking(true)?;
        let (presence, _) = oneshot::channel();
        let timeout = self.shared.listeners[0].config.first_packet_timeout;
        let until = self.shared.clock.now();
        self.shared.mailboxes[0].put(ReactorEvent::Newcomer(AcceptedSocket {
            listener: 0,
            socket: Socket::Bridge {
                stream: mio::net::UnixStream::from_std(stream),
                is_certified: false,
                _presence: presence,
            },
            peer: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            until: until.plus_millis(timeout.as_millis() as u64),
        }));
        Ok(())
    }

    pub const fn reactors(&self) -> usize {
        self.reactors.len()
    }

    /// Has a reactor do what there is to do now.
    pub fn turn(&mut self, reactor: usize) -> io::Result<()> {
        self.reactors[reactor].turn(&mut self.events, Some(Duration::ZERO))
    }
}
