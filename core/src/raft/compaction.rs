//! Raft log compaction: decides when to take a snapshot and how much of the log to purge.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver as _;
use quorate_raft_store::StoreMeter;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::CompactionConfig;
use crate::raft::group::Group;

/// Takes a snapshot when the log has outgrown the previous snapshot, or would take too long to
/// replay, then purges the entries that the new one covers. A short *tail* of them is kept, so that
/// a follower that was briefly offline can catch up without a snapshot.
pub(crate) struct Compactor {
    group: Arc<Group>,
    meter: StoreMeter,
    applied: watch::Receiver<u64>,
    /// Average entry size, as last measured over the log since a snapshot.
    average_entry_bytes: u64,
    read_work: ReadWork,
}

/// Returns `ClusterState::work`.
type ReadWork = Box<dyn Fn() -> u64 + Send + Sync>;

/// Bounds the part of a restart that replays the log. The log's size alone does not: a command takes
/// a few dozen bytes there, and as long to apply as a kilobyte of snapshot takes to load.
#[derive(Debug, Default)]
struct ReplayLimit {
    /// The state's work when the last snapshot was triggered.
    snapshot_work: u64,
    building_since: Option<Instant>,
    paused_until: Option<Instant>,
}

/// Less work than this is replayed in about half a second.
const MIN_REPLAY_WORK: u64 = 100_000;
const SNAPSHOT_BYTES_PER_WORK: u64 = 2_048;
/// The pause after a snapshot is this many times its duration. In a storm of connects, the log thus
/// exceeds the limit, rather than the core writing snapshots all the time.
const PAUSE_FACTOR: u32 = 10;

impl ReplayLimit {
    fn record_trigger(&mut self, work: u64, now: Instant) {
        self.snapshot_work = work;
        self.building_since.get_or_insert(now);
    }

    /// Records a snapshot that was built or installed. An installed state counts its work from zero.
    fn record_snapshot(&mut self, work: u64, now: Instant) {
        let building_since = self.building_since.take();
        if work < self.snapshot_work {
            self.snapshot_work = 0;
        } else if let Some(since) = building_since {
            self.paused_until = Some(now + (now - since) * PAUSE_FACTOR);
        }
    }

    /// When to take a snapshot. `None` if none is needed, or one is being built.
    fn due_at(&self, work: u64, snapshot_bytes: u64, now: Instant) -> Option<Instant> {
        let limit = MIN_REPLAY_WORK.max(snapshot_bytes / SNAPSHOT_BYTES_PER_WORK);
        let to_replay = work.saturating_sub(self.snapshot_work);
        let is_needed = to_replay > limit && self.building_since.is_none();
        is_needed.then(|| self.paused_until.unwrap_or(now))
    }
}

/// Smaller samples give no meaningful average entry size.
const MIN_ENTRIES_FOR_AVERAGE: u64 = 16;

impl Compactor {
    pub(crate) fn new(
        group: Arc<Group>,
        meter: StoreMeter,
        applied: watch::Receiver<u64>,
        read_work: ReadWork,
    ) -> Self {
        Self {
            group,
            meter,
            applied,
            average_entry_bytes: 1,
            read_work,
        }
    }

    pub(crate) async fn run(mut self) {
        let stop = self.group.stop.clone();
        let mut metrics = self.group.raft.data_metrics();
        // The index of the latest snapshot for which the log has been purged.
        let mut purged_snapshot = None;
        // The latest snapshot index and the log size when a snapshot was last triggered.
        let mut last_trigger: Option<(Option<u64>, u64)> = None;
        let mut replay_limit = ReplayLimit::default();
        loop {
            self.update_average_entry_bytes();
            let latest_snapshot = metrics.borrow_and_update().snapshot.map(|id| id.index);
            if latest_snapshot > purged_snapshot && self.purge_below(latest_snapshot).await.is_err()
            {
                return;
            }
            let now = Instant::now();
            let work = (self.read_work)();
            if latest_snapshot > purged_snapshot {
                replay_limit.record_snapshot(work, now);
            }
            purged_snapshot = latest_snapshot;
            let log_bytes = self.meter.log_bytes_since_snapshot();
            let config = &self.group.config.compaction;
            let snapshot_bytes = self.meter.snapshot_bytes();
            let entries = self.meter.log_entries_since_snapshot();
            let threshold = config.min_log_bytes.max(snapshot_bytes);
            // openraft ignores the trigger while it is still building an earlier snapshot, so
            // trigger again once the log has grown by another `threshold` bytes.
            let is_building =
                last_trigger.is_some_and(|(snapshot_at_trigger, log_bytes_at_trigger)| {
                    snapshot_at_trigger == latest_snapshot
                        && log_bytes <= log_bytes_at_trigger.saturating_add(threshold)
                });
            let due_at = replay_limit.due_at(work, snapshot_bytes, now);
            let is_due = due_at.is_some_and(|due_at| due_at <= now)
                || is_snapshot_due(config, log_bytes, entries, snapshot_bytes);
            if !is_building && is_due {
                replay_limit.record_trigger(work, now);
                last_trigger = Some((latest_snapshot, log_bytes));
                if self.group.raft.trigger().snapshot().await.is_err() {
                    return;
                }
            }
            // The metrics change several times for each entry, so watch them only for a snapshot.
            let awaits_snapshot = last_trigger.is_some_and(|(before, _)| before == latest_snapshot);
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = tokio::time::sleep_until(due_at.unwrap_or(now)), if due_at > Some(now) => {}
                changed = metrics.changed(), if awaits_snapshot => if changed.is_err() { return },
                changed = self.applied.changed() => if changed.is_err() { return },
            }
        }
    }

    fn update_average_entry_bytes(&mut self) {
        let entries = self.meter.log_entries_since_snapshot();
        if entries >= MIN_ENTRIES_FOR_AVERAGE {
            self.average_entry_bytes = (self.meter.log_bytes_since_snapshot() / entries).max(1);
        }
    }

    /// Purges the log up to the snapshot index minus the tail. Fails if openraft has stopped.
    async fn purge_below(&self, snapshot: Option<u64>) -> Result<(), ()> {
        let config = &self.group.config.compaction;
        let tail = config
            .tail_entries
            .min(config.tail_bytes / self.average_entry_bytes);
        let Some(purge_index) = snapshot.and_then(|index| index.checked_sub(tail)) else {
            return Ok(());
        };
        let trigger = self.group.raft.trigger();
        trigger.purge_log(purge_index).await.map_err(drop)
    }
}

/// Whether the log written since a snapshot of `snapshot_bytes` warrants a new snapshot.
fn is_snapshot_due(
    config: &CompactionConfig,
    bytes: u64,
    entries: u64,
    snapshot_bytes: u64,
) -> bool {
    let exceeds_minimum = bytes > config.min_log_bytes || entries > config.min_log_entries;
    exceeds_minimum && bytes > snapshot_bytes
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn snapshot_that_is_installed_during_a_build_restarts_the_replay_limit() {
        let now = Instant::now();
        let mut limit = ReplayLimit::default();
        limit.record_trigger(200_000, now);
        let now = now + Duration::from_secs(180);
        limit.record_snapshot(0, now);
        assert_eq!(limit.due_at(250_000, 0, now), Some(now));
    }

    #[test]
    fn replay_limit_grows_with_the_state_and_spaces_the_snapshots() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let mut limit = ReplayLimit::default();
        assert_eq!(limit.due_at(100_000, 0, start), None);
        assert_eq!(limit.due_at(200_000, 1 << 30, start), None);
        assert_eq!(limit.due_at(200_000, 0, start), Some(start));
        limit.record_trigger(200_000, start);
        assert_eq!(limit.due_at(400_000, 0, start), None);
        limit.record_snapshot(250_000, start + second);
        assert_eq!(limit.due_at(250_000, 0, start + second), None);
        assert_eq!(
            limit.due_at(400_000, 0, start + second),
            Some(start + 11 * second)
        );
    }

    #[test]
    fn snapshot_is_due_when_log_exceeds_minimum_and_last_snapshot() {
        let config = CompactionConfig {
            min_log_bytes: 1_000,
            min_log_entries: 10,
            ..CompactionConfig::default()
        };
        for (bytes, entries, snapshot_bytes, expected) in [
            (1_000, 10, 0, false),
            (1_001, 1, 0, true),
            (1_001, 1, 1_001, false),
            (500, 11, 499, true),
            (500, 11, 500, false),
        ] {
            let due = is_snapshot_due(&config, bytes, entries, snapshot_bytes);
            assert_eq!(due, expected, "{bytes} bytes in {entries} entries");
        }
    }
}
