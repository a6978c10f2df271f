//! Opens a store: recovers it from its engine, then creates openraft's log store and state machine
//! store, and the I/O worker that performs the writes of both.

pub(crate) mod log;
pub(crate) mod offline;
mod recovery;
pub(crate) mod seed;
pub(crate) mod state_machine;

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::log::cache::LogCache;
use crate::log::terms::KnownTerms;
use crate::log::{LogView, SharedLog};
use crate::snapshot::file::Snapshot;
use crate::snapshot::{SnapshotStore, snapshot_name};
use crate::store::recovery::RecoveredState;
use crate::store::state_machine::{SharedMachine, restore_machine};
use crate::write::job::JobQueue;
use crate::{
    Engine, IoWorker, LogStore, Machine, StateMachineStore, StoreConfig, StoreError, StoreHealth,
    StoreMeter, StoreTypes,
};

pub type OpenedStore<C> = (LogStore<C>, StateMachineStore<C>, IoWorker<C>);

/// Opens the store in the key-value `engine`: validates it, cleans up after a crash, and restores
/// `machine`, the application's state machine, from the newest snapshot and the snapshot points
/// after it. openraft then re-applies the later entries up to the stored commit index.
///
/// Blocks for as long as restoring takes. No write is acknowledged until the returned worker runs.
/// Start it before openraft, because applying entries can queue jobs too.
pub fn open<C: StoreTypes, M: Machine<Reply = C::R>>(
    engine: Arc<dyn Engine>,
    machine: Arc<RwLock<M>>,
    config: StoreConfig,
) -> Result<OpenedStore<C>, StoreError> {
    let machine: SharedMachine<C> = machine;
    let recovered = recovery::recover(engine.as_ref(), config.on_damage)?;
    let meter = StoreMeter::default();
    let health = StoreHealth::default();
    let shared = Arc::new(SharedLog {
        sync_latency: Arc::default(),
        engine: Arc::clone(&engine),
        health: health.clone(),
        view: Mutex::new(initial_log_view(&recovered, &config)),
        on_damage: config.on_damage,
        deleting: Mutex::default(),
        scrubbing: parking_lot::RwLock::default(),
    });
    let (sender, receiver) = mpsc::channel(config.queue_capacity.max(1));
    let jobs = JobQueue { sender, health };
    let durable_snapshot = recovered.snapshot_last_log_id();
    let worker = IoWorker::new(receiver, Arc::clone(&shared), durable_snapshot);
    let log = LogStore::new(Arc::clone(&shared), jobs.clone(), meter.clone(), &config);
    let snapshots = SnapshotStore::new(engine, jobs, &config, recovered.snapshot.as_ref());
    if let Some(Snapshot { meta, snapshot }) = snapshots.current() {
        let location = format!("snapshot {}", snapshot_name(&meta));
        restore_machine(&*machine, &meta, &snapshot)?
            .map_err(|error| StoreError::machine(location, error))?;
        // Nothing has been applied yet, so this only records the size of the snapshot.
        meter.record_snapshot(meter.position(), snapshot.total_bytes());
    }
    let mut machine = StateMachineStore::new(machine, shared, snapshots, meter, config.offload);
    machine.restore_points()?;
    Ok((log, machine, worker))
}

fn initial_log_view(recovered: &RecoveredState, config: &StoreConfig) -> LogView {
    let last = recovered.last_log_id();
    let end = last.map_or(0, |last| last.index + 1);
    let purged_end = recovered.purged.map_or(0, |purged| purged.index + 1);
    let mut terms = KnownTerms::default();
    if let Some(last) = last {
        terms.add(last);
    }
    LogView {
        vote: recovered.vote,
        committed: recovered.committed,
        purged: recovered.purged,
        first_index: recovered.log.map_or(purged_end, |(first, _)| first.index),
        last,
        cache: LogCache::new(config.cache_entries, config.cache_bytes, end),
        terms,
        truncations: 0,
        unwritten_points: BTreeMap::new(),
        points: BTreeMap::new(),
        restored_end: 0,
    }
}
