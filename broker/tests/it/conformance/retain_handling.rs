//! Conformance tests for the MQTT 5 Retain Handling option, which controls whether a SUBSCRIBE
//! delivers retained messages.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{RetainHandling, SubscriptionOptions};
use quorate_mqtt::version::Version;

use crate::support::{
    Client, TestBroker, clean_start_connect, message, persistent_connect, retained_message,
};

conformance! {
    always_sends_retained_on_every_subscribe: v5 ["3.3.1-9", "3.8.4-4"];
    if_new_sends_retained_on_first_subscribe: v5 ["3.3.1-10"];
    never_sends_no_retained_messages: v5 ["3.3.1-11"];
    resumed_subscription_is_not_new: v5 ["3.3.1-10"];
}

fn broker_with_retained() -> TestBroker {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    for topic in ["a/1", "a/2", "b/1"] {
        publisher.publish(&retained_message(topic, QoS::AtLeastOnce, topic.as_bytes()));
    }
    broker
}

fn options(retain_handling: RetainHandling) -> SubscriptionOptions {
    SubscriptionOptions {
        retain_handling,
        ..SubscriptionOptions::from_qos(QoS::AtLeastOnce)
    }
}

/// Subscribes to `a/+` and expects both matching retained messages if `expects_retained`, and none
/// otherwise.
fn check_subscribe(client: &mut Client, handling: RetainHandling, expects_retained: bool) {
    client.subscribe(&[("a/+", options(handling))]);
    if expects_retained {
        for topic in ["a/1", "a/2"] {
            let received = client.expect_and_ack(topic, topic.as_bytes());
            assert!(received.as_publish().retain);
        }
    }
    client.expect_nothing_pending();
}

fn always_sends_retained_on_every_subscribe() {
    let broker = broker_with_retained();
    let mut client = broker.client(Version::V5, "client");
    for _ in 0..3 {
        check_subscribe(&mut client, RetainHandling::Always, true);
    }
    // `Always` also applies when it replaces a subscription that used `Never`.
    check_subscribe(&mut client, RetainHandling::Never, false);
    check_subscribe(&mut client, RetainHandling::Always, true);
}

fn if_new_sends_retained_on_first_subscribe() {
    let broker = broker_with_retained();
    let mut client = broker.client(Version::V5, "client");
    check_subscribe(&mut client, RetainHandling::IfNew, true);
    check_subscribe(&mut client, RetainHandling::IfNew, false);
    client.unsubscribe(&["a/+"]);
    check_subscribe(&mut client, RetainHandling::IfNew, true);
    // A different filter is a new subscription, even if it matches the same topics.
    client.subscribe(&[("a/1", options(RetainHandling::IfNew))]);
    client.expect_and_ack("a/1", b"a/1");
    client.expect_nothing_pending();
    // A filter repeated within one SUBSCRIBE is new only the first time.
    let duplicate_filters = [("b/1", options(RetainHandling::IfNew)); 2];
    client.subscribe(&duplicate_filters);
    client.expect_and_ack("b/1", b"b/1");
    client.expect_nothing_pending();
}

fn never_sends_no_retained_messages() {
    let broker = broker_with_retained();
    let mut client = broker.client(Version::V5, "client");
    for _ in 0..2 {
        check_subscribe(&mut client, RetainHandling::Never, false);
    }
    // Live messages are still delivered.
    broker.publish(Version::V5, &message("a/1", QoS::AtLeastOnce, b"new"));
    client.expect_and_ack("a/1", b"new");
}

fn resumed_subscription_is_not_new() {
    let broker = broker_with_retained();
    let mut client = broker.connect(&persistent_connect(Version::V5, "client"));
    check_subscribe(&mut client, RetainHandling::IfNew, true);
    client.disconnect();
    let mut client = broker.connect(&persistent_connect(Version::V5, "client"));
    client.expect_nothing_pending();
    check_subscribe(&mut client, RetainHandling::IfNew, false);
    client.disconnect();
    // With Clean Start the old session is discarded, so the subscription is new again.
    let mut client = broker.connect(&clean_start_connect(Version::V5, "client"));
    check_subscribe(&mut client, RetainHandling::IfNew, true);
}
