//! Segment files: what a crash leaves of them, damage, and the room that they take.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use quorate_raft_store::{Engine as _, SegmentEngine, SegmentOptions, StoreError, Tree, Write};

const END: [u8; 16] = [0xff; 16];
const BLOCK: u64 = 4096;
/// Two blocks to begin with: a test need not write much to fill them.
const SMALL: SegmentOptions = SegmentOptions {
    first_bytes: 8 << 10,
    largest_bytes: 32 << 10,
};

type Pairs = BTreeMap<(Tree, Vec<u8>), Vec<u8>>;

fn put(tree: Tree, key: u64, length: usize) -> Write {
    Write::Put {
        tree,
        key: key.to_be_bytes().to_vec(),
        value: vec![key as u8; length],
    }
}

fn remove(tree: Tree, key: u64) -> Write {
    let key = key.to_be_bytes().to_vec();
    Write::Remove { tree, key }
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
    for tree in Tree::ALL {
        let found = engine.range(tree, &[], &END, usize::MAX).unwrap();
        pairs.extend(found.into_iter().map(|(key, value)| ((tree, key), value)));
    }
    pairs
}

fn segments(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|it| it == "segment"))
        .collect();
    paths.sort();
    paths
}

fn overwrite(path: &Path, at: u64, bytes: &[u8]) {
    let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(bytes, at).unwrap();
}

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<Write>),
    Sync,
    /// The process ends there and then.
    Crash,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let tree = prop::sample::select(Tree::ALL.to_vec());
    let write = (tree, 0..40_u64, 0..3_000_usize, prop::bool::weighted(0.4));
    let write = write.prop_map(|(tree, key, length, removes)| match removes {
        true => remove(tree, key),
        false => put(tree, key, length),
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

    /// After a crash there is what was there after some batch since the last sync.
    #[test]
    fn what_was_synced_is_there_and_batches_are_whole(steps in steps()) {
        let directory = tempfile::tempdir().unwrap();
        let open = || SegmentEngine::open_with(directory.path(), SMALL).unwrap();
        let mut engine = open();
        let mut now = Pairs::new();
        let mut since_sync = vec![now.clone()];
        for step in steps {
            match step {
                Step::Write(batch) => {
                    apply(&mut now, &batch);
                    since_sync.push(now.clone());
                    engine.write(batch).unwrap();
                }
                Step::Sync => {
                    engine.sync().unwrap();
                    since_sync = vec![now.clone()];
                }
                Step::Crash => {
                    drop(engine);
                    engine = open();
                    let found = contents(&engine);
                    prop_assert!(since_sync.contains(&found));
                    now = found;
                    since_sync = vec![now.clone()];
                }
            }
            prop_assert!(contents(&engine) == now);
        }
    }
}

#[test]
fn a_log_that_moves_on_takes_no_more_room() {
    let directory = tempfile::tempdir().unwrap();
    let engine = SegmentEngine::open_with(directory.path(), SMALL).unwrap();
    engine.write(vec![put(Tree::Meta, 1, 100)]).unwrap();
    for index in 0..2_000 {
        let mut batch = vec![put(Tree::Log, index, 1_000)];
        batch.extend(index.checked_sub(50).map(|old| remove(Tree::Log, old)));
        engine.write(batch).unwrap();
        engine.sync().unwrap();
    }
    // 50 entries of a block each are 200 KiB.
    // The watermark file is not counted.
    let files = std::fs::read_dir(directory.path()).unwrap().count() - 1;
    assert!(files <= 10, "{files} files");
    drop(engine);
    let engine = SegmentEngine::open_with(directory.path(), SMALL).unwrap();
    assert_eq!(contents(&engine).len(), 51);
}

/// Whoever reads is not disturbed when the segment is used again.
#[test]
fn values_can_be_read_while_they_go() {
    let directory = tempfile::tempdir().unwrap();
    let engine = SegmentEngine::open_with(directory.path(), SMALL).unwrap();
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut read = 0;
            while read < 20_000 {
                for (key, value) in engine.range(Tree::Log, &[], &END, 20).unwrap() {
                    assert!(value.iter().all(|byte| *byte == key[7]), "{key:?}");
                    read += 1;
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

/// Some 40 frames in several segments.
fn written() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let engine = SegmentEngine::open_with(directory.path(), SMALL).unwrap();
    for index in 0..40 {
        engine.write(vec![put(Tree::Log, index, 1_000)]).unwrap();
        engine.sync().unwrap();
    }
    directory
}

fn refusal(directory: &Path) -> String {
    let before: Vec<_> = segments(directory)
        .iter()
        .map(|path| std::fs::read(path).unwrap())
        .collect();
    let error = SegmentEngine::open_with(directory, SMALL).unwrap_err();
    let after = segments(directory);
    let is_same = after
        .iter()
        .map(|path| std::fs::read(path).unwrap())
        .eq(before);
    assert!(is_same, "a refusal must change nothing");
    assert!(!matches!(error, StoreError::Disk { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains(directory.to_str().unwrap()), "{text}");
    text
}

#[test]
fn half_a_frame_at_the_end_was_never_promised() {
    let directory = written();
    // A crash during a write leaves the watermark as it was before.
    let watermark = directory.path().join("watermark");
    let before = std::fs::read(&watermark).unwrap();
    let engine = SegmentEngine::open_with(directory.path(), SMALL).unwrap();
    engine.write(vec![put(Tree::Log, 40, 1_000)]).unwrap();
    engine.sync().unwrap();
    drop(engine);
    std::fs::write(&watermark, before).unwrap();
    let newest = segments(directory.path()).pop().unwrap();
    let bytes = std::fs::read(&newest).unwrap();
    let mut blocks = bytes.chunks(BLOCK as usize);
    let last = blocks.rposition(|block| block.iter().any(|byte| *byte != 0));
    let last = last.unwrap() as u64 * BLOCK;
    overwrite(&newest, last + 500, &[0xa5; 100]);
    let engine = SegmentEngine::open_with(directory.path(), SMALL).unwrap();
    assert_eq!(contents(&engine).len(), 40);
    engine.write(vec![put(Tree::Log, 77, 10)]).unwrap();
    engine.sync().unwrap();
    drop(engine);
    let engine = SegmentEngine::open_with(directory.path(), SMALL).unwrap();
    assert_eq!(contents(&engine).len(), 41);
}

#[test]
fn damage_is_named_and_nothing_is_changed() {
    let damaged = |at| {
        let directory = written();
        for path in segments(directory.path()).iter().rev().skip(1).take(1) {
            overwrite(path, at, &[0xa5; 8]);
        }
        refusal(directory.path())
    };
    assert!(damaged(0).contains("does not begin like a segment"));
    assert!(damaged(20).contains("does not begin like a segment"));
    // The head of a frame, and what it holds.
    assert!(damaged(2 * BLOCK + 5).contains("is damaged, and frame"));
    assert!(damaged(2 * BLOCK + 500).contains("is damaged, and frame"));

    let directory = written();
    std::fs::remove_file(&segments(directory.path())[1]).unwrap();
    assert!(refusal(directory.path()).contains("was to follow"));
}

#[test]
fn a_newer_version_is_refused() {
    let directory = written();
    overwrite(&segments(directory.path())[0], 4, &[2]);
    assert!(refusal(directory.path()).contains("format version 2"));
}

#[test]
fn several_are_made_together_and_none_is_made_again() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("several");
    // What a crash left of an earlier attempt.
    std::fs::create_dir_all(parent.path().join("several.unfinished/0/junk")).unwrap();
    for value in 0..2 {
        let engines = SegmentEngine::open_several(&directory, 3).unwrap();
        assert_eq!(contents(&engines[2]).len(), value);
        engines[2].write(vec![put(Tree::Log, 1, 1)]).unwrap();
        engines[2].sync().unwrap();
    }
    let missed = |place: &str| {
        let error = SegmentEngine::open_several(&directory, 3).unwrap_err();
        let expected = format!("{place} is corrupt: it is missing");
        assert!(error.to_string().contains(&expected), "{error}");
    };
    std::fs::remove_file(&segments(&directory.join("1"))[0]).unwrap();
    missed("several/1");
    std::fs::remove_dir_all(&directory).unwrap();
    missed("several/0");
}
