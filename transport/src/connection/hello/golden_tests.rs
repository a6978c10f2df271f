//! Golden-file tests for the handshake messages between nodes.
//!
//! Two builds exchange these before they know each other's protocol versions, so the encoding must
//! not change: the stored version 1 bytes must still decode, and the encoder must still produce
//! them.

use std::path::PathBuf;

use super::*;

fn hello() -> Hello {
    Hello {
        protocols: ProtocolRange { min: 1, max: 3 },
        cluster: ClusterId::new(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff),
        node: NodeId::new(0x1122_3344_5566_7788),
        incarnation: Incarnation::new(7),
        name: NodeName::new("core1@10.0.0.1").unwrap(),
        roles: Roles::Both,
        addresses: vec!["10.0.0.1:4370".to_owned(), "[::1]:4370".to_owned()],
        version: "0.1.0".to_owned(),
    }
}

/// One refusal of each kind, with the name of its golden file. Some of the file names predate the
/// current names of the variants.
fn refusals() -> Vec<(&'static str, Refusal)> {
    let range = |min, max| ProtocolRange { min, max };
    vec![
        (
            "protocol",
            Refusal::Protocol(NoCommonProtocol {
                ours: range(2, 3),
                theirs: range(1, 1),
            }),
        ),
        (
            "other_cluster",
            Refusal::ClusterMismatch {
                ours: ClusterId::new(1),
                theirs: ClusterId::new(2),
            },
        ),
        (
            "other_identity",
            Refusal::IdentityMismatch {
                certificate: "quorate://pki/core/core1@10.0.0.1".to_owned(),
                claimed: "core2@10.0.0.2".to_owned(),
            },
        ),
        (
            "other_node",
            Refusal::UnexpectedNode {
                expected: NodeId::new(1),
                found: NodeId::new(2),
            },
        ),
        (
            "ended_life",
            Refusal::StaleIncarnation {
                found: Incarnation::new(1),
                latest: Incarnation::new(2),
            },
        ),
        (
            "removed",
            Refusal::Removed {
                node: NodeId::new(1),
            },
        ),
        ("itself", Refusal::SameNodeId),
        (
            "malformed",
            Refusal::Malformed {
                detail: "why".to_owned(),
            },
        ),
    ]
}

/// Reads the golden file for `name`. If it is missing and `QUORATE_WRITE_GOLDEN` is set, first
/// creates it from `encoded`.
fn read_golden(name: &str, encoded: &[u8]) -> Vec<u8> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let path = folder.join(format!("{name}.v1.bin"));
    if std::env::var_os("QUORATE_WRITE_GOLDEN").is_some() && !path.exists() {
        std::fs::write(&path, encoded).unwrap();
    }
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn hello_matches_golden_file() {
    let encoded = hello().encode();
    let golden = read_golden("hello", &encoded);
    assert_eq!(Hello::decode(&golden), Ok(hello()));
    assert_eq!(encoded, golden);
}

#[test]
fn responses_match_golden_files() {
    let refused = refusals().into_iter().map(|(name, refusal)| {
        let name = format!("refused_{name}");
        (name, HelloResponse::Refused(refusal))
    });
    let welcome = ("welcome".to_owned(), HelloResponse::Welcome(hello()));
    for (name, response) in refused.chain([welcome]) {
        let encoded = response.encode();
        let golden = read_golden(&name, &encoded);
        assert_eq!(HelloResponse::decode(&golden), Ok(response), "{name}");
        assert_eq!(encoded, golden, "{name}");
    }
}

#[test]
fn every_refusal_has_a_golden_file() {
    quorate_faults::assert_every_variant!(
        refusals().into_iter().map(|(_, refusal)| refusal),
        Refusal: Protocol, ClusterMismatch, IdentityMismatch, UnexpectedNode, StaleIncarnation,
        Removed, SameNodeId, Malformed
    );
}

#[test]
fn newer_format_is_refused_with_its_version_number() {
    let newer_hello = frame::encode_raw(Format::new(*b"QHEL", 2), &[]);
    let error = Hello::decode(&newer_hello).unwrap_err().to_string();
    assert!(error.contains("version 2"), "{error}");
}
