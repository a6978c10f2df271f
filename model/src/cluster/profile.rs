//! The part of each node's configuration that the placement of replicas depends on.

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::zone::Zone;
use crate::digest::RowHasher;
use crate::ids::NodeId;
use crate::table::Schema;

/// Each node keeps its own up to date, from cluster version 4 on. It ends with the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Profile {
    pub zone: Option<Zone>,
    /// A core's `sessions.log_replicas`.
    pub log_replicas: Option<u8>,
}

pub(crate) struct Profiles;

impl Profile {
    /// An upper bound on the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<ArchivedProfile>() + self.zone_name().len()
    }

    fn zone_name(&self) -> &str {
        self.zone.as_ref().map_or("", Zone::as_str)
    }
}

impl Schema for Profiles {
    const TAG: u8 = 57;
    type Key = NodeId;
    type Value = Profile;

    fn hash(node: &NodeId, profile: &Profile, hasher: &mut RowHasher) {
        hasher.write_u64(node.get());
        hasher.write_str(profile.zone_name());
        hasher.write_u64(profile.log_replicas.map_or(u64::MAX, u64::from));
    }

    fn row_bytes(_: &NodeId, profile: &Profile) -> usize {
        64 + profile.zone_name().len()
    }
}
