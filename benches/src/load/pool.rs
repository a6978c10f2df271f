//! The load generator's event loop: owns all client connections and serves them from one mio poll.
//! Clients are identified by index, and a `ClientHandler` supplies their MQTT behaviour.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use mio::event::Event;
use mio::{Events, Interest, Poll, Token};
use quorate_mqtt::version::Version;
use socket2::SockRef;

use super::connection::{Connection, ReadContext, ReadOutcome};
use super::handler::{ClientHandler, CloseCause};
use super::source_addresses::SourceAddresses;

const READ_BUFFER_BYTES: usize = 256 * 1024;
const MAX_EVENTS_PER_POLL: usize = 1024;

/// All connections to the broker under test. Call `turn` in a loop to drive them.
#[derive(Debug)]
pub struct ConnectionPool {
    poll: Poll,
    events: Events,
    connections: Connections,
    target: SocketAddr,
    /// Clients with this index or higher connect to this address instead of `target`.
    alternate_target: Option<(usize, SocketAddr)>,
    sources: SourceAddresses,
}

/// The state that event handling mutates; separate so that it can be borrowed while iterating over
/// the poll events.
#[derive(Debug)]
struct Connections {
    by_client: Vec<Option<Connection>>,
    /// The read buffer, shared by all connections.
    buffer: Vec<u8>,
    context: ReadContext,
    /// Clients with output to flush.
    dirty: Vec<usize>,
    /// Clients whose socket may hold more data, because they reached the limit on reads per turn.
    /// Polling is edge-triggered, so no further event will report that data.
    pending_reads: Vec<usize>,
}

impl ConnectionPool {
    pub fn new(target: SocketAddr, version: Version) -> Result<Self> {
        Ok(Self {
            poll: Poll::new().context("cannot create the socket poller")?,
            events: Events::with_capacity(MAX_EVENTS_PER_POLL),
            connections: Connections {
                by_client: Vec::new(),
                buffer: vec![0; READ_BUFFER_BYTES],
                context: ReadContext {
                    version,
                    start: Instant::now(),
                },
                dirty: Vec::new(),
                pending_reads: Vec::new(),
            },
            target,
            alternate_target: None,
            sources: SourceAddresses::for_target(target),
        })
    }

    /// Makes clients with index `first_client` or higher connect to `address`, such as another node
    /// of the cluster.
    pub fn set_alternate_target(&mut self, first_client: usize, address: SocketAddr) {
        self.alternate_target = Some((first_client, address));
    }

    /// Nanoseconds since the pool was created.
    pub fn now_ns(&self) -> u64 {
        self.connections.context.now_ns()
    }

    /// Starts connecting `client`. The result is reported to the handler's `on_open` or `on_close`.
    pub fn open(&mut self, client: usize) -> Result<()> {
        let source = self.sources.next_address();
        self.open_from(client, source)
    }

    /// Like [`open`](Self::open), from the address `source`. With `None`, the kernel chooses.
    pub fn open_from(&mut self, client: usize, source: Option<IpAddr>) -> Result<()> {
        let alternate = self
            .alternate_target
            .filter(|(first_client, _)| client >= *first_client);
        let target = alternate.map_or(self.target, |(_, address)| address);
        self.open_to(client, target, source)
    }

    /// Like [`open_from`](Self::open_from), to `target` instead of the pool's own target.
    pub fn open_to(
        &mut self,
        client: usize,
        target: SocketAddr,
        source: Option<IpAddr>,
    ) -> Result<()> {
        let slots = &mut self.connections.by_client;
        if slots.len() <= client {
            slots.resize_with(client + 1, || None);
        }
        assert!(
            slots[client].is_none(),
            "client {client} is already connected"
        );
        let mut connection = Connection::open(target, source)
            .with_context(|| format!("cannot connect to {target}"))?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll
            .registry()
            .register(&mut connection.socket, Token(client), interest)
            .context("cannot register a socket with the poller")?;
        slots[client] = Some(connection);
        Ok(())
    }

    /// Closes the socket without sending DISCONNECT. Unwritten output is discarded.
    pub fn close(&mut self, client: usize) {
        if let Some(slot) = self.connections.by_client.get_mut(client) {
            *slot = None;
        }
    }

    /// Makes closing the socket reset the connection, so that its port is free at once instead of
    /// staying in TIME_WAIT.
    pub fn reset_on_close(&self, client: usize) -> io::Result<()> {
        match self.connections.by_client.get(client) {
            Some(Some(connection)) => {
                SockRef::from(&connection.socket).set_linger(Some(Duration::ZERO))
            }
            _ => Ok(()),
        }
    }

    /// Returns the buffer to append the client's next packets to. Returns `None` if the client is
    /// not connected or an earlier write is still blocked.
    #[inline]
    pub fn output_buffer(&mut self, client: usize) -> Option<&mut Vec<u8>> {
        let connections = &mut self.connections;
        let connection = connections.by_client.get_mut(client)?.as_mut()?;
        // Output that is unflushed although the client is not in `dirty` was left by a blocked
        // write.
        if !connection.is_established || (!connection.is_dirty && !connection.is_flushed()) {
            return None;
        }
        if !connection.is_dirty {
            connection.is_dirty = true;
            connections.dirty.push(client);
        }
        Some(&mut connection.out)
    }

    /// Runs one iteration of the event loop: flushes output, polls for up to `timeout`, and reads.
    pub fn turn(
        &mut self,
        handler: &mut impl ClientHandler,
        timeout: Option<Duration>,
    ) -> Result<()> {
        self.connections.flush(handler);
        let pending_reads = std::mem::take(&mut self.connections.pending_reads);
        let timeout = if pending_reads.is_empty() {
            timeout
        } else {
            Some(Duration::ZERO)
        };
        match self.poll.poll(&mut self.events, timeout) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                return Err(error).context("cannot poll sockets");
            }
            _ => {}
        }
        for client in pending_reads {
            self.connections.read(client, handler);
        }
        for event in &self.events {
            self.connections.on_event(event, handler);
        }
        Ok(())
    }
}

impl Connections {
    fn on_event(&mut self, event: &Event, handler: &mut impl ClientHandler) {
        let Token(client) = event.token();
        let Some(Some(connection)) = self.by_client.get_mut(client) else {
            return;
        };
        connection.is_read_closed |= event.is_read_closed();
        if !connection.is_established {
            if let Err(cause) = check_established(connection) {
                return self.drop_client(client, cause, handler);
            }
            if !connection.is_established {
                return;
            }
            handler.on_open(client, &mut connection.out);
            self.mark_dirty(client);
        } else if event.is_writable() && !connection.is_flushed() {
            self.mark_dirty(client);
        }
        if event.is_readable() || event.is_read_closed() || event.is_error() {
            self.read(client, handler);
        }
    }

    fn read(&mut self, client: usize, handler: &mut impl ClientHandler) {
        let Some(Some(connection)) = self.by_client.get_mut(client) else {
            return;
        };
        match connection.read(client, &mut self.buffer, self.context, handler) {
            Ok(outcome) => {
                if outcome == ReadOutcome::BudgetExhausted {
                    self.pending_reads.push(client);
                }
                self.mark_dirty(client);
            }
            Err(cause) => self.drop_client(client, cause, handler),
        }
    }

    /// Schedules a flush for the client if it has pending output.
    fn mark_dirty(&mut self, client: usize) {
        if let Some(Some(connection)) = self.by_client.get_mut(client)
            && !connection.is_flushed()
            && !connection.is_dirty
        {
            connection.is_dirty = true;
            self.dirty.push(client);
        }
    }

    fn flush(&mut self, handler: &mut impl ClientHandler) {
        for index in 0..self.dirty.len() {
            let client = self.dirty[index];
            let Some(Some(connection)) = self.by_client.get_mut(client) else {
                continue;
            };
            connection.is_dirty = false;
            if let Err(error) = connection.flush() {
                self.drop_client(client, error.into(), handler);
            }
        }
        self.dirty.clear();
    }

    fn drop_client(&mut self, client: usize, cause: CloseCause, handler: &mut impl ClientHandler) {
        self.by_client[client] = None;
        handler.on_close(client, cause);
    }
}

/// Checks whether a non-blocking connect has completed; a readiness event alone does not prove it.
fn check_established(connection: &mut Connection) -> Result<(), CloseCause> {
    if let Some(error) = connection.socket.take_error()? {
        return Err(error.into());
    }
    match connection.socket.peer_addr() {
        Ok(_) => connection.is_established = true,
        Err(error) if error.kind() == io::ErrorKind::NotConnected => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
