//! One non-blocking TCP connection of the load generator: buffers output, splits input into MQTT
//! packets and passes them to a `ClientHandler`.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use mio::net::TcpStream;
use quorate_mqtt::codec::decode;
use quorate_mqtt::codec::frame::{MAX_VARIABLE_INTEGER, Split, split};
use quorate_mqtt::packet::Packet;
use quorate_mqtt::version::Version;
use socket2::{Domain, Protocol, Socket, Type};

use super::handler::{ClientHandler, CloseCause};

/// Limits the reads from one socket per turn (iteration) of the event loop, so that a busy
/// connection cannot starve the others.
const MAX_READS_PER_TURN: usize = 4;

/// A socket with its pending output and any partially received packet. All connections share one
/// read buffer, which the caller passes in.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) socket: TcpStream,
    /// Whether the TCP handshake has completed.
    pub(super) is_established: bool,
    /// Encoded packets to send. Cleared only once all of them have been written.
    pub(super) out: Vec<u8>,
    /// Bytes at the start of `out` that have already been written.
    out_offset: usize,
    partial_packet: Vec<u8>,
    /// The broker has closed its side; data that it sent earlier may still be unread.
    pub(super) is_read_closed: bool,
    /// Whether the `ConnectionPool` that owns this connection has listed it for flushing.
    pub(super) is_dirty: bool,
}

/// The state of the socket after `Connection::read`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadOutcome {
    /// The socket is empty; the poller will report new data.
    Drained,
    /// The read budget ran out. The caller must read again without waiting for an event.
    BudgetExhausted,
}

impl Connection {
    /// Starts a non-blocking connect to `target`.
    pub(super) fn open(target: SocketAddr, source: Option<IpAddr>) -> io::Result<Self> {
        let domain = Domain::for_address(target);
        let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        socket.set_nonblocking(true)?;
        socket.set_tcp_nodelay(true)?;
        if let Some(source) = source {
            socket.bind(&SocketAddr::new(source, 0).into())?;
        }
        match socket.connect(&target.into()) {
            Err(error) if !is_in_progress(&error) => return Err(error),
            _ => {}
        }
        Ok(Self {
            socket: TcpStream::from_std(socket.into()),
            is_established: false,
            out: Vec::new(),
            out_offset: 0,
            partial_packet: Vec::new(),
            is_read_closed: false,
            is_dirty: false,
        })
    }

    /// Whether all pending output has been written to the socket.
    pub(super) fn is_flushed(&self) -> bool {
        self.out.is_empty()
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        while self.out_offset < self.out.len() {
            match self.socket.write(&self.out[self.out_offset..]) {
                Ok(bytes) => self.out_offset += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.out.clear();
        self.out_offset = 0;
        Ok(())
    }

    /// Reads until the socket is empty or the read budget is used up, and passes each packet to
    /// `handler`, which knows this connection by the index `client`.
    ///
    /// A short read means that the socket is empty, which saves a system call. If the broker has
    /// closed its side, reading continues until the end of the stream.
    pub(super) fn read(
        &mut self,
        client: usize,
        buffer: &mut Vec<u8>,
        context: ReadContext,
        handler: &mut impl ClientHandler,
    ) -> Result<ReadOutcome, CloseCause> {
        for _ in 0..MAX_READS_PER_TURN {
            let partial_len = self.partial_packet.len();
            buffer[..partial_len].copy_from_slice(&self.partial_packet);
            let bytes = match self.socket.read(&mut buffer[partial_len..]) {
                Ok(0) => return Err(CloseCause::EndOfStream),
                Ok(bytes) => bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(ReadOutcome::Drained);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error.into()),
            };
            let is_full = partial_len + bytes == buffer.len();
            self.dispatch_packets(client, buffer, partial_len + bytes, context, handler)?;
            if !is_full && !self.is_read_closed {
                return Ok(ReadOutcome::Drained);
            }
        }
        Ok(ReadOutcome::BudgetExhausted)
    }

    /// Passes each complete packet in `buffer[..end]` to `handler` and saves the incomplete rest.
    fn dispatch_packets(
        &mut self,
        client: usize,
        buffer: &mut Vec<u8>,
        end: usize,
        context: ReadContext,
        handler: &mut impl ClientHandler,
    ) -> Result<(), CloseCause> {
        let now_ns = context.now_ns();
        let mut rest = &buffer[..end];
        let next_frame_bytes = loop {
            match split(rest, MAX_VARIABLE_INTEGER)? {
                Split::Complete { frame, len } => {
                    let packet = decode(context.version, frame)?;
                    check_refusal(&packet)?;
                    handler.on_packet(client, &packet, now_ns, &mut self.out)?;
                    rest = &rest[len..];
                }
                Split::Partial { total } => break total.unwrap_or_default(),
            }
        };
        self.partial_packet.clear();
        self.partial_packet.extend_from_slice(rest);
        // Grow the shared buffer until it is larger than the incomplete packet, so that the next
        // read has room for the rest. `next_frame_bytes` is 0 while the size is unknown.
        if next_frame_bytes >= buffer.len() {
            buffer.resize(next_frame_bytes * 2, 0);
        }
        Ok(())
    }
}

/// Settings shared by all connections of a pool.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadContext {
    pub(super) version: Version,
    pub(super) start: Instant,
}

impl ReadContext {
    pub(super) fn now_ns(self) -> u64 {
        // The cast truncates only after 584 years.
        self.start.elapsed().as_nanos() as u64
    }
}

/// Fails for the packets that end a connection in every scenario.
#[inline]
fn check_refusal(packet: &Packet<'_>) -> Result<(), CloseCause> {
    match packet {
        Packet::ConnAck(connack) if connack.reason.is_error() => {
            Err(CloseCause::ConnectRefused(connack.reason))
        }
        Packet::Disconnect(disconnect) => Err(CloseCause::Disconnected(disconnect.reason)),
        _ => Ok(()),
    }
}

fn is_in_progress(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    let in_progress = rustix::io::Errno::INPROGRESS.raw_os_error();
    code == Some(in_progress) || error.kind() == io::ErrorKind::WouldBlock
}
