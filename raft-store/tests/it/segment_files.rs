//! Tests of the segment engine's files: crash recovery, corruption detection and space reclamation.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use quorate_raft_store::{Engine as _, SegmentEngine, SegmentOptions, StoreError, Tree, Write};

use crate::common::files::{data_files, edit_file};
use crate::common::{self, assert_contains};

const KEY_UPPER_BOUND: [u8; 16] = [0xff; 16];
/// Frames are aligned to blocks of this size.
const BLOCK_BYTES: usize = 4096;
/// Segments that start at two blocks, so that tests fill them quickly.
const SMALL_SEGMENTS: SegmentOptions = SegmentOptions {
    initial_segment_bytes: 8 << 10,
    max_segment_bytes: 32 << 10,
};

/// The contents of an engine: values by tree and key.
type Pairs = BTreeMap<(Tree, Vec<u8>), Vec<u8>>;

fn put(tree: Tree, key: u64, length: usize) -> Write {
    Write::put(tree, key.to_be_bytes(), vec![key as u8; length])
}

fn remove(tree: Tree, key: u64) -> Write {
    Write::remove(tree, key.to_be_bytes())
}

fn apply(pairs: &mut Pairs, batch: &[Write]) {
    for write in batch.iter().cloned() {
        match write {
            Write::Put { tree, key, value } => pairs.insert((tree, key), value),
            Write::Remove { tree, key } => pairs.remove(&(tree, key)),
        };
    }
}

fn contents(engine: &SegmentEngine) -> Pairs {
    let mut pairs = Pairs::new();
    for (tree, stored) in Tree::ALL.into_iter().zip(common::contents(engine)) {
        pairs.extend(stored.into_iter().map(|(key, value)| ((tree, key), value)));
    }
    pairs
}

fn open(directory: &Path) -> SegmentEngine {
    SegmentEngine::open_with(directory, SMALL_SEGMENTS).unwrap()
}

fn overwrite(path: &Path, offset: usize, bytes: &[u8]) {
    edit_file(path, |file| {
        file[offset..][..bytes.len()].copy_from_slice(bytes);
    });
}

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<Write>),
    Sync,
    /// Drops the engine without syncing, and reopens it.
    Crash,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let tree = prop::sample::select(Tree::ALL.to_vec());
    let write = (tree, 0..40_u64, 0..3_000_usize, prop::bool::weighted(0.4));
    let write = write.prop_map(|(tree, key, length, is_removal)| {
        if is_removal {
            remove(tree, key)
        } else {
            put(tree, key, length)
        }
    });
    let step = prop_oneof![
        6 => prop::collection::vec(write, 1..5).prop_map(Step::Write),
        3 => Just(Step::Sync),
        1 => Just(Step::Crash),
    ];
    prop::collection::vec(step, 1..120)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, failure_persistence: None, ..ProptestConfig::default() })]

    /// After a crash, the contents must equal those at the last sync or after some later batch.
    #[test]
    fn synced_writes_survive_and_batches_are_atomic(steps in steps()) {
        let directory = tempfile::tempdir().unwrap();
        let mut engine = open(directory.path());
        let mut expected = Pairs::new();
        let mut states_since_sync = vec![expected.clone()];
        for step in steps {
            match step {
                Step::Write(batch) => {
                    apply(&mut expected, &batch);
                    states_since_sync.push(expected.clone());
                    engine.write(batch).unwrap();
                }
                Step::Sync => {
                    engine.sync().unwrap();
                    states_since_sync = vec![expected.clone()];
                }
                Step::Crash => {
                    drop(engine);
                    engine = open(directory.path());
                    let recovered = contents(&engine);
                    prop_assert!(states_since_sync.contains(&recovered));
                    expected = recovered;
                    states_since_sync = vec![expected.clone()];
                }
            }
            prop_assert!(contents(&engine) == expected);
        }
    }
}

#[test]
fn disk_usage_is_bounded_when_old_entries_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    engine.write(vec![put(Tree::Meta, 1, 100)]).unwrap();
    for index in 0..2_000 {
        let mut batch = vec![put(Tree::Log, index, 1_000)];
        batch.extend(index.checked_sub(50).map(|old| remove(Tree::Log, old)));
        engine.write(batch).unwrap();
        engine.sync().unwrap();
    }
    // The 50 live entries take one block each, 200 KiB in total, so a few 32 KiB segments suffice.
    let segment_count = data_files(directory.path()).len();
    assert!(segment_count <= 9, "{segment_count} segments");
    // Each sealed segment has an index file. The others are the watermark and at most one spare.
    let file_count = std::fs::read_dir(directory.path()).unwrap().count();
    assert!(file_count <= 2 * segment_count + 1, "{file_count} files");
    drop(engine);
    let engine = open(directory.path());
    // The 50 log entries and the `Meta` value, which has survived the reclamation of its segment.
    assert_eq!(contents(&engine).len(), 51);
}

/// The file of an obsolete segment is reused for a new one. A concurrent reader of an old value
/// must never see the data that overwrites it.
/// Each of these segments holds one frame, so moving the value always starts another.
#[test]
fn reclamation_ends_although_it_adds_segments() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    for key in 0..3 {
        engine.write(vec![put(Tree::Meta, key, 100)]).unwrap();
        engine.sync().unwrap();
    }
    assert_eq!(contents(&engine).len(), 3);
}

#[test]
fn segments_stay_small_while_the_log_is_short() {
    let directory = tempfile::tempdir().unwrap();
    let options = SegmentOptions {
        initial_segment_bytes: 16 << 10,
        max_segment_bytes: 64 << 20,
    };
    let engine = SegmentEngine::open_with(directory.path(), options).unwrap();
    for key in 1..300 {
        let batch = vec![put(Tree::Log, key, 3_000), remove(Tree::Log, key - 1)];
        engine.write(batch).unwrap();
        engine.sync().unwrap();
    }
    for entry in std::fs::read_dir(directory.path()).unwrap() {
        assert!(entry.unwrap().metadata().unwrap().len() <= 16 << 10);
    }
}

#[test]
fn reads_are_correct_during_segment_reuse() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut values_read = 0;
            while values_read < 20_000 {
                for (key, value) in engine.range(Tree::Log, &[], &KEY_UPPER_BOUND, 20).unwrap() {
                    // `put` fills each value with the last byte of its key.
                    assert!(value.iter().all(|byte| *byte == key[7]), "{key:?}");
                    values_read += 1;
                }
            }
        });
        for index in 0.. {
            if reader.is_finished() {
                break;
            }
            engine.write(vec![put(Tree::Log, index, 2_000)]).unwrap();
            if let Some(old) = index.checked_sub(20) {
                engine.write(vec![remove(Tree::Log, old)]).unwrap();
            }
            engine.sync().unwrap();
        }
    });
}

/// The files in `directory` that this process has open, once for each descriptor.
#[cfg(target_os = "linux")]
fn open_files(directory: &Path) -> Vec<PathBuf> {
    let directory = directory.canonicalize().unwrap();
    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let files = descriptors.filter_map(|descriptor| descriptor.path().read_link().ok());
    files.filter(|file| file.starts_with(&directory)).collect()
}

#[test]
#[cfg(target_os = "linux")]
fn open_files_do_not_grow_with_the_log() {
    const SEGMENTS: u64 = 30;
    const MAX_OPEN_FILES: usize = 8;
    let directory = tempfile::tempdir().unwrap();
    let read_and_check = |engine: &SegmentEngine| {
        assert_eq!(contents(engine).len() as u64, SEGMENTS);
        let count = open_files(directory.path()).len();
        assert!(count <= MAX_OPEN_FILES, "{count} files are open");
    };
    let engine = open(directory.path());
    for index in 0..SEGMENTS {
        engine.write(vec![put(Tree::Log, index, 20_000)]).unwrap();
    }
    engine.sync().unwrap();
    read_and_check(&engine);
    drop(engine);
    let engine = open(directory.path());
    read_and_check(&engine);

    // A deleted file that stayed open would keep its disk space.
    let removals = (0..SEGMENTS).map(|index| remove(Tree::Log, index));
    engine.write(removals.collect()).unwrap();
    engine.sync().unwrap();
    let files = open_files(directory.path());
    assert!(files.iter().all(|file| file.exists()), "{files:?}");
}

#[test]
fn segment_that_disappears_under_a_running_engine_is_damage() {
    let directory = populated_directory();
    let engine = open(directory.path());
    std::fs::remove_file(&data_files(directory.path())[0]).unwrap();
    let error = engine.get(Tree::Log, &0_u64.to_be_bytes()).unwrap_err();
    assert!(error.is_damage(), "{error}");
}

/// Creates an engine directory with 40 frames (one per sync) spread over several segments.
fn populated_directory() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    for index in 0..40 {
        engine.write(vec![put(Tree::Log, index, 1_000)]).unwrap();
        engine.sync().unwrap();
    }
    directory
}

/// Asserts that opening the engine fails without modifying its segments, and returns the message.
fn open_error(directory: &Path) -> String {
    let read_all = || {
        data_files(directory)
            .into_iter()
            .map(|path| std::fs::read(path).unwrap())
    };
    let before: Vec<_> = read_all().collect();
    let error = SegmentEngine::open_with(directory, SMALL_SEGMENTS).unwrap_err();
    let is_unchanged = read_all().eq(before);
    assert!(is_unchanged, "a failed open must not modify the segments");
    assert!(!matches!(error, StoreError::Disk { .. }), "{error}");
    let message = error.to_string();
    assert!(message.contains(directory.to_str().unwrap()), "{message}");
    message
}

#[test]
fn torn_unacknowledged_frame_is_dropped() {
    let directory = populated_directory();
    // The watermark file counts acknowledged frames. A crash during a write leaves it unchanged.
    let watermark = directory.path().join("watermark");
    let before = std::fs::read(&watermark).unwrap();
    let engine = open(directory.path());
    engine.write(vec![put(Tree::Log, 40, 1_000)]).unwrap();
    engine.sync().unwrap();
    drop(engine);
    // Simulate a crash during that write: restore the old watermark, then damage the last frame.
    std::fs::write(&watermark, before).unwrap();
    let newest = data_files(directory.path()).pop().unwrap();
    let bytes = std::fs::read(&newest).unwrap();
    let mut blocks = bytes.chunks(BLOCK_BYTES);
    let last_block = blocks.rposition(|block| block.iter().any(|byte| *byte != 0));
    let last_block = last_block.unwrap() * BLOCK_BYTES;
    overwrite(&newest, last_block + 500, &[0xa5; 100]);
    let engine = open(directory.path());
    // Only the torn frame is gone, and the engine accepts new writes in its place.
    assert_eq!(contents(&engine).len(), 40);
    engine.write(vec![put(Tree::Log, 77, 10)]).unwrap();
    engine.sync().unwrap();
    drop(engine);
    let engine = open(directory.path());
    assert_eq!(contents(&engine).len(), 41);
}

#[test]
fn corruption_is_reported_without_changes() {
    // Damages the second newest segment, so that intact frames follow the damage.
    let error_for_damage_at = |offset| {
        let directory = populated_directory();
        for path in data_files(directory.path()).iter().rev().skip(1).take(1) {
            overwrite(path, offset, &[0xa5; 8]);
            std::fs::remove_file(index_file(path)).unwrap();
        }
        open_error(directory.path())
    };
    // Damage to the segment header's magic bytes, then to one of its checksummed fields.
    assert!(error_for_damage_at(0).contains("segment header is invalid"));
    assert!(error_for_damage_at(20).contains("segment header is invalid"));
    // Damage to a frame's header, then to its body.
    assert!(error_for_damage_at(2 * BLOCK_BYTES + 5).contains("is damaged, but the later frame"));
    assert!(error_for_damage_at(2 * BLOCK_BYTES + 500).contains("is damaged, but the later frame"));

    let directory = populated_directory();
    // A segment is missing from the middle of the sequence.
    std::fs::remove_file(&data_files(directory.path())[1]).unwrap();
    assert!(open_error(directory.path()).contains("was expected"));
}

fn index_file(segment: &Path) -> PathBuf {
    segment.with_extension("index")
}

#[test]
fn invalid_index_files_are_rebuilt() {
    let directory = populated_directory();
    let expected = contents(&open(directory.path()));
    let segments = data_files(directory.path());
    let indexes: Vec<_> = segments[..4].iter().map(|path| index_file(path)).collect();
    let read_all = || indexes.iter().map(|path| std::fs::read(path).unwrap());
    let intact: Vec<_> = read_all().collect();
    // The index of another segment, and a missing, a damaged and a truncated one.
    std::fs::rename(&indexes[1], &indexes[0]).unwrap();
    overwrite(&indexes[2], 20, &[0xa5; 8]);
    edit_file(&indexes[3], |bytes| bytes.truncate(10));
    let orphan = directory.path().join("0.index");
    std::fs::write(&orphan, &intact[0]).unwrap();

    let engine = SegmentEngine::open_with(directory.path(), SMALL_SEGMENTS).unwrap();
    assert!(contents(&engine) == expected);
    assert!(read_all().eq(intact));
    assert!(!orphan.exists());
}

#[test]
fn missing_or_truncated_segment_is_detected_despite_its_index_file() {
    let damages: [fn(&Path); 2] = [
        |path| std::fs::remove_file(path).unwrap(),
        |path| edit_file(path, |bytes| bytes.truncate(bytes.len() - BLOCK_BYTES)),
    ];
    for damage in damages {
        for position in 0..2 {
            let directory = populated_directory();
            damage(&data_files(directory.path())[position]);
            // The first attempt must not leave an index file that hides the damage.
            for _ in 0..2 {
                let result = SegmentEngine::open_with(directory.path(), SMALL_SEGMENTS);
                assert!(result.unwrap_err().is_damage());
            }
        }
    }
}

#[test]
fn newer_version_is_rejected() {
    let directory = populated_directory();
    // The format version is at offset 4 of the segment header.
    overwrite(&data_files(directory.path())[0], 4, &[2]);
    assert!(open_error(directory.path()).contains("format version 2"));
}

/// Recreating the missing engine of a shard would hide the loss of its data.
#[test]
fn an_engine_is_created_only_on_request() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("0");
    let open = |may_create| SegmentEngine::open_existing(&directory, may_create);
    // The leftovers of a creation that was interrupted by a crash.
    std::fs::create_dir_all(parent.path().join("0.unfinished/junk")).unwrap();
    assert!(open(false).unwrap().is_none());
    for expected_len in 0..2 {
        let engine = open(true).unwrap().unwrap();
        assert_eq!(contents(&engine).len(), expected_len);
        engine.write(vec![put(Tree::Log, 1, 1)]).unwrap();
        engine.sync().unwrap();
    }
    for file in data_files(&directory) {
        std::fs::remove_file(file).unwrap();
    }
    assert_contains(
        &open(true).unwrap_err(),
        "is corrupt: its segments are missing",
    );
    SegmentEngine::delete(&directory).unwrap();
    assert!(open(false).unwrap().is_none());
    assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 0);
}
