//! The feed positions that active replicants still need.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, Revision};
use tokio::time::Instant;

use super::transfers::ABANDONED;

/// One pin per replicant. A pin expires unless the replicant keeps sending requests.
#[derive(Debug, Default)]
pub(super) struct Pins {
    by_node: BTreeMap<NodeId, (Revision, Instant)>,
    by_revision: BTreeSet<(Revision, NodeId)>,
}

impl Pins {
    /// Records that `node` needs all entries after `revision`.
    pub(super) fn set(&mut self, node: NodeId, revision: Revision, now: Instant) {
        if let Some((previous, _)) = self.by_node.insert(node, (revision, now + ABANDONED)) {
            self.by_revision.remove(&(previous, node));
        }
        self.by_revision.insert((revision, node));
    }

    pub(super) fn renew(&mut self, node: NodeId, now: Instant) {
        if let Some((_, expires)) = self.by_node.get_mut(&node) {
            *expires = now + ABANDONED;
        }
    }

    /// The lowest pin. Discards expired pins and those before `base`, which cannot be served.
    pub(super) fn lowest(&mut self, base: Revision, now: Instant) -> Option<Revision> {
        while let Some(&(revision, node)) = self.by_revision.first() {
            let pin = self.by_node.get(&node);
            if revision >= base && pin.is_some_and(|(_, expires)| now < *expires) {
                return Some(revision);
            }
            self.by_revision.pop_first();
            self.by_node.remove(&node);
        }
        None
    }
}
