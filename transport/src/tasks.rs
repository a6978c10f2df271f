//! Ownership of the transport's background tasks, so that shutdown can cancel and await them all.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use quinn::Runtime;
use tokio::sync::watch;

/// A set of tasks that are cancelled when the group is stopped or its last clone is dropped.
#[derive(Debug, Clone)]
pub(crate) struct TaskGroup {
    runtime: Arc<dyn Runtime>,
    /// The number of tasks that have not finished yet.
    running: watch::Sender<usize>,
    stop: watch::Sender<bool>,
}

impl TaskGroup {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self {
            runtime,
            running: watch::Sender::new(0),
            stop: watch::Sender::new(false),
        }
    }

    /// Spawns `task`. It is dropped at its next await point once the group stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.running.send_modify(|running| *running += 1);
        let (running, mut stop) = (self.running.clone(), self.stop.subscribe());
        self.runtime.spawn(Box::pin(async move {
            let stopped = async move {
                // A closed channel means that the group was dropped, which also stops the task.
                let _ = stop.wait_for(|is_stopping| *is_stopping).await;
            };
            // A panic in one task must not hang the shutdown. The panic hook has already reported
            // it.
            let task = AssertUnwindSafe(task).catch_unwind();
            tokio::select! {
                biased;
                () = stopped => {}
                _ = task => {}
            }
            running.send_modify(|running| *running -= 1);
        }));
    }

    /// Cancels all tasks and waits until they have ended.
    pub(crate) async fn stop(&self) {
        self.stop.send_replace(true);
        let mut running = self.running.subscribe();
        let _ = running.wait_for(|running| *running == 0).await;
    }
}
