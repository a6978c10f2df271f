//! Codec tests for valid CONNECT packets in each MQTT version. Invalid ones are tested in
//! `connect_invalid`.
//!
//! Packets are written as hex bytes, where `'text'` is literal text, `[text]` is a length-prefixed
//! MQTT string, and `(...)` is prefixed with its length as a variable byte integer.
//!
//! A CONNECT is `10`, the Remaining Length, protocol name, protocol level, connect flags,
//! keep-alive, MQTT 5 properties and client ID, then any will, user name and password. From the
//! highest bit down, the flags are User Name, Password, Will Retain, Will QoS (two bits), Will
//! Flag, Clean Start and a reserved bit. Each property is its identifier followed by its value.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;

use super::{V3_VERSIONS, assert_decodes_to, assert_round_trip, parse_hex};
use crate::codec::UserProperties;
use crate::packet::{Auth, Connect, Diagnostics, LastWill, Packet, PublishProperties};
use crate::reason::ReasonCode;
use crate::version::Version::{self, V3_1, V3_1_1, V5};

fn minimal_connect(version: Version) -> Connect<'static> {
    Connect {
        keep_alive_s: 60,
        ..Connect::new(version, "c1")
    }
}

fn will<'a>(topic: &'a str, payload: &'a [u8]) -> LastWill<'a> {
    LastWill {
        topic,
        payload,
        qos: QoS::AtMostOnce,
        retain: false,
        delay_s: 0,
        properties: PublishProperties::default(),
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
        assert_round_trip(
            version,
            notation,
            &Packet::Connect(minimal_connect(version)),
        );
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
                ..will("w/t", &[0, 0xff])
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
    let (mut connect_property_buf, mut will_property_buf) = (Vec::new(), Vec::new());
    let pairs = [("k", "1"), ("", ""), ("k", "2")];
    let user_properties = UserProperties::build(pairs, &mut connect_property_buf);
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
                user_properties: UserProperties::build([("w", "é")], &mut will_property_buf),
            },
            ..will("w", b"x")
        }),
        user_name: Some("u"),
        password: Some(b"p"),
        session_expiry_s: Some(u32::MAX),
        receive_maximum: NonZeroU16::new(1),
        maximum_packet_size: NonZeroU32::new(1),
        topic_alias_maximum: 10,
        request_response_information: true,
        request_problem_information: false,
        user_properties,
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
        will: Some(will("w", b"")),
        ..minimal_connect(V5)
    };
    // 0x18 is the Will Delay Interval.
    let notation = "10 ([MQTT] 05 06 003c () [c1] (18 00000000) [w] [])";
    assert_decodes_to(V5, notation, &Packet::Connect(with_will));
}

#[test]
fn properties_decode_in_any_order() {
    let mut property_buf = Vec::new();
    let connect = Connect {
        session_expiry_s: Some(0),
        topic_alias_maximum: 7,
        user_properties: UserProperties::build([("a", "b"), ("c", "d")], &mut property_buf),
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
    let (user_name_flags, user_and_password_flags, no_login_flags) = ("82", "c2", "02");
    let (no_user_name, empty_user_name) = (None, Some(""));
    let no_password: Option<&[u8]> = None;
    let cases = [
        (user_name_flags, "[]", empty_user_name, no_password),
        (
            user_and_password_flags,
            "[][]",
            empty_user_name,
            Some(&[][..]),
        ),
        (no_login_flags, "", no_user_name, no_password),
    ];
    for (flags, login_fields, user_name, password) in cases {
        for version in V3_VERSIONS {
            let connect = Connect {
                user_name,
                password,
                ..minimal_connect(version)
            };
            let name_and_level = match version {
                V3_1 => "[MQIsdp] 03",
                _ => "[MQTT] 04",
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
        reason: ReasonCode::ContinueAuthentication,
        method: Some("SCRAM"),
        data: Some(b"AAAA"),
        diagnostics: Diagnostics::default(),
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
    for version in super::ALL_VERSIONS {
        let decoded = super::decode_one(version, &bytes);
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
