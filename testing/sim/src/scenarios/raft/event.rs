//! The observations of the Raft scenario.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

use quorate_checkers::linearizable::claims::Ownership;
use quorate_core::CoreMetrics;
use quorate_model::ids::NodeId;
use quorate_model::state::change::Change;
use quorate_model::state::reply::{Replies, RequestOutcome};

use crate::engine::event::{self, HostEvent};
use crate::scenarios::raft::history::{Action, OperationId, Outcome};

pub type Event = event::Event<Observation>;

#[derive(Debug, Clone, Hash)]
pub enum Observation {
    Host(HostEvent),
    /// A process started on the node. `incarnation` counts the node's starts.
    Started {
        incarnation: u64,
    },
    /// The core finished starting and now takes part in Raft.
    Ready,
    /// The core stopped itself after a fatal error.
    Stopped {
        error: String,
    },
    /// The disk returned an error to the process.
    DiskFailed {
        error: String,
    },
    /// The process wrote to or synced a disk that had already returned an error.
    FailedDiskUsed {
        operation: &'static str,
    },
    /// The node attempted a membership change.
    Fault {
        description: String,
    },
    Applied(StateSummary),
    Restored(StateSummary),
    /// The node considers itself the leader of `term`.
    BecameLeader {
        term: u64,
    },
    /// The node has a newer snapshot, either built locally or received from the leader.
    NewSnapshot {
        revision: u64,
    },
    /// The node, as leader, completed a membership change.
    MembersChanged {
        before: Members,
        after: Members,
    },
    /// A client started an operation.
    Invoked {
        id: OperationId,
        action: Action,
    },
    Completed {
        id: OperationId,
        outcome: Outcome,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Members {
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
}

/// Summary of one node's replicated state after it applied an entry or restored a snapshot.
#[derive(Debug, Clone)]
pub struct StateSummary {
    pub revision: u64,
    /// Running hash of all entries applied so far.
    pub chain_hash: u128,
    pub state_digest: u128,
    /// Hash of the view.
    pub view_digest: u128,
    /// The changes that the entry made; empty after a restore.
    pub changes: Vec<Change>,
    /// The outcome of each request in the entry; empty after a restore.
    pub outcomes: Vec<RequestOutcome>,
    /// For each MQTT client that the workload uses, its number and the node, if any, that owns its
    /// client ID.
    pub owners: Vec<(u32, Option<Ownership>)>,
}

impl From<HostEvent> for Observation {
    fn from(event: HostEvent) -> Self {
        Self::Host(event)
    }
}

impl Observation {
    pub(super) fn describe(&self) -> Option<String> {
        Some(match self {
            Self::Host(event) => event.to_string(),
            Self::Started { incarnation } => format!("starts as incarnation {incarnation}"),
            Self::Stopped { error } => format!("stops: {error}"),
            Self::Fault { description } => description.clone(),
            Self::DiskFailed { error } => format!("gets a disk error: {error}"),
            Self::FailedDiskUsed { operation } => {
                format!("attempts to {operation} after its disk failed")
            }
            Self::BecameLeader { term } => format!("becomes leader of term {term}"),
            Self::NewSnapshot { revision } => format!("has a snapshot of revision {revision}"),
            Self::Restored(summary) => {
                format!("restores a snapshot of revision {}", summary.revision)
            }
            Self::Ready
            | Self::MembersChanged { .. }
            | Self::Applied(_)
            | Self::Invoked { .. }
            | Self::Completed { .. } => return None,
        })
    }
}

impl StateSummary {
    /// Replies to retried requests, which had already taken effect at an earlier revision.
    pub fn deduplicated_replies(&self) -> impl Iterator<Item = &Replies> {
        // Flattening skips the requests that were rejected.
        let accepted = self.outcomes.iter().flatten();
        accepted.filter(|replies| replies.revision.get() != self.revision)
    }
}

impl Members {
    pub fn from_metrics(metrics: &CoreMetrics) -> Self {
        Self {
            voters: metrics.voters.clone(),
            learners: metrics.learners.clone(),
        }
    }

    pub fn contains(&self, node: &NodeId) -> bool {
        self.voters.contains(node) || self.learners.contains(node)
    }
}

/// Omits `changes` and `outcomes`, which the digests already cover.
impl Hash for StateSummary {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.revision.hash(hasher);
        self.chain_hash.hash(hasher);
        self.state_digest.hash(hasher);
        self.view_digest.hash(hasher);
        self.owners.hash(hasher);
    }
}
