//! Implementation of openraft's `RaftSnapshotBuilder`: turns a point-in-time copy of the state
//! machine into a snapshot on disk.

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use openraft::RaftSnapshotBuilder;

use crate::meter::MeterPosition;
use crate::snapshot_store::{SnapshotStore, to_raft_snapshot};
use crate::state_machine_store::CapturedState;
use crate::types::{Snapshot, SnapshotMeta};
use crate::{Offload, SnapshotEncoder, SnapshotFile, StoreError, StoreMeter, StoreTypes};

/// Encodes and stores one captured state while later entries continue to be applied.
pub struct SnapshotBuilder<C: StoreTypes> {
    snapshots: Arc<SnapshotStore<C>>,
    /// An encoder for the copied state, with the last log ID and membership that the state
    /// reflects. If copying failed, this holds the error until `build` can return it. The mutex is
    /// needed only because openraft requires builders to be `Sync`.
    captured: Mutex<Result<CapturedState, StoreError>>,
    /// Whether to encode on the blocking thread pool or in the calling task.
    offload: Offload,
    /// Tracks log and snapshot sizes, from which the node decides when to take the next snapshot.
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
        let already_built = Err(StoreError::machine(
            "snapshot",
            "this builder has already been used",
        ));
        let captured = self.captured.get_mut();
        let captured = captured.unwrap_or_else(PoisonError::into_inner);
        let (mut encoder, applied) = std::mem::replace(captured, already_built)?;
        let mut writer = self.snapshots.begin();
        loop {
            let (returned_encoder, chunk) = next_chunk(encoder, self.offload).await?;
            let Some(chunk) = chunk else { break };
            encoder = returned_encoder;
            writer.push(&chunk).await?;
        }
        let meta = SnapshotMeta {
            last_log_id: applied.last_log_id,
            last_membership: applied.membership,
        };
        // Makes this the current snapshot, unless a newer one was stored in the meantime. `stored`
        // is whichever is then current.
        let stored = writer.commit(&meta).await?;
        self.meter
            .record_snapshot(self.position, stored.total_bytes());
        Ok(to_raft_snapshot(stored))
    }
}

/// Encodes the next chunk of the snapshot, in this task or on the blocking thread pool. Returns the
/// encoder and the chunk, which is `None` once the snapshot is complete.
async fn next_chunk(
    mut encoder: Box<dyn SnapshotEncoder>,
    offload: Offload,
) -> Result<(Box<dyn SnapshotEncoder>, Option<Vec<u8>>), StoreError> {
    match offload {
        Offload::Inline => {
            let chunk = encoder.next_chunk();
            tokio::task::yield_now().await;
            Ok((encoder, chunk))
        }
        Offload::Blocking => {
            let encode = move || {
                let chunk = encoder.next_chunk();
                (encoder, chunk)
            };
            let encoded = tokio::task::spawn_blocking(encode).await;
            encoded.map_err(|error| StoreError::machine("snapshot encoding", error))
        }
    }
}

impl<C: StoreTypes> fmt::Debug for SnapshotBuilder<C> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("SnapshotBuilder")
            .finish_non_exhaustive()
    }
}

impl<C: StoreTypes> RaftSnapshotBuilder<C> for SnapshotBuilder<C> {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let result = self.build().await;
        // Record a failure as the store's fatal error, as well as returning it to openraft.
        Ok(result.inspect_err(|error| self.snapshots.health().fail(error))?)
    }
}
