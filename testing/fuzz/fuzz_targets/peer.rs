//! Fuzzes the decoding of Raft RPCs between core nodes (the Raft members). Every request and
//! response must either be rejected or convert to a value that openraft accepts.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_core::fuzzing;
use quorate_fuzz::input_variants;
use quorate_model::frame::Format;

const REQUEST_FORMAT: Format = Format::new(*b"QPRQ", 1);
const RESPONSE_FORMAT: Format = Format::new(*b"QPRS", 1);
/// The sending node's ID. It matches the golden files, so that they are valid seed inputs.
const SENDER_ID: u64 = 0x1122_3344_5566_7788;

fuzz_target!(|bytes: &[u8]| {
    // Rejecting an input is fine; only a panic is a failure.
    for input in input_variants(REQUEST_FORMAT, bytes) {
        let _ = fuzzing::peer_request(SENDER_ID, &input);
    }
    for input in input_variants(RESPONSE_FORMAT, bytes) {
        let _ = fuzzing::peer_response(&input);
    }
});
