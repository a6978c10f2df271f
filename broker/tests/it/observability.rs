//! Tests of client events, statistics, traces, and what the admin API asks of a broker.

use std::num::NonZeroU16;

use quorate_broker::{TraceEvent, TraceFilter, TraceKind};
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{Action, Permission, Rule, RuleTopic};
use quorate_model::retained::QoS::{self, AtLeastOnce, AtMostOnce};
use quorate_model::session::report::SubscriptionSelector;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::packet::{Connect, Packet, Publish, PublishProperties, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version::V5;
use quorate_test_support::wait::block_on_timeout;

use crate::support::users::{broker_with_users, connect_as};
use crate::support::{
    Client, TEST_TIMEOUT, TestBroker, message, persistent_connect, tenants, wait_until,
};

const DEVICE_EVENTS: &str = "$SYS/brokers/+/clients/device/+";

/// Returns the topic and the payload of the next message.
fn receive_text(client: &mut Client) -> (String, String) {
    let received = client.receive();
    let publish = received.as_publish();
    let payload = String::from_utf8(publish.payload.to_vec()).unwrap();
    (publish.topic.to_owned(), payload)
}

/// A value of a flat JSON object whose strings contain no commas.
fn field<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = json.split_once(&format!("\"{name}\":"))?;
    Some(rest.split([',', '}']).next()?.trim_matches('"'))
}

fn add_rule(broker: &TestBroker, permission: Permission, filter: &str) {
    let rule = Rule::new(permission, Action::All, RuleTopic::filter(filter).unwrap());
    let edit = AccessCommand::Edit(Edit::add_rule(broker.tenant, rule, 0));
    let command = Command::Access(Box::new(edit));
    let control_plane = &*broker.control_plane;
    let done = Box::new(|result: Result<_, _>| assert!(result.is_ok()));
    quorate_broker::ControlPlane::propose(control_plane, vec![command], done);
}

/// Starts a trace, or returns all its events so far.
fn trace(broker: &TestBroker, client: Option<&str>, topic: Option<&str>) -> Vec<TraceEvent> {
    let filter = TraceFilter {
        tenant: broker.tenant,
        client: client.map(tenants::client_id),
        // A trace takes a plain filter.
        topic: topic.map(|topic| TopicFilter::new(topic).unwrap()),
        messages_only: false,
    };
    let admin = broker.broker().admin();
    admin.tracer().poll(1, filter, 0).unwrap().events
}

/// Expects events of these kinds, whose details start with these texts, in this order.
#[track_caller]
fn assert_traced(events: &[TraceEvent], expected: &[(TraceKind, &str)]) {
    let mut rest = events.iter();
    for (kind, detail) in expected {
        let is_found = rest.any(|event| event.kind == *kind && event.detail.starts_with(detail));
        assert!(is_found, "no {kind} {detail:?} in order in {events:#?}");
    }
}

fn admin_publish(
    broker: &TestBroker,
    topic: &str,
    flags: (QoS, bool),
    payload: &[u8],
) -> Result<bool, ReasonCode> {
    let admin = broker.broker().admin();
    let topic = TopicName::in_tenant(broker.tenant, topic).unwrap();
    let properties = PublishProperties {
        content_type: Some("text/plain"),
        ..PublishProperties::default()
    };
    let publish = admin.publish(&topic, flags, &properties, payload);
    block_on_timeout(TEST_TIMEOUT, publish).unwrap()
}

#[test]
fn client_events_describe_the_connection() {
    let broker = TestBroker::with_config(|config| config.node_name = "node@host".to_owned());
    let mut watcher = broker.watcher(DEVICE_EVENTS);
    let connect = Connect {
        keep_alive_s: 30,
        ..persistent_connect(V5, "device")
    };
    broker.connect(&connect).disconnect();

    let (topic, connected) = receive_text(&mut watcher);
    assert_eq!(topic, "$SYS/brokers/node@host/clients/device/connected");
    for (name, value) in [
        ("clientid", "device"),
        ("username", "null"),
        ("node", "node@host"),
        ("ipaddress", "127.0.0.1"),
        ("proto_ver", "5"),
        ("keepalive", "30"),
        ("clean_start", "false"),
        ("expiry_interval", "600"),
    ] {
        assert_eq!(field(&connected, name), Some(value), "{connected}");
    }
    let (topic, disconnected) = receive_text(&mut watcher);
    assert_eq!(topic, "$SYS/brokers/node@host/clients/device/disconnected");
    for name in ["clientid", "epoch", "connected_at"] {
        assert_eq!(field(&disconnected, name), field(&connected, name));
    }
}

#[test]
fn epochs_order_the_events_and_each_disconnect_has_its_reason() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher(DEVICE_EVENTS);
    let connect = Connect::new(V5, "device");
    broker.connect(&connect).disconnect();
    broker.connect_and_abort(&connect);
    let mut first = broker.connect(&connect);
    let mut second = broker.connect(&connect);
    first.expect_disconnect(ReasonCode::SessionTakenOver);
    second.send(&Packet::Connect(connect));
    second.expect_disconnect(ReasonCode::ProtocolError);

    let reasons = ["normal", "tcp_closed", "takenover", "protocol_error"];
    let mut events = Vec::new();
    for _ in 0..2 * reasons.len() {
        let (_, event) = receive_text(&mut watcher);
        let epoch: u64 = field(&event, "epoch").unwrap().parse().unwrap();
        events.push((epoch, field(&event, "reason").map(str::to_owned)));
    }
    // `None`, which is a connect, sorts before the disconnect of the same epoch.
    events.sort();
    for (pair, reason) in events.chunks(2).zip(reasons) {
        let epoch = pair[0].0;
        let expected = [(epoch, None), (epoch, Some(reason.to_owned()))];
        assert_eq!(pair, expected, "{events:?}");
    }
    let device = tenants::client_id("device");
    let recent = broker
        .broker()
        .admin()
        .disconnects(broker.tenant, Some(&device), 10);
    let oldest_first = recent.iter().rev().map(|entry| entry.cause.name());
    assert_eq!(oldest_first.collect::<Vec<_>>(), reasons);
}

#[test]
fn statistics_behave_like_retained_messages_and_are_sent_when_they_change() {
    const COUNT: &str = "$SYS/broker/count";
    const VERSION: &str = "$SYS/broker/version";
    // No other tenant has `$SYS/broker/`.
    let broker = TestBroker::in_default_tenant(|_| {});
    let set = |count: &str| {
        let values = [(VERSION, "v"), (COUNT, count)];
        let values = values.map(|(topic, value)| (topic.to_owned(), value.to_owned()));
        broker.broker().admin().set_statistics(values.into());
    };
    let mut early = broker.watcher("$SYS/broker/#");
    set("1");
    early.expect_message(VERSION, b"v");
    early.expect_message(COUNT, b"1");

    let mut wildcard = broker.subscriber(V5, "wildcard", "#", AtMostOnce);
    let mut late = broker.subscriber(V5, "late", COUNT, AtMostOnce);
    assert!(late.expect_message(COUNT, b"1").as_publish().retain);
    set("2");
    for client in [&mut early, &mut late] {
        assert!(!client.expect_message(COUNT, b"2").as_publish().retain);
    }
    // This takes the same path as the statistics, so it cannot overtake them.
    admin_publish(&broker, "t", (AtMostOnce, false), b"x").unwrap();
    wildcard.expect_message("t", b"x");
}

#[test]
fn filter_that_a_subscribe_repeats_gets_the_statistics_once() {
    const COUNT: &str = "$SYS/broker/count";
    let broker = TestBroker::in_default_tenant(|_| {});
    let mut early = broker.watcher(COUNT);
    let values = [(COUNT.to_owned(), "1".to_owned())];
    broker.broker().admin().set_statistics(values.into());
    early.expect_message(COUNT, b"1");

    let mut client = broker.client(V5, "client");
    client.subscribe(&[(COUNT, SubscriptionOptions::from_qos(AtMostOnce)); 100]);
    client.expect_message(COUNT, b"1");
    client.expect_nothing_pending();
}

#[test]
fn client_trace_shows_packets_and_decisions_but_no_password() {
    use TraceKind::{Allowed, Connected, Denied, Disconnected, Received, Refused, Routed, Sent};

    let (broker, _users) = broker_with_users(true);
    add_rule(&broker, Permission::Deny, "secret");
    add_rule(&broker, Permission::Allow, "open");
    trace(&broker, Some("device"), None);
    let mut intruder = broker.send_connect(&connect_as(V5, "device", "alice", "guessed"));
    intruder.expect_any_refusal();
    let mut device = broker.connect(&connect_as(V5, "device", "alice", "pencil"));
    device.publish(&message("open", AtLeastOnce, b"x"));
    let reason = device.publish_for_reason(&message("secret", AtLeastOnce, b"x"));
    assert_eq!(reason, ReasonCode::NotAuthorized);
    device.subscribe_to("open", AtLeastOnce);
    device.disconnect();
    broker.client(V5, "other").disconnect();

    let events = || trace(&broker, Some("device"), None);
    wait_until(|| events().iter().any(|event| event.kind == Disconnected));
    let events = events();
    let expected = [
        (Received, "CONNECT"),
        (Refused, ""),
        (Received, "CONNECT"),
        (Sent, "CONNACK"),
        (Connected, "from 127.0.0.1"),
        (Received, "PUBLISH qos=1 id=1"),
        (Allowed, "publish: rule 2"),
        (Routed, "no subscribers"),
        (Sent, "PUBACK"),
        (Denied, "publish: rule 1"),
        (Received, "SUBSCRIBE qos=1"),
        (Allowed, "subscribe: rule 2"),
        (Sent, "SUBACK"),
        (Disconnected, "normal"),
    ];
    assert_traced(&events, &expected);
    for event in &events {
        assert_eq!(event.client, Some(tenants::client_id("device")));
        let payload = event.payload.clone().unwrap_or_default().0;
        let text = format!("{event:?} {}", String::from_utf8_lossy(&payload));
        assert!(!text.contains("pencil") && !text.contains("guessed"));
    }
}

#[test]
fn topic_trace_shows_why_a_message_was_dropped() {
    let broker = TestBroker::start();
    let connect = Connect {
        maximum_packet_size: Some(100.try_into().unwrap()),
        ..Connect::new(V5, "small")
    };
    let _subscriber = broker.subscriber_with(&connect, "a/b", AtMostOnce);
    trace(&broker, None, Some("a/#"));
    broker.publish(V5, &message("other", AtLeastOnce, b"x"));
    broker.publish(V5, &message("a/b", AtLeastOnce, &[0; 1_000]));

    let events = || trace(&broker, None, Some("a/#"));
    let is_drop = |event: &TraceEvent| event.kind == TraceKind::Dropped;
    wait_until(|| events().iter().any(is_drop));
    let dropped = events().into_iter().find(is_drop).unwrap();
    assert_eq!(dropped.detail, "too_large");
    assert_eq!(dropped.client, Some(tenants::client_id("small")));
    assert_eq!(dropped.payload, Some((vec![0; 256], 1_000)));
    for event in events() {
        assert_eq!(event.topic.as_deref(), Some("a/b"));
    }
}

#[test]
fn topic_trace_shows_shared_subscriptions_and_aliased_publishes() {
    let broker = TestBroker::start();
    trace(&broker, None, Some("a/#"));
    let mut client = broker.client(V5, "device");
    client.subscribe_to("$share/workers/a/jobs", AtMostOnce);
    for topic in ["a/b", ""] {
        client.publish(&Publish {
            topic_alias: NonZeroU16::new(1),
            ..message(topic, AtLeastOnce, b"x")
        });
    }
    let expected = ["SUBSCRIBE qos=0 id=1 group=workers", "PUBLISH", "PUBLISH"];
    let expected = expected.map(|detail| (TraceKind::Received, detail));
    assert_traced(&trace(&broker, None, Some("a/#")), &expected);
}

#[test]
fn admin_publish_is_delivered_and_retained_with_its_properties() {
    let broker = TestBroker::start();
    let mut live = broker.subscriber(V5, "live", "t", AtLeastOnce);
    for (topic, has_subscribers) in [("t", true), ("other", false)] {
        let result = admin_publish(&broker, topic, (AtLeastOnce, true), b"x");
        assert_eq!(result, Ok(has_subscribers));
    }
    let mut late = broker.subscriber(V5, "late", "t", AtLeastOnce);
    for (client, retain) in [(&mut live, false), (&mut late, true)] {
        let received = client.expect_and_ack("t", b"x");
        let publish = received.as_publish();
        assert_eq!((publish.qos, publish.retain), (AtLeastOnce, retain));
        assert_eq!(publish.properties.content_type, Some("text/plain"));
    }
}

#[test]
fn admin_publish_is_subject_to_the_limits_for_clients() {
    let broker = TestBroker::with_retained_quota(1, 1 << 20);
    let retain =
        |topic, payload: &[u8]| admin_publish(&broker, topic, (AtLeastOnce, true), payload);
    assert_eq!(retain("$SYS/a", b"x"), Err(ReasonCode::NotAuthorized));
    let large = vec![0; 2 << 20];
    assert_eq!(retain("a", &large), Err(ReasonCode::PacketTooLarge));
    broker.control_plane.set_unavailable(true);
    assert_eq!(retain("a", b"x"), Err(ReasonCode::ServerBusy));
    broker.control_plane.set_unavailable(false);
    assert_eq!(retain("a", b"x"), Ok(false));
    assert_eq!(retain("b", b"x"), Err(ReasonCode::QuotaExceeded));
}

#[test]
fn subscriptions_are_listed_and_counted_until_they_end() {
    let broker = TestBroker::start();
    let admin = broker.broker().admin();
    let mut plain = broker.subscriber(V5, "plain", "a/+", AtMostOnce);
    plain.subscribe_to("a/+", AtLeastOnce);
    plain.subscribe_to("b", AtMostOnce);
    let member = broker.subscriber(V5, "member", "$share/g/a/+", AtLeastOnce);
    broker.subscribe_offline(&persistent_connect(V5, "offline"), "a/b", AtLeastOnce);
    assert_eq!(admin.subscription_count(), 4);

    let list = |selector| {
        let query = admin.subscribers(selector, 10);
        let (reports, total) = block_on_timeout(TEST_TIMEOUT, query).unwrap();
        assert_eq!(reports.len(), total);
        let lines = reports.iter().map(|report| {
            let client = report.client.plain();
            let filter = report.subscription.filter.plain();
            format!("{client} {filter} {}", report.is_connected)
        });
        let mut lines: Vec<_> = lines.collect();
        lines.sort();
        lines
    };
    let exactly = |text: &str| SubscriptionSelector::Exactly(tenants::filter(text));
    let matching = SubscriptionSelector::Matching(tenants::topic("a/b"));
    let expected = [
        "member $share/g/a/+ true",
        "offline a/b false",
        "plain a/+ true",
    ];
    assert_eq!(list(matching), expected);
    assert_eq!(list(exactly("$share/g/a/+")), [expected[0]]);
    assert_eq!(list(exactly("a/+")), [expected[2]]);

    plain.unsubscribe(&["b", "unknown"]);
    wait_until(|| admin.subscription_count() == 3);
    drop((plain, member));
    broker.discard_session(V5, "offline");
    wait_until(|| admin.subscription_count() == 0);
}
