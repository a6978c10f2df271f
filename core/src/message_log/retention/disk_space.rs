//! Monitors free disk space on a core, a node that stores the Raft logs and the messages for
//! persistent sessions. When free space falls below the `sessions.min_free_disk` setting, the core
//! raises its `FullDisk` flag in the replicated cluster state. While any core's flag is raised, all
//! brokers refuse messages for persistent sessions, because a core cannot run without space for its
//! logs.
//!
//! `ControlService` gives access to the disk, to the other nodes and, through `core`, to Raft.
//! `read_stale` reads the local cluster state without contacting the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::NodeId;
use quorate_model::message_log::FullDisk;

use crate::api::control::ControlService;
use crate::metrics::Role;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A core is considered unreachable after this many consecutive failed probes by the leader.
const MAX_FAILED_PROBES: u32 = 5;

/// On the leader, clears the full-disk flags of unreachable cores, which would otherwise block
/// publishers indefinitely. A core that returns raises its flag again if its disk is still full.
/// Runs until the task is cancelled.
pub(crate) async fn clear_stale_flags(control: Arc<ControlService>) {
    let mut failed_probes = BTreeMap::<NodeId, u32>::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if control.core.metrics().role != Role::Leader {
            failed_probes.clear();
            continue;
        }
        let flagged = control.core.read_stale(|state| {
            let flagged = FullDisk::raised_by(state.view());
            flagged.collect::<Vec<_>>()
        });
        let flagged = flagged.value;
        failed_probes.retain(|node, _| flagged.contains(node));
        for node in flagged {
            // The probe requests the node's status report. Any report proves that the node is
            // reachable.
            let is_reachable =
                node == control.core.node() || control.fetch_report(node).await.is_some();
            let count = failed_probes.entry(node).or_default();
            *count = if is_reachable { 0 } else { *count + 1 };
            if *count < MAX_FAILED_PROBES {
                continue;
            }
            let command = FullDisk::for_node(node).clear_command();
            let result = control
                .core
                .propose_with_timeout(command, COMMIT_TIMEOUT)
                .await;
            if let Err(error) = result {
                tracing::debug!(%error, %node, "failed to clear the full-disk flag of an unreachable core");
            }
        }
    }
}

/// Raises and clears this core's full-disk flag. Runs until the task is cancelled.
pub(crate) async fn monitor(control: Arc<ControlService>) {
    let Some(min_free_bytes) = control.core.config().min_free_disk else {
        return;
    };
    let full_disk = FullDisk::for_node(control.core.node());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(free_bytes) = control.platform.free_disk_bytes() else {
            continue;
        };
        let is_raised = control
            .core
            .read_stale(|state| full_disk.is_raised(state.view()))
            .value;
        // Hysteresis, so that the flag does not flap around the limit.
        let threshold = if is_raised {
            min_free_bytes + min_free_bytes / 4
        } else {
            min_free_bytes
        };
        // Nothing to do if the flag already matches the state of the disk.
        if (free_bytes < threshold) == is_raised {
            continue;
        }
        let command = match is_raised {
            true => full_disk.clear_command(),
            false => full_disk.raise_command(),
        };
        match control
            .core
            .propose_with_timeout(command, COMMIT_TIMEOUT)
            .await
        {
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
