//! A power loss at a random moment loses nothing acknowledged.
//!
//! ext4 on a loop device is shut down without flushing even its journal, so
//! what was never synced is gone, as with a pulled plug.
#![allow(clippy::print_stdout)]

use std::path::Path;
use std::time::Duration;

use quorate_faults::LoopDisk;
use quorate_raft_store::{Engine as _, SledEngine, Tree};

use crate::common::child::{LARGE_VALUES, large_value, log_key};
use crate::common::process::{Acknowledged, Writer};
use crate::common::shim::Shim;
use crate::common::verify::verify;
use crate::common::{self, DATABASES, Random};

const ROUNDS: u64 = 20;

#[test]
#[ignore = "needs root: run by .ci/full"]
fn power_loss_on_fresh_databases_loses_nothing() {
    let mut disk = LoopDisk::new().unwrap();
    let mut random = Random(29);
    let mut lost = Vec::new();
    for round in 0..ROUNDS {
        // Below a directory that does not exist yet either.
        for database in DATABASES {
            let path = disk.mount_point().join(round.to_string()).join(database);
            let acknowledged = lose_power(&mut disk, &path, random.below(150));
            println!("{database}, round {round}: {acknowledged:?}");
            lost.extend(verify(&path, &acknowledged).err());
            std::fs::remove_dir_all(path).unwrap();
        }
    }
    assert!(
        lost.is_empty(),
        "{} of {ROUNDS} rounds: {lost:#?}",
        lost.len()
    );
}

#[test]
#[ignore = "needs root: run by .ci/full"]
fn power_loss_on_an_old_database_loses_nothing() {
    let mut disk = LoopDisk::new().unwrap();
    let mut random = Random(31);
    for database in DATABASES {
        let path = disk.mount_point().join(database);
        let mut acknowledged = Writer::start(&path, Some(3000), &[]).wait();
        assert!(acknowledged.done, "{acknowledged:?}");
        for round in 0..ROUNDS {
            let more = lose_power(&mut disk, &path, random.below(600));
            println!("{database}, round {round}: {more:?}");
            acknowledged = more.after(&acknowledged);
            verify(&path, &acknowledged)
                .unwrap_or_else(|lost| panic!("{database}, round {round}: {lost}"));
        }
        std::fs::remove_dir_all(path).unwrap();
    }
}

/// sled does not sync the files that it keeps large values in.
#[test]
#[ignore = "needs root: run by .ci/full"]
fn power_loss_keeps_values_in_files_of_their_own() {
    let mut disk = LoopDisk::new().unwrap();
    let mut random = Random(37);
    for round in 0..5 {
        let path = disk.mount_point().join(format!("{round}/database"));
        let large = [(LARGE_VALUES, "1")];
        let acknowledged = lose_power_with(&mut disk, &path, random.below(150), &large);
        let engine = SledEngine::open(&path).unwrap();
        for index in 0..acknowledged.end {
            let found = engine.get(Tree::Snapshot, &log_key(index)).unwrap();
            assert!(
                found == Some(large_value(index)),
                "round {round}, value {index}"
            );
        }
    }
}

/// Shows that the plug is pulled for real: a kill would lose nothing of what
/// was handed to the kernel, synced or not.
#[test]
#[ignore = "needs root: run by .ci/full"]
fn power_loss_takes_what_a_disk_only_pretends_to_sync() {
    let disk = LoopDisk::new().unwrap();
    let shim = Shim::new();
    shim.set("no-sync");
    let environment = shim.environment(&disk.mount_point());
    let environment = environment
        .each_ref()
        .map(|(name, value)| (*name, value.as_str()));
    assert_loses_something(disk, &environment);
}

/// Shows that a store is seen that does not wait for the disk.
#[cfg(debug_assertions)]
#[test]
#[ignore = "needs root: run by .ci/full"]
fn power_loss_takes_what_was_acknowledged_before_the_sync() {
    let early = [(common::child::ACKNOWLEDGE_EARLY, "1")];
    assert_loses_something(LoopDisk::new().unwrap(), &early);
}

fn assert_loses_something(mut disk: LoopDisk, environment: &[(&str, &str)]) {
    let mut random = Random(47);
    let lost = (0..ROUNDS).find_map(|round| {
        let path = disk.mount_point().join(format!("{round}/database"));
        let acknowledged = lose_power_with(&mut disk, &path, random.below(150), environment);
        verify(&path, &acknowledged).err()
    });
    println!("lost: {lost:?}");
    assert!(lost.is_some(), "nothing was lost");
}

fn lose_power(disk: &mut LoopDisk, path: &Path, milliseconds: u64) -> Acknowledged {
    lose_power_with(disk, path, milliseconds, &[])
}

fn lose_power_with(
    disk: &mut LoopDisk,
    path: &Path,
    milliseconds: u64,
    environment: &[(&str, &str)],
) -> Acknowledged {
    let writer = Writer::start(path, None, environment).after_first();
    std::thread::sleep(Duration::from_millis(milliseconds));
    disk.pull_the_plug().unwrap();
    let acknowledged = writer.kill();
    disk.restart().unwrap();
    acknowledged
}
