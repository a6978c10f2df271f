//! Lets go of what nobody needs.

use std::sync::{Arc, RwLock};

use tokio::sync::watch;

use crate::message_log::machine::{self, ShardMachine};
use crate::raft::group::Group;

/// Has a snapshot taken where the log may be cut, and cuts it there. Runs until the node stops.
pub(crate) async fn run(
    group: Arc<Group>,
    machine: Arc<RwLock<ShardMachine>>,
    mut applied: watch::Receiver<u64>,
) {
    let mut stop = group.watch_stop();
    let mut metrics = group.raft.data_metrics();
    let mut purged = None;
    // The snapshot that was newest when one was last asked for, and where that is to end.
    let mut asked = None;
    loop {
        applied.borrow_and_update();
        let newest = metrics.borrow_and_update().snapshot.map(|id| id.index);
        if let Some(upto) = newest.filter(|_| newest > purged) {
            if group.raft.trigger().purge_log(upto).await.is_err() {
                return;
            }
            purged = newest;
        }
        let cut = machine::read(&machine).cut().get();
        let wish = Some((newest, cut));
        if cut > newest.unwrap_or(0) && asked != wish {
            if group.raft.trigger().snapshot().await.is_err() {
                return;
            }
            asked = wish;
        }
        tokio::select! {
            biased;
            () = stop.stopped() => return,
            changed = metrics.changed() => if changed.is_err() { return },
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}
