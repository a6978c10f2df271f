//! Persistent session scenarios for a cluster of three cores and three replicants. Whatever fails,
//! a session resumes on another node and receives every acknowledged message in order, and QoS 2
//! messages exactly once.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::thread::Scope;
use std::time::Duration;

use quorate_faults::LoopDisk;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use super::failover_clients::{
    END_MARKER, ReceivedNumbers, SCENARIO_TIMEOUT, Subscriber, publish_sequence,
};
use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::load::quick_or_full;
use crate::support::mqtt::connect_with;
use crate::support::wait::{ensure, poll_until, wait_until};

/// Messages per publisher in the slower scenarios: repeated power loss and shared subscriptions.
const REDUCED_MESSAGE_COUNT: u32 = 2_000;

/// Starts a QoS 1 publisher on the second replicant and a QoS 2 publisher on the third.
fn spawn_publishers<'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &'scope str,
    orders: &'scope [Vec<SocketAddr>; 3],
    count: u32,
) {
    let interval = Duration::from_millis(quick_or_full(20, 2));
    for (nodes, qos) in [
        (&orders[1], QoS::AtLeastOnce),
        (&orders[2], QoS::ExactlyOnce),
    ] {
        scope.spawn(move || publish_sequence(name, nodes, qos, count, interval));
    }
}

/// The number of messages that each of the two publishers sends.
fn message_count() -> u32 {
    quick_or_full(200, 8_000)
}

fn shared_message_count() -> u32 {
    quick_or_full(200, REDUCED_MESSAGE_COUNT)
}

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
/// `name` goes into the topics and client IDs. With `reconnect_interval`, the subscriber also moves
/// to the next replicant that often.
pub(crate) fn check_session(
    cluster: &mut Cluster,
    name: &str,
    reconnect_interval: Option<Duration>,
    fault: impl FnOnce(&mut Cluster),
) {
    check_session_with_count(message_count(), cluster, name, reconnect_interval, fault);
}

fn check_session_with_count(
    count: u32,
    cluster: &mut Cluster,
    name: &str,
    reconnect_interval: Option<Duration>,
    fault: impl FnOnce(&mut Cluster),
) {
    let orders = failover_orders(cluster);
    let report = std::thread::scope(|scope| {
        let subscriber = Subscriber::new(name, &orders[0]);
        let numbers = subscriber.numbers();
        let subscriber_thread = scope.spawn(move || subscriber.receive_all(reconnect_interval));
        spawn_publishers(scope, name, &orders, count);
        wait_for_traffic(&numbers);
        fault(cluster);
        subscriber_thread.join().unwrap()
    });
    let [at_least_once, exactly_once] = std::mem::take(&mut *report.numbers.lock().unwrap());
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
    let connections = report.connections;
    let max_resume_delay = report.max_resume_delay;
    println!(
        "{name}: {connections} connections, at most {max_resume_delay:?} from CONNACK to message"
    );
}

/// Like `check_session`, for a shared subscription with a member on each replicant: every message
/// must reach at least one member. The members themselves check this: each runs until
/// `group_received_all` is true, and panics if that takes too long.
pub(crate) fn check_shared_subscription(
    cluster: &mut Cluster,
    name: &str,
    reconnect_interval: Option<Duration>,
    fault: impl FnOnce(&mut Cluster),
) {
    let orders = failover_orders(cluster);
    let numbers = Arc::<Mutex<ReceivedNumbers>>::default();
    std::thread::scope(|scope| {
        for nodes in &orders {
            let member = Subscriber::shared_member(name, nodes, &numbers, group_received_all);
            scope.spawn(move || member.receive_all(reconnect_interval));
        }
        spawn_publishers(scope, name, &orders, shared_message_count());
        wait_for_traffic(&numbers);
        fault(cluster);
    });
    let received_counts = numbers.lock().unwrap().each_ref().map(Vec::len);
    println!(
        "{name}: received {received_counts:?}, sent {} per publisher",
        shared_message_count() + 1
    );
}

fn group_received_all(numbers: &ReceivedNumbers) -> bool {
    numbers
        .iter()
        .all(|numbers| is_complete(numbers, shared_message_count()))
}

/// Returns whether `numbers` contains all `count` messages and the end marker.
fn is_complete(numbers: &[u32], count: u32) -> bool {
    let distinct_count = || numbers.iter().collect::<BTreeSet<_>>().len();
    numbers.len() > count as usize && distinct_count() == count as usize + 1
}

/// One group member never acknowledges its messages. Another member on the same node receives the
/// rest, and also gets the unacknowledged ones once the stalled member disconnects.
pub(crate) fn stalled_member_does_not_block_group(cluster: &Cluster) {
    let name = "stalled";
    let node = [cluster.address(0)];
    let mut stalled_member = connect_persistent(node[0], "stalled-member");
    stalled_member.subscribe_to(&format!("$share/group/{name}/+"), QoS::AtLeastOnce);
    let numbers = Arc::<Mutex<ReceivedNumbers>>::default();
    let has_all = |numbers: &ReceivedNumbers| is_complete(&numbers[0], REDUCED_MESSAGE_COUNT);
    let member = Subscriber::shared_member(name, &node, &numbers, has_all);
    std::thread::scope(|scope| {
        scope.spawn(move || member.receive_all(None));
        let count = REDUCED_MESSAGE_COUNT;
        scope.spawn(move || publish_sequence(name, &node, QoS::AtLeastOnce, count, Duration::ZERO));
        // The stalled member holds only its in-flight messages, so at least 90% must reach the
        // other.
        let interval = Duration::from_millis(50);
        poll_until("most messages arrive", SCENARIO_TIMEOUT, interval, || {
            let received = numbers.lock().unwrap()[0].len();
            ensure(received >= count as usize * 9 / 10, received)
        });
        drop(stalled_member);
    });
}

/// Kills the replicant at index `victim` mid-stream, and restarts it only after the check.
pub(crate) fn replicant_crash(cluster: &mut Cluster, name: &str, victim: usize) {
    check_session(cluster, name, None, |cluster| {
        cluster.replicants[victim].kill();
    });
    cluster.replicants[victim].start();
    cluster.replicants[victim].wait_ready();
}

/// Kills the cores at the indexes in `victims` mid-stream, and restarts them at once.
pub(crate) fn core_crash(cluster: &mut Cluster, name: &str, victims: &[usize]) {
    check_session(cluster, name, None, |cluster| {
        for victim in victims {
            cluster.cores[*victim].kill();
        }
        for victim in victims {
            cluster.cores[*victim].start();
        }
        cluster.wait_healthy();
    });
}

/// Kills and restarts every node. With `disk`, the nodes' file system also loses power, which
/// discards all unsynced writes.
pub(crate) fn full_cluster_crash(cluster: &mut Cluster, name: &str, disk: Option<&mut LoopDisk>) {
    let count = if disk.is_some() {
        quick_or_full(200, REDUCED_MESSAGE_COUNT)
    } else {
        message_count()
    };
    check_session_with_count(count, cluster, name, None, |cluster| {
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

/// Pauses the subscriber's replicant until the leader has marked it down, by which time its clients
/// have moved to other nodes.
pub(crate) fn replicant_pause(cluster: &mut Cluster) {
    check_session(cluster, "paused", None, |cluster| {
        cluster.replicants[0].pause();
        wait_until("the leader marks the paused node down", || {
            let name = &cluster.replicants[0].name;
            let history = cluster.cores[0].history();
            let is_down = history
                .iter()
                .any(|entry| entry.event.starts_with(&format!("{name} went down")));
            ensure(is_down, history)
        });
        cluster.replicants[0].resume();
    });
    cluster.replicants[0].wait_ready();
}

pub(super) fn connect_persistent(node: SocketAddr, id: &str) -> Client {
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

/// A client changes its subscription before it confirms a QoS 2 message, and moves to another node.
/// Unless the exchange completes, it would discard the next message with that packet ID.
pub(crate) fn qos_2_exchange_completes_after_its_subscription_changes(cluster: &Cluster) {
    let mut publisher = connect_v5(cluster.address(2), "qos-2-publisher");
    let mut change_and_move = |name: &str, change: fn(&mut Client, &str)| {
        let mut subscriber = connect_persistent(cluster.address(0), name);
        subscriber.subscribe_to(name, QoS::ExactlyOnce);
        publisher.publish(&message(name, QoS::ExactlyOnce, b"payload"));
        let packet_id = subscriber.expect_message(name, b"payload").publish_id();
        change(&mut subscriber, name);
        subscriber.close_without_disconnect();
        (connect_persistent(cluster.address(1), name), packet_id)
    };

    let (mut subscriber, packet_id) = change_and_move("unsubscribed", |client, filter| {
        client.unsubscribe(&[filter]);
    });
    let release = subscriber.receive();
    assert!(
        matches!(release.packet(), Packet::PubRel(ack) if ack.packet_id.get() == packet_id),
        "{release:?}"
    );

    let (mut subscriber, packet_id) = change_and_move("downgraded", |client, filter| {
        client.subscribe_to(filter, QoS::AtLeastOnce);
    });
    let resent = subscriber.expect_and_ack("downgraded", b"payload");
    assert_eq!(resent.as_publish().qos, QoS::ExactlyOnce);
    assert_eq!(resent.publish_id(), packet_id);
}
