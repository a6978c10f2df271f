//! Why a round of retention ended early.

use quorate_model::protocol::feed::FeedRefusal;
use tokio::time::error::Elapsed;

use crate::message_log::index::IndexError;
use crate::raft::propose::proposer::ProposeError;
use crate::raft::read::reader::ReadError;

/// The next round tries again, if this core is still the leader.
#[derive(Debug, thiserror::Error)]
pub(super) enum RetentionError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error(transparent)]
    Query(#[from] FeedRefusal),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("a command was not committed in time")]
    CommitTimeout(#[from] Elapsed),
    #[error("this core is no longer the leader")]
    NotLeader,
}
