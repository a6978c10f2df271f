//! Codec tests for CONNACK: MQTT 3 return codes, MQTT 5 reason codes and properties, and the
//! Session Present flag.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;

use super::packets::full_diagnostics;
use super::{
    ALL_VERSIONS, V3_VERSIONS, assert_decodes_to, assert_rejected, assert_round_trip, encode_to_vec,
};
use crate::codec::{DecodeError, Malformed};
use crate::packet::{ConnAck, Packet, ServerCapabilities};
use crate::reason::ReasonCode;
use crate::version::Version::{V3_1, V3_1_1, V5};

#[test]
fn v3_return_codes_round_trip() {
    let table = [
        ("20 02 00 00", ReasonCode::Success),
        ("20 02 00 01", ReasonCode::UnsupportedProtocolVersion),
        ("20 02 00 02", ReasonCode::ClientIdentifierNotValid),
        ("20 02 00 03", ReasonCode::ServerUnavailable),
        ("20 02 00 04", ReasonCode::BadUserNameOrPassword),
        ("20 02 00 05", ReasonCode::NotAuthorized),
    ];
    for version in V3_VERSIONS {
        for (notation, reason) in table {
            assert_round_trip(version, notation, &Packet::ConnAck(ConnAck::new(reason)));
        }
        assert_rejected(version, "20 02 00 06", Malformed::ReturnCode);
        assert_rejected(version, "20 02 00 80", Malformed::ReturnCode);
    }
}

#[test]
fn v5_accepts_only_connack_reason_codes() {
    // The Connect Reason Codes of MQTT 5 (3.2.2.2): these, and the two ranges below.
    let other_codes = [0x00_u8, 0x8c, 0x90, 0x95, 0x97, 0x9f];
    let is_allowed =
        |code| other_codes.contains(&code) || matches!(code, 0x80..=0x8a | 0x99..=0x9d);
    for code in 0..=255 {
        let notation = format!("20 03 00 {code:02x} 00");
        match (is_allowed(code), ReasonCode::from_byte(code)) {
            (true, Some(reason)) => {
                assert_round_trip(V5, &notation, &Packet::ConnAck(ConnAck::new(reason)));
            }
            _ => assert_rejected(V5, &notation, DecodeError::ReasonCode { code }),
        }
    }
}

#[test]
fn v5_reason_maps_to_closest_v3_return_code() {
    let table = [
        (ReasonCode::NotAuthorized, 5),
        (ReasonCode::Banned, 5),
        (ReasonCode::BadAuthenticationMethod, 5),
        (ReasonCode::ServerBusy, 3),
        (ReasonCode::QuotaExceeded, 3),
        (ReasonCode::UseAnotherServer, 3),
    ];
    for version in V3_VERSIONS {
        for (reason, code) in table {
            let refusal = Packet::ConnAck(ConnAck::new(reason));
            let encoded = encode_to_vec(version, &refusal);
            assert_eq!(encoded, [0x20, 2, 0, code], "{reason}");
        }
    }
}

#[test]
fn session_present_requires_success_and_v3_1_1_or_later() {
    let present = Packet::ConnAck(ConnAck {
        session_present: true,
        ..ConnAck::new(ReasonCode::Success)
    });
    assert_round_trip(V3_1_1, "20 02 01 00", &present);
    assert_round_trip(V5, "20 03 01 00 00", &present);
    // MQTT 3.1 has no Session Present flag.
    assert_eq!(encode_to_vec(V3_1, &present), [0x20, 2, 0, 0]);
    assert_rejected(V3_1, "20 02 01 00", Malformed::ReservedBits);

    // A refusal must not have the flag set: decoding rejects it, and encoding clears it.
    assert_rejected(V3_1_1, "20 02 01 05", Malformed::ReservedBits);
    assert_rejected(V5, "20 03 01 87 00", Malformed::ReservedBits);
    let refusal = Packet::ConnAck(ConnAck {
        session_present: true,
        ..ConnAck::new(ReasonCode::NotAuthorized)
    });
    assert_eq!(encode_to_vec(V3_1_1, &refusal), [0x20, 2, 0, 5]);
    assert_eq!(encode_to_vec(V5, &refusal), [0x20, 3, 0, 0x87, 0]);
    // The other bits of the flags byte are reserved.
    assert_rejected(V3_1_1, "20 02 02 00", Malformed::ReservedBits);
    assert_rejected(V5, "20 03 80 00 00", Malformed::ReservedBits);
}

#[test]
fn v5_all_properties_round_trip() {
    let connack = ConnAck {
        session_present: true,
        reason: ReasonCode::Success,
        capabilities: ServerCapabilities {
            session_expiry_s: Some(0),
            receive_maximum: NonZeroU16::new(2),
            maximum_qos: QoS::AtLeastOnce,
            retain_available: false,
            maximum_packet_size: NonZeroU32::new(3),
            assigned_client_id: Some("id"),
            topic_alias_maximum: 4,
            wildcard_subscriptions: false,
            subscription_ids: false,
            shared_subscriptions: false,
            server_keep_alive_s: Some(5),
            response_information: Some("i"),
            server_reference: Some("s"),
            auth_method: Some("m"),
            auth_data: Some(&[6]),
        },
        diagnostics: full_diagnostics(),
    };
    // Each property is an identifier and a value, in the order of the fields above.
    let properties = "11 00000000 21 0002 24 01 25 00 27 00000003 12 [id] 22 0004 \
        28 00 29 00 2a 00 13 0005 1a [i] 1c [s] 15 [m] 16 0001 06 1f [why] 26 [k] [v]";
    let notation = format!("20 (01 00 ({properties}))");
    assert_round_trip(V5, &notation, &Packet::ConnAck(connack));
}

#[test]
fn explicit_default_properties_equal_omitted_ones() {
    let success = Packet::ConnAck(ConnAck::new(ReasonCode::Success));
    // Retain (25), wildcards (28), subscription identifiers (29) and shared subscriptions (2a) are
    // available, and Topic Alias Maximum (22) is 0.
    let notation = "20 (00 00 (25 01 22 0000 28 01 29 01 2a 01))";
    assert_decodes_to(V5, notation, &success);
    // Maximum QoS (24) defaults to 2, so a value of 0 must be written.
    let mut at_most_once = ConnAck::new(ReasonCode::Success);
    at_most_once.capabilities.maximum_qos = QoS::AtMostOnce;
    assert_round_trip(V5, "20 (00 00 (24 00))", &Packet::ConnAck(at_most_once));
}

#[test]
fn rejects_truncated_body_and_trailing_bytes() {
    for version in ALL_VERSIONS {
        assert_rejected(version, "20 00", Malformed::Truncated);
        assert_rejected(version, "20 01 00", Malformed::Truncated);
    }
    assert_rejected(V5, "20 02 00 00", Malformed::Truncated);
    assert_rejected(V3_1_1, "20 03 00 00 00", Malformed::TrailingBytes);
    assert_rejected(V5, "20 04 00 00 00 00", Malformed::TrailingBytes);
    assert_rejected(V5, "20 03 00 00 01", Malformed::Truncated);
}
