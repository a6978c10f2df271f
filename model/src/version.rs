//! The versions of the node-to-node protocol and of the replicated state. Both use one numbering,
//! which is independent of the release number.
//!
//! - Two nodes *negotiate* the newest protocol version that both support. A node sends no request
//!   that the negotiated version lacks.
//! - The *cluster version* is part of the replicated state, and only an operator raises it. It
//!   decides which commands may be proposed, how they are applied, and in which format snapshots
//!   are written. Until it is raised, every node can return to the previous release.
//!
//! See `docs/design/upgrades.md` for the rules that a format change must follow.

/// The oldest version that this build supports.
pub const OLDEST: u16 = 3;
/// The newest version that this build supports, and the version of the clusters that it forms.
pub const NEWEST: u16 = 4;

/// The upgrade to the previous release was not finalized, or this node's data is from before that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster state is at version {0}, but this build needs at least {OLDEST}; run the previous \
     release on this node, and finalize that upgrade with `quorate cluster upgrade finalize`"
)]
pub struct TooOld(pub u16);

/// The cluster has been upgraded beyond this build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at version {0}, but this build supports only up to {NEWEST}; an upgrade cannot \
     be rolled back once it is finalized, so run the newer release"
)]
pub struct Unsupported(pub u16);

/// Checks that this build can read data of `cluster_version`. There is no lower limit, because the
/// log, the last snapshot and the backups of a cluster can predate its last upgrade.
pub const fn check(cluster_version: u16) -> Result<(), Unsupported> {
    if cluster_version <= NEWEST {
        Ok(())
    } else {
        Err(Unsupported(cluster_version))
    }
}
