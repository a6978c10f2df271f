//! After any damage to its files, an engine either has every synced write or refuses to open.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_raft_store::{
    Engine, Pair, SegmentEngine, SegmentOptions, SledEngine, StoreError, Tree, Write,
};
use tempfile::TempDir;

type Open = fn(&Path) -> Result<Box<dyn Engine>, StoreError>;

const ENGINES: [Open; 2] = [open_sled, open_segments];
const WRITES: usize = 9;
const WATERMARK: &str = "watermark";

fn open_sled(path: &Path) -> Result<Box<dyn Engine>, StoreError> {
    Ok(Box::new(SledEngine::open(path)?))
}

fn open_segments(path: &Path) -> Result<Box<dyn Engine>, StoreError> {
    let options = SegmentOptions {
        first_bytes: 16 << 10,
        largest_bytes: 16 << 10,
    };
    Ok(Box::new(SegmentEngine::open_with(path, options)?))
}

fn value(number: usize) -> Vec<u8> {
    format!("value number {number:04}").into_bytes()
}

fn put(engine: &dyn Engine, tree: Tree, key: usize, value: Vec<u8>) {
    let key = key.to_be_bytes().to_vec();
    engine.write(vec![Write::Put { tree, key, value }]).unwrap();
}

fn contents(engine: &dyn Engine) -> [Vec<Pair>; 3] {
    Tree::ALL.map(|tree| engine.range(tree, &[], &[0xff; 16], usize::MAX).unwrap())
}

fn list(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

fn data_files(directory: &Path) -> Vec<PathBuf> {
    let mut paths = list(directory);
    paths.retain(|path| path.ends_with("db") || path.extension().is_some_and(|it| it == "segment"));
    paths
}

/// Every open gets its own copy, because sled releases its file lock asynchronously.
fn copy(directory: &Path) -> TempDir {
    let target = tempfile::tempdir().unwrap();
    for path in list(directory) {
        let to = target.path().join(path.file_name().unwrap());
        if path.is_dir() {
            fs::create_dir(to).unwrap();
        } else {
            fs::copy(path, to).unwrap();
        }
    }
    target
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Flips a bit in every stored copy of `value`.
fn flip_value(directory: &Path, value: &[u8]) {
    for path in data_files(directory) {
        edit(&path, |bytes| {
            for at in 0..bytes.len() {
                if bytes[at] == value[0] && bytes[at..].starts_with(value) {
                    bytes[at] ^= 1;
                }
            }
        });
    }
}

struct Fixture {
    open: Open,
    files: TempDir,
    expected: [Vec<Pair>; 3],
    /// The files as they were before the last write.
    previous: TempDir,
}

impl Fixture {
    /// Writes to all trees in turn. The files are copied while the engine is open, which
    /// gives the state that `kill -9` leaves.
    fn new(open: Open) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(directory.path()).unwrap();
        let commit = |number: usize| {
            put(&*engine, Tree::ALL[number % 3], number, value(number));
            engine.sync().unwrap();
        };
        (0..WRITES - 1).for_each(commit);
        let previous = copy(directory.path());
        commit(WRITES - 1);
        Self {
            open,
            files: copy(directory.path()),
            expected: contents(&*engine),
            previous,
        }
    }

    /// Panics if the engine opens with different contents, or refuses only the first time.
    fn refuses(&self, damage: impl FnOnce(&Path)) -> bool {
        let damaged = copy(self.files.path());
        damage(damaged.path());
        match (self.open)(damaged.path()) {
            Ok(engine) => {
                assert_eq!(contents(&*engine), self.expected, "silent loss");
                false
            }
            Err(first) => {
                let again = copy(damaged.path());
                for error in [first, (self.open)(again.path()).unwrap_err()] {
                    assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
                }
                true
            }
        }
    }
}

#[test]
fn flipped_bit_in_any_synced_write_is_refused() {
    for fixture in ENGINES.map(Fixture::new) {
        for number in 0..WRITES {
            let refused = fixture.refuses(|path| flip_value(path, &value(number)));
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
        let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        for at in (0..=8).map(|step| last * step / 8) {
            fixture.refuses(|path| edit(&path.join(name), |bytes| bytes[at] ^= 0xff));
            fixture.refuses(|path| edit(&path.join(name), |bytes| bytes.truncate(at)));
        }
    }
}

#[test]
fn deleted_data_files_are_refused() {
    for fixture in ENGINES.map(Fixture::new) {
        for index in 0..data_files(fixture.files.path()).len() {
            assert!(fixture.refuses(|path| fs::remove_file(&data_files(path)[index]).unwrap()));
        }
        assert!(fixture.refuses(|path| {
            for file in data_files(path) {
                fs::remove_file(file).unwrap();
            }
        }));
    }
}

#[test]
fn lost_watermark_is_refused() {
    for fixture in ENGINES.map(Fixture::new) {
        assert!(fixture.refuses(|path| fs::remove_file(path.join(WATERMARK)).unwrap()));
        assert!(fixture.refuses(|path| edit(&path.join(WATERMARK), Vec::clear)));
        assert!(fixture.refuses(|path| edit(&path.join(WATERMARK), |bytes| bytes.fill(0))));
    }
}

#[test]
fn watermark_that_lags_after_power_loss_is_accepted() {
    for fixture in ENGINES.map(Fixture::new) {
        assert!(!fixture.refuses(|path| {
            fs::copy(
                fixture.previous.path().join(WATERMARK),
                path.join(WATERMARK),
            )
            .unwrap();
        }));
    }
}

#[test]
fn torn_unacknowledged_write_is_dropped() {
    for fixture in ENGINES.map(Fixture::new) {
        let mut files = copy(fixture.files.path());
        let watermark = fixture.previous.path().join(WATERMARK);
        fs::copy(watermark, files.path().join(WATERMARK)).unwrap();
        flip_value(files.path(), &value(WRITES - 1));
        // The sync after the first recovery must not count the torn write.
        for _ in 0..2 {
            let engine = (fixture.open)(files.path()).unwrap();
            assert_eq!(contents(&*engine).concat().len(), WRITES - 1);
            engine.sync().unwrap();
            drop(engine);
            files = copy(files.path());
        }
    }
}
