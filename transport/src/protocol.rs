//! The versions of the node-to-node protocol.

use quorate_model::state::view::ClusterView;
use quorate_model::version;
use rkyv::{Archive, Deserialize, Serialize};

/// The protocol versions that this build supports.
pub const PROTOCOLS: ProtocolRange = ProtocolRange {
    min: version::OLDEST,
    max: version::NEWEST,
};

/// An inclusive range of versions of the node-to-node protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProtocolRange {
    pub min: u16,
    pub max: u16,
}

/// Two builds have no protocol version in common.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
#[error("it speaks protocols {} to {}, this build {} to {}; upgrade the older one", theirs.min, theirs.max, ours.min, ours.max)]
pub struct NoCommonProtocol {
    pub ours: ProtocolRange,
    pub theirs: ProtocolRange,
}

impl ProtocolRange {
    /// The newest version in both ranges, which must overlap.
    pub(crate) fn negotiate(self, theirs: Self) -> u16 {
        self.max.min(theirs.max)
    }

    /// The versions that remain usable once the cluster is at `cluster_version`.
    #[must_use]
    pub fn at_least(self, cluster_version: u16) -> Self {
        Self {
            min: self.min.max(cluster_version.min(self.max)),
            ..self
        }
    }

    /// The newest cluster version that a node with this range can take part in.
    pub fn max_cluster_version(self) -> u16 {
        self.max.min(version::NEWEST)
    }

    /// Checks that the cluster, if it has been formed, is not too old for a node with this range.
    /// A common protocol does not show that: the other nodes may be upgraded, but not finalized.
    pub fn check_cluster(self, view: &ClusterView) -> Result<(), version::TooOld> {
        let oldest = self.min.min(version::OLDEST);
        match view.cluster() {
            Some(cluster) if cluster.version < oldest => Err(version::TooOld(cluster.version)),
            _ => Ok(()),
        }
    }

    /// Checks that the two ranges overlap.
    pub fn check(self, theirs: Self) -> Result<(), NoCommonProtocol> {
        if theirs.max < self.min || self.max < theirs.min {
            let ours = self;
            return Err(NoCommonProtocol { ours, theirs });
        }
        Ok(())
    }
}
