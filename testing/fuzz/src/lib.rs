//! Helpers shared by the fuzz targets.

pub mod memory;

use quorate_model::frame::{self, Format, HEADER_BYTES};

/// Returns three variants of a fuzz input, two of them with a valid frame checksum, which a fuzzer
/// cannot guess:
///
/// 1. the input unchanged;
/// 2. the input as the body of a frame;
/// 3. the input minus its header as the body of a frame, for seed inputs that are already framed,
///    such as the golden files (checked-in samples of the disk and wire formats).
pub fn input_variants(format: Format, bytes: &[u8]) -> [Vec<u8>; 3] {
    let body = bytes.get(HEADER_BYTES..).unwrap_or_default();
    [
        bytes.to_vec(),
        frame::encode_raw(format, bytes),
        frame::encode_raw(format, body),
    ]
}
