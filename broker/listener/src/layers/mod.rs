//! Optional protocol layers between a connection's socket and MQTT.
//!
//! ```text
//! socket -> rate limit -> PROXY header -> TLS -> WebSocket -> packets
//! socket <------------------------------ TLS <- WebSocket <- Output
//! ```
//!
//! Input passes through buffers shared by all connections of a thread. Each layer buffers only an
//! incomplete unit of its own: a TLS record, a WebSocket frame header, or a *preamble* (the PROXY
//! protocol header or the HTTP request that upgrades to WebSocket).
//!
//! `rate_limiter`, `tls` and `websocket` implement the layers, `frame_writer` frames WebSocket
//! output, `preamble` buffers a partial preamble, and `close_reason` says why a layer stopped.

mod close_reason;
mod frame_writer;
mod preamble;
mod rate_limiter;
mod tls;
mod websocket;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;

pub use close_reason::LayerCloseReason;
use preamble::PreambleBuffer;
use quorate_conf::WebSocketConfig;
use quorate_mqtt::time::MonotonicTime;
pub(crate) use rate_limiter::RateLimiter;
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use tls::TlsLayer;
use websocket::WebSocketLayer;

use crate::output::{Output, WriteStatus};
use crate::proxy_protocol;
use crate::tls::{ClientNames, ReloadableTls};

/// The layers of one connection.
#[derive(Debug, Default)]
pub struct Layers {
    /// `Some` until the PROXY header has been received.
    proxy: Option<PreambleBuffer>,
    tls: Option<Box<TlsLayer>>,
    websocket: Option<WebSocketLayer>,
    rate_limiter: Option<RateLimiter>,
    /// Set once a layer has closed or failed and passes no more input.
    close_reason: Option<LayerCloseReason>,
    /// The broker has called `close`. In contrast, `close_reason` is caused by the client's input.
    is_closing: bool,
    /// The names in the client's verified certificate.
    client_names: Option<Box<ClientNames>>,
}

/// The layers to set up for a new connection, as configured on its listener.
#[derive(Debug, Default)]
pub struct LayersBuilder {
    pub(crate) has_proxy_protocol: bool,
    pub(crate) tls: Option<Arc<ServerConfig>>,
    pub(crate) websocket: Option<Arc<WebSocketConfig>>,
    pub(crate) rate_limiter: Option<RateLimiter>,
}

impl LayersBuilder {
    /// Returns `None` for plain MQTT without a rate limit.
    pub fn build(self) -> Result<Option<Box<Layers>>, rustls::Error> {
        let Self {
            has_proxy_protocol,
            tls,
            websocket,
            rate_limiter,
        } = self;
        if !has_proxy_protocol && tls.is_none() && websocket.is_none() && rate_limiter.is_none() {
            return Ok(None);
        }
        Ok(Some(Box::new(Layers {
            proxy: has_proxy_protocol.then(PreambleBuffer::default),
            tls: tls.map(TlsLayer::new).transpose()?.map(Box::new),
            websocket: websocket.map(WebSocketLayer::new),
            rate_limiter,
            close_reason: None,
            is_closing: false,
            client_names: None,
        })))
    }
}

impl Layers {
    /// Decodes `raw`, the bytes read from the socket, and returns the MQTT bytes that they carry.
    /// The result is a slice of `raw` or, with TLS, of the scratch buffer `plaintext`. Sets `peer`
    /// to the source address of a PROXY header.
    ///
    /// Errors are reported through `close_reason`. The bytes decoded before an error are still
    /// returned.
    pub fn decode<'a>(
        &mut self,
        raw: &'a mut [u8],
        plaintext: &'a mut Vec<u8>,
        peer: &mut SocketAddr,
    ) -> &'a [u8] {
        plaintext.clear();
        let header_len = match self.read_proxy_header(raw, peer) {
            Ok(length) => length,
            Err(error) => {
                self.close_reason.get_or_insert(error);
                return &[];
            }
        };
        let mut bytes = &mut raw[header_len..];
        if let Some(tls) = &mut self.tls {
            if let Some(reason) = tls.decrypt(bytes, plaintext) {
                self.close_reason.get_or_insert(reason);
            }
            // The handshake has just completed, and the client presented a certificate.
            if let Some(Some(names)) = tls.poll_established() {
                self.client_names = Some(Box::new(names));
            }
            bytes = plaintext.as_mut_slice();
        }
        if let Some(websocket) = &mut self.websocket {
            // Joins the frames' payloads in place and returns their range within `bytes`.
            let payload = websocket.decode(bytes, &mut self.close_reason);
            bytes = &mut bytes[payload];
        }
        bytes
    }

    /// Feeds `raw` to the PROXY header parser and returns how many of its bytes belong to the
    /// header.
    fn read_proxy_header(
        &mut self,
        raw: &[u8],
        peer: &mut SocketAddr,
    ) -> Result<usize, LayerCloseReason> {
        let Some(preamble) = &mut self.proxy else {
            return Ok(0);
        };
        let parsed = preamble.feed(raw, |buffered| {
            let header = proxy_protocol::read(buffered)?;
            Ok::<_, LayerCloseReason>(header.map(|header| {
                let consumed = header.consumed;
                (header, consumed)
            }))
        })?;
        // If the header is still incomplete, all of `raw` belongs to it and has been buffered.
        let Some((header, length)) = parsed else {
            return Ok(raw.len());
        };
        self.proxy = None;
        if let Some(source) = header.source {
            *peer = source;
        }
        // A proxy that terminates TLS reports the client's certificate in the header. If this
        // node terminates TLS, only a certificate that it has verified itself counts.
        let tls = header
            .tls
            .filter(|tls| tls.verified_client_certificate && self.tls.is_none());
        self.client_names = tls.map(|tls| {
            Box::new(ClientNames {
                common_name: tls.common_name,
                ..ClientNames::default()
            })
        });
        Ok(length)
    }

    #[inline]
    pub fn close_reason(&self) -> Option<&LayerCloseReason> {
        self.close_reason.as_ref()
    }

    /// Whether a ClientHello has begun a TLS handshake that has neither completed nor failed.
    pub fn is_mid_tls_handshake(&self) -> bool {
        matches!(self.close_reason, None | Some(LayerCloseReason::Closed))
            && self.tls.as_ref().is_some_and(|tls| tls.is_mid_handshake())
    }

    /// Whether further input can still be part of a TLS handshake.
    #[inline]
    pub fn awaits_tls_handshake(&self) -> bool {
        self.close_reason.is_none() && self.tls.as_ref().is_some_and(|tls| !tls.is_established())
    }

    /// Completes [`Self::client_names`] for the login. Must follow the call of [`Self::decode`]
    /// that has yielded them.
    pub fn record_client_path(&mut self, listener: &ReloadableTls) {
        let chain = self.tls.as_ref().and_then(|tls| tls.peer_certificates());
        if let Some(chain) = chain
            && let Some(names) = &mut self.client_names
        {
            listener.record_path(names, chain);
        }
    }

    /// Whether the TLS handshake has completed, and neither data nor an error has followed it.
    pub fn is_tls_unused(&self) -> bool {
        matches!(self.close_reason, None | Some(LayerCloseReason::Closed))
            && self.tls.as_ref().is_some_and(|tls| tls.is_unused())
    }

    /// The names in the client's certificate, if this node or the proxy has verified one.
    pub fn client_names(&self) -> Option<&ClientNames> {
        self.client_names.as_deref()
    }

    pub fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        self.tls.as_ref()?.peer_certificates()
    }

    /// Approximate number of input bytes buffered by the layers.
    #[inline]
    pub fn buffered_bytes(&self) -> usize {
        let proxy = self
            .proxy
            .as_ref()
            .map_or(0, PreambleBuffer::buffered_bytes);
        let tls = self.tls.as_ref().map_or(0, |tls| tls.buffered_bytes());
        let websocket = self.websocket.as_ref();
        proxy + tls + websocket.map_or(0, WebSocketLayer::buffered_bytes)
    }

    /// Whether the layers have output of their own, such as a handshake response or a pong.
    #[inline]
    pub fn wants_write(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.wants_write())
            || self
                .websocket
                .as_ref()
                .is_some_and(|websocket| websocket.writer.wants_write())
    }

    /// Makes each layer send its closing message after the pending output.
    pub fn close(&mut self) {
        self.is_closing = true;
        if let Some(websocket) = &mut self.websocket {
            websocket.close();
        }
    }

    /// Sends the layers' own output and `output`, the pending MQTT packets, until done or the
    /// socket is full.
    pub fn write(
        &mut self,
        output: Option<&mut Output>,
        socket: &mut impl Write,
    ) -> io::Result<WriteStatus> {
        let mut empty = Output::default();
        let output = output.unwrap_or(&mut empty);
        let websocket = self.websocket.as_mut();
        let Some(tls) = &mut self.tls else {
            return write_frames(websocket, output, socket);
        };
        let mut tls_writer = tls.writer(socket);
        let result = match write_frames(websocket, output, &mut tls_writer)? {
            WriteStatus::Blocked => return Ok(WriteStatus::Blocked),
            // Send no TLS `close_notify` while the PROXY header is still outstanding.
            WriteStatus::Complete if self.is_closing && self.proxy.is_none() => {
                tls.close();
                tls.writer(socket).send_records()
            }
            WriteStatus::Complete => tls_writer.send_records(),
        };
        match result {
            Ok(()) => Ok(WriteStatus::Complete),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(WriteStatus::Blocked),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn set_rate_limits(&mut self, new: Option<RateLimiter>) {
        match &mut self.rate_limiter {
            Some(current) => current.adopt_rates(new.unwrap_or_default()),
            None => self.rate_limiter = new,
        }
    }

    /// How many bytes may be read from the socket now.
    #[inline]
    pub fn read_budget(&mut self, now: MonotonicTime) -> usize {
        if self.close_reason.is_some() {
            return 0;
        }
        let rate_limiter = self.rate_limiter.as_mut();
        rate_limiter.map_or(usize::MAX, |rate_limiter| rate_limiter.read_budget(now))
    }

    /// Like `read_budget`, but regardless of the message rate limit.
    pub fn byte_budget(&mut self, now: MonotonicTime) -> usize {
        if self.close_reason.is_some() {
            return 0;
        }
        let rate_limiter = self.rate_limiter.as_mut();
        rate_limiter.map_or(usize::MAX, |rate_limiter| rate_limiter.byte_budget(now))
    }

    /// Counts `count` bytes read from the socket against the byte rate limit.
    #[inline]
    pub fn charge_bytes(&mut self, count: usize) {
        if let Some(rate_limiter) = &mut self.rate_limiter {
            rate_limiter.charge_bytes(count);
        }
    }

    /// Counts a topic of `length` bytes against the byte rate limit, as if it had been read.
    pub fn charge_aliased_topic(&mut self, length: usize) {
        if let Some(rate_limiter) = &mut self.rate_limiter {
            rate_limiter.charge_aliased_topic(length);
        }
    }

    /// Whether the byte rate limit has been exceeded, so that no packet may be handled.
    pub fn is_overdrawn(&self) -> bool {
        self.rate_limiter
            .as_ref()
            .is_some_and(RateLimiter::is_overdrawn)
    }

    /// Length of the prefix of `bytes` that the rate limits allow to be processed now.
    #[inline]
    pub fn allowed_prefix_len(&mut self, bytes: &[u8], now: MonotonicTime) -> usize {
        let rate_limiter = self.rate_limiter.as_mut();
        rate_limiter.map_or(bytes.len(), |rate_limiter| {
            rate_limiter.allowed_prefix_len(bytes, now)
        })
    }

    /// Counts the PUBLISH packets in `processed` against the message rate limit.
    #[inline]
    pub fn charge_messages(&mut self, processed: &[u8]) {
        if let Some(rate_limiter) = &mut self.rate_limiter {
            rate_limiter.charge_messages(processed);
        }
    }

    /// Starts throttling (pausing reads) if a rate limit is exhausted, and returns the time at
    /// which the caller must call `end_throttle`. Returns `None` if no limit is exhausted or the
    /// connection is already throttled.
    #[inline]
    pub fn begin_throttle(&mut self, now: MonotonicTime) -> Option<MonotonicTime> {
        self.rate_limiter.as_mut()?.begin_throttle(now)
    }

    pub fn is_throttled(&self) -> bool {
        self.rate_limiter
            .as_ref()
            .is_some_and(RateLimiter::is_throttled)
    }

    pub fn end_throttle(&mut self) {
        if let Some(rate_limiter) = &mut self.rate_limiter {
            rate_limiter.end_throttle();
        }
    }

    /// Whether packets that were already read are delayed by a rate limit.
    #[inline]
    pub fn has_delayed_packets(&self) -> bool {
        self.rate_limiter
            .as_ref()
            .is_some_and(RateLimiter::has_delayed_packets)
    }
}

/// Writes `output` in WebSocket frames, or unframed if there is no WebSocket layer.
fn write_frames(
    websocket: Option<&mut WebSocketLayer>,
    output: &mut Output,
    writer: &mut impl Write,
) -> io::Result<WriteStatus> {
    match websocket {
        Some(websocket) => websocket.writer.write(output, writer),
        None => output.write_to(writer),
    }
}

#[cfg(test)]
mod tests;
