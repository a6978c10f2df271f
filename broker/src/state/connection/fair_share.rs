//! Shares the node's queues fairly among a reactor's connections.
//!
//! What a connection adds to a queue is its *debt*, which is repaid at a fixed rate. A connection
//! with little debt never waits. While the queue is congested, the others wait in order of debt,
//! lowest first, until there is room or their debt is repaid. The queue itself stays in order of
//! arrival, so commands that depend on one another cannot be reordered.
//!
//! A principal gains little from many connections: the principals take turns at the room, and one
//! whose connections together add much without waiting is charged more for it. Under
//! contention, its light connections then also wait for room in the log's queues.

use std::collections::BTreeMap;

use quorate_model::ids::ObjectId;
use quorate_mqtt::time::MonotonicTime;

use super::contention::{Contention, Rivalry};
use crate::util::ids::ConnectionKey;

const REPAID_BYTES_PER_MS: u64 = 64;
/// The debt up to which a connection does not wait.
const FREE_DEBT_BYTES: u64 = 32 * 1024;
/// Bounds a wait to 5 s. Connections at this limit take turns.
const MAX_DEBT_BYTES: u64 = FREE_DEBT_BYTES + 5_000 * REPAID_BYTES_PER_MS;

/// A principal may add as much without waiting as this many connections.
const CONNECTIONS_PER_PRINCIPAL: usize = 16;
/// Multiplies the costs of a principal beyond that. Each connection keeps 2 KB/s, so that the
/// ordinary devices of a large fleet still do not wait.
const SURCHARGE_FACTOR: usize = 32;
const PRINCIPAL_BUCKETS: usize = 1_024;
/// The allowances of this many connections add up to a turn's work budget.
const MAX_RESUMED_PER_PRINCIPAL: usize = 512;
/// The work that reading a principal's connections may cause once a turn's budget is spent.
const OVERTIME_PER_PRINCIPAL: usize = 16 * 1024;
/// This many light connections are served in one turn of their principal. A heavy one may add as
/// much with a single message.
const LIGHT_WAITERS_PER_TURN: usize = 1_024;

/// A queue that all of the node's clients share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    Proposals,
    /// The writer of this shard of the message log.
    Log(u8),
    /// The node's window for this object. It has no debt of its own, but uses that of the log.
    Object(ObjectId),
}

/// What to check a message of `cost` bytes with if its connection is to have no free debt, and only
/// the rate of one with a surcharge.
pub(crate) const fn without_allowance(cost: usize) -> usize {
    FREE_DEBT_BYTES as usize + SURCHARGE_FACTOR * cost
}

/// One connection's debts. Each is stored as the time at which it is repaid, multiplied by
/// `REPAID_BYTES_PER_MS`, so that it needs no update as time passes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    proposals: u64,
    log: u64,
    /// The shard to which the client's latest message was appended.
    shard: Option<u8>,
    /// The connection has waited, so its next packet does not.
    pub(crate) has_turn: bool,
    /// The client connected while the node was short of memory.
    pub(crate) uses_memory_reserve: bool,
    /// Its latest wait was for an object. A turn at another resource does not open a window.
    pub(crate) has_awaited_object: bool,
}

impl Usage {
    pub(crate) const fn shard(&self) -> Option<u8> {
        self.shard
    }

    fn charge(&mut self, resource: Resource, cost: usize, now: MonotonicTime) {
        let repaid_at = self.repaid_at(resource, cost, now);
        match resource {
            Resource::Proposals => self.proposals = repaid_at,
            Resource::Log(shard) => (self.log, self.shard) = (repaid_at, Some(shard)),
            Resource::Object(_) => self.log = repaid_at,
        }
    }

    /// When the connection may add `cost` even if the queue is congested.
    pub(crate) fn due_at(
        &self,
        resource: Resource,
        cost: usize,
        now: MonotonicTime,
    ) -> MonotonicTime {
        let due_at = self
            .repaid_at(resource, cost, now)
            .saturating_sub(FREE_DEBT_BYTES);
        MonotonicTime::from_millis(due_at / REPAID_BYTES_PER_MS)
    }

    fn repaid_at(&self, resource: Resource, cost: usize, now: MonotonicTime) -> u64 {
        let repaid_at = match resource {
            Resource::Proposals => self.proposals,
            Resource::Log(_) | Resource::Object(_) => self.log,
        };
        let now = now.millis() * REPAID_BYTES_PER_MS;
        (repaid_at.max(now) + cost as u64).min(now + MAX_DEBT_BYTES)
    }
}

/// What the principals of a reactor have added without having to wait.
#[derive(Debug)]
pub(super) struct Principals {
    /// By their hash, so that millions take no more memory. Those in one bucket are charged as one.
    buckets: Vec<Usage>,
    /// Among the users of the queues on this reactor. The surcharge depends on it.
    rivalry: Rivalry,
    pub(super) contention: Contention,
    /// The work of each principal's reads since the budget of this turn was spent.
    overtime: BTreeMap<u64, usize>,
}

impl Principals {
    pub(super) fn new(contention: Contention) -> Self {
        Self {
            buckets: vec![Usage::default(); PRINCIPAL_BUCKETS],
            rivalry: Rivalry::default(),
            contention,
            overtime: BTreeMap::new(),
        }
    }

    /// Adds `cost` to the debt of a connection of the principal `holder`.
    #[inline]
    pub(super) fn charge(
        &mut self,
        holder: u64,
        connection: &mut Usage,
        resource: Resource,
        mut cost: usize,
        now: MonotonicTime,
    ) {
        self.rivalry.record(holder, now);
        self.contention.record(holder, now);
        let has_local_rival = self.rivalry.is_active(now);
        if has_local_rival || self.contention.is_active(now) {
            let principal = &mut self.buckets[holder as usize % PRINCIPAL_BUCKETS];
            // One flooding connection waits by itself, and must not make its siblings pay.
            if connection.due_at(resource, 0, now) <= now {
                let free = cost.min(FREE_DEBT_BYTES as usize);
                principal.charge(resource, free / CONNECTIONS_PER_PRINCIPAL, now);
            }
            if has_local_rival && principal.due_at(resource, 0, now) > now {
                cost *= SURCHARGE_FACTOR;
            }
        }
        connection.charge(resource, cost, now);
    }

    /// When the principal's light connections may add to `resource` even if it is congested.
    ///
    /// They never wait for the proposals. Claims do not, and keep that queue congested throughout a
    /// reconnect storm, so a fleet could not subscribe.
    #[inline]
    pub(super) fn due_at(
        &self,
        holder: u64,
        resource: Resource,
        now: MonotonicTime,
    ) -> MonotonicTime {
        if matches!(resource, Resource::Log(_)) && self.contention.is_active(now) {
            self.buckets[holder as usize % PRINCIPAL_BUCKETS].due_at(resource, 0, now)
        } else {
            now
        }
    }

    pub(super) fn start_turn(&mut self) {
        self.overtime.clear();
    }

    pub(super) fn charge_overtime(&mut self, holder: u64, work: usize, now: MonotonicTime) {
        self.contention.record(holder, now);
        *self.overtime.entry(holder).or_default() += work;
    }

    /// Whether the principal's further connections must leave their input for the next turn.
    pub(super) fn has_used_overtime(&self, holder: u64, now: MonotonicTime) -> bool {
        let work = self.overtime.get(&holder).copied().unwrap_or(0);
        work >= OVERTIME_PER_PRINCIPAL && self.contention.is_active(now)
    }
}

/// Divides the `yielded` connections, each with its principal, into those that a turn resumes and
/// those that it leaves. The first can use the whole budget, so the principals take turns at being
/// `first`.
pub(super) fn share_turn(
    mut yielded: Vec<(u64, ConnectionKey)>,
    first: &mut u64,
) -> (Vec<ConnectionKey>, Vec<ConnectionKey>) {
    yielded.sort_by_key(|(holder, _)| (*holder <= *first, *holder));
    if let Some((holder, _)) = yielded.first() {
        *first = *holder;
    }
    let mut resumed = Vec::new();
    let mut left = Vec::new();
    for of_principal in yielded.chunk_by(|a, b| a.0 == b.0) {
        let mut keys = of_principal.iter().map(|(_, key)| *key);
        resumed.extend(keys.by_ref().take(MAX_RESUMED_PER_PRINCIPAL));
        left.extend(keys);
    }
    (resumed, left)
}

/// The connections that wait for a resource, each at most once.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// No queue is empty.
    by_resource: BTreeMap<Resource, WaitQueue>,
    arrivals: u64,
}

/// A time, and the number of a waiting connection's arrival.
type Rank = (MonotonicTime, u64);

/// When a connection may proceed although the queue is congested.
#[derive(Clone, Copy, Debug)]
pub(super) struct Due {
    /// As far as its own debt is concerned, which orders the connections of a principal.
    pub(super) own: MonotonicTime,
    /// Set for a *light* connection, which waits only for its principal's debt.
    pub(super) principal: Option<MonotonicTime>,
}

/// Both maps have an entry for each connection.
#[derive(Debug, Default)]
struct WaitQueue {
    /// By the end of the wait, with the key in `by_holder`.
    holders: BTreeMap<Rank, (u64, Rank)>,
    by_holder: BTreeMap<(u64, Rank), (ConnectionKey, Due)>,
    /// The next room goes to the first principal from here on.
    next_holder: u64,
    /// The connections that have been served since a principal's turn last ended.
    served: usize,
}

impl Due {
    fn end(self) -> MonotonicTime {
        self.principal.unwrap_or(self.own)
    }
}

impl WaitQueue {
    fn pop(&mut self, is_congested: bool, now: MonotonicTime) -> Option<ConnectionKey> {
        let (holder, rank) = if is_congested {
            let (_, waiter) = self.holders.range(..=(now, u64::MAX)).next()?;
            *waiter
        } else {
            let later = self.by_holder.range((self.next_holder, Rank::default())..);
            let (&(holder, rank), &(_, due)) = later.chain(&self.by_holder).next()?;
            self.served += 1;
            if due.principal.is_some() && self.served < LIGHT_WAITERS_PER_TURN {
                self.next_holder = holder;
            } else {
                self.next_holder = holder.wrapping_add(1);
                self.served = 0;
            }
            (holder, rank)
        };
        let (key, due) = self.by_holder.remove(&(holder, rank))?;
        let (_, arrival) = rank;
        self.holders.remove(&(due.end(), arrival));
        Some(key)
    }
}

impl Waiters {
    pub(super) fn add(&mut self, resource: Resource, holder: u64, due: Due, key: ConnectionKey) {
        self.arrivals += 1;
        let rank = (due.own, self.arrivals);
        let waiters = self.by_resource.entry(resource).or_default();
        let end = (due.end(), self.arrivals);
        waiters.holders.insert(end, (holder, rank));
        waiters.by_holder.insert((holder, rank), (key, due));
    }

    /// The resources for which a connection waits.
    pub(crate) fn resources(&self) -> impl Iterator<Item = Resource> {
        self.by_resource.keys().copied()
    }

    /// Removes the connection whose turn it is, if one may proceed. It may have closed.
    pub(super) fn pop(
        &mut self,
        resource: Resource,
        is_congested: bool,
        now: MonotonicTime,
    ) -> Option<ConnectionKey> {
        let waiters = self.by_resource.get_mut(&resource)?;
        let key = waiters.pop(is_congested, now)?;
        if waiters.holders.is_empty() {
            self.by_resource.remove(&resource);
        }
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: MonotonicTime = MonotonicTime::from_millis(10_000);

    fn key(slot: u32) -> ConnectionKey {
        ConnectionKey {
            slot,
            generation: 0,
        }
    }

    fn heavy(own: MonotonicTime) -> Due {
        Due {
            own,
            principal: None,
        }
    }

    #[test]
    fn only_a_connection_with_a_large_recent_debt_waits() {
        let mut usage = Usage::default();
        usage.charge(Resource::Proposals, 1_000, NOW);
        assert!(usage.due_at(Resource::Proposals, 1_000, NOW) <= NOW);
        assert!(usage.due_at(Resource::Proposals, 1 << 20, NOW) > NOW);
        usage.charge(Resource::Proposals, 1 << 30, NOW);
        assert_eq!(
            usage.due_at(Resource::Proposals, 0, NOW),
            NOW.plus_seconds(5)
        );
        assert!(usage.due_at(Resource::Log(0), 0, NOW) <= NOW);
    }

    #[test]
    fn lowest_debt_goes_first_and_no_wait_outlasts_its_due_time() {
        let mut waiters = Waiters::default();
        let resource = Resource::Proposals;
        for (slot, wait_s) in [(1, 5), (2, 5), (3, 1)] {
            waiters.add(resource, 0, heavy(NOW.plus_seconds(wait_s)), key(slot));
        }
        assert_eq!(waiters.pop(resource, true, NOW), None);
        assert_eq!(waiters.pop(resource, false, NOW), Some(key(3)));
        assert_eq!(waiters.pop(resource, false, NOW), Some(key(1)));
        assert_eq!(
            waiters.pop(resource, true, NOW.plus_seconds(5)),
            Some(key(2))
        );
        assert_eq!(waiters.resources().count(), 0);
    }

    #[test]
    fn principals_take_turns_at_a_queue_however_many_connections_wait() {
        let mut waiters = Waiters::default();
        for slot in 0..1_000 {
            waiters.add(Resource::Proposals, 1, heavy(NOW), key(slot));
        }
        waiters.add(Resource::Proposals, 2, heavy(NOW), key(1_000));
        let served = [(); 3].map(|()| waiters.pop(Resource::Proposals, false, NOW).unwrap());
        assert_eq!(served, [0, 1_000, 1].map(key));
    }

    #[test]
    fn flood_over_many_connections_waits_but_light_siblings_and_a_lone_fleet_do_not() {
        let mut principals = Principals::new(Contention::default());
        // Whether a new connection must wait once it has added `cost`.
        let mut waits = |holder: u64, cost: usize| {
            let mut usage = Usage::default();
            principals.charge(holder, &mut usage, Resource::Log(0), cost, NOW);
            usage.due_at(Resource::Log(0), 0, NOW) > NOW
        };
        assert!((0..1_000).all(|_| !waits(1, 16_000)));
        assert!(!waits(2, 16_000));
        assert_eq!((0..1_000).filter(|_| !waits(1, 16_000)).count(), 32);
        assert!(!waits(1, 500));
        assert!(!waits(2, 16_000));
    }

    #[test]
    fn light_connections_have_a_joint_allowance_only_under_contention() {
        let log = Resource::Log(0);
        let flood = |principals: &mut Principals| {
            for _ in 0..5_000 {
                principals.charge(1, &mut Usage::default(), log, 900, NOW);
                principals.charge_overtime(1, 8, NOW);
            }
        };
        let mut principals = Principals::new(Contention::default());
        flood(&mut principals);
        assert!(principals.due_at(1, log, NOW) <= NOW);
        assert!(!principals.has_used_overtime(1, NOW));

        principals.charge(2, &mut Usage::default(), log, 900, NOW);
        flood(&mut principals);
        assert!(principals.due_at(1, log, NOW) > NOW);
        assert!(principals.due_at(2, log, NOW) <= NOW);
        assert!(principals.has_used_overtime(1, NOW));
        assert!(!principals.has_used_overtime(2, NOW));
        principals.start_turn();
        assert!(!principals.has_used_overtime(1, NOW));
    }

    #[test]
    fn light_waiters_precede_a_heavy_sibling_and_share_one_turn() {
        let log = Resource::Log(0);
        let mut waiters = Waiters::default();
        let soon = NOW.plus_millis(100);
        waiters.add(log, 1, heavy(soon), key(5_000));
        waiters.add(log, 2, heavy(soon), key(5_001));
        let light = Due {
            own: NOW,
            principal: Some(NOW.plus_seconds(5)),
        };
        for slot in 0..1_026 {
            waiters.add(log, 1, light, key(slot));
        }
        assert_eq!(waiters.pop(log, true, NOW), None);
        for slot in (0..1_024).chain([5_001, 1_024]) {
            assert_eq!(waiters.pop(log, false, NOW), Some(key(slot)));
        }
        assert_eq!(waiters.pop(log, true, soon), Some(key(5_000)));
        assert_eq!(waiters.pop(log, true, soon), None);
        assert_eq!(waiters.pop(log, true, light.end()), Some(key(1_025)));
        assert_eq!(waiters.resources().count(), 0);
    }

    #[test]
    fn principals_take_turns_at_the_budget_and_each_resumes_a_bounded_number() {
        let mut yielded: Vec<_> = (0..1_000).map(|slot| (1, key(slot))).collect();
        yielded.push((2, key(1_000)));
        let mut first = 0;
        for expected in [0, 1_000, 0] {
            let (resumed, left) = share_turn(yielded.clone(), &mut first);
            assert_eq!(resumed[0], key(expected));
            assert_eq!((resumed.len(), left.len()), (513, 488));
        }
    }
}
