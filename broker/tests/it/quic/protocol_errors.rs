//! Tests of packets that are invalid on a QUIC data stream, which is any stream other than the
//! control stream that carried CONNECT.

use std::assert_matches;
use std::num::NonZeroU16;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, Publish};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::QuicFixture;
use crate::support::{encode_packet, last_will, message};

/// Sends `bytes` on a data stream and expects the broker to disconnect with `reason` on the control
/// stream.
fn assert_rejected(fixture: &QuicFixture, bytes: &[u8], reason: ReasonCode) {
    for version in [Version::V5, Version::V3_1_1] {
        let (connection, mut control) = fixture.client(version, "misusing");
        let mut data = connection.client_on_new_stream(version);
        // A valid PUBLISH first shows that the stream works.
        data.publish(&message("a", QoS::AtLeastOnce, b"fine"));
        data.send_bytes(bytes);
        control.expect_disconnect(reason);
        connection.wait_closed();
    }
}

#[test]
fn connection_level_packets_on_data_stream_are_protocol_errors() {
    let fixture = QuicFixture::start();
    let connect = Packet::Connect(Connect::new(Version::V5, "again"));
    let connect = encode_packet(Version::V5, &connect);
    // The raw packets are DISCONNECT, PINGREQ, AUTH and the reserved packet type 0.
    for bytes in [&connect[..], &[0xe0, 0], &[0xc0, 0], &[0xf0, 0], &[0, 0]] {
        assert_rejected(&fixture, bytes, ReasonCode::ProtocolError);
    }
}

#[test]
fn client_is_told_which_rule_for_streams_it_has_broken() {
    let fixture = QuicFixture::start();
    let (connection, mut control) = fixture.client(Version::V5, "misusing");
    let mut data = connection.client_on_new_stream(Version::V5);
    data.send(&Packet::PingReq);
    let received = control.receive();
    assert_eq!(received.as_disconnect().diagnostics.reason_string, None);
    let reason = connection.wait_closed();
    assert!(
        reason.contains("only allowed on the control stream"),
        "{reason}"
    );
}

#[test]
fn disconnect_on_data_stream_publishes_will() {
    let fixture = QuicFixture::start();
    let mut watcher = fixture.watcher();
    let connection = fixture.open();
    let mut connect = Connect::new(Version::V5, "with-will");
    connect.will = Some(last_will("will", QoS::AtMostOnce, b"gone"));
    let mut control = connection.connect(&connect);
    let mut data = connection.client_on_new_stream(Version::V5);
    // A normal DISCONNECT, which on the control stream would discard the will.
    data.send_bytes(&[0xe0, 0]);
    watcher.expect_message("will", b"gone");
    control.expect_disconnect(ReasonCode::ProtocolError);
}

#[test]
fn malformed_or_oversized_packet_closes_connection() {
    let fixture = QuicFixture::start();
    // The Remaining Length is longer than four bytes.
    let malformed = [0x30, 0xff, 0xff, 0xff, 0xff, 1];
    assert_rejected(&fixture, &malformed, ReasonCode::MalformedPacket);
    // The header announces 2 MiB. The broker does not wait for the body.
    let too_large = [0x30, 0x80, 0x80, 0x80, 0x01];
    assert_rejected(&fixture, &too_large, ReasonCode::PacketTooLarge);
    // A complete PUBLISH with the invalid QoS 3.
    let qos_3 = [0x36, 3, 0, 1, b'a'];
    assert_rejected(&fixture, &qos_3, ReasonCode::MalformedPacket);
}

#[test]
fn topic_aliases_are_allowed_only_on_control_stream() {
    let fixture = QuicFixture::start();
    let aliased = Publish {
        topic_alias: NonZeroU16::new(1),
        ..message("a", QoS::AtMostOnce, b"x")
    };
    let (connection, mut control) = fixture.client(Version::V5, "aliasing");
    let mut watcher = fixture.watcher();
    let mut data = connection.client_on_new_stream(Version::V5);
    control.send_publish(&aliased);
    watcher.expect_message("a", b"x");
    let alias_only = Publish {
        topic: "",
        ..aliased.clone()
    };
    control.send(&Packet::Publish(alias_only));
    watcher.expect_message("a", b"x");
    data.send(&Packet::Publish(aliased));
    control.expect_disconnect(ReasonCode::ProtocolError);
}

#[test]
fn broker_assigns_no_topic_aliases_over_quic() {
    let fixture = QuicFixture::start();
    let connection = fixture.open();
    let mut connect = Connect::new(Version::V5, "subscriber");
    connect.topic_alias_maximum = 10;
    let mut control = connection.connect(&connect);
    control.subscribe_to("a", QoS::AtMostOnce);
    let mut publisher = fixture.tcp_client("publisher");
    for _ in 0..3 {
        publisher.publish(&message("a", QoS::AtMostOnce, b"x"));
        let received = control.expect_message("a", b"x");
        assert_eq!(received.as_publish().topic_alias, None);
    }
}

#[test]
fn packet_id_in_use_on_another_stream_is_a_protocol_error() {
    let fixture = QuicFixture::start();
    let (connection, mut control) = fixture.client(Version::V5, "reusing");
    let mut first = connection.client_on_new_stream(Version::V5);
    let mut second = connection.client_on_new_stream(Version::V5);
    let publish = message("a", QoS::ExactlyOnce, b"x");
    // Both streams use packet ID 1. That is allowed here, because `publish` completes the QoS 2
    // exchange and so frees the ID. `send` below leaves it in use.
    first.publish(&publish);
    second.publish(&publish);
    first.send_publish(&publish);
    assert_matches!(first.receive().packet(), Packet::PubRec(_));
    second.send(&Packet::Publish(publish));
    control.expect_disconnect(ReasonCode::ProtocolError);
}
