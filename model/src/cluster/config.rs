//! The configuration keys that an operator has set for the whole cluster.

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{Digest, Revision};

/// Distinct from the digest tags of all tables.
const TAG: u8 = 34;

/// Values that take precedence over each node's own configuration. The state machine stores them as
/// text; only the nodes parse them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConfigOverrides {
    /// The revision of the last change, or 0 if there has been none.
    pub revision: Revision,
    pub values: Vec<(String, String)>,
}

impl ConfigOverrides {
    /// Contributes nothing before the first change. Stored digests depend on that.
    pub(crate) fn digest(&self) -> Digest {
        if *self == Self::default() {
            return Digest::EMPTY;
        }
        let mut hasher = RowHasher::new(TAG);
        hasher.write_u64(self.revision.get());
        for (key, value) in &self.values {
            hasher.write_str(key);
            hasher.write_str(value);
        }
        hasher.finish()
    }
}
