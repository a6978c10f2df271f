//! Wills and takeovers while a replicant stops or hangs.

use std::collections::BTreeSet;

use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use super::with_cluster;
use crate::support::client::connect_v5;
use crate::support::mqtt::{connect_with, last_will, subscribed};
use crate::support::node::Node;

const CLIENTS: usize = 20;

#[test]
fn planned_stop_publishes_each_will_once() {
    with_cluster(|cluster| {
        let mut watcher = subscribed(cluster.address(0), "watcher", "will/#");
        let topics: Vec<String> = (0..CLIENTS).map(|index| format!("will/{index}")).collect();
        let clients = topics.iter().enumerate().map(|(index, topic)| {
            let mut connect = Connect::new(Version::V3_1_1, topic);
            connect.clean_start = index.is_multiple_of(2);
            connect.will = Some(last_will(topic, false));
            connect_with(cluster.address(2), &connect)
        });
        let _clients: Vec<_> = clients.collect();
        cluster.replicants[2].terminate();
        let mut missing: BTreeSet<&str> = topics.iter().map(String::as_str).collect();
        while !missing.is_empty() {
            let received = watcher.receive_and_ack();
            assert!(missing.remove(received.as_publish().topic), "{received:?}");
        }
        watcher.expect_nothing_pending();
    });
}

#[test]
fn takeover_from_a_paused_node_waits_until_it_is_marked_down() {
    with_cluster(|cluster| {
        let _old_connection = connect_v5(cluster.address(2), "device");
        cluster.replicants[2].pause();
        let _new_connection = connect_v5(cluster.address(0), "device");
        let went_down = format!("{} went down", cluster.replicants[2].name);
        let cores = cluster.cores.iter();
        let history: Vec<_> = cores.flat_map(Node::history).collect();
        let is_down = history
            .iter()
            .any(|entry| entry.event.starts_with(&went_down));
        cluster.replicants[2].resume();
        assert!(is_down, "{history:?}");
    });
}
