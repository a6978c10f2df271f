//! Prevents split votes, which would double the time of an election.
//!
//! Two followers whose election timeouts expire within a round trip of each other would grant each
//! other's pre-vote, and then each vote for itself. Instead, a node backs one candidate at a time,
//! and switches only to a better one. Withholding a pre-vote is always safe.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::NodeId;
use tokio::time::Instant;

use crate::raft::types::LogId;

/// How long a candidate is backed: enough to become known through its vote requests.
const BACKING: Duration = Duration::from_millis(100);

/// Ordered so that the better candidate is the greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Candidate {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) node: NodeId,
}

/// The candidate that this node backs in one Raft group, and since when. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct TieBreak(Arc<Mutex<Option<(Candidate, Instant)>>>);

#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("another node is already campaigning")]
pub(crate) struct OtherCandidate;

impl TieBreak {
    /// Backs this node itself, unless it has just granted another node's pre-vote.
    pub(crate) fn campaign(&self, local: Candidate) -> Result<(), OtherCandidate> {
        let is_backed = self.back_unless(local, |backed| backed.node != local.node);
        is_backed.then_some(()).ok_or(OtherCandidate)
    }

    /// Whether to pass on a pre-vote that Raft has granted to `candidate`.
    pub(crate) fn grant(&self, candidate: Candidate) -> bool {
        self.back_unless(candidate, |backed| backed > candidate)
    }

    fn back_unless(&self, candidate: Candidate, prevails: impl Fn(Candidate) -> bool) -> bool {
        let mut backed = self.0.lock();
        let now = Instant::now();
        if backed.is_some_and(|(backed, since)| now < since + BACKING && prevails(backed)) {
            return false;
        }
        *backed = Some((candidate, now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(node: u64) -> Candidate {
        Candidate {
            last_log_id: None,
            node: NodeId::new(node),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_of_two_simultaneous_candidates_gets_a_pre_vote() {
        let first = TieBreak::default();
        let second = TieBreak::default();
        assert!(first.campaign(candidate(1)).is_ok());
        assert!(second.campaign(candidate(2)).is_ok());
        assert!(first.grant(candidate(2)));
        assert!(!second.grant(candidate(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_has_granted_a_pre_vote_briefly_refrains_from_campaigning() {
        let node = TieBreak::default();
        assert!(node.grant(candidate(1)));
        assert!(node.campaign(candidate(2)).is_err());
        tokio::time::advance(BACKING).await;
        assert!(node.campaign(candidate(2)).is_ok());
    }
}
