//! Tests the Raft store, driven by a child process, on a failing, full or slow disk. On an error
//! the process must stop with a message that names the file, operation and cause, and no
//! acknowledged write may be lost.
#![allow(clippy::print_stdout)]

use std::path::Path;
use std::time::Duration;

use quorate_faults::SmallDisk;

use crate::common;
use crate::common::DISK_ENGINES;
use crate::common::process::{Acknowledged, WriterProcess};
use crate::common::shim::Shim;
use crate::common::verify::verify;

/// Starts a child that appends entries without limit. After its first acknowledged entry, waits for
/// `delay_ms`, injects `fault` and waits for the child to exit.
fn run_with_fault(shim: &Shim, engine_name: &str, fault: &str, delay_ms: u64) -> Acknowledged {
    let writer = WriterProcess::start_with_shim(shim, engine_name, None).wait_for_first_ack();
    std::thread::sleep(Duration::from_millis(delay_ms));
    shim.set_fault(fault);
    let acknowledged = writer.wait();
    shim.set_fault("none");
    println!("{engine_name}, {fault}: {acknowledged:?}");
    acknowledged
}

/// Asserts that the child failed with `cause` in one of `operations`, on a file under
/// `path_prefix`. The exact operation and file depend on the engine.
fn assert_disk_error(
    acknowledged: &Acknowledged,
    operations: &[&str],
    path_prefix: &Path,
    cause: &str,
) {
    let message = acknowledged.failure.as_ref().expect("no failure");
    let expected = |operation| format!("could not {operation} {}", path_prefix.display());
    let remainder = operations
        .iter()
        .find_map(|operation| message.strip_prefix(&expected(operation)));
    let remainder = remainder
        .unwrap_or_else(|| panic!("expected {operations:?} on {path_prefix:?}: {message}"));
    assert!(remainder.contains(cause), "`{cause}` is not in: {message}");
}

#[test]
#[ignore = "needs root: run by .ci/full"]
fn io_error_stops_process_without_data_loss() {
    let operations = ["write", "fdatasync", "fsync"];
    // "eio" fails writes and syncs; "eio-sync" fails only syncs.
    let cases =
        DISK_ENGINES.map(|engine_name| ["eio", "eio-sync"].map(|fault| (engine_name, fault)));
    for (engine_name, fault) in cases.into_iter().flatten() {
        let shim = Shim::new();
        let path = shim.database_dir(engine_name);
        let mut acknowledged = Acknowledged::default();
        for round in 0..5 {
            // Vary the delay, so that the fault hits different operations.
            let latest = run_with_fault(&shim, engine_name, fault, round * 37);
            assert_disk_error(&latest, &operations, &path, "Input/output error");
            // All rounds write to the same store, so the earlier rounds' writes must survive too.
            acknowledged = latest.merge(&acknowledged);
            verify(&path, &acknowledged)
                .unwrap_or_else(|error| panic!("{engine_name}, {fault}, round {round}: {error}"));
        }
    }
}

#[test]
#[ignore = "needs root: run by .ci/full"]
fn io_error_at_startup_is_reported() {
    for engine_name in DISK_ENGINES {
        let shim = Shim::new();
        shim.set_fault("eio");
        let acknowledged = WriterProcess::start_with_shim(&shim, engine_name, None).wait();
        // Opening a store first creates its directory and syncs the parent, so that sync fails.
        let parent = shim.data_dir();
        assert_disk_error(&acknowledged, &["fsync"], &parent, "Input/output error");
        assert_eq!(acknowledged.log_end, 0);
    }
}

#[test]
#[ignore = "needs root: run by .ci/full"]
fn full_disk_stops_process_without_data_loss() {
    for engine_name in DISK_ENGINES {
        // A 96 MB file system. `KEEP_ALL_ENV` disables the child's snapshots, so its log grows
        // until the disk is full.
        let disk = SmallDisk::new(96).unwrap();
        let path = disk.mount_point().join(engine_name);
        let environment = [(common::child::KEEP_ALL_ENV, "1".to_owned())];
        let acknowledged = WriterProcess::start(&path, None, &environment).wait();
        println!("{engine_name}, full: {acknowledged:?}");
        assert_disk_error(&acknowledged, &["write"], &path, "No space left on device");
        assert!(acknowledged.log_end > 0);
        // Once there is space again, all data is intact and writing can continue.
        disk.grow(512).unwrap();
        verify(&path, &acknowledged).unwrap();
        let latest = WriterProcess::start(&path, Some(20), &[]).wait();
        assert!(
            latest.done && latest.log_end > acknowledged.log_end,
            "{latest:?}"
        );
    }
}

#[test]
#[ignore = "needs root: run by .ci/full"]
fn slow_sync_delays_acknowledgements() {
    for engine_name in DISK_ENGINES {
        let shim = Shim::new();
        // Each sync takes an extra 100 ms, and the child stops after 30 entries.
        shim.set_fault("slow 100");
        let start = std::time::Instant::now();
        let acknowledged = WriterProcess::start_with_shim(&shim, engine_name, Some(30)).wait();
        let elapsed = start.elapsed();
        println!("{engine_name}, slow: {acknowledged:?} in {elapsed:?}");
        assert!(acknowledged.done, "{acknowledged:?}");
        // The child awaits each append before starting the next, so each needs its own sync.
        let syncs = u32::try_from(acknowledged.append_count).unwrap();
        let min_elapsed = Duration::from_millis(100) * syncs;
        assert!(elapsed >= min_elapsed, "acknowledged before the sync");
        verify(&shim.database_dir(engine_name), &acknowledged).unwrap();
    }
}
