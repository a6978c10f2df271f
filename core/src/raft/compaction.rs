//! Raft log compaction: decides when to take a snapshot and how much of the log to purge.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver as _;
use quorate_raft_store::StoreMeter;
use tokio::sync::watch;

use crate::config::CompactionConfig;
use crate::raft::group::Group;

/// Takes a snapshot when the log has outgrown the previous snapshot, then purges the entries that
/// the new one covers. A short *tail* of them is kept, so that a follower that was briefly offline
/// can catch up without a snapshot.
pub(crate) struct Compactor {
    group: Arc<Group>,
    meter: StoreMeter,
    applied: watch::Receiver<u64>,
    /// Average entry size, as last measured over the log since a snapshot.
    average_entry_bytes: u64,
}

/// Smaller samples give no meaningful average entry size.
const MIN_ENTRIES_FOR_AVERAGE: u64 = 16;

impl Compactor {
    pub(crate) fn new(group: Arc<Group>, meter: StoreMeter, applied: watch::Receiver<u64>) -> Self {
        Self {
            group,
            meter,
            applied,
            average_entry_bytes: 1,
        }
    }

    pub(crate) async fn run(mut self) {
        let stop = self.group.stop.clone();
        let mut metrics = self.group.raft.data_metrics();
        // The index of the latest snapshot for which the log has been purged.
        let mut purged_snapshot = None;
        // The latest snapshot index and the log size when a snapshot was last triggered.
        let mut last_trigger: Option<(Option<u64>, u64)> = None;
        loop {
            self.update_average_entry_bytes();
            let latest_snapshot = metrics.borrow_and_update().snapshot.map(|id| id.index);
            if latest_snapshot > purged_snapshot && self.purge_below(latest_snapshot).await.is_err()
            {
                return;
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
            if !is_building && is_snapshot_due(config, log_bytes, entries, snapshot_bytes) {
                last_trigger = Some((latest_snapshot, log_bytes));
                if self.group.raft.trigger().snapshot().await.is_err() {
                    return;
                }
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = metrics.changed() => if changed.is_err() { return },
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
    use super::*;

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
