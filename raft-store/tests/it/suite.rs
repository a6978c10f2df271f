//! Runs openraft's storage conformance suite against the Raft store on each of its key-value
//! engines: sled, append-only segment files, and memory.

use std::sync::{Arc, RwLock};

use openraft::StorageError;
use openraft::testing::{StoreBuilder, Suite};
use quorate_raft_store::{Engine, MemoryEngine, Offload, StoreConfig, open};
use tempfile::TempDir;

use crate::common::{HashChainMachine, TestLog, TestStateMachine, TestTypes, open_disk_engine};

/// Builds stores on the named on-disk engine: "sled" or "segments".
struct OnDisk(&'static str);
struct InMemory;

/// Opens a store on `engine` and starts its I/O worker, which performs the store's writes.
fn open_store(engine: Arc<dyn Engine>, config: StoreConfig) -> (TestLog, TestStateMachine) {
    let machine = Arc::new(RwLock::new(HashChainMachine::default()));
    let run_inline = config.offload == Offload::Inline;
    let (log, state_machine, worker) = open::<TestTypes, _>(engine, machine, config).unwrap();
    // `Offload::Inline` keeps snapshot work off other threads, so the worker then runs as a task
    // too. Otherwise it has its own thread, as in production.
    if run_inline {
        // The worker awaits `yield_now` between each write and its sync.
        tokio::spawn(worker.run_paced(tokio::task::yield_now));
    } else {
        worker.run_on_thread().unwrap();
    }
    (log, state_machine)
}

impl StoreBuilder<TestTypes, TestLog, TestStateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, TestLog, TestStateMachine), StorageError<u64>> {
        let directory = tempfile::tempdir().unwrap();
        // No cache, so that every read goes to the engine.
        let config = StoreConfig {
            cache_bytes: 0,
            ..StoreConfig::default()
        };
        // The directory's name selects the engine.
        let engine = open_disk_engine(&directory.path().join(self.0)).unwrap();
        let (log, state_machine) = open_store(engine, config);
        Ok((directory, log, state_machine))
    }
}

impl StoreBuilder<TestTypes, TestLog, TestStateMachine> for InMemory {
    async fn build(&self) -> Result<((), TestLog, TestStateMachine), StorageError<u64>> {
        // No cache, so that every read goes to the engine.
        let config = StoreConfig {
            cache_bytes: 0,
            offload: Offload::Inline,
            ..StoreConfig::default()
        };
        let (log, state_machine) = open_store(Arc::new(MemoryEngine::new()), config);
        Ok(((), log, state_machine))
    }
}

#[test]
fn openraft_suite_passes_on_sled() {
    Suite::test_all(OnDisk("sled")).unwrap();
}

#[test]
fn openraft_suite_passes_on_segments() {
    Suite::test_all(OnDisk("segments")).unwrap();
}

#[test]
fn openraft_suite_passes_in_memory() {
    Suite::test_all(InMemory).unwrap();
}
