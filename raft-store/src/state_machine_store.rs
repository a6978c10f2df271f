//! Implementation of openraft's `RaftStateMachine` on top of an in-memory
//! [`Machine`](crate::Machine), the application's state machine: applies committed entries, and
//! captures and installs snapshots.
//!
//! A *capture* is a cheap point-in-time copy of the state, which is encoded into a snapshot later.
//! Two machines are used in production:
//!
//! - The machine for the cluster's metadata captures its newest state.
//! - The machine that stores MQTT messages for persistent sessions leaves them in the Raft log.
//!   Entries that a snapshot covers may be purged, so its snapshots must end before the oldest
//!   message that is still needed. It keeps a copy of its state after certain entries, the
//!   *snapshot points*, and captures one of those earlier states.
//!
//! A failure to apply an entry or install a snapshot is fatal: it is recorded in `StoreHealth`, and
//! the node then stops.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::{Arc, RwLock, RwLockWriteGuard};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftTypeConfig};

use crate::machine::DynMachine;
use crate::snapshot_store::{SnapshotStore, snapshot_name};
use crate::types::{Entry, EntryPayload, LogId, Snapshot, SnapshotMeta, StoredMembership};
use crate::{
    Capture, MachineError, Offload, SnapshotBuilder, SnapshotEncoder, SnapshotFile, StoreConfig,
    StoreError, StoreHealth, StoreMeter, StoreTypes,
};

/// Approximate on-disk size of a log entry, excluding its payload.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// The state machine storage handed to openraft.
pub struct StateMachineStore<C: StoreTypes> {
    machine: SharedMachine<C>,
    /// The snapshots on disk.
    snapshots: Arc<SnapshotStore<C>>,
    /// How far `machine` has applied the log.
    applied: AppliedState,
    /// The value of `applied` at each snapshot point that the machine may still capture, oldest
    /// first. The machine reports only an index, but a snapshot also needs the term and membership.
    snapshot_points: VecDeque<AppliedState>,
    /// Tracks the sizes of the log and the snapshot, which decide when the next snapshot is due.
    meter: StoreMeter,
    config: StoreConfig,
}

pub(crate) type SharedMachine<C> = Arc<RwLock<dyn DynMachine<<C as RaftTypeConfig>::R>>>;

/// A point-in-time copy of the state, and the last log entry and membership that it reflects.
pub(crate) type CapturedState = (Box<dyn SnapshotEncoder>, AppliedState);

/// The last log entry and the membership that a state reflects.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppliedState {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) membership: StoredMembership,
}

impl AppliedState {
    pub(crate) fn from_meta(meta: &SnapshotMeta) -> Self {
        Self {
            last_log_id: meta.last_log_id,
            membership: meta.last_membership.clone(),
        }
    }
}

impl<C: StoreTypes> StateMachineStore<C> {
    pub(crate) fn new(
        machine: SharedMachine<C>,
        snapshots: Arc<SnapshotStore<C>>,
        applied: AppliedState,
        meter: StoreMeter,
        config: StoreConfig,
    ) -> Self {
        Self {
            machine,
            snapshots,
            snapshot_points: VecDeque::from([applied.clone()]),
            applied,
            meter,
            config,
        }
    }

    pub fn health(&self) -> StoreHealth {
        self.snapshots.health().clone()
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
            // `skip` advances the machine past an entry without changing its state.
            EntryPayload::Blank => machine.skip(index),
            EntryPayload::Membership(membership) => {
                // The machine sees only final voter sets, not the joint ones in between.
                let reply = match membership.get_joint_config().as_slice() {
                    [voters] => machine.apply_voters(index, voters),
                    _ => machine.skip(index),
                };
                self.applied.membership = StoredMembership::new(Some(entry.log_id), membership);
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

    /// Verifies a snapshot received from the leader, stores it, and replaces the machine's state
    /// with it. Snapshots are transferred and stored in pieces, called chunks.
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
        // The snapshot covers everything applied so far, so the meter's count of log since the last
        // snapshot restarts from zero. `position` is its running total of entries and bytes.
        let position = self.meter.position();
        let stored = writer.commit(meta).await?;
        self.meter.record_snapshot(position, stored.total_bytes());
        self.applied = AppliedState::from_meta(meta);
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
        // Production restores on the blocking pool. The simulator restores inline, because a second
        // thread would break its determinism.
        match self.config.offload {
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

    /// Captures the state for a snapshot, with the last log ID and membership that it reflects.
    fn capture(&mut self) -> Result<CapturedState, StoreError> {
        let Capture {
            encoder,
            last_index,
        } = self.machine.read().map_err(|_| poisoned_error())?.capture();
        // `None` means that the capture is of the newest applied entry.
        let Some(last_index) = last_index else {
            return Ok((encoder, self.applied.clone()));
        };
        // Otherwise it is of an earlier snapshot point. Find that point and forget the older ones.
        let is_before =
            |point: &AppliedState| point.last_log_id.is_none_or(|last| last.index < last_index);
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

/// The error for a poisoned lock on the machine. It is displayed as "the state machine failed at an
/// earlier entry: it panicked, so its state is unknown".
fn poisoned_error() -> StoreError {
    StoreError::machine("an earlier entry", "it panicked, so its state is unknown")
}

impl<C: StoreTypes> fmt::Debug for StateMachineStore<C> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("StateMachineStore")
            .field("applied", &self.applied)
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl<C: StoreTypes> RaftStateMachine<C> for StateMachineStore<C> {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder<C>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied.last_log_id, self.applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let reply = self.apply_entry(entry);
            let reply = reply.inspect_err(|error| self.snapshots.health().fail(error))?;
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
            self.config.offload,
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
