//! Tests of nodes whose wall clock is wrong: nothing expires early or late, and an alarm says so.

use std::net::SocketAddr;
use std::path::Path;

use quorate_faults::{SkewedClock, preload};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Publish, PublishProperties};
use quorate_mqtt::version::Version;

use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::mqtt::{connect_with, subscribed};
use crate::support::node::Node;
use crate::support::wait::{wait_for_listener, wait_for_text};

const HOUR_MS: i64 = 3_600_000;
const EXPIRY_S: u32 = 600;

/// Takes effect when the node starts.
fn install_clock(node: &mut Node, dir: &Path) -> SkewedClock {
    let clock = SkewedClock::new(dir).unwrap();
    let (name, offset_file) = clock.environment();
    let library = preload(&[clock.library()]);
    node.environment.extend([
        (name, offset_file.display().to_string()),
        ("LD_PRELOAD", library.display().to_string()),
    ]);
    clock
}

fn resume(address: SocketAddr) -> Client {
    let connect = Connect {
        clean_start: false,
        session_expiry_s: Some(EXPIRY_S),
        ..Connect::new(Version::V5, "subscriber")
    };
    connect_with(address, &connect)
}

fn publish_expiring(address: SocketAddr, topic: &str) {
    connect_v5(address, "publisher").publish(&Publish {
        retain: true,
        properties: PublishProperties {
            expiry_s: Some(EXPIRY_S),
            ..PublishProperties::default()
        },
        ..message(topic, QoS::AtLeastOnce, b"x")
    });
}

/// Also checks that the clock has not lengthened or shortened the message's life.
#[track_caller]
fn expect_expiring(client: &mut Client, topic: &str) {
    let received = client.expect_and_ack(topic, b"x");
    let left_s = received.as_publish().properties.expiry_s.unwrap();
    assert!((EXPIRY_S / 2..=EXPIRY_S + 5).contains(&left_s), "{left_s}");
}

#[test]
fn wrong_clock_of_a_replicant_expires_nothing_and_raises_an_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 1, 1);
    let mut skewed = cluster.new_replicant(dir.path(), "skewed");
    let clock = install_clock(&mut skewed, dir.path());
    cluster.add_replicant(skewed);
    let addresses = [cluster.address(0), cluster.address(1)];

    for offset_ms in [-HOUR_MS, HOUR_MS] {
        clock.set_offset(offset_ms).unwrap();
        for (from, to) in [(0, 1), (1, 0)] {
            let topic = format!("t/{offset_ms}/{from}");
            let mut subscriber = resume(addresses[to]);
            subscriber.subscribe_to(&topic, QoS::AtLeastOnce);
            publish_expiring(addresses[from], &topic);
            expect_expiring(&mut subscriber, &topic);
            subscriber.disconnect();
            expect_expiring(&mut subscribed(addresses[to], "late", &topic), &topic);
        }
    }
    let alarms = || Ok(cluster.replicants[0].cli("cluster alarms").stdout);
    wait_for_text(&["skewed@", "ahead of the cluster's"], alarms);
}

#[test]
fn clock_that_was_briefly_ahead_expires_nothing_on_a_single_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(dir.path(), "node").with(["node.roles=core,replicant"]);
    let clock = install_clock(&mut node, dir.path());
    node.listen_mqtt();
    node.start_as_member();
    wait_for_listener(node.mqtt_address());
    let address = node.mqtt_address();
    let mut subscriber = resume(address);
    subscriber.subscribe_to("t/#", QoS::AtLeastOnce);
    subscriber.disconnect();
    publish_expiring(address, "t/before");

    clock.set_offset(3 * HOUR_MS).unwrap();
    node.wait_for_log("wall clocks moved");
    publish_expiring(address, "t/during");
    clock.set_offset(0).unwrap();
    publish_expiring(address, "t/after");
    let alarms = || Ok(node.cli("cluster alarms").stdout);
    wait_for_text(&["behind their previous time"], alarms);

    node.kill();
    node.start();
    node.cli("node health --wait 60s").expect_success();
    let mut subscriber = resume(address);
    for topic in ["t/before", "t/during", "t/after"] {
        expect_expiring(&mut subscriber, topic);
        expect_expiring(&mut subscribed(address, "late", topic), topic);
    }
}
