//! The TLS layer of one client connection, built on rustls.
//!
//! ```text
//! socket -> records -> plaintext, in a buffer shared by all connections of the thread
//! socket <- records <- plaintext, encrypted only once earlier records have been sent
//! ```

use std::io::{self, BufRead, IoSlice, Write};
use std::sync::Arc;

use rustls::{ServerConfig, ServerConnection};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::close_reason::LayerCloseReason;
use crate::output::MAX_SLICES;
use crate::tls::{ClientHello, ClientNames, HelloProgress};

/// Limit on encrypted bytes waiting for the socket: four full records.
const MAX_SEND_BUFFER_BYTES: usize = 64 * 1024;
/// The most input that rustls buffers: a record, or the handshake messages that it reassembles.
const MAX_BUFFERED_INPUT_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct TlsLayer {
    session: ServerConnection,
    /// `Some` until the ClientHello is complete. Until then, `session` has had no input, so one
    /// that suits the client can replace it.
    hello: Option<PendingHello>,
    /// See [`ClientHello::write_limit`].
    write_limit: Option<usize>,
    /// Estimate of the input that rustls is buffering until the rest of a record arrives.
    buffered_bytes: usize,
    /// `poll_established` has already reported the end of the handshake.
    is_established: bool,
    has_received_data: bool,
    started: UnixTime,
}

#[derive(Debug)]
struct PendingHello {
    listener: Arc<ServerConfig>,
    records: Vec<u8>,
}

fn new_session(config: Arc<ServerConfig>) -> Result<ServerConnection, rustls::Error> {
    let mut session = ServerConnection::new(config)?;
    session.set_buffer_limit(Some(MAX_SEND_BUFFER_BYTES));
    Ok(session)
}

impl TlsLayer {
    pub(super) fn new(config: Arc<ServerConfig>) -> Result<Self, rustls::Error> {
        let started = config.time_provider.current_time();
        Ok(Self {
            started: started.ok_or(rustls::Error::FailedToGetCurrentTime)?,
            session: new_session(Arc::clone(&config))?,
            hello: Some(PendingHello {
                listener: config,
                records: Vec::new(),
            }),
            write_limit: None,
            buffered_bytes: 0,
            is_established: false,
            has_received_data: false,
        })
    }

    /// Decrypts `records` and appends the result to `plaintext`. Returns a reason if the session
    /// has closed or failed.
    pub(super) fn decrypt(
        &mut self,
        records: &[u8],
        plaintext: &mut Vec<u8>,
    ) -> Option<LayerCloseReason> {
        let Some(mut pending) = self.hello.take() else {
            return self.feed_session(records, plaintext);
        };
        pending.records.extend_from_slice(records);
        match ClientHello::read(&pending.records) {
            HelloProgress::Incomplete => {
                self.hello = Some(pending);
                return None;
            }
            HelloProgress::Complete(hello) => {
                if let Err(error) = self.adapt_to(&hello, &pending.listener) {
                    return Some(error.into());
                }
            }
            HelloProgress::Unreadable => {}
        }
        self.feed_session(&pending.records, plaintext)
    }

    fn adapt_to(
        &mut self,
        hello: &ClientHello,
        listener: &ServerConfig,
    ) -> Result<(), rustls::Error> {
        self.write_limit = hello.write_limit(listener);
        if let Some(config) = hello.config(listener) {
            self.session = new_session(config)?;
        }
        Ok(())
    }

    fn feed_session(
        &mut self,
        mut records: &[u8],
        plaintext: &mut Vec<u8>,
    ) -> Option<LayerCloseReason> {
        while !records.is_empty() {
            let unread_before = records.len();
            match self.session.read_tls(&mut records) {
                Ok(0) => return Some(LayerCloseReason::Closed),
                Ok(_) => {
                    self.buffered_bytes = (self.buffered_bytes + unread_before - records.len())
                        .min(MAX_BUFFERED_INPUT_BYTES);
                }
                // Reading from a slice cannot fail, so rustls's input buffer must be full.
                Err(_) => return Some(LayerCloseReason::TlsTooLong),
            }
            let processed = self.session.process_new_packets();
            let plaintext_before = plaintext.len();
            self.drain_plaintext(plaintext);
            self.has_received_data |= plaintext.len() > plaintext_before;
            match processed {
                Err(error) => return Some(error.into()),
                Ok(state) if state.peer_has_closed() => return Some(LayerCloseReason::Closed),
                // New plaintext or a pending response means that rustls has consumed its buffered
                // input.
                Ok(state)
                    if plaintext.len() > plaintext_before || state.tls_bytes_to_write() > 0 =>
                {
                    self.buffered_bytes = 0;
                }
                Ok(_) => {}
            }
        }
        None
    }

    fn drain_plaintext(&mut self, plaintext: &mut Vec<u8>) {
        let mut reader = self.session.reader();
        while let Ok(chunk) = reader.fill_buf() {
            if chunk.is_empty() {
                return;
            }
            let length = chunk.len();
            plaintext.extend_from_slice(chunk);
            reader.consume(length);
        }
    }

    /// Encrypts as much as the send buffer has room for, and returns how much that is.
    fn encrypt(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut writer = self.session.writer();
        let Some(limit) = self.write_limit else {
            return writer.write_vectored(slices);
        };
        let mut total = 0;
        for chunk in slices.iter().flat_map(|slice| slice.chunks(limit)) {
            let written = writer.write(chunk)?;
            total += written;
            if written < chunk.len() {
                break;
            }
        }
        Ok(total)
    }

    pub(super) const fn is_mid_handshake(&self) -> bool {
        self.hello.is_none() && !self.is_established
    }

    pub(super) const fn is_established(&self) -> bool {
        self.is_established
    }

    pub(super) const fn is_unused(&self) -> bool {
        self.is_established && !self.has_received_data
    }

    /// Returns `Some` exactly once, after the handshake completes. The inner value holds the names
    /// in the client's certificate, if it presented one.
    pub(super) fn poll_established(&mut self) -> Option<Option<ClientNames>> {
        if self.is_established || self.session.is_handshaking() {
            return None;
        }
        self.is_established = true;
        self.buffered_bytes = 0;
        let chain = self.peer_certificates();
        Some(chain.and_then(|chain| ClientNames::from_chain(chain, self.started)))
    }

    pub(super) fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        self.session.peer_certificates()
    }

    #[inline]
    pub(super) fn buffered_bytes(&self) -> usize {
        let hello = self.hello.as_ref();
        hello.map_or(self.buffered_bytes, |hello| hello.records.len())
    }

    #[inline]
    pub(super) fn wants_write(&self) -> bool {
        self.session.wants_write()
    }

    /// Queues a `close_notify` alert. Repeated calls send only one.
    pub(super) fn close(&mut self) {
        self.session.send_close_notify();
    }

    pub(super) fn writer<'a, S: Write>(&'a mut self, socket: &'a mut S) -> TlsWriter<'a, S> {
        TlsWriter { tls: self, socket }
    }
}

/// Encrypts what is written to it and sends it to the socket. As with the socket itself, a write is
/// short only when the socket is full.
pub(super) struct TlsWriter<'a, S> {
    tls: &'a mut TlsLayer,
    socket: &'a mut S,
}

impl<S: Write> TlsWriter<'_, S> {
    /// Sends all buffered records.
    pub(super) fn send_records(&mut self) -> io::Result<()> {
        while self.tls.session.wants_write() {
            match self.tls.session.write_tls(self.socket) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl<S: Write> Write for TlsWriter<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut remaining = [IoSlice::new(&[]); MAX_SLICES];
        let count = slices.len().min(MAX_SLICES);
        remaining[..count].copy_from_slice(&slices[..count]);
        let mut remaining = &mut remaining[..count];
        let mut total = 0;
        // Encrypt nothing more until the buffered records have been sent.
        self.send_records()?;
        loop {
            let encrypted = self.tls.encrypt(remaining)?;
            total += encrypted;
            IoSlice::advance_slices(&mut remaining, encrypted);
            match self.send_records() {
                Ok(()) if encrypted > 0 && !remaining.is_empty() => {}
                Ok(()) => return Ok(total),
                // The socket is full. What was encrypted counts as written: rustls keeps the
                // records for the next `send_records`.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(total),
                Err(error) => return Err(error),
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send_records()
    }
}
