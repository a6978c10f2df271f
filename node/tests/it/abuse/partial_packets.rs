//! Tests of clients that declare a large packet length but send only the start of the packet. The
//! node's memory use must depend on the bytes received, not on the declared length.
//!
//! Packets are identified by their first byte: 0x10 is CONNECT, 0x30 PUBLISH, 0xc0 PINGREQ, 0xd0
//! PINGRESP and 0xe0 DISCONNECT.

use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use super::target_node::{BASE_GROWTH_MB, TargetNode};
use crate::support::client::{Client, encode_packet};
use crate::support::load::quick_or_full;
use crate::support::wait::{ensure, wait_until};

/// The number of bytes sent of each packet.
const SENT_BYTES: usize = 4 * 1024;
/// The largest Remaining Length that MQTT can encode, 256 MB.
const MAX_REMAINING_LENGTH: [u8; 4] = [0xff, 0xff, 0xff, 0x7f];
const PACKET_TOO_LARGE: u8 = 0x95;
const QUOTA_EXCEEDED: u8 = 0x97;
/// The encoded Remaining Length of a packet just within the 1 MB size limit.
const REMAINING_LENGTH_1_MB: [u8; 3] = [0xfb, 0xff, 0x3f];

fn connection_count() -> usize {
    quick_or_full(500, 5_000)
}

/// Builds the first `SENT_BYTES` of a packet, padding `body_start` with zeros.
fn partial_packet(first_byte: u8, remaining_length: &[u8], body_start: &[u8]) -> Vec<u8> {
    let mut bytes = [&[first_byte], remaining_length, body_start].concat();
    bytes.resize(SENT_BYTES, 0);
    bytes
}

/// Connects `count` clients. All CONNECTs are sent before any CONNACK is awaited, so that the
/// cluster can commit them in batches.
fn connect_clients(target: &TargetNode, count: usize) -> Vec<Client> {
    let mut clients = target.open_many(count);
    for (client, number) in clients.iter_mut().zip(0..) {
        let id = format!("partial-{number}");
        client.send(&Packet::Connect(Connect::new(Version::V5, &id)));
    }
    for client in &mut clients {
        client.expect_accepted();
    }
    clients
}

#[test]
fn connect_declaring_256_mb_is_rejected() {
    let mut target = TargetNode::start(&[]);
    let connect = Packet::Connect(Connect::new(Version::V5, "c"));
    let connect = encode_packet(Version::V5, &connect);
    // Keep the body of a valid CONNECT, but replace its 2-byte fixed header.
    let bytes = partial_packet(0x10, &MAX_REMAINING_LENGTH, &connect[2..]);
    let mut clients = target.open_many(connection_count());
    for client in &mut clients {
        // The write may fail, because the node can close the connection after the fixed header.
        let _ = client.try_send_bytes(&bytes);
    }
    for client in &mut clients {
        assert_eq!(client.close_reason(), None);
    }
    target.assert_withstood(64);
}

/// The node buffers none of the oversized packet. Each connected client still costs about 4 KB, for
/// its session and for its client ID in the replicated state, the Raft log and the on-disk store.
/// The extra 20 MB in the bound allows for 5,000 such clients.
#[test]
fn publish_declaring_256_mb_is_rejected() {
    let mut target = TargetNode::start(&[]);
    let mut clients = connect_clients(&target, connection_count());
    // The body starts with the topic `t` and an empty property list.
    let bytes = partial_packet(0x30, &MAX_REMAINING_LENGTH, &[0, 1, b't', 0]);
    for client in &mut clients {
        let _ = client.try_send_bytes(&bytes);
    }
    for client in &mut clients {
        assert_eq!(client.close_reason(), Some(PACKET_TOO_LARGE));
    }
    target.assert_withstood(BASE_GROWTH_MB + 20);
}

/// A partial packet of an allowed size takes up at most twice as much memory as the bytes received.
/// As in the previous test, the connected clients themselves account for the extra 20 MB.
#[test]
fn partial_publish_costs_only_the_bytes_received() {
    let mut target = TargetNode::start(&[]);
    let mut clients = connect_clients(&target, connection_count());
    let bytes = partial_packet(0x30, &REMAINING_LENGTH_1_MB, &[0, 1, b't', 0]);
    for client in &mut clients {
        client.send_bytes(&bytes);
    }
    target.assert_serves();
    let sent_mb = (clients.len() * SENT_BYTES) as u64 / (1024 * 1024);
    target.assert_growth_below(BASE_GROWTH_MB + 20 + 2 * sent_mb);
    drop(clients);
    target.wait_connections_closed();
    target.assert_serves();
}

/// All partial packets share one memory limit. Above it, the clients with the largest buffers are
/// disconnected with Quota Exceeded.
#[test]
fn partial_packet_limit_disconnects_largest_holders() {
    const LIMIT_MB: u64 = 8;
    const SENT_KB: usize = 900;
    let setting = format!("mqtt.max_partial_packet_bytes={LIMIT_MB}MB");
    let mut target = TargetNode::start(&[&setting]);
    let mut clients = connect_clients(&target, 120);
    let mut bytes = partial_packet(0x30, &REMAINING_LENGTH_1_MB, &[0, 1, b't', 0]);
    bytes.resize(SENT_KB * 1024, 0);
    for client in &mut clients {
        let _ = client.try_send_bytes(&bytes);
    }
    // Wait until the node has read enough to disconnect the excess clients. A packet completed
    // before then would free its buffer, and so let more than `max_clients` clients survive.
    let max_clients = LIMIT_MB as usize * 1024 / SENT_KB;
    wait_until("excess clients are disconnected", || {
        let connected = target.node.metric("quorate_clients") as usize;
        ensure(connected <= max_clients, connected)
    });
    // The remaining clients complete their packet and send a PINGREQ, which must be answered.
    // The packet is a 4-byte fixed header plus the length encoded in `REMAINING_LENGTH_1_MB`.
    let mut remainder = vec![0; 4 + 0xf_fffb - bytes.len()];
    remainder.extend([0xc0, 0]);
    let mut served_count = 0;
    for client in &mut clients {
        let _ = client.try_send_bytes(&remainder);
        match client.try_receive() {
            Some(received) if received.first_byte == 0xd0 => served_count += 1,
            Some(received) => {
                assert_eq!(
                    (received.first_byte, received.body[0]),
                    (0xe0, QUOTA_EXCEEDED)
                );
            }
            // The connection was reset while the client was still sending, so the DISCONNECT was
            // lost.
            None => {}
        }
    }
    assert!(
        (1..=max_clients).contains(&served_count),
        "{served_count} clients were served"
    );
    // Without the limit, the node would grow by over 100 MB.
    target.assert_withstood(BASE_GROWTH_MB + 4 * LIMIT_MB);
}
