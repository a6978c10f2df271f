//! Tests of per-listener rate and connection limits. Traffic above a rate limit is delayed while
//! its connection lasts.

use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_conf::{ByteSize, ListenerConfig};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_mqtt::packet::{Connect, Packet, Publish};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use quorate_test_support::wait::block_on_timeout;
use socket2::{Domain, Socket, Type};

use crate::support::users::{Users, connect_as, mosquitto_hash};
use crate::support::{
    Client, Connector, TEST_TIMEOUT, TestBroker, TestCa, connect_client, encode_packet, last_will,
    message, open_client, tcp_listener, wait_until,
};

/// Runs one client per transport, in parallel. Each publishes a burst of `messages` to a topic to
/// which it has subscribed. Returns the shortest time that any client needed to receive its burst.
fn fastest_burst(
    configure: impl Fn(&mut ListenerConfig),
    messages: u32,
    payload_bytes: usize,
) -> Duration {
    let ca = TestCa::generate();
    let mut fastest = Duration::MAX;
    // Plain TCP, TLS, WebSocket, WebSocket over TLS, and TCP with a PROXY header.
    let transports: Vec<_> = Connector::all(&ca).into_iter().take(5).collect();
    let listeners = transports.iter().map(|(listener, _)| {
        let mut listener = listener.clone();
        configure(&mut listener.common);
        listener
    });
    let broker = TestBroker::with_listeners(listeners.collect());
    let endpoints = transports.iter().zip(broker.broker().addresses());
    std::thread::scope(|scope| {
        let handles: Vec<_> = endpoints
            .enumerate()
            .map(|(index, ((_, connector), address))| {
                scope.spawn(move || {
                    let mut client = connector.client(*address, &format!("flood-{index}"));
                    let topic = format!("flood/{index}");
                    client.subscribe_to(&topic, QoS::AtMostOnce);
                    time_burst(&mut client, &topic, messages, payload_bytes)
                })
            })
            .collect();
        for handle in handles {
            fastest = fastest.min(handle.join().unwrap());
        }
    });
    fastest
}

/// Sends all messages in one write and returns the time until they have come back in order.
fn time_burst(client: &mut Client, topic: &str, messages: u32, payload_bytes: usize) -> Duration {
    let start = Instant::now();
    let mut bytes = Vec::new();
    for number in 0..messages {
        let mut payload = number.to_be_bytes().to_vec();
        payload.resize(payload_bytes, 7);
        let publish = Packet::Publish(message(topic, QoS::AtMostOnce, &payload));
        bytes.extend(encode_packet(Version::V5, &publish));
    }
    client.send_bytes(&bytes);
    for number in 0..messages {
        let received = client.receive();
        let payload = received.as_publish().payload;
        assert_eq!(payload[..4], number.to_be_bytes());
        assert_eq!(payload.len(), payload_bytes);
    }
    let elapsed = start.elapsed();
    client.expect_nothing_pending();
    elapsed
}

#[test]
fn message_rate_is_limited() {
    let rate = NonZeroU32::new(100);
    // The first 100 messages pass as a burst; the other 200 take two seconds.
    let elapsed = fastest_burst(|listener| listener.max_messages_rate = rate, 300, 100);
    assert!(elapsed >= Duration::from_millis(1900), "{elapsed:?}");
}

#[test]
fn new_rate_limit_reaches_a_connected_client() {
    let broker = TestBroker::start();
    let mut client = broker.watcher("flood");
    broker.reconfigure(|config| config.listeners[0].common.max_messages_rate = NonZeroU32::new(20));
    // Once the sweep has passed, the messages beyond the first 20 take half a second.
    wait_until(|| time_burst(&mut client, "flood", 30, 10) >= Duration::from_millis(400));
}

#[test]
fn byte_rate_is_limited() {
    let rate = Some(ByteSize::new(50_000));
    // Of the 150 kB, the first 50 kB pass as a burst and the rest take about two seconds. The
    // threshold allows for one message (0.2 seconds) passing early.
    let elapsed = fastest_burst(|listener| listener.max_bytes_rate = rate, 15, 10_000);
    assert!(elapsed >= Duration::from_millis(1700), "{elapsed:?}");
}

#[test]
fn aliased_topic_counts_towards_the_byte_rate() {
    let mut limited = tcp_listener();
    limited.common.max_bytes_rate = Some(ByteSize::new(50_000));
    let broker = TestBroker::with_listeners(vec![limited]);
    let mut client = broker.watcher("other");
    let topic = "x".repeat(10_000);
    let start = Instant::now();
    let mut bytes = Vec::new();
    for topic in [topic.as_str()].into_iter().chain([""; 9]) {
        let publish = Publish {
            topic_alias: Some(NonZeroU16::MIN),
            ..message(topic, QoS::AtMostOnce, b"")
        };
        bytes.extend(encode_packet(Version::V5, &Packet::Publish(publish)));
    }
    client.send_bytes(&bytes);
    // Of the 100 kB, the first 50 kB pass as a burst and the rest take a second.
    client.expect_nothing_pending();
    let elapsed = start.elapsed();
    assert!(elapsed >= Duration::from_millis(900), "{elapsed:?}");
}

#[test]
fn rate_limit_does_not_hide_a_disconnect_from_a_takeover() {
    let mut limited = tcp_listener();
    limited.common.max_bytes_rate = Some(ByteSize::new(1_000));
    let broker = TestBroker::with_listeners(vec![limited]);
    let mut watcher = broker.watcher("status");
    let connect = Connect {
        will: Some(last_will("status", QoS::AtMostOnce, b"offline")),
        ..Connect::new(Version::V5, "device")
    };
    let mut first = broker.connect(&connect);
    first.send_publish(&message("data", QoS::AtMostOnce, &[0; 20_000]));
    first.send_disconnect();

    // This message would wait for the will.
    let mut second = broker.connect(&connect);
    second.send_publish(&message("status", QoS::AtMostOnce, b"online"));
    watcher.expect_message("status", b"online");
}

#[test]
fn rate_limit_does_not_hide_a_disconnect_from_a_kick_or_a_session_drop() {
    for drops_session in [false, true] {
        let mut limited = tcp_listener();
        limited.common.max_bytes_rate = Some(ByteSize::new(1_000));
        let broker = TestBroker::with_listeners(vec![limited]);
        let mut watcher = broker.watcher("status");
        let connect = Connect {
            will: Some(last_will("status", QoS::AtMostOnce, b"offline")),
            ..Connect::new(Version::V5, "device")
        };
        let mut first = broker.connect(&connect);
        first.send_publish(&message("data", QoS::AtMostOnce, &[0; 20_000]));
        first.send_disconnect();

        let client = ClientId::in_tenant(broker.tenant, "device").unwrap();
        if drops_session {
            broker.control_plane.commit(Command::DropSession { client });
        } else {
            let admin = broker.broker().admin();
            block_on_timeout(TEST_TIMEOUT, admin.kick(client)).unwrap();
        }
        let metrics = broker.broker().metrics();
        wait_until(|| metrics.clients.load(Ordering::Relaxed) == 1);

        // This message would wait for the will.
        let mut second = broker.connect(&connect);
        second.send_publish(&message("status", QoS::AtMostOnce, b"online"));
        watcher.expect_message("status", b"online");
    }
}

#[test]
fn qos_0_messages_that_wait_for_a_rate_limit_at_a_takeover_count_as_dropped() {
    // The first limit leaves the input in the socket, and the second in the connection's buffer.
    let mut by_bytes = tcp_listener();
    by_bytes.common.max_bytes_rate = Some(ByteSize::new(1_000));
    let mut by_messages = tcp_listener();
    by_messages.common.max_messages_rate = Some(NonZeroU32::MIN);
    for listener in [by_bytes, by_messages] {
        let broker = TestBroker::with_listeners(vec![listener]);
        let _watcher = broker.watcher("data");
        let connect = Connect::new(Version::V5, "device");
        let mut first = broker.connect(&connect);
        let publish = Packet::Publish(message("data", QoS::AtMostOnce, &[0; 300]));
        first.send_bytes(&encode_packet(Version::V5, &publish).repeat(50));

        let _second = broker.connect(&connect);
        let metrics = broker.broker().metrics();
        wait_until(|| {
            let dropped = metrics.dropped_disconnected.load(Ordering::Relaxed);
            dropped > 0 && dropped + metrics.delivered.load(Ordering::Relaxed) == 50
        });
    }
}

#[test]
fn pingreq_overtakes_the_messages_that_wait_for_the_rate_limit() {
    const MESSAGES: u8 = 100;
    let mut limited = tcp_listener();
    limited.common.max_messages_rate = Some(NonZeroU32::MIN);
    let broker = TestBroker::with_listeners(vec![limited]);
    let mut watcher = broker.watcher("data");
    let mut device = broker.subscriber(Version::V5, "device", "last", QoS::AtMostOnce);
    // These take 100 s, and more than one read.
    for number in 0..MESSAGES {
        device.send_publish(&message("data", QoS::AtMostOnce, &[number; 800]));
    }
    device.send(&Packet::PingReq);
    device.send_publish(&message("last", QoS::AtMostOnce, b"x"));
    assert_eq!(device.receive().packet(), Packet::PingResp);

    broker.reconfigure(|config| config.listeners[0].common.max_messages_rate = None);
    for number in 0..MESSAGES {
        watcher.expect_message("data", &[number; 800]);
    }
    // A second PINGRESP would come first.
    device.expect_message("last", b"x");
}

#[test]
fn message_and_byte_limits_apply_together() {
    let elapsed = fastest_burst(
        |listener| {
            listener.max_bytes_rate = Some(ByteSize::new(20_000));
            listener.max_messages_rate = NonZeroU32::new(30);
        },
        60,
        10,
    );
    // The message limit is the tighter one: 30 messages pass as a burst, and the other 30 take a
    // second.
    assert!(elapsed >= Duration::from_millis(900), "{elapsed:?}");
}

#[test]
fn connect_rate_is_limited() {
    let mut limited = tcp_listener();
    limited.common.max_connect_rate = NonZeroU32::new(10);
    let broker = TestBroker::with_listeners(vec![limited]);
    let start = Instant::now();
    let mut clients: Vec<_> = (0..25).map(|_| broker.open_socket(Version::V5)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.connect(&Connect::new(Version::V5, &format!("client-{number}")));
    }
    let elapsed = start.elapsed();
    // The first 10 connections pass as a burst; the other 15 take 1.5 seconds.
    assert!(elapsed >= Duration::from_millis(1400), "{elapsed:?}");
    for client in &mut clients {
        client.expect_nothing_pending();
    }
}

#[test]
fn max_connections_applies_per_listener() {
    let mut limited = tcp_listener();
    limited.common.max_connections = NonZeroU32::new(2).unwrap();
    let broker = TestBroker::with_listeners(vec![limited, tcp_listener()]);
    let addresses = broker.broker().addresses();
    let open = |listener_index: usize, id: &str| connect_client(addresses[listener_index], id);
    let _first = open(0, "one");
    let second = open(0, "two");
    let extra = Connect::new(Version::V5, "extra");
    broker.expect_refusal(&extra, ReasonCode::ServerBusy);
    open(1, "three").expect_nothing_pending();
    drop(second);
    // Once the broker notices the close, the listener admits a client again.
    wait_until(|| {
        let mut client = open_client(addresses[0], Version::V5);
        client.send(&Packet::Connect(Connect::new(Version::V5, "four")));
        let connack = client.try_receive();
        connack.is_some_and(|connack| !connack.as_connack().reason.is_error())
    });
}

#[test]
fn principal_that_has_all_connections_makes_room_for_another() {
    let mut limited = tcp_listener();
    limited.common.max_connections = NonZeroU32::new(30).unwrap();
    for (listener, max_descriptors) in [(limited, None), (tcp_listener(), Some(32))] {
        // The users of any other tenant count as one principal.
        let broker = TestBroker::in_default_tenant(|config| {
            config.listeners = vec![listener];
            config.max_descriptors = max_descriptors;
            config.auth.allow_anonymous = Some(true);
        });
        let users = Users::add_to(&broker);
        users.set("fleet", mosquitto_hash("shared", 1));
        users.set("other", mosquitto_hash("own", 1));
        let device = |id: &str| broker.connect(&connect_as(Version::V5, id, "fleet", "shared"));
        let mut fleet: Vec<Client> = (0..30).map(|id| device(&id.to_string())).collect();
        let expect_refusal = || {
            let mut client = broker.open_socket(Version::V5);
            let connect = connect_as(Version::V5, "extra", "fleet", "shared");
            client.send(&Packet::Connect(connect));
            client.expect_refusal(ReasonCode::ServerBusy);
        };
        expect_refusal();

        // Connections that stay silent do not keep the other principal out either.
        let silent = [(); 5].map(|()| broker.open_socket(Version::V5));
        let mut other = broker.connect(&connect_as(Version::V5, "other", "other", "own"));
        let mut newest = fleet.pop().unwrap();
        newest.expect_disconnect(ReasonCode::QuotaExceeded);
        drop((silent, newest));
        wait_until(|| broker.connection_count() == 30);
        expect_refusal();
        other.expect_nothing_pending();
        fleet.iter_mut().for_each(Client::expect_nothing_pending);
    }
}

#[test]
fn takeover_or_refused_claim_on_a_full_listener_displaces_nobody() {
    let mut listener = tcp_listener();
    listener.common.max_connections = NonZeroU32::new(30).unwrap();
    let broker = TestBroker::with_listeners(vec![listener]);
    let users = Users::add_to(&broker);
    users.set("fleet", mosquitto_hash("secret", 1));
    users.set("other", mosquitto_hash("secret", 1));
    let log_in =
        |id: &str, user: &str| broker.connect(&connect_as(Version::V5, id, user, "secret"));
    let mut clients: Vec<Client> = (0..29).map(|id| log_in(&id.to_string(), "fleet")).collect();
    clients.push(log_in("29", "other"));
    for (index, user) in [(0, "fleet"), (29, "other")] {
        let successor = log_in(&index.to_string(), user);
        clients[index].expect_disconnect(ReasonCode::SessionTakenOver);
        clients[index] = successor;
    }
    let foreign_id = connect_as(Version::V5, "1", "other", "secret");
    broker.expect_refusal(&foreign_id, ReasonCode::NotAuthorized);
    let extra = connect_as(Version::V5, "extra", "fleet", "secret");
    broker.expect_refusal(&extra, ReasonCode::ServerBusy);
    clients.iter_mut().for_each(Client::expect_nothing_pending);
}

/// Opens connections from 127.0.0.2 that send nothing. All other clients connect from 127.0.0.1.
fn silent_flood(broker: &TestBroker, count: usize) -> Vec<Socket> {
    let source = SocketAddr::from(([127, 0, 0, 2], 0));
    let open = |_| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&source.into()).unwrap();
        socket.connect(&broker.address.into()).unwrap();
        socket
    };
    (0..count).map(open).collect()
}

/// A client of a proxy, which reports it as 192.0.2.`host`.
fn proxied(host: u8) -> Connector {
    let header = format!("PROXY TCP4 192.0.2.{host} 192.0.2.1 50123 1883\r\n");
    Connector {
        proxy_header: Some(header.into_bytes()),
        ..Connector::default()
    }
}

#[test]
fn silent_flood_does_not_use_up_the_connect_rate() {
    for per_address in [Some(NonZeroU32::MIN), None] {
        let mut listener = tcp_listener();
        listener.common.max_connect_rate = Some(NonZeroU32::MIN);
        listener.common.max_connections_per_address = per_address;
        let broker = TestBroker::with_listeners(vec![listener]);
        // In order of arrival, these would take 100 s.
        let _flood = silent_flood(&broker, 100);
        connect_client(broker.address, "bystander");
    }
}

#[test]
fn connections_that_close_without_sending_do_not_use_up_the_connect_rate() {
    for linger in [None, Some(Duration::ZERO)] {
        let mut listener = tcp_listener();
        listener.common.max_connect_rate = NonZeroU32::new(4);
        let broker = TestBroker::with_listeners(vec![listener]);
        // In order of arrival, these would take 50 s.
        for socket in silent_flood(&broker, 200) {
            // Without lingering, the close is a reset.
            socket.set_linger(linger).unwrap();
        }
        connect_client(broker.address, "bystander");
    }
}

#[test]
fn connections_that_end_without_a_login_do_not_use_up_the_connect_rate() {
    let mut listener = tcp_listener();
    listener.common.max_connect_rate = NonZeroU32::new(4);
    let broker = TestBroker::with_listeners(vec![listener]);
    // In order of arrival, these would take 50 s.
    for socket in silent_flood(&broker, 200) {
        // The first byte of a CONNECT. The broker may have closed the connection.
        let _ = socket.send(&[0x10]);
    }
    connect_client(broker.address, "bystander");
}

#[test]
fn connections_that_send_only_a_proxy_header_do_not_use_up_the_connect_rate() {
    let mut listener = tcp_listener();
    listener.common.proxy_protocol = true;
    listener.common.max_connect_rate = NonZeroU32::new(4);
    let broker = TestBroker::with_listeners(vec![listener]);
    for _ in 0..200 {
        drop(proxied(66).open(broker.address));
    }
    proxied(7).client(broker.address, "bystander");
}

#[test]
fn silent_flood_behind_a_proxy_does_not_use_up_the_connect_rate() {
    let mut listener = tcp_listener();
    listener.common.proxy_protocol = true;
    listener.common.max_connect_rate = Some(NonZeroU32::MIN);
    let broker = TestBroker::with_listeners(vec![listener]);
    let _flood = [(); 100].map(|()| proxied(66).open(broker.address));
    proxied(7).client(broker.address, "bystander");
}

#[test]
fn silent_flood_does_not_hold_up_the_queue_of_a_full_node() {
    let broker = TestBroker::with_config(|config| config.max_descriptors = Some(2));
    // With a grace period for each, these would take 30 s.
    let _flood = silent_flood(&broker, 600);
    connect_client(broker.address, "bystander");
}

#[test]
fn silent_flood_behind_a_proxy_sheds_no_slow_login_from_another_address() {
    let mut listener = tcp_listener();
    listener.common.proxy_protocol = true;
    let broker = TestBroker::with_config(|config| {
        config.listeners = vec![listener];
        config.max_descriptors = Some(8);
    });
    let mut slow = Client::from_stream(proxied(7).open(broker.address), Version::V5);
    let _flood = [(); 10].map(|()| proxied(66).open(broker.address));
    let refusals = &broker.broker().metrics().refusals;
    wait_until(|| !refusals.totals().contains(&("descriptor_limit", 0)));
    slow.connect(&Connect::new(Version::V5, "slow"));
}

#[test]
fn small_full_listener_allows_takeover_and_displacement() {
    let mut listener = tcp_listener();
    listener.common.max_connections = NonZeroU32::new(2).unwrap();
    // The users of any other tenant count as one principal.
    let broker = TestBroker::in_default_tenant(|config| config.listeners = vec![listener]);
    let users = Users::add_to(&broker);
    users.set("fleet", mosquitto_hash("secret", 1));
    users.set("other", mosquitto_hash("secret", 1));
    let log_in =
        |id: &str, user: &str| broker.connect(&connect_as(Version::V5, id, user, "secret"));
    let mut oldest = log_in("1", "fleet");
    let mut half_open = log_in("2", "fleet");
    let mut successor = log_in("2", "fleet");
    half_open.expect_disconnect(ReasonCode::SessionTakenOver);
    let _other = log_in("3", "other");
    successor.expect_disconnect(ReasonCode::QuotaExceeded);
    oldest.expect_nothing_pending();
}

#[test]
fn connection_that_lingers_after_a_takeover_gives_up_its_descriptor() {
    let broker = TestBroker::with_config(|config| config.max_descriptors = Some(2));
    let connect = Connect::new(Version::V5, "greedy");
    // No socket is closed, so each connection lingers once the next has taken over.
    let _connections: Vec<Client> = (0..4).map(|_| broker.connect(&connect)).collect();
}

#[test]
fn address_at_its_limit_is_refused_until_one_of_its_connections_closes() {
    let ca = TestCa::generate();
    // Plain TCP, and TCP with a PROXY header.
    for (mut listener, connector) in Connector::all(&ca).into_iter().step_by(4).take(2) {
        listener.common.max_connections_per_address = Some(NonZeroU32::MIN);
        let broker = TestBroker::with_listeners(vec![listener]);
        let first = connector.client(broker.address, "first");
        let mut second = Client::from_stream(connector.open(broker.address), Version::V5);
        let _ = second.try_send(&Packet::Connect(Connect::new(Version::V5, "second")));
        let refusals = &broker.broker().metrics().refusals;
        wait_until(|| refusals.totals().contains(&("address_limit", 1)));

        drop((first, second));
        wait_until(|| broker.connection_count() == 0);
        connector.client(broker.address, "third");
    }
}
