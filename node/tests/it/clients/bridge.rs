//! Tests of two-way MQTT bridges between another broker and a Quorate cluster. A bridge must
//! preserve QoS and the retain flag, and must not receive its own messages back.

use std::net::SocketAddr;
use std::path::Path;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Publish, SubscriptionOptions};
use quorate_mqtt::version::Version;

use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::mosquitto::Mosquitto;
use crate::support::mqtt::{ALL_QOS, connect_with, retained_message};

/// The topic on which mosquitto tells the cluster that the bridge is up (`1`) or down (`0`).
const BRIDGE_STATE_TOPIC: &str = "$SYS/broker/connection/edge/state";

/// Starts a mosquitto broker that bridges `data/#` to `remote` in both directions. `options` are
/// further lines of configuration.
fn start_bridge(dir: &Path, remote: SocketAddr, options: &str) -> Mosquitto {
    let config = [
        "connection quorate",
        &format!("address {remote}"),
        "remote_clientid edge",
        "topic data/# both 2",
        options,
    ];
    Mosquitto::start(dir, &config)
}

/// The clients on one side of the bridge.
struct BridgeSide {
    publisher: Client,
    subscriber: Client,
}

impl BridgeSide {
    fn connect(address: SocketAddr) -> Self {
        let mut subscriber = connect_v5(address, "subscriber");
        let options = SubscriptionOptions {
            retain_as_published: true,
            ..SubscriptionOptions::from_qos(QoS::ExactlyOnce)
        };
        subscriber.subscribe(&[("data/test/#", options)]);
        Self {
            publisher: connect_v5(address, "publisher"),
            subscriber,
        }
    }
}

/// Bridges mosquitto to a cluster, with `options` appended to the bridge configuration, and checks
/// that each message reaches both sides exactly once.
fn check_two_way_bridge(options: &str) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 2);
    let mut monitor = connect_v5(cluster.address(1), "monitor");
    monitor.publish(&retained_message("data/ready", b"ready"));
    monitor.subscribe_to(BRIDGE_STATE_TOPIC, QoS::AtLeastOnce);
    let mosquitto = start_bridge(dir.path(), cluster.address(0), options);
    monitor.expect_and_ack(BRIDGE_STATE_TOPIC, b"1");
    // Wait until the bridge has subscribed: only then does the retained `data/ready` message reach
    // mosquitto.
    let mut probe = connect_v5(mosquitto.address, "probe");
    probe.subscribe_to("data/ready", QoS::AtMostOnce);
    probe.expect_and_ack("data/ready", b"ready");

    let mut sides = [mosquitto.address, cluster.address(1)].map(BridgeSide::connect);
    for qos in ALL_QOS {
        for retain in [false, true] {
            // Directions alternate, so a looped copy would arrive before the next message and fail
            // `expect_and_ack`.
            for (step, sender_side) in [0, 1, 0, 1].into_iter().enumerate() {
                let topic = format!("data/test/{qos:?}/{retain}/{step}");
                sides[sender_side].publisher.publish(&Publish {
                    retain,
                    ..message(&topic, qos, b"x")
                });
                for side in &mut sides {
                    let received = side.subscriber.expect_and_ack(&topic, b"x");
                    let publish = received.as_publish();
                    assert_eq!((publish.qos, publish.retain), (qos, retain), "{topic}");
                }
            }
        }
    }
    for side in &mut sides {
        side.subscriber.expect_nothing_pending();
    }
    drop(mosquitto);
    monitor.expect_and_ack(BRIDGE_STATE_TOPIC, b"0");
}

#[test]
#[ignore = "needs the mosquitto broker"]
fn default_mosquitto_bridge_does_not_loop() {
    check_two_way_bridge("");
}

#[test]
#[ignore = "needs the mosquitto broker"]
fn clean_session_mqtt_3_1_mosquitto_bridge_does_not_loop() {
    check_two_way_bridge("cleansession true\nbridge_protocol_version mqttv31");
}

#[test]
fn bridge_keeps_no_local_and_retain_as_published_on_another_node() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 2);
    let connect = |node| {
        let connect = Connect {
            // Sets the top bit of the protocol level, which marks the client as another broker. All
            // its subscriptions then have the No Local and Retain As Published options.
            is_bridge: true,
            clean_start: false,
            ..Connect::new(Version::V3_1_1, "edge")
        };
        connect_with(cluster.address(node), &connect)
    };
    let mut other = connect_v5(cluster.address(0), "other");
    let mut bridge = connect(0);
    bridge.subscribe_to("t", QoS::AtLeastOnce);
    bridge.publish(&retained_message("t", b"own, first node"));
    bridge.disconnect();
    other.publish(&retained_message("t", b"backlog"));

    // Resume the session on the other node. The bridge must receive only the messages from `other`,
    // with their retain flags; one of its own would arrive before `sentinel`.
    let mut bridge = connect(1);
    assert!(bridge.expect_and_ack("t", b"backlog").as_publish().retain);
    bridge.publish(&retained_message("t", b"own, second node"));
    other.publish(&retained_message("t", b"sentinel"));
    assert!(bridge.expect_and_ack("t", b"sentinel").as_publish().retain);
    bridge.expect_nothing_pending();
}
