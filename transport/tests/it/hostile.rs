//! Attacks on the UDP port on which a node accepts QUIC connections from other nodes: garbage,
//! connection floods and protocol violations. None of them may disrupt traffic between members.
//!
//! The attacker uses join connections, which need no certificate.

use std::assert_matches;
use std::net::UdpSocket;
use std::sync::Arc;

use bytes::Bytes;
use quinn::crypto::rustls::QuicClientConfig;
use quorate_outbound::TlsOptions;
use quorate_test_support::ca::TestCa;
use quorate_test_support::transport::{HANG_TIMEOUT, SECOND, test_config};
use quorate_transport::{JoinConnectionError, Service, Trust};

use crate::common::{HangingHandler, assert_contains, join, start_pair, start_pair_with};

#[tokio::test(flavor = "multi_thread")]
async fn garbage_datagrams_are_ignored() {
    let (peer, target) = start_pair();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    // A linear congruential generator, so that every run sends the same garbage.
    let mut rng_state = 1_u64;
    for _ in 0..20_000 {
        let datagram: Vec<u8> = (0..(rng_state % 1400) as usize + 1)
            .map(|_| {
                rng_state = rng_state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                (rng_state >> 33) as u8
            })
            .collect();
        // Ignore send errors: a full buffer drops the datagram, as a network would.
        let _ = socket.send_to(&datagram, &target.address);
    }
    peer.call(&target, Service::Raft, 1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn handshake_flood_does_not_lock_out_members() {
    let (peer, target) = start_pair();
    let connections = (0..400).map(|_| join(&target, Trust::AnyCa));
    let connections = futures::future::join_all(connections).await;
    assert!(connections.iter().any(Result::is_ok));
    peer.call(&target, Service::Raft, 1).await.unwrap();
    drop(connections);
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_with_too_many_paths_is_refused_without_a_search() {
    let (peer, target) = start_pair();
    let ca = TestCa::generate();
    let identity = ca.issue_with_namesakes("attacker", 5);
    let presenting = ca.client_config_with(&[&rustls::version::TLS13], Some(identity), &[]);
    let options = TlsOptions {
        trust: quorate_outbound::Trust::AnyCertificate,
        identity: None,
    };
    let mut tls = options.client_config().unwrap();
    tls.client_auth_cert_resolver = Arc::clone(&presenting.client_auth_cert_resolver);
    tls.alpn_protocols = vec![b"quorate-admission/11".to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let connecting = endpoint.connect_with(config, target.address.parse().unwrap(), "node");
    // A client completes its handshake before the server has seen its certificate.
    let error = match connecting.unwrap().await {
        Ok(connection) => connection.closed().await,
        Err(error) => error,
    };
    assert_contains(&error, "TooManyPaths");
    peer.call(&target, Service::Raft, 1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_join_connections_are_evicted_for_a_new_one() {
    let (_peer, target) = start_pair();
    let mut idle_connections = Vec::new();
    for _ in 0..2 * test_config().limits.max_join_connections {
        idle_connections.push(join(&target, Trust::AnyCa).await.unwrap());
    }
    let connection = join(&target, Trust::AnyCa).await.unwrap();
    let call = connection.call(Bytes::from_static(b"?"), HANG_TIMEOUT);
    assert_eq!(call.await.unwrap(), "unauthenticated Admission 1");
    drop(idle_connections);
}

#[tokio::test(flavor = "multi_thread")]
async fn join_connection_whose_request_was_dropped_is_evicted() {
    let (handler, _running) = HangingHandler::create();
    let (_peer, target) = start_pair_with(|node| {
        node.handler = handler;
        node.config.limits.max_join_connections = 1;
    });
    let options = TlsOptions {
        trust: quorate_outbound::Trust::AnyCertificate,
        identity: None,
    };
    let mut tls = options.client_config().unwrap();
    tls.alpn_protocols = vec![b"quorate-admission/11".to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let connecting = endpoint.connect_with(config, target.address.parse().unwrap(), "node");
    let attacker = connecting.unwrap().await.unwrap();

    // The server cannot write its first response, and so drops the stream with the second request.
    let (mut send, mut receive) = attacker.open_bi().await.unwrap();
    receive.stop(0_u32.into()).unwrap();
    let preface: &[u8] = b"QRST\x01\x01\0\0";
    let answered: &[u8] = b"\0\0\0\0\x01\0\0\0\x01\0\0\0\0\0\0\0";
    let hanging: &[u8] = b"\x01\0\0\0\x01\0\0\0\x02\0\0\0\0\0\0\0?";
    let bytes = [preface, answered, hanging].concat();
    send.write_all(&bytes).await.unwrap();
    send.stopped().await.unwrap();

    let connection = join(&target, Trust::AnyCa).await.unwrap();
    connection.call(Bytes::new(), HANG_TIMEOUT).await.unwrap();
    assert_contains(&attacker.closed().await, "evicted");
}

#[tokio::test(flavor = "multi_thread")]
async fn join_connection_is_closed_after_too_many_requests() {
    let (peer, target) = start_pair();
    let connection = join(&target, Trust::AnyCa).await.unwrap();
    let call = || connection.call(Bytes::from_static(b"?"), HANG_TIMEOUT);
    // A join connection may make four requests.
    for _ in 0..4 {
        assert_eq!(call().await.unwrap(), "unauthenticated Admission 1");
    }
    let error = call().await.unwrap_err();
    let JoinConnectionError::Closed(reason) = &error else {
        panic!("{error}");
    };
    assert_contains(reason, "too many requests");
    peer.call(&target, Service::Raft, 1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_a_join_connection_cancels_its_request() {
    let (handler, mut running) = HangingHandler::create();
    let (_peer, target) = start_pair_with(|node| node.handler = handler);
    let connection = join(&target, Trust::AnyCa).await.unwrap();
    tokio::select! {
        _ = running.wait_for(|count| *count == 1) => {}
        result = connection.call(Bytes::from_static(b"?"), HANG_TIMEOUT) => panic!("{result:?}"),
    }
    // The server handles one unauthenticated request per stream at a time and reads nothing
    // meanwhile. It therefore misses that the first call was abandoned, and a second times out.
    let second = connection.call(Bytes::from_static(b"?"), SECOND / 5).await;
    assert_matches!(second, Err(JoinConnectionError::Timeout { .. }));
    drop(connection);
    // Shorter than the 30 s after which the server closes every join connection.
    let cancelled = tokio::time::timeout(20 * SECOND, running.wait_for(|count| *count == 0));
    assert!(cancelled.await.is_ok(), "the request was not cancelled");
}

#[tokio::test(flavor = "multi_thread")]
async fn protocol_violations_close_the_connection() {
    let violations: [(&'static [u8], &str); 3] = [
        // A preface for the admission service, then a request header that claims `u32::MAX` bytes.
        (
            b"QRST\x01\x01\0\0\xff\xff\xff\xff\x01\0\0\0\0\0\0\0\0\0\0\0",
            "4294967295 bytes exceeds the limit",
        ),
        (b"GET / HTTP/1.1\r\n\r\n", "invalid stream preface"),
        // A valid preface that selects service 2, Raft.
        (b"QRST\x01\x02\0\0", "Raft is not open"),
    ];
    for (bytes, expected) in violations {
        let (peer, target) = start_pair();
        let connection = join(&target, Trust::AnyCa).await.unwrap();
        let reason = connection.send_raw_until_closed(bytes.into()).await;
        assert_contains(&reason, expected);
        peer.call(&target, Service::Raft, 1).await.unwrap();
    }
}
