//! Tests that clients share one copy of a large stored message. None of them acknowledges it, so
//! the broker holds it for each, as it does on a stalled link.

use std::net::TcpStream;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;
use socket2::{Domain, Socket, Type};

use super::target_node::{BASE_GROWTH_MB, TargetNode};
use crate::support::client::{Client, message};
use crate::support::mqtt::{connect_with, retained_message};
use crate::support::wait::WAIT_TIMEOUT;

const DEVICES: usize = 60;
/// A copy for each device would take 54 MB.
const PAYLOAD_BYTES: usize = 900_000;
const LIMIT_MB: u64 = BASE_GROWTH_MB + 16;

fn connect(target: &TargetNode, number: usize, is_persistent: bool) -> Client {
    let id = format!("device-{number}");
    let connect = Connect {
        clean_start: !is_persistent,
        ..Connect::new(Version::V3_1_1, &id)
    };
    connect_with(target.mqtt_address, &connect)
}

#[test]
fn retained_message_is_not_copied_for_each_subscriber() {
    let mut target = TargetNode::start(&["broker.threads=2"]);
    let payload = vec![7; PAYLOAD_BYTES];
    let mut publisher = target.connect(Version::V5, "publisher");
    publisher.publish(&retained_message("firmware", &payload));
    target.reset_baseline();

    let subscribe = |number| {
        let mut device = connect(&target, number, number % 2 == 0);
        device.subscribe_to("firmware", QoS::AtLeastOnce);
        device.expect_message("firmware", &payload);
        device
    };
    let devices: Vec<Client> = (0..DEVICES).map(subscribe).collect();
    target.assert_withstood(LIMIT_MB);
    drop(devices);
}

/// Topics are copied for each subscriber, as small payloads are.
#[test]
fn many_retained_messages_do_not_pile_up_for_a_stalled_subscriber() {
    let mut target = TargetNode::start(&["broker.threads=2"]);
    let mut publisher = target.connect(Version::V5, "publisher");
    for number in 0..40 {
        let topic = format!("config/{number:016000}");
        publisher.publish(&retained_message(&topic, b"x"));
    }
    target.reset_baseline();

    let subscribe = |number| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        // These keep the kernel from buffering the messages.
        socket.set_recv_buffer_size(2_048).unwrap();
        socket.set_tcp_mss(536).unwrap();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        socket.connect(&target.mqtt_address.into()).unwrap();
        let mut device = Client::from_stream(Box::new(TcpStream::from(socket)), Version::V5);
        device.connect(&Connect::new(Version::V5, &format!("device-{number}")));
        device.subscribe_to("config/#", QoS::AtMostOnce);
        device
    };
    // Full output buffers would take 51 MB.
    let devices: Vec<Client> = (0..200).map(subscribe).collect();
    target.assert_withstood(LIMIT_MB);
    drop(devices);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn logged_message_is_not_copied_for_each_resuming_session() {
    let mut target = TargetNode::start(&["broker.threads=2"]);
    for number in 0..DEVICES {
        let mut device = connect(&target, number, true);
        device.subscribe_to("firmware", QoS::AtLeastOnce);
        device.disconnect();
    }
    let payload = vec![7; PAYLOAD_BYTES];
    let mut publisher = target.connect(Version::V5, "publisher");
    publisher.publish(&message("firmware", QoS::AtLeastOnce, &payload));
    target.reset_baseline();

    let resume = |number| {
        let mut device = connect(&target, number, true);
        device.expect_message("firmware", &payload);
        device
    };
    let devices: Vec<Client> = (0..DEVICES).map(resume).collect();
    target.assert_withstood(LIMIT_MB);
    drop(devices);
}
