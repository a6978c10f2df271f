//! Scenarios common to MQTT 3.1.1 and 5.0, run with `mosquitto_pub` and `mosquitto_sub`.
//!
//! Scenarios share a cluster, so each puts a unique `prefix` in its topics and client IDs. To show
//! that a message is not delivered, they publish an `end` marker and check what precedes it.
//!
//! `Connector` runs the two programs. Its methods take a client ID, then the topic or filters;
//! `subscribe` and `publish_with` end with extra command-line options, such as `-q` (QoS) and `-r`
//! (retain). `publish` uses QoS 1. On a subscriber, `receive_until` returns the payloads that
//! precede the given one, and `kill` drops the connection without a DISCONNECT.

use super::Connector;
use crate::clients::matrix::Version;

/// An empty payload, a single byte, every byte value, and 900 kB.
fn payloads() -> [Vec<u8>; 4] {
    let every_byte: Vec<u8> = (0..=255).collect();
    let large = b"0123456789".repeat(90_000);
    [Vec::new(), b"x".to_vec(), every_byte, large]
}

/// Payloads arrive unchanged, at the lower of the publish QoS and the subscription QoS.
pub(super) fn round_trip(connector: &Connector, prefix: &str, qos: u8) {
    let (topic, filter) = (format!("{prefix}/a"), format!("{prefix}/+"));
    let qos_args = ["-q", &qos.to_string()];
    let subscriber = connector.subscribe(&format!("{prefix}-subscriber"), &[&filter], &qos_args);
    let qos0_subscriber = connector.subscribe(&format!("{prefix}-lower"), &[&filter], &["-q", "0"]);
    for payload in payloads() {
        connector.publish_with(&format!("{prefix}-publisher"), &topic, &payload, &qos_args);
    }
    for (mut receiver, granted) in [(subscriber, qos), (qos0_subscriber, 0)] {
        assert_eq!(receiver.granted_qos, granted);
        for payload in payloads() {
            let message = receiver.receive();
            assert_eq!((&message.topic, message.qos), (&topic, granted));
            assert!(!message.retain);
            let payload_len = message.payload.len();
            assert!(message.payload == payload, "{payload_len} bytes");
        }
    }
}

/// Pipelined messages arrive once and in order at every QoS.
pub(super) fn burst(connector: &Connector, prefix: &str) {
    let mut subscriber = connector.subscribe(
        &format!("{prefix}-subscriber"),
        &[&format!("{prefix}/#")],
        &["-q", "2"],
    );
    let sent: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    for qos in [0, 1, 2] {
        let topic = format!("{prefix}/{qos}");
        connector.publish_lines(&format!("{prefix}-publisher"), &topic, &sent, qos);
        for payload in &sent {
            let message = subscriber.receive();
            assert_eq!(message.payload, payload.as_bytes());
            assert_eq!((&message.topic, message.qos), (&topic, qos));
        }
    }
    connector.publish(
        &format!("{prefix}-publisher"),
        &format!("{prefix}/2"),
        "end",
    );
    assert!(subscriber.receive_until("end").is_empty());
}

/// A late subscriber gets the latest retained message; an empty payload deletes it.
pub(super) fn retained(connector: &Connector, prefix: &str) {
    let (topic, filter) = (format!("{prefix}/a"), format!("{prefix}/+"));
    let publisher_id = format!("{prefix}-publisher");
    let qos_args = ["-q", "1"];
    let mut watcher = connector.subscribe(&format!("{prefix}-watcher"), &[&filter], &qos_args);
    let retain_args = ["-q", "1", "-r"];
    for payload in [b"old".as_slice(), b"kept"] {
        connector.publish_with(&publisher_id, &topic, payload, &retain_args);
        let live_message = watcher.receive();
        assert_eq!(
            (&live_message.payload[..], live_message.retain),
            (payload, false)
        );
    }
    let mut late_subscriber = connector.subscribe(&format!("{prefix}-late"), &[&filter], &qos_args);
    let retained_message = late_subscriber.receive();
    assert_eq!(
        (&retained_message.topic, &retained_message.payload[..]),
        (&topic, &b"kept"[..])
    );
    assert_eq!((retained_message.qos, retained_message.retain), (1, true));
    connector.publish_with(&publisher_id, &topic, b"", &retain_args);
    for subscriber in [&mut watcher, &mut late_subscriber] {
        assert!(subscriber.receive().payload.is_empty());
    }
    let mut last_subscriber =
        connector.subscribe(&format!("{prefix}-later"), &[&filter], &qos_args);
    connector.publish(&publisher_id, &topic, "end");
    assert!(last_subscriber.receive_until("end").is_empty());
}

/// Killing a client publishes its will, which is also retained.
pub(super) fn will(connector: &Connector, prefix: &str) {
    let topic = format!("{prefix}/will");
    let qos_args = ["-q", "1"];
    let mut watcher = connector.subscribe(&format!("{prefix}-watcher"), &[&topic], &qos_args);
    let mut will_args = vec!["--will-topic", &topic, "--will-payload", "gone"];
    will_args.extend(["--will-qos", "1", "--will-retain"]);
    let other_topic = format!("{prefix}/other");
    let will_owner =
        connector.subscribe(&format!("{prefix}-will-owner"), &[&other_topic], &will_args);
    will_owner.kill();
    let will_message = watcher.receive();
    assert_eq!(will_message.payload, b"gone");
    assert_eq!((will_message.qos, will_message.retain), (1, false));
    let mut late_subscriber = connector.subscribe(&format!("{prefix}-late"), &[&topic], &qos_args);
    assert!(late_subscriber.receive().retain);
    // Delete the retained will, so that it does not stay in the shared cluster.
    connector.publish_with(
        &format!("{prefix}-publisher"),
        &topic,
        b"",
        &["-q", "1", "-r"],
    );
}

pub(super) fn no_will_after_disconnect(connector: &Connector, prefix: &str) {
    let filter = format!("{prefix}/#");
    let mut watcher = connector.subscribe(&format!("{prefix}-watcher"), &[&filter], &["-q", "1"]);
    let (will_topic, trigger_topic) = (format!("{prefix}/will"), format!("{prefix}/last"));
    let mut will_args = vec!["--will-topic", &will_topic, "--will-payload", "gone"];
    // `-C 1` makes the client disconnect cleanly after its first message.
    will_args.extend(["--will-qos", "1", "-C", "1"]);
    let client_id = format!("{prefix}-will-owner");
    let will_owner = connector.subscribe(&client_id, &[&trigger_topic], &will_args);
    connector.publish(&format!("{prefix}-publisher"), &trigger_topic, "go");
    will_owner.wait_for_exit();
    // The broker accepts this client ID again only after it has finished with the previous
    // connection, so a will would arrive before `end`.
    connector.publish(&client_id, &format!("{prefix}/end"), "end");
    assert_eq!(watcher.receive_until("end"), ["go"]);
}

/// A persistent session receives the messages published while its client was offline, after both a
/// clean and an abrupt disconnect. A clean start then discards the session.
pub(super) fn session_resume(connector: &Connector, prefix: &str) {
    let client_id = format!("{prefix}-durable");
    let topics = [1, 2].map(|qos| format!("{prefix}/{qos}"));
    let filters = topics.each_ref().map(String::as_str);
    // `-c` requests a persistent session, and `-x` sets its expiry interval in seconds.
    let mut persistent_args = vec!["-q", "2", "-c"];
    if connector.version == Version::V5 {
        persistent_args.extend(["-x", "600"]);
    }
    let mut subscribe_only_args = persistent_args.clone();
    // `-E` makes the client disconnect as soon as it has subscribed.
    subscribe_only_args.push("-E");
    connector
        .subscribe(&client_id, &filters, &subscribe_only_args)
        .wait_for_exit();
    for is_killed in [false, true] {
        if is_killed {
            connector
                .subscribe(&client_id, &filters, &persistent_args)
                .kill();
        }
        let sent = ["one", "two", "three"];
        for payload in sent {
            for (topic, qos) in topics.iter().zip(["1", "2"]) {
                let publisher_id = format!("{prefix}-publisher");
                connector.publish_with(&publisher_id, topic, payload.as_bytes(), &["-q", qos]);
            }
        }
        let mut client = connector.subscribe(&client_id, &filters, &persistent_args);
        let mut received = Vec::new();
        while received.len() < 2 * sent.len() {
            received.push(client.receive());
        }
        for (topic, qos) in topics.iter().zip([1, 2]) {
            let on_topic = received.iter().filter(|message| message.topic == *topic);
            let (payloads, qos_levels): (Vec<_>, Vec<_>) = on_topic
                .map(|message| (&message.payload[..], message.qos))
                .unzip();
            assert_eq!(payloads, sent.map(str::as_bytes));
            assert_eq!(qos_levels, [qos; 3]);
        }
    }
    let end_topic = format!("{prefix}/end");
    let mut clean_client = connector.subscribe(&client_id, &[&end_topic], &["-q", "1"]);
    connector.publish(&format!("{prefix}-publisher"), &topics[0], "not delivered");
    connector.publish(&format!("{prefix}-publisher"), &end_topic, "end");
    assert!(clean_client.receive_until("end").is_empty());
}

/// Each message goes to exactly one member of a shared subscription.
pub(super) fn shared_subscription(connector: &Connector, prefix: &str) {
    let (topic, end_topic) = (format!("{prefix}/t"), format!("{prefix}/end"));
    let shared_filter = format!("$share/{prefix}/{topic}");
    let filters = [shared_filter.as_str(), &end_topic];
    let publisher_id = format!("{prefix}-publisher");
    let members = [1, 2].map(|number| {
        let client_id = format!("{prefix}-{number}");
        connector.subscribe(&client_id, &filters, &["-q", "1"])
    });
    let [mut first, mut second] = members;
    assert_eq!((first.granted_qos, second.granted_qos), (1, 1));
    // Every number has two digits, so sorting the payloads as strings restores this order.
    let sent: Vec<String> = (10..20).map(|number| number.to_string()).collect();
    for payload in &sent {
        connector.publish(&publisher_id, &topic, payload);
    }
    connector.publish(&publisher_id, &end_topic, "end");
    let received = [first.receive_until("end"), second.receive_until("end")];
    assert!(
        !received.iter().any(Vec::is_empty),
        "a member received nothing: {received:?}"
    );
    let mut all_received = received.concat();
    all_received.sort();
    assert_eq!(all_received, sent);
    // Once the first member is gone, the second receives every message.
    first.kill();
    // Reuse the first member's client ID: once the broker accepts it, the old connection is gone.
    connector.publish(&format!("{prefix}-1"), &end_topic, "alone");
    for payload in &sent {
        connector.publish(&publisher_id, &topic, payload);
    }
    connector.publish(&publisher_id, &end_topic, "end");
    assert!(second.receive_until("alone").is_empty());
    assert_eq!(second.receive_until("end"), sent);
}
