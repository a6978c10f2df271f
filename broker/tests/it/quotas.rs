//! Tests of the limits on filters and text, and of the quotas as clients see them.

use std::sync::atomic::Ordering;

use quorate_model::limits::Resource;
use quorate_model::quota::Quotas;
use quorate_model::retained::QoS;
use quorate_model::state::command::Command;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::codec::UserProperties;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use quorate_test_support::wait::block_on_timeout;

use crate::support::users::{broker_with_principals, connect_as};
use crate::support::{
    Client, TEST_TIMEOUT, TestBroker, last_will, message, persistent_connect, retained_message,
    tenants, wait_until,
};

fn requests(filters: &[String]) -> Vec<(&str, SubscriptionOptions)> {
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    filters
        .iter()
        .map(|filter| (filter.as_str(), options))
        .collect()
}

/// Subscribes to `filters` and returns how many were granted. The rest must exceed a quota.
fn granted(client: &mut Client, filters: impl IntoIterator<Item = String>) -> usize {
    let filters: Vec<String> = filters.into_iter().collect();
    let mut codes = client.subscribe(&requests(&filters));
    codes.retain(|code| *code != ReasonCode::QuotaExceeded);
    assert!(codes.iter().all(|code| *code == ReasonCode::Success));
    codes.len()
}

/// A filter that matches `x/x/...`, with `+` at the first level and for each bit of `number`.
fn overlapping(number: usize, levels: usize) -> String {
    let is_plus = |level: usize| level < 16 && (2 * number + 1) >> level & 1 == 1;
    let levels = (0..levels).map(|level| if is_plus(level) { "+" } else { "x" });
    levels.collect::<Vec<_>>().join("/")
}

fn rejections(broker: &TestBroker, resource: Resource) -> u64 {
    broker.broker().metrics().quota_rejections[resource as usize].load(Ordering::Relaxed)
}

#[test]
fn colluding_clients_cannot_add_unbounded_shapes_or_block_ordinary_filters() {
    // The clients of any other tenant count as one principal.
    let broker = TestBroker::in_default_tenant(|_| {});
    let mut clients = Vec::new();
    for (number, expected) in [64, 64, 64, 38, 1].into_iter().enumerate() {
        let mut client = broker.client(Version::V5, &format!("attacker-{number}"));
        let filters = (0..100).map(|filter| overlapping(100 * number + filter, 128));
        assert_eq!(granted(&mut client, filters), expected);
        clients.push(client);
    }
    assert_eq!(rejections(&broker, Resource::ComplexShapes), 500 - 231);
    let ordinary = [
        "a/+/b/+/c/+/#".to_owned(),
        ["+"; 10].join("/"),
        ["a"; 128].join("/"),
        ["a"; 127].join("/") + "/#",
        "a/+/b/+/c/+/d/+/complex".to_owned(),
    ];
    let mut client = broker.client(Version::V5, "ordinary");
    assert_eq!(granted(&mut client, ordinary), 5);
    let topic = ["t"; 10].join("/");
    broker.publish(Version::V5, &message(&topic, QoS::AtMostOnce, b"deep"));
    client.expect_message(&topic, b"deep");
}

#[test]
fn clients_of_one_principal_leave_complex_shapes_to_others() {
    let (broker, _users) = broker_with_principals();
    let connect = |id: &str, user: &str, password: &str| {
        broker.connect(&connect_as(Version::V5, id, user, password))
    };
    let shapes = |client: usize| (0..64).map(move |filter| overlapping(64 * client + filter, 16));
    let mut fleet = Vec::new();
    for (number, expected) in [64, 64, 64, 0].into_iter().enumerate() {
        let mut client = connect(&format!("device-{number}"), "alice", "pencil");
        assert_eq!(granted(&mut client, shapes(number)), expected);
        fleet.push(client);
    }
    let mut other = connect("other", "bob", "rubber");
    assert_eq!(granted(&mut other, shapes(4).take(20)), 20);
    drop(fleet.remove(0));
    wait_until(|| granted(&mut fleet[2], shapes(3)) == 64);
}

#[test]
fn client_has_few_shapes_but_many_filters_of_each() {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    let shapes = |levels| (0..128).map(move |number| overlapping(number, levels));
    assert_eq!(granted(&mut client, shapes(8)), 128);
    assert_eq!(granted(&mut client, shapes(7)), 0);
    let same_shape = (0..5_000).map(|number| format!("+/{number}/x/x/x/x/x/x"));
    assert_eq!(granted(&mut client, same_shape), 5_000);
}

/// These limits bound the step in which a session moves or ends.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn session_is_limited_by_the_number_and_the_size_of_its_filters() {
    let broker = TestBroker::start();
    let [mut first, mut second] = ["a", "b"].map(|id| broker.client(Version::V5, id));
    let groups = (0..10_001).map(|n| format!("$share/workers-{n}/tenants/{n}/jobs/#"));
    assert_eq!(granted(&mut first, groups), 10_000);
    // 128 levels in 260 bytes. All of them together would not fit in one packet.
    let deep = |n: usize| format!("{n:06}{}", "/a".repeat(127));
    assert_eq!(granted(&mut second, (0..3_000).map(deep)), 3_000);
    assert_eq!(granted(&mut second, (3_000..6_000).map(deep)), 1_032);
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn client_joins_thousands_of_groups_unless_their_names_are_long() {
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.max_subscriptions = 11_000);
    let [mut first, mut second] = ["a", "b"].map(|id| broker.client(Version::V5, id));
    let ordinary = (0..10_241).map(|n| format!("$share/workers-{n}/tenants/{n}/jobs/#"));
    assert_eq!(granted(&mut first, ordinary), 10_240);
    let long = (0..6).map(|n| format!("$share/{n}{}/#", "x".repeat(60_000)));
    assert_eq!(granted(&mut second, long), 5);
    assert_eq!(granted(&mut second, ["x".repeat(60_000)]), 1);
}

#[test]
fn long_filters_of_subscribers_do_not_get_a_publisher_refused() {
    let broker = TestBroker::start();
    broker.control_plane.enable_message_log();
    let level = "x".repeat(60_000);
    for session in 0..8 {
        let id = session.to_string();
        let mut client = broker.connect(&persistent_connect(Version::V5, &id));
        for number in 16 * session..16 * (session + 1) {
            let suffix = if number < 64 { "" } else { "/#" };
            let filter = format!("{level}/{}{suffix}", overlapping(number, 7));
            let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
            client.subscribe(&[(filter.as_str(), options)]);
        }
    }
    let topic = format!("{level}/x/x/x/x/x/x/x");
    let mut publisher = broker.client(Version::V5, "publisher");
    let reason = publisher.publish_for_reason(&message(&topic, QoS::AtLeastOnce, b""));
    assert!(!reason.is_error(), "{reason:?}");
}

#[test]
fn overlapping_groups_cost_their_principal_and_not_the_publisher() {
    let (broker, _users) = broker_with_principals();
    broker.control_plane.enable_message_log();
    let name = "x".repeat(60_000);
    let long = |id: &str| [0, 1, 2, 3, 4].map(|n| format!("$share/{id}-{n}{name}/#"));
    let connect =
        |id: &str, user, password| broker.connect(&connect_as(Version::V5, id, user, password));
    let mut named = Vec::new();
    let mut anonymous = Vec::new();
    for (number, expected) in [5, 5, 5, 2, 0].into_iter().enumerate() {
        let id = format!("named-{number}");
        let mut client = connect(&id, "alice", "pencil");
        assert_eq!(granted(&mut client, long(&id)), expected);
        named.push(client);
        let id = format!("anonymous-{number}");
        let mut client = broker.client(Version::V5, &id);
        assert_eq!(granted(&mut client, long(&id)), expected);
        anonymous.push(client);
    }
    // These leave less room than any further group needs.
    let short = || (0..2_000).map(|n| format!("$share/{n}/#"));
    assert!(granted(&mut named[4], short()) < 2_000);
    assert!(granted(&mut anonymous[4], short()) < 2_000);

    let ordinary = || ["$share/workers/jobs/ordinary/+".to_owned()];
    assert_eq!(granted(&mut named[4], ordinary()), 0);
    let mut other = connect("other", "bob", "rubber");
    assert_eq!(granted(&mut other, ordinary()), 1);
    let mut small = broker.client(Version::V5, "small");
    assert_eq!(granted(&mut small, ordinary()), 1);
    drop(named.remove(0));
    wait_until(|| granted(&mut named[3], ordinary()) == 1);

    let mut publisher = broker.connect(&persistent_connect(Version::V5, "publisher"));
    let reason = publisher.publish_for_reason(&message("t", QoS::ExactlyOnce, b""));
    assert!(!reason.is_error(), "{reason:?}");
}

#[test]
fn large_packet_is_granted_up_to_the_limit_on_subscriptions() {
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.max_subscriptions = 11_000);
    let mut client = broker.client(Version::V5, "client");
    let filters = (0..12_000).map(|number| format!("t/{number}"));
    assert_eq!(granted(&mut client, filters), 11_000);
}

#[test]
fn clients_of_one_principal_share_its_part_of_the_routes() {
    let (broker, _users) = broker_with_principals();
    broker.control_plane.commit(Command::SetQuotas(Quotas {
        route_bytes: 1_000_000,
        ..Quotas::DEFAULT
    }));
    // Each route is charged a little over 100,000 bytes.
    let long = |id: &'static str| (0..5).map(move |n| format!("{id}/{n}/{}", "x".repeat(50_000)));
    let connect = |id, user, password| broker.connect(&connect_as(Version::V5, id, user, password));
    let [mut first, mut second] = ["a", "b"].map(|id| connect(id, "alice", "pencil"));
    assert_eq!(granted(&mut first, long("a")), 5);
    assert_eq!(granted(&mut second, long("b")), 2);
    let mut other = connect("c", "bob", "rubber");
    assert_eq!(granted(&mut other, long("c").take(1)), 1);
    drop(first);
    wait_until(|| broker.control_plane.route_count() == 3);
    assert_eq!(granted(&mut second, long("b")), 5);
}

#[test]
fn route_that_the_cluster_rejects_is_reported_as_a_quota() {
    let broker = TestBroker::start();
    // A route is charged twice for its stored filter.
    let prefix_bytes = tenants::stored("").len() as u64;
    broker.control_plane.commit(Command::SetQuotas(Quotas {
        route_bytes: 200 + 2 * prefix_bytes,
        ..Quotas::DEFAULT
    }));
    let mut client = broker.client(Version::V5, "client");
    assert_eq!(granted(&mut client, ["a", "b"].map(String::from)), 1);
    assert_eq!(rejections(&broker, Resource::RouteBytes), 1);
}

#[test]
fn one_client_cannot_fill_the_retained_store() {
    let broker = TestBroker::start();
    broker.control_plane.commit(Command::SetQuotas(Quotas {
        retained_bytes: 100_000,
        ..Quotas::DEFAULT
    }));
    let retain = |client: &mut Client, topic: &str| {
        client.publish_for_reason(&retained_message(topic, QoS::AtLeastOnce, &[0; 20_000]))
    };
    let [mut hoarder, mut other] = ["a", "b"].map(|id| broker.client(Version::V5, id));
    assert!(!retain(&mut hoarder, "1").is_error());
    assert!(!retain(&mut hoarder, "1").is_error());
    hoarder.send_publish(&retained_message("2", QoS::AtLeastOnce, &[0; 20_000]));
    wait_until(|| rejections(&broker, Resource::RetainedBytes) == 1);
    assert!(!retain(&mut other, "2").is_error());
}

#[test]
fn control_characters_are_rejected_by_default() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("#");
    for text in ["a\u{1}", "a\u{9f}", "a\u{ffff}"] {
        let mut client = broker.client(Version::V5, "");
        let codes = client.subscribe(&requests(&[text.to_owned()]));
        assert_eq!(codes, [ReasonCode::TopicFilterInvalid]);
        client.send_publish(&retained_message(text, QoS::AtLeastOnce, b"x"));
        client.expect_disconnect(ReasonCode::TopicNameInvalid);

        let mut block = Vec::new();
        let mut publishes = [(); 3].map(|()| message("t", QoS::AtMostOnce, b"x"));
        publishes[0].properties.content_type = Some(text);
        publishes[1].properties.response_topic = Some(text);
        publishes[2].properties.user_properties = UserProperties::build([("k", text)], &mut block);
        for publish in &publishes {
            let mut client = broker.client(Version::V5, "");
            client.send_publish(publish);
            client.expect_disconnect(ReasonCode::MalformedPacket);
        }

        let mut client = broker.open_socket(Version::V5);
        client.send(&Packet::Connect(Connect {
            will: Some(last_will(text, QoS::AtMostOnce, b"x")),
            ..Connect::new(Version::V5, "will")
        }));
        match client.receive().packet() {
            Packet::ConnAck(ack) => assert_eq!(ack.reason, ReasonCode::TopicNameInvalid),
            other => panic!("expected a CONNACK, got {other:?}"),
        }
    }
    watcher.expect_nothing_pending();
}

#[test]
fn control_characters_can_be_allowed() {
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.allow_control_characters = true);
    let mut watcher = broker.watcher("a\tb");
    broker.publish(Version::V5, &message("a\tb", QoS::AtMostOnce, b"x"));
    watcher.expect_message("a\tb", b"x");
}

#[test]
fn byte_order_mark_can_be_refused() {
    const MARKED: &str = "a\u{feff}b";
    const REFUSED: ReasonCode = ReasonCode::ImplementationSpecificError;
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.allow_byte_order_mark = false);
    let admin = broker.broker().admin();
    let mut watcher = broker.watcher("#");
    let mut client = broker.client(Version::V5, "device");

    let mut key = Vec::new();
    let mut value = Vec::new();
    let mut publishes =
        [MARKED, "t", "t", "t", "t"].map(|topic| message(topic, QoS::AtLeastOnce, b"x"));
    publishes[1].properties.content_type = Some(MARKED);
    publishes[2].properties.response_topic = Some(MARKED);
    publishes[3].properties.user_properties = UserProperties::build([(MARKED, "v")], &mut key);
    publishes[4].properties.user_properties = UserProperties::build([("k", MARKED)], &mut value);
    for publish in &publishes {
        assert_eq!(client.publish_for_reason(publish), REFUSED);

        let mut will = last_will(publish.topic, QoS::AtMostOnce, b"x");
        will.properties = publish.properties;
        let connect = Connect {
            will: Some(will),
            ..Connect::new(Version::V5, "will")
        };
        broker.expect_refusal(&connect, REFUSED);

        // Sources and republishing sinks share this check with the admin API.
        let topic = TopicName::in_tenant(broker.tenant, publish.topic).unwrap();
        let request = admin.publish(&topic, (publish.qos, false), &publish.properties, b"x");
        let result = block_on_timeout(TEST_TIMEOUT, request).unwrap();
        assert_eq!(result, Err(REFUSED));
    }
    let connect = Connect::new(Version::V5, MARKED);
    broker.expect_refusal(&connect, ReasonCode::ClientIdentifierNotValid);

    let mut binary = message("t", QoS::AtLeastOnce, MARKED.as_bytes());
    binary.properties.correlation_data = Some(MARKED.as_bytes());
    client.publish(&binary);
    watcher.expect_message("t", MARKED.as_bytes());
}
