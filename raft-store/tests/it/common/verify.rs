//! Checks that, after a crash, a Raft store still holds every write that it had acknowledged.
//!
//! The crash tests write from a child process, which reports its progress as `Acknowledged`: the
//! `term` of its last vote, `log_end` (one past the index of its last entry), and `snapshot` (the
//! last index in its newest snapshot). The store may hold more than was acknowledged, but not less.
//! The child writes `payload(index)` as each entry, so the expected contents can be computed here.

use std::path::Path;

use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use quorate_raft_store::types::EntryPayload;
use quorate_raft_store::types::Vote;

use super::process::Acknowledged;
use super::{HashChainMachine, ReadLog as _, open_store_at, payload};

/// Opens the store in `directory` and checks its vote, log and snapshot against `acknowledged`. The
/// error describes what is missing or wrong.
pub fn verify(directory: &Path, acknowledged: &Acknowledged) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(verify_store(directory, acknowledged))
}

async fn verify_store(directory: &Path, acknowledged: &Acknowledged) -> Result<(), String> {
    let mut store = open_store_at(directory).map_err(|error| format!("open: {error}"))?;
    let log = &mut store.log;
    let vote = log.read_vote().await.unwrap().unwrap_or(Vote::new(0, 0));
    if vote.leader_id.term < acknowledged.term {
        return Err(format!(
            "the stored vote is {vote}, but term {} was acknowledged",
            acknowledged.term
        ));
    }
    let state = log.get_log_state().await.unwrap();
    let end = state.last_log_id.map_or(0, |last| last.index + 1);
    if end < acknowledged.log_end {
        return Err(format!(
            "the log ends at {end}, but was acknowledged up to {}",
            acknowledged.log_end
        ));
    }
    let start = state
        .last_purged_log_id
        .map_or(0, |purged| purged.index + 1);
    let entries = log.try_get_log_entries(start..end).await;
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
    // The store has just been opened, so it has applied exactly what its snapshot holds.
    let (applied, _) = store.state_machine.applied_state().await.unwrap();
    let applied = applied.map(|applied| applied.index);
    // The snapshot must be as new as the acknowledged one, and must leave no gap before the log.
    if applied < acknowledged.snapshot || applied.map_or(0, |index| index + 1) < start {
        let acknowledged_snapshot = acknowledged.snapshot;
        return Err(format!(
            "the snapshot ends at {applied:?}, but {acknowledged_snapshot:?} was acknowledged \
             and the log starts at {start}"
        ));
    }
    // `store.machine` is the state restored from the snapshot: a hash of every entry applied so
    // far. Hashing the expected entries again must give the same state.
    let actual_machine = store.machine.read().unwrap().clone();
    let mut expected_machine = HashChainMachine::default();
    for index in 0..applied.map_or(0, |index| index + 1) {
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
