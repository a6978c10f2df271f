//! Tests of the running Raft store: acknowledgement after sync, read limits, snapshots, purging and
//! error handling.

use std::sync::{Arc, RwLock};
use std::time::Duration;

use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _};
use openraft::{RaftLogReader as _, RaftSnapshotBuilder as _};
use quorate_faults::scale;
use quorate_raft_store::types::{Snapshot, SnapshotMeta, Vote};
use quorate_raft_store::{
    Engine, MemoryEngine, Offload, SegmentEngine, SegmentOptions, SledEngine, SnapshotFile,
    StoreConfig, StoreError, Tree, Write, open,
};

use crate::common::{
    self, HashChainMachine, TestStore, TestTypes, assert_contains, entry, entry_with_payload,
    log_id, open_store, raft_reader, vote_and_append,
};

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
        offload: Offload::Inline,
        ..StoreConfig::default()
    };
    let dyn_engine = Arc::clone(&engine) as Arc<dyn Engine>;
    let (mut log, _state_machine, worker) =
        open::<TestTypes, _>(dyn_engine, machine, config).unwrap();
    // The worker needs one permit for each sync.
    let sync_gate = Arc::new(tokio::sync::Semaphore::new(0));
    let worker_gate = Arc::clone(&sync_gate);
    tokio::spawn(worker.run_paced(move || {
        let gate = Arc::clone(&worker_gate);
        async move { gate.acquire().await.unwrap().forget() }
    }));
    let mut reader = raft_reader(&log);
    let write_task = tokio::spawn(async move {
        log.save_vote(&Vote::new(5, 1)).await.unwrap();
        log.blocking_append([entry(5, 0)]).await.unwrap();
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
    assert!(!write_task.is_finished());
    sync_gate.add_permits(1);
    write_task.await.unwrap();
    assert!(engine.after_power_loss().last(Tree::Log).unwrap().is_some());
    assert_eq!(reader.read_vote().await.unwrap(), Some(Vote::new(5, 1)));
}

/// `limited_get_log_entries`, with which openraft reads entries to send to followers, returns at
/// most `MAX_READ_BYTES`, but always at least one entry.
#[tokio::test]
#[ignore = "slow: run by .ci/full slow-tests"]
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
        store.append(entries.clone()).await;
        let mut reader = raft_reader(&store.log);
        for from in 0..30 {
            let entries_per_read = MAX_READ_BYTES / ENTRY_BYTES;
            // Entry 29 exceeds the limit on its own, so it is only ever returned alone.
            let end = (from + entries_per_read).min(29).max(from + 1);
            let actual = reader.limited_get_log_entries(from as u64, 30).await;
            assert_eq!(actual.unwrap(), entries[from..end], "from {from}");
        }
        store.close();
    }
}

#[tokio::test]
#[ignore = "slow: run by .ci/full slow-tests"]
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
        store.append([entry.clone()]).await;
    }
    assert_eq!(store.read(..).await.unwrap(), entries);
    assert_eq!(store.read(2..6).await.unwrap(), entries[2..6]);
    let mut reader = raft_reader(&store.log);
    let limited = reader.limited_get_log_entries(0, 400).await.unwrap();
    assert_eq!(limited.len(), 1, "an oversized entry is returned alone");
    let limited = reader.limited_get_log_entries(4, 400).await.unwrap();
    assert!(limited.len() > 10);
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
    let mut store = TestStore::open(&engine);
    store.machine.write().unwrap().snapshot_padding_bytes = 4_000_000;
    let mut random = common::Random(41);
    let mut next_index = 0;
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
        store.append(entries.clone()).await;
        store.apply(entries).await.unwrap();
        if round % 7 == 3 {
            let last_kept = log_id(1, next_index - 2);
            store.log.truncate_after(Some(last_kept)).await.unwrap();
            next_index -= 1;
            // The truncated entry was already applied, which the test machine tolerates.
        }
        if round % 10 == 9 {
            store.append([entry(1, next_index)]).await;
            store.apply([entry(1, next_index)]).await.unwrap();
            next_index += 1;
            store.build_snapshot().await;
            store.log.purge(log_id(1, next_index - 3)).await.unwrap();
        }
        assert_eq!(engine.blob_count().unwrap(), 0, "round {round}");
    }
    store.close();
}

/// A follower with entries 0 to 9 installs the leader's snapshot, which ends at entry 49. Until
/// that snapshot is durable, neither the purge nor a later append may reach the disk, or a crash
/// would leave a gap in the log.
#[tokio::test]
async fn purge_waits_for_covering_snapshot() {
    let engine = Arc::new(MemoryEngine::new());
    let mut leader = TestStore::in_memory();
    leader.append_and_apply(1, 0..50).await;
    let leader_snapshot = leader.build_snapshot().await;

    let mut store = TestStore::open(&engine);
    store.append_and_apply(1, 0..10).await;
    // openraft purges before the snapshot it is installing has been stored.
    store.log.purge(log_id(1, 49)).await.unwrap();
    let [_, last] = store.bounds().await;
    assert_eq!(last, Some(log_id(1, 49)));
    let mut log = store.log;
    let append_task = tokio::spawn(async move {
        vote_and_append(&mut log, 2, 50..51).await;
        log
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(
        !append_task.is_finished(),
        "an entry after a gap must not be acknowledged"
    );
    let mut crashed = open_store(Arc::new(engine.after_crash())).unwrap();
    assert_eq!(crashed.bounds().await, [None, Some(log_id(1, 9))]);
    crashed.close();

    let Snapshot { meta, snapshot } = leader_snapshot;
    let install = store.state_machine.install_snapshot(&meta, snapshot);
    install.await.unwrap();
    // The snapshot is now durable, so the purge and the append can complete.
    drop(append_task.await.unwrap());
    let mut crashed = open_store(Arc::new(engine.after_power_loss())).unwrap();
    let expected = [log_id(1, 49), log_id(2, 50)];
    assert_eq!(crashed.bounds().await, expected.map(Some));
    assert_eq!(crashed.state(), leader.state());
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
    store.append_and_apply(1, 0..100).await;
    // Counts the segment files. The one other file records how much the engine has acknowledged.
    let file_count = || std::fs::read_dir(directory.path()).unwrap().count() - 1;
    let before = file_count();
    store.build_snapshot().await;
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
    let mut store = TestStore::open(&engine);
    store.append_and_apply(1, 0..10).await;
    let good = store.build_snapshot().await;
    let before = store.state();
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(9, 900)),
        ..good.meta.clone()
    };
    let mut writer = store.state_machine.snapshots().begin();
    writer.push(b"not a chain").await.unwrap();
    let snapshot = writer.finish().await.unwrap();
    let result = store.install(Snapshot { meta, snapshot }).await;
    let error = result.unwrap_err();
    assert_contains(&error, "was rejected and the state is unchanged");
    assert_eq!(store.state(), before);
    let current = store.state_machine.get_current_snapshot().await;
    assert_eq!(current.unwrap().unwrap().meta, good.meta);
    store.close();
}

/// The test machine reads only the first chunk, and every chunk has a valid checksum.
#[tokio::test]
async fn misplaced_chunk_is_detected_at_startup() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = TestStore::open(&engine);
    store.machine.write().unwrap().snapshot_padding_bytes = 1;
    store.append_and_apply(1, 0..5).await;
    store.build_snapshot().await;
    store.close();
    let pairs = engine.range(Tree::Snapshot, &[], &[0xff; 20], 2).unwrap();
    let write = Write::put(Tree::Snapshot, pairs[1].0.clone(), pairs[0].1.clone());
    engine.write(vec![write]).unwrap();
    let error = open_store(engine).err().unwrap();
    assert_contains(&error, "do not match its digest");
}

async fn read_chunks(file: &SnapshotFile) -> Vec<Vec<u8>> {
    let mut chunks = Vec::new();
    for index in 0..file.chunk_count() {
        chunks.push(file.read_chunk(index).await.unwrap());
    }
    chunks
}

#[tokio::test]
async fn received_snapshot_is_installed_in_place_and_abandoned_ones_are_deleted() {
    let mut leader = TestStore::in_memory();
    leader.machine.write().unwrap().snapshot_padding_bytes = 3_000_000;
    leader.append_and_apply(1, 0..5).await;
    let Snapshot { meta, snapshot } = leader.build_snapshot().await;
    let chunks = read_chunks(&snapshot).await;

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let has_files = || [1, 2, 3].map(|number| path.join(format!("snapshot-{number}")).exists());
    let open = || TestStore::open(&Arc::new(common::open_sled(path).unwrap()));
    let mut store = open();
    vote_and_append(&mut store.log, 1, 0..1).await;
    let snapshots = store.state_machine.snapshots();
    let mut writers = [snapshots.begin(), snapshots.begin(), snapshots.begin()];
    for writer in &mut writers {
        for chunk in &chunks {
            writer.push(chunk).await.unwrap();
        }
    }
    assert_eq!(has_files(), [true, true, true]);
    let [abandoned, complete, interrupted] = writers;
    drop(abandoned);
    let snapshot = complete.finish().await.unwrap();
    store.install(Snapshot { meta, snapshot }).await.unwrap();
    assert_eq!(has_files(), [false, true, true]);
    drop((interrupted, snapshots));
    store.close();

    let store = open();
    assert_eq!(has_files(), [false, true, false]);
    assert_eq!(store.state().chain_hash, leader.state().chain_hash);
    store.close();
    leader.close();
}

#[tokio::test]
async fn replaced_snapshot_stays_readable_while_referenced() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = TestStore::open(&engine);
    store.machine.write().unwrap().snapshot_padding_bytes = 600_000;
    store.append_and_apply(1, 0..5).await;
    let first = store.build_snapshot().await;
    let chunks = read_chunks(&first.snapshot).await;
    store.append_and_apply(1, 5..8).await;
    store.build_snapshot().await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(read_chunks(&first.snapshot).await, chunks);
    drop(first);
    store.append_and_apply(1, 8..9).await;
    let last = store.build_snapshot().await;
    store.close();
    // Chunks are deleted in the background; reopening finishes the deletion.
    let reopened = TestStore::open(&engine);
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

#[tokio::test]
async fn meter_counts_log_since_snapshot() {
    let mut store = TestStore::in_memory();
    let meter = store.log.meter();
    store.append_and_apply(1, 0..20).await;
    assert_eq!(meter.log_entries_since_snapshot(), 20);
    // A few of the generated entries are large.
    assert!(meter.log_bytes_since_snapshot() > 600_000);
    // Creating the builder captures the state for the snapshot.
    let mut builder = store.state_machine.get_snapshot_builder().await;
    store.append_and_apply(1, 20..23).await;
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
    let mut leader = TestStore::in_memory();
    leader.append_and_apply(1, 0..50).await;
    let leader_snapshot = leader.build_snapshot().await;
    leader.close();
    let mut store = TestStore::in_memory();
    let meter = store.log.meter();
    store.append_and_apply(1, 0..20).await;
    let mut builder = store.state_machine.get_snapshot_builder().await;
    store.install(leader_snapshot).await.unwrap();
    store.log.purge(log_id(1, 49)).await.unwrap();
    store.append_and_apply(1, 50..80).await;
    builder.build_snapshot().await.unwrap();
    drop(builder);
    assert_eq!(meter.log_entries_since_snapshot(), 30);
    store.close();
}

#[tokio::test]
async fn first_error_fails_all_later_writes() {
    let engine = Arc::new(MemoryEngine::new());
    let mut store = TestStore::open(&engine);
    store.append_and_apply(1, 0..3).await;
    let health = store.log.health();
    assert_eq!(health.error(), None);
    let first_error = StoreError::disk("fdatasync", "/data/db", "Input/output error");
    engine.fail_with(first_error.clone());
    store.log.blocking_append([entry(1, 3)]).await.unwrap_err();
    assert_eq!(health.failed().await, first_error);
    engine.fail_with(StoreError::disk("write", "/data/db", "another one"));
    let error = store.log.save_vote(&Vote::new(9, 9)).await.unwrap_err();
    for fragment in ["fdatasync", "/data/db", "Input/output error"] {
        assert_contains(&error, fragment);
    }
    assert_eq!(
        store.vote().await,
        Some(Vote::new_committed(1, 1)),
        "a vote that was not stored must not be returned"
    );
    assert_eq!(health.error(), Some(first_error));
    store.close();
}

#[tokio::test]
async fn undecodable_entry_fails_the_store() {
    let mut store = TestStore::in_memory();
    // The test state machine refuses this payload.
    let poison = entry_with_payload(1, 0, b"poison".to_vec());
    let error = store.apply([poison]).await.unwrap_err();
    assert_contains(&error, "entry 0");
    assert_contains(&error, "cannot be decoded");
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
        let store = TestStore::open(&engine);
        // Snapshots end at the last index that is a multiple of 10.
        store.machine.write().unwrap().snapshot_interval = Some(10);
        store
    };
    let mut store = open();
    store.append_and_apply(1, 0..25).await;
    let expected = store.state();
    let meta = store.build_snapshot().await.meta;
    assert_eq!(meta.last_log_id, Some(log_id(1, 20)));
    store.log.purge(log_id(1, 20)).await.unwrap();
    store.close();

    let mut store = open();
    assert_eq!(store.applied().await, Some(log_id(1, 20)));
    let later_entries = store.read(21..25).await.unwrap();
    store.apply(later_entries).await.unwrap();
    assert_eq!(store.state().chain_hash, expected.chain_hash);
    store.append_and_apply(1, 25..31).await;
    let meta = store.build_snapshot().await.meta;
    assert_eq!(meta.last_log_id, Some(log_id(1, 30)));
    store.close();
}
