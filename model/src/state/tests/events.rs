//! Tests of the `disconnected` events for the clients of a failed node, and of searching clients.

use serde_json::{Value, json};

use super::*;
use crate::ids::TenantId;
use crate::session::report::{ClientSelector, SubscriptionSelector};
use crate::session::will::{Will, WillId, WillKind};

const EVENTS: &str = "$SYS/brokers/+/clients/+/disconnected";

/// A cluster of three nodes, in which the client `c` is connected to node 2.
fn cluster_with_client() -> TestCluster {
    let mut cluster = TestCluster::unformed();
    let founders = [1, 2, 3].map(|id| member(candidate(id, Roles::Both)));
    cluster.accepts(form(founders.into()));
    cluster.execute(2, 1, claim("c", None));
    cluster
}

/// Offers the due wills to node `to`, and returns them.
fn offer(cluster: &mut TestCluster, to: u64) -> Vec<(WillId, Will)> {
    let to = NodeId::new(to);
    let notices = cluster.effects(1, Command::OfferWills { to }).notices;
    let offers = notices.into_iter().map(|(node, notice)| match notice {
        Notice::WillDue { will, id } if node == to => (id, will),
        other => panic!("{other:?} to {node}"),
    });
    offers.collect()
}

/// Like `offer`, but returns only the topics, sorted.
fn offered_topics(cluster: &mut TestCluster, to: u64) -> Vec<String> {
    let offers = offer(cluster, to).into_iter();
    let mut topics: Vec<_> = offers.map(|(.., will)| will.topic.to_string()).collect();
    topics.sort();
    topics
}

fn event_topic(name: &str) -> String {
    format!("$SYS/brokers/core2@h/clients/{name}/disconnected")
}

#[test]
fn event_of_a_down_node_is_offered_until_a_node_has_published_it() {
    let mut cluster = cluster_with_client();
    let claimed = cluster.epoch_of("c").unwrap();
    cluster.run(add_route(EVENTS));
    cluster.accepts(member_down(2, 1));
    cluster.state = cluster.snapshot_round_trip();

    let offers = offer(&mut cluster, 3);
    let [(id, will)] = <[_; 1]>::try_from(offers.clone()).unwrap();
    assert_eq!(will.topic.as_str(), event_topic("c"));
    let expected = json!({
        "clientid": "c", "username": null, "node": "core2@h", "epoch": claimed.revision().get(),
        "ts": 1_000, "disconnected_at": 1_000, "reason": "node_down",
    });
    let payload: Value = serde_json::from_slice(&will.message.payload).unwrap();
    assert_eq!(payload, expected);

    // The recipient dies before it has published the event.
    let take = Command::TakeWill { id: id.clone() };
    assert_eq!(cluster.execute(3, 1, take.clone()), Reply::Done);
    cluster.accepts(member_down(3, 1));
    cluster.time += 5_000;
    assert_eq!(offer(&mut cluster, 1), offers);
    cluster.accepts(take);
    cluster.accepts(Command::RemoveWill { id });
    assert!(!cluster.state.has_due_wills(Timestamp::new(u64::MAX)));
}

#[test]
fn restart_creates_events_only_while_a_route_selects_them() {
    let remove_route = Command::RemoveRoute {
        filter: filter(EVENTS),
    };
    for (commands, expected) in [
        (vec![add_route("$SYS/#")], 1),
        (vec![add_route("$share/g/$SYS/brokers/#")], 1),
        (vec![add_route("#"), add_route("$SYS/broker/#")], 0),
        (vec![add_route(EVENTS), add_route(EVENTS), remove_route], 0),
    ] {
        let mut cluster = cluster_with_client();
        cluster.submit(1, 1, commands.clone()).unwrap();
        cluster.start(2, 2);
        assert_eq!(offer(&mut cluster, 1).len(), expected, "{commands:?}");
    }
}

#[test]
fn offline_session_selects_events_but_causes_none() {
    let mut cluster = cluster_with_client();
    cluster.grant(2, "offline", session(None, 60));
    let epoch = cluster.epoch_of("offline").unwrap();
    cluster.execute(2, 1, subscribe("offline", epoch, EVENTS, QoS::AtLeastOnce));
    cluster.execute(2, 1, leave_session("offline", epoch, Some(60)));
    // The count of selecting routes is not in the snapshot, and must be rebuilt.
    cluster.state = cluster.snapshot_round_trip();
    cluster.accepts(member_down(2, 1));
    assert_eq!(offered_topics(&mut cluster, 1), [event_topic("c")]);
}

#[test]
fn event_neither_replaces_a_will_nor_delays_the_next_claim() {
    let mut cluster = cluster_with_client();
    cluster.execute(2, 1, claim_with_will("w", None, will("x", 0)));
    cluster.run(add_route(EVENTS));
    cluster.accepts(member_down(2, 1));
    let expected = [event_topic("c"), event_topic("w"), "will/topic".to_owned()];
    assert_eq!(offered_topics(&mut cluster, 3), expected);
    let reply = cluster.run(claim("c", None));
    assert!(matches!(reply, Reply::Claimed { .. }), "{reply:?}");
}

#[test]
fn event_id_does_not_address_the_will_of_the_same_connection() {
    let mut cluster = TestCluster::formed();
    cluster.run(claim_with_will("w", None, will("x", 0)));
    let epoch = cluster.epoch_of("w").unwrap();
    let will_id = WillId::of_client(client("w"), epoch);
    let id = WillId {
        kind: WillKind::DisconnectedEvent,
        ..will_id.clone()
    };
    cluster.rejects(Command::TakeWill { id: id.clone() }, &Rejection::NoSuchWill);
    cluster.rejects(Command::RemoveWill { id }, &Rejection::NoSuchWill);
    cluster.accepts(Command::TakeWill { id: will_id });
}

/// Node 1 holds `Sensor-1` and the offline `sensor-2`, node 2 holds `c`, and no node `sensor-3`.
fn cluster_with_sessions() -> TestCluster {
    let mut cluster = cluster_with_client();
    for (node, name) in [(1, "Sensor-1"), (1, "sensor-2"), (3, "sensor-3")] {
        cluster.grant(node, name, session(None, 60));
        let epoch = cluster.epoch_of(name).unwrap();
        cluster.execute(node, 1, subscribe(name, epoch, "a/+", QoS::AtLeastOnce));
    }
    let epoch = cluster.epoch_of("sensor-2").unwrap();
    cluster.run(leave_session("sensor-2", epoch, Some(60)));
    cluster.accepts(member_down(3, 1));
    cluster
}

#[test]
fn client_search_counts_matches_on_all_pages() {
    let owners = cluster_with_sessions().state.owners_snapshot();
    for (search, node, is_connected, from, first, total) in [
        ("", None, None, "A", "Sensor-1", 3),
        ("SENSOR", None, None, "a", "sensor-2", 2),
        ("", Some(2), None, "A", "c", 1),
        ("", None, Some(false), "A", "sensor-2", 1),
    ] {
        let selector = ClientSelector {
            search: search.to_owned(),
            node: node.map(NodeId::new),
            is_connected,
        };
        let page = owners.list(&selector, from, 1);
        let ids: Vec<_> = page.clients.iter().map(|(id, _)| id.as_str()).collect();
        assert_eq!((ids, page.total), (vec![first], total), "{selector:?}");
    }
}

#[test]
fn offline_and_orphaned_clients_have_no_connection() {
    let owners = cluster_with_sessions().state.owners_snapshot();
    let mut connected = Vec::new();
    for (id, owner) in owners.connections("") {
        assert_eq!(owners.connection(&id), owner);
        connected.extend(owner.map(|_| id));
    }
    assert_eq!(connected, [client("Sensor-1"), client("c")]);
}

#[test]
fn session_searches_find_sessions_that_no_node_holds() {
    let state = cluster_with_sessions().state;
    let sessions = state.sessions_snapshot();
    let owners = state.owners_snapshot();
    let search = |text, from| sessions.search(TenantId::DEFAULT, text, from, 1);
    assert_eq!(search("SENSOR", "a"), (vec![session_reader("sensor-2")], 3));
    assert_eq!(search("-3", "A"), (vec![session_reader("sensor-3")], 1));

    let subscribers = |name| {
        let selector = SubscriptionSelector::Matching(topic(name));
        sessions.unowned_subscribers(&owners, TenantId::DEFAULT, &selector, 10)
    };
    let (found, total) = subscribers("a/b");
    assert_eq!((found[0].0.as_str(), total), ("sensor-3", 1));
    assert_eq!(subscribers("b").1, 0);
}
