//! Tests of abusive CONNECT packets: oversized, malformed or incomplete properties, and unusual
//! client IDs.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use super::target_node::{BASE_GROWTH_MB, TargetNode};
use crate::support::client::message;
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
    let property = [USER_PROPERTY, 0, 1, b'k', 0, 1, b'v'];
    property.repeat(max_bytes / property.len())
}

/// Builds a CONNECT. `properties` must include their length, which need not be valid.
fn connect_packet(protocol_level: u8, properties: &[u8], client_id: &[u8]) -> Vec<u8> {
    let protocol_name = if protocol_level == 3 {
        "MQIsdp"
    } else {
        "MQTT"
    };
    let mut body = length_prefixed(protocol_name.as_bytes());
    // Clean Start, and a keep-alive of 60 s.
    body.extend([protocol_level, 2, 0, 60]);
    body.extend(properties);
    body.extend(length_prefixed(client_id));
    [&[0x10][..], &variable_integer(body.len()), &body].concat()
}

/// Builds a valid CONNECT with up to `max_bytes` of user properties.
fn connect_with_properties(max_bytes: usize) -> Vec<u8> {
    let properties = user_properties(max_bytes);
    let properties = [variable_integer(properties.len()), properties].concat();
    connect_packet(5, &properties, b"endless")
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
        let mut client = target.open(Version::V5);
        client.send_bytes(&largest_allowed);
        client.expect_accepted();
        for oversized_bytes in [MAX_CONNECT_BYTES + 100, 1024 * 1024, 16 * 1024 * 1024] {
            let mut client = target.open(Version::V5);
            // The write may fail, because the node can close the connection before it completes.
            let _ = client.try_send_bytes(&connect_with_properties(oversized_bytes));
            assert_eq!(client.close_reason(), None);
        }
    }
    target.assert_withstood(BASE_GROWTH_MB);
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
            let mut client = target.open(Version::V5);
            client.send_bytes(&connect_packet(5, property_length, b"endless"));
            // The CONNECT cannot be decoded, so the node closes the connection without a reason
            // code.
            assert_eq!(client.close_reason(), None);
        }
    }
    target.assert_withstood(BASE_GROWTH_MB);
}

/// The broker buffers at most 64 MB of incomplete CONNECTs in total. Above that, it closes the
/// connection that has buffered the most. The test allows twice that much memory, because a growing
/// buffer can take twice the size of its contents.
#[test]
fn incomplete_connects_stay_within_partial_packet_limit() {
    let mut target = TargetNode::start_cpu_heavy(&[]);
    let packet = connect_with_properties(MAX_CONNECT_BYTES - 100);
    let partial = &packet[..200 * 1024];
    let mut clients = target.open_many(1_000);
    for client in &mut clients {
        let _ = client.try_send_bytes(partial);
    }
    target.assert_withstood(BASE_GROWTH_MB + 2 * 64);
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
    let context = format!("{version} {client_id:.20}");
    let mut client = target.open(version);
    client.send(&Packet::Connect(Connect::new(version, client_id)));
    if expected_refusal.is_some() {
        assert_eq!(client.close_reason(), expected_refusal, "{context}");
        return;
    }
    client.expect_accepted();
    client.subscribe_to("ids/+", QoS::AtLeastOnce);
    client.send(&Packet::Publish(message("ids/t", QoS::AtLeastOnce, b"x")));
    let mut packet_types = [client.receive().first_byte, client.receive().first_byte];
    packet_types.sort_unstable();
    // PUBLISH and PUBACK, in either order.
    assert_eq!(packet_types, [0x32, 0x40], "{context}");
    // A second connection with the same ID takes over exactly this client.
    let mut successor = target.connect(version, client_id);
    // 0x8e is Session Taken Over.
    let takeover_code = version.is_v5().then_some(0x8e);
    assert_eq!(client.close_reason(), takeover_code, "{context}");
    successor.expect_nothing_pending();
}

#[test]
fn client_ids_with_special_characters_are_opaque() {
    let mut target = TargetNode::start(&[]);
    let longest = "x".repeat(65_535);
    let multi_byte = "é€😀".repeat(100);
    for version in VERSIONS {
        let mut bystander = target.connect(version, "bystander");
        let special = "# + $SYS $SYS/# a/b / $share/g é € 😀 %s%n ../.. \u{feff} \u{202e}id";
        for client_id in special.split(' ').chain([" ", multi_byte.as_str()]) {
            check_client_id(&target, version, client_id, None);
        }
        // Client Identifier Not Valid in MQTT 5.0, Identifier Rejected in earlier versions.
        let invalid_id_code = if version.is_v5() { 0x85 } else { 2 };
        // This ID exceeds the default limit of 1,024 bytes.
        check_client_id(&target, version, &longest, Some(invalid_id_code));
        // These IDs are reserved.
        check_client_id(&target, version, "$share/g/t", Some(invalid_id_code));
        check_client_id(&target, version, "$SYS/events/0", Some(invalid_id_code));
        bystander.expect_nothing_pending();
    }
    target.assert_withstood(BASE_GROWTH_MB);
}

#[test]
fn client_ids_of_64_kb_work_when_allowed() {
    let mut target = TargetNode::start(&["mqtt.max_client_id_bytes=65535"]);
    for version in VERSIONS {
        for first_char in ['x', 'é', '#'] {
            let padding = "x".repeat(65_535 - first_char.len_utf8());
            let client_id = format!("{first_char}{padding}");
            check_client_id(&target, version, &client_id, None);
        }
    }
    // Each client ID is stored in full in the cluster state, the Raft log and the store.
    target.assert_withstood(2 * BASE_GROWTH_MB + 6);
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
    for level in [3, 4, 5] {
        let properties: &[u8] = if level == 5 { &[0] } else { &[] };
        for client_id in ids {
            let mut client = target.open(Version::V5);
            client.send_bytes(&connect_packet(level, properties, client_id));
            assert_eq!(client.close_reason(), None, "{level} {client_id:?}");
        }
    }
    target.assert_withstood(BASE_GROWTH_MB);
}
