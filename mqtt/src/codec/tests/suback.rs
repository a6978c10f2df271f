//! Codec tests for SUBACK (first byte `90`) and UNSUBACK (`b0`).
//!
//! The body is a two-byte packet ID, the properties (MQTT 5 only) and one reason code per filter,
//! except that an MQTT 3 UNSUBACK has no codes. Property `1f` is the Reason String, and `26` is a
//! User Property.

use super::packets::{filter_ack, full_diagnostics};
use super::{
    ALL_VERSIONS, V3_VERSIONS, assert_rejected, assert_rejected_in_v3, assert_round_trip,
    encode_to_vec, parse_hex,
};
use crate::codec::{DecodeError, Malformed};
use crate::packet::{Packet, ReasonCodes};
use crate::reason::ReasonCode;
use crate::version::Version::V5;

const SUBACK_CODES: &[u8] = &[
    0, 1, 2, 0x80, 0x83, 0x87, 0x8f, 0x91, 0x97, 0x9e, 0xa1, 0xa2,
];
const UNSUBACK_CODES: &[u8] = &[0, 0x11, 0x80, 0x83, 0x87, 0x8f, 0x91];

fn suback(codes: &[u8]) -> Packet<'_> {
    Packet::SubAck(filter_ack(codes))
}

fn unsuback(codes: &[u8]) -> Packet<'_> {
    Packet::UnsubAck(filter_ack(codes))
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
    let mut ack = filter_ack(&[0x80]);
    ack.diagnostics = full_diagnostics();
    let body = "(000a (1f [why] 26 [k] [v]) 80)";
    assert_round_trip(V5, &format!("90 {body}"), &Packet::SubAck(ack.clone()));
    assert_round_trip(V5, &format!("b0 {body}"), &Packet::UnsubAck(ack));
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
    assert_rejected_in_v3("b0 03 0001 00", Malformed::TrailingBytes);
    assert_rejected(V5, "90 03 0001 00", Malformed::Truncated);
    assert_rejected(V5, "b0 03 0001 00", Malformed::Truncated);
    assert_rejected(V5, "b0 02 0001", Malformed::Truncated);
}

#[test]
fn reason_code_list_rejects_undefined_codes() {
    assert_eq!(ReasonCodes::new(&[0, 3]), None);
    assert_eq!(ReasonCodes::new(&[0xff]), None);
    let codes = ReasonCodes::new(&[0, 0x87]).unwrap();
    let expected = [ReasonCode::Success, ReasonCode::NotAuthorized];
    assert!(codes.iter().eq(expected));
    assert_eq!(ReasonCodes::default().iter().count(), 0);
}
