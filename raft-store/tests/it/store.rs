//! Tests of the running Raft store: acknowledgement after sync, read limits, snapshots, purging and
//! error handling.
//!
//! The store implements openraft's log and state machine traits on a key-value `Engine`, whose
//! keyspaces are called trees. `store.state_machine` is the openraft interface to `store.machine`,
//! the replicated test state: a hash chain of the applied entries. `MemoryEngine` can return what
//! would survive a process crash (all writes) or a power loss (only synced writes). `entry` and
//! `log_id` take a term and an index; `Vote::new` takes a term and a node ID.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::RaftLogReader as _;
use openraft::RaftSnapshotBuilder as _;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _};
use quorate_faults::scale;
use quorate_raft_store::types::{Snapshot, SnapshotMeta, Vote};
use quorate_raft_store::{
    Engine, MemoryEngine, Offload, SegmentEngine, SegmentOptions, SledEngine, SnapshotFile,
    StoreConfig, StoreError, Tree, open,
};

use crate::common::{
    self, ApplyEntries as _, HashChainMachine, ReadLog as _, TestStore, TestTypes, entry,
    entry_with_payload, log_id, open_store,
};

async fn append_and_apply(store: &mut TestStore, range: std::ops::Range<u64>) {
    // Saves a vote for term 1 and appends entries of that term.
    let entries = common::vote_and_append(&mut store.log, 1, range).await;
    store.state_machine.apply_entries(entries).await.unwrap();
}

async fn build_snapshot(store: &mut TestStore) -> Snapshot {
    store
        .state_machine
        .get_snapshot_builder()
        .await
        .build_snapshot()
        .await
        .unwrap()
}

/// Yields often enough for every runnable job to complete.
async fn run_pending_tasks() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn nothing_is_acknowledged_before_the_sync() {
    let engine = Arc::new(MemoryEngine::new());
    let machine = Arc::new(RwLock::new(HashChainMachine::default()));
    let config = StoreConfig {
        // Run blocking work in the calling task rather than on another thread.
        offload: Offload::Inline,
        ..StoreConfig::default()
    };
    let dyn_engine = Arc::clone(&engine) as Arc<dyn Engine>;
    let (mut log, _state_machine, worker) =
        open::<TestTypes, _>(dyn_engine, machine, config).unwrap();
    // The worker, which performs the store's writes, needs one permit for each sync.
    let sync_gate = Arc::new(tokio::sync::Semaphore::new(0));
    let worker_gate = Arc::clone(&sync_gate);
    tokio::spawn(worker.run_paced(move || {
        let gate = Arc::clone(&worker_gate);
        async move { gate.acquire().await.unwrap().forget() }
    }));
    let mut reader = log.raft_reader();
    let acknowledged = Arc::new(AtomicBool::new(false));
    let acknowledged_flag = Arc::clone(&acknowledged);
    let write_task = tokio::spawn(async move {
        log.save_vote(&Vote::new(5, 1)).await.unwrap();
        log.blocking_append([entry(5, 0)]).await.unwrap();
        acknowledged_flag.store(true, Ordering::SeqCst);
        log
    });
    run_pending_tasks().await;
    let recovered = engine.after_power_loss();
    assert!(recovered.get(Tree::Meta, b"vote").unwrap().is_none());
    sync_gate.add_permits(1);
    run_pending_tasks().await;
    let recovered = engine.after_power_loss();
    assert!(
        recovered.get(Tree::Meta, b"vote").unwrap().is_some(),
        "the first sync must persist the vote"
    );
    assert_eq!(
        reader.try_get_log_entries(..).await.unwrap(),
        [entry(5, 0)],
        "an entry must be readable before it is synced"
    );
    assert!(!acknowledged.load(Ordering::SeqCst));
    sync_gate.add_permits(1);
    let log = write_task.await.unwrap();
    assert!(engine.after_power_loss().last(Tree::Log).unwrap().is_some());
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(5, 1)));
}

/// `limited_get_log_entries`, with which openraft reads entries to send to followers, returns at
/// most `MAX_READ_BYTES`, but always at least one entry.
#[tokio::test]
async fn replication_reads_are_bounded() {
    const MAX_READ_BYTES: usize = 4 << 20;
    const ENTRY_BYTES: usize = 300_000;
    // With these cache sizes, reads come from the engine only, from the engine and the cache, and
    // from the cache only.
    for cache_bytes in [0, 3 * MAX_READ_BYTES, 64 << 20] {
        let config = StoreConfig {
            cache_bytes,
            ..StoreConfig::default()
        };
        let engine = Arc::new(MemoryEngine::new());
        let mut store = common::open_store_with_config(engine, config).unwrap();
        let mut sizes = [ENTRY_BYTES; 30];
        sizes[29] = 2 * MAX_READ_BYTES;
        let entries: Vec<_> = (0..30)
            .zip(sizes)
            .map(|(index, size)| entry_with_payload(1, index, vec![index as u8; size]))
            .collect();
        store.log.blocking_append(entries.clone()).await.unwrap();
        for from in 0..30 {
            let entries_per_read = MAX_READ_BYTES / ENTRY_BYTES;
            // Entry 29 exceeds the limit on its own, so it is only ever returned alone.
            let end = (from + entries_per_read).min(29).max(from + 1);
            let actual = store.log.limited_get_log_entries(from as u64, 30).await;
            assert_eq!(actual.unwrap(), entries[from..end], "from {from}");
        }
        store.close();
    }
}

#[tokio::test]
async fn large_and_uncached_entries_are_read_back() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Arc::new(SledEngine::open(directory.path()).unwrap());
    let config = StoreConfig {
        cache_bytes: 1 << 20,
        ..StoreConfig::default()
    };
    let dyn_engine = Arc::clone(&engine) as Arc<dyn Engine>;
    let mut store = common::open_store_with_config(dyn_engine, config).unwrap();
    let large = |index: u64| entry_with_payload(1, index, vec![index as u8; 8 << 20]);
    let mut entries: Vec<_> = (0..4).map(large).collect();
    entries.extend((4..400).map(|index| entry(1, index)));
    for entry in &entries {
        store.log.blocking_append([entry.clone()]).await.unwrap();
    }
    assert_eq!(store.log.try_get_log_entries(..).await.unwrap(), entries);
    assert_eq!(
        store.log.try_get_log_entries(2..6).await.unwrap(),
        entries[2..6]
    );
    let limited = store.log.limited_get_log_entries(0, 400).await.unwrap();
    assert_eq!(
        limited.len(),
        1,
        "an entry above the read limit must be returned alone"
    );
    assert!(
        store
            .log
            .limited_get_log_entries(4, 400)
            .await
            .unwrap()
            .len()
            > 10
    );
    // Even the 8 MiB entries must stay out of sled's blob files, which sled never syncs.
    assert_eq!(engine.blob_count().unwrap(), 0);
    store.close();
}

/// sled moves a page larger than a quarter of its segment size to a separate blob file, which it
/// never syncs. The store avoids that by splitting values into parts of 8 KiB, whatever the mix of
/// entry sizes.
#[tokio::test]
async fn store_values_never_become_sled_blobs() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Arc::new(SledEngine::open(directory.path()).unwrap());
    let mut store = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
    // Adds filler to the test machine's snapshots, so that they contain large values too.
    store.machine.write().unwrap().snapshot_padding_bytes = 4_000_000;
    let mut random = common::Random(41);
    let mut next_index = 0;
    // 12 rounds, or 60 with `TEST_FULL=1`.
    for round in 0..scale::rounds(12, 60) {
        let sizes = [
            8_190,
            8 << 10,
            8_200,
            64 << 10,
            131_000,
            700_000,
            3_000_000,
            10,
        ];
        let entries: Vec<_> = (next_index..next_index + 1 + random.below(20))
            .map(|index| {
                let size = sizes[random.below(sizes.len() as u64) as usize];
                entry_with_payload(1, index, vec![index as u8; size])
            })
            .collect();
        next_index += entries.len() as u64;
        store.log.blocking_append(entries.clone()).await.unwrap();
        store.state_machine.apply_entries(entries).await.unwrap();
        if round % 7 == 3 {
            store
                .log
                .truncate_after(Some(log_id(1, next_index - 2)))
                .await
                .unwrap();
            next_index -= 1;
            // The truncated entry was already applied, which the test machine tolerates.
        }
        if round % 10 == 9 {
            snapshot_and_purge(&mut store, &mut next_index).await;
        }
        assert_eq!(engine.blob_count().unwrap(), 0, "round {round}");
    }
    store.close();
}

async fn snapshot_and_purge(store: &mut TestStore, next_index: &mut u64) {
    let entries = [entry(1, *next_index)];
    store.log.blocking_append(entries.clone()).await.unwrap();
    store.state_machine.apply_entries(entries).await.unwrap();
    *next_index += 1;
    build_snapshot(store).await;
    store.log.purge(log_id(1, *next_index - 3)).await.unwrap();
}

/// A follower with entries 0 to 9 installs the leader's snapshot, which ends at entry 49. Until
/// that snapshot is durable, neither the purge nor a later append may reach the disk, or a crash
/// would leave a gap in the log.
#[tokio::test]
async fn purge_waits_for_covering_snapshot() {
    let engine = Arc::new(MemoryEngine::new());
    let mut leader = open_store(Arc::new(MemoryEngine::new())).unwrap();
    append_and_apply(&mut leader, 0..50).await;
    let leader_snapshot = build_snapshot(&mut leader).await;

    let mut store = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
    append_and_apply(&mut store, 0..10).await;
    // openraft purges before the snapshot it is installing has been stored.
    store.log.purge(log_id(1, 49)).await.unwrap();
    assert_eq!(
        store.log.get_log_state().await.unwrap().last_log_id,
        Some(log_id(1, 49))
    );
    let mut log = store.log;
    let append_task = tokio::spawn(async move {
        common::vote_and_append(&mut log, 2, 50..51).await;
        log
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(
        !append_task.is_finished(),
        "an entry after a gap must not be acknowledged"
    );
    let mut crashed = open_store(Arc::new(engine.after_crash())).unwrap();
    let state = crashed.log.get_log_state().await.unwrap();
    assert_eq!(
        (state.last_purged_log_id, state.last_log_id),
        (None, Some(log_id(1, 9)))
    );
    crashed.close();

    store
        .state_machine
        .install_snapshot(&leader_snapshot.meta, leader_snapshot.snapshot)
        .await
        .unwrap();
    // The snapshot is now durable, so the purge and the append can complete.
    drop(append_task.await.unwrap());
    let mut crashed = open_store(Arc::new(engine.after_power_loss())).unwrap();
    let state = crashed.log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(1, 49)));
    assert_eq!(state.last_log_id, Some(log_id(2, 50)));
    assert_eq!(
        *crashed.machine.read().unwrap(),
        *leader.machine.read().unwrap()
    );
    crashed.close();
    leader.close();
}

/// Space is freed only by a sync, and on a full disk no further write may arrive to trigger one.
/// The store must therefore sync on its own after a purge.
#[tokio::test]
async fn purge_frees_disk_space_without_further_writes() {
    let directory = tempfile::tempdir().unwrap();
    let options = SegmentOptions {
        initial_segment_bytes: 256 << 10,
        max_segment_bytes: 256 << 10,
    };
    let engine = SegmentEngine::open_with(directory.path(), options).unwrap();
    let mut store = open_store(Arc::new(engine)).unwrap();
    append_and_apply(&mut store, 0..100).await;
    // Counts the segment files. The one other file records how much the engine has acknowledged.
    let file_count = || std::fs::read_dir(directory.path()).unwrap().count() - 1;
    let before = file_count();
    build_snapshot(&mut store).await;
    store.log.purge(log_id(1, 98)).await.unwrap();
    let freed = async {
        while file_count() * 2 > before {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let freed = tokio::time::timeout(Duration::from_secs(20), freed).await;
    assert!(freed.is_ok(), "{} of {before} files remain", file_count());
    store.close();
}

#[tokio::test]
async fn invalid_snapshot_is_rejected_and_state_unchanged() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
    append_and_apply(&mut store, 0..10).await;
    let good = build_snapshot(&mut store).await;
    let before = store.machine.read().unwrap().clone();
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(9, 900)),
        ..good.meta.clone()
    };
    let chunks = good.snapshot.chunks().unwrap();
    let wrong_digest = SnapshotFile::with_digest(chunks, good.snapshot.digest() ^ 1);
    let unreadable = SnapshotFile::from_chunks(vec![Bytes::from_static(b"not a chain")]);
    for bad in [wrong_digest, unreadable] {
        let mut reopened = open_store(Arc::new(engine.after_crash())).unwrap();
        let error = reopened
            .state_machine
            .install_snapshot(&meta, bad)
            .await
            .unwrap_err();
        assert!(
            error
                .to_string()
                .contains("was rejected and the state is unchanged"),
            "{error}"
        );
        assert_eq!(*reopened.machine.read().unwrap(), before);
        let current = reopened
            .state_machine
            .get_current_snapshot()
            .await
            .unwrap()
            .unwrap();
        assert_eq!(current.meta, good.meta);
        reopened.close();
    }
    store.close();
}

#[tokio::test]
async fn replaced_snapshot_stays_readable_while_referenced() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
    store.machine.write().unwrap().snapshot_padding_bytes = 600_000;
    append_and_apply(&mut store, 0..5).await;
    let first = build_snapshot(&mut store).await;
    let chunks = first.snapshot.chunks().unwrap();
    append_and_apply(&mut store, 5..8).await;
    build_snapshot(&mut store).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(first.snapshot.chunks().unwrap(), chunks);
    assert!(first.snapshot.verify().unwrap());
    drop(first);
    append_and_apply(&mut store, 8..9).await;
    let last = build_snapshot(&mut store).await;
    store.close();
    // Chunks are deleted in the background; reopening finishes the deletion.
    let reopened = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
    let keys = engine
        .keys(Tree::Snapshot, &[], &[0xff; 20], usize::MAX)
        .unwrap();
    // A chunk's key starts with the snapshot's sequence number as a big-endian `u64`.
    assert!(
        keys.iter().all(|key| key[7] == 3),
        "only the chunks of the third snapshot should remain"
    );
    assert!(keys.len() >= last.snapshot.chunk_count());
    reopened.close();
}

/// The meter tracks how much log was applied since the last snapshot.
#[tokio::test]
async fn meter_counts_log_since_snapshot() {
    let mut store = open_store(Arc::new(MemoryEngine::new())).unwrap();
    let meter = store.log.meter();
    append_and_apply(&mut store, 0..20).await;
    assert_eq!(meter.log_entries_since_snapshot(), 20);
    // A few of the generated entries are large.
    assert!(meter.log_bytes_since_snapshot() > 600_000);
    // Creating the builder captures the state for the snapshot.
    let mut builder = store.state_machine.get_snapshot_builder().await;
    append_and_apply(&mut store, 20..23).await;
    builder.build_snapshot().await.unwrap();
    drop(builder);
    assert_eq!(
        meter.log_entries_since_snapshot(),
        3,
        "only entries applied after the capture should count"
    );
    // The test machine's snapshot is two `u64`s: its applied count and its hash.
    assert_eq!(meter.snapshot_bytes(), 16);
    store.close();
}

/// A local snapshot that finishes after a newer one was installed must not disturb the count of
/// entries applied since the installed one.
#[tokio::test]
async fn meter_handles_snapshot_install_during_build() {
    let mut leader = open_store(Arc::new(MemoryEngine::new())).unwrap();
    append_and_apply(&mut leader, 0..50).await;
    let leader_snapshot = build_snapshot(&mut leader).await;
    leader.close();
    let mut store = open_store(Arc::new(MemoryEngine::new())).unwrap();
    let meter = store.log.meter();
    append_and_apply(&mut store, 0..20).await;
    let mut builder = store.state_machine.get_snapshot_builder().await;
    let install = store
        .state_machine
        .install_snapshot(&leader_snapshot.meta, leader_snapshot.snapshot);
    install.await.unwrap();
    store.log.purge(log_id(1, 49)).await.unwrap();
    append_and_apply(&mut store, 50..80).await;
    builder.build_snapshot().await.unwrap();
    drop(builder);
    assert_eq!(meter.log_entries_since_snapshot(), 30);
    store.close();
}

#[tokio::test]
async fn first_error_fails_all_later_writes() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
    append_and_apply(&mut store, 0..3).await;
    let health = store.log.health();
    assert_eq!(health.error(), None);
    let first_error = StoreError::disk("fdatasync", "/data/db", "Input/output error");
    engine.fail_with(first_error.clone());
    store.log.blocking_append([entry(1, 3)]).await.unwrap_err();
    // `failed` waits for the store's first error.
    assert_eq!(health.failed().await, first_error);
    engine.fail_with(StoreError::disk("write", "/data/db", "another one"));
    let error = store
        .log
        .save_vote(&Vote::new(9, 9))
        .await
        .unwrap_err()
        .to_string();
    for fragment in ["fdatasync", "/data/db", "Input/output error"] {
        assert!(error.contains(fragment), "{error}");
    }
    assert_eq!(
        store.log.read_vote().await.unwrap(),
        Some(Vote::new_committed(1, 1)),
        "a vote that was not stored must not be returned"
    );
    assert_eq!(health.error(), Some(first_error));
    store.close();
}

#[tokio::test]
async fn undecodable_entry_fails_the_store() {
    let mut store = open_store(Arc::new(MemoryEngine::new())).unwrap();
    // The test state machine refuses this payload.
    let poison = entry_with_payload(1, 0, b"poison".to_vec());
    let error = store
        .state_machine
        .apply_entries([poison])
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("entry 0") && error.contains("cannot be decoded"),
        "{error}"
    );
    assert!(store.log.health().error().is_some());
    store.close();
}

/// A state machine that still needs its recent log entries may snapshot an older state than its
/// current one, which keeps those entries from being purged. They must be replayable after a
/// restart.
#[tokio::test]
async fn snapshot_may_end_before_newest_entry() {
    let engine = Arc::new(MemoryEngine::new());
    let open = || {
        let store = open_store(Arc::clone(&engine) as Arc<dyn Engine>).unwrap();
        // Snapshots end at the last index that is a multiple of 10.
        store.machine.write().unwrap().snapshot_interval = Some(10);
        store
    };
    let mut store = open();
    append_and_apply(&mut store, 0..25).await;
    let expected = store.machine.read().unwrap().clone();
    assert_eq!(
        build_snapshot(&mut store).await.meta.last_log_id,
        Some(log_id(1, 20))
    );
    store.log.purge(log_id(1, 20)).await.unwrap();
    store.close();

    let mut store = open();
    let (applied, _) = store.state_machine.applied_state().await.unwrap();
    assert_eq!(applied, Some(log_id(1, 20)));
    let later_entries = store.log.try_get_log_entries(21..25).await.unwrap();
    store
        .state_machine
        .apply_entries(later_entries)
        .await
        .unwrap();
    assert_eq!(
        store.machine.read().unwrap().chain_hash,
        expected.chain_hash
    );
    append_and_apply(&mut store, 25..31).await;
    assert_eq!(
        build_snapshot(&mut store).await.meta.last_log_id,
        Some(log_id(1, 30))
    );
    store.close();
}
