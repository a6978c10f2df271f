//! Shares the node's queues fairly among a reactor's connections.
//!
//! What a connection adds to a queue is its *debt*, which is repaid at a fixed rate. A connection
//! with little debt never waits. While the queue is congested, the others wait in order of debt,
//! lowest first, until there is room or their debt is repaid. The queue itself stays in order of
//! arrival, so commands that depend on one another cannot be reordered.

use std::collections::BTreeMap;

use quorate_model::ids::ObjectId;
use quorate_mqtt::time::MonotonicTime;

use crate::util::ids::ConnectionKey;

const REPAID_BYTES_PER_MS: u64 = 64;
/// The debt up to which a connection does not wait.
const FREE_DEBT_BYTES: u64 = 32 * 1024;
/// Bounds a wait to 5 s. Connections at this limit take turns.
const MAX_DEBT_BYTES: u64 = FREE_DEBT_BYTES + 5_000 * REPAID_BYTES_PER_MS;

/// A queue that all of the node's clients share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    Proposals,
    /// The writer of this shard of the message log.
    Log(u8),
    /// The node's window for this object. It has no debt of its own, but uses that of the log.
    Object(ObjectId),
}

/// One connection's debts. Each is stored as the time at which it is repaid, multiplied by
/// `REPAID_BYTES_PER_MS`, so that it needs no update as time passes.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    proposals: u64,
    log: u64,
    /// The shard to which the client's latest message was appended.
    shard: Option<u8>,
    /// The connection has waited, so its next packet does not.
    pub(super) has_turn: bool,
    /// Its latest wait was for an object. A turn at another resource does not open a window.
    pub(crate) has_awaited_object: bool,
}

impl Usage {
    pub(crate) const fn shard(&self) -> Option<u8> {
        self.shard
    }

    pub(super) fn charge(&mut self, resource: Resource, cost: usize, now: MonotonicTime) {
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

/// The connections that wait for a resource, each at most once.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// Ordered by due time, and then by arrival. No inner map is empty.
    by_resource: BTreeMap<Resource, BTreeMap<(MonotonicTime, u64), ConnectionKey>>,
    arrivals: u64,
}

impl Waiters {
    pub(super) fn add(&mut self, resource: Resource, due_at: MonotonicTime, key: ConnectionKey) {
        self.arrivals += 1;
        let waiters = self.by_resource.entry(resource).or_default();
        waiters.insert((due_at, self.arrivals), key);
    }

    /// The resources for which a connection waits.
    pub(crate) fn resources(&self) -> impl Iterator<Item = Resource> {
        self.by_resource.keys().copied()
    }

    /// Removes the connection with the lowest debt, if it may proceed. It may have closed.
    pub(super) fn pop(
        &mut self,
        resource: Resource,
        is_congested: bool,
        now: MonotonicTime,
    ) -> Option<ConnectionKey> {
        let waiters = self.by_resource.get_mut(&resource)?;
        let first = waiters.first_entry()?;
        if is_congested && first.key().0 > now {
            return None;
        }
        let key = first.remove();
        if waiters.is_empty() {
            self.by_resource.remove(&resource);
        }
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: MonotonicTime = MonotonicTime::from_millis(10_000);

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
        let key = |slot| ConnectionKey {
            slot,
            generation: 0,
        };
        let mut waiters = Waiters::default();
        let resource = Resource::Proposals;
        for (slot, wait_s) in [(1, 5), (2, 5), (3, 1)] {
            waiters.add(resource, NOW.plus_seconds(wait_s), key(slot));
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
}
