//! Node-to-node connections that must be refused or must fail, the reasons reported for them, and
//! how a joining node verifies the server.
//!
//! After the TLS handshake, each node sends a `hello` with its protocol versions, cluster, node ID
//! and incarnation (restart counter). The receiver checks it against the sender's certificate and
//! against its own `directory` of members. A joiner has no certificate yet; it can verify the
//! server by the CA fingerprint in its join token.
//!
//! `new_ca` creates a test CA for the given cluster ID, and `NodeBuilder::new` takes a node ID.
//! `a.add_peer(&b)` tells `a` the address of `b`. `a.call_error(&b)` makes a call that must fail
//! and returns the error message.

use std::sync::Arc;

use bytes::Bytes;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{ClusterId, Incarnation};
use quorate_test_support::transport::{
    HANG_TIMEOUT, Node, NodeBuilder, new_ca, node_name, test_config,
};
use quorate_transport::{
    CaFingerprint, Environment, JoinConnection, JoinConnectionError, JoinToken, ProtocolRange,
    Service, TransportConfig, Trust,
};

/// Starts a node modified by `customize`, checks that connections fail in both directions, and
/// returns the error that the modified node sees.
async fn refusal_reason_with(customize: impl FnOnce(&mut NodeBuilder<'_>)) -> String {
    let ca = new_ca(1);
    let node1 = NodeBuilder::new(1, &ca).start();
    let mut builder = NodeBuilder::new(2, &ca);
    customize(&mut builder);
    let node2 = builder.start();
    node2.add_peer(&node1);
    let reason = node2.call_error(&node1).await;
    // A well-configured node cannot connect to the modified one either.
    let (node3, node2) = (NodeBuilder::new(3, &ca).start(), node2);
    node3.add_peer(&node2);
    let reverse_reason = node3.call_error(&node2).await;
    assert!(
        reverse_reason.contains("cannot be reached"),
        "{reverse_reason}"
    );
    reason
}

#[tokio::test(flavor = "multi_thread")]
async fn incompatible_protocol_is_refused() {
    let customize = |builder: &mut NodeBuilder<'_>| {
        builder.modify_hello = |hello| hello.protocols = ProtocolRange { min: 7, max: 9 };
    };
    let reason = refusal_reason_with(customize).await;
    assert!(
        reason.contains("it refused this node: it speaks protocols 7 to 9"),
        "{reason}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_of_another_cluster_is_refused() {
    let customize = |builder: &mut NodeBuilder<'_>| {
        builder.modify_hello = |hello| hello.cluster = ClusterId::new(2);
    };
    let reason = refusal_reason_with(customize).await;
    assert!(reason.contains("clusters cannot be merged"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn identity_that_differs_from_the_certificate_is_refused() {
    let customize = |builder: &mut NodeBuilder<'_>| {
        builder.modify_hello = |hello| hello.node = quorate_model::ids::NodeId::new(9);
    };
    let reason = refusal_reason_with(customize).await;
    assert!(
        reason.contains("its certificate is for quorate://"),
        "{reason}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_from_another_ca_is_refused() {
    // Two unrelated CAs for the same cluster ID.
    let (our_ca, other_ca) = (new_ca(1), new_ca(1));
    let node1 = NodeBuilder::new(1, &our_ca).start();
    let node2 = NodeBuilder::new(2, &other_ca).start();
    node2.add_peer(&node1);
    let reason = node2.call_error(&node1).await;
    assert!(
        reason.contains("not issued by a CA of this cluster"),
        "{reason}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_incarnation_removed_node_and_wrong_address_are_refused() {
    let ca = new_ca(1);
    let node1 = NodeBuilder::new(1, &ca).start();
    let node2 = NodeBuilder::new(2, &ca).start();
    node2.add_peer(&node1);
    // Node 2 runs as incarnation 1, but node 1 already knows of a later one.
    node1
        .directory
        .set_member(node2.id, node_name(2), Vec::new(), Incarnation::new(5));
    let reason = node2.call_error(&node1).await;
    assert!(
        reason.contains("its incarnation 1 has been superseded by incarnation 5"),
        "{reason}"
    );

    let node3 = NodeBuilder::new(3, &ca).start();
    node3.add_peer(&node1);
    node1.directory.mark_removed(node3.id);
    let reason = node3.call_error(&node1).await;
    assert!(reason.contains("was removed from the cluster"), "{reason}");

    let node4 = NodeBuilder::new(4, &ca).start();
    // Node 4 looks for node 2 at node 1's address.
    node4.add_peer_at(&node2, &node1.address);
    let reason = node4.call_error(&node2).await;
    assert!(reason.contains("its address is out of date"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn resolution_error_names_the_address() {
    let ca = new_ca(1);
    let node1 = NodeBuilder::new(1, &ca).start();
    let node2 = NodeBuilder::new(2, &ca).start();
    node1.add_peer_at(&node2, "no-such-host.invalid:4370");
    let reason = node1.call_error(&node2).await;
    assert!(reason.contains("no-such-host.invalid:4370"), "{reason}");
}

/// The runtime, clock and DNS resolver for a joining node, and a loopback socket for it.
fn joiner_environment() -> (Environment, Arc<dyn quinn::AsyncUdpSocket>) {
    // The argument seeds the retry jitter.
    let environment = Environment::system(1);
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let socket = environment.runtime.wrap_udp_socket(socket).unwrap();
    (environment, socket)
}

async fn connect_as_joiner(to: &Node, trust: Trust) -> Result<JoinConnection, JoinConnectionError> {
    let (environment, socket) = joiner_environment();
    let addresses = [to.address.clone()];
    JoinConnection::connect(&environment, &test_config(), socket, &addresses, trust).await
}

#[tokio::test(flavor = "multi_thread")]
async fn joiner_verifies_the_pinned_ca_when_connecting() {
    let ca = new_ca(1);
    let node1 = NodeBuilder::new(1, &ca).start();
    let fingerprint = CaFingerprint::from_certificate(ca.certificate());
    let token = JoinToken::generate(TokenRole::Core, fingerprint).unwrap();
    let connection = connect_as_joiner(&node1, Trust::PinnedCa(token.ca_fingerprint))
        .await
        .unwrap();
    let response = connection
        .call(Bytes::from_static(b"x"), HANG_TIMEOUT)
        .await;
    // The test server replies with the caller, the service and the request length.
    assert_eq!(response.unwrap(), "unauthenticated Admission 1");

    let wrong_fingerprint = CaFingerprint::new([0; 32]);
    let error = connect_as_joiner(&node1, Trust::PinnedCa(wrong_fingerprint))
        .await
        .unwrap_err();
    assert!(
        matches!(error, JoinConnectionError::UnknownCa { .. }),
        "{error}"
    );
    connect_as_joiner(&node1, Trust::AnyCa).await.unwrap();
}

/// The binding is a value derived from the TLS session. It ties a joiner's proof of its credentials
/// to that connection.
#[tokio::test(flavor = "multi_thread")]
async fn each_join_connection_has_its_own_session_binding() {
    let ca = new_ca(1);
    let node1 = NodeBuilder::new(1, &ca).start();
    let first = connect_as_joiner(&node1, Trust::AnyCa).await.unwrap();
    let second = connect_as_joiner(&node1, Trust::AnyCa).await.unwrap();
    assert!(first.binding() != second.binding());
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_address_times_out() {
    let (environment, socket) = joiner_environment();
    let unresponsive_socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let addresses = [unresponsive_socket.local_addr().unwrap().to_string()];
    let config = TransportConfig::default();
    let connecting =
        JoinConnection::connect(&environment, &config, socket, &addresses, Trust::AnyCa);
    let result = tokio::time::timeout(HANG_TIMEOUT, connecting)
        .await
        .unwrap();
    let message = result.unwrap_err().to_string();
    assert!(
        message.contains(&addresses[0]) && message.contains("connection timed out"),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn member_id_under_another_name_is_refused() {
    let ca = new_ca(1);
    let node1 = NodeBuilder::new(1, &ca).start();
    let node2 = NodeBuilder::new(2, &ca).start();
    let other_name = NodeName::new("other@host").unwrap();
    node1
        .directory
        .set_member(node2.id, other_name, Vec::new(), Incarnation::new(0));
    node2.add_peer(&node1);
    let reason = node2.call_error(&node1).await;
    assert!(reason.contains("other@host"), "{reason}");
    // The other direction fails too. The last argument is the request length.
    assert!(node1.call(&node2, Service::Control, 1).await.is_err());
}
