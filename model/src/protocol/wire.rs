//! Encodes requests, batches and request outcomes as frames, and enforces size limits when decoding
//! them.

use crate::frame::{self, Encodable, Format, FrameError};
use crate::ids::{Origin, Sequence};
use crate::limits::{MAX_ENTRY_BYTES, MAX_REQUESTS};
use crate::protocol::compression;
use crate::state::command::{Batch, Command, Request};
use crate::state::reply::{Replies, RequestOutcome};

/// The command type of one kind of Raft group: [`Command`] for the metadata group, and
/// `ShardCommand` for a shard of the message log.
///
/// Each has frame kinds of its own, so a group cannot decode what was meant for the other.
pub trait RaftCommand: Encodable + Clone + Send + Sync + 'static {
    /// The replies to the commands of one request.
    type Replies: Encodable + Clone + Send + Sync + 'static;

    const BATCH: Format;
    const REQUEST: Format;
    const OUTCOME: Format;

    /// Whether the command holds the key of a node, a join token or a certificate authority.
    fn holds_key(&self) -> bool {
        false
    }
}

impl RaftCommand for Command {
    type Replies = Replies;

    const BATCH: Format = Format::new(*b"QBAT", 1);
    const REQUEST: Format = Format::new(*b"QREQ", 1);
    const OUTCOME: Format = Format::new(*b"QOUT", 1);

    fn holds_key(&self) -> bool {
        matches!(
            self,
            Self::Form { .. }
                | Self::AddMember { .. }
                | Self::ReplaceMember { .. }
                | Self::CreateToken { .. }
                | Self::AddAuthority { .. }
        )
    }
}

pub fn encode_batch<C: RaftCommand>(batch: &Batch<C>) -> Vec<u8> {
    frame::encode(C::BATCH, batch)
}

/// Turns `encoded`, the encoding of `batch`, into a Raft entry without spare capacity.
///
/// An entry that holds a key is not compressed, so that its size does not depend on the key. Keys
/// are random even in the simulator, where one byte more in a packet changes the rest of the run.
pub fn finish_entry<C: RaftCommand>(batch: &Batch<C>, mut encoded: Vec<u8>) -> Vec<u8> {
    let mut commands = batch.requests.iter().flat_map(|request| &request.commands);
    if commands.any(C::holds_key) {
        encoded.shrink_to_fit();
        return encoded;
    }
    compress_batch(encoded)
}

/// Compresses an encoded batch, unless it is short or would shrink by less than an eighth.
///
/// The result has no spare capacity, because the Raft log's cache is bounded by the lengths of its
/// entries.
pub fn compress_batch(encoded: Vec<u8>) -> Vec<u8> {
    let mut entry = compression::compress(encoded);
    entry.shrink_to_fit();
    entry
}

/// Decodes a batch, whether or not it is compressed.
pub fn decode_batch<C: RaftCommand>(bytes: &[u8]) -> Result<Batch<C>, FrameError> {
    frame::check_size(C::BATCH, bytes, MAX_ENTRY_BYTES)?;
    let bytes = compression::decompress(bytes, MAX_ENTRY_BYTES)?;
    let batch: Batch<C> = frame::decode(C::BATCH, &bytes)?;
    check_request_count::<C>(batch.requests.len())?;
    Ok(batch)
}

/// Checks whether [`decode_batch`] would succeed, at less than half the cost.
pub fn check_batch<C: RaftCommand>(bytes: &[u8]) -> Result<(), FrameError> {
    frame::check_size(C::BATCH, bytes, MAX_ENTRY_BYTES)?;
    let bytes = compression::decompress(bytes, MAX_ENTRY_BYTES)?;
    let request_count =
        frame::with_archived::<Batch<C>, _>(C::BATCH, &bytes, |batch| batch.requests.len())?;
    check_request_count::<C>(request_count)
}

fn check_request_count<C: RaftCommand>(request_count: usize) -> Result<(), FrameError> {
    if request_count > MAX_REQUESTS {
        let detail = format!("more than {MAX_REQUESTS} requests in one entry");
        return Err(C::BATCH.malformed(&detail));
    }
    Ok(())
}

pub fn encode_request<C: RaftCommand>(request: &Request<C>) -> Vec<u8> {
    frame::encode(C::REQUEST, request)
}

pub fn decode_request<C: RaftCommand>(bytes: &[u8]) -> Result<Request<C>, FrameError> {
    frame::check_size(C::REQUEST, bytes, MAX_ENTRY_BYTES)?;
    frame::decode(C::REQUEST, bytes)
}

pub fn encode_outcome<C: RaftCommand>(outcome: &RequestOutcome<C::Replies>) -> Vec<u8> {
    frame::encode(C::OUTCOME, outcome)
}

/// Applies no size limit. Outcomes come from the leader and hold one reply per command of a request
/// that was itself within the limits.
pub fn decode_outcome<C: RaftCommand>(
    bytes: &[u8],
) -> Result<RequestOutcome<C::Replies>, FrameError> {
    frame::decode(C::OUTCOME, bytes)
}

/// Numbers this node's requests to one Raft group, starting over for each incarnation.
#[derive(Debug, Default)]
pub struct Sequencer {
    origin: Option<Origin>,
    last_sequence: Sequence,
}

impl Sequencer {
    pub fn encode_next<C: RaftCommand>(&mut self, origin: Origin, commands: Vec<C>) -> Vec<u8> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::token::{TOKEN_KEY_BYTES, TokenRole};
    use crate::ids::{Incarnation, NodeId, Origin, Sequence, Timestamp, TokenId};

    fn entry_bytes(last: Command) -> usize {
        let mut commands = vec![Command::Barrier; 100];
        commands.push(last);
        let request = Request {
            origin: Origin {
                node: NodeId::new(1),
                incarnation: Incarnation::new(1),
            },
            sequence: Sequence::new(1),
            commands,
        };
        let batch = Batch {
            time: Timestamp::new(1),
            requests: vec![request],
        };
        finish_entry(&batch, encode_batch(&batch)).len()
    }

    #[test]
    fn size_of_an_entry_does_not_depend_on_a_key() {
        let token = |key| Command::CreateToken {
            id: TokenId::new(1),
            role: TokenRole::Core,
            key,
            lifetime_ms: 1,
        };
        let uniform = entry_bytes(token([0; TOKEN_KEY_BYTES]));
        let varied = entry_bytes(token(std::array::from_fn(|index| index as u8)));
        assert_eq!(uniform, varied);
        assert!(entry_bytes(Command::Barrier) < uniform / 2);
    }
}
