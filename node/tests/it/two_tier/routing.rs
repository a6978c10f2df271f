//! Message routing scenarios: clients connected to different nodes of a cluster must behave as if
//! they were connected to a single broker. The scenarios need three replicants.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::load::quick_or_full;
use crate::support::mqtt::{
    ALL_QOS, connect_with, qos1_packet, receive_payload, retained_message, subscribed,
};
use crate::support::wait::{ensure, wait_until};

/// Expects `count` messages with distinct payloads, and no more.
fn expect_distinct_messages(client: &mut Client, count: u16) {
    let payloads: BTreeSet<_> = (0..count).map(|_| receive_payload(client)).collect();
    assert_eq!(payloads.len(), usize::from(count));
    client.expect_nothing_pending();
}

pub(crate) fn delivery_between_every_node_pair(cluster: &Cluster) {
    let message_count = quick_or_full(20_u32, 200);
    let node_count = cluster.replicants.len();
    for to in 0..node_count {
        for from in 0..node_count {
            for qos in ALL_QOS {
                let topic = format!("pair/{from}/{to}/{}", qos as u8);
                let mut subscriber = connect_v5(cluster.address(to), &format!("s-{topic}"));
                subscriber.subscribe_to(&topic, qos);
                let mut publisher = connect_v5(cluster.address(from), &format!("p-{topic}"));
                for number in 0..message_count {
                    publisher.publish(&message(&topic, qos, &number.to_be_bytes()));
                }
                for number in 0..message_count {
                    let received = subscriber.expect_and_ack(&topic, &number.to_be_bytes());
                    assert_eq!(received.as_publish().qos, qos);
                }
            }
        }
    }
}

/// A message published on another node after the SUBACK reaches the subscriber.
pub(crate) fn subscription_is_visible_after_suback(cluster: &Cluster, total_rounds: u32) {
    const CLIENTS: u32 = 40;
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            scope.spawn(move || {
                let address = |offset: u32| cluster.address((number + offset) as usize % 3);
                let mut subscriber = connect_v5(address(0), &format!("subscriber{number}"));
                let mut publisher = connect_v5(address(1), &format!("publisher{number}"));
                for round in 0..total_rounds / CLIENTS {
                    let topic = format!("seen/{number}/{round}");
                    subscriber.subscribe_to(&topic, QoS::AtMostOnce);
                    publisher.publish(&message(&topic, QoS::AtMostOnce, b"now"));
                    assert_eq!(subscriber.receive().as_publish().topic, topic);
                    subscriber.unsubscribe(&[&topic]);
                }
            });
        }
    });
}

pub(crate) fn puback_reports_no_matching_subscribers(cluster: &Cluster) {
    let mut publisher = connect_v5(cluster.address(0), "no-match");
    publisher.send(&qos1_packet(1, "unsubscribed", b"?"));
    match publisher.receive().packet() {
        Packet::PubAck(ack) => assert_eq!(ack.reason, ReasonCode::NoMatchingSubscribers),
        other => panic!("expected a PUBACK, got {other:?}"),
    }
}

pub(crate) fn retained_message_is_visible_on_every_node(cluster: &Cluster) {
    let mut publisher = connect_v5(cluster.address(0), "retainer");
    publisher.publish(&retained_message("retained/here", b"first"));
    publisher.publish(&retained_message("retained/here", b"last"));
    for node in 0..cluster.replicants.len() {
        let mut late_subscriber =
            subscribed(cluster.address(node), &format!("late{node}"), "retained/#");
        let received = late_subscriber.receive();
        let publish = received.as_publish();
        assert_eq!((publish.payload, publish.retain), (&b"last"[..], true));
    }
}

/// With a group member and a publisher on every node, each message is delivered exactly once.
pub(crate) fn shared_subscription_delivers_once(cluster: &Cluster) {
    const TOTAL: usize = 300;
    const ROUND: usize = 30;
    let node_count = cluster.replicants.len();
    let mut members: Vec<Client> = (0..node_count)
        .map(|node| {
            let id = format!("member{node}");
            subscribed(cluster.address(node), &id, "$share/g/work/+")
        })
        .collect();
    let mut publishers: Vec<Client> = (0..node_count)
        .map(|node| connect_v5(cluster.address(node), &format!("producer{node}")))
        .collect();
    let mut received_by_member = vec![Vec::<u32>::new(); node_count];
    // A round fits any member's send quota. A backlog would go to whichever member reads first.
    for end in (ROUND..=TOTAL).step_by(ROUND) {
        for number in end - ROUND..end {
            let payload = (number as u32).to_be_bytes();
            let job = message("work/a", QoS::AtLeastOnce, &payload);
            publishers[number % node_count].publish(&job);
        }
        // The last round waits longer, to catch duplicates.
        let timeout = Duration::from_millis(if end == TOTAL { 500 } else { 20 });
        wait_until("every message is delivered", || {
            for (member, numbers) in members.iter_mut().zip(&mut received_by_member) {
                let socket = member.socket.as_ref().unwrap();
                socket.set_read_timeout(Some(timeout)).unwrap();
                while let Some(received) = member.receive_unless_timed_out() {
                    let publish = received.as_publish();
                    numbers.push(u32::from_be_bytes(publish.payload.try_into().unwrap()));
                    member.acknowledge(&publish);
                }
            }
            let count: usize = received_by_member.iter().map(Vec::len).sum();
            ensure(count >= end, count)
        });
    }
    // Each member gets a substantial share.
    for numbers in &received_by_member {
        assert!(
            numbers.len() > TOTAL / node_count / 3,
            "{received_by_member:?}"
        );
    }
    let mut all_numbers: Vec<u32> = received_by_member.concat();
    all_numbers.sort_unstable();
    assert!(
        all_numbers.iter().copied().eq(0..TOTAL as u32),
        "{all_numbers:?}"
    );
}

/// Messages of a shared subscription skip an offline member, and those that a departing member has
/// not acknowledged are redelivered to a member on another node.
pub(crate) fn shared_subscription_skips_offline_members(cluster: &Cluster) {
    const TOTAL: u16 = 60;
    let filter = "$share/workers/job";
    let members =
        [0, 1].map(|node| subscribed(cluster.address(node), &format!("worker{node}"), filter));
    let connect = Connect {
        session_expiry_s: Some(600),
        ..Connect::new(Version::V5, "offline")
    };
    let mut offline_member = connect_with(cluster.address(2), &connect);
    offline_member.subscribe_to(filter, QoS::AtLeastOnce);
    offline_member.disconnect();
    for node in [1, 2] {
        let mut publisher = connect_v5(cluster.address(node), "producer");
        for number in 0..TOTAL / 2 {
            let payload = [node as u8, number as u8];
            publisher.publish(&message("job", QoS::AtLeastOnce, &payload));
        }
    }
    let [mut remaining_member, departing_member] = members;
    // This member leaves without having acknowledged anything.
    departing_member.disconnect();
    expect_distinct_messages(&mut remaining_member, TOTAL);
}

/// When a node shuts down, the messages that its group members have not acknowledged are
/// redelivered to a member on another node.
pub(crate) fn shared_subscription_redelivers_on_node_shutdown(cluster: &mut Cluster) {
    expect_redelivery(cluster, "shutdown", |cluster, members| {
        // Each member closes its socket once the node has disconnected it.
        let close_thread = std::thread::spawn(move || {
            for mut member in members {
                while let Some(received) = member.try_receive() {
                    if matches!(received.packet(), Packet::Disconnect(_)) {
                        break;
                    }
                }
            }
        });
        assert!(cluster.replicants[2].terminate().success());
        close_thread.join().unwrap();
    });
    // Restart the node, because scenarios share the cluster.
    cluster.replicants[2].start();
    cluster.replicants[2].wait_ready();
}

/// When all group members on a node lose their connections at once, the messages that they have not
/// acknowledged are redelivered to a member on another node.
pub(crate) fn shared_subscription_redelivers_on_mass_disconnect(cluster: &mut Cluster) {
    expect_redelivery(cluster, "disconnect", |_, members| drop(members));
}

/// When a node is killed, the messages that its clean group members have not acknowledged are
/// redelivered to a member on another node.
pub(crate) fn shared_subscription_redelivers_on_node_crash(cluster: &mut Cluster) {
    expect_redelivery(cluster, "crash", |cluster, members| {
        cluster.replicants[2].kill();
        drop(members);
        // The new incarnation ends the old one without waiting for its lease.
        cluster.replicants[2].start();
        cluster.replicants[2].wait_ready();
    });
}

/// Publishes to many groups, each with one member on the first replicant and several on the last.
/// The members on the last replicant acknowledge nothing, and `depart` ends their connections. The
/// remaining member must then receive every message.
fn expect_redelivery(
    cluster: &mut Cluster,
    name: &str,
    depart: impl FnOnce(&mut Cluster, Vec<Client>),
) {
    // The departure of a group's last local member races with the redelivery of its messages, so
    // each group is another chance to lose one.
    const GROUPS: u16 = 400;
    const MESSAGES_PER_GROUP: u16 = 4;
    // The race needs members on different broker threads, which is likely with this many.
    const DEPARTING_MEMBERS: usize = 6;
    let filters: Vec<String> = (0..GROUPS)
        .map(|group| format!("$share/tasks/{name}/{group}"))
        .collect();
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    let requests: Vec<_> = filters.iter().map(|filter| (&**filter, options)).collect();
    let join = |node: usize, id: String| {
        let mut member = connect_v5(cluster.address(node), &id);
        let reasons = member.subscribe(&requests);
        assert_eq!(reasons, vec![ReasonCode::GrantedQoS1; requests.len()]);
        member
    };
    let mut remaining_member = join(0, format!("{name}-stays"));
    let departing_members = (0..DEPARTING_MEMBERS)
        .map(|number| join(2, format!("{name}-departs{number}")))
        .collect();
    let mut publisher = connect_v5(cluster.address(1), "producer");
    let mut missing = BTreeSet::new();
    for group in 0..GROUPS {
        let topic = format!("{name}/{group}");
        for packet_id in 1..=MESSAGES_PER_GROUP {
            let payload = format!("{group}/{packet_id}").into_bytes();
            publisher.send(&qos1_packet(packet_id, &topic, &payload));
            missing.insert(payload);
        }
        (1..=MESSAGES_PER_GROUP).for_each(|packet_id| publisher.expect_puback(packet_id));
    }
    depart(cluster, departing_members);
    while !missing.is_empty() {
        let Some(received) = remaining_member.receive_unless_timed_out() else {
            panic!("{} acknowledged messages were lost", missing.len());
        };
        let publish = received.as_publish();
        remaining_member.acknowledge(&publish);
        missing.remove(publish.payload);
    }
}

/// When a client ID connects to another node, the first node disconnects the old connection.
pub(crate) fn takeover_across_nodes(cluster: &Cluster) {
    for number in 0..20 {
        let id = format!("mover{number}");
        let mut old_connection = connect_v5(cluster.address(number % 3), &id);
        let mut new_connection = connect_v5(cluster.address((number + 1) % 3), &id);
        old_connection.expect_disconnect(ReasonCode::SessionTakenOver);
        new_connection.subscribe_to("mine", QoS::AtMostOnce);
    }
}

/// An MQTT 3.1.1 subscriber receives a message from an MQTT 5.0 publisher on another node.
pub(crate) fn delivery_from_v5_to_v3(cluster: &Cluster) {
    let mut v3_subscriber = Client::connected(cluster.address(0), Version::V3_1_1, "old");
    v3_subscriber.subscribe_to("old/#", QoS::ExactlyOnce);
    let mut publisher = connect_v5(cluster.address(2), "new");
    publisher.publish(&message("old/topic", QoS::ExactlyOnce, b"hi"));
    v3_subscriber.expect_and_ack("old/topic", b"hi");
}
