//! Receives a Raft snapshot from the leader in chunks and validates it before openraft installs it.
//!
//! A *transfer* starts with a `SnapshotBegin` message, which announces the snapshot's size and
//! digest. Numbered chunks follow, and `finish` ends the transfer.

use bytes::Bytes;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::ShardChunkValidator;
use quorate_model::state::{ChunkValidator, RestoreError};
use quorate_raft_store::SnapshotFile;

use crate::raft::types::{SnapshotMeta, Vote};
use crate::raft::wire::check;
use crate::raft::wire::message::{Refusal, SnapshotBegin, SnapshotChunk};
use crate::raft::wire::raft::WireVote;

/// Holds at most one transfer, whose size is announced in advance and bounded. A newer leader's
/// transfer replaces an older leader's.
pub(crate) struct SnapshotReceiver {
    max_bytes: u64,
    new_validator: ValidatorFactory,
    current: Option<Transfer>,
    last_installed: Option<InstalledTransfer>,
}

/// The most recently installed transfer, remembered in case the sender missed the response.
#[derive(Debug)]
struct InstalledTransfer {
    from: NodeId,
    transfer_id: u64,
    /// This node's Raft vote, as sent in the response.
    vote: WireVote,
}

/// A complete snapshot that passed validation.
#[derive(Debug)]
pub(crate) struct ReceivedSnapshot {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    pub(crate) file: SnapshotFile,
}

struct Transfer {
    from: NodeId,
    begin: SnapshotBegin,
    chunks: Vec<Bytes>,
    bytes: u64,
    /// Rejects data that this build cannot restore before openraft commits to installing it.
    validator: Box<dyn ValidateChunks>,
}

/// Validates the chunks of one snapshot as they arrive.
pub(crate) trait ValidateChunks: Send {
    fn validate_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError>;
    /// Checks that the snapshot is complete and returns its last applied Raft index.
    fn validate_end(&self) -> Result<Revision, RestoreError>;
}

pub(crate) type ValidatorFactory = fn() -> Box<dyn ValidateChunks>;

pub(crate) fn cluster_state_validator() -> Box<dyn ValidateChunks> {
    Box::<ChunkValidator>::default()
}

impl ValidateChunks for ChunkValidator {
    fn validate_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.push(chunk)
    }

    fn validate_end(&self) -> Result<Revision, RestoreError> {
        self.finish()
    }
}

impl ValidateChunks for ShardChunkValidator {
    fn validate_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.push(chunk)
    }

    fn validate_end(&self) -> Result<Revision, RestoreError> {
        self.finish()
    }
}

impl SnapshotReceiver {
    pub(crate) fn new(max_bytes: u64, new_validator: ValidatorFactory) -> Self {
        Self {
            max_bytes,
            new_validator,
            current: None,
            last_installed: None,
        }
    }

    /// If this transfer was already installed, returns the vote that was sent in response.
    pub(crate) fn installed_vote(&self, from: NodeId, transfer_id: u64) -> Option<WireVote> {
        let installed = self.last_installed.as_ref();
        let matching = installed
            .filter(|installed| installed.from == from && installed.transfer_id == transfer_id);
        matching.map(|installed| installed.vote)
    }

    pub(crate) fn record_installed(&mut self, from: NodeId, transfer_id: u64, vote: WireVote) {
        self.last_installed = Some(InstalledTransfer {
            from,
            transfer_id,
            vote,
        });
    }

    /// Starts or resumes a transfer and returns the index of the next chunk to send.
    pub(crate) fn begin(&mut self, from: NodeId, begin: SnapshotBegin) -> Result<u64, Refusal> {
        check::check_snapshot(from, &begin, self.max_bytes)?;
        match &mut self.current {
            Some(current) if current.begin.vote.term > begin.vote.term => {
                return transfer_error("a transfer from a newer leader is in progress");
            }
            // Resume the same snapshot, whether from the same leader or its successor.
            Some(current) if current.is_same_content(&begin) => {
                current.from = from;
                current.begin = begin;
                return Ok(current.chunks.len() as u64);
            }
            _ => {}
        }
        self.current = Some(Transfer {
            from,
            begin,
            chunks: Vec::new(),
            bytes: 0,
            validator: (self.new_validator)(),
        });
        Ok(0)
    }

    /// Stores one chunk and returns the index of the next chunk to send.
    pub(crate) fn receive_chunk(
        &mut self,
        from: NodeId,
        message: SnapshotChunk,
    ) -> Result<u64, Refusal> {
        let current = self.current_transfer(from, message.transfer_id)?;
        let next_index = current.chunks.len() as u64;
        if message.index != next_index {
            // Probably a retried chunk. Ignore it, and tell the sender which one is expected.
            return Ok(next_index);
        }
        let bytes = current.bytes + message.bytes.len() as u64;
        let is_within_announced =
            next_index < current.begin.chunk_count && bytes <= current.begin.total_bytes;
        if !is_within_announced || message.bytes.is_empty() {
            self.current = None;
            return transfer_error("the chunk is empty or exceeds the announced size");
        }
        if let Err(error) = current.validator.validate_chunk(&message.bytes) {
            self.current = None;
            return transfer_error(&error.to_string());
        }
        current.bytes = bytes;
        current.chunks.push(Bytes::from(message.bytes));
        Ok(next_index + 1)
    }

    /// Ends the transfer and returns the snapshot if it matches what was announced.
    pub(crate) fn finish(
        &mut self,
        from: NodeId,
        transfer_id: u64,
    ) -> Result<ReceivedSnapshot, Refusal> {
        let current = self.current_transfer(from, transfer_id)?;
        if current.chunks.len() as u64 != current.begin.chunk_count {
            return transfer_error("chunks are missing");
        }
        let validation = current.validator.validate_end();
        let begin = current.begin.clone();
        let chunks = std::mem::take(&mut current.chunks);
        self.current = None;
        match validation {
            Err(error) => return transfer_error(&error.to_string()),
            Ok(revision)
                if begin.meta.last_log_id.map(|last| last.index) != Some(revision.get()) =>
            {
                return transfer_error("the snapshot's revision differs from the announced one");
            }
            Ok(_) => {}
        }
        let file = SnapshotFile::with_digest(chunks, begin.digest);
        if !file.verify().unwrap_or(false) {
            return transfer_error("digest mismatch; send the snapshot again");
        }
        Ok(ReceivedSnapshot {
            vote: begin.vote.into(),
            meta: begin.meta.into(),
            file,
        })
    }

    fn current_transfer(
        &mut self,
        from: NodeId,
        transfer_id: u64,
    ) -> Result<&mut Transfer, Refusal> {
        match &mut self.current {
            Some(current) if current.from == from && current.begin.transfer_id == transfer_id => {
                Ok(current)
            }
            _ => transfer_error("unknown transfer ID; restart the transfer"),
        }
    }
}

impl Transfer {
    fn is_same_content(&self, begin: &SnapshotBegin) -> bool {
        let current = &self.begin;
        current.transfer_id == begin.transfer_id
            && current.digest == begin.digest
            && current.total_bytes == begin.total_bytes
            && current.chunk_count == begin.chunk_count
            && current.meta == begin.meta
    }
}

fn transfer_error<T>(detail: &str) -> Result<T, Refusal> {
    Err(Refusal::SnapshotTransfer {
        detail: detail.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use quorate_model::protocol::frame::{self, Format};
    use quorate_model::state::ClusterState;

    use super::*;
    use crate::raft::wire::raft::{WireLogId, WireMembership, WireSnapshotMeta};

    const LEADER: NodeId = NodeId::new(7);
    const MAX_SNAPSHOT_BYTES: u64 = 10_000;

    /// Encodes an empty state at `revision` as two chunks: a header and an end marker.
    fn snapshot_chunks(revision: u64) -> Vec<Bytes> {
        let mut state = ClusterState::new(0);
        state.skip(Revision::new(revision));
        let mut encoder = state.snapshot();
        std::iter::from_fn(|| encoder.next_chunk())
            .map(Bytes::from)
            .collect()
    }

    fn begin_message(chunks: &[Bytes], term: u64) -> SnapshotBegin {
        let file = SnapshotFile::from_chunks(chunks.to_vec());
        SnapshotBegin {
            transfer_id: 1,
            vote: WireVote {
                term,
                voted_for: LEADER.get(),
                committed: true,
            },
            meta: WireSnapshotMeta {
                last_log_id: Some(WireLogId { term, index: 9 }),
                membership_log_id: None,
                membership: WireMembership {
                    configs: vec![vec![7]],
                    nodes: vec![7],
                },
            },
            chunk_count: chunks.len() as u64,
            total_bytes: file.total_bytes(),
            digest: file.digest(),
        }
    }

    fn chunk(index: u64, bytes: &[u8]) -> SnapshotChunk {
        let bytes = bytes.to_vec();
        SnapshotChunk {
            transfer_id: 1,
            index,
            bytes,
        }
    }

    #[test]
    fn transfer_survives_duplicate_chunk_and_resumes() {
        let mut receiver = SnapshotReceiver::new(MAX_SNAPSHOT_BYTES, cluster_state_validator);
        let chunks = snapshot_chunks(9);
        let announced = begin_message(&chunks, 3);
        assert_eq!(receiver.begin(LEADER, announced.clone()), Ok(0));
        assert_eq!(receiver.receive_chunk(LEADER, chunk(0, &chunks[0])), Ok(1));
        assert_eq!(receiver.receive_chunk(LEADER, chunk(0, &chunks[0])), Ok(1));
        assert!(receiver.finish(LEADER, 1).is_err());
        assert_eq!(receiver.begin(LEADER, announced.clone()), Ok(1));
        assert_eq!(receiver.receive_chunk(LEADER, chunk(1, &chunks[1])), Ok(2));
        let received = receiver.finish(LEADER, 1).unwrap();
        assert_eq!(received.file.total_bytes(), announced.total_bytes);
    }

    #[test]
    fn installed_transfer_is_remembered_for_retries() {
        let mut receiver = SnapshotReceiver::new(MAX_SNAPSHOT_BYTES, cluster_state_validator);
        let vote = begin_message(&snapshot_chunks(9), 3).vote;
        assert_eq!(receiver.installed_vote(LEADER, 1), None);
        receiver.record_installed(LEADER, 1, vote);
        assert_eq!(receiver.installed_vote(LEADER, 1), Some(vote));
        assert_eq!(receiver.installed_vote(LEADER, 2), None);
        assert_eq!(receiver.installed_vote(NodeId::new(8), 1), None);
    }

    #[test]
    fn rejects_oversized_unannounced_or_stale_transfers() {
        let chunks = snapshot_chunks(9);
        let bytes = begin_message(&chunks, 3).total_bytes;
        let limit = bytes - 1;
        let mut receiver = SnapshotReceiver::new(limit, cluster_state_validator);
        assert_eq!(
            receiver.begin(LEADER, begin_message(&chunks, 3)),
            Err(Refusal::TooLarge { bytes, limit })
        );
        let mut receiver = SnapshotReceiver::new(MAX_SNAPSHOT_BYTES, cluster_state_validator);
        let other_node = NodeId::new(8);
        let from_other_node = receiver.begin(other_node, begin_message(&chunks, 3));
        assert!(from_other_node.is_err());
        assert_eq!(receiver.begin(LEADER, begin_message(&chunks, 3)), Ok(0));
        let from_other_node = receiver.receive_chunk(other_node, chunk(0, &chunks[0]));
        assert!(from_other_node.is_err());
        let announces_one_chunk = begin_message(&chunks[..1], 3);
        assert_eq!(receiver.begin(LEADER, announces_one_chunk), Ok(0));
        assert_eq!(receiver.receive_chunk(LEADER, chunk(0, &chunks[0])), Ok(1));
        let unannounced = receiver.receive_chunk(LEADER, chunk(1, &chunks[1]));
        assert!(unannounced.is_err());
        assert_eq!(receiver.begin(LEADER, begin_message(&chunks, 3)), Ok(0));
        assert!(receiver.begin(LEADER, begin_message(&chunks, 2)).is_err());
    }

    #[test]
    fn rejects_snapshots_that_cannot_be_restored() {
        // `begin_message` always announces revision 9.
        let valid = snapshot_chunks(9);
        let mut newer_version = valid.clone();
        // A header in version 2 of the snapshot format, which this build does not know.
        newer_version[0] = Bytes::from(frame::encode_raw(Format::new(*b"QSNP", 2), b"unknown"));
        let other_revision = snapshot_chunks(8);
        let duplicate_header = vec![valid[0].clone(), valid[0].clone()];
        let truncated = vec![valid[0].clone()];
        for (chunks, expected_error) in [
            (newer_version, "version"),
            (other_revision, "revision differs"),
            (duplicate_header, "is out of order"),
            (truncated, "ends before its last chunk"),
        ] {
            let refusal = receive(&chunks).unwrap_err();
            assert!(refusal.to_string().contains(expected_error), "{refusal}");
        }
        assert!(receive(&valid).is_ok());
    }

    fn receive(chunks: &[Bytes]) -> Result<(), Refusal> {
        let mut receiver = SnapshotReceiver::new(MAX_SNAPSHOT_BYTES, cluster_state_validator);
        receiver.begin(LEADER, begin_message(chunks, 3))?;
        for (index, bytes) in chunks.iter().enumerate() {
            receiver.receive_chunk(LEADER, chunk(index as u64, bytes))?;
        }
        receiver.finish(LEADER, 1).map(drop)
    }
}
