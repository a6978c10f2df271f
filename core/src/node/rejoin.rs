//! A node that was taken for dead and is not, and one that lives twice.

use std::sync::Arc;

use crate::node::core_node::Inner;
use crate::node::error::NodeError;
use crate::node::incarnation::IncarnationStatus;

impl Inner {
    pub(crate) async fn revive(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.stopping() => return,
                () = self.lapsed.notified() => self.begin_anew().await,
            }
        }
    }

    /// The cluster knows a later life of this node.
    pub(crate) async fn stop_for_good(self: &Arc<Self>, detail: &str) {
        let why = NodeError::Outlived;
        match self.change(|identity| identity.is_outlived = true).await {
            Ok(()) => self.fail(format!("{why}; {detail}")),
            Err(error) => self.fail(format!("{why}; {detail}; and {error}")),
        }
    }

    /// The cluster has taken this node for dead, and what it had for its clients is gone
    /// there. It comes back as if it had been started again.
    async fn begin_anew(self: &Arc<Self>) {
        let _changing = self.changing.lock().await;
        let life = self.life();
        let is_over = life.is_some_and(|life| *life.outlook.borrow() == IncarnationStatus::Lapsed);
        if !is_over || *self.is_stopping.borrow() {
            return;
        }
        tracing::warn!("the cluster has taken this node for dead; it begins anew");
        self.end_life().await;
        let counted = self.change(|identity| identity.incarnation = identity.incarnation.next());
        let begun = match counted.await {
            Ok(()) => self.live().await.map(drop),
            Err(error) => Err(error.into()),
        };
        if let Err(error) = begun {
            self.fail(error.to_string());
        }
    }
}
