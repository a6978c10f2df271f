//! Works around an openraft crash when a peer responds with a higher *vote*. In openraft, a vote is
//! a term together with the node voted for in that term.
//!
//! In openraft 0.9, a replication task exits when a response carries a higher vote, but the main
//! task learns of that vote only later. If the main task requests a snapshot transfer to the same
//! peer in between, it finds the replication task gone, treats that as a storage error and shuts
//! down. So the replication task is given an error in place of such a response, and keeps running
//! until the main task stops it. The vote reaches the main task in a synthetic AppendEntries
//! request instead.

use std::sync::Arc;

use openraft::CommittedLeaderId;
use openraft::raft::AppendEntriesRequest;
use quorate_model::ids::NodeId;
use tokio::sync::watch;

use crate::raft::group::Group;
use crate::raft::types::{LogId, Vote};

/// A `prev_log_id` that matches no log. openraft adopts an append's vote before it checks the log,
/// so it takes the vote and then rejects the append. The rejection matters: the vote may be that of
/// a candidate that never wins, and nothing must count as accepted from such a node.
fn unmatchable_log_id(vote: Vote) -> LogId {
    LogId::new(
        CommittedLeaderId::new(vote.leader_id.term, 0),
        u64::MAX >> 1,
    )
}

/// Makes this node's openraft instance for the Raft `group` adopt `vote` without changing its log.
pub(crate) async fn inject_vote(group: &Group, vote: Vote) {
    let request = AppendEntriesRequest {
        vote,
        prev_log_id: Some(unmatchable_log_id(vote)),
        entries: Vec::new(),
        leader_commit: None,
    };
    // Fails only if openraft has stopped. A separate task watches for that and reports it.
    let _ = group.raft.append_entries(request).await;
}

/// The highest vote seen in any response. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct HigherVotes(Arc<watch::Sender<Option<Vote>>>);

/// The error that openraft receives in place of a response with a higher vote.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("node {node} has seen a higher vote")]
pub(crate) struct HigherVoteSeen {
    node: NodeId,
}

impl HigherVotes {
    /// Records that node `from` responded with `vote`, and returns the error to give openraft
    /// instead.
    pub(crate) fn report(&self, from: NodeId, vote: Vote) -> HigherVoteSeen {
        self.0.send_if_modified(|latest| {
            let is_higher = latest.is_none_or(|latest| vote > latest);
            if is_higher {
                *latest = Some(vote);
            }
            is_higher
        });
        HigherVoteSeen { node: from }
    }

    /// Injects each reported vote that is higher than this node's own, until the node stops.
    pub(crate) async fn run(self, group: Arc<Group>) {
        let mut votes = self.0.subscribe();
        let mut stop = group.watch_stop();
        loop {
            let latest = *votes.borrow_and_update();
            if let Some(vote) = latest
                && vote > group.raft.server_metrics().borrow().vote
            {
                inject_vote(&group, vote).await;
            }
            tokio::select! {
                biased;
                () = stop.stopped() => return,
                // Cannot fail: `self` owns the sender.
                _ = votes.changed() => {}
            }
        }
    }
}
