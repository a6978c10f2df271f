//! Conformance tests for the MQTT 3.1, 3.1.1 and 5 codec, and their shared helpers.
//!
//! Most submodules test one packet type with tables of bytes and the expected packet or error.
//! `frame`, `fixed_header`, `properties` and `size_limit` cover rules common to all packets.
//! `roundtrip` has property tests built on the generators in `arbitrary`, and the `mqttbytes_*`
//! modules compare the codec with the `mqttbytes` crate.
//!
//! Packets are written as hex bytes, where `'text'` is literal text, `[text]` is a length-prefixed
//! MQTT string, and `(...)` is prefixed with its length as a variable byte integer.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod acknowledgement;
pub(crate) mod arbitrary;
mod auth;
mod connack;
mod connect;
mod disconnect;
mod error;
mod fixed_header;
mod frame;
mod mqttbytes_defects;
mod mqttbytes_v3;
mod mqttbytes_v5;
pub(crate) mod packets;
mod properties;
mod publish;
mod publish_head;
mod roundtrip;
mod size_limit;
mod suback;
mod subscribe;

use super::frame::{Split, split};
use super::{DecodeError, decode, encode};
use crate::packet::Packet;
use crate::version::Version;

const ALL_VERSIONS: [Version; 3] = [Version::V3_1, Version::V3_1_1, Version::V5];
const V3_VERSIONS: [Version; 2] = [Version::V3_1, Version::V3_1_1];

/// Converts the hex notation described in the module documentation to bytes.
fn parse_hex(notation: &str) -> Vec<u8> {
    // One buffer for the whole input, plus one for each unclosed parenthesis.
    let mut groups = vec![Vec::new()];
    let mut chars = notation.chars();
    while let Some(character) = chars.next() {
        let text_until = |end, chars: &mut std::str::Chars<'_>| -> String {
            chars.by_ref().take_while(|next| *next != end).collect()
        };
        let current = groups.last_mut().unwrap();
        match character {
            ' ' => {}
            '\'' => current.extend_from_slice(text_until('\'', &mut chars).as_bytes()),
            '[' => {
                let text = text_until(']', &mut chars);
                current.extend_from_slice(&u16::try_from(text.len()).unwrap().to_be_bytes());
                current.extend_from_slice(text.as_bytes());
            }
            '(' => groups.push(Vec::new()),
            ')' => {
                let inner = groups.pop().unwrap();
                let current = groups.last_mut().unwrap();
                current.extend_from_slice(&encode_varint(inner.len()));
                current.extend_from_slice(&inner);
            }
            high_digit => {
                let low_digit = chars.next().unwrap();
                let byte = high_digit.to_digit(16).unwrap() << 4 | low_digit.to_digit(16).unwrap();
                current.push(u8::try_from(byte).unwrap());
            }
        }
    }
    assert_eq!(groups.len(), 1, "unclosed parenthesis in {notation}");
    groups.remove(0)
}

/// Encodes a variable byte integer. Deliberately independent of the codec under test.
fn encode_varint(mut value: usize) -> Vec<u8> {
    let mut out = Vec::new();
    while value >= 128 {
        out.push(128 + u8::try_from(value % 128).unwrap());
        value /= 128;
    }
    out.push(u8::try_from(value).unwrap());
    out
}

/// Decodes `bytes`, which must hold exactly one packet.
pub(crate) fn decode_one(version: Version, bytes: &[u8]) -> Result<Packet<'_>, DecodeError> {
    match split(bytes, usize::MAX)? {
        Split::Complete {
            frame,
            len: frame_len,
        } if frame_len == bytes.len() => decode(version, frame),
        other => panic!("{bytes:02x?} is not exactly one packet: {other:?}"),
    }
}

fn encode_to_vec(version: Version, packet: &Packet<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    encode(version, packet, &mut out);
    out
}

/// Asserts that `notation` decodes to `packet` and that `packet` encodes to the same bytes.
#[track_caller]
fn assert_round_trip(version: Version, notation: &str, packet: &Packet<'_>) {
    assert_decodes_to(version, notation, packet);
    assert_eq!(
        encode_to_vec(version, packet),
        parse_hex(notation),
        "{version}: encoding of {notation}"
    );
}

/// Asserts only that `notation` decodes to `packet`, for valid forms that the encoder does not
/// produce.
#[track_caller]
fn assert_decodes_to(version: Version, notation: &str, packet: &Packet<'_>) {
    let bytes = parse_hex(notation);
    let decoded = decode_one(version, &bytes);
    assert_eq!(decoded.as_ref(), Ok(packet), "{version}: {notation}");
}

#[track_caller]
fn assert_accepted(version: Version, notation: &str) {
    let error = decode_one(version, &parse_hex(notation)).err();
    assert_eq!(error, None, "{version}: {notation}");
}

#[track_caller]
fn assert_rejected_in_v3(notation: &str, expected: impl Into<DecodeError> + Copy) {
    for version in V3_VERSIONS {
        assert_rejected(version, notation, expected);
    }
}

#[track_caller]
fn assert_rejected(version: Version, notation: &str, expected: impl Into<DecodeError>) {
    let bytes = parse_hex(notation);
    let decoded = decode_one(version, &bytes);
    assert_eq!(decoded, Err(expected.into()), "{version}: {notation}");
}

#[test]
fn hex_notation_parses_to_expected_bytes() {
    assert_eq!(parse_hex("01 fF 'a b' [ü] (02 (03))"), {
        [1, 0xff, b'a', b' ', b'b', 0, 2, 0xc3, 0xbc, 3, 2, 1, 3]
    });
    let long = format!("('{}')", "x".repeat(200));
    assert_eq!(&parse_hex(&long)[..3], [0xc8, 0x01, b'x']);
}
