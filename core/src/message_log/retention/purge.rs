//! Reclaims disk space on each replica of a shard. Its Raft log holds the messages, so it may be
//! purged only up to the *purge point*, before which no message is needed any more.

use std::sync::{Arc, RwLock};

use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::watch;

use crate::message_log::machine::{self, ShardMachine};
use crate::raft::group::Group;

/// Triggers a snapshot whenever the purge point advances, then purges the log up to that snapshot.
pub(crate) async fn run(
    group: Arc<Group>,
    machine: Arc<RwLock<ShardMachine>>,
    mut applied: watch::Receiver<u64>,
) {
    let stop = group.stop.clone();
    let mut metrics = group.raft.data_metrics();
    let mut purged_index = None;
    // The snapshot index and purge point when a snapshot was last requested, to avoid repeating the
    // request.
    let mut last_request = None;
    loop {
        applied.borrow_and_update();
        let snapshot_index = metrics.borrow_and_update().snapshot.map(|id| id.index);
        if let Some(index) = snapshot_index.filter(|_| snapshot_index > purged_index) {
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
            changed = metrics.changed() => if changed.is_err() { return },
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}
