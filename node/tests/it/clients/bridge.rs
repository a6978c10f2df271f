//! Two-way bridges from another broker to a cluster.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command};

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Publish, SubscriptionOptions};
use quorate_mqtt::version::Version;

use crate::client::{Client, message};
use crate::support::ports::free_port;
use crate::support::wait::until;
use crate::tiers::fixture::{Tiers, client};

const BRIDGE_STATE_TOPIC: &str = "$SYS/broker/connection/edge/state";

/// A mosquitto broker that bridges `data/#` in both directions. Killed on drop.
struct Mosquitto {
    process: Child,
    address: SocketAddr,
}

impl Mosquitto {
    fn start(home: &Path, remote: SocketAddr, options: &str) -> Self {
        let port = free_port();
        let config = [
            &format!("listener {port} 127.0.0.1"),
            "allow_anonymous true",
            "log_type error",
            "connection quorate",
            &format!("address {remote}"),
            "remote_clientid edge",
            "topic data/# both 2",
            options,
        ];
        let path = home.join("mosquitto.conf");
        fs::write(&path, config.join("\n") + "\n").unwrap();
        let process = Command::new("/usr/sbin/mosquitto")
            .arg("-c")
            .arg(path)
            .spawn();
        let mosquitto = Self {
            process: process.expect("the mosquitto package is installed"),
            address: ([127, 0, 0, 1], port).into(),
        };
        until("mosquitto listens", || {
            TcpStream::connect(mosquitto.address).map_err(|error| error.to_string())
        });
        mosquitto
    }
}

impl Drop for Mosquitto {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The clients on one side of the bridge.
struct Side {
    publisher: Client,
    subscriber: Client,
}

impl Side {
    fn connect(address: SocketAddr) -> Self {
        let mut subscriber = client(address, "subscriber");
        let options = SubscriptionOptions {
            retain_as_published: true,
            ..SubscriptionOptions::of_qos(QoS::ExactlyOnce)
        };
        subscriber.subscribe(&[("data/test/#", options)]);
        Self {
            publisher: client(address, "publisher"),
            subscriber,
        }
    }
}

fn retained<'a>(topic: &'a str, payload: &'a [u8]) -> Publish<'a> {
    Publish {
        retain: true,
        ..message(topic, QoS::AtLeastOnce, payload)
    }
}

fn check_two_way_bridge(options: &str) {
    let home = tempfile::tempdir().unwrap();
    let tiers = Tiers::start(home.path(), 1, 2);
    let mut monitor = client(tiers.address(1), "monitor");
    monitor.publish(&retained("data/ready", b"ready"));
    monitor.subscribe_to(BRIDGE_STATE_TOPIC, QoS::AtLeastOnce);
    let mosquitto = Mosquitto::start(home.path(), tiers.address(0), options);
    monitor.take_message(BRIDGE_STATE_TOPIC, b"1");
    // The retained message crosses once the bridge has subscribed.
    let mut probe = client(mosquitto.address, "probe");
    probe.subscribe_to("data/ready", QoS::AtMostOnce);
    probe.take_message("data/ready", b"ready");

    let mut sides = [mosquitto.address, tiers.address(1)].map(Side::connect);
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        for retain in [false, true] {
            // Directions alternate, so a looped copy would arrive before the next message and fail
            // `take_message`.
            for (step, from) in [0, 1, 0, 1].into_iter().enumerate() {
                let topic = format!("data/test/{qos:?}/{retain}/{step}");
                sides[from].publisher.publish(&Publish {
                    retain,
                    ..message(&topic, qos, b"x")
                });
                for side in &mut sides {
                    let received = side.subscriber.take_message(&topic, b"x");
                    let publish = received.publish();
                    assert_eq!((publish.qos, publish.retain), (qos, retain), "{topic}");
                }
            }
        }
    }
    for side in &mut sides {
        side.subscriber.expect_silence();
    }
    drop(mosquitto);
    monitor.take_message(BRIDGE_STATE_TOPIC, b"0");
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
    let home = tempfile::tempdir().unwrap();
    let tiers = Tiers::start(home.path(), 1, 2);
    let connect = |node| {
        let mut bridge = Client::open(tiers.address(node), Version::V3_1_1);
        bridge.connect(&Connect {
            is_bridge: true,
            clean_start: false,
            ..Connect::new(Version::V3_1_1, "edge")
        });
        bridge
    };
    let mut other = client(tiers.address(0), "other");
    let mut bridge = connect(0);
    bridge.subscribe_to("t", QoS::AtLeastOnce);
    bridge.publish(&retained("t", b"own, first node"));
    bridge.leave();
    other.publish(&retained("t", b"backlog"));

    let mut bridge = connect(1);
    assert!(bridge.take_message("t", b"backlog").publish().retain);
    bridge.publish(&retained("t", b"own, second node"));
    other.publish(&retained("t", b"sentinel"));
    assert!(bridge.take_message("t", b"sentinel").publish().retain);
    bridge.expect_silence();
}
