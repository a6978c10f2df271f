//! The versions of the node-to-node protocol and of the replicated state. Both use one numbering,
//! which is independent of the release number.
//!
//! - Two nodes *negotiate* the newest protocol version that both support. A node sends no request
//!   that the negotiated version lacks.
//! - The *cluster version* is part of the replicated state, and only an operator raises it. It
//!   decides which commands may be proposed, how they are applied, and in which format snapshots
//!   are written. Until it is raised, every node can return to the previous release.
//!
//! See ADR 0065 for the rules that a format change must follow.

/// The oldest version that this build supports.
pub const OLDEST: u16 = 2;
/// The newest version that this build supports, and the version of the clusters that it forms.
pub const NEWEST: u16 = 3;

/// Version 3 adds the alarm history: a command, and a table with its own chunks in snapshots. It
/// also adds `ShardCommand::ReceivedAt`.
pub const V3: u16 = 3;

/// The cluster has been upgraded beyond this build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at version {0}, but this build supports only up to {NEWEST}; an upgrade cannot \
     be rolled back once it is finalized, so run the newer release"
)]
pub struct Unsupported(pub u16);

pub const fn check(cluster_version: u16) -> Result<(), Unsupported> {
    if cluster_version <= NEWEST {
        Ok(())
    } else {
        Err(Unsupported(cluster_version))
    }
}
