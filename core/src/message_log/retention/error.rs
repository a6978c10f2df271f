//! Why a round of retention ended early.

use quorate_raft_store::StoreError;
use tokio::time::error::Elapsed;

use crate::raft::propose::proposer::ProposeError;
use crate::raft::read::reader::ReadError;

/// The next round tries again, if this core still leads the shard.
#[derive(Debug, thiserror::Error)]
pub(super) enum RetentionError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("a command was not committed in time")]
    CommitTimeout(#[from] Elapsed),
    #[error("this core no longer leads the shard")]
    NotLeader,
}
