//! Tests of bridge clients, which set the high bit of the protocol level in CONNECT (a Mosquitto
//! extension to MQTT 3).

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill, Packet};
use quorate_mqtt::version::Version;

use crate::support::{
    Client, EVERY_QOS, TestBroker, encode_packet, last_will, message, retained_message,
};

/// Connects with the bridge bit set and expects a successful CONNACK (0x20, return code 0).
fn connect_bridge(broker: &TestBroker, connect: Connect<'_>) -> Client {
    let version = connect.version;
    let mut bytes = encode_packet(version, &Packet::Connect(connect));
    // The level follows the fixed header and the length-prefixed protocol name.
    bytes[4 + version.protocol_name().len()] |= 0x80;
    let mut bridge = broker.open_and_send(version, &bytes);
    let connack = bridge.receive();
    assert_eq!((connack.first_byte, &connack.body[1..]), (0x20, &[0][..]));
    bridge
}

#[test]
fn bridge_subscriptions_are_no_local_and_retain_as_published() {
    for version in [Version::V3_1, Version::V3_1_1] {
        for clean_start in [true, false] {
            let broker = TestBroker::start();
            broker.control_plane.enable_message_log();
            let connect = Connect {
                clean_start,
                ..Connect::new(version, "bridge")
            };
            let mut bridge = connect_bridge(&broker, connect);
            bridge.subscribe_to("#", QoS::AtLeastOnce);
            for qos in EVERY_QOS {
                bridge.publish(&message("t", qos, b"own"));
            }
            let mut other = broker.client(version, "other");
            other.publish(&message("t", QoS::AtLeastOnce, b"plain"));
            assert!(!bridge.expect_and_ack("t", b"plain").as_publish().retain);
            other.publish(&retained_message("t", QoS::AtLeastOnce, b"retained"));
            assert!(bridge.expect_and_ack("t", b"retained").as_publish().retain);
            bridge.expect_nothing_pending();
        }
    }
}

#[test]
fn bridge_can_join_a_shared_subscription() {
    let broker = TestBroker::start();
    let mut bridge = connect_bridge(&broker, Connect::new(Version::V3_1_1, "bridge"));
    bridge.subscribe_to("$share/g/t", QoS::AtLeastOnce);
    let mut other = broker.client(Version::V5, "other");
    other.publish(&retained_message("t", QoS::AtLeastOnce, b"x"));
    assert!(bridge.expect_and_ack("t", b"x").as_publish().retain);
}

#[test]
fn bridge_reports_its_state_by_publish_and_will() {
    const STATE: &str = "$SYS/broker/connection/bridge/state";
    let broker = TestBroker::start();
    let mut monitor = broker.subscriber(Version::V5, "monitor", STATE, QoS::AtLeastOnce);
    let mut connect = Connect::new(Version::V3_1_1, "bridge");
    connect.will = Some(LastWill {
        retain: true,
        ..last_will(STATE, QoS::AtLeastOnce, b"0")
    });
    let mut bridge = connect_bridge(&broker, connect);
    bridge.publish(&retained_message(STATE, QoS::AtLeastOnce, b"1"));
    monitor.expect_and_ack(STATE, b"1");
    bridge.close_without_disconnect();
    monitor.expect_and_ack(STATE, b"0");
}
