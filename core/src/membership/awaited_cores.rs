//! Ends the wait of a newly formed cluster for its `cluster.bootstrap_expect` cores.
//!
//! A cluster starts with its founder as the only voter. Its nodes serve no clients until the
//! expected cores vote in every Raft group, because one disk would hold all that they acknowledge.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::state::command::Command;

use crate::local::context::NodeContext;
use crate::message_log::shards::Shards;
use crate::metrics::Role;
use crate::peers::client::Peers;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns once the cluster awaits no cores.
pub(crate) async fn run(context: Arc<NodeContext>, peers: Peers, shards: Arc<Shards>) {
    let core = peers.core();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // The count is set by the entry that forms the cluster, so a stale read cannot miss it.
        let awaited = core.read_local(|state| Some(state.view().cluster()?.awaited_cores));
        let awaited = match awaited {
            None => continue,
            Some(0) => return,
            Some(awaited) => awaited,
        };
        // An operator can end the wait by lowering the key.
        let discovery = context.settings.bootstrap_mode.discovery();
        let configured = discovery.and_then(|discovery| discovery.expected_cores());
        let expected = usize::from(awaited.min(configured.unwrap_or(awaited)));
        if core.metrics().role == Role::Leader && are_voters(&peers, &shards, expected).await {
            let command = Command::AwaitCores { count: 0 };
            if let Err(error) = core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "failed to end the wait for cores; will retry");
            }
        }
    }
}

/// Whether every Raft group has `expected` voters, or as many as it is to have.
async fn are_voters(peers: &Peers, shards: &Shards, expected: usize) -> bool {
    let core = peers.core();
    let metrics = core.metrics();
    if metrics.is_joint || metrics.voters.len() < expected {
        return false;
    }
    let replication = core.read_local(|state| Some(state.view().log_layout()?.replication()));
    let per_shard = expected.min(replication.map_or(expected, usize::from));
    shards.have_voters(peers, per_shard).await
}
