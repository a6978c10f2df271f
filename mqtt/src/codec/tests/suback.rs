//! Codec tests for SUBACK (first byte `90`) and UNSUBACK (`b0`).
//!
//! Packets are written as hex bytes, where `'text'` is literal text, `[text]` is a length-prefixed
//! MQTT string, and `(...)` is prefixed with its length as a variable byte integer.
//!
//! The body is a two-byte packet ID, the properties (MQTT 5 only) and one reason code per filter,
//! except that an MQTT 3 UNSUBACK has no codes. Property `1f` is the Reason String, and `26` is a
//! User Property.

use super::{
    ALL_VERSIONS, V3_VERSIONS, assert_rejected, assert_round_trip, encode_to_vec, id, parse_hex,
};
use crate::codec::{DecodeError, Malformed, UserProperties};
use crate::packet::{Diagnostics, Packet, ReasonCodes, SubAck, UnsubAck};
use crate::reason::ReasonCode;
use crate::version::Version::V5;

/// The reason codes that MQTT 5 allows in a SUBACK.
const SUBACK_CODES: &[u8] = &[
    0, 1, 2, 0x80, 0x83, 0x87, 0x8f, 0x91, 0x97, 0x9e, 0xa1, 0xa2,
];
/// The reason codes that MQTT 5 allows in an UNSUBACK.
const UNSUBACK_CODES: &[u8] = &[0, 0x11, 0x80, 0x83, 0x87, 0x8f, 0x91];

fn suback(codes: &[u8]) -> Packet<'_> {
    Packet::SubAck(SubAck {
        packet_id: id(10),
        reasons: ReasonCodes::new(codes).unwrap(),
        diagnostics: Diagnostics::default(),
    })
}

fn unsuback(codes: &[u8]) -> Packet<'_> {
    Packet::UnsubAck(UnsubAck {
        packet_id: id(10),
        reasons: ReasonCodes::new(codes).unwrap(),
        diagnostics: Diagnostics::default(),
    })
}

#[test]
fn v3_has_only_granted_qos_and_failure_codes() {
    for version in V3_VERSIONS {
        assert_round_trip(version, "90 06 000a 00 01 02 80", &suback(&[0, 1, 2, 0x80]));
        assert_round_trip(version, "b0 02 000a", &unsuback(&[]));
        for code in (0..=255).filter(|code| !matches!(code, 0..=2 | 0x80)) {
            let notation = format!("90 04 000a 00 {code:02x}");
            assert_rejected(version, &notation, DecodeError::ReasonCode { code });
        }
        // MQTT 5 error codes are encoded as 0x80, the only failure code of MQTT 3.
        let downgraded = encode_to_vec(version, &suback(&[0x87, 1, 0x9e]));
        assert_eq!(downgraded, parse_hex("90 05 000a 80 01 80"));
        assert_eq!(
            encode_to_vec(version, &unsuback(&[0x11])),
            parse_hex("b0 02 000a")
        );
    }
}

#[test]
fn v5_accepts_only_allowed_reason_codes() {
    assert_round_trip(
        V5,
        "90 0f 000a 00 000102 8083878f9197 9ea1a2",
        &suback(SUBACK_CODES),
    );
    assert_round_trip(
        V5,
        "b0 0a 000a 00 0011 8083878f91",
        &unsuback(UNSUBACK_CODES),
    );
    for code in 0..=255 {
        let error = DecodeError::ReasonCode { code };
        if !SUBACK_CODES.contains(&code) {
            assert_rejected(V5, &format!("90 05 000a 00 00 {code:02x}"), error);
        }
        if !UNSUBACK_CODES.contains(&code) {
            assert_rejected(V5, &format!("b0 05 000a 00 {code:02x} 00"), error);
        }
    }
}

#[test]
fn reason_string_and_user_properties_round_trip() {
    let mut property_buf = Vec::new();
    let diagnostics = Diagnostics {
        reason_string: Some("why"),
        user_properties: UserProperties::build([("k", "v")], &mut property_buf),
    };
    let reasons = ReasonCodes::new(&[0x80]).unwrap();
    let packet_id = id(1);
    let packet = Packet::SubAck(SubAck {
        packet_id,
        reasons,
        diagnostics,
    });
    assert_round_trip(V5, "90 (0001 (1f [why] 26 [k] [v]) 80)", &packet);
    let packet = Packet::UnsubAck(UnsubAck {
        packet_id,
        reasons,
        diagnostics,
    });
    assert_round_trip(V5, "b0 (0001 (1f [why] 26 [k] [v]) 80)", &packet);
}

#[test]
fn rejects_zero_packet_id_and_wrong_length() {
    for version in ALL_VERSIONS {
        assert_rejected(version, "90 02 0000", Malformed::PacketIdZero);
        assert_rejected(version, "b0 02 0000", Malformed::PacketIdZero);
        assert_rejected(version, "90 01 00", Malformed::Truncated);
        assert_rejected(version, "b0 00", Malformed::Truncated);
        assert_rejected(version, "90 02 0001", Malformed::Truncated);
    }
    for version in V3_VERSIONS {
        assert_rejected(version, "b0 03 0001 00", Malformed::TrailingBytes);
    }
    assert_rejected(V5, "90 03 0001 00", Malformed::Truncated);
    assert_rejected(V5, "b0 03 0001 00", Malformed::Truncated);
    assert_rejected(V5, "b0 02 0001", Malformed::Truncated);
}

#[test]
fn reason_code_list_rejects_undefined_codes() {
    assert_eq!(ReasonCodes::new(&[0, 3]), None);
    assert_eq!(ReasonCodes::new(&[0xff]), None);
    let codes = ReasonCodes::new(&[0, 0x87]).unwrap();
    assert!(
        codes
            .iter()
            .eq([ReasonCode::Success, ReasonCode::NotAuthorized])
    );
    assert_eq!(ReasonCodes::default().iter().count(), 0);
}
