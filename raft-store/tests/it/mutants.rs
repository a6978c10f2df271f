//! Tests that the Raft store's mutants (deliberate bugs, available only in debug builds) really
//! cause the failures that the cluster simulator is expected to detect.
//!
//! Each test runs once without a mutant and once with it. The store runs on `MemoryEngine`, an
//! in-memory key-value engine that can show what would survive a power loss.
#![cfg(debug_assertions)]

use std::sync::{Arc, RwLock};

use openraft::RaftSnapshotBuilder as _;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _};
use quorate_model::mutant::{ActiveMutant, Mutant};
use quorate_raft_store::types::Vote;
use quorate_raft_store::{Engine, MemoryEngine, Offload, StoreConfig, Tree, open};

use crate::common::{
    self, ApplyEntries as _, HashChainMachine, ReadLog as _, TestStore, TestTypes, entry, log_id,
    open_store, open_store_with_config,
};

fn config(mutant: ActiveMutant) -> StoreConfig {
    StoreConfig {
        // Do background work in the calling task, as in the simulator.
        offload: Offload::Inline,
        mutant,
        ..StoreConfig::default()
    }
}

fn open_with_mutant(engine: &Arc<MemoryEngine>, mutant: ActiveMutant) -> TestStore {
    open_store_with_config(Arc::clone(engine) as Arc<dyn Engine>, config(mutant)).unwrap()
}

#[tokio::test]
async fn forget_vote_does_not_persist_vote() {
    for (mutant, is_persisted) in [
        (ActiveMutant::NONE, true),
        (ActiveMutant::new(Mutant::ForgetVote), false),
    ] {
        let engine = Arc::new(MemoryEngine::new());
        let mut store = open_with_mutant(&engine, mutant);
        store.log.save_vote(&Vote::new(3, 1)).await.unwrap();
        // The vote is read from memory, so the mutant shows only in the engine's contents.
        assert_eq!(store.log.read_vote().await.unwrap(), Some(Vote::new(3, 1)));
        store.close();
        assert_eq!(
            engine.get(Tree::Meta, b"vote").unwrap().is_some(),
            is_persisted
        );
    }
}

#[tokio::test]
async fn ack_before_sync_loses_entry_on_power_loss() {
    for (mutant, is_persisted) in [
        (ActiveMutant::NONE, true),
        (ActiveMutant::new(Mutant::AckBeforeSync), false),
    ] {
        let engine = Arc::new(MemoryEngine::new());
        let machine = Arc::new(RwLock::new(HashChainMachine::default()));
        let dyn_engine = Arc::clone(&engine) as Arc<dyn Engine>;
        let (mut log, _state_machine, worker) =
            open::<TestTypes, _>(dyn_engine, machine, config(mutant)).unwrap();
        // With the mutant, block the sync forever, as if power were lost just before it.
        let before_sync = move || async move {
            if !is_persisted {
                std::future::pending::<()>().await;
            }
        };
        // The worker performs the store's writes, and awaits `before_sync` before each sync.
        tokio::spawn(worker.run_paced(before_sync));
        // The entry has term 1 and index 0.
        log.blocking_append([entry(1, 0)]).await.unwrap();
        let recovered = engine.after_power_loss();
        assert_eq!(recovered.last(Tree::Log).unwrap().is_some(), is_persisted);
    }
}

#[tokio::test]
async fn snapshot_off_by_one_is_rejected_on_restart() {
    for mutant in [
        ActiveMutant::NONE,
        ActiveMutant::new(Mutant::SnapshotOffByOne),
    ] {
        let engine = Arc::new(MemoryEngine::new());
        let mut store = open_with_mutant(&engine, mutant);
        // Save a vote for term 1, then append entries 0 to 9 in that term.
        let entries = common::vote_and_append(&mut store.log, 1, 0..10).await;
        store.state_machine.apply_entries(entries).await.unwrap();
        // With the mutant, the stored snapshot claims to cover one more entry than it does.
        let snapshot = store
            .state_machine
            .get_snapshot_builder()
            .await
            .build_snapshot()
            .await
            .unwrap();
        assert_eq!(snapshot.meta.last_log_id, Some(log_id(1, 9)));
        drop(snapshot);
        store.close();
        match open_store(engine) {
            Ok(reopened) => {
                // The number of entries that the restored state machine has applied.
                let applied = reopened.machine.read().unwrap().applied;
                assert_eq!((mutant, applied), (ActiveMutant::NONE, 10));
                reopened.close();
            }
            Err(error) => {
                assert!(
                    mutant != ActiveMutant::NONE
                        && error.to_string().contains("ends at a different index")
                );
            }
        }
    }
}
