//! Tests of persistent sessions: what the broker stores in the cluster, and what clients see when
//! they resume.

use std::assert_matches;
use std::num::NonZeroU32;
use std::sync::atomic::Ordering;

use quorate_model::ids::NodeId;
use quorate_model::message_log::{LogAlarm, Record};
use quorate_model::retained::QoS;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_mqtt::packet::{Acknowledgement, Connect, LastWill, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::users::{broker_with_principals, connect_as, mosquitto_hash};
use crate::support::{
    Client, TestBroker, encode_all, message, persistent_connect, tenants, to_packet_id, wait_until,
};

fn broker_with_log() -> TestBroker {
    let broker = TestBroker::start();
    broker.control_plane.enable_message_log();
    broker
}

/// Connects the persistent client `subscriber` and subscribes it at QoS 1.
fn subscribe(broker: &TestBroker, filter: &str) -> Client {
    let connect = persistent_connect(Version::V5, "subscriber");
    broker.subscriber_with(&connect, filter, QoS::AtLeastOnce)
}

/// A checkpoint commits a session's progress, and is valid only under the current claim (ownership)
/// of the client ID. The aborted reconnect makes a new claim, so the broker must repeat the
/// checkpoint.
#[test]
fn progress_is_checkpointed_after_aborted_reconnect() {
    let broker = broker_with_log();
    let mut subscriber = subscribe(&broker, "t");
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, b"one"));
    subscriber.expect_and_ack("t", b"one");
    broker.control_plane.pause_commits();
    let reconnecting = broker.send_connect(&persistent_connect(Version::V5, "subscriber"));
    broker.control_plane.wait_for_pending_proposals(1);
    drop(reconnecting);
    broker.control_plane.resume_commits();
    let session = broker.control_plane.wait_for_offline_session("subscriber");
    assert_eq!(session.lag, 0);
    drop(subscriber);
}

/// If the UNSUBACK came first, the subscription could reappear when the client resumes its session
/// on another node.
#[test]
fn unsuback_waits_until_the_removal_is_committed() {
    let broker = broker_with_log();
    let mut subscriber = subscribe(&broker, "t");
    broker.control_plane.pause_commits();
    subscriber.send_unsubscribe(&["t", "u"]);
    // Fail the removal twice. The broker retries it, and sends no UNSUBACK meanwhile.
    for _ in 0..2 {
        broker.control_plane.wait_for_pending_proposals(1);
        subscriber.expect_nothing_pending();
        broker.control_plane.fail_next();
    }
    broker.control_plane.resume_commits();
    let codes = [ReasonCode::Success, ReasonCode::NoSubscriptionExisted];
    assert_eq!(subscriber.expect_unsuback(), codes);
    subscriber.disconnect();
    let session = broker.control_plane.wait_for_offline_session("subscriber");
    assert_eq!(session.subscriptions, 0);
}

/// Many client libraries reconnect with Clean Start unset and no Session Expiry Interval.
#[test]
fn session_without_expiry_interval_is_not_persisted() {
    let broker = broker_with_log();
    let mut connect = persistent_connect(Version::V5, "subscriber");
    connect.session_expiry_s = None;
    let mut subscriber = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, b"one"));
    subscriber.expect_and_ack("t", b"one");
    assert_eq!(broker.control_plane.session_and_message_counts(), (0, 0));
    subscriber.disconnect();
    // Such a CONNECT does resume an existing persistent session, which then ends on disconnect.
    subscribe(&broker, "t").disconnect();
    publisher.publish(&message("t", QoS::AtLeastOnce, b"two"));
    let mut subscriber = broker.connect(&connect);
    subscriber.expect_and_ack("t", b"two");
    subscriber.disconnect();
    let mut subscriber = broker.connect(&persistent_connect(Version::V5, "subscriber"));
    publisher.publish(&message("t", QoS::AtLeastOnce, b"three"));
    subscriber.expect_nothing_pending();
    // Only the new, empty session remains, and only "two" was ever logged.
    assert_eq!(broker.control_plane.session_and_message_counts(), (1, 1));
}

fn join_group(broker: &TestBroker, id: &str) -> Client {
    let connect = persistent_connect(Version::V5, id);
    broker.subscriber_with(&connect, "$share/g/t", QoS::AtLeastOnce)
}

#[test]
fn unacked_shared_messages_go_to_another_member() {
    let broker = broker_with_log();
    let mut first = join_group(&broker, "first");
    let mut publisher = broker.client(Version::V5, "publisher");
    for payload in [b"one", b"two"] {
        publisher.publish(&message("t", QoS::AtLeastOnce, payload));
    }
    first.expect_and_ack("t", b"one");
    first.expect_message("t", b"two");
    let mut second = join_group(&broker, "second");
    first.close_without_disconnect();
    second.expect_and_ack("t", b"two");
    second.close_without_disconnect();
    // With all members offline, the message goes to the first one that reconnects.
    publisher.publish(&message("t", QoS::AtLeastOnce, b"three"));
    let mut first = broker.connect(&persistent_connect(Version::V5, "first"));
    first.expect_and_ack("t", b"three");
    first.expect_nothing_pending();
}

/// Persistent members get their messages from the log, and clean ones directly.
#[test]
fn oversized_shared_message_is_dropped_only_if_no_member_accepts_it() {
    const LARGE: &[u8] = &[7; 2_000];
    for is_persistent in [false, true] {
        let broker = broker_with_log();
        let join = |id: &str, limit: u32| {
            let mut connect = Connect::new(Version::V5, id);
            connect.session_expiry_s = is_persistent.then_some(600);
            connect.maximum_packet_size = NonZeroU32::new(limit);
            broker.subscriber_with(&connect, "$share/g/t", QoS::AtLeastOnce)
        };
        let _small: Vec<Client> = (0..60)
            .map(|number| join(&number.to_string(), 1_000 + number))
            .collect();
        let mut publisher = broker.client(Version::V5, "publisher");
        publisher.publish(&message("t", QoS::AtLeastOnce, LARGE));
        let dropped = &broker.broker().metrics().dropped_too_large;
        wait_until(|| dropped.load(Ordering::Relaxed) == 1);

        let mut large = join("large", 3_000);
        for _ in 0..10 {
            publisher.publish(&message("t", QoS::AtLeastOnce, LARGE));
            large.expect_and_ack("t", LARGE);
        }
        assert_eq!(dropped.load(Ordering::Relaxed), 1);
    }
}

/// Without its copy of the cluster state (the view), the broker cannot tell whether a session on
/// any node needs the message.
#[test]
fn publish_is_not_acked_without_a_cluster_view() {
    let broker = broker_with_log();
    subscribe(&broker, "t").disconnect();
    let mut publisher = broker.client(Version::V5, "publisher");
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        publisher.publish(&message("t", qos, b"x"));
        broker.control_plane.set_view_hidden(true);
        publisher.send_publish(&message("t", qos, b"x"));
        // The broker disconnects instead of refusing, because the client might publish a refused
        // message again as a new one.
        publisher.expect_disconnect(ReasonCode::ServerBusy);
        broker.control_plane.set_view_hidden(false);
        publisher = broker.client(Version::V5, "publisher");
    }
}

#[test]
fn publishers_are_refused_while_a_disk_is_nearly_full() {
    let broker = broker_with_log();
    let mut subscriber = subscribe(&broker, "logged");
    // An alarm in the cluster state, which reports that node 1 is short of disk space.
    let disk = LogAlarm::FullDisk(NodeId::new(1));
    broker
        .control_plane
        .commit(Command::RaiseAlarm(disk.clone()));
    let connect = persistent_connect(Version::V5, "publisher");
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let mut publisher = broker.connect(&connect);
        // Messages that need not be logged are still accepted.
        publisher.publish(&message("other", QoS::AtLeastOnce, b"x"));
        // Clients may ignore a reason code, but they retransmit after a disconnect.
        publisher.send_publish(&message("logged", qos, b"x"));
        publisher.expect_disconnect(ReasonCode::ServerBusy);
    }
    broker.control_plane.commit(Command::ClearAlarm(disk));
    let mut resent = message("logged", QoS::ExactlyOnce, b"x");
    resent.duplicate = true;
    broker.connect(&connect).publish(&resent);
    subscriber.expect_and_ack("logged", b"x");
    subscriber.expect_nothing_pending();
}

/// After a downgrade to QoS 0, the session still reads from the log, where earlier messages may be
/// waiting.
#[test]
fn downgrading_a_subscription_loses_no_messages() {
    let broker = broker_with_log();
    let mut subscriber = subscribe(&broker, "t");
    subscriber.subscribe_to("t", QoS::AtMostOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, b"one"));
    let received = subscriber.expect_message("t", b"one");
    assert_eq!(received.as_publish().qos, QoS::AtMostOnce);
    subscriber.disconnect();
    publisher.publish(&message("t", QoS::AtLeastOnce, b"two"));
    let mut subscriber = broker.connect(&persistent_connect(Version::V5, "subscriber"));
    subscriber.expect_message("t", b"two");
    subscriber.expect_nothing_pending();
}

/// The log remembers a QoS 2 packet ID until the broker releases it, and discards further messages
/// with that ID as duplicates. The client's previous node may have logged the first transmission,
/// so the ID must be released even though no session subscribes any more.
#[test]
fn retransmitted_qos_2_publish_releases_its_packet_id() {
    let broker = broker_with_log();
    let mut publisher = broker.connect(&persistent_connect(Version::V5, "publisher"));
    // Another node may have appended the message to a session shard and to the object shard.
    for (duplicate, releases) in [(false, 0), (true, 2)] {
        let mut publish = message("t", QoS::ExactlyOnce, b"x");
        publish.duplicate = duplicate;
        publisher.publish(&publish);
        assert_eq!(broker.control_plane.log.released_id_count(), releases);
    }
}

/// The client's previous node may have released the packet ID and failed before sending PUBCOMP. An
/// error code would make the client treat the message as refused.
#[test]
fn pubrel_for_unknown_packet_id_succeeds() {
    let broker = broker_with_log();
    let mut publisher = broker.connect(&persistent_connect(Version::V5, "publisher"));
    let ack = Acknowledgement::new(to_packet_id(9), ReasonCode::Success);
    publisher.send(&Packet::PubRel(ack.clone()));
    assert_eq!(publisher.receive().packet(), Packet::PubComp(ack));
    // The ID is also released in both shards, so that its next use counts as a new message.
    assert_eq!(broker.control_plane.log.released_id_count(), 2);
}

/// Otherwise the next node would not know that the client holds the message's packet ID.
#[test]
fn qos_2_message_is_sent_only_after_a_checkpoint_lists_it() {
    let broker = broker_with_log();
    let connect = persistent_connect(Version::V5, "subscriber");
    let mut subscriber = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    broker.control_plane.pause_commits();
    publisher.publish(&message("t", QoS::ExactlyOnce, b"x"));
    broker.control_plane.wait_for_pending_proposals(1);
    subscriber.expect_nothing_pending();
    broker.control_plane.fail_next();
    broker.control_plane.wait_for_pending_proposals(1);
    subscriber.expect_nothing_pending();
    broker.control_plane.resume_commits();
    subscriber.expect_and_ack("t", b"x");
}

#[test]
fn addressed_message_is_delivered_once_and_only_from_the_log() {
    let broker = broker_with_log();
    let filters = ["t", "$share/g/t"];
    let mut subscribers =
        filters.map(|filter| broker.subscriber(Version::V5, "", filter, QoS::AtLeastOnce));
    let connect = persistent_connect(Version::V5, "publisher");
    let mut publisher = broker.connect(&connect);
    let mut publish = message("t", QoS::ExactlyOnce, b"x");
    publish.packet_id = Some(to_packet_id(1));
    broker.control_plane.log.lose_next_reply();
    publisher.send_publish(&publish);
    publisher.expect_disconnect(ReasonCode::ServerBusy);
    publish.duplicate = true;
    let mut publisher = broker.connect(&connect);
    publisher.publish(&publish);
    publisher.publish(&message("t", QoS::ExactlyOnce, b"end"));
    for subscriber in &mut subscribers {
        subscriber.expect_and_ack("t", b"x");
        subscriber.expect_and_ack("t", b"end");
    }
    assert_eq!(broker.control_plane.log.messages().messages().count(), 2);
}

/// A replicant that has been removed rejoins under a new ID, and its broker keeps running.
#[test]
fn addressed_message_is_delivered_after_the_node_id_has_changed() {
    let broker = broker_with_log();
    let mut subscriber = broker.watcher("t");
    let mut publisher = broker.connect(&persistent_connect(Version::V5, "publisher"));
    for node in [2, 1] {
        broker.control_plane.change_local_node(NodeId::new(node));
        publisher.publish(&message("t", QoS::ExactlyOnce, b"x"));
        subscriber.expect_and_ack("t", b"x");
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn groups_that_overflow_a_record_get_no_qos_2_message_refused_and_all_receive_it() {
    let (broker, users) = broker_with_principals();
    broker.control_plane.enable_message_log();
    let mut subscriber = broker.watcher("t");
    let long_name = "g".repeat(60_000);
    // No principal can fill a record alone.
    let mut members = Vec::new();
    for user in (0..7).map(|number| format!("user-{number}")) {
        users.set(&user, mosquitto_hash("secret", 101));
        for id in (0..16).map(|number| format!("{user}-{number}")) {
            let filter = format!("$share/{long_name}{id}/t");
            let connect = connect_as(Version::V5, &id, &user, "secret");
            members.push(broker.subscriber_with(&connect, &filter, QoS::AtMostOnce));
        }
    }
    let mut publisher = broker.connect(&persistent_connect(Version::V5, "publisher"));
    publisher.publish(&message("t", QoS::ExactlyOnce, b"x"));
    subscriber.expect_and_ack("t", b"x");
    for member in &mut members {
        member.expect_and_ack("t", b"x");
    }
    let will = LastWill {
        topic: "t",
        payload: b"gone",
        qos: QoS::ExactlyOnce,
        retain: false,
        delay_s: 0,
        properties: Default::default(),
    };
    broker.connect_and_abort(&Connect {
        will: Some(will),
        ..persistent_connect(Version::V5, "device")
    });
    for client in members.iter_mut().chain([&mut subscriber]) {
        client.expect_and_ack("t", b"gone");
        client.expect_nothing_pending();
    }
}

/// The client may reuse the packet ID at once. If the log held it and the node failed before
/// releasing it, the log would take the next message for a duplicate.
#[test]
fn qos_2_message_is_not_logged_if_the_cluster_refuses_to_retain_it() {
    let broker = TestBroker::with_retained_quota(1, 1_000_000);
    broker.control_plane.enable_message_log();
    let _subscriber = broker.watcher("#");
    let mut publisher = broker.connect(&persistent_connect(Version::V5, "publisher"));
    broker.control_plane.pause_commits();
    for (number, topic) in [(1, "a"), (2, "b")] {
        let mut publish = message(topic, QoS::ExactlyOnce, b"x");
        publish.retain = true;
        publish.packet_id = Some(to_packet_id(number));
        publisher.send_publish(&publish);
    }
    publisher.expect_nothing_pending();
    broker.control_plane.resume_commits();
    for reason in [ReasonCode::Success, ReasonCode::QuotaExceeded] {
        let received = publisher.receive();
        assert_matches!(received.packet(), Packet::PubRec(ack) if ack.reason == reason);
    }
    let mut last = message("c", QoS::ExactlyOnce, b"x");
    last.packet_id = Some(to_packet_id(3));
    publisher.publish(&last);
    let logged = broker.control_plane.log.messages();
    let topics: Vec<&str> = logged.messages().map(|logged| logged.topic).collect();
    assert_eq!(topics, ["a", "c"].map(tenants::stored));
}

/// A retransmission that the log has is taken for retained. The later message must not overtake it.
#[test]
fn qos_2_message_is_not_logged_unless_it_is_known_to_be_retained() {
    let broker = broker_with_log();
    let _subscriber = broker.watcher("#");
    let mut publisher = broker.connect(&persistent_connect(Version::V5, "publisher"));
    let mut retained = message("a", QoS::ExactlyOnce, b"x");
    retained.retain = true;
    let mut later = message("b", QoS::ExactlyOnce, b"x");
    later.packet_id = Some(to_packet_id(2));
    let packets = [retained, later].map(Packet::Publish);
    broker.control_plane.set_unavailable(true);
    publisher.send_bytes(&encode_all(Version::V5, &packets));
    publisher.expect_disconnect(ReasonCode::ServerBusy);
    broker.control_plane.set_unavailable(false);
    assert!(broker.control_plane.log.messages().is_empty());
}

#[test]
fn log_skips_a_group_that_became_logged_while_a_message_waited() {
    let broker = broker_with_log();
    let cluster = &broker.control_plane;
    let mut member = broker.client(Version::V5, "member");
    member.subscribe_to("$share/g/t", QoS::AtLeastOnce);
    let mut publisher = broker.connect(&persistent_connect(Version::V5, "publisher"));
    cluster.pause_commits();
    let mut publish = message("t", QoS::AtLeastOnce, b"x");
    publish.retain = true;
    publish.packet_id = Some(to_packet_id(1));
    publisher.send_publish(&publish);
    member.expect_and_ack("t", b"x");

    cluster.add_remote_node();
    let filter = tenants::filter("$share/g/t");
    cluster.commit_as_remote(Command::AddGroupRoute { filter, user: None });
    cluster.resume_commits();

    wait_until(|| !cluster.log.messages().is_empty());
    let logged = cluster.log.messages();
    let addressees = logged
        .messages()
        .flat_map(|logged| logged.addressees.iter());
    let groups: Vec<&str> = addressees.filter_map(|addressee| addressee.group).collect();
    assert_eq!(groups, [tenants::filter("$share/g/t").as_str()]);
}

/// The message is addressed to this node because of the other subscriber.
#[test]
fn publisher_that_then_subscribes_does_not_get_its_addressed_message() {
    let broker = broker_with_log();
    let mut other = broker.watcher("t");
    let mut publisher = broker.connect(&persistent_connect(Version::V5, "publisher"));
    for _ in 0..20 {
        publisher.publish(&message("t", QoS::ExactlyOnce, b"x"));
        publisher.subscribe_to("t", QoS::AtMostOnce);
        other.expect_and_ack("t", b"x");
        publisher.expect_nothing_pending();
        publisher.unsubscribe(&["t"]);
    }
}

/// The tail's read precedes the publisher's claim, so the session has not joined the tail when its
/// message returns. There is no PUBREL, whose write would bring another batch.
#[test]
fn subscribe_after_an_addressed_message_does_not_wait_for_the_session_to_join_the_tail() {
    let broker = broker_with_log();
    let mut other = broker.watcher("t");
    wait_until(|| broker.control_plane.log.pending_read_count() == 1);
    let mut publisher = broker.connect(&persistent_connect(Version::V5, "publisher"));
    publisher.expect_nothing_pending();
    publisher.publish_for_reason(&message("t", QoS::ExactlyOnce, b"x"));
    other.expect_and_ack("t", b"x");
    publisher.subscribe_to("t", QoS::AtMostOnce);
    publisher.expect_nothing_pending();
}

#[test]
fn subscriber_is_disconnected_if_the_log_has_dropped_its_addressed_messages() {
    let broker = broker_with_log();
    let mut subscriber = broker.watcher("t");
    broker.control_plane.log.report_lost_addressed();
    subscriber.expect_disconnect(ReasonCode::UseAnotherServer);
}

#[test]
fn qos_0_messages_are_logged_only_if_configured() {
    for logs_qos_0 in [false, true] {
        let broker = TestBroker::with_mqtt(|mqtt| mqtt.keep_qos_0 = logs_qos_0);
        broker.control_plane.enable_message_log();
        let mut subscriber = subscribe(&broker, "t");
        let mut publisher = broker.client(Version::V5, "publisher");
        publisher.publish_and_ping(&message("t", QoS::AtMostOnce, b"one"));
        let received = subscriber.expect_message("t", b"one");
        assert_eq!(received.as_publish().qos, QoS::AtMostOnce);
        subscriber.disconnect();
        publisher.publish_and_ping(&message("t", QoS::AtMostOnce, b"two"));
        publisher.publish(&message("t", QoS::AtLeastOnce, b"three"));
        let mut subscriber = broker.connect(&persistent_connect(Version::V5, "subscriber"));
        if logs_qos_0 {
            subscriber.expect_message("t", b"two");
        }
        subscriber.expect_and_ack("t", b"three");
        subscriber.disconnect();
        let session = broker.control_plane.wait_for_offline_session("subscriber");
        assert_eq!(session.lag, 0);
    }
}

#[test]
fn shared_subscription_is_granted_at_most_qos_1() {
    let broker = broker_with_log();
    let mut member = broker.client(Version::V5, "clean");
    let options = SubscriptionOptions::from_qos(QoS::ExactlyOnce);
    let codes = member.subscribe(&[("$share/g/t", options)]);
    assert_eq!(codes, [ReasonCode::GrantedQoS1]);
}

/// The member that never acknowledges holds 4 MB in flight and 1 MB in its queue: 9 messages.
#[test]
fn stuck_member_holds_few_large_messages_and_does_not_block_its_group() {
    const MESSAGES: usize = 32;
    let broker = broker_with_log();
    let _stuck = join_group(&broker, "stuck");
    let mut healthy = join_group(&broker, "healthy");
    let mut publisher = broker.client(Version::V5, "publisher");
    let payload = vec![0; 600_000];
    for _ in 0..MESSAGES {
        publisher.publish(&message("t", QoS::AtLeastOnce, &payload));
    }
    for _ in 0..MESSAGES - 9 {
        healthy.receive_and_ack();
    }
}

#[test]
fn refusing_backlog_gets_wills_until_its_reserve_is_used_up() {
    let broker = broker_with_log();
    let control_plane = &broker.control_plane;
    let connect = |id| persistent_connect(Version::V5, id);
    broker.subscribe_offline(&connect("full"), "status", QoS::AtLeastOnce);
    let mut other = subscribe(&broker, "+");
    let publish_will = |payload: &'static [u8]| {
        let will = LastWill {
            topic: "status",
            payload,
            qos: QoS::AtLeastOnce,
            retain: false,
            delay_s: 0,
            properties: Default::default(),
        };
        broker.connect_and_abort(&Connect {
            will: Some(will),
            ..Connect::new(Version::V5, "device")
        });
    };
    let refusal = LogAlarm::RefusedFilter(tenants::filter("status"));
    control_plane.commit(Command::RaiseAlarm(refusal));
    publish_will(b"stored");
    other.expect_and_ack("status", b"stored");
    control_plane.commit(Command::RaiseAlarm(LogAlarm::NoReserve));
    publish_will(b"skipped");
    other.expect_and_ack("status", b"skipped");

    let messages = control_plane.log.messages();
    let messages: Vec<_> = messages.messages().collect();
    let counts = messages
        .iter()
        .map(|logged| logged.filters.filters().count());
    assert!(counts.eq([2, 1]));
    let author = Record::decode(messages[0].body).unwrap().author;
    assert_eq!(
        author.client_id,
        Some(tenants::client_id("device").as_str())
    );
}

/// Otherwise the cores would take a bridge that only publishes for a consumer that falls behind.
#[test]
fn cursor_passes_the_messages_that_no_local_suppresses() {
    let broker = broker_with_log();
    let mut bridge = broker.connect(&persistent_connect(Version::V5, "bridge"));
    let options = SubscriptionOptions {
        no_local: true,
        ..SubscriptionOptions::from_qos(QoS::AtLeastOnce)
    };
    bridge.subscribe(&[("#", options)]);
    let reader = ReaderId::Session(tenants::client_id("bridge"));
    let cursor = || {
        let sessions = broker.control_plane.read(ClusterState::sessions_snapshot);
        let (_, position) = sessions.positions(&reader, 0).next().unwrap();
        position.next
    };
    let own = message("own", QoS::AtLeastOnce, b"x");
    // The session first catches up, and then follows the tail.
    wait_until(|| {
        bridge.publish(&own);
        cursor().get() > 1
    });
    bridge.publish(&own);
    wait_until(|| cursor() == broker.control_plane.log.next_offset());
}
