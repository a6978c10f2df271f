//! Freezes the Raft RPC wire format: the files in `tests/golden` must decode for as long as version
//! 1 is supported, and the encoder must still produce them byte for byte.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::assert_matches;
use std::path::PathBuf;

use quorate_faults::assert_every_variant;
use quorate_model::message_log::Urgency;

use super::message::{
    Append, PeerRequest, PeerResponse, Refusal, RequestVote, SnapshotBegin, SnapshotChunk,
};
use super::raft::{WireBody, WireEntry, WireLogId, WireMembership, WireSnapshotMeta, WireVote};

const MAX_MESSAGE_BYTES: usize = 1024 * 1024;

/// `committed` means that a quorum granted the vote, which makes `voted_for` the leader.
fn vote(committed: bool) -> WireVote {
    WireVote {
        term: 7,
        voted_for: 0x1122_3344_5566_7788,
        committed,
    }
}

fn log_id(index: u64) -> WireLogId {
    WireLogId { term: 6, index }
}

/// A joint configuration: `configs` holds the old and new voters, and node 5 is a learner.
fn membership() -> WireMembership {
    WireMembership {
        configs: vec![vec![1, 2, 3], vec![2, 3, 4]],
        nodes: vec![1, 2, 3, 4, 5],
    }
}

fn append() -> PeerRequest {
    let entry = |index, body| WireEntry {
        id: log_id(index),
        body,
    };
    PeerRequest::Append(Append {
        vote: vote(true),
        prev_log_id: Some(log_id(41)),
        entries: vec![
            entry(42, WireBody::Blank),
            entry(43, WireBody::Batch(vec![0xca, 0xfe])),
            entry(44, WireBody::Membership(membership())),
        ],
        leader_commit: Some(log_id(40)),
        is_quiescent: false,
    })
}

/// One sample of each request, with the name of its golden file.
fn requests() -> Vec<(&'static str, PeerRequest)> {
    let begin = SnapshotBegin {
        transfer_id: 9,
        vote: vote(true),
        meta: WireSnapshotMeta {
            last_log_id: Some(log_id(40)),
            membership_log_id: Some(log_id(12)),
            membership: membership(),
        },
        chunk_count: 3,
        total_bytes: 700_000,
        digest: u128::MAX / 3,
    };
    let request_vote = RequestVote {
        vote: vote(false),
        last_log_id: Some(log_id(44)),
        transfer_from: Some(vote(true)),
    };
    let chunk = SnapshotChunk {
        transfer_id: 9,
        index: 1,
        bytes: vec![1, 2, 3],
    };
    vec![
        ("append", append()),
        ("vote", PeerRequest::Vote(request_vote)),
        ("pre_vote", PeerRequest::PreVote(request_vote)),
        ("snapshot_begin", PeerRequest::SnapshotBegin(begin)),
        ("snapshot_chunk", PeerRequest::SnapshotChunk(chunk)),
        (
            "snapshot_finish",
            PeerRequest::SnapshotFinish { transfer_id: 9 },
        ),
        (
            "propose",
            PeerRequest::Propose {
                request: vec![4, 5, 6],
                urgency: Urgency::Lingering,
            },
        ),
        ("read_index", PeerRequest::ReadIndex),
        ("ping", PeerRequest::Ping),
        (
            "log_reverted",
            PeerRequest::LogReverted { vote: vote(true) },
        ),
        (
            "transfer_leader",
            PeerRequest::TransferLeader {
                vote: vote(true),
                successor: 3,
                last_log_id: Some(log_id(44)),
            },
        ),
    ]
}

fn responses() -> Vec<(&'static str, PeerResponse)> {
    let refused = |refusal| PeerResponse::Refused(refusal);
    let detail = "why".to_owned();
    vec![
        ("appended", PeerResponse::Appended),
        ("conflict", PeerResponse::Conflict),
        ("higher_vote", PeerResponse::HigherVote(vote(false))),
        (
            "voted",
            PeerResponse::Voted {
                vote: vote(false),
                granted: true,
                last_log_id: None,
            },
        ),
        ("snapshot_next", PeerResponse::SnapshotNext { index: 2 }),
        (
            "snapshot_installed",
            PeerResponse::SnapshotFinished { vote: vote(true) },
        ),
        (
            "proposed",
            PeerResponse::Proposed {
                outcome: vec![7, 8],
            },
        ),
        ("read_index_is", PeerResponse::ReadIndex { read_index: 45 }),
        ("transfer_noted", PeerResponse::TransferNoted),
        ("pong", PeerResponse::Pong),
        ("snapshot_installing", PeerResponse::SnapshotInstalling),
        (
            "malformed",
            refused(Refusal::Malformed {
                detail: detail.clone(),
            }),
        ),
        (
            "too_large",
            refused(Refusal::TooLarge {
                bytes: 10,
                limit: 5,
            }),
        ),
        (
            "not_leader",
            refused(Refusal::NotLeader { leader: Some(3) }),
        ),
        ("no_quorum", refused(Refusal::NoQuorum)),
        ("overloaded", refused(Refusal::Overloaded)),
        ("transfer", refused(Refusal::SnapshotTransfer { detail })),
        ("stopped", refused(Refusal::Stopped)),
    ]
}

/// Reads a golden file. If it is missing and `QUORATE_WRITE_GOLDEN` is set, first creates it from
/// `encoded`.
fn read_golden(kind: &str, name: &str, encoded: &[u8]) -> Vec<u8> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let path = dir.join(format!("{kind}_{name}.v1.bin"));
    if std::env::var_os("QUORATE_WRITE_GOLDEN").is_some() && !path.exists() {
        std::fs::write(&path, encoded).unwrap();
    }
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn requests_match_golden_files() {
    for (name, request) in requests() {
        let encoded = request.encode();
        let golden = read_golden("request", name, &encoded);
        let decoded = PeerRequest::decode(&golden, MAX_MESSAGE_BYTES);
        assert_eq!(decoded, Ok(request), "{name}");
        assert_eq!(encoded, golden, "{name}");
    }
}

#[test]
fn responses_match_golden_files() {
    for (name, response) in responses() {
        let encoded = response.encode();
        let golden = read_golden("response", name, &encoded);
        let decoded = PeerResponse::decode(&golden, MAX_MESSAGE_BYTES);
        assert_eq!(decoded, Ok(response), "{name}");
        assert_eq!(encoded, golden, "{name}");
    }
}

#[test]
fn every_variant_has_a_golden_file() {
    assert_every_variant!(
        requests().into_iter().map(|(_, request)| request),
        PeerRequest: Append, Vote, PreVote, SnapshotBegin, SnapshotChunk, SnapshotFinish, Propose,
        ReadIndex, TransferLeader, LogReverted, Ping
    );
    assert_every_variant!(
        responses().into_iter().map(|(_, response)| response),
        PeerResponse: Appended, Conflict, HigherVote, Voted, SnapshotNext, SnapshotFinished,
        Proposed, ReadIndex, Refused, TransferNoted, Pong, SnapshotInstalling
    );
    let mut refusals: Vec<Refusal> = Vec::new();
    for (_, response) in responses() {
        if let PeerResponse::Refused(refusal) = response {
            refusals.push(refusal);
        }
    }
    assert_every_variant!(
        refusals,
        Refusal: Malformed, TooLarge, NotLeader, NoQuorum, Overloaded, SnapshotTransfer, Stopped
    );
}

#[test]
fn oversized_or_newer_messages_are_rejected() {
    let encoded = append().encode();
    let limit = encoded.len() - 1;
    let refusal = PeerRequest::decode(&encoded, limit).unwrap_err();
    assert_matches!(refusal, Refusal::TooLarge { .. });
    // `QPRQ` is the magic number of a request frame, and 2 is a future format version.
    let newer_format = quorate_model::protocol::frame::Format::new(*b"QPRQ", 2);
    let newer_frame = quorate_model::protocol::frame::encode_raw(newer_format, &[]);
    let refusal = PeerRequest::decode(&newer_frame, MAX_MESSAGE_BYTES).unwrap_err();
    assert!(refusal.to_string().contains("version 2"), "{refusal}");
}
