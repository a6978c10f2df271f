//! Tests of one situation each, by subject. `membership` writes plans for the membership scenario;
//! the others are [scripts](crate::script) for a full cluster.

mod availability;
mod core_faults;
mod exactly_once;
mod hints;
mod membership;
mod objects;
mod ownership;
mod partitions;
mod quiescence;
mod resize;
mod retained;
mod sessions;
mod shared_subscriptions;
mod suspension;
mod visibility;
mod will_order;
mod withholding;
mod zones;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Packet, Publish};
use quorate_sim::scenarios::full_cluster::plan::FullClusterPlan;
use quorate_test_support::client::{Client, ReceivedPacket, message, to_packet_id};

use crate::script::{publisher, subscriber};

// The first bytes of packets.
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBACK: u8 = 0x90;

/// The limits of the availability table: without a fault, and during an election.
const UNAFFECTED_MS: u64 = 250;
const ELECTION_MS: u64 = 1_500;

/// Adds a publisher and a subscriber with clean sessions on each of `machines`.
fn with_clean_traffic(mut plan: FullClusterPlan, machines: &[u64]) -> FullClusterPlan {
    for machine in machines {
        let id = plan.clients.len() as u32 + 1;
        plan.clients.extend([
            subscriber(id, *machine, "t/#", QoS::ExactlyOnce),
            publisher(id + 1, *machine, "t/0", 150),
        ]);
    }
    plan
}

fn qos1<'a>(topic: &'a str, payload: &'a [u8]) -> Publish<'a> {
    message(topic, QoS::AtLeastOnce, payload)
}

/// Sends `count` QoS 1 messages without waiting. Each payload is its packet ID, starting at 1.
fn send_numbers(publisher: &mut Client, topic: &str, count: u16) {
    for number in 1..=count {
        publisher.send_publish(&Publish {
            packet_id: Some(to_packet_id(number)),
            ..qos1(topic, &number.to_be_bytes())
        });
    }
}

/// Like `send_numbers`, and waits for the PUBACKs.
fn publish_numbers(publisher: &mut Client, topic: &str, count: u16) {
    send_numbers(publisher, topic, count);
    for number in 1..=count {
        publisher.expect_puback(number);
    }
}

/// Receives and acknowledges the QoS 0 and 1 messages that the broker has sent so far.
fn receive_pending(client: &mut Client) -> Vec<ReceivedPacket> {
    client.send(&Packet::PingReq);
    let mut messages = Vec::new();
    loop {
        let received = client.receive();
        if received.packet() == Packet::PingResp {
            return messages;
        }
        client.acknowledge(&received.as_publish());
        messages.push(received);
    }
}
