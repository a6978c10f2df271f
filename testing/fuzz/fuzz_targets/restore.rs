//! Fuzzes restoring the cluster state from snapshot chunks. A snapshot must either be rejected or
//! produce a valid state that survives another snapshot round trip.
//!
//! The first argument of `restore` is a hash seed, which must not affect the state's digest.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_model::frame::{self, Format};
use quorate_model::state::ClusterState;

fuzz_target!(|bodies: Vec<Vec<u8>>| {
    // The raw input must not cause a panic.
    let _ = ClusterState::restore(1, &bodies);
    // Give each chunk a header with a valid checksum, which the fuzzer could not guess.
    let format = Format::new(*b"QSNP", 1 + bodies.len() as u16 % 2);
    let framed: Vec<Vec<u8>> = bodies
        .iter()
        .map(|body| frame::encode_raw(format, body))
        .collect();
    let Ok(state) = ClusterState::restore(1, &framed) else {
        return;
    };
    state.validate();
    let mut snapshot = state.snapshot();
    let chunks: Vec<Vec<u8>> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
    let restored =
        ClusterState::restore(2, &chunks).expect("snapshot of a valid state failed to restore");
    assert_eq!(restored.digest(), state.digest());
});
