//! The versions of the node-to-node protocol.

use rkyv::{Archive, Deserialize, Serialize};

/// The protocol versions that this build supports.
pub const PROTOCOLS: ProtocolRange = ProtocolRange { min: 1, max: 1 };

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
    /// Checks that the two ranges overlap.
    pub fn check(self, theirs: Self) -> Result<(), NoCommonProtocol> {
        if theirs.max < self.min || self.max < theirs.min {
            let ours = self;
            return Err(NoCommonProtocol { ours, theirs });
        }
        Ok(())
    }
}
