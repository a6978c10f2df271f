//! Tests of the message log at its limits, and while its shards move between cores.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use crate::support::assertions::{EXIT_USAGE, assert_contains};
use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::command::{quorate, run_to_exit};
use crate::support::load::reserve_nodes;
use crate::support::mqtt::{
    LARGE_PAYLOAD_BYTES, connect_with, expect_numbers, incompressible_payload, last_will,
    offline_session, receive_payload, resume,
};
use crate::support::node::Node;
use crate::support::wait::{ensure, wait_for_text, wait_until};

/// One shard of the smallest permitted size.
const SMALL_LOG: [&str; 2] = ["sessions.log_shards=1", "sessions.max_log_bytes=64MB"];

/// None of the flooded sessions holds as much as half of the log.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn only_the_largest_backlogs_pay_for_a_full_log() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::start_serving(directory.path(), "one", SMALL_LOG.map(String::from).into());
    let address = node.mqtt_address();
    let flooded = ["flooded-a", "flooded-b", "flooded-c"];
    for id in flooded.into_iter().chain(["quiet"]) {
        offline_session(address, id);
    }
    let mut publisher = connect_v5(address, "publisher");
    let payload = incompressible_payload();
    let mut rounds = 0;
    let mut flood_up_to = |bytes: usize| {
        while rounds * flooded.len() * LARGE_PAYLOAD_BYTES < bytes {
            let number = rounds.to_string();
            publisher.publish(&message("quiet", QoS::AtLeastOnce, number.as_bytes()));
            for id in flooded {
                publisher.publish(&message(id, QoS::AtLeastOnce, &payload));
            }
            rounds += 1;
        }
    };
    flood_up_to(45_000_000);
    let alarms = || Ok(node.cli("cluster alarms").stdout);
    wait_for_text(&["filling up; session \"flooded-a\""], alarms);
    assert_eq!(node.metric("quorate_message_log_dropped_total"), 0);

    flood_up_to(100_000_000);
    wait_until("the log is within its limit", || {
        let bytes = node.metric("quorate_message_log_size_bytes{shard=\"0\"}");
        ensure(bytes < 64_000_000, bytes)
    });
    assert!(node.metric("quorate_message_log_dropped_total") > 0);
    node.kill();
    node.start();
    node.wait_for_http("/readyz?verbose", &["\nready\n"]);
    expect_numbers(&mut resume(node.mqtt_address(), "quiet"), rounds);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn a_protected_backlog_refuses_only_its_own_messages_and_loses_none() {
    let directory = tempfile::tempdir().unwrap();
    let protection = "sessions.refuse_when_full=client:keeper";
    let settings = SMALL_LOG.into_iter().chain([protection]).map(String::from);
    let node = Node::start_serving(directory.path(), "one", settings.collect());
    let address = node.mqtt_address();
    offline_session(address, "keeper");
    offline_session(address, "other");
    let mut publisher = connect_v5(address, "publisher");
    let payload = incompressible_payload();
    let mut stored = 0;
    while stored * LARGE_PAYLOAD_BYTES < 48_000_000 {
        publisher.publish(&message("keeper", QoS::AtLeastOnce, &payload));
        stored += 1;
    }
    let mut try_publish = |topic| {
        publisher.send_publish(&message(topic, QoS::AtLeastOnce, b"probe"));
        match publisher.receive().packet() {
            Packet::PubAck(ack) if ack.reason.is_error() => Err(format!("{ack:?}")),
            Packet::PubAck(_) => Ok(()),
            other => panic!("{other:?}"),
        }
    };
    wait_until("a publish is refused", || {
        let is_accepted = try_publish("keeper").is_ok();
        stored += usize::from(is_accepted);
        ensure(!is_accepted, stored)
    });
    assert_eq!(try_publish("other"), Ok(()));
    let alarms = || Ok(node.cli("cluster alarms").stdout);
    wait_for_text(&["publishes for session \"keeper\" are refused"], alarms);

    // A will cannot be refused. It is stored in the reserve.
    let dying = Connect {
        will: Some(last_will("keeper", false)),
        ..Connect::new(Version::V5, "dying")
    };
    drop(connect_with(address, &dying));
    let mut keeper = resume(address, "keeper");
    for _ in 0..stored {
        assert_ne!(receive_payload(&mut keeper), b"gone");
    }
    assert_eq!(receive_payload(&mut keeper), b"gone");
    // The refusal ends once the session's cursor has been committed and the log surveyed.
    wait_until("publishes are accepted again", || try_publish("keeper"));
    assert_eq!(node.metric("quorate_message_log_dropped_total"), 0);
}

#[test]
fn protected_session_of_a_tenant_is_refused_at_its_quota() {
    assert_refused_at_tenant_quota("client:acme:bill*", "orders", &["billing"]);
}

#[test]
fn end_of_a_protection_asks_if_the_tenant_exceeds_its_quota() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start_serving(directory.path(), "one", Vec::new());
    node.cli("tenant create acme").expect_success();
    node.cli("config set sessions.refuse_when_full client:acme:billing")
        .expect_success();
    let mut subscriber = add_and_connect(&node, "billing");
    subscriber.subscribe_to("orders", QoS::AtLeastOnce);
    subscriber.disconnect();
    let mut publisher = add_and_connect(&node, "shop");
    let payload = incompressible_payload();
    for _ in 0..5 {
        publisher.publish(&message("orders", QoS::AtLeastOnce, &payload));
    }
    node.cli("tenant update acme --max-stored-bytes 1MB --yes")
        .expect_success();
    wait_until("the filter is refused", || {
        let filters = node.metric("quorate_message_log_refused_filters");
        ensure(filters == 1, filters)
    });

    let output = node.cli("config set sessions.refuse_when_full client:other");
    assert_contains(output.expect_failure(EXIT_USAGE), "limits discard about");
    assert_eq!(node.metric("quorate_message_log_dropped_total"), 0);
}

#[test]
fn group_is_protected_by_a_member_that_did_not_create_it() {
    assert_refused_at_tenant_quota("user:acme:billing", "$share/g/orders", &["old", "billing"]);
}

#[test]
fn group_is_protected_by_a_member_that_a_prefix_selects() {
    assert_refused_at_tenant_quota("user:acme:bill*", "$share/g/orders", &["old", "billing"]);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn end_of_a_refusal_in_a_tenant_starts_none_for_others() {
    assert_new_quota_refuses_no_others("10MB");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn removal_of_a_full_quota_starts_no_refusal_for_others() {
    assert_new_quota_refuses_no_others("off");
}

/// The log is between the sizes at which its own refusals end and start.
fn assert_new_quota_refuses_no_others(new_quota: &str) {
    let directory = tempfile::tempdir().unwrap();
    let protection = "sessions.refuse_when_full=['client:keeper', 'client:acme:billing']";
    let settings = SMALL_LOG.into_iter().chain([protection]).map(String::from);
    let node = Node::start_serving(directory.path(), "one", settings.collect());
    offline_session(node.mqtt_address(), "keeper");
    let mut publisher = connect_v5(node.mqtt_address(), "publisher");
    let payload = incompressible_payload();
    for _ in 0..44_000_000 / LARGE_PAYLOAD_BYTES {
        publisher.publish(&message("keeper", QoS::AtLeastOnce, &payload));
    }
    fill_and_raise_tenant_quota(&node, "orders", &["billing"], new_quota);
}

fn assert_refused_at_tenant_quota(pattern: &str, filter: &str, subscribers: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let settings = vec![format!("sessions.refuse_when_full={pattern}")];
    let node = Node::start_serving(directory.path(), "one", settings);
    fill_and_raise_tenant_quota(&node, filter, subscribers, "10MB");
}

/// Adds a user to `acme`, and connects with a persistent session of the same name.
fn add_and_connect(node: &Node, name: &str) -> Client {
    let mut command = quorate(&["user", "add", name, "--password-stdin", "--tenant", "acme"]);
    command.arg("--dir").arg(&node.dir);
    run_to_exit(command, "secret").expect_success();
    let login = format!("acme:{name}");
    let connect = Connect {
        session_expiry_s: Some(3_600),
        user_name: Some(&login),
        password: Some(b"secret"),
        ..Connect::new(Version::V5, name)
    };
    connect_with(node.mqtt_address(), &connect)
}

/// Expects `filter` to be the only refused one until the quota is raised. Each of `subscribers` is
/// a user of `acme`, with an offline session of the same name.
fn fill_and_raise_tenant_quota(node: &Node, filter: &str, subscribers: &[&str], new_quota: &str) {
    node.cli("tenant create acme --max-stored-bytes 1MB --yes")
        .expect_success();
    for &name in subscribers {
        let mut subscriber = add_and_connect(node, name);
        subscriber.subscribe_to(filter, QoS::AtLeastOnce);
        subscriber.disconnect();
    }
    let mut publisher = add_and_connect(node, "shop");
    let payload = incompressible_payload();
    let mut is_accepted = |topic: &str| {
        publisher.send_publish(&message(topic, QoS::AtLeastOnce, &payload));
        match publisher.receive().packet() {
            Packet::PubAck(ack) => !ack.reason.is_error(),
            other => panic!("{other:?}"),
        }
    };
    assert!(is_accepted("orders"));
    assert!(is_accepted("orders"));
    wait_until("the filter is refused", || {
        let filters = node.metric("quorate_message_log_refused_filters");
        ensure(filters == 1, filters)
    });
    wait_until("a publish is refused", || {
        ensure(!is_accepted("orders"), "accepted")
    });
    assert!(is_accepted("other"));

    node.cli(&format!(
        "tenant update acme --max-stored-bytes {new_quota}"
    ))
    .expect_success();
    wait_until("no filter is refused", || {
        let filters = node.metric("quorate_message_log_refused_filters");
        ensure(filters == 0, filters)
    });
    wait_until("a publish is accepted", || {
        ensure(is_accepted("orders"), "refused")
    });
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
#[ignore = "slow: run by .ci/full slow-processes"]
fn backlogs_follow_their_shards_as_cores_join_and_leave() {
    let directory = tempfile::tempdir().unwrap();
    reserve_nodes(6);
    // By default, the fifth core would give each shard five replicas, and none would have to move.
    let core = |name| Node::new(directory.path(), name).with(["sessions.log_replicas=3"]);
    let founder = core("core1").with(["sessions.log_shards=4"]);
    let mut cluster = Cluster::new(vec![founder.started()]);
    for name in ["core2", "core3"] {
        cluster.add(core(name).started());
    }
    cluster.add_replicant(cluster.new_replicant(directory.path(), "rep1"));
    let address = cluster.address(0);
    let sessions = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let mut publishers = sessions.map(|id| {
        offline_session(address, id);
        (id, connect_v5(address, &format!("publisher-{id}")))
    });
    let mut published = 0;
    // Publishes until the cores store the given numbers of shards, in any order. A core's object
    // shards count as one.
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
                let session_shards = metrics.matches("\nquorate_message_log_messages{").count();
                session_shards + metrics.matches("\nquorate_object_shard_size_bytes").count()
            });
            let mut stored: Vec<usize> = stored.collect();
            stored.sort_unstable();
            ensure(stored == expected, stored)
        });
    };
    publish_until(&cluster, &[5, 5, 5]);
    for name in ["fourth", "fifth"] {
        cluster.add(core(name).started());
    }
    // Each set of shards is spread by itself: 12 replicas of session shards, and the object shards.
    publish_until(&cluster, &[3, 3, 3, 4, 4]);
    for _ in 0..2 {
        cluster.remove(0).cli("node leave").expect_success();
    }
    publish_until(&cluster, &[5, 5, 5]);
    cluster.cores[0].kill();
    for id in sessions {
        expect_numbers(&mut resume(address, id), published);
    }
}
