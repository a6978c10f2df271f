//! Tests the MQTT-over-QUIC listener of a real node: serving clients, shutdown and certificate
//! reload.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use quinn::{Connection, RecvStream, SendStream};
use rustls_pki_types::CertificateDer;

use crate::support::node::{FAST_TIMING, Node};
use crate::support::ports::free_port;
use crate::support::raw_quic::RawQuicClient;
use crate::support::wait::wait_until;

/// An MQTT 3.1.1 CONNECT with the client ID `a`.
const CONNECT: &[u8] = &[
    0x10, 13, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 0, 0, 1, b'a',
];
/// A successful CONNACK.
const CONNACK: [u8; 4] = [0x20, 2, 0, 0];

const CERT_FILE: &str = "server.pem";
const KEY_FILE: &str = "server.key";

/// Opens a QUIC connection and completes the MQTT handshake on its first stream.
async fn connect(address: SocketAddr) -> Result<(Connection, SendStream, RecvStream), String> {
    // No client certificate; `mqtt` is the ALPN protocol.
    let client = RawQuicClient::anonymous(&[b"mqtt"]);
    let connection = client.connect(address).await;
    let connection = connection.map_err(|error| error.to_string())?;
    let (mut send, mut recv) = connection.open_bi().await.unwrap();
    send.write_all(CONNECT).await.unwrap();
    let mut connack = [0; 4];
    recv.read_exact(&mut connack).await.unwrap();
    assert_eq!(connack, CONNACK);
    Ok((connection, send, recv))
}

/// Writes a new self-signed certificate and key to the listener's configured paths, and returns the
/// certificate.
fn write_certificate(base_dir: &Path) -> CertificateDer<'static> {
    let certified_key = rcgen::generate_simple_self_signed(vec!["broker".to_owned()]).unwrap();
    fs::write(
        base_dir.join(KEY_FILE),
        certified_key.signing_key.serialize_pem(),
    )
    .unwrap();
    fs::write(base_dir.join(CERT_FILE), certified_key.cert.pem()).unwrap();
    certified_key.cert.der().clone()
}

/// Starts a single-node cluster whose only MQTT listener is a QUIC listener named `some`.
fn start_node(base_dir: &Path, address: SocketAddr) -> Node {
    let mut node = Node::new(base_dir, "broker1");
    node.settings = vec![
        FAST_TIMING.to_owned(),
        "listeners.tcp.default.enabled=false".to_owned(),
        format!("listeners.quic.some.bind={address}"),
        format!(
            "listeners.quic.some.cert={}",
            base_dir.join(CERT_FILE).display()
        ),
        format!(
            "listeners.quic.some.key={}",
            base_dir.join(KEY_FILE).display()
        ),
    ];
    node.start();
    node.wait_until_member();
    node
}

/// Sends a PINGREQ and expects a PINGRESP.
async fn ping(send: &mut SendStream, recv: &mut RecvStream) {
    send.write_all(&[0xc0, 0]).await.unwrap();
    let mut pingresp = [0; 2];
    recv.read_exact(&mut pingresp).await.unwrap();
    assert_eq!(pingresp, [0xd0, 0]);
}

fn server_certificate(connection: &Connection) -> CertificateDer<'static> {
    let identity = connection.peer_identity().unwrap();
    let chain: Box<Vec<CertificateDer<'static>>> = identity.downcast().unwrap();
    chain[0].clone()
}

#[test]
fn serves_clients_and_closes_streams_on_shutdown() {
    let base_dir = tempfile::tempdir().unwrap();
    write_certificate(base_dir.path());
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let mut node = start_node(base_dir.path(), address);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (connection, mut send, mut recv) = wait_until("the listener accepts clients", || {
        runtime.block_on(connect(address))
    });
    runtime.block_on(async {
        ping(&mut send, &mut recv).await;
        // On a second (data) stream, publish to topic `a` with QoS 1 and packet ID 7.
        let (mut send, mut recv) = connection.open_bi().await.unwrap();
        send.write_all(&[0x32, 6, 0, 1, b'a', 0, 7, b'x'])
            .await
            .unwrap();
        let mut puback = [0; 4];
        recv.read_exact(&mut puback).await.unwrap();
        assert_eq!(puback, [0x40, 2, 0, 7]);
    });
    assert!(node.terminate().success());
    // The node must finish the first stream cleanly; a reset would make this read fail.
    let remaining_bytes = runtime.block_on(recv.read_to_end(100));
    assert_eq!(remaining_bytes.unwrap(), b"");
}

#[test]
fn reloads_certificate_without_dropping_clients() {
    let base_dir = tempfile::tempdir().unwrap();
    let old_certificate = write_certificate(base_dir.path());
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let node = start_node(base_dir.path(), address);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (connection, mut send, mut recv) = wait_until("the listener accepts clients", || {
        runtime.block_on(connect(address))
    });
    assert_eq!(server_certificate(&connection), old_certificate);
    // The node polls the files and reloads them when they change.
    let new_certificate = write_certificate(base_dir.path());
    // Send no CONNECT here: it would take over the existing client's session.
    wait_until("the listener presents the new certificate", || {
        let connection = runtime.block_on(async {
            let client = RawQuicClient::anonymous(&[b"mqtt"]);
            client.connect(address).await
        });
        let presented = server_certificate(&connection.map_err(|error| error.to_string())?);
        match presented == new_certificate {
            true => Ok(()),
            false => Err("it still presents the old certificate".to_owned()),
        }
    });
    runtime.block_on(ping(&mut send, &mut recv));
    drop(node);
}
