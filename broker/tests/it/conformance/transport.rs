//! Conformance tests for the network connection: an ordered, lossless byte stream in both
//! directions, however packets are split across reads and writes.

use std::thread::{sleep, spawn};
use std::time::Duration;

use quorate_conf::ByteSize;
use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;

use super::raw_packets::{CONNACK, PINGREQ, PUBACK, RawConnect, join, publish, subscribe};
use crate::support::{TestBroker, VERSIONS, message};

conformance! {
    packets_may_be_split_anywhere: v5 ["4.2-1"], v3 ["7.1.1-1"];
    packets_may_be_pipelined: v5 ["4.2-1"], v3 ["7.1.1-1"];
    stream_arrives_complete_and_in_order: v5 ["4.2-1"], v3 ["7.1.1-1"];
    slow_reader_loses_nothing: v5 ["4.2-1"], v3 ["7.1.1-1"];
    concurrent_publishers_do_not_corrupt_messages: v5 ["4.2-1"], v3 ["7.1.1-1"];
}

/// Sends the same packets split in two at every offset, and then one byte at a time.
fn packets_may_be_split_anywhere() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let packets = join(&[
            &RawConnect::new(version, "client").encode(),
            &subscribe(version, 1, &[], &[(b"t", 1)]),
            &publish(version, 0b0010, "t", Some(1), &[], b"payload"),
            &PINGREQ,
        ]);
        let two_part_splits =
            (0..packets.len()).map(|offset| vec![&packets[..offset], &packets[offset..]]);
        let single_bytes = packets.chunks(1).collect();
        for parts in two_part_splits.chain([single_bytes]) {
            let mut client = broker.open_socket(version);
            for part in parts {
                client.send_bytes(part);
                // Give the broker a chance to read this part on its own.
                std::thread::yield_now();
            }
            assert_eq!(client.receive().first_byte, CONNACK);
            let mut first_bytes = [(); 4].map(|()| client.receive().first_byte);
            first_bytes.sort_unstable();
            // PUBLISH (QoS 1), PUBACK, SUBACK and PINGRESP.
            assert_eq!(first_bytes, [0x32, PUBACK, 0x90, 0xd0]);
        }
    }
}

fn packets_may_be_pipelined() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::AtMostOnce);
        let messages = (0..5_000_u16).map(|sequence| {
            let payload = sequence.to_be_bytes();
            publish(version, 0b0010, "nobody", Some(sequence + 1), &[], &payload)
        });
        // In MQTT 5, send fewer messages to stay within the broker's Receive Maximum. MQTT 3 has no
        // such limit.
        let count = if version.is_v5() { 1_000 } else { 5_000 };
        let packets: Vec<u8> = messages.take(count).flatten().collect();
        // Write from another thread, so that this one can read the PUBACKs meanwhile.
        let mut stream = client.socket.as_ref().unwrap().try_clone().unwrap();
        let writer = spawn(move || std::io::Write::write_all(&mut stream, &packets).unwrap());
        for id in 1..=count as u16 {
            client.expect_response(PUBACK, id);
        }
        writer.join().unwrap();
        client.expect_nothing_pending();
    }
}

/// Starts a broker whose per-client queue holds everything that a test sends. A full queue would
/// close a slow subscriber's connection.
fn start_broker_with_large_queues() -> TestBroker {
    TestBroker::with_mqtt(|mqtt| mqtt.max_queue_bytes = ByteSize::new(64 * 1024 * 1024))
}

/// Returns a deterministic payload. Sizes cycle from empty to larger than one socket read by the
/// broker.
fn payload(sequence: u32) -> Vec<u8> {
    let length = [0, 1, 100, 1_023, 1_024, 5_000, 70_000, 3][sequence as usize % 8];
    (0..length)
        .map(|byte| (byte * 31 + sequence) as u8)
        .collect()
}

fn stream_arrives_complete_and_in_order() {
    const MESSAGE_COUNT: u32 = 400;
    let broker = start_broker_with_large_queues();
    for version in [Version::V3_1_1, Version::V5] {
        let mut client = broker.subscriber(version, "client", "t", QoS::AtLeastOnce);
        let mut publisher = broker.client(version, "publisher");
        let writer = spawn(move || {
            for sequence in 0..MESSAGE_COUNT {
                publisher.publish(&message("t", QoS::AtLeastOnce, &payload(sequence)));
            }
        });
        for sequence in 0..MESSAGE_COUNT {
            client.expect_and_ack("t", &payload(sequence));
        }
        writer.join().unwrap();
        client.expect_nothing_pending();
    }
}

/// The broker buffers what does not fit in the socket buffers.
fn slow_reader_loses_nothing() {
    let broker = start_broker_with_large_queues();
    let mut client = broker.subscriber(Version::V5, "client", "t", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    let large = vec![7; 30_000];
    for sequence in 0..30 {
        publisher.publish(&message("t", QoS::AtLeastOnce, &large));
        publisher.publish(&message("t", QoS::AtLeastOnce, &[sequence]));
    }
    for sequence in 0..30 {
        client.expect_and_ack("t", &large);
        client.expect_and_ack("t", &[sequence]);
        sleep(Duration::from_millis(1));
    }
    client.expect_nothing_pending();
}

fn concurrent_publishers_do_not_corrupt_messages() {
    let broker = start_broker_with_large_queues();
    let mut client = broker.subscriber(Version::V5, "client", "#", QoS::AtLeastOnce);
    let publishers = ["a", "b", "c"].map(|topic| {
        let mut publisher = broker.client(Version::V3_1_1, topic);
        spawn(move || {
            for sequence in 0..40 {
                publisher.publish(&message(topic, QoS::AtLeastOnce, &payload(sequence)));
            }
        })
    });
    let mut next_sequence = [0, 0, 0];
    for _ in 0..120 {
        let received = client.receive();
        let publish = received.as_publish();
        let sequence = &mut next_sequence[usize::from(publish.topic.as_bytes()[0] - b'a')];
        let is_intact = publish.payload == payload(*sequence);
        assert!(is_intact, "wrong payload {sequence} on {}", publish.topic);
        *sequence += 1;
        client.acknowledge(&publish);
    }
    for publisher in publishers {
        publisher.join().unwrap();
    }
}
