//! The non-blocking socket under a client connection: TCP, a Unix socket bridged to QUIC, or a
//! stream in memory.

use std::fmt::Debug;
use std::io::ErrorKind::{Interrupted, WouldBlock};
use std::io::{self, IoSlice, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::sync::Weak;
use std::time::Duration;

use mio::event::Source;
use mio::net::{TcpStream, UnixStream};
use rustix::io::ioctl_fionread;
use socket2::SockRef;
use tokio::sync::oneshot;

use crate::tls::ClientNames;

#[derive(Debug)]
pub enum Socket {
    Tcp(TcpStream),
    /// One end of a socket pair, held by the reactor (event-loop thread). At the other end, a
    /// bridge task relays bytes to and from the streams of a QUIC connection.
    Bridge {
        stream: UnixStream,
        /// The names in the certificate that the QUIC handshake verified.
        client_names: Option<Box<ClientNames>>,
        /// Weak, because a connection keeps its listener's port in use.
        quic: Weak<quinn::Connection>,
        /// Dropping this tells the bridge that the reactor has released the connection.
        _drop_guard: oneshot::Sender<()>,
    },
    Memory(Box<dyn MemoryStream>),
}

/// A non-blocking byte stream without a file descriptor. No poll reports its readiness, so its
/// creator does, with the token that [`Source::register`] was given. Writes must not block.
pub trait MemoryStream: Read + Write + Source + Debug + Send + Sync {
    fn shutdown(&self, how: Shutdown) -> io::Result<()>;
}

/// The result of peeking at a socket's next byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peeked {
    Byte(u8),
    Eof,
    /// No data is available yet, or the socket is not TCP and so is not peeked.
    Unknown,
}

impl Socket {
    #[inline]
    pub const fn is_bridge(&self) -> bool {
        matches!(self, Self::Bridge { .. })
    }

    pub fn client_names(&self) -> Option<&ClientNames> {
        match self {
            Self::Tcp(_) | Self::Memory(_) => None,
            Self::Bridge { client_names, .. } => client_names.as_deref(),
        }
    }

    /// The address that a QUIC client has now. After a migration, the client may not have proved it
    /// yet, so it must not grant anything.
    pub fn quic_address(&self) -> Option<IpAddr> {
        let Self::Bridge { quic, .. } = self else {
            return None;
        };
        Some(quic.upgrade()?.remote_address().ip().to_canonical())
    }

    /// Makes closing the socket reset the connection, so that the kernel frees the unsent data.
    pub fn reset_on_close(&self) {
        if let Self::Tcp(stream) = self {
            // On failure, the data is freed when the connection times out.
            let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
        }
    }

    /// Returns the next byte without consuming it. A socket error counts as end of file.
    pub fn peek(&self) -> Peeked {
        let Self::Tcp(stream) = self else {
            return Peeked::Unknown;
        };
        let mut byte = [0];
        match stream.peek(&mut byte) {
            Ok(0) => Peeked::Eof,
            Ok(_) => Peeked::Byte(byte[0]),
            Err(error) if matches!(error.kind(), WouldBlock | Interrupted) => Peeked::Unknown,
            Err(_) => Peeked::Eof,
        }
    }

    /// The number of bytes that have arrived and can be read, or 0 if it is unknown.
    pub fn unread_bytes(&self) -> usize {
        let unread = match self {
            Self::Tcp(stream) => ioctl_fionread(stream),
            Self::Bridge { stream, .. } => ioctl_fionread(stream),
            Self::Memory(_) => Ok(0),
        };
        unread.unwrap_or(0) as usize
    }

    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.shutdown(how),
            Self::Bridge { stream, .. } => stream.shutdown(how),
            Self::Memory(stream) => stream.shutdown(how),
        }
    }

    pub fn source(&mut self) -> &mut dyn Source {
        match self {
            Self::Tcp(stream) => stream,
            Self::Bridge { stream, .. } => stream,
            Self::Memory(stream) => &mut **stream,
        }
    }
}

impl Read for Socket {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.read(buffer),
            Self::Bridge { stream, .. } => stream.read(buffer),
            Self::Memory(stream) => stream.read(buffer),
        }
    }
}

impl Write for Socket {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.write(bytes),
            Self::Bridge { stream, .. } => stream.write(bytes),
            Self::Memory(stream) => stream.write(bytes),
        }
    }

    #[inline]
    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.write_vectored(slices),
            Self::Bridge { stream, .. } => stream.write_vectored(slices),
            Self::Memory(stream) => stream.write_vectored(slices),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
