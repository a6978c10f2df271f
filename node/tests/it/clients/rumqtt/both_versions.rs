//! Scenarios common to MQTT 3.1.1 and 5.0, run with the rumqttc client library.
//!
//! Scenarios share a cluster, so each puts a unique `prefix` in its topics and client IDs. To show
//! that a message is not delivered, they publish an `end` marker and check what precedes it:
//! `receive_until` returns the payloads that arrive before the marker.
//!
//! `subscribe` returns the granted QoS. `publish_with` takes the topic, QoS, retain flag, payload
//! and properties, and returns the reason code of the acknowledgement, where 0 is success.
//! `kill` drops the connection without a DISCONNECT.

use bytes::Bytes;

use super::client::{ConnectOptions, Connector, Will};

/// An empty payload, a single byte, every byte value, and 900 kB.
fn payloads() -> [Bytes; 4] {
    let every_byte: Vec<u8> = (0..=255).collect();
    [
        Bytes::new(),
        Bytes::from_static(b"x"),
        every_byte.into(),
        b"0123456789".repeat(90_000).into(),
    ]
}

pub(super) fn persistent_session() -> ConnectOptions {
    ConnectOptions {
        session_expiry_s: Some(600),
        ..ConnectOptions::default()
    }
}

/// Payloads arrive unchanged, at the lower of the publish QoS and the subscription QoS.
pub(super) async fn round_trip(connector: &Connector, prefix: &str, qos: u8) {
    let mut subscriber = connector.connect(&format!("{prefix}-subscriber")).await;
    let mut qos0_subscriber = connector.connect(&format!("{prefix}-lower")).await;
    let mut publisher = connector.connect(&format!("{prefix}-publisher")).await;
    let (topic, filter) = (format!("{prefix}/a"), format!("{prefix}/+"));
    assert_eq!(subscriber.subscribe(&filter, qos).await, qos);
    assert_eq!(qos0_subscriber.subscribe(&filter, 0).await, 0);
    for payload in payloads() {
        let published = publisher.publish_with(&topic, qos, false, payload, None);
        assert_eq!(published.await, 0);
    }
    for (receiver, granted_qos) in [(&mut subscriber, qos), (&mut qos0_subscriber, 0)] {
        for payload in payloads() {
            let message = receiver.receive().await;
            assert_eq!((&message.topic, message.qos), (&topic, granted_qos));
            assert_eq!((message.retain, message.duplicate), (false, false));
            let payload_len = message.payload.len();
            assert!(message.payload == payload, "{payload_len} bytes");
        }
    }
    for client in [subscriber, qos0_subscriber, publisher] {
        client.disconnect().await;
    }
}

/// Pipelined messages arrive once and in order at every QoS.
pub(super) async fn burst(connector: &Connector, prefix: &str) {
    let mut subscriber = connector.connect(&format!("{prefix}-subscriber")).await;
    let mut publisher = connector.connect(&format!("{prefix}-publisher")).await;
    let sent: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    for qos in [0, 1, 2] {
        let topic = format!("{prefix}/{qos}");
        subscriber.subscribe(&topic, qos).await;
        publisher.publish_all(&topic, &sent, qos).await;
        for payload in &sent {
            let message = subscriber.receive().await;
            assert_eq!(message.payload, payload);
            assert_eq!((&message.topic, message.qos), (&topic, qos));
        }
    }
    publisher.publish(&format!("{prefix}/2"), "end").await;
    assert!(subscriber.receive_until("end").await.is_empty());
    for client in [subscriber, publisher] {
        client.disconnect().await;
    }
}

/// A late subscriber gets the latest retained message; an empty payload deletes it.
pub(super) async fn retained(connector: &Connector, prefix: &str) {
    let mut publisher = connector.connect(&format!("{prefix}-publisher")).await;
    let mut watcher = connector.connect(&format!("{prefix}-watcher")).await;
    let (topic, filter) = (format!("{prefix}/a"), format!("{prefix}/+"));
    watcher.subscribe(&filter, 1).await;
    for payload in ["old", "kept"] {
        publisher.publish_retained(&topic, payload).await;
        let live_message = watcher.receive().await;
        assert_eq!(
            (live_message.payload, live_message.retain),
            (payload.into(), false)
        );
    }
    let mut late_subscriber = connector.connect(&format!("{prefix}-late")).await;
    late_subscriber.subscribe(&filter, 1).await;
    let retained_message = late_subscriber.receive().await;
    assert_eq!(
        (&retained_message.topic, retained_message.payload),
        (&topic, "kept".into())
    );
    assert_eq!((retained_message.qos, retained_message.retain), (1, true));
    publisher.publish_retained(&topic, "").await;
    for client in [&mut watcher, &mut late_subscriber] {
        assert_eq!(client.receive().await.payload, "");
    }
    let mut last_subscriber = connector.connect(&format!("{prefix}-later")).await;
    last_subscriber.subscribe(&filter, 1).await;
    publisher.publish(&topic, "end").await;
    assert!(last_subscriber.receive_until("end").await.is_empty());
    for client in [publisher, watcher, late_subscriber, last_subscriber] {
        client.disconnect().await;
    }
}

fn options_with_will(prefix: &str, retain: bool) -> ConnectOptions {
    ConnectOptions {
        will: Some(Will {
            topic: format!("{prefix}/will"),
            retain,
            properties: None,
        }),
        ..ConnectOptions::default()
    }
}

/// Killing a client publishes its will, which is also retained.
pub(super) async fn will(connector: &Connector, prefix: &str) {
    let topic = format!("{prefix}/will");
    let mut watcher = connector.connect(&format!("{prefix}-watcher")).await;
    watcher.subscribe(&topic, 1).await;
    let client_id = format!("{prefix}-will-owner");
    connector
        .connect_with(&client_id, options_with_will(prefix, true))
        .await
        .kill()
        .await;
    let will_message = watcher.receive().await;
    assert_eq!(will_message.payload, Will::PAYLOAD);
    assert_eq!((will_message.qos, will_message.retain), (1, false));
    let mut late_subscriber = connector.connect(&format!("{prefix}-late")).await;
    late_subscriber.subscribe(&topic, 1).await;
    assert!(late_subscriber.receive().await.retain);
    // Delete the retained will.
    late_subscriber.publish_retained(&topic, "").await;
    for client in [watcher, late_subscriber] {
        client.disconnect().await;
    }
}

pub(super) async fn no_will_after_disconnect(connector: &Connector, prefix: &str) {
    let mut watcher = connector.connect(&format!("{prefix}-watcher")).await;
    watcher.subscribe(&format!("{prefix}/#"), 1).await;
    let client_id = format!("{prefix}-will-owner");
    let first = connector
        .connect_with(&client_id, options_with_will(prefix, false))
        .await;
    first.disconnect().await;
    // The broker accepts this client ID again only after it has finished with the previous
    // connection, so a will would arrive before `end`.
    let mut second = connector.connect(&client_id).await;
    second.publish(&format!("{prefix}/end"), "end").await;
    assert!(watcher.receive_until("end").await.is_empty());
    for client in [watcher, second] {
        client.disconnect().await;
    }
}

/// A persistent session receives the messages published while its client was offline, after both a
/// clean and an abrupt disconnect. A clean start then discards the session.
pub(super) async fn session_resume(connector: &Connector, prefix: &str) {
    let client_id = format!("{prefix}-durable");
    let topic = |qos: u8| format!("{prefix}/{qos}");
    let mut publisher = connector.connect(&format!("{prefix}-publisher")).await;
    let mut client = connector
        .connect_with(&client_id, persistent_session())
        .await;
    assert!(!client.session_present);
    for qos in [1, 2] {
        assert_eq!(client.subscribe(&topic(qos), qos).await, qos);
    }
    for is_killed in [false, true] {
        if is_killed {
            client.kill().await;
        } else {
            client.disconnect().await;
        }
        let sent = ["one", "two", "three"];
        for payload in sent {
            for qos in [1, 2] {
                let topic = topic(qos);
                let published = publisher.publish_with(&topic, qos, false, payload.into(), None);
                assert_eq!(published.await, 0);
            }
        }
        client = connector
            .connect_with(&client_id, persistent_session())
            .await;
        assert!(client.session_present);
        let mut received = Vec::new();
        while received.len() < 2 * sent.len() {
            received.push(client.receive().await);
        }
        // Complete the QoS 2 exchanges before reconnecting: a new rumqttc instance fails on a
        // PUBREL whose PUBLISH it has not seen.
        client.wait_for_pubrels(sent.len()).await;
        // The PUBACK of this message proves that the broker has read the last PUBCOMP.
        client.publish(&format!("{prefix}/barrier"), "").await;
        for qos in [1, 2] {
            let on_topic = received
                .iter()
                .filter(|message| message.topic == topic(qos));
            let (payloads, qos_levels): (Vec<_>, Vec<_>) = on_topic
                .map(|message| (&message.payload[..], message.qos))
                .unzip();
            assert_eq!(payloads, sent.map(str::as_bytes));
            assert_eq!(qos_levels, [qos; 3]);
        }
    }
    client.disconnect().await;
    let mut clean_client = connector.connect(&client_id).await;
    assert!(!clean_client.session_present);
    publisher.publish(&topic(1), "not delivered").await;
    clean_client.subscribe(&format!("{prefix}/end"), 1).await;
    publisher.publish(&format!("{prefix}/end"), "end").await;
    assert!(clean_client.receive_until("end").await.is_empty());
    for client in [publisher, clean_client] {
        client.disconnect().await;
    }
}

/// Each message goes to exactly one member of a shared subscription.
pub(super) async fn shared_subscription(connector: &Connector, prefix: &str) {
    let (topic, end_topic) = (format!("{prefix}/t"), format!("{prefix}/end"));
    let mut publisher = connector.connect(&format!("{prefix}-publisher")).await;
    let mut first = connector.connect(&format!("{prefix}-1")).await;
    let mut second = connector.connect(&format!("{prefix}-2")).await;
    for member in [&mut first, &mut second] {
        let filter = format!("$share/{prefix}/{topic}");
        assert_eq!(member.subscribe(&filter, 1).await, 1);
        member.subscribe(&end_topic, 1).await;
    }
    // The payloads all have two digits, so sorting them as strings restores their order.
    let sent: Vec<String> = (10..30).map(|number| number.to_string()).collect();
    for payload in &sent {
        publisher.publish(&topic, payload).await;
    }
    publisher.publish(&end_topic, "end").await;
    let received = [
        first.receive_until("end").await,
        second.receive_until("end").await,
    ];
    assert!(
        !received.iter().any(Vec::is_empty),
        "a member received nothing: {received:?}"
    );
    let mut all_received = received.concat();
    all_received.sort();
    assert_eq!(all_received, sent);
    // Once the first member is gone, the second receives every message. Connecting again with the
    // first member's ID waits until the broker has dropped its subscription.
    first.disconnect().await;
    connector
        .connect(&format!("{prefix}-1"))
        .await
        .disconnect()
        .await;
    for payload in &sent {
        publisher.publish(&topic, payload).await;
    }
    publisher.publish(&end_topic, "end").await;
    assert_eq!(second.receive_until("end").await, sent);
    for client in [second, publisher] {
        client.disconnect().await;
    }
}

/// A second connection with the same client ID closes the first.
pub(super) async fn take_over(connector: &Connector, prefix: &str) {
    let topic = format!("{prefix}/a");
    let first = connector.connect(prefix).await;
    let mut second = connector.connect(prefix).await;
    first.wait_closed().await;
    second.subscribe(&topic, 1).await;
    second.publish(&topic, "here").await;
    assert_eq!(second.receive().await.payload, "here");
    second.disconnect().await;
}
