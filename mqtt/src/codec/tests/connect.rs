//! Codec tests for CONNECT in each MQTT version.
//!
//! A CONNECT is `10`, the Remaining Length, protocol name, protocol level, connect flags,
//! keep-alive, MQTT 5 properties and client ID, then any will, user name and password. From the
//! highest bit down, the flags are User Name, Password, Will Retain, Will QoS (two bits), Will
//! Flag, Clean Start and a reserved bit. Each property is its identifier followed by its value.
//!
//! In the payload, `[c]` is the client ID, `[w]` the will topic, `[u]` the user name and `[p]` the
//! password. `properties` lists the property identifiers.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;

use super::packets::{auth, qos0_will, user_properties};
use super::{
    ALL_VERSIONS, assert_accepted, assert_decodes_to, assert_rejected, assert_round_trip,
    decode_one, parse_hex,
};
use crate::codec::frame::Frame;
use crate::codec::{DecodeError, Malformed, decode_connect};
use crate::packet::{Auth, Connect, LastWill, Packet, PublishProperties};
use crate::reason::ReasonCode;
use crate::version::Version::{self, V3_1, V3_1_1, V5};

fn minimal_connect(version: Version) -> Connect<'static> {
    Connect {
        keep_alive_s: 60,
        ..Connect::new(version, "c1")
    }
}

#[test]
fn minimal_connect_round_trips() {
    let table = [
        (V3_1, "10 10 0006 4d5149736470 03 02 003c 0002 6331"),
        (V3_1_1, "10 0e 0004 4d515454 04 02 003c 0002 6331"),
        (V5, "10 0f 0004 4d515454 05 02 003c 00 0002 6331"),
    ];
    for (version, notation) in table {
        let connect = minimal_connect(version);
        assert_round_trip(version, notation, &Packet::Connect(connect));
    }
}

#[test]
fn codec_accepts_empty_client_id() {
    let table = [
        (V3_1, "10 0e 0006 'MQIsdp' 03 02 0000 0000"),
        (V3_1_1, "10 0c 0004 'MQTT' 04 00 0000 0000"),
        (V5, "10 0d 0004 'MQTT' 05 00 0000 00 0000"),
    ];
    for (version, notation) in table {
        let connect = Connect {
            clean_start: version == V3_1,
            ..Connect::new(version, "")
        };
        assert_round_trip(version, notation, &Packet::Connect(connect));
    }
}

#[test]
fn v3_all_fields_round_trip() {
    for (version, name_and_level) in [(V3_1, "[MQIsdp] 03"), (V3_1_1, "[MQTT] 04")] {
        let connect = Connect {
            keep_alive_s: 65_535,
            will: Some(LastWill {
                qos: QoS::ExactlyOnce,
                retain: true,
                ..qos0_will("w/t", &[0, 0xff])
            }),
            user_name: Some("ü"),
            password: Some(&[0xff, 0, 0xfe]),
            ..minimal_connect(version)
        };
        let notation =
            format!("10 ({name_and_level} f6 ffff [c1] [w/t] 0002 00ff 0002 c3bc 0003 ff00fe)");
        assert_round_trip(version, &notation, &Packet::Connect(connect));
    }
}

#[test]
fn v5_all_fields_round_trip() {
    let connect = Connect {
        clean_start: false,
        will: Some(LastWill {
            qos: QoS::AtLeastOnce,
            retain: true,
            delay_s: 1,
            properties: PublishProperties {
                payload_is_utf8: Some(true),
                expiry_s: Some(0),
                content_type: Some("t"),
                response_topic: Some("r"),
                correlation_data: Some(&[0xff]),
                user_properties: user_properties(&[("w", "é")]),
            },
            ..qos0_will("w", b"x")
        }),
        user_name: Some("u"),
        password: Some(b"p"),
        session_expiry_s: Some(u32::MAX),
        receive_maximum: NonZeroU16::new(1),
        maximum_packet_size: NonZeroU32::new(1),
        topic_alias_maximum: 10,
        request_response_information: true,
        request_problem_information: false,
        user_properties: user_properties(&[("k", "1"), ("", ""), ("k", "2")]),
        auth_method: Some("m"),
        auth_data: Some(&[]),
        ..minimal_connect(V5)
    };
    let properties = "11 ffffffff 21 0001 27 00000001 22 000a 19 01 17 00 15 [m] 16 0000 \
        26 [k] [1] 26 [] [] 26 [k] [2]";
    let will_properties = "18 00000001 02 00000000 01 01 03 [t] 08 [r] 09 0001 ff 26 [w] [é]";
    let notation =
        format!("10 ([MQTT] 05 ec 003c ({properties}) [c1] ({will_properties}) [w] [x] [u] [p])");
    assert_round_trip(V5, &notation, &Packet::Connect(connect));
}

#[test]
fn explicit_default_properties_equal_omitted_ones() {
    // Topic Alias Maximum, Request Response Information and Request Problem Information.
    let properties = "22 0000 19 00 17 01";
    let notation = format!("10 ([MQTT] 05 02 003c ({properties}) [c1])");
    assert_decodes_to(V5, &notation, &Packet::Connect(minimal_connect(V5)));
    let with_will = Connect {
        will: Some(qos0_will("w", b"")),
        ..minimal_connect(V5)
    };
    // 0x18 is the Will Delay Interval.
    let notation = "10 ([MQTT] 05 06 003c () [c1] (18 00000000) [w] [])";
    assert_decodes_to(V5, notation, &Packet::Connect(with_will));
}

#[test]
fn properties_decode_in_any_order() {
    let connect = Connect {
        session_expiry_s: Some(0),
        topic_alias_maximum: 7,
        user_properties: user_properties(&[("a", "b"), ("c", "d")]),
        ..minimal_connect(V5)
    };
    let properties = "26 [a] [b] 22 0007 26 [c] [d] 11 00000000";
    let notation = format!("10 ([MQTT] 05 02 003c ({properties}) [c1])");
    assert_decodes_to(V5, &notation, &Packet::Connect(connect));
}

#[test]
fn v5_allows_password_without_user_name() {
    let connect = Connect {
        password: Some(b"token"),
        ..minimal_connect(V5)
    };
    let notation = "10 ([MQTT] 05 42 003c () [c1] [token])";
    assert_round_trip(V5, notation, &Packet::Connect(connect));
}

#[test]
fn empty_user_name_or_password_differs_from_absent() {
    for (flags, login_fields, user_name, password) in [
        ("82", "[]", Some(""), None),
        ("c2", "[][]", Some(""), Some(&b""[..])),
        ("02", "", None, None),
    ] {
        for (version, name_and_level) in [(V3_1, "[MQIsdp] 03"), (V3_1_1, "[MQTT] 04")] {
            let connect = Connect {
                user_name,
                password,
                ..minimal_connect(version)
            };
            let notation = format!("10 ({name_and_level} {flags} 003c [c1] {login_fields})");
            assert_round_trip(version, &notation, &Packet::Connect(connect));
        }
    }
}

#[test]
fn v3_1_allows_omitting_flagged_user_name_and_password() {
    let without_login = Packet::Connect(minimal_connect(V3_1));
    assert_decodes_to(V3_1, "10 ([MQIsdp] 03 82 003c [c1])", &without_login);
    assert_decodes_to(V3_1, "10 ([MQIsdp] 03 c2 003c [c1])", &without_login);
    let without_password = Packet::Connect(Connect {
        user_name: Some("u"),
        ..minimal_connect(V3_1)
    });
    assert_decodes_to(V3_1, "10 ([MQIsdp] 03 c2 003c [c1] [u])", &without_password);
}

#[test]
fn v3_1_ignores_will_qos_and_retain_without_will_flag() {
    let without_will = Packet::Connect(minimal_connect(V3_1));
    for flags in ["0a", "12", "1a", "22", "3a"] {
        let notation = format!("10 ([MQIsdp] 03 {flags} 003c [c1])");
        assert_decodes_to(V3_1, &notation, &without_will);
    }
}

#[test]
fn debug_output_redacts_secrets() {
    let connect = Connect {
        user_name: Some("someone"),
        password: Some(b"AAAA"),
        auth_data: Some(b"AAAA"),
        ..minimal_connect(V5)
    };
    let auth = Auth {
        data: Some(b"AAAA"),
        ..auth(ReasonCode::ContinueAuthentication, Some("SCRAM"))
    };
    let connect = format!("{:?}", Packet::Connect(connect));
    let auth = format!("{:?}", Packet::Auth(auth));
    assert!(connect.contains("someone") && connect.contains("password: Some(Redacted)"));
    assert!(auth.contains("SCRAM") && auth.contains("data: Some(Redacted)"));
    for output in [connect, auth] {
        assert!(
            !output.contains("65, 65") && !output.contains("AAAA"),
            "{output}"
        );
    }
}

#[test]
fn connect_decodes_by_its_own_protocol_level() {
    let bytes = parse_hex("10 ([MQTT] 05 02 003c () [c1])");
    for version in ALL_VERSIONS {
        let decoded = decode_one(version, &bytes);
        assert_eq!(decoded, Ok(Packet::Connect(minimal_connect(V5))));
    }
}

/// A bridge (another broker that connects as a client) sets the top bit of the protocol level.
#[test]
fn bridge_levels_round_trip() {
    for (version, name_and_level) in [(V3_1, "[MQIsdp] 83"), (V3_1_1, "[MQTT] 84")] {
        let connect = Connect {
            is_bridge: true,
            ..Connect::new(version, "b")
        };
        let notation = format!("10 ({name_and_level} 02 0000 [b])");
        assert_round_trip(version, &notation, &Packet::Connect(connect));
    }
}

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
        for (version, body) in [
            (V3_1, format!("[MQIsdp] 03 {flags} 0000 [c] [w] []")),
            (V3_1_1, format!("[MQTT] 04 {flags} 0000 [c] [w] []")),
            (V5, format!("[MQTT] 05 {flags} 0000 () [c] () [w] []")),
        ] {
            assert_rejected(version, &format!("10 ({body})"), error);
        }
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
        assert_accepted(V5, &notation);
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
