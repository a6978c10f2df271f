//! Incremental WebSocket frame parser: turns received bytes into payload data and control events,
//! unmasking in place.

use super::close_code::CloseCode;
use super::frame::{FrameError, Header, MAX_CONTROL_BYTES, MAX_HEADER_BYTES, Opcode, Role};
use super::mask::Mask;

/// Parses the frames that one end of a connection receives.
///
/// Buffers only a partial header (at most 14 bytes) and the payload of a control frame (ping, pong
/// or close; at most 125 bytes), never the payload of a data frame.
#[derive(Debug)]
pub struct Reader {
    role: Role,
    max_message_bytes: u64,
    state: State,
    partial_header: PartialHeader,
    /// Unmasks the payload of the current frame, which may span several reads.
    mask: Mask,
    /// The payload of the control frame that is being read or was just returned.
    control_payload: Vec<u8>,
    /// Sum of the frame lengths of the current fragmented message; `None` between messages.
    message_bytes: Option<u64>,
}

/// The result of one read.
#[derive(Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// The next payload bytes of a data frame, never empty. They are the last bytes of the input
    /// that this read consumed, so the caller can also locate them in its own buffer.
    Data(&'a [u8]),
    /// Must be answered with a pong that has the same payload.
    Ping(&'a [u8]),
    Pong,
    /// The peer is closing; reply with the same code. All further input is ignored.
    Close(Option<CloseCode>),
    /// All of the input was consumed.
    NeedMore,
}

#[derive(Debug, Clone, Copy)]
enum State {
    Header,
    Payload { opcode: Opcode, remaining: u64 },
    Closed,
    Failed(FrameError),
}

/// The result of parsing, before it becomes an `Event` that borrows its payload. `Data` holds only
/// the payload's length.
#[derive(Debug, Clone, Copy)]
enum Step {
    Data { bytes: usize },
    Control(Opcode),
    NeedMore,
}

#[derive(Debug)]
struct PartialHeader {
    bytes: [u8; MAX_HEADER_BYTES],
    length: usize,
}

impl Reader {
    /// Creates a reader for the `role` end of a connection. `max_message_bytes` limits the total
    /// size of a message's fragments.
    pub fn new(role: Role, max_message_bytes: u64) -> Self {
        Self {
            role,
            max_message_bytes,
            state: State::Header,
            partial_header: PartialHeader {
                bytes: [0; MAX_HEADER_BYTES],
                length: 0,
            },
            mask: Mask::new([0; 4]),
            control_payload: Vec::new(),
            message_bytes: None,
        }
    }

    /// Reads up to the next event, and returns it with the number of bytes consumed. Payload is
    /// unmasked in place. Call again with the remaining input until it returns `Event::NeedMore`.
    ///
    /// Errors are final: every later read returns the same one.
    pub fn read<'a>(&'a mut self, input: &'a mut [u8]) -> Result<(usize, Event<'a>), FrameError> {
        match self.advance(input) {
            Ok((consumed, step)) => Ok((consumed, self.make_event(step, &input[..consumed])?)),
            Err(error) => {
                self.state = State::Failed(error);
                Err(error)
            }
        }
    }

    fn advance(&mut self, input: &mut [u8]) -> Result<(usize, Step), FrameError> {
        let mut offset = 0;
        loop {
            match self.state {
                State::Header => {
                    let Some((header, header_len)) =
                        self.partial_header.feed(self.role, &input[offset..])?
                    else {
                        return Ok((input.len(), Step::NeedMore));
                    };
                    offset += header_len;
                    self.begin_frame(header)?;
                }
                State::Payload { opcode, remaining } => {
                    let rest = &mut input[offset..];
                    let available = usize::try_from(remaining)
                        .map_or(rest.len(), |remaining| remaining.min(rest.len()));
                    if let Some(step) = self.read_payload(opcode, remaining, &mut rest[..available])
                    {
                        return Ok((offset + available, step));
                    }
                    offset += available;
                }
                State::Closed => return Ok((input.len(), Step::NeedMore)),
                State::Failed(error) => return Err(error),
            }
        }
    }

    fn begin_frame(&mut self, header: Header) -> Result<(), FrameError> {
        if header.opcode.is_control() {
            self.control_payload.clear();
        } else {
            self.track_message(header)?;
        }
        if let Some(key) = header.key {
            self.mask = Mask::new(key);
        }
        self.state = State::Payload {
            opcode: header.opcode,
            remaining: header.payload_bytes,
        };
        Ok(())
    }

    /// Checks that a data frame is in sequence and keeps its message within the size limit.
    fn track_message(&mut self, header: Header) -> Result<(), FrameError> {
        let previous_bytes = match (header.opcode, self.message_bytes) {
            (Opcode::Continuation, None) => return Err(FrameError::UnexpectedContinuation),
            (Opcode::Continuation, Some(previous_bytes)) => previous_bytes,
            (_, None) => 0,
            (_, Some(_)) => return Err(FrameError::MessageNotFinished),
        };
        let bytes = previous_bytes.saturating_add(header.payload_bytes);
        let limit = self.max_message_bytes;
        if bytes > limit {
            return Err(FrameError::MessageTooBig { bytes, limit });
        }
        self.message_bytes = (!header.fin).then_some(bytes);
        Ok(())
    }

    /// Unmasks and consumes a chunk of the current frame. Returns `None` if a data frame ended
    /// without yielding any bytes.
    fn read_payload(&mut self, opcode: Opcode, remaining: u64, chunk: &mut [u8]) -> Option<Step> {
        // Only frames from the client are masked.
        if self.role == Role::Server {
            self.mask.apply(chunk);
        }
        let remaining = remaining - chunk.len() as u64;
        self.state = match remaining {
            0 => State::Header,
            _ => State::Payload { opcode, remaining },
        };
        if opcode.is_control() {
            self.control_payload.extend_from_slice(chunk);
            assert!(
                self.control_payload.len() <= MAX_CONTROL_BYTES,
                "header validation let through a control frame of {} bytes",
                self.control_payload.len()
            );
        }
        // A control frame is reported once it is complete, but data as soon as any arrives.
        match (opcode.is_control(), chunk.len(), remaining) {
            (true, _, 0) => Some(Step::Control(opcode)),
            (false, 0, 0) => None,
            (true, ..) | (false, 0, _) => Some(Step::NeedMore),
            (false, bytes, _) => Some(Step::Data { bytes }),
        }
    }

    fn make_event<'a>(
        &'a mut self,
        step: Step,
        consumed: &'a [u8],
    ) -> Result<Event<'a>, FrameError> {
        match step {
            Step::Data { bytes } => Ok(Event::Data(&consumed[consumed.len() - bytes..])),
            Step::Control(Opcode::Ping) => Ok(Event::Ping(&self.control_payload)),
            Step::Control(Opcode::Close) => match parse_close_payload(&self.control_payload) {
                Ok(code) => {
                    self.state = State::Closed;
                    Ok(Event::Close(code))
                }
                Err(error) => {
                    self.state = State::Failed(error);
                    Err(error)
                }
            },
            Step::Control(_) => Ok(Event::Pong),
            Step::NeedMore => Ok(Event::NeedMore),
        }
    }
}

impl PartialHeader {
    /// Returns the next header and how many bytes of `input` belong to it. If it is incomplete,
    /// buffers `input` and returns `None`.
    fn feed(&mut self, role: Role, input: &[u8]) -> Result<Option<(Header, usize)>, FrameError> {
        // Fast path: the header is almost always complete in `input`.
        if self.length == 0
            && let Some(decoded) = Header::decode(role, input)?
        {
            return Ok(Some(decoded));
        }
        let added = input.len().min(MAX_HEADER_BYTES - self.length);
        self.bytes[self.length..self.length + added].copy_from_slice(&input[..added]);
        let length = self.length + added;
        let Some((header, header_len)) = Header::decode(role, &self.bytes[..length])? else {
            assert!(
                length < MAX_HEADER_BYTES && added == input.len(),
                "header is still incomplete after {length} bytes"
            );
            self.length = length;
            return Ok(None);
        };
        // Do not count the bytes that earlier calls buffered.
        let header_len = header_len - self.length;
        self.length = 0;
        Ok(Some((header, header_len)))
    }
}

/// Validates the payload of a close frame and returns its code, if any.
fn parse_close_payload(payload: &[u8]) -> Result<Option<CloseCode>, FrameError> {
    let (number, reason) = match payload {
        [] => return Ok(None),
        [_] => return Err(FrameError::TruncatedCloseCode),
        [high, low, reason @ ..] => (u16::from_be_bytes([*high, *low]), reason),
    };
    let code = CloseCode::new(number).ok_or(FrameError::CloseCode(number))?;
    std::str::from_utf8(reason).map_err(|_| FrameError::CloseReason)?;
    Ok(Some(code))
}

#[cfg(test)]
#[path = "reader_tests.rs"]
mod tests;
