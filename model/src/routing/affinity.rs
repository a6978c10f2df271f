//! Maps each message of a shared subscription to a node, and to a member (subscriber) on that node.
//!
//! Both direct forwarding and dispatch from the message log use these functions. Selecting the node
//! and selecting the member hash the message's routing key with different seeds; otherwise the keys
//! that reach one node would select only some of its members.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::NodeId;
use crate::stable_hash::{ClientHash, stable_hash};

const NODE_SEED: u64 = 1;
const MEMBER_SEED: u64 = 2;

/// Which messages of a shared subscription go to the same member: those with the same publisher,
/// those with the same topic, or all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Affinity {
    Publisher,
    Topic,
    /// All messages of the shared subscription.
    Group,
}

impl Affinity {
    /// Returns the routing key of a message. `group` is the `$share/GROUP/FILTER` filter.
    pub fn key(self, group: &str, topic: &str, publisher: Option<ClientHash>) -> RoutingKey {
        match self {
            Self::Publisher => RoutingKey::from_publisher(publisher),
            Self::Topic => RoutingKey::from_name(topic),
            Self::Group => RoutingKey::from_name(group),
        }
    }
}

/// Messages with equal keys take the same route while the group's members do not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoutingKey(pub u64);

impl RoutingKey {
    pub fn from_publisher(publisher: Option<ClientHash>) -> Self {
        Self(publisher.map_or(0, |hash| hash.0))
    }

    pub fn from_name(name: &str) -> Self {
        Self(stable_hash(0, name.as_bytes()))
    }

    /// Selects a node by rendezvous hashing: the order of `nodes` is irrelevant, and removing a
    /// node moves only that node's keys.
    pub fn select_node(self, nodes: impl IntoIterator<Item = NodeId>) -> Option<NodeId> {
        nodes.into_iter().max_by_key(|node| {
            let pair = [self.0, node.get()].map(u64::to_le_bytes);
            (stable_hash(NODE_SEED, pair.as_flattened()), *node)
        })
    }

    /// Selects one of the `count` members on a node, and returns its index.
    ///
    /// # Panics
    /// If `count` is zero.
    pub fn select_member(self, count: usize) -> usize {
        (stable_hash(MEMBER_SEED, &self.0.to_le_bytes()) % count as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select_node(key: u64, nodes: &[u64]) -> u64 {
        let nodes = nodes.iter().copied().map(NodeId::new);
        RoutingKey(key).select_node(nodes).unwrap().get()
    }

    #[test]
    fn selection_is_stable_across_versions() {
        let keys = [0, 1, 2, 3, 4, 5];
        assert_eq!(
            keys.map(|key| select_node(key, &[1, 2, 3])),
            [1, 2, 2, 3, 2, 1]
        );
        assert_eq!(
            keys.map(|key| RoutingKey(key).select_member(5)),
            [3, 1, 1, 0, 1, 4]
        );
    }

    #[test]
    fn shard_node_and_member_are_independent() {
        let mut counts = [[0; 2]; 2];
        // The keys of the publishers whose messages go to one of four message log shards.
        for key in (0..4_000).step_by(4) {
            counts[select_node(key, &[1, 2]) as usize - 1][RoutingKey(key).select_member(2)] += 1;
        }
        assert!(
            counts.as_flattened().iter().all(|count| *count > 200),
            "{counts:?}"
        );
    }

    #[test]
    fn removing_a_node_moves_only_its_keys() {
        for key in 0..100 {
            let before = select_node(key, &[1, 2, 3]);
            assert!(before == 3 || before == select_node(key, &[2, 1]));
        }
    }
}
