//! Receives a Raft snapshot from the leader in chunks, which it validates and writes to the store.
//!
//! A *transfer* starts with a `SnapshotBegin` message, which announces the snapshot's size and
//! digest. Numbered chunks follow, and `finish` ends the transfer.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::{NodeId, Revision, ShardIndex};
use quorate_model::message_log::ShardChunkValidator;
use quorate_model::state::{ChunkValidator, RestoreError};
use quorate_raft_store::{SnapshotStore, SnapshotWriter};

use super::WINDOW_CHUNKS;
use crate::raft::types::{Snapshot, TypeConfig, Vote};
use crate::raft::wire::check;
use crate::raft::wire::message::{Refusal, SnapshotBegin, SnapshotChunk};
use crate::raft::wire::raft::WireVote;

/// Holds at most one transfer. A newer leader's transfer replaces an older leader's. Its futures
/// must run to completion, unless the receiver is dropped with them.
pub(crate) struct SnapshotReceiver {
    store: Arc<SnapshotStore<TypeConfig>>,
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

struct Transfer {
    from: NodeId,
    begin: SnapshotBegin,
    writer: SnapshotWriter<TypeConfig>,
    /// The number and total size of the chunks passed to `writer`.
    next_index: u64,
    bytes: u64,
    /// Chunks that overtook an earlier one, by index. Fewer than `WINDOW_CHUNKS`.
    early_chunks: BTreeMap<u64, Vec<u8>>,
    /// Rejects data that this build cannot restore before openraft commits to installing it.
    validator: Box<dyn ValidateChunks>,
}

/// Validates the chunks of one snapshot as they arrive.
pub(crate) trait ValidateChunks: Send {
    fn validate_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError>;
    /// Checks that the snapshot is complete and returns its last applied Raft index.
    fn validate_end(&self) -> Result<u64, RestoreError>;
}

pub(crate) type ValidatorFactory = fn() -> Box<dyn ValidateChunks>;

pub(crate) fn cluster_state_validator() -> Box<dyn ValidateChunks> {
    Box::<ChunkValidator>::default()
}

impl ValidateChunks for ChunkValidator {
    fn validate_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.push(chunk)
    }

    fn validate_end(&self) -> Result<u64, RestoreError> {
        self.finish().map(Revision::get)
    }
}

impl ValidateChunks for ShardChunkValidator {
    fn validate_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.push(chunk)
    }

    fn validate_end(&self) -> Result<u64, RestoreError> {
        self.finish().map(ShardIndex::get)
    }
}

impl SnapshotReceiver {
    pub(crate) fn new(
        store: Arc<SnapshotStore<TypeConfig>>,
        new_validator: ValidatorFactory,
    ) -> Self {
        Self {
            store,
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
        check::check_snapshot(from, &begin)?;
        match &mut self.current {
            Some(current) if current.begin.vote.term > begin.vote.term => {
                return transfer_error("a transfer from a newer leader is in progress");
            }
            // Resume the same snapshot, whether from the same leader or its successor.
            Some(current) if current.is_same_content(&begin) => {
                current.from = from;
                current.begin = begin;
                return Ok(current.next_index);
            }
            _ => {}
        }
        self.current = Some(Transfer {
            from,
            begin,
            writer: self.store.begin(),
            next_index: 0,
            bytes: 0,
            early_chunks: BTreeMap::new(),
            validator: (self.new_validator)(),
        });
        Ok(0)
    }

    /// Accepts one chunk and returns the index of the first one that is missing. An invalid chunk
    /// ends the transfer.
    pub(crate) async fn receive_chunk(
        &mut self,
        from: NodeId,
        message: SnapshotChunk,
    ) -> Result<u64, Refusal> {
        let current = self.current_transfer(from, message.transfer_id)?;
        let result = current.receive(message.index, message.bytes).await;
        if result.is_err() {
            self.abandon();
        }
        result
    }

    /// Ends the transfer. If the snapshot matches what was announced, returns it with the sender's
    /// vote.
    pub(crate) async fn finish(
        &mut self,
        from: NodeId,
        transfer_id: u64,
    ) -> Result<(Vote, Snapshot), Refusal> {
        self.current_transfer(from, transfer_id)?;
        let complete = self
            .current
            .take_if(|current| current.next_index == current.begin.chunk_count);
        let Some(transfer) = complete else {
            return transfer_error("chunks are missing");
        };
        let begin = transfer.begin;
        let last_index = begin.meta.last_log_id.map(|last| last.index);
        match transfer.validator.validate_end() {
            Err(error) => return transfer_error(&error.to_string()),
            Ok(index) if last_index != Some(index) => {
                return transfer_error("the snapshot's last index differs from the announced one");
            }
            Ok(_) => {}
        }
        let finished = transfer.writer.finish().await;
        let snapshot = finished.map_err(|_| Refusal::Stopped)?;
        if snapshot.digest() != begin.digest {
            return transfer_error("digest mismatch; send the snapshot again");
        }
        let meta = begin.meta.into();
        Ok((begin.vote.into(), Snapshot { meta, snapshot }))
    }

    /// Ends the transfer, if there is one, so that the store can delete its chunks.
    pub(crate) fn abandon(&mut self) {
        self.current = None;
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
    async fn receive(&mut self, index: u64, chunk: Vec<u8>) -> Result<u64, Refusal> {
        // Any other chunk is from a retry or from an earlier attempt.
        if (self.next_index..self.next_index + WINDOW_CHUNKS as u64).contains(&index) {
            self.early_chunks.insert(index, chunk);
        }
        while let Some(chunk) = self.early_chunks.remove(&self.next_index) {
            self.next_index += 1;
            self.bytes += chunk.len() as u64;
            let is_announced =
                self.next_index <= self.begin.chunk_count && self.bytes <= self.begin.total_bytes;
            if !is_announced || chunk.is_empty() {
                return transfer_error("the chunk is empty or exceeds the announced size");
            }
            if let Err(error) = self.validator.validate_chunk(&chunk) {
                return transfer_error(&error.to_string());
            }
            let pushed = self.writer.push(&chunk).await;
            pushed.map_err(|_| Refusal::Stopped)?;
        }
        Ok(self.next_index)
    }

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
