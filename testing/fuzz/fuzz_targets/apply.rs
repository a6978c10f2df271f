//! Fuzzes `ClusterState::apply`, the Raft state machine. Any batch of commands that decodes must
//! leave a valid state, and two replicas with different hash seeds must stay identical.
//!
//! Each fuzz input is a sequence of Raft entry payloads.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_model::frame::{self, Format};
use quorate_model::ids::Revision;
use quorate_model::protocol::wire;
use quorate_model::state::ClusterState;

/// The tag and format version in the header of an encoded batch.
const BATCH_FORMAT: Format = Format::new(*b"QBAT", 1);

fuzz_target!(|bodies: Vec<Vec<u8>>| {
    // The argument is the hash seed.
    let mut left = ClusterState::new(1);
    let mut right = ClusterState::new(2);
    for (index, body) in bodies.iter().enumerate() {
        let revision = Revision::new(index as u64 + 1);
        // Add the header with a valid checksum, which the fuzzer could not guess.
        let entry = frame::encode_raw(BATCH_FORMAT, body);
        // An entry that does not decode only advances the revision.
        let Ok(batch) = wire::decode_batch(&entry) else {
            left.skip(revision);
            right.skip(revision);
            continue;
        };
        let applied = left.apply(revision, &batch, &entry);
        assert_eq!(applied, right.apply(revision, &batch, &entry));
        assert_eq!(applied.outcomes.len(), batch.requests.len());
        left.validate();
    }
    assert_eq!(left.digest(), right.digest());
    assert_eq!(left.chain_hash(), right.chain_hash());
});
