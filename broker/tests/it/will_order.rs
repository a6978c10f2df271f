//! Tests that a will precedes whatever its client publishes after reconnecting to the same node.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use crate::support::{TestBroker, encode_all, last_will, message, persistent_connect};

#[test]
fn publishes_of_the_next_connection_wait_until_the_will_has_been_removed() {
    let broker = TestBroker::start();
    broker.control_plane.enable_message_log();
    let watcher = persistent_connect(Version::V5, "watcher");
    let mut watcher = broker.subscriber_with(&watcher, "status", QoS::AtLeastOnce);
    let connect = Connect {
        will: Some(last_will("status", QoS::AtLeastOnce, b"offline")),
        ..Connect::new(Version::V5, "device")
    };
    let _first = broker.connect(&connect);

    // The will goes through the log, which a QoS 0 message bypasses.
    let online = message("status", QoS::AtMostOnce, b"online");
    let packets = [Packet::Connect(connect), Packet::Publish(online)];
    broker.control_plane.pause_commits();
    let mut second = broker.open_and_send(Version::V5, &encode_all(Version::V5, &packets));
    broker.control_plane.wait_for_pending_proposals(1);
    broker.control_plane.commit_next();
    second.expect_accepted();
    watcher.expect_and_ack("status", b"offline");

    // Until its removal commits, another node would publish the will again if this one died.
    second.expect_nothing_pending();
    watcher.expect_nothing_pending();
    broker.control_plane.resume_commits();
    watcher.expect_message("status", b"online");
}
