//! A message as it stands in the log, beside its topic.
//!
//! ```text
//! marks 1 | publisher 8, if flagged | expires 8, if flagged | length of the properties 4 |
//! properties | payload
//! ```

use crate::ids::Timestamp;
use crate::retained::QoS;
use crate::stable_hash::ClientHash;

const QOS: u8 = 0b0011;
const RETAIN: u8 = 0b0100;
const HAS_PUBLISHER: u8 = 0b1000;
const EXPIRES: u8 = 0b1_0000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub qos: QoS,
    pub retain: bool,
    /// None for what the broker publishes on somebody's behalf.
    pub publisher: Option<ClientHash>,
    pub expires: Option<Timestamp>,
    pub properties: &'a [u8],
    pub payload: &'a [u8],
}

impl<'a> Record<'a> {
    pub fn to_bytes(self) -> Vec<u8> {
        let length = 24 + self.properties.len() + self.payload.len();
        let mut bytes = Vec::with_capacity(length);
        let mut marks = self.qos as u8;
        marks |= if self.retain { RETAIN } else { 0 };
        marks |= if self.publisher.is_some() {
            HAS_PUBLISHER
        } else {
            0
        };
        marks |= if self.expires.is_some() { EXPIRES } else { 0 };
        bytes.push(marks);
        let numbers = [
            self.publisher.map(|mark| mark.0),
            self.expires.map(Timestamp::get),
        ];
        for number in numbers.into_iter().flatten() {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&(self.properties.len() as u32).to_le_bytes());
        bytes.extend_from_slice(self.properties);
        bytes.extend_from_slice(self.payload);
        bytes
    }

    /// None for what no broker has written.
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let (marks, mut rest) = bytes.split_first()?;
        let qos = match marks & QOS {
            0 => QoS::AtMostOnce,
            1 => QoS::AtLeastOnce,
            2 => QoS::ExactlyOnce,
            _ => return None,
        };
        let mut number = |is_there: bool| {
            if !is_there {
                return Some(None);
            }
            let (number, others) = rest.split_first_chunk::<8>()?;
            rest = others;
            Some(Some(u64::from_le_bytes(*number)))
        };
        let publisher = number(marks & HAS_PUBLISHER != 0)?;
        let expires = number(marks & EXPIRES != 0)?;
        let (length, rest) = rest.split_first_chunk::<4>()?;
        let (properties, payload) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some(Self {
            qos,
            retain: marks & RETAIN != 0,
            publisher: publisher.map(ClientHash),
            expires: expires.map(Timestamp::new),
            properties,
            payload,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read() {
        for (publisher, expires) in [
            (None, None),
            (Some(ClientHash(7)), Some(9)),
            (None, Some(1)),
        ] {
            let content = Record {
                qos: QoS::ExactlyOnce,
                retain: expires.is_some(),
                publisher,
                expires: expires.map(Timestamp::new),
                properties: b"properties",
                payload: b"payload",
            };
            let bytes = content.to_bytes();
            assert_eq!(Record::read(&bytes), Some(content));
            for length in 0..bytes.len() - b"payload".len() {
                assert_eq!(Record::read(&bytes[..length]), None);
            }
        }
        assert_eq!(Record::read(&[QOS, 0, 0, 0, 0]), None);
    }
}
