//! Tests that a client that floods the node with retained topics is limited by
//! `quotas.max_retained_messages`, and that rejected messages use no memory.

use quorate_mqtt::packet::{Packet, Publish};
use quorate_mqtt::version::Version;

use super::target_node::{BASE_GROWTH_MB, TargetNode};
use crate::support::client::{Client, encode_packet, to_packet_id};
use crate::support::load::quick_or_full;
use crate::support::mqtt::retained_message;
use crate::support::wait::{ensure, wait_until};

const MAX_RETAINED: usize = 10_000;
/// Messages sent before waiting for their PUBACKs; below the node's Receive Maximum.
const BATCH_SIZE: usize = 1_000;
const QUOTA_EXCEEDED: u8 = 0x97;

/// Publishes retained messages to `topics` distinct topics and returns how many were accepted.
fn publish_all(client: &mut Client, topics: usize) -> usize {
    let mut accepted = 0;
    let mut bytes = Vec::new();
    for batch_start in (0..topics).step_by(BATCH_SIZE) {
        bytes.clear();
        for number in 0..BATCH_SIZE {
            let topic = format!("retained/{}", batch_start + number);
            let publish = Publish {
                packet_id: Some(to_packet_id(1 + number as u16)),
                ..retained_message(&topic, b"kept")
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
    let setting = format!("quotas.max_retained_messages={MAX_RETAINED}");
    let mut target = TargetNode::start_cpu_heavy(&[&setting]);
    wait_until("the quota is in force", || {
        let log = target.node.full_log();
        ensure(log.contains("applied this core's quotas"), "not logged")
    });
    let mut client = target.connect(Version::V5, "hoarder");
    let topic_count = quick_or_full(30_000, 1_000_000);
    assert_eq!(publish_all(&mut client, topic_count), MAX_RETAINED);
    // Each stored message takes about 1 KB across the cluster state, the Raft log and the store.
    target.assert_withstood(BASE_GROWTH_MB + 10);
    // At the quota, an existing retained message can still be replaced, deleted and set again.
    let last_topic = format!("retained/{}", MAX_RETAINED - 1);
    for payload in [&b"other"[..], b"", b"again"] {
        client.publish(&retained_message(&last_topic, payload));
    }
}
