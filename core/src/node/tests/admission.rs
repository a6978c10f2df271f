//! Tests of both sides of admission: which candidates a core admits, and which responses a joining
//! node accepts.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::{JoinRefusal, TokenRefusal};
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::state::reply::Rejection;
use quorate_transport::admission::{
    AdmissionError, AdmissionRefusal, AdmissionRequest, AdmissionResponse, Admitted,
    JoinApplication, KnownCores, PeerHint, Proof,
};
use quorate_transport::{
    CaFingerprint, Caller, CertificateAuthority, Credentials, Environment, JoinConnection,
    JoinToken, NodeKey, NodePublicKey, PROTOCOLS, PeerIdentity, Serve, Service, Transport,
    TransportConfig, Trust,
};
use rustls_pki_types::PrivatePkcs8KeyDer;

use super::support::*;
use crate::clock::{SystemClock, TimeSource};
use crate::{
    JoinError, JoinOptions, MemberStage, Membership, MembershipState, OperationError, Phase,
};

const CLUSTER: ClusterId = ClusterId::new(77);

/// The credentials that a test candidate presents, which may be inconsistent on purpose.
struct PresentedCredentials<'a> {
    token: &'a JoinToken,
    /// The key that the candidate claims to own.
    key: &'a NodeKey,
    /// The key that actually signs the proof of possession.
    signer: &'a NodeKey,
}

/// Sends an admission request to `seed` as the candidate with node ID 9.
async fn send_request(
    seed: &TestMachine,
    credentials: PresentedCredentials<'_>,
    make_request: fn(JoinApplication) -> AdmissionRequest,
) -> AdmissionResponse {
    let environment = Environment::system(1);
    let config = TransportConfig::default();
    let socket = socket(free_address()).unwrap();
    let trust = Trust::PinnedCa(credentials.token.ca_fingerprint);
    let addresses = [seed.address()];
    let connection = JoinConnection::connect(&environment, &config, socket, &addresses, trust);
    let connection = connection.await.unwrap();
    let application = JoinApplication {
        protocols: PROTOCOLS,
        candidate: fake_candidate(NodeId::new(9), Roles::Core, credentials.key),
        key_proof: credentials.signer.prove(connection.binding()).unwrap(),
        proof: Proof::Token {
            id: credentials.token.id,
            signature: credentials.token.prove(connection.binding()).unwrap(),
        },
        certificates: Vec::new(),
    };
    let timeout = std::time::Duration::from_secs(20);
    let response = connection
        .call(make_request(application).encode(), timeout)
        .await;
    AdmissionResponse::decode(&response.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn node_id_is_bound_to_its_key() {
    let seed = TestMachine::new("seed");
    let member = start_single_node(&seed).await;
    let first_token = create_core_token(&member).await;
    let second_token = create_core_token(&member).await;
    let own_key = NodeKey::generate().unwrap();
    let other_key = NodeKey::generate().unwrap();
    let admit = |token, key, signer| {
        let credentials = PresentedCredentials { token, key, signer };
        send_request(&seed, credentials, AdmissionRequest::Admit)
    };
    let response = admit(&first_token, &own_key, &own_key).await;
    assert_matches!(response, AdmissionResponse::Admitted(_));
    // A second token does not allow another key to use the same node ID.
    let node = NodeId::new(9);
    let refusal = AdmissionRefusal::Rejected(Rejection::Join(JoinRefusal::KeyMismatch { node }));
    let response = admit(&second_token, &other_key, &other_key).await;
    assert_eq!(response, AdmissionResponse::Refused(refusal));
    // Knowing the public key is not enough without the private key.
    let response = admit(&second_token, &own_key, &other_key).await;
    assert_eq!(
        response,
        AdmissionResponse::Refused(AdmissionRefusal::InvalidProof)
    );
    // Once admitted, the node is recognised by its key, even after its token has been revoked.
    member.revoke_token(first_token.id, None).await.unwrap();
    let response = admit(&first_token, &own_key, &own_key).await;
    assert_matches!(response, AdmissionResponse::Admitted(_));
    member.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_cores_requires_a_valid_token() {
    let seed = TestMachine::new("seed");
    let other = TestMachine::new("other");
    let member = start_single_node(&seed).await;
    let node = start_and_join(&other, &seed, &member).await;
    let token = create_core_token(&member).await;
    let forged_token = JoinToken::generate(TokenRole::Core, token.ca_fingerprint).unwrap();
    let key = NodeKey::generate().unwrap();
    let list_cores = |token| {
        let signer = &key;
        let key = &key;
        let credentials = PresentedCredentials { token, key, signer };
        send_request(&seed, credentials, AdmissionRequest::ListCores)
    };
    let unknown = AdmissionRefusal::Token(TokenRefusal::Unknown);
    let response = list_cores(&forged_token).await;
    assert_eq!(response, AdmissionResponse::Refused(unknown));
    let AdmissionResponse::Cores(known_cores) = list_cores(&token).await else {
        panic!("the token was refused");
    };
    let names: Vec<_> = known_cores.cores.iter().map(|core| &core.name).collect();
    assert!(names.contains(&&seed.name()) && names.contains(&&other.name()));
    // Listing the cores did not admit the candidate.
    assert_eq!(member_names(&member).len(), 2);
    stop_all([node, member]).await;
}

/// An admission service whose response to an `Admit` request is supplied by the test.
struct FakeAdmissionService {
    admit_count: Arc<AtomicUsize>,
    make_admitted: Box<dyn Fn(&Candidate) -> Admitted + Send + Sync>,
}

impl Serve for FakeAdmissionService {
    fn serve(&self, _: Caller, _: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let response = match AdmissionRequest::decode(&request).unwrap() {
            AdmissionRequest::ListCores(_) => AdmissionResponse::Cores(KnownCores {
                cluster: CLUSTER,
                cluster_name: ClusterName::new("fake").unwrap(),
                cores: vec![PeerHint {
                    node: NodeId::new(1),
                    name: NodeName::new("fake@127.0.0.1").unwrap(),
                    addresses: vec![free_address().to_string()],
                    incarnation: Incarnation::new(1),
                }],
                cookie_proof: None,
            }),
            AdmissionRequest::Admit(application) => {
                self.admit_count.fetch_add(1, Relaxed);
                let admitted = (self.make_admitted)(&application.candidate);
                AdmissionResponse::Admitted(Box::new(admitted))
            }
        };
        let bytes = response.encode();
        async move { bytes }.boxed()
    }
}

/// Starts a fake member of another cluster with the given roles. Returns its transport and the
/// options for joining through it.
async fn start_fake_node(
    authority: &CertificateAuthority,
    roles: Roles,
    service: FakeAdmissionService,
) -> (Transport, JoinOptions) {
    let key = NodeKey::generate().unwrap();
    let node = NodeId::new(1);
    let identity = PeerIdentity::for_node(CLUSTER, node, roles);
    let certificate = authority.issue(&identity, &key.public(), SystemClock.now());
    let credentials = Credentials::new(
        vec![certificate.unwrap()],
        PrivatePkcs8KeyDer::from(key.bytes().to_vec()).into(),
        vec![authority.certificate().clone()],
    );
    let member = fake_candidate(node, roles, &key);
    let address = member.addresses[0].clone();
    let credentials = credentials.unwrap();
    let handler = Arc::new(service);
    let transport = start_fake_transport(CLUSTER, member, credentials, Arc::default(), handler);
    let token = JoinToken::generate(
        TokenRole::Core,
        CaFingerprint::from_certificate(authority.certificate()),
    );
    let options = JoinOptions {
        core: address,
        token: Some(token.unwrap()),
        may_wipe: true,
    };
    (transport, options)
}

/// A replicant only follows the cluster state, and cannot admit nodes.
#[tokio::test(flavor = "multi_thread")]
async fn join_sends_no_credentials_to_a_replicant() {
    let authority = CertificateAuthority::generate(CLUSTER, 1, SystemClock.now()).unwrap();
    let service = FakeAdmissionService {
        admit_count: Arc::default(),
        make_admitted: Box::new(|_| panic!("the replicant received an admission request")),
    };
    let (transport, options) = start_fake_node(&authority, Roles::Replicant, service).await;
    let node = start_single_node(&TestMachine::new("joiner")).await;
    let core = options.core.clone();
    node.join(options).await.unwrap();
    let error = wait_for_outcome(&node).await.unwrap_err();
    let expected = JoinError::from(AdmissionError::NotACore { core: core.clone() });
    assert_eq!(error, OperationError::Join(expected));
    assert_eq!(
        error.to_string(),
        format!("{core} is a replicant; name a core")
    );
    // The node is still a member of its own single-node cluster.
    assert_eq!(node.phase(), Phase::Member);
    node.shutdown().await;
    transport.shutdown(std::time::Duration::ZERO).await;
}

/// After an invalid response the node keeps its old identity. It goes on retrying, because the
/// cluster may have admitted it nonetheless.
#[tokio::test(flavor = "multi_thread")]
async fn joiner_rejects_invalid_admission_responses() {
    type Corruption = fn(&mut Admitted, &CertificateAuthority, &Candidate);
    let corruptions: [Corruption; 5] = [
        |admitted, _, _| admitted.cluster = ClusterId::new(78),
        |admitted, _, _| admitted.certificate = vec![1, 2, 3],
        |admitted, _, _| admitted.authorities.clear(),
        |admitted, authority, candidate| {
            let other_key = NodeKey::generate().unwrap().public();
            admitted.certificate = issue_certificate(authority, candidate.id, &other_key);
        },
        |admitted, _, candidate| {
            let other_ca = CertificateAuthority::generate(CLUSTER, 1, SystemClock.now()).unwrap();
            let key = NodePublicKey::new(candidate.key);
            admitted.certificate = issue_certificate(&other_ca, candidate.id, &key);
        },
    ];
    for (case, corrupt) in corruptions.into_iter().enumerate() {
        let authority =
            Arc::new(CertificateAuthority::generate(CLUSTER, 1, SystemClock.now()).unwrap());
        let admit_count = Arc::<AtomicUsize>::default();
        let issuer = Arc::clone(&authority);
        let service = FakeAdmissionService {
            admit_count: Arc::clone(&admit_count),
            make_admitted: Box::new(move |candidate| {
                let mut admitted = valid_admission(&issuer, candidate);
                corrupt(&mut admitted, &issuer, candidate);
                admitted
            }),
        };
        let (transport, options) = start_fake_node(&authority, Roles::Core, service).await;
        let machine = TestMachine::new("joiner");
        let node = start_single_node(&machine).await;
        // The founder records that shortly after it is up.
        wait_until("the founding has ended", || {
            matches!(
                node.identity().state,
                MembershipState::InCluster(Membership {
                    stage: MemberStage::Member,
                    ..
                })
            )
        })
        .await;
        let before = node.identity().state;
        node.join(options).await.unwrap();
        let attempts = || admit_count.load(Relaxed);
        wait_until("the node retries", || attempts() > 1).await;
        assert_eq!(node.identity().state, before, "corruption {case}");
        assert_eq!(node.phase(), Phase::Joining, "corruption {case}");
        node.shutdown().await;
        transport.shutdown(std::time::Duration::ZERO).await;
    }
}

fn issue_certificate(
    authority: &CertificateAuthority,
    node: NodeId,
    key: &NodePublicKey,
) -> Vec<u8> {
    let identity = PeerIdentity::for_node(CLUSTER, node, Roles::Core);
    let certificate = authority.issue(&identity, key, SystemClock.now());
    certificate.unwrap().to_vec()
}

fn valid_admission(authority: &CertificateAuthority, candidate: &Candidate) -> Admitted {
    let key = NodePublicKey::new(candidate.key);
    Admitted {
        cluster: CLUSTER,
        cluster_name: ClusterName::new("fake").unwrap(),
        certificate: issue_certificate(authority, candidate.id, &key),
        authorities: vec![(1, authority.certificate().to_vec())],
        peers: Vec::new(),
    }
}
