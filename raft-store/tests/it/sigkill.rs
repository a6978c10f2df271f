//! A process that acknowledges writes and is killed at random points loses
//! nothing it acknowledged.
#![allow(clippy::print_stdout)]

use std::path::Path;
use std::time::Duration;

use quorate_faults::scale;

use crate::common::process::{Acknowledged, Writer};
use crate::common::verify::verify;
use crate::common::{DATABASES, Random};

#[test]
fn sigkill_on_fresh_databases_loses_nothing() {
    let mut random = Random(17);
    for round in 0..scale::rounds(3, 25) {
        let directory = tempfile::tempdir().unwrap();
        for path in DATABASES.map(|name| directory.path().join(name)) {
            let acknowledged = kill_after_first(&path, random.below(60));
            expect(&path, round, &acknowledged);
        }
    }
}

#[test]
fn sigkill_on_an_old_database_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut random = Random(23);
    for path in DATABASES.map(|name| directory.path().join(name)) {
        // Enough entries for a snapshot, however little the timed rounds write.
        let mut acknowledged = Writer::start(&path, Some(200), &[]).wait();
        assert!(acknowledged.done, "{acknowledged:?}");
        for round in 0..scale::rounds(3, 25) {
            let more = kill_after_first(&path, random.below(250));
            acknowledged = more.after(&acknowledged);
            expect(&path, round, &acknowledged);
        }
    }
}

#[test]
fn sigkill_while_opening_loses_nothing() {
    let mut random = Random(43);
    for round in 0..scale::rounds(3, 25) {
        let directory = tempfile::tempdir().unwrap();
        for path in DATABASES.map(|name| directory.path().join(name)) {
            kill_after(Writer::start(&path, None, &[]), random.below(40));
            let written = Writer::start(&path, Some(20), &[]).wait();
            assert!(written.done, "round {round}: {written:?}");
            let reopened = kill_after(Writer::start(&path, None, &[]), random.below(40));
            expect(&path, round, &reopened.after(&written));
        }
    }
}

fn expect(path: &Path, round: u64, acknowledged: &Acknowledged) {
    let kept = verify(path, acknowledged);
    kept.unwrap_or_else(|lost| panic!("{}, round {round}: {lost}", path.display()));
}

fn kill_after_first(path: &Path, milliseconds: u64) -> Acknowledged {
    kill_after(Writer::start(path, None, &[]).after_first(), milliseconds)
}

fn kill_after(writer: Writer, milliseconds: u64) -> Acknowledged {
    std::thread::sleep(Duration::from_millis(milliseconds));
    let acknowledged = writer.kill();
    assert!(acknowledged.failure.is_none(), "{acknowledged:?}");
    acknowledged
}
