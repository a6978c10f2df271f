//! Codec tests for DISCONNECT, which is empty in MQTT 3 and may carry a reason code and properties
//! in MQTT 5.

use super::packets::user_properties;
use super::{
    ALL_VERSIONS, V3_VERSIONS, assert_decodes_to, assert_rejected, assert_round_trip, encode_to_vec,
};
use crate::codec::{DecodeError, Malformed};
use crate::packet::{Diagnostics, Disconnect, Packet};
use crate::reason::ReasonCode;
use crate::version::Version::V5;

#[test]
fn normal_disconnect_is_empty_in_every_version() {
    let normal = Packet::Disconnect(Disconnect::new(ReasonCode::Success));
    for version in ALL_VERSIONS {
        assert_round_trip(version, "e0 00", &normal);
    }
    assert_decodes_to(V5, "e0 01 00", &normal);
    assert_decodes_to(V5, "e0 02 00 00", &normal);
    for version in V3_VERSIONS {
        assert_rejected(version, "e0 01 00", Malformed::TrailingBytes);
        let with_reason = Packet::Disconnect(Disconnect::new(ReasonCode::ServerBusy));
        assert_eq!(encode_to_vec(version, &with_reason), [0xe0, 0]);
    }
}

/// The allowed codes are those in MQTT 5 Table 3-10, plus 0x8C, which Table 2-6 also lists for
/// DISCONNECT.
#[test]
fn only_allowed_reason_codes_decode() {
    let is_allowed =
        |code| matches!(code, 0x00 | 0x04 | 0x80..=0x83 | 0x87 | 0x89 | 0x8b..=0x90 | 0x93..=0xa2);
    for code in 0..=255 {
        let notation = format!("e0 01 {code:02x}");
        if !is_allowed(code) {
            assert_rejected(V5, &notation, DecodeError::ReasonCode { code });
        } else if code != 0 {
            let reason = ReasonCode::from_byte(code).unwrap();
            assert_round_trip(V5, &notation, &Packet::Disconnect(Disconnect::new(reason)));
        }
    }
}

#[test]
fn v5_all_properties_round_trip() {
    let disconnect = Disconnect {
        reason: ReasonCode::DisconnectWithWill,
        session_expiry_s: Some(60),
        server_reference: Some("s"),
        diagnostics: Diagnostics {
            reason_string: Some(""),
            user_properties: user_properties(&[("k", "v")]),
        },
    };
    // Property identifiers: 11 Session Expiry Interval, 1c Server Reference, 1f Reason String, 26
    // User Property.
    let notation = "e0 (04 (11 0000003c 1c [s] 1f [] 26 [k] [v]))";
    assert_round_trip(V5, notation, &Packet::Disconnect(disconnect));
    let expiry_only = Disconnect {
        session_expiry_s: Some(0),
        ..Disconnect::new(ReasonCode::Success)
    };
    let notation = "e0 (00 (11 00000000))";
    assert_round_trip(V5, notation, &Packet::Disconnect(expiry_only));
    let reference_only = Disconnect {
        server_reference: Some("x"),
        ..Disconnect::new(ReasonCode::Success)
    };
    assert_round_trip(V5, "e0 (00 (1c [x]))", &Packet::Disconnect(reference_only));
}

#[test]
fn rejects_truncated_body_and_trailing_bytes() {
    assert_rejected(V5, "e0 02 00 01", Malformed::Truncated);
    assert_rejected(V5, "e0 03 00 00 00", Malformed::TrailingBytes);
    assert_rejected(V5, "e0 (00 (11 0000))", Malformed::Truncated);
}
