//! Tests how `SledEngine`, the Raft store's key-value engine on the sled database, handles crash
//! leftovers, corrupt files and incompatible layouts.

use quorate_faults::files::wait_until_unlocked;
use quorate_raft_store::{Engine as _, SledEngine, Tree, Write};

use crate::common::files::{copy_directory, edit_file};
use crate::common::{assert_contains, open_sled};

fn put(engine: &SledEngine, key: Vec<u8>, value: Vec<u8>) {
    let write = Write::put(Tree::Log, key, value);
    engine.write(vec![write]).unwrap();
}

/// sled writes snapshots of its own page table, unrelated to Raft snapshots. A crash can leave one
/// half written, under a name that ends in `.generating`.
#[test]
fn partial_sled_snapshot_is_removed() {
    let directory = tempfile::tempdir().unwrap();
    let open_and_put = |value: u8| {
        let engine = open_sled(directory.path()).unwrap();
        put(&engine, b"key".to_vec(), vec![value]);
        engine.sync().unwrap();
    };
    open_and_put(1);
    let leftover = directory.path().join("snap.00000000FFFFFFFF.generating");
    std::fs::write(&leftover, b"half of a snapsh").unwrap();
    open_and_put(2);
    assert!(!leftover.exists());
}

/// A kill during creation leaves files that sled would report as corrupt.
#[test]
fn partially_created_database_is_recreated() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["unfinished", "db", "conf"] {
        std::fs::write(directory.path().join(name), b"half of it").unwrap();
    }
    std::fs::create_dir(directory.path().join("blobs")).unwrap();
    // The first open starts an empty database. The second must keep what the first wrote.
    for value in [1, 2] {
        let engine = open_sled(directory.path()).unwrap();
        let before = engine.get(Tree::Log, b"key").unwrap();
        assert_eq!(before, (value > 1).then(|| vec![value - 1]));
        put(&engine, b"key".to_vec(), vec![value]);
        engine.sync().unwrap();
    }
}

/// The database must not be recreated, which would silently forget acknowledged writes.
#[test]
fn missing_data_file_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    drop(open_sled(directory.path()).unwrap());
    std::fs::remove_file(directory.path().join("db")).unwrap();
    let error = open_sled(directory.path()).unwrap_err().to_string();
    assert_contains(&error, "db is corrupt: it is missing");
}

#[test]
fn corrupt_files_are_detected() {
    let directory = tempfile::tempdir().unwrap();
    {
        let engine = open_sled(directory.path()).unwrap();
        for index in 0..200_u64 {
            put(&engine, index.to_be_bytes().to_vec(), vec![5; 10_000]);
        }
        engine.sync().unwrap();
    }
    for name in ["conf", "db"] {
        let copy = copy_directory(directory.path());
        // Damage every second block, so that live data is hit and not only obsolete pages.
        edit_file(&copy.path().join(name), |bytes| {
            for block in bytes.chunks_mut(8 << 10).step_by(2) {
                block.fill(0xa5);
            }
        });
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
    for offset in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[offset] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let error = open_sled(directory.path()).unwrap_err().to_string();
        assert!(error.contains("conf is corrupt"), "byte {offset}: {error}");
    }
    std::fs::write(&path, intact).unwrap();
    open_sled(directory.path()).unwrap();
}

/// sled divides `db` into fixed-size segments. Opening a database with another segment size than it
/// was created with would destroy it.
#[test]
fn different_segment_size_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let other_config = sled::Config::new().path(directory.path());
    drop(other_config.segment_size(8 << 20).open().unwrap());
    // sled's background threads can hold the file lock for a moment after the drop.
    wait_until_unlocked(&directory.path().join("db"));
    // Add the `watermark` file of an empty database, so that only the segment size is wrong.
    let empty = tempfile::tempdir().unwrap();
    drop(SledEngine::open(empty.path()).unwrap());
    let watermark = directory.path().join("watermark");
    std::fs::copy(empty.path().join("watermark"), watermark).unwrap();
    let before = std::fs::read(directory.path().join("db")).unwrap();
    let error = open_sled(directory.path()).unwrap_err().to_string();
    assert_contains(&error, "incompatible with this build");
    let after = std::fs::read(directory.path().join("db")).unwrap();
    assert!(before == after, "a failed open modified the database");
}
