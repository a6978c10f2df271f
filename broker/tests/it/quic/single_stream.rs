//! Tests of QUIC clients that use a single stream like a TCP connection, and of the listener's TLS
//! handshake.

use std::io::Write;

use quinn::TransportConfig;
use quorate_conf::Verify;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use super::QuicFixture;
use crate::support::{
    Client, EVERY_QOS, QuicClient, TestBroker, TestCa, VERSIONS, encode_all, encode_packet,
    message, quic_listener, server_config,
};

#[test]
fn messages_are_delivered_between_quic_and_tcp() {
    let fixture = QuicFixture::start();
    let large: Vec<u8> = (0..900_000).map(|index: u32| (index % 251) as u8).collect();
    for version in VERSIONS {
        let (_connection, mut client) = fixture.client(version, "over-quic");
        let mut tcp_client = fixture.tcp_client("over-tcp");
        for qos in EVERY_QOS {
            client.subscribe_to("to/quic", qos);
            tcp_client.subscribe_to("to/tcp", qos);
            for payload in [&b"hello"[..], &large] {
                tcp_client.publish(&message("to/quic", qos, payload));
                client.expect_and_ack("to/quic", payload);
                client.publish(&message("to/tcp", qos, payload));
                tcp_client.expect_and_ack("to/tcp", payload);
            }
        }
        client.expect_nothing_pending();
        client.disconnect();
    }
}

#[test]
fn burst_to_slow_subscriber_arrives_intact() {
    let fixture = QuicFixture::start();
    let (_connection, mut subscriber) = fixture.client(Version::V5, "subscriber");
    subscriber.subscribe_to("flood", QoS::AtLeastOnce);
    let mut publisher = fixture.tcp_client("publisher");
    for number in 0..20_u8 {
        publisher.publish(&message("flood", QoS::AtLeastOnce, &[number; 50_000]));
    }
    for number in 0..20_u8 {
        subscriber.expect_and_ack("flood", &[number; 50_000]);
    }
    subscriber.expect_nothing_pending();
}

#[test]
fn input_may_arrive_byte_by_byte_or_in_bulk() {
    let fixture = QuicFixture::start();
    let connection = fixture.open();
    let packets = [
        Packet::Connect(Connect::new(Version::V5, "bytewise")),
        Packet::PingReq,
        Packet::Publish(message("nobody", QoS::AtLeastOnce, b"x")),
    ];
    let bytes = encode_all(Version::V5, &packets);
    let mut stream = connection.open_stream();
    for byte in &bytes {
        stream.write_all(&[*byte]).unwrap();
        std::thread::yield_now();
    }
    let mut client = Client::from_stream(Box::new(stream), Version::V5);
    // CONNACK, PINGRESP and PUBACK.
    for first_byte in [0x20, 0xd0, 0x40] {
        assert_eq!(client.receive().first_byte, first_byte);
    }
    client.send_bytes(&encode_packet(Version::V5, &Packet::PingReq).repeat(2000));
    for _ in 0..2000 {
        assert_eq!(client.receive().packet(), Packet::PingResp);
    }
}

#[test]
fn alpn_without_mqtt_is_refused() {
    let fixture = QuicFixture::start();
    for alpn in [&["h3"][..], &[]] {
        let refusal = fixture.try_open(alpn, TransportConfig::default());
        let refusal = refusal.err().expect("handshake should fail");
        // 120 is the TLS alert `no_application_protocol`.
        assert!(
            refusal.contains("120") || refusal.contains("no application protocol"),
            "{refusal}"
        );
    }
    let (_connection, mut client) = fixture.client(Version::V5, "right");
    client.expect_nothing_pending();
}

#[test]
fn certificate_reload_affects_only_new_connections() {
    let fixture = QuicFixture::start();
    let server_certificate = |connection: &QuicClient| {
        let chain = connection.connection.peer_identity().unwrap();
        let chain = chain.downcast::<Vec<rustls::pki_types::CertificateDer<'static>>>();
        chain.unwrap()[0].clone()
    };
    let (old_connection, mut control) = fixture.client(Version::V5, "old");
    let old_certificate = server_certificate(&old_connection);
    // Overwrite the certificate files. The broker does not use the new ones until it is told to
    // reload.
    fixture.ca.issue_server_certificate();
    assert_eq!(server_certificate(&fixture.open()), old_certificate);
    fixture
        .broker
        .broker()
        .configurator()
        .reload_files()
        .unwrap();
    let (new_connection, mut new_control) = fixture.client(Version::V5, "new");
    assert_ne!(server_certificate(&new_connection), old_certificate);
    new_control.expect_nothing_pending();
    control.expect_nothing_pending();
    assert_eq!(server_certificate(&old_connection), old_certificate);
}

#[test]
fn required_client_certificate_is_enforced() {
    let ca = TestCa::generate();
    let ca_path = ca.file_path("ca.pem");
    let mut tls = server_config(&ca);
    tls.verify = Verify::Required;
    tls.client_ca = Some(ca_path);
    let broker = TestBroker::with_config(|config| {
        config.listeners = vec![quic_listener(tls)];
        // The certificate alone authenticates a client; no user name is needed.
        config.auth.allow_anonymous = Some(false);
    });
    let fixture = QuicFixture { ca, broker };
    let identity = fixture.ca.issue_client_identity("sensor");
    let versions = [&rustls::version::TLS13];
    let tls = fixture
        .ca
        .client_config_with(&versions, Some(identity), &["mqtt"]);
    let address = fixture.broker.address;
    let with_certificate = QuicClient::open(address, &tls, TransportConfig::default()).unwrap();
    with_certificate
        .connect(&Connect::new(Version::V5, "known"))
        .expect_nothing_pending();
    // In TLS 1.3 the client finishes its handshake before the server rejects it, so `open`
    // succeeds.
    let without_certificate = fixture.open();
    let refusal = without_certificate.wait_closed();
    // 116 is the TLS alert `certificate_required`.
    assert!(
        refusal.contains("116") || refusal.contains("certificate"),
        "{refusal}"
    );
}
