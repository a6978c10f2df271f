//! Runs openraft's storage conformance suite against the Raft store on each of its key-value
//! engines: sled, append-only segment files, and memory.

use std::io;
use std::sync::{Arc, RwLock};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{LogState, StorageError};
use quorate_raft_store::types::{Entry, LogId, Vote};
use quorate_raft_store::{Engine, LogReader, MemoryEngine, Offload, StoreConfig, open};
use tempfile::TempDir;

use crate::common::{HashChainMachine, TestLog, TestStateMachine, TestTypes, open_disk_engine};

/// Builds stores on the named engine: "sled", "segments" or "memory".
struct Builder(&'static str);

/// One case of the suite purges past the end of the log and then appends. Raft does that only while
/// it installs a snapshot, and the store acknowledges no entry after the gap until that snapshot is
/// durable. The suite installs none, so this wrapper acknowledges such entries itself.
struct SuiteLog {
    log: TestLog,
    has_gap: bool,
}

impl RaftLogStorage<TestTypes> for SuiteLog {
    type LogReader = LogReader;

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TestTypes>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry, IntoIter: Send> + Send,
    {
        if self.has_gap {
            callback.io_completed(Ok(()));
            return self.log.append(entries, IOFlushed::noop()).await;
        }
        self.log.append(entries, callback).await
    }

    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        self.has_gap |= self.log.get_log_state().await?.last_log_id < Some(up_to);
        self.log.purge(up_to).await
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<TestTypes>> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.log.reader()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.log.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.log.read_committed().await
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        self.log.truncate_after(last_kept).await
    }
}

impl StoreBuilder<TestTypes, SuiteLog, TestStateMachine, TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(TempDir, SuiteLog, TestStateMachine), StorageError<TestTypes>> {
        let directory = tempfile::tempdir().unwrap();
        let (engine, offload) = match self.0 {
            "memory" => (
                Arc::new(MemoryEngine::new()) as Arc<dyn Engine>,
                Offload::Inline,
            ),
            name => (
                open_disk_engine(&directory.path().join(name)).unwrap(),
                Offload::Blocking,
            ),
        };
        let config = StoreConfig {
            // No cache, so that every read goes to the engine.
            cache_bytes: 0,
            offload,
            ..StoreConfig::default()
        };
        let machine = Arc::new(RwLock::new(HashChainMachine::default()));
        let (log, state_machine, worker) = open::<TestTypes, _>(engine, machine, config).unwrap();
        // As in the simulator, the worker is a task if snapshot work stays off other threads.
        if offload == Offload::Inline {
            tokio::spawn(worker.run_paced(tokio::task::yield_now));
        } else {
            worker.run_on_thread().unwrap();
        }
        let has_gap = false;
        Ok((directory, SuiteLog { log, has_gap }, state_machine))
    }
}

#[tokio::test]
async fn openraft_suite_passes_on_sled() {
    Suite::test_all(Builder("sled")).await.unwrap();
}

#[tokio::test]
async fn openraft_suite_passes_on_segments() {
    Suite::test_all(Builder("segments")).await.unwrap();
}

#[tokio::test]
async fn openraft_suite_passes_in_memory() {
    Suite::test_all(Builder("memory")).await.unwrap();
}
