//! The WebSocket layer of one client connection: handles the upgrade request, then extracts MQTT
//! bytes from incoming frames and frames the output.

use std::ops::Range;
use std::sync::Arc;

use quorate_conf::WebSocketConfig;

use super::close_reason::LayerCloseReason;
use super::frame_writer::FrameWriter;
use super::preamble::PreambleBuffer;
use crate::websocket::frame::Role;
use crate::websocket::handshake::{self, Handshake, HandshakeError};
use crate::websocket::reader::{Event, Reader};

#[derive(Debug)]
pub(super) struct WebSocketLayer {
    state: State,
    pub(super) writer: FrameWriter,
}

#[derive(Debug)]
enum State {
    /// Waiting for the complete HTTP upgrade request, and buffering the part received so far.
    Handshaking(PreambleBuffer, Arc<WebSocketConfig>),
    Open(Box<Reader>),
    /// The upgrade request was refused.
    Refused,
}

/// The outcome of one read from the frame reader.
enum ReadOutcome {
    /// The consumed bytes end with this many bytes of payload.
    Payload(usize),
    Closed,
    /// A ping, a pong or an incomplete frame.
    Other,
}

impl WebSocketLayer {
    pub(super) fn new(config: Arc<WebSocketConfig>) -> Self {
        Self {
            state: State::Handshaking(PreambleBuffer::default(), config),
            writer: FrameWriter::default(),
        }
    }

    /// The size of the incomplete upgrade request that is held in memory.
    #[inline]
    pub(super) fn buffered_bytes(&self) -> usize {
        match &self.state {
            State::Handshaking(preamble, _) => preamble.buffered_bytes(),
            State::Open(_) | State::Refused => 0,
        }
    }

    /// Decodes `bytes` in place and returns the range that holds the joined frame payloads. A close
    /// frame or error sets `close_reason`; payload that preceded it is still returned.
    pub(super) fn decode(
        &mut self,
        bytes: &mut [u8],
        close_reason: &mut Option<LayerCloseReason>,
    ) -> Range<usize> {
        match self.read_handshake(bytes) {
            Ok(request_len) => {
                let payload = self.unframe(&mut bytes[request_len..], close_reason);
                request_len + payload.start..request_len + payload.end
            }
            Err(error) => {
                close_reason.get_or_insert(error.into());
                0..0
            }
        }
    }

    /// Requests a close frame after all pending output, if the upgrade succeeded.
    pub(super) fn close(&mut self) {
        if matches!(self.state, State::Open(_)) {
            self.writer.close();
        }
    }

    /// Feeds `bytes` to the handshake and returns how many of them belong to the upgrade request.
    fn read_handshake(&mut self, bytes: &[u8]) -> Result<usize, HandshakeError> {
        let State::Handshaking(preamble, config) = &mut self.state else {
            return Ok(0);
        };
        let parsed = preamble.feed(bytes, |buffered| {
            match handshake::accept(buffered, &config.path, &config.allowed_origins) {
                Handshake::NeedMore => Ok(None),
                Handshake::Accepted {
                    consumed, response, ..
                } => Ok(Some((response, consumed))),
                Handshake::Refused { response, error } => Err((response, error)),
            }
        });
        match parsed {
            Ok(None) => Ok(bytes.len()),
            Ok(Some((response, request_len))) => {
                self.writer.queue_response(response);
                let reader = Reader::new(Role::Server, config.max_message_size.bytes());
                self.state = State::Open(Box::new(reader));
                Ok(request_len)
            }
            Err((response, error)) => {
                self.writer.queue_response(response);
                self.state = State::Refused;
                Err(error)
            }
        }
    }

    /// Strips the frame headers in place: moves each later payload up to the end of the first, and
    /// returns the range of the joined payloads.
    fn unframe(
        &mut self,
        bytes: &mut [u8],
        close_reason: &mut Option<LayerCloseReason>,
    ) -> Range<usize> {
        let State::Open(reader) = &mut self.state else {
            return 0..0;
        };
        let mut offset = 0;
        let mut payload = 0..0;
        while offset < bytes.len() {
            let (consumed, outcome) = match reader.read(&mut bytes[offset..]) {
                Ok((consumed, event)) => (consumed, on_event(event, &mut self.writer)),
                Err(error) => {
                    self.writer.set_close_code(Some(error.close_code()));
                    close_reason.get_or_insert(error.into());
                    return payload;
                }
            };
            offset += consumed;
            match outcome {
                // The first payload stays where it is.
                ReadOutcome::Payload(length) if payload.is_empty() => {
                    payload = offset - length..offset;
                }
                ReadOutcome::Payload(length) => {
                    bytes.copy_within(offset - length..offset, payload.end);
                    payload.end += length;
                }
                ReadOutcome::Closed => {
                    close_reason.get_or_insert(LayerCloseReason::Closed);
                    return payload;
                }
                ReadOutcome::Other => {}
            }
        }
        payload
    }
}

/// Prepares the reply to a ping or close frame, and reduces the event to an outcome that no longer
/// borrows the input.
fn on_event(event: Event<'_>, writer: &mut FrameWriter) -> ReadOutcome {
    match event {
        Event::Data(payload) => return ReadOutcome::Payload(payload.len()),
        Event::Ping(payload) => writer.queue_pong(payload),
        Event::Pong | Event::NeedMore => {}
        Event::Close(code) => {
            writer.set_close_code(code);
            return ReadOutcome::Closed;
        }
    }
    ReadOutcome::Other
}
