//! Point-in-time status of a Raft replica, as plain values without openraft types.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;

use openraft::ServerState;
use quorate_model::histogram::{Distribution, Histogram};
use quorate_model::ids::{NodeId, Offset};
pub use quorate_model::protocol::control::Role;
use std::ops::Range;

/// The status of one Raft replica, of either kind of group. Indexes are those of its own log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoreMetrics {
    pub node: NodeId,
    pub role: Role,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub last_log: Option<u64>,
    /// The last entry applied to the state machine.
    pub applied: Option<u64>,
    /// The last entry covered by a snapshot.
    pub snapshot: Option<u64>,
    /// The last entry deleted from the log.
    pub purged: Option<u64>,
    /// All voters; during joint consensus, the union of the old and new sets.
    pub voters: BTreeSet<NodeId>,
    pub is_joint: bool,
    pub learners: BTreeSet<NodeId>,
    /// Leader only: time since a quorum last acknowledged it.
    pub millis_since_quorum: Option<u64>,
    /// Leader only: the highest index known to be replicated on each node.
    pub matched: BTreeMap<NodeId, Option<u64>>,
    pub proposals: ProposalMetrics,
}

/// A leader that no quorum has acknowledged for this long has lost its quorum. openraft keeps
/// reporting such a node as leader.
const QUORUM_TIMEOUT_MS: u64 = 2_000;

impl CoreMetrics {
    /// Whether this node is still leader but can no longer commit entries.
    pub fn has_lost_quorum(&self) -> bool {
        let since_quorum_ms = self.millis_since_quorum.unwrap_or_default();
        self.role == Role::Leader && self.voters.len() > 1 && since_quorum_ms > QUORUM_TIMEOUT_MS
    }
}

/// One core's replica of a shard of the message log.
#[derive(Debug, Clone)]
pub struct ShardMetrics {
    pub shard: u8,
    /// Whether this is the object shard, to which `sessions.max_log_bytes` does not apply.
    pub stores_objects: bool,
    pub raft: CoreMetrics,
    /// The offsets that have not been trimmed. Compaction leaves gaps in them.
    pub offsets: Range<Offset>,
    /// Covers the addressed messages among them, which are kept for a grace period.
    pub addressed: Range<Offset>,
    /// The memory that the index by filter takes, with its cache.
    pub index_bytes: u64,
    /// Approximately how many messages the replica stores, and their size on disk.
    pub messages: u64,
    pub bytes: u64,
}

/// The queue length and counters of the proposal path.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProposalMetrics {
    /// Commands that this node has queued but not yet sent to the leader.
    pub waiting_commands: u64,
    /// Commands that this node has sent to the leader since startup.
    pub commands: u64,
    /// Requests that this node has had to send again since startup.
    pub retries: u64,
    /// Entries that this node has written as leader since startup.
    pub entries: u64,
}

/// The latencies of one or more Raft groups on this core, since their replicas started.
#[derive(Debug, Clone, Copy, Default)]
pub struct RaftLatencies {
    /// From submitting an entry to applying it. Only the leader observes this.
    pub commit: Distribution,
    pub fsync: Distribution,
}

/// The totals behind [`ProposalMetrics`].
#[derive(Default)]
pub(crate) struct ProposalCounters {
    pub(crate) commands: AtomicU64,
    pub(crate) retries: AtomicU64,
    pub(crate) entries: AtomicU64,
    pub(crate) commit_latency: Histogram,
}

pub(crate) const fn role_from_state(state: ServerState) -> Role {
    match state {
        ServerState::Learner => Role::Learner,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Leader => Role::Leader,
        ServerState::Shutdown => Role::Stopped,
    }
}

/// Whether a replica could help its group to commit at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The node IDs of the voters. A joint configuration has two sets.
    pub voter_sets: Vec<BTreeSet<u64>>,
    /// The log index of `voter_sets`.
    pub membership_index: Option<u64>,
    pub has_caught_up: bool,
}

/// A Raft group's voters, as its leader sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterHealth {
    pub term: u64,
    /// Two sets while the voters are being changed. A commit needs a majority of each.
    pub voter_sets: Vec<BTreeSet<u64>>,
    /// The leader, and the voters that respond to it and have nearly all of its log.
    pub in_sync: BTreeSet<u64>,
}

impl VoterHealth {
    /// Allows for the entries that are in flight under load.
    pub(crate) const MAX_LAG_ENTRIES: u64 = 128;
}
