//! What clients see when nodes die.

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

use super::fixture::{Tiers, client};
use super::messages::ALL;
use super::shim::Shim;
use crate::client::{Client, id, message};
use crate::support::ask;
use crate::support::load::quick_or_full;
use crate::support::wait::{PATIENCE, until};

/// Messages to a node that takes none.
const FLOOD: u16 = 160;
/// Messages to a group of which one half is dead.
const SHARED: u16 = 20;

/// Between two messages of a publisher.
fn pace() -> Duration {
    quick_or_full(Duration::from_millis(200), Duration::from_millis(20))
}

/// The longest that any client had to wait while something happened.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    /// For an acknowledgement.
    pub(crate) acknowledgement: Duration,
    /// For the next message of QoS 0.
    pub(crate) message: Duration,
}

/// Publishes between all these replicants, with every QoS, while `happens` runs, and checks that
/// everything comes, in order and once.
pub(crate) fn under_traffic(
    tiers: &mut Tiers,
    nodes: &[usize],
    happens: impl FnOnce(&mut Tiers),
) -> Waits {
    let addresses: Vec<SocketAddr> = nodes.iter().map(|node| tiers.address(*node)).collect();
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let mut streams = Vec::new();
        for from in &addresses {
            for to in &addresses {
                for qos in ALL {
                    let topic = format!("traffic/{}/{}/{}", from.port(), to.port(), qos as u8);
                    // Before anything happens: without the cores they would not get in.
                    let mut subscriber = client(*to, &format!("to/{topic}"));
                    subscriber.subscribe_to(&topic, qos);
                    let publisher = client(*from, &format!("from/{topic}"));
                    let publishing = scope.spawn(move || publish(publisher, &topic, qos, is_over));
                    let receiving = scope.spawn(move || receive(subscriber));
                    streams.push((qos, publishing, receiving));
                }
            }
        }
        // Also when it panics, or the threads would never end.
        let happened = catch_unwind(AssertUnwindSafe(|| happens(tiers)));
        is_over.store(true, Ordering::Relaxed);
        let mut waits = Waits::default();
        for (qos, publishing, receiving) in streams {
            let (sent, acknowledgement) = publishing.join().unwrap();
            let (received, message) = receiving.join().unwrap();
            assert_eq!(received, sent);
            waits.acknowledgement = acknowledgement.max(waits.acknowledgement);
            if qos == QoS::AtMostOnce {
                waits.message = message.max(waits.message);
            }
        }
        if let Err(panic) = happened {
            resume_unwind(panic);
        }
        waits
    })
}

/// Returns how many it has published, and the longest wait for an acknowledgement.
fn publish(mut publisher: Client, topic: &str, qos: QoS, is_over: &AtomicBool) -> (u32, Duration) {
    let (mut sent, mut longest) = (0_u32, Duration::ZERO);
    while !is_over.load(Ordering::Relaxed) {
        let start = Instant::now();
        publisher.publish(&message(topic, qos, &sent.to_be_bytes()));
        longest = longest.max(start.elapsed());
        sent += 1;
        std::thread::sleep(pace());
    }
    publisher.publish(&message(topic, qos, b"end"));
    (sent, longest)
}

/// Returns how many have come, and the longest time without any.
fn receive(mut subscriber: Client) -> (u32, Duration) {
    let (mut received, mut longest) = (0_u32, Duration::ZERO);
    loop {
        let start = Instant::now();
        let next = subscriber.receive();
        longest = longest.max(start.elapsed());
        let publish = next.publish();
        subscriber.acknowledge(&publish);
        if publish.payload == b"end" {
            return (received, longest);
        }
        assert_eq!(publish.payload, received.to_be_bytes());
        received += 1;
    }
}

/// No client is disconnected, publishing goes on, and every replicant goes on with another core
/// where it was.
pub(crate) fn a_core_dies(tiers: &mut Tiers, choose: impl FnOnce(&mut Tiers) -> usize) {
    let snapshots = snapshots(tiers);
    let waits = under_traffic(tiers, &[0, 1, 2], |tiers| {
        let victim = choose(tiers);
        let orphans = followers(tiers, victim);
        let known = applied(tiers, &orphans);
        tiers.cores.nodes[victim].kill();
        let start = Instant::now();
        let mut first = client(tiers.address(0), "first");
        first.subscribe_to("first", QoS::AtLeastOnce);
        wait_followed(tiers, &orphans, &known);
        let took = start.elapsed();
        println!("{} that followed it went on within {took:?}", orphans.len());
        // New subscriptions wait for an election at most.
        let start = Instant::now();
        for node in 0..tiers.replicants.len() {
            let mut late = client(tiers.address(node), &format!("late{node}"));
            late.subscribe_to("late", QoS::AtLeastOnce);
        }
        let took = start.elapsed();
        println!("without that core, three clients came and subscribed within {took:?}");
        tiers.cores.nodes[victim].start();
        tiers.cores.wait_whole();
    });
    println!("a core was killed: {waits:?}");
    assert_eq!(snapshots, self::snapshots(tiers));
}

/// The replicants that follow that core.
fn followers(tiers: &Tiers, core: usize) -> Vec<usize> {
    let metric = format!(
        "quorate_replicant_upstream{{core=\"{}\"}}",
        tiers.cores.nodes[core].name
    );
    let follows = |at: &usize| tiers.replicants[*at].node.metric(&metric) == 1;
    (0..tiers.replicants.len()).filter(follows).collect()
}

/// A core that the first replicant follows.
pub(crate) fn followed(tiers: &mut Tiers) -> usize {
    tiers.cores.wait_whole();
    until("the replicant follows a core", || {
        (0..tiers.cores.nodes.len())
            .find(|core| followers(tiers, *core).contains(&0))
            .ok_or("it follows none".to_owned())
    })
}

/// Waits until these replicants have heard of more than they knew.
fn wait_followed(tiers: &Tiers, replicants: &[usize], known: &[u64]) {
    until("they follow a core", || {
        let now = applied(tiers, replicants);
        let go_on = now.iter().zip(known).all(|(now, known)| now > known);
        go_on.then_some(()).ok_or(format!("{known:?} {now:?}"))
    });
}

fn applied(tiers: &Tiers, replicants: &[usize]) -> Vec<u64> {
    let nodes = replicants.iter().map(|at| &tiers.replicants[*at].node);
    let applied = nodes.map(|node| node.metric("quorate_replicant_applied_revision"));
    applied.collect()
}

/// Publishing goes on without them, and nobody begins anew when they come back.
pub(crate) fn all_cores_die(tiers: &mut Tiers) {
    let snapshots = snapshots(tiers);
    let waits = under_traffic(tiers, &[0, 1, 2], |tiers| {
        let known = applied(tiers, &[0, 1, 2]);
        for core in &mut tiers.cores.nodes {
            core.kill();
        }
        for core in tiers.cores.nodes.iter_mut().rev() {
            core.start();
        }
        tiers.cores.wait_whole();
        let start = Instant::now();
        tiers.replicants[0].wait_ready();
        let mut late = client(tiers.address(0), "later");
        late.subscribe_to("later", QoS::AtLeastOnce);
        wait_followed(tiers, &[0, 1, 2], &known);
        let took = start.elapsed();
        println!("all replicants followed them again within {took:?}");
    });
    println!("all cores were killed: {waits:?}");
    assert_eq!(snapshots, self::snapshots(tiers));
}

/// The core says why it stops, and nobody else notices.
pub(crate) fn a_disk_fails(tiers: &mut Tiers) {
    let shim = Shim::new();
    let victim = tiers.cores.follower();
    let core = &mut tiers.cores.nodes[victim];
    core.environment = shim.environment(&core.dir).into();
    core.kill();
    core.start();
    tiers.cores.wait_whole();
    for (fault, reason) in [
        ("eio", "Input/output error"),
        ("enospc", "No space left on device"),
    ] {
        let waits = under_traffic(tiers, &[0, 1, 2], |tiers| {
            shim.set(fault);
            let mut late = client(tiers.address(0), "unaware");
            late.subscribe_to("unaware", QoS::AtLeastOnce);
            let core = &mut tiers.cores.nodes[victim];
            core.wait_dead();
            let log = core.log();
            assert!(log.contains(reason), "{log}");
            shim.set("none");
            core.start();
            tiers.cores.wait_whole();
        });
        println!("the disk of a core failed with {fault}: {waits:?}");
    }
}

/// Without a majority, clients are served until the leases end. Then nothing is acknowledged
/// until it is back, and nothing is lost; messages of QoS 0 go on all the time.
pub(crate) fn most_cores_die(tiers: &mut Tiers) {
    let waits = under_traffic(tiers, &[0, 1, 2], |tiers| {
        let survivor = tiers.cores.follower();
        let is_victim = |at: &usize| *at != survivor;
        let victims: Vec<usize> = (0..3).filter(is_victim).collect();
        let mut hears = client(tiers.address(1), "hears");
        hears.subscribe_to("talk", QoS::AtMostOnce);
        // Connecting after the SUBACK ensures that this node has the route.
        let mut held = client(tiers.address(0), "held");
        let start = Instant::now();
        for victim in &victims {
            tiers.cores.nodes[*victim].kill();
        }
        wait_fenced(tiers);
        let took = start.elapsed();
        println!("without a majority, nodes served for {took:?}");
        let mut publish = message("held", QoS::AtLeastOnce, b"!");
        publish.packet_id = Some(id(1));
        held.send(&Packet::Publish(publish));
        held.expect_silence();
        let mut newcomer = Client::open(tiers.address(0), Version::V5);
        newcomer.send(&Packet::Connect(Connect::new(Version::V5, "newcomer")));
        newcomer.expect_refusal(ReasonCode::ServerUnavailable);
        held.publish(&message("talk", QoS::AtMostOnce, b"still"));
        hears.expect_message("talk", b"still");
        // Sent last, because a pending SUBSCRIBE delays the client's later publishes.
        let options = SubscriptionOptions::of_qos(QoS::AtLeastOnce);
        held.ask_for(2, &[("later", options)]);
        held.expect_silence();
        for victim in victims {
            tiers.cores.nodes[victim].start();
        }
        tiers.cores.wait_whole();
        for replicant in &tiers.replicants {
            replicant.wait_ready();
        }
        let answers = [held.receive(), held.receive()];
        let has = |is: fn(&Packet<'_>) -> bool| answers.iter().any(|answer| is(&answer.packet()));
        assert!(has(|it| matches!(it, Packet::PubAck(_))));
        assert!(has(|it| matches!(it, Packet::SubAck(_))));
    });
    println!("two cores of three were killed: {waits:?}");
}

/// Without a majority nobody serves any more, a while later.
pub(crate) fn wait_fenced(tiers: &Tiers) {
    until("the replicants are fenced", || {
        let ready = tiers.replicants.iter();
        let ready = ready.map(|it| it.node.metric("quorate_replicant_ready"));
        let ready = ready.sum::<u64>();
        (ready == 0).then_some(()).ok_or(format!("{ready} serve"))
    });
    for replicant in &tiers.replicants {
        let answer = replicant.node.get("/readyz").expect("the node answers");
        assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    }
}

fn snapshots(tiers: &Tiers) -> Vec<u64> {
    let replicants = tiers.replicants.iter();
    let snapshots = replicants.map(|it| it.node.metric("quorate_replicant_snapshots_total"));
    snapshots.collect()
}

/// Whoever subscribes elsewhere waits for it a quarter of a second, and not for ever. Who
/// publishes to its clients is held up, and nobody else.
pub(crate) fn a_replicant_is_paused(tiers: &Tiers) {
    let mut slow = client(tiers.address(2), "slow");
    slow.subscribe_to("slow", QoS::AtLeastOnce);
    let mut flood = client(tiers.address(0), "flood");
    tiers.replicants[2].node.pause();
    let flooding = std::thread::spawn(move || {
        // Several times what is kept for a node, and in sockets.
        let payload = vec![0; 40 * 1024 * 1024 / usize::from(FLOOD)];
        for number in 1..=FLOOD {
            let mut publish = message("slow", QoS::AtLeastOnce, &payload);
            publish.packet_id = Some(id(number));
            flood.send(&Packet::Publish(publish));
        }
        flood
    });
    let mut subscriber = client(tiers.address(0), "patient");
    let start = Instant::now();
    subscriber.subscribe_to("patience", QoS::AtLeastOnce);
    let took = start.elapsed();
    println!("a SUBACK with a paused replicant took {took:?}");
    let mut publishers = [0, 1].map(|node| client(tiers.address(node), &format!("calm{node}")));
    for number in 0..quick_or_full(16, FLOOD) {
        let publisher = &mut publishers[usize::from(number) % 2];
        publisher.publish(&message(
            "patience",
            QoS::AtLeastOnce,
            &number.to_be_bytes(),
        ));
        let received = subscriber.receive();
        assert_eq!(received.publish().payload, number.to_be_bytes());
        subscriber.acknowledge(&received.publish());
    }
    // The flood is still blocked, so the other clients did not wait for the lease to expire.
    assert!(!flooding.is_finished());
    tiers.replicants[2].node.go_on();
    for _ in 0..FLOOD {
        let received = slow.receive();
        slow.acknowledge(&received.publish());
    }
    let mut flood = flooding.join().unwrap();
    for _ in 0..FLOOD {
        assert!(matches!(flood.receive().packet(), Packet::PubAck(_)));
    }
    tiers.replicants[2].wait_ready();
}

/// A client whose death is to be told.
fn mortal(address: SocketAddr, id: &str) -> Client {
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

fn expect_will(heir: &mut Client, topic: &str) {
    let received = heir.receive();
    let publish = received.publish();
    assert_eq!((publish.topic, publish.payload), (topic, &b"gone"[..]));
    heir.acknowledge(&publish);
}

/// Also what was meant for the other member.
fn expect_all_work(member: &mut Client) {
    let mut done = BTreeSet::new();
    for _ in 0..SHARED {
        let received = member.receive();
        let publish = received.publish();
        done.insert(publish.payload.to_vec());
        member.acknowledge(&publish);
    }
    assert_eq!(done.len(), usize::from(SHARED));
    member.expect_silence();
}

/// Those who publish to its clients wait until the cluster has given it up; nobody else does,
/// and its clients find another node.
pub(crate) fn a_replicant_dies(tiers: &mut Tiers) {
    let mut lost = client(tiers.address(2), "lost");
    lost.subscribe_to("to/the/lost", QoS::AtLeastOnce);
    let mut heir = client(tiers.address(0), "heir");
    heir.subscribe_to("will/#", QoS::AtLeastOnce);
    let mortals = ["returns", "stays away"].map(|id| mortal(tiers.address(2), id));
    let mut members = [0, 2].map(|node| client(tiers.address(node), &format!("member{node}")));
    for member in &mut members {
        member.subscribe_to("$share/group/work", QoS::AtLeastOnce);
    }
    let mut employer = client(tiers.address(1), "employer");
    let waits = under_traffic(tiers, &[0, 1], |tiers| {
        // It gets its part of them, and accepts none.
        tiers.replicants[2].node.pause();
        for number in 1..=SHARED {
            let payload = number.to_be_bytes();
            let mut publish = message("work", QoS::AtLeastOnce, &payload);
            publish.packet_id = Some(id(number));
            employer.send(&Packet::Publish(publish));
        }
        tiers.replicants[2].node.kill();
        // Whoever comes back finds that its last words were said before.
        let returned = mortal(tiers.address(1), "returns");
        expect_will(&mut heir, "will/returns");
        returned.leave();
        let mut publisher = client(tiers.address(0), "waits");
        let start = Instant::now();
        publisher.publish(&message("to/the/lost", QoS::AtLeastOnce, b"?"));
        let took = start.elapsed();
        println!("a node was given up after {took:?}");
        let admin = tiers.replicants[0].node.client();
        let span = PageRequest {
            from: None,
            limit: 9,
        };
        let routes = ask(PATIENCE, admin.match_routes("to/the/lost", &span));
        assert_eq!(routes.unwrap().unwrap().routes, []);
        let mut found = client(tiers.address(1), "lost");
        found.subscribe_to("to/the/lost", QoS::AtLeastOnce);
        // Connecting after the SUBACK ensures that this node has the route.
        let mut publisher = client(tiers.address(0), "again");
        publisher.publish(&message("to/the/lost", QoS::AtLeastOnce, b"again"));
        assert_eq!(found.receive().publish().payload, b"again");
        expect_will(&mut heir, "will/stays away");
        expect_all_work(&mut members[0]);
    });
    drop(mortals);
    println!("a replicant was killed: {waits:?}");
    tiers.replicants[2].node.start();
    tiers.replicants[2].wait_ready();
    // As a container without a volume.
    let node = &mut tiers.replicants[2].node;
    node.kill();
    std::fs::remove_dir_all(&node.dir).unwrap();
    node.start();
    tiers.replicants[2].wait_ready();
    until("it is a member once", || {
        let status = tiers.cores.nodes[0].status()?;
        let name = &tiers.replicants[2].node.name;
        let count = status
            .nodes
            .iter()
            .filter(|node| node.name == *name)
            .count();
        (count == 1).then_some(()).ok_or(format!("{status:?}"))
    });
    // Nobody has said the last words once more.
    heir.expect_silence();
}
