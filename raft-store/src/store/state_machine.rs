//! Implementation of openraft's `RaftStateMachine` on top of a [`Machine`](crate::Machine): applies
//! committed entries, and captures and installs snapshots. Any failure is fatal to the node.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, RwLock, RwLockWriteGuard};

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftTypeConfig};

use crate::format::points::{self, Point, point_name};
use crate::format::types::{Entry, EntryPayload, LogId, SnapshotMeta, StoredMembership};
use crate::log::SharedLog;
use crate::machine::DynMachine;
use crate::snapshot::builder::CapturedState;
use crate::snapshot::file::Snapshot;
use crate::snapshot::{SnapshotStore, snapshot_name};
use crate::store::recovery;
use crate::write::job::Job;
use crate::{
    DamagePolicy, MachineError, Offload, PointRecord, SnapshotBuilder, SnapshotFile, StoreError,
    StoreMeter, StoreTypes,
};

/// Approximate on-disk size of a log entry, excluding its payload.
const ENTRY_OVERHEAD_BYTES: u64 = 64;
/// Other tasks may run after each entry above this size, so that a series of them delays no
/// heartbeat.
const LARGE_ENTRY_BYTES: usize = 8 * 1024;

pub struct StateMachineStore<C: StoreTypes> {
    machine: SharedMachine<C>,
    log: Arc<SharedLog>,
    snapshots: Arc<SnapshotStore<C>>,
    /// How far `machine` has applied the log.
    applied: SnapshotMeta,
    /// The value of `applied` at each snapshot point that the machine may still capture, oldest
    /// first. The machine reports only an index, but a snapshot also needs the term and membership.
    /// Never empty: the snapshot, or else the initial state, counts as a point.
    snapshot_points: VecDeque<SnapshotMeta>,
    meter: StoreMeter,
    offload: Offload,
}

/// Unlike the store's other locks, this one is poisoned by a panic: the store must not apply to or
/// snapshot a half-updated state.
pub(crate) type SharedMachine<C> = Arc<RwLock<dyn DynMachine<<C as RaftTypeConfig>::R>>>;

impl<C: StoreTypes> StateMachineStore<C> {
    pub(crate) fn new(
        machine: SharedMachine<C>,
        log: Arc<SharedLog>,
        snapshots: SnapshotStore<C>,
        meter: StoreMeter,
        offload: Offload,
    ) -> Self {
        let current = snapshots.current();
        let applied = current.map(|current| current.meta).unwrap_or_default();
        Self {
            machine,
            log,
            snapshots: Arc::new(snapshots),
            snapshot_points: VecDeque::from([applied.clone()]),
            applied,
            meter,
            offload,
        }
    }

    /// Where a snapshot from the leader is written before it is installed.
    pub fn snapshots(&self) -> Arc<SnapshotStore<C>> {
        Arc::clone(&self.snapshots)
    }

    /// Advances the machine from the snapshot along the unbroken chain of stored points after it,
    /// and deletes the points beyond that chain. Called once, at startup. Blocks.
    pub(crate) fn restore_points(&mut self) -> Result<(), StoreError> {
        let engine = self.log.engine.as_ref();
        let log_end = self.log.view.lock().end_index();
        let mut previous = self.applied.last_log_id.map(|last| last.index);
        let mut chain_end = previous.map_or(0, |previous| previous + 1);
        // A damaged summary breaks the chain, and the entries after it are applied again.
        let read_summary = |index| match points::read_summary(engine, index) {
            Err(error) if error.is_damage() && self.log.on_damage == DamagePolicy::Mark => Ok(None),
            read => read,
        };
        while let Some(index) = points::next_index(engine, chain_end)?
            && index < log_end
            && let Some(record) = read_summary(index)?
            && record.previous == previous
        {
            let result = write_lock(&*self.machine)?.restore_snapshot_point(index, &record.summary);
            result.map_err(|error| StoreError::machine(point_name(index), error))?;
            self.applied = record.meta();
            self.snapshot_points.push_back(self.applied.clone());
            // The entry was applied, so it is committed, even if the stored commit index lags.
            let mut view = self.log.view.lock();
            view.committed = view.committed.max(self.applied.last_log_id);
            view.points.insert(index, (self.applied.clone(), previous));
            previous = Some(index);
            chain_end = index + 1;
        }
        self.log.view.lock().restored_end = chain_end;
        recovery::remove_points_since(engine, chain_end)
    }

    /// Returns the reply, and the snapshot point that the caller must queue for writing, if any.
    fn apply_entry(&mut self, entry: Entry) -> Result<(C::R, Option<Arc<Point>>), StoreError> {
        let index = entry.log_id.index;
        let mut bytes = ENTRY_OVERHEAD_BYTES;
        // Lock once per entry, so that readers can run between entries.
        let mut machine = write_lock(&*self.machine)?;
        let reply = match entry.payload {
            EntryPayload::Normal(payload) => {
                bytes += payload.0.len() as u64;
                let result = machine.apply(index, &payload.0);
                result.map_err(|error| StoreError::machine(format!("entry {index}"), error))?
            }
            EntryPayload::Blank => machine.skip(index),
            EntryPayload::Membership(membership) => {
                // The machine sees only final voter sets, not the joint ones in between.
                let reply = match membership.get_joint_config().as_slice() {
                    [voters] => machine.apply_voters(index, voters),
                    _ => machine.skip(index),
                };
                self.applied.last_membership =
                    StoredMembership::new(Some(entry.log_id), membership);
                reply
            }
        };
        self.applied.last_log_id = Some(entry.log_id);
        // Whoever sees the point in the machine must be able to read its attachments, so it is
        // staged before the lock is released.
        let record = machine.take_snapshot_point();
        let point = record.map(|record| self.stage_point(index, record));
        drop(machine);
        if point.is_some() {
            self.snapshot_points.push_back(self.applied.clone());
        }
        self.meter.record_applied(bytes);
        Ok((reply, point))
    }

    /// Makes the point at the newest applied entry, `index`, visible to readers of the log.
    fn stage_point(&self, index: u64, record: PointRecord) -> Arc<Point> {
        let previous = self
            .snapshot_points
            .back()
            .and_then(|point| point.last_log_id);
        let point = Arc::new(Point {
            index,
            meta: self.applied.clone(),
            previous: previous.map(|previous| previous.index),
            record,
        });
        let mut view = self.log.view.lock();
        view.points
            .insert(index, (point.meta.clone(), point.previous));
        view.unwritten_points.insert(index, Arc::clone(&point));
        point
    }

    /// Restores the machine from a snapshot received from the leader, and commits that snapshot.
    async fn install(
        &mut self,
        meta: &SnapshotMeta,
        file: &SnapshotFile,
    ) -> Result<(), StoreError> {
        let stored = self.snapshots.import(file).await?;
        // Restore the machine before committing: the next startup must not depend on a snapshot
        // that the machine cannot decode.
        let machine = Arc::clone(&self.machine);
        let owned_meta = meta.clone();
        let file = file.clone();
        let restore = move || restore_machine(&*machine, &owned_meta, &file);
        let restored = self.offload.run(restore).await?;
        restored.map_err(|error| StoreError::SnapshotRejected {
            snapshot: snapshot_name(meta),
            detail: error.detail,
        })?;
        // The snapshot covers everything applied so far.
        let position = self.meter.position();
        let current = self.snapshots.commit(meta, stored).await?;
        self.meter
            .record_snapshot(position, current.snapshot.total_bytes());
        self.applied = meta.clone();
        self.snapshot_points = VecDeque::from([self.applied.clone()]);
        Ok(())
    }

    fn capture(&mut self) -> Result<CapturedState, StoreError> {
        let capture = self.machine.read().map_err(|_| poisoned_error())?.capture();
        let encoder = capture.encoder;
        // `None` means that the capture is of the newest applied entry.
        let Some(last_index) = capture.last_index else {
            return Ok((encoder, self.applied.clone()));
        };
        // Otherwise it is of an earlier snapshot point. Find that point and forget the older ones.
        let is_before =
            |point: &SnapshotMeta| point.last_log_id.is_none_or(|last| last.index < last_index);
        while self.snapshot_points.len() > 1 && self.snapshot_points.front().is_some_and(is_before)
        {
            self.snapshot_points.pop_front();
        }
        let snapshot_point = self.snapshot_points.front().cloned().unwrap_or_default();
        let point_index = snapshot_point.last_log_id.map(|last| last.index);
        assert_eq!(
            point_index,
            Some(last_index),
            "the captured state is not at a snapshot point"
        );
        Ok((encoder, snapshot_point))
    }
}

impl<C: StoreTypes> Drop for StateMachineStore<C> {
    /// Queues a last snapshot point if the store was closed in good order.
    fn drop(&mut self) {
        let health = &self.log.health;
        if health.is_closed()
            && health.error().is_none()
            && let Some(last) = self.applied.last_log_id
            && let Ok(mut machine) = self.machine.write()
            && let Some(record) = machine.take_final_point(last.index)
        {
            let point = self.stage_point(last.index, record);
            // Without the point, its entries are applied again.
            let _ = self.snapshots.jobs.sender.try_send(Job::WritePoint(point));
        }
    }
}

/// Decodes a snapshot without holding the lock, then swaps it in. The machine cannot change in
/// between, because the same task restores snapshots and applies entries.
///
/// The inner error means that the machine rejected the snapshot.
pub(crate) fn restore_machine<R>(
    machine: &RwLock<dyn DynMachine<R>>,
    meta: &SnapshotMeta,
    file: &SnapshotFile,
) -> Result<Result<(), MachineError>, StoreError> {
    let last_index = meta.last_log_id.map(|log_id| log_id.index);
    let decode = machine.read().map_err(|_| poisoned_error())?.decoder();
    let restored = file.stream(|chunks| decode(last_index, chunks))?;
    let state = match restored {
        Ok(state) => state,
        Err(error) => return Ok(Err(error)),
    };
    // Dropping the old state can be slow, so keep it in a variable until the lock is released.
    let _previous = write_lock(machine)?.replace(state);
    Ok(Ok(()))
}

fn write_lock<M: ?Sized>(machine: &RwLock<M>) -> Result<RwLockWriteGuard<'_, M>, StoreError> {
    machine.write().map_err(|_| poisoned_error())
}

fn poisoned_error() -> StoreError {
    StoreError::machine("an earlier entry", "it panicked, so its state is unknown")
}

impl<C: StoreTypes> RaftStateMachine<C> for StateMachineStore<C> {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder<C>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.applied.clone();
        Ok((applied.last_log_id, applied.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let is_large = match &entry.payload {
                EntryPayload::Normal(payload) => payload.0.len() > LARGE_ENTRY_BYTES,
                _ => false,
            };
            let result = self.apply_entry(entry);
            let (reply, point) =
                result.inspect_err(|error| self.snapshots.jobs.health.fail(error))?;
            if let Some(responder) = responder {
                responder.send(reply);
            }
            if let Some(point) = point {
                self.snapshots.jobs.send(Job::WritePoint(point)).await?;
            }
            if is_large {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<C> {
        SnapshotBuilder::new(
            Arc::clone(&self.snapshots),
            self.capture(),
            self.offload,
            self.meter.clone(),
        )
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        let result = self.install(meta, &snapshot).await;
        if let Err(error) = &result {
            // openraft may already have appended entries that follow this snapshot. The store holds
            // those writes back until the snapshot is durable, which now will never happen. `abort`
            // fails them and records the fatal error.
            self.snapshots.abort(error).await;
        }
        Ok(result?)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshots.current())
    }
}
