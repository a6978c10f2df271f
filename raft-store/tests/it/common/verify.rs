//! Checks that, after a crash, a Raft store still holds every write that it had acknowledged.
//! The child writes `payload(index)` as each entry, so the expected contents can be computed here.

use std::path::Path;

use quorate_raft_store::types::EntryPayload;

use super::process::Acknowledged;
use super::{HashChainMachine, block_on, open_disk_engine, open_store, payload};

/// Opens the store in `directory` and checks its vote, log and snapshot against `acknowledged`. The
/// error describes what is missing or wrong.
pub fn verify(directory: &Path, acknowledged: &Acknowledged) -> Result<(), String> {
    block_on(verify_store(directory, acknowledged))
}

async fn verify_store(directory: &Path, acknowledged: &Acknowledged) -> Result<(), String> {
    let store = open_disk_engine(directory).and_then(open_store);
    let mut store = store.map_err(|error| format!("open: {error}"))?;
    let term = store.vote().await.map_or(0, |vote| vote.leader_id.term);
    let bounds = store.bounds().await;
    let [start, end] = bounds.map(|log_id| log_id.map_or(0, |log_id| log_id.index + 1));
    // The store has just been opened, so it has applied exactly what its snapshot holds.
    let applied = store.applied().await.map(|applied| applied.index);
    let applied_end = applied.map_or(0, |index| index + 1);
    if term < acknowledged.term || end < acknowledged.log_end || applied < acknowledged.snapshot {
        return Err(format!(
            "found term {term}, log end {end} and snapshot {applied:?} after {acknowledged:?}"
        ));
    }
    if applied_end < start {
        return Err(format!(
            "the snapshot ends at {applied:?}, but the log starts at {start}"
        ));
    }
    let entries = store.read(start..end).await;
    let entries = entries.map_err(|error| format!("log: {error}"))?;
    let mut expected_index = start;
    for entry in entries {
        let EntryPayload::Normal(actual_payload) = entry.payload else {
            return Err(format!("entry {expected_index} has no payload"));
        };
        if entry.log_id.index != expected_index || actual_payload.0 != payload(expected_index) {
            return Err(format!(
                "entry {expected_index} differs from what was written; found {}",
                entry.log_id
            ));
        }
        expected_index += 1;
    }
    if expected_index != end {
        return Err(format!(
            "the entries read end at {expected_index}, but the log ends at {end}"
        ));
    }
    let actual_machine = store.state();
    let mut expected_machine = HashChainMachine::default();
    for index in 0..applied_end {
        expected_machine.hash_entry(index, &payload(index));
    }
    if expected_machine != actual_machine {
        return Err(format!(
            "the snapshot at {applied:?} holds {actual_machine:?}, not {expected_machine:?}"
        ));
    }
    store.close();
    Ok(())
}
