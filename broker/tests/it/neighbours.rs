//! A broker among others: what one sends that is against the rules ends its flow, is counted, and
//! harms nobody else.

#[path = "../../../transport/tests/it/support/mod.rs"]
mod network;

use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use network::{Blueprint, SECOND, authority, name};
use quorate_broker::{Broker, ControlPlane, Peers, ServingLease, VisibilityWait};
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::ids::{Incarnation, NodeId};
use quorate_model::retained::{Message, QoS, RetainedQuota};
use quorate_model::state::change::Change;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::version::Version;
use quorate_transport::{
    Caller, CertificateAuthority, ForwardHandler, KnownPeer, OneWayReceiver, OneWaySender, Serve,
    Service, hand_over,
};
use tokio::time::Instant;

use crate::support::{Client, LocalPlane, PATIENCE, TestBroker, id, message};

struct Host(Peers);

impl Serve for Host {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::ready(Bytes::new()).boxed()
    }

    fn receive(
        &self,
        from: KnownPeer,
        service: Service,
        flow: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        hand_over(Arc::new(self.0.clone()), from, service, flow).boxed()
    }
}

/// Nodes 1, which is the one under test, and 2 in its second life.
fn members() -> ClusterView {
    let mut view = ClusterView::new(1);
    view.set_own(NodeId::new(1));
    for (id, incarnation) in [(1, 1), (2, 2)] {
        view.fold(&Change::MemberSet(Member {
            id: NodeId::new(id),
            name: name(id),
            roles: Roles::Replicant,
            key: [0; 32],
            addresses: Vec::new(),
            version: String::new(),
            election_slot: None,
            incarnation: Incarnation::new(incarnation),
            liveness: Liveness::Up,
            retiring: false,
        }));
    }
    view
}

const LINE: u64 = 7;

fn opening() -> Vec<u8> {
    [&[0], &LINE.to_le_bytes()[..], &1_u64.to_le_bytes()[..]].concat()
}

/// A batch of lane 0 with one message of QoS 0.
fn batch(number: u64, topic: &str, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![1, 0];
    bytes.extend(number.to_le_bytes());
    bytes.push(0);
    bytes.extend((topic.len() as u16).to_le_bytes());
    bytes.extend(topic.as_bytes());
    bytes.extend(0_u32.to_le_bytes());
    bytes.extend((payload.len() as u32).to_le_bytes());
    bytes.extend(payload);
    bytes
}

/// It sees by itself that its lease is over, however long it has stood still.
#[test]
fn a_node_whose_tenure_is_over_acknowledges_nothing() {
    let neighbours = Peers::default();
    let plane = Arc::new(LocalPlane::new());
    let broker = Broker::start_among(TestBroker::config(), plane, neighbours.clone()).unwrap();
    let mut client = Client::open(broker.addresses()[0], Version::V5);
    client.connect(&Connect::new(Version::V5, "c"));
    let publish = message("t", QoS::AtLeastOnce, b"x");
    neighbours.serve(ServingLease::Until(Instant::now() + 60 * SECOND));
    client.publish(&publish);
    neighbours.serve(ServingLease::Until(Instant::now() + SECOND / 5));
    std::thread::sleep(SECOND / 4);
    client.send(&Packet::Publish(publish.clone()));
    client.expect_silence();
    neighbours.serve(ServingLease::Until(Instant::now() + 60 * SECOND));
    assert!(matches!(client.receive().packet(), Packet::PubAck(_)));
    client.publish(&publish);
    drop(client);
    broker.drain().unwrap();
}

/// Its client may be at another node by then, and have them from there.
#[test]
fn a_node_whose_tenure_is_over_hands_out_nothing_that_is_kept() {
    let (neighbours, plane) = (Peers::default(), Arc::new(LocalPlane::new()));
    let config = TestBroker::config();
    let broker = Broker::start_among(config, plane.clone(), neighbours.clone()).unwrap();
    plane.keep_messages();
    let [mut reader, mut writer] = ["reader", "writer"].map(|id| {
        let mut client = Client::open(broker.addresses()[0], Version::V5);
        let mut connect = Connect::new(Version::V5, id);
        connect.session_expiry_s = Some(60);
        client.connect(&connect);
        client
    });
    reader.subscribe_to("t", QoS::AtLeastOnce);
    writer.publish(&message("t", QoS::AtLeastOnce, b"before"));
    reader.take_message("t", b"before");
    neighbours.serve(ServingLease::Over);
    writer.send(&Packet::Publish(message("t", QoS::AtLeastOnce, b"kept")));
    reader.expect_silence();
    neighbours.serve(ServingLease::Lasting);
    reader.take_message("t", b"kept");
    assert!(matches!(writer.receive().packet(), Packet::PubAck(_)));
    drop((reader, writer));
    broker.drain().unwrap();
}

/// Others have the filter, and its route may be gone all the same. And who publishes with QoS 2
/// waits for the answer, but not for that to a ping.
#[test]
fn a_node_whose_tenure_is_over_grants_no_subscription_and_hears_its_clients() {
    let (neighbours, plane) = (Peers::default(), Arc::new(LocalPlane::new()));
    let broker = TestBroker::config();
    let broker = Broker::start_among(broker, plane.clone(), neighbours.clone()).unwrap();
    let [mut first, mut second] = ["first", "second"].map(|id| {
        let mut client = Client::open(broker.addresses()[0], Version::V5);
        client.connect(&Connect::new(Version::V5, id));
        client
    });
    first.subscribe_to("t", QoS::ExactlyOnce);
    neighbours.serve(ServingLease::Over);
    plane.hold_back();
    let options = SubscriptionOptions::of_qos(QoS::AtMostOnce);
    second.ask_for(1, &[("t", options)]);
    second.expect_silence();
    plane.decide_all();
    assert!(matches!(second.receive().packet(), Packet::SubAck(_)));
    let mut publish = message("t", QoS::ExactlyOnce, b"parked");
    publish.packet_id = Some(id(2));
    second.send(&Packet::Publish(publish));
    second.send(&Packet::Publish(message("t", QoS::AtMostOnce, b"at once")));
    let mut by_alias = message("t", QoS::AtMostOnce, b"after it");
    by_alias.topic_alias = NonZeroU16::new(1);
    second.send(&Packet::Publish(by_alias));
    second.send(&Packet::PingReq);
    second.expect_message("t", b"at once");
    assert!(matches!(second.receive().packet(), Packet::PingResp));
    second.expect_silence();
    first.expect_message("t", b"at once");
    first.expect_silence();
    neighbours.serve(ServingLease::Lasting);
    first.take_message("t", b"parked");
    first.take_message("t", b"after it");
    second.expect_message("t", b"parked");
    assert!(matches!(second.receive().packet(), Packet::PubRec(_)));
    second.expect_message("t", b"after it");
    drop((first, second));
    broker.drain().unwrap();
}

/// A node that has not heard of it would acknowledge messages that nobody keeps for the client.
#[tokio::test(flavor = "multi_thread")]
async fn all_have_heard_of_a_subscription_that_messages_are_kept_for() {
    let hood = Neighbourhood::start();
    hood.plane.keep_messages();
    let mut lasting = Connect::new(Version::V5, "lasting");
    lasting.session_expiry_s = Some(60);
    let mut client = Client::open(hood.broker.addresses()[0], Version::V5);
    client.connect(&lasting);
    hood.plane.take_waits();
    client.subscribe_to("t", QoS::AtLeastOnce);
    let waits = hood.plane.take_waits();
    assert!(
        matches!(waits[..], [(_, VisibilityWait::Lasting)]),
        "{waits:?}"
    );
    client.subscribe_to("u", QoS::AtMostOnce);
    hood.plane.take_waits();
    // Whoever asks again is told as soon as all have heard of the first time.
    client.subscribe_to("t", QoS::ExactlyOnce);
    assert_eq!(hood.plane.take_waits(), waits);
}

/// A broker whose node is a member, and others that may send to it.
struct Neighbourhood {
    broker: Broker,
    plane: Arc<LocalPlane>,
    authority: CertificateAuthority,
    host: network::Node,
}

impl Neighbourhood {
    fn start() -> Self {
        let neighbours = Peers::default();
        let plane = Arc::new(LocalPlane::new());
        let config = TestBroker::config();
        let broker = Broker::start_among(config, plane.clone(), neighbours.clone()).unwrap();
        let authority = authority(1);
        let host = Blueprint {
            roles: Roles::Replicant,
            serve: Arc::new(Host(neighbours.clone())),
            ..Blueprint::new(1, &authority)
        };
        let host = host.start();
        neighbours.begin(&host.transport);
        neighbours.members_changed(&members());
        Self {
            broker,
            plane,
            authority,
            host,
        }
    }

    fn peer(&self, id: u64, incarnation: u64) -> network::Node {
        let peer = Blueprint {
            roles: Roles::Replicant,
            incarnation,
            ..Blueprint::new(id, &self.authority)
        };
        let peer = peer.start();
        peer.knows(&self.host);
        peer
    }

    async fn subscriber(&self, id: &'static str) -> Client {
        let address = self.broker.addresses()[0];
        let subscribing = tokio::task::spawn_blocking(move || {
            let mut client = Client::open(address, Version::V5);
            client.connect(&Connect::new(Version::V5, id));
            client.subscribe_to("t", QoS::AtMostOnce);
            client
        });
        subscribing.await.unwrap()
    }
}

async fn open(from: &network::Node) -> OneWaySender {
    let flow = from
        .transport
        .open_flow(NodeId::new(1), Service::Messages, PATIENCE);
    flow.await.unwrap()
}

/// It comes by another way than what the cluster has decided, and sooner.
#[tokio::test(flavor = "multi_thread")]
async fn what_another_node_has_retained_is_waited_for() {
    let nodes = Neighbourhood::start();
    let mut before = nodes.subscriber("before").await;
    let mut flow = open(&nodes.peer(2, 2)).await;
    let mut retained = batch(1, "t", b"new");
    // The marks of the message.
    retained[10] = 0b100;
    flow.send(&[opening().into(), retained.into()])
        .await
        .unwrap();
    let before = tokio::task::spawn_blocking(move || {
        before.expect_message("t", b"new");
        before
    });
    let _before = before.await.unwrap();
    let mut after = nodes.subscriber("after").await;
    let command = Command::Retain {
        topic: TopicName::new("t").unwrap(),
        message: Message {
            qos: QoS::AtMostOnce,
            payload: b"new".to_vec(),
            properties: Vec::new(),
            expires: None,
        },
        within: RetainedQuota {
            messages: 1,
            bytes: 1_000,
        },
    };
    nodes.plane.propose(vec![command], Box::new(|_| {}));
    let after = tokio::task::spawn_blocking(move || {
        after.expect_message("t", b"new");
        after.expect_silence();
    });
    after.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_against_the_rules_harms_nobody_else() {
    let nodes = Neighbourhood::start();
    let member = nodes.peer(2, 2);
    let mut subscriber = nodes.subscriber("s").await;
    let broker = &nodes.broker;
    let bad: [Vec<u8>; 7] = [
        vec![9, 9, 9],
        vec![1, 0, 1],
        [batch(1, "t", b"1"), vec![0xff; 9]].concat(),
        // There is a batch missing before it.
        batch(40, "t", b"early"),
        batch(2, "", b"nothing is about nothing"),
        batch(3, "t/#", b"nor about everything"),
        batch(4, &"t/".repeat(300), b"nor so deep"),
    ];
    let refused = || broker.metrics().refused_frames.load(Ordering::Relaxed);
    for (number, bytes) in bad.into_iter().enumerate() {
        let mut flow = open(&member).await;
        let frames = [opening().into(), bytes.into()];
        flow.send(&frames).await.unwrap();
        let until = Instant::now() + PATIENCE;
        while refused() <= number as u64 {
            assert!(Instant::now() < until, "frame {number}");
            tokio::time::sleep(SECOND / 100).await;
        }
    }
    // One that is no member is not heard at all.
    let mut flow = open(&nodes.peer(3, 1)).await;
    let frames = [opening().into(), batch(1, "t", b"strange").into()];
    // It may be closed before that.
    let _ = flow.send(&frames).await;
    let lost = tokio::time::timeout(PATIENCE, flow.lost());
    lost.await.unwrap();
    // Nor is an earlier life of one.
    let earlier = nodes.peer(2, 1).transport;
    let flow = earlier.open_flow(NodeId::new(1), Service::Messages, PATIENCE);
    assert!(flow.await.is_err());
    let mut flow = open(&member).await;
    // Its publisher was answered, so it arrives, though no client of this node may send as much.
    let large = vec![0; Limits::default().max_packet_bytes as usize];
    let frames = [
        opening().into(),
        batch(5, "t", &large).into(),
        batch(6, "t", b"6").into(),
    ];
    flow.send(&frames).await.unwrap();
    tokio::task::spawn_blocking(move || {
        // The message before the damage was taken.
        subscriber.expect_message("t", b"1");
        subscriber.expect_message("t", &large);
        subscriber.expect_message("t", b"6");
        drop(subscriber);
        nodes.broker.drain().unwrap();
    })
    .await
    .unwrap();
}
