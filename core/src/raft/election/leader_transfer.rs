//! The receiving side of a leader transfer: campaigns until the old leader has been replaced.
//!
//! openraft 0.9 has no leader transfer, only elections on demand. The first election makes the old
//! leader step down, because it carries a higher term. Followers, however, grant no votes for a
//! while after they last heard from a leader (openraft's *leader lease*). Once those leases have
//! expired, a later election succeeds, or another node with a longer log wins. This takes about as
//! long as the longest lease, which is faster than waiting for an election timeout.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::NodeId;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::raft::group::Group;

const ELECTION_RETRY_INTERVAL: Duration = Duration::from_millis(150);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Handles transfer requests one at a time until the node stops. Each request is the ID of the
/// leader to replace.
pub(crate) async fn run(group: Arc<Group>, mut requests: mpsc::Receiver<NodeId>) {
    let mut stop = group.watch_stop();
    loop {
        let old_leader = tokio::select! {
            biased;
            () = stop.stopped() => return,
            old_leader = requests.recv() => old_leader,
        };
        match old_leader {
            Some(old_leader) => take_leadership_from(&group, old_leader).await,
            // All senders are gone. Wait for shutdown, because a Raft task that exits earlier is
            // treated as a fatal error.
            None => return stop.stopped().await,
        }
    }
}

async fn take_leadership_from(group: &Group, old_leader: NodeId) {
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    while Instant::now() < deadline && !group.is_stopping() {
        let has_new_leader = group.leader().is_some_and(|leader| leader != old_leader);
        if has_new_leader || group.raft.trigger().elect().await.is_err() {
            return;
        }
        tokio::time::sleep(ELECTION_RETRY_INTERVAL).await;
    }
}
