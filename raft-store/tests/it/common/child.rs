//! The child process of the crash tests. It writes to a Raft store until it is killed, fails or
//! reaches its entry limit, and reports each acknowledged write on standard output, so that the
//! parent can check afterwards that none was lost. The parent starts it by re-running the test
//! binary with only `child_main` selected, and configures it through environment variables.

use std::io;
use std::io::Write as _;
use std::path::Path;

use openraft::RaftSnapshotBuilder as _;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _};
use quorate_raft_store::types::{LogId, Vote};
use quorate_raft_store::{Engine as _, SledEngine, StoreError, Tree, Write};

use super::mutant_engine::{Mutant, MutantEngine};
use super::{Random, TestStore, block_on, entries, open_disk_engine, open_store};

pub const DIRECTORY_ENV: &str = "QUORATE_TEST_DIRECTORY";
/// The number of entries after which the child exits. Unlimited if unset.
pub const ENTRIES_ENV: &str = "QUORATE_TEST_ENTRIES";
/// If set, the child takes no snapshots, so the log only grows.
pub const KEEP_ALL_ENV: &str = "QUORATE_TEST_KEEP_ALL";
/// If set, the child writes values so large that sled stores them in separate blob files, which
/// sled itself never syncs.
pub const LARGE_VALUES_ENV: &str = "QUORATE_TEST_LARGE_VALUES";
/// If set, the engine acknowledges writes before syncing them.
pub const ACKNOWLEDGE_EARLY_ENV: &str = "QUORATE_TEST_ACKNOWLEDGE_EARLY";

const ENTRIES_PER_SNAPSHOT: u64 = 150;
const ENTRIES_KEPT_AFTER_PURGE: u64 = 60;

/// Entry point of the child process. Does nothing in a normal test run.
#[test]
fn child_main() {
    let Some(directory) = std::env::var_os(DIRECTORY_ENV) else {
        return;
    };
    let max_entries = std::env::var(ENTRIES_ENV).map_or(u64::MAX, |text| text.parse().unwrap());
    let directory = Path::new(&directory);
    if std::env::var_os(LARGE_VALUES_ENV).is_some() {
        report(&format!("failed {}", write_large_values(directory)));
        std::process::exit(0);
    }
    match block_on(run_workload(directory, max_entries)) {
        Ok(()) => report("done"),
        Err(error) => report(&format!("failed {error}")),
    }
    // Exit immediately, without a clean shutdown of the database, as if killed.
    std::process::exit(0);
}

fn report(line: &str) {
    let mut output = io::stdout().lock();
    // The test harness may have left an unfinished line.
    writeln!(output, "\n{line}").unwrap();
    output.flush().unwrap();
}

/// Writes large values until an error occurs. Uses the engine directly, because the store would
/// split them into small parts.
fn write_large_values(directory: &Path) -> StoreError {
    let engine = match SledEngine::open(directory) {
        Ok(engine) => engine,
        Err(error) => return error,
    };
    for index in 0.. {
        let write = Write::put(Tree::Snapshot, large_value_key(index), large_value(index));
        let result = engine.write(vec![write]);
        if let Err(error) = result.and_then(|()| engine.sync()) {
            return error;
        }
        assert!(engine.blob_count().unwrap() > 0);
        report(&format!("appended {index}"));
    }
    StoreError::Stopped
}

pub fn large_value_key(index: u64) -> Vec<u8> {
    index.to_be_bytes().to_vec()
}

pub fn large_value(index: u64) -> Vec<u8> {
    vec![index as u8; 3 << 20]
}

async fn run_workload(directory: &Path, max_entries: u64) -> Result<(), String> {
    let mut engine = open_disk_engine(directory).map_err(|error| error.to_string())?;
    if std::env::var_os(ACKNOWLEDGE_EARLY_ENV).is_some() {
        engine = MutantEngine::wrap(engine, Mutant::AckBeforeSync);
    }
    let mut store = open_store(engine).map_err(|error| error.to_string())?;
    let result = write_entries(&mut store, max_entries).await;
    // Prefer the store's own first error, which is more specific than openraft's.
    let first_error = store.log.health().error().map(|error| error.to_string());
    result.map_err(|error| first_error.unwrap_or_else(|| error.to_string()))
}

/// Starts a new term and appends entries in small batches, with occasional truncations and
/// snapshots.
async fn write_entries(store: &mut TestStore, max_entries: u64) -> io::Result<()> {
    let vote = store.vote().await.unwrap_or(Vote::new(0, 0));
    let term = vote.leader_id.term + 1;
    store.log.save_vote(&Vote::new_committed(term, 1)).await?;
    report(&format!("vote {term}"));
    reapply(store).await?;

    let state = store.log.get_log_state().await?;
    let mut next_index = state.last_log_id.map_or(0, |last| last.index + 1);
    // Any seed will do, provided that it differs between runs on the same store.
    let mut random = Random(next_index * 7919 + term);
    let end = next_index.saturating_add(max_entries);
    let skip_snapshots = std::env::var_os(KEEP_ALL_ENV).is_some();
    let mut next_snapshot_index = next_index + random.below(ENTRIES_PER_SNAPSHOT);
    while next_index < end {
        let count = 1 + random.below(6);
        let entries = entries(term, next_index..next_index + count);
        let last = entries.last().unwrap().log_id;
        store.log.blocking_append(entries.clone()).await?;
        report(&format!("appended {}", last.index));
        store.log.save_committed(Some(last)).await?;
        store.apply(entries).await?;
        next_index += count;
        if random.below(25) == 0 {
            append_and_truncate(store, term, next_index).await?;
        }
        if next_index >= next_snapshot_index && !skip_snapshots {
            next_snapshot_index = next_index + ENTRIES_PER_SNAPSHOT;
            snapshot_and_purge(store, last).await?;
        }
    }
    Ok(())
}

/// Re-applies the committed entries after the snapshot, as openraft does at startup.
async fn reapply(store: &mut TestStore) -> io::Result<()> {
    let (applied, _) = store.state_machine.applied_state().await?;
    let committed = store.log.read_committed().await?;
    let from = applied.map_or(0, |applied| applied.index + 1);
    let to = committed.map_or(0, |committed| committed.index + 1);
    for entry in store.read(from..to).await? {
        store.apply([entry]).await?;
    }
    // This node is the whole Raft group, so the remaining entries count as committed too.
    let entries = store.read(from.max(to)..).await?;
    store.apply(entries).await?;
    Ok(())
}

/// Appends five entries and removes them again, as a follower does with entries that conflict with
/// the leader's. They are not reported, because they need not survive.
async fn append_and_truncate(store: &mut TestStore, term: u64, next_index: u64) -> io::Result<()> {
    let uncommitted = entries(term, next_index..next_index + 5);
    let last_kept = store.log.get_log_state().await?.last_log_id;
    store.log.blocking_append(uncommitted).await?;
    store.log.truncate_after(last_kept).await
}

async fn snapshot_and_purge(store: &mut TestStore, last: LogId) -> io::Result<()> {
    store.machine.write().unwrap().snapshot_padding_bytes = 1_000_000;
    let mut builder = store.state_machine.get_snapshot_builder().await;
    builder.build_snapshot().await?;
    report(&format!("snapshot {}", last.index));
    if let Some(index) = last.index.checked_sub(ENTRIES_KEPT_AFTER_PURGE) {
        let entries = store.read(index..=index).await?;
        if let Some(entry) = entries.first() {
            store.log.purge(entry.log_id).await?;
        }
    }
    Ok(())
}
