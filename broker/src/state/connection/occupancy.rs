//! Records who holds the node's connections, so that the largest holder pays when they run out.
//!
//! A connection counts in two *pools*: the node's file descriptors, and its listener's
//! `max_connections`. Until it has logged in, and while it lingers, it is *sheddable* and its holder
//! is its address. In between, its holder is its principal.
//!
//! Clients that have logged in leave a reserve of each pool to new connections. A login that finds
//! no other room *displaces* a connection of the largest principal, unless its own principal would
//! then be the larger one. Two principals therefore never displace each other in turn.
//!
//! The displaced connection is closed only once the login's claim has been granted, and otherwise
//! gets its room back. A login that takes over a connection of this node displaces that one first.

use std::cmp::Reverse;
use std::collections::btree_map::Range;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_listener::network;
use quorate_mqtt::time::MonotonicTime;

use crate::telemetry::refusals::RefusalCause;
use crate::util::content_hash;
use crate::util::ids::{ConnectionKey, ReactorNumber};

/// A connection has this long to log in, or to read its final packets, before it can be shed.
const SHED_GRACE_MS: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pool {
    Descriptors,
    /// The listener with this index in `Listeners`.
    Listener(u16),
}

/// Where a connection is, and what it takes of the pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Occupant {
    pub(crate) reactor: ReactorNumber,
    pub(crate) key: ConnectionKey,
    pub(crate) listener: u16,
    pub(crate) descriptors: u8,
}

/// How much of its pools the clients that have logged in may use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub(crate) descriptors: usize,
    pub(crate) listener: usize,
}

/// Shared by all reactors.
pub(crate) struct Occupancy(Mutex<Ledgers>);

struct Ledgers {
    next_number: u64,
    /// With the time at which each became sheddable.
    sheddable: Ledger<MonotonicTime>,
    logged_in: Ledger<()>,
    /// The open connections whose room a login has taken. They use the reserve meanwhile.
    displaced: BTreeMap<EntryId, (Occupant, Pool)>,
    /// Whom each login has displaced, until its claim has ended. No list is empty.
    victims: BTreeMap<EntryId, Vec<EntryId>>,
}

/// Counts a connection until it is dropped.
pub(crate) struct Registration {
    occupancy: Arc<Occupancy>,
    id: EntryId,
    is_sheddable: bool,
    has_victims: bool,
}

/// The hash of a holder, a listener, and a number that increases with each registration.
type EntryId = (u64, u16, u64);

struct Ledger<T> {
    entries: BTreeMap<EntryId, (Occupant, T)>,
    /// Has an entry for each pool that has ever been used.
    tallies: BTreeMap<Pool, Tally>,
    /// A holder with less is left out of the rankings.
    min_ranked: usize,
}

/// The usage of one pool.
#[derive(Default)]
struct Tally {
    total: usize,
    /// Each holder's usage, and the number of the registration since which it has had any.
    holders: BTreeMap<u64, (usize, u64)>,
    /// Usage, number and holder: the largest first, and among equals the oldest.
    ranking: BTreeSet<(Reverse<usize>, u64, u64)>,
}

impl Pool {
    pub(crate) const fn refusal_cause(self) -> RefusalCause {
        match self {
            Self::Descriptors => RefusalCause::DescriptorLimit,
            Self::Listener(_) => RefusalCause::ConnectionLimit,
        }
    }
}

impl Occupant {
    fn is_in(self, pool: Pool) -> bool {
        self.charges().iter().any(|(other, _)| *other == pool)
    }

    fn charges(self) -> [(Pool, usize); 2] {
        [
            (Pool::Listener(self.listener), 1),
            (Pool::Descriptors, usize::from(self.descriptors)),
        ]
    }
}

fn address_holder(address: IpAddr) -> u64 {
    match network(address) {
        IpAddr::V4(address) => content_hash(&address.octets()),
        IpAddr::V6(address) => content_hash(&address.octets()),
    }
}

impl Default for Occupancy {
    fn default() -> Self {
        Self(Mutex::new(Ledgers {
            next_number: 0,
            sheddable: Ledger::new(1),
            // A principal's only connection is never displaced.
            logged_in: Ledger::new(2),
            displaced: BTreeMap::new(),
            victims: BTreeMap::new(),
        }))
    }
}

impl Occupancy {
    pub(super) fn add_sheddable(
        self: &Arc<Self>,
        occupant: Occupant,
        address: IpAddr,
        now: MonotonicTime,
    ) -> Registration {
        let holder = address_holder(address);
        let mut ledgers = self.0.lock();
        let id = ledgers.next_id(holder, occupant);
        ledgers.sheddable.insert(id, occupant, now);
        Registration {
            occupancy: Arc::clone(self),
            id,
            is_sheddable: true,
            has_victims: false,
        }
    }

    /// A displaced connection counts, because either it or its successor is about to close.
    pub(crate) fn has_sheddable(&self, pool: Pool) -> bool {
        let ledgers = self.0.lock();
        let mut displaced = ledgers.displaced.values();
        ledgers.sheddable.total(pool) > 0 || displaced.any(|(victim, _)| victim.is_in(pool))
    }

    /// How much of the pool the sheddable connections of `address` use.
    pub(crate) fn sheddable_usage(&self, pool: Pool, address: IpAddr) -> usize {
        self.0.lock().sheddable.usage(pool, address_holder(address))
    }

    /// Whether `address` has several sheddable connections, and is among those that `to_shed` takes
    /// from.
    pub(crate) fn is_among_largest(&self, pool: Pool, address: IpAddr) -> bool {
        let ledgers = self.0.lock();
        let ledger = &ledgers.sheddable;
        let largest = ledger.ranking(pool).next().map_or(0, |(_, usage)| usage);
        let usage = ledger.usage(pool, address_holder(address));
        usage > 1 && 2 * usage > largest
    }

    /// Up to `count` connections to shed: the older half of those of the largest addresses, as far
    /// as their grace period has ended. Smaller addresses are spared even if that leaves none.
    pub(crate) fn to_shed(&self, pool: Pool, count: usize, now: MonotonicTime) -> Vec<Occupant> {
        let ledgers = self.0.lock();
        let ledger = &ledgers.sheddable;
        let largest = ledger.ranking(pool).next().map_or(0, |(_, usage)| usage);
        let mut chosen = Vec::new();
        for (holder, usage) in ledger.ranking(pool).take(count) {
            if 2 * usage <= largest {
                break;
            }
            let wanted = usage.div_ceil(2).min(count - chosen.len());
            let by_listener = ledger.entries_of(holder, pool);
            let mut oldest: Vec<_> = by_listener.flat_map(|range| range.take(wanted)).collect();
            oldest.sort_by_key(|((_, _, number), _)| *number);
            for (_, (occupant, since)) in oldest.into_iter().take(wanted) {
                if now >= since.plus_millis(SHED_GRACE_MS) {
                    chosen.push(*occupant);
                }
            }
        }
        chosen
    }

    /// Counts a connection of the principal `holder`, or returns the pool that has no room for it.
    /// `predecessor` is the connection that it is about to take over.
    pub(super) fn log_in(
        self: &Arc<Self>,
        occupant: Occupant,
        holder: u64,
        predecessor: Option<&Registration>,
        capacity: Capacity,
    ) -> Result<Registration, Pool> {
        let mut ledgers = self.0.lock();
        let id = ledgers.next_id(holder, occupant);
        let predecessor = predecessor.filter(|other| other.holder() == holder);
        let limits = [capacity.listener, capacity.descriptors];
        for ((pool, amount), limit) in occupant.charges().into_iter().zip(limits) {
            // If the limit has been lowered, it is enough that the usage does not grow.
            let limit = limit.max(ledgers.logged_in.total(pool));
            while ledgers.logged_in.total(pool) + amount > limit {
                let ledger = &ledgers.logged_in;
                let own = predecessor.and_then(|other| ledger.get(other.id, pool));
                let other = || ledger.displaceable(pool, holder, amount, &ledgers.victims);
                let Some((victim_id, victim)) = own.or_else(other) else {
                    ledgers.reinstate_victims_of(id);
                    return Err(pool);
                };
                ledgers.logged_in.remove(victim_id);
                ledgers.displaced.insert(victim_id, (victim, pool));
                ledgers.victims.entry(id).or_default().push(victim_id);
            }
        }
        ledgers.logged_in.insert(id, occupant, ());
        Ok(Registration {
            occupancy: Arc::clone(self),
            id,
            is_sheddable: false,
            has_victims: ledgers.victims.contains_key(&id),
        })
    }
}

impl Ledgers {
    fn reinstate_victims_of(&mut self, login: EntryId) {
        for id in self.victims.remove(&login).unwrap_or_default() {
            if let Some((occupant, _)) = self.displaced.remove(&id) {
                self.logged_in.insert(id, occupant, ());
            }
        }
    }

    const fn next_id(&mut self, holder: u64, occupant: Occupant) -> EntryId {
        self.next_number += 1;
        (holder, occupant.listener, self.next_number)
    }
}

impl Registration {
    pub(super) const fn holder(&self) -> u64 {
        self.id.0
    }

    /// Makes a login final. Returns the connections that the caller must close to make room for it.
    pub(super) fn confirm(&self) -> Vec<(Occupant, Pool)> {
        if !self.has_victims {
            return Vec::new();
        }
        let mut ledgers = self.occupancy.0.lock();
        let victims = ledgers.victims.remove(&self.id).unwrap_or_default();
        let open = victims.iter().filter_map(|id| ledgers.displaced.remove(id));
        open.collect()
    }

    pub(super) const fn is_sheddable(&self) -> bool {
        self.is_sheddable
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut ledgers = self.occupancy.0.lock();
        if self.is_sheddable {
            ledgers.sheddable.remove(self.id);
        } else {
            ledgers.logged_in.remove(self.id);
            ledgers.displaced.remove(&self.id);
            ledgers.reinstate_victims_of(self.id);
        }
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration")
            .field("is_sheddable", &self.is_sheddable)
            .finish_non_exhaustive()
    }
}

impl<T> Ledger<T> {
    const fn new(min_ranked: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            tallies: BTreeMap::new(),
            min_ranked,
        }
    }

    fn total(&self, pool: Pool) -> usize {
        self.tallies.get(&pool).map_or(0, |tally| tally.total)
    }

    fn usage(&self, pool: Pool, holder: u64) -> usize {
        let tally = self.tallies.get(&pool);
        let entry = tally.and_then(|tally| tally.holders.get(&holder));
        entry.map_or(0, |(usage, _)| *usage)
    }

    /// The holders and their usage, largest first.
    fn ranking(&self, pool: Pool) -> impl Iterator<Item = (u64, usize)> {
        let tally = self.tallies.get(&pool);
        let ranking = tally.into_iter().flat_map(|tally| &tally.ranking);
        ranking.map(|(Reverse(usage), _, holder)| (*holder, *usage))
    }

    /// For each of the pool's listeners, the holder's connections from the oldest.
    fn entries_of(
        &self,
        holder: u64,
        pool: Pool,
    ) -> impl Iterator<Item = Range<'_, EntryId, (Occupant, T)>> {
        self.tallies.keys().filter_map(move |other| {
            let Pool::Listener(listener) = *other else {
                return None;
            };
            let is_in_pool = pool == Pool::Descriptors || pool == *other;
            let ids = (holder, listener, 0)..=(holder, listener, u64::MAX);
            is_in_pool.then(|| self.entries.range(ids))
        })
    }

    /// `None` unless the connection counts in `pool`.
    fn get(&self, id: EntryId, pool: Pool) -> Option<(EntryId, Occupant)> {
        let (occupant, _) = self.entries.get(&id)?;
        occupant.is_in(pool).then_some((id, *occupant))
    }

    /// The newest connection of the largest holder, if that would still have as much as `holder`
    /// with a further `amount`. A login that has `victims` is spared: its room may be theirs.
    fn displaceable(
        &self,
        pool: Pool,
        holder: u64,
        amount: usize,
        victims: &BTreeMap<EntryId, Vec<EntryId>>,
    ) -> Option<(EntryId, Occupant)> {
        let (largest, usage) = self.ranking(pool).next()?;
        let newest = self.entries_of(largest, pool);
        let newest =
            newest.filter_map(|mut range| range.rfind(|(id, _)| !victims.contains_key(id)));
        let (id, (victim, _)) = newest.max_by_key(|((_, _, number), _)| *number)?;
        let freed = match pool {
            Pool::Descriptors => usize::from(victim.descriptors),
            Pool::Listener(_) => 1,
        };
        (usage - freed >= self.usage(pool, holder) + amount).then_some((*id, *victim))
    }

    fn insert(&mut self, id: EntryId, occupant: Occupant, value: T) {
        self.entries.insert(id, (occupant, value));
        for (pool, amount) in occupant.charges() {
            let tally = self.tallies.entry(pool).or_default();
            tally.update(id, self.min_ranked, |usage| usage + amount);
        }
    }

    /// Does nothing if the connection has been displaced.
    fn remove(&mut self, id: EntryId) {
        let Some((occupant, _)) = self.entries.remove(&id) else {
            return;
        };
        for (pool, amount) in occupant.charges() {
            let tally = self.tallies.entry(pool).or_default();
            tally.update(id, self.min_ranked, |usage| usage - amount);
        }
    }
}

impl Tally {
    fn update(&mut self, id: EntryId, min_ranked: usize, change: impl FnOnce(usize) -> usize) {
        let (holder, _, number) = id;
        let (old, since) = self.holders.remove(&holder).unwrap_or((0, number));
        let new = change(old);
        self.total = self.total - old + new;
        self.ranking.remove(&(Reverse(old), since, holder));
        if new > 0 {
            self.holders.insert(holder, (new, since));
        }
        if new >= min_ranked {
            self.ranking.insert((Reverse(new), since, holder));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: Capacity = Capacity {
        descriptors: 6,
        listener: 4,
    };

    fn occupant(slot: u32, listener: u16, descriptors: u8) -> Occupant {
        let key = ConnectionKey {
            slot,
            generation: 0,
        };
        Occupant {
            reactor: ReactorNumber(0),
            key,
            listener,
            descriptors,
        }
    }

    #[test]
    fn largest_principal_is_displaced_until_the_shares_are_even() {
        let occupancy = Arc::new(Occupancy::default());
        let mut registrations = Vec::new();
        // Returns the slots of the displaced connections.
        let mut log_in = |holder: u64, occupant: Occupant| -> Result<Vec<u32>, Pool> {
            let registration = occupancy.log_in(occupant, holder, None, CAPACITY)?;
            let displaced = registration.confirm().into_iter();
            registrations.push(registration);
            Ok(displaced.map(|(victim, _)| victim.key.slot).collect())
        };
        for (slot, listener) in [(0, 0), (1, 0), (2, 0), (3, 0), (4, 1), (5, 1)] {
            assert_eq!(log_in(1, occupant(slot, listener, 1)), Ok(vec![]));
        }
        assert_eq!(log_in(1, occupant(6, 0, 1)), Err(Pool::Listener(0)));
        assert_eq!(log_in(1, occupant(6, 1, 1)), Err(Pool::Descriptors));
        // Listener 0 is full, so the newest on that listener is displaced, not the newest of all.
        assert_eq!(log_in(2, occupant(6, 0, 1)), Ok(vec![3]));
        // A QUIC connection takes two descriptors, and so displaces two TCP connections.
        assert_eq!(log_in(3, occupant(7, 2, 2)), Ok(vec![5, 4]));
        assert_eq!(log_in(4, occupant(8, 2, 2)), Err(Pool::Descriptors));
        assert_eq!(log_in(2, occupant(8, 1, 1)), Ok(vec![2]));
        assert_eq!(log_in(1, occupant(9, 1, 1)), Err(Pool::Descriptors));
        assert_eq!(log_in(2, occupant(9, 1, 1)), Err(Pool::Descriptors));
        drop(registrations);
        let ledgers = occupancy.0.lock();
        let mut tallies = ledgers.logged_in.tallies.values();
        assert!(tallies.all(|tally| tally.holders.is_empty() && tally.ranking.is_empty()));
    }

    #[test]
    fn flood_from_one_address_does_not_shed_a_slow_login_from_another() {
        let occupancy = Arc::new(Occupancy::default());
        let at = MonotonicTime::from_millis;
        let add = |slot: u32, address: &str, millis: u64| {
            occupancy.add_sheddable(occupant(slot, 0, 1), address.parse().unwrap(), at(millis))
        };
        let to_shed = |millis: u64| -> Vec<u32> {
            let chosen = occupancy.to_shed(Pool::Descriptors, 32, at(millis));
            chosen.iter().map(|victim| victim.key.slot).collect()
        };
        let _slow = add(0, "10.0.0.2", 0);
        let flood = [1, 2, 3, 4].map(|slot| add(slot, &format!("2001:db8::{slot}"), 1_000));
        assert!(to_shed(1_050).is_empty());
        assert_eq!(to_shed(1_100), [1, 2]);
        assert!(!occupancy.has_sheddable(Pool::Listener(1)));
        drop(flood);
        let _later = add(5, "10.0.0.1", 1_000);
        assert_eq!(to_shed(1_100), [0, 5]);
    }
}
