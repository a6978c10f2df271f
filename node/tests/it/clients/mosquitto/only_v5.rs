//! Scenarios for MQTT 5.0 features, run with `mosquitto_pub` and `mosquitto_sub`.

use std::time::{Duration, Instant};

use super::{publish, publish_with, run_publisher, subscribe};
use crate::clients::matrix::Run;
use crate::support::assertions::assert_contains;

pub(super) fn message_properties(run: &Run) {
    let request_topic = run.topic("request");
    let response_topic = run.topic("response");
    let mut subscriber = subscribe(run, "subscriber", &[&request_topic], "-q 1");
    let properties = [
        "user-property a 1",
        "user-property b 2",
        "user-property a 3",
        "content-type text/plain",
        "payload-format-indicator 1",
        &format!("response-topic {response_topic}"),
        "correlation-data number-7",
    ];
    let options = format!("-q 1 -D publish {}", properties.join(" -D publish "));
    publish_with(run, &request_topic, "wie spät?".as_bytes(), &options);
    let message = subscriber.receive();
    assert_eq!(message.payload, "wie spät?".as_bytes());
    assert_eq!(message.user_properties, "a:1 b:2 a:3");
    assert_eq!(message.content_type, "text/plain");
    assert_eq!(message.payload_format, "1");
    assert_eq!(message.response_topic, response_topic);
    assert_eq!(message.correlation_data, "number-7");
}

/// A message that expires while its subscriber is offline is dropped; one that does not is
/// delivered with a reduced expiry interval.
pub(super) fn message_expiry(run: &Run) {
    let topic = run.topic("a");
    let name = "persistent";
    let will_topic = format!("{}-will", run.prefix);
    let mut watcher = subscribe(run, "watcher", &[&will_topic], "-q 1");
    let persistent = "-q 1 -c -x 600";
    let options = format!("{persistent} --will-topic {will_topic} --will-payload gone");
    subscribe(run, name, &[&topic], &options).kill();
    // Wait for the will. A message sent before the broker notices the disconnect is in flight, and
    // would be retransmitted even after it has expired.
    watcher.receive();
    for (payload, expiry_s) in [("brief", "1"), ("long", "500")] {
        let options = format!("-q 1 -D publish message-expiry-interval {expiry_s}");
        publish_with(run, &topic, payload.as_bytes(), &options);
    }
    std::thread::sleep(Duration::from_millis(2_500));
    let mut resumed = subscribe(run, name, &[&topic], persistent);
    let message = resumed.receive();
    assert_eq!(message.payload, b"long");
    let remaining_s: u32 = message.expiry_s.parse().unwrap();
    // At least two of the 500 seconds have passed.
    assert!((1..=498).contains(&remaining_s), "{remaining_s}");
    publish(run, &topic, "end");
    assert!(resumed.receive_until("end").is_empty());
}

pub(super) fn subscription_identifiers(run: &Run) {
    let topic = run.topic("a");
    // 268435455 is the largest valid subscription identifier.
    let options = "-D subscribe subscription-identifier 268435455";
    let mut subscriber = subscribe(run, "subscriber", &[&topic], options);
    publish(run, &topic, "x");
    assert_eq!(subscriber.receive().subscription_ids, "268435455");
}

pub(super) fn retain_as_published(run: &Run) {
    let topic = run.topic("a");
    let mut subscriber = subscribe(run, "subscriber", &[&topic], "-q 1 --retain-as-published");
    publish_with(run, &topic, b"kept", "-q 1 -r");
    publish(run, &topic, "not retained");
    assert!(subscriber.receive().retain);
    assert!(!subscriber.receive().retain);
    // Clean up: an empty payload deletes the retained message.
    publish_with(run, &topic, b"", "-q 1 -r");
}

pub(super) fn topic_alias_to_broker(run: &Run) {
    let topic = run.topic("a");
    let mut subscriber = subscribe(run, "subscriber", &[&topic], "-q 1");
    let options = format!("-t {topic} -q 1 -D publish topic-alias 1 --repeat 3 -m x");
    let stdout = run_publisher(run, "publisher", b"", &options);
    // The two repeats carry only the alias, so the debug output shows no topic for them.
    assert_eq!(stdout.matches("'(null)'").count(), 2, "{stdout}");
    for _ in 0..3 {
        assert_eq!(subscriber.receive().topic, topic);
    }
}

/// PUBACK reports No Matching Subscribers (16) until there is a subscriber.
pub(super) fn reason_codes(run: &Run) {
    let topic = run.topic("a");
    let stdout = publish(run, &topic, "x");
    assert_contains(&stdout, "received PUBACK (Mid: 1, RC:16)");
    let subscriber = subscribe(run, "subscriber", &[&topic], "-q 2");
    assert_eq!(subscriber.granted_qos, 2);
    let stdout = publish(run, &topic, "x");
    assert_contains(&stdout, "received PUBACK (Mid: 1, RC:0)");
}

/// A will is published after its delay interval, with its user properties.
pub(super) fn will_properties(run: &Run) {
    let filter = run.topic("#");
    let mut watcher = subscribe(run, "watcher", &[&filter], "-q 1");
    let topic = run.topic("will");
    // Keep the session for 600 s (`-c -x 600`). If it ended with the connection, the will would be
    // published without delay.
    let options = format!(
        "-c -x 600 --will-topic {topic} --will-payload gone --will-qos 1 \
         -D will will-delay-interval 3 -D will user-property why killed"
    );
    // `mosquitto_sub` needs a topic to subscribe to; nothing is published on this one.
    let other_topic = format!("{}-other", run.prefix);
    let will_owner = subscribe(run, "will-owner", &[&other_topic], &options);
    let killed_at = Instant::now();
    will_owner.kill();
    let message = watcher.receive();
    let waited = killed_at.elapsed();
    assert_eq!(message.payload, b"gone");
    assert_eq!(message.user_properties, "why:killed");
    assert!(waited > Duration::from_secs(2), "{waited:?}");
}

pub(super) fn assigned_client_id(run: &Run) {
    let filter = run.topic("#");
    let first = subscribe(run, "", &[&filter], "");
    let second = subscribe(run, "", &[&filter], "");
    // `mosquitto_sub` prints its client ID as `(null)` until the broker assigns one.
    assert!(!first.client_id.contains("null"), "{}", first.client_id);
    assert_ne!(first.client_id, second.client_id);
}
