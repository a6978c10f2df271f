//! Golden-file tests of the node identity and of the admission and control messages: later builds
//! must read what earlier ones wrote or sent. The sample values are arbitrary, but must not change.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use quorate_faults::every_variant;
use quorate_faults::golden::GoldenFile;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::probe::{BootstrapPromise, ProbeResponse};
use quorate_model::cluster::rules::TokenRefusal;
use quorate_model::ids::{ClusterId, Incarnation, NodeId, Timestamp, TokenId};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, DiskState, NodeReport};
use quorate_model::state::reply::Rejection;
use quorate_transport::admission::{
    AdmissionRefusal, AdmissionRequest, AdmissionResponse, Admitted, JoinApplication, KnownCores,
    PeerHint, ProbeRefusal, ProbeReply, ProbeRequest, Proof, StoredCredentials,
};
use quorate_transport::{NoCommonProtocol, ProtocolRange};

use crate::local::identity::{
    Candidacy, Founding, MemberStage, Membership, MembershipState, NodeIdentity, PendingJoin,
};
use crate::metrics::Role;

fn sample_name() -> NodeName {
    NodeName::new("core1@10.0.0.1").unwrap()
}

fn sample_peer() -> PeerHint {
    PeerHint {
        node: NodeId::new(2),
        name: NodeName::new("core2@10.0.0.2").unwrap(),
        addresses: vec!["10.0.0.2:4370".to_owned()],
        incarnation: Incarnation::new(3),
    }
}

fn sample_identity() -> NodeIdentity {
    NodeIdentity {
        damage: None,
        name: sample_name(),
        incarnation: Incarnation::new(7),
        state: MembershipState::InCluster(Membership {
            cluster: ClusterId::new(9),
            cluster_name: ClusterName::new("quorate").unwrap(),
            configured_cluster_name: ClusterName::new("mine").unwrap(),
            node: NodeId::new(1),
            roles: Roles::Core,
            stage: MemberStage::Forming(Founding {
                ca_key: SecretKey::new(vec![1, 2, 3]),
                awaited_cores: 3,
            }),
            credentials: StoredCredentials {
                key: SecretKey::new(vec![4, 5]),
                certificate: vec![6, 7],
                authorities: vec![(1, vec![8, 9])],
                issued_at: Timestamp::new(1_700_000_000_000),
            },
            peers: vec![sample_peer()],
        }),
        pending_join: Some(PendingJoin {
            seed_addresses: vec!["10.0.0.2:4370".to_owned()],
            cluster: Some(ClusterId::new(7)),
            cores: vec![sample_peer()],
            token: Some(SecretKey::new(b"qrt1-x".to_vec())),
            node: NodeId::new(11),
            key: SecretKey::new(vec![10]),
            may_wipe: true,
        }),
    }
}

fn admit_request() -> AdmissionRequest {
    AdmissionRequest::Admit(JoinApplication {
        protocols: ProtocolRange { min: 1, max: 3 },
        candidate: Candidate {
            id: NodeId::new(1),
            name: sample_name(),
            roles: Roles::Core,
            key: [3; 32],
            addresses: vec!["10.0.0.1:4370".to_owned()],
            version: "0.1.0".to_owned(),
        },
        key_proof: vec![2; 64],
        proof: Proof::Token {
            id: TokenId::new(5),
            signature: vec![1; 64],
        },
        certificates: vec![vec![4; 3]],
    })
}

fn admitted_response() -> AdmissionResponse {
    AdmissionResponse::Admitted(Box::new(Admitted {
        cluster: ClusterId::new(9),
        cluster_name: ClusterName::new("quorate").unwrap(),
        certificate: vec![1, 2],
        authorities: vec![(2, vec![3]), (1, vec![4])],
        peers: vec![sample_peer()],
    }))
}

fn cores_response() -> AdmissionResponse {
    AdmissionResponse::Cores(KnownCores {
        cluster: ClusterId::new(7),
        cluster_name: ClusterName::new("quorate").unwrap(),
        cores: vec![sample_peer()],
        cookie_proof: Some(vec![7; 32]),
    })
}

fn report_response() -> ControlResponse {
    ControlResponse::Report(NodeReport {
        node: NodeId::new(1),
        name: sample_name(),
        role: Role::Follower,
        term: 4,
        leader: Some(NodeId::new(2)),
        applied: 10,
        last_log: 12,
        version: "0.1.0".to_owned(),
        authority: 1,
        trusted: 2,
        clients: Some(12),
        lease_left_ms: 4_500,
        may_be_cut_off: false,
        disk: Some(DiskState::Low),
        broker_problems: vec!["stuck".to_owned()],
    })
}

/// Compares `bytes` with a golden file. With `QUORATE_WRITE_GOLDEN` set, creates a missing file.
fn assert_golden(file: &str, bytes: &[u8]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("src/node/golden")
        .join(file);
    if std::env::var_os("QUORATE_WRITE_GOLDEN").is_some() && !path.exists() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
    }
    assert_eq!(
        fs::read(&path).unwrap(),
        bytes,
        "encoding differs from golden file {file}"
    );
}

#[test]
fn encodings_match_golden_files() {
    assert_golden("identity.v4.bin", &sample_identity().encode());
    assert_golden("application.v1.bin", &admit_request().encode());
    assert_golden("cores.v1.bin", &cores_response().encode());
    assert_golden("admitted.v1.bin", &admitted_response().encode());
    let refused = AdmissionResponse::Refused(AdmissionRefusal::InvalidProof);
    assert_golden("refused.v1.bin", &refused.encode());
    let leave = ControlRequest::Leave {
        node: NodeId::new(1),
    };
    assert_golden("leave.v1.bin", &leave.encode());
    assert_golden("report.v1.bin", &report_response().encode());
}

fn sample_promise() -> BootstrapPromise {
    BootstrapPromise {
        founder: NodeId::new(2),
        founder_name: sample_name(),
        cluster: ClusterId::new(9),
    }
}

fn no_common_protocol() -> NoCommonProtocol {
    NoCommonProtocol {
        ours: ProtocolRange { min: 3, max: 4 },
        theirs: ProtocolRange { min: 1, max: 2 },
    }
}

#[test]
fn identities_v4() {
    let MembershipState::InCluster(membership) = sample_identity().state else {
        panic!("the sample is a member");
    };
    let mut states = every_variant![
        MembershipState::Fresh,
        MembershipState::InCluster(membership.clone()),
        MembershipState::Removed {
            cluster: ClusterName::new("quorate").unwrap(),
            claimed_cluster: Some(ClusterId::new(9))
        },
        MembershipState::Bootstrapping(Candidacy {
            node: NodeId::new(1),
            is_join_only: true,
            promise: Some(sample_promise()),
            may_have_claimed: false
        }),
        MembershipState::Restoring,
        MembershipState::Restored {
            node: NodeId::new(1)
        },
    ];
    let stages = every_variant![
        MemberStage::Forming(Founding {
            ca_key: SecretKey::new(vec![1, 2, 3]),
            awaited_cores: 3
        }),
        MemberStage::Joining,
        MemberStage::Member,
    ];
    for stage in stages {
        let mut at_stage = membership.clone();
        at_stage.stage = stage;
        states.push(MembershipState::InCluster(at_stage));
    }
    let mut identities = Vec::new();
    for state in states {
        identities.push(NodeIdentity {
            name: sample_name(),
            incarnation: Incarnation::new(7),
            state,
            pending_join: None,
            damage: Some("why".to_owned()),
        });
    }
    let mut file = GoldenFile::default();
    file.push_all(identities, NodeIdentity::encode, NodeIdentity::decode);
    file.assert_matches(env!("CARGO_MANIFEST_DIR"), "identities.v4.bin");
}

#[test]
fn admission_v4() {
    let AdmissionRequest::Admit(application) = admit_request() else {
        panic!("the sample asks for admission");
    };
    let mut requests = every_variant![
        AdmissionRequest::ListCores(application.clone()),
        AdmissionRequest::Admit(application.clone())
    ];
    let proofs = every_variant![
        Proof::Token {
            id: TokenId::new(5),
            signature: vec![1; 64]
        },
        Proof::Cookie { tag: vec![2; 32] },
        Proof::ReplicantSecret { tag: vec![3; 32] },
        Proof::MemberKey,
    ];
    for proof in proofs {
        let mut with_proof = application.clone();
        with_proof.proof = proof;
        requests.push(AdmissionRequest::Admit(with_proof));
    }
    let refusals = every_variant![
        AdmissionRefusal::Token(TokenRefusal::Used { by: NodeId::new(1) }),
        AdmissionRefusal::InvalidProof,
        AdmissionRefusal::WrongCookie,
        AdmissionRefusal::Rejected(Rejection::LastCore),
        AdmissionRefusal::Unavailable {
            detail: "why".to_owned()
        },
        AdmissionRefusal::Malformed {
            detail: "why".to_owned()
        },
        AdmissionRefusal::UntrustedCertificate {
            reason: "why".to_owned()
        },
        AdmissionRefusal::Protocol(no_common_protocol()),
        AdmissionRefusal::NotInCluster,
        AdmissionRefusal::WrongReplicantSecret,
    ];
    let mut responses = vec![cores_response(), admitted_response()];
    responses.extend(refusals.into_iter().map(AdmissionResponse::Refused));
    quorate_faults::assert_every_variant!(&responses, AdmissionResponse: Cores, Admitted, Refused);
    let mut file = GoldenFile::default();
    file.push_all(requests, AdmissionRequest::encode, AdmissionRequest::decode);
    file.push_all(
        responses,
        AdmissionResponse::encode,
        AdmissionResponse::decode,
    );
    file.assert_matches(env!("CARGO_MANIFEST_DIR"), "admission.v4.bin");
}

#[test]
fn probe_v4() {
    let request = ProbeRequest {
        protocols: ProtocolRange { min: 3, max: 4 },
        cluster_name: ClusterName::new("quorate").unwrap(),
        cookie_proof: vec![1; 32],
        expected_cores: Some(5),
        requested_promise: Some(sample_promise()),
    };
    let response = ProbeResponse {
        node: NodeId::new(1),
        name: sample_name(),
        roles: Roles::Both,
        cluster: Some(ClusterId::new(7)),
        is_joining: true,
        expected_cores: Some(5),
        promise: Some(sample_promise()),
    };
    let mut replies = every_variant![
        ProbeReply::Accepted {
            response,
            cookie_proof: vec![2; 32]
        },
        ProbeReply::Refused(ProbeRefusal::WrongCookie),
    ];
    let refusals = every_variant![
        ProbeRefusal::ClusterMismatch {
            name: ClusterName::new("quorate").unwrap()
        },
        ProbeRefusal::WrongCookie,
        ProbeRefusal::Protocol(no_common_protocol()),
    ];
    replies.extend(refusals.into_iter().map(ProbeReply::Refused));
    let mut file = GoldenFile::default();
    file.push_all(vec![request], ProbeRequest::encode, ProbeRequest::decode);
    file.push_all(replies, ProbeReply::encode, ProbeReply::decode);
    file.assert_matches(env!("CARGO_MANIFEST_DIR"), "probe.v4.bin");
}

#[test]
fn decoding_round_trips_and_rejects_corrupt_input() {
    let bytes = sample_identity().encode();
    assert_eq!(NodeIdentity::decode(&bytes), Ok(sample_identity()));
    for index in 0..bytes.len() {
        let mut corrupted = bytes.clone();
        corrupted[index] ^= 1;
        assert!(NodeIdentity::decode(&corrupted).is_err());
    }
    let request_bytes = admit_request().encode();
    assert_eq!(
        AdmissionRequest::decode(&request_bytes),
        Ok(admit_request())
    );
    // One kind of message must not decode as another.
    assert!(ControlRequest::decode(&request_bytes).is_err());
}

#[test]
fn debug_output_hides_secrets() {
    let debug_output = format!("{:?} {:?}", sample_identity(), admit_request());
    // These are the join token and the private key of `sample_identity`.
    let token_as_bytes = format!("{:?}", b"qrt1-x");
    for secret in ["qrt1-x", &token_as_bytes, "[4, 5]"] {
        assert!(!debug_output.contains(secret), "{debug_output}");
    }
}
