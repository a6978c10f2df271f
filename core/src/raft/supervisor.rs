//! Supervises a Raft replica's background tasks and reports the first fatal error.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use quorate_raft_store::{StoreError, StoreHealth};
use tokio::sync::SetOnce;

use crate::raft::group::Group;

/// The first unrecoverable error of a replica. The node must stop, because continuing from an
/// unknown state could violate Raft's guarantees.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CoreFailure {
    /// A storage error. The message names the file, the operation and the cause.
    #[error("{0}")]
    Store(String),
    /// The store has lost data that it acknowledged, and must be rebuilt from the other cores.
    #[error("{0}")]
    Damaged(String),
    #[error("the Raft group failed: {0}")]
    Raft(String),
    #[error("task `{0}` exited unexpectedly")]
    Task(&'static str),
}

impl From<StoreError> for CoreFailure {
    fn from(error: StoreError) -> Self {
        if error.is_damage() {
            Self::Damaged(error.to_string())
        } else {
            Self::Store(error.to_string())
        }
    }
}

/// Owns a replica's tasks: detects when one exits early and joins them all at shutdown.
pub(crate) struct Supervisor {
    group: Arc<Group>,
    health: StoreHealth,
    failure: Arc<SetOnce<CoreFailure>>,
    tasks: Vec<(&'static str, tokio::task::JoinHandle<()>)>,
}

impl Supervisor {
    pub(crate) fn new(group: Arc<Group>, health: StoreHealth) -> Self {
        Self {
            group,
            health,
            failure: Arc::new(SetOnce::new()),
            tasks: Vec::new(),
        }
    }

    /// Where `run` publishes the first failure.
    pub(crate) fn failure(&self) -> Arc<SetOnce<CoreFailure>> {
        Arc::clone(&self.failure)
    }

    /// Spawns a task that must run until shutdown. If it exits earlier, the replica fails.
    pub(crate) fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.tasks.push((name, crate::spawn(task)));
    }

    /// Runs until the node stops and all its tasks have ended.
    pub(crate) async fn run(self) {
        let group = self.group;
        let health = self.health;
        let stop = group.stop.clone();
        let mut running: FuturesUnordered<_> = self
            .tasks
            .into_iter()
            .map(|(name, task)| async move {
                // Returning early is as much a failure as panicking.
                let _ = task.await;
                name
            })
            .collect();
        let first_failure = tokio::select! {
            biased;
            () = stop.cancelled() => None,
            error = health.failed() => Some(CoreFailure::from(error)),
            () = group.reverted.cancelled() => Some(CoreFailure::Damaged(String::from(
                "the Raft log lacks entries that this node has acknowledged: its data directory \
                 was restored from a copy, or the disk has lost writes",
            ))),
            // A storage error also stops Raft, so prefer it as the root cause.
            fatal = wait_for_raft_failure(&group) => Some(match health.error() {
                Some(error) => CoreFailure::from(error),
                None => CoreFailure::Raft(fatal),
            }),
            Some(name) = running.next() => Some(CoreFailure::Task(name)),
        };
        // Tasks are expected to exit during shutdown, so that is not reported as a failure.
        if let Some(failure) = first_failure.filter(|_| !stop.is_cancelled()) {
            let _ = self.failure.set(failure);
        }
        stop.cancelled().await;
        while running.next().await.is_some() {}
    }
}

/// Waits until openraft's main task ends and returns the reason.
async fn wait_for_raft_failure(group: &Group) -> String {
    let mut role = group.watch_role();
    while role.changed().await.is_ok() {}
    match &group.raft.metrics().borrow_watched().running_state {
        Ok(()) => String::from("the Raft task panicked"),
        Err(Fatal::StorageError(error)) => error.to_string(),
        Err(fatal @ (Fatal::Panicked | Fatal::Stopped)) => fatal.to_string(),
    }
}
