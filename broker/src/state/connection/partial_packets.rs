//! Limits the total memory used by partially received MQTT packets.
//!
//! The size of each packet is limited, but a large number of connections may each send part of one.
//! All reactors (broker threads) therefore share a budget. A reactor that finds the budget exceeded
//! *evicts* the connection with the largest buffer, which its own reactor then closes. Those of a
//! tenant other than the default one count as one buffer, of which the largest goes first.
//! Connections that have not completed CONNECT are unauthenticated and have a separate budget; a
//! legitimate client buffers little at that stage, and only briefly.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::TenantId;

use crate::util::LogThrottle;
use crate::util::ids::{ReactorNumber, ReactorSet};

/// The budget for connections that have not completed CONNECT: enough for 100,000 clients that
/// reconnect at once and all stall in the middle of their CONNECT.
pub(super) const PRE_CONNECT_LIMIT_BYTES: usize = 64 * 1024 * 1024;
/// Limits `has_spare_room`, because the default budget can exceed a small node's memory.
const MAX_SPARE_BYTES: usize = 32 * 1024 * 1024;

/// A connection's index in its reactor's table.
type ConnectionIndex = u32;
type ConnectionAddr = (ReactorNumber, ConnectionIndex);

/// What the reactors share of the two budgets.
#[derive(Debug, Default)]
pub(crate) struct PartialPacketTotals {
    pub(super) pre_connect: Arc<Mutex<Buffers>>,
    pub(super) connected: Arc<Mutex<Buffers>>,
    pub(super) eviction_warning: Arc<LogThrottle>,
}

/// The buffers of all reactors in one budget.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    total_bytes: usize,
    by_bytes: BTreeSet<(TenantId, usize, ConnectionAddr)>,
    by_connection: HashMap<ConnectionAddr, (TenantId, usize)>,
    /// Only the tenants that have buffered bytes.
    by_tenant: BTreeMap<TenantId, usize>,
    /// These no longer count, so that no other connection is evicted for their bytes.
    evicted: BTreeSet<ConnectionAddr>,
}

/// One reactor's view of a shared budget.
#[derive(Debug)]
pub(super) struct PartialPacketBudget {
    limit: usize,
    reactor: ReactorNumber,
    buffers: Arc<Mutex<Buffers>>,
    /// This reactor's connections in `buffers`, evicted or not. The others never take the lock.
    charged: HashSet<ConnectionIndex>,
}

impl Buffers {
    fn insert(&mut self, connection: ConnectionAddr, tenant: TenantId, bytes: usize) {
        self.by_connection.insert(connection, (tenant, bytes));
        self.by_bytes.insert((tenant, bytes, connection));
        *self.by_tenant.entry(tenant).or_default() += bytes;
        self.total_bytes += bytes;
    }

    fn remove(&mut self, connection: ConnectionAddr) {
        let Some((tenant, bytes)) = self.by_connection.remove(&connection) else {
            return;
        };
        self.by_bytes.remove(&(tenant, bytes, connection));
        let of_tenant = self.by_tenant.entry(tenant).or_default();
        *of_tenant -= bytes;
        if *of_tenant == 0 {
            self.by_tenant.remove(&tenant);
        }
        self.total_bytes -= bytes;
    }

    /// Returns the largest connection of the largest holder, if the total exceeds `limit`.
    fn largest_above(&self, limit: usize) -> Option<ConnectionAddr> {
        if self.total_bytes <= limit {
            return None;
        }
        let holders = self.by_tenant.iter().filter_map(|(&tenant, &of_tenant)| {
            let end = (tenant, usize::MAX, (ReactorNumber(0), 0));
            let &(_, bytes, connection) = self.by_bytes.range(..end).next_back()?;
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

impl PartialPacketBudget {
    pub(super) fn new(limit: usize, reactor: ReactorNumber, buffers: Arc<Mutex<Buffers>>) -> Self {
        Self {
            limit,
            reactor,
            buffers,
            charged: HashSet::new(),
        }
    }

    /// Sets the number of bytes buffered for a connection. Pass 0 when it closes. An evicted
    /// connection that frees its buffer in time is spared.
    pub(super) fn set(&mut self, connection: ConnectionIndex, tenant: TenantId, bytes: usize) {
        if bytes > 0 {
            self.charged.insert(connection);
        } else if self.charged.is_empty() || !self.charged.remove(&connection) {
            return;
        }
        let connection = (self.reactor, connection);
        let mut buffers = self.buffers.lock();
        buffers.remove(connection);
        if bytes == 0 {
            buffers.evicted.remove(&connection);
        } else if !buffers.evicted.contains(&connection) {
            buffers.insert(connection, tenant, bytes);
        }
    }

    /// Whether there is room for `bytes` of input that could also stay in its socket. Such input
    /// leaves most of the budget to the packets that must be buffered.
    pub(super) fn has_spare_room(&self, bytes: usize) -> bool {
        self.buffers.lock().total_bytes + bytes <= MAX_SPARE_BYTES.min(self.limit / 4)
    }

    /// Evicts connections while the limit is exceeded, and adds the other reactors that must close
    /// some to `others`. Returns one that this reactor must close, until its bytes are set to 0.
    pub(super) fn evict(&self, others: &mut ReactorSet) -> Option<ConnectionIndex> {
        if self.charged.is_empty() {
            return None;
        }
        let mut buffers = self.buffers.lock();
        while let Some(largest) = buffers.largest_above(self.limit) {
            buffers.remove(largest);
            buffers.evicted.insert(largest);
            let (reactor, _) = largest;
            if reactor != self.reactor {
                others.insert(reactor);
            }
        }
        let own = (self.reactor, 0)..=(self.reactor, ConnectionIndex::MAX);
        let (_, connection) = *buffers.evicted.range(own).next()?;
        Some(connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The views of `N` reactors of a budget of 100 bytes.
    fn budgets<const N: usize>() -> [PartialPacketBudget; N] {
        let buffers = Arc::<Mutex<Buffers>>::default();
        std::array::from_fn(|reactor| {
            PartialPacketBudget::new(100, ReactorNumber::new(reactor), Arc::clone(&buffers))
        })
    }

    fn evict(budget: &PartialPacketBudget) -> Option<ConnectionIndex> {
        budget.evict(&mut ReactorSet::default())
    }

    #[test]
    fn largest_buffer_is_evicted_above_limit() {
        let [mut reactor_a, mut reactor_b] = budgets();
        reactor_a.set(1, TenantId::DEFAULT, 60);
        reactor_a.set(2, TenantId::DEFAULT, 40);
        assert_eq!(evict(&reactor_a), None);
        reactor_a.set(3, TenantId::DEFAULT, 1);
        assert_eq!(evict(&reactor_a), Some(1));
        reactor_a.set(1, TenantId::DEFAULT, 0);
        reactor_a.set(1, TenantId::DEFAULT, 60);
        reactor_a.set(2, TenantId::DEFAULT, 70);
        assert_eq!(evict(&reactor_a), Some(2));
        reactor_a.set(2, TenantId::DEFAULT, 0);
        assert_eq!(evict(&reactor_a), None);
        reactor_b.set(1, TenantId::DEFAULT, 50);
        assert_eq!(evict(&reactor_b), None);
        assert_eq!(evict(&reactor_a), Some(1));
        reactor_b.set(1, TenantId::DEFAULT, 0);
        reactor_a.set(7, TenantId::DEFAULT, 0);
        reactor_a.set(1, TenantId::DEFAULT, 0);
        assert_eq!(evict(&reactor_a), None);
        reactor_a.set(3, TenantId::DEFAULT, 0);
        let buffers = reactor_a.buffers.lock();
        assert_eq!(buffers.total_bytes, 0);
        assert!(buffers.by_bytes.is_empty() && buffers.by_connection.is_empty());
        assert!(buffers.evicted.is_empty() && reactor_a.charged.is_empty());
    }

    #[test]
    fn tenant_with_many_small_buffers_pays_before_a_larger_one_of_another() {
        let [flood, bystander] = [1, 2].map(TenantId::new);
        let [mut budget] = budgets();
        for connection in 0..7 {
            budget.set(connection, flood, 10);
        }
        budget.set(7, bystander, 20);
        budget.set(8, TenantId::DEFAULT, 20);
        assert_eq!(evict(&budget), Some(6));
        budget.set(6, flood, 0);
        assert_eq!(evict(&budget), None);
    }

    #[test]
    fn buffers_of_a_tenant_on_other_reactors_do_not_cost_a_smaller_one() {
        let [flood, bystander] = [1, 2].map(TenantId::new);
        let mut reactors = budgets::<3>();
        reactors[0].set(1, flood, 30);
        reactors[1].set(1, flood, 35);
        reactors[2].set(1, bystander, 40);
        let mut others = ReactorSet::default();
        assert_eq!(reactors[2].evict(&mut others), None);
        assert_eq!(Vec::from_iter(others), [ReactorNumber::new(1)]);
        // It is read once more before its reactor learns of the eviction.
        reactors[1].set(1, flood, 45);
        assert_eq!(reactors.each_ref().map(evict), [None, Some(1), None]);
    }
}
