//! Selects where the Raft store writes and syncs: on a dedicated thread in production, or in an
//! async task under the simulator.

use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_raft_store::{IoWorker, Offload, StoreConfig};

use crate::config::CoreConfig;
use crate::raft::types::TypeConfig;

/// Awaited before each sync of the simulated disk, so that the simulator decides when the sync
/// happens and can crash the node first.
pub type SyncHook = Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>;

/// Where the store's I/O worker runs.
pub enum IoMode {
    /// On a dedicated thread. Used in production.
    Thread,
    /// In a task that awaits the hook between each write and its sync. Used by the simulator, which
    /// has no threads.
    Paced(SyncHook),
}

pub(crate) enum IoHandle {
    Thread(std::thread::JoinHandle<()>),
    Task(tokio::task::JoinHandle<()>),
}

impl IoMode {
    /// Returns the store's configuration for this mode. `offload` selects where other blocking work
    /// runs; a second thread would make the simulator non-deterministic.
    pub(crate) fn store_config(&self, config: &CoreConfig) -> StoreConfig {
        StoreConfig {
            offload: match self {
                Self::Thread => Offload::Blocking,
                Self::Paced(_) => Offload::Inline,
            },
            ..config.store.clone()
        }
    }

    pub(crate) fn start_worker(self, worker: IoWorker<TypeConfig>) -> std::io::Result<IoHandle> {
        match self {
            Self::Thread => Ok(IoHandle::Thread(worker.run_on_thread()?)),
            Self::Paced(sync_hook) => Ok(IoHandle::Task(crate::spawn(worker.run_paced(sync_hook)))),
        }
    }
}

impl IoHandle {
    /// Waits for the worker to exit. The worker exits when the last store handle is dropped,
    /// shortly after the Raft task ends.
    pub(crate) async fn join(self) {
        match self {
            Self::Task(task) => drop(task.await),
            Self::Thread(thread) => {
                // Poll, because joining a running thread would block the async runtime.
                while !thread.is_finished() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                drop(thread.join());
            }
        }
    }
}

impl fmt::Debug for IoMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Thread => "Thread",
            Self::Paced(_) => "Paced",
        })
    }
}
