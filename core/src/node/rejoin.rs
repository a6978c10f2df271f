//! Reacts when the cluster ends the current incarnation of a core (a Raft member). An *incarnation*
//! is one run of the node, numbered by a counter that increases with every restart or rejoin. The
//! counter is part of the node's identity, which is stored on disk.
//!
//! A node stays up only while it renews its *lease* with the leader. If the lease expired, the node
//! rejoins with the next incarnation. If the cluster already knows a later incarnation, the node's
//! data is a stale copy and the node stops permanently.
//!
//! `NodeInner` is the state shared by all of the node's tasks. Its `report_fatal_error` method
//! stops the node.

use std::sync::Arc;

use crate::node::core_node::NodeInner;
use crate::node::error::NodeError;
use crate::node::incarnation::IncarnationStatus;

impl NodeInner {
    /// Rejoins the cluster after each lease expiry, until the node stops.
    pub(crate) async fn rejoin_on_lease_expiry(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.stopping() => return,
                () = self.lease_expired.notified() => self.rejoin().await,
            }
        }
    }

    /// Stops the node because the cluster knows a later incarnation of it. First marks the stored
    /// identity as superseded, so that the node refuses to start again.
    pub(crate) async fn stop_as_superseded(self: &Arc<Self>, detail: &str) {
        let reason = NodeError::Superseded;
        match self
            .update_identity(|identity| identity.is_superseded = true)
            .await
        {
            Ok(()) => self.report_fatal_error(format!("{reason}; {detail}")),
            Err(error) => self.report_fatal_error(format!(
                "{reason}; {detail}; recording this on disk also failed: {error}"
            )),
        }
    }

    /// Restarts as the next incarnation, as a process restart would. The cluster has marked this
    /// node down and discarded its client registrations.
    async fn rejoin(self: &Arc<Self>) {
        let _membership_guard = self.membership_lock.lock().await;
        // The running incarnation, if any. It may have been stopped or replaced while this task
        // waited for the lock.
        let active = self.active_member();
        let is_expired =
            active.is_some_and(|active| *active.status.borrow() == IncarnationStatus::LeaseExpired);
        if !is_expired || *self.is_stopping.borrow() {
            return;
        }
        tracing::warn!(old_incarnation = %self.identity().incarnation,
            new_incarnation = %self.identity().incarnation.next(),
            "lease expired; rejoining with a new incarnation");
        self.stop_incarnation().await;
        let update =
            self.update_identity(|identity| identity.incarnation = identity.incarnation.next());
        let result = match update.await {
            Ok(()) => self.start_incarnation().await.map(drop),
            Err(error) => Err(error.into()),
        };
        if let Err(error) = result {
            self.report_fatal_error(error.to_string());
        }
    }
}
