//! The task that verifies all of a core's data. It only reads and marks; see `repair`.

use std::sync::Arc;
use std::time::Duration;

use quorate_raft_store::{FilePosition, ScrubStep, StoreError, StoreScrubber};
use tokio::time::{Instant, sleep, timeout};

use crate::local::identity_store::IdentityStore;
use crate::message_log::Shard;
use crate::message_log::shards::Shards;
use crate::raft::group::Group;
use crate::scrub::status::Scrub;
use crate::state::core::Core;

const BYTES_PER_SECOND: f64 = 8e6;
/// Leaves the disk to the clients that reconnect after a start.
const FIRST_PAUSE: Duration = Duration::from_secs(30);
/// The pause after a pass is this many times its duration, within the following limits.
const PAUSE_FACTOR: u32 = 100;
const MIN_PAUSE: Duration = Duration::from_secs(60);
const MAX_PAUSE: Duration = Duration::from_hours(24);
const REPAIR_WAIT: Duration = Duration::from_secs(15);
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Scrubber {
    pub(crate) scrub: Arc<Scrub>,
    pub(crate) core: Core,
    pub(crate) shards: Arc<Shards>,
    pub(crate) identity: Arc<IdentityStore>,
}

impl Scrubber {
    pub(crate) async fn run(self) {
        let mut pause = FIRST_PAUSE;
        loop {
            let _ = timeout(pause, self.scrub.start.notified()).await;
            self.scrub.status.lock().is_running = true;
            let started = Instant::now();
            let errors = self.pass().await;
            pause = (started.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
            for error in &errors {
                tracing::warn!(%error, "the scrub could not verify or repair a store");
            }
            let now = self.core.entry_time();
            let mut status = self.scrub.status.lock();
            status.is_running = false;
            if errors.iter().all(StoreError::is_damage) {
                status.damaged_files = errors.iter().map(StoreError::to_string).collect();
                status.completed_passes += 1;
                status.completed_at = Some(now);
            } else {
                pause = MIN_PAUSE;
            }
        }
    }

    /// Returns at most one error for each store.
    async fn pass(&self) -> Vec<StoreError> {
        let mut errors = Vec::new();
        match self.identity.repair_file().await {
            Ok(was_damaged) => self.record_repairs(u64::from(was_damaged)),
            Err(error) => errors.push(StoreError::disk(error.operation, error.target, error.cause)),
        }
        errors.extend(self.verify_metadata().await.err());
        // Starting anywhere lets a core that is often restarted get to all its data.
        let mut shards = self.shards.all();
        let first = crate::random_u64() as usize % shards.len().max(1);
        shards.rotate_left(first);
        for shard in shards {
            errors.extend(self.verify_shard(&shard).await.err());
            let _ = timeout(REPAIR_WAIT, self.await_repairs(&shard)).await;
        }
        // A shard may have moved away.
        errors.retain(|error| *error != StoreError::Stopped);
        errors
    }

    /// Waits until all marks are repaired or reported, so that the status after a pass shows them.
    async fn await_repairs(&self, shard: &Shard) {
        let is_settled = || {
            let status = self.scrub.status.lock();
            let reported = status
                .unrepaired
                .get(&shard.number)
                .map_or(0, |found| found.entries.len());
            let damage = shard.replica.store_health.damage();
            damage.entries.len() == reported && damage.points.is_empty() && !damage.snapshot
        };
        while !is_settled() {
            sleep(REPAIR_POLL_INTERVAL).await;
        }
    }

    /// sled's files have checksums that cover the log.
    async fn verify_metadata(&self) -> Result<(), StoreError> {
        let replica = self.core.replica();
        let store = || replica.scrubber();
        self.verify_snapshot(store, replica.group()).await?;
        self.repeat(store, FilePosition::default(), StoreScrubber::verify_files)
            .await
    }

    async fn verify_shard(&self, shard: &Shard) -> Result<(), StoreError> {
        let store = || shard.replica.scrubber();
        let indexes = store()?.indexes();
        let origin = indexes.start + crate::random_u64() % (indexes.end - indexes.start + 1);
        for (start, end) in [(origin, indexes.end), (indexes.start, origin)] {
            self.repeat(store, start, move |store, from| {
                store.verify_entries(from..end)
            })
            .await?;
            self.repeat(store, start, move |store, from| {
                store.verify_points(from..end)
            })
            .await?;
        }
        self.verify_snapshot(store, shard.replica.group()).await?;
        self.repeat(store, FilePosition::default(), StoreScrubber::verify_files)
            .await
    }

    /// Holds no store while it pauses, which would keep its files open.
    async fn repeat<P: Send + 'static, V>(
        &self,
        store: impl Fn() -> Result<StoreScrubber, StoreError>,
        start: P,
        verify: V,
    ) -> Result<(), StoreError>
    where
        V: Fn(&StoreScrubber, P) -> Result<ScrubStep<P>, StoreError> + Copy + Send + 'static,
    {
        let mut next = Some(start);
        while let Some(from) = next {
            let step = store()?.run(move |store| verify(store, from)).await?;
            next = step.next;
            self.record_repairs(step.repaired);
            self.pace(step.bytes).await;
        }
        Ok(())
    }

    async fn verify_snapshot(
        &self,
        store: impl Fn() -> Result<StoreScrubber, StoreError>,
        group: &Group,
    ) -> Result<(), StoreError> {
        let Ok(Some(current)) = group.raft.get_snapshot().await else {
            return Ok(());
        };
        let reload = move |_: &StoreScrubber| {
            current.snapshot.reload();
            Ok(current.snapshot)
        };
        let file = store()?.run(reload).await?;
        for index in 0..file.chunk_count() {
            match file.read_chunk(index).await {
                Ok(chunk) => self.pace(chunk.len()).await,
                // The read has marked the snapshot, and its replica builds another.
                Err(error) if error.is_damage() => {
                    self.record_repairs(1);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn record_repairs(&self, count: u64) {
        if count > 0 {
            tracing::warn!(count, "rewriting damaged files or records; check the disk");
            self.scrub.record_repairs(count, self.core.entry_time());
        }
    }

    async fn pace(&self, bytes: usize) {
        self.scrub.status.lock().verified_bytes += bytes as u64;
        sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)).await;
    }
}
