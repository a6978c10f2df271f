//! Reclaims disk space on each replica of a shard. Its Raft log holds the messages, so it may be
//! purged only up to the *purge point*, before which no message is needed any more.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::watch;

use crate::message_log::machine::{self, ShardMachine};
use crate::raft::group::Group;

/// Triggers a snapshot whenever the purge point advances, then purges the log up to that snapshot.
///
/// Purging waits while `holds` has receivers, which are exports. An export that is so slow that the
/// shard grows by a quarter of `sessions.max_log_bytes`, or by more than `spare_disk_bytes`, is
/// overridden, and may fail.
pub(crate) async fn run(
    group: Arc<Group>,
    machine: Arc<RwLock<ShardMachine>>,
    mut applied: watch::Receiver<u64>,
    holds: watch::Sender<()>,
    spare_disk_bytes: Arc<AtomicU64>,
) {
    let stop = group.stop.clone();
    let mut metrics = group.raft.data_metrics();
    let mut purged_index = None;
    // The snapshot index and purge point when a snapshot was last requested, to avoid repeating the
    // request.
    let mut last_request = None;
    // The size of the applied entries when the log was last free to be purged.
    let mut released_at_bytes = 0;
    loop {
        applied.borrow_and_update();
        let snapshot_index = metrics.borrow_and_update().snapshot.map(|id| id.index);
        let total_bytes = machine::read(&machine).total_bytes();
        let max_growth = || {
            let max_log_bytes = group.config.sessions().max_log_bytes.bytes();
            spare_disk_bytes
                .load(Ordering::Relaxed)
                .min(max_log_bytes / 4)
        };
        let is_held =
            !holds.is_closed() && total_bytes.saturating_sub(released_at_bytes) < max_growth();
        if holds.is_closed() {
            released_at_bytes = total_bytes;
        }
        if let Some(index) = snapshot_index.filter(|_| snapshot_index > purged_index && !is_held) {
            // A trigger fails only if openraft has stopped.
            if group.raft.trigger().purge_log(index).await.is_err() {
                return;
            }
            purged_index = snapshot_index;
        }
        let purge_point = machine::read(&machine).purge_point().get();
        let request = Some((snapshot_index, purge_point));
        if purge_point > snapshot_index.unwrap_or(0) && last_request != request {
            if group.raft.trigger().snapshot().await.is_err() {
                return;
            }
            last_request = request;
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = holds.closed(), if is_held => {}
            changed = metrics.changed() => if changed.is_err() { return },
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}
