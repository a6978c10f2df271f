//! Codec tests for the first byte of the fixed header: the packet type and its flags. Also
//! covers the ping packets, which are only a fixed header, and the names of packet types.
//!
//! The high four bits of the first byte are the type, from 1 (CONNECT) to f (AUTH), and the low
//! four are the flags.

use super::{ALL_VERSIONS, assert_rejected, decode_one, encode_to_vec, parse_hex};
use crate::codec::frame::Frame;
use crate::codec::{DecodeError, Malformed, decode_connect};
use crate::packet::Packet;
use crate::reason::ReasonCode;
use crate::version::Version;

/// Whether the byte is a valid combination of packet type and flags (MQTT 3.1.1, Table 2.2; MQTT 5,
/// Table 2-2).
fn is_valid_first_byte(version: Version, first_byte: u8) -> bool {
    match first_byte {
        // Outside PUBLISH the flags are fixed: 2 for PUBREL, SUBSCRIBE and UNSUBSCRIBE, else 0.
        0x10 | 0x20 | 0x40 | 0x50 | 0x62 | 0x70 | 0x82 | 0x90 | 0xa2 | 0xb0 => true,
        0xc0 | 0xd0 | 0xe0 => true,
        0xf0 => version == Version::V5,
        // PUBLISH: QoS 3 is invalid, and so is DUP with QoS 0.
        0x30..=0x3f => !matches!(first_byte & 0x0f, 0x6 | 0x7 | 0x8 | 0x9 | 0xe | 0xf),
        // MQTT 3.1 also sets DUP on a retransmitted PUBREL, SUBSCRIBE or UNSUBSCRIBE.
        0x6a | 0x8a | 0xaa => version == Version::V3_1,
        _ => false,
    }
}

/// Whether the error is about the type or the flags. `AuthInVersion3` is an AUTH packet before
/// MQTT 5, and `DuplicateQoS0` is a PUBLISH with the DUP flag at QoS 0.
fn is_first_byte_error(error: DecodeError) -> bool {
    matches!(
        error,
        DecodeError::AuthInVersion3 { .. }
            | DecodeError::Malformed(
                Malformed::ReservedType
                    | Malformed::Flags
                    | Malformed::QoS
                    | Malformed::DuplicateQoS0,
            )
    )
}

#[test]
fn only_valid_first_bytes_are_accepted() {
    for version in ALL_VERSIONS {
        for first_byte in 0..=255 {
            let packet = [first_byte, 0];
            // The empty body is invalid for most packet types, so the first byte counts as accepted
            // unless the error is about that byte.
            let accepted = match decode_one(version, &packet) {
                Ok(_) => true,
                Err(error) => !is_first_byte_error(error),
            };
            assert_eq!(
                accepted,
                is_valid_first_byte(version, first_byte),
                "{version}: {first_byte:02x}"
            );
        }
    }
}

#[test]
fn invalid_first_byte_reports_specific_error() {
    for version in ALL_VERSIONS {
        assert_rejected(version, "00 00", Malformed::ReservedType);
        assert_rejected(version, "11 00", Malformed::Flags);
        assert_rejected(version, "60 02 0001", Malformed::Flags);
        assert_rejected(version, "80 06 0001 [a] 00", Malformed::Flags);
        assert_rejected(version, "a0 05 0001 [a]", Malformed::Flags);
        assert_rejected(version, "c1 00", Malformed::Flags);
        assert_rejected(version, "e8 00", Malformed::Flags);
        assert_rejected(version, "36 05 [a] 0001", Malformed::QoS);
        assert_rejected(version, "38 03 [a]", Malformed::DuplicateQoS0);
    }
    // Protocol levels 3 and 4 are MQTT 3.1 and 3.1.1, which have no AUTH packet (0xf0).
    for level in [3, 4] {
        let version = ALL_VERSIONS[usize::from(level) - 3];
        let error = DecodeError::AuthInVersion3 { level };
        assert_rejected(version, "f0 00", error);
        assert_eq!(error.reason(), ReasonCode::ProtocolError);
    }
    // Only MQTT 3.1 allows DUP on PUBREL and SUBSCRIBE.
    assert_rejected(Version::V3_1_1, "6a 02 0001", Malformed::Flags);
    assert_rejected(Version::V5, "8a 06 0001 [a] 00", Malformed::Flags);
}

#[test]
fn ping_packets_have_empty_body() {
    for version in ALL_VERSIONS {
        assert_eq!(decode_one(version, &[0xc0, 0]), Ok(Packet::PingReq));
        assert_eq!(decode_one(version, &[0xd0, 0]), Ok(Packet::PingResp));
        assert_eq!(encode_to_vec(version, &Packet::PingReq), [0xc0, 0]);
        assert_eq!(encode_to_vec(version, &Packet::PingResp), [0xd0, 0]);
        assert_rejected(version, "c0 01 00", Malformed::TrailingBytes);
        assert_rejected(version, "d0 01 00", Malformed::TrailingBytes);
    }
}

#[test]
fn first_packet_must_be_connect() {
    for first_byte in 0..=255 {
        let error = match first_byte {
            // A valid CONNECT first byte: decoding gets as far as the empty body.
            0x10 => DecodeError::Malformed(Malformed::Truncated),
            0x00..=0x0f => Malformed::ReservedType.into(),
            0x11..=0x1f => Malformed::Flags.into(),
            _ => DecodeError::NotConnect,
        };
        let frame = Frame {
            first_byte,
            body: &[],
        };
        assert_eq!(decode_connect(frame), Err(error), "{first_byte:02x}");
    }
    assert_eq!(DecodeError::NotConnect.reason(), ReasonCode::ProtocolError);
}

#[test]
fn packet_names_match_the_standard() {
    let names = [
        ("30 03 [a]", "PUBLISH"),
        ("40 02 0001", "PUBACK"),
        ("50 02 0001", "PUBREC"),
        ("62 02 0001", "PUBREL"),
        ("70 02 0001", "PUBCOMP"),
        ("c0 00", "PINGREQ"),
        ("d0 00", "PINGRESP"),
        ("e0 00", "DISCONNECT"),
    ];
    for (notation, name) in names {
        let bytes = parse_hex(notation);
        let packet = decode_one(Version::V3_1_1, &bytes).unwrap();
        assert_eq!(packet.name(), name);
    }
}
