//! Conformance tests for will messages: when they are published, delayed or discarded.

use std::num::NonZeroU16;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Disconnect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::publish_properties::published_will;
use super::raw_packets::{RawConnect, join, string_property, user_property};
use crate::support::{
    Client, EVERY_QOS, SHORT_TIMEOUT, SHORT_TIMEOUT_S, TestBroker, VERSIONS, last_will,
    persistent_connect, retained_message,
};

conformance! {
    will_is_published_on_network_failure:
        v5 ["3.1.2-7", "3.1.2-8"], v3 ["3.1.2-8", "3.1.2-9"];
    will_is_published_on_protocol_error:
        v5 ["3.1.2-7", "3.1.2-8"], v3 ["3.1.2-8"];
    will_is_published_on_takeover: v5 ["3.1.2-8"], v3 ["3.1.2-8"];
    normal_disconnect_discards_will:
        v5 ["3.1.2-8", "3.1.2-10", "3.14.4-3"], v3 ["3.1.2-8", "3.1.2-10", "3.14.4-3"];
    reconnect_racing_disconnect_discards_will: v5 ["3.14.4-3"], v3 ["3.14.4-3"];
    disconnect_with_other_reason_publishes_will: v5 ["3.1.2-8", "3.14.4-3"];
    will_is_published_once: v5 ["3.1.2-10"], v3 ["3.1.2-10"];
    no_will_is_published_without_will_flag: v3 ["3.1.2-12"];
    will_is_retained_only_if_requested: v5 ["3.1.2-14", "3.1.2-15"], v3 ["3.1.2-17"];
    will_waits_for_delay_interval: v5 ["3.1.2-8", "3.1.2-7"];
    delayed_will_is_published_when_session_ends: v5 ["3.1.2-8"];
    reconnect_within_delay_cancels_will: v5 ["3.1.3-9", "3.1.2-8"];
    will_user_properties_keep_their_order: v5 ["3.1.3-10"];
}

fn with_will(mut connect: Connect<'_>) -> Connect<'_> {
    connect.will = Some(last_will("will", QoS::AtLeastOnce, b"bye"));
    connect
}

fn connect_with_will(version: Version, id: &str) -> Connect<'_> {
    with_will(Connect::new(version, id))
}

fn watch_wills(broker: &TestBroker) -> Client {
    broker.subscriber(Version::V5, "watcher", "will", QoS::ExactlyOnce)
}

fn will_is_published_on_network_failure() {
    let broker = TestBroker::start();
    let mut watcher = watch_wills(&broker);
    for version in VERSIONS {
        for qos in EVERY_QOS {
            let mut connect = connect_with_will(version, "with-will");
            connect.will.as_mut().unwrap().qos = qos;
            let mut client = broker.connect(&connect);
            client.expect_nothing_pending();
            watcher.expect_nothing_pending();
            client.close_without_disconnect();
            let received = watcher.expect_and_ack("will", b"bye");
            assert_eq!(received.as_publish().qos, qos);
            // The connection fails one byte into the 100-byte body of a PUBLISH.
            let mut client = broker.connect(&connect);
            client.send_bytes(&[0x30, 100, 0]);
            client.close_without_disconnect();
            watcher.expect_and_ack("will", b"bye");
        }
    }
    watcher.expect_nothing_pending();
}

fn will_is_published_on_protocol_error() {
    let broker = TestBroker::start();
    let mut watcher = watch_wills(&broker);
    for version in VERSIONS {
        let mut client = broker.connect(&connect_with_will(version, "with-will"));
        // A PUBLISH with the invalid QoS 3.
        client.send_bytes(&[0x36, 5, 0, 1, b't', 0, 1]);
        client.expect_disconnect(ReasonCode::MalformedPacket);
        watcher.expect_and_ack("will", b"bye");
        // A second CONNECT on the same connection.
        let mut client = broker.connect(&connect_with_will(version, "with-will"));
        client.send_bytes(&RawConnect::new(version, "with-will").encode());
        client.expect_disconnect(ReasonCode::ProtocolError);
        watcher.expect_and_ack("will", b"bye");
    }
    watcher.expect_nothing_pending();
}

fn will_is_published_on_takeover() {
    let broker = TestBroker::start();
    let mut watcher = watch_wills(&broker);
    for version in VERSIONS {
        for clean_start in [true, false] {
            let connect = with_will(persistent_connect(version, "with-will"));
            let mut first = broker.connect(&connect);
            let mut takeover = persistent_connect(version, "with-will");
            takeover.clean_start = clean_start;
            let mut second = broker.connect(&takeover);
            first.expect_disconnect(ReasonCode::SessionTakenOver);
            watcher.expect_and_ack("will", b"bye");
            second.expect_nothing_pending();
        }
    }
    watcher.expect_nothing_pending();
}

fn normal_disconnect_discards_will() {
    let broker = TestBroker::start();
    let mut watcher = watch_wills(&broker);
    for version in VERSIONS {
        let connect = connect_with_will(version, "with-will");
        broker.connect(&connect).disconnect();
        let connect = with_will(persistent_connect(version, "with-will"));
        broker.connect(&connect).disconnect();
        // The will has also been removed from the persistent session, so neither a later network
        // failure nor a clean start publishes it.
        broker.connect_and_abort(&persistent_connect(version, "with-will"));
        broker.connect_and_abort(&Connect::new(version, "with-will"));
        if version.is_v5() {
            // The longer encodings of a normal DISCONNECT: with a reason code, and with empty
            // properties.
            for disconnect_bytes in [&[0xe0, 1, 0][..], &[0xe0, 2, 0, 0]] {
                let mut client = broker.connect(&connect);
                client.send_bytes(disconnect_bytes);
                client.expect_closed();
            }
        }
    }
    watcher.expect_nothing_pending();
}

/// A DISCONNECT on the old connection and a CONNECT on the new one are readable at the same time.
/// The will must be discarded whichever the broker reads first.
fn reconnect_racing_disconnect_discards_will() {
    let broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(1));
    let control_plane = &broker.control_plane;
    let mut watcher = watch_wills(&broker);
    for version in VERSIONS {
        let mut old_connection = broker.connect(&connect_with_will(version, "with-will"));
        let mut new_connection = broker.open_socket(version);
        // Once `other` is connected, the broker has also accepted the socket of `new_connection`.
        let mut other = broker.client(version, "other");
        // Holding the lock blocks the broker when it proposes the subscription below.
        let proposals = control_plane.proposal_count();
        let stall_guard = control_plane.lock_state();
        other.send_subscribe(1, &[("t", SubscriptionOptions::from_qos(QoS::AtMostOnce))]);
        // The broker's only thread now blocks on the stalled control plane and reads no sockets.
        control_plane.wait_for_proposals(proposals + 1);
        new_connection.send(&Packet::Connect(Connect::new(version, "with-will")));
        old_connection.send_disconnect();
        drop(stall_guard);
        new_connection.expect_accepted();
        watcher.expect_nothing_pending();
        new_connection.disconnect();
    }
}

fn disconnect_with_other_reason_publishes_will() {
    let broker = TestBroker::start();
    let mut watcher = watch_wills(&broker);
    for reason in [
        ReasonCode::DisconnectWithWill,
        ReasonCode::UnspecifiedError,
        ReasonCode::ProtocolError,
        ReasonCode::PacketTooLarge,
    ] {
        let mut client = broker.connect(&connect_with_will(Version::V5, "with-will"));
        client.send(&Packet::Disconnect(Disconnect::new(reason)));
        client.expect_closed();
        watcher.expect_and_ack("will", b"bye");
    }
    watcher.expect_nothing_pending();
}

fn will_is_published_once() {
    let broker = TestBroker::start();
    let mut watcher = watch_wills(&broker);
    for version in VERSIONS {
        let connect = with_will(persistent_connect(version, "with-will"));
        broker.connect_and_abort(&connect);
        watcher.expect_and_ack("will", b"bye");
        // The session still exists but no longer has a will.
        broker.connect_and_abort(&persistent_connect(version, "with-will"));
        broker.connect_and_abort(&Connect::new(version, "with-will"));
        watcher.expect_nothing_pending();
    }
}

fn no_will_is_published_without_will_flag() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("#");
    for version in [Version::V3_1, Version::V3_1_1] {
        broker.connect_and_abort(&Connect::new(version, "no-will"));
        let connect = RawConnect::new(version, "no-will");
        let mut client = broker.expect_accepted(version, &connect.encode());
        // A PINGREQ with a reserved flag set makes the broker close the connection.
        client.send_bytes(&[0xc1, 0]);
        client.expect_closed();
    }
    watcher.expect_nothing_pending();
}

fn will_is_retained_only_if_requested() {
    let broker = TestBroker::start();
    let mut watcher = watch_wills(&broker);
    for version in VERSIONS {
        for retain in [false, true] {
            let mut connect = connect_with_will(version, "with-will");
            connect.will.as_mut().unwrap().retain = retain;
            broker.connect_and_abort(&connect);
            let received = watcher.expect_and_ack("will", b"bye");
            assert!(!received.as_publish().retain, "RETAIN on a live delivery");
            let mut late_subscriber = broker.subscriber(version, "late", "will", QoS::ExactlyOnce);
            if retain {
                let received = late_subscriber.expect_and_ack("will", b"bye");
                assert!(received.as_publish().retain);
            }
            late_subscriber.expect_nothing_pending();
        }
        // Delete the retained will before testing the next version.
        watcher.publish(&retained_message("will", QoS::AtMostOnce, b""));
        watcher.expect_message("will", b"");
    }
}

fn connect_with_delayed_will(id: &str, delay_s: u32, session_expiry_s: u32) -> Connect<'_> {
    let mut connect = connect_with_will(Version::V5, id);
    connect.clean_start = false;
    connect.session_expiry_s = Some(session_expiry_s);
    connect.will.as_mut().unwrap().delay_s = delay_s;
    connect
}

fn expect_will_after_one_second(watcher: &mut Client, since: Instant) {
    watcher.expect_and_ack("will", b"bye");
    let waited = since.elapsed();
    // Allow 10 ms of tolerance.
    assert!(
        waited >= Duration::from_millis(990),
        "will published too early, after {waited:?}"
    );
}

fn will_waits_for_delay_interval() {
    let broker = TestBroker::start();
    let mut watcher = watch_wills(&broker);
    let since = Instant::now();
    broker.connect_and_abort(&connect_with_delayed_will("with-will", 1, 60));
    expect_will_after_one_second(&mut watcher, since);
    // The session outlives the will delay.
    broker.expect_session(&persistent_connect(Version::V5, "with-will"), true);
}

fn delayed_will_is_published_when_session_ends() {
    let broker = TestBroker::start();
    let mut watcher = watch_wills(&broker);
    // The first session ends with its connection (expiry 0). The second ends when its client
    // reconnects with a clean start.
    broker.connect_and_abort(&connect_with_delayed_will("with-will", 60, 0));
    watcher.expect_and_ack("will", b"bye");
    broker.connect_and_abort(&connect_with_delayed_will("with-will", 60, 60));
    watcher.expect_nothing_pending();
    drop(broker.client(Version::V5, "with-will"));
    watcher.expect_and_ack("will", b"bye");
    // The third session ends by expiring.
    let since = Instant::now();
    broker.connect_and_abort(&connect_with_delayed_will("with-will", 60, 1));
    expect_will_after_one_second(&mut watcher, since);
    broker.expect_session(&persistent_connect(Version::V5, "with-will"), false);
}

/// The will delay is `SHORT_TIMEOUT` (`SHORT_TIMEOUT_S` in seconds): long enough to reconnect
/// first, and short enough to wait for.
fn reconnect_within_delay_cancels_will() {
    let broker = TestBroker::start();
    let mut watcher = watch_wills(&broker);
    broker.connect_and_abort(&connect_with_delayed_will("with-will", SHORT_TIMEOUT_S, 60));
    let mut new_connection = broker.connect(&persistent_connect(Version::V5, "with-will"));
    // A takeover that resumes the session also cancels the delayed will.
    let mut first = broker.connect(&connect_with_delayed_will("other", SHORT_TIMEOUT_S, 60));
    let mut second = broker.connect(&persistent_connect(Version::V5, "other"));
    first.expect_disconnect(ReasonCode::SessionTakenOver);
    sleep(SHORT_TIMEOUT + Duration::from_millis(500));
    new_connection.expect_nothing_pending();
    second.expect_nothing_pending();
    watcher.expect_nothing_pending();
    // The new connections did not set a will.
    new_connection.close_without_disconnect();
    second.close_without_disconnect();
    for id in ["with-will", "other"] {
        // Ending the session would publish any will that is still pending.
        broker.discard_session(Version::V5, id);
    }
    watcher.expect_nothing_pending();
}

fn will_user_properties_keep_their_order() {
    let pairs = [("b", "1"), ("a", "2"), ("b", "3"), ("", ""), ("b", "1")];
    let property_bytes = pairs.map(|(key, value)| user_property(key, value)).concat();
    // Put another property (Content Type) between the user properties.
    let mixed_properties = join(&[
        &property_bytes,
        &string_property(0x03, "type"),
        &user_property("z", "last"),
    ]);
    let received = published_will(&mixed_properties);
    let properties = received.as_publish().properties;
    let actual: Vec<_> = properties.user_properties.iter().collect();
    assert_eq!(actual[..5], pairs);
    assert_eq!(actual[5..], [("z", "last")]);
    assert_eq!(properties.content_type, Some("type"));
}
