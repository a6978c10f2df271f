//! Fuzzes the wire encoding of changes to the cluster state. Any input must either be rejected or
//! decode to a value that survives a round trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_fuzz::input_variants;
use quorate_model::frame::Format;
use quorate_model::protocol::wire;

// The formats are copies of private constants in `quorate_model::protocol` and must match them.
const BATCH_FORMAT: Format = Format::new(*b"QBAT", 1);
/// A batch frame compressed with LZ4. `decode_batch` accepts both this and `BATCH_FORMAT`.
const COMPRESSED_FORMAT: Format = Format::new(*b"QLZ4", 1);
const REQUEST_FORMAT: Format = Format::new(*b"QREQ", 1);
const OUTCOME_FORMAT: Format = Format::new(*b"QOUT", 1);

fuzz_target!(|bytes: &[u8]| {
    for input in input_variants(BATCH_FORMAT, bytes)
        .into_iter()
        .chain(input_variants(COMPRESSED_FORMAT, bytes))
    {
        let decoded = wire::decode_batch(&input);
        // `check_batch` is a cheaper way to tell whether decoding would succeed.
        assert_eq!(wire::check_batch(&input).is_ok(), decoded.is_ok());
        if let Ok(batch) = decoded {
            let encoded = wire::encode_batch(&batch);
            assert_eq!(wire::decode_batch(&encoded).as_ref(), Ok(&batch));
            let compressed = wire::compress_batch(encoded);
            assert_eq!(wire::decode_batch(&compressed).as_ref(), Ok(&batch));
        }
    }
    for input in input_variants(REQUEST_FORMAT, bytes) {
        if let Ok(request) = wire::decode_request(&input) {
            let round_tripped = wire::decode_request(&wire::encode_request(&request));
            assert_eq!(round_tripped.as_ref(), Ok(&request));
        }
    }
    for input in input_variants(OUTCOME_FORMAT, bytes) {
        if let Ok(outcome) = wire::decode_outcome(&input) {
            let round_tripped = wire::decode_outcome(&wire::encode_outcome(&outcome));
            assert_eq!(round_tripped.as_ref(), Ok(&outcome));
        }
    }
});
