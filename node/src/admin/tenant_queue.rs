//! Runs costly requests of one kind one at a time. The tenants take turns.

use std::time::Duration;

use quorate_admin::api::{Code, Problem};
use quorate_model::ids::TenantId;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::turns::Turns;

pub(super) struct TenantQueue {
    turns: Turns<TenantId>,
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
            turns: Turns::default(),
            max_wait,
            refusal,
        }
    }

    pub(super) async fn acquire(&self, tenant: TenantId) -> Result<TenantTurn, Problem> {
        let wait = async {
            let own = self.turns.lock_key(tenant).await;
            let common = self.turns.lock_common().await;
            TenantTurn {
                _guards: [own, common],
            }
        };
        let turn = timeout(self.max_wait, wait).await;
        turn.map_err(|_| Problem::new(Code::TryAgain, self.refusal))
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
