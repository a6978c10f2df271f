//! Tests of startup recovery: which on-disk states the Raft store repairs, and which it rejects.
//!
//! The store keeps its data in a key-value engine with separate keyspaces (trees) for the log,
//! snapshots and metadata. `after_crash` copies an engine with all of its writes, and
//! `after_power_loss` with only the synced ones.
//!
//! `log_id` and `entry` take a term and an index. `Vote::new` takes a term and a node ID. `entry`
//! derives the payload size from the index; entry 5, for example, is large enough to be stored in
//! several parts. `vote_and_append` saves a vote for the entries' term before appending them,
//! because the store rejects a log whose last term is later than that of its vote.
//!
//! `open_store` runs recovery. In the `TestStore` that it returns, `log` and `state_machine`
//! implement openraft's storage traits, and `machine` is the application state.

use std::sync::Arc;

use openraft::RaftSnapshotBuilder as _;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _};
use quorate_model::protocol::frame;
use quorate_model::protocol::frame::Format;
use quorate_raft_store::types::Vote;
use quorate_raft_store::{Engine, MemoryEngine, StoreError, Tree, Write};

use crate::common::{self, ApplyEntries as _, ReadLog as _, TestStore, entry, log_id, open_store};

/// Sorts after every key in the store.
const KEY_UPPER_BOUND: [u8; 20] = [0xff; 20];

fn pairs(engine: &dyn Engine, tree: Tree) -> Vec<(Vec<u8>, Vec<u8>)> {
    engine
        .range(tree, &[], &KEY_UPPER_BOUND, usize::MAX)
        .unwrap()
}

fn all_pairs(engine: &dyn Engine) -> Vec<Vec<(Vec<u8>, Vec<u8>)>> {
    Tree::ALL
        .into_iter()
        .map(|tree| pairs(engine, tree))
        .collect()
}

fn put(engine: &dyn Engine, tree: Tree, key: impl Into<Vec<u8>>, value: Vec<u8>) {
    let key = key.into();
    engine.write(vec![Write::Put { tree, key, value }]).unwrap();
}

/// The key of one part of a log entry. Large entries are split into parts numbered from 0.
fn log_key(index: u64, part: u16) -> Vec<u8> {
    let mut key = Vec::from(index.to_be_bytes());
    key.extend_from_slice(&part.to_be_bytes());
    key
}

/// Opens a store and fills it with the applied entries 0 to 19 (terms 1 and 2), a snapshot at index
/// 9, a purge up to index 4, a committed log ID and a vote.
async fn open_populated(engine: &Arc<MemoryEngine>) -> TestStore {
    let mut store = open_store(Arc::clone(engine) as Arc<dyn Engine>).unwrap();
    append_and_apply(&mut store, 1, 0..10).await;
    let mut builder = store.state_machine.get_snapshot_builder().await;
    builder.build_snapshot().await.unwrap();
    append_and_apply(&mut store, 2, 10..20).await;
    store.log.purge(log_id(1, 4)).await.unwrap();
    store.log.save_committed(Some(log_id(2, 15))).await.unwrap();
    // The store performs its writes in order, so this also waits for the earlier ones.
    store
        .log
        .save_vote(&Vote::new_committed(3, 7))
        .await
        .unwrap();
    store
}

async fn append_and_apply(store: &mut TestStore, term: u64, range: std::ops::Range<u64>) {
    let entries = common::vote_and_append(&mut store.log, term, range).await;
    store.state_machine.apply_entries(entries).await.unwrap();
}

async fn populated_engine() -> Arc<MemoryEngine> {
    let engine = Arc::new(MemoryEngine::new());
    open_populated(&engine).await.close();
    engine
}

/// Asserts that opening the store fails without modifying it, and returns the error.
fn open_error(engine: MemoryEngine) -> StoreError {
    let before = all_pairs(&engine);
    let engine = Arc::new(engine);
    let error = open_store(Arc::clone(&engine) as Arc<dyn Engine>)
        .err()
        .expect("opening the store should fail");
    assert_eq!(
        all_pairs(engine.as_ref()),
        before,
        "a failed open must not modify the store"
    );
    error
}

#[tokio::test]
async fn synced_state_survives_power_loss() {
    let engine = Arc::new(MemoryEngine::new());
    let original = open_populated(&engine).await;
    let mut store = open_store(Arc::new(engine.after_power_loss())).unwrap();
    assert_eq!(
        store.log.read_vote().await.unwrap(),
        Some(Vote::new_committed(3, 7))
    );
    assert_eq!(
        store.log.read_committed().await.unwrap(),
        Some(log_id(2, 15))
    );
    let state = store.log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(1, 4)));
    assert_eq!(state.last_log_id, Some(log_id(2, 19)));
    let entries = store.log.try_get_log_entries(..).await.unwrap();
    let expected: Vec<_> = (5..10)
        .map(|index| entry(1, index))
        .chain((10..20).map(|index| entry(2, index)))
        .collect();
    assert_eq!(entries, expected);
    // Applied state is persisted only in snapshots, so the store restarts from the one at index 9.
    assert_eq!(
        store.state_machine.applied_state().await.unwrap().0,
        Some(log_id(1, 9))
    );
    // Applying entries 10 to 19 again restores the original state.
    store
        .state_machine
        .apply_entries(entries.into_iter().skip(5))
        .await
        .unwrap();
    assert_eq!(
        *store.machine.read().unwrap(),
        *original.machine.read().unwrap()
    );
    store.close();
    original.close();
}

#[tokio::test]
async fn crash_leftovers_are_removed() {
    let engine = populated_engine().await;
    let reopen = || {
        let dyn_engine = Arc::clone(&engine) as Arc<dyn Engine>;
        open_store(dyn_engine).unwrap().close();
    };
    // Background deletion of purged entries may not have finished. Reopening completes it.
    reopen();
    let clean = all_pairs(engine.as_ref());
    // Entries that were purged but not yet deleted.
    for index in 0..=4 {
        put(engine.as_ref(), Tree::Log, log_key(index, 0), vec![1]);
        put(engine.as_ref(), Tree::Log, log_key(index, 1), vec![2]);
    }
    // Data of snapshots other than the current one, which has sequence number 1. A snapshot
    // consists of chunks, each stored in one or more parts. A key is the sequence number followed
    // by the chunk and part numbers, here both 0.
    for sequence in [0_u64, 2, 99] {
        let mut key = Vec::from(sequence.to_be_bytes());
        key.extend_from_slice(&[0, 0, 0, 0, 0, 0]);
        put(engine.as_ref(), Tree::Snapshot, key, vec![3]);
    }
    // Parts of an entry that was being written or removed at the time of the crash.
    for part in [1, 2, 7] {
        put(engine.as_ref(), Tree::Log, log_key(20, part), vec![4]);
    }
    reopen();
    assert_eq!(all_pairs(engine.as_ref()), clean);
    assert_eq!(
        all_pairs(&engine.after_power_loss()),
        clean,
        "the cleanup must be durable"
    );
}

/// Builds the store of a deposed leader, whose log is shorter than the committed log but has a
/// later term. Returns the store after installing a snapshot of the committed log in it.
///
/// This can happen as in figure 8 of the Raft paper: the leader of term 5 replicates none of its
/// entries, and the leader of term 6 then commits those of term 4.
async fn install_snapshot_over_stale_log(engine: &Arc<MemoryEngine>) -> TestStore {
    let leader_engine = Arc::new(MemoryEngine::new());
    let mut leader = open_store(leader_engine as Arc<dyn Engine>).unwrap();
    append_and_apply(&mut leader, 4, 0..11).await;
    let mut builder = leader.state_machine.get_snapshot_builder().await;
    let snapshot = builder.build_snapshot().await.unwrap();
    let mut store = open_store(Arc::clone(engine) as Arc<dyn Engine>).unwrap();
    common::vote_and_append(&mut store.log, 5, 0..4).await;
    let install = store
        .state_machine
        .install_snapshot(&snapshot.meta, snapshot.snapshot);
    install.await.unwrap();
    store
}

async fn assert_log_resumes_after_snapshot(store: &mut TestStore) {
    let state = store.log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(4, 10)));
    assert_eq!(state.last_log_id, Some(log_id(4, 10)));
    append_and_apply(store, 6, 11..13).await;
    let entries = store.log.try_get_log_entries(..).await.unwrap();
    let ids: Vec<_> = entries.iter().map(|entry| entry.log_id).collect();
    assert_eq!(ids, [log_id(6, 11), log_id(6, 12)]);
}

#[tokio::test]
async fn purge_discards_shorter_log_with_later_term() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = install_snapshot_over_stale_log(&engine).await;
    store.log.purge(log_id(4, 10)).await.unwrap();
    assert_log_resumes_after_snapshot(&mut store).await;
    store.close();
}

#[tokio::test]
async fn recovery_discards_shorter_log_with_later_term() {
    let engine = Arc::new(MemoryEngine::new());
    install_snapshot_over_stale_log(&engine).await.close();
    let mut store = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
    assert_log_resumes_after_snapshot(&mut store).await;
    store.close();
}

#[tokio::test]
async fn log_gaps_are_rejected() {
    let engine = populated_engine().await;
    // Gaps at the start of the log, in its middle, and within the multi-part entry 5.
    for key in [log_key(5, 0), log_key(12, 0), log_key(5, 1)] {
        let broken = engine.after_crash();
        remove_log_key(&broken, key);
        assert!(matches!(open_error(broken), StoreError::Corrupt { .. }));
    }
    // A partial entry, one without its part 0, is tolerated only directly after the last complete
    // entry (19), and with nothing after it. Each pair is an entry index and a part number.
    for extra_parts in [
        vec![(20, 1), (21, 0)],
        vec![(20, 1), (21, 1)],
        vec![(21, 1)],
    ] {
        let broken = engine.after_crash();
        for (index, part) in extra_parts {
            put(&broken, Tree::Log, log_key(index, part), vec![4]);
        }
        assert!(matches!(open_error(broken), StoreError::Corrupt { .. }));
    }
}

/// Appends, truncates and re-appends large entries, and simulates a crash after each batch of
/// writes to the engine. Every crash must leave only complete entries, and a log of the expected
/// length.
#[tokio::test]
async fn crash_between_batches_leaves_only_complete_entries() {
    let engine = Arc::new(MemoryEngine::new());
    engine.record_crash_states();
    let mut store = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
    store.log.save_vote(&Vote::new(3, 7)).await.unwrap();
    let large = |term, index| common::entry_with_payload(term, index, vec![term as u8; 300_000]);
    let first = [large(1, 0), entry(1, 1), large(1, 2), large(1, 3)];
    store.log.blocking_append(first.clone()).await.unwrap();
    store.log.truncate_after(Some(log_id(1, 1))).await.unwrap();
    let second = [large(2, 2), entry(2, 3)];
    store.log.blocking_append(second.clone()).await.unwrap();
    store.close();

    let mut lengths = Vec::new();
    for crashed_engine in engine.crash_states() {
        let mut reopened = open_store(Arc::new(crashed_engine)).unwrap();
        let entries = reopened.log.try_get_log_entries(..).await.unwrap();
        for (index, actual) in entries.iter().enumerate() {
            let written = second.iter().chain(&first);
            assert!(
                written.clone().any(|entry| entry == actual),
                "entry {index}"
            );
        }
        lengths.push(entries.len());
        append_and_apply(&mut reopened, 3, entries.len() as u64..6).await;
        reopened.close();
    }
    lengths.dedup();
    // The log grows to four entries, is truncated to two, and grows again.
    assert_eq!(lengths, [0, 1, 2, 3, 4, 3, 2, 3, 4]);
}

/// Keys do not record how many parts an entry has, so startup cannot detect a missing last part.
#[tokio::test]
async fn missing_last_part_is_detected_on_read() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = open_populated(&engine).await;
    let large = common::entry_with_payload(2, 20, vec![1; 200_000]);
    let entries = vec![large, entry(2, 21)];
    store.log.blocking_append(entries).await.unwrap();
    store.close();
    let part_exists = |part: &u16| {
        engine
            .get(Tree::Log, &log_key(20, *part))
            .unwrap()
            .is_some()
    };
    let last_part = (0..).take_while(part_exists).last().unwrap();
    assert!(last_part > 0, "entry 20 should have several parts");
    let broken = engine.after_crash();
    remove_log_key(&broken, log_key(20, last_part));
    let store = open_store(Arc::new(broken)).unwrap();
    let error = store.log.try_get_log_entries(..).await.unwrap_err();
    assert!(error.to_string().contains("corrupt"), "{error}");
    // The store also keeps its first error in `health`, so that the node can report it and stop.
    assert!(store.log.health().error().is_some());
}

fn remove_log_key(engine: &MemoryEngine, key: Vec<u8>) {
    let tree = Tree::Log;
    assert!(engine.get(tree, &key).unwrap().is_some(), "{key:02x?}");
    engine.write(vec![Write::Remove { tree, key }]).unwrap();
}

/// The records have valid checksums, but indexes that would overflow when incremented.
#[tokio::test]
async fn out_of_range_indexes_are_rejected() {
    let engine = populated_engine().await;
    for (key, format) in [("purged", *b"QPUR"), ("committed", *b"QCOM")] {
        let broken = engine.after_crash();
        let record = broken.get(Tree::Meta, key.as_bytes()).unwrap().unwrap();
        // Each record starts with a four-byte magic number and a format version, currently 1.
        let format = Format::new(format, 1);
        let mut body = frame::decode_raw(format, &record).unwrap().to_vec();
        // Set every 64-bit word of the record, including the index, to `u64::MAX`. Each `put`
        // overwrites the previous one, so only the last matters.
        for offset in (0..body.len() - 7).step_by(8) {
            body[offset..offset + 8].fill(0xff);
            put(&broken, Tree::Meta, key, frame::encode_raw(format, &body));
        }
        assert!(
            matches!(open_error(broken), StoreError::Corrupt { .. }),
            "{key}"
        );
    }
}

#[tokio::test]
async fn newer_formats_are_rejected_without_changes() {
    let engine = populated_engine().await;
    let records: [(&str, &[u8; 4]); 5] = [
        ("format", b"QSTO"),
        ("vote", b"QVOT"),
        ("committed", b"QCOM"),
        ("purged", b"QPUR"),
        ("snapshot", b"QSNM"),
    ];
    for (key, magic) in records {
        let newer = engine.after_crash();
        let encoded = frame::encode_raw(Format::new(*magic, 2), b"future data");
        put(&newer, Tree::Meta, key, encoded);
        // Add a leftover of purged entry 1. A successful open would delete it, but a failed open
        // must leave it alone.
        put(&newer, Tree::Log, log_key(1, 0), vec![1]);
        let error = open_error(newer);
        assert!(
            matches!(&error, StoreError::NewerFormat { location, found: 2, supported: 1 } if location.contains(key)),
            "{error}"
        );
        assert!(error.to_string().contains("nothing was changed"));
    }
    let newer = engine.after_crash();
    let encoded = frame::encode_raw(Format::new(*b"QLOG", 2), b"future data");
    put(&newer, Tree::Log, log_key(19, 0), encoded);
    assert!(matches!(open_error(newer), StoreError::NewerFormat { .. }));
}

/// The `format` record holds the version of the store's layout. Only an empty store may lack it.
#[tokio::test]
async fn missing_format_record_is_rejected() {
    let engine = populated_engine().await.after_crash();
    let key = b"format".to_vec();
    let tree = Tree::Meta;
    engine.write(vec![Write::Remove { tree, key }]).unwrap();
    assert!(matches!(open_error(engine), StoreError::Corrupt { .. }));
}

#[tokio::test]
async fn purged_log_without_snapshot_is_rejected() {
    let engine = populated_engine().await.after_crash();
    let key = b"snapshot".to_vec();
    let tree = Tree::Meta;
    engine.write(vec![Write::Remove { tree, key }]).unwrap();
    let error = open_error(engine);
    assert!(
        error.to_string().contains("purged up to Some(4)"),
        "{error}"
    );
}

#[tokio::test]
async fn stored_commit_never_decreases_or_exceeds_log() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = open_populated(&engine).await;
    store.log.save_committed(Some(log_id(1, 8))).await.unwrap();
    store.log.save_committed(None).await.unwrap();
    assert_eq!(
        store.log.read_committed().await.unwrap(),
        Some(log_id(2, 15))
    );
    store.close();
    let mut store = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
    assert_eq!(
        store.log.read_committed().await.unwrap(),
        Some(log_id(2, 15))
    );
    store.log.save_committed(Some(log_id(9, 99))).await.unwrap();
    store.close();
    let mut store = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
    assert_eq!(
        store.log.read_committed().await.unwrap(),
        Some(log_id(2, 15)),
        "a commit index beyond the end of the log must not be persisted"
    );
    store.close();
}

#[tokio::test]
async fn log_ending_before_commit_is_rejected() {
    let engine = populated_engine().await.after_crash();
    let tree = Tree::Log;
    // Remove the committed entry 15 and all later ones. `[0xff; 16]` sorts after every log key, and
    // there are fewer keys than the limit of 100.
    let beyond_14 = engine
        .keys(tree, &log_key(15, 0), &[0xff; 16], 100)
        .unwrap();
    let removals = beyond_14.into_iter().map(|key| Write::Remove { tree, key });
    engine.write(removals.collect()).unwrap();
    let error = open_error(engine).to_string();
    // Log IDs are printed as term.index.
    assert!(
        error.contains("2.15 was committed, but the last one is 2.14"),
        "{error}"
    );
}

#[tokio::test]
async fn log_conflicting_with_commit_is_rejected() {
    let engine = populated_engine().await.after_crash();
    // Replace the committed entry 15, of term 2, with one of term 1 taken from a second store.
    let other = Arc::new(MemoryEngine::new());
    let mut store = open_store(Arc::clone(&other) as Arc<dyn Engine>).unwrap();
    common::vote_and_append(&mut store.log, 1, 0..16).await;
    store.close();
    let uncommitted = other.get(Tree::Log, &log_key(15, 0)).unwrap().unwrap();
    put(&engine, Tree::Log, log_key(15, 0), uncommitted);
    let error = open_error(engine).to_string();
    assert!(error.contains("but the log holds 1.15"), "{error}");
}

#[tokio::test]
async fn vote_older_than_log_is_rejected() {
    let engine = populated_engine().await;
    // The log ends in term 2. Replace the vote with one for term 1, taken from a second store.
    let older = Arc::new(MemoryEngine::new());
    let mut store = open_store(Arc::clone(&older) as Arc<dyn Engine>).unwrap();
    store.log.save_vote(&Vote::new(1, 7)).await.unwrap();
    store.close();
    let vote = older.get(Tree::Meta, b"vote").unwrap().unwrap();
    put(engine.as_ref(), Tree::Meta, "vote", vote);
    let error = open_error(engine.after_crash()).to_string();
    assert!(error.contains("the vote is for term 1"), "{error}");
}

#[tokio::test]
async fn truncation_is_durable() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = open_populated(&engine).await;
    store.log.truncate_after(Some(log_id(2, 16))).await.unwrap();
    let state = store.log.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(log_id(2, 16)));
    assert!(
        store
            .log
            .try_get_log_entries(17..)
            .await
            .unwrap()
            .is_empty()
    );
    append_and_apply(&mut store, 4, 17..18).await;
    let reopened = open_store(Arc::new(engine.after_power_loss())).unwrap();
    let entries = reopened.log.try_get_log_entries(16..).await.unwrap();
    assert_eq!(entries, [entry(2, 16), entry(4, 17)]);
    reopened.close();
    store.close();
}
