//! Clients of different nodes talk to each other as if on one.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::fixture::{Tiers, client};
use crate::client::{Client, message};
use crate::support::load::quick_or_full;
use crate::support::wait::until;

pub(crate) const ALL: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

fn message_count() -> u32 {
    quick_or_full(20, 200)
}

pub(crate) fn every_pair(tiers: &Tiers) {
    let nodes = tiers.replicants.len();
    for to in 0..nodes {
        for from in 0..nodes {
            for qos in ALL {
                let topic = format!("pair/{from}/{to}/{}", qos as u8);
                let mut subscriber = client(tiers.address(to), &format!("s-{topic}"));
                subscriber.subscribe_to(&topic, qos);
                let mut publisher = client(tiers.address(from), &format!("p-{topic}"));
                for number in 0..message_count() {
                    publisher.publish(&message(&topic, qos, &number.to_be_bytes()));
                }
                for number in 0..message_count() {
                    let received = subscriber.receive();
                    let publish = received.publish();
                    let shown = (publish.payload, publish.qos, publish.topic);
                    assert_eq!(shown, (&number.to_be_bytes()[..], qos, &topic[..]));
                    subscriber.acknowledge(&publish);
                }
            }
        }
    }
}

/// Whoever publishes after a SUBACK, anywhere, reaches the subscriber.
pub(crate) fn seen_by_all_after_the_suback(tiers: &Tiers, times: u32) {
    const CLIENTS: u32 = 40;
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            scope.spawn(move || {
                let (here, there) = (number as usize % 3, (number as usize + 1) % 3);
                let mut subscriber = client(tiers.address(here), &format!("seer{number}"));
                let mut publisher = client(tiers.address(there), &format!("sayer{number}"));
                for time in 0..times / CLIENTS {
                    let topic = format!("seen/{number}/{time}");
                    subscriber.subscribe_to(&topic, QoS::AtMostOnce);
                    publisher.publish(&message(&topic, QoS::AtMostOnce, b"now"));
                    assert_eq!(subscriber.receive().publish().topic, topic);
                    subscriber.unsubscribe(&[&topic]);
                }
            });
        }
    });
}

pub(crate) fn nobody_listens(tiers: &Tiers) {
    let mut publisher = client(tiers.address(0), "lonely");
    publisher.send(&Packet::Publish(message("nobody", QoS::AtLeastOnce, b"?")));
    match publisher.receive().packet() {
        Packet::PubAck(ack) => assert_eq!(ack.reason, ReasonCode::NoMatchingSubscribers),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn retained_everywhere(tiers: &Tiers) {
    let mut publisher = client(tiers.address(0), "keeper");
    let mut retained = message("kept/here", QoS::AtLeastOnce, b"first");
    retained.retain = true;
    publisher.publish(&retained);
    retained.payload = b"last";
    publisher.publish(&retained);
    for node in 0..tiers.replicants.len() {
        let mut late = client(tiers.address(node), &format!("late{node}"));
        late.subscribe_to("kept/#", QoS::AtLeastOnce);
        let received = late.receive();
        let publish = received.publish();
        assert_eq!((publish.payload, publish.retain), (&b"last"[..], true));
    }
}

/// Members on three nodes, publishers on all: each message comes once.
pub(crate) fn shared_among_nodes(tiers: &Tiers) {
    const TOTAL: usize = 300;
    let nodes = tiers.replicants.len();
    let mut members: Vec<Client> = (0..nodes)
        .map(|node| {
            let mut member = client(tiers.address(node), &format!("member{node}"));
            member.subscribe_to("$share/g/work/+", QoS::AtLeastOnce);
            member
        })
        .collect();
    let mut publishers: Vec<Client> = (0..nodes)
        .map(|node| client(tiers.address(node), &format!("boss{node}")))
        .collect();
    for number in 0..TOTAL {
        let payload = (number as u32).to_be_bytes();
        let work = message("work/a", QoS::AtLeastOnce, &payload);
        publishers[number % nodes].publish(&work);
    }
    let mut shares = vec![Vec::<u32>::new(); nodes];
    until("every message is delivered", || {
        for (member, share) in members.iter_mut().zip(&mut shares) {
            let socket = member.socket.as_ref().unwrap();
            socket
                .set_read_timeout(Some(Duration::from_millis(500)))
                .unwrap();
            while let Some(received) = member.receive_soon() {
                let publish = received.publish();
                share.push(u32::from_be_bytes(publish.payload.try_into().unwrap()));
                member.acknowledge(&publish);
            }
        }
        let count: usize = shares.iter().map(Vec::len).sum();
        (count >= TOTAL).then_some(()).ok_or(count.to_string())
    });
    // Members are chosen at random, so each gets a substantial share.
    for share in &shares {
        assert!(share.len() > TOTAL / nodes / 3, "{shares:?}");
    }
    let mut all: Vec<u32> = shares.concat();
    all.sort_unstable();
    assert!(all.iter().copied().eq(0..TOTAL as u32), "{all:?}");
}

/// What is for a member that is away goes to one on another node, and so does what a member
/// leaves behind.
pub(crate) fn shared_with_who_is_there(tiers: &Tiers) {
    const TOTAL: u16 = 60;
    let mut members = [0, 1].map(|node| client(tiers.address(node), &format!("crew{node}")));
    for member in &mut members {
        member.subscribe_to("$share/crew/job", QoS::AtLeastOnce);
    }
    let mut absent = Client::open(tiers.address(2), Version::V5);
    absent.connect(&Connect {
        session_expiry_s: Some(600),
        ..Connect::new(Version::V5, "absent")
    });
    absent.subscribe_to("$share/crew/job", QoS::AtLeastOnce);
    absent.leave();
    for node in [1, 2] {
        let mut boss = client(tiers.address(node), "boss");
        for number in 0..TOTAL / 2 {
            let payload = [node as u8, number as u8];
            boss.publish(&message("job", QoS::AtLeastOnce, &payload));
        }
    }
    let [mut stays, leaves] = members;
    // It has acknowledged nothing.
    leaves.leave();
    let mut done = BTreeSet::new();
    for _ in 0..TOTAL {
        let received = stays.receive();
        let publish = received.publish();
        done.insert(publish.payload.to_vec());
        stays.acknowledge(&publish);
    }
    assert_eq!(done.len(), usize::from(TOTAL));
    stays.expect_silence();
}

/// What its members had, and had not acknowledged, others get.
pub(crate) fn shared_when_a_node_stops(tiers: &mut Tiers) {
    const TOTAL: u16 = 300;
    const LEAVING: usize = 6;
    let mut stays = client(tiers.address(0), "stays");
    stays.subscribe_to("$share/shift/task", QoS::AtLeastOnce);
    // On all reactors of that node.
    let leaving: Vec<Client> = (0..LEAVING)
        .map(|number| {
            let mut member = client(tiers.address(2), &format!("shift{number}"));
            member.subscribe_to("$share/shift/task", QoS::AtLeastOnce);
            member
        })
        .collect();
    let mut boss = client(tiers.address(1), "boss");
    for number in 0..TOTAL {
        let payload = number.to_be_bytes();
        boss.publish(&message("task", QoS::AtLeastOnce, &payload));
    }
    // They acknowledge nothing, and close their sockets once the node disconnects them.
    let gone = std::thread::spawn(move || {
        for mut member in leaving {
            while let Some(received) = member.try_receive() {
                if matches!(received.packet(), Packet::Disconnect(_)) {
                    break;
                }
            }
        }
    });
    assert!(tiers.replicants[2].node.terminate().success());
    gone.join().unwrap();
    let mut done = BTreeSet::new();
    while done.len() < usize::from(TOTAL) {
        let received = stays.receive();
        let publish = received.publish();
        done.insert(publish.payload.to_vec());
        stays.acknowledge(&publish);
    }
    tiers.replicants[2].node.start();
    tiers.replicants[2].wait_ready();
}

/// The client connects to another node: the first one ends its connection.
pub(crate) fn taken_over(tiers: &Tiers) {
    for number in 0..20 {
        let id = format!("mover{number}");
        let mut before = client(tiers.address(number % 3), &id);
        let mut after = client(tiers.address((number + 1) % 3), &id);
        match before.receive().packet() {
            Packet::Disconnect(disconnect) => {
                assert_eq!(disconnect.reason, ReasonCode::SessionTakenOver);
            }
            other => panic!("{other:?}"),
        }
        assert!(before.try_receive().is_none());
        after.subscribe_to("mine", QoS::AtMostOnce);
    }
}

/// Also for a client that subscribes on one node and comes back to another.
pub(crate) fn version_3_too(tiers: &Tiers) {
    let mut old = Client::open(tiers.address(0), Version::V3_1_1);
    old.connect(&Connect::new(Version::V3_1_1, "old"));
    old.subscribe(&[("old/#", SubscriptionOptions::of_qos(QoS::ExactlyOnce))]);
    let mut publisher = client(tiers.address(2), "new");
    publisher.publish(&message("old/friend", QoS::ExactlyOnce, b"hi"));
    let received = old.receive();
    old.acknowledge(&received.publish());
}
