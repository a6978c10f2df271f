//! The availability table: the longest delay that each fault may cause for a client of a healthy
//! node.
//!
//! The limits of overlapping faults add up, and each failed node counts as one fault. A node with
//! both roles has the higher of the limits for a replicant and for a core, and so has a zone.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::SECOND;
use crate::history::Micros;

/// The limit for an operation that no fault affects. It is the strictest limit in the table.
pub(super) const UNAFFECTED: Micros = SECOND / 4;
const ELECTION: Micros = 3 * SECOND / 2;
/// The wait for a failed node to be suspended.
pub const FAILOVER: Micros = 2 * SECOND;
/// How much of its lease a node certainly has left when the cores lose their majority: 1.2 s, less
/// the longest interval between renewals.
const REMAINING_LEASE: Micros = SECOND / 2;

/// A column of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// A PUBLISH, until its PUBACK or PUBREC.
    Publish,
    /// The same for a message that the cores must store.
    StoredPublish,
    Connect,
    Subscribe,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Row {
    PlannedStop,
    /// A node that serves clients is killed, paused or cut off.
    Replicant,
    /// A core is killed, paused or cut off, or its disk is slow, full or corrupt.
    Core,
    MajorityLost,
    /// Enough cores are down to be the majority of a shard, which is on only some of them.
    ShardMajorityLost,
    /// Packets are lost or delayed, or some links are cut. The guarantees set no limit for this,
    /// because the delay depends on the severity of the fault.
    DegradedNetwork,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    Unaffected,
    Within(Micros),
    /// Once the fault has lasted for `after`, operations may wait until the cluster has recovered.
    Waits {
        after: Micros,
    },
}

impl Row {
    /// `needs_lease` tells whether it is unsafe to complete the operation until the failed node has
    /// been suspended.
    pub(super) const fn limit(self, operation: Operation, needs_lease: bool) -> Limit {
        match (self, operation) {
            (Self::PlannedStop, _) => Limit::Within(SECOND / 4),
            (Self::Replicant, _) if needs_lease => Limit::Within(FAILOVER),
            (Self::Replicant, _) => Limit::Within(SECOND),
            (Self::Core, Operation::Publish)
            | (
                Self::ShardMajorityLost,
                Operation::Publish | Operation::Connect | Operation::Subscribe,
            ) => Limit::Unaffected,
            (Self::Core, _) => Limit::Within(ELECTION),
            (Self::MajorityLost, Operation::Publish) => Limit::Waits {
                after: REMAINING_LEASE,
            },
            (Self::MajorityLost | Self::DegradedNetwork, _)
            | (Self::ShardMajorityLost, Operation::StoredPublish) => Limit::Waits { after: 0 },
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Publish => "PUBLISH",
            Self::StoredPublish => "stored PUBLISH",
            Self::Connect => "CONNECT",
            Self::Subscribe => "SUBSCRIBE",
        })
    }
}
