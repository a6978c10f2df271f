//! Codec tests for SUBSCRIBE (first byte `82`) and UNSUBSCRIBE (`a2`).
//!
//! Packets are written as hex bytes, where `'text'` is literal text, `[text]` is a length-prefixed
//! MQTT string, and `(...)` is prefixed with its length as a variable byte integer. Property `0b`
//! is the Subscription Identifier, and `26` is a User Property.
//!
//! The body is the packet ID, the properties (MQTT 5 only) and the topic filters. In a SUBSCRIBE,
//! each filter is followed by its options byte.

use std::num::NonZeroU32;

use quorate_model::retained::QoS;

use super::{
    ALL_VERSIONS, V3_VERSIONS, assert_rejected, assert_round_trip, decode_one, id, parse_hex,
};
use crate::codec::{DecodeError, Malformed, UserProperties};
use crate::packet::{
    FilterRequest, Packet, RetainHandling, Subscribe, SubscribeRequests, SubscriptionOptions,
    Unsubscribe, UnsubscribeFilters,
};
use crate::version::Version::{self, V5};

fn encode_requests(version: Version, requests: &[(&str, SubscriptionOptions)]) -> Vec<u8> {
    let mut out = Vec::new();
    let requests = requests.iter();
    let requests = requests.map(|&(filter, options)| FilterRequest { filter, options });
    SubscribeRequests::write(requests, version, &mut out);
    out
}

#[test]
fn v3_requested_qos_round_trips() {
    let with_qos = SubscriptionOptions::from_qos;
    let requests = [
        ("a/b", with_qos(QoS::AtMostOnce)),
        ("+", with_qos(QoS::AtLeastOnce)),
        ("#", with_qos(QoS::ExactlyOnce)),
    ];
    for version in V3_VERSIONS {
        let filter_buf = encode_requests(version, &requests);
        let subscribe = Subscribe {
            packet_id: id(10),
            subscription_id: None,
            user_properties: UserProperties::default(),
            requests: SubscribeRequests { bytes: &filter_buf },
        };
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
    let filter_buf = encode_requests(V5, &[("a", options), ("$share/g/#", options)]);
    let mut property_buf = Vec::new();
    let subscribe = Subscribe {
        packet_id: id(1),
        // The largest variable byte integer, encoded as `ffffff7f`.
        subscription_id: NonZeroU32::new(268_435_455),
        user_properties: UserProperties::build([("k", "v")], &mut property_buf),
        requests: SubscribeRequests { bytes: &filter_buf },
    };
    // `2d` is the Subscription Options byte that encodes `options`.
    let notation = "82 (0001 (0b ffffff7f 26 [k] [v]) [a] 2d [$share/g/#] 2d)";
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
            assert_eq!(
                super::encode_to_vec(V5, &Packet::Subscribe(subscribe)),
                bytes
            );
        }
        for version in V3_VERSIONS {
            let notation = format!("82 (0001 [a] {byte:02x})");
            match byte {
                0..=2 => assert!(decode_one(version, &parse_hex(&notation)).is_ok()),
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
    for version in V3_VERSIONS {
        assert_rejected(version, "82 (0001 [a] 00 [b] 04)", Malformed::ReservedBits);
    }
}

#[test]
fn subscription_id_must_be_nonzero_and_appear_at_most_once() {
    let zero_id_error = DecodeError::PropertyValue { id: 0x0b, value: 0 };
    assert_rejected(V5, "82 (0001 (0b 00) [a] 00)", zero_id_error);
    let duplicate_error = DecodeError::DuplicateProperty { id: 0x0b };
    assert_rejected(V5, "82 (0001 (0b 01 0b 01) [a] 00)", duplicate_error);
    assert_rejected(V5, "82 (0001 (0b 80) [a] 00)", Malformed::Truncated);
    assert_rejected(V5, "82 (0001 (0b 8000) [a] 00)", Malformed::VariableInteger);
    assert_rejected(
        V5,
        "82 (0001 (0b ffffffff01) [a] 00)",
        Malformed::VariableInteger,
    );
}

#[test]
fn at_least_one_filter_is_required() {
    for first_byte in ["82", "a2"] {
        for version in V3_VERSIONS {
            assert_rejected(
                version,
                &format!("{first_byte} 02 0001"),
                DecodeError::NoFilter,
            );
        }
        assert_rejected(
            V5,
            &format!("{first_byte} 03 0001 00"),
            DecodeError::NoFilter,
        );
        assert_rejected(V5, &format!("{first_byte} 02 0001"), Malformed::Truncated);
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
    for version in V3_VERSIONS {
        assert_rejected(version, "82 (0001 [a])", Malformed::Truncated);
        assert_rejected(version, "82 (0001 [a] 00 00)", Malformed::Truncated);
        assert_rejected(version, "82 (0001 [a] 00 0002 'b')", Malformed::Truncated);
        assert_rejected(version, "a2 (0001 [a] 00)", Malformed::Truncated);
        assert_rejected(version, "a2 (0001 0002 'b')", Malformed::Truncated);
    }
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
        for version in V3_VERSIONS {
            assert_rejected(version, &format!("82 (0001 [a] 00 {text} 00)"), error);
            assert_rejected(version, &format!("a2 (0001 [a] {text})"), error);
        }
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
        let filters: Vec<_> = subscribe
            .requests
            .iter()
            .map(|request| request.filter)
            .collect();
        assert_eq!(filters, [filter]);
    }
}

#[test]
fn unsubscribe_round_trips_in_every_version() {
    let mut filter_buf = Vec::new();
    UnsubscribeFilters::write(["a/b", "", "#"], &mut filter_buf);
    let filters = UnsubscribeFilters { bytes: &filter_buf };
    assert!(filters.iter().eq(["a/b", "", "#"]));
    let mut unsubscribe = Unsubscribe {
        packet_id: id(10),
        user_properties: UserProperties::default(),
        filters,
    };
    let packet = Packet::Unsubscribe(unsubscribe.clone());
    for version in V3_VERSIONS {
        assert_round_trip(version, "a2 0c 000a 0003 612f62 0000 0001 23", &packet);
    }
    assert_round_trip(V5, "a2 0d 000a 00 0003 612f62 0000 0001 23", &packet);
    let mut property_buf = Vec::new();
    unsubscribe.user_properties =
        UserProperties::build([("k", "v"), ("k", "w")], &mut property_buf);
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
        let (original, with_dup) = (parse_hex(original), parse_hex(with_dup));
        let original = decode_one(Version::V3_1, &original).unwrap();
        assert_eq!(decode_one(Version::V3_1, &with_dup), Ok(original));
        let error = Err(Malformed::Flags.into());
        assert_eq!(decode_one(Version::V3_1_1, &with_dup), error);
    }
}
