//! Tests of the message log at its limits, and while its shards move between cores.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Packet;

use crate::support::client::{connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::mqtt::{
    LARGE_PAYLOAD_BYTES, expect_numbers, incompressible_payload, offline_session, resume,
};
use crate::support::node::Node;
use crate::support::wait::{ensure, wait_until};

/// One shard of the smallest permitted size.
const SMALL_LOG: [&str; 2] = ["sessions.log_shards=1", "sessions.max_log_bytes=64MB"];

#[test]
fn a_flood_for_one_session_evicts_nothing_of_another() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::start_serving(directory.path(), "one", SMALL_LOG.map(String::from).into());
    let address = node.mqtt_address();
    offline_session(address, "flooded");
    offline_session(address, "quiet");
    let mut publisher = connect_v5(address, "publisher");
    let payload = incompressible_payload();
    for number in 0..100 {
        publisher.publish(&message(
            "quiet",
            QoS::AtLeastOnce,
            number.to_string().as_bytes(),
        ));
        for _ in 0..2 {
            publisher.publish(&message("flooded", QoS::AtLeastOnce, &payload));
        }
    }
    wait_until("the log is within its limit", || {
        let bytes = node.metric("quorate_message_log_size_bytes{shard=\"0\"}");
        ensure(bytes < 64_000_000, bytes)
    });
    assert!(node.metric("quorate_message_log_dropped_total") > 0);
    node.kill();
    node.start();
    node.wait_for_http("/readyz?verbose", &["\nready\n"]);
    expect_numbers(&mut resume(node.mqtt_address(), "quiet"), 100);
}

#[test]
fn a_log_that_is_full_of_needed_messages_refuses_publishers() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start_serving(directory.path(), "one", SMALL_LOG.map(String::from).into());
    let address = node.mqtt_address();
    let sessions = ["a", "b", "c"];
    let mut publisher = connect_v5(address, "publisher");
    let payload = incompressible_payload();
    // Each backlog is below half of the shard.
    let messages_per_session = 20_000_000 / LARGE_PAYLOAD_BYTES;
    for id in sessions {
        offline_session(address, id);
        for _ in 0..messages_per_session {
            publisher.publish(&message(id, QoS::AtLeastOnce, &payload));
        }
    }
    let wait_until_accepted = |expected| {
        wait_until("the publish has the expected result", || {
            let mut prober = connect_v5(address, "prober");
            prober.send_publish(&message("c", QoS::AtLeastOnce, b"probe"));
            let is_accepted = matches!(prober.receive().packet(), Packet::PubAck(_));
            ensure(is_accepted == expected, is_accepted)
        });
    };
    wait_until_accepted(false);
    for id in ["b", "a"] {
        let mut client = resume(address, id);
        for _ in 0..messages_per_session {
            let received = client.receive();
            client.acknowledge(&received.as_publish());
        }
        client.disconnect();
    }
    wait_until_accepted(true);
    assert_eq!(node.metric("quorate_message_log_dropped_total"), 0);
}

#[test]
fn an_unloaded_session_resumes_with_its_messages() {
    let directory = tempfile::tempdir().unwrap();
    let settings = vec![String::from("mqtt.max_offline_sessions=0")];
    let node = Node::start_serving(directory.path(), "one", settings);
    offline_session(node.mqtt_address(), "device");
    wait_until("the broker has unloaded the session", || {
        let sessions = node.metric("quorate_sessions");
        ensure(sessions == 0, sessions)
    });
    let mut publisher = connect_v5(node.mqtt_address(), "publisher");
    publisher.publish(&message("device", QoS::AtLeastOnce, b"0"));
    expect_numbers(&mut resume(node.mqtt_address(), "device"), 1);
}

#[test]
fn backlogs_follow_their_shards_as_cores_join_and_leave() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(directory.path(), 3, 1);
    let address = cluster.address(0);
    let sessions = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let mut publishers = sessions.map(|id| {
        offline_session(address, id);
        (id, connect_v5(address, &format!("publisher-{id}")))
    });
    let mut published = 0;
    // Publishes until the cores store the given numbers of shards, in any order.
    let mut publish_until = |cluster: &Cluster, expected: &[usize]| {
        wait_until("the shards have moved", || {
            for (id, publisher) in &mut publishers {
                publisher.publish(&message(
                    id,
                    QoS::AtLeastOnce,
                    published.to_string().as_bytes(),
                ));
            }
            published += 1;
            let stored = cluster.cores.iter().map(|core| {
                let metrics = core.http_get("/metrics").unwrap_or_default();
                metrics.matches("\nquorate_message_log_messages{").count()
            });
            let mut stored: Vec<usize> = stored.collect();
            stored.sort_unstable();
            ensure(stored == expected, stored)
        });
    };
    publish_until(&cluster, &[4, 4, 4]);
    for name in ["fourth", "fifth"] {
        cluster.add(Node::start_standalone(directory.path(), name));
    }
    publish_until(&cluster, &[2, 2, 2, 3, 3]);
    for _ in 0..2 {
        cluster.remove(0).cli("node leave").expect_success();
    }
    publish_until(&cluster, &[4, 4, 4]);
    cluster.cores[0].kill();
    for id in sessions {
        expect_numbers(&mut resume(address, id), published);
    }
}
