//! Connections in memory, with edge-triggered readiness like that of epoll.
//!
//! No write blocks. The clients bound the buffers by limiting their outstanding requests.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, IoSlice, Read, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::{fmt, mem};

use mio::event::Source;
use mio::{Interest, Registry, Token};
use parking_lot::Mutex;
use quorate_broker::MemoryStream;

/// As many as a reactor takes from one poll.
const MAX_READY_PER_TURN: usize = 1_024;

thread_local! {
    /// The reactor on this thread. A `Registry` does not tell which one it belongs to.
    pub(super) static REACTOR: Cell<Option<u8>> = const { Cell::new(None) };
}

pub(super) struct Network {
    /// Indexed by client.
    pipes: Vec<Mutex<Pipe>>,
    /// For each reactor, the connections that it has to read.
    ready: Vec<Mutex<VecDeque<Token>>>,
    output: Mutex<BrokerOutput>,
}

/// The direction from one client to the broker.
#[derive(Default)]
struct Pipe {
    unread: Box<[u8]>,
    token: usize,
    /// `None` while the stream is not registered.
    reactor: Option<u8>,
    is_closed: bool,
}

/// What the broker has done on all connections.
#[derive(Default)]
pub(super) struct BrokerOutput {
    /// The client and the length of each write in `bytes`.
    pub(super) writes: Vec<(u32, usize)>,
    pub(super) bytes: Vec<u8>,
    /// A client can be listed more than once.
    pub(super) closed: Vec<u32>,
}

impl Network {
    pub(super) fn new(clients: u32, reactors: u8) -> Self {
        Self {
            pipes: (0..clients).map(|_| Mutex::default()).collect(),
            ready: (0..reactors).map(|_| Mutex::default()).collect(),
            output: Mutex::default(),
        }
    }

    /// The broker's end of a client's connection.
    pub(super) fn stream(self: &Arc<Self>, client: u32) -> Box<dyn MemoryStream> {
        let network = Arc::clone(self);
        Box::new(Stream { network, client })
    }

    pub(super) fn send(&self, client: u32, bytes: &[u8]) {
        let mut pipe = self.pipes[client as usize].lock();
        if pipe.is_closed {
            return;
        }
        if pipe.unread.is_empty() {
            self.notify(&pipe);
        }
        let unread = [&pipe.unread[..], bytes].concat();
        pipe.unread = unread.into_boxed_slice();
    }

    pub(super) fn close(&self, client: u32) {
        let mut pipe = self.pipes[client as usize].lock();
        if !mem::replace(&mut pipe.is_closed, true) {
            self.notify(&pipe);
        }
    }

    pub(super) fn take_output(&self) -> BrokerOutput {
        mem::take(&mut *self.output.lock())
    }

    pub(super) fn has_ready(&self, reactor: usize) -> bool {
        !self.ready[reactor].lock().is_empty()
    }

    pub(super) fn take_ready(&self, reactor: usize) -> Vec<Token> {
        let mut ready = self.ready[reactor].lock();
        let count = ready.len().min(MAX_READY_PER_TURN);
        ready.drain(..count).collect()
    }

    fn notify(&self, pipe: &Pipe) {
        if let Some(reactor) = pipe.reactor {
            let mut ready = self.ready[usize::from(reactor)].lock();
            ready.push_back(Token(pipe.token));
        }
    }
}

struct Stream {
    network: Arc<Network>,
    client: u32,
}

impl Stream {
    fn pipe(&self) -> &Mutex<Pipe> {
        &self.network.pipes[self.client as usize]
    }

    fn report_close(&self) {
        self.network.output.lock().closed.push(self.client);
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut pipe = self.pipe().lock();
        if pipe.unread.is_empty() && !pipe.is_closed {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let unread = mem::take(&mut pipe.unread);
        let len = unread.len().min(buffer.len());
        buffer[..len].copy_from_slice(&unread[..len]);
        pipe.unread = Box::from(&unread[len..]);
        if len > 0 && pipe.is_closed {
            // The end of the stream takes another read.
            self.network.notify(&pipe);
        }
        Ok(len)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut output = self.network.output.lock();
        let mut len = 0;
        for slice in slices {
            output.bytes.extend_from_slice(slice);
            len += slice.len();
        }
        output.writes.push((self.client, len));
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Source for Stream {
    fn register(&mut self, _: &Registry, token: Token, _: Interest) -> io::Result<()> {
        let mut pipe = self.pipe().lock();
        pipe.reactor = REACTOR.get();
        pipe.token = token.0;
        if pipe.is_closed || !pipe.unread.is_empty() {
            self.network.notify(&pipe);
        }
        Ok(())
    }

    fn reregister(
        &mut self,
        registry: &Registry,
        token: Token,
        interest: Interest,
    ) -> io::Result<()> {
        self.register(registry, token, interest)
    }

    fn deregister(&mut self, _: &Registry) -> io::Result<()> {
        self.pipe().lock().reactor = None;
        Ok(())
    }
}

impl MemoryStream for Stream {
    fn shutdown(&self, _: Shutdown) -> io::Result<()> {
        self.report_close();
        Ok(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.report_close();
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Stream({})", self.client)
    }
}
