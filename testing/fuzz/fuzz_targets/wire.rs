//! Fuzzes the wire encoding of the commands of both kinds of Raft group. Any input must either be
//! rejected or decode to a value that survives a round trip.
#![no_main]

use std::fmt::Debug;

use libfuzzer_sys::fuzz_target;
use quorate_fuzz::input_variants;
use quorate_model::frame::Format;
use quorate_model::message_log::ShardCommand;
use quorate_model::protocol::wire::{self, RaftCommand};
use quorate_model::state::command::Command;

/// A frame compressed with LZ4, which `decode_batch` accepts too. Must match the private constant
/// in `quorate_model::protocol::compression`.
const COMPRESSED_FORMAT: Format = Format::new(*b"QLZ4", 1);

fuzz_target!(|bytes: &[u8]| {
    check::<Command>(bytes);
    check::<ShardCommand>(bytes);
});

fn check<C>(bytes: &[u8])
where
    C: RaftCommand + Debug + PartialEq,
    C::Replies: Debug + PartialEq,
{
    for input in input_variants(C::BATCH, bytes)
        .into_iter()
        .chain(input_variants(COMPRESSED_FORMAT, bytes))
    {
        let decoded = wire::decode_batch::<C>(&input);
        // `check_batch` is a cheaper way to tell whether decoding would succeed.
        assert_eq!(wire::check_batch::<C>(&input).is_ok(), decoded.is_ok());
        if let Ok(batch) = decoded {
            let encoded = wire::encode_batch(&batch);
            assert_eq!(wire::decode_batch::<C>(&encoded).as_ref(), Ok(&batch));
            let compressed = wire::compress_batch(encoded);
            assert_eq!(wire::decode_batch::<C>(&compressed).as_ref(), Ok(&batch));
        }
    }
    for input in input_variants(C::REQUEST, bytes) {
        if let Ok(request) = wire::decode_request::<C>(&input) {
            let round_tripped = wire::decode_request::<C>(&wire::encode_request(&request));
            assert_eq!(round_tripped.as_ref(), Ok(&request));
        }
    }
    for input in input_variants(C::OUTCOME, bytes) {
        if let Ok(outcome) = wire::decode_outcome::<C>(&input) {
            let round_tripped = wire::decode_outcome::<C>(&wire::encode_outcome::<C>(&outcome));
            assert_eq!(round_tripped.as_ref(), Ok(&outcome));
        }
    }
}
