//! Tests that a will precedes whatever its client publishes after reconnecting to the same node.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use crate::support::{TestBroker, encode_all, last_will, message, persistent_connect, wait_until};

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

/// The will reaches the watcher through the log, which a QoS 1 message bypasses.
#[test]
fn next_connection_does_not_overtake_an_addressed_will() {
    let broker = TestBroker::start();
    let log = &broker.control_plane.log;
    broker.control_plane.enable_message_log();
    let mut watcher = broker.subscriber(Version::V5, "watcher", "status", QoS::AtLeastOnce);
    let connect = Connect {
        will: Some(last_will("status", QoS::ExactlyOnce, b"offline")),
        ..persistent_connect(Version::V5, "device")
    };
    let _first = broker.connect(&connect);

    log.pause_tail();
    let mut second = broker.connect(&connect);
    second.send_publish(&message("status", QoS::AtLeastOnce, b"online"));
    wait_until(|| !log.messages().is_empty());
    // Each of these commits follows a removal of the will that has been proposed before it.
    for filter in ["a", "b"] {
        watcher.subscribe_to(filter, QoS::AtLeastOnce);
    }
    watcher.expect_nothing_pending();
    log.resume_tail();
    watcher.expect_and_ack("status", b"offline");
    watcher.expect_and_ack("status", b"online");
}
