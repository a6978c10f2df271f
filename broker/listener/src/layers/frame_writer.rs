//! Wraps a connection's output in WebSocket frames. Each binary frame covers all the output pending
//! when the frame starts; control frames are sent between binary frames.

use std::io::{self, Write};

use crate::output::{Output, WriteStatus};
use crate::websocket::close_code::CloseCode;
use crate::websocket::frame::{HeaderBytes, Opcode};
use crate::websocket::writer::{server_header, write_close, write_pong};

#[derive(Debug, Default)]
pub(super) struct FrameWriter {
    prefix: Prefix,
    /// How many bytes of `prefix` have been sent.
    prefix_sent: usize,
    /// Bytes of output that still belong to the current binary frame.
    frame_remaining: usize,
    /// The payload of the latest unanswered ping. If pings arrive faster than pongs can be sent,
    /// only the latest is answered (RFC 6455, 5.5.3).
    pending_ping: Option<Box<[u8]>>,
    close: CloseState,
}

/// Bytes that must be sent before any more of the output.
#[derive(Debug, Default)]
enum Prefix {
    #[default]
    Empty,
    Header(HeaderBytes),
    /// A complete control frame, or the HTTP response to the upgrade request.
    Raw(Vec<u8>),
}

/// Progress towards sending the close frame. A code of `None` gives a frame with an empty payload.
#[derive(Debug, Default)]
enum CloseState {
    #[default]
    Open,
    /// The close code is fixed, but responses to the client's packets may still be sent.
    CodeChosen(Option<CloseCode>),
    /// The close frame will be sent after all other output.
    Requested(Option<CloseCode>),
    /// The close frame is being sent or has been sent.
    Started,
}

impl FrameWriter {
    /// Queues the HTTP response to the upgrade request, ahead of all frames.
    pub(super) fn queue_response(&mut self, response: Vec<u8>) {
        self.prefix = Prefix::Raw(response);
        self.prefix_sent = 0;
    }

    pub(super) fn queue_pong(&mut self, payload: &[u8]) {
        self.pending_ping = Some(payload.into());
    }

    /// Sets the code for the eventual close frame. The first code set wins.
    pub(super) fn set_close_code(&mut self, code: Option<CloseCode>) {
        if matches!(self.close, CloseState::Open) {
            self.close = CloseState::CodeChosen(code);
        }
    }

    /// Requests a close frame after all pending output.
    pub(super) fn close(&mut self) {
        match self.close {
            CloseState::Open => self.close = CloseState::Requested(Some(CloseCode::NORMAL)),
            CloseState::CodeChosen(code) => self.close = CloseState::Requested(code),
            CloseState::Requested(_) | CloseState::Started => {}
        }
    }

    /// Whether a response, frame header or control frame is waiting to be sent.
    #[inline]
    pub(super) fn wants_write(&self) -> bool {
        !self.prefix().is_empty()
            || self.pending_ping.is_some()
            || matches!(self.close, CloseState::Requested(_))
    }

    /// Writes `output`, the connection's pending MQTT bytes, as frames until done or `writer` would
    /// block.
    pub(super) fn write(
        &mut self,
        output: &mut Output,
        writer: &mut impl Write,
    ) -> io::Result<WriteStatus> {
        while self.prepare_frame(output.pending_bytes()) {
            let prefix = &self.prefix()[self.prefix_sent..];
            match output.write_with_prefix(prefix, self.frame_remaining, writer) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => self.advance(sent, output),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // Free the part of the buffer that has been sent, if it is large.
                    output.compact();
                    return Ok(WriteStatus::Blocked);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        output.clear();
        Ok(WriteStatus::Complete)
    }

    /// Starts the next frame if the current one has been sent. Returns whether there is anything to
    /// write.
    fn prepare_frame(&mut self, pending_bytes: usize) -> bool {
        if !self.prefix().is_empty() || self.frame_remaining > 0 {
            return true;
        }
        if let Some(payload) = self.pending_ping.take() {
            let mut pong = Vec::new();
            write_pong(&payload, &mut pong);
            self.prefix = Prefix::Raw(pong);
            return true;
        }
        if pending_bytes > 0 {
            self.prefix = Prefix::Header(server_header(Opcode::Binary, pending_bytes));
            self.frame_remaining = pending_bytes;
            return true;
        }
        if let CloseState::Requested(code) = self.close {
            let mut frame = Vec::new();
            write_close(code, "", &mut frame);
            self.prefix = Prefix::Raw(frame);
            self.close = CloseState::Started;
            return true;
        }
        false
    }

    /// Accounts for `sent` written bytes: first those of the prefix, then those of `output`.
    #[inline]
    fn advance(&mut self, sent: usize, output: &mut Output) {
        let from_prefix = sent.min(self.prefix().len() - self.prefix_sent);
        self.prefix_sent += from_prefix;
        if self.prefix_sent == self.prefix().len() {
            self.prefix = Prefix::Empty;
            self.prefix_sent = 0;
        }
        let from_output = sent - from_prefix;
        self.frame_remaining -= from_output;
        output.advance(from_output);
    }

    #[inline]
    fn prefix(&self) -> &[u8] {
        match &self.prefix {
            Prefix::Empty => &[],
            Prefix::Header(header) => header.as_slice(),
            Prefix::Raw(bytes) => bytes,
        }
    }
}

#[cfg(test)]
#[path = "frame_writer_tests.rs"]
mod tests;
