//! Tests that after any damage to its files, a storage engine either refuses to open, or recovers
//! every synced key with a value that is intact or fails its own checksum.

use std::fs;
use std::path::Path;

use quorate_model::protocol::frame::{self, Format};
use quorate_raft_store::{
    Engine, KeyValue, SegmentEngine, SegmentOptions, SledEngine, StoreError, Tree, Write,
};
use tempfile::TempDir;

use crate::common::contents;
use crate::common::files::{copy_directory, data_files, edit_file};

type OpenFn = fn(&Path) -> Result<Box<dyn Engine>, StoreError>;

const ENGINES: [OpenFn; 2] = [open_sled, open_segments];
const VALUE: Format = Format::new(*b"TEST", 1);
const WRITE_COUNT: usize = 9;
/// The file in which an engine records how many writes it has acknowledged.
const WATERMARK_FILE: &str = "watermark";

fn open_sled(path: &Path) -> Result<Box<dyn Engine>, StoreError> {
    Ok(Box::new(SledEngine::open(path)?))
}

fn open_segments(path: &Path) -> Result<Box<dyn Engine>, StoreError> {
    let options = SegmentOptions {
        initial_segment_bytes: 16 << 10,
        max_segment_bytes: 16 << 10,
    };
    Ok(Box::new(SegmentEngine::open_with(path, options)?))
}

fn value(number: usize) -> Vec<u8> {
    frame::encode_raw(VALUE, format!("value number {number:04}").as_bytes())
}

/// Flips a bit in every stored copy of `value`.
fn flip_value(directory: &Path, value: &[u8]) {
    for path in data_files(directory) {
        edit_file(&path, |bytes| {
            for offset in 0..bytes.len() {
                if bytes[offset] == value[0] && bytes[offset..].starts_with(value) {
                    bytes[offset] ^= 1;
                }
            }
        });
    }
}

/// The files of an engine after `WRITE_COUNT` synced writes, and its expected contents. Every open
/// gets its own copy of the files, because sled releases its file lock asynchronously.
struct Fixture {
    open: OpenFn,
    /// The files after the last write.
    files: TempDir,
    expected: [Vec<KeyValue>; Tree::ALL.len()],
    /// The files as they were before the last write.
    previous: TempDir,
}

impl Fixture {
    /// Writes to all trees in turn. The files are copied while the engine is open, which
    /// gives the state that `kill -9` leaves.
    fn new(open: OpenFn) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(directory.path()).unwrap();
        let commit = |number: usize| {
            let write = Write::put(
                Tree::ALL[number % Tree::ALL.len()],
                number.to_be_bytes(),
                value(number),
            );
            engine.write(vec![write]).unwrap();
            engine.sync().unwrap();
        };
        (0..WRITE_COUNT - 1).for_each(commit);
        let previous = copy_directory(directory.path());
        commit(WRITE_COUNT - 1);
        Self {
            open,
            files: copy_directory(directory.path()),
            expected: contents(&*engine),
            previous,
        }
    }

    fn rewind_watermark(&self, directory: &Path) {
        let previous = self.previous.path().join(WATERMARK_FILE);
        fs::copy(previous, directory.join(WATERMARK_FILE)).unwrap();
    }

    /// Applies `damage` to a copy of the files and returns whether it is detected.
    /// Panics if it opens with different contents, if it fails with anything but `Corrupt`, or if a
    /// second attempt succeeds where the first failed.
    fn detects(&self, damage: impl FnOnce(&Path)) -> bool {
        let damaged = copy_directory(self.files.path());
        damage(damaged.path());
        match (self.open)(damaged.path()) {
            Ok(engine) => {
                let mut found = contents(&*engine);
                let is_damaged = found != self.expected;
                let expected = self.expected.iter().flatten();
                for ((_, value), (_, intact)) in found.iter_mut().flatten().zip(expected) {
                    if frame::decode_raw(VALUE, value).is_err() {
                        value.clone_from(intact);
                    }
                }
                assert_eq!(found, self.expected, "data was lost silently");
                is_damaged
            }
            Err(first_error) => {
                let second_copy = copy_directory(damaged.path());
                for error in [first_error, (self.open)(second_copy.path()).unwrap_err()] {
                    assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
                }
                true
            }
        }
    }
}

#[test]
fn flipped_bit_in_any_synced_write_is_detected() {
    for fixture in ENGINES.map(Fixture::new) {
        for number in 0..WRITE_COUNT {
            let refused = fixture.detects(|path| flip_value(path, &value(number)));
            assert!(refused, "write {number}");
        }
    }
}

#[test]
fn flips_and_truncations_never_lose_data_silently() {
    for fixture in ENGINES.map(Fixture::new) {
        let file = data_files(fixture.files.path()).pop().unwrap();
        let name = file.file_name().unwrap();
        let bytes = fs::read(&file).unwrap();
        let last_nonzero = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        // Damage nine evenly spaced offsets in the used part of the file, before its zero padding.
        // Either result is fine: `detects` panics if the engine opens with data missing.
        for offset in (0..=8).map(|step| last_nonzero * step / 8) {
            fixture.detects(|path| edit_file(&path.join(name), |bytes| bytes[offset] ^= 0xff));
            fixture.detects(|path| {
                edit_file(&path.join(name), |bytes| bytes.truncate(offset));
            });
        }
    }
}

#[test]
fn deleted_data_files_are_refused() {
    for fixture in ENGINES.map(Fixture::new) {
        for index in 0..data_files(fixture.files.path()).len() {
            assert!(fixture.detects(|path| fs::remove_file(&data_files(path)[index]).unwrap()));
        }
        assert!(fixture.detects(|path| {
            for file in data_files(path) {
                fs::remove_file(file).unwrap();
            }
        }));
    }
}

#[test]
fn lost_watermark_is_refused() {
    let damages: [(_, fn(&Path)); 3] = [
        ("deleted", |path| fs::remove_file(path).unwrap()),
        ("emptied", |path| edit_file(path, Vec::clear)),
        ("zeroed", |path| edit_file(path, |bytes| bytes.fill(0))),
    ];
    for fixture in ENGINES.map(Fixture::new) {
        for (name, damage) in damages {
            let refused = fixture.detects(|path| damage(&path.join(WATERMARK_FILE)));
            assert!(refused, "{name}");
        }
    }
}

#[test]
fn watermark_that_lags_after_power_loss_is_accepted() {
    for fixture in ENGINES.map(Fixture::new) {
        assert!(!fixture.detects(|path| fixture.rewind_watermark(path)));
    }
}

#[test]
fn torn_unacknowledged_write_is_dropped() {
    for fixture in ENGINES.map(Fixture::new) {
        let mut files = copy_directory(fixture.files.path());
        // With the earlier watermark, the last write counts as unacknowledged, so damage to it
        // looks like a torn write.
        fixture.rewind_watermark(files.path());
        flip_value(files.path(), &value(WRITE_COUNT - 1));
        // Open twice. If the sync after the first recovery counted the torn write in the watermark,
        // the second open would report that write as lost.
        for _ in 0..2 {
            let engine = (fixture.open)(files.path()).unwrap();
            assert_eq!(contents(&*engine).concat().len(), WRITE_COUNT - 1);
            engine.sync().unwrap();
            drop(engine);
            files = copy_directory(files.path());
        }
    }
}
