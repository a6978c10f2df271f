//! Tests of persistent sessions whose clients stay offline while messages accumulate in their
//! backlog: the backlog quota drops the oldest messages, and operators can find and drop the
//! largest backlog.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use super::target_node::TargetNode;
use crate::support::client::{Client, message};
use crate::support::mqtt::connect_with;
use crate::support::wait::{ensure, wait_for_value, wait_until};

const VERSION: Version = Version::V3_1_1;
const PUBLISHERS: usize = 3;
const MESSAGES: usize = 60;
/// The number of messages that fit in a session's backlog quota.
const BACKLOG_LIMIT: usize = 10;

#[test]
fn backlog_message_quota_keeps_newest_messages() {
    let quota_setting = format!("sessions.max_backlog_messages={BACKLOG_LIMIT}");
    check_backlog_quota(&quota_setting);
}

#[test]
fn backlog_byte_quota_keeps_newest_messages() {
    // With its topic and metadata, each message takes between 1,000 and 1,080 bytes.
    let quota_setting = format!("sessions.max_backlog_bytes={}", 1_080 * BACKLOG_LIMIT);
    check_backlog_quota(&quota_setting);
}

#[test]
fn backlog_of_an_expired_session_is_counted_and_logged() {
    let target = TargetNode::start(&["mqtt.session_expiry_max=5s"]);
    persistent_subscriber(&target, "offline", "news/#").disconnect();
    let mut publisher = target.connect(VERSION, "publisher");
    for _ in 0..3 {
        publisher.publish(&message("news/x", QoS::AtLeastOnce, b"x"));
    }
    wait_for_value("the number of dropped messages", 3_u64, || {
        target.node.metric("quorate_message_log_dropped_total")
    });
    target.node.wait_for_log("sessions expired");
}

#[test]
fn backlog_of_a_session_that_expires_at_once_is_counted() {
    let target = TargetNode::start(&["mqtt.session_expiry_max=1s"]);
    let subscriber = persistent_subscriber(&target, "brief", "news/#");
    let mut publisher = target.connect(VERSION, "publisher");
    for _ in 0..3 {
        publisher.publish(&message("news/x", QoS::AtLeastOnce, b"x"));
    }
    // The client acknowledges nothing, and returns as soon as its session has expired.
    subscriber.disconnect();
    let _returned = wait_until("the session has expired", || {
        thread::sleep(Duration::from_millis(1_500));
        let mut client = Client::open(target.mqtt_address, VERSION);
        let connack = client.connect(&persistent_connect("brief"));
        if connack.as_connack().session_present {
            return Err(String::from("the session was resumed"));
        }
        Ok(client)
    });
    wait_for_value("the number of dropped messages", 3_u64, || {
        target.node.metric("quorate_message_log_dropped_total")
    });
}

#[test]
fn operator_can_find_and_drop_largest_backlog() {
    let target = TargetNode::start(&[]);
    // This session is as far behind in the shared message log as `reader`, but no message matches
    // its filter.
    persistent_subscriber(&target, "early", "never").disconnect();
    persistent_subscriber(&target, "reader", "news/#").disconnect();
    // A shared subscription with a persistent member is listed as a session of its own, in the
    // state `group`.
    let _member = persistent_subscriber(&target, "worker", "$share/workers/jobs");
    let mut publisher = target.connect(VERSION, "publisher");
    publisher.publish(&message("news/x", QoS::AtLeastOnce, b"x"));
    let list_sessions = |command: &str| {
        let output = target.node.cli(command);
        // Skip the table header.
        let rows = output.expect_success().lines().skip(1);
        let ids_and_states =
            rows.map(|row| row.split_whitespace().take(2).collect::<Vec<_>>().join(" "));
        ids_and_states.collect::<Vec<_>>()
    };
    wait_until("the largest backlog is listed first", || {
        let sessions = list_sessions("session list --by-backlog --limit 1");
        ensure(sessions == ["reader offline"], sessions)
    });
    target
        .node
        .cli("session drop reader --yes")
        .expect_success();
    wait_for_value("the number of dropped messages", 1_u64, || {
        target.node.metric("quorate_message_log_dropped_total")
    });
    let sessions = list_sessions("session list");
    assert_eq!(
        sessions[..2],
        ["$share/workers/jobs group", "early offline"]
    );
    assert!(
        !sessions.contains(&"reader offline".to_owned()),
        "{sessions:?}"
    );
}

fn persistent_connect(id: &str) -> Connect<'_> {
    let mut connect = Connect::new(VERSION, id);
    connect.clean_start = false;
    connect
}

fn persistent_subscriber(target: &TargetNode, id: &str, filter: &str) -> Client {
    let mut client = connect_with(target.mqtt_address, &persistent_connect(id));
    client.subscribe_to(filter, QoS::AtLeastOnce);
    client
}

/// Checks that the quota drops the oldest messages first, across several publishers.
#[track_caller]
fn check_backlog_quota(quota_setting: &str) {
    let target = TargetNode::start(&[quota_setting]);
    persistent_subscriber(&target, "offline", "news/#").disconnect();

    let publishers = (0..PUBLISHERS).map(|number| {
        let id = format!("publisher-{number}");
        target.connect(VERSION, &id)
    });
    let mut publishers: Vec<Client> = publishers.collect();
    let mut publish = |number: usize| {
        // The message log is sharded, and orders messages across shards by their millisecond
        // timestamps. Sleep so that no two messages have the same timestamp.
        thread::sleep(Duration::from_millis(2));
        let payload = format!("{number:>1000}");
        let article = message("news/of/today", QoS::AtLeastOnce, payload.as_bytes());
        publishers[number % PUBLISHERS].publish(&article);
    };
    (0..MESSAGES).for_each(&mut publish);
    let expected_drops = (MESSAGES - BACKLOG_LIMIT) as u64;
    wait_for_value("the number of dropped messages", expected_drops, || {
        target.node.metric("quorate_message_log_dropped_total")
    });
    target.node.wait_for_log("backlog quota reached");

    let mut resumed = target.open(VERSION);
    let connack = resumed.connect(&persistent_connect("offline"));
    // Session Present is set.
    assert_eq!(connack.body, [1, 0]);
    // Publish one more message. Before the reconnect, it would have pushed another one out of the
    // full backlog.
    publish(MESSAGES);
    // Each publisher's messages arrive in order, so an old message that survived the quota would be
    // among the first `BACKLOG_LIMIT + 1` messages received.
    let received_numbers = (0..=BACKLOG_LIMIT).map(|_| {
        let received = resumed.receive();
        let number = std::str::from_utf8(received.as_publish().payload).unwrap();
        number.trim_start().parse().unwrap()
    });
    let received_numbers: BTreeSet<usize> = received_numbers.collect();
    assert_eq!(
        received_numbers,
        (MESSAGES - BACKLOG_LIMIT..=MESSAGES).collect()
    );
}
