//! Freezes the request for another replica's copy of an entry.

use quorate_faults::every_variant;
use quorate_faults::golden::GoldenFile;
use quorate_model::protocol::frame;

use super::{REQUEST, RESPONSE, Response};
use crate::raft::wire::raft::{WireBody, WireEntry, WireLogId};

#[test]
fn copies_v4() {
    let id = WireLogId { term: 6, index: 41 };
    let body = WireBody::Batch(vec![0xca, 0xfe]);
    let responses = every_variant![
        Response::Intact(WireEntry { id, body }),
        Response::Damaged { point: Some(42) },
        Response::Absent {
            leader_term: Some(7)
        },
        Response::Unknown,
    ];
    let mut file = GoldenFile::default();
    file.push("the request", &frame::encode(REQUEST, &id));
    file.push_all(
        responses,
        |response: &Response| frame::encode(RESPONSE, response),
        |bytes: &[u8]| frame::decode::<Response>(RESPONSE, bytes),
    );
    file.assert_matches(env!("CARGO_MANIFEST_DIR"), "copies.v4.bin");
}
