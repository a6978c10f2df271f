//! Fault scenarios for a cluster of three cores (Raft members) and three replicants (which serve
//! the clients): what clients see when nodes crash, pause or lose their disk.
//!
//! Each replicant copies the cluster state from one core, its upstream. That state includes the
//! routes, which say which nodes have subscribers for a topic filter. A replicant serves under a
//! lease that it renews through the cores, and is marked down when the lease expires.
//!
//! Most scenarios run inside `under_traffic`, which checks that messages between the replicants
//! still arrive once and in order. `cluster.address(n)` is the MQTT address of replicant `n`, and
//! `connect_v5` takes an address and a client ID. A client's `publish` waits for the
//! acknowledgement, whereas `send` only writes the packet.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_admin::PageRequest;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::routing::ALL_QOS;
use super::shim::Shim;
use crate::support::block_on_timeout;
use crate::support::client::{Client, connect_v5, message, to_packet_id};
use crate::support::cluster::Cluster;
use crate::support::load::quick_or_full;
use crate::support::wait::{WAIT_TIMEOUT, wait_until};

/// The number of messages sent to a paused node.
const FLOOD_MESSAGES: u16 = 160;
/// The number of messages sent to a shared subscription that loses one of its two members.
const SHARED_MESSAGES: u16 = 20;

/// The delay between two messages of one publisher: the shorter one only with `TEST_FULL=1`.
fn publish_interval() -> Duration {
    quick_or_full(Duration::from_millis(200), Duration::from_millis(20))
}

/// The longest times that any client waited during a fault.
#[derive(Debug, Default)]
pub(crate) struct MaxWaits {
    /// The longest wait for a publish to be acknowledged.
    pub(crate) ack: Duration,
    /// The longest gap between two QoS 0 messages.
    pub(crate) qos0_gap: Duration,
}

/// Runs `fault` while publishing between every pair of the replicants in `nodes`, at every QoS.
/// Asserts that each message arrives once and in order.
pub(crate) fn under_traffic(
    cluster: &mut Cluster,
    nodes: &[usize],
    fault: impl FnOnce(&mut Cluster),
) -> MaxWaits {
    let addresses: Vec<SocketAddr> = nodes.iter().map(|node| cluster.address(*node)).collect();
    let stop = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let mut streams = Vec::new();
        for from in &addresses {
            for to in &addresses {
                for qos in ALL_QOS {
                    let topic = format!("traffic/{}/{}/{}", from.port(), to.port(), qos as u8);
                    // Connect before the fault, because a CONNECT needs the cores.
                    let mut subscriber = connect_v5(*to, &format!("to/{topic}"));
                    subscriber.subscribe_to(&topic, qos);
                    let publisher = connect_v5(*from, &format!("from/{topic}"));
                    let publisher_thread =
                        scope.spawn(move || publish_until_stopped(publisher, &topic, qos, stop));
                    let subscriber_thread = scope.spawn(move || receive_until_end(subscriber));
                    streams.push((qos, publisher_thread, subscriber_thread));
                }
            }
        }
        // Catch a panic, so that the traffic threads are still told to stop.
        let fault_result = catch_unwind(AssertUnwindSafe(|| fault(cluster)));
        stop.store(true, Ordering::Relaxed);
        let mut max_waits = MaxWaits::default();
        for (qos, publisher_thread, subscriber_thread) in streams {
            let (sent, max_ack_wait) = publisher_thread.join().unwrap();
            let (received, max_gap) = subscriber_thread.join().unwrap();
            assert_eq!(received, sent);
            max_waits.ack = max_ack_wait.max(max_waits.ack);
            if qos == QoS::AtMostOnce {
                max_waits.qos0_gap = max_gap.max(max_waits.qos0_gap);
            }
        }
        if let Err(panic) = fault_result {
            resume_unwind(panic);
        }
        max_waits
    })
}

/// Publishes numbered messages until `stop` is set, then an end marker. Returns the number of
/// messages and the longest wait for an acknowledgement.
fn publish_until_stopped(
    mut publisher: Client,
    topic: &str,
    qos: QoS,
    stop: &AtomicBool,
) -> (u32, Duration) {
    let (mut sent, mut max_wait) = (0_u32, Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        publisher.publish(&message(topic, qos, &sent.to_be_bytes()));
        max_wait = max_wait.max(start.elapsed());
        sent += 1;
        std::thread::sleep(publish_interval());
    }
    publisher.publish(&message(topic, qos, b"end"));
    (sent, max_wait)
}

/// Receives numbered messages up to the end marker, asserting their order. Returns their number and
/// the longest gap between two of them.
fn receive_until_end(mut subscriber: Client) -> (u32, Duration) {
    let (mut received, mut max_gap) = (0_u32, Duration::ZERO);
    loop {
        let start = Instant::now();
        let packet = subscriber.receive();
        max_gap = max_gap.max(start.elapsed());
        let publish = packet.as_publish();
        subscriber.acknowledge(&publish);
        if publish.payload == b"end" {
            return (received, max_gap);
        }
        assert_eq!(publish.payload, received.to_be_bytes());
        received += 1;
    }
}

/// Kills the core that `choose_core` selects. No client is disconnected, publishing continues, and
/// the replicants that had it as their upstream switch to another core without needing a snapshot.
pub(crate) fn core_crash(cluster: &mut Cluster, choose_core: impl FnOnce(&mut Cluster) -> usize) {
    let snapshots_before = snapshot_counts(cluster);
    let max_waits = under_traffic(cluster, &[0, 1, 2], |cluster| {
        let victim = choose_core(cluster);
        let affected = replicants_with_upstream(cluster, victim);
        let revisions_before = applied_revisions(cluster, &affected);
        cluster.cores[victim].kill();
        let start = Instant::now();
        // Connecting and subscribing write to the cluster state, which gives the affected
        // replicants something new to replicate.
        let mut subscriber = connect_v5(cluster.address(0), "first");
        subscriber.subscribe_to("first", QoS::AtLeastOnce);
        wait_replication_resumed(cluster, &affected, &revisions_before);
        let elapsed = start.elapsed();
        println!(
            "{} replicants switched to another core within {elapsed:?}",
            affected.len()
        );
        // New subscriptions are delayed by at most one election.
        let start = Instant::now();
        for node in 0..cluster.replicants.len() {
            let mut new_client = connect_v5(cluster.address(node), &format!("late{node}"));
            new_client.subscribe_to("late", QoS::AtLeastOnce);
        }
        let elapsed = start.elapsed();
        println!("with the core down, three clients connected and subscribed within {elapsed:?}");
        cluster.cores[victim].start();
        cluster.wait_healthy();
    });
    println!("a core was killed: {max_waits:?}");
    assert_eq!(snapshots_before, snapshot_counts(cluster));
}

/// Returns the indexes of the replicants that replicate from `core`.
fn replicants_with_upstream(cluster: &Cluster, core: usize) -> Vec<usize> {
    let metric = format!(
        "quorate_replicant_upstream{{core=\"{}\"}}",
        cluster.cores[core].name
    );
    let uses_core = |index: &usize| cluster.replicants[*index].metric(&metric) == 1;
    (0..cluster.replicants.len()).filter(uses_core).collect()
}

/// Returns the index of the core that the first replicant replicates from.
pub(crate) fn upstream_of_first_replicant(cluster: &mut Cluster) -> usize {
    cluster.wait_healthy();
    wait_until("the replicant has an upstream core", || {
        (0..cluster.cores.len())
            .find(|core| replicants_with_upstream(cluster, *core).contains(&0))
            .ok_or("no upstream core".to_owned())
    })
}

/// Waits until each of `replicants` has applied a revision (Raft log index) beyond its entry in
/// `revisions_before`.
fn wait_replication_resumed(cluster: &Cluster, replicants: &[usize], revisions_before: &[u64]) {
    wait_until("replication resumes", || {
        let revisions = applied_revisions(cluster, replicants);
        let all_advanced = revisions
            .iter()
            .zip(revisions_before)
            .all(|(current, previous)| current > previous);
        all_advanced
            .then_some(())
            .ok_or(format!("{revisions_before:?} {revisions:?}"))
    });
}

fn applied_revisions(cluster: &Cluster, replicants: &[usize]) -> Vec<u64> {
    let nodes = replicants.iter().map(|index| &cluster.replicants[*index]);
    let revisions = nodes.map(|node| node.metric("quorate_replicant_applied_revision"));
    revisions.collect()
}

/// Kills and restarts all cores. Publishing continues, and no replicant needs a snapshot.
pub(crate) fn all_cores_crash(cluster: &mut Cluster) {
    let snapshots_before = snapshot_counts(cluster);
    let max_waits = under_traffic(cluster, &[0, 1, 2], |cluster| {
        let revisions_before = applied_revisions(cluster, &[0, 1, 2]);
        for core in &mut cluster.cores {
            core.kill();
        }
        for core in cluster.cores.iter_mut().rev() {
            core.start();
        }
        cluster.wait_healthy();
        let start = Instant::now();
        cluster.replicants[0].wait_ready();
        // Write to the cluster state, so that the replicants have something new to replicate.
        let mut new_client = connect_v5(cluster.address(0), "later");
        new_client.subscribe_to("later", QoS::AtLeastOnce);
        wait_replication_resumed(cluster, &[0, 1, 2], &revisions_before);
        let elapsed = start.elapsed();
        println!("all replicants resumed replication within {elapsed:?}");
    });
    println!("all cores were killed: {max_waits:?}");
    assert_eq!(snapshots_before, snapshot_counts(cluster));
}

/// Injects I/O errors into one core. It logs the error and exits, and clients are unaffected.
pub(crate) fn disk_failure(cluster: &mut Cluster) {
    // The shim is an `LD_PRELOAD` library that makes the process's disk I/O fail on demand.
    let shim = Shim::new();
    let victim = cluster.follower_index();
    let core = &mut cluster.cores[victim];
    core.environment = shim.environment(&core.dir).into();
    core.kill();
    core.start();
    cluster.wait_healthy();
    for (fault, expected_error) in [
        ("eio", "Input/output error"),
        ("enospc", "No space left on device"),
    ] {
        let max_waits = under_traffic(cluster, &[0, 1, 2], |cluster| {
            shim.set_fault(fault);
            // Connecting and subscribing append to the Raft log, so the core writes to its disk.
            let mut new_client = connect_v5(cluster.address(0), "during-fault");
            new_client.subscribe_to("during-fault", QoS::AtLeastOnce);
            let core = &mut cluster.cores[victim];
            core.wait_for_exit();
            let log = core.log_tail();
            assert!(log.contains(expected_error), "{log}");
            shim.set_fault("none");
            core.start();
            cluster.wait_healthy();
        });
        println!("the disk of a core failed with {fault}: {max_waits:?}");
    }
}

/// Kills two of the three cores. Replicants serve normally until their leases expire. They then
/// withhold acknowledgements until the quorum returns, but lose nothing and keep delivering QoS 0
/// messages.
pub(crate) fn quorum_loss(cluster: &mut Cluster) {
    let max_waits = under_traffic(cluster, &[0, 1, 2], |cluster| {
        let survivor = cluster.follower_index();
        let is_victim = |index: &usize| *index != survivor;
        let victims: Vec<usize> = (0..3).filter(is_victim).collect();
        let mut subscriber = connect_v5(cluster.address(1), "subscriber");
        subscriber.subscribe_to("talk", QoS::AtMostOnce);
        // A CONNECT is committed to the cluster state, and its CONNACK waits until the node has
        // applied it. By connecting after the SUBACK, we know that replicant 0 has the route too.
        let mut blocked_client = connect_v5(cluster.address(0), "held");
        let start = Instant::now();
        for victim in &victims {
            cluster.cores[*victim].kill();
        }
        wait_fenced(cluster);
        let elapsed = start.elapsed();
        println!("without a quorum, nodes kept serving for {elapsed:?}");
        let mut publish = message("held", QoS::AtLeastOnce, b"!");
        publish.packet_id = Some(to_packet_id(1));
        blocked_client.send(&Packet::Publish(publish));
        // The PUBACK is withheld: this sends a PINGREQ and expects the PINGRESP as the next packet.
        blocked_client.expect_nothing_pending();
        let mut newcomer = Client::open(cluster.address(0), Version::V5);
        newcomer.send(&Packet::Connect(Connect::new(Version::V5, "newcomer")));
        newcomer.expect_refusal(ReasonCode::ServerUnavailable);
        blocked_client.publish(&message("talk", QoS::AtMostOnce, b"still"));
        subscriber.expect_message("talk", b"still");
        // A SUBACK is withheld too. Subscribe last, because a pending SUBSCRIBE would delay the
        // client's later publishes.
        let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
        // 2 is the packet ID.
        blocked_client.send_subscribe(2, &[("later", options)]);
        blocked_client.expect_nothing_pending();
        for victim in victims {
            cluster.cores[victim].start();
        }
        cluster.wait_healthy();
        for replicant in &cluster.replicants {
            replicant.wait_ready();
        }
        let responses = [blocked_client.receive(), blocked_client.receive()];
        let has_response = |predicate: fn(&Packet<'_>) -> bool| {
            responses
                .iter()
                .any(|response| predicate(&response.packet()))
        };
        assert!(has_response(|packet| matches!(packet, Packet::PubAck(_))));
        assert!(has_response(|packet| matches!(packet, Packet::SubAck(_))));
    });
    println!("two of three cores were killed: {max_waits:?}");
}

/// Waits until every replicant is fenced: its lease has run out and it reports itself not ready.
pub(crate) fn wait_fenced(cluster: &Cluster) {
    wait_until("the replicants are fenced", || {
        let replicants = cluster.replicants.iter();
        let ready_flags = replicants.map(|replicant| replicant.metric("quorate_replicant_ready"));
        let ready_count = ready_flags.sum::<u64>();
        (ready_count == 0)
            .then_some(())
            .ok_or(format!("{ready_count} still ready"))
    });
    for replicant in &cluster.replicants {
        let response = replicant
            .http_get("/readyz")
            .expect("no response from the node");
        assert!(response.starts_with("HTTP/1.1 503"), "{response}");
    }
}

/// Returns how many snapshots of the cluster state each replicant has installed.
fn snapshot_counts(cluster: &Cluster) -> Vec<u64> {
    let replicants = cluster.replicants.iter();
    let counts = replicants.map(|replicant| replicant.metric("quorate_replicant_snapshots_total"));
    counts.collect()
}

/// Pauses a replicant. A SUBACK normally waits until every node has the new route, but gives up on
/// the paused node after 250 ms. Publishers to the paused node's clients get backpressure; other
/// publishers are unaffected.
pub(crate) fn replicant_pause(cluster: &Cluster) {
    let mut paused_subscriber = connect_v5(cluster.address(2), "slow");
    paused_subscriber.subscribe_to("slow", QoS::AtLeastOnce);
    let mut flood_publisher = connect_v5(cluster.address(0), "flood");
    cluster.replicants[2].pause();
    let flood_thread = std::thread::spawn(move || {
        // 40 MiB in total: several times what the queue for forwarding to the paused node and the
        // socket buffers can hold.
        let payload = vec![0; 40 * 1024 * 1024 / usize::from(FLOOD_MESSAGES)];
        for number in 1..=FLOOD_MESSAGES {
            let mut publish = message("slow", QoS::AtLeastOnce, &payload);
            publish.packet_id = Some(to_packet_id(number));
            flood_publisher.send(&Packet::Publish(publish));
        }
        flood_publisher
    });
    let mut subscriber = connect_v5(cluster.address(0), "unaffected");
    let start = Instant::now();
    subscriber.subscribe_to("unaffected", QoS::AtLeastOnce);
    let elapsed = start.elapsed();
    println!("a SUBACK with a paused replicant took {elapsed:?}");
    let mut publishers =
        [0, 1].map(|node| connect_v5(cluster.address(node), &format!("publisher{node}")));
    for number in 0..quick_or_full(16, FLOOD_MESSAGES) {
        let publisher = &mut publishers[usize::from(number) % 2];
        publisher.publish(&message(
            "unaffected",
            QoS::AtLeastOnce,
            &number.to_be_bytes(),
        ));
        let received = subscriber.receive();
        assert_eq!(received.as_publish().payload, number.to_be_bytes());
        subscriber.acknowledge(&received.as_publish());
    }
    // Marking the paused node down would have unblocked the flood. The flood is still blocked, so
    // the other clients did not have to wait for that node's lease to expire.
    assert!(!flood_thread.is_finished());
    cluster.replicants[2].resume();
    for _ in 0..FLOOD_MESSAGES {
        let received = paused_subscriber.receive();
        paused_subscriber.acknowledge(&received.as_publish());
    }
    let mut flood_publisher = flood_thread.join().unwrap();
    for _ in 0..FLOOD_MESSAGES {
        assert!(matches!(
            flood_publisher.receive().packet(),
            Packet::PubAck(_)
        ));
    }
    cluster.replicants[2].wait_ready();
}

/// Connects a client with a will on `will/{id}`.
fn connect_with_will(address: SocketAddr, id: &str) -> Client {
    let topic = format!("will/{id}");
    let mut connect = Connect::new(Version::V5, id);
    connect.will = Some(LastWill {
        topic: &topic,
        payload: b"gone",
        qos: QoS::AtLeastOnce,
        retain: false,
        delay_s: 0,
        properties: Default::default(),
    });
    let mut client = Client::open(address, Version::V5);
    client.connect(&connect);
    client
}

fn expect_will(will_watcher: &mut Client, topic: &str) {
    let received = will_watcher.receive();
    let publish = received.as_publish();
    assert_eq!((publish.topic, publish.payload), (topic, &b"gone"[..]));
    will_watcher.acknowledge(&publish);
}

/// Asserts that `member`, the surviving subscriber of a shared subscription, receives every
/// message, including those first assigned to the subscriber whose node was killed.
fn expect_all_shared_messages(member: &mut Client) {
    let mut payloads = BTreeSet::new();
    for _ in 0..SHARED_MESSAGES {
        let received = member.receive();
        let publish = received.as_publish();
        payloads.insert(publish.payload.to_vec());
        member.acknowledge(&publish);
    }
    assert_eq!(payloads.len(), usize::from(SHARED_MESSAGES));
    member.expect_nothing_pending();
}

/// Kills a replicant. Publishers to its clients wait until the cluster marks it down; other
/// publishers do not. Its clients can reconnect elsewhere, and each of their wills is published
/// once.
pub(crate) fn replicant_crash(cluster: &mut Cluster) {
    let mut victim_subscriber = connect_v5(cluster.address(2), "victim");
    victim_subscriber.subscribe_to("to/victim", QoS::AtLeastOnce);
    let mut will_watcher = connect_v5(cluster.address(0), "will-watcher");
    will_watcher.subscribe_to("will/#", QoS::AtLeastOnce);
    let will_clients =
        ["returns", "stays away"].map(|id| connect_with_will(cluster.address(2), id));
    let mut members =
        [0, 2].map(|node| connect_v5(cluster.address(node), &format!("member{node}")));
    for member in &mut members {
        member.subscribe_to("$share/group/work", QoS::AtLeastOnce);
    }
    let mut work_publisher = connect_v5(cluster.address(1), "work-publisher");
    let max_waits = under_traffic(cluster, &[0, 1], |cluster| {
        // Pause the node before killing it, so that its subscriber is assigned a share of the
        // `work` messages but acknowledges none.
        cluster.replicants[2].pause();
        for number in 1..=SHARED_MESSAGES {
            let payload = number.to_be_bytes();
            let mut publish = message("work", QoS::AtLeastOnce, &payload);
            publish.packet_id = Some(to_packet_id(number));
            work_publisher.send(&Packet::Publish(publish));
        }
        cluster.replicants[2].kill();
        // When a client reconnects elsewhere, the will of its previous connection is published.
        let reconnected = connect_with_will(cluster.address(1), "returns");
        expect_will(&mut will_watcher, "will/returns");
        reconnected.disconnect();
        let mut publisher = connect_v5(cluster.address(0), "waits");
        let start = Instant::now();
        // The PUBACK arrives only once the subscriber's node is marked down, which also removes its
        // routes.
        publisher.publish(&message("to/victim", QoS::AtLeastOnce, b"?"));
        let elapsed = start.elapsed();
        println!("the node was marked down after {elapsed:?}");
        let admin = cluster.replicants[0].admin_client();
        // Check that no route is left for the topic. The page size is arbitrary.
        let page_request = PageRequest {
            from: None,
            limit: 9,
        };
        let routes = block_on_timeout(WAIT_TIMEOUT, admin.match_routes("to/victim", &page_request));
        assert_eq!(routes.unwrap().unwrap().routes, []);
        let mut moved_subscriber = connect_v5(cluster.address(1), "victim");
        moved_subscriber.subscribe_to("to/victim", QoS::AtLeastOnce);
        // Connect after the SUBACK, so that replicant 0 has the new route: a CONNACK waits until
        // the node has applied everything committed before the CONNECT.
        let mut publisher = connect_v5(cluster.address(0), "again");
        publisher.publish(&message("to/victim", QoS::AtLeastOnce, b"again"));
        assert_eq!(moved_subscriber.receive().as_publish().payload, b"again");
        expect_will(&mut will_watcher, "will/stays away");
        expect_all_shared_messages(&mut members[0]);
    });
    drop(will_clients);
    println!("a replicant was killed: {max_waits:?}");
    cluster.replicants[2].start();
    cluster.replicants[2].wait_ready();
    // Restart with an empty data directory, like a container without a volume.
    let node = &mut cluster.replicants[2];
    node.kill();
    std::fs::remove_dir_all(&node.dir).unwrap();
    node.start();
    cluster.replicants[2].wait_ready();
    wait_until("the replicant is listed exactly once", || {
        let status = cluster.cores[0].status()?;
        let name = &cluster.replicants[2].name;
        let count = status
            .nodes
            .iter()
            .filter(|node| node.name == *name)
            .count();
        (count == 1).then_some(()).ok_or(format!("{status:?}"))
    });
    // The restarts must not publish any will again.
    will_watcher.expect_nothing_pending();
}
