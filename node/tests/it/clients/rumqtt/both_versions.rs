//! Scenarios common to MQTT 3.1.1 and 5.0, run with the rumqttc client library.

use super::client::{ConnectOptions, Will, connect, connect_with, disconnect_all, subscribe};
use crate::clients::matrix::{Run, assert_shared_out, payloads};

/// Payloads arrive unchanged, at the lower of the publish QoS and the subscription QoS.
pub(super) async fn round_trip(run: &Run, qos: u8) {
    let mut subscriber = connect(run, "subscriber").await;
    let mut qos0_subscriber = connect(run, "lower").await;
    let mut publisher = connect(run, "publisher").await;
    let topic = run.topic("a");
    let filter = run.topic("+");
    assert_eq!(subscriber.subscribe(&filter, qos).await, qos);
    assert_eq!(qos0_subscriber.subscribe(&filter, 0).await, 0);
    for payload in payloads() {
        let published = publisher.publish_with(&topic, qos, false, payload.into(), None);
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
    disconnect_all([subscriber, qos0_subscriber, publisher]).await;
}

/// Pipelined messages arrive once and in order at every QoS.
pub(super) async fn burst(run: &Run) {
    let mut subscriber = connect(run, "subscriber").await;
    let mut publisher = connect(run, "publisher").await;
    let sent: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    for qos in [0, 1, 2] {
        let topic = run.topic(qos);
        subscriber.subscribe(&topic, qos).await;
        publisher.publish_all(&topic, &sent, qos).await;
        for payload in &sent {
            let message = subscriber.receive().await;
            assert_eq!(message.payload, payload);
            assert_eq!((&message.topic, message.qos), (&topic, qos));
        }
    }
    publisher.publish(&run.topic("2"), "end").await;
    assert!(subscriber.receive_until("end").await.is_empty());
    disconnect_all([subscriber, publisher]).await;
}

/// A late subscriber gets the latest retained message; an empty payload deletes it.
pub(super) async fn retained(run: &Run) {
    let mut publisher = connect(run, "publisher").await;
    let topic = run.topic("a");
    let filter = run.topic("+");
    let mut watcher = subscribe(run, "watcher", &filter).await;
    for payload in ["old", "kept"] {
        publisher.publish_retained(&topic, payload).await;
        let live_message = watcher.receive().await;
        assert_eq!(live_message.payload, payload);
        assert!(!live_message.retain);
    }
    let mut late_subscriber = subscribe(run, "late", &filter).await;
    let retained_message = late_subscriber.receive().await;
    assert_eq!(retained_message.topic, topic);
    assert_eq!(&retained_message.payload[..], b"kept");
    assert_eq!((retained_message.qos, retained_message.retain), (1, true));
    publisher.publish_retained(&topic, "").await;
    for client in [&mut watcher, &mut late_subscriber] {
        assert_eq!(client.receive().await.payload, "");
    }
    let mut last_subscriber = subscribe(run, "later", &filter).await;
    publisher.publish(&topic, "end").await;
    assert!(last_subscriber.receive_until("end").await.is_empty());
    disconnect_all([publisher, watcher, late_subscriber, last_subscriber]).await;
}

/// Killing a client publishes its will, which is also retained.
pub(super) async fn will(run: &Run) {
    let topic = run.topic("will");
    let mut watcher = subscribe(run, "watcher", &topic).await;
    let options = ConnectOptions::default().with_will(topic.clone(), true, None);
    connect_with(run, "will-owner", options).await.kill().await;
    let will_message = watcher.receive().await;
    assert_eq!(will_message.payload, Will::PAYLOAD);
    assert_eq!((will_message.qos, will_message.retain), (1, false));
    let mut late_subscriber = subscribe(run, "late", &topic).await;
    assert!(late_subscriber.receive().await.retain);
    // Delete the retained will.
    late_subscriber.publish_retained(&topic, "").await;
    disconnect_all([watcher, late_subscriber]).await;
}

pub(super) async fn no_will_after_disconnect(run: &Run) {
    let mut watcher = subscribe(run, "watcher", &run.topic("#")).await;
    let name = "will-owner";
    let options = ConnectOptions::default().with_will(run.topic("will"), false, None);
    let first = connect_with(run, name, options).await;
    first.disconnect().await;
    // The broker accepts this client ID again only after it has finished with the previous
    // connection, so a will would arrive before `end`.
    let mut second = connect(run, name).await;
    second.publish(&run.topic("end"), "end").await;
    assert!(watcher.receive_until("end").await.is_empty());
    disconnect_all([watcher, second]).await;
}

/// A persistent session receives the messages published while its client was offline, after both a
/// clean and an abrupt disconnect. A clean start then discards the session.
pub(super) async fn session_resume(run: &Run) {
    let name = "durable";
    let topic = |qos: u8| run.topic(qos);
    let mut publisher = connect(run, "publisher").await;
    let mut client = connect_with(run, name, ConnectOptions::persistent()).await;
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
        client = connect_with(run, name, ConnectOptions::persistent()).await;
        assert!(client.session_present);
        let mut received = Vec::new();
        while received.len() < 2 * sent.len() {
            received.push(client.receive().await);
        }
        // Complete the QoS 2 exchanges before reconnecting: a new rumqttc instance fails on a
        // PUBREL whose PUBLISH it has not seen.
        client.wait_for_pubrels(sent.len()).await;
        // The PUBACK of this message proves that the broker has read the last PUBCOMP.
        client.publish(&run.topic("barrier"), "").await;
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
    let mut clean_client = connect(run, name).await;
    assert!(!clean_client.session_present);
    publisher.publish(&topic(1), "not delivered").await;
    clean_client.subscribe(&run.topic("end"), 1).await;
    publisher.publish(&run.topic("end"), "end").await;
    assert!(clean_client.receive_until("end").await.is_empty());
    disconnect_all([publisher, clean_client]).await;
}

/// Each message goes to exactly one member of a shared subscription.
pub(super) async fn shared_subscription(run: &Run) {
    let topic = run.topic("t");
    let end_topic = run.topic("end");
    let mut publisher = connect(run, "publisher").await;
    let mut first = connect(run, "1").await;
    let mut second = connect(run, "2").await;
    for member in [&mut first, &mut second] {
        let filter = format!("$share/{}/{topic}", run.prefix);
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
    assert_shared_out(received, &sent);
    // Once the first member is gone, the second receives every message. Connecting again with the
    // first member's ID waits until the broker has dropped its subscription.
    first.disconnect().await;
    connect(run, "1").await.disconnect().await;
    for payload in &sent {
        publisher.publish(&topic, payload).await;
    }
    publisher.publish(&end_topic, "end").await;
    assert_eq!(second.receive_until("end").await, sent);
    disconnect_all([second, publisher]).await;
}

/// A second connection with the same client ID closes the first.
pub(super) async fn take_over(run: &Run) {
    let topic = run.topic("a");
    let first = connect(run, "local").await;
    let mut second = connect(run, "local").await;
    first.wait_closed().await;
    second.subscribe(&topic, 1).await;
    second.publish(&topic, "here").await;
    assert_eq!(second.receive().await.payload, "here");
    second.disconnect().await;
}
