//! Ownership of background tasks, so that shutdown can cancel and await them all.

use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use quinn::Runtime;
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// A set of tasks that are cancelled when the group is stopped or its last clone is dropped.
/// They run on the tokio runtime in which the group was created, whichever thread spawns them.
#[derive(Clone)]
pub struct TaskGroup {
    /// Tasks are not spawned on tokio directly, because the simulator attaches each to its node.
    spawner: Arc<dyn Fn(BoxFuture<'static, ()>) + Send + Sync>,
    threads: Handle,
    tracker: TaskTracker,
    stop: Arc<DropGuard>,
}

impl TaskGroup {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self::with_spawner(move |task| runtime.spawn(task))
    }

    pub fn with_spawner(spawner: impl Fn(BoxFuture<'static, ()>) + Send + Sync + 'static) -> Self {
        Self {
            spawner: Arc::new(spawner),
            threads: Handle::current(),
            tracker: TaskTracker::new(),
            stop: Arc::new(CancellationToken::new().drop_guard()),
        }
    }

    /// A handle to the same group that spawns on another runtime.
    pub(crate) fn on(&self, threads: Handle) -> Self {
        Self {
            threads,
            ..self.clone()
        }
    }

    pub const fn threads(&self) -> &Handle {
        &self.threads
    }

    /// Spawns `task`. It is dropped at its next await point once the group is cancelled.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.token().clone();
        self.spawn_graceful(async move {
            // `run_until_cancelled` would poll the task once more after the cancellation.
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        });
    }

    /// Spawns a task that is never cancelled. It must return by itself once the group is stopping.
    pub fn spawn_graceful(&self, task: impl Future<Output = ()> + Send + 'static) {
        let _entered = self.threads.enter();
        (self.spawner)(Box::pin(self.tracker.track_future(task)));
    }

    pub fn is_stopping(&self) -> bool {
        self.stop.token().is_cancelled()
    }

    /// Completes once the group is cancelled.
    pub async fn stopping(&self) {
        self.stop.token().cancelled().await;
    }

    pub fn cancel(&self) {
        self.stop.token().cancel();
    }

    /// Cancels the group and waits until all its tasks have ended.
    pub async fn stop(&self) {
        self.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

impl fmt::Debug for TaskGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TaskGroup").field(&self.tracker).finish()
    }
}
