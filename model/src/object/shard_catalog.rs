//! The catalog as one object shard sees it: each of its partitions is an object of its own.

use std::collections::BTreeMap;

use super::catalog::Catalog;
use super::definition::Object;
use super::partition::{ObjectShard, Partition, Phase};
use super::publisher::Part;
use crate::ids::ObjectId;

#[derive(Clone, Debug, Default)]
pub struct ShardCatalog {
    whole: Catalog,
    shard: ObjectShard,
    /// The lower limits that the cores' disks impose.
    caps: BTreeMap<ObjectId, u64>,
}

impl ShardCatalog {
    pub const fn new(whole: Catalog, shard: ObjectShard) -> Self {
        Self {
            whole,
            shard,
            caps: BTreeMap::new(),
        }
    }

    pub const fn whole(&self) -> &Catalog {
        &self.whole
    }

    pub const fn shard(&self) -> ObjectShard {
        self.shard
    }

    /// Includes the empty ones.
    pub fn partitions(&self) -> impl Iterator<Item = &Partition> {
        let all = self.whole.all_partitions();
        all.filter(|partition| partition.shard == self.shard)
    }

    /// Those that can hold messages.
    pub fn iter(&self) -> impl Iterator<Item = &Object> {
        let live = self.partitions();
        let live = live.filter(|partition| partition.phase != Phase::Empty);
        live.map(|partition| &partition.object)
    }

    /// Those of sinks and sources.
    pub fn connectors(&self) -> impl Iterator<Item = &Object> {
        let all = self.whole.connector_partitions();
        let own = all.filter(|partition| partition.shard == self.shard);
        own.map(|partition| &partition.object)
    }

    pub fn get(&self, id: ObjectId) -> Option<&Object> {
        let partition = self.whole.partition(id)?;
        (partition.shard == self.shard).then_some(&partition.object)
    }

    pub fn contains(&self, id: ObjectId) -> bool {
        self.whole.shard_of(id) == Some(self.shard)
    }

    pub fn is_closed(&self, id: ObjectId) -> bool {
        let partition = self.whole.partition(id);
        partition.is_some_and(|partition| partition.phase != Phase::Open)
    }

    /// The size at which `part` of a partition is full.
    pub fn limit(&self, id: ObjectId, part: Part) -> u64 {
        self.capped(id, self.whole.limit(id, part))
    }

    /// `limit`, or the lower one that the disks impose on the partition.
    pub fn capped(&self, id: ObjectId, limit: u64) -> u64 {
        self.caps.get(&id).map_or(limit, |cap| limit.min(*cap))
    }

    #[must_use]
    pub fn with_caps(mut self, caps: BTreeMap<ObjectId, u64>) -> Self {
        self.caps = caps;
        self
    }
}
