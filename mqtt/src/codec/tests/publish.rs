//! Codec tests for PUBLISH: flags, packet ID, topic validation and MQTT 5 properties.
//!
//! The notation for packets is described in the parent module, `mod.rs`.
//!
//! Properties start with their identifier: 01 Payload Format Indicator, 02 Message Expiry Interval,
//! 03 Content Type, 08 Response Topic, 09 Correlation Data, 0b Subscription Identifier, 23 Topic
//! Alias and 26 User Property.

use std::num::NonZeroU16;

use quorate_model::retained::QoS;

use super::packets::{id, qos0_publish, subscription_ids, user_properties};
use super::{
    ALL_VERSIONS, V3_VERSIONS, assert_accepted, assert_decodes_to, assert_rejected,
    assert_rejected_in_v3, assert_round_trip, decode_one, encode_to_vec,
};
use crate::codec::{DecodeError, Malformed};
use crate::packet::{Packet, Publish, PublishProperties};
use crate::version::Version::V5;

#[test]
fn every_flag_combination_round_trips() {
    // First byte, DUP, QoS, RETAIN.
    let table = [
        ("30", false, 0, false),
        ("31", false, 0, true),
        ("32", false, 1, false),
        ("33", false, 1, true),
        ("34", false, 2, false),
        ("35", false, 2, true),
        ("3a", true, 1, false),
        ("3b", true, 1, true),
        ("3c", true, 2, false),
        ("3d", true, 2, true),
    ];
    for (first_byte, duplicate, qos, retain) in table {
        let (qos, packet_id, packet_id_hex) = match qos {
            0 => (QoS::AtMostOnce, None, ""),
            1 => (QoS::AtLeastOnce, Some(id(10)), "000a"),
            _ => (QoS::ExactlyOnce, Some(id(10)), "000a"),
        };
        let publish = Packet::Publish(Publish {
            duplicate,
            qos,
            retain,
            packet_id,
            ..qos0_publish("a/b", b"hi")
        });
        for version in V3_VERSIONS {
            let notation = format!("{first_byte} (0003 612f62 {packet_id_hex} 6869)");
            assert_round_trip(version, &notation, &publish);
        }
        let notation = format!("{first_byte} (0003 612f62 {packet_id_hex} 00 6869)");
        assert_round_trip(V5, &notation, &publish);
    }
}

#[test]
fn payload_may_be_empty_or_binary() {
    let empty = Packet::Publish(qos0_publish("a", b""));
    for version in V3_VERSIONS {
        assert_round_trip(version, "30 03 0001 61", &empty);
    }
    assert_round_trip(V5, "30 04 0001 61 00", &empty);
    let all_byte_values: Vec<u8> = (0..=255).collect();
    let packet = Packet::Publish(qos0_publish("a", &all_byte_values));
    for version in ALL_VERSIONS {
        let bytes = encode_to_vec(version, &packet);
        assert!(bytes.ends_with(&all_byte_values));
        assert_eq!(decode_one(version, &bytes).as_ref(), Ok(&packet));
    }
}

#[test]
fn v5_all_properties_round_trip() {
    let publish = Publish {
        qos: QoS::ExactlyOnce,
        packet_id: Some(id(65_535)),
        topic_alias: NonZeroU16::new(65_535),
        subscription_ids: subscription_ids(&[1, 268_435_455, 128]),
        properties: PublishProperties {
            payload_is_utf8: Some(false),
            expiry_s: Some(u32::MAX),
            content_type: Some(""),
            response_topic: Some("r/1"),
            correlation_data: Some(&[]),
            user_properties: user_properties(&[("k", "v"), ("k", "v")]),
        },
        ..qos0_publish("a", b"p")
    };
    assert!(!publish.properties.is_empty());
    let properties = "23 ffff 02 ffffffff 0b 01 0b ffffff7f 0b 8001 01 00 03 [] \
        08 [r/1] 09 0000 26 [k] [v] 26 [k] [v]";
    let notation = format!("34 ([a] ffff ({properties}) 'p')");
    assert_round_trip(V5, &notation, &Packet::Publish(publish));
}

#[test]
fn properties_decode_in_any_order() {
    let publish = Publish {
        subscription_ids: subscription_ids(&[7, 7]),
        properties: PublishProperties {
            payload_is_utf8: Some(true),
            user_properties: user_properties(&[("1", ""), ("2", "")]),
            ..PublishProperties::default()
        },
        ..qos0_publish("a", b"")
    };
    let notation = "30 ([a] (26 [1] [] 0b 07 26 [2] [] 01 01 0b 07))";
    assert_decodes_to(V5, notation, &Packet::Publish(publish));
}

#[test]
fn empty_topic_requires_topic_alias() {
    let aliased = Publish {
        topic_alias: NonZeroU16::new(3),
        ..qos0_publish("", b"p")
    };
    assert_round_trip(V5, "30 ([] (23 0003) 'p')", &Packet::Publish(aliased));
    assert_rejected(V5, "30 ([] () 'p')", DecodeError::NoTopic);
    assert_rejected(V5, "30 ([] (01 00) 'p')", DecodeError::NoTopic);
    assert_rejected_in_v3("30 ([] 'p')", DecodeError::NoTopic);
    assert_rejected(V5, "30 ([a] (23 0000))", DecodeError::TopicAliasZero);
}

#[test]
fn topic_must_be_a_valid_topic_name() {
    let wildcard = DecodeError::TopicName("it has a wildcard");
    let cases: [(&str, DecodeError); 11] = [
        ("[+]", wildcard),
        ("[a/#]", wildcard),
        ("[a+b]", wildcard),
        ("[a long topic name that ends with a wildcard/#]", wildcard),
        ("[#a long topic name that starts with a wildcard]", wildcard),
        ("0001 00", Malformed::Nul.into()),
        ("0003 'a' 00 'b'", Malformed::Nul.into()),
        ("0012 00 'a long name, first'", Malformed::Nul.into()),
        ("0012 'a long name, last' 00", Malformed::Nul.into()),
        // An overlong encoding, then a surrogate.
        ("0002 c0ae", Malformed::Utf8.into()),
        ("0003 edbfbf", Malformed::Utf8.into()),
    ];
    for (topic, error) in cases {
        assert_rejected_in_v3(&format!("30 ({topic})"), error);
        assert_rejected(V5, &format!("30 ({topic} ())"), error);
    }
    for topic in ["/", "a//b", "$SYS/x", " ", "ä/日本/🦀", "\u{feff}", "\u{1}"] {
        let packet = Packet::Publish(qos0_publish(topic, b""));
        assert_round_trip(V5, &format!("30 ([{topic}] ())"), &packet);
    }
    let longest = "x".repeat(65_535);
    let packet = Packet::Publish(qos0_publish(&longest, b""));
    let bytes = encode_to_vec(V5, &packet);
    assert_eq!(decode_one(V5, &bytes).as_ref(), Ok(&packet));
}

#[test]
fn string_properties_are_validated() {
    let wildcard = DecodeError::TopicName("it has a wildcard");
    let empty = DecodeError::TopicName("it is empty");
    assert_rejected(V5, "30 ([a] (08 [a/+]))", wildcard);
    assert_rejected(V5, "30 ([a] (08 [#]))", wildcard);
    assert_rejected(V5, "30 ([a] (08 []))", empty);
    assert_rejected(V5, "30 ([a] (08 0001 00))", Malformed::Nul);
    assert_rejected(V5, "30 ([a] (03 0001 ff))", Malformed::Utf8);
    assert_rejected(V5, "30 ([a] (26 [k] 0001 00))", Malformed::Nul);
}

#[test]
fn qos1_and_qos2_require_nonzero_packet_id() {
    for first_byte in ["32", "34", "3a"] {
        let packet = |rest: &str| format!("{first_byte} ([a] {rest})");
        assert_rejected_in_v3(&packet("0000"), Malformed::PacketIdZero);
        assert_rejected_in_v3(&packet("00"), Malformed::Truncated);
        assert_rejected_in_v3(&packet(""), Malformed::Truncated);
        assert_rejected(V5, &packet("0000 ()"), Malformed::PacketIdZero);
    }
}

#[test]
fn rejects_truncated_body_and_invalid_property_length() {
    for version in ALL_VERSIONS {
        for body in ["", "00", "0001", "0005 'abcd'", "ffff 'a'"] {
            assert_rejected(version, &format!("30 ({body})"), Malformed::Truncated);
        }
    }
    // In turn, the property length is missing, points beyond the end of the packet, is cut short,
    // is not minimally encoded, and is five bytes long.
    assert_rejected(V5, "30 ([a])", Malformed::Truncated);
    assert_rejected(V5, "30 ([a] 01)", Malformed::Truncated);
    assert_rejected(V5, "30 ([a] 80)", Malformed::Truncated);
    assert_rejected(V5, "30 ([a] 8000)", Malformed::VariableInteger);
    assert_rejected(V5, "30 ([a] ffffffff7f)", Malformed::VariableInteger);
    // The property value extends past the property block into the payload.
    assert_rejected(V5, "30 ([a] (02 0000) 0000 'p')", Malformed::Truncated);
    assert_accepted(V5, "30 ([a] (02 00000000) 'p')");
}

#[test]
#[should_panic = "must have a packet ID exactly when its QoS is 1 or 2"]
fn encoding_qos1_without_packet_id_panics() {
    let publish = Publish {
        qos: QoS::AtLeastOnce,
        ..qos0_publish("a", b"")
    };
    encode_to_vec(V5, &Packet::Publish(publish));
}
