//! Checks that a client's packets take effect in the order it sent them.
//!
//! While a packet waits for a cluster commit, later ones queue in the connection's packet backlog.
//! The tests provoke this by pausing commits. Most use a requester, which subscribes to `reply` and
//! then publishes to `request`, and a responder, which subscribes to `request`.

use std::assert_matches;
use std::net::Shutdown;
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use quinn::TransportConfig;
use quorate_conf::Listener;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Disconnect, Packet, Publish, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use quorate_test_support::wait::poll_until;

use crate::support::{
    Client, Connector, EVERY_QOS, QuicClient, TestBroker, TestCa, encode_all, last_will, message,
    numbered_message, open_client, quic_listener, retained_message, server_config, tcp_listener,
    wait_until,
};

/// Distinct from the packet IDs of the publishes.
const SUBSCRIBE_PACKET_ID: u16 = 9;
/// A backlog holds 256 KiB and charges each packet its size plus 256 bytes, so this many packets
/// of any size overflow it.
const BACKLOG_PACKETS: u16 = 1_024;

/// Starts a broker that supports persistent sessions, with `listener` as its second listener. The
/// broker uses one event-loop thread, so `expect_nothing_pending` (a ping round trip) proves that
/// nothing is in transit.
fn broker_on(listener: Listener) -> TestBroker {
    let broker = TestBroker::with_config(|config| {
        config.broker.threads = NonZeroU16::new(1);
        config.listeners.push(listener);
    });
    broker.control_plane.enable_message_log();
    broker
}

fn broker() -> TestBroker {
    broker_on(tcp_listener())
}

/// The requester's CONNECT. Its will goes to `request`, so the responder sees whether the will is
/// published, and in what order.
fn requester_connect(is_persistent: bool) -> Connect<'static> {
    let mut connect = Connect::new(Version::V5, "requester");
    connect.clean_start = !is_persistent;
    connect.session_expiry_s = is_persistent.then_some(60);
    connect.will = Some(last_will("request", QoS::AtMostOnce, b"will"));
    connect
}

fn connect_responder(broker: &TestBroker) -> Client {
    broker.subscriber(Version::V5, "responder", "request", QoS::AtMostOnce)
}

fn send_subscribe(client: &mut Client, filter: &str) {
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    client.send_subscribe(SUBSCRIBE_PACKET_ID, &[(filter, options)]);
}

fn expect_suback(client: &mut Client) {
    assert_matches!(client.receive().packet(), Packet::SubAck(_));
}

/// Pauses commits and sends a request. Checks that the PUBLISH waits behind the uncommitted
/// SUBSCRIBE, while a PINGREQ is still answered. Returns the responder, with commits still paused.
fn block_request(broker: &TestBroker, client: &mut Client, qos: QoS) -> Client {
    let mut responder = connect_responder(broker);
    broker.control_plane.pause_commits();
    send_subscribe(client, "reply");
    client.send_publish(&message("request", qos, b"question"));
    client.expect_nothing_pending();
    responder.expect_nothing_pending();
    responder
}

#[test]
fn publish_waits_for_earlier_subscribe() {
    for is_persistent in [false, true] {
        for qos in EVERY_QOS {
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
    let mut client = broker.subscriber_with(&requester_connect(true), "t", QoS::AtLeastOnce);
    broker.control_plane.pause_commits();
    client.send_unsubscribe(&["t"]);
    client.send_publish(&message("t", QoS::AtLeastOnce, b"x"));
    client.expect_nothing_pending();
    broker.control_plane.resume_commits();
    client.expect_unsuback();
    client.expect_puback(1);
    let (_, logged) = broker.control_plane.session_and_message_counts();
    assert_eq!(logged, 0, "a message was logged after UNSUBSCRIBE");
}

#[test]
fn packets_pipelined_behind_connect_keep_their_order() {
    let broker = broker();
    let mut client = broker.open_socket(Version::V5);
    broker.control_plane.pause_commits();
    client.send(&Packet::Connect(requester_connect(false)));
    send_subscribe(&mut client, "t");
    client.send_publish(&message("t", QoS::AtMostOnce, b"first"));
    client.send_unsubscribe(&["t"]);
    client.send_publish(&message("t", QoS::AtMostOnce, b"second"));
    broker.control_plane.resume_commits();
    assert_matches!(client.receive().packet(), Packet::ConnAck(_));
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
        client.send_publish(&retained_message("t", QoS::AtLeastOnce, b"state"));
        send_subscribe(&mut client, "t");
        client.expect_nothing_pending();
        broker.control_plane.resume_commits();
        client.expect_puback(1);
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
    client.send_disconnect();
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
    for (listener, connector) in Connector::all(&ca) {
        let broker = broker_on(listener);
        let client = connector.connect(broker.broker().addresses()[1], &requester_connect(true));
        check_disconnect(&broker, client);
    }
}

#[test]
fn disconnect_keeps_waiting_publish_over_quic() {
    let ca = TestCa::generate();
    let broker = broker_on(quic_listener(server_config(&ca)));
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
        let socket = client.socket.as_ref().unwrap();
        socket.shutdown(Shutdown::Both).unwrap();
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
    client.send_disconnect();
    broker.control_plane.wait_for_pending_proposals(2);
    let mut reconnecting = broker.send_connect(&requester_connect(true));
    responder.expect_message("request", b"question");
    broker.control_plane.resume_commits();
    reconnecting.expect_accepted();
    responder.expect_nothing_pending();
}

/// The client has no PUBACK, so it retransmits the message, by when it is subscribed.
#[test]
fn flushed_qos_1_publish_does_not_overtake_a_persistent_subscribe() {
    let broker = broker();
    let mut client = broker.connect(&requester_connect(true));
    let mut responder = block_request(&broker, &mut client, QoS::AtLeastOnce);
    client.send_disconnect();
    broker.control_plane.wait_for_pending_proposals(2);
    let mut reconnecting = broker.send_connect(&requester_connect(true));
    // The reconnect has flushed the queue once the old connection is closed.
    assert!(client.try_receive().is_none());
    responder.expect_nothing_pending();
    broker.control_plane.resume_commits();
    reconnecting.expect_accepted();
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
        client.send_publish(&message("request", QoS::AtMostOnce, &payload));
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
            ..numbered_message(number, "t", QoS::AtLeastOnce, b"x")
        }));
    }
    client.expect_nothing_pending();
    broker.control_plane.resume_commits();
    client.expect_puback(1);
    client.expect_puback(2);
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
    let publish = Packet::Publish(message("request", QoS::AtMostOnce, b"x"));
    let mut packets = vec![Packet::PingReq];
    packets.extend(vec![publish; MESSAGES.into()]);
    packets.push(Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
    client.send_bytes(&encode_all(Version::V5, &packets));
    // The PINGRESP shows that the broker has read the segment. Closing the socket with the PINGRESP
    // still unread resets the connection.
    client.socket.as_ref().unwrap().peek(&mut [0]).unwrap();
    drop(client);
    // The messages still wait for the subscription.
    broker.control_plane.wait_for_pending_proposals(1);
    responder.expect_nothing_pending();
    broker.control_plane.resume_commits();
    for _ in 0..MESSAGES {
        responder.expect_message("request", b"x");
    }
    // Check that the DISCONNECT discarded the will: otherwise reconnecting would publish it.
    let _client = broker.connect(&requester_connect(false));
    responder.expect_nothing_pending();
}

#[test]
fn slow_subscriber_that_disconnects_and_resets_loses_nothing() {
    let ca = TestCa::generate();
    let payload = vec![0; 64 * 1024];
    for (listener, connector) in Connector::all(&ca) {
        let broker = broker_on(listener);
        let mut responder = connect_responder(&broker);
        let address = broker.broker().addresses()[1];
        let mut client = connector.connect(address, &requester_connect(false));
        client.subscribe_to("flood", QoS::AtMostOnce);
        // Send more than the socket buffers hold, so that the broker stops reading from the client.
        for _ in 0..128 {
            responder.publish(&message("flood", QoS::AtMostOnce, &payload));
        }
        responder.expect_nothing_pending();
        client.publish(&message("request", QoS::AtMostOnce, b"last"));
        client.send_disconnect();
        // Closing with unread messages resets the connection, and the broker's next write fails.
        drop(client);
        responder.expect_message("request", b"last");
        // Check that the DISCONNECT discarded the will: otherwise reconnecting would publish it.
        let _client = broker.connect(&requester_connect(false));
        responder.expect_nothing_pending();
    }
}

/// The second listener of this broker reads 10 messages per second.
fn rate_limited_broker() -> TestBroker {
    let mut limited = tcp_listener();
    limited.common.max_messages_rate = NonZeroU32::new(10);
    TestBroker::with_listeners(vec![tcp_listener(), limited])
}

/// Sends publishes that take a `rate_limited_broker` 100 s to read, then `last_packets`, and resets
/// the connection.
fn flood_and_reset(broker: &TestBroker, last_packets: &[Packet<'_>]) {
    let mut client = open_client(broker.broker().addresses()[1], Version::V5);
    client.connect(&requester_connect(false));
    let publish = Packet::Publish(message("other", QoS::AtMostOnce, b"x"));
    let mut input = encode_all(Version::V5, &[Packet::PingReq, publish]).repeat(1_000);
    input.extend(encode_all(Version::V5, last_packets));
    client.send_bytes(&input);
    // Wait for a PINGRESP and leave it unread, so that closing the socket resets the connection.
    client.socket.as_ref().unwrap().peek(&mut [0]).unwrap();
}

#[test]
fn rate_limited_input_outlasts_a_reset_if_no_will_is_due() {
    let broker = rate_limited_broker();
    let mut responder = connect_responder(&broker);
    let mut client = open_client(broker.broker().addresses()[1], Version::V5);
    client.connect(&requester_connect(false));
    // These take 3.5 s to read. The PINGRESPs make the broker notice the reset.
    let count = 45;
    let publish = Packet::Publish(message("request", QoS::AtMostOnce, b"x"));
    let mut input = encode_all(Version::V5, &[Packet::PingReq, publish]).repeat(count);
    let disconnect = Packet::Disconnect(Disconnect::new(ReasonCode::Success));
    input.extend(encode_all(Version::V5, &[disconnect]));
    let start = Instant::now();
    client.send_bytes(&input);
    client.socket.as_ref().unwrap().peek(&mut [0]).unwrap();
    drop(client);

    for _ in 0..count {
        responder.expect_message("request", b"x");
    }
    let elapsed = start.elapsed();
    assert!(elapsed >= Duration::from_secs(3), "{elapsed:?}");
    let clients = &broker.broker().metrics().clients;
    wait_until(|| clients.load(Ordering::Relaxed) == 1);
    responder.expect_nothing_pending();
}

#[test]
fn disconnect_in_the_dropped_input_of_a_reset_connection_cancels_the_will() {
    let broker = rate_limited_broker();
    let mut responder = connect_responder(&broker);
    let disconnect = Packet::Disconnect(Disconnect::new(ReasonCode::Success));
    flood_and_reset(&broker, &[disconnect]);
    let clients = &broker.broker().metrics().clients;
    // The input is read for 20 s, which is all that `wait_until` allows.
    let timeout = Duration::from_secs(40);
    let interval = Duration::from_millis(50);
    poll_until("the connection ends", timeout, interval, || {
        match clients.load(Ordering::Relaxed) {
            1 => Ok(()),
            count => Err(format!("{count} clients are connected")),
        }
    });
    let _client = broker.connect(&requester_connect(false));
    responder.expect_nothing_pending();
}

#[test]
fn reset_connection_does_not_outlive_its_client_on_a_rate_limited_listener() {
    let broker = rate_limited_broker();
    let mut responder = connect_responder(&broker);
    flood_and_reset(&broker, &[]);
    responder.expect_message("request", b"will");
}
