//! Tasks that belong to a *core* (a node that takes part in Raft) as a whole, and keep running when
//! it rejoins or changes cluster.
//!
//! They are tracked in `NodeInner`, the state behind the public `CoreNode` handle.
//! `CoreNode::shutdown` waits for all of them.

use std::sync::{Arc, MutexGuard, PoisonError};

use futures::FutureExt;
use tokio::sync::oneshot;

use crate::node::core_node::NodeInner;

impl NodeInner {
    /// Spawns and tracks `task`, which must finish by itself once the node is stopping.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = crate::spawn(task);
        let mut tasks = self.lock_tasks();
        // Drop finished tasks, so that repeated requests cannot grow the list without limit.
        tasks.retain_mut(|task| task.now_or_never().is_none());
        tasks.push(task);
    }

    /// Runs `operation` in its own task, so that a cancelled caller cannot leave a membership
    /// change half done. Returns `None` if the node stops first.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        self: &Arc<Self>,
        operation: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        let inner = Arc::clone(self);
        self.spawn(async move {
            tokio::select! {
                biased;
                () = inner.stopping() => {}
                outcome = operation => {
                    // The caller may have been cancelled.
                    let _ = sender.send(outcome);
                }
            }
        });
        receiver.await.ok()
    }

    /// Completes once shutdown has begun.
    pub(crate) async fn stopping(&self) {
        let mut stopping = self.is_stopping.subscribe();
        // A closed channel means that the node was dropped.
        let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
    }

    pub(crate) fn lock_tasks(&self) -> MutexGuard<'_, Vec<tokio::task::JoinHandle<()>>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
