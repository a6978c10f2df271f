//! Tests that a power loss at a random moment loses no write that the Raft store has acknowledged.
//!
//! A child process writes to ext4 on a loop device, which is then shut down without flushing even
//! its journal. As in a real power loss, all unsynced data is discarded. `verify` then reopens the
//! store and compares it with the writes that the child reported as acknowledged.
#![allow(clippy::print_stdout)]

use std::path::Path;
use std::time::Duration;

use quorate_faults::LoopDisk;
use quorate_raft_store::{Engine as _, SledEngine, Tree};

use crate::common::child::{LARGE_VALUES_ENV, large_value, large_value_key};
use crate::common::process::{Acknowledged, WriterProcess};
use crate::common::shim::Shim;
use crate::common::verify::verify;
use crate::common::{self, DISK_ENGINES, Random};

const ROUNDS: u64 = 20;

#[test]
#[ignore = "needs root: run by .ci/full"]
fn power_loss_on_fresh_databases_loses_nothing() {
    let mut disk = LoopDisk::new().unwrap();
    let mut random = Random(29);
    let mut failures = Vec::new();
    for round in 0..ROUNDS {
        // The parent directory is new too, so its creation must also be durable.
        for engine_name in DISK_ENGINES {
            let path = disk.mount_point().join(round.to_string()).join(engine_name);
            let acknowledged = lose_power(&mut disk, &path, random.below(150), &[]);
            println!("{engine_name}, round {round}: {acknowledged:?}");
            failures.extend(verify(&path, &acknowledged).err());
            std::fs::remove_dir_all(path).unwrap();
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
#[ignore = "needs root: run by .ci/full"]
fn power_loss_on_existing_database_loses_nothing() {
    let mut disk = LoopDisk::new().unwrap();
    let mut random = Random(31);
    for engine_name in DISK_ENGINES {
        let path = disk.mount_point().join(engine_name);
        let mut acknowledged = WriterProcess::start(&path, Some(3000), &[]).wait();
        assert!(acknowledged.done, "{acknowledged:?}");
        for round in 0..ROUNDS {
            let latest = lose_power(&mut disk, &path, random.below(600), &[]);
            println!("{engine_name}, round {round}: {latest:?}");
            // The store must also still hold what earlier children acknowledged.
            acknowledged = latest.merge(&acknowledged);
            verify(&path, &acknowledged)
                .unwrap_or_else(|error| panic!("{engine_name}, round {round}: {error}"));
        }
        std::fs::remove_dir_all(path).unwrap();
    }
}

/// sled stores large values in blob files that it never syncs, so `SledEngine` must sync them.
#[test]
#[ignore = "needs root: run by .ci/full"]
fn power_loss_preserves_sled_blobs() {
    let mut disk = LoopDisk::new().unwrap();
    let mut random = Random(37);
    for round in 0..5 {
        let path = disk.mount_point().join(format!("{round}/database"));
        // The child writes large values straight to the engine, and `log_end` counts them.
        let environment = [(LARGE_VALUES_ENV, "1".to_owned())];
        let acknowledged = lose_power(&mut disk, &path, random.below(150), &environment);
        let engine = SledEngine::open(&path).unwrap();
        for index in 0..acknowledged.log_end {
            let actual = engine.get(Tree::Snapshot, &large_value_key(index)).unwrap();
            assert!(
                actual == Some(large_value(index)),
                "round {round}, value {index}"
            );
        }
    }
}

/// Checks the test setup: the simulated power loss must discard unsynced data, which killing the
/// process alone would not.
#[test]
#[ignore = "needs root: run by .ci/full"]
fn power_loss_loses_data_when_disk_ignores_syncs() {
    let disk = LoopDisk::new().unwrap();
    // The child's syncs do nothing but report success.
    let shim = Shim::new();
    shim.set_fault("no-sync");
    let environment = shim.environment(&disk.mount_point());
    assert_data_loss_is_detected(disk, &environment);
}

/// Checks the test setup: a store that acknowledges writes before syncing them must be caught.
#[test]
#[ignore = "needs root: run by .ci/full"]
fn power_loss_loses_data_acknowledged_before_sync() {
    let environment = [(common::child::ACKNOWLEDGE_EARLY_ENV, "1".to_owned())];
    assert_data_loss_is_detected(LoopDisk::new().unwrap(), &environment);
}

/// Cuts the power under a child run with `environment`, up to `ROUNDS` times, and asserts that
/// `verify` fails at least once.
fn assert_data_loss_is_detected(mut disk: LoopDisk, environment: &[(&str, String)]) {
    let mut random = Random(47);
    let failure = (0..ROUNDS).find_map(|round| {
        let path = disk.mount_point().join(format!("{round}/database"));
        let acknowledged = lose_power(&mut disk, &path, random.below(150), environment);
        verify(&path, &acknowledged).err()
    });
    println!("lost: {failure:?}");
    assert!(failure.is_some(), "no round lost data");
}

/// Starts a writing child, cuts the power `delay_ms` after its first acknowledged entry, and
/// remounts the disk. Returns what the child acknowledged.
fn lose_power(
    disk: &mut LoopDisk,
    path: &Path,
    delay_ms: u64,
    environment: &[(&str, String)],
) -> Acknowledged {
    let writer = WriterProcess::start(path, None, environment).wait_for_first_ack();
    std::thread::sleep(Duration::from_millis(delay_ms));
    disk.cut_power().unwrap();
    let acknowledged = writer.kill();
    disk.remount().unwrap();
    acknowledged
}
