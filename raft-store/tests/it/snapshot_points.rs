//! Tests of stored snapshot points, and of what a restart reads.

use std::path::Path;
use std::sync::{Arc, RwLock};

use futures::FutureExt as _;
use openraft::storage::{IOFlushed, RaftLogStorage as _, RaftStateMachine as _};
use openraft::{RaftLogReader as _, StorageHelper};
use quorate_raft_store::types::{Entry, EntryPayload, Membership, Vote};
use quorate_raft_store::{
    Engine, MemoryEngine, Offload, SegmentEngine, SegmentOptions, StoreConfig, Tree, Write, open,
};

use crate::common::files::{data_files, edit_file};
use crate::common::{
    HashChainMachine, TestStore, TestTypes, assert_contains, attachments, entries,
    entry_with_payload, log_id, open_store, open_store_with_config, raft_reader,
};

/// The machine takes a point at every index that is a multiple of this.
const INTERVAL: u64 = 10;

fn with_points(store: TestStore) -> TestStore {
    store.machine.write().unwrap().snapshot_interval = Some(INTERVAL);
    store
}

/// An engine with the entries `0..35`, and so with points at 0, 10, 20 and 30.
async fn populated_engine() -> Arc<MemoryEngine> {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = with_points(TestStore::open(&engine));
    store.append_and_apply(1, 0..35).await;
    store.close();
    engine
}

/// The keys of the `Points` tree, each with the index of its point.
fn point_keys(engine: &dyn Engine) -> Vec<(u64, Vec<u8>)> {
    let keys = engine.keys(Tree::Points, &[], &[0xff; 16], usize::MAX);
    let index = |key: &[u8]| u64::from_be_bytes(*key.first_chunk().unwrap());
    let keys = keys.unwrap().into_iter();
    keys.map(|key| (index(&key), key)).collect()
}

fn stored_points(engine: &dyn Engine) -> Vec<u64> {
    let mut indexes: Vec<_> = point_keys(engine).iter().map(|(index, _)| *index).collect();
    indexes.dedup();
    indexes
}

fn assert_attachments(store: &TestStore, index: u64) {
    let reader = store.log.reader();
    let read = |number| reader.attachment(index, number).unwrap();
    let found: Vec<_> = (0..).map_while(read).collect();
    assert!(found == attachments(index), "point {index}");
}

#[tokio::test]
async fn restart_resumes_at_last_point_with_its_membership() {
    let engine = populated_engine().await;
    let mut store = with_points(TestStore::open(&engine));
    store.apply(entries(1, 31..35)).await.unwrap();
    let membership = Entry {
        log_id: log_id(1, 35),
        payload: EntryPayload::Membership(Membership::new_with_defaults(vec![[1].into()], [])),
    };
    store.append([membership.clone()]).await;
    store.apply([membership]).await.unwrap();
    store.append_and_apply(2, 36..41).await;
    let expected = store.state_machine.applied_state().await.unwrap();
    let expected_hash = store.state().chain_hash;
    store.append_and_apply(2, 41..45).await;
    store.close();

    let mut store = TestStore::open(&engine);
    assert_eq!(store.state_machine.applied_state().await.unwrap(), expected);
    assert_eq!(store.state().chain_hash, expected_hash);
    assert_eq!(store.committed().await, Some(log_id(2, 40)));
    // A restored point can be captured.
    let meta = store.build_snapshot().await.meta;
    assert_eq!((meta.last_log_id, meta.last_membership), expected);
}

#[tokio::test]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn crash_between_batches_leaves_a_usable_chain() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = with_points(TestStore::open(&engine));
    engine.record_crash_states();
    let mut hashes = Vec::new();
    for index in 0..45 {
        store.append_and_apply(1, index..index + 1).await;
        hashes.push(store.state().chain_hash);
        if index == 25 {
            store.build_snapshot().await;
            store.log.purge(log_id(1, 15)).await.unwrap();
        }
    }
    store.close();

    let mut newest = None;
    for crashed in engine.crash_states() {
        let crashed = Arc::new(crashed);
        let mut store = TestStore::open(&crashed);
        let applied = store.applied().await.map(|applied| applied.index);
        assert!(applied >= newest, "a point was lost");
        newest = applied;
        if let Some(applied) = applied {
            assert_eq!(store.state().chain_hash, hashes[applied as usize]);
        }
        let stored = stored_points(&*crashed);
        assert_eq!(stored.last().copied(), applied);
        for index in stored {
            assert_attachments(&store, index);
        }
        store.close();
    }
    assert_eq!(newest, Some(40));
}

#[tokio::test]
async fn points_beyond_a_break_are_removed() {
    let engine = populated_engine().await;
    let mut keys = point_keys(&*engine);
    keys.retain(|(index, _)| *index == 20);
    let removals = keys
        .into_iter()
        .map(|(_, key)| Write::remove(Tree::Points, key));
    engine.write(removals.collect()).unwrap();
    let mut store = TestStore::open(&engine);
    assert_eq!(store.applied().await, Some(log_id(1, 10)));
    assert_eq!(stored_points(&*engine), [0, 10]);
}

#[tokio::test]
async fn points_beyond_the_log_are_removed() {
    let engine = populated_engine().await;
    let keys = engine.keys(Tree::Log, &30_u64.to_be_bytes(), &[0xff; 16], usize::MAX);
    let removals = keys
        .unwrap()
        .into_iter()
        .map(|key| Write::remove(Tree::Log, key));
    engine.write(removals.collect()).unwrap();
    let mut store = TestStore::open(&engine);
    assert_eq!(store.applied().await, Some(log_id(1, 20)));
    assert_eq!(stored_points(&*engine), [0, 10, 20]);
}

#[tokio::test]
async fn damaged_records_are_corruption() {
    let engine = populated_engine().await;
    let keys = point_keys(&*engine);
    let damage = |key: &[u8]| {
        let mut value = engine.get(Tree::Points, key).unwrap().unwrap();
        *value.last_mut().unwrap() ^= 1;
        let write = Write::put(Tree::Points, key, value);
        engine.write(vec![write]).unwrap();
    };
    damage(&keys.last().unwrap().1);
    let store = TestStore::open(&engine);
    let error = store.log.reader().attachment(30, 2).unwrap_err();
    assert_contains(&error, "attachment 2 of snapshot point 30 is corrupt");
    assert_eq!(store.log.health().error(), Some(error));
    store.close();

    damage(&keys[0].1);
    let error = open_store(engine).err().unwrap();
    assert_contains(&error, "snapshot point 0 is corrupt");
}

#[tokio::test]
async fn purge_deletes_the_points_of_its_entries() {
    let engine = populated_engine().await;
    let mut store = TestStore::open(&engine);
    store.build_snapshot().await;
    store.log.purge(log_id(1, 20)).await.unwrap();
    assert_eq!(store.log.reader().attachment(20, 1), Ok(None));
    assert_attachments(&store, 30);
    while stored_points(&*engine) != [30] {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn attachments_are_readable_before_they_are_written() {
    let engine = Arc::new(MemoryEngine::new());
    let machine = Arc::new(RwLock::new(HashChainMachine {
        snapshot_interval: Some(INTERVAL),
        ..HashChainMachine::default()
    }));
    let opened = open::<TestTypes, _>(engine.clone(), machine, StoreConfig::default());
    let (mut log, mut state_machine, _idle_worker) = opened.unwrap();
    let entry = entry_with_payload(1, 0, vec![1]);
    log.append([entry.clone()], IOFlushed::noop())
        .await
        .unwrap();
    let stream = futures::stream::iter([Ok((entry, None))]);
    state_machine.apply(stream).await.unwrap();
    assert!(stored_points(&*engine).is_empty());
    let found = log.reader().attachment(0, 1).unwrap();
    assert_eq!(found.as_ref(), attachments(0).get(1));
}

/// openraft purges before the snapshot is stored, while earlier entries may still be applied.
#[tokio::test]
async fn chain_continues_from_an_installed_snapshot() {
    let mut leader = TestStore::in_memory();
    leader.append_and_apply(1, 0..25).await;
    let snapshot = leader.build_snapshot().await;

    let engine = Arc::new(MemoryEngine::new());
    let mut store = with_points(TestStore::open(&engine));
    store.append_and_apply(1, 0..5).await;
    store.append(entries(1, 5..15)).await;
    store.log.purge(log_id(1, 24)).await.unwrap();
    let later = entries(1, 25..35);
    store
        .log
        .append(later.clone(), IOFlushed::noop())
        .await
        .unwrap();
    store.apply(entries(1, 5..15)).await.unwrap();
    store.install(snapshot).await.unwrap();
    store.apply(later).await.unwrap();
    store.close();
    assert!(!stored_points(&*engine).contains(&10));

    let mut store = TestStore::open(&engine);
    assert_eq!(store.applied().await, Some(log_id(1, 30)));
    assert_eq!(stored_points(&*engine), [30]);
}

#[test]
fn only_uncached_reads_use_the_blocking_pool() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let mut store = TestStore::open(&populated_engine().await);
        store.append(entries(1, 35..40)).await;
        let reader = store.log.reader();
        assert_eq!(reader.cached_payloads(34, 40, usize::MAX), None);
        assert_eq!(reader.cached_payloads(40, 41, usize::MAX), None);
        for max_bytes in [0, usize::MAX] {
            let expected = reader.payloads(35, 39, max_bytes).unwrap();
            assert_eq!(reader.cached_payloads(35, 39, max_bytes), Some(expected));
        }

        // Occupy the only blocking thread.
        let (release, released) = tokio::sync::oneshot::channel::<()>();
        tokio::task::spawn_blocking(move || released.blocking_recv());
        let mut reader = raft_reader(&store.log);
        assert!(reader.try_get_log_entries(35..40).now_or_never().is_some());
        assert!(reader.try_get_log_entries(34..40).now_or_never().is_none());
        assert!(
            reader
                .limited_get_log_entries(34, 40)
                .now_or_never()
                .is_none()
        );
        drop(release);
        assert_eq!(store.read(34..40).await.unwrap(), entries(1, 34..40));
    });
}

fn open_segments(directory: &Path) -> TestStore {
    let options = SegmentOptions {
        initial_segment_bytes: 512 << 10,
        max_segment_bytes: 512 << 10,
    };
    let engine = SegmentEngine::open_with(directory, options).unwrap();
    let config = StoreConfig {
        offload: Offload::Inline,
        ..StoreConfig::default()
    };
    with_points(open_store_with_config(Arc::new(engine), config).unwrap())
}

/// Creates a store of `count` committed entries of 20 kB in two terms.
async fn populated_segments(count: u64) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut store = open_segments(directory.path());
    store
        .log
        .save_vote(&Vote::new_committed(2, 1))
        .await
        .unwrap();
    let entry = |index| entry_with_payload(1 + index * 2 / count, index, vec![0xee; 20_000]);
    let entries: Vec<_> = (0..count).map(entry).collect();
    store.append(entries.clone()).await;
    store
        .log
        .save_committed(Some(log_id(2, count - 1)))
        .await
        .unwrap();
    store.apply(entries).await.unwrap();
    store.close();
    directory
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn restart_does_not_read_the_whole_log() {
    let bytes_read_by_thread = || {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let count = counters
            .lines()
            .find_map(|line| line.strip_prefix("rchar: "));
        count.unwrap().parse::<u64>().unwrap()
    };
    // The entries and attachments of the larger log total 21 MB.
    for count in [55, 605] {
        let directory = populated_segments(count).await;
        let before = bytes_read_by_thread();
        let mut store = open_segments(directory.path());
        let helper = StorageHelper::new(&mut store.log, &mut store.state_machine);
        helper.with_id(1).get_initial_state().await.unwrap();
        let bytes = bytes_read_by_thread() - before;
        assert_eq!(store.state().applied, count);
        assert!(bytes < 1_500_000, "read {bytes} bytes for {count} entries");
        store.close();
    }
}

#[tokio::test]
async fn damage_in_an_unverified_segment_is_reported_on_read() {
    let directory = populated_segments(55).await;
    edit_file(&data_files(directory.path())[0], |bytes| {
        let middle = &mut bytes[200_000..];
        let payload = middle.windows(100).position(|window| window == [0xee; 100]);
        middle[payload.unwrap()] ^= 1;
    });
    let store = open_segments(directory.path());
    assert_contains(&store.read(0..55).await.unwrap_err(), "is corrupt");
    assert!(store.log.health().error().unwrap().is_damage());
}
