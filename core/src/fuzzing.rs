//! Entry points for fuzzers and property tests. They decode and validate messages between Raft
//! peers as the RPC server does, but stop short of passing them to openraft.

use quorate_model::ids::NodeId;
use quorate_model::protocol::wire;
use quorate_model::state::command::Command;

use crate::raft::types::{SnapshotMeta, Vote};
use crate::raft::wire::check;
use crate::raft::wire::message::{PeerRequest, PeerResponse, Refusal, RequestVote};

const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// Decodes and validates a request. Any input must either be rejected or decode to a value that
/// survives an encoding round trip. `from` is the sender's node ID.
pub fn peer_request(from: u64, bytes: &[u8]) -> Result<(), String> {
    let request =
        PeerRequest::decode(bytes, MAX_MESSAGE_BYTES).map_err(|refusal| refusal.to_string())?;
    let round_tripped = PeerRequest::decode(&request.encode(), MAX_MESSAGE_BYTES);
    assert_eq!(
        round_tripped.as_ref(),
        Ok(&request),
        "request changed in a round trip"
    );
    validate_request(NodeId::new(from), request).map_err(|refusal| refusal.to_string())
}

/// Like `peer_request`, for a response.
pub fn peer_response(bytes: &[u8]) -> Result<(), String> {
    let response =
        PeerResponse::decode(bytes, MAX_MESSAGE_BYTES).map_err(|refusal| refusal.to_string())?;
    let round_tripped = PeerResponse::decode(&response.encode(), MAX_MESSAGE_BYTES);
    assert_eq!(
        round_tripped.as_ref(),
        Ok(&response),
        "response changed in a round trip"
    );
    // The result of a forwarded write has an encoding of its own, so decode that too.
    if let PeerResponse::Proposed { outcome } = response {
        let decoded = wire::decode_outcome::<Command>(&outcome);
        return decoded.map(drop).map_err(|error| error.to_string());
    }
    Ok(())
}

/// Runs the checks and conversions that precede the call into openraft. The converted values are
/// dropped: the point is only that converting them does not panic.
fn validate_request(from: NodeId, request: PeerRequest) -> Result<(), Refusal> {
    match request {
        PeerRequest::Append(append) => {
            check::check_append::<Command>(from, &append)?;
            for entry in append.entries {
                drop(entry.into_entry());
            }
        }
        PeerRequest::Vote(RequestVote { vote, .. })
        | PeerRequest::PreVote(RequestVote { vote, .. }) => {
            check::check_candidate(from, vote)?;
            // openraft campaigns with the highest term seen plus one, which must not overflow.
            assert!(
                Vote::from(vote).leader_id.term < u64::MAX,
                "next term would overflow"
            );
        }
        PeerRequest::SnapshotBegin(begin) => {
            check::check_snapshot(from, &begin)?;
            drop(SnapshotMeta::from(begin.meta));
        }
        PeerRequest::TransferLeader { vote, .. } | PeerRequest::LogReverted { vote } => {
            check::check_leader(from, vote)?;
        }
        PeerRequest::Propose { request, .. } => drop(wire::decode_request::<Command>(&request)?),
        PeerRequest::SnapshotChunk(_)
        | PeerRequest::SnapshotFinish { .. }
        | PeerRequest::ReadIndex
        | PeerRequest::Ping => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use proptest::prelude::*;
    use quorate_model::protocol::frame::{self, Format, HEADER_BYTES};

    use super::*;

    /// The sender's node ID in the golden files.
    const SENDER: u64 = 0x1122_3344_5566_7788;

    fn golden_files(kind: &str) -> Vec<Vec<u8>> {
        let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
        let mut files: Vec<PathBuf> = std::fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| {
                path.file_name()
                    .unwrap()
                    .to_string_lossy()
                    .starts_with(kind)
            })
            .collect();
        files.sort();
        assert!(files.len() > 4, "{kind}");
        files
            .iter()
            .map(|path| std::fs::read(path).unwrap())
            .collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: quorate_faults::scale::cases(400, 4_000),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        /// Mutates a real message and gives it a valid checksum, so that it reaches the decoder.
        #[test]
        fn corrupted_message_does_not_panic(
            file in any::<prop::sample::Index>(),
            mutations in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
            truncate_at in prop::option::of(any::<prop::sample::Index>()),
        ) {
            for kind in ["request", "response"] {
                let files = golden_files(kind);
                let framed = &files[file.index(files.len())];
                let mut body = framed[HEADER_BYTES..].to_vec();
                for (index, byte) in &mutations {
                    let index = index.index(body.len());
                    body[index] = *byte;
                }
                if let Some(truncate_at) = truncate_at {
                    body.truncate(truncate_at.index(body.len()));
                }
                let magic = framed.first_chunk::<4>().unwrap();
                let framed = frame::encode_raw(Format::new(*magic, 1), &body);
                // Both `Ok` and `Err` are acceptable; only a panic fails the test.
                let _ = match kind {
                    "request" => peer_request(SENDER, &framed),
                    _ => peer_response(&framed),
                };
            }
        }
    }

    #[test]
    fn golden_messages_have_valid_frames() {
        // Frame errors name the magic bytes. Rejecting the content is acceptable.
        let check = |result: Result<(), String>, magic: &str| {
            let reason = result.err().unwrap_or_default();
            assert!(!reason.contains(magic), "{reason}");
        };
        for framed in golden_files("request") {
            check(peer_request(SENDER, &framed), "QPRQ");
        }
        for framed in golden_files("response") {
            check(peer_response(&framed), "QPRS");
        }
    }
}
