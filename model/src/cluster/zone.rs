//! Zones: sets of nodes that may fail together. See `docs/design/placement.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use crate::cluster::is_plain_name;
use crate::ids::NodeId;
use crate::text::Text;
use crate::validated_text::validated_text;

/// As for the value of a Kubernetes label.
const MAX_ZONE_BYTES: usize = 63;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
#[rkyv(bytecheck(verify))]
pub struct Zone(#[rkyv(with = Text)] Arc<str>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a zone must be 1 to {MAX_ZONE_BYTES} letters, digits, `_`, `-` or `.`")]
pub struct ZoneError;

fn check(name: &str) -> Result<(), ZoneError> {
    let is_valid = is_plain_name(name, MAX_ZONE_BYTES);
    if is_valid { Ok(()) } else { Err(ZoneError) }
}

validated_text!(Zone, ArchivedZone, check, ZoneError);

/// The zone of each core that has one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoreZones(BTreeMap<NodeId, Zone>);

impl FromIterator<(NodeId, Zone)> for CoreZones {
    fn from_iter<I: IntoIterator<Item = (NodeId, Zone)>>(zones: I) -> Self {
        Self(zones.into_iter().collect())
    }
}

impl CoreZones {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, core: NodeId) -> Option<&Zone> {
        self.0.get(&core)
    }

    /// How many of `cores` are in the zone of `core`. 0 if it has none.
    pub fn count_with(&self, core: NodeId, cores: &BTreeSet<NodeId>) -> usize {
        let Some(zone) = self.get(core) else {
            return 0;
        };
        let is_in_zone = |other: &&NodeId| self.get(**other) == Some(zone);
        cores.iter().filter(is_in_zone).count()
    }

    /// Whether all `voters` have a zone, and a majority of them is outside any one zone.
    pub fn is_spread(&self, voters: &BTreeSet<NodeId>) -> bool {
        voters.iter().all(|voter| {
            let count = self.count_with(*voter, voters);
            count > 0 && 2 * count < voters.len()
        })
    }
}
