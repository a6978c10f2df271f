//! Numbers the holders of routes, so that a route takes about one byte in its filter's row.
//!
//! When a node goes down or restarts, all its routes are *dropped*. Visiting them could take long,
//! so only its slot is marked. The slot is reused once no row refers to it. Slots differ between
//! nodes, and affect neither the digest nor any lookup.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::ids::{Digest, NodeId, Origin};
use crate::packed::counter_digest;
use crate::session::event::selects_disconnects;
use crate::topic::filter::TopicFilter;
use crate::topic::index::trie_bytes;

/// Approximate memory of a route in the table, excluding its filter text.
const ROW_BYTES: usize = 16;
/// The same for the index of local subscriptions on the node that holds the route.
const SUBSCRIPTION_BYTES: usize = 176;
/// The further memory of a shared subscription there.
const GROUP_BYTES: usize = 640;
/// The delivery state of one logged group on a node that has members and leads all four shards.
/// It is charged to the group's `NodeId::LOG` route.
pub const LOGGED_GROUP_BYTES: usize = 8 * 1024;

/// The approximate memory of a route on the node that holds it, which counts towards the quotas.
/// The filter counts twice, because both the table and that node's own index store it.
pub fn route_bytes(filter: &TopicFilter) -> usize {
    let group = filter.share_group().map_or(0, |_| GROUP_BYTES);
    let index = SUBSCRIPTION_BYTES + group + trie_bytes(filter.pattern());
    ROW_BYTES + index + 2 * filter.as_str().len()
}

fn charged_bytes(holder: NodeId, filter: &TopicFilter) -> usize {
    if holder != NodeId::LOG {
        route_bytes(filter)
    } else if filter.share_group().is_some() {
        route_bytes(filter) + LOGGED_GROUP_BYTES
    } else {
        ROW_BYTES + filter.as_str().len()
    }
}

/// A route adds to the digest like a count of one in `Counters` with this seed.
pub(crate) fn digest_seed(holder: Origin) -> u64 {
    xxh3_64_with_seed(&holder.node.get().to_le_bytes(), holder.incarnation.get())
}

pub(crate) fn route_digest(holder: Origin, filter: &TopicFilter) -> Digest {
    counter_digest(digest_seed(holder), filter.as_str(), 1)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Holders {
    /// A slot is free if it has neither a holder nor routes.
    slots: Vec<Slot>,
    /// The slots that have a holder. Each of them has routes.
    by_node: BTreeMap<NodeId, usize>,
    /// The sum over the slots that have a holder.
    live: Totals,
    /// The number of routes in the other slots.
    dropped_routes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Slot {
    holder: Option<Origin>,
    /// Without a holder, only `routes` is kept.
    totals: Totals,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) routes: usize,
    pub(super) bytes: usize,
    /// The number of routes that select `disconnected` client events.
    pub(super) disconnect_routes: usize,
    pub(super) digest: Digest,
}

impl Totals {
    fn of(holder: Origin, filter: &TopicFilter) -> Self {
        Self {
            routes: 1,
            bytes: charged_bytes(holder.node, filter),
            disconnect_routes: usize::from(selects_disconnects(filter)),
            digest: route_digest(holder, filter),
        }
    }

    const fn add(&mut self, other: Self) {
        self.routes += other.routes;
        self.bytes += other.bytes;
        self.disconnect_routes += other.disconnect_routes;
        self.digest = self.digest.with(other.digest);
    }

    const fn subtract(&mut self, other: Self) {
        self.routes -= other.routes;
        self.bytes -= other.bytes;
        self.disconnect_routes -= other.disconnect_routes;
        self.digest = self.digest.without(other.digest);
    }
}

impl Holders {
    /// Starts from another table's [`Self::by_slot`], with no routes counted yet. `None` if a node
    /// has two slots.
    pub(super) fn from_slots(holders: Vec<Option<Origin>>) -> Option<Self> {
        let mut restored = Self::default();
        for (slot, holder) in holders.into_iter().enumerate() {
            if let Some(holder) = holder
                && restored.by_node.insert(holder.node, slot).is_some()
            {
                return None;
            }
            let totals = Totals::default();
            restored.slots.push(Slot { holder, totals });
        }
        Some(restored)
    }

    pub(super) fn by_slot(&self) -> Vec<Option<Origin>> {
        self.slots.iter().map(|slot| slot.holder).collect()
    }

    pub(super) const fn slot_count(&self) -> usize {
        self.slots.len()
    }

    pub(super) const fn totals(&self) -> &Totals {
        &self.live
    }

    pub(super) const fn has_dropped_routes(&self) -> bool {
        self.dropped_routes > 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Origin, &Totals)> {
        let slots = self.slots.iter();
        slots.filter_map(|slot| Some((slot.holder?, &slot.totals)))
    }

    /// `None` if the slot's routes have been dropped.
    pub(super) fn holder(&self, slot: usize) -> Option<Origin> {
        self.slots[slot].holder
    }

    pub(super) fn slot_of(&self, node: NodeId) -> Option<usize> {
        self.by_node.get(&node).copied()
    }

    /// Returns the holder's slot, in which the caller must count a route if it is new.
    pub(super) fn assign_slot(&mut self, holder: Origin) -> usize {
        if let Some(slot) = self.slot_of(holder.node) {
            return slot;
        }
        let free = self.slots.iter().position(|slot| *slot == Slot::default());
        let slot = free.unwrap_or(self.slots.len());
        if free.is_none() {
            self.slots.push(Slot::default());
        }
        self.slots[slot].holder = Some(holder);
        self.by_node.insert(holder.node, slot);
        slot
    }

    /// Records that the row of `filter` refers to `slot`.
    pub(super) fn count_route(&mut self, slot: usize, filter: &TopicFilter) {
        let Slot { holder, totals } = &mut self.slots[slot];
        let Some(holder) = *holder else {
            totals.routes += 1;
            self.dropped_routes += 1;
            return;
        };
        let route = Totals::of(holder, filter);
        totals.add(route);
        self.live.add(route);
    }

    /// Undoes `count_route`.
    pub(super) fn uncount_route(&mut self, slot: usize, filter: &TopicFilter) {
        let Slot { holder, totals } = &mut self.slots[slot];
        let Some(holder) = *holder else {
            totals.routes -= 1;
            self.dropped_routes -= 1;
            return;
        };
        let route = Totals::of(holder, filter);
        totals.subtract(route);
        self.live.subtract(route);
        if totals.routes == 0 {
            self.drop_routes(holder.node);
        }
    }

    pub(super) fn drop_routes(&mut self, node: NodeId) {
        let Some(slot) = self.by_node.remove(&node) else {
            return;
        };
        let dropped = std::mem::take(&mut self.slots[slot]).totals;
        self.slots[slot].totals.routes = dropped.routes;
        self.dropped_routes += dropped.routes;
        self.live.subtract(dropped);
    }
}
