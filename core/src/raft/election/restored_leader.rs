//! Keeps reads linearizable on a leader that restarts and resumes its term.
//!
//! A newly elected leader commits an entry before it serves reads, and so learns the commit index.
//! openraft 0.9 lets a restarted leader continue its old term without such an entry, and the commit
//! index on its disk may be lower than what it acknowledged before the restart. All acknowledged
//! entries are in its log, however, so reads wait until that whole log is applied.

use openraft::storage::RaftLogStorage;
use openraft::{RaftTypeConfig, StorageError};

use crate::raft::read::rounds::ReadIndex;
use crate::raft::types::{ServerMetrics, Vote};

/// The leadership, if any, that this node held according to its store at startup.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RestoredLeadership {
    /// The stored vote (openraft's pair of term and leader), if it made this node the leader. A
    /// vote is `committed` once a quorum has granted it.
    vote: Option<Vote>,
    /// The number of log entries at startup, including purged ones.
    log_len: ReadIndex,
}

impl RestoredLeadership {
    pub(crate) async fn load<C, L>(node: u64, log: &mut L) -> Result<Self, StorageError<u64>>
    where
        C: RaftTypeConfig<NodeId = u64>,
        L: RaftLogStorage<C>,
    {
        let vote = log.read_vote().await?;
        let last_log_id = log.get_log_state().await?.last_log_id;
        Ok(Self {
            vote: vote.filter(|vote| vote.committed && vote.leader_id.voted_for() == Some(node)),
            log_len: last_log_id.map_or(0, |last_log_id| last_log_id.index + 1),
        })
    }

    /// The lower bound to apply to openraft's read index, as a number of applied entries. It is 0
    /// (no bound) unless this node still leads under the restored vote.
    ///
    /// `metrics` must be sampled before openraft is asked for the read index. They may lag and show
    /// a vote older than the restored one. Applying the bound then is harmless: the read only waits
    /// for entries that are in the log anyway.
    pub(crate) fn min_read_index(&self, metrics: &ServerMetrics) -> ReadIndex {
        match self.vote {
            Some(vote) if metrics.vote <= vote => self.log_len,
            _ => 0,
        }
    }
}
