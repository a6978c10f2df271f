//! Tests of clients that never read from their socket. The node must apply backpressure or limit
//! their queues instead of buffering without bound.

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::num::NonZeroU16;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, Publish};
use quorate_mqtt::version::Version;
use socket2::{Domain, Socket, Type};

use super::target_node::{BASE_GROWTH_MB, TargetNode};
use crate::support::client::{Client, encode_packet, message, to_packet_id};
use crate::support::load::quick_or_full;
use crate::support::wait::WAIT_TIMEOUT;

const MB: usize = 1024 * 1024;
/// A write that makes no progress for this long means that the node has stopped reading.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The most that a non-reading publisher tries to send. Acknowledging this much data takes far more
/// space than the socket buffers have: the node's send buffer (at most 4 MB by default on Linux)
/// and the client's small receive buffer.
const FLOOD_MB: usize = 48;

/// Connects with a 4 KB receive buffer, so that the kernel absorbs little unread data.
fn connect_with_small_buffer(address: SocketAddr) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(4 * 1024).unwrap();
    socket.connect(&address.into()).unwrap();
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

/// Publishes without reading until the node stops accepting data or `FLOOD_MB` is reached, and
/// returns the bytes sent. The messages are as small as possible, to cause the most
/// acknowledgements per byte.
fn publish_without_reading(address: SocketAddr, qos: QoS) -> usize {
    let mut client = Client::from_socket(connect_with_small_buffer(address), Version::V3_1_1);
    client.connect(&Connect::new(Version::V3_1_1, "non-reader"));
    let stream = client.socket.unwrap();
    stream.set_write_timeout(Some(WRITE_STALL_TIMEOUT)).unwrap();
    let mut chunk = Vec::new();
    for number in 1..=u16::MAX {
        let publish = Publish {
            packet_id: Some(to_packet_id(number)),
            ..message("t", qos, b"")
        };
        chunk.extend(encode_packet(Version::V3_1_1, &Packet::Publish(publish)));
    }
    let mut sent = 0;
    while sent < FLOOD_MB * MB {
        let offset = sent % chunk.len();
        match (&*stream).write(&chunk[offset..]) {
            Ok(written) => sent += written,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return sent,
            Err(error) => panic!("write failed after {sent} bytes: {error}"),
        }
    }
    sent
}

#[track_caller]
fn check_non_reading_publisher(qos: QoS) {
    let mut target = TargetNode::start_cpu_heavy(&[]);
    let sent = publish_without_reading(target.mqtt_address, qos);
    println!("{qos:?}: the node accepted {sent} bytes");
    assert!(sent < FLOOD_MB * MB, "the node never stopped reading");
    target.assert_serves();
    target.wait_connections_closed();
    target.assert_growth_below(BASE_GROWTH_MB);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn qos_1_publisher_that_never_reads_gets_backpressure() {
    check_non_reading_publisher(QoS::AtLeastOnce);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn qos_2_publisher_that_never_reads_gets_backpressure() {
    check_non_reading_publisher(QoS::ExactlyOnce);
}

/// Floods subscribers that never read. The node queues at most 1 MB for each of them (the default
/// `mqtt.max_queue_bytes`), excluding messages in flight.
#[track_caller]
fn check_non_reading_subscribers(qos: QoS) {
    const SUBSCRIBERS: usize = 10;
    const PAYLOAD: [u8; 1000] = [b'x'; 1000];
    const BATCH_SIZE: usize = 500;
    let mut target = TargetNode::start_cpu_heavy(&[]);
    let subscribers: Vec<Client> = (0..SUBSCRIBERS)
        .map(|number| {
            let version = [Version::V3_1_1, Version::V5][number % 2];
            let mut client =
                Client::from_socket(connect_with_small_buffer(target.mqtt_address), version);
            let client_id = format!("non-reader-{number}");
            let mut connect = Connect::new(version, &client_id);
            // Cover both clean and persistent sessions.
            connect.clean_start = number % 4 < 2;
            connect.session_expiry_s = version.is_v5().then_some(60);
            client.connect(&connect);
            client.subscribe_to("flood", qos);
            client
        })
        .collect();
    let mut publisher = target.connect(Version::V3_1_1, "publisher");
    for _ in 0..quick_or_full(10_000, 30_000) / BATCH_SIZE {
        let mut bytes = Vec::new();
        for number in 1..=BATCH_SIZE {
            let mut publish = message("flood", qos, &PAYLOAD);
            publish.packet_id = publish.packet_id.map(|_| to_packet_id(number as u16));
            bytes.extend(encode_packet(Version::V3_1_1, &Packet::Publish(publish)));
        }
        // The PINGRESP shows that the node has read the whole batch.
        bytes.extend(encode_packet(Version::V3_1_1, &Packet::PingReq));
        publisher.send_bytes(&bytes);
        let expected_acks = BATCH_SIZE * usize::from(qos != QoS::AtMostOnce);
        // Read the PUBACKs (first byte 0x40) and one more packet, the PINGRESP.
        let first_bytes = (0..=expected_acks).map(|_| publisher.receive().first_byte);
        let puback_count = first_bytes.filter(|byte| *byte == 0x40).count();
        assert_eq!(puback_count, expected_acks);
    }
    target.assert_serves();
    // The 1 MB queue, plus a margin for what it excludes, such as messages in flight.
    let mb_per_subscriber = 3;
    target.assert_growth_below(BASE_GROWTH_MB + SUBSCRIBERS as u64 * mb_per_subscriber);
    drop(subscribers);
    drop(publisher);
    target.wait_connections_closed();
}

#[test]
fn qos_0_subscribers_that_never_read_use_bounded_memory() {
    check_non_reading_subscribers(QoS::AtMostOnce);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn qos_1_subscribers_that_never_read_use_bounded_memory() {
    check_non_reading_subscribers(QoS::AtLeastOnce);
}

/// With a topic alias, an 8-byte PUBLISH stands for a 64 KB topic, so the node's output is far
/// larger than its input.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn topic_alias_amplification_uses_bounded_memory() {
    let mut target =
        TargetNode::start_cpu_heavy(&["mqtt.max_topic_levels=65535", "broker.threads=4"]);
    let long_topic = "t".repeat(65_535);
    let mut subscribers: Vec<_> = (0..8)
        .map(|number| {
            let client_id = format!("subscriber-{number}");
            let mut subscriber = target.connect(Version::V5, &client_id);
            subscriber.subscribe_to(&long_topic, QoS::AtMostOnce);
            subscriber
        })
        .collect();
    // A QoS 0 PUBLISH, without and with the retain flag.
    for first_byte in [0x30, 0x31] {
        let mut client = target.connect(Version::V5, "publisher");
        let define_alias = Publish {
            topic_alias: NonZeroU16::new(1),
            ..message(&long_topic, QoS::AtMostOnce, b"")
        };
        client.send(&Packet::Publish(define_alias));
        // An empty PUBLISH that carries only topic alias 1.
        let publish = [first_byte, 6, 0, 0, 3, 0x23, 0, 1];
        // Everything is sent at once. A PINGREQ ends each batch, so that the read timeout applies
        // to one batch and not to the whole burst, which is over 1 GB once the topics are expanded.
        let batch = [&publish.repeat(1_000)[..], &[0xC0, 0]].concat();
        let batches = quick_or_full(4, 20);
        client.send_bytes(&batch.repeat(batches));
        for _ in 0..batches {
            assert_eq!(client.receive().packet(), Packet::PingResp);
        }
    }
    target.assert_serves();
    subscribers.clear();
    // Without a bound, 4,000 copies of the topic alone would take 250 MB.
    target.assert_growth_below(BASE_GROWTH_MB + 80);
}

/// Each subscriber may hold 4.5 MB, so together they would take far more than the node's limit.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn subscribers_that_never_acknowledge_are_shed_at_the_memory_limit() {
    const LIMIT_MB: u64 = 256;
    let mut target = TargetNode::start_cpu_heavy(&[&format!("node.max_memory={LIMIT_MB}MB")]);
    let mut publisher = target.connect(Version::V5, "publisher");
    let payload = vec![1; 500_000];
    let mut subscribers = Vec::new();
    for number in 0..100 {
        // A group member's messages are kept until they are acknowledged.
        let topic = number.to_string();
        let mut subscriber = target.connect(Version::V5, &topic);
        subscriber.subscribe_to(&format!("$share/g/{topic}"), QoS::AtLeastOnce);
        subscribers.push((topic, subscriber));
    }
    for (topic, subscriber) in &mut subscribers {
        for _ in 0..9 {
            publisher.publish(&message(topic, QoS::AtLeastOnce, &payload));
            if subscriber
                .try_receive()
                .is_none_or(|packet| packet.first_byte >> 4 != 3)
            {
                break;
            }
        }
    }
    assert!(target.node.metric("quorate_clients_shed_total") > 0);
    target.node.wait_for_log("nearing node.max_memory");
    target.assert_serves();
    target.assert_growth_below(LIMIT_MB);
}
