//! Tests the MQTT-over-QUIC listener of a real node: serving clients, shutdown and certificate
//! reload.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use quinn::TransportConfig;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;
use rustls_pki_types::CertificateDer;

use crate::support::ca::TestCa;
use crate::support::client::Client;
use crate::support::mqtt::qos1_packet;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::ports::free_port;
use crate::support::quic::QuicClient;
use crate::support::wait::{ensure, wait_until};

fn open(address: SocketAddr, ca: &TestCa) -> Result<QuicClient, String> {
    let tls = ca.client_config_with(&[&rustls::version::TLS13], None, &["mqtt"]);
    let mut transport = TransportConfig::default();
    transport.keep_alive_interval(Some(Duration::from_secs(1)));
    QuicClient::open(address, &tls, transport)
}

/// Opens a QUIC connection and completes the MQTT handshake on its first stream.
fn connect(address: SocketAddr, ca: &TestCa) -> (QuicClient, Client) {
    let quic = wait_until("the listener accepts clients", || open(address, ca));
    let mut control = quic.client_on_new_stream(Version::V3_1_1);
    let connack = control.connect(&Connect::new(Version::V3_1_1, "a"));
    assert_eq!(connack.body, [0, 0]);
    (quic, control)
}

/// Starts a single-node cluster whose only MQTT listener is a QUIC listener named `some`.
fn start_node(base_dir: &Path, ca: &TestCa) -> (Node, SocketAddr) {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let mut node = Node::new(base_dir, "broker1");
    node.settings = vec![
        FAST_TIMING.to_owned(),
        "listeners.tcp.default.enabled=false".to_owned(),
        format!("listeners.quic.some.bind={address}"),
    ];
    node.settings.extend(ca.listener_settings("quic.some"));
    node.start_as_member();
    (node, address)
}

fn server_certificate(quic: &QuicClient) -> CertificateDer<'static> {
    let identity = quic.connection.peer_identity().unwrap();
    let chain: Box<Vec<CertificateDer<'static>>> = identity.downcast().unwrap();
    chain[0].clone()
}

#[test]
fn serves_clients_and_closes_streams_on_shutdown() {
    let base_dir = tempfile::tempdir().unwrap();
    let ca = TestCa::generate();
    let (mut node, address) = start_node(base_dir.path(), &ca);
    let (quic, mut control) = connect(address, &ca);
    control.expect_nothing_pending();
    let mut data = quic.client_on_new_stream(Version::V3_1_1);
    data.send(&qos1_packet(7, "a", b"x"));
    let mut puback = [0; 4];
    data.read_exact(&mut puback);
    assert_eq!(puback, [0x40, 2, 0, 7]);
    drop(data);
    assert!(node.terminate().success());
    // The node must finish the first stream cleanly; a reset would make this read fail.
    assert_eq!(control.stream.read(&mut [0; 100]).unwrap(), 0);
}

#[test]
fn reloads_certificate_without_dropping_clients() {
    let base_dir = tempfile::tempdir().unwrap();
    let ca = TestCa::generate();
    let old_certificate = ca.issue_server_certificate();
    let (_node, address) = start_node(base_dir.path(), &ca);
    let (quic, mut control) = connect(address, &ca);
    assert_eq!(server_certificate(&quic), old_certificate);
    // The node polls the files and reloads them when they change.
    let new_certificate = ca.issue_server_certificate();
    // Send no CONNECT here: it would take over the existing client's session.
    wait_until("the listener presents the new certificate", || {
        let is_new = server_certificate(&open(address, &ca)?) == new_certificate;
        ensure(is_new, "it still presents the old certificate")
    });
    control.expect_nothing_pending();
}
