//! Fuzzes the versioned, checksummed frame that wraps data written to disk or sent between nodes.
//! Arbitrary bytes must decode or return an error, and encoding and decoding must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_model::frame::{self, Format};

/// An arbitrary frame kind, at version 1.
const FORMAT: Format = Format::new(*b"FUZZ", 1);

fuzz_target!(|bytes: &[u8]| {
    if let Ok(body) = frame::decode_raw(FORMAT, bytes) {
        assert_eq!(frame::encode_raw(FORMAT, body), bytes);
    }
    let encoded = frame::encode_raw(FORMAT, bytes);
    assert_eq!(frame::decode_raw(FORMAT, &encoded).ok(), Some(bytes));
    // The checksum is valid here, so the input reaches rkyv's validation of the body.
    let _ = frame::decode::<Vec<String>>(FORMAT, &encoded);
});
