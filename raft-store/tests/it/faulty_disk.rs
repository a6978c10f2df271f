//! A disk that fails, is full, or is slow: the process stops with a message
//! that names file, operation and cause, and nothing acknowledged is lost.
#![allow(clippy::print_stdout)]

use std::path::Path;
use std::time::Duration;

use quorate_faults::SmallDisk;

use crate::common;
use crate::common::DATABASES;
use crate::common::process::{Acknowledged, Writer};
use crate::common::shim::Shim;
use crate::common::verify::verify;

/// Strikes a writing child with `fault` and returns how it ended.
fn strike(shim: &Shim, database: &str, fault: &str, milliseconds: u64) -> Acknowledged {
    let writer = Writer::under(shim, database, None).after_first();
    std::thread::sleep(Duration::from_millis(milliseconds));
    shim.set(fault);
    let acknowledged = writer.wait();
    shim.set("none");
    println!("{database}, {fault}: {acknowledged:?}");
    acknowledged
}

/// Which operation meets the fault first is up to the engine, and so is the file.
fn assert_names_all(acknowledged: &Acknowledged, operations: &[&str], below: &Path, cause: &str) {
    let message = acknowledged
        .failure
        .as_ref()
        .expect("the child was to fail");
    let expected = |operation| format!("could not {operation} {}", below.display());
    let found = operations
        .iter()
        .find_map(|operation| message.strip_prefix(&expected(operation)));
    let found = found.unwrap_or_else(|| panic!("not {operations:?} {below:?}: {message}"));
    assert!(found.contains(cause), "`{cause}` is not in: {message}");
}

#[test]
#[ignore = "needs root: run by .ci/full"]
fn an_io_error_stops_the_process_and_loses_nothing() {
    let operations = ["write", "fdatasync", "fsync"];
    let cases = DATABASES.map(|database| ["eio", "eio-sync"].map(|fault| (database, fault)));
    for (database, fault) in cases.into_iter().flatten() {
        let shim = Shim::new();
        let path = shim.database(database);
        let mut acknowledged = Acknowledged::default();
        for round in 0..5 {
            let more = strike(&shim, database, fault, round * 37);
            assert_names_all(&more, &operations, &path, "Input/output error");
            acknowledged = more.after(&acknowledged);
            verify(&path, &acknowledged)
                .unwrap_or_else(|lost| panic!("{database}, {fault}, round {round}: {lost}"));
        }
    }
}

#[test]
#[ignore = "needs root: run by .ci/full"]
fn a_disk_that_fails_from_the_start_is_named() {
    for database in DATABASES {
        let shim = Shim::new();
        shim.set("eio");
        let acknowledged = Writer::under(&shim, database, None).wait();
        let parent = shim.data();
        assert_names_all(&acknowledged, &["fsync"], &parent, "Input/output error");
        assert_eq!(acknowledged.end, 0);
    }
}

#[test]
#[ignore = "needs root: run by .ci/full"]
fn a_full_disk_stops_the_process_and_loses_nothing() {
    for database in DATABASES {
        let disk = SmallDisk::new(96).unwrap();
        let path = disk.mount_point().join(database);
        let growing = [(common::child::KEEP_ALL, "1")];
        let acknowledged = Writer::start(&path, None, &growing).wait();
        println!("{database}, full: {acknowledged:?}");
        assert_names_all(&acknowledged, &["write"], &path, "No space left on device");
        assert!(acknowledged.end > 0);
        // With some more room everything is there and writing goes on.
        disk.grow(512).unwrap();
        verify(&path, &acknowledged).unwrap();
        let more = Writer::start(&path, Some(20), &[]).wait();
        assert!(more.done && more.end > acknowledged.end, "{more:?}");
    }
}

#[test]
#[ignore = "needs root: run by .ci/full"]
fn a_slow_sync_only_takes_longer() {
    for database in DATABASES {
        let shim = Shim::new();
        shim.set("slow 100");
        let start = std::time::Instant::now();
        let acknowledged = Writer::under(&shim, database, Some(30)).wait();
        println!(
            "{database}, slow: {acknowledged:?} in {:?}",
            start.elapsed()
        );
        assert!(acknowledged.done, "{acknowledged:?}");
        let syncs = u32::try_from(acknowledged.acknowledgements).unwrap();
        let least = Duration::from_millis(100) * syncs;
        assert!(start.elapsed() >= least, "acknowledged before the sync");
        verify(&shim.database(database), &acknowledged).unwrap();
    }
}
