//! Waits for changes of a replica's vote, leader or membership.
//!
//! openraft's server metrics also hold the time of a follower's last append, so each entry wakes
//! whoever watches them. Only the [`RoleNotifier`] does that, and passes on the other changes.

use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::watch;

use crate::raft::types::{ServerMetrics, ServerMetricsWatch};

/// Reads openraft's own metrics, so it is never behind another reader of them.
#[derive(Clone)]
pub(crate) struct RoleWatch {
    metrics: ServerMetricsWatch,
    changes: watch::Receiver<()>,
}

pub(crate) struct RoleNotifier {
    metrics: ServerMetricsWatch,
    announced: ServerMetrics,
    changes: watch::Sender<()>,
}

/// openraft's main task has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RaftStopped;

impl RoleWatch {
    /// The watch wakes nobody unless the notifier runs.
    pub(crate) fn new(metrics: ServerMetricsWatch) -> (Self, RoleNotifier) {
        let (sender, changes) = watch::channel(());
        let announced = without_contact(&metrics.borrow_watched());
        let notifier = RoleNotifier {
            metrics: metrics.clone(),
            announced,
            changes: sender,
        };
        (Self { metrics, changes }, notifier)
    }

    pub(crate) fn read<T>(&self, query: impl FnOnce(&ServerMetrics) -> T) -> T {
        query(&self.metrics.borrow_watched())
    }

    /// Cancel-safe.
    pub(crate) async fn wait_until(
        &mut self,
        condition: impl Fn(&ServerMetrics) -> bool,
    ) -> Result<(), RaftStopped> {
        self.changes.mark_unchanged();
        while !self.read(&condition) {
            self.changed().await?;
        }
        Ok(())
    }

    /// Cancel-safe. May report a change that `read` has already seen.
    pub(crate) async fn changed(&mut self) -> Result<(), RaftStopped> {
        self.changes.changed().await.map_err(|_| RaftStopped)
    }
}

impl RoleNotifier {
    /// Runs until openraft stops.
    pub(crate) async fn run(mut self) {
        while self.metrics.changed().await.is_ok() {
            let current = without_contact(&self.metrics.borrow_and_update());
            if current != self.announced {
                self.announced = current;
                self.changes.send_replace(());
            }
        }
    }
}

fn without_contact(metrics: &ServerMetrics) -> ServerMetrics {
    let mut metrics = metrics.clone();
    metrics.last_leader_contact = None;
    metrics
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;

    use futures::FutureExt;
    use openraft::ServerState;
    use openraft::async_runtime::WatchSender as _;
    use openraft::type_config::TypeConfigExt as _;

    use super::*;
    use crate::raft::types::{TypeConfig, Vote};

    #[test]
    fn append_wakes_no_watcher_but_a_new_leader_does() {
        let mut metrics = ServerMetrics {
            id: 1,
            vote: Vote::new_committed(1, 2),
            state: ServerState::Follower,
            current_leader: Some(2),
            last_leader_contact: None,
            membership_config: Arc::default(),
            committed_membership_config: Arc::default(),
        };
        let (sender, receiver) = TypeConfig::watch_channel(metrics.clone());
        let (mut role, notifier) = RoleWatch::new(receiver);
        let mut notifier = pin!(notifier.run());

        metrics.last_leader_contact = Some(TypeConfig::now().into());
        assert!(sender.send(metrics.clone()).is_ok());
        assert_eq!(notifier.as_mut().now_or_never(), None);
        assert_eq!(role.changed().now_or_never(), None);

        metrics.current_leader = Some(3);
        assert!(sender.send(metrics).is_ok());
        assert_eq!(role.read(|metrics| metrics.current_leader), Some(3));
        assert_eq!(notifier.as_mut().now_or_never(), None);
        assert_eq!(role.changed().now_or_never(), Some(Ok(())));

        drop(sender);
        assert_eq!(notifier.now_or_never(), Some(()));
        assert_eq!(role.changed().now_or_never(), Some(Err(RaftStopped)));
    }
}
