//! Wire format of multicast discovery.
//!
//! ```text
//! 0x00 'Q' 'M' version | kind | nonce | address length | address | zero padding | HMAC-SHA256
//! ```
//!
//! No QUIC packet starts with a zero byte, which matters because the multicast group's port may
//! also be the port on which a node receives QUIC traffic from other nodes. All messages have the
//! same length, to prevent traffic amplification.

use ring::hmac;

const HEADER: [u8; 4] = [0x00, b'Q', b'M', 1];
const KIND_QUERY: u8 = 1;
const KIND_RESPONSE: u8 = 2;
const NONCE_OFFSET: usize = HEADER.len() + 1;
const LENGTH_OFFSET: usize = NONCE_OFFSET + NONCE_BYTES;
const ADDRESS_OFFSET: usize = LENGTH_OFFSET + 2;
/// Start of the 32-byte HMAC, which covers everything before it.
const TAG_OFFSET: usize = MESSAGE_BYTES - 32;
const MAX_ADDRESS_BYTES: usize = TAG_OFFSET - ADDRESS_OFFSET;

pub(super) const MESSAGE_BYTES: usize = 400;
pub(super) const NONCE_BYTES: usize = 16;

pub(super) type Nonce = [u8; NONCE_BYTES];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Message {
    Query(Nonce),
    /// The nonce of the query and the `host:port` of the responding core.
    Response(Nonce, String),
}

impl Message {
    /// Returns `None` if the address is too long.
    pub(super) fn encode(&self, key: &hmac::Key) -> Option<[u8; MESSAGE_BYTES]> {
        let (kind, nonce, address) = match self {
            Self::Query(nonce) => (KIND_QUERY, nonce, ""),
            Self::Response(nonce, address) => (KIND_RESPONSE, nonce, address.as_str()),
        };
        if address.len() > MAX_ADDRESS_BYTES {
            return None;
        }
        let mut bytes = [0; MESSAGE_BYTES];
        bytes[..HEADER.len()].copy_from_slice(&HEADER);
        bytes[HEADER.len()] = kind;
        bytes[NONCE_OFFSET..LENGTH_OFFSET].copy_from_slice(nonce);
        bytes[LENGTH_OFFSET..ADDRESS_OFFSET].copy_from_slice(&(address.len() as u16).to_le_bytes());
        bytes[ADDRESS_OFFSET..ADDRESS_OFFSET + address.len()].copy_from_slice(address.as_bytes());
        let tag = hmac::sign(key, &bytes[..TAG_OFFSET]);
        bytes[TAG_OFFSET..].copy_from_slice(tag.as_ref());
        Some(bytes)
    }

    /// Returns `None` if `bytes` is malformed or was not signed with `key`.
    pub(super) fn decode(bytes: &[u8], key: &hmac::Key) -> Option<Self> {
        if bytes.len() != MESSAGE_BYTES || !bytes.starts_with(&HEADER) {
            return None;
        }
        hmac::verify(key, &bytes[..TAG_OFFSET], &bytes[TAG_OFFSET..]).ok()?;
        let nonce = bytes[NONCE_OFFSET..LENGTH_OFFSET].try_into().ok()?;
        let length = u16::from_le_bytes([bytes[LENGTH_OFFSET], bytes[LENGTH_OFFSET + 1]]);
        let address = bytes[ADDRESS_OFFSET..TAG_OFFSET].get(..usize::from(length))?;
        match bytes[HEADER.len()] {
            KIND_QUERY => Some(Self::Query(nonce)),
            KIND_RESPONSE => Some(Self::Response(
                nonce,
                String::from_utf8(address.to_vec()).ok()?,
            )),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(secret: u8) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &[secret; 32])
    }

    #[test]
    fn decodes_only_intact_messages_with_the_right_key() {
        for message in [
            Message::Query([7; NONCE_BYTES]),
            Message::Response([8; NONCE_BYTES], String::from("10.0.0.1:4370")),
            Message::Response([8; NONCE_BYTES], "h".repeat(MAX_ADDRESS_BYTES)),
        ] {
            let bytes = message.encode(&key(1)).unwrap();
            assert_eq!(Message::decode(&bytes, &key(1)), Some(message));
            assert_eq!(Message::decode(&bytes, &key(2)), None);
            // Corrupt the header, kind, nonce, address length and HMAC in turn.
            for offset in [0, 4, 5, 22, 399] {
                let mut corrupted = bytes;
                corrupted[offset] ^= 1;
                assert_eq!(Message::decode(&corrupted, &key(1)), None);
            }
            assert_eq!(Message::decode(&bytes[1..], &key(1)), None);
            // QUIC packets have this bit (the fixed bit) set.
            assert_eq!(bytes[0] & 0x40, 0);
        }
        let oversized = Message::Response([0; NONCE_BYTES], "h".repeat(MAX_ADDRESS_BYTES + 1));
        assert_eq!(oversized.encode(&key(1)), None);
    }
}
