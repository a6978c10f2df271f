//! Scenarios for MQTT 5.0 features, run with `mosquitto_pub` and `mosquitto_sub`.
//!
//! Scenarios share a cluster, so each puts a unique `prefix` in its topics and client IDs.
//! `Connector` runs the two tools against it, given a client ID, topics and extra options: `-q`
//! sets the QoS, `-r` the RETAIN flag, and `-D PACKET NAME VALUE` a property.

use std::time::{Duration, Instant};

use super::Connector;

pub(super) fn message_properties(connector: &Connector, prefix: &str) {
    let (request_topic, response_topic) =
        (format!("{prefix}/request"), format!("{prefix}/response"));
    let mut subscriber = connector.subscribe(
        &format!("{prefix}-subscriber"),
        &[&request_topic],
        &["-q", "1"],
    );
    let mut options = vec!["-q", "1"];
    for pair in [["a", "1"], ["b", "2"], ["a", "3"]] {
        options.extend(["-D", "publish", "user-property"]);
        options.extend(pair);
    }
    for property in [
        ["content-type", "text/plain"],
        ["payload-format-indicator", "1"],
        ["response-topic", &response_topic],
        ["correlation-data", "number 7"],
    ] {
        options.extend(["-D", "publish"]);
        options.extend(property);
    }
    let publisher_id = format!("{prefix}-publisher");
    connector.publish_with(
        &publisher_id,
        &request_topic,
        "wie spät?".as_bytes(),
        &options,
    );
    let message = subscriber.receive();
    assert_eq!(message.payload, "wie spät?".as_bytes());
    assert_eq!(message.user_properties, "a:1 b:2 a:3");
    assert_eq!(message.content_type, "text/plain");
    assert_eq!(message.payload_format, "1");
    assert_eq!(message.response_topic, response_topic);
    assert_eq!(message.correlation_data, "number 7");
}

/// A message that expires while its subscriber is offline is dropped; one that does not is
/// delivered with a reduced expiry interval.
pub(super) fn message_expiry(connector: &Connector, prefix: &str) {
    let topic = format!("{prefix}/a");
    let client_id = format!("{prefix}-persistent");
    let will_topic = format!("{prefix}-will");
    let mut watcher =
        connector.subscribe(&format!("{prefix}-watcher"), &[&will_topic], &["-q", "1"]);
    // `-c` requests a persistent session, and `-x` sets its expiry interval in seconds.
    let persistent_args = ["-q", "1", "-c", "-x", "600"];
    let mut will_args = persistent_args.to_vec();
    will_args.extend(["--will-topic", &will_topic, "--will-payload", "gone"]);
    connector
        .subscribe(&client_id, &[&topic], &will_args)
        .kill();
    // Wait for the will. A message sent before the broker notices the disconnect is in flight, and
    // would be retransmitted even after it has expired.
    watcher.receive();
    let publisher_id = format!("{prefix}-publisher");
    for (payload, expiry_s) in [("brief", "1"), ("long", "500")] {
        let mut options = vec!["-q", "1"];
        options.extend(["-D", "publish", "message-expiry-interval", expiry_s]);
        connector.publish_with(&publisher_id, &topic, payload.as_bytes(), &options);
    }
    std::thread::sleep(Duration::from_millis(2_500));
    let mut resumed = connector.subscribe(&client_id, &[&topic], &persistent_args);
    let message = resumed.receive();
    assert_eq!(message.payload, b"long");
    let remaining_s: u32 = message.expiry_s.parse().unwrap();
    // At least two of the 500 seconds have passed.
    assert!((1..=498).contains(&remaining_s), "{remaining_s}");
    // Check that no other message arrives: `receive_until` returns those before the `end` marker.
    connector.publish(&publisher_id, &topic, "end");
    assert!(resumed.receive_until("end").is_empty());
}

pub(super) fn subscription_identifiers(connector: &Connector, prefix: &str) {
    let topic = format!("{prefix}/a");
    // 268435455 is the largest valid subscription identifier.
    let identifier_args = ["-D", "subscribe", "subscription-identifier", "268435455"];
    let mut subscriber =
        connector.subscribe(&format!("{prefix}-subscriber"), &[&topic], &identifier_args);
    connector.publish(&format!("{prefix}-publisher"), &topic, "x");
    assert_eq!(subscriber.receive().subscription_ids, "268435455");
}

pub(super) fn retain_as_published(connector: &Connector, prefix: &str) {
    let topic = format!("{prefix}/a");
    let publisher_id = format!("{prefix}-publisher");
    let subscribe_args = ["-q", "1", "--retain-as-published"];
    let mut subscriber =
        connector.subscribe(&format!("{prefix}-subscriber"), &[&topic], &subscribe_args);
    let retain_args = ["-q", "1", "-r"];
    connector.publish_with(&publisher_id, &topic, b"kept", &retain_args);
    connector.publish(&publisher_id, &topic, "not retained");
    assert!(subscriber.receive().retain);
    assert!(!subscriber.receive().retain);
    // Clean up: an empty payload deletes the retained message.
    connector.publish_with(&publisher_id, &topic, b"", &retain_args);
}

pub(super) fn topic_alias_to_broker(connector: &Connector, prefix: &str) {
    let topic = format!("{prefix}/a");
    let mut subscriber =
        connector.subscribe(&format!("{prefix}-subscriber"), &[&topic], &["-q", "1"]);
    let mut options = vec!["-q", "1", "-D", "publish", "topic-alias", "1"];
    options.extend(["--repeat", "3", "-m", "x"]);
    // `publish_with` cannot be used here: it passes `-s` (read the payload from stdin), which
    // conflicts with `--repeat`.
    let mut command = connector.command("mosquitto_pub", &format!("{prefix}-publisher"));
    command.args(["-t", &topic]).args(&options);
    let output = command.output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{stdout}");
    // The two repeats carry only the alias, so the debug output shows no topic for them.
    assert_eq!(stdout.matches("'(null)'").count(), 2, "{stdout}");
    for _ in 0..3 {
        assert_eq!(subscriber.receive().topic, topic);
    }
}

/// PUBACK reports No Matching Subscribers (16) until there is a subscriber.
pub(super) fn reason_codes(connector: &Connector, prefix: &str) {
    let topic = format!("{prefix}/a");
    let publisher_id = format!("{prefix}-publisher");
    let stdout = connector.publish(&publisher_id, &topic, "x");
    assert!(
        stdout.contains("received PUBACK (Mid: 1, RC:16)"),
        "{stdout}"
    );
    let subscriber = connector.subscribe(&format!("{prefix}-subscriber"), &[&topic], &["-q", "2"]);
    assert_eq!(subscriber.granted_qos, 2);
    let stdout = connector.publish(&publisher_id, &topic, "x");
    assert!(
        stdout.contains("received PUBACK (Mid: 1, RC:0)"),
        "{stdout}"
    );
}

/// A will is published after its delay interval, with its user properties.
pub(super) fn will_properties(connector: &Connector, prefix: &str) {
    let filter = format!("{prefix}/#");
    let mut watcher = connector.subscribe(&format!("{prefix}-watcher"), &[&filter], &["-q", "1"]);
    let topic = format!("{prefix}/will");
    // Keep the session for 600 s (`-c -x 600`). If it ended with the connection, the will would be
    // published without delay.
    let mut will_args = vec!["-c", "-x", "600"];
    will_args.extend(["--will-topic", &topic, "--will-payload", "gone"]);
    will_args.extend(["--will-qos", "1", "-D", "will", "will-delay-interval", "3"]);
    will_args.extend(["-D", "will", "user-property", "why", "killed"]);
    // `mosquitto_sub` needs a topic to subscribe to; nothing is published on this one.
    let other_topic = format!("{prefix}-other");
    let will_owner =
        connector.subscribe(&format!("{prefix}-will-owner"), &[&other_topic], &will_args);
    let killed_at = Instant::now();
    will_owner.kill();
    let message = watcher.receive();
    let waited = killed_at.elapsed();
    assert_eq!(message.payload, b"gone");
    assert_eq!(message.user_properties, "why:killed");
    assert!(waited > Duration::from_secs(2), "{waited:?}");
}

pub(super) fn assigned_client_id(connector: &Connector, prefix: &str) {
    let filter = format!("{prefix}/#");
    let first = connector.subscribe("", &[&filter], &[]);
    let second = connector.subscribe("", &[&filter], &[]);
    // `mosquitto_sub` prints its client ID as `(null)` until the broker assigns one.
    assert!(!first.client_id.contains("null"), "{}", first.client_id);
    assert_ne!(first.client_id, second.client_id);
}
