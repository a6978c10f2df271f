//! Tests what a core grants to a holder of the replicant secret that breaks the rules.

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::rules::JoinRefusal;
use quorate_model::ids::NodeId;
use quorate_model::state::reply::Rejection;
use quorate_transport::admission::{
    AdmissionError, AdmissionRefusal, ProbeError, ProbeRefusal, Prober,
};
use quorate_transport::{CookieKey, Environment, NodeKey, TransportConfig};

use super::support::*;
use crate::clock::{SystemClock, TimeSource};

/// Asks `seed` to admit `candidate`, and returns the refusal, if any.
async fn refusal_of(
    seed: &TestMachine,
    candidate: &Candidate,
    key: &NodeKey,
    presented: Presented<'_>,
) -> Option<AdmissionRefusal> {
    match request_admission(seed, candidate, key, presented).await {
        Ok(_) => None,
        Err(AdmissionError::Refused { refusal, .. }) => Some(refusal),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_secret_admits_only_replicants() {
    let seed = TestMachine::new("seed");
    seed.use_shared_cookie();
    let secret = seed.use_replicant_secret();
    let member = start_single_node(&seed).await;
    let node = NodeId::new(9);
    let key = NodeKey::generate().unwrap();
    let replicant = fake_candidate(node, Roles::Replicant, &key);

    let other_secret = CookieKey::derive_for_replicants("another secret", "seed");
    let wrong = Presented::AsReplicantSecret(&other_secret);
    let refusal = refusal_of(&seed, &replicant, &key, wrong).await;
    assert_eq!(refusal, Some(AdmissionRefusal::WrongReplicantSecret));
    let presented = Presented::AsReplicantSecret(&secret);
    assert_eq!(refusal_of(&seed, &replicant, &key, presented).await, None);

    // Neither a new node nor the admitted replicant can get a core's certificate.
    for (id, roles) in [(NodeId::new(10), Roles::Core), (node, Roles::Both)] {
        let core = fake_candidate(id, roles, &key);
        let refusal = refusal_of(&seed, &core, &key, presented).await;
        assert_eq!(refusal, Some(AdmissionRefusal::InvalidProof));
        let refusal = refusal_of(&seed, &core, &key, Presented::AsCookie(&secret)).await;
        assert_eq!(refusal, Some(AdmissionRefusal::WrongCookie));
    }

    // Nor can a replicant take the core's ID or name.
    let same_id = fake_candidate(seed.stored_membership().node, Roles::Replicant, &key);
    let same_name = Candidate {
        name: seed.name(),
        ..fake_candidate(NodeId::new(10), Roles::Replicant, &key)
    };
    for candidate in [same_id, same_name] {
        let refusal = refusal_of(&seed, &candidate, &key, presented).await;
        let is_conflict = matches!(
            refusal,
            Some(AdmissionRefusal::Rejected(Rejection::Join(
                JoinRefusal::KeyMismatch { .. } | JoinRefusal::NameTaken { .. }
            )))
        );
        assert!(is_conflict, "{refusal:?}");
    }
    assert_eq!(member_names(&member).len(), 2);
    member.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_secret_does_not_authenticate_probes() {
    let seed = TestMachine::new("seed");
    seed.use_shared_cookie();
    let secret = seed.use_replicant_secret();
    let member = start_single_node(&seed).await;
    let environment = Environment::system(1);
    let config = TransportConfig::default();
    let cluster_name = ClusterName::new("seed").unwrap();
    let prober = Prober {
        environment: &environment,
        transport: &config,
        cookie: &secret,
        external_credentials: None,
        cluster_name: &cluster_name,
        expected_cores: Some(3),
        now: SystemClock.now(),
    };
    let address = seed.address();
    let socket = socket(free_address()).unwrap();
    let result = prober.probe(&address, socket, None).await;
    assert_eq!(result, Err(ProbeError::Refused(ProbeRefusal::WrongCookie)));
    member.shutdown().await;
}
