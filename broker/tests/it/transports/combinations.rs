//! Tests of MQTT over every combination of PROXY protocol, TLS and WebSocket, and of the limits on
//! connections that have not yet sent CONNECT.

use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::Instant;

use quorate_conf::HumanDuration;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{
    Client, Connector, EVERY_QOS, SHORT_TIMEOUT, TestBroker, TestCa, connect, encode_all,
    last_will, message, open_client, proxy_v1_header, server_config, stream_listener, tcp_listener,
    wait_until, websocket_config, wrap_tls,
};

/// Starts a broker with one listener per transport. Also returns each listener's address and
/// connector, which opens client streams with the matching layers.
fn broker_with_all_transports(ca: &TestCa) -> (TestBroker, Vec<(Connector, SocketAddr)>) {
    let (listeners, connectors): (Vec<_>, Vec<_>) = Connector::all(ca).into_iter().unzip();
    let broker = TestBroker::with_listeners(listeners);
    let addresses = broker.broker().addresses().to_vec();
    (broker, connectors.into_iter().zip(addresses).collect())
}

fn client_on((connector, address): &(Connector, SocketAddr), id: &str) -> Client {
    connector.client(*address, id)
}

#[test]
fn messages_are_delivered_across_transports() {
    let ca = TestCa::generate();
    let (_broker, endpoints) = broker_with_all_transports(&ca);
    let large: Vec<u8> = (0..900_000).map(|index: u32| (index % 251) as u8).collect();
    for index in 0..endpoints.len() {
        let mut subscriber = client_on(&endpoints[index], "subscriber");
        let mut publisher = client_on(&endpoints[(index + 1) % endpoints.len()], "publisher");
        for qos in EVERY_QOS {
            subscriber.subscribe_to("a/+", qos);
            for payload in [&b"hello"[..], &large] {
                publisher.publish(&message("a/b", qos, payload));
                let received = subscriber.receive();
                let publish = received.as_publish();
                assert!(
                    publish.payload == payload,
                    "payload differs on transport {index}, {qos:?}"
                );
                subscriber.acknowledge(&publish);
            }
        }
        subscriber.expect_nothing_pending();
        publisher.expect_nothing_pending();
    }
}

#[test]
fn input_may_arrive_byte_by_byte() {
    let ca = TestCa::generate();
    let (_broker, mut endpoints) = broker_with_all_transports(&ca);
    for (index, endpoint) in endpoints.iter_mut().enumerate() {
        endpoint.0.byte_by_byte = true;
        let mut client = client_on(endpoint, &format!("client-{index}"));
        client.subscribe_to("own", QoS::AtLeastOnce);
        client.send_publish(&message("own", QoS::AtMostOnce, b"echo"));
        assert_eq!(client.receive().as_publish().payload, b"echo");
        client.expect_nothing_pending();
    }
}

#[test]
fn burst_to_slow_subscriber_arrives_intact() {
    let ca = TestCa::generate();
    let (_broker, endpoints) = broker_with_all_transports(&ca);
    // The first four transports are those without a PROXY header.
    for endpoint in &endpoints[..4] {
        let mut subscriber = client_on(endpoint, "subscriber");
        subscriber.subscribe_to("flood", QoS::AtLeastOnce);
        let mut publisher = client_on(endpoint, "publisher");
        // More than the socket and output buffers hold, but less than the session queue's limit.
        for number in 0..30_u8 {
            publisher.publish(&message("flood", QoS::AtLeastOnce, &[number; 50_000]));
        }
        for number in 0..30_u8 {
            subscriber.expect_and_ack("flood", &[number; 50_000]);
        }
        subscriber.expect_nothing_pending();
    }
}

#[test]
fn takeover_closes_every_transport_cleanly() {
    let ca = TestCa::generate();
    let (_broker, endpoints) = broker_with_all_transports(&ca);
    for endpoint in &endpoints {
        let mut first = client_on(endpoint, "same");
        let second = client_on(endpoint, "same");
        // The broker sends DISCONNECT, then a WebSocket close frame and TLS close_notify where
        // used.
        first.expect_disconnect(ReasonCode::SessionTakenOver);
        assert_eq!(first.stream.read(&mut [0; 10]).unwrap(), 0);
        drop(second);
    }
}

#[test]
fn stalled_handshake_times_out() {
    let ca = TestCa::generate();
    let timeout = SHORT_TIMEOUT;
    let transports = Connector::all(&ca);
    let listeners = transports.iter().map(|(listener, _)| {
        let mut listener = listener.clone();
        listener.common.first_packet_timeout = HumanDuration::new(timeout);
        listener
    });
    let broker = TestBroker::with_listeners(listeners.collect());
    let start = Instant::now();
    let mut stalled = Vec::new();
    for ((_, connector), address) in transports.iter().zip(broker.broker().addresses()) {
        // One connection sends nothing. A second sends its PROXY header, if any, and only the start
        // of the next layer's handshake.
        stalled.push(connect(*address));
        let mut second = connect(*address);
        second
            .write_all(&connector.proxy_header.clone().unwrap_or_default())
            .unwrap();
        stalled.push(second.try_clone().unwrap());
        // The start of a TLS ClientHello, an HTTP request or an MQTT CONNECT.
        let partial_handshake: &[u8] = match (&connector.tls, connector.has_websocket) {
            (Some(_), _) => &[22, 3, 1, 1, 0, 1, 0],
            (None, true) => b"GET /mqtt HTTP/1.1\r\nHost: ",
            (None, false) => &[0x10, 20, 0, 4],
        };
        second.write_all(partial_handshake).unwrap();
    }
    for mut stream in stalled {
        assert_eq!(stream.read(&mut [0; 10]).unwrap_or(0), 0);
        assert!(start.elapsed() >= timeout);
    }
    wait_until(|| broker.connection_count() == 0);
}

#[test]
fn connection_without_required_proxy_header_is_closed() {
    let mut listener = tcp_listener();
    listener.common.proxy_protocol = true;
    let broker = TestBroker::with_listeners(vec![listener]);
    let mut client = broker.send_connect(&Connect::new(Version::V5, "direct"));
    client.expect_closed();
    let mut other = broker.open_and_send(Version::V5, &proxy_v1_header());
    other.connect(&Connect::new(Version::V5, "proxied"));
    other.expect_nothing_pending();
}

#[test]
fn connect_has_a_lower_size_limit_than_publish() {
    let broker = TestBroker::start();
    let mut connect = Connect::new(Version::V5, "huge");
    let will_payload = vec![0; 65_000];
    connect.will = Some(last_will("will", QoS::AtMostOnce, &will_payload));
    broker.connect(&connect).expect_nothing_pending();
    // The header announces 300 kB. The broker closes without waiting for the body.
    let mut client = broker.open_and_send(Version::V5, &[0x10, 0xe0, 0xa7, 0x12, 0, 4, b'M', b'Q']);
    client.expect_closed();
}

#[test]
fn pipelined_publish_is_delivered_if_client_closes_before_connack() {
    let ca = TestCa::generate();
    let (_broker, endpoints) = broker_with_all_transports(&ca);
    let mut watcher = client_on(&endpoints[0], "watcher");
    watcher.subscribe_to("pipelined", QoS::AtMostOnce);
    for (connector, address) in &endpoints {
        let mut publisher = Client::from_stream(connector.open(*address), Version::V3_1_1);
        let connect = Packet::Connect(Connect::new(Version::V3_1_1, "publisher"));
        let publish = Packet::Publish(message("pipelined", QoS::AtMostOnce, b"quickly"));
        publisher.send_bytes(&encode_all(Version::V3_1_1, &[connect, publish]));
        drop(publisher);
        assert_eq!(watcher.receive().as_publish().payload, b"quickly");
    }
}

#[test]
fn wrong_protocol_is_rejected_immediately() {
    let ca = TestCa::generate();
    let tls = |has_websocket: bool| {
        let websocket = has_websocket.then(websocket_config);
        stream_listener(Some(server_config(&ca)), websocket)
    };
    let broker = TestBroker::with_listeners(vec![tls(false), tls(true)]);
    let addresses = broker.broker().addresses();
    // MQTT without TLS gets a TLS alert (record type 21). On the WebSocket listener, an ordinary
    // HTTPS request for `/` gets a 404.
    let mut client = open_client(addresses[0], Version::V5);
    client.send(&Packet::Connect(Connect::new(Version::V5, "plain")));
    let mut alert = Vec::new();
    client.stream.read_to_end(&mut alert).unwrap();
    assert_eq!(alert[0], 21);
    let mut browser = wrap_tls(connect(addresses[1]), &ca.client_config());
    browser
        .write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        .unwrap();
    let mut response = String::new();
    browser.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
}

#[test]
fn partial_connect_packets_have_a_memory_limit() {
    let broker = TestBroker::start();
    // Each connection announces a 255 kB CONNECT and withholds its end. Together they exceed what
    // the broker buffers.
    let mut partial = vec![0x10, 0x95, 0xc8, 0x0f];
    partial.resize(255_000, 0);
    let mut sockets: Vec<_> = (0..300).map(|_| connect(broker.address)).collect();
    for socket in &mut sockets {
        // The write fails if the broker has already closed this connection to stay within the
        // limit.
        let _ = socket.write_all(&partial);
        socket.set_nonblocking(true).unwrap();
    }
    let mut closed = 0;
    wait_until(|| {
        for socket in &mut sockets {
            let result = socket.read(&mut [0; 1]);
            closed += usize::from(match result {
                Ok(len) => len == 0,
                Err(error) => error.kind() != ErrorKind::WouldBlock,
            });
        }
        closed > 0
    });
    assert!(closed < sockets.len() / 2, "{closed} were closed");
    broker
        .client(Version::V5, "well-behaved")
        .expect_nothing_pending();
}
