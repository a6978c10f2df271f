//! Tracks which entries of the feed must not be evicted yet. Each replicant has a *pin* on the
//! revision that it has reached, which keeps all later entries in the buffer.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, Revision};
use tokio::time::Instant;

use super::transfers::ABANDON_TIMEOUT;

/// One pin per replicant. A pin expires if its replicant sends no request for `ABANDON_TIMEOUT`.
#[derive(Debug, Default)]
pub(super) struct Pins {
    by_node: BTreeMap<NodeId, Pin>,
    /// The same pins, with the lowest revision first.
    by_revision: BTreeSet<(Revision, NodeId)>,
}

#[derive(Debug)]
struct Pin {
    revision: Revision,
    expires_at: Instant,
}

impl Pins {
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

    /// Postpones the pin's expiry without moving it, for example while `node` downloads a snapshot.
    pub(super) fn renew(&mut self, node: NodeId, now: Instant) {
        if let Some(pin) = self.by_node.get_mut(&node) {
            pin.expires_at = now + ABANDON_TIMEOUT;
        }
    }

    /// Returns the revision of the lowest pin that is unexpired and not before `oldest_available`,
    /// the oldest revision that the feed can still serve. Discards all lower pins.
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
