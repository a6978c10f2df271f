//! The replicated table of routes, each with the incarnation of the node that added it. The table
//! is partitioned by holder so that a node's routes can be dropped in one step.

use std::collections::BTreeMap;
use std::ops::Bound;

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{Digest, Incarnation, NodeId};
use crate::session::event::selects_disconnects;
use crate::table::{Schema, Table, take_rows};
use crate::topic::filter::TopicFilter;
use crate::topic::index::trie_bytes;

/// Approximate memory use of a route, excluding its filter text.
const ROUTE_BYTES: usize = 192;
/// The further memory of a shared route: its pattern's map of groups, and the member list.
const SHARED_ROUTE_BYTES: usize = 640;
/// The delivery state of one logged group on a node that has members and leads all four shards.
/// It is charged to the group's `NodeId::LOG` route.
pub const LOGGED_GROUP_BYTES: usize = 8 * 1024;

/// All routes, partitioned by holder. Row order and digest (the hash that replicas compare) equal
/// those of a single [`Table`] of all routes.
#[derive(Clone, Debug, Default)]
pub(crate) struct RouteTable {
    partitions: BTreeMap<NodeId, Partition>,
    /// The sum of the partitions' digests. `with` adds a digest and `without` subtracts it.
    digest: Digest,
    bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct Partition {
    rows: Table<Routes>,
    bytes: usize,
    /// The number of routes that select `disconnected` client events.
    disconnect_routes: usize,
}

/// The approximate memory of a route, which counts towards the quotas. The filter counts twice,
/// because both the table and the topic index store it.
pub fn route_bytes(filter: &TopicFilter) -> usize {
    let shared = filter.share_group().map_or(0, |_| SHARED_ROUTE_BYTES);
    ROUTE_BYTES + shared + 2 * filter.as_str().len() + trie_bytes(filter.pattern())
}

fn row_bytes(key: &RouteKey) -> usize {
    let is_logged_group = key.node == NodeId::LOG && key.filter.share_group().is_some();
    route_bytes(&key.filter) + usize::from(is_logged_group) * LOGGED_GROUP_BYTES
}

impl RouteTable {
    pub(crate) fn len(&self) -> usize {
        self.partitions
            .values()
            .map(|partition| partition.rows.len())
            .sum()
    }

    pub(crate) const fn digest(&self) -> Digest {
        self.digest
    }

    /// The sum of [`route_bytes`] over all routes, and [`LOGGED_GROUP_BYTES`] per logged group.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The table's own copy of `key`, if the route exists. Cloning that copy shares its allocation.
    pub(crate) fn stored_key(&self, key: &RouteKey) -> Option<&RouteKey> {
        self.partitions.get(&key.node)?.rows.stored_key(key)
    }

    pub(crate) fn contains(&self, key: &RouteKey) -> bool {
        self.stored_key(key).is_some()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&RouteKey, &Incarnation)> {
        self.partitions
            .values()
            .flat_map(|partition| partition.rows.iter())
    }

    pub(crate) fn has_holder(&self, node: NodeId) -> bool {
        self.partitions.contains_key(&node)
    }

    /// Whether any client subscribes to `disconnected` client events.
    pub(crate) fn has_disconnect_subscribers(&self) -> bool {
        let mut partitions = self.partitions.values();
        partitions.any(|partition| partition.disconnect_routes > 0)
    }

    pub(crate) fn insert(&mut self, key: RouteKey, incarnation: Incarnation) {
        let partition = self.partitions.entry(key.node).or_default();
        let old_digest = partition.rows.digest();
        let size = row_bytes(&key);
        let selects_disconnects = selects_disconnects(&key.filter);
        if partition.rows.insert(key, incarnation).is_none() {
            partition.disconnect_routes += usize::from(selects_disconnects);
            partition.bytes += size;
            self.bytes += size;
        }
        let new_digest = partition.rows.digest();
        self.digest = self.digest.without(old_digest).with(new_digest);
    }

    pub(crate) fn remove(&mut self, key: &RouteKey) {
        let Some(partition) = self.partitions.get_mut(&key.node) else {
            return;
        };
        let old_digest = partition.rows.digest();
        let size = row_bytes(key);
        if partition.rows.remove(key).is_some() {
            partition.disconnect_routes -= usize::from(selects_disconnects(&key.filter));
            partition.bytes -= size;
            self.bytes -= size;
        }
        let new_digest = partition.rows.digest();
        self.digest = self.digest.without(old_digest).with(new_digest);
        // Every route has a non-zero size, so the partition is empty.
        if partition.bytes == 0 {
            self.partitions.remove(&key.node);
        }
    }

    /// Detaches all routes of `node` without visiting them.
    pub(crate) fn remove_holder(&mut self, node: NodeId) -> Option<Table<Routes>> {
        let partition = self.partitions.remove(&node)?;
        self.bytes -= partition.bytes;
        self.digest = self.digest.without(partition.rows.digest());
        Some(partition.rows)
    }

    /// The routes after `last_key` in key order, up to about `max_bytes`. See
    /// [`Table::rows_after`].
    pub(crate) fn rows_after(
        &self,
        last_key: Option<&RouteKey>,
        max_bytes: usize,
    ) -> Vec<(RouteKey, Incarnation)> {
        let first_node = last_key.map_or(NodeId::new(0), |key| key.node);
        let from = last_key.cloned().map_or(Bound::Unbounded, Bound::Excluded);
        let partitions = self.partitions.range(first_node..);
        let rows = partitions
            .flat_map(|(_, partition)| partition.rows.range((from.clone(), Bound::Unbounded)));
        take_rows::<Routes>(rows, max_bytes)
    }

    /// Asserts that the digest and the sizes agree with the rows.
    pub(crate) fn validate(&self) {
        let mut digest = Digest::EMPTY;
        let mut bytes = 0;
        for partition in self.partitions.values() {
            partition.rows.validate();
            let sizes = partition.rows.iter().map(|(key, _)| row_bytes(key));
            assert_eq!(partition.bytes, sizes.sum::<usize>());
            digest = digest.with(partition.rows.digest());
            bytes += partition.bytes;
        }
        assert_eq!((self.digest, self.bytes), (digest, bytes));
    }
}

/// Ordered by node first, so that the routes of one node are contiguous.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub(crate) struct RouteKey {
    pub node: NodeId,
    pub filter: TopicFilter,
}

pub(crate) struct Routes;

impl Schema for Routes {
    const TAG: u8 = 2;
    type Key = RouteKey;
    type Value = Incarnation;

    fn hash(key: &RouteKey, incarnation: &Incarnation, hasher: &mut RowHasher) {
        hasher.write_u64(key.node.get());
        hasher.write_u64(incarnation.get());
        hasher.write_str(key.filter.as_str());
    }

    fn row_bytes(key: &RouteKey, _: &Incarnation) -> usize {
        32 + key.filter.as_str().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_a_single_table_after_a_holder_is_removed() {
        let mut routes = RouteTable::default();
        let mut expected = Table::<Routes>::default();
        for number in 0..300_u64 {
            let key = RouteKey {
                node: NodeId::new(number % 3),
                filter: TopicFilter::new(number.to_string()).unwrap(),
            };
            routes.insert(key.clone(), Incarnation::new(1));
            if key.node != NodeId::new(1) {
                expected.insert(key, Incarnation::new(1));
            }
        }
        assert_eq!(routes.remove_holder(NodeId::new(1)).unwrap().len(), 100);
        routes.validate();
        assert_eq!(routes.digest(), expected.digest());
        for last_key in expected.iter().map(|(key, _)| Some(key)).chain([None]) {
            assert_eq!(
                routes.rows_after(last_key, 100),
                expected.rows_after(last_key, 100)
            );
        }
    }
}
