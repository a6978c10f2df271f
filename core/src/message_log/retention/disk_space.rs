//! Raises a core's `FullDisk` flag in the cluster state when its free space falls below
//! `sessions.min_free_disk`. While any flag is raised, all brokers refuse messages for persistent
//! sessions, because a core cannot run without space for its logs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::NodeId;
use quorate_model::message_log::FullDisk;

use crate::leader_task::leader_task;
use crate::local::platform::Platform;
use crate::peers::client::Peers;
use crate::state::core::Core;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A core is considered unreachable after this many consecutive failed probes by the leader.
const MAX_FAILED_PROBES: u32 = 5;

/// On the leader, clears the full-disk flags of unreachable cores, which would otherwise block
/// publishers indefinitely. A core that returns raises its flag again if its disk is still full.
pub(crate) async fn clear_stale_flags(peers: Peers) {
    let step = |failed_probes| probe_flagged_cores(&peers, failed_probes);
    leader_task(peers.core().replica(), CHECK_INTERVAL, step).await;
}

async fn probe_flagged_cores(
    peers: &Peers,
    mut failed_probes: BTreeMap<NodeId, u32>,
) -> BTreeMap<NodeId, u32> {
    let core = peers.core();
    let flagged = core.read_local(|state| FullDisk::raised_by(state.view()).collect::<Vec<_>>());
    failed_probes.retain(|node, _| flagged.contains(node));
    for node in flagged {
        let is_reachable = peers.is_reachable(node).await;
        let count = failed_probes.entry(node).or_default();
        *count = if is_reachable { 0 } else { *count + 1 };
        if *count < MAX_FAILED_PROBES {
            continue;
        }
        let command = FullDisk::for_node(node).clear_command();
        if let Err(error) = core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
            tracing::debug!(%error, %node, "failed to clear the full-disk flag of an unreachable core");
        }
    }
    failed_probes
}

/// Raises and clears this core's full-disk flag.
pub(crate) async fn monitor(core: Core, platform: Arc<dyn Platform>) {
    let min_free_bytes = core.config().sessions.min_free_disk.bytes();
    let full_disk = FullDisk::for_node(core.node());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(free_bytes) = platform.free_disk_bytes() else {
            continue;
        };
        let is_raised = core.read_local(|state| full_disk.is_raised(state.view()));
        // Hysteresis, so that the flag does not flap around the limit.
        let threshold = if is_raised {
            min_free_bytes + min_free_bytes / 4
        } else {
            min_free_bytes
        };
        if (free_bytes < threshold) == is_raised {
            continue;
        }
        let command = match is_raised {
            true => full_disk.clear_command(),
            false => full_disk.raise_command(),
        };
        match core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
            Ok(_) if is_raised => {
                tracing::info!(free_bytes, "disk space recovered; full-disk flag cleared");
            }
            Ok(_) => tracing::warn!(
                free_bytes,
                "disk nearly full; refusing messages for persistent sessions until free space \
                 is back above sessions.min_free_disk"
            ),
            Err(error) => {
                tracing::warn!(%error, free_bytes, "failed to update the full-disk flag; will retry");
            }
        }
    }
}
