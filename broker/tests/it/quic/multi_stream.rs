//! Tests of QUIC clients that use data streams in addition to the control stream (the one that
//! carried CONNECT). Responses and deliveries use the stream of the packet that caused them.

use std::assert_matches;
use std::io::Write;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, Publish};
use quorate_mqtt::version::Version;

use super::{QuicFixture, open_stream};
use crate::support::{
    EVERY_QOS, VERSIONS, encode_packet, message, numbered_message, persistent_connect,
    retained_message,
};

fn encode_publish(publish: Publish<'_>) -> Vec<u8> {
    encode_packet(Version::V5, &Packet::Publish(publish))
}

#[test]
fn acks_use_the_stream_of_the_publish() {
    let fixture = QuicFixture::start();
    for version in VERSIONS {
        let (connection, mut control) = fixture.client(version, "publisher");
        let mut first = connection.client_on_new_stream(version);
        let mut second = connection.client_on_new_stream(version);
        let mut watcher = fixture.watcher();
        let first_publish = numbered_message(10, "a", QoS::AtLeastOnce, b"first");
        let second_publish = numbered_message(20, "a", QoS::ExactlyOnce, b"second");
        for _ in 0..50 {
            first.publish(&first_publish);
            watcher.expect_message("a", b"first");
            second.publish(&second_publish);
            watcher.expect_message("a", b"second");
            control.publish(&message("a", QoS::AtLeastOnce, b"control"));
            watcher.expect_message("a", b"control");
        }
        // Pipelined publishes are acknowledged in order on each stream.
        for number in 1..=20 {
            first.send_publish(&numbered_message(number, "a", QoS::AtLeastOnce, b"first"));
            let id = number + 100;
            second.send_publish(&numbered_message(id, "a", QoS::AtLeastOnce, b"second"));
        }
        for number in 1..=20 {
            first.expect_puback(number);
            second.expect_puback(number + 100);
        }
        control.expect_nothing_pending();
    }
}

#[test]
fn messages_use_the_stream_of_the_subscription() {
    let fixture = QuicFixture::start();
    for version in VERSIONS {
        let (connection, mut control) = fixture.client(version, "subscriber");
        let mut first = connection.client_on_new_stream(version);
        let mut second = connection.client_on_new_stream(version);
        let mut publisher = fixture.tcp_client("publisher");
        for qos in EVERY_QOS {
            first.subscribe_to("first/#", qos);
            second.subscribe_to("second/+", qos);
            control.subscribe_to("control", qos);
            let large = vec![7; 300_000];
            for payload in [&b"small"[..], &large] {
                for _ in 0..5 {
                    publisher.publish(&message("second/x", qos, payload));
                    publisher.publish(&message("first/x/y", qos, payload));
                    publisher.publish(&message("control", qos, payload));
                    first.expect_and_ack("first/x/y", payload);
                    second.expect_and_ack("second/x", payload);
                    control.expect_and_ack("control", payload);
                }
            }
        }
        control.expect_nothing_pending();
        // Subscribing on another stream moves the subscription; unsubscribing on any stream removes
        // it.
        second.subscribe_to("first/#", QoS::AtMostOnce);
        publisher.publish(&message("first/x", QoS::AtMostOnce, b"moved"));
        second.expect_and_ack("first/x", b"moved");
        first.unsubscribe(&["first/#"]);
        publisher.publish(&message("first/x", QoS::AtMostOnce, b"nowhere"));
        publisher.publish(&message("second/x", QoS::AtMostOnce, b"last"));
        second.expect_and_ack("second/x", b"last");
        control.expect_nothing_pending();
    }
}

#[test]
fn retained_messages_use_the_stream_of_the_subscription() {
    let fixture = QuicFixture::start();
    let mut publisher = fixture.tcp_client("publisher");
    publisher.publish(&retained_message("retained", QoS::AtLeastOnce, b"value"));
    let (connection, mut control) = fixture.client(Version::V5, "subscriber");
    let mut data = connection.client_on_new_stream(Version::V5);
    data.subscribe_to("retained", QoS::AtLeastOnce);
    data.expect_and_ack("retained", b"value");
    control.expect_nothing_pending();
}

#[test]
fn data_stream_waits_for_connect() {
    let fixture = QuicFixture::start();
    let connection = fixture.open();
    let mut control = connection.client_on_new_stream(Version::V5);
    let mut data = connection.client_on_new_stream(Version::V5);
    // Data on a data stream may arrive before the CONNECT on the control stream.
    data.send_publish(&message("a", QoS::AtLeastOnce, b"early"));
    let connect = Packet::Connect(Connect::new(Version::V5, "early"));
    let connect = encode_packet(Version::V5, &connect);
    control.send_bytes(&connect[..7]);
    control.send_bytes(&connect[7..]);
    assert_matches!(control.receive().packet(), Packet::ConnAck(_));
    assert_matches!(data.receive().packet(), Packet::PubAck(_));
    control.expect_nothing_pending();
}

#[test]
fn packets_may_be_split_anywhere_on_any_stream() {
    let fixture = QuicFixture::start();
    let (connection, mut control) = fixture.client(Version::V5, "splitter");
    let mut watcher = fixture.watcher();
    let publish = encode_publish(message("a", QoS::AtLeastOnce, b"payload"));
    // The control stream is in the middle of a packet whenever a data stream opens.
    for split_at in 1..publish.len() {
        control.send_bytes(&publish[..split_at]);
        let mut data = connection.client_on_new_stream(Version::V5);
        let other = numbered_message(9, "b", QoS::AtLeastOnce, b"other");
        let other_bytes = encode_publish(other);
        data.send_bytes(&other_bytes[..split_at.min(other_bytes.len() - 1)]);
        control.send_bytes(&publish[split_at..]);
        assert_matches!(control.receive().packet(), Packet::PubAck(_));
        watcher.expect_message("a", b"payload");
        data.send_bytes(&other_bytes[split_at.min(other_bytes.len() - 1)..]);
        assert_matches!(data.receive().packet(), Packet::PubAck(_));
        watcher.expect_message("b", b"other");
    }
    // Send one packet byte by byte, then 100 packets in one write.
    let (mut stream, mut data) = open_stream(&connection);
    for byte in &publish {
        stream.write_all(&[*byte]).unwrap();
        std::thread::yield_now();
    }
    assert_matches!(data.receive().packet(), Packet::PubAck(_));
    watcher.expect_message("a", b"payload");
    let mut burst = Vec::new();
    for number in 1..=100 {
        let publish = numbered_message(number, "a", QoS::AtLeastOnce, b"payload");
        burst.extend(encode_publish(publish));
    }
    data.send_bytes(&burst);
    for number in 1..=100 {
        data.expect_puback(number);
        watcher.expect_message("a", b"payload");
    }
    control.expect_nothing_pending();
}

#[test]
fn first_data_stream_does_not_corrupt_partial_control_packet() {
    let fixture = QuicFixture::start();
    let publish = encode_publish(message("a", QoS::AtLeastOnce, b"x"));
    let other = numbered_message(9, "b", QoS::AtLeastOnce, b"y");
    for _ in 0..5 {
        let (connection, mut control) = fixture.client(Version::V5, "halfway");
        control.send_bytes(&publish[..5]);
        let mut data = connection.client_on_new_stream(Version::V5);
        data.send_publish(&other);
        // Usually long enough for the data stream's packet to arrive between the two halves.
        std::thread::sleep(Duration::from_millis(30));
        control.send_bytes(&publish[5..]);
        assert_matches!(control.receive().packet(), Packet::PubAck(_));
        assert_matches!(data.receive().packet(), Packet::PubAck(_));
    }
}

#[test]
fn partial_packet_does_not_block_other_streams() {
    let fixture = QuicFixture::start();
    let (connection, mut control) = fixture.client(Version::V5, "stalling");
    let mut stalled = connection.client_on_new_stream(Version::V5);
    let mut busy = connection.client_on_new_stream(Version::V5);
    busy.publish(&message("a", QoS::AtLeastOnce, b"x"));
    let publish = encode_publish(message("a", QoS::AtLeastOnce, &[1; 10_000]));
    stalled.send_bytes(&publish[..9_000]);
    // The control stream also stalls in the middle of a PUBLISH.
    control.send_bytes(&[0x30, 20, 0, 1]);
    for number in 10..30 {
        let other = numbered_message(number, "a", QoS::ExactlyOnce, &[2; 12_000]);
        busy.publish(&other);
    }
    stalled.send_bytes(&publish[9_000..]);
    assert_matches!(stalled.receive().packet(), Packet::PubAck(_));
}

#[test]
fn concurrent_large_packets_are_all_delivered() {
    let fixture = QuicFixture::start();
    let (connection, mut control) = fixture.client(Version::V5, "heavy");
    let mut streams: Vec<_> = (0..4)
        .map(|_| connection.client_on_new_stream(Version::V5))
        .collect();
    let mut watcher = fixture.watcher();
    for (number, stream) in (1..).zip(&mut streams) {
        let publish = numbered_message(number, "large", QoS::AtLeastOnce, &[3; 100_000]);
        stream.send(&Packet::Publish(publish));
    }
    for stream in &mut streams {
        assert_matches!(stream.receive().packet(), Packet::PubAck(_));
        watcher.expect_message("large", &[3; 100_000]);
    }
    control.expect_nothing_pending();
}

#[test]
fn interleaved_packets_that_exceed_the_connection_window_are_all_acknowledged() {
    let fixture = QuicFixture::start();
    let (connection, mut control) = fixture.client(Version::V5, "heavy");
    let payload = vec![3; 220_000];
    let mut unfinished = Vec::new();
    for id in 1..=4 {
        let mut stream = connection.client_on_new_stream(Version::V5);
        let mut packet = encode_publish(numbered_message(id, "large", QoS::AtLeastOnce, &payload));
        let rest = packet.split_off(210_000);
        stream.send_bytes(&packet);
        unfinished.push((stream, rest));
    }
    control.expect_nothing_pending();
    for (mut stream, rest) in unfinished.into_iter().rev() {
        stream.send_bytes(&rest);
        assert_matches!(stream.receive().packet(), Packet::PubAck(_));
    }
}

#[test]
fn unread_stream_with_small_backlog_does_not_block_others() {
    let fixture = QuicFixture::start();
    let mut transport = quinn::TransportConfig::default();
    // The window is smaller than one message, so the broker must queue for an unread stream.
    transport.stream_receive_window(quinn::VarInt::from_u32(2000));
    let connection = fixture.try_open(&["mqtt"], transport).unwrap();
    let mut control = connection.connect(&Connect::new(Version::V5, "subscriber"));
    let mut stalled = connection.client_on_new_stream(Version::V5);
    let mut active = connection.client_on_new_stream(Version::V5);
    stalled.subscribe_to("stalled", QoS::AtMostOnce);
    active.subscribe_to("active", QoS::AtMostOnce);
    let mut publisher = fixture.tcp_client("publisher");
    for _ in 0..10 {
        publisher.publish(&message("stalled", QoS::AtMostOnce, &[1; 4000]));
    }
    for _ in 0..10 {
        publisher.publish(&message("active", QoS::AtMostOnce, &[2; 4000]));
        active.expect_and_ack("active", &[2; 4000]);
    }
    control.expect_nothing_pending();
    for _ in 0..10 {
        stalled.expect_and_ack("stalled", &[1; 4000]);
    }
}

#[test]
fn resumed_subscription_uses_control_stream_until_resubscribed() {
    let fixture = QuicFixture::start();
    let connect = persistent_connect(Version::V5, "resuming");
    let first = fixture.open();
    let control = first.connect(&connect);
    let mut data = first.client_on_new_stream(Version::V5);
    data.subscribe_to("a", QoS::AtLeastOnce);
    drop((control, data, first));
    let mut publisher = fixture.tcp_client("publisher");
    publisher.publish(&message("a", QoS::AtLeastOnce, b"missed"));
    let second = fixture.open();
    let mut control = second.connect(&connect);
    control.expect_and_ack("a", b"missed");
    let mut data = second.client_on_new_stream(Version::V5);
    data.subscribe_to("a", QoS::AtLeastOnce);
    publisher.publish(&message("a", QoS::AtLeastOnce, b"seen"));
    data.expect_and_ack("a", b"seen");
    control.expect_nothing_pending();
}
