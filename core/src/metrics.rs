//! What one core can say about itself, as plain values.

use std::collections::{BTreeMap, BTreeSet};

use openraft::ServerState;
use quorate_model::ids::{NodeId, Revision};
pub use quorate_model::protocol::control::Role;

/// A momentary view. Indexes of log entries are revisions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoreMetrics {
    pub node: NodeId,
    pub role: Role,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub last_log: Option<Revision>,
    pub applied: Option<Revision>,
    pub snapshot: Option<Revision>,
    pub purged: Option<Revision>,
    /// All voters, in the midst of a change of both the old and the new set.
    pub voters: BTreeSet<NodeId>,
    /// In the midst of a change of voters.
    pub is_joint: bool,
    pub learners: BTreeSet<NodeId>,
    /// On a leader, how long ago a majority last answered it.
    pub millis_since_quorum: Option<u64>,
    /// On a leader, what each other core is known to hold.
    pub matched: BTreeMap<NodeId, Option<Revision>>,
    pub proposals: ProposalMetrics,
    pub store: StoreMetrics,
}

/// A leader whose majority has been silent for so long has lost it. openraft 0.9 lets it
/// lead on all the same.
pub(crate) const MAJORITY_SILENT_MS: u64 = 2_000;

impl CoreMetrics {
    /// It leads and can decide nothing.
    pub fn has_lost_majority(&self) -> bool {
        let silent_for = self.millis_since_quorum.unwrap_or_default();
        self.role == Role::Leader && self.voters.len() > 1 && silent_for > MAJORITY_SILENT_MS
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProposalMetrics {
    /// Commands waiting in this node's proposer.
    pub waiting_commands: u64,
    /// Requests waiting in this node's intake.
    pub waiting_requests: u64,
    /// Since the start: what this node asked for, and how often again.
    pub requests: u64,
    pub commands: u64,
    pub retries: u64,
    /// Since the start: what this node wrote as the leader.
    pub entries: u64,
    pub entry_bytes: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreMetrics {
    pub log_bytes_since_snapshot: u64,
    pub log_entries_since_snapshot: u64,
    pub snapshot_bytes: u64,
}

pub(crate) const fn role_of(state: ServerState) -> Role {
    match state {
        ServerState::Learner => Role::Learner,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Leader => Role::Leader,
        ServerState::Shutdown => Role::Stopped,
    }
}
