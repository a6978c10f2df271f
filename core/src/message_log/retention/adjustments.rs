//! The metadata leader's task that spreads replicas over the zones and changes their number. Both
//! can put more on the fullest core, so they wait while that could cost a backlog its messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_model::cluster::log_layout::Adjustment;
use quorate_model::ids::NodeId;
use quorate_model::message_log::{LogAlarm, LogLayout};
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;

use super::budget::Budget;
use crate::leader_task::leader_task;
use crate::message_log::server::LogServer;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Why an adjustment must wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("a core or a shard does not respond")]
    Unreachable,
    #[error("the backlogs would fill too much of a core's message log")]
    Budget,
    #[error("a core's disk has too little room")]
    Disk,
}

pub(crate) async fn run(log: Arc<LogServer>) {
    let replica = log.peers.core().replica();
    leader_task(replica, CHECK_INTERVAL, |previous| step(&log, previous)).await;
}

async fn step(log: &LogServer, previous: Option<Obstacle>) -> Option<Obstacle> {
    let core = log.peers.core();
    let (current, due) = core.read_local(|state| {
        let layout = state.view().log_layout()?;
        let due = layout.adjustments(&state.view().cores());
        (!due.is_empty()).then(|| (layout.clone(), due))
    })?;
    let adjustment = match choose(log, &current, due).await {
        Ok(adjustment) => adjustment,
        Err(obstacle) => {
            if previous != Some(obstacle) {
                tracing::warn!(%obstacle, "postponing a change to the shards' replicas");
            }
            return Some(obstacle);
        }
    };
    let command = Command::AdjustPlacement(Box::new(adjustment));
    match core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
        Ok(_) => tracing::info!(?adjustment, "changing the shards' replicas"),
        Err(error) => tracing::debug!(%error, "failed to adjust the placement; will retry"),
    }
    None
}

/// The first of the `due` adjustments that is possible now.
async fn choose(
    log: &LogServer,
    current: &LogLayout,
    due: Vec<(Adjustment, LogLayout)>,
) -> Result<Adjustment, Obstacle> {
    let core = log.peers.core();
    let nodes: Vec<NodeId> = core.read_local(|state| {
        let cores = state.view().members().filter(|node| node.roles.is_core());
        cores.map(|node| node.id).collect()
    });
    // A core that serves no clients is not marked down when it fails.
    let mut reachable = BTreeSet::new();
    for node in nodes {
        if log.peers.is_reachable(node).await {
            reachable.insert(node);
        }
    }
    let sizes = try_join_all((0..current.shard_count()).map(|shard| log.size(shard))).await;
    let sizes = sizes.map_err(|_| Obstacle::Unreachable)?;
    let sizes: Vec<u64> = sizes.iter().map(|size| size.stored_bytes).collect();
    let mut obstacle = Obstacle::Unreachable;
    for (adjustment, adjusted) in due {
        match check(log, current, &adjusted, &reachable, &sizes) {
            Ok(()) => return Ok(adjustment),
            Err(found) => obstacle = found,
        }
    }
    Err(obstacle)
}

fn check(
    log: &LogServer,
    current: &LogLayout,
    adjusted: &LogLayout,
    reachable: &BTreeSet<NodeId>,
    sizes: &[u64],
) -> Result<(), Obstacle> {
    let mut remaining = BTreeSet::new();
    let mut gaining = BTreeSet::new();
    for ((_, old), (_, new)) in current.shards().zip(adjusted.shards()) {
        if old != new {
            remaining.extend(new.assigned());
            gaining.extend(&new.assigned() - &old.assigned());
        }
    }
    if !reachable.is_superset(&remaining) {
        return Err(Obstacle::Unreachable);
    }
    let core = log.peers.core();
    let mut session_sizes = sizes.to_vec();
    for (shard, size) in (0..).zip(&mut session_sizes) {
        if core.read_local(|state| state.view().is_object_shard(shard)) {
            *size = 0;
        }
    }
    let fullest = |layout| bytes_by_core(layout, &session_sizes).into_values().max();
    core.read_local(|state| {
        let view = state.view();
        let budget = Budget::of_sessions(core.config(), view);
        let harmless = fullest(current).max(Some(budget.alarm().start));
        if fullest(adjusted) > harmless {
            return Err(Obstacle::Budget);
        }
        let mut totals = bytes_by_core(adjusted, sizes).into_iter();
        if totals.any(|(node, bytes)| gaining.contains(&node) && !fits_disk(view, node, bytes)) {
            return Err(Obstacle::Disk);
        }
        Ok(())
    })
}

fn fits_disk(view: &ClusterView, core: NodeId, bytes: u64) -> bool {
    let disk = view.log_limits().disk_of(core);
    let room = Budget {
        bytes: disk.map_or(u64::MAX, |disk| disk.available),
    };
    bytes <= room.alarm().start && !view.has_alarm(&LogAlarm::FullDisk(core))
}

/// `sizes` is indexed by shard. The shards beyond it are left out.
fn bytes_by_core(layout: &LogLayout, sizes: &[u64]) -> BTreeMap<NodeId, u64> {
    let mut totals = BTreeMap::<NodeId, u64>::new();
    for ((_, shard), size) in layout.shards().zip(sizes) {
        for core in shard.assigned() {
            let total = totals.entry(core).or_default();
            *total = total.saturating_add(*size);
        }
    }
    totals
}
