//! Codec tests for PUBACK, PUBREC, PUBREL and PUBCOMP, which share one layout.
//!
//! The body is a two-byte packet ID, which MQTT 5 may follow with a reason code and then
//! properties. Property `1f` is the Reason String, and `26` is a User Property.

use super::packets::{full_diagnostics, id};
use super::{
    ALL_VERSIONS, V3_VERSIONS, assert_accepted, assert_decodes_to, assert_rejected,
    assert_rejected_in_v3, assert_round_trip, encode_to_vec, parse_hex,
};
use crate::codec::{DecodeError, Malformed};
use crate::packet::{Acknowledgement, Packet};
use crate::reason::ReasonCode;
use crate::version::Version::V5;

type PacketConstructor = for<'a> fn(Acknowledgement<'a>) -> Packet<'a>;

const PUBACK_PUBREC_CODES: &[u8] = &[0x00, 0x10, 0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99];
const PUBREL_PUBCOMP_CODES: &[u8] = &[0x00, 0x92];

/// The first byte, constructor and allowed reason codes of each packet type.
const ACK_TYPES: [(&str, PacketConstructor, &[u8]); 4] = [
    ("40", |ack| Packet::PubAck(ack), PUBACK_PUBREC_CODES),
    ("50", |ack| Packet::PubRec(ack), PUBACK_PUBREC_CODES),
    ("62", |ack| Packet::PubRel(ack), PUBREL_PUBCOMP_CODES),
    ("70", |ack| Packet::PubComp(ack), PUBREL_PUBCOMP_CODES),
];

#[test]
fn packet_id_alone_means_success() {
    for (first_byte, to_packet, _) in ACK_TYPES {
        let success = to_packet(Acknowledgement::new(id(0x1234), ReasonCode::Success));
        for version in ALL_VERSIONS {
            assert_round_trip(version, &format!("{first_byte} 02 1234"), &success);
            for (rest, error) in [
                ("02 0000", Malformed::PacketIdZero),
                ("01 12", Malformed::Truncated),
                ("00", Malformed::Truncated),
            ] {
                assert_rejected(version, &format!("{first_byte} {rest}"), error);
            }
        }
        assert_decodes_to(V5, &format!("{first_byte} 03 1234 00"), &success);
        assert_decodes_to(V5, &format!("{first_byte} 04 1234 00 00"), &success);
        let longer = format!("{first_byte} 03 1234 00");
        assert_rejected_in_v3(&longer, Malformed::TrailingBytes);
    }
}

#[test]
fn only_allowed_reason_codes_decode() {
    for (first_byte, to_packet, codes) in ACK_TYPES {
        for code in 0..=255 {
            let notation = format!("{first_byte} 03 0001 {code:02x}");
            if !codes.contains(&code) {
                assert_rejected(V5, &notation, DecodeError::ReasonCode { code });
                continue;
            }
            let reason = ReasonCode::from_byte(code).unwrap();
            let ack = to_packet(Acknowledgement::new(id(1), reason));
            match reason {
                // The encoder omits a Success code, so this form does not round-trip.
                ReasonCode::Success => assert_decodes_to(V5, &notation, &ack),
                _ => assert_round_trip(V5, &notation, &ack),
            }
        }
    }
}

#[test]
fn reason_string_and_user_properties_round_trip() {
    for (first_byte, to_packet, codes) in ACK_TYPES {
        for code in codes {
            let ack = Acknowledgement {
                packet_id: id(65_535),
                reason: ReasonCode::from_byte(*code).unwrap(),
                diagnostics: full_diagnostics(),
            };
            let notation = format!("{first_byte} (ffff {code:02x} (1f [why] 26 [k] [v]))");
            assert_round_trip(V5, &notation, &to_packet(ack));
        }
    }
}

#[test]
fn v3_omits_reason_code_and_properties() {
    for (first_byte, to_packet, codes) in ACK_TYPES {
        let reason = ReasonCode::from_byte(*codes.last().unwrap()).unwrap();
        let mut ack = Acknowledgement::new(id(1), reason);
        ack.diagnostics.reason_string = Some("why");
        for version in V3_VERSIONS {
            let encoded = encode_to_vec(version, &to_packet(ack.clone()));
            assert_eq!(encoded, parse_hex(&format!("{first_byte} 02 0001")));
        }
    }
}

#[test]
fn v5_rejects_malformed_body() {
    for (first_byte, _, _) in ACK_TYPES {
        for (properties, error) in [
            ("01", Malformed::Truncated),
            ("00 00", Malformed::TrailingBytes),
            ("(1f [a]) 00", Malformed::TrailingBytes),
            ("(1f 0001 00)", Malformed::Nul),
        ] {
            assert_rejected(V5, &format!("{first_byte} (0001 00 {properties})"), error);
        }
        assert_accepted(V5, &format!("{first_byte} (0001 00 (1f []))"));
    }
}
