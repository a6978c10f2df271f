//! Attacks on the UDP port on which a node accepts QUIC connections from other nodes: garbage,
//! connection floods and protocol violations. None of them may disrupt traffic between members.
//!
//! The attacker uses join connections, which need no certificate because a new node uses one to ask
//! for admission to the cluster. The test node answers a request with the caller, the service and
//! the request's length, as in `unauthenticated Admission 1`. Every stream starts with a preface:
//! the magic bytes `QRST`, a version and the service.

use std::net::UdpSocket;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_test_support::transport::{
    HANG_TIMEOUT, Node, NodeBuilder, SECOND, new_ca, test_config,
};
use quorate_transport::{
    Caller, Environment, JoinConnection, JoinConnectionError, Serve, Service, Trust,
};
use tokio::sync::Notify;

/// A node under attack, and a peer that must still be able to call it.
struct Pair {
    target: Node,
    peer: Node,
}

impl Pair {
    fn start() -> Self {
        // The CA of cluster 1, and nodes 1 and 2.
        let ca = new_ca(1);
        let target = NodeBuilder::new(1, &ca).start();
        let peer = NodeBuilder::new(2, &ca).start();
        peer.add_peer(&target);
        Self { target, peer }
    }

    /// Opens an unauthenticated join connection to the target.
    async fn connect_as_joiner(&self) -> Result<JoinConnection, JoinConnectionError> {
        connect_as_joiner(&self.target).await
    }

    /// Checks that a one-byte request from the peer to the target succeeds.
    async fn assert_peer_can_call(&self) {
        self.peer
            .call(&self.target, Service::Raft, 1)
            .await
            .unwrap();
    }
}

async fn connect_as_joiner(node: &Node) -> Result<JoinConnection, JoinConnectionError> {
    // The real runtime and clock, with an arbitrary seed for retry jitter.
    let environment = Environment::system(1);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let socket = environment.runtime.wrap_udp_socket(socket).unwrap();
    let config = test_config();
    let addresses = [node.address.clone()];
    JoinConnection::connect(&environment, &config, socket, &addresses, Trust::AnyCa).await
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_datagrams_are_ignored() {
    let pair = Pair::start();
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
        let _ = socket.send_to(&datagram, &pair.target.address);
    }
    pair.assert_peer_can_call().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handshake_flood_does_not_lock_out_members() {
    let pair = Pair::start();
    let connections = (0..400).map(|_| pair.connect_as_joiner());
    let connections = futures::future::join_all(connections).await;
    assert!(connections.iter().any(Result::is_ok));
    pair.assert_peer_can_call().await;
    drop(connections);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_join_connections_are_evicted_for_a_new_one() {
    let pair = Pair::start();
    let mut idle_connections = Vec::new();
    for _ in 0..2 * test_config().limits.max_join_connections {
        idle_connections.push(pair.connect_as_joiner().await.unwrap());
    }
    let connection = pair.connect_as_joiner().await.unwrap();
    let response = connection
        .call(Bytes::from_static(b"?"), HANG_TIMEOUT)
        .await;
    assert_eq!(response.unwrap(), "unauthenticated Admission 1");
    drop(idle_connections);
}

#[tokio::test(flavor = "multi_thread")]
async fn join_connection_is_closed_after_too_many_requests() {
    let pair = Pair::start();
    let connection = pair.connect_as_joiner().await.unwrap();
    let call = || connection.call(Bytes::from_static(b"?"), HANG_TIMEOUT);
    // A join connection may make four requests.
    for _ in 0..4 {
        assert_eq!(call().await.unwrap(), "unauthenticated Admission 1");
    }
    let error = call().await.unwrap_err();
    let JoinConnectionError::Closed(reason) = &error else {
        panic!("{error}");
    };
    assert!(reason.contains("too many requests"), "{reason}");
    pair.assert_peer_can_call().await;
}

/// Never responds. Signals when a request starts and when its future is dropped.
struct HangingHandler {
    started: Arc<Notify>,
    cancelled: Arc<Notify>,
}

impl Serve for HangingHandler {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        let started = Arc::clone(&self.started);
        let cancelled = Arc::clone(&self.cancelled);
        async move {
            let _guard = NotifyOnDrop(cancelled);
            started.notify_one();
            std::future::pending().await
        }
        .boxed()
    }
}

struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_a_join_connection_cancels_its_request() {
    let (ca, cancelled) = (new_ca(1), Arc::<Notify>::default());
    let started = Arc::<Notify>::default();
    let node = NodeBuilder {
        handler: Arc::new(HangingHandler {
            started: Arc::clone(&started),
            cancelled: Arc::clone(&cancelled),
        }),
        ..NodeBuilder::new(1, &ca)
    };
    let node = node.start();
    let connection = connect_as_joiner(&node).await.unwrap();
    tokio::select! {
        () = started.notified() => {}
        result = connection.call(Bytes::from_static(b"?"), HANG_TIMEOUT) => panic!("{result:?}"),
    }
    // The server handles one unauthenticated request per stream at a time and reads nothing
    // meanwhile. It therefore misses that the first call was abandoned, and a second times out.
    let second_result = connection.call(Bytes::from_static(b"?"), SECOND / 5).await;
    assert!(matches!(
        second_result,
        Err(JoinConnectionError::Timeout { .. })
    ));
    drop(connection);
    // Shorter than the 30 s after which the server closes every join connection.
    tokio::time::timeout(20 * SECOND, cancelled.notified())
        .await
        .expect("the request should be cancelled");
}

/// Sends `bytes` on a new stream and returns the reason with which the target closes the
/// connection.
async fn close_reason_after(bytes: &'static [u8]) -> String {
    let pair = Pair::start();
    let connection = pair.connect_as_joiner().await;
    let reason = connection
        .unwrap()
        .send_raw_until_closed(Bytes::from_static(bytes))
        .await;
    pair.assert_peer_can_call().await;
    reason
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_frame_closes_the_connection() {
    // A preface for the admission service, then a request header that claims `u32::MAX` bytes.
    let frame = b"QRST\x01\x01\0\0\xff\xff\xff\xff\x01\0\0\0\0\0\0\0\0\0\0\0";
    let reason = close_reason_after(frame).await;
    assert!(
        reason.contains("4294967295 bytes exceeds the limit"),
        "{reason}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_preface_closes_the_connection() {
    let reason = close_reason_after(b"GET / HTTP/1.1\r\n\r\n").await;
    assert!(reason.contains("invalid stream preface"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_caller_cannot_open_a_raft_stream() {
    // A valid preface that selects service 2, Raft.
    let reason = close_reason_after(b"QRST\x01\x02\0\0").await;
    assert!(reason.contains("Raft is not open"), "{reason}");
}
