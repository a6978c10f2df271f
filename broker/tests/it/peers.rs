//! Tests of a broker as a cluster member: its behaviour once its lease has expired, and its
//! handling of valid and invalid messages forwarded by other nodes (peers).

use std::assert_matches;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_broker::{Broker, BrokerConfig, ControlPlane, Peers, ServingLease};
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{Action, Permission, Rule, RuleTopic};
use quorate_model::cluster::hints::HintStatus;
use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::ids::{Incarnation, NodeId, Origin};
use quorate_model::limits::Resource;
use quorate_model::quota::Quotas;
use quorate_model::retained::{Message, QoS, RetainedOwner};
use quorate_model::state::change::Change;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::packet::{Connect, Packet, RetainHandling, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use quorate_test_support::transport::{Node, NodeBuilder, SECOND, new_ca, node_name};
use quorate_transport::{
    Caller, CertificateAuthority, ForwardHandler, KnownPeer, OneWayReceiver, OneWaySender, Serve,
    Service, dispatch_forwarded,
};
use tokio::time::Instant;

use crate::support::{
    Client, LocalControlPlane, SHORT_TIMEOUT, TEST_TIMEOUT, TestBroker, clean_start_connect,
    connect_client, last_will, message, numbered_message, open_client, retained_message, tenants,
    wait_until,
};

/// Passes incoming one-way streams from the cluster transport to the broker.
struct BrokerService(Peers);

impl Serve for BrokerService {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::ready(Bytes::new()).boxed()
    }

    fn receive(
        &self,
        peer: KnownPeer,
        service: Service,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        dispatch_forwarded(Arc::new(self.0.clone()), peer, service, stream).boxed()
    }
}

/// Returns a view with node 1, which is under test, and node 2 in its second incarnation.
fn two_node_view() -> ClusterView {
    // The argument is a hash seed.
    let mut view = ClusterView::new(1);
    view.set_local_node(NodeId::new(1));
    for (id, incarnation) in [(1, 1), (2, 2)] {
        view.apply_change(&Change::MemberSet(Member {
            id: NodeId::new(id),
            name: node_name(id),
            roles: Roles::Replicant,
            key: [0; 32],
            addresses: Vec::new(),
            max_version: quorate_model::version::NEWEST,
            memory_limit: None,
            version: String::new(),
            incarnation: Incarnation::new(incarnation),
            liveness: Liveness::Up,
            lease: Lease::default(),
            retiring: false,
        }));
    }
    view
}

/// An arbitrary ID for the sender's link to the node under test.
const LINK_ID: u64 = 7;

/// Encodes the frame that starts a forwarding stream: kind 0, the link ID and the incarnation of
/// the receiving node.
fn opening_frame() -> Vec<u8> {
    [&[0], &LINK_ID.to_le_bytes()[..], &1_u64.to_le_bytes()[..]].concat()
}

/// Encodes a batch frame (kind 1) that holds one QoS 0 message without properties. It uses lane 0;
/// a lane is a sequence of batches that is delivered in order.
fn batch_frame(sequence: u64, topic: &str, payload: &[u8]) -> Vec<u8> {
    let topic = tenants::stored(topic);
    let mut bytes = vec![1, 0];
    bytes.extend(sequence.to_le_bytes());
    // The message: flags, topic, the length of the (empty) properties, and payload.
    bytes.push(0);
    bytes.extend((topic.len() as u16).to_le_bytes());
    bytes.extend(topic.as_bytes());
    bytes.extend(0_u32.to_le_bytes());
    bytes.extend((payload.len() as u32).to_le_bytes());
    bytes.extend(payload);
    bytes
}

/// Starts a broker whose lease and fellow members the test sets through the returned `Peers`.
fn start_member() -> (Broker, Arc<LocalControlPlane>, Peers) {
    start_member_with(TestBroker::default_config())
}

fn start_member_with(mut config: BrokerConfig) -> (Broker, Arc<LocalControlPlane>, Peers) {
    tenants::move_listeners(&mut config);
    let peers = Peers::default();
    let control_plane = Arc::new(LocalControlPlane::new());
    let broker = Broker::start_with_peers(config, control_plane.clone(), peers.clone()).unwrap();
    tenants::create_under_test(&control_plane);
    control_plane.view(&mut |view| peers.access_changed(view));
    (broker, control_plane, peers)
}

/// Expires the lease. A tenant may have been suspended meanwhile, so in a cluster with tenants a
/// fenced node accepts QoS 0 messages only during an outage.
fn fence_and_let_qos_0_flow(peers: &Peers) {
    if !tenants::under_test().is_default() {
        peers.report_outage(Instant::now() + TEST_TIMEOUT);
    }
    peers.set_lease(ServingLease::Expired);
}

/// The broker checks the lease deadline itself, so it needs no notification even after a long
/// stall.
#[test]
fn expired_lease_withholds_acks() {
    let (broker, _, peers) = start_member();
    let mut client = connect_client(broker.addresses()[0], "c");
    let publish = message("t", QoS::AtLeastOnce, b"x");
    peers.set_lease(ServingLease::Until(Instant::now() + 60 * SECOND));
    client.publish(&publish);
    peers.set_lease(ServingLease::Until(Instant::now() + SECOND / 5));
    std::thread::sleep(SECOND / 4);
    client.send_publish(&publish);
    client.expect_nothing_pending();
    peers.set_lease(ServingLease::Until(Instant::now() + 60 * SECOND));
    assert_matches!(client.receive().packet(), Packet::PubAck(_));
    client.publish(&publish);
    drop(client);
    broker.drain().unwrap();
}

/// The commit that releases a QoS 2 message can arrive after the session has moved.
#[test]
fn expired_lease_withholds_the_queued_messages_of_a_persistent_session() {
    let (broker, control_plane, peers) = start_member();
    control_plane.enable_message_log();
    let mut subscriber = open_client(broker.addresses()[0], Version::V5);
    subscriber.connect(&clean_start_connect(Version::V5, "subscriber"));
    subscriber.subscribe_to("t", QoS::ExactlyOnce);
    let mut publisher = connect_client(broker.addresses()[0], "publisher");
    control_plane.pause_commits();
    publisher.publish(&message("t", QoS::ExactlyOnce, b"x"));
    control_plane.wait_for_pending_proposals(1);
    peers.set_lease(ServingLease::Expired);
    control_plane.resume_commits();
    // The second round trip follows the turn that has handled the commit.
    subscriber.expect_nothing_pending();
    subscriber.expect_nothing_pending();
    peers.set_lease(ServingLease::Unlimited);
    subscriber.expect_and_ack("t", b"x");
    drop((subscriber, publisher));
    broker.drain().unwrap();
}

/// This control plane makes no offers, so only the broker can start the second attempt.
#[test]
fn will_that_is_granted_to_a_fenced_node_is_published_when_the_lease_returns() {
    let (broker, control_plane, peers) = start_member();
    let address = broker.addresses()[0];
    let mut watcher = connect_client(address, "watcher");
    watcher.subscribe_to("will", QoS::AtMostOnce);
    let mut client = open_client(address, Version::V5);
    client.connect(&Connect {
        will: Some(last_will("will", QoS::AtMostOnce, b"gone")),
        ..clean_start_connect(Version::V5, "c")
    });
    peers.set_lease(ServingLease::Expired);
    control_plane.pause_commits();
    client.close_without_disconnect();
    control_plane.wait_for_pending_proposals(1);
    control_plane.resume_commits();
    // The second round trip follows the turn that has handled the grant.
    watcher.expect_nothing_pending();
    watcher.expect_nothing_pending();
    peers.set_lease(ServingLease::Unlimited);
    watcher.expect_message("will", b"gone");
    drop(watcher);
    broker.drain().unwrap();
}

/// A node whose lease has expired delivers nothing from the message log, because the subscriber may
/// have moved to another node and be receiving the same messages there.
#[test]
fn expired_lease_withholds_logged_messages() {
    let (broker, control_plane, peers) = start_member();
    control_plane.enable_message_log();
    let [mut subscriber, mut publisher] = ["subscriber", "publisher"].map(|id| {
        let mut client = open_client(broker.addresses()[0], Version::V5);
        client.connect(&clean_start_connect(Version::V5, id));
        client
    });
    subscriber.subscribe_to("t", QoS::AtLeastOnce);
    publisher.publish(&message("t", QoS::AtLeastOnce, b"before"));
    subscriber.expect_and_ack("t", b"before");
    peers.set_lease(ServingLease::Expired);
    publisher.send_publish(&message("t", QoS::AtLeastOnce, b"logged"));
    subscriber.expect_nothing_pending();
    peers.set_lease(ServingLease::Unlimited);
    subscriber.expect_and_ack("t", b"logged");
    assert_matches!(publisher.receive().packet(), Packet::PubAck(_));
    drop((subscriber, publisher));
    broker.drain().unwrap();
}

/// While the lease is expired, a SUBACK waits for a commit even though another client has the same
/// filter, because the cluster may have removed this node's route (its registration for that
/// filter). A QoS 2 publish waits for the lease, but PINGREQ is still answered.
#[test]
fn expired_lease_delays_suback_and_qos_2_but_answers_pings() {
    let (broker, control_plane, peers) = start_member();
    let [mut first, mut second] =
        ["first", "second"].map(|id| connect_client(broker.addresses()[0], id));
    first.subscribe_to("t", QoS::ExactlyOnce);
    fence_and_let_qos_0_flow(&peers);
    control_plane.pause_commits();
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    second.send_subscribe(1, &[("t", options)]);
    second.expect_nothing_pending();
    control_plane.resume_commits();
    assert_matches!(second.receive().packet(), Packet::SubAck(_));
    second.send_publish(&numbered_message(2, "t", QoS::ExactlyOnce, b"parked"));
    second.send_publish(&message("t", QoS::AtMostOnce, b"at once"));
    // A plain QoS 0 message overtakes the waiting QoS 2 one, but one with a topic alias does not.
    let mut with_alias = message("t", QoS::AtMostOnce, b"after it");
    with_alias.topic_alias = NonZeroU16::new(1);
    second.send(&Packet::Publish(with_alias));
    second.send(&Packet::PingReq);
    second.expect_message("t", b"at once");
    assert_matches!(second.receive().packet(), Packet::PingResp);
    second.expect_nothing_pending();
    first.expect_message("t", b"at once");
    first.expect_nothing_pending();
    peers.set_lease(ServingLease::Unlimited);
    first.expect_and_ack("t", b"parked");
    first.expect_and_ack("t", b"after it");
    second.expect_message("t", b"parked");
    assert_matches!(second.receive().packet(), Packet::PubRec(_));
    second.expect_message("t", b"after it");
    drop((first, second));
    broker.drain().unwrap();
}

fn send_subscribe(client: &mut Client, filter: &str) {
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    client.send_subscribe(1, &[(filter, options)]);
}

/// Checks that the client's SUBSCRIBE is unanswered although it has been committed.
fn expect_suback_to_wait(cluster: &TestCluster, client: &mut Client) {
    client.expect_nothing_pending();
    // Each claim commits after what was proposed before: the subscription, then its checkpoint.
    for _ in 0..2 {
        cluster.client("", false);
    }
    client.expect_nothing_pending();
}

fn expect_suback(client: &mut Client, code: u8) {
    let suback = client.expect_response(0x90, 1);
    assert_eq!(suback.body.last(), Some(&code));
}

/// A node that has not applied the subscription would acknowledge messages that it misses.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn qos_1_suback_waits_until_visible_on_all_nodes() {
    for is_persistent in [false, true] {
        for filter in ["t", "$share/g/t"] {
            let cluster = TestCluster::start();
            let mut client = cluster.client("client", is_persistent);
            cluster.control_plane.hold_watermark();
            send_subscribe(&mut client, filter);
            expect_suback_to_wait(&cluster, &mut client);
            cluster.control_plane.release_watermark();
            expect_suback(&mut client, 1);
            // A repeated SUBSCRIBE depends only on the revision of the original one.
            cluster.control_plane.hold_watermark();
            client.subscribe_to(filter, QoS::AtLeastOnce);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribes_wait_while_too_many_of_their_connection_are_unanswered() {
    // The first 21 reach the limit of 1 MiB, and the others fit into the packet queue.
    const SUBSCRIBES: u16 = 23;
    let mut config = TestBroker::default_config();
    config.broker.threads = NonZeroU16::new(1);
    config.mqtt.max_subscription_bytes = "2MB".parse().unwrap();
    let cluster = TestCluster::with_config(config);
    let control_plane = &cluster.control_plane;
    let mut flooder = cluster.client("flooder", false);
    control_plane.hold_watermark();
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    for id in 1..=SUBSCRIBES {
        let filter = format!("{id}/{}", "x".repeat(50_000));
        flooder.send_subscribe(id, &[(filter.as_str(), options)]);
    }
    expect_suback_to_wait(&cluster, &mut flooder);
    assert_eq!(control_plane.route_count(), 21);
    control_plane.release_watermark();
    for _ in 0..SUBSCRIBES {
        // The packet ID and the empty properties precede the reason code.
        assert_eq!(flooder.receive().body[3..], [1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn qos_1_member_is_refused_while_its_group_spans_nodes_and_cannot_be_logged() {
    const GROUP: &str = "$share/g/t";
    let cluster = TestCluster::start();
    let control_plane = &cluster.control_plane;
    control_plane.enable_message_log();
    control_plane.add_remote_node();
    let filter = tenants::filter(GROUP);
    control_plane.commit_as_remote(Command::AddGroupRoute { filter, user: None });
    control_plane.commit(Command::SetQuotas(Quotas {
        session_bytes: 1,
        ..Quotas::DEFAULT
    }));
    // This member gives the node its route, and does not need the log.
    let mut unreliable = cluster.client("qos 0", false);
    unreliable.subscribe_to(GROUP, QoS::AtMostOnce);
    let [mut first, mut second] = ["a", "b"].map(|id| cluster.client(id, false));
    // The rejected member stays in the group until its SUBACK, which waits for the other filter.
    control_plane.hold_watermark();
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    first.send_subscribe(1, &[(GROUP, options), ("other", options)]);
    let rejections = &cluster.broker.metrics().quota_rejections[Resource::SessionBytes as usize];
    wait_until(|| rejections.load(Ordering::Relaxed) == 1);
    first.expect_nothing_pending();
    let codes = second.subscribe(&[(GROUP, options)]);
    assert_eq!(codes, [ReasonCode::QuotaExceeded]);

    control_plane.commit(Command::SetQuotas(Quotas::DEFAULT));
    control_plane.release_watermark();
    second.subscribe_to(GROUP, QoS::AtLeastOnce);
    let group = tenants::filter(GROUP);
    assert!(control_plane.read(|state| state.group_cursor(&group, 0).is_some()));
}

#[tokio::test(flavor = "multi_thread")]
async fn subscription_to_an_existing_route_waits_only_for_that_route() {
    let cluster = TestCluster::start();
    let [mut first, mut second] = ["first", "second"].map(|id| cluster.client(id, false));
    first.subscribe_to("visible", QoS::AtLeastOnce);
    cluster.control_plane.hold_watermark();
    send_subscribe(&mut first, "new");
    expect_suback_to_wait(&cluster, &mut first);
    second.subscribe_to("visible", QoS::AtLeastOnce);
    send_subscribe(&mut second, "new");
    expect_suback_to_wait(&cluster, &mut second);
    cluster.control_plane.release_watermark();
    for client in [&mut first, &mut second] {
        expect_suback(client, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribe_that_cannot_complete_is_refused_and_undone() {
    let mut config = TestBroker::default_config();
    config.timing.failover_timeout = SECOND;
    for has_quorum in [true, false] {
        let cluster = TestCluster::with_config(config.clone());
        let [mut client, mut watcher] = ["client", "watcher"].map(|id| cluster.client(id, false));
        watcher.subscribe_to("later", QoS::AtMostOnce);
        if has_quorum {
            cluster.control_plane.hold_watermark();
        } else {
            cluster.control_plane.pause_commits();
        }
        send_subscribe(&mut client, "t");
        client.send_publish(&message("later", QoS::AtMostOnce, b"x"));
        expect_suback(&mut client, ReasonCode::UnspecifiedError.byte());
        watcher.expect_message("later", b"x");
        cluster.control_plane.resume_commits();
        client.publish_and_ping(&message("t", QoS::AtMostOnce, b"x"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_behind_a_withheld_publish_are_refused_and_qos_0_flows() {
    let mut config = TestBroker::default_config();
    config.timing.failover_timeout = SECOND / 4;
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let cluster = TestCluster::with_config(config.clone());
        let mut client = cluster.client("client", true);
        client.subscribe_to("kept", QoS::AtMostOnce);
        fence_and_let_qos_0_flow(&cluster.peers);
        client.send_publish(&numbered_message(7, "other", qos, b"x"));
        send_subscribe(&mut client, "refused");
        client.send_unsubscribe(&["kept"]);
        for topic in ["refused", "kept"] {
            client.send_publish(&message(topic, QoS::AtMostOnce, b"queued"));
        }
        expect_suback(&mut client, ReasonCode::UnspecifiedError.byte());
        assert_eq!(client.expect_unsuback(), [ReasonCode::UnspecifiedError]);
        client.expect_message("kept", b"queued");
        client.send_publish(&message("kept", QoS::AtMostOnce, b"later"));
        client.expect_message("kept", b"later");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn qos_0_does_not_wait_for_an_unsuback_on_a_fenced_node() {
    let cluster = TestCluster::start();
    let mut client = cluster.client("client", true);
    for filter in ["removed", "kept"] {
        client.subscribe_to(filter, QoS::AtMostOnce);
    }
    cluster.control_plane.pause_commits();
    client.send_unsubscribe(&["removed"]);
    client.send_publish(&message("kept", QoS::AtLeastOnce, b"waits"));
    for topic in ["removed", "kept"] {
        client.publish_and_ping(&message(topic, QoS::AtMostOnce, b"queued"));
    }
    fence_and_let_qos_0_flow(&cluster.peers);
    client.expect_message("kept", b"queued");
    client.send_publish(&message("kept", QoS::AtMostOnce, b"later"));
    client.expect_message("kept", b"later");
    client.expect_nothing_pending();
    cluster.control_plane.resume_commits();
    assert_eq!(client.expect_unsuback(), [ReasonCode::Success]);
}

/// The write waits for no other node, so the read must wait for a commit even if its route exists.
#[tokio::test(flavor = "multi_thread")]
async fn retained_read_waits_for_a_barrier_and_write_for_no_node() {
    let cluster = TestCluster::start();
    let [mut first, mut second] = ["first", "second"].map(|id| cluster.client(id, false));
    first.subscribe_to("t", QoS::AtLeastOnce);
    cluster.control_plane.hold_watermark();
    second.publish(&retained_message("t", QoS::AtLeastOnce, b"old"));
    cluster.control_plane.pause_commits();
    send_subscribe(&mut second, "t");
    cluster.control_plane.wait_for_pending_proposals(1);
    second.expect_nothing_pending();
    // Another node has acknowledged this message, and it reaches the view only now.
    cluster.control_plane.commit(retain_command(b"new"));
    cluster.control_plane.resume_commits();
    expect_suback(&mut second, 1);
    second.expect_and_ack("t", b"new");
}

/// The barrier follows the last slice of a large SUBSCRIBE. If the timeout comes first, a filter
/// whose route exists must not be granted, because its retained messages could be outdated.
#[tokio::test(flavor = "multi_thread")]
async fn subscribe_that_times_out_between_slices_does_not_skip_its_barrier() {
    let mut config = TestBroker::default_config();
    config.timing.failover_timeout = SHORT_TIMEOUT;
    let cluster = TestCluster::with_config(config);
    let [mut holder, mut client] = ["holder", "client"].map(|id| cluster.client(id, false));
    holder.subscribe_to("t", QoS::AtMostOnce);
    holder.subscribe_to("live", QoS::AtMostOnce);
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    let without_retained = SubscriptionOptions {
        retain_handling: RetainHandling::Never,
        ..options
    };
    // The new routes congest the proposal queue, which delays the last slice beyond the timeout.
    let new_filters: Vec<String> = (0..20_000).map(|index| index.to_string()).collect();
    let mut requests = vec![("live", without_retained), ("t", options)];
    requests.extend(new_filters.iter().map(|filter| (filter.as_str(), options)));
    cluster.control_plane.pause_commits();
    let mut expected = vec![ReasonCode::UnspecifiedError; requests.len()];
    expected[0] = ReasonCode::Success;
    assert_eq!(client.subscribe(&requests), expected);

    cluster.control_plane.commit(retain_command(b"new"));
    cluster.control_plane.resume_commits();
    wait_until(|| cluster.control_plane.route_count() == 2);
    client.publish_and_ping(&message("t", QoS::AtMostOnce, b"not subscribed"));
    client.subscribe_to("t", QoS::AtMostOnce);
    client.expect_message("t", b"new");
    client.expect_nothing_pending();
}

/// Node 2 never responds and is never marked down, so only hinted handoff can end the wait.
#[tokio::test(flavor = "multi_thread")]
async fn flood_for_an_unresponsive_node_blocks_no_publisher() {
    const LAST_ID: u16 = 161;
    let cluster = TestCluster::start();
    let control_plane = &cluster.control_plane;
    control_plane.add_remote_node();
    let filter = tenants::filter("remote");
    control_plane.commit_as_remote(Command::AddRoute { filter });
    let [mut flooder, mut publisher, mut subscriber] =
        ["flooder", "publisher", "subscriber"].map(|id| cluster.client(id, false));
    subscriber.subscribe_to("local", QoS::AtLeastOnce);

    // The PUBACK waits until the cluster has recorded that this node holds hints.
    control_plane.pause_commits();
    flooder.send_publish(&message("remote", QoS::AtLeastOnce, b"first"));
    control_plane.wait_for_pending_proposals(1);
    flooder.expect_nothing_pending();
    let flood = std::thread::spawn(move || {
        // 40 MiB in total: several times the amount at which a responsive peer causes backpressure.
        let payload = vec![0; 256 * 1024];
        for id in 2..=LAST_ID {
            flooder.send_publish(&numbered_message(id, "remote", QoS::AtLeastOnce, &payload));
        }
        (1..=LAST_ID).for_each(|id| flooder.expect_puback(id));
    });
    for number in 0..100 {
        publisher.publish(&message("local", QoS::AtLeastOnce, &[number]));
        subscriber.expect_and_ack("local", &[number]);
    }
    control_plane.resume_commits();
    flood.join().unwrap();
}

/// A command that retains a QoS 0 message on the topic `t`.
fn retain_command(payload: &[u8]) -> Command {
    Command::Retain {
        publisher: None,
        topic: tenants::topic("t"),
        message: Message {
            qos: QoS::AtMostOnce,
            payload: payload.to_vec(),
            properties: Vec::new(),
            expires: None,
        },
        owner: RetainedOwner::default(),
    }
}

/// The broker under test, running as node 1 with a cluster transport that peers can send to.
struct TestCluster {
    broker: Broker,
    control_plane: Arc<LocalControlPlane>,
    peers: Peers,
    ca: CertificateAuthority,
    node: Node,
}

impl TestCluster {
    fn start() -> Self {
        Self::with_config(TestBroker::default_config())
    }

    fn with_config(config: BrokerConfig) -> Self {
        let (broker, control_plane, peers) = start_member_with(config);
        // The certificate authority of the cluster with ID 1.
        let ca = new_ca(1);
        let node = NodeBuilder {
            roles: Roles::Replicant,
            handler: Arc::new(BrokerService(peers.clone())),
            ..NodeBuilder::new(1, &ca)
        };
        let node = node.start();
        peers.set_transport(&node.transport);
        peers.members_changed(&two_node_view());
        Self {
            broker,
            control_plane,
            peers,
            ca,
            node,
        }
    }

    fn start_peer(&self, id: u64, incarnation: u64) -> Node {
        let peer = NodeBuilder {
            roles: Roles::Replicant,
            incarnation,
            ..NodeBuilder::new(id, &self.ca)
        };
        let peer = peer.start();
        peer.add_peer(&self.node);
        peer
    }

    fn client(&self, id: &str, is_persistent: bool) -> Client {
        if !is_persistent {
            return connect_client(self.broker.addresses()[0], id);
        }
        self.control_plane.enable_message_log();
        let mut client = open_client(self.broker.addresses()[0], Version::V5);
        client.connect(&clean_start_connect(Version::V5, id));
        client
    }

    async fn subscriber(&self, id: &'static str) -> Client {
        let address = self.broker.addresses()[0];
        let subscribing = tokio::task::spawn_blocking(move || {
            let mut client = connect_client(address, id);
            client.subscribe_to("t", QoS::AtMostOnce);
            client
        });
        subscribing.await.unwrap()
    }
}

async fn open_forward_stream(peer: &Node) -> OneWaySender {
    let stream = peer
        .transport
        .open_one_way(NodeId::new(1), Service::Messages, TEST_TIMEOUT);
    stream.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_batch_waits_for_the_offset_that_it_names() {
    let cluster = TestCluster::start();
    cluster.control_plane.enable_message_log();
    let mut subscriber = cluster.subscriber("subscriber").await;
    let mut stream = open_forward_stream(&cluster.start_peer(2, 2)).await;
    let end = cluster.control_plane.log.next_offset().next();
    let mut header = batch_frame(2, "t", b"deferred");
    // Insert the tail entry (tag 15) for shard 0 after the frame header.
    let messages = header.split_off(10);
    let deferred = [
        header,
        vec![15, 0],
        end.get().to_le_bytes().to_vec(),
        messages,
    ]
    .concat();
    let frames = [
        opening_frame().into(),
        batch_frame(1, "t", b"earlier").into(),
        deferred.into(),
        batch_frame(3, "t", b"later").into(),
    ];
    stream.send(&frames).await.unwrap();
    let control_plane = Arc::clone(&cluster.control_plane);
    let checks = tokio::task::spawn_blocking(move || {
        subscriber.expect_message("t", b"earlier");
        subscriber.expect_nothing_pending();
        control_plane.append(&[("unrelated", b"will")]);
        subscriber.expect_message("t", b"deferred");
        subscriber.expect_message("t", b"later");
    });
    checks.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_node_checks_forwarded_messages_against_the_rules_that_it_missed() {
    let cluster = TestCluster::start();
    let add_rule = |permission, topic, priority| {
        let rule = Rule::new(permission, Action::All, topic);
        let edit = AccessCommand::Edit(Edit::add_rule(tenants::under_test(), rule, priority));
        let command = Command::Access(Box::new(edit));
        cluster
            .control_plane
            .propose(vec![command], Box::new(|_| {}));
        cluster
            .control_plane
            .view(&mut |view| cluster.peers.access_changed(view));
    };
    add_rule(Permission::Allow, RuleTopic::Any, 1);
    let mut subscriber = cluster.client("subscriber", false);
    subscriber.subscribe_to("#", QoS::AtMostOnce);
    cluster.peers.set_lease(ServingLease::Expired);
    let mut stream = open_forward_stream(&cluster.start_peer(2, 2)).await;
    let frames = [
        opening_frame().into(),
        batch_frame(1, "secret", b"x").into(),
        batch_frame(2, "open", b"x").into(),
    ];
    stream.send(&frames).await.unwrap();
    // Nothing shows that a batch has arrived and waits. If it is late, the test passes regardless.
    tokio::time::sleep(SECOND / 5).await;
    add_rule(Permission::Deny, RuleTopic::filter("secret").unwrap(), 0);
    cluster.peers.set_lease(ServingLease::Unlimited);
    subscriber.expect_message("open", b"x");
}

/// A forwarded retained message can arrive before the commit that stores it. A client that
/// subscribes in between must still receive it.
#[tokio::test(flavor = "multi_thread")]
async fn subscriber_between_forward_and_commit_gets_retained_message() {
    let cluster = TestCluster::start();
    let mut early_subscriber = cluster.subscriber("before").await;
    let mut stream = open_forward_stream(&cluster.start_peer(2, 2)).await;
    let mut retained = batch_frame(1, "t", b"new");
    // Set the RETAIN bit in the message's flags byte.
    retained[10] = 0b100;
    stream
        .send(&[opening_frame().into(), retained.into()])
        .await
        .unwrap();
    let early_subscriber = tokio::task::spawn_blocking(move || {
        early_subscriber.expect_message("t", b"new");
        early_subscriber
    });
    let _early_subscriber = early_subscriber.await.unwrap();
    let mut late_subscriber = cluster.subscriber("after").await;
    let command = retain_command(b"new");
    cluster
        .control_plane
        .propose(vec![command], Box::new(|_| {}));
    let late_subscriber = tokio::task::spawn_blocking(move || {
        late_subscriber.expect_message("t", b"new");
        late_subscriber.expect_nothing_pending();
    });
    late_subscriber.await.unwrap();
}

/// A peer holds a message that has been replaced since. A new subscriber must not end up with it.
#[tokio::test(flavor = "multi_thread")]
async fn retained_message_follows_the_hints_that_it_replaced() {
    check_retained_message_follows_hint(b"old").await;
}

/// The message was acknowledged before the SUBSCRIBE, so its copy with the RETAIN flag is due.
#[tokio::test(flavor = "multi_thread")]
async fn retained_message_is_sent_although_it_has_arrived_as_a_hint() {
    check_retained_message_follows_hint(b"new").await;
}

async fn check_retained_message_follows_hint(hinted: &[u8]) {
    let cluster = TestCluster::start();
    let control_plane = &cluster.control_plane;
    control_plane.add_remote_node();
    control_plane.set_local_node();
    let report_hints = |status| {
        let peer = Origin {
            node: NodeId::new(1),
            incarnation: Incarnation::new(1),
        };
        let reply = control_plane.commit_as_remote(Command::ReportHints { peer, status });
        assert_eq!(reply, Reply::Done);
    };
    let mut stream = open_forward_stream(&cluster.start_peer(2, 2)).await;
    report_hints(HintStatus::Held);
    control_plane.commit(retain_command(b"new"));
    let mut subscriber = cluster.subscriber("late").await;
    let mut hint = batch_frame(1, "t", hinted);
    // Set the RETAIN bit in the message's flags byte.
    hint[10] = 0b100;
    let frames = [opening_frame().into(), hint.into()];
    stream.send(&frames).await.unwrap();
    assert!(!subscriber.expect_message("t", hinted).as_publish().retain);
    report_hints(HintStatus::Delivered);
    assert!(subscriber.expect_message("t", b"new").as_publish().retain);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_peer_frames_are_rejected_without_affecting_others() {
    let cluster = TestCluster::start();
    let member = cluster.start_peer(2, 2);
    let mut subscriber = cluster.subscriber("s").await;
    let broker = &cluster.broker;
    let invalid_frames: [Vec<u8>; 7] = [
        // An unknown frame kind, a truncated batch, and a valid message followed by garbage.
        vec![9, 9, 9],
        vec![1, 0, 1],
        [batch_frame(1, "t", b"1"), vec![0xff; 9]].concat(),
        // A batch that leaves a gap in the sequence numbers.
        batch_frame(40, "t", b"early"),
        batch_frame(2, "", b"empty topic"),
        batch_frame(3, "t/#", b"wildcard in topic"),
        batch_frame(4, &"t/".repeat(300), b"too many levels"),
    ];
    let rejected_frames = || broker.metrics().rejected_frames.load(Ordering::Relaxed);
    for (index, bytes) in invalid_frames.into_iter().enumerate() {
        let mut stream = open_forward_stream(&member).await;
        let frames = [opening_frame().into(), bytes.into()];
        stream.send(&frames).await.unwrap();
        let deadline = Instant::now() + TEST_TIMEOUT;
        while rejected_frames() <= index as u64 {
            assert!(Instant::now() < deadline, "frame {index} was not rejected");
            tokio::time::sleep(SECOND / 100).await;
        }
    }
    // A stream from a node that is not a member is closed.
    let mut stream = open_forward_stream(&cluster.start_peer(3, 1)).await;
    let frames = [
        opening_frame().into(),
        batch_frame(1, "t", b"not a member").into(),
    ];
    // The send fails if the stream has already been closed.
    let _ = stream.send(&frames).await;
    let closed = tokio::time::timeout(TEST_TIMEOUT, stream.closed());
    closed.await.unwrap();
    // An older incarnation of a member cannot even open a stream.
    let old_incarnation = cluster.start_peer(2, 1).transport;
    let stream = old_incarnation.open_one_way(NodeId::new(1), Service::Messages, TEST_TIMEOUT);
    assert!(stream.await.is_err());
    let mut stream = open_forward_stream(&member).await;
    // A forwarded message has already been acknowledged to its publisher, so it is delivered even
    // if it exceeds this node's packet size limit.
    let large = vec![0; Limits::default().max_packet_bytes as usize];
    let frames = [
        opening_frame().into(),
        batch_frame(5, "t", &large).into(),
        batch_frame(6, "t", b"6").into(),
    ];
    stream.send(&frames).await.unwrap();
    tokio::task::spawn_blocking(move || {
        // The valid message that preceded the garbage in the third frame was delivered.
        subscriber.expect_message("t", b"1");
        subscriber.expect_message("t", &large);
        subscriber.expect_message("t", b"6");
        drop(subscriber);
        cluster.broker.drain().unwrap();
    })
    .await
    .unwrap();
}
