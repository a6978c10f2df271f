//! Where the store writes and syncs: on a thread, or as a task of a simulator.

use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_raft_store::{IoWorker, Offload, StoreConfig};

use crate::config::CoreConfig;
use crate::raft::types::TypeConfig;

/// Called before each sync of the simulated disk.
pub type SyncHook = Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>;

/// Where the store's I/O worker runs.
pub enum IoMode {
    /// On a thread of its own: production.
    Thread,
    /// As a task that awaits the given future between write and sync: for the
    /// simulator, which has no threads.
    Paced(SyncHook),
}

/// The running worker.
pub(crate) enum IoHandle {
    Thread(std::thread::JoinHandle<()>),
    Task(tokio::task::JoinHandle<()>),
}

impl IoMode {
    pub(crate) fn store_config(&self, config: &CoreConfig) -> StoreConfig {
        StoreConfig {
            offload: match self {
                Self::Thread => Offload::Blocking,
                Self::Paced(_) => Offload::Inline,
            },
            planted: config.planted,
            ..config.store.clone()
        }
    }

    pub(crate) fn run(self, worker: IoWorker<TypeConfig>) -> std::io::Result<IoHandle> {
        match self {
            Self::Thread => Ok(IoHandle::Thread(worker.run_on_thread()?)),
            Self::Paced(pace) => Ok(IoHandle::Task(crate::spawn(worker.run_paced(pace)))),
        }
    }
}

impl IoHandle {
    /// The worker ends when the last user of the store is gone, which is
    /// shortly after the Raft task.
    pub(crate) async fn join(self) {
        match self {
            Self::Task(task) => drop(task.await),
            Self::Thread(thread) => {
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
