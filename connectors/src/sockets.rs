//! Limits the connections of a node's connectors, so that they leave file descriptors for its storage.
//! It also limits the memory that their servers can fill.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::TenantId;

/// One tenant gets at most half, which leaves another one room for the largest packet.
const MAX_BUFFER_BYTES: usize = 4 * quorate_client::MAX_PACKET_BYTES;

/// The node's budget, as the connectors of one tenant see it.
#[derive(Clone, Debug)]
pub(crate) struct Sockets {
    budget: Arc<Mutex<Budget>>,
    tenant: TenantId,
}

#[derive(Debug)]
struct Budget {
    limit: usize,
    /// The sum of `by_holder`, and at most `limit`.
    used: usize,
    /// Has no zeros.
    by_holder: BTreeMap<(TenantId, Need), usize>,
    /// The sum of `buffered_by_tenant`, and at most `MAX_BUFFER_BYTES`.
    buffered: usize,
    /// Has no zeros.
    buffered_by_tenant: BTreeMap<TenantId, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    Necessary,
    /// The connection only adds speed.
    Spare,
}

/// The right to keep one connection open.
#[derive(Debug)]
pub(crate) struct SocketPermit {
    sockets: Sockets,
    need: Need,
}

/// The right to hold some received bytes.
#[derive(Debug)]
pub(crate) struct ReceiveBuffer {
    sockets: Sockets,
    bytes: usize,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum NoSocket {
    #[error(
        "the sinks and sources of this node use all {0} of their connections; raise its limit on \
         open files"
    )]
    Exhausted(usize),
    #[error(
        "the tenant's sinks and sources use their share of this node's connections; delete some, \
         or have its limit on open files raised"
    )]
    TenantShare,
}

impl Sockets {
    /// For the default tenant.
    pub(crate) fn new(limit: usize) -> Self {
        let budget = Budget {
            limit,
            used: 0,
            by_holder: BTreeMap::new(),
            buffered: 0,
            buffered_by_tenant: BTreeMap::new(),
        };
        Self {
            budget: Arc::new(Mutex::new(budget)),
            tenant: TenantId::DEFAULT,
        }
    }

    pub(crate) fn of_tenant(&self, tenant: TenantId) -> Self {
        let budget = Arc::clone(&self.budget);
        Self { budget, tenant }
    }

    pub(crate) fn acquire(&self) -> Result<SocketPermit, NoSocket> {
        let mut budget = self.budget.lock();
        if budget.used == budget.limit {
            return Err(NoSocket::Exhausted(budget.limit));
        }
        let own = budget.held(self.tenant, Need::Necessary);
        if !self.tenant.has_room(own, budget.used, budget.limit) {
            return Err(NoSocket::TenantShare);
        }
        Ok(self.take(&mut budget, Need::Necessary))
    }

    /// How many spare sockets a connector that has `held` of them may have: twice as many as it
    /// leaves free. As with the dynamic thresholds of a switch's shared buffer, busy connectors
    /// converge on equal shares, idle ones cost nothing, and some are left for a newcomer.
    pub(crate) fn spare_share(&self, held: usize) -> usize {
        self.budget.lock().reachable_spares(self.tenant, held) * 2 / 3
    }

    /// For a connection that only adds speed. Half of the budget is kept for the necessary ones.
    pub(crate) fn acquire_spare(&self) -> Option<SocketPermit> {
        let mut budget = self.budget.lock();
        if budget.reachable_spares(self.tenant, 0) == 0 {
            return None;
        }
        Some(self.take(&mut budget, Need::Spare))
    }

    /// It is empty at first.
    pub(crate) fn receive_buffer(&self) -> ReceiveBuffer {
        let sockets = self.clone();
        ReceiveBuffer { sockets, bytes: 0 }
    }

    fn take(&self, budget: &mut Budget, need: Need) -> SocketPermit {
        assert!(budget.used < budget.limit);
        budget.used += 1;
        *budget.by_holder.entry((self.tenant, need)).or_default() += 1;
        let sockets = self.clone();
        SocketPermit { sockets, need }
    }
}

impl Budget {
    fn held(&self, tenant: TenantId, need: Need) -> usize {
        self.by_holder.get(&(tenant, need)).copied().unwrap_or(0)
    }

    /// The spare sockets that the others leave to a connector that has `held` of them. The
    /// connectors of a tenant other than the default one divide the share of a single connector.
    fn reachable_spares(&self, tenant: TenantId, held: usize) -> usize {
        let reachable = |own: usize| (own + self.limit - self.used).saturating_sub(self.limit / 2);
        if tenant.is_default() {
            return reachable(held);
        }
        let of_tenant = self.held(tenant, Need::Spare);
        (held + reachable(of_tenant) * 2 / 3).saturating_sub(of_tenant)
    }
}

impl Drop for SocketPermit {
    fn drop(&mut self) {
        let holder = (self.sockets.tenant, self.need);
        let mut budget = self.sockets.budget.lock();
        budget.used -= 1;
        let held = budget.by_holder.entry(holder).or_default();
        *held -= 1;
        if *held == 0 {
            budget.by_holder.remove(&holder);
        }
    }
}

impl ReceiveBuffer {
    /// Returns false, and changes nothing, if there is no room to grow. A tenant may hold as much as
    /// it leaves free, and its further buffers must leave some of that to smaller ones.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let tenant = self.sockets.tenant;
        let mut budget = self.sockets.budget.lock();
        let siblings = budget.buffered_by_tenant.get(&tenant).copied().unwrap_or(0) - self.bytes;
        let own = siblings + bytes;
        let total = budget.buffered - self.bytes + bytes;
        let margin = bytes.min(siblings);
        if bytes > self.bytes && total + own + margin > MAX_BUFFER_BYTES {
            return false;
        }
        budget.buffered = total;
        if own == 0 {
            budget.buffered_by_tenant.remove(&tenant);
        } else {
            budget.buffered_by_tenant.insert(tenant, own);
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for ReceiveBuffer {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    #[test]
    fn connectors_of_one_tenant_leave_sockets_of_both_kinds_to_another() {
        let node = Sockets::new(120);
        let [flood, other] = [1, 2].map(|id| node.of_tenant(TenantId::new(id)));
        let spare = Vec::from_iter(from_fn(|| flood.acquire_spare()));
        assert_eq!(spare.len(), 40);
        assert!(other.spare_share(0) > 0 && other.acquire_spare().is_some());

        let necessary = Vec::from_iter(from_fn(|| flood.acquire().ok()));
        assert_eq!(necessary.len(), 40);
        assert!(other.acquire().is_ok());
        drop(spare);
        drop(necessary);
        assert_eq!(Vec::from_iter(from_fn(|| node.acquire().ok())).len(), 120);
    }

    #[test]
    fn buffers_of_one_tenant_leave_room_for_smaller_ones_and_for_another_tenant() {
        let flood = Sockets::new(0);
        let other = flood.of_tenant(TenantId::new(1));
        let take = |sockets: &Sockets, mebibytes: usize| {
            let mut buffer = sockets.receive_buffer();
            buffer.resize(mebibytes << 20).then_some(buffer)
        };
        let large = Vec::from_iter(from_fn(|| take(&flood, 64)));
        assert_eq!(large.len(), 1);
        let small = Vec::from_iter(from_fn(|| take(&flood, 1)));
        assert_eq!(small.len(), 63);
        assert!(take(&other, 64).is_some());

        drop(large);
        drop(small);
        assert!(flood.budget.lock().buffered_by_tenant.is_empty());
        assert!(take(&flood, 64).is_some());
    }
}
