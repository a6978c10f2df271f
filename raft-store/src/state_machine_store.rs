use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, RwLock, RwLockWriteGuard};

use bytes::Bytes;
use openraft::storage::RaftStateMachine;
use openraft::{
    EmptyNode, Entry, EntryPayload, LogId, OptionalSend, RaftTypeConfig, Snapshot, SnapshotMeta,
    StorageError, StoredMembership,
};
use quorate_model::mutant::Mutant;

use crate::machine::AnyMachine;
use crate::snapshot_store::SnapshotStore;
use crate::{
    Capture, MachineError, Offload, SnapshotBuilder, SnapshotEncoder, SnapshotFile, StoreConfig,
    StoreError, StoreHealth, StoreMeter, StoreTypes,
};

/// What the log costs on disk beyond the payload, about.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// Drives the machine: applies entries, captures and restores snapshots.
pub struct StateMachineStore<C: StoreTypes> {
    machine: SharedMachine<C>,
    snapshots: Arc<SnapshotStore<C>>,
    applied: Applied,
    /// Where else a snapshot may end, oldest first. The first is where the last one did.
    landmarks: VecDeque<Applied>,
    meter: StoreMeter,
    config: StoreConfig,
    /// The state before the newest entry, for the planted bug.
    outdated: Mutex<Option<Box<dyn SnapshotEncoder>>>,
}

pub(crate) type SharedMachine<C> = Arc<RwLock<dyn AnyMachine<<C as RaftTypeConfig>::R>>>;

/// A copy of the state, and where the log stood then.
pub(crate) type Captured = (Box<dyn SnapshotEncoder>, Applied);

/// Up to where the machine's state reaches.
#[derive(Clone, Debug, Default)]
pub(crate) struct Applied {
    pub(crate) last: Option<LogId<u64>>,
    pub(crate) membership: StoredMembership<u64, EmptyNode>,
}

impl Applied {
    pub(crate) fn from_meta(meta: &SnapshotMeta<u64, EmptyNode>) -> Self {
        Self {
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
        }
    }

    /// Position and content: equal ids are equal snapshots.
    pub(crate) fn snapshot_id(&self, digest: u128) -> String {
        let (term, index) = self
            .last
            .map_or((0, 0), |last| (last.leader_id.term, last.index));
        format!("{term}-{index}-{digest:032x}")
    }
}

impl<C: StoreTypes> StateMachineStore<C> {
    pub(crate) fn new(
        machine: SharedMachine<C>,
        snapshots: Arc<SnapshotStore<C>>,
        applied: Applied,
        meter: StoreMeter,
        config: StoreConfig,
    ) -> Self {
        Self {
            machine,
            snapshots,
            landmarks: VecDeque::from([applied.clone()]),
            applied,
            meter,
            config,
            outdated: Mutex::new(None),
        }
    }

    pub fn health(&self) -> StoreHealth {
        self.snapshots.health().clone()
    }

    fn apply_entry(&mut self, entry: Entry<C>) -> Result<C::R, StoreError> {
        self.keep_outdated()?;
        let index = entry.log_id.index;
        let mut bytes = ENTRY_OVERHEAD_BYTES;
        // Locked per entry, so that readers get their turn in between.
        let mut machine = lock(&*self.machine)?;
        let reply = match entry.payload {
            EntryPayload::Normal(payload) => {
                bytes += payload.0.len() as u64;
                let applied = machine.apply(index, &payload.0);
                applied.map_err(|error| StoreError::machine(format!("entry {index}"), error))?
            }
            EntryPayload::Blank => machine.skip(index),
            EntryPayload::Membership(membership) => {
                let reply = match membership.get_joint_config().as_slice() {
                    [voters] => machine.note_voters(index, voters),
                    _ => machine.skip(index),
                };
                self.applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                reply
            }
        };
        self.applied.last = Some(entry.log_id);
        if machine.is_landmark() {
            self.landmarks.push_back(self.applied.clone());
        }
        drop(machine);
        self.meter.add_applied(bytes);
        Ok(reply)
    }

    async fn install(
        &mut self,
        meta: &SnapshotMeta<u64, EmptyNode>,
        file: &SnapshotFile,
    ) -> Result<(), StoreError> {
        let refused = |detail: String| StoreError::SnapshotRefused {
            snapshot: meta.snapshot_id.clone(),
            detail,
        };
        if !file.verify()? {
            let detail = "its chunks are not what its digest says; it has to be sent again";
            return Err(refused(detail.to_owned()));
        }
        let chunks = file.chunks()?;
        let mut writer = self.snapshots.begin();
        for chunk in &chunks {
            writer.push(chunk).await?;
        }
        // Before the commit: a snapshot that the machine can't read must not
        // become the one that the next start depends on.
        let last = meta.last_log_id.map(|last| last.index);
        self.restore(last, chunks)
            .await?
            .map_err(|error| refused(error.to_string()))?;
        let position = self.meter.position();
        let stored = writer.commit(meta).await?;
        self.meter.snapshot_taken(position, stored.bytes());
        self.applied = Applied::from_meta(meta);
        self.landmarks = VecDeque::from([self.applied.clone()]);
        Ok(())
    }

    async fn restore(
        &self,
        last: Option<u64>,
        chunks: Vec<Bytes>,
    ) -> Result<Result<(), MachineError>, StoreError> {
        match self.config.offload {
            Offload::Inline => restore(&*self.machine, last, &chunks),
            Offload::Blocking => {
                let machine = Arc::clone(&self.machine);
                let restoring =
                    tokio::task::spawn_blocking(move || restore(&*machine, last, &chunks));
                let restored = restoring.await;
                restored.map_err(|error| StoreError::machine("snapshot restoring", error))?
            }
        }
    }

    fn capture(&mut self) -> Result<Captured, StoreError> {
        if self.config.planted.is(Mutant::SnapshotOffByOne)
            && let Some(image) = self.take_outdated()
        {
            return Ok((image, self.applied.clone()));
        }
        let Capture { image, after } = self.machine.read().map_err(|_| broken())?.capture();
        let Some(after) = after else {
            return Ok((image, self.applied.clone()));
        };
        let is_before = |it: &Applied| it.last.is_none_or(|last| last.index < after);
        while self.landmarks.len() > 1 && self.landmarks.front().is_some_and(is_before) {
            self.landmarks.pop_front();
        }
        let landmark = self.landmarks.front().cloned().unwrap_or_default();
        let found = landmark.last.map(|last| last.index);
        assert_eq!(found, Some(after), "a state that is no landmark");
        Ok((image, landmark))
    }

    fn keep_outdated(&mut self) -> Result<(), StoreError> {
        if self.config.planted.is(Mutant::SnapshotOffByOne) {
            let capture = lock(&*self.machine)?.capture();
            self.outdated = Mutex::new(Some(capture.image));
        }
        Ok(())
    }

    fn take_outdated(&self) -> Option<Box<dyn SnapshotEncoder>> {
        self.outdated.lock().ok().and_then(|mut image| image.take())
    }
}

/// An error of the machine is the inner one. Nothing else changes the machine
/// meanwhile: who restores is who applies.
pub(crate) fn restore<R>(
    machine: &RwLock<dyn AnyMachine<R>>,
    last: Option<u64>,
    chunks: &[Bytes],
) -> Result<Result<(), MachineError>, StoreError> {
    let restored = machine.read().map_err(|_| broken())?.restore(last, chunks);
    let state = match restored {
        Ok(state) => state,
        Err(error) => return Ok(Err(error)),
    };
    // Dropped when the lock is free again.
    let _before = lock(machine)?.replace(state);
    Ok(Ok(()))
}

fn lock<M: ?Sized>(machine: &RwLock<M>) -> Result<RwLockWriteGuard<'_, M>, StoreError> {
    machine.write().map_err(|_| broken())
}

fn broken() -> StoreError {
    StoreError::machine(
        "an earlier entry",
        "it panicked there, its state is unknown",
    )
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
    type SnapshotBuilder = SnapshotBuilder<C>;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, EmptyNode>), StorageError<u64>> {
        Ok((self.applied.last, self.applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<C::R>, StorageError<u64>>
    where
        I: IntoIterator<Item = Entry<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut replies = Vec::new();
        for entry in entries {
            let reply = self.apply_entry(entry);
            replies.push(reply.inspect_err(|error| self.snapshots.health().fail(error))?);
        }
        Ok(replies)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<C> {
        SnapshotBuilder::new(
            Arc::clone(&self.snapshots),
            self.capture(),
            self.config.offload,
            self.meter.clone(),
        )
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotFile>, StorageError<u64>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, EmptyNode>,
        snapshot: Box<SnapshotFile>,
    ) -> Result<(), StorageError<u64>> {
        let installed = self.install(meta, &snapshot).await;
        if let Err(error) = &installed {
            self.snapshots.abandon(error).await;
        }
        Ok(installed?)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<C>>, StorageError<u64>> {
        Ok(self.snapshots.current())
    }
}
