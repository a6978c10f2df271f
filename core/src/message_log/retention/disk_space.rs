//! Has messages for sessions refused before the disk of a core is full: it could not go on without
//! room for its log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::NodeId;
use quorate_model::message_log::FullDisk;

use crate::api::control::ControlService;
use crate::metrics::Role;

const LOOK: Duration = Duration::from_secs(1);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A core that has not answered its leader so often in a row counts as gone.
const UNANSWERED: u32 = 5;

/// Has the cluster forget what a core has said that is gone: nobody else would, and the others have
/// room. If it comes back, it says so again. Runs as long as the life does.
pub(crate) async fn forget_the_silent(control: Arc<ControlService>) {
    let mut unanswered = BTreeMap::<NodeId, u32>::new();
    loop {
        tokio::time::sleep(LOOK).await;
        if control.core.metrics().role != Role::Leader {
            unanswered.clear();
            continue;
        }
        let full = control.core.read_stale(|state| {
            let full = FullDisk::nodes(state.view());
            full.collect::<Vec<_>>()
        });
        let full = full.value;
        unanswered.retain(|node, _| full.contains(node));
        for node in full {
            let answers = node == control.core.node() || control.ask_report(node).await.is_some();
            let count = unanswered.entry(node).or_default();
            *count = if answers { 0 } else { *count + 1 };
            if *count < UNANSWERED {
                continue;
            }
            let command = FullDisk::of(node).over();
            let told = control.core.propose_within(command, COMMIT_TIMEOUT).await;
            if let Err(error) = told {
                tracing::debug!(%error, %node, "the disk of a core that is gone still counts");
            }
        }
    }
}

/// Runs as long as the life does.
pub(crate) async fn watch(control: Arc<ControlService>) {
    let Some(least) = control.core.config().min_free_disk else {
        return;
    };
    let full_disk = FullDisk::of(control.core.node());
    loop {
        tokio::time::sleep(LOOK).await;
        let Some(free) = control.surroundings.free_disk_bytes() else {
            continue;
        };
        let is_told = control
            .core
            .read_stale(|state| full_disk.is_told(state.view()))
            .value;
        // Not to and fro with each message.
        let enough = if is_told { least + least / 4 } else { least };
        if (free < enough) == is_told {
            continue;
        }
        let command = match is_told {
            true => full_disk.over(),
            false => full_disk.begins(),
        };
        match control.core.propose_within(command, COMMIT_TIMEOUT).await {
            Ok(_) if is_told => tracing::info!(free, "there is room on the disk again"),
            Ok(_) => tracing::warn!(
                free,
                "the disk is nearly full: messages for persistent sessions are refused until \
                 sessions.min_free_disk is free"
            ),
            Err(error) => tracing::warn!(%error, free, "nobody is told how full the disk is"),
        }
    }
}
