//! Shares busy links among the publishers of one reactor. In each period in which a link is busy,
//! every publisher may add a quantum to it, and is then paused until that period ends.

use std::collections::{BTreeMap, HashMap, HashSet};

use foldhash::fast::RandomState;
use quorate_model::ids::NodeId;

use crate::util::ids::ConnectionKey;

const QUANTUM_BYTES: usize = 2 * 1024;

#[derive(Debug, Default)]
pub(super) struct LinkShares {
    busy: BTreeMap<NodeId, BusyLink>,
}

#[derive(Debug)]
struct BusyLink {
    period: u64,
    /// The bytes that each connection has added.
    used: HashMap<ConnectionKey, usize, RandomState>,
    paused: Vec<ConnectionKey>,
}

impl LinkShares {
    /// An earlier period stays until `end_periods`, so that its publishers are resumed.
    pub(super) fn on_busy(&mut self, node: NodeId, period: u64) {
        self.busy.entry(node).or_insert_with(|| BusyLink {
            period,
            used: HashMap::default(),
            paused: Vec::new(),
        });
    }

    pub(super) fn is_busy(&self, node: NodeId) -> bool {
        self.busy.contains_key(&node)
    }

    /// Returns whether the caller must pause the publisher.
    pub(super) fn charge(&mut self, node: NodeId, publisher: ConnectionKey, bytes: usize) -> bool {
        let Some(link) = self.busy.get_mut(&node) else {
            return false;
        };
        let used = link.used.entry(publisher).or_default();
        let was_paused = *used >= QUANTUM_BYTES;
        *used += bytes;
        let must_pause = *used >= QUANTUM_BYTES;
        if must_pause && !was_paused {
            link.paused.push(publisher);
        }
        must_pause
    }

    /// Forgets the periods that are no longer `current`, and returns the publishers to resume. Their
    /// order rotates, because the first to resume can fill the window alone.
    pub(super) fn end_periods(
        &mut self,
        current: impl Fn(NodeId) -> Option<u64>,
    ) -> Vec<ConnectionKey> {
        let mut resumed = Vec::new();
        self.busy.retain(|node, link| {
            let is_current = current(*node) == Some(link.period);
            if !is_current {
                resumed.append(&mut link.paused);
            }
            is_current
        });
        let mut seen = HashSet::with_hasher(RandomState::default());
        resumed.retain(|key| seen.insert(*key));
        if !resumed.is_empty() {
            resumed.rotate_left(1);
        }
        // A publisher to several links goes at the pace of the slowest.
        let is_paused = |link: &BusyLink, key: &ConnectionKey| {
            link.used
                .get(key)
                .is_some_and(|used| *used >= QUANTUM_BYTES)
        };
        resumed.retain(|key| !self.busy.values().any(|link| is_paused(link, key)));
        resumed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_link_pauses_only_a_heavy_publisher_until_its_slowest_link_has_drained() {
        let [fast, slow] = [1, 2].map(NodeId::new);
        let [light, heavy] = [1, 2].map(|slot| ConnectionKey {
            slot,
            generation: 0,
        });
        let mut shares = LinkShares::default();
        assert!(!shares.charge(slow, heavy, 1 << 20));
        for node in [fast, slow] {
            shares.on_busy(node, 1);
            assert!(shares.charge(node, heavy, QUANTUM_BYTES));
            assert!(!shares.charge(node, light, 100));
        }
        assert_eq!(shares.end_periods(|node| (node == slow).then_some(1)), []);
        assert_eq!(shares.end_periods(|_| Some(2)), [heavy]);
        for node in [fast, slow] {
            shares.on_busy(node, 2);
            shares.charge(node, heavy, QUANTUM_BYTES);
        }
        assert_eq!(shares.end_periods(|_| None), [heavy]);
    }
}
