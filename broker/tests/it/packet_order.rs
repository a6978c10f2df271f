//! Checks that a client's packets take effect in the order it sent them.
//!
//! While a packet waits for a cluster commit, later ones queue in the connection's packet backlog.
//! The tests provoke this by pausing commits in a fake control plane, which stands in for the Raft
//! cluster and its message log (the store of messages for persistent sessions). Most use a
//! requester, which subscribes to `reply` and then publishes to `request`, and a responder, which
//! subscribes to `request`.

use std::net::Shutdown;
use std::num::NonZeroU32;
use std::thread;
use std::time::Duration;

use quinn::TransportConfig;
use quorate_broker::{ListenerTransport, TlsVersion};
use quorate_model::retained::QoS;
use quorate_mqtt::codec::encode;
use quorate_mqtt::packet::{
    Connect, Disconnect, LastWill, Packet, Publish, PublishProperties, SubscriptionOptions,
};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{
    Client, Connector, QuicClient, TestBroker, TestCa, listener, message, open_client,
    server_config, to_packet_id,
};

/// Distinct from the packet IDs of the publishes.
const SUBSCRIBE_PACKET_ID: u16 = 9;
/// A backlog holds 256 KiB and charges each packet its size plus 256 bytes, so this many packets
/// of any size overflow it.
const BACKLOG_PACKETS: u16 = 1_024;

/// Starts a broker that supports persistent sessions, with `transport` as its second listener. The
/// broker uses one event-loop thread, so `expect_nothing_pending` (a ping round trip) proves that
/// nothing is in transit.
fn broker_on(transport: ListenerTransport) -> TestBroker {
    let broker = TestBroker::with_config(|config| {
        config.threads = 1;
        config.listeners.push(listener(transport));
    });
    broker.control_plane.enable_message_log();
    broker
}

fn broker() -> TestBroker {
    broker_on(ListenerTransport::TCP)
}

/// The requester's CONNECT. Its will goes to `request`, so the responder sees whether the will is
/// published, and in what order.
fn requester_connect(is_persistent: bool) -> Connect<'static> {
    let mut connect = Connect::new(Version::V5, "requester");
    connect.clean_start = !is_persistent;
    connect.session_expiry_s = is_persistent.then_some(60);
    connect.will = Some(LastWill {
        topic: "request",
        payload: b"will",
        qos: QoS::AtMostOnce,
        retain: false,
        delay_s: 0,
        properties: PublishProperties::default(),
    });
    connect
}

fn connect_responder(broker: &TestBroker) -> Client {
    let mut client = broker.client(Version::V5, "responder");
    client.subscribe_to("request", QoS::AtMostOnce);
    client
}

fn send_subscribe(client: &mut Client, filter: &str) {
    client.send_subscribe(
        SUBSCRIBE_PACKET_ID,
        &[(filter, SubscriptionOptions::from_qos(QoS::AtLeastOnce))],
    );
}

fn send_request(client: &mut Client, qos: QoS) {
    send_subscribe(client, "reply");
    client.send(&Packet::Publish(message("request", qos, b"question")));
}

fn send_disconnect(client: &mut Client) {
    client.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
}

fn expect_suback(client: &mut Client) {
    assert!(matches!(client.receive().packet(), Packet::SubAck(_)));
}

fn expect_puback(client: &mut Client, number: u16) {
    match client.receive().packet() {
        Packet::PubAck(ack) => assert_eq!(ack.packet_id, to_packet_id(number)),
        other => panic!("expected a PUBACK, got {other:?}"),
    }
}

/// Pauses commits and sends a request. Checks that the PUBLISH waits behind the uncommitted
/// SUBSCRIBE, while a PINGREQ is still answered. Returns the responder, with commits still paused.
fn block_request(broker: &TestBroker, client: &mut Client, qos: QoS) -> Client {
    let mut responder = connect_responder(broker);
    broker.control_plane.pause_commits();
    send_request(client, qos);
    client.expect_nothing_pending();
    responder.expect_nothing_pending();
    responder
}

#[test]
fn publish_waits_for_earlier_subscribe() {
    for is_persistent in [false, true] {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let broker = broker();
            let mut client = broker.connect(&requester_connect(is_persistent));
            let mut responder = block_request(&broker, &mut client, qos);
            broker.control_plane.resume_commits();
            expect_suback(&mut client);
            responder.expect_message("request", b"question");
        }
    }
}

#[test]
fn publish_waits_for_earlier_unsubscribe() {
    let broker = broker();
    let mut client = broker.connect(&requester_connect(true));
    client.subscribe_to("t", QoS::AtLeastOnce);
    broker.control_plane.pause_commits();
    client.send_unsubscribe(&["t"]);
    client.send(&Packet::Publish(message("t", QoS::AtLeastOnce, b"x")));
    client.expect_nothing_pending();
    broker.control_plane.resume_commits();
    client.expect_unsuback();
    expect_puback(&mut client, 1);
    // The second count is that of the messages stored for persistent sessions.
    assert_eq!(
        broker.control_plane.session_and_message_counts().1,
        0,
        "a message published after UNSUBSCRIBE must not be logged"
    );
}

#[test]
fn packets_pipelined_behind_connect_keep_their_order() {
    let broker = broker();
    let mut client = broker.open_socket(Version::V5);
    broker.control_plane.pause_commits();
    client.send(&Packet::Connect(requester_connect(false)));
    send_subscribe(&mut client, "t");
    client.send(&Packet::Publish(message("t", QoS::AtMostOnce, b"first")));
    client.send_unsubscribe(&["t"]);
    client.send(&Packet::Publish(message("t", QoS::AtMostOnce, b"second")));
    broker.control_plane.resume_commits();
    assert!(matches!(client.receive().packet(), Packet::ConnAck(_)));
    expect_suback(&mut client);
    client.expect_message("t", b"first");
    client.expect_unsuback();
    client.expect_nothing_pending();
}

#[test]
fn subscribe_sees_earlier_retained_publish_once() {
    for is_persistent in [false, true] {
        let broker = broker();
        let mut client = broker.connect(&requester_connect(is_persistent));
        let mut other = broker.client(Version::V5, "other");
        broker.control_plane.pause_commits();
        client.send(&Packet::Publish(Publish {
            retain: true,
            ..message("t", QoS::AtLeastOnce, b"state")
        }));
        send_subscribe(&mut client, "t");
        client.expect_nothing_pending();
        broker.control_plane.resume_commits();
        expect_puback(&mut client, 1);
        expect_suback(&mut client);
        assert!(client.expect_and_ack("t", b"state").as_publish().retain);
        other.publish(&message("t", QoS::AtLeastOnce, b"next"));
        client.expect_and_ack("t", b"next");
    }
}

#[test]
fn subscribe_burst_is_pipelined() {
    let broker = broker();
    let mut client = broker.connect(&requester_connect(false));
    let _responder = block_request(&broker, &mut client, QoS::AtMostOnce);
    for number in 0..100 {
        send_subscribe(&mut client, &format!("t/{number}"));
    }
    client.expect_nothing_pending();
    let before = broker.control_plane.proposal_count();
    broker.control_plane.resume_commits();
    for _ in 0..=100 {
        expect_suback(&mut client);
    }
    // The 100 queued SUBSCRIBEs did not wait for each other: they shared a single proposal.
    assert_eq!(broker.control_plane.proposal_count(), before + 1);
}

/// Sends DISCONNECT while the request is still waiting. Checks that the request is delivered, that
/// the will is not, and that the requester gets the reply when it resumes its session.
fn check_disconnect(broker: &TestBroker, mut client: Client) {
    let mut responder = block_request(broker, &mut client, QoS::AtMostOnce);
    send_disconnect(&mut client);
    // Waits for two proposals: the SUBSCRIBE and the removal of the will.
    broker.control_plane.wait_for_pending_proposals(2);
    drop(client);
    responder.expect_nothing_pending();
    broker.control_plane.resume_commits();
    responder.expect_message("request", b"question");
    responder.publish(&message("reply", QoS::AtLeastOnce, b"answer"));
    let mut client = broker.connect(&requester_connect(true));
    client.expect_and_ack("reply", b"answer");
    responder.expect_nothing_pending();
}

#[test]
fn disconnect_keeps_waiting_publish_and_discards_will() {
    let ca = TestCa::generate();
    for (transport, connector) in Connector::all(&ca) {
        let broker = broker_on(transport);
        let mut client =
            Client::from_stream(connector.open(broker.broker().addresses()[1]), Version::V5);
        client.connect(&requester_connect(true));
        check_disconnect(&broker, client);
    }
}

#[test]
fn disconnect_keeps_waiting_publish_over_quic() {
    let ca = TestCa::generate();
    let mut tls = server_config(&ca);
    tls.min_version = TlsVersion::V1_3;
    let broker = broker_on(ListenerTransport::Quic { tls });
    let tls = ca.client_config_with(&[&rustls::version::TLS13], None, &["mqtt"]);
    let address = broker.broker().addresses()[1];
    let quic = QuicClient::open(address, &tls, TransportConfig::default()).unwrap();
    check_disconnect(&broker, quic.connect(&requester_connect(true)));
}

#[test]
fn clean_session_disconnects_without_waiting_for_quorum() {
    let broker = broker();
    let mut client = broker.connect(&requester_connect(false));
    let mut responder = block_request(&broker, &mut client, QoS::AtMostOnce);
    client.disconnect();
    responder.expect_message("request", b"question");
    broker.control_plane.resume_commits();
    let _client = broker.connect(&requester_connect(false));
    responder.expect_nothing_pending();
}

#[test]
fn eof_delivers_waiting_publish_before_will() {
    for is_persistent in [false, true] {
        let broker = broker();
        let mut client = broker.connect(&requester_connect(is_persistent));
        let mut other = broker.client(Version::V5, "other");
        let mut responder = block_request(&broker, &mut client, QoS::AtMostOnce);
        client
            .socket
            .as_ref()
            .unwrap()
            .shutdown(Shutdown::Both)
            .unwrap();
        // A round trip through the broker's only thread lets it notice the closed socket first.
        other.expect_nothing_pending();
        broker.control_plane.resume_commits();
        responder.expect_message("request", b"question");
        responder.expect_message("request", b"will");
    }
}

#[test]
fn reconnect_flushes_packets_of_the_closed_connection() {
    let broker = broker();
    let mut client = broker.connect(&requester_connect(true));
    let mut responder = block_request(&broker, &mut client, QoS::AtMostOnce);
    send_disconnect(&mut client);
    broker.control_plane.wait_for_pending_proposals(2);
    let mut reconnecting = broker.open_socket(Version::V5);
    reconnecting.send(&Packet::Connect(requester_connect(true)));
    responder.expect_message("request", b"question");
    broker.control_plane.resume_commits();
    assert!(matches!(
        reconnecting.receive().packet(),
        Packet::ConnAck(_)
    ));
    responder.expect_nothing_pending();
}

#[test]
fn full_backlog_loses_nothing_and_suspends_keep_alive() {
    const MESSAGES: u16 = BACKLOG_PACKETS + 500;
    let broker = broker();
    let mut responder = connect_responder(&broker);
    let mut client = broker.connect(&Connect {
        keep_alive_s: 1,
        ..requester_connect(false)
    });
    broker.control_plane.pause_commits();
    send_subscribe(&mut client, "reply");
    for number in 0..MESSAGES {
        let payload = number.to_be_bytes();
        client.send(&Packet::Publish(message(
            "request",
            QoS::AtMostOnce,
            &payload,
        )));
    }
    // The full backlog pauses reads. Keep it full for longer than the keep-alive timeout.
    thread::sleep(Duration::from_secs(2));
    responder.expect_nothing_pending();
    broker.control_plane.resume_commits();
    expect_suback(&mut client);
    for number in 0..MESSAGES {
        responder.expect_message("request", &number.to_be_bytes());
    }
}

#[test]
fn puback_waits_for_earlier_puback() {
    let broker = broker();
    let mut client = broker.connect(&requester_connect(false));
    broker.control_plane.pause_commits();
    for number in [1, 2] {
        client.send(&Packet::Publish(Publish {
            // Only the first message is retained, so only its PUBACK needs a commit.
            retain: number == 1,
            packet_id: Some(to_packet_id(number)),
            ..message("t", QoS::AtLeastOnce, b"x")
        }));
    }
    client.expect_nothing_pending();
    broker.control_plane.resume_commits();
    expect_puback(&mut client, 1);
    expect_puback(&mut client, 2);
}

#[test]
fn connection_reset_with_a_full_backlog_loses_nothing() {
    const MESSAGES: u16 = BACKLOG_PACKETS + 100;
    let broker = broker();
    let mut responder = connect_responder(&broker);
    let mut client = broker.connect(&requester_connect(false));
    broker.control_plane.pause_commits();
    send_subscribe(&mut client, "reply");
    // A reset discards what the client's kernel has not sent yet, and many small writes can
    // exhaust the congestion window. This single write fits into one loopback segment.
    let mut bytes = Vec::new();
    encode(Version::V5, &Packet::PingReq, &mut bytes);
    let publish = Packet::Publish(message("request", QoS::AtMostOnce, b"x"));
    for _ in 0..MESSAGES {
        encode(Version::V5, &publish, &mut bytes);
    }
    let disconnect = Packet::Disconnect(Disconnect::new(ReasonCode::Success));
    encode(Version::V5, &disconnect, &mut bytes);
    client.send_bytes(&bytes);
    // The PINGRESP shows that the broker has read the segment. Closing the socket with the PINGRESP
    // still unread resets the connection.
    client.socket.as_ref().unwrap().peek(&mut [0]).unwrap();
    drop(client);
    for _ in 0..MESSAGES {
        responder.expect_message("request", b"x");
    }
    broker.control_plane.resume_commits();
    // Check that the DISCONNECT discarded the will: otherwise reconnecting would publish it.
    let _client = broker.connect(&requester_connect(false));
    responder.expect_nothing_pending();
}

#[test]
fn slow_subscriber_that_disconnects_and_resets_loses_nothing() {
    let ca = TestCa::generate();
    let payload = vec![0; 64 * 1024];
    for (transport, connector) in Connector::all(&ca) {
        let broker = broker_on(transport);
        let mut responder = connect_responder(&broker);
        let mut client =
            Client::from_stream(connector.open(broker.broker().addresses()[1]), Version::V5);
        client.connect(&requester_connect(false));
        client.subscribe_to("flood", QoS::AtMostOnce);
        // Send more than the socket buffers hold, so that the broker stops reading from the client.
        for _ in 0..128 {
            responder.publish(&message("flood", QoS::AtMostOnce, &payload));
        }
        responder.expect_nothing_pending();
        client.publish(&message("request", QoS::AtMostOnce, b"last"));
        send_disconnect(&mut client);
        // Closing with unread messages resets the connection, and the broker's next write fails.
        drop(client);
        responder.expect_message("request", b"last");
        // Check that the DISCONNECT discarded the will: otherwise reconnecting would publish it.
        let _client = broker.connect(&requester_connect(false));
        responder.expect_nothing_pending();
    }
}

#[test]
fn reset_connection_does_not_outlive_its_client_on_a_rate_limited_listener() {
    let mut limited = listener(ListenerTransport::TCP);
    limited.max_messages_rate = NonZeroU32::new(10);
    let broker = TestBroker::with_listeners(vec![listener(ListenerTransport::TCP), limited]);
    let mut responder = connect_responder(&broker);
    let mut client = open_client(broker.broker().addresses()[1], Version::V5);
    client.connect(&requester_connect(false));
    // At 10 messages per second, reading these 1,000 publishes takes about 100 s, far longer than
    // the test waits for the will.
    let mut bytes = Vec::new();
    for _ in 0..1_000 {
        encode(Version::V5, &Packet::PingReq, &mut bytes);
        let publish = Packet::Publish(message("other", QoS::AtMostOnce, b"x"));
        encode(Version::V5, &publish, &mut bytes);
    }
    client.send_bytes(&bytes);
    // Wait for a PINGRESP and leave it unread, so that closing the socket resets the connection.
    client.socket.as_ref().unwrap().peek(&mut [0]).unwrap();
    drop(client);
    responder.expect_message("request", b"will");
}
