//! Codec tests for PUBLISH: flags, packet ID, topic validation and MQTT 5 properties.
//!
//! Packets are written as hex bytes, where `'text'` is literal text, `[text]` is a length-prefixed
//! MQTT string, and `(...)` is prefixed with its length as a variable byte integer. Properties
//! start with their identifier: 01 Payload Format Indicator, 02 Message Expiry Interval, 03 Content
//! Type, 08 Response Topic, 09 Correlation Data, 0b Subscription Identifier, 23 Topic Alias and 26
//! User Property.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;

use super::{
    ALL_VERSIONS, V3_VERSIONS, assert_decodes_to, assert_rejected, assert_round_trip, decode_one,
    id, parse_hex,
};
use crate::codec::{DecodeError, Malformed, SubscriptionIds, UserProperties};
use crate::packet::{Packet, Publish, PublishProperties};
use crate::version::Version::V5;

pub(super) fn qos0_publish<'a>(topic: &'a str, payload: &'a [u8]) -> Publish<'a> {
    Publish {
        duplicate: false,
        qos: QoS::AtMostOnce,
        retain: false,
        topic,
        packet_id: None,
        topic_alias: None,
        subscription_ids: SubscriptionIds::default(),
        properties: PublishProperties::default(),
        payload,
    }
}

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
    for version in V3_VERSIONS {
        assert_round_trip(
            version,
            "30 03 0001 61",
            &Packet::Publish(qos0_publish("a", b"")),
        );
    }
    assert_round_trip(
        V5,
        "30 04 0001 61 00",
        &Packet::Publish(qos0_publish("a", b"")),
    );
    let all_byte_values: Vec<u8> = (0..=255).collect();
    let packet = Packet::Publish(qos0_publish("a", &all_byte_values));
    for version in ALL_VERSIONS {
        let bytes = super::encode_to_vec(version, &packet);
        assert!(bytes.ends_with(&all_byte_values));
        assert_eq!(decode_one(version, &bytes).as_ref(), Ok(&packet));
    }
}

#[test]
fn v5_all_properties_round_trip() {
    let (mut id_buf, mut property_buf) = (Vec::new(), Vec::new());
    let subscription_ids = [1, 268_435_455, 128].map(|number| NonZeroU32::new(number).unwrap());
    let publish = Publish {
        qos: QoS::ExactlyOnce,
        packet_id: Some(id(65_535)),
        topic_alias: NonZeroU16::new(65_535),
        subscription_ids: SubscriptionIds::build(subscription_ids, &mut id_buf),
        properties: PublishProperties {
            payload_is_utf8: Some(false),
            expiry_s: Some(u32::MAX),
            content_type: Some(""),
            response_topic: Some("r/1"),
            correlation_data: Some(&[]),
            user_properties: UserProperties::build([("k", "v"), ("k", "v")], &mut property_buf),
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
    let (mut id_buf, mut property_buf) = (Vec::new(), Vec::new());
    let subscription_ids = [7, 7].map(|number| NonZeroU32::new(number).unwrap());
    let publish = Publish {
        subscription_ids: SubscriptionIds::build(subscription_ids, &mut id_buf),
        properties: PublishProperties {
            payload_is_utf8: Some(true),
            user_properties: UserProperties::build([("1", ""), ("2", "")], &mut property_buf),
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
    for version in V3_VERSIONS {
        assert_rejected(version, "30 ([] 'p')", DecodeError::NoTopic);
    }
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
        for version in V3_VERSIONS {
            assert_rejected(version, &format!("30 ({topic})"), error);
        }
        assert_rejected(V5, &format!("30 ({topic} ())"), error);
    }
    for topic in ["/", "a//b", "$SYS/x", " ", "ä/日本/🦀", "\u{feff}", "\u{1}"] {
        let packet = Packet::Publish(qos0_publish(topic, b""));
        assert_round_trip(V5, &format!("30 ([{topic}] ())"), &packet);
    }
    let longest = "x".repeat(65_535);
    let packet = Packet::Publish(qos0_publish(&longest, b""));
    let bytes = super::encode_to_vec(V5, &packet);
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
        for version in V3_VERSIONS {
            assert_rejected(
                version,
                &format!("{first_byte} ([a] 0000)"),
                Malformed::PacketIdZero,
            );
            assert_rejected(
                version,
                &format!("{first_byte} ([a] 00)"),
                Malformed::Truncated,
            );
            assert_rejected(
                version,
                &format!("{first_byte} ([a])"),
                Malformed::Truncated,
            );
        }
        assert_rejected(
            V5,
            &format!("{first_byte} ([a] 0000 ())"),
            Malformed::PacketIdZero,
        );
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
    let complete_property = parse_hex("30 ([a] (02 00000000) 'p')");
    assert!(decode_one(V5, &complete_property).is_ok());
}

#[test]
#[should_panic = "must have a packet ID exactly when its QoS is 1 or 2"]
fn encoding_qos1_without_packet_id_panics() {
    let publish = Publish {
        qos: QoS::AtLeastOnce,
        ..qos0_publish("a", b"")
    };
    super::encode_to_vec(V5, &Packet::Publish(publish));
}
