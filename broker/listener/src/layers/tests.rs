//! Tests of the layers between a client's socket and the MQTT codec (PROXY protocol, TLS and
//! WebSocket), using in-memory buffers instead of sockets.

use std::assert_matches;
use std::num::NonZeroU32;

use quorate_conf::ByteSize;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};

use super::*;
use crate::fixture::push_publish;
use crate::proxy_protocol::ProxyError;
use crate::websocket::frame::Opcode;
use crate::websocket::mask::Mask;
use crate::websocket::writer::client_header;

const PROXY_HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 192.0.2.1 50123 1883\r\n";
const UPGRADE_REQUEST: &[u8] = b"GET /mqtt HTTP/1.1\r\nHost: broker\r\nUpgrade: websocket\r\n\
    Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
const MASK_KEY: [u8; 4] = [5, 6, 7, 8];

/// The socket's own peer address, which applies until a PROXY header replaces it.
fn local_addr() -> SocketAddr {
    ([127, 0, 0, 1], 1).into()
}

fn websocket_config() -> Option<Arc<WebSocketConfig>> {
    Some(Arc::new(WebSocketConfig {
        path: "/mqtt".to_owned(),
        max_message_size: ByteSize::new(1000),
        allowed_origins: Vec::new(),
    }))
}

fn build_layers(builder: LayersBuilder) -> Layers {
    *builder.build().unwrap().unwrap()
}

fn proxied(websocket: Option<Arc<WebSocketConfig>>) -> Layers {
    build_layers(LayersBuilder {
        has_proxy_protocol: true,
        websocket,
        ..LayersBuilder::default()
    })
}

/// An upgrade request, followed by `data` in many small masked frames, interleaved with pings.
fn websocket_input(data: &[u8]) -> Vec<u8> {
    let mut bytes = UPGRADE_REQUEST.to_vec();
    for (index, chunk) in data.chunks(3).enumerate() {
        for (opcode, payload) in [(Opcode::Binary, chunk), (Opcode::Ping, &[][..])] {
            if opcode == Opcode::Ping && index % 2 == 0 {
                continue;
            }
            bytes.extend_from_slice(client_header(opcode, payload.len(), MASK_KEY).as_slice());
            let payload_start = bytes.len();
            bytes.extend_from_slice(payload);
            Mask::new(MASK_KEY).apply(&mut bytes[payload_start..]);
        }
    }
    bytes
}

/// Feeds the chunks to the layers and returns the decoded bytes. A PROXY header overwrites `peer`
/// with the client's real address.
fn decode_chunks(layers: &mut Layers, chunks: &[&[u8]], peer: &mut SocketAddr) -> Vec<u8> {
    let mut plaintext = Vec::new();
    let mut decoded = Vec::new();
    for chunk in chunks {
        let mut raw = chunk.to_vec();
        decoded.extend_from_slice(layers.decode(&mut raw, &mut plaintext, peer));
    }
    decoded
}

fn feed(layers: &mut Layers, chunks: &[&[u8]]) -> Vec<u8> {
    decode_chunks(layers, chunks, &mut local_addr())
}

#[test]
fn input_decodes_the_same_at_any_split_point() {
    let data: Vec<u8> = (0..40).collect();
    let bytes = [PROXY_HEADER.to_vec(), websocket_input(&data)].concat();
    for split_at in 0..bytes.len() {
        let mut layers = proxied(websocket_config());
        let mut peer = local_addr();
        let (first, second) = bytes.split_at(split_at);
        let decoded = decode_chunks(&mut layers, &[first, second], &mut peer);
        assert_eq!(decoded, data, "split at {split_at}");
        assert_eq!(peer, SocketAddr::from(([192, 0, 2, 7], 50123)));
        assert!(layers.close_reason().is_none() && layers.buffered_bytes() == 0);
    }
    let mut layers = proxied(websocket_config());
    let bytes: Vec<&[u8]> = bytes.chunks(1).collect();
    assert_eq!(feed(&mut layers, &bytes), data);
}

/// A preamble is what precedes the MQTT bytes: a PROXY header or a WebSocket upgrade request.
#[test]
fn partial_preambles_count_as_buffered_bytes() {
    let mut layers = proxied(websocket_config());
    feed(&mut layers, &[&PROXY_HEADER[..10]]);
    assert_eq!(layers.buffered_bytes(), 10);
    feed(&mut layers, &[&PROXY_HEADER[10..], b"GET /mq"]);
    assert_eq!(layers.buffered_bytes(), 7);
}

#[test]
fn no_input_passes_after_an_error() {
    let mut layers = proxied(None);
    // The start of a CONNECT arrives where the PROXY header should be.
    assert_eq!(feed(&mut layers, &[b"\x10\x20"]), b"");
    let reason = layers.close_reason();
    assert_matches!(reason, Some(LayerCloseReason::Proxy(ProxyError::Missing)));
    assert_eq!(layers.read_budget(MonotonicTime::from_millis(0)), 0);
}

#[test]
fn layers_are_built_only_when_configured() {
    assert!(LayersBuilder::default().build().unwrap().is_none());
    // No limit on the byte rate; the message rate limit alone makes the layers necessary.
    let rate_limiter = RateLimiter::new(None, NonZeroU32::new(1), MonotonicTime::from_millis(0));
    let builder = LayersBuilder {
        rate_limiter,
        ..LayersBuilder::default()
    };
    let mut layers = build_layers(builder);
    assert_eq!(feed(&mut layers, &[b"bytes"]), b"bytes");
    let mut output = Output::default();
    let mut socket = Vec::new();
    let status = layers.write(Some(&mut output), &mut socket).unwrap();
    assert_eq!(status, WriteStatus::Complete);
}

/// Server-side layers with TLS, and a client. Both use and trust the same self-signed certificate.
fn tls_pair(websocket: Option<Arc<WebSocketConfig>>) -> (Layers, ClientConnection) {
    tls_pair_with(websocket, &TLS13, None)
}

fn tls_pair_with(
    websocket: Option<Arc<WebSocketConfig>>,
    version: &'static SupportedProtocolVersion,
    max_fragment_size: Option<usize>,
) -> (Layers, ClientConnection) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["broker".to_owned()]).unwrap();
    let subject = &mut params.distinguished_name;
    subject.push(rcgen::DnType::CommonName, "sensor 7");
    let pem = params.self_signed(&key).unwrap().pem();
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let roots = Arc::new(roots);
    let private_key = || PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap();
    let provider = quorate_outbound::provider();
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(vec![certificate.clone()], private_key())
        .unwrap();
    server.max_fragment_size = max_fragment_size;
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate], private_key())
        .unwrap();
    let client = ClientConnection::new(Arc::new(client), "broker".try_into().unwrap());
    let layers = build_layers(LayersBuilder {
        tls: Some(Arc::new(server)),
        websocket,
        ..LayersBuilder::default()
    });
    (layers, client.unwrap())
}

/// Exchanges bytes in both directions until both sides are idle, feeding the server `chunk_size`
/// bytes at a time. Returns the plaintext received by the server and by the client.
fn pump(
    layers: &mut Layers,
    client: &mut ClientConnection,
    chunk_size: usize,
) -> (Vec<u8>, Vec<u8>) {
    let mut decoded = Vec::new();
    let mut response = Vec::new();
    loop {
        let mut to_server = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut to_server).unwrap();
        }
        let chunks: Vec<&[u8]> = to_server.chunks(chunk_size).collect();
        decoded.extend(feed(layers, &chunks));
        let mut to_client = Vec::new();
        // `None`: there are no MQTT packets to send, only the layers' own output.
        layers.write(None, &mut to_client).unwrap();
        if to_server.is_empty() && to_client.is_empty() {
            return (decoded, response);
        }
        let mut to_client = to_client.as_slice();
        while !to_client.is_empty() {
            client.read_tls(&mut to_client).unwrap();
            let state = client.process_new_packets().unwrap();
            let mut plaintext = vec![0; state.plaintext_bytes_to_read()];
            io::Read::read_exact(&mut client.reader(), &mut plaintext).unwrap();
            response.extend(plaintext);
        }
    }
}

#[test]
fn tls_records_are_reassembled_at_any_chunk_size() {
    for (chunk_size, length) in [(1, 500), (100, 20_000), (4096, 40_000), (1 << 20, 60_000)] {
        let data = vec![7; length];
        let (mut layers, mut client) = tls_pair(None);
        pump(&mut layers, &mut client, chunk_size);
        client.writer().write_all(&data).unwrap();
        let (decoded, _) = pump(&mut layers, &mut client, chunk_size);
        assert!(decoded == data, "{chunk_size}");
        client.send_close_notify();
        pump(&mut layers, &mut client, chunk_size);
        let reason = layers.close_reason();
        assert_matches!(reason, Some(LayerCloseReason::Closed));
        layers.close();
        pump(&mut layers, &mut client, chunk_size);
        assert!(client.process_new_packets().unwrap().peer_has_closed());
    }
}

#[test]
fn tls_records_keep_to_the_size_of_the_listener() {
    const HEADER_BYTES: usize = 5;
    // The tag of AES-GCM, and an explicit nonce or the content type.
    for (version, overhead) in [(&TLS12, 24), (&TLS13, 17)] {
        let (mut layers, mut client) = tls_pair_with(None, version, Some(512 + HEADER_BYTES));
        pump(&mut layers, &mut client, 100);
        let mut output = Output::default();
        // This exceeds the send buffer.
        let payload: Vec<u8> = (0..251).cycle().take(100_000).collect();
        let sent = push_publish(&mut output, &payload);
        let mut socket: Vec<u8> = Vec::new();
        let status = layers.write(Some(&mut output), &mut socket).unwrap();
        assert_eq!(status, WriteStatus::Complete);

        let mut received = Vec::new();
        let mut records = socket.as_slice();
        while !records.is_empty() {
            let length = usize::from(u16::from_be_bytes([records[3], records[4]]));
            assert!(length <= 512 + overhead, "{version:?}: {length}");
            let (mut record, rest) = records.split_at(HEADER_BYTES + length);
            records = rest;
            client.read_tls(&mut record).unwrap();
            client.process_new_packets().unwrap();
            let end = io::Read::read_to_end(&mut client.reader(), &mut received);
            assert_eq!(end.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
        assert!(received == sent, "{version:?}");
    }
}

#[test]
fn client_names_come_from_tls_certificate() {
    let (mut layers, mut client) = tls_pair(None);
    assert_eq!(layers.client_names(), None);
    pump(&mut layers, &mut client, 1000);
    let names = layers.client_names().unwrap();
    assert_eq!(names.common_name.as_deref(), Some("sensor 7"));
    assert_eq!(names.dns_name.as_deref(), Some("broker"));
}

#[test]
fn client_name_from_proxy_is_used_only_if_verified() {
    for (verify_result, expected) in [(0, Some("sensor 8")), (1, None)] {
        let mut layers = proxied(None);
        // A version 2 header for TCP over IPv4, followed by its addresses and ports.
        let mut header = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x1f".to_vec();
        header.extend([192, 0, 2, 7, 192, 0, 2, 1, 0xc3, 0xcb, 0x07, 0x5b]);
        // SSL TLV: the client used TLS and presented a certificate. A result of 0 means that it was
        // verified. The nested TLV 0x22 holds the certificate's Common Name.
        header.extend([0x20, 0, 16, 3, 0, 0, 0, verify_result, 0x22, 0, 8]);
        header.extend(b"sensor 8");
        assert_eq!(feed(&mut layers, &[&header, b"\x10"]), b"\x10");
        let names = layers.client_names();
        let name = names.and_then(|names| names.common_name.as_deref());
        assert_eq!(name, expected);

        // The header cannot stand in for a certificate on a listener that terminates TLS.
        let (mut layers, _client) = tls_pair(None);
        layers.proxy = Some(PreambleBuffer::default());
        feed(&mut layers, &[&header]);
        assert_eq!(layers.client_names(), None);
    }
}

#[test]
fn websocket_works_over_tls() {
    let data: Vec<u8> = (0..200).collect();
    let (mut layers, mut client) = tls_pair(websocket_config());
    client.writer().write_all(&websocket_input(&data)).unwrap();
    let (decoded, response) = pump(&mut layers, &mut client, 50);
    assert_eq!(decoded, data);
    assert!(response.starts_with(b"HTTP/1.1 101 "));
    // At least the last ping is answered with a pong.
    assert!(response.ends_with(&[0x8a, 0]));
    layers.close();
    let (_, close_frame) = pump(&mut layers, &mut client, 50);
    // A close frame with code 1000, normal closure.
    assert_eq!(close_frame, [0x88, 2, 0x03, 0xe8]);
    assert!(client.process_new_packets().unwrap().peer_has_closed());
}

#[test]
fn non_tls_input_is_answered_with_an_alert() {
    let (mut layers, _) = tls_pair(None);
    assert_eq!(feed(&mut layers, &[b"GET / HTTP/1.1\r\n"]), b"");
    let reason = layers.close_reason();
    assert_matches!(reason, Some(LayerCloseReason::Tls(_)));
    let mut alert = Vec::new();
    let status = layers.write(None, &mut alert).unwrap();
    assert_eq!(status, WriteStatus::Complete);
    // TLS record type 21 is an alert.
    assert_eq!(alert[0], 21);
}
