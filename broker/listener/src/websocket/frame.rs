//! Encoding and validation of WebSocket frame headers (RFC 6455, 5.2).
//!
//! ```text
//! fin rsv rsv rsv opcode(4) | masked length(7) | length: 0, 2 or 8 bytes | key: 0 or 4 bytes
//! ```
//!
//! The numbers in brackets are widths in bits. `rsv` is a reserved bit, and `masked` is a bit that
//! says whether the masking key is present.

use thiserror::Error;

use super::close_code::CloseCode;

/// Two fixed bytes, an 8-byte length and the masking key.
pub const MAX_HEADER_BYTES: usize = 14;
/// The largest payload of a control frame (close, ping or pong).
pub const MAX_CONTROL_BYTES: usize = 125;

const FIN_BIT: u8 = 0x80;
const RESERVED_BITS: u8 = 0x70;
const OPCODE_BITS: u8 = 0x0f;
const MASK_BIT: u8 = 0x80;
const LENGTH_BITS: u8 = 0x7f;
// Values of the 7-bit length field (`short_length`) that mean that the real length follows.
const LENGTH_IN_2_BYTES: u8 = 126;
const LENGTH_IN_8_BYTES: u8 = 127;

/// The frame type. Text is omitted because MQTT uses only binary frames (MQTT-6.0.0-1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opcode {
    /// Continues a message that an earlier frame started.
    Continuation = 0x0,
    Binary = 0x2,
    Close = 0x8,
    Ping = 0x9,
    Pong = 0xa,
}

/// Which end of the connection this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Reads masked frames, writes unmasked ones.
    Server,
    /// Reads unmasked frames, writes masked ones.
    Client,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// Whether the message ends with this frame.
    pub fin: bool,
    pub opcode: Opcode,
    pub payload_bytes: u64,
    /// The masking key, present only in frames sent by clients.
    pub key: Option<[u8; 4]>,
}

/// An encoded frame header.
#[derive(Debug, Clone, Copy)]
pub struct HeaderBytes {
    bytes: [u8; MAX_HEADER_BYTES],
    length: usize,
}

/// A protocol violation by the peer. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum FrameError {
    #[error("received an unmasked frame; client frames must be masked")]
    Unmasked,
    #[error("received a masked frame; server frames must not be masked")]
    Masked,
    #[error("frame sets reserved bits, but no extension was negotiated")]
    ReservedBits,
    #[error("frame has reserved opcode {0:#x}")]
    ReservedOpcode(u8),
    #[error("received a text frame; MQTT requires binary frames")]
    Text,
    #[error("control frame exceeds {MAX_CONTROL_BYTES} bytes")]
    ControlTooLong,
    #[error("control frame is fragmented")]
    ControlFragmented,
    #[error("frame length is not minimally encoded")]
    LengthNotMinimal,
    #[error("frame length exceeds 63 bits")]
    LengthTooLarge,
    #[error("continuation frame without a message in progress")]
    UnexpectedContinuation,
    #[error("new message started before the previous one finished")]
    MessageNotFinished,
    #[error("message of at least {bytes} bytes exceeds the limit of {limit}")]
    MessageTooBig { bytes: u64, limit: u64 },
    #[error("close frame has a one-byte payload; a close code needs two")]
    TruncatedCloseCode,
    #[error("close frame has invalid code {0}")]
    CloseCode(u16),
    #[error("close frame reason is not valid UTF-8")]
    CloseReason,
}

impl FrameError {
    /// The close code that reports this error to the peer.
    pub fn close_code(self) -> CloseCode {
        match self {
            Self::Text => CloseCode::UNSUPPORTED_DATA,
            Self::MessageTooBig { .. } => CloseCode::TOO_BIG,
            Self::CloseReason => CloseCode::INVALID_DATA,
            Self::Unmasked
            | Self::Masked
            | Self::ReservedBits
            | Self::ReservedOpcode(_)
            | Self::ControlTooLong
            | Self::ControlFragmented
            | Self::LengthNotMinimal
            | Self::LengthTooLarge
            | Self::UnexpectedContinuation
            | Self::MessageNotFinished
            | Self::TruncatedCloseCode
            | Self::CloseCode(_) => CloseCode::PROTOCOL_ERROR,
        }
    }
}

impl Opcode {
    pub fn is_control(self) -> bool {
        matches!(self, Self::Close | Self::Ping | Self::Pong)
    }

    fn from_number(number: u8) -> Result<Self, FrameError> {
        match number {
            0x0 => Ok(Self::Continuation),
            0x1 => Err(FrameError::Text),
            0x2 => Ok(Self::Binary),
            0x8 => Ok(Self::Close),
            0x9 => Ok(Self::Ping),
            0xa => Ok(Self::Pong),
            _ => Err(FrameError::ReservedOpcode(number)),
        }
    }
}

impl Header {
    /// Decodes the header at the start of `input`, and returns it with its length, or `None` if it
    /// is incomplete. Errors visible in the first two bytes are reported without waiting for more.
    ///
    /// `role` is the end that reads.
    pub fn decode(role: Role, input: &[u8]) -> Result<Option<(Self, usize)>, FrameError> {
        let [first, second, rest @ ..] = input else {
            return Ok(None);
        };
        let (fin, opcode) = decode_first_byte(*first)?;
        let short_length = second & LENGTH_BITS;
        check_mask(role, second & MASK_BIT != 0)?;
        check_control(fin, opcode, short_length)?;
        let Some((payload_bytes, rest)) = decode_length(short_length, rest)? else {
            return Ok(None);
        };
        let (key, rest) = match (role, rest) {
            (Role::Client, _) => (None, rest),
            (Role::Server, [a, b, c, d, rest @ ..]) => (Some([*a, *b, *c, *d]), rest),
            (Role::Server, _) => return Ok(None),
        };
        let header = Self {
            fin,
            opcode,
            payload_bytes,
            key,
        };
        Ok(Some((header, input.len() - rest.len())))
    }

    pub fn encode(self) -> HeaderBytes {
        let mut out = HeaderBytes {
            bytes: [0; MAX_HEADER_BYTES],
            length: 0,
        };
        let masked = if self.key.is_some() { MASK_BIT } else { 0 };
        let first = self.opcode as u8 | if self.fin { FIN_BIT } else { 0 };
        match self.payload_bytes {
            length @ 0..=125 => out.append(&[first, masked | length as u8]),
            length @ 126..=0xffff => {
                out.append(&[first, masked | LENGTH_IN_2_BYTES]);
                out.append(&(length as u16).to_be_bytes());
            }
            length => {
                out.append(&[first, masked | LENGTH_IN_8_BYTES]);
                out.append(&length.to_be_bytes());
            }
        }
        if let Some(key) = self.key {
            out.append(&key);
        }
        out
    }
}

impl HeaderBytes {
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    fn append(&mut self, bytes: &[u8]) {
        self.bytes[self.length..self.length + bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }
}

impl AsRef<[u8]> for HeaderBytes {
    fn as_ref(&self) -> &[u8] {
        self.as_slice()
    }
}

/// Returns the FIN bit and the opcode.
fn decode_first_byte(byte: u8) -> Result<(bool, Opcode), FrameError> {
    if byte & RESERVED_BITS != 0 {
        return Err(FrameError::ReservedBits);
    }
    Ok((
        byte & FIN_BIT != 0,
        Opcode::from_number(byte & OPCODE_BITS)?,
    ))
}

fn check_mask(role: Role, masked: bool) -> Result<(), FrameError> {
    match (role, masked) {
        (Role::Server, true) | (Role::Client, false) => Ok(()),
        (Role::Server, false) => Err(FrameError::Unmasked),
        (Role::Client, true) => Err(FrameError::Masked),
    }
}

/// Checks that a control frame is unfragmented and short enough (RFC 6455, 5.5).
fn check_control(fin: bool, opcode: Opcode, short_length: u8) -> Result<(), FrameError> {
    if !opcode.is_control() {
        return Ok(());
    }
    if !fin {
        return Err(FrameError::ControlFragmented);
    }
    if usize::from(short_length) > MAX_CONTROL_BYTES {
        return Err(FrameError::ControlTooLong);
    }
    Ok(())
}

/// Returns the payload length and the bytes after it, or `None` if the length is incomplete.
fn decode_length(short_length: u8, rest: &[u8]) -> Result<Option<(u64, &[u8])>, FrameError> {
    let (length, min_length, rest) = match short_length {
        LENGTH_IN_2_BYTES => match rest.split_first_chunk() {
            Some((bytes, rest)) => (u64::from(u16::from_be_bytes(*bytes)), 126, rest),
            None => return Ok(None),
        },
        LENGTH_IN_8_BYTES => match rest.split_first_chunk() {
            Some((bytes, rest)) => (u64::from_be_bytes(*bytes), 0x1_0000, rest),
            None => return Ok(None),
        },
        short => (u64::from(short), 0, rest),
    };
    if length < min_length {
        return Err(FrameError::LengthNotMinimal);
    }
    // The most significant bit of an 8-byte length must be 0.
    if length > i64::MAX as u64 {
        return Err(FrameError::LengthTooLarge);
    }
    Ok(Some((length, rest)))
}

#[cfg(test)]
#[path = "frame_tests.rs"]
mod tests;
