//! The copies of retained messages that standing subscribers get from other nodes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checkers::indexed::IndexedHistory;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::Publish;

use super::{qos1, receive_pending};
use crate::script::{cluster, run, run_with_traffic};

/// Whether two subscribers got different messages as the last live copy on some topic.
fn have_copies_crossed(history: &IndexedHistory) -> bool {
    let mut last_ids = BTreeMap::<&str, BTreeSet<&str>>::new();
    for session in &history.sessions {
        let mut last = BTreeMap::<&str, &str>::new();
        for (_, message) in session.live_messages() {
            last.insert(&message.topic, &message.id);
        }
        for (topic, id) in last {
            last_ids.entry(topic).or_default().insert(id);
        }
    }
    last_ids.values().any(|ids| ids.len() > 1)
}

#[test]
fn subscribers_of_racing_publishers_end_with_the_retained_values() {
    // The QoS 2 messages of a persistent publisher reach all subscribers through the log.
    for (seed, has_persistent_publishers) in [(1, false), (2, true)] {
        let mut plan = cluster(1, 2);
        plan.seed = seed;
        plan.plan_retained_race();
        for client in &mut plan.clients {
            client.is_persistent |= has_persistent_publishers && client.publishing.is_some();
        }
        let traffic = run_with_traffic(plan, |_| {});
        // Two final readers and two clean subscribers of eight topics, and two persistent of four.
        traffic.assert_checked("retained convergence", 40);
        assert!(has_persistent_publishers || have_copies_crossed(&traffic.history));
    }
}

/// A node with only persistent subscribers reads the deletion from the log, and needs no other copy.
#[test]
fn persistent_subscriber_on_another_node_gets_a_deletion_once() {
    run(cluster(1, 2), |sim| {
        let mut subscriber = sim.connect_persistent(2, "subscriber");
        subscriber.subscribe_to("t", QoS::AtLeastOnce);
        let mut publisher = sim.connect(3, "publisher");
        for payload in [&b"value"[..], b""] {
            publisher.publish(&Publish {
                retain: true,
                ..qos1("t", payload)
            });
            sim.sleep(1_000);
            assert_eq!(receive_pending(&mut subscriber).len(), 1);
        }
    });
}
