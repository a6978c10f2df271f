//! Durability checks that each run twice: they must pass on the real store, and fail with a mutant.

use std::sync::Arc;

use openraft::storage::RaftLogStorage as _;
use quorate_raft_store::types::Vote;
use quorate_raft_store::{Engine, MemoryEngine, Tree};

use crate::common::mutant_engine::{Mutant, MutantEngine, VOTE_KEY};
use crate::common::{TestStore, entry, log_id, open_store, vote_and_append};

fn open_with_mutant(engine: &Arc<MemoryEngine>, mutant: Option<Mutant>) -> TestStore {
    let mut engine = Arc::clone(engine) as Arc<dyn Engine>;
    if let Some(mutant) = mutant {
        engine = MutantEngine::wrap(engine, mutant);
    }
    open_store(engine).unwrap()
}

#[tokio::test]
async fn forget_vote_does_not_persist_vote() {
    for mutant in [None, Some(Mutant::ForgetVote)] {
        let engine = Arc::new(MemoryEngine::new());
        let mut store = open_with_mutant(&engine, mutant);
        store.log.save_vote(&Vote::new(3, 1)).await.unwrap();
        // The vote is read from memory, so the mutant shows only in the engine's contents.
        assert_eq!(store.vote().await, Some(Vote::new(3, 1)));
        store.close();
        let stored = engine.get(Tree::Meta, VOTE_KEY).unwrap();
        assert_eq!(stored.is_some(), mutant.is_none());
    }
}

#[tokio::test]
async fn ack_before_sync_loses_entry_on_power_loss() {
    for mutant in [None, Some(Mutant::AckBeforeSync)] {
        let engine = Arc::new(MemoryEngine::new());
        let mut store = open_with_mutant(&engine, mutant);
        store.append([entry(1, 0)]).await;
        let recovered = engine.after_power_loss().last(Tree::Log).unwrap();
        assert_eq!(recovered.is_some(), mutant.is_none());
        store.close();
    }
}

#[tokio::test]
async fn snapshot_off_by_one_is_rejected_on_restart() {
    for is_off_by_one in [false, true] {
        let engine = Arc::new(MemoryEngine::new());
        let mut store = open_with_mutant(&engine, None);
        let mut entries = vote_and_append(&mut store.log, 1, 0..10).await;
        let last = entries.split_off(9);
        store.apply(entries).await.unwrap();
        let before_last = store.state();
        store.apply(last).await.unwrap();
        if is_off_by_one {
            // The snapshot will claim to cover one more entry than it does.
            *store.machine.write().unwrap() = before_last;
        }
        let snapshot = store.build_snapshot().await;
        assert_eq!(snapshot.meta.last_log_id, Some(log_id(1, 9)));
        drop(snapshot);
        store.close();
        match open_store(engine) {
            Ok(reopened) => {
                assert!(!is_off_by_one);
                assert_eq!(reopened.state().applied, 10);
                reopened.close();
            }
            Err(error) => {
                assert!(is_off_by_one, "{error}");
                assert!(error.to_string().contains("ends at a different index"));
            }
        }
    }
}
