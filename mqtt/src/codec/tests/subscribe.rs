//! Codec tests for SUBSCRIBE (first byte `82`) and UNSUBSCRIBE (`a2`).
//!
//! Property `0b` is the Subscription Identifier, and `26` is a User Property.
//!
//! The body is the packet ID, the properties (MQTT 5 only) and the topic filters. In a SUBSCRIBE,
//! each filter is followed by its options byte.

use std::num::NonZeroU32;

use quorate_model::retained::QoS;

use super::packets::{subscribe, unsubscribe, user_properties};
use super::{
    ALL_VERSIONS, V3_VERSIONS, assert_accepted, assert_rejected, assert_rejected_in_v3,
    assert_round_trip, decode_one, encode_to_vec, parse_hex,
};
use crate::codec::{DecodeError, Malformed};
use crate::packet::{Packet, RetainHandling, Subscribe, SubscriptionOptions};
use crate::version::Version::{self, V5};

#[test]
fn v3_requested_qos_round_trips() {
    let with_qos = SubscriptionOptions::from_qos;
    let requests = [
        ("a/b", with_qos(QoS::AtMostOnce)),
        ("+", with_qos(QoS::AtLeastOnce)),
        ("#", with_qos(QoS::ExactlyOnce)),
    ];
    for version in V3_VERSIONS {
        let subscribe = subscribe(version, &requests);
        let notation = "82 10 000a 0003 612f62 00 0001 2b 01 0001 23 02";
        assert_round_trip(version, notation, &Packet::Subscribe(subscribe));
    }
}

#[test]
fn v5_options_and_properties_round_trip() {
    let options = SubscriptionOptions {
        qos: QoS::AtLeastOnce,
        no_local: true,
        retain_as_published: true,
        retain_handling: RetainHandling::Never,
    };
    let subscribe = Subscribe {
        // The largest variable byte integer, encoded as `ffffff7f`.
        subscription_id: NonZeroU32::new(268_435_455),
        user_properties: user_properties(&[("k", "v")]),
        ..subscribe(V5, &[("a", options), ("$share/g/#", options)])
    };
    // `2d` is the Subscription Options byte that encodes `options`.
    let notation = "82 (000a (0b ffffff7f 26 [k] [v]) [a] 2d [$share/g/#] 2d)";
    assert_round_trip(V5, notation, &Packet::Subscribe(subscribe));
}

#[test]
fn every_options_byte_round_trips_or_is_rejected() {
    let options_to_byte = |options: SubscriptionOptions| {
        let handling = match options.retain_handling {
            RetainHandling::Always => 0,
            RetainHandling::IfNew => 0x10,
            RetainHandling::Never => 0x20,
        };
        let no_local = u8::from(options.no_local) * 4;
        options.qos as u8 + no_local + u8::from(options.retain_as_published) * 8 + handling
    };
    for byte in 0..=255_u8 {
        let notation = format!("82 (0001 () [a] {byte:02x})");
        // Bits 6 and 7 are reserved, bits 0 and 1 are the QoS, and bits 4 and 5 are Retain
        // Handling.
        if byte & 0xc0 != 0 {
            assert_rejected(V5, &notation, Malformed::ReservedBits);
        } else if byte & 3 == 3 {
            assert_rejected(V5, &notation, DecodeError::RequestedQoS);
        } else if byte & 0x30 == 0x30 {
            assert_rejected(V5, &notation, DecodeError::RetainHandling);
        } else {
            let bytes = parse_hex(&notation);
            let Ok(Packet::Subscribe(subscribe)) = decode_one(V5, &bytes) else {
                panic!("{byte:02x}");
            };
            let request = subscribe.requests.iter().next().unwrap();
            assert_eq!(options_to_byte(request.options), byte);
            assert_eq!(encode_to_vec(V5, &Packet::Subscribe(subscribe)), bytes);
        }
        for version in V3_VERSIONS {
            let notation = format!("82 (0001 [a] {byte:02x})");
            match byte {
                0..=2 => assert_accepted(version, &notation),
                // QoS 3 makes the packet malformed in MQTT 3, but is a Protocol Error in MQTT 5.
                3 => assert_rejected(version, &notation, Malformed::QoS),
                _ => assert_rejected(version, &notation, Malformed::ReservedBits),
            }
        }
    }
}

#[test]
fn options_of_every_filter_are_validated() {
    assert_rejected(V5, "82 (0001 () [a] 00 [b] 40)", Malformed::ReservedBits);
    assert_rejected(
        V5,
        "82 (0001 () [a] 00 [b] 30 [c] 00)",
        DecodeError::RetainHandling,
    );
    assert_rejected_in_v3("82 (0001 [a] 00 [b] 04)", Malformed::ReservedBits);
}

#[test]
fn subscription_id_must_be_nonzero_and_appear_at_most_once() {
    for (properties, error) in [
        ("0b 00", DecodeError::PropertyValue { id: 0x0b, value: 0 }),
        ("0b 01 0b 01", DecodeError::DuplicateProperty { id: 0x0b }),
        ("0b 80", Malformed::Truncated.into()),
        ("0b 8000", Malformed::VariableInteger.into()),
        ("0b ffffffff01", Malformed::VariableInteger.into()),
    ] {
        assert_rejected(V5, &format!("82 (0001 ({properties}) [a] 00)"), error);
    }
}

#[test]
fn at_least_one_filter_is_required() {
    for first_byte in ["82", "a2"] {
        let packet = |body: &str| format!("{first_byte} ({body})");
        assert_rejected_in_v3(&packet("0001"), DecodeError::NoFilter);
        assert_rejected(V5, &packet("0001 ()"), DecodeError::NoFilter);
        assert_rejected(V5, &packet("0001"), Malformed::Truncated);
    }
}

#[test]
fn rejects_zero_packet_id_and_truncated_body() {
    for version in ALL_VERSIONS {
        assert_rejected(version, "82 (0000 () [a] 00)", Malformed::PacketIdZero);
        assert_rejected(version, "a2 (0000 () [a])", Malformed::PacketIdZero);
        assert_rejected(version, "82 (00)", Malformed::Truncated);
        assert_rejected(version, "a2 ()", Malformed::Truncated);
    }
    assert_rejected_in_v3("82 (0001 [a])", Malformed::Truncated);
    assert_rejected_in_v3("82 (0001 [a] 00 00)", Malformed::Truncated);
    assert_rejected_in_v3("82 (0001 [a] 00 0002 'b')", Malformed::Truncated);
    assert_rejected_in_v3("a2 (0001 [a] 00)", Malformed::Truncated);
    assert_rejected_in_v3("a2 (0001 0002 'b')", Malformed::Truncated);
    assert_rejected(V5, "82 (0001 () [a])", Malformed::Truncated);
    assert_rejected(V5, "a2 (0001 () [a] 00)", Malformed::Truncated);
}

#[test]
fn filters_must_be_utf8_without_nul() {
    let invalid_strings = [
        ("0001 00", Malformed::Nul),
        ("0002 'a' ff", Malformed::Utf8),
        // The surrogate U+D800, which UTF-8 forbids.
        ("0003 eda080", Malformed::Utf8),
    ];
    for (text, error) in invalid_strings {
        assert_rejected_in_v3(&format!("82 (0001 [a] 00 {text} 00)"), error);
        assert_rejected_in_v3(&format!("a2 (0001 [a] {text})"), error);
        assert_rejected(V5, &format!("82 (0001 () {text} 00)"), error);
        assert_rejected(V5, &format!("a2 (0001 () {text} [a])"), error);
        assert_rejected(V5, &format!("82 (0001 (26 {text} []) [a] 00)"), error);
        assert_rejected(V5, &format!("a2 (0001 (26 [] {text}) [a])"), error);
    }
}

/// Topic filter syntax is validated by the session, not by the codec.
#[test]
fn codec_accepts_invalid_filter_syntax() {
    for filter in ["", "a/#/b", "a+", "$share//f", "##"] {
        let notation = format!("82 (0001 () [{filter}] 00)");
        let bytes = parse_hex(&notation);
        let Ok(Packet::Subscribe(subscribe)) = decode_one(V5, &bytes) else {
            panic!("filter {filter} failed to decode");
        };
        let filters = subscribe.requests.iter().map(|request| request.filter);
        assert!(filters.eq([filter]), "{filter}");
    }
}

#[test]
fn unsubscribe_round_trips_in_every_version() {
    let mut unsubscribe = unsubscribe(&["a/b", "", "#"]);
    assert!(unsubscribe.filters.iter().eq(["a/b", "", "#"]));
    let packet = Packet::Unsubscribe(unsubscribe.clone());
    for version in V3_VERSIONS {
        assert_round_trip(version, "a2 0c 000a 0003 612f62 0000 0001 23", &packet);
    }
    assert_round_trip(V5, "a2 0d 000a 00 0003 612f62 0000 0001 23", &packet);
    unsubscribe.user_properties = user_properties(&[("k", "v"), ("k", "w")]);
    let notation = "a2 (000a (26 [k] [v] 26 [k] [w]) [a/b] [] [#])";
    assert_round_trip(V5, notation, &Packet::Unsubscribe(unsubscribe));
}

#[test]
fn only_v3_1_allows_dup_on_retransmissions() {
    // SUBSCRIBE, UNSUBSCRIBE and PUBREL, each without and with the DUP flag.
    for (original, with_dup) in [
        ("82 (0001 [a] 01)", "8a (0001 [a] 01)"),
        ("a2 (0001 [a])", "aa (0001 [a])"),
        ("62 (0001)", "6a (0001)"),
    ] {
        let original = parse_hex(original);
        let with_dup = parse_hex(with_dup);
        let original = decode_one(Version::V3_1, &original).unwrap();
        assert_eq!(decode_one(Version::V3_1, &with_dup), Ok(original));
        let error = Err(Malformed::Flags.into());
        assert_eq!(decode_one(Version::V3_1_1, &with_dup), error);
    }
}
