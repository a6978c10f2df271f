//! Entry point of the crate. Recovers a Raft store from its storage engine, then creates openraft's
//! log store and state machine store, and the I/O worker that performs the writes of both.

use std::sync::{Arc, RwLock};

use tokio::sync::mpsc;

use crate::log_cache::{CacheLimits, LogCache};
use crate::log_reader::{LogView, SharedLog};
use crate::machine::DynMachine;
use crate::recovery::RecoveredState;
use crate::snapshot_store::{SnapshotStore, StoredSnapshot, snapshot_name};
use crate::state_machine_store::{AppliedState, SharedMachine};
use crate::{
    Engine, IoWorker, LogStore, Machine, StateMachineStore, StoreConfig, StoreError, StoreHealth,
    StoreMeter, StoreTypes, recovery, state_machine_store,
};

/// An opened store: the log, the state machine, and the I/O worker that both depend on.
pub type OpenedStore<C> = (LogStore<C>, StateMachineStore<C>, IoWorker<C>);

/// Opens the store in the key-value `engine`: validates it, cleans up after a crash, and restores
/// `machine`, the application's state machine, from the newest snapshot. openraft then re-applies
/// the later entries up to the stored commit index.
///
/// No write is acknowledged until the returned worker runs.
pub fn open<C: StoreTypes, M: Machine<Reply = C::R>>(
    engine: Arc<dyn Engine>,
    machine: Arc<RwLock<M>>,
    config: StoreConfig,
) -> Result<OpenedStore<C>, StoreError> {
    let machine: SharedMachine<C> = machine;
    let recovered = recovery::recover(engine.as_ref())?;
    // Shared by all parts of the store, to record the first error that any of them encounters.
    let health = StoreHealth::new();
    // Tracks the log and snapshot sizes, which decide when the next snapshot is due.
    let meter = StoreMeter::default();
    let current_snapshot = recovered.snapshot.clone().map(|record| {
        let snapshot = StoredSnapshot::new(Arc::clone(&engine), record);
        Arc::new(snapshot)
    });
    let applied = match &current_snapshot {
        Some(snapshot) => {
            restore_snapshot(snapshot, &*machine)?;
            // Nothing has been applied yet, so the meter's position is zero and this only records
            // the size of the snapshot.
            meter.record_snapshot(meter.position(), snapshot.total_bytes());
            AppliedState::from_meta(&snapshot.meta())
        }
        None => AppliedState::default(),
    };
    // The queue of write jobs, from the log store and the snapshot store to the I/O worker.
    let (sender, receiver) = mpsc::channel(config.queue_capacity.max(1));
    let view = initial_log_view(&recovered, &config);
    let shared = SharedLog::new(Arc::clone(&engine), health.clone(), view);
    let shared = Arc::new(shared);
    let worker = IoWorker::new(
        Arc::clone(&engine),
        receiver,
        Arc::clone(&shared),
        &recovered,
    );
    let snapshots = SnapshotStore::new(
        engine,
        sender.clone(),
        health,
        config.snapshot_sync_bytes,
        current_snapshot,
    );
    let log = LogStore::new(shared, sender, meter.clone(), config.replication_read_bytes);
    let machine = StateMachineStore::new(machine, Arc::new(snapshots), applied, meter, config);
    Ok((log, machine, worker))
}

/// Builds the in-memory state of the log from what recovery found on disk.
fn initial_log_view(recovered: &RecoveredState, config: &StoreConfig) -> LogView {
    let last = recovered.last_log_id();
    let end = last.map_or(0, |last| last.index + 1);
    let purged_end = recovered.purged.map_or(0, |purged| purged.index + 1);
    let limits = CacheLimits {
        entries: config.cache_entries,
        bytes: config.cache_bytes,
    };
    LogView {
        vote: recovered.vote,
        committed: recovered.committed,
        purged: recovered.purged,
        // `recovered.log` holds the first and last stored log IDs, or `None` if the log is empty.
        first_index: recovered.log.map_or(purged_end, |(first, _)| first.index),
        last,
        cache: LogCache::new(limits, end),
    }
}

/// Verifies the snapshot's digest and loads the snapshot into the machine.
fn restore_snapshot<R>(
    snapshot: &Arc<StoredSnapshot>,
    machine: &RwLock<dyn DynMachine<R>>,
) -> Result<(), StoreError> {
    // Read the chunks into memory once, so that verifying and restoring need not both read them.
    let file = crate::SnapshotFile::stored(Arc::clone(snapshot));
    let chunks = file.chunks()?;
    let loaded = crate::SnapshotFile::with_digest(chunks, file.digest());
    let location = || format!("snapshot {}", snapshot_name(&snapshot.meta()));
    if !loaded.verify()? {
        let detail = "its chunks do not match its digest";
        return Err(StoreError::corrupt(location(), detail));
    }
    let last_index = snapshot.meta().last_log_id.map(|log_id| log_id.index);
    let chunks = loaded.chunks()?;
    // The outer error is a poisoned lock; the inner one means that the machine rejected the data.
    let restored = state_machine_store::restore_machine(machine, last_index, &chunks)?;
    restored.map_err(|error| StoreError::machine(location(), error))
}
