//! Codec tests for invalid CONNECT packets and the error that each one produces.
//!
//! Packets are written as hex bytes, where `'text'` is literal text, `[text]` is a length-prefixed
//! MQTT string, and `(...)` is prefixed with its length as a variable byte integer.
//!
//! A CONNECT is `10 ([protocol name] level flags keep-alive payload)`, with properties before the
//! payload in MQTT 5. In the payload, `[c]` is the client ID, `[w]` the will topic (followed by the
//! will message), `[u]` the user name and `[p]` the password. The flags are `80` User Name, `40`
//! Password, `20` Will Retain, `18` Will QoS, `04` Will, `02` Clean Start and `01` reserved.
//!
//! The properties used are `03` Content Type, `08` Response Topic, `11` Session Expiry Interval,
//! `15` Authentication Method, `16` Authentication Data, `18` Will Delay Interval and `26` User
//! Property.
//!
//! The version passed to `assert_rejected` and `decode_one` does not affect the result: a CONNECT
//! is decoded according to its own protocol name and level.

use super::{assert_rejected, decode_one, parse_hex};
use crate::codec::frame::Frame;
use crate::codec::{DecodeError, Malformed, decode_connect};
use crate::version::Version::{V3_1, V3_1_1, V5};

#[test]
fn rejects_unknown_protocol_name_or_level() {
    let unknown_version = |level| DecodeError::UnknownVersion { level };
    let table = [
        ("[MQTT] 06", unknown_version(6)),
        ("[MQTT] 03", unknown_version(3)),
        ("[MQTT] 00", unknown_version(0)),
        ("[MQTT] 83", unknown_version(0x83)),
        ("[MQTT] 85", unknown_version(0x85)),
        ("[MQIsdp] 84", unknown_version(0x84)),
        ("[MQIsdp] 04", unknown_version(4)),
        ("[MQIsdp] 05", unknown_version(5)),
        ("[mqtt] 04", Malformed::ProtocolName.into()),
        ("[MQTTT] 04", Malformed::ProtocolName.into()),
        ("[] 04", Malformed::ProtocolName.into()),
        ("0001 ff 04", Malformed::ProtocolName.into()),
    ];
    for (name_and_level, error) in table {
        let notation = format!("10 ({name_and_level} 02 003c [c1])");
        assert_rejected(V3_1_1, &notation, error);
    }
}

#[test]
fn unknown_version_is_reported_without_parsing_the_rest() {
    let error = DecodeError::UnknownVersion { level: 7 };
    assert_rejected(V5, "10 ([MQTT] 07)", error);
    assert_rejected(V5, "10 ([MQTT] 07 ff)", error);
}

#[test]
fn rejects_invalid_connect_flags() {
    let always_invalid = [
        ("01", Malformed::ConnectFlags),
        ("03", Malformed::ConnectFlags),
        ("1c", Malformed::QoS),
        ("3e", Malformed::QoS),
    ];
    let will_bits_without_will_flag = ["08", "10", "18", "20", "38"];
    for (flags, error) in always_invalid {
        assert_rejected(
            V3_1,
            &format!("10 ([MQIsdp] 03 {flags} 0000 [c] [w] [])"),
            error,
        );
        assert_rejected(
            V3_1_1,
            &format!("10 ([MQTT] 04 {flags} 0000 [c] [w] [])"),
            error,
        );
        assert_rejected(
            V5,
            &format!("10 ([MQTT] 05 {flags} 0000 () [c] () [w] [])"),
            error,
        );
    }
    for flags in will_bits_without_will_flag {
        let error = Malformed::ConnectFlags;
        assert_rejected(V3_1_1, &format!("10 ([MQTT] 04 {flags} 0000 [c])"), error);
        assert_rejected(V5, &format!("10 ([MQTT] 05 {flags} 0000 () [c])"), error);
    }
    // MQTT 3 does not allow a password without a user name.
    for name_and_level in ["[MQIsdp] 03", "[MQTT] 04"] {
        let notation = format!("10 ({name_and_level} 42 0000 [c] [p])");
        assert_rejected(V3_1_1, &notation, Malformed::ConnectFlags);
    }
}

#[test]
fn strings_must_be_utf8_without_nul() {
    // `$` marks the position of the string under test.
    let templates = [
        "() $ () [w] [] [u] []",
        "() [c] () $ [] [u] []",
        "() [c] () [w] [] $ []",
        "(15 $) [c] () [w] [] [u] []",
        "(26 $ [v]) [c] () [w] [] [u] []",
        "(26 [k] $) [c] () [w] [] [u] []",
        "() [c] (03 $) [w] [] [u] []",
        "() [c] (08 $) [w] [] [u] []",
        "() [c] (26 $ [v]) [w] [] [u] []",
    ];
    let invalid_strings = [
        ("0001 00", Malformed::Nul),
        ("0003 'a' 00 'b'", Malformed::Nul),
        ("0001 ff", Malformed::Utf8),
        // The surrogate U+D800, an overlong U+0000, a code point above U+10FFFF, and a truncated
        // character.
        ("0003 eda080", Malformed::Utf8),
        ("0002 c080", Malformed::Utf8),
        ("0004 f4908080", Malformed::Utf8),
        ("0001 c3", Malformed::Utf8),
    ];
    for template in templates {
        for (text, error) in invalid_strings {
            let body = template.replace('$', text);
            assert_rejected(V5, &format!("10 ([MQTT] 05 c6 0000 {body})"), error);
        }
        // A byte order mark is an ordinary character, and shows that the template itself is valid.
        let with_bom = template.replace('$', "[\u{feff}]");
        let notation = format!("10 ([MQTT] 05 c6 0000 {with_bom})");
        assert!(decode_one(V5, &parse_hex(&notation)).is_ok(), "{notation}");
    }
    for (text, error) in invalid_strings {
        assert_rejected(V3_1, &format!("10 ([MQIsdp] 03 02 0000 {text})"), error);
        assert_rejected(V3_1_1, &format!("10 ([MQTT] 04 02 0000 {text})"), error);
        let notation = format!("10 ([MQTT] 04 06 0000 [c] {text} [])");
        assert_rejected(V3_1_1, &notation, error);
        let notation = format!("10 ([MQTT] 04 82 0000 [c] {text})");
        assert_rejected(V3_1_1, &notation, error);
    }
}

#[test]
fn will_topics_must_be_valid_topic_names() {
    let empty = DecodeError::TopicName("it is empty");
    let wildcard = DecodeError::TopicName("it has a wildcard");
    for (topic, error) in [("", empty), ("a/+", wildcard), ("#", wildcard)] {
        let body = format!("04 06 0000 [c] [{topic}] []");
        assert_rejected(V3_1_1, &format!("10 ([MQTT] {body})"), error);
        let body = format!("05 06 0000 () [c] () [{topic}] []");
        assert_rejected(V5, &format!("10 ([MQTT] {body})"), error);
        let body = format!("05 06 0000 () [c] (08 [{topic}]) [w] []");
        assert_rejected(V5, &format!("10 ([MQTT] {body})"), error);
    }
}

#[test]
fn auth_data_requires_auth_method() {
    let notation = "10 ([MQTT] 05 02 0000 (16 0001 aa) [c])";
    assert_rejected(V5, notation, DecodeError::NoAuthMethod);
}

#[test]
fn rejects_trailing_bytes() {
    let error = Malformed::TrailingBytes;
    assert_rejected(V3_1, "10 ([MQIsdp] 03 02 0000 [c] 00)", error);
    assert_rejected(V3_1_1, "10 ([MQTT] 04 02 0000 [c] [u])", error);
    assert_rejected(V5, "10 ([MQTT] 05 02 0000 () [c] 00)", error);
}

#[test]
fn rejects_truncation_at_every_byte() {
    let valid_packets = [
        "10 ([MQIsdp] 03 06 0000 [c] [w] [m])",
        "10 ([MQTT] 04 c6 0000 [c] [w] [m] [u] [p])",
        "10 ([MQTT] 05 c6 0000 (11 00000000 15 [m]) [c] (18 00000001) [w] [m] [u] [p])",
    ];
    for notation in valid_packets {
        let bytes = parse_hex(notation);
        // Skip the fixed header.
        let body = &bytes[2..];
        assert!(decode_one(V5, &bytes).is_ok());
        for end in 0..body.len() {
            let frame = Frame {
                first_byte: 0x10,
                body: &body[..end],
            };
            let error = Err(Malformed::Truncated.into());
            assert_eq!(
                decode_connect(frame),
                error,
                "{notation} truncated to {end} bytes"
            );
        }
    }
}
