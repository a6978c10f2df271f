//! A leader that leaves hands its lead over, rather than let the others notice.
//!
//! openraft 0.9 transfers no leadership. What it has is a candidacy on demand:
//! the first one makes the old leader step down, since its successor's term is
//! greater; then the leases of the others run out, and a later one wins, or that
//! of another core which has more entries. That takes about as long as the longest
//! lease, less than a silent leader would.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::NodeId;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::raft::group::Group;

const BETWEEN: Duration = Duration::from_millis(150);
const GIVE_UP: Duration = Duration::from_secs(3);

/// Serves requests to take over, one at a time, until the node stops.
pub(crate) async fn run(group: Arc<Group>, mut asked: mpsc::Receiver<NodeId>) {
    let mut stop = group.watch_stop();
    loop {
        let from = tokio::select! {
            biased;
            () = stop.stopped() => return,
            from = asked.recv() => from,
        };
        match from {
            Some(from) => take_over(&group, from).await,
            // Nobody is left who could ask; the node stops soon.
            None => return stop.stopped().await,
        }
    }
}

async fn take_over(group: &Group, from: NodeId) {
    let until = Instant::now() + GIVE_UP;
    while Instant::now() < until && !group.is_stopping() {
        let is_decided = group.leader().is_some_and(|leader| leader != from);
        if is_decided || group.raft.trigger().elect().await.is_err() {
            return;
        }
        tokio::time::sleep(BETWEEN).await;
    }
}
