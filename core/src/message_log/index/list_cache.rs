//! Caches the lists of paged blocks. Those of one snapshot point are read together, from its
//! summary, and so are cached together.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::ShardIndex;

use super::block::{Lists, PointLists};
use super::postings::AttachmentId;

/// Evicts the least recently used point, but keeps the last one whatever its size.
#[derive(Debug, Default)]
pub(super) struct ListCache {
    /// Each point's lists, and its key in `by_use`.
    points: BTreeMap<ShardIndex, (PointLists, u64)>,
    by_use: BTreeMap<u64, ShardIndex>,
    uses: u64,
    /// The sum over `points`.
    bytes: usize,
    max_bytes: usize,
}

impl ListCache {
    /// Does not count as a use.
    pub(super) fn peek(&self, id: AttachmentId) -> Option<Arc<Lists>> {
        let (lists, _) = self.points.get(&id.point)?;
        lists.get(id.number as usize).cloned()
    }

    pub(super) fn get(&mut self, id: AttachmentId) -> Option<Arc<Lists>> {
        let lists = self.remove(id.point)?;
        self.insert(id.point, lists);
        self.peek(id)
    }

    pub(super) fn insert(&mut self, point: ShardIndex, lists: PointLists) {
        self.remove(point);
        self.uses += 1;
        self.bytes += memory_size(&lists);
        self.points.insert(point, (lists, self.uses));
        self.by_use.insert(self.uses, point);
        self.fit_to(self.max_bytes);
    }

    pub(super) fn fit_to(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
        while self.bytes > max_bytes
            && self.points.len() > 1
            && let Some((_, &point)) = self.by_use.first_key_value()
        {
            self.remove(point);
        }
    }

    pub(super) fn remove_before(&mut self, end: ShardIndex) {
        while let Some((&point, _)) = self.points.range(..end).next() {
            self.remove(point);
        }
    }

    fn remove(&mut self, point: ShardIndex) -> Option<PointLists> {
        let (lists, last_use) = self.points.remove(&point)?;
        self.by_use.remove(&last_use);
        self.bytes -= memory_size(&lists);
        Some(lists)
    }

    pub(super) const fn memory_size(&self) -> usize {
        self.bytes
    }
}

fn memory_size(lists: &[Arc<Lists>]) -> usize {
    lists.iter().map(|lists| lists.memory_size()).sum()
}
