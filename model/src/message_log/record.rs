//! The encoding of an MQTT message in the message log. A record holds everything except the topic.
//! Integers are little-endian and sizes are in bytes.
//!
//! ```text
//! flags 1 | publisher 8 (if flagged) | expires 8 (if flagged) | properties length 4 |
//! properties | payload
//! ```

use crate::ids::Timestamp;
use crate::retained::QoS;
use crate::stable_hash::ClientHash;

const QOS_MASK: u8 = 0b0011;
const RETAIN: u8 = 0b0100;
const HAS_PUBLISHER: u8 = 0b1000;
const HAS_EXPIRY: u8 = 0b1_0000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub qos: QoS,
    pub retain: bool,
    /// Hash of the publisher's client ID. `None` if the broker publishes on a client's behalf.
    pub publisher: Option<ClientHash>,
    /// When the message expires. `None` if it has no Message Expiry Interval.
    pub expires: Option<Timestamp>,
    /// The encoded MQTT 5 properties.
    pub properties: &'a [u8],
    pub payload: &'a [u8],
}

impl<'a> Record<'a> {
    pub fn to_bytes(self) -> Vec<u8> {
        // The fields before the properties take at most 21 bytes.
        let capacity = 24 + self.properties.len() + self.payload.len();
        let mut bytes = Vec::with_capacity(capacity);
        let flag = |bit: u8, is_set: bool| if is_set { bit } else { 0 };
        let flags = self.qos as u8
            | flag(RETAIN, self.retain)
            | flag(HAS_PUBLISHER, self.publisher.is_some())
            | flag(HAS_EXPIRY, self.expires.is_some());
        bytes.push(flags);
        let optional_fields = [
            self.publisher.map(|hash| hash.0),
            self.expires.map(Timestamp::get),
        ];
        for value in optional_fields.into_iter().flatten() {
            bytes.extend_from_slice(&value.to_le_bytes());
        }
        bytes.extend_from_slice(&(self.properties.len() as u32).to_le_bytes());
        bytes.extend_from_slice(self.properties);
        bytes.extend_from_slice(self.payload);
        bytes
    }

    /// Decodes a record. Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (flags, mut rest) = bytes.split_first()?;
        let qos = match flags & QOS_MASK {
            0 => QoS::AtMostOnce,
            1 => QoS::AtLeastOnce,
            2 => QoS::ExactlyOnce,
            _ => return None,
        };
        // Returns `None` if the input is truncated, and `Some(None)` if the field is absent.
        let mut read_optional = |is_present: bool| {
            if !is_present {
                return Some(None);
            }
            let (value, tail) = rest.split_first_chunk::<8>()?;
            rest = tail;
            Some(Some(u64::from_le_bytes(*value)))
        };
        let publisher = read_optional(flags & HAS_PUBLISHER != 0)?;
        let expires = read_optional(flags & HAS_EXPIRY != 0)?;
        let (properties_len, rest) = rest.split_first_chunk::<4>()?;
        let (properties, payload) =
            rest.split_at_checked(u32::from_le_bytes(*properties_len) as usize)?;
        Some(Self {
            qos,
            retain: flags & RETAIN != 0,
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
    fn round_trips_and_rejects_malformed_input() {
        for (publisher, expires) in [
            (None, None),
            (Some(ClientHash(7)), Some(9)),
            (None, Some(1)),
        ] {
            let record = Record {
                qos: QoS::ExactlyOnce,
                retain: expires.is_some(),
                publisher,
                expires: expires.map(Timestamp::new),
                properties: b"properties",
                payload: b"payload",
            };
            let bytes = record.to_bytes();
            assert_eq!(Record::decode(&bytes), Some(record));
            for length in 0..bytes.len() - b"payload".len() {
                assert_eq!(Record::decode(&bytes[..length]), None);
            }
        }
        assert_eq!(Record::decode(&[QOS_MASK, 0, 0, 0, 0]), None);
    }
}
