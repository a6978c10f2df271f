//! Implementation of openraft's `RaftSnapshotBuilder`: turns a point-in-time copy of the state
//! machine into a snapshot on disk.

use std::io;
use std::sync::Arc;

use openraft::RaftSnapshotBuilder;
use parking_lot::Mutex;

use crate::format::types::SnapshotMeta;
use crate::snapshot::SnapshotStore;
use crate::snapshot::file::Snapshot;
use crate::snapshot::meter::MeterPosition;
use crate::{Offload, SnapshotEncoder, SnapshotFile, StoreError, StoreMeter, StoreTypes};

/// A point-in-time copy of the state, and the last log entry and membership that it reflects.
pub(crate) type CapturedState = (Box<dyn SnapshotEncoder>, SnapshotMeta);

/// Encodes and stores one captured state while later entries continue to be applied.
pub struct SnapshotBuilder<C: StoreTypes> {
    snapshots: Arc<SnapshotStore<C>>,
    /// If capturing failed, this holds the error until `build` can return it. The mutex is needed
    /// only because openraft requires builders to be `Sync`.
    captured: Mutex<Result<CapturedState, StoreError>>,
    offload: Offload,
    meter: StoreMeter,
    /// The meter's count of applied log entries and bytes when the state was captured.
    position: MeterPosition,
}

impl<C: StoreTypes> SnapshotBuilder<C> {
    pub(crate) fn new(
        snapshots: Arc<SnapshotStore<C>>,
        captured: Result<CapturedState, StoreError>,
        offload: Offload,
        meter: StoreMeter,
    ) -> Self {
        let position = meter.position();
        Self {
            snapshots,
            captured: Mutex::new(captured),
            offload,
            meter,
            position,
        }
    }

    async fn build(&mut self) -> Result<Snapshot, StoreError> {
        let already_built = StoreError::machine("snapshot", "this builder has already been used");
        let (mut encoder, meta) = std::mem::replace(self.captured.get_mut(), Err(already_built))?;
        let mut writer = self.snapshots.begin();
        loop {
            let encode = move || Ok((encoder.next_chunk(), encoder));
            let (chunk, returned_encoder) = self.offload.run(encode).await?;
            let Some(chunk) = chunk else { break };
            encoder = returned_encoder;
            writer.push(&chunk).await?;
            // With `Offload::Inline`, nothing above may have yielded.
            tokio::task::yield_now().await;
        }
        let file = writer.finish().await?;
        let current = self.snapshots.commit(&meta, file).await?;
        self.meter
            .record_snapshot(self.position, current.snapshot.total_bytes());
        Ok(current)
    }
}

impl<C: StoreTypes> RaftSnapshotBuilder<C> for SnapshotBuilder<C> {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let result = self.build().await;
        Ok(result.inspect_err(|error| self.snapshots.jobs.health.fail(error))?)
    }
}
