//! Scenarios common to MQTT 3.1.1 and 5.0, run with `mosquitto_pub` and `mosquitto_sub`.

use super::{publish, publish_with, run_publisher, subscribe};
use crate::clients::matrix::{Run, Version, assert_shared_out, payloads};

/// Payloads arrive unchanged, at the lower of the publish QoS and the subscription QoS.
pub(super) fn round_trip(run: &Run, qos: u8) {
    let topic = run.topic("a");
    let filter = run.topic("+");
    let options = format!("-q {qos}");
    let subscriber = subscribe(run, "subscriber", &[&filter], &options);
    let qos0_subscriber = subscribe(run, "lower", &[&filter], "-q 0");
    for payload in payloads() {
        publish_with(run, &topic, &payload, &options);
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
pub(super) fn burst(run: &Run) {
    let mut subscriber = subscribe(run, "subscriber", &[&run.topic("#")], "-q 2");
    let sent: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    let lines = sent.join("\n") + "\n";
    for qos in [0, 1, 2] {
        let topic = run.topic(qos);
        // `-l` sends one message per line, without waiting for acknowledgements in between.
        let options = format!("-t {topic} -l -q {qos}");
        run_publisher(run, "publisher", lines.as_bytes(), &options);
        for payload in &sent {
            let message = subscriber.receive();
            assert_eq!(message.payload, payload.as_bytes());
            assert_eq!((&message.topic, message.qos), (&topic, qos));
        }
    }
    publish(run, &run.topic("2"), "end");
    assert!(subscriber.receive_until("end").is_empty());
}

/// A late subscriber gets the latest retained message; an empty payload deletes it.
pub(super) fn retained(run: &Run) {
    let topic = run.topic("a");
    let filter = run.topic("+");
    let mut watcher = subscribe(run, "watcher", &[&filter], "-q 1");
    for payload in [b"old".as_slice(), b"kept"] {
        publish_with(run, &topic, payload, "-q 1 -r");
        let live_message = watcher.receive();
        assert_eq!(live_message.payload, payload);
        assert!(!live_message.retain);
    }
    let mut late_subscriber = subscribe(run, "late", &[&filter], "-q 1");
    let retained_message = late_subscriber.receive();
    assert_eq!(retained_message.topic, topic);
    assert_eq!(&retained_message.payload[..], b"kept");
    assert_eq!((retained_message.qos, retained_message.retain), (1, true));
    publish_with(run, &topic, b"", "-q 1 -r");
    for subscriber in [&mut watcher, &mut late_subscriber] {
        assert!(subscriber.receive().payload.is_empty());
    }
    let mut last_subscriber = subscribe(run, "later", &[&filter], "-q 1");
    publish(run, &topic, "end");
    assert!(last_subscriber.receive_until("end").is_empty());
}

/// Killing a client publishes its will, which is also retained.
pub(super) fn will(run: &Run) {
    let topic = run.topic("will");
    let mut watcher = subscribe(run, "watcher", &[&topic], "-q 1");
    let will = format!("--will-topic {topic} --will-payload gone --will-qos 1 --will-retain");
    subscribe(run, "will-owner", &[&run.topic("other")], &will).kill();
    let will_message = watcher.receive();
    assert_eq!(will_message.payload, b"gone");
    assert_eq!((will_message.qos, will_message.retain), (1, false));
    let mut late_subscriber = subscribe(run, "late", &[&topic], "-q 1");
    assert!(late_subscriber.receive().retain);
    // Delete the retained will, so that it does not stay in the shared cluster.
    publish_with(run, &topic, b"", "-q 1 -r");
}

pub(super) fn no_will_after_disconnect(run: &Run) {
    let filter = run.topic("#");
    let mut watcher = subscribe(run, "watcher", &[&filter], "-q 1");
    let will_topic = run.topic("will");
    let trigger_topic = run.topic("last");
    // `-C 1` makes the client disconnect cleanly after its first message.
    let will = format!("--will-topic {will_topic} --will-payload gone --will-qos 1 -C 1");
    let will_owner = subscribe(run, "will-owner", &[&trigger_topic], &will);
    publish(run, &trigger_topic, "go");
    will_owner.wait_for_exit();
    // The broker accepts this client ID again only after it has finished with the previous
    // connection, so a will would arrive before `end`.
    let options = format!("-t {} -q 1 -s", run.topic("end"));
    run_publisher(run, "will-owner", b"end", &options);
    assert_eq!(watcher.receive_until("end"), ["go"]);
}

/// A persistent session receives the messages published while its client was offline, after both a
/// clean and an abrupt disconnect. A clean start then discards the session.
pub(super) fn session_resume(run: &Run) {
    let name = "durable";
    let topics = [1, 2].map(|qos| run.topic(qos));
    let filters = topics.each_ref().map(String::as_str);
    let persistent = match run.version {
        Version::V3_1_1 => "-q 2 -c",
        Version::V5 => "-q 2 -c -x 600",
    };
    // `-E` makes the client disconnect as soon as it has subscribed.
    subscribe(run, name, &filters, &format!("{persistent} -E")).wait_for_exit();
    for is_killed in [false, true] {
        if is_killed {
            subscribe(run, name, &filters, persistent).kill();
        }
        let sent = ["one", "two", "three"];
        for payload in sent {
            for (topic, options) in topics.iter().zip(["-q 1", "-q 2"]) {
                publish_with(run, topic, payload.as_bytes(), options);
            }
        }
        let mut client = subscribe(run, name, &filters, persistent);
        let received: Vec<_> = (0..2 * sent.len()).map(|_| client.receive()).collect();
        for (topic, qos) in topics.iter().zip([1, 2]) {
            let on_topic = received.iter().filter(|message| message.topic == *topic);
            let (payloads, qos_levels): (Vec<_>, Vec<_>) = on_topic
                .map(|message| (&message.payload[..], message.qos))
                .unzip();
            assert_eq!(payloads, sent.map(str::as_bytes));
            assert_eq!(qos_levels, [qos; 3]);
        }
    }
    let end_topic = run.topic("end");
    let mut clean_client = subscribe(run, name, &[&end_topic], "-q 1");
    publish(run, &topics[0], "not delivered");
    publish(run, &end_topic, "end");
    assert!(clean_client.receive_until("end").is_empty());
}

/// Each message goes to exactly one member of a shared subscription.
pub(super) fn shared_subscription(run: &Run) {
    let topic = run.topic("t");
    let end_topic = run.topic("end");
    let shared_filter = format!("$share/{}/{topic}", run.prefix);
    let filters = [shared_filter.as_str(), &end_topic];
    let [mut first, mut second] = ["1", "2"].map(|name| subscribe(run, name, &filters, "-q 1"));
    assert_eq!((first.granted_qos, second.granted_qos), (1, 1));
    // Every number has two digits, so sorting the payloads as strings restores this order.
    let sent: Vec<String> = (10..20).map(|number| number.to_string()).collect();
    for payload in &sent {
        publish(run, &topic, payload);
    }
    publish(run, &end_topic, "end");
    let received = [first.receive_until("end"), second.receive_until("end")];
    assert_shared_out(received, &sent);
    // Once the first member is gone, the second receives every message.
    first.kill();
    // Reuse the first member's client ID: once the broker accepts it, the old connection is gone.
    run_publisher(run, "1", b"alone", &format!("-t {end_topic} -q 1 -s"));
    for payload in &sent {
        publish(run, &topic, payload);
    }
    publish(run, &end_topic, "end");
    assert!(second.receive_until("alone").is_empty());
    assert_eq!(second.receive_until("end"), sent);
}
