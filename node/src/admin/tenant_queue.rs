//! Runs costly requests of one kind one at a time. The tenants take turns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_admin::api::{Code, Problem};
use quorate_model::ids::TenantId;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::timeout;

pub(super) struct TenantQueue {
    running: Arc<Mutex<()>>,
    /// Locked before `running`, so that tenants take turns however many requests each has sent.
    tenants: parking_lot::Mutex<BTreeMap<TenantId, Arc<Mutex<()>>>>,
    max_wait: Duration,
    /// The error for a request that has waited that long.
    refusal: &'static str,
}

/// The right to run. A blocking task must own it, because that can outlive its request.
pub(super) struct TenantTurn {
    _guards: [OwnedMutexGuard<()>; 2],
}

impl TenantQueue {
    pub(super) fn new(max_wait: Duration, refusal: &'static str) -> Self {
        Self {
            running: Arc::default(),
            tenants: parking_lot::Mutex::default(),
            max_wait,
            refusal,
        }
    }

    pub(super) async fn acquire(&self, tenant: TenantId) -> Result<TenantTurn, Problem> {
        let wait = async {
            let own = self.lock_of(tenant).lock_owned().await;
            let common = Arc::clone(&self.running).lock_owned().await;
            TenantTurn {
                _guards: [own, common],
            }
        };
        let turn = timeout(self.max_wait, wait).await;
        turn.map_err(|_| Problem::new(Code::TryAgain, self.refusal))
    }

    fn lock_of(&self, tenant: TenantId) -> Arc<Mutex<()>> {
        let mut tenants = self.tenants.lock();
        tenants.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(tenants.entry(tenant).or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn tenants_take_turns_at_searching() {
        let queue = TenantQueue::new(Duration::from_secs(5), "busy");
        let running = queue.acquire(TenantId::new(1)).await.unwrap();
        let mut same_tenant = pin!(queue.acquire(TenantId::new(1)));
        let mut other_tenant = pin!(queue.acquire(TenantId::new(2)));
        assert!(same_tenant.as_mut().now_or_never().is_none());
        assert!(other_tenant.as_mut().now_or_never().is_none());

        drop(running);
        assert!(same_tenant.as_mut().now_or_never().is_none());
        assert!(other_tenant.await.is_ok());
        assert!(same_tenant.await.is_ok());
    }
}
