//! Known defects of the `mqttbytes` 0.6 crate, which are why this project has its own codec. Each
//! test shows the input, how `mqttbytes` mishandles it, and the correct result from our code.

use bytes::BytesMut;
use mqttbytes::{v4, v5};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

use super::packets::{auth, id, qos0_publish, subscription_ids};
use super::{assert_rejected, assert_rejected_in_v3, assert_round_trip, decode_one, parse_hex};
use crate::codec::frame::{Split, split};
use crate::codec::{DecodeError, Malformed};
use crate::packet::{ConnAck, Connect, Disconnect, LastWill, Packet, Publish};
use crate::reason::ReasonCode;
use crate::version::Version::V5;

/// `mqttbytes` calls MQTT 3.1.1 `v4`, after its protocol level. 1000 is the maximum packet size.
fn mqttbytes_decode_v3(notation: &str) -> Result<v4::Packet, mqttbytes::Error> {
    v4::read(&mut BytesMut::from(&parse_hex(notation)[..]), 1000)
}

fn mqttbytes_decode_v5(notation: &str) -> Result<v5::Packet, mqttbytes::Error> {
    v5::read(&mut BytesMut::from(&parse_hex(notation)[..]), 1000)
}

/// Decodes a CONNECT of any version: the packet's own protocol level overrides `V5`.
fn expect_connect<'a>(bytes: &'a [u8]) -> Connect<'a> {
    match decode_one(V5, bytes) {
        Ok(Packet::Connect(connect)) => connect,
        other => panic!("{other:?}"),
    }
}

#[test]
fn disconnect_may_be_empty() {
    assert!(mqttbytes_decode_v5("e0 00").is_err());
    let normal = Disconnect::new(ReasonCode::Success);
    assert_round_trip(V5, "e0 00", &Packet::Disconnect(normal));
}

#[test]
fn disconnect_may_have_only_a_reason_code() {
    // `mqttbytes` treats the packet as incomplete, so its caller would wait forever.
    let insufficient_bytes = mqttbytes::Error::InsufficientBytes(1);
    assert_eq!(mqttbytes_decode_v5("e0 01 04"), Err(insufficient_bytes));
    let with_will = Disconnect::new(ReasonCode::DisconnectWithWill);
    assert_round_trip(V5, "e0 01 04", &Packet::Disconnect(with_will));
    // Our framing ends the DISCONNECT after three bytes, leaving the PINGREQ that follows.
    let stream = parse_hex("e0 01 04 c0 00");
    let result = split(&stream, 1000);
    assert!(
        matches!(result, Ok(Split::Complete { len: 3, .. })),
        "{result:?}"
    );
}

#[test]
fn auth_packet_is_supported() {
    let notation = "f0 06 18 04 15 0001 6d";
    let invalid_type = mqttbytes::Error::InvalidPacketType(15);
    assert_eq!(mqttbytes_decode_v5(notation), Err(invalid_type));
    let auth = auth(ReasonCode::ContinueAuthentication, Some("m"));
    assert_round_trip(V5, notation, &Packet::Auth(auth));
}

#[test]
fn v5_connack_always_has_property_length() {
    let mut out = BytesMut::new();
    let success = v5::ConnAck::new(v5::ConnectReturnCode::Success, false);
    success.write(&mut out).unwrap();
    assert_eq!(out[..], parse_hex("20 02 00 00"));
    let success = ConnAck::new(ReasonCode::Success);
    assert_round_trip(V5, "20 03 00 00 00", &Packet::ConnAck(success));
}

#[test]
fn publish_may_have_several_subscription_ids() {
    // Three Subscription Identifiers (0b), after which `mqttbytes` returns the wrong payload.
    let notation = "30 ([a] (0b 01 0b 02 0b 03) 'p')";
    match mqttbytes_decode_v5(notation) {
        Ok(v5::Packet::Publish(publish)) => assert_ne!(publish.payload, "p"),
        other => panic!("{other:?}"),
    }
    let publish = Publish {
        subscription_ids: subscription_ids(&[1, 2, 3]),
        ..qos0_publish("a", b"p")
    };
    assert_round_trip(V5, notation, &Packet::Publish(publish));
}

/// `mqttbytes` prints the packet ID of every UNSUBSCRIBE to stderr.
#[test]
fn unsubscribe_decodes_without_printing() {
    let bytes = parse_hex("a2 08 000a 00 0003 612f62");
    let Ok(Packet::Unsubscribe(unsubscribe)) = decode_one(V5, &bytes) else {
        panic!("UNSUBSCRIBE failed to decode");
    };
    assert_eq!(unsubscribe.packet_id, id(10));
    assert!(unsubscribe.filters.iter().eq(["a/b"]));
}

#[test]
fn will_properties_are_v5_only_and_length_bounded() {
    // `mqttbytes` fails on this MQTT 3.1.1 CONNECT, whose will correctly has no properties.
    let v3_connect = "10 ([MQTT] 04 06 003c [c] [w] [m])";
    assert!(mqttbytes_decode_v5(v3_connect).is_err());
    let bytes = parse_hex(v3_connect);
    let LastWill { topic, payload, .. } = expect_connect(&bytes).will.unwrap();
    assert_eq!((topic, payload), ("w", &b"m"[..]));

    // The four-byte Will Delay Interval overruns the property block by three bytes.
    let v5_connect = "10 ([MQTT] 05 06 003c () [c] (18 00) 000000 [w] [m])";
    assert!(mqttbytes_decode_v5(v5_connect).is_ok());
    assert_rejected(V5, v5_connect, Malformed::Truncated);
}

#[test]
fn empty_user_name_differs_from_absent() {
    let empty = "10 ([MQTT] 04 82 003c [c] [])";
    let missing = "10 ([MQTT] 04 02 003c [c])";
    let login = |notation| match mqttbytes_decode_v3(notation) {
        Ok(v4::Packet::Connect(connect)) => connect.login,
        other => panic!("{other:?}"),
    };
    assert_eq!(login(empty), login(missing));
    assert_eq!(expect_connect(&parse_hex(empty)).user_name, Some(""));
    assert_eq!(expect_connect(&parse_hex(missing)).user_name, None);
}

#[test]
fn password_may_be_binary() {
    let notation = "10 ([MQTT] 04 c2 003c [c] [u] 0003 ff00fe)";
    assert!(mqttbytes_decode_v3(notation).is_err());
    let bytes = parse_hex(notation);
    assert_eq!(expect_connect(&bytes).password, Some(&[0xff, 0, 0xfe][..]));
}

#[test]
fn topic_may_start_with_multibyte_character() {
    let result = std::panic::catch_unwind(|| mqttbytes::matches("é", "#"));
    assert!(result.is_err());
    let publish = qos0_publish("é", b"");
    assert_round_trip(V5, "30 05 0002 c3a9 00", &Packet::Publish(publish));
    let topic = TopicName::new("é").unwrap();
    assert!(TopicFilter::new("#").unwrap().matches(&topic));
}

#[test]
fn sys_topics_match_explicit_sys_filters() {
    assert!(!mqttbytes::matches("$SYS/x", "$SYS/#"));
    let topic = TopicName::new("$SYS/x").unwrap();
    assert!(TopicFilter::new("$SYS/#").unwrap().matches(&topic));
    assert!(!TopicFilter::new("#").unwrap().matches(&topic));
}

#[test]
fn wildcard_must_occupy_a_whole_level() {
    assert!(mqttbytes::valid_filter("a+/b"));
    assert!(TopicFilter::new("a+/b").is_err());
}

#[test]
fn invalid_v3_packets_are_rejected() {
    let table: [(&str, DecodeError); 8] = [
        ("10 ([MQTT] 04 03 003c [c])", Malformed::ConnectFlags.into()),
        ("80 06 0001 0001 61 00", Malformed::Flags.into()),
        ("82 06 0000 0001 61 00", Malformed::PacketIdZero.into()),
        ("40 02 0000", Malformed::PacketIdZero.into()),
        ("a2 05 0000 0001 61", Malformed::PacketIdZero.into()),
        ("82 02 0001", DecodeError::NoFilter),
        ("30 05 0003 610062", Malformed::Nul.into()),
        ("38 03 0001 61", Malformed::DuplicateQoS0.into()),
    ];
    for (notation, error) in table {
        assert!(mqttbytes_decode_v3(notation).is_ok(), "{notation}");
        assert_rejected_in_v3(notation, error);
    }
}

#[test]
fn invalid_v5_packets_are_rejected() {
    let duplicate_payload_format = DecodeError::DuplicateProperty { id: 1 };
    let subscription_id_zero = DecodeError::PropertyValue { id: 0x0b, value: 0 };
    for (notation, error) in [
        ("82 03 0001 00", DecodeError::NoFilter),
        ("30 ([a] (01 00 01 01))", duplicate_payload_format),
        ("30 ([a] (0b 00))", subscription_id_zero),
    ] {
        assert!(mqttbytes_decode_v5(notation).is_ok(), "{notation}");
        assert_rejected(V5, notation, error);
    }
}
