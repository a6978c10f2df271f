//! Divides the objects' disk budget among them, if their own size limits do not fit into it.
//!
//! The result is a *cap* for some objects, which the leader enforces in place of their own limits.
//! The largest objects thus pay, and within each its largest publishers.

use std::collections::BTreeMap;

use quorate_model::ids::ObjectId;
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::object::{ObjectKind, Overflow, Part, ShardCatalog};

use super::accounts::held_bytes;
use crate::message_log::retention::fair_share::level_of_sizes;

const MIN_CAP_BYTES: u64 = 64 * 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DiskShares {
    /// Only for the objects that have reached a third of their cap, and whose own limit is higher.
    pub(super) caps: BTreeMap<ObjectId, u64>,
    /// The messages that must not be dropped fill the budget by themselves.
    pub(super) is_exhausted: bool,
}

/// One part of an object.
#[derive(Clone, Copy, Debug)]
struct Holding {
    id: ObjectId,
    bytes: u64,
    max_bytes: u64,
    overflow: Overflow,
}

impl DiskShares {
    /// The needed messages take `stored_bytes` on disk, and may take `max_stored_bytes`.
    pub(super) fn next(
        &self,
        catalog: &ShardCatalog,
        tables: &ObjectTables,
        stored_bytes: u64,
        max_stored_bytes: u64,
    ) -> Self {
        if stored_bytes <= max_stored_bytes / 4 {
            return Self::default();
        }
        let mut holdings = Vec::new();
        for object in catalog.iter() {
            let spec = &object.spec;
            for part in [Part::Waiting, Part::DeadLetters] {
                let follows_policy = part == Part::Waiting || spec.kind() == ObjectKind::Source;
                holdings.push(Holding {
                    id: object.id,
                    bytes: held_bytes(object.id, part, tables),
                    max_bytes: catalog.limit(object.id, part),
                    overflow: if follows_policy {
                        spec.overflow
                    } else {
                        Overflow::DropOldest
                    },
                });
            }
        }
        holdings.retain(|holding| holding.bytes > 0);
        let delayed = tables.stats(ObjectId::DELAYED).held.bytes;
        let held = delayed + holdings.iter().map(|holding| holding.bytes).sum::<u64>();
        // An object's size lacks the index, and includes the messages that it shares with others.
        let pool = u128::from(held) * u128::from(max_stored_bytes) / u128::from(stored_bytes);
        self.divide(&holdings, delayed, u64::try_from(pool).unwrap_or(u64::MAX))
    }

    fn divide(&self, holdings: &[Holding], delayed: u64, pool: u64) -> Self {
        let refuses = |holding: &&Holding| holding.overflow == Overflow::Refuse;
        let refusing = holdings.iter().filter(refuses);
        let fixed = delayed + refusing.map(|holding| holding.bytes).sum::<u64>();
        let margin = if self.is_exhausted { pool / 10 } else { 0 };
        let mut shares = Self {
            caps: BTreeMap::new(),
            is_exhausted: fixed > pool - margin,
        };
        let limits = holdings.iter().map(|holding| holding.max_bytes);
        // A refusing object gives its other publishers another quarter of its limit.
        if limits.fold(fixed / 4 + delayed, u64::saturating_add) <= pool {
            return shares;
        }
        let dropping = holdings.iter().filter(|holding| !refuses(holding));
        let sizes = dropping
            .clone()
            .map(|holding| holding.bytes.min(holding.max_bytes));
        let level = level(sizes, pool.saturating_sub(fixed).max(pool / 8));
        for holding in holdings {
            let cap = match holding.overflow {
                Overflow::DropOldest => level,
                Overflow::Refuse => {
                    // It cannot give space back, so it leaves as much as it takes.
                    let share = pool.saturating_sub(fixed - holding.bytes) / 2;
                    // The cap also applies to its dead letters, which only `level` may drop.
                    let dead_letters = dropping.clone().find(|other| other.id == holding.id);
                    let kept = dead_letters.map_or(0, |other| other.bytes + other.bytes / 16);
                    share.max(kept)
                }
            };
            let cap = self.steady(holding.id, cap.max(MIN_CAP_BYTES));
            if cap < holding.max_bytes && holding.bytes >= cap / 3 {
                let lowest = shares.caps.entry(holding.id).or_insert(cap);
                *lowest = cap.min(*lowest);
            }
        }
        shares
    }

    /// Keeps an object's previous cap unless `cap` differs materially.
    fn steady(&self, id: ObjectId, cap: u64) -> u64 {
        match self.caps.get(&id) {
            Some(&previous) if previous.abs_diff(cap) <= cap / 32 => previous,
            _ => cap,
        }
    }
}

/// The size to which the largest of `sizes` must shrink, or may grow, for all to take `room`.
fn level(sizes: impl Iterator<Item = u64> + Clone, room: u64) -> u64 {
    let total: u64 = sizes.clone().sum();
    if total > room {
        level_of_sizes(sizes, total - room)
    } else {
        sizes.max().unwrap_or(0) + (room - total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    /// Divides 100 MB. Each object has a size and a limit in MB.
    fn caps(objects: &[(u64, u64, Overflow)]) -> Vec<Option<u64>> {
        let mut holdings = Vec::new();
        for (id, &(size, limit, overflow)) in (10..).zip(objects) {
            holdings.push(Holding {
                id: ObjectId::new(id),
                bytes: size * MB,
                max_bytes: limit * MB,
                overflow,
            });
        }
        let shares = DiskShares::default().divide(&holdings, 0, 100 * MB);
        let cap = |holding: &Holding| Some(shares.caps.get(&holding.id)? / MB);
        holdings.iter().map(cap).collect()
    }

    #[test]
    fn only_the_largest_objects_pay_for_a_small_disk() {
        let stream = |size| (size, 1_000, Overflow::DropOldest);
        assert_eq!(caps(&[stream(10), stream(50)]), [None, Some(90)]);
        assert_eq!(caps(&[stream(10), stream(500)]), [None, Some(90)]);
        let two_floods = [stream(10), stream(60), stream(80)];
        assert_eq!(caps(&two_floods), [None, Some(45), Some(45)]);
    }

    #[test]
    fn cap_of_a_refusing_object_drops_no_dead_letters_that_fit() {
        let cap = |waiting: u64, dead_letters: u64| {
            let part = |size, overflow| Holding {
                id: ObjectId::new(10),
                bytes: size * MB,
                max_bytes: 1_000 * MB,
                overflow,
            };
            let waiting = part(waiting, Overflow::Refuse);
            let parts = [waiting, part(dead_letters, Overflow::DropOldest)];
            DiskShares::default().divide(&parts, 0, 100 * MB).caps[&waiting.id] / MB
        };
        assert!(cap(25, 70) >= 70);
        assert_eq!(cap(40, 70), 60);
    }

    #[test]
    fn refusing_object_leaves_room_unless_all_limits_fit() {
        let queue = |size, limit| (size, limit, Overflow::Refuse);
        assert_eq!(caps(&[queue(60, 70)]), [None]);
        let stream = (60, 1_000, Overflow::DropOldest);
        assert_eq!(caps(&[queue(50, 70), stream]), [Some(50), Some(50)]);
        assert_eq!(caps(&[queue(50, 70), queue(10, 70)]), [Some(45), Some(25)]);
    }
}
