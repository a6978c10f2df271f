//! Pins keep entries in the feed, the buffer of recent state changes that replicants (broker nodes
//! outside Raft) poll, from being evicted while an active replicant still needs them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, Revision};
use tokio::time::Instant;

use super::transfers::ABANDON_TIMEOUT;

/// One pin per replicant. A pin expires unless the replicant keeps sending requests.
#[derive(Debug, Default)]
pub(super) struct Pins {
    by_node: BTreeMap<NodeId, Pin>,
    by_revision: BTreeSet<(Revision, NodeId)>,
}

#[derive(Debug)]
struct Pin {
    revision: Revision,
    expires_at: Instant,
}

impl Pins {
    /// Records that `node` needs all entries after `revision`.
    pub(super) fn set(&mut self, node: NodeId, revision: Revision, now: Instant) {
        let pin = Pin {
            revision,
            expires_at: now + ABANDON_TIMEOUT,
        };
        if let Some(previous) = self.by_node.insert(node, pin) {
            self.by_revision.remove(&(previous.revision, node));
        }
        self.by_revision.insert((revision, node));
    }

    pub(super) fn renew(&mut self, node: NodeId, now: Instant) {
        if let Some(pin) = self.by_node.get_mut(&node) {
            pin.expires_at = now + ABANDON_TIMEOUT;
        }
    }

    /// Returns the lowest unexpired pin at or after `oldest_available`, and discards those below it.
    pub(super) fn lowest(&mut self, oldest_available: Revision, now: Instant) -> Option<Revision> {
        while let Some(&(revision, node)) = self.by_revision.first() {
            let pin = self.by_node.get(&node);
            if revision >= oldest_available && pin.is_some_and(|pin| now < pin.expires_at) {
                return Some(revision);
            }
            self.by_revision.pop_first();
            self.by_node.remove(&node);
        }
        None
    }
}
