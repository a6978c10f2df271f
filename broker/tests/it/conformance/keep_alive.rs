//! Conformance tests for keep-alive: the broker disconnects a client that sends nothing for 1.5
//! times the keep-alive interval.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{PUBACK, PUBCOMP, PUBREL, acknowledgement, publish};
use crate::support::{ReceivedPacket, TEST_TIMEOUT, TestBroker, VERSIONS, last_will, message};

conformance! {
    idle_client_is_disconnected_after_keep_alive:
        v5 ["3.1.2-22", "3.2.2-22"], v3 ["3.1.2-24"];
    deliveries_do_not_extend_keep_alive: v5 ["3.1.2-22"], v3 ["3.1.2-24"];
    any_client_packet_extends_keep_alive: v5 ["3.1.2-22", "3.2.2-22"], v3 ["3.1.2-24"];
    server_keep_alive_overrides_client_value: v5 ["3.1.2-21"];
}

/// Long enough that scheduling delays on a busy machine do not fail the tests.
const KEEP_ALIVE_S: u16 = 4;

fn connect_with_keep_alive(version: Version, id: &str) -> Connect<'_> {
    let mut connect = Connect::new(version, id);
    connect.keep_alive_s = KEEP_ALIVE_S;
    connect
}

fn server_keep_alive(connack: &ReceivedPacket) -> Option<u16> {
    connack.as_connack().capabilities.server_keep_alive_s
}

/// Asserts that 1.5 keep-alive intervals have passed, allowing for clock rounding. The session
/// tests in `quorate-mqtt` check the exact deadline.
fn assert_keep_alive_elapsed(since: Instant) {
    let idle_time = since.elapsed();
    assert!(
        // 1.5 times `KEEP_ALIVE_S`, less 10 ms.
        idle_time >= Duration::from_millis(5_990),
        "disconnected too early, after {idle_time:?}"
    );
}

fn idle_client_is_disconnected_after_keep_alive() {
    let broker = TestBroker::start();
    scope(|scope| {
        for (version, id) in VERSIONS.into_iter().zip(["a", "b", "c"]) {
            let broker = &broker;
            scope.spawn(move || {
                let mut watcher =
                    broker.subscriber(Version::V5, &format!("watcher {id}"), id, QoS::AtMostOnce);
                let mut connect = connect_with_keep_alive(version, id);
                connect.will = Some(last_will(id, QoS::AtMostOnce, b"silent"));
                let mut idle_client = broker.open_socket(version);
                let since = Instant::now();
                assert_eq!(server_keep_alive(&idle_client.connect(&connect)), None);
                idle_client.expect_disconnect(ReasonCode::KeepAliveTimeout);
                assert_keep_alive_elapsed(since);
                // A keep-alive timeout publishes the will, like a network failure.
                watcher.expect_message(id, b"silent");
            });
        }
    });
}

fn deliveries_do_not_extend_keep_alive() {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    let mut idle_clients = VERSIONS.map(|version| {
        let since = Instant::now();
        let mut client = broker.connect(&connect_with_keep_alive(version, &version.to_string()));
        client.subscribe_to("t", QoS::AtMostOnce);
        (client, since)
    });
    let deadline = Instant::now() + TEST_TIMEOUT;
    scope(|scope| {
        let reader = scope.spawn(|| {
            for (client, since) in &mut idle_clients {
                let packets = std::iter::from_fn(|| client.try_receive());
                let first_bytes: Vec<u8> = packets.map(|packet| packet.first_byte).collect();
                // Only PUBLISH packets (0x30) arrive, followed in MQTT 5 by a DISCONNECT (0xe0).
                let expected_disconnect = client.version.is_v5().then_some(0xe0);
                assert!(first_bytes.contains(&0x30), "{first_bytes:?}");
                let other = first_bytes.into_iter().find(|byte| *byte != 0x30);
                assert_eq!(other, expected_disconnect);
                assert_keep_alive_elapsed(*since);
            }
        });
        while !reader.is_finished() {
            assert!(
                Instant::now() < deadline,
                "deliveries extend the keep-alive"
            );
            publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
            sleep(Duration::from_millis(200));
        }
    });
}

/// Every packet counts as activity, not only PINGREQ; even an ack for an unknown packet ID does.
fn any_client_packet_extends_keep_alive() {
    let broker = TestBroker::start();
    // Twice `send_interval` exceeds 1.5 times the keep-alive, so each packet must reset the timer.
    let send_interval = Duration::from_millis(3_500);
    scope(|scope| {
        for version in VERSIONS {
            let broker = &broker;
            scope.spawn(move || {
                let id = format!("{version}");
                let mut client = broker.open_socket(version);
                let connack = client.connect(&connect_with_keep_alive(version, &id));
                assert_eq!(server_keep_alive(&connack), None);
                for bytes in [
                    // A QoS 0 PUBLISH without a packet ID or properties, then two acks for an
                    // unknown packet ID.
                    publish(version, 0, "nobody", None, &[], b"x"),
                    acknowledgement(PUBACK, 77),
                    acknowledgement(PUBREL, 77),
                ] {
                    sleep(send_interval);
                    client.send_bytes(&bytes);
                }
                // The PUBCOMP for the PUBREL; the other two packets get no response.
                assert_eq!(client.receive().first_byte, PUBCOMP);
                sleep(send_interval);
                client.expect_nothing_pending();
            });
        }
        scope.spawn(|| {
            // `broker.client` connects with a keep-alive of 0, which disables the timeout.
            let mut client = broker.client(Version::V5, "no keep-alive");
            sleep(2 * send_interval);
            client.expect_nothing_pending();
        });
    });
}

fn server_keep_alive_overrides_client_value() {
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.server_keepalive = Some(KEEP_ALIVE_S));
    let mut clients = ["never", "seldom"].map(|id| {
        let mut connect = connect_with_keep_alive(Version::V5, id);
        connect.keep_alive_s = if id == "never" { 0 } else { 600 };
        let mut client = broker.open_socket(Version::V5);
        let since = Instant::now();
        let connack = client.connect(&connect);
        assert_eq!(server_keep_alive(&connack), Some(KEEP_ALIVE_S));
        (client, since)
    });
    for (client, since) in &mut clients {
        client.expect_disconnect(ReasonCode::KeepAliveTimeout);
        assert_keep_alive_elapsed(*since);
    }
}
