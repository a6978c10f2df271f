//! Owns the replicant's stage and lease, and publishes the readiness that follows from them.

use std::sync::Arc;

use quorate_transport::LeaseHolder;
use tokio::sync::{SetOnce, watch};
use tokio::time::Instant;

use crate::readiness::{Readiness, ReadinessInputs, Stage, StageEvent};
use crate::upstream::Upstream;
use crate::view::View;

pub(crate) struct Status {
    view: Arc<View>,
    upstream: Arc<Upstream>,
    stage: watch::Sender<Stage>,
    lease: LeaseHolder,
    readiness: watch::Sender<Readiness>,
    failure: SetOnce<String>,
}

impl Status {
    pub(crate) fn new(view: Arc<View>, upstream: Arc<Upstream>, lease: LeaseHolder) -> Self {
        Self {
            view,
            upstream,
            stage: watch::Sender::new(Stage::Unregistered),
            lease,
            readiness: watch::Sender::new(Readiness::NotJoined),
            failure: SetOnce::new(),
        }
    }

    pub(crate) fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    pub(crate) fn advance(&self, event: StageEvent) {
        self.stage.send_modify(|stage| *stage = stage.next(event));
    }

    pub(crate) async fn wait_for_stage(&self, condition: fn(Stage) -> bool) {
        let mut stage = self.stage.subscribe();
        // `self` holds the sender, so the channel cannot close.
        let _ = stage.wait_for(|stage| condition(*stage)).await;
    }

    pub(crate) const fn lease(&self) -> &LeaseHolder {
        &self.lease
    }

    /// Whether the node held a lease that was not renewed in time.
    pub(crate) fn has_lease_lapsed(&self) -> bool {
        let deadline = self.lease().deadline();
        deadline.is_some_and(|deadline| deadline <= Instant::now())
    }

    pub(crate) fn readiness(&self) -> Readiness {
        *self.readiness.borrow()
    }

    pub(crate) fn watch_readiness(&self) -> watch::Receiver<Readiness> {
        self.readiness.subscribe()
    }

    /// Recomputes the readiness and logs any change.
    pub(crate) fn update_readiness(&self) {
        let lease_deadline = self.lease().deadline();
        let inputs = ReadinessInputs {
            is_joined: self.upstream.current().is_some(),
            stage: self.stage(),
            lease_deadline,
            has_view: !self.view.needs_snapshot(),
            lag: self.view.lag(),
        };
        self.readiness.send_if_modified(|readiness| {
            let next = readiness.next(&inputs, Instant::now());
            match next {
                _ if next == *readiness => return false,
                Readiness::Fenced => tracing::warn!(
                    "node fenced: it has no valid lease or is out of sync with the cores; \
                     publishes are not acknowledged until it recovers"
                ),
                _ => tracing::info!(from = ?readiness, to = ?next, "readiness changed"),
            }
            *readiness = next;
            true
        });
    }

    /// Reports a fatal error, which stops the node. Only the first error is kept.
    pub(crate) fn fail(&self, reason: String) {
        let _ = self.failure.set(reason);
    }

    pub(crate) async fn failed(&self) -> String {
        self.failure.wait().await.clone()
    }
}
