//! Encodes requests, batches and request outcomes as frames, and enforces size limits when decoding
//! them.

use crate::frame::{self, Format, FrameError};
use crate::ids::{Origin, Sequence};
use crate::limits::{MAX_ENTRY_BYTES, MAX_REQUESTS};
use crate::protocol::compression;
use crate::state::command::{Batch, Command, Request};
use crate::state::reply::RequestOutcome;

const BATCH: Format = Format::new(*b"QBAT", 1);
const REQUEST: Format = Format::new(*b"QREQ", 1);
const OUTCOME: Format = Format::new(*b"QOUT", 1);

pub fn encode_batch(batch: &Batch) -> Vec<u8> {
    frame::encode(BATCH, batch)
}

/// Compresses an encoded batch, unless it is short or would shrink by less than an eighth.
pub fn compress_batch(encoded: Vec<u8>) -> Vec<u8> {
    compression::compress(encoded)
}

/// Decodes a batch, whether or not it is compressed.
pub fn decode_batch(bytes: &[u8]) -> Result<Batch, FrameError> {
    frame::check_size(BATCH, bytes, MAX_ENTRY_BYTES)?;
    let bytes = compression::decompress(bytes, MAX_ENTRY_BYTES)?;
    let batch: Batch = frame::decode(BATCH, &bytes)?;
    check_request_count(batch.requests.len())?;
    Ok(batch)
}

/// Checks whether [`decode_batch`] would succeed, at less than half the cost.
pub fn check_batch(bytes: &[u8]) -> Result<(), FrameError> {
    frame::check_size(BATCH, bytes, MAX_ENTRY_BYTES)?;
    let bytes = compression::decompress(bytes, MAX_ENTRY_BYTES)?;
    let request_count =
        frame::with_archived::<Batch, _>(BATCH, &bytes, |batch| batch.requests.len())?;
    check_request_count(request_count)
}

fn check_request_count(request_count: usize) -> Result<(), FrameError> {
    if request_count > MAX_REQUESTS {
        let detail = format!("more than {MAX_REQUESTS} requests in one entry");
        return Err(BATCH.malformed(&detail));
    }
    Ok(())
}

pub fn encode_request(request: &Request) -> Vec<u8> {
    frame::encode(REQUEST, request)
}

pub fn decode_request(bytes: &[u8]) -> Result<Request, FrameError> {
    frame::check_size(REQUEST, bytes, MAX_ENTRY_BYTES)?;
    frame::decode(REQUEST, bytes)
}

pub fn encode_outcome(outcome: &RequestOutcome) -> Vec<u8> {
    frame::encode(OUTCOME, outcome)
}

/// Applies no size limit. Outcomes come from the leader and hold one reply per command of a request
/// that was itself within the limits.
pub fn decode_outcome(bytes: &[u8]) -> Result<RequestOutcome, FrameError> {
    frame::decode(OUTCOME, bytes)
}

/// Numbers this node's requests to one Raft group, starting over for each incarnation.
#[derive(Debug, Default)]
pub struct Sequencer {
    origin: Option<Origin>,
    last_sequence: Sequence,
}

impl Sequencer {
    pub fn encode_next(&mut self, origin: Origin, commands: Vec<Command>) -> Vec<u8> {
        if self.origin.replace(origin) != Some(origin) {
            self.last_sequence = Sequence::default();
        }
        self.last_sequence = self.last_sequence.next();
        encode_request(&Request {
            origin,
            sequence: self.last_sequence,
            commands,
        })
    }
}
