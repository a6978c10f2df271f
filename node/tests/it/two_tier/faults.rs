//! Fault scenarios for a cluster of three cores and three replicants: what clients see when nodes
//! crash, pause or lose their disk.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_admin::PageRequest;
use quorate_model::retained::QoS;
use quorate_model::timing::Timing;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::routing::expect_distinct_messages;
use super::shim::Shim;
use crate::support::assertions::assert_contains;
use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::load::quick_or_full;
use crate::support::mqtt::{ALL_QOS, connect_with, last_will, qos1_packet, subscribed};
use crate::support::node::Node;
use crate::support::wait::{WAIT_TIMEOUT, block_on_timeout, ensure, wait_for_value, wait_until};

const SNAPSHOTS: &str = "quorate_replicant_snapshots_total";
/// The number of messages sent to a paused node.
const FLOOD_MESSAGES: u16 = 160;
/// The number of messages sent to a shared subscription that loses one of its two members.
const SHARED_MESSAGES: u16 = 20;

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
    // Connect before the fault, because a CONNECT needs the cores, and before starting any thread,
    // so that a failure here does not leave the scope waiting for threads that never stop.
    let mut pairs = Vec::new();
    for from in &addresses {
        for to in &addresses {
            for qos in ALL_QOS {
                let topic = format!("traffic/{}/{}/{}", from.port(), to.port(), qos as u8);
                let mut subscriber = connect_v5(*to, &format!("to/{topic}"));
                subscriber.subscribe_to(&topic, qos);
                let publisher = connect_v5(*from, &format!("from/{topic}"));
                pairs.push((topic, qos, publisher, subscriber));
            }
        }
    }
    let stop = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let mut streams = Vec::new();
        for (topic, qos, publisher, subscriber) in pairs {
            let publisher_thread =
                scope.spawn(move || publish_until_stopped(publisher, &topic, qos, stop));
            let subscriber_thread = scope.spawn(move || receive_until_end(subscriber));
            streams.push((qos, publisher_thread, subscriber_thread));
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
    let mut sent = 0_u32;
    let mut max_wait = Duration::ZERO;
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        publisher.publish(&message(topic, qos, &sent.to_be_bytes()));
        max_wait = max_wait.max(start.elapsed());
        sent += 1;
        std::thread::sleep(Duration::from_millis(quick_or_full(200, 20)));
    }
    publisher.publish(&message(topic, qos, b"end"));
    (sent, max_wait)
}

/// Receives numbered messages up to the end marker, asserting their order. Returns their number and
/// the longest gap between two of them.
fn receive_until_end(mut subscriber: Client) -> (u32, Duration) {
    let mut received = 0_u32;
    let mut max_gap = Duration::ZERO;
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
    let snapshots_before = replicant_metrics(cluster, SNAPSHOTS);
    let max_waits = under_traffic(cluster, &[0, 1, 2], |cluster| {
        let victim = choose_core(cluster);
        let affected = replicants_with_upstream(cluster, victim);
        let revisions_before = applied_revisions(cluster, &affected);
        cluster.cores[victim].kill();
        let start = Instant::now();
        // Connecting and subscribing write to the cluster state, which gives the affected
        // replicants something new to replicate.
        let _subscriber = subscribed(cluster.address(0), "first", "first");
        wait_replication_resumed(cluster, &affected, &revisions_before);
        let elapsed = start.elapsed();
        println!(
            "{} replicants switched to another core within {elapsed:?}",
            affected.len()
        );
        // New subscriptions are delayed by at most one election.
        let start = Instant::now();
        for node in 0..cluster.replicants.len() {
            let _new_client = subscribed(cluster.address(node), &format!("late{node}"), "late");
        }
        let elapsed = start.elapsed();
        println!("with the core down, three clients connected and subscribed within {elapsed:?}");
        cluster.cores[victim].start();
        cluster.wait_healthy();
    });
    println!("a core was killed: {max_waits:?}");
    assert_eq!(snapshots_before, replicant_metrics(cluster, SNAPSHOTS));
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
        let mut pairs = revisions.iter().zip(revisions_before);
        let all_advanced = pairs.all(|(current, previous)| current > previous);
        ensure(all_advanced, (revisions_before, &revisions))
    });
}

fn applied_revisions(cluster: &Cluster, replicants: &[usize]) -> Vec<u64> {
    let nodes = replicants.iter().map(|index| &cluster.replicants[*index]);
    let revisions = nodes.map(|node| node.metric("quorate_replicant_applied_revision"));
    revisions.collect()
}

/// Kills and restarts all cores. Publishing continues, and no replicant needs a snapshot.
pub(crate) fn all_cores_crash(cluster: &mut Cluster) {
    let snapshots_before = replicant_metrics(cluster, SNAPSHOTS);
    let max_waits = under_traffic(cluster, &[0, 1, 2], |cluster| {
        let revisions_before = applied_revisions(cluster, &[0, 1, 2]);
        let mut publisher = connect_v5(cluster.address(0), "lease-probe");
        cluster.cores.iter_mut().for_each(Node::kill);
        let old_leases_end = Instant::now() + Timing::DEFAULT.lease;
        cluster.cores.iter_mut().rev().for_each(Node::start);
        cluster.wait_healthy();
        // A replicant refuses clients if its old lease ends before the restarted cores have renewed
        // it. It also withholds acks, so a PUBACK after that lease has ended proves a renewal.
        std::thread::sleep(old_leases_end.saturating_duration_since(Instant::now()));
        publisher.publish(&message("lease-probe", QoS::AtLeastOnce, b""));
        let start = Instant::now();
        // Write to the cluster state, so that the replicants have something new to replicate.
        let _new_client = subscribed(cluster.address(0), "later", "later");
        wait_replication_resumed(cluster, &[0, 1, 2], &revisions_before);
        let elapsed = start.elapsed();
        println!("all replicants resumed replication within {elapsed:?}");
    });
    println!("all cores were killed: {max_waits:?}");
    assert_eq!(snapshots_before, replicant_metrics(cluster, SNAPSHOTS));
}

/// Injects I/O errors into one core. It logs the error and exits, and clients are unaffected.
pub(crate) fn disk_failure(cluster: &mut Cluster) {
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
            let _new_client = subscribed(cluster.address(0), "during-fault", "during-fault");
            let core = &mut cluster.cores[victim];
            core.wait_for_exit();
            let log = core.log_tail();
            assert_contains(&log, expected_error);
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
        blocked_client.send(&qos1_packet(1, "held", b"!"));
        // The PUBACK is withheld.
        blocked_client.expect_nothing_pending();
        let mut newcomer = Client::open(cluster.address(0), Version::V5);
        newcomer.send(&Packet::Connect(Connect::new(Version::V5, "newcomer")));
        newcomer.expect_refusal(ReasonCode::ServerUnavailable);
        blocked_client.publish(&message("talk", QoS::AtMostOnce, b"still"));
        subscriber.expect_message("talk", b"still");
        // A SUBACK is withheld too. Subscribe last, because a pending SUBSCRIBE would delay the
        // client's later publishes.
        let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
        blocked_client.send_subscribe(2, &[("later", options)]);
        blocked_client.expect_nothing_pending();
        for victim in victims {
            cluster.cores[victim].start();
        }
        cluster.wait_healthy();
        for replicant in &cluster.replicants {
            replicant.wait_ready();
        }
        let mut first_bytes = [(); 2].map(|()| blocked_client.receive().first_byte);
        first_bytes.sort_unstable();
        // The PUBACK and the SUBACK, in either order.
        assert_eq!(first_bytes, [0x40, 0x90]);
    });
    println!("two of three cores were killed: {max_waits:?}");
}

/// The value of a metric on each replicant.
pub(crate) fn replicant_metrics(cluster: &Cluster, name: &str) -> Vec<u64> {
    let replicants = cluster.replicants.iter();
    replicants.map(|replicant| replicant.metric(name)).collect()
}

/// Waits until every replicant is fenced: its lease has run out and it reports itself not ready.
pub(crate) fn wait_fenced(cluster: &Cluster) {
    wait_for_value("readiness", vec![0; cluster.replicants.len()], || {
        replicant_metrics(cluster, "quorate_replicant_ready")
    });
    for replicant in &cluster.replicants {
        let response = replicant
            .http_get("/readyz")
            .expect("no response from the node");
        assert!(response.starts_with("HTTP/1.1 503"), "{response}");
    }
}

/// Pauses a replicant and floods its subscriber. Every publish is acknowledged, the subscriber is
/// disconnected with a reason, and the node serves again.
pub(crate) fn replicant_pause(cluster: &Cluster) {
    let mut paused_subscriber = subscribed(cluster.address(2), "slow", "slow");
    let _route_holder = subscribed(cluster.address(0), "route-holder", "unaffected");
    let mut flood_publisher = connect_v5(cluster.address(0), "flood");
    cluster.replicants[2].pause();
    let flood_thread = std::thread::spawn(move || {
        // 40 MiB in total: several times the amount at which a responsive peer causes backpressure.
        let payload = vec![0; 40 * 1024 * 1024 / usize::from(FLOOD_MESSAGES)];
        for number in 1..=FLOOD_MESSAGES {
            flood_publisher.send(&qos1_packet(number, "slow", &payload));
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
        let payload = number.to_be_bytes();
        publisher.publish(&message("unaffected", QoS::AtLeastOnce, &payload));
        subscriber.expect_and_ack("unaffected", &payload);
    }
    let mut flood_publisher = flood_thread.join().unwrap();
    for _ in 0..FLOOD_MESSAGES {
        let received = flood_publisher.receive();
        assert!(matches!(received.packet(), Packet::PubAck(_)));
    }
    cluster.replicants[2].resume();
    // The backlog arrives at once and overflows the subscriber's queue, unless the machine is so
    // busy that the pause has outlasted the lease.
    let reasons = [ReasonCode::QuotaExceeded, ReasonCode::UseAnotherServer];
    loop {
        if let Packet::Disconnect(disconnect) = paused_subscriber.receive().packet() {
            assert!(reasons.contains(&disconnect.reason), "{disconnect:?}");
            break;
        }
    }
    cluster.replicants[2].wait_ready();
}

/// Connects a client with a will on `will/{id}`.
fn connect_with_will(address: SocketAddr, id: &str) -> Client {
    let topic = format!("will/{id}");
    let mut connect = Connect::new(Version::V5, id);
    connect.will = Some(last_will(&topic, false));
    connect_with(address, &connect)
}

/// Kills a replicant. Its clients can reconnect elsewhere, and each of their wills is published
/// once.
pub(crate) fn replicant_crash(cluster: &mut Cluster) {
    let _victim_subscriber = subscribed(cluster.address(2), "victim", "to/victim");
    let mut will_watcher = subscribed(cluster.address(0), "will-watcher", "will/#");
    let will_clients =
        ["returns", "stays away"].map(|id| connect_with_will(cluster.address(2), id));
    let mut members = [0, 2].map(|node| {
        let id = format!("member{node}");
        subscribed(cluster.address(node), &id, "$share/group/work")
    });
    let mut work_publisher = connect_v5(cluster.address(1), "work-publisher");
    let max_waits = under_traffic(cluster, &[0, 1], |cluster| {
        // Pause the node before killing it, so that its subscriber is assigned a share of the
        // `work` messages but acknowledges none.
        cluster.replicants[2].pause();
        for number in 1..=SHARED_MESSAGES {
            work_publisher.send(&qos1_packet(number, "work", &number.to_be_bytes()));
        }
        cluster.replicants[2].kill();
        // When a client reconnects elsewhere, the will of its previous connection is published.
        let reconnected = connect_with_will(cluster.address(1), "returns");
        will_watcher.expect_and_ack("will/returns", b"gone");
        reconnected.disconnect();
        let mut publisher = connect_v5(cluster.address(0), "unmatched");
        // The takeover has waited until the node was marked down, which also removed its routes.
        publisher.publish(&message("to/victim", QoS::AtLeastOnce, b"?"));
        let admin = cluster.replicants[0].admin_client();
        // Check that no route is left for the topic. The page size is arbitrary.
        let page_request = PageRequest {
            from: None,
            limit: 9,
        };
        let routes = block_on_timeout(WAIT_TIMEOUT, admin.match_routes("to/victim", &page_request));
        assert_eq!(routes.unwrap().unwrap().routes, []);
        let mut moved_subscriber = subscribed(cluster.address(1), "victim", "to/victim");
        // Connect after the SUBACK, so that replicant 0 has the new route: a CONNACK waits until
        // the node has applied everything committed before the CONNECT.
        let mut publisher = connect_v5(cluster.address(0), "again");
        publisher.publish(&message("to/victim", QoS::AtLeastOnce, b"again"));
        assert_eq!(moved_subscriber.receive().as_publish().payload, b"again");
        will_watcher.expect_and_ack("will/stays away", b"gone");
        // This includes the messages first assigned to the member whose node was killed.
        expect_distinct_messages(&mut members[0], SHARED_MESSAGES);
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
        let listings = status.nodes.iter().filter(|node| node.name == *name);
        ensure(listings.count() == 1, &status)
    });
    // The restarts must not publish any will again.
    will_watcher.expect_nothing_pending();
}
