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
    // The size of the applied entries when the current exports first held back a purge.
    let mut held_at_bytes = None;
    let mut purge_point = machine::read(&machine).watch_purge_point();
    loop {
        applied.borrow_and_update();
        let snapshot_index = metrics.borrow_and_update().snapshot.map(|id| id.index);
        let can_purge = snapshot_index > purged_index;
        let mut is_held = false;
        if holds.is_closed() {
            held_at_bytes = None;
        } else if can_purge {
            let total_bytes = machine::read(&machine).total_bytes();
            // Installing a snapshot resets the total.
            let growth = total_bytes.saturating_sub(*held_at_bytes.get_or_insert(total_bytes));
            let max_log_bytes = group.config.sessions().max_log_bytes.bytes();
            let spare_bytes = spare_disk_bytes.load(Ordering::Relaxed);
            is_held = growth < spare_bytes.min(max_log_bytes / 4);
        }
        if let Some(index) = snapshot_index.filter(|_| can_purge && !is_held) {
            // A trigger fails only if openraft has stopped.
            if group.raft.trigger().purge_log(index).await.is_err() {
                return;
            }
            purged_index = snapshot_index;
        }
        let point = purge_point.borrow_and_update().get();
        let request = Some((snapshot_index, point));
        let needs_snapshot = point > snapshot_index.unwrap_or(0);
        if needs_snapshot && last_request != request {
            if group.raft.trigger().snapshot().await.is_err() {
                return;
            }
            last_request = request;
        }
        // `metrics` and `applied` change for each entry, so they are watched only when needed.
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = holds.closed(), if held_at_bytes.is_some() => {}
            changed = purge_point.changed() => if changed.is_err() { return },
            changed = metrics.changed(), if needs_snapshot => if changed.is_err() { return },
            changed = applied.changed(), if is_held => if changed.is_err() { return },
        }
    }
}
