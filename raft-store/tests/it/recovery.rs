//! Tests of startup recovery: which on-disk states the Raft store repairs, and which it rejects.

use std::assert_matches;
use std::sync::Arc;

use openraft::storage::RaftLogStorage as _;
use quorate_model::protocol::frame::{self, Format};
use quorate_raft_store::types::Vote;
use quorate_raft_store::{Engine, MemoryEngine, StoreError, Tree, Write};

use crate::common::{
    TestStore, assert_contains, contents, entries, entry, entry_with_payload, log_id, open_store,
    try_open, vote_and_append,
};

fn put(engine: &dyn Engine, tree: Tree, key: impl Into<Vec<u8>>, value: Vec<u8>) {
    engine.write(vec![Write::put(tree, key, value)]).unwrap();
}

fn remove(engine: &dyn Engine, tree: Tree, key: &[u8]) {
    assert!(engine.get(tree, key).unwrap().is_some(), "{key:02x?}");
    engine.write(vec![Write::remove(tree, key)]).unwrap();
}

/// The key of one part of a log entry. Large entries are split into parts numbered from 0.
fn log_key(index: u64, part: u16) -> Vec<u8> {
    [&index.to_be_bytes()[..], &part.to_be_bytes()].concat()
}

/// Opens a store and fills it with the applied entries 0 to 19 (terms 1 and 2), a snapshot at index
/// 9, a purge up to index 4, a committed log ID and a vote.
async fn open_populated(engine: &Arc<MemoryEngine>) -> TestStore {
    let mut store = TestStore::open(engine);
    store.append_and_apply(1, 0..10).await;
    store.build_snapshot().await;
    store.append_and_apply(2, 10..20).await;
    store.log.purge(log_id(1, 4)).await.unwrap();
    store.log.save_committed(Some(log_id(2, 15))).await.unwrap();
    // The store performs its writes in order, so this also waits for the earlier ones.
    let vote = Vote::new_committed(3, 7);
    store.log.save_vote(&vote).await.unwrap();
    store
}

async fn populated_engine() -> Arc<MemoryEngine> {
    let engine = Arc::new(MemoryEngine::new());
    open_populated(&engine).await.close();
    engine
}

fn open_error(engine: MemoryEngine) -> StoreError {
    try_open(engine).err().expect("the store was opened")
}

#[tokio::test]
async fn synced_state_survives_power_loss() {
    let engine = Arc::new(MemoryEngine::new());
    let original = open_populated(&engine).await;
    let mut store = open_store(Arc::new(engine.after_power_loss())).unwrap();
    assert_eq!(store.vote().await, Some(Vote::new_committed(3, 7)));
    assert_eq!(store.committed().await, Some(log_id(2, 15)));
    assert_eq!(
        store.bounds().await,
        [log_id(1, 4), log_id(2, 19)].map(Some)
    );
    let expected = [entries(1, 5..10), entries(2, 10..20)].concat();
    assert_eq!(store.read(..).await.unwrap(), expected);
    // Applied state is persisted only in snapshots, so the store restarts from the one at index 9.
    assert_eq!(store.applied().await, Some(log_id(1, 9)));
    // Applying entries 10 to 19 again restores the original state.
    store.apply(entries(2, 10..20)).await.unwrap();
    assert_eq!(store.state(), original.state());
    store.close();
    original.close();
}

#[tokio::test]
async fn crash_leftovers_are_removed() {
    let engine = populated_engine().await;
    let reopen = || TestStore::open(&engine).close();
    // Background deletion of purged entries may not have finished. Reopening completes it.
    reopen();
    let clean = contents(engine.as_ref());
    // Entries that were purged but not yet deleted.
    for index in 0..=4 {
        put(engine.as_ref(), Tree::Log, log_key(index, 0), vec![1]);
        put(engine.as_ref(), Tree::Log, log_key(index, 1), vec![2]);
    }
    // Chunk 0, part 0 of snapshots other than the current one, which has sequence number 1.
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
    assert_eq!(contents(engine.as_ref()), clean);
    assert_eq!(
        contents(&engine.after_power_loss()),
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
    let mut leader = TestStore::in_memory();
    leader.append_and_apply(4, 0..11).await;
    let snapshot = leader.build_snapshot().await;
    let mut store = TestStore::open(engine);
    vote_and_append(&mut store.log, 5, 0..4).await;
    store.install(snapshot).await.unwrap();
    store
}

async fn assert_log_resumes_after_snapshot(store: &mut TestStore) {
    assert_eq!(store.bounds().await, [Some(log_id(4, 10)); 2]);
    store.append_and_apply(6, 11..13).await;
    assert_eq!(store.read(..).await.unwrap(), entries(6, 11..13));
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
    let mut store = TestStore::open(&engine);
    assert_log_resumes_after_snapshot(&mut store).await;
    store.close();
}

#[tokio::test]
async fn log_gaps_are_rejected() {
    let engine = populated_engine().await;
    // Gaps at the start of the log, in its middle, and within the multi-part entry 5.
    for key in [log_key(5, 0), log_key(12, 0), log_key(5, 1)] {
        let broken = engine.after_crash();
        remove(&broken, Tree::Log, &key);
        assert_matches!(open_error(broken), StoreError::Corrupt { .. });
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
        assert_matches!(open_error(broken), StoreError::Corrupt { .. });
    }
}

/// Appends, truncates and re-appends large entries, and simulates a crash after each batch of
/// writes to the engine. Every crash must leave only complete entries, and a log of the expected
/// length.
#[tokio::test]
async fn crash_between_batches_leaves_only_complete_entries() {
    let engine = Arc::new(MemoryEngine::new());
    engine.record_crash_states();
    let mut store = TestStore::open(&engine);
    store.log.save_vote(&Vote::new(3, 7)).await.unwrap();
    let large = |term, index| entry_with_payload(term, index, vec![term as u8; 300_000]);
    let first = [large(1, 0), entry(1, 1), large(1, 2), large(1, 3)];
    store.append(first.clone()).await;
    store.log.truncate_after(Some(log_id(1, 1))).await.unwrap();
    let second = [large(2, 2), entry(2, 3)];
    store.append(second.clone()).await;
    store.close();

    let mut lengths = Vec::new();
    for crashed_engine in engine.crash_states() {
        let mut reopened = open_store(Arc::new(crashed_engine)).unwrap();
        let entries = reopened.read(..).await.unwrap();
        for (index, actual) in entries.iter().enumerate() {
            let is_written = first.contains(actual) || second.contains(actual);
            assert!(is_written, "entry {index}");
        }
        lengths.push(entries.len());
        reopened.append_and_apply(3, entries.len() as u64..6).await;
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
    let large = entry_with_payload(2, 20, vec![1; 200_000]);
    let entries = vec![large, entry(2, 21)];
    store.append(entries).await;
    store.close();
    let get_part = |part: &u16| engine.get(Tree::Log, &log_key(20, *part)).unwrap();
    let parts = (0..).take_while(|part| get_part(part).is_some());
    let last_part = parts.last().unwrap();
    assert!(last_part > 0, "entry 20 should have several parts");
    let broken = engine.after_crash();
    remove(&broken, Tree::Log, &log_key(20, last_part));
    let store = open_store(Arc::new(broken)).unwrap();
    let error = store.read(..).await.unwrap_err();
    assert_contains(&error, "corrupt");
    assert!(store.log.health().error().is_some());
}

/// The records have valid checksums, but indexes that would overflow when incremented.
#[tokio::test]
async fn out_of_range_indexes_are_rejected() {
    let engine = populated_engine().await;
    for (key, format) in [("purged", *b"QPUR"), ("committed", *b"QCOM")] {
        let broken = engine.after_crash();
        let record = broken.get(Tree::Meta, key.as_bytes()).unwrap().unwrap();
        let format = Format::new(format, 1);
        let length = frame::decode_raw(format, &record).unwrap().len();
        let all_ones = frame::encode_raw(format, &vec![0xff; length]);
        put(&broken, Tree::Meta, key, all_ones);
        let error = open_error(broken);
        assert!(matches!(error, StoreError::Corrupt { .. }), "{key}");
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
    assert_matches!(open_error(newer), StoreError::NewerFormat { .. });
}

#[tokio::test]
async fn store_of_an_earlier_build_is_refused_but_not_taken_for_damaged() {
    let engine = populated_engine().await.after_crash();
    let layout_1 = include_bytes!("../golden/store-v1.bin");
    put(&engine, Tree::Meta, "format", layout_1.to_vec());
    let error = open_error(engine);
    assert_contains(&error, "or form a new cluster");
    assert!(!error.is_damage());
}

/// The `format` record holds the version of the store's layout. Only an empty store may lack it.
#[tokio::test]
async fn missing_format_record_is_rejected() {
    let engine = populated_engine().await.after_crash();
    remove(&engine, Tree::Meta, b"format");
    assert_matches!(open_error(engine), StoreError::Corrupt { .. });
}

#[tokio::test]
async fn purged_log_without_snapshot_is_rejected() {
    let engine = populated_engine().await.after_crash();
    remove(&engine, Tree::Meta, b"snapshot");
    let error = open_error(engine);
    assert_contains(&error, "purged up to Some(4)");
}

#[tokio::test]
async fn stored_commit_never_decreases_or_exceeds_log() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = open_populated(&engine).await;
    store.log.save_committed(Some(log_id(1, 8))).await.unwrap();
    store.log.save_committed(None).await.unwrap();
    assert_eq!(store.committed().await, Some(log_id(2, 15)));
    store.close();
    let mut store = TestStore::open(&engine);
    assert_eq!(store.committed().await, Some(log_id(2, 15)));
    // A commit index beyond the end of the log must not be persisted.
    store.log.save_committed(Some(log_id(9, 99))).await.unwrap();
    store.close();
    let mut store = TestStore::open(&engine);
    assert_eq!(store.committed().await, Some(log_id(2, 15)));
    store.close();
}

#[tokio::test]
async fn log_ending_before_commit_is_rejected() {
    let engine = populated_engine().await.after_crash();
    let tree = Tree::Log;
    // Remove the committed entry 15 and all later ones.
    let beyond_14 = engine
        .keys(tree, &log_key(15, 0), &[0xff; 16], 100)
        .unwrap();
    let removals = beyond_14.into_iter().map(|key| Write::Remove { tree, key });
    engine.write(removals.collect()).unwrap();
    let error = open_error(engine);
    // Log IDs are printed as term.index.
    assert_contains(&error, "2.15 was committed, but the last one is 2.14");
}

#[tokio::test]
async fn log_conflicting_with_commit_is_rejected() {
    let engine = populated_engine().await.after_crash();
    // Replace the committed entry 15, of term 2, with one of term 1 taken from a second store.
    let other = Arc::new(MemoryEngine::new());
    let mut store = TestStore::open(&other);
    vote_and_append(&mut store.log, 1, 0..16).await;
    store.close();
    let uncommitted = other.get(Tree::Log, &log_key(15, 0)).unwrap().unwrap();
    put(&engine, Tree::Log, log_key(15, 0), uncommitted);
    let error = open_error(engine);
    assert_contains(&error, "but the log holds 1.15");
}

#[tokio::test]
async fn vote_older_than_log_is_rejected() {
    let engine = populated_engine().await;
    // The log ends in term 2. Replace the vote with one for term 1, taken from a second store.
    let older = Arc::new(MemoryEngine::new());
    let mut store = TestStore::open(&older);
    store.log.save_vote(&Vote::new(1, 7)).await.unwrap();
    store.close();
    let vote = older.get(Tree::Meta, b"vote").unwrap().unwrap();
    put(engine.as_ref(), Tree::Meta, "vote", vote);
    let error = open_error(engine.after_crash());
    assert_contains(&error, "the vote is for term 1");
}

#[tokio::test]
async fn truncation_is_durable() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = open_populated(&engine).await;
    store.log.truncate_after(Some(log_id(2, 16))).await.unwrap();
    let [_, last] = store.bounds().await;
    assert_eq!(last, Some(log_id(2, 16)));
    assert!(store.read(17..).await.unwrap().is_empty());
    store.append_and_apply(4, 17..18).await;
    let reopened = open_store(Arc::new(engine.after_power_loss())).unwrap();
    let entries = reopened.read(16..).await.unwrap();
    assert_eq!(entries, [entry(2, 16), entry(4, 17)]);
    reopened.close();
    store.close();
}
