//! Leases: the permission of a node to serve clients, which a majority of the voters *supports*.
//!
//! See `docs/design/liveness.md` for the protocol and its invariants.

use std::collections::BTreeSet;
use std::time::Duration;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{NodeId, Origin, Revision};

/// Bounds the time for which a node's own setting can make the cluster wait for it.
pub const MAX_LEASE_MS: u32 = 12_000;

/// The lease of a member's current incarnation, as the cluster state records it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Lease {
    /// The revision of the entry that began the lease, or the incarnation if it has had none.
    pub id: Revision,
    /// How long the node may serve after it has sent a renewal. 0 until it acquires a lease.
    pub duration_ms: u32,
    /// A majority has withdrawn its support, so the node is fenced until it acquires a new lease.
    pub is_suspended: bool,
}

impl Lease {
    pub const fn duration(self) -> Duration {
        Duration::from_millis(self.duration_ms as u64)
    }

    pub const fn is_renewable(self) -> bool {
        self.duration_ms > 0 && !self.is_suspended
    }
}

/// The evidence that a lease has run out and cannot be renewed.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Suspension {
    pub node: NodeId,
    pub lease: Revision,
    /// The cores that have withdrawn their support, including the proposer.
    pub witnesses: Vec<Origin>,
    /// A revision that the proposer had applied before it withdrew its own.
    pub decided_at: Revision,
}

/// Whether `includes` holds for more than half of the `voters`.
pub fn is_majority(voters: &BTreeSet<NodeId>, includes: impl Fn(NodeId) -> bool) -> bool {
    let included = voters.iter().filter(|voter| includes(**voter));
    2 * included.count() > voters.len()
}
