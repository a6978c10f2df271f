//! Scenarios for MQTT 5.0 features, run with the rumqttc client library.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rumqttc::v5::mqttbytes::v5::{
    Filter, LastWillProperties, PublishProperties, RetainForwardRule,
};

use super::client::{
    Client, ConnectOptions, Will, connect, connect_with, disconnect_all, subscribe,
};
use super::v5::{NO_MATCHING_SUBSCRIBERS, NO_SUBSCRIPTION_EXISTED, qos};
use crate::clients::matrix::Run;

/// Publishes a non-retained message at QoS 1 and waits for its PUBACK.
async fn publish_with_properties(
    client: &mut Client,
    topic: &str,
    payload: &str,
    properties: PublishProperties,
) {
    let payload = Bytes::copy_from_slice(payload.as_bytes());
    let published = client.publish_with(topic, 1, false, payload, Some(properties));
    published.await;
}

/// Publish properties are forwarded unchanged in a request/response exchange.
pub(super) async fn message_properties(run: &Run) {
    let request_topic = run.topic("request");
    let response_topic = run.topic("response");
    let mut responder = subscribe(run, "responder", &request_topic).await;
    let mut caller = subscribe(run, "caller", &response_topic).await;
    let every_byte: Vec<u8> = (0..=255).collect();
    let user_properties = [("a", "1"), ("b", ""), ("a", "2"), ("ключ", "значение")];
    let user_properties = user_properties.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let request_properties = PublishProperties {
        payload_format_indicator: Some(1),
        response_topic: Some(response_topic.clone()),
        correlation_data: Some(every_byte.clone().into()),
        user_properties: user_properties.to_vec(),
        content_type: Some("text/plain".to_owned()),
        ..PublishProperties::default()
    };
    let properties = request_properties.clone();
    publish_with_properties(&mut caller, &request_topic, "wie spät?", properties).await;
    let request = responder.receive().await;
    assert_eq!(request.properties, request_properties);
    let response_properties = PublishProperties {
        correlation_data: request.properties.correlation_data,
        ..PublishProperties::default()
    };
    let reply_to = request.properties.response_topic.unwrap();
    publish_with_properties(&mut responder, &reply_to, "12", response_properties.clone()).await;
    let response = caller.receive().await;
    assert_eq!(response.topic, response_topic);
    assert_eq!(response.payload, "12");
    assert_eq!(response.properties, response_properties);
    disconnect_all([responder, caller]).await;
}

/// Queued and retained messages are dropped once they expire; a message that has not expired is
/// delivered with a reduced expiry interval.
pub(super) async fn message_expiry(run: &Run) {
    let topic = run.topic("a");
    let filter = run.topic("#");
    let with_expiry = |expiry_s| PublishProperties {
        message_expiry_interval: Some(expiry_s),
        ..PublishProperties::default()
    };
    let mut publisher = connect(run, "publisher").await;
    let name = "persistent";
    let will_topic = format!("{}-will", run.prefix);
    publisher.subscribe(&will_topic, 1).await;
    let options = ConnectOptions::persistent().with_will(will_topic, false, None);
    let mut subscriber = connect_with(run, name, options).await;
    subscriber.subscribe(&filter, 1).await;
    subscriber.kill().await;
    // Wait for the will. A message sent before the broker notices the disconnect is in flight, and
    // would be retransmitted even after it has expired.
    publisher.receive().await;
    publish_with_properties(&mut publisher, &topic, "brief", with_expiry(1)).await;
    publish_with_properties(&mut publisher, &topic, "long", with_expiry(500)).await;
    let retained_topic = run.topic("r");
    let properties = Some(with_expiry(1));
    let published = publisher.publish_with(&retained_topic, 1, true, "brief".into(), properties);
    published.await;
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    let mut resumed = connect_with(run, name, ConnectOptions::persistent()).await;
    let message = resumed.receive().await;
    assert_eq!(message.payload, "long");
    let remaining_s = message.properties.message_expiry_interval.unwrap();
    // At least two of the 500 seconds have passed.
    assert!((1..=498).contains(&remaining_s), "{remaining_s}");
    // A new subscriber would receive the retained message if it had not expired.
    let mut late_subscriber = subscribe(run, "late", &filter).await;
    publisher.publish(&topic, "end").await;
    for client in [&mut resumed, &mut late_subscriber] {
        assert!(client.receive_until("end").await.is_empty());
    }
    disconnect_all([publisher, resumed, late_subscriber]).await;
}

/// A message carries the identifiers of all the subscriptions that it matches.
pub(super) async fn subscription_identifiers(run: &Run) {
    const MAX_SUBSCRIPTION_ID: usize = 268_435_455;
    let mut client = connect(run, "local").await;
    let topic_a = run.topic("a");
    let topic_b = run.topic("b");
    let wildcard_filter = Filter::new(run.topic("#"), qos(0));
    client.subscribe_with(wildcard_filter, Some(7)).await;
    let exact_filter = Filter::new(topic_a.as_str(), qos(1));
    client
        .subscribe_with(exact_filter, Some(MAX_SUBSCRIPTION_ID))
        .await;
    client.publish(&topic_a, "x").await;
    // Both subscriptions match, so one copy arrives, at the higher of their QoS levels.
    let double_match = client.receive().await;
    let identifiers = BTreeSet::from_iter(double_match.properties.subscription_identifiers);
    assert_eq!(identifiers, BTreeSet::from([7, MAX_SUBSCRIPTION_ID]));
    assert_eq!(double_match.qos, 1);
    client.publish(&topic_b, "x").await;
    let single_match = client.receive().await;
    assert_eq!(single_match.properties.subscription_identifiers, [7]);
    client.disconnect().await;
}

pub(super) async fn no_local(run: &Run) {
    let topic = run.topic("a");
    let mut client = connect(run, "local").await;
    let mut other = connect(run, "other").await;
    let mut filter = Filter::new(topic.as_str(), qos(1));
    filter.nolocal = true;
    assert_eq!(client.subscribe_with(filter, None).await, 1);
    client.publish(&topic, "own").await;
    other.publish(&topic, "other's").await;
    assert_eq!(client.receive().await.payload, "other's");
    disconnect_all([client, other]).await;
}

/// The Retain Handling option decides whether a SUBSCRIBE delivers retained messages.
pub(super) async fn retain_handling(run: &Run) {
    use RetainForwardRule::{Never, OnEverySubscribe, OnNewSubscribe};
    let wildcard = run.topic("+");
    let mut client = connect(run, "local").await;
    client.publish_retained(&run.topic("a"), "kept").await;
    // Each step subscribes with a Retain Handling option and lists the retained payloads expected.
    let steps: [(_, &[&str]); 5] = [
        // Creates the subscription, so it is no longer new in the next step.
        (Never, &[]),
        (OnNewSubscribe, &[]),
        (OnEverySubscribe, &["kept"]),
        (OnEverySubscribe, &["kept"]),
        (OnNewSubscribe, &["kept"]),
    ];
    for (step, (rule, expected)) in steps.into_iter().enumerate() {
        if step == 4 {
            // Unsubscribe, so that the next SUBSCRIBE creates a new subscription.
            assert_eq!(client.unsubscribe(&wildcard).await, [0]);
        }
        let mut filter = Filter::new(wildcard.as_str(), qos(1));
        filter.retain_forward_rule = rule;
        assert_eq!(client.subscribe_with(filter, None).await, 1);
        client.publish(&run.topic("b"), "end").await;
        assert_eq!(client.receive_until("end").await, expected, "step {step}");
    }
    // Clean up: an empty payload deletes the retained message.
    client.publish_retained(&run.topic("a"), "").await;
    client.disconnect().await;
}

pub(super) async fn retain_as_published(run: &Run) {
    let topic = run.topic("a");
    let mut client = connect(run, "local").await;
    let mut filter = Filter::new(topic.as_str(), qos(1));
    // rumqttc's name for the Retain As Published option.
    filter.preserve_retain = true;
    client.subscribe_with(filter, None).await;
    client.publish_retained(&topic, "kept").await;
    client.publish(&topic, "not retained").await;
    assert!(client.receive().await.retain);
    assert!(!client.receive().await.retain);
    client.publish_retained(&topic, "").await;
    client.disconnect().await;
}

pub(super) async fn topic_alias_to_broker(run: &Run) {
    let mut subscriber = subscribe(run, "subscriber", &run.topic("#")).await;
    let mut publisher = connect(run, "publisher").await;
    let connack = publisher.connack_properties.as_ref().unwrap();
    assert!(connack.topic_alias_max.unwrap() >= 2);
    // Last topic level and alias of each PUBLISH. An empty level sends only the alias.
    let steps = [("a", 1), ("", 1), ("b", 2), ("", 2), ("c", 1), ("", 1)];
    for (level, alias) in steps {
        let properties = PublishProperties {
            topic_alias: Some(alias),
            ..PublishProperties::default()
        };
        let topic = if level.is_empty() {
            String::new()
        } else {
            run.topic(level)
        };
        publish_with_properties(&mut publisher, &topic, "x", properties).await;
    }
    for level in ["a", "a", "b", "b", "c", "c"] {
        assert_eq!(subscriber.receive().await.topic, run.topic(level));
    }
    disconnect_all([subscriber, publisher]).await;
}

/// The client allows two topic aliases and receives three topics. The broker must use both aliases,
/// and must not reassign either.
pub(super) async fn topic_alias_to_client(run: &Run) {
    let options = ConnectOptions {
        topic_alias_maximum: Some(2),
        ..ConnectOptions::default()
    };
    let name = "subscriber";
    let mut subscriber = connect_with(run, name, options).await;
    subscriber.subscribe(&run.topic("#"), 1).await;
    let mut publisher = connect(run, "publisher").await;
    let topics = ["a", "b", "c", "a", "b", "c"].map(|level| run.topic(level));
    for topic in &topics {
        publisher.publish(topic, "x").await;
    }
    // rumqttc reports messages before resolving their topic alias, so resolve it here.
    let mut aliases = BTreeMap::new();
    for topic in &topics {
        let message = subscriber.receive().await;
        let resolved_topic = match message.properties.topic_alias {
            Some(alias) if message.topic.is_empty() => aliases[&alias],
            Some(alias) => {
                assert_eq!(aliases.insert(alias, topic), None);
                topic
            }
            None => topic,
        };
        if !message.topic.is_empty() {
            assert_eq!(&message.topic, topic);
        }
        assert_eq!(resolved_topic, topic);
    }
    assert!(aliases.keys().eq([&1, &2]), "{aliases:?}");
    disconnect_all([subscriber, publisher]).await;
}

pub(super) async fn reason_codes(run: &Run) {
    let topic = run.topic("a");
    let mut client = connect(run, "local").await;
    for qos in [1, 2] {
        let published = client.publish_with(&topic, qos, false, "x".into(), None);
        assert_eq!(published.await, NO_MATCHING_SUBSCRIBERS);
    }
    let codes = client.unsubscribe(&topic).await;
    assert_eq!(codes, [NO_SUBSCRIPTION_EXISTED]);
    assert_eq!(client.subscribe(&topic, 2).await, 2);
    for qos in [1, 2] {
        let published = client.publish_with(&topic, qos, false, "x".into(), None);
        assert_eq!(published.await, 0);
        assert_eq!(client.receive().await.qos, qos);
    }
    assert_eq!(client.unsubscribe(&topic).await, [0]);
    client.disconnect().await;
}

fn delayed_will(topic: String, delay_s: u32) -> ConnectOptions {
    let properties = LastWillProperties {
        delay_interval: Some(delay_s),
        payload_format_indicator: None,
        message_expiry_interval: None,
        content_type: Some("text/plain".to_owned()),
        response_topic: None,
        correlation_data: None,
        user_properties: vec![("why".to_owned(), "killed".to_owned())],
    };
    ConnectOptions::persistent().with_will(topic, false, Some(properties))
}

/// A will is published after its delay interval, with its properties.
pub(super) async fn will_properties(run: &Run) {
    let mut watcher = subscribe(run, "watcher", &run.topic("#")).await;
    // A client that resumes its session within the will delay cancels the will.
    let name = "resumed";
    let resumed = connect_with(run, name, delayed_will(run.topic("will-1"), 600)).await;
    resumed.kill().await;
    let resumed = connect_with(run, name, delayed_will(run.topic("will-1"), 600)).await;
    assert!(resumed.session_present);
    // A client that stays away has its will published after the delay of 3 s.
    let name = "crashed";
    let crashed = connect_with(run, name, delayed_will(run.topic("will-2"), 3)).await;
    let killed_at = Instant::now();
    crashed.kill().await;
    let message = watcher.receive().await;
    let waited = killed_at.elapsed();
    assert_eq!(message.topic, run.topic("will-2"));
    assert_eq!(message.payload, Will::PAYLOAD);
    assert_eq!(message.properties.content_type.unwrap(), "text/plain");
    let user_property = ("why".to_owned(), "killed".to_owned());
    assert_eq!(message.properties.user_properties, [user_property]);
    assert!(waited > Duration::from_secs(2), "{waited:?}");
    disconnect_all([watcher, resumed]).await;
}

pub(super) async fn assigned_client_id(run: &Run) {
    let clients = [connect(run, "").await, connect(run, "").await];
    let ids = clients.each_ref().map(|client| {
        let connack = client.connack_properties.as_ref().unwrap();
        connack.assigned_client_identifier.clone().unwrap()
    });
    assert!(ids.iter().all(|id| !id.is_empty()));
    assert_ne!(ids[0], ids[1]);
    disconnect_all(clients).await;
}
