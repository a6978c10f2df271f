//! Tests of abusive CONNECT packets: oversized, malformed or incomplete properties, and unusual
//! client IDs.
//!
//! `TargetNode` is the broker process under attack. `assert_serves` checks that it still serves
//! well-behaved clients, and `assert_growth_below` bounds the growth of its peak memory in MB.
//! `quick_or_full` picks its second value only with `TEST_FULL=1`.
//!
//! `TargetNode::start` takes extra configuration settings. `close_reason` waits for the connection
//! to close, and returns the reason code of the last CONNACK or DISCONNECT, if there was one.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use super::target_node::{BASE_GROWTH_MB, TargetNode};
use crate::support::client::{Client, message};
use crate::support::load::quick_or_full;

const VERSIONS: [Version; 3] = [Version::V3_1, Version::V3_1_1, Version::V5];
/// The size in bytes of the largest CONNECT packet that the broker accepts.
const MAX_CONNECT_BYTES: usize = 256 * 1024;
/// The MQTT 5.0 property identifier of a User Property.
const USER_PROPERTY: u8 = 38;

/// Encodes an MQTT Variable Byte Integer.
fn variable_integer(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let low_bits = (number % 128) as u8;
        number /= 128;
        if number == 0 {
            bytes.push(low_bits);
            return bytes;
        }
        bytes.push(low_bits | 0x80);
    }
}

fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).unwrap().to_be_bytes();
    [&length, bytes].concat()
}

/// Encodes as many minimal user properties as fit in `max_bytes`. Small properties maximise the
/// parsing work.
fn user_properties(max_bytes: usize) -> Vec<u8> {
    let property = [
        &[USER_PROPERTY][..],
        &length_prefixed(b"k"),
        &length_prefixed(b"v"),
    ]
    .concat();
    property.repeat(max_bytes / property.len())
}

/// Builds an MQTT 5.0 CONNECT. `property_length` is written as given and need not match
/// `properties`.
fn connect_packet(property_length: &[u8], properties: &[u8]) -> Vec<u8> {
    // After the protocol name: protocol level 5, Clean Start, and a keep-alive of 60 s.
    let header = [
        &length_prefixed(b"MQTT")[..],
        &[5, 2, 0, 60],
        property_length,
    ]
    .concat();
    // The payload is an arbitrary client ID, and 0x10 is the first byte of a CONNECT.
    let body = [&header[..], properties, &length_prefixed(b"endless")].concat();
    [&[0x10][..], &variable_integer(body.len()), &body].concat()
}

/// Builds a valid CONNECT with up to `max_bytes` of user properties.
fn connect_with_properties(max_bytes: usize) -> Vec<u8> {
    let properties = user_properties(max_bytes);
    connect_packet(&variable_integer(properties.len()), &properties)
}

#[test]
fn connect_is_accepted_only_up_to_size_limit() {
    let mut target = TargetNode::start(&[]);
    for _ in 0..quick_or_full(3, 100) {
        let largest_allowed = connect_with_properties(MAX_CONNECT_BYTES - 100);
        assert!(
            largest_allowed.len() > MAX_CONNECT_BYTES - 200
                && largest_allowed.len() <= MAX_CONNECT_BYTES
        );
        let mut client = Client::open(target.mqtt_address, Version::V5);
        client.send_bytes(&largest_allowed);
        client.expect_accepted();
        for oversized_bytes in [MAX_CONNECT_BYTES + 100, 1024 * 1024, 16 * 1024 * 1024] {
            let mut client = Client::open(target.mqtt_address, Version::V5);
            // The write may fail, because the node can close the connection before it completes.
            let _ = client.try_send_bytes(&connect_with_properties(oversized_bytes));
            assert_eq!(client.close_reason(), None);
        }
    }
    target.assert_serves();
    target.assert_growth_below("CONNECT around the size limit", BASE_GROWTH_MB);
}

#[test]
fn malformed_property_length_closes_connection() {
    let mut target = TargetNode::start(&[]);
    let malformed_lengths: [&[u8]; 4] = [
        &[0xff; 4],
        &[0xff; 1000],
        &[0x80, 0x80, 0x80, 0x80, 0x01],
        // Well-formed, but longer than the packet.
        &[0xff, 0xff, 0xff, 0x7f],
    ];
    for property_length in malformed_lengths {
        for _ in 0..quick_or_full(25, 250) {
            let mut client = Client::open(target.mqtt_address, Version::V5);
            client.send_bytes(&connect_packet(property_length, &[]));
            // The CONNECT cannot be decoded, so the node closes the connection without a reason
            // code.
            assert_eq!(client.close_reason(), None);
        }
    }
    target.assert_serves();
    target.assert_growth_below("malformed property lengths", BASE_GROWTH_MB);
}

/// The broker buffers at most 64 MB of incomplete CONNECTs in total. Above that, it closes the
/// connection that has buffered the most. The test allows twice that much memory, because a growing
/// buffer can take twice the size of its contents.
#[test]
fn incomplete_connects_stay_within_partial_packet_limit() {
    let mut target = TargetNode::start_cpu_heavy(&[]);
    let packet = connect_with_properties(MAX_CONNECT_BYTES - 100);
    let partial = &packet[..200 * 1024];
    let streams = target.open_connections(1_000).into_iter();
    let mut clients: Vec<Client> = streams
        .map(|stream| Client::from_socket(stream, Version::V5))
        .collect();
    for client in &mut clients {
        let _ = client.try_send_bytes(partial);
    }
    target.assert_serves();
    target.assert_growth_below("partial CONNECT of 200 KB", BASE_GROWTH_MB + 2 * 64);
    drop(clients);
    target.wait_connections_closed();
    target.assert_serves();
}

/// Connects with `client_id`. Expects the CONNACK code `expected_refusal` if one is given;
/// otherwise checks publishing, subscribing and takeover.
#[track_caller]
fn check_client_id(
    target: &TargetNode,
    version: Version,
    client_id: &str,
    expected_refusal: Option<u8>,
) {
    let mut client = Client::open(target.mqtt_address, version);
    client.send(&Packet::Connect(Connect::new(version, client_id)));
    if let Some(code) = expected_refusal {
        assert_eq!(
            client.close_reason(),
            Some(code),
            "{version} {client_id:.20}"
        );
        return;
    }
    client.expect_accepted();
    client.subscribe_to("ids/+", QoS::AtLeastOnce);
    client.send(&Packet::Publish(message("ids/t", QoS::AtLeastOnce, b"x")));
    let mut packet_types = [client.receive().first_byte, client.receive().first_byte];
    packet_types.sort_unstable();
    // PUBLISH and PUBACK, in either order.
    assert_eq!(packet_types, [0x32, 0x40], "{version} {client_id:.20}");
    // A second connection with the same ID takes over exactly this client.
    let mut successor = Client::connected(target.mqtt_address, version, client_id);
    // 0x8e is Session Taken Over.
    let takeover_code = version.is_v5().then_some(0x8e);
    assert_eq!(
        client.close_reason(),
        takeover_code,
        "{version} {client_id:.20}"
    );
    successor.send(&Packet::PingReq);
    // 0xd0 is PINGRESP.
    assert_eq!(successor.receive().first_byte, 0xd0);
}

#[test]
fn client_ids_with_special_characters_are_opaque() {
    let mut target = TargetNode::start(&[]);
    let longest = "x".repeat(65_535);
    let multi_byte = "é€😀".repeat(100);
    for version in VERSIONS {
        let mut bystander = Client::connected(target.mqtt_address, version, "bystander");
        for client_id in [
            "#",
            "+",
            "$SYS",
            "$SYS/#",
            "a/b",
            "/",
            "$share/g",
            "é",
            "€",
            "😀",
            "%s%n",
            "../..",
            "\u{feff}",
            "\u{202e}id",
            " ",
            &multi_byte,
        ] {
            check_client_id(&target, version, client_id, None);
        }
        // Client Identifier Not Valid in MQTT 5.0, Identifier Rejected in earlier versions.
        let invalid_id_code = if version.is_v5() { 0x85 } else { 2 };
        // This ID exceeds the default limit of 1,024 bytes.
        check_client_id(&target, version, &longest, Some(invalid_id_code));
        // This ID is reserved: the cluster stores the shared subscription's own session under it.
        check_client_id(&target, version, "$share/g/t", Some(invalid_id_code));
        bystander.send(&Packet::PingReq);
        assert_eq!(bystander.receive().first_byte, 0xd0);
    }
    target.assert_serves();
    target.assert_growth_below("client IDs with special characters", BASE_GROWTH_MB);
}

#[test]
fn client_ids_of_64_kb_work_when_allowed() {
    let mut target = TargetNode::start(&["mqtt.max_client_id_bytes=65535"]);
    for version in VERSIONS {
        for first_char in ['x', 'é', '#'] {
            let mut client_id = String::from(first_char);
            while client_id.len() < 65_535 {
                client_id.push('x');
            }
            check_client_id(&target, version, &client_id, None);
        }
    }
    target.assert_serves();
    // Each client ID is stored in full in the cluster state, the Raft log and the store.
    target.assert_growth_below("client IDs of 64 KB", 2 * BASE_GROWTH_MB + 6);
}

/// These IDs are not valid MQTT strings, so in every protocol version the node closes the
/// connection without a CONNACK.
#[test]
fn client_id_with_invalid_utf8_closes_connection() {
    let mut target = TargetNode::start(&[]);
    // A null character, an invalid byte, an overlong encoding, a surrogate, and a code point above
    // U+10FFFF.
    let ids: [&[u8]; 5] = [
        b"a\0b",
        b"\xff",
        b"\xc0\x80",
        b"\xed\xa0\x80",
        b"\xf4\x90\x80\x80",
    ];
    for (protocol_level, client_id) in [3, 4, 5]
        .into_iter()
        .flat_map(|protocol_level| ids.map(|client_id| (protocol_level, client_id)))
    {
        let protocol_name: &[u8] = if protocol_level == 3 {
            b"MQIsdp"
        } else {
            b"MQTT"
        };
        let properties: &[u8] = if protocol_level == 5 { &[0] } else { &[] };
        let body = [
            &length_prefixed(protocol_name)[..],
            &[protocol_level, 2, 0, 60],
            properties,
            &length_prefixed(client_id),
        ]
        .concat();
        let mut client = Client::open(target.mqtt_address, Version::V5);
        let bytes = [&[0x10][..], &variable_integer(body.len()), &body].concat();
        client.send_bytes(&bytes);
        assert_eq!(
            client.close_reason(),
            None,
            "{protocol_level} {client_id:?}"
        );
    }
    target.assert_serves();
    target.assert_growth_below("client IDs with invalid UTF-8", BASE_GROWTH_MB);
}
