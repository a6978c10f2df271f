//! Tests that the Raft store loses no acknowledged write when its process is killed at random
//! points.

use std::path::Path;
use std::time::Duration;

use quorate_faults::scale;

use crate::common::process::{Acknowledged, WriterProcess};
use crate::common::verify::verify;
use crate::common::{DISK_ENGINES, Random};

#[test]
fn sigkill_on_fresh_databases_loses_nothing() {
    let mut random = Random(17);
    for round in 0..scale::rounds(3, 25) {
        let directory = tempfile::tempdir().unwrap();
        for path in DISK_ENGINES.map(|name| directory.path().join(name)) {
            let acknowledged = kill_after_first_ack(&path, random.below(60));
            assert_nothing_lost(&path, round, &acknowledged);
        }
    }
}

#[test]
fn sigkill_on_existing_database_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut random = Random(23);
    for path in DISK_ENGINES.map(|name| directory.path().join(name)) {
        // Write enough entries to trigger a snapshot, since the children below may be killed too
        // early to take one.
        let mut acknowledged = WriterProcess::start(&path, Some(200), &[]).wait();
        assert!(acknowledged.done, "{acknowledged:?}");
        for round in 0..scale::rounds(3, 25) {
            let latest = kill_after_first_ack(&path, random.below(250));
            acknowledged = latest.merge(&acknowledged);
            assert_nothing_lost(&path, round, &acknowledged);
        }
    }
}

#[test]
fn sigkill_while_opening_loses_nothing() {
    let mut random = Random(43);
    for round in 0..scale::rounds(3, 25) {
        let directory = tempfile::tempdir().unwrap();
        for path in DISK_ENGINES.map(|name| directory.path().join(name)) {
            // Kill one child at about the time it creates the store, let a second write to it, then
            // kill a third at about the time it reopens the store.
            kill_after(WriterProcess::start(&path, None, &[]), random.below(40));
            let written = WriterProcess::start(&path, Some(20), &[]).wait();
            assert!(written.done, "round {round}: {written:?}");
            let reopened = kill_after(WriterProcess::start(&path, None, &[]), random.below(40));
            assert_nothing_lost(&path, round, &reopened.merge(&written));
        }
    }
}

fn assert_nothing_lost(path: &Path, round: u64, acknowledged: &Acknowledged) {
    let result = verify(path, acknowledged);
    result.unwrap_or_else(|error| panic!("{}, round {round}: {error}", path.display()));
}

fn kill_after_first_ack(path: &Path, delay_ms: u64) -> Acknowledged {
    let writer = WriterProcess::start(path, None, &[]);
    kill_after(writer.wait_for_first_ack(), delay_ms)
}

/// Kills `writer` after `delay_ms` and returns what it acknowledged. Panics if it had reported an
/// error.
fn kill_after(writer: WriterProcess, delay_ms: u64) -> Acknowledged {
    std::thread::sleep(Duration::from_millis(delay_ms));
    let acknowledged = writer.kill();
    assert!(acknowledged.failure.is_none(), "{acknowledged:?}");
    acknowledged
}
