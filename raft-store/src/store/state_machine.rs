//! Implementation of openraft's `RaftStateMachine` on top of a [`Machine`](crate::Machine): applies
//! committed entries, and captures and installs snapshots. Any failure is fatal to the node.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, RwLock, RwLockWriteGuard};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftTypeConfig};

use crate::format::types::{Entry, EntryPayload, LogId, SnapshotMeta, StoredMembership};
use crate::machine::DynMachine;
use crate::snapshot::builder::CapturedState;
use crate::snapshot::file::Snapshot;
use crate::snapshot::{SnapshotStore, snapshot_name};
use crate::{
    MachineError, Offload, SnapshotBuilder, SnapshotFile, StoreError, StoreMeter, StoreTypes,
};

/// Approximate on-disk size of a log entry, excluding its payload.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

pub struct StateMachineStore<C: StoreTypes> {
    machine: SharedMachine<C>,
    snapshots: Arc<SnapshotStore<C>>,
    /// How far `machine` has applied the log.
    applied: SnapshotMeta,
    /// The value of `applied` at each snapshot point that the machine may still capture, oldest
    /// first. The machine reports only an index, but a snapshot also needs the term and membership.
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
        snapshots: SnapshotStore<C>,
        meter: StoreMeter,
        offload: Offload,
    ) -> Self {
        let current = snapshots.current();
        let applied = current.map(|current| current.meta).unwrap_or_default();
        Self {
            machine,
            snapshots: Arc::new(snapshots),
            snapshot_points: VecDeque::from([applied.clone()]),
            applied,
            meter,
            offload,
        }
    }

    fn apply_entry(&mut self, entry: Entry) -> Result<C::R, StoreError> {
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
        if machine.is_snapshot_point() {
            self.snapshot_points.push_back(self.applied.clone());
        }
        drop(machine);
        self.meter.record_applied(bytes);
        Ok(reply)
    }

    /// Verifies a snapshot received from the leader, stores it, and restores the machine from it.
    async fn install(
        &mut self,
        meta: &SnapshotMeta,
        file: &SnapshotFile,
    ) -> Result<(), StoreError> {
        let rejected = |detail: String| StoreError::SnapshotRejected {
            snapshot: snapshot_name(meta),
            detail,
        };
        // A damaged snapshot is fatal too. The leader can send it again once this node restarts.
        if !file.verify()? {
            let detail = "its chunks do not match its digest; it must be sent again";
            return Err(rejected(detail.to_owned()));
        }
        let chunks = file.chunks()?;
        let mut writer = self.snapshots.begin();
        for chunk in &chunks {
            writer.push(chunk).await?;
        }
        // `writer.commit` makes this the current snapshot on disk. Restore the machine first: the
        // next startup must not depend on a snapshot that the machine cannot decode.
        let last_index = meta.last_log_id.map(|log_id| log_id.index);
        self.restore(last_index, chunks)
            .await?
            .map_err(|error| rejected(error.to_string()))?;
        // The snapshot covers everything applied so far.
        let position = self.meter.position();
        let stored = writer.commit(meta).await?;
        self.meter
            .record_snapshot(position, stored.record.total_bytes);
        self.applied = meta.clone();
        self.snapshot_points = VecDeque::from([self.applied.clone()]);
        Ok(())
    }

    /// Replaces the machine's state with the snapshot. The inner error means that the machine
    /// rejected it.
    async fn restore(
        &self,
        last_index: Option<u64>,
        chunks: Vec<Bytes>,
    ) -> Result<Result<(), MachineError>, StoreError> {
        match self.offload {
            Offload::Inline => restore_machine(&*self.machine, last_index, &chunks),
            Offload::Blocking => {
                let machine = Arc::clone(&self.machine);
                let task = tokio::task::spawn_blocking(move || {
                    restore_machine(&*machine, last_index, &chunks)
                });
                let restored = task.await;
                restored.map_err(|error| StoreError::machine("snapshot restore", error))?
            }
        }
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

/// Decodes a snapshot under the read lock, then swaps it in under the write lock. The machine
/// cannot change in between, because the same task restores snapshots and applies entries.
///
/// The inner error means that the machine rejected the snapshot.
pub(crate) fn restore_machine<R>(
    machine: &RwLock<dyn DynMachine<R>>,
    last_index: Option<u64>,
    chunks: &[Bytes],
) -> Result<Result<(), MachineError>, StoreError> {
    let restored = machine
        .read()
        .map_err(|_| poisoned_error())?
        .restore(last_index, chunks);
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
            let reply = self.apply_entry(entry);
            let reply = reply.inspect_err(|error| self.snapshots.jobs.health.fail(error))?;
            if let Some(responder) = responder {
                responder.send(reply);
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
