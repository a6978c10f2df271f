//! Tests that a client that floods the node with retained topics is limited by
//! `mqtt.max_retained_messages`, and that rejected messages use no memory.
//!
//! `TargetNode` is the node under attack, started with a list of extra settings. `assert_serves`
//! checks that it still serves well-behaved clients. `assert_growth_below` checks how much its peak
//! memory has grown since it started; `BASE_GROWTH_MB` is the allowance for ordinary overheads.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Packet, Publish};
use quorate_mqtt::version::Version;

use super::target_node::{BASE_GROWTH_MB, TargetNode};
use crate::support::client::{Client, encode_packet, message, to_packet_id};
use crate::support::load::quick_or_full;

const MAX_RETAINED: usize = 10_000;
/// Messages sent before waiting for their PUBACKs; below the node's Receive Maximum.
const BATCH_SIZE: usize = 1_000;
const QUOTA_EXCEEDED: u8 = 0x97;

/// The number of topics in the flood. The larger number applies if `TEST_FULL=1` is set.
fn topic_count() -> usize {
    quick_or_full(30_000, 1_000_000)
}

/// Publishes retained messages to `topics` distinct topics and returns how many were accepted.
fn publish_all(client: &mut Client, topics: usize) -> usize {
    let mut accepted = 0;
    let mut bytes = Vec::new();
    for batch_start in (0..topics).step_by(BATCH_SIZE) {
        bytes.clear();
        for number in 0..BATCH_SIZE {
            let topic = format!("retained/{}", batch_start + number);
            let publish = Publish {
                retain: true,
                packet_id: Some(to_packet_id(1 + number as u16)),
                ..message(&topic, QoS::AtLeastOnce, b"kept")
            };
            bytes.extend(encode_packet(client.version, &Packet::Publish(publish)));
        }
        client.send_bytes(&bytes);
        for _ in 0..BATCH_SIZE {
            let ack = client.receive();
            // 0x40 is PUBACK. Its reason code follows the packet ID, and may be omitted on success.
            assert_eq!(ack.first_byte, 0x40);
            match ack.body.get(2).copied().unwrap_or_default() {
                QUOTA_EXCEEDED => {}
                reason => {
                    assert!(reason < 0x80, "unexpected reason code {reason:x}");
                    accepted += 1;
                }
            }
        }
    }
    accepted
}

#[test]
fn retained_topics_beyond_the_quota_use_no_memory() {
    let setting = format!("mqtt.max_retained_messages={MAX_RETAINED}");
    // The flood saturates a CPU, so this first waits until no other CPU-heavy test is running.
    let mut target = TargetNode::start_cpu_heavy(&[&setting]);
    let mut client = Client::connected(target.mqtt_address, Version::V5, "hoarder");
    assert_eq!(publish_all(&mut client, topic_count()), MAX_RETAINED);
    target.assert_serves();
    // Each stored message takes about 1 KB across the cluster state, the Raft log and the store.
    target.assert_growth_below("retained topics", BASE_GROWTH_MB + 10);
    // At the quota, an existing retained message can still be replaced, deleted and set again.
    let last_topic = format!("retained/{}", MAX_RETAINED - 1);
    for payload in [&b"other"[..], b"", b"again"] {
        let publish = Publish {
            retain: true,
            ..message(&last_topic, QoS::AtLeastOnce, payload)
        };
        client.send(&Packet::Publish(publish));
        // The PUBACK must have no reason code, or one below 0x80, where the errors start.
        assert!(
            client
                .receive()
                .body
                .get(2)
                .is_none_or(|reason| *reason < 0x80)
        );
    }
}
