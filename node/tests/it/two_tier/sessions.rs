//! Persistent session scenarios for a cluster of three cores and three replicants.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use quorate_faults::LoopDisk;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use super::failover_clients::{END_MARKER, ReceivedNumbers, Subscriber, publish_sequence};
use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::load::quick_or_full;
use crate::support::mqtt::connect_with;
use crate::support::wait::{ensure, wait_until};

/// Waits until messages have arrived from both publishers, so that a fault strikes mid-stream.
fn wait_for_traffic(numbers: &Mutex<ReceivedNumbers>) {
    wait_until("messages of both publishers arrive", || {
        let counts = numbers.lock().unwrap().each_ref().map(Vec::len);
        let is_flowing = counts.iter().all(|count| *count >= quick_or_full(20, 500));
        ensure(is_flowing, counts)
    });
}

/// Returns three lists of the replicants' addresses, each starting at a different replicant. A
/// client connects to the first address of its list and fails over to the following ones.
fn failover_orders(cluster: &Cluster) -> [Vec<SocketAddr>; 3] {
    [0, 1, 2].map(|first| {
        (first..first + 3)
            .map(|index| cluster.address(index % 3))
            .collect()
    })
}

/// Runs `fault` while a subscriber on the first replicant receives from a QoS 1 publisher on the
/// second and a QoS 2 publisher on the third, then checks what the subscriber received. Each client
/// fails over to the next replicant when its own fails.
///
/// `name` goes into the topics and client IDs.
fn check_session(cluster: &mut Cluster, name: &str, fault: impl FnOnce(&mut Cluster)) {
    let count = quick_or_full(200, 2_000);
    let interval = Duration::from_millis(quick_or_full(20, 2));
    let orders = failover_orders(cluster);
    let numbers = Mutex::default();
    std::thread::scope(|scope| {
        let subscriber = Subscriber::new(name, &orders[0], &numbers);
        scope.spawn(move || subscriber.receive_all());
        for (nodes, qos) in [
            (&orders[1], QoS::AtLeastOnce),
            (&orders[2], QoS::ExactlyOnce),
        ] {
            scope.spawn(move || publish_sequence(name, nodes, qos, count, interval));
        }
        wait_for_traffic(&numbers);
        fault(cluster);
    });
    let [at_least_once, exactly_once] = numbers.into_inner().unwrap();
    let expected: Vec<u32> = (0..count).chain([END_MARKER]).collect();
    assert_eq!(exactly_once, expected);
    let mut first_deliveries = Vec::new();
    for number in at_least_once {
        // QoS 1 allows duplicates, so only the first delivery of each message counts.
        if first_deliveries.last().is_none_or(|last| *last < number) {
            first_deliveries.push(number);
        }
    }
    assert_eq!(first_deliveries, expected);
}

/// Kills and restarts every node. With `disk`, the nodes' file system also loses power, which
/// discards all unsynced writes.
pub(crate) fn full_cluster_crash(cluster: &mut Cluster, name: &str, disk: Option<&mut LoopDisk>) {
    check_session(cluster, name, |cluster| {
        if let Some(disk) = &disk {
            disk.cut_power().unwrap();
        }
        let cores = cluster.cores.iter_mut();
        let replicants = cluster.replicants.iter_mut();
        let mut all_nodes: Vec<_> = cores.chain(replicants).collect();
        all_nodes.iter_mut().for_each(|node| node.kill());
        if let Some(disk) = disk {
            disk.remount().unwrap();
        }
        all_nodes.iter_mut().for_each(|node| node.start());
        cluster.wait_healthy();
    });
    for replicant in &cluster.replicants {
        replicant.wait_ready();
    }
}

fn connect_persistent(node: SocketAddr, id: &str) -> Client {
    let mut connect = Connect::new(Version::V5, id);
    connect.clean_start = false;
    connect.session_expiry_s = Some(60);
    connect_with(node, &connect)
}

/// Short-lived publishers on different nodes publish one after another, like a shell loop. An
/// offline session must receive their messages in that order.
pub(crate) fn offline_session_keeps_order_across_publishers(cluster: &Cluster) {
    let mut subscriber = connect_persistent(cluster.address(0), "offline");
    subscriber.subscribe_to("loop", QoS::AtLeastOnce);
    subscriber.disconnect();
    for number in 0..24_u8 {
        let address = cluster.address(usize::from(number) % 3);
        let mut publisher = connect_v5(address, &format!("p{number}"));
        publisher.publish(&message("loop", QoS::AtLeastOnce, &[number]));
        publisher.disconnect();
    }
    let mut resumed_subscriber = connect_persistent(cluster.address(1), "offline");
    for number in 0..24 {
        resumed_subscriber.expect_and_ack("loop", &[number]);
    }
}
