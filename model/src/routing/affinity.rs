//! Maps the messages of a shared subscription to a node, and to a member on that node.
//!
//! Brokers that forward a message and shard leaders that dispatch it from the message log use the
//! same functions. Each step rehashes the key with its own seed; otherwise the keys that reach
//! one node would select only some of its members.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::NodeId;
use crate::stable_hash::{ClientHash, stable_hash};

const NODE_SEED: u64 = 1;
const MEMBER_SEED: u64 = 2;

/// Which messages of a group go to the same member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Affinity {
    Publisher,
    Topic,
    /// All of them.
    Group,
}

impl Affinity {
    /// The key of a message. `group` is the shared filter.
    pub fn key(self, group: &str, topic: &str, publisher: Option<ClientHash>) -> RoutingKey {
        match self {
            Self::Publisher => RoutingKey::of_publisher(publisher),
            Self::Topic => RoutingKey::of_text(topic),
            Self::Group => RoutingKey::of_text(group),
        }
    }
}

/// Messages with equal keys take the same route while the group's members do not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoutingKey(pub u64);

impl RoutingKey {
    pub fn of_publisher(publisher: Option<ClientHash>) -> Self {
        Self(publisher.map_or(0, |mark| mark.0))
    }

    pub fn of_text(text: &str) -> Self {
        Self(stable_hash(0, text.as_bytes()))
    }

    /// Selects a node by rendezvous hashing: the order of `nodes` is irrelevant, and removing a
    /// node moves only that node's keys.
    pub fn node(self, nodes: impl IntoIterator<Item = NodeId>) -> Option<NodeId> {
        nodes.into_iter().max_by_key(|node| {
            let pair = [self.0, node.get()].map(u64::to_le_bytes);
            (stable_hash(NODE_SEED, pair.as_flattened()), *node)
        })
    }

    /// Selects the index of one of a node's members.
    ///
    /// # Panics
    /// If `count` is zero.
    pub fn member(self, count: usize) -> usize {
        (stable_hash(MEMBER_SEED, &self.0.to_le_bytes()) % count as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(key: u64, nodes: &[u64]) -> u64 {
        let nodes = nodes.iter().copied().map(NodeId::new);
        RoutingKey(key).node(nodes).unwrap().get()
    }

    #[test]
    fn choices_are_pinned() {
        let keys = [0, 1, 2, 3, 4, 5];
        assert_eq!(keys.map(|key| node(key, &[1, 2, 3])), [1, 2, 2, 3, 2, 1]);
        assert_eq!(
            keys.map(|key| RoutingKey(key).member(5)),
            [3, 1, 1, 0, 1, 4]
        );
    }

    #[test]
    fn shard_node_and_member_are_independent() {
        let mut counts = [[0; 2]; 2];
        // The publishers of one shard out of four.
        for key in (0..4_000).step_by(4) {
            counts[node(key, &[1, 2]) as usize - 1][RoutingKey(key).member(2)] += 1;
        }
        assert!(
            counts.as_flattened().iter().all(|count| *count > 200),
            "{counts:?}"
        );
    }

    #[test]
    fn removing_a_node_moves_only_its_keys() {
        for key in 0..100 {
            let before = node(key, &[1, 2, 3]);
            assert!(before == 3 || before == node(key, &[2, 1]));
        }
    }
}
