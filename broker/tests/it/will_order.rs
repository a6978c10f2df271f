//! Tests that a will precedes whatever its client publishes after reconnecting to the same node.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill, Packet, Publish};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{
    Client, TestBroker, encode_all, last_will, message, persistent_connect, tenants, wait_until,
};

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

#[test]
fn qos_0_message_does_not_overtake_a_will_on_its_way_to_a_persistent_session() {
    let broker = TestBroker::start();
    let log = &broker.control_plane.log;
    broker.control_plane.enable_message_log();
    let watcher = persistent_connect(Version::V5, "watcher");
    let mut watcher = broker.subscriber_with(&watcher, "status", QoS::AtLeastOnce);
    let mut bystander = broker.connect(&Connect::new(Version::V5, "bystander"));
    let connect = device(QoS::AtLeastOnce, false);
    let _first = broker.connect(&connect);
    // A new session is catching up until the tail fetch that predates its claim has returned.
    bystander.publish(&message("status", QoS::AtLeastOnce, b"earlier"));
    watcher.expect_and_ack("status", b"earlier");

    log.pause_tail();
    let mut second = broker.connect(&connect);
    second.send_publish(&message("status", QoS::AtMostOnce, b"online"));
    wait_until(|| log.messages().messages().count() == 2);
    // Each of these commits follows a removal of the will that has been proposed before it.
    for filter in ["a", "b"] {
        bystander.subscribe_to(filter, QoS::AtLeastOnce);
    }
    log.resume_tail();
    watcher.expect_and_ack("status", b"offline");
    watcher.expect_message("status", b"online");
}

#[test]
fn qos_0_message_does_not_overtake_a_will_in_the_queue_of_a_persistent_session() {
    let (broker, mut prompt) = broker_with_watcher();
    broker.control_plane.enable_message_log();
    let slow = Connect {
        receive_maximum: NonZeroU16::new(1),
        ..persistent_connect(Version::V5, "slow")
    };
    let mut slow = broker.subscriber_with(&slow, "#", QoS::AtLeastOnce);
    let connect = device(QoS::AtLeastOnce, true);
    let mut first = broker.connect(&connect);
    first.publish(&message("data", QoS::AtLeastOnce, b"1"));
    let unacknowledged = slow.expect_message("data", b"1");

    let mut second = broker.connect(&connect);
    second.send_publish(&message("status", QoS::AtMostOnce, b"online"));
    prompt.expect_message("status", b"offline");
    prompt.expect_message("status", b"online");
    slow.acknowledge(&unacknowledged.as_publish());
    slow.expect_message("status", b"offline");
    slow.expect_message("status", b"online");
}

fn device(will_qos: QoS, retain: bool) -> Connect<'static> {
    let will = LastWill {
        retain,
        ..last_will("status", will_qos, b"offline")
    };
    Connect {
        will: Some(will),
        ..Connect::new(Version::V5, "device")
    }
}

/// Takes over a connection that has a will, and sends "online", which must wait for that will.
/// Leaves the commits paused.
fn publish_behind_will(broker: &TestBroker, will_qos: QoS, retain: bool) -> Client {
    let _first = broker.connect(&device(will_qos, retain));
    let online = Publish {
        retain,
        ..message("status", QoS::AtMostOnce, b"online")
    };
    let packets = [
        Packet::Connect(device(will_qos, retain)),
        Packet::Publish(online),
    ];
    broker.control_plane.pause_commits();
    let mut second = broker.open_and_send(Version::V5, &encode_all(Version::V5, &packets));
    broker.control_plane.wait_for_pending_proposals(1);
    broker.control_plane.commit_next();
    second.expect_accepted();
    second.expect_nothing_pending();
    second
}

/// With one reactor, the watcher's PINGREQs show that the device's earlier packets have been read.
fn broker_with_watcher() -> (TestBroker, Client) {
    let broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(1));
    let watcher = broker.subscriber(Version::V5, "watcher", "status", QoS::AtMostOnce);
    (broker, watcher)
}

#[test]
fn disconnect_does_not_release_a_publish_that_waits_for_the_will() {
    for (will_qos, retain) in [
        (QoS::AtMostOnce, false),
        (QoS::AtLeastOnce, true),
        (QoS::ExactlyOnce, false),
    ] {
        let (broker, mut watcher) = broker_with_watcher();
        let mut second = publish_behind_will(&broker, will_qos, retain);
        second.send_disconnect();
        watcher.expect_message("status", b"offline");
        watcher.expect_nothing_pending();
        watcher.expect_nothing_pending();
        broker.control_plane.resume_commits();
        watcher.expect_message("status", b"online");
        second.expect_closed();
        watcher.expect_nothing_pending();
    }
}

#[test]
fn reconnect_does_not_drop_a_publish_that_waits_for_the_will() {
    let (broker, mut watcher) = broker_with_watcher();
    let mut second = publish_behind_will(&broker, QoS::AtMostOnce, true);
    second.send_disconnect();
    watcher.expect_message("status", b"offline");
    let packets = [
        Packet::Connect(Connect::new(Version::V5, "device")),
        Packet::Publish(message("status", QoS::AtMostOnce, b"again")),
    ];
    let _third = broker.open_and_send(Version::V5, &encode_all(Version::V5, &packets));
    watcher.expect_nothing_pending();
    watcher.expect_nothing_pending();
    broker.control_plane.resume_commits();
    watcher.expect_message("status", b"online");
    watcher.expect_message("status", b"again");
}

#[test]
fn drain_does_not_drop_a_publish_that_waits_for_the_will() {
    let (mut broker, mut watcher) = broker_with_watcher();
    let mut second = publish_behind_will(&broker, QoS::AtMostOnce, true);
    watcher.expect_message("status", b"offline");
    let cluster = Arc::clone(&broker.control_plane);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            watcher.expect_disconnect(ReasonCode::ServerShuttingDown);
            cluster.resume_commits();
            second.expect_disconnect(ReasonCode::ServerShuttingDown);
            drop((watcher, second));
        });
        broker.drain();
    });
    let topic = tenants::topic("status");
    let online: &[u8] = b"online";
    wait_until(|| {
        cluster.read(|state| {
            let retained = state.view().retained(&topic);
            retained.is_some_and(|retained| retained.message.payload == online)
        })
    });
}

#[test]
fn stuck_will_does_not_lock_its_client_out() {
    let broker = TestBroker::start();
    broker.control_plane.enable_message_log();
    let watcher = persistent_connect(Version::V5, "watcher");
    let _watcher = broker.subscriber_with(&watcher, "status", QoS::AtLeastOnce);
    let connect = device(QoS::AtLeastOnce, false);
    let _first = broker.connect(&connect);
    broker.control_plane.log.pause_tail();
    let mut second = broker.connect(&connect);
    second.publish_and_ping(&message("status", QoS::AtMostOnce, b"online"));
    let _third = broker.connect(&connect);
    second.expect_disconnect(ReasonCode::SessionTakenOver);
    let dropped = &broker.broker().metrics().dropped_disconnected;
    wait_until(|| dropped.load(Ordering::Relaxed) == 1);
    broker.control_plane.log.resume_tail();
}
