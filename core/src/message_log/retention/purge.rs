//! Reclaims disk space on each replica of a message log shard by purging its Raft log up to the
//! *purge point*, before which all messages have been trimmed (are no longer needed).

use std::sync::{Arc, RwLock};

use tokio::sync::watch;

use crate::message_log::machine::{self, ShardMachine};
use crate::raft::group::Group;

/// Triggers a snapshot whenever the purge point advances, then purges the log up to that snapshot.
/// Runs until the node stops.
pub(crate) async fn run(
    group: Arc<Group>,
    machine: Arc<RwLock<ShardMachine>>,
    mut applied: watch::Receiver<u64>,
) {
    let mut stop = group.watch_stop();
    let mut metrics = group.raft.data_metrics();
    let mut purged = None;
    // The snapshot index and purge point when a snapshot was last requested, to avoid repeating the
    // request.
    let mut last_request = None;
    loop {
        applied.borrow_and_update();
        let snapshot_index = metrics.borrow_and_update().snapshot.map(|id| id.index);
        if let Some(index) = snapshot_index.filter(|_| snapshot_index > purged) {
            if group.raft.trigger().purge_log(index).await.is_err() {
                return;
            }
            purged = snapshot_index;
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
            () = stop.stopped() => return,
            changed = metrics.changed() => if changed.is_err() { return },
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}
