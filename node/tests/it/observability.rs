//! Tests that any node shows what the whole cluster is doing, also after nodes have died.

use std::collections::BTreeSet;
use std::fmt::Debug;

use quorate_admin::PageRequest;
use quorate_admin::api::{
    ClientFilter, ClientMeasure, NewApiKey, NodeState, PayloadEncoding, PublishRequest,
    SubscriberQuery, TopicTreeRequest, TraceEvent, TraceRequest,
};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::version::Version;
use serde_json::Value;

use crate::support::assertions::{EXIT_USAGE, assert_contains};
use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::mqtt::{connect_with, receive_payload, retained_message, subscribed};
use crate::support::node::Node;
use crate::support::wait::{WAIT_TIMEOUT, block_on_timeout, ensure, wait_for_value, wait_until};

const PAGE: PageRequest = PageRequest {
    from: None,
    limit: 100,
};

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn any_node_observes_the_whole_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 3, 3);
    trace_covers_all_nodes(&cluster);
    retained_commands_work_on_any_node(&cluster);
    core_publishes_through_a_replicant(&cluster);
    lists_cover_all_nodes(&cluster);
    traffic_is_summed_over_all_nodes(&cluster);
    nodes_report_their_state(&cluster);
    clients_of_dead_nodes_are_reported(&mut cluster);
}

#[track_caller]
fn call<T, E: Debug>(request: impl Future<Output = Result<T, E>>) -> T {
    block_on_timeout(WAIT_TIMEOUT, request).unwrap().unwrap()
}

/// A core, which has no broker, and the replicant that most scenarios connect no client to.
fn observers(cluster: &Cluster) -> [&Node; 2] {
    [&cluster.cores[0], &cluster.replicants[2]]
}

fn persistent(id: &str) -> Connect<'_> {
    Connect {
        clean_start: false,
        session_expiry_s: Some(600),
        ..Connect::new(Version::V5, id)
    }
}

/// Subscribes to `filter` and discards any messages that arrive before the SUBACK, because the
/// broker publishes under `$SYS` at any time.
fn subscribe_to_system_topic(client: &mut Client, filter: &str) {
    client.send_subscribe(
        1,
        &[(filter, SubscriptionOptions::from_qos(QoS::AtLeastOnce))],
    );
    loop {
        match client.receive().packet() {
            Packet::SubAck(_) => return,
            Packet::Publish(publish) => client.acknowledge(&publish),
            other => panic!("expected a SUBACK, got {other:?}"),
        }
    }
}

fn trace_covers_all_nodes(cluster: &Cluster) {
    let _subscriber = subscribed(cluster.address(1), "trace-to", "traced/#");
    let mut publisher = connect_v5(cluster.address(0), "trace-from");
    let publish = message("traced/a", QoS::AtLeastOnce, b"x");
    let [core, replicant] = observers(cluster).map(Node::admin_client);
    let mut request = TraceRequest {
        topic: Some("traced/#".to_owned()),
        ..TraceRequest::default()
    };
    let started = call(core.poll_trace(&request));
    request.cursor = Some(started.cursor);
    publisher.publish(&publish);
    // Another node continues the trace.
    wait_until("both ends of the delivery are traced", || {
        let events = call(replicant.poll_trace(&request)).events;
        let has = |kind: &str, index: usize| {
            let node = &cluster.replicants[index].name;
            let mut events = events.iter();
            events.any(|event| event.kind == kind && event.node == *node)
        };
        ensure(has("received", 0) && has("sent", 1), &events)
    });
    call(replicant.stop_trace(&started.id));

    for node in observers(cluster) {
        let trace = node.spawn_cli("trace --client trace-from --messages --count 1 --json");
        wait_until("the command has printed an event", || {
            publisher.publish(&publish);
            ensure(trace.is_finished(), "it is still running")
        });
        let output = trace.join().unwrap();
        let event: TraceEvent = serde_json::from_str(output.expect_success()).unwrap();
        assert_eq!(event.node, cluster.replicants[0].name);
        assert_eq!(event.payload.unwrap().data, "x");
    }
}

fn retained_commands_work_on_any_node(cluster: &Cluster) {
    let mut publisher = connect_v5(cluster.address(0), "retainer");
    publisher.publish(&retained_message("other", b"x"));
    let output = cluster.cores[0].cli("api-key create --role admin --json");
    let created: NewApiKey = serde_json::from_str(output.expect_success()).unwrap();
    for node in observers(cluster) {
        for topic in ["plant/a", "plant/b"] {
            publisher.publish(&retained_message(topic, b"warm"));
        }
        wait_until("the messages are listed", || {
            let list = node.cli("retained list plant/#").stdout;
            ensure(list.contains("plant/b") && !list.contains("other"), &list)
        });
        assert_contains(node.cli("retained show plant/a").expect_success(), "warm");
        let admin = node.admin_client().with_api_key(created.key.clone());
        assert_eq!(call(admin.forced().delete_retained("plant/#")).deleted, 2);
        node.cli("retained show plant/a").expect_failure(EXIT_USAGE);
        node.cli("retained show other").expect_success();
    }
}

fn core_publishes_through_a_replicant(cluster: &Cluster) {
    let mut subscriber = subscribed(cluster.address(1), "http-to", "http");
    let request = PublishRequest {
        topic: "http".to_owned(),
        payload: "AP8=".to_owned(),
        payload_encoding: PayloadEncoding::Base64,
        qos: 1,
        ..PublishRequest::default()
    };
    let published = call(cluster.cores[0].admin_client().publish(&request));
    assert!(published.has_subscribers);
    subscriber.expect_and_ack("http", &[0, 255]);

    let mut request = request;
    request.properties.content_type = Some("a\nb".to_owned());
    let api = cluster.cores[0].admin_client();
    let refused = block_on_timeout(WAIT_TIMEOUT, api.publish(&request)).unwrap();
    assert_contains(&format!("{refused:?}"), "control character");
}

fn lists_cover_all_nodes(cluster: &Cluster) {
    let _members = [0, 1].map(|index| {
        let id = format!("worker-{index}");
        subscribed(cluster.address(index), &id, "$share/g/jobs/#")
    });
    let mut offline = connect_with(cluster.address(0), &persistent("archive"));
    offline.subscribe_to("jobs/+", QoS::AtLeastOnce);
    offline.disconnect();

    let query = SubscriberQuery {
        topic: Some("jobs/a".to_owned()),
        ..SubscriberQuery::default()
    };
    let filter = ClientFilter {
        search: Some("WORKER".to_owned()),
        node: Some(cluster.replicants[1].name.clone()),
        connected: Some(true),
    };
    for api in observers(cluster).map(Node::admin_client) {
        let expected = ["archive false", "worker-0 true", "worker-1 true"];
        wait_for_value("the subscribers", expected.join(", "), || {
            let found = call(api.list_subscribers(&query)).subscribers.into_iter();
            let found = found.map(|found| format!("{} {}", found.client, found.connected));
            found.collect::<Vec<_>>().join(", ")
        });
        wait_for_value("the nodes and members of the group", Some((2, 2)), || {
            let group = call(api.list_groups(Some("jobs"), &PAGE)).groups.pop();
            group.map(|group| (group.nodes.len(), group.members))
        });
        wait_until("the search finds one client", || {
            let page = call(api.find_clients(&filter, &PAGE));
            ensure(page.total == 1 && page.clients[0].id == "worker-1", &page)
        });
        let sessions = call(api.find_sessions(Some("chiv"), &PAGE));
        assert_eq!(sessions.total, 1);
        let disconnects = call(api.list_disconnects(Some("archive"), 10)).disconnects;
        assert_eq!(disconnects.len(), 1);
        assert_eq!(disconnects[0].reason, "normal");
        assert_eq!(disconnects[0].node, cluster.replicants[0].name);
    }
}

/// Only two of the logged messages wait, for the offline session of `lists_cover_all_nodes`.
fn traffic_is_summed_over_all_nodes(cluster: &Cluster) {
    let [core, replicant] = observers(cluster).map(Node::admin_client);
    let request = TopicTreeRequest {
        filter: None,
        expanded: vec![String::from("jobs")],
    };
    let mut member = connect_with(cluster.address(2), &persistent("member"));
    member.subscribe_to("$share/busy/busy", QoS::AtLeastOnce);
    let mut publishers =
        [0, 1].map(|index| connect_v5(cluster.address(index), &format!("publisher-{index}")));
    assert_eq!(call(core.poll_topic_tree(&request)).branches, []);
    call(core.rank_topics(1));
    for publisher in &mut publishers {
        publisher.publish(&message("jobs/a", QoS::AtLeastOnce, b"value"));
    }
    for _ in 0..20 {
        publishers[1].publish(&message("busy", QoS::AtLeastOnce, b"x"));
        member.expect_and_ack("busy", b"x");
    }

    let branches = call(replicant.poll_topic_tree(&request)).branches;
    let counts: Vec<_> = branches
        .iter()
        .map(|branch| (branch.path.as_str(), branch.messages))
        .collect();
    assert_eq!(counts, [("busy", 20), ("jobs", 2), ("jobs/a", 2)]);
    let last = branches[2].last.clone().unwrap();
    assert_eq!(last.payload.unwrap().data, "value");
    // Rates expire within seconds, so each attempt publishes again.
    let mut delivered = 20;
    let busiest = ["busy", "publisher-1", "member"].map(|name| Some(name.to_owned()));
    wait_for_value(
        "the busiest topic, publisher and subscriber",
        busiest,
        || {
            publishers[1].publish(&message("busy", QoS::AtLeastOnce, b"x"));
            member.expect_and_ack("busy", b"x");
            delivered += 1;
            let topic = call(replicant.rank_topics(1)).topics.pop();
            let client = |measure| call(core.rank_clients(measure, 1)).clients.pop();
            [
                topic.map(|ranked| ranked.topic),
                client(ClientMeasure::PublishedMessages).map(|ranked| ranked.id),
                client(ClientMeasure::DeliveredBytes).map(|ranked| ranked.id),
            ]
        },
    );
    wait_for_value(
        "the group's deliveries and lag",
        (delivered, Some(0)),
        || {
            let group = call(replicant.list_groups(Some("busy"), &PAGE))
                .groups
                .remove(0);
            (
                group.delivered,
                group.backlog.map(|backlog| backlog.messages),
            )
        },
    );
    wait_for_value("the cluster's backlog", Some(2), || {
        call(core.stats(0))
            .samples
            .pop()
            .map(|sample| sample.backlog)
    });
}

fn nodes_report_their_state(cluster: &Cluster) {
    let mut monitor = connect_v5(cluster.address(0), "monitor");
    subscribe_to_system_topic(&mut monitor, "$SYS/broker/uptime");
    let uptime = String::from_utf8(receive_payload(&mut monitor)).unwrap();
    let seconds = uptime.strip_suffix(" seconds").map(str::parse::<u64>);
    assert!(matches!(seconds, Some(Ok(_))), "{uptime}");

    let target = &cluster.replicants[0];
    let mut settings = target.settings.iter();
    let token = settings.find_map(|setting| setting.strip_prefix("node.token="));
    for api in observers(cluster).map(Node::admin_client) {
        let config = call(api.config(Some(&target.name)));
        assert_eq!(config.node, target.name);
        assert!(!format!("{config:?}").contains(token.unwrap()));
        let mut entries = config.entries.iter();
        let entry = entries.find(|entry| entry.key == "node.token").unwrap();
        assert_contains(&entry.origin, "--set");

        wait_for_value("the sampled nodes and clients", Some((6, 1)), || {
            let latest = call(api.stats(0)).samples.pop();
            latest.map(|sample| (sample.nodes, sample.clients))
        });
        wait_until("every replicant follows a core", || {
            let topology = call(api.topology());
            let following = topology.nodes.iter().filter(|node| {
                let follows = node.details.as_ref().and_then(|node| node.follows.as_ref());
                node.state == NodeState::Ready && follows.is_some()
            });
            let shards = &topology.shards;
            let is_led = !shards.is_empty() && shards.iter().all(|shard| shard.leader.is_some());
            let is_complete = following.count() == 3 && topology.quorum.alive == 3;
            ensure(is_led && is_complete && !topology.stale, &topology)
        });
    }
}

/// The client, epoch, reason (or `connected`) and node of each event. Duplicates are allowed.
type Events = BTreeSet<(String, u64, String, String)>;

fn receive_events(watcher: &mut Client, events: &mut Events, total: usize) {
    while events.len() < total {
        let event: Value = serde_json::from_slice(&receive_payload(watcher)).unwrap();
        let text = |name: &str| event[name].as_str().map(str::to_owned);
        let client = text("clientid").unwrap();
        if client.starts_with("device") {
            let reason = text("reason").unwrap_or_else(|| "connected".to_owned());
            let epoch = event["epoch"].as_u64().unwrap();
            events.insert((client, epoch, reason, text("node").unwrap()));
        }
    }
}

fn clients_of_dead_nodes_are_reported(cluster: &mut Cluster) {
    let device = |index: usize, address| connect_v5(address, &format!("device{index}"));
    let survivor = cluster.address(2);
    let mut events = Events::new();
    let mut watcher = connect_with(survivor, &persistent("watcher"));
    subscribe_to_system_topic(&mut watcher, "$SYS/brokers/+/clients/+/+");
    let _devices = [0, 1].map(|index| device(index, cluster.address(index)));
    receive_events(&mut watcher, &mut events, 2);
    watcher.disconnect();

    cluster.replicants[..2].iter_mut().for_each(Node::kill);
    let name = |index: usize| cluster.replicants[index].name.clone();
    let api = cluster.replicants[2].admin_client();
    wait_for_value("the nodes that are down", vec![name(0), name(1)], || {
        let alarms = call(api.alarms()).into_iter();
        let down = alarms.filter(|alarm| alarm.name == "node_down");
        down.filter_map(|alarm| alarm.node).collect()
    });
    wait_until("the history names a node that is down", || {
        let alarms = call(api.alarm_history()).alarms;
        let mut active = alarms.iter().filter(|alarm| alarm.cleared.is_none());
        ensure(
            active.any(|alarm| alarm.name == "node_down" && alarm.summary.contains(&name(0))),
            &alarms,
        )
    });
    let _reconnected = [0, 1].map(|index| device(index, survivor));
    let mut watcher = connect_with(survivor, &persistent("watcher"));
    receive_events(&mut watcher, &mut events, 6);

    let events = Vec::from_iter(events);
    for (index, events) in events.chunks(3).enumerate() {
        let event = |epoch: u64, reason: &str, node: usize| {
            let client = format!("device{index}");
            (client, epoch, reason.to_owned(), name(node))
        };
        let old = events[0].1;
        let new = events[2].1;
        let expected = [
            event(old, "connected", index),
            event(old, "node_down", index),
            event(new, "connected", 2),
        ];
        assert_eq!(events, expected);
    }
}
