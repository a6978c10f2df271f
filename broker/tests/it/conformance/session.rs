//! Conformance tests for session state and the Session Expiry Interval.

use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_conf::HumanDuration;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Disconnect, LastWill, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{
    Client, SHORT_TIMEOUT, SHORT_TIMEOUT_S, TestBroker, VERSIONS, last_will, message,
    persistent_connect,
};

conformance! {
    session_with_expiry_outlives_connection: v5 ["3.1.2-23"], v3 ["4.1.0-1", "3.1.2-4"];
    session_ends_after_expiry_interval: v5 ["4.1.0-2"];
    session_without_expiry_ends_with_connection: v5 ["4.1.0-2", "3.1.2-23"];
    session_does_not_expire_while_connected: v5 ["4.1.0-1"], v3 ["4.1.0-1", "4.1.0-2"];
    disconnect_can_change_expiry: v5 ["3.1.2-23", "4.1.0-2"];
    reconnect_can_change_expiry: v5 ["3.1.2-23", "4.1.0-2"];
    disconnect_cannot_raise_zero_expiry: v5 ["3.1.2-23"];
    session_state_is_kept_while_connected: v5 ["4.1.0-1"], v3 ["4.1.0-2"];
}

fn connect_with_expiry(id: &str, session_expiry_s: u32) -> Connect<'_> {
    let mut connect = persistent_connect(Version::V5, id);
    connect.session_expiry_s = Some(session_expiry_s);
    connect
}

fn session_with_expiry_outlives_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect = persistent_connect(version, "subscriber");
        broker.subscribe_offline(&connect, "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            publisher.publish(&message("t", qos, &[qos as u8]));
        }
        // The session survives repeated reconnects, with or without a DISCONNECT.
        for _ in 0..2 {
            broker.connect_and_abort(&connect);
            broker.connect(&connect).disconnect();
        }
        let mut subscriber = broker.connect(&connect);
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let received = subscriber.expect_and_ack("t", &[qos as u8]);
            assert_eq!(received.as_publish().qos, qos);
        }
        publisher.publish(&message("t", QoS::AtLeastOnce, b"subscribed"));
        subscriber.expect_and_ack("t", b"subscribed");
        subscriber.expect_nothing_pending();
        broker.discard_session(version, "subscriber");
    }
}

/// Adds a will with a 60-second delay. The will is published early if the session ends, which lets
/// a test observe that moment.
fn with_delayed_will(mut connect: Connect<'_>) -> Connect<'_> {
    connect.will = Some(LastWill {
        delay_s: 60,
        ..last_will("session-ended", QoS::AtMostOnce, b"x")
    });
    connect
}

/// Waits for the session to end, and asserts that it lasted at least `SHORT_TIMEOUT` from `since`.
fn expect_session_expiry(watcher: &mut Client, since: Instant) {
    watcher.expect_message("session-ended", b"x");
    let elapsed = since.elapsed();
    assert!(
        elapsed >= SHORT_TIMEOUT - Duration::from_millis(10),
        "session expired too early, after {elapsed:?}"
    );
}

fn session_ends_after_expiry_interval() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("session-ended");
    let connect = with_delayed_will(connect_with_expiry("brief", SHORT_TIMEOUT_S));
    let client = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
    client.close_without_disconnect();
    let client = broker.expect_session(&connect, true);
    let since = Instant::now();
    client.close_without_disconnect();
    expect_session_expiry(&mut watcher, since);
    let mut client = broker.expect_session(&connect, false);
    broker.publish(Version::V5, &message("t", QoS::AtLeastOnce, b"x"));
    client.expect_nothing_pending();
}

fn session_without_expiry_ends_with_connection() {
    let broker = TestBroker::start();
    for expiry in [None, Some(0)] {
        let mut connect = connect_with_expiry("brief", 0);
        connect.session_expiry_s = expiry;
        let client = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
        client.close_without_disconnect();
        let mut publisher = broker.client(Version::V5, "publisher");
        publisher.publish(&message("t", QoS::AtLeastOnce, b"missed"));
        let mut client = broker.expect_session(&connect, false);
        publisher.publish(&message("t", QoS::AtLeastOnce, b"no subscriber"));
        client.expect_nothing_pending();
        client.close_without_disconnect();
    }
}

fn session_does_not_expire_while_connected() {
    let broker =
        TestBroker::with_mqtt(|mqtt| mqtt.session_expiry_v3 = HumanDuration::new(SHORT_TIMEOUT));
    let mut clients = VERSIONS.map(|version| {
        let id = version.to_string();
        let mut connect = persistent_connect(version, &id);
        connect.session_expiry_s = version.is_v5().then_some(SHORT_TIMEOUT_S);
        let client = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
        // Reconnecting before the session expires must cancel the expiry timer.
        client.close_without_disconnect();
        broker.connect(&connect)
    });
    sleep(SHORT_TIMEOUT + Duration::from_millis(500));
    broker.publish(Version::V5, &message("t", QoS::AtLeastOnce, b"x"));
    for client in &mut clients {
        client.expect_and_ack("t", b"x");
    }
}

fn disconnect_can_change_expiry() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("session-ended");
    let disconnect_with_expiry = |connect: &Connect<'_>, session_expiry_s| {
        let mut client = broker.connect(connect);
        // This reason code keeps the will, which signals the session's end to the watcher.
        let disconnect = Disconnect::new(ReasonCode::DisconnectWithWill);
        client.send(&Packet::Disconnect(Disconnect {
            session_expiry_s: Some(session_expiry_s),
            ..disconnect
        }));
        client.expect_closed();
    };
    let connect = connect_with_expiry("client", 60);
    disconnect_with_expiry(&connect, 0);
    broker.expect_session(&connect, false);
    disconnect_with_expiry(&connect, 300);
    broker.expect_session(&connect, true);
    let since = Instant::now();
    disconnect_with_expiry(&with_delayed_will(connect.clone()), SHORT_TIMEOUT_S);
    expect_session_expiry(&mut watcher, since);
    broker.expect_session(&connect, false);
}

fn reconnect_can_change_expiry() {
    let broker = TestBroker::start();
    broker.connect_and_abort(&connect_with_expiry("client", 60));
    let client = broker.expect_session(&connect_with_expiry("client", 0), true);
    client.close_without_disconnect();
    broker.expect_session(&connect_with_expiry("client", 60), false);
    // `u32::MAX` means that the session never expires.
    broker.connect_and_abort(&connect_with_expiry("client", u32::MAX));
    broker.expect_session(&connect_with_expiry("client", 60), true);
}

fn disconnect_cannot_raise_zero_expiry() {
    let broker = TestBroker::start();
    let connect = connect_with_expiry("client", 0);
    let mut client = broker.connect(&connect);
    client.send(&Packet::Disconnect(Disconnect {
        session_expiry_s: Some(60),
        ..Disconnect::new(ReasonCode::Success)
    }));
    client.expect_disconnect(ReasonCode::ProtocolError);
    broker.expect_session(&connect, false);
}

/// Even a non-persistent session keeps its state while the client is connected.
fn session_state_is_kept_while_connected() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for number in 0..100 {
            publisher.publish(&message("t", QoS::ExactlyOnce, &[number]));
        }
        for number in 0..100 {
            client.expect_and_ack("t", &[number]);
        }
        client.expect_nothing_pending();
    }
}
