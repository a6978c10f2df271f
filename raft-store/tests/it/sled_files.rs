//! What becomes of sled's files: leftovers, damage, and those of another layout.

use quorate_faults::files::wait_until_unlocked;
use quorate_raft_store::{Engine as _, SledEngine, Tree, Write};

use crate::common::open_sled;

fn put(engine: &SledEngine, key: Vec<u8>, value: Vec<u8>) {
    let tree = Tree::Log;
    engine.write(vec![Write::Put { tree, key, value }]).unwrap();
}

#[test]
fn a_leftover_of_a_sled_snapshot_does_not_matter() {
    let directory = tempfile::tempdir().unwrap();
    let put_one = |value: u8| {
        let engine = open_sled(directory.path()).unwrap();
        put(&engine, b"key".to_vec(), vec![value]);
        engine.sync().unwrap();
    };
    put_one(1);
    let leftover = directory.path().join("snap.00000000FFFFFFFF.generating");
    std::fs::write(&leftover, b"half of a snapsh").unwrap();
    put_one(2);
    assert!(!leftover.exists());
}

/// A kill in the middle leaves files that sled calls corrupt.
#[test]
fn a_database_that_was_never_finished_is_begun_anew() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["unfinished", "db", "conf"] {
        std::fs::write(directory.path().join(name), b"half of it").unwrap();
    }
    std::fs::create_dir(directory.path().join("blobs")).unwrap();
    for value in [1, 2] {
        let engine = open_sled(directory.path()).unwrap();
        let before = engine.get(Tree::Log, b"key").unwrap();
        assert_eq!(before, (value > 1).then(|| vec![value - 1]));
        put(&engine, b"key".to_vec(), vec![value]);
        engine.sync().unwrap();
    }
}

/// It is not begun anew: what it had promised would be forgotten.
#[test]
fn a_database_without_its_data_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    drop(open_sled(directory.path()).unwrap());
    std::fs::remove_file(directory.path().join("db")).unwrap();
    let error = open_sled(directory.path()).unwrap_err().to_string();
    assert!(error.contains("db is corrupt: it is missing"), "{error}");
}

#[test]
fn damage_to_sled_files_does_not_go_unseen() {
    let directory = tempfile::tempdir().unwrap();
    {
        let engine = open_sled(directory.path()).unwrap();
        for index in 0..200_u64 {
            put(&engine, index.to_be_bytes().to_vec(), vec![5; 10_000]);
        }
        engine.sync().unwrap();
    }
    for name in ["conf", "db"] {
        let copy = tempfile::tempdir().unwrap();
        copy_directory(directory.path(), copy.path());
        let path = copy.path().join(name);
        let mut bytes = std::fs::read(&path).unwrap();
        // Every second block, so that it is not just what sled has rewritten elsewhere.
        for block in bytes.chunks_mut(8 << 10).step_by(2) {
            block.fill(0xa5);
        }
        std::fs::write(&path, bytes).unwrap();
        let error = SledEngine::open(copy.path()).unwrap_err().to_string();
        assert!(error.contains(copy.path().to_str().unwrap()), "{error}");
    }
}

#[test]
fn damaged_conf_file_is_reported_as_corruption() {
    let directory = tempfile::tempdir().unwrap();
    drop(open_sled(directory.path()).unwrap());
    let path = directory.path().join("conf");
    let intact = std::fs::read(&path).unwrap();
    for at in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[at] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let error = open_sled(directory.path()).unwrap_err().to_string();
        assert!(error.contains("conf is corrupt"), "byte {at}: {error}");
    }
    std::fs::write(&path, intact).unwrap();
    open_sled(directory.path()).unwrap();
}

/// Such a database is not opened with what would destroy it.
#[test]
fn segments_of_another_size_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let other = sled::Config::new().path(directory.path());
    drop(other.segment_size(8 << 20).open().unwrap());
    wait_until_unlocked(&directory.path().join("db"));
    let empty = tempfile::tempdir().unwrap();
    drop(SledEngine::open(empty.path()).unwrap());
    let watermark = directory.path().join("watermark");
    std::fs::copy(empty.path().join("watermark"), watermark).unwrap();
    let before = std::fs::read(directory.path().join("db")).unwrap();
    let error = open_sled(directory.path()).unwrap_err().to_string();
    assert!(error.contains("has another layout"), "{error}");
    let after = std::fs::read(directory.path().join("db")).unwrap();
    assert!(before == after, "it was changed");
}

fn copy_directory(from: &std::path::Path, to: &std::path::Path) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir(&target).unwrap();
            copy_directory(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), &target).unwrap();
        }
    }
}
