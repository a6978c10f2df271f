//! Tests that a damaged or missing record in the Raft store yields a typed error, and never a
//! panic, a wrong entry or the silent loss of acknowledged data.

use std::sync::{Arc, OnceLock};

use openraft::storage::RaftLogStorage as _;
use proptest::prelude::*;
use quorate_raft_store::types::Vote;
use quorate_raft_store::{Engine as _, MemoryEngine, StoreError, Tree, Write};

use crate::common::{
    HashChainMachine, TestStore, block_on, contents, entries, log_id, payload, try_open,
    vote_and_append,
};

#[derive(Clone, Debug)]
enum Damage {
    Flip { offset: usize, mask: u8 },
    Truncate { offset: usize },
    Append { bytes: Vec<u8> },
    Replace { bytes: Vec<u8> },
}

fn damage_strategy() -> impl Strategy<Value = Damage> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..200);
    prop_oneof![
        4 => (any::<usize>(), 1..=u8::MAX).prop_map(|(offset, mask)| Damage::Flip { offset, mask }),
        2 => any::<usize>().prop_map(|offset| Damage::Truncate { offset }),
        1 => bytes().prop_map(|bytes| Damage::Append { bytes }),
        2 => bytes().prop_map(|bytes| Damage::Replace { bytes }),
    ]
}

impl Damage {
    fn apply(&self, mut value: Vec<u8>) -> Vec<u8> {
        let length = value.len().max(1);
        match self {
            Self::Flip { offset, mask } => {
                if let Some(byte) = value.get_mut(offset % length) {
                    *byte ^= mask;
                }
            }
            Self::Truncate { offset } => value.truncate(offset % length),
            Self::Append { bytes } => value.extend_from_slice(bytes),
            Self::Replace { bytes } => value.clone_from(bytes),
        }
        value
    }
}

/// A store with the committed entries 3 to 11, a snapshot at index 7 and a term 3 vote for node 7.
fn healthy_engine() -> &'static MemoryEngine {
    static ENGINE: OnceLock<MemoryEngine> = OnceLock::new();
    ENGINE.get_or_init(|| {
        let engine = Arc::new(MemoryEngine::new());
        block_on(async {
            let mut store = TestStore::open(&engine);
            let entries = vote_and_append(&mut store.log, 1, 0..12).await;
            let applied = entries.into_iter().take(8);
            store.apply(applied).await.unwrap();
            store.machine.write().unwrap().snapshot_padding_bytes = 300_000;
            store.build_snapshot().await;
            let log = &mut store.log;
            log.purge(log_id(1, 2)).await.unwrap();
            log.save_committed(Some(log_id(1, 11))).await.unwrap();
            // The store performs its writes in order, so this also waits for the earlier ones.
            log.save_vote(&Vote::new_committed(3, 7)).await.unwrap();
            store.close();
            // Purged entries may still be in the engine. Nothing reads them, so damage to them
            // would go unreported. Reopening the store deletes them.
            TestStore::open(&engine).close();
        });
        engine.after_crash()
    })
}

fn records(engine: &MemoryEngine) -> Vec<(Tree, Vec<u8>, Vec<u8>)> {
    let mut records = Vec::new();
    for (tree, pairs) in Tree::ALL.into_iter().zip(contents(engine)) {
        records.extend(pairs.into_iter().map(|(key, value)| (tree, key, value)));
    }
    records
}

/// Applies `change` to a healthy store and returns the error reported when opening the store or
/// reading its log. If neither fails, asserts that the store is intact and returns `None`.
fn error_after_change(change: Write) -> Option<StoreError> {
    let engine = healthy_engine().after_crash();
    engine.write(vec![change]).unwrap();
    let mut store = match try_open(engine) {
        Ok(store) => store,
        Err(error) => return Some(error),
    };
    let error = block_on(async {
        if store.read(..).await.is_ok() {
            assert_store_intact(&mut store).await;
            return None;
        }
        let error = store.log.health().error();
        Some(error.expect("a failed read must be reported to the store's health handle"))
    });
    store.close();
    error
}

async fn assert_store_intact(store: &mut TestStore) {
    assert_eq!(store.vote().await, Some(Vote::new_committed(3, 7)));
    assert_eq!(
        store.bounds().await,
        [log_id(1, 2), log_id(1, 11)].map(Some)
    );
    assert_eq!(store.read(..).await.unwrap(), entries(1, 3..12));
    assert_eq!(store.applied().await, Some(log_id(1, 7)));
    store.apply(entries(1, 8..12)).await.unwrap();
    let mut machine = HashChainMachine::default();
    for index in 0..12 {
        machine.hash_entry(index, &payload(index));
    }
    assert_eq!(store.state(), machine);
}

/// The prefix of the location that a corruption error gives for this record.
fn error_location(tree: Tree, key: &[u8]) -> String {
    match tree {
        Tree::Meta => format!("the store's record `{}`", String::from_utf8_lossy(key)),
        Tree::Log => {
            let index = key.first_chunk().unwrap();
            format!("log entry {}", u64::from_be_bytes(*index))
        }
        // Snapshots are numbered from 1, and the store has only one.
        Tree::Snapshot => "snapshot 1, chunk ".to_owned(),
        Tree::Points => "snapshot point ".to_owned(),
    }
}

#[test]
fn missing_records_are_detected() {
    for (tree, key, _) in records(healthy_engine()) {
        let name = format!("{tree}/{}", key.escape_ascii());
        // The committed log ID is optional. Without it, a restarted node only has to wait for the
        // leader's commit index before it re-applies its entries.
        let is_required = key != b"committed";
        match error_after_change(Write::Remove { tree, key }) {
            None => assert!(!is_required, "the loss of {name} was not detected"),
            Some(StoreError::Corrupt { .. }) => assert!(is_required, "{name} should be optional"),
            Some(other) => panic!("{name}: {other}"),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow: run by .ci/full slow-tests"]
    fn error_names_the_damaged_record(record_index in any::<prop::sample::Index>(), damage in damage_strategy()) {
        let (tree, key, value) = record_index.get(&records(healthy_engine())).clone();
        let damaged = damage.apply(value.clone());
        prop_assume!(damaged != value);
        let expected = error_location(tree, &key);
        let error = error_after_change(Write::Put { tree, key, value: damaged });
        let Some(StoreError::Corrupt { location, .. }) = error else {
            return Err(TestCaseError::fail(format!("{expected}: {error:?}")));
        };
        prop_assert!(location.starts_with(&expected), "damaged {}, but the error names {}", expected, location);
    }
}
