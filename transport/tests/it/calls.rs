//! Tests of RPCs between mutually trusted nodes over loopback: message sizes, addressing,
//! reconnection and access control.

use std::assert_matches;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_faults::ports::free_port;
use quorate_model::cluster::member::Roles;
use quorate_model::ids::{Incarnation, NodeId};
use quorate_test_support::transport::{HANG_TIMEOUT, SECOND, new_ca, node_name, test_config};
use quorate_transport::{Caller, LinkError, Serve, Service};

use crate::common::{assert_contains, start, start_pair, start_pair_with, start_with};

#[tokio::test(flavor = "multi_thread")]
async fn one_connection_carries_calls_in_both_directions() {
    let (node1, node2) = start_pair();
    let response = node1.call(&node2, Service::Raft, 5).await;
    assert_eq!(response.as_deref(), Ok("node1@127.0.0.1 Raft 5"));
    // Node 2 was never given node 1's address; it learnt about node 1 from the handshake.
    let response = node2.call(&node1, Service::Control, 0).await;
    assert_eq!(response.as_deref(), Ok("node2@127.0.0.1 Control 0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_of_any_size_and_concurrency_succeed_up_to_the_size_limit() {
    let (node1, node2) = start_pair();
    let transport = &node1.transport;
    let call = |request| transport.call(node2.id, Service::Raft, request, HANG_TIMEOUT);
    for size in [0, 1, 4_096, 16_384, 16_385, 1 << 20, 20 << 20] {
        let body = (0..).map(|index: usize| index as u8);
        let request: Bytes = std::iter::once(b'<').chain(body).take(size).collect();
        let response = call(request.clone()).await.unwrap();
        // An empty request does not start with `<`, so it is not echoed.
        assert!(size == 0 || response == request, "{size}");
    }
    let calls = (0..5_000).map(|number: u32| {
        let request = Bytes::from([b"<", &number.to_be_bytes()[..]].concat());
        let response = call(request.clone());
        async move { assert_eq!(response.await.unwrap(), request) }
    });
    futures::future::join_all(calls).await;
    // One byte over the limit of 24 MiB.
    let too_large = Bytes::from(vec![0; (24 << 20) + 1]);
    let result = call(too_large).await;
    assert_matches!(result, Err(LinkError::TooLarge { .. }));
}

/// Responds with one byte more than the limit of 24 MiB.
struct OversizedHandler;

impl Serve for OversizedHandler {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(std::future::ready(Bytes::from(vec![0; (24 << 20) + 1])))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_response_arrives_empty_instead_of_closing_the_connection() {
    let (node1, node2) = start_pair_with(|node| node.handler = Arc::new(OversizedHandler));
    let response = node1.call(&node2, Service::Control, 1).await;
    assert_eq!(response.as_deref(), Ok(""));
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_is_reachable_at_its_old_or_a_new_address() {
    let ca = new_ca(1);
    let node1 = start(1, &ca);
    let socket = UdpSocket::bind(("127.0.0.1", free_port())).unwrap();
    let node2 = start_with(2, &ca, |node| node.socket = Some(socket));
    node1.add_peer(&node2);
    node1.call(&node2, Service::Raft, 1).await.unwrap();
    let address = node2.address.clone();
    let key = node2.key.clone();
    node2.transport.shutdown(SECOND).await;
    drop(node2);
    let deadline = Instant::now() + HANG_TIMEOUT;
    let error = loop {
        let call = node1
            .transport
            .call(NodeId::new(2), Service::Raft, Bytes::new(), SECOND);
        match call.await {
            // Node 1 has not yet learnt that node 2 closed the connection.
            Err(LinkError::Timeout { .. }) if Instant::now() < deadline => {}
            result => break result,
        }
    };
    assert!(
        matches!(error, Err(LinkError::Unreachable { .. })),
        "{error:?}"
    );

    let socket = loop {
        // The endpoint releases its socket shortly after its last task ends.
        match UdpSocket::bind(&address) {
            Ok(socket) => break socket,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(SECOND / 100).await;
    };
    let node2 = start_with(2, &ca, |node| {
        node.incarnation = 2;
        node.socket = Some(socket);
        node.key = Some(key.clone());
    });
    // Until the next dial attempt, calls fail with the previous attempt's error.
    while let Err(error) = node1.call(&node2, Service::Raft, 1).await {
        assert!(Instant::now() < deadline, "{error}");
        tokio::time::sleep(SECOND / 20).await;
    }
    node2.transport.shutdown(SECOND).await;

    // Node 2 restarts at a new address, which node 1 learns when node 2 connects to it.
    let moved = start_with(2, &ca, |node| {
        node.incarnation = 3;
        node.key = Some(key);
    });
    assert_ne!(moved.address, address);
    moved.add_peer(&node1);
    moved.call(&node1, Service::Raft, 1).await.unwrap();
    node1.call(&moved, Service::Raft, 1).await.unwrap();
    assert_eq!(
        node1.directory.entry(moved.id).unwrap().addresses,
        std::slice::from_ref(&moved.address)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dial_override_is_used_and_bad_addresses_are_skipped() {
    let ca = new_ca(1);
    let node2 = start(2, &ca);
    // A dial override replaces the addresses that a node advertises.
    let mut config = test_config();
    config
        .dial_overrides
        .insert(node_name(2), node2.address.clone());
    let node1 = start_with(1, &ca, |node| node.config = config);
    // Nothing answers at this address, so the call can succeed only through the override.
    node1.add_peer_at(&node2, "192.0.2.1:1");
    node1.call(&node2, Service::Raft, 1).await.unwrap();

    let node3 = start(3, &ca);
    // Without an override, node 3 must skip two unusable addresses to reach node 2.
    let addresses = vec![
        "127.0.0.1:1".to_owned(),
        "no such host:7".to_owned(),
        node2.address.clone(),
    ];
    node3
        .directory
        .set_member(node2.id, node_name(2), addresses, Incarnation::new(0));
    node3.call(&node2, Service::Raft, 1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn call_succeeds_over_ipv6() {
    let ca = new_ca(1);
    // Fail rather than skip, so that missing IPv6 support is visible in the output.
    let bind = || UdpSocket::bind("[::1]:0").expect("IPv6 loopback is not available");
    let [node1, node2] = [1, 2].map(|id| start_with(id, &ca, |node| node.socket = Some(bind())));
    node1.add_peer(&node2);
    node1.call(&node2, Service::Raft, 1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_may_call_control_but_not_raft() {
    let (core, replicant) = start_pair_with(|node| node.roles = Roles::Replicant);
    replicant.add_peer(&core);
    let response = replicant.call(&core, Service::Control, 0).await;
    assert_eq!(response.as_deref(), Ok("node2@127.0.0.1 Control 0"));
    let error = replicant.call(&core, Service::Raft, 0).await.unwrap_err();
    assert_contains(&error, "Raft is not open to this node");
}

/// Starts a UDP proxy to `to`. Returns its address and a flag that makes it stop forwarding.
fn start_udp_proxy(to: &str) -> (String, Arc<AtomicBool>) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let to: SocketAddr = to.parse().unwrap();
    let is_stopped = Arc::new(AtomicBool::new(false));
    let should_stop = Arc::clone(&is_stopped);
    std::thread::spawn(move || {
        let mut caller = None;
        let mut datagram = [0; 4_096];
        while !should_stop.load(Ordering::Relaxed) {
            let (bytes, from) = socket.recv_from(&mut datagram).unwrap();
            if from != to {
                caller = Some(from);
            }
            let destination = if from == to { caller.unwrap() } else { to };
            socket.send_to(&datagram[..bytes], destination).unwrap();
        }
    });
    (address, is_stopped)
}

#[tokio::test(flavor = "multi_thread")]
async fn call_on_a_silent_connection_fails_before_its_timeout() {
    let ca = new_ca(1);
    let mut config = test_config();
    // Far longer than the call's timeout, so that QUIC's idle timeout cannot be what fails the
    // call.
    config.timing.idle_timeout = 600 * SECOND;
    let node1 = start_with(1, &ca, |node| node.config = config.clone());
    let (proxy_address, is_stopped) = start_udp_proxy(&node1.address);
    config.dial_overrides.insert(node_name(1), proxy_address);
    let node2 = start_with(2, &ca, |node| node.config = config);
    node2.add_peer(&node1);
    node2.call(&node1, Service::Raft, 1).await.unwrap();
    is_stopped.store(true, Ordering::Relaxed);
    let stream = node1
        .transport
        .open_one_way(node2.id, Service::Messages, 10 * SECOND);
    let stream = stream.await.unwrap();
    // The transport notices the silence and replaces the connection. The request may already have
    // been served, so the transport fails the call and leaves retrying to the caller.
    let call = node1
        .transport
        .call(node2.id, Service::Raft, Bytes::new(), 300 * SECOND);
    let error = call.await;
    assert!(
        matches!(error, Err(LinkError::Unreachable { .. })),
        "{error:?}"
    );
    // The retry succeeds on a new connection, which bypasses the proxy.
    node1.call(&node2, Service::Raft, 1).await.unwrap();
    // Successful calls also end the streams of the silent connection.
    let mut closed = std::pin::pin!(stream.closed());
    let calls = async {
        while tokio::time::timeout(SECOND / 10, &mut closed)
            .await
            .is_err()
        {
            node1.call(&node2, Service::Raft, 1).await.unwrap();
        }
    };
    tokio::time::timeout(30 * SECOND, calls).await.unwrap();
}
