//! Limits the total memory used by partially received MQTT packets.
//!
//! The size of each packet is limited, but a large number of connections may each send part of one.
//! All reactors (broker threads) therefore share a budget. A reactor that finds the budget exceeded
//! closes whichever of its own connections has the largest buffer. Those of a tenant other than the
//! default one count as one buffer, of which the largest goes first. Connections that have not
//! completed CONNECT are unauthenticated and have a separate budget; a legitimate client buffers
//! little at that stage, and only briefly.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_model::ids::TenantId;

use crate::util::LogThrottle;

/// The budget for connections that have not completed CONNECT: enough for 100,000 clients that
/// reconnect at once and all stall in the middle of their CONNECT.
pub(super) const PRE_CONNECT_LIMIT_BYTES: usize = 64 * 1024 * 1024;

/// A connection's index in its reactor's table.
type ConnectionIndex = u32;

/// What the reactors share of the two budgets.
#[derive(Debug, Default)]
pub(crate) struct PartialPacketTotals {
    pub(super) pre_connect: Arc<AtomicUsize>,
    pub(super) connected: Arc<AtomicUsize>,
    pub(super) eviction_warning: Arc<LogThrottle>,
}

/// One reactor's view of a shared budget.
#[derive(Debug)]
pub(super) struct PartialPacketBudget {
    /// The limit on `total_bytes`.
    limit: usize,
    /// Bytes buffered on all reactors.
    total_bytes: Arc<AtomicUsize>,
    /// Bytes buffered on this reactor.
    local_bytes: usize,
    /// The connections that have buffered bytes, ordered by tenant and then by how many.
    by_bytes: BTreeSet<(TenantId, usize, ConnectionIndex)>,
    by_connection: HashMap<ConnectionIndex, (TenantId, usize)>,
    /// Only the tenants that have buffered bytes on this reactor.
    by_tenant: BTreeMap<TenantId, usize>,
}

impl PartialPacketBudget {
    pub(super) fn new(limit: usize, total_bytes: Arc<AtomicUsize>) -> Self {
        Self {
            limit,
            total_bytes,
            local_bytes: 0,
            by_bytes: BTreeSet::new(),
            by_connection: HashMap::new(),
            by_tenant: BTreeMap::new(),
        }
    }

    /// Sets the number of bytes buffered for a connection. Pass 0 when it closes.
    pub(super) fn set(&mut self, connection: ConnectionIndex, tenant: TenantId, bytes: usize) {
        let previous = match bytes {
            // Fast path: no connection has buffered bytes, so there is nothing to remove.
            0 if self.local_bytes == 0 => return,
            0 => self.by_connection.remove(&connection),
            bytes => self.by_connection.insert(connection, (tenant, bytes)),
        };
        if let Some((owner, previous)) = previous {
            self.by_bytes.remove(&(owner, previous, connection));
            let of_owner = self.by_tenant.entry(owner).or_default();
            *of_owner -= previous;
            if *of_owner == 0 {
                self.by_tenant.remove(&owner);
            }
            self.local_bytes -= previous;
            self.total_bytes.fetch_sub(previous, Ordering::Relaxed);
        }
        if bytes > 0 {
            self.by_bytes.insert((tenant, bytes, connection));
            *self.by_tenant.entry(tenant).or_default() += bytes;
            self.local_bytes += bytes;
            self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Returns the largest local connection of the largest holder, if the total exceeds the limit.
    pub(super) fn largest_above_limit(&self) -> Option<ConnectionIndex> {
        if self.local_bytes == 0 || self.total_bytes.load(Ordering::Relaxed) <= self.limit {
            return None;
        }
        let holders = self.by_tenant.iter().filter_map(|(&tenant, &of_tenant)| {
            let last = (tenant, usize::MAX, ConnectionIndex::MAX);
            let &(_, bytes, connection) = self.by_bytes.range(..=last).next_back()?;
            let held = if tenant.is_default() {
                bytes
            } else {
                of_tenant
            };
            Some((held, connection))
        });
        holders.max().map(|(_, connection)| connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_buffer_is_evicted_above_limit() {
        let total_bytes = Arc::new(AtomicUsize::new(0));
        let new_budget = || PartialPacketBudget::new(100, Arc::clone(&total_bytes));
        let mut reactor_a = new_budget();
        let mut reactor_b = new_budget();
        reactor_a.set(1, TenantId::DEFAULT, 60);
        reactor_a.set(2, TenantId::DEFAULT, 40);
        assert_eq!(reactor_a.largest_above_limit(), None);
        reactor_a.set(3, TenantId::DEFAULT, 1);
        assert_eq!(reactor_a.largest_above_limit(), Some(1));
        reactor_a.set(2, TenantId::DEFAULT, 70);
        assert_eq!(reactor_a.largest_above_limit(), Some(2));
        reactor_a.set(2, TenantId::DEFAULT, 0);
        assert_eq!(reactor_a.largest_above_limit(), None);
        reactor_b.set(1, TenantId::DEFAULT, 50);
        assert_eq!(reactor_b.largest_above_limit(), Some(1));
        assert_eq!(reactor_a.largest_above_limit(), Some(1));
        reactor_b.set(1, TenantId::DEFAULT, 0);
        assert_eq!(reactor_a.largest_above_limit(), None);
        reactor_a.set(7, TenantId::DEFAULT, 0);
        reactor_a.set(1, TenantId::DEFAULT, 0);
        reactor_a.set(3, TenantId::DEFAULT, 0);
        assert_eq!(reactor_a.local_bytes, 0);
        assert!(reactor_a.by_bytes.is_empty() && reactor_a.by_connection.is_empty());
    }

    #[test]
    fn tenant_with_many_small_buffers_pays_before_a_larger_one_of_another() {
        let [flood, bystander] = [1, 2].map(TenantId::new);
        let mut budget = PartialPacketBudget::new(100, Arc::default());
        for connection in 0..7 {
            budget.set(connection, flood, 10);
        }
        budget.set(7, bystander, 20);
        budget.set(8, TenantId::DEFAULT, 20);
        assert_eq!(budget.largest_above_limit(), Some(6));
        budget.set(6, flood, 0);
        assert_eq!(budget.largest_above_limit(), None);
    }

    #[test]
    fn buffers_of_a_tenant_on_other_reactors_do_not_cost_a_smaller_one() {
        let [flood, bystander] = [1, 2].map(TenantId::new);
        let total_bytes = Arc::new(AtomicUsize::new(0));
        let mut reactors =
            [(); 3].map(|()| PartialPacketBudget::new(100, Arc::clone(&total_bytes)));
        reactors[0].set(1, flood, 30);
        reactors[1].set(1, flood, 35);
        reactors[2].set(1, bystander, 40);
        assert_eq!(reactors[2].largest_above_limit(), None);
        assert_eq!(reactors[1].largest_above_limit(), Some(1));
    }
}
