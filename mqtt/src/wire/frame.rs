//! MQTT framing: finds packet boundaries in a byte stream from the fixed header alone.

use super::error::{DecodeError, Malformed};
use crate::packet_id::PacketId;

/// The largest number that a variable byte integer can hold.
pub const MAX_VARIABLE_INTEGER: usize = 268_435_455;
/// One byte for type and flags, plus up to four for the remaining length.
pub const MAX_FIXED_HEADER_BYTES: usize = 5;

/// One complete but undecoded packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Packet type (high four bits) and flags (low four bits).
    pub first_byte: u8,
    /// Variable header and payload.
    pub body: &'a [u8],
}

impl Frame<'_> {
    pub const fn is_publish(self) -> bool {
        self.first_byte >> 4 == 3
    }

    /// Whether this is a SUBSCRIBE or UNSUBSCRIBE.
    pub const fn is_subscription_change(self) -> bool {
        matches!(self.first_byte >> 4, 8 | 10)
    }

    pub const fn is_retained_publish(self) -> bool {
        self.first_byte & 0b1111_0001 == 0b0011_0001
    }

    /// Whether this is a PUBLISH at QoS 1 or 2.
    pub const fn is_reliable_publish(self) -> bool {
        self.is_publish() && self.first_byte & 0b0110 != 0
    }

    /// The packet ID of a QoS 2 PUBLISH with the DUP flag. `None` for any other, or a malformed one.
    #[inline]
    pub fn retransmitted_qos2_id(self) -> Option<PacketId> {
        if !self.is_publish() || self.first_byte & 0b1110 != 0b1100 {
            return None;
        }
        let (topic_len, rest) = self.body.split_first_chunk()?;
        let after_topic = rest.get(usize::from(u16::from_be_bytes(*topic_len))..)?;
        PacketId::new(u16::from_be_bytes(*after_topic.first_chunk()?))
    }

    pub const fn is_pubrel(self) -> bool {
        self.first_byte >> 4 == 6
    }

    pub const fn is_unsubscribe(self) -> bool {
        self.first_byte >> 4 == 10
    }

    pub const fn is_pingreq(self) -> bool {
        self.first_byte >> 4 == 12
    }

    pub const fn is_disconnect(self) -> bool {
        self.first_byte >> 4 == 14
    }

    /// Whether this is a PUBACK, PUBREC or PUBCOMP, with which a client acknowledges a delivery.
    pub const fn is_acknowledgement(self) -> bool {
        matches!(self.first_byte >> 4, 4 | 5 | 7)
    }

    pub const fn is_qos2_publish(self) -> bool {
        self.first_byte & 0b1111_0110 == 0b0011_0100
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split<'a> {
    /// The first frame, and its length in bytes, including the fixed header.
    Complete { frame: Frame<'a>, len: usize },
    /// More input is needed. `total` is the frame's size, or `None` if even the fixed header is
    /// incomplete.
    Partial { total: Option<usize> },
}

/// Splits the first frame off `bytes`. A frame larger than `limit` is rejected as soon as its
/// length is known.
#[inline]
pub fn split(bytes: &[u8], limit: usize) -> Result<Split<'_>, DecodeError> {
    let [first_byte, after_first_byte @ ..] = bytes else {
        return Ok(Split::Partial { total: None });
    };
    let Some((remaining, length_bytes)) = decode_variable_integer(after_first_byte)? else {
        return Ok(Split::Partial { total: None });
    };
    let header_bytes = 1 + length_bytes;
    let total = header_bytes + remaining;
    if total > limit {
        return Err(DecodeError::TooLarge {
            bytes: total,
            limit,
        });
    }
    Ok(match bytes.get(header_bytes..total) {
        Some(body) => Split::Complete {
            frame: Frame {
                first_byte: *first_byte,
                body,
            },
            len: total,
        },
        None => Split::Partial { total: Some(total) },
    })
}

/// Decodes the variable byte integer at the start of `bytes` into its value and encoded length.
/// Returns `None` if it is incomplete, and an error if the encoding is not the shortest possible.
#[inline]
pub(crate) fn decode_variable_integer(bytes: &[u8]) -> Result<Option<(usize, usize)>, Malformed> {
    let mut value = 0;
    for (index, byte) in bytes.iter().take(4).enumerate() {
        value |= usize::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            let padded = index > 0 && *byte == 0;
            return if padded {
                Err(Malformed::VariableInteger)
            } else {
                Ok(Some((value, index + 1)))
            };
        }
    }
    match bytes.len() {
        0..4 => Ok(None),
        _ => Err(Malformed::VariableInteger),
    }
}

/// Encoded length of `value` as a variable byte integer.
pub const fn variable_integer_bytes(value: usize) -> usize {
    match value {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => 4,
    }
}
