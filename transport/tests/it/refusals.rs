//! Node-to-node connections that must be refused or must fail, the reasons reported for them, and
//! how a joining node verifies the server.

use std::sync::Arc;

use bytes::Bytes;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::protocol::frame::{self, Format};
use quorate_outbound::TlsOptions;
use quorate_test_support::transport::{HANG_TIMEOUT, Node, new_ca, node_name, now};
use quorate_transport::{
    CaFingerprint, CertificateAuthority, Credentials, Hello, JoinConnectionError, JoinToken,
    NodeKey, PROTOCOLS, PeerIdentity, ProtocolRange, Service, Subject, TransportConfig, Trust,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::PrivatePkcs8KeyDer;

use crate::common::{HangingHandler, assert_contains, join, join_at, start, start_with};

#[tokio::test(flavor = "multi_thread")]
async fn wrong_protocol_cluster_or_identity_is_refused_in_both_directions() {
    let cases: [(fn(&mut Hello), _); 3] = [
        (
            |hello| hello.protocols = ProtocolRange { min: 7, max: 9 },
            "it refused this node: it speaks protocols 7 to 9",
        ),
        (
            |hello| hello.cluster = ClusterId::new(2),
            "clusters cannot be merged",
        ),
        (
            |hello| hello.node = NodeId::new(9),
            "its certificate is for quorate://",
        ),
    ];
    for (modify_hello, expected) in cases {
        let ca = new_ca(1);
        let node1 = start(1, &ca);
        let node3 = start(3, &ca);
        let modified = start_with(2, &ca, |node| node.modify_hello = modify_hello);
        modified.add_peer(&node1);
        assert_contains(&modified.call_error(&node1).await, expected);
        node3.add_peer(&modified);
        assert_contains(&node3.call_error(&modified).await, "cannot be reached");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_from_another_ca_is_refused() {
    // Two unrelated CAs for the same cluster ID.
    let our_ca = new_ca(1);
    let other_ca = new_ca(1);
    let node1 = start(1, &our_ca);
    let node2 = start(2, &other_ca);
    node2.add_peer(&node1);
    let reason = node2.call_error(&node1).await;
    assert_contains(&reason, "not issued by a CA of this cluster");
}

/// Gives `node` a certificate from the first of the CAs that it is to trust.
fn trust(node: &Node, cas: &[&CertificateAuthority]) {
    let key = NodeKey::restore(&node.key).unwrap();
    let identity = PeerIdentity::for_node(ClusterId::new(1), node.id, Roles::Core);
    let certificate = cas[0].issue(&identity, &key.public(), now()).unwrap();
    let key = PrivatePkcs8KeyDer::from(node.key.clone());
    let trusted = cas.iter().map(|ca| ca.certificate().clone()).collect();
    let credentials = Credentials::new(vec![certificate], key.into(), trusted).unwrap();
    node.transport.set_credentials(&credentials).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn retiring_a_ca_closes_only_its_connections() {
    let old = new_ca(1);
    let new = CertificateAuthority::generate(ClusterId::new(1), 2, now()).unwrap();
    let (handler, mut running) = HangingHandler::create();
    let core = start_with(1, &new, |node| node.handler = handler);
    trust(&core, &[&new, &old]);
    let member = start(2, &new);
    let intruder = start(3, &old);
    trust(&intruder, &[&old, &new]);
    member.add_peer(&core);
    intruder.add_peer(&core);
    let retire = async {
        running.wait_for(|count| *count == 2).await.unwrap();
        trust(&core, &[&new]);
        core.transport.close_untrusted_connections();
    };
    let evict = async {
        let (reason, ()) = tokio::join!(intruder.call_error(&core), retire);
        assert!(!core.transport.is_connected(intruder.id), "{reason}");
        member.call(&core, Service::Control, 0).await.unwrap();
    };
    tokio::select! {
        biased;
        reason = member.call_error(&core) => panic!("the member's call has ended: {reason}"),
        () = evict => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_incarnation_removed_node_and_wrong_address_are_refused() {
    let ca = new_ca(1);
    let node1 = start(1, &ca);
    let node2 = start(2, &ca);
    node2.add_peer(&node1);
    // Node 2 runs as incarnation 1, but node 1 already knows of a later one.
    node1
        .directory
        .set_member(node2.id, node_name(2), Vec::new(), Incarnation::new(5));
    let reason = node2.call_error(&node1).await;
    assert_contains(
        &reason,
        "its incarnation 1 has been superseded by incarnation 5",
    );

    let node3 = start(3, &ca);
    node3.add_peer(&node1);
    node1.directory.mark_removed(node3.id);
    let reason = node3.call_error(&node1).await;
    assert_contains(&reason, "was removed from the cluster");

    let node4 = start(4, &ca);
    // Node 4 looks for node 2 at node 1's address.
    node4.add_peer_at(&node2, &node1.address);
    let reason = node4.call_error(&node2).await;
    assert_contains(&reason, "its address is out of date");
}

#[tokio::test(flavor = "multi_thread")]
async fn handshake_that_outlasts_its_nodes_removal_is_closed() {
    let ca = new_ca(1);
    let target = start(1, &ca);
    let cluster = ClusterId::new(1);
    let node = NodeId::new(2);
    let identity = PeerIdentity {
        roles: Roles::Core,
        subject: Subject::Node { cluster, node },
    };
    let key = NodeKey::generate().unwrap();
    let certificate = ca.issue(&identity, &key.public(), now()).unwrap();
    let chain = vec![certificate, ca.certificate().clone()];
    let private_key = PrivatePkcs8KeyDer::from(key.bytes().to_vec()).into();
    let certified = CertifiedKey::from_der(chain, private_key, &quorate_outbound::provider());
    let options = TlsOptions {
        trust: quorate_outbound::Trust::AnyCertificate,
        identity: None,
    };
    let mut tls = options.client_config().unwrap();
    tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified.unwrap()));
    tls.alpn_protocols = vec![b"quorate-peer/15".to_vec()];
    // The target cannot finish writing its response until this side reads it.
    let mut transport = quinn::TransportConfig::default();
    transport.stream_receive_window(16_u32.into());
    let mut config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    config.transport_config(Arc::new(transport));
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let connecting = endpoint.connect_with(config, target.address.parse().unwrap(), "node");
    let connection = connecting.unwrap().await.unwrap();

    let hello = Hello {
        protocols: PROTOCOLS,
        cluster,
        node,
        incarnation: Incarnation::new(1),
        name: node_name(2),
        roles: Roles::Core,
        addresses: vec![endpoint.local_addr().unwrap().to_string()],
        version: "test".to_owned(),
    };
    let hello = frame::encode(Format::new(*b"QHEL", 1), &hello);
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    send.write_all(&hello).await.unwrap();
    send.finish().unwrap();
    receive.read_exact(&mut [0]).await.unwrap();
    assert!(target.directory.entry(node).is_some());
    assert!(!target.transport.is_connected(node));

    target.directory.mark_removed(node);
    target.transport.disconnect(node);
    // The close can overtake the end of the response.
    let _ = receive.read_to_end(usize::MAX).await;
    assert_contains(&connection.closed().await, "was removed from the cluster");
}

#[tokio::test(flavor = "multi_thread")]
async fn resolution_error_names_the_address() {
    let ca = new_ca(1);
    let node1 = start(1, &ca);
    let node2 = start(2, &ca);
    node1.add_peer_at(&node2, "no-such-host.invalid:4370");
    let reason = node1.call_error(&node2).await;
    assert_contains(&reason, "no-such-host.invalid:4370");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_of_an_earlier_build_is_refused_before_any_message() {
    let own = rcgen::generate_simple_self_signed([String::from("old")]).unwrap();
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let mut tls = rustls::ServerConfig::builder_with_provider(quorate_outbound::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key.into())
        .unwrap();
    tls.alpn_protocols = vec![b"quorate-peer/1".to_vec(), b"quorate-admission/1".to_vec()];
    let crypto = Arc::new(QuicServerConfig::try_from(tls).unwrap());
    let config = quinn::ServerConfig::with_crypto(crypto);
    let old = quinn::Endpoint::server(config, "127.0.0.1:0".parse().unwrap()).unwrap();
    let address = old.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Some(incoming) = old.accept().await {
            let _ = incoming.await;
        }
    });

    let joined = join_at(&address, &TransportConfig::default(), Trust::AnyCa).await;
    assert_contains(&joined.unwrap_err(), "incompatible build of Quorate");
}

#[tokio::test(flavor = "multi_thread")]
async fn joiner_verifies_the_pinned_ca_when_connecting() {
    let ca = new_ca(1);
    let node1 = start(1, &ca);
    let fingerprint = CaFingerprint::from_certificate(ca.certificate());
    let token = JoinToken::generate(TokenRole::Core, fingerprint).unwrap();
    let trust = Trust::PinnedCa(token.ca_fingerprint);
    let connection = join(&node1, trust).await.unwrap();
    let call = connection.call(Bytes::from_static(b"x"), HANG_TIMEOUT);
    assert_eq!(call.await.unwrap(), "unauthenticated Admission 1");

    let wrong_ca = Trust::PinnedCa(CaFingerprint::new([0; 32]));
    let error = join(&node1, wrong_ca).await.unwrap_err();
    assert!(
        matches!(error, JoinConnectionError::UnknownCa { .. }),
        "{error}"
    );
    join(&node1, Trust::AnyCa).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_join_connection_has_its_own_session_binding() {
    let ca = new_ca(1);
    let node1 = start(1, &ca);
    let first = join(&node1, Trust::AnyCa).await.unwrap();
    let second = join(&node1, Trust::AnyCa).await.unwrap();
    assert!(first.binding() != second.binding());
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_address_times_out() {
    let unresponsive_socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = unresponsive_socket.local_addr().unwrap().to_string();
    let config = TransportConfig::default();
    let result = tokio::time::timeout(HANG_TIMEOUT, join_at(&address, &config, Trust::AnyCa));
    let error = result.await.unwrap().unwrap_err();
    assert_contains(&error, &address);
    assert_contains(&error, "connection timed out");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_id_under_another_name_is_refused() {
    let ca = new_ca(1);
    let node1 = start(1, &ca);
    let node2 = start(2, &ca);
    let other_name = NodeName::new("other@host").unwrap();
    node1
        .directory
        .set_member(node2.id, other_name, Vec::new(), Incarnation::new(0));
    node2.add_peer(&node1);
    let reason = node2.call_error(&node1).await;
    assert_contains(&reason, "other@host");
    // The other direction fails too.
    assert!(node1.call(&node2, Service::Control, 1).await.is_err());
}
