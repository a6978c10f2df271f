//! Tests of finding damage in an open store, and of repairing single records.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use openraft::storage::RaftLogStorage as _;
use quorate_raft_store::types::{Entry, EntryPayload, Vote};
use quorate_raft_store::{
    DamagePolicy, Engine, FilePosition, MemoryEngine, SegmentEngine, SegmentOptions, SledEngine,
    StoreConfig, StoreError, StoreScrubber, Tree, Write,
};

use crate::common::files::{copy_directory, data_files, edit_file};
use crate::common::{TestStore, entry_with_payload, log_id, open_store_with_config};

const BLOCK_BYTES: usize = 4_096;
const TERMS: [u64; 8] = [0, 1, 1, 1, 3, 4, 4, 4];

/// As in Raft, each term but the initial one starts with a blank entry.
fn log() -> Vec<Entry> {
    let entries = TERMS.iter().enumerate().map(|(index, term)| {
        let mut entry = entry_with_payload(*term, index as u64, vec![0xe0 + index as u8; 20]);
        if index > 0 && TERMS[index - 1] != *term {
            entry.payload = EntryPayload::Blank;
        }
        entry
    });
    entries.collect()
}

fn open(engine: Arc<dyn Engine>) -> Result<(TestStore, StoreScrubber), StoreError> {
    let config = StoreConfig {
        on_damage: DamagePolicy::Mark,
        cache_entries: 0,
        ..StoreConfig::default()
    };
    let store = open_store_with_config(engine, config)?;
    let scrubber = StoreScrubber::new(store.log.reader());
    Ok((store, scrubber))
}

/// Each segment holds five frames.
fn segments(directory: &Path) -> Arc<dyn Engine> {
    let options = SegmentOptions {
        initial_segment_bytes: 24 << 10,
        max_segment_bytes: 24 << 10,
    };
    Arc::new(SegmentEngine::open_with(directory, options).unwrap())
}

async fn populated(engine: Arc<dyn Engine>) -> (TestStore, StoreScrubber) {
    let (mut store, scrubber) = open(engine).unwrap();
    store
        .log
        .save_vote(&Vote::new_committed(9, 1))
        .await
        .unwrap();
    for entry in log() {
        store.append([entry]).await;
    }
    (store, scrubber)
}

fn damage_entry(engine: &dyn Engine, index: u64, position: usize, mask: u8) {
    let key = [&index.to_be_bytes()[..], &[0, 0]].concat();
    let mut value = engine.get(Tree::Log, &key).unwrap().unwrap();
    value[position] ^= mask;
    engine
        .write(vec![Write::put(Tree::Log, key, value)])
        .unwrap();
}

fn flip(path: &Path, offset: usize, mask: u8) {
    let byte = fs::read(path).unwrap()[offset] ^ mask;
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[byte], offset as u64).unwrap();
}

/// Repairs all damaged entries, and returns their number.
async fn repair(store: &TestStore, scrubber: &StoreScrubber) -> usize {
    assert_eq!(
        scrubber.verify_entries(scrubber.indexes()).unwrap().next,
        None
    );
    let marked = scrubber.health().damage().entries.clone();
    for (index, term) in &marked {
        assert_eq!(*term, TERMS[*index as usize], "entry {index}");
        assert_matches!(
            store.log.reader().entry(*index),
            Err(StoreError::Damaged { .. })
        );
        scrubber.repair_entry(&log()[*index as usize]).unwrap();
    }
    assert_eq!(store.read(..).await.unwrap(), log());
    assert_eq!(scrubber.health().error(), None);
    marked.len()
}

fn verify_files(engine: &dyn Engine) -> Result<u64, StoreError> {
    let mut next = Some(FilePosition::default());
    let mut repaired = 0;
    while let Some(position) = next {
        let step = engine.verify_files(position)?;
        repaired += step.repaired;
        next = step.next;
    }
    Ok(repaired)
}

#[tokio::test]
async fn any_set_of_damaged_entries_keeps_its_log_ids() {
    let intact = Arc::new(MemoryEngine::new());
    populated(intact.clone()).await.0.close();
    for set in 0..=u8::MAX {
        let engine = Arc::new(intact.after_crash());
        for index in (0..8).filter(|index| set & (1 << index) != 0) {
            damage_entry(&*engine, index, usize::from(set % 40), 0x03);
        }
        let (mut store, scrubber) = open(engine).unwrap();
        assert_eq!(store.bounds().await[1], Some(log_id(4, 7)));
        assert_eq!(repair(&store, &scrubber).await, set.count_ones() as usize);
        store.close();
    }
}

#[tokio::test]
async fn entry_of_an_unknown_term_fails_the_store() {
    let engine = Arc::new(MemoryEngine::new());
    populated(engine.clone()).await.0.close();
    (8..16).for_each(|position| damage_entry(&*engine, 4, position, 0xff));
    let (store, scrubber) = open(engine).unwrap();
    assert!(store.read(..).await.is_err());
    assert!(scrubber.health().error().unwrap().is_damage());
}

#[tokio::test]
async fn repair_neither_revives_nor_replaces_another_entry() {
    let engine = Arc::new(MemoryEngine::new());
    let (mut store, scrubber) = populated(engine.clone()).await;
    damage_entry(&*engine, 6, 20, 0x01);
    damage_entry(&*engine, 7, 20, 0x03);
    scrubber.verify_unapplied().unwrap();
    assert_eq!(scrubber.reconstruct(log_id(4, 6)).as_ref(), log().get(6));
    assert_eq!(scrubber.reconstruct(log_id(4, 7)), None);
    let other = entry_with_payload(9, 6, vec![1]);
    scrubber.repair_entry(&other).unwrap();
    assert!(scrubber.entry(log_id(4, 6)).is_err());

    store.log.truncate_after(Some(log_id(4, 5))).await.unwrap();
    store.append([other.clone()]).await;
    for entry in &log()[6..] {
        scrubber.repair_entry(entry).unwrap();
    }
    store.close();
    assert_eq!(open(engine).unwrap().0.read(6..).await.unwrap(), [other]);
}

#[tokio::test]
async fn flipped_bit_anywhere_in_the_last_frame_costs_at_most_its_entry() {
    let intact = tempfile::tempdir().unwrap();
    populated(segments(intact.path())).await.0.close();
    let bytes = fs::read(data_files(intact.path()).pop().unwrap()).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    for offset in end - end % BLOCK_BYTES..=end {
        let directory = copy_directory(intact.path());
        flip(
            &data_files(directory.path()).pop().unwrap(),
            offset,
            1 << (offset % 8),
        );
        for max_damaged in [1, 0] {
            // As after a crash before any scrub.
            fs::remove_file(directory.path().join("newest.keys")).unwrap();
            let (store, scrubber) = open(segments(directory.path())).unwrap();
            assert!(
                repair(&store, &scrubber).await <= max_damaged,
                "byte {offset}"
            );
            store.close();
            // The second start must salvage the damaged frame again.
            for segment in data_files(directory.path()) {
                let _ = fs::remove_file(segment.with_extension("index"));
            }
        }
    }
}

#[tokio::test]
async fn scrub_lets_a_store_restart_after_losing_any_block() {
    for (segment, block) in (0..2).flat_map(|segment| (0..6).map(move |block| (segment, block))) {
        let directory = tempfile::tempdir().unwrap();
        let engine = segments(directory.path());
        let (store, scrubber) = populated(Arc::clone(&engine)).await;
        let file = fs::File::options()
            .write(true)
            .open(&data_files(directory.path())[segment]);
        file.unwrap()
            .write_all_at(&[0; BLOCK_BYTES], (block * BLOCK_BYTES) as u64)
            .unwrap();
        let repaired = verify_files(&*engine).unwrap() + repair(&store, &scrubber).await as u64;
        assert!(repaired > 0, "block {block} of segment {segment}");
        assert_eq!(verify_files(&*engine), Ok(0));
        store.close();
        drop((engine, scrubber));
        let (store, scrubber) = open(segments(directory.path())).unwrap();
        assert_eq!(repair(&store, &scrubber).await, 0);
        assert_eq!(store.vote().await, Some(Vote::new_committed(9, 1)));
        store.close();
    }
}

#[tokio::test]
async fn newest_segment_survives_a_lost_block_after_a_scrub_or_a_clean_stop() {
    let stopped = tempfile::tempdir().unwrap();
    let engine = segments(stopped.path());
    let (mut store, _scrubber) = populated(Arc::clone(&engine)).await;
    assert_eq!(verify_files(&*engine), Ok(0));
    let last = entry_with_payload(4, 8, vec![1]);
    store.append([last.clone()]).await;
    let crashed = copy_directory(stopped.path());
    store.close();
    for intact in [crashed, stopped] {
        for block in 3..=4 {
            let directory = copy_directory(intact.path());
            let newest = data_files(directory.path()).pop().unwrap();
            edit_file(&newest, |bytes| {
                bytes[block * BLOCK_BYTES..][..BLOCK_BYTES].fill(0);
            });
            let (store, scrubber) = open(segments(directory.path())).unwrap();
            scrubber.verify_entries(scrubber.indexes()).unwrap();
            let lost = &log()[3 + block];
            scrubber.repair_entry(lost).unwrap();
            assert_eq!(store.read(..8).await.unwrap(), log(), "block {block}");
            assert_eq!(store.read(8..).await.unwrap(), std::slice::from_ref(&last));
            store.close();
        }
    }
}

#[tokio::test]
async fn scrub_rewrites_a_damaged_index_file() {
    let directory = tempfile::tempdir().unwrap();
    let engine = segments(directory.path());
    populated(Arc::clone(&engine)).await.0.close();
    let index = data_files(directory.path())[0].with_extension("index");
    let intact = fs::read(&index).unwrap();
    flip(&index, 30, 1);
    assert_eq!(verify_files(&*engine), Ok(1));
    assert_eq!(fs::read(&index).unwrap(), intact);
}

#[test]
fn scrub_of_a_busy_sled_finds_only_real_damage() {
    let directory = tempfile::tempdir().unwrap();
    let engine = SledEngine::open(directory.path()).unwrap();
    let put = |key: u8, byte| engine.write(vec![Write::put(Tree::Log, [key], vec![byte; 8_000])]);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..2_000).try_for_each(|count| put((count % 50) as u8, 1)));
        while !writer.is_finished() {
            assert_eq!(verify_files(&engine), Ok(0));
        }
    });
    put(99, 0xee).unwrap();
    engine.sync().unwrap();
    assert_eq!(verify_files(&engine), Ok(0));
    let path = directory.path().join("db");
    let chunk = fs::read(&path)
        .unwrap()
        .chunks(100)
        .position(|chunk| chunk == [0xee; 100]);
    flip(&path, chunk.unwrap() * 100, 1);
    assert!(verify_files(&engine).unwrap_err().is_damage());
}
