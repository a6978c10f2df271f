//! The metadata leader's task that puts the limits of the message log into force: its own
//! `sessions.*` keys, and the budget that fits the cores' disks.
//!
//! It never lowers either so far that stored messages are discarded. Only an operator can.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_conf::SessionsConfig;
use quorate_model::cluster::log_limits::{CoreDisk, DiskBudget, LogLimitsUpdate};
use quorate_model::message_log::{LogLayout, ReplicaState};
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use tokio::time::Instant;

use crate::health::Health;
use crate::leader_task::leader_task;
use crate::message_log::retention::error::RetentionError;
use crate::message_log::retention::{accountant, budget};
use crate::message_log::server::LogServer;
use crate::raft::propose::proposer::ProposeError;
use crate::state::core::Core;

const INTERVAL: Duration = Duration::from_millis(500);
/// How often the leader checks whether unconfirmed limits would still discard messages.
const PREVIEW_INTERVAL: Duration = Duration::from_secs(30);
/// A shard can exceed its budget by a quarter, and its oldest and newest files are partly unused.
const BUDGETED_PERCENT: u64 = 70;
/// What a shard takes even without needed messages: uncollected garbage, and a spare file.
const SHARD_OVERHEAD_BYTES: u64 = 16 << 20;
/// Has room for two entries of the maximum size.
const MIN_BUDGET_BYTES: u64 = 16 << 20;

pub(crate) async fn run(log: Arc<LogServer>, health: Arc<Health>) {
    let core = log.peers.core();
    if !core.config().trims_message_log {
        return;
    }
    let log = &*log;
    let health = &*health;
    let follow_config = move |next_preview| async move {
        let result = update_sessions(log, health, next_preview).await;
        result.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to update the limits on backlogs; will retry");
            None
        })
    };
    let follow_disks = move |()| async move {
        if let Err(error) = update_budget(log, health).await {
            tracing::debug!(%error, "failed to update the disk budget; will retry");
        }
    };
    tokio::join!(
        leader_task(core.replica(), INTERVAL, follow_config),
        leader_task(core.replica(), INTERVAL, follow_disks),
    );
}

/// Puts `config` into force, whatever it discards.
pub(crate) async fn confirm(core: &Core, config: &SessionsConfig) -> Result<(), ProposeError> {
    let limits = budget::configured_limits(config);
    let recorded = core.read_local(|state| state.view().log_limits().sessions.clone());
    if recorded.is_none_or(|recorded| limits.clone().relaxed_by(&recorded) == limits) {
        return Ok(());
    }
    budget::commit(core, LogLimitsUpdate::Sessions(limits)).await
}

/// Gives a cluster that `core` has just formed its first budget, from that core's `disk`.
///
/// This cannot be left to [`run`]. A flood would be unbounded until then, and the budget would have
/// to make room for all that it has stored.
pub(crate) async fn fit_new_cluster(core: &Core, disk: CoreDisk) {
    let inputs = core.read_local(|state| {
        let view = state.view();
        let layout = view.log_layout().filter(|_| may_update(core, view))?;
        let room = room(vec![disk])?;
        Some(BudgetInputs::with_room(core, view, layout, room))
    });
    let Some(inputs) = inputs else {
        return;
    };
    if inputs.current.is_some() || !core.config().trims_message_log {
        return;
    }
    let budget = inputs.budget(0, 0);
    let updates = [
        LogLimitsUpdate::Disk(core.node(), disk),
        LogLimitsUpdate::Budget(budget),
    ];
    let commands = updates.map(|update| Command::UpdateLogLimits(Box::new(update)));
    let commit = core.propose_many(Vec::from(commands));
    match tokio::time::timeout(budget::COMMIT_TIMEOUT, commit).await {
        Ok(Ok(_)) => log_budget(budget, inputs.max_log_bytes),
        Ok(Err(error)) => tracing::debug!(%error, "failed to set the disk budget; will retry"),
        Err(_) => tracing::debug!("the disk budget was not committed in time"),
    }
}

fn may_update(core: &Core, view: &ClusterView) -> bool {
    view.cluster_version() >= 4
        && view.log_layout().is_some()
        && core.config().has_current_limits(view)
}

/// Returns the new value of `next_preview`.
async fn update_sessions(
    log: &LogServer,
    health: &Health,
    mut next_preview: Option<Instant>,
) -> Result<Option<Instant>, ProposeError> {
    let core = log.peers.core();
    let read = || {
        core.read_local(|state| {
            let recorded = state.view().log_limits();
            may_update(core, state.view())
                .then(|| (recorded.sessions.clone(), recorded.awaits_confirmation))
        })
    };
    let Some(recorded) = read() else {
        return Ok(None);
    };
    let config = core.config().sessions();
    let configured = budget::configured_limits(&config);
    let mut limits = core.read_local(|state| budget::limits(core.config(), state.view()));
    if limits != configured && next_preview.is_none_or(|next| Instant::now() >= next) {
        if health.is_lagging() {
            return Ok(None);
        }
        match accountant::preview(log, &config).await {
            None => return Ok(None),
            Some(0) => limits = configured.clone(),
            Some(_) => next_preview = Some(Instant::now() + PREVIEW_INTERVAL),
        }
    }
    let awaits_confirmation = limits != configured;
    // An operator may have confirmed them during the preview.
    if read().as_ref() != Some(&recorded) {
        return Ok(None);
    }
    let (recorded_limits, was_awaiting) = recorded;
    if recorded_limits.as_ref() != Some(&limits) {
        budget::commit(core, LogLimitsUpdate::Sessions(limits)).await?;
    }
    if awaits_confirmation != was_awaiting {
        budget::commit(
            core,
            LogLimitsUpdate::AwaitsConfirmation(awaits_confirmation),
        )
        .await?;
        if awaits_confirmation {
            tracing::warn!(
                "this core's sessions.* limits would discard messages, so the previous ones stay \
                 in force; confirm them with `quorate config reload`"
            );
        }
    }
    Ok(next_preview.filter(|_| awaits_confirmation))
}

async fn update_budget(log: &LogServer, health: &Health) -> Result<(), RetentionError> {
    let core = log.peers.core();
    let read = core.read_local(|state| {
        let view = state.view();
        let layout = view.log_layout().filter(|_| may_update(core, view))?;
        let inputs = BudgetInputs::of(core, view, layout)?;
        Some((inputs, view.shard_map()?.into_owned()))
    });
    let Some((inputs, map)) = read else {
        return Ok(());
    };
    // This core's replicas may lack messages that the others hold.
    if inputs.is_close_to_current(inputs.budget(0, 0)) || health.is_lagging() {
        return Ok(());
    }
    let shards = 0..map.shard_count() as u8;
    let sizes = try_join_all(shards.clone().map(|shard| log.size(shard))).await?;
    let mut session_bytes = 0;
    let mut object_bytes = 0;
    for (shard, size) in shards.zip(sizes) {
        if map.is_object_shard(shard) {
            object_bytes += size.stored_bytes;
        } else {
            session_bytes += size.stored_bytes;
        }
    }
    let budget = inputs.budget(session_bytes, object_bytes);
    if !inputs.is_close_to_current(budget) {
        budget::commit(core, LogLimitsUpdate::Budget(budget)).await?;
        log_budget(budget, inputs.max_log_bytes);
    }
    Ok(())
}

fn log_budget(budget: DiskBudget, max_log_bytes: u64) {
    tracing::info!(
        session_bytes = budget.sessions.min(max_log_bytes),
        object_bytes = budget.objects,
        "fitted the message log's budgets to the disks"
    );
}

/// What the disks offer, and what is asked of them.
#[derive(Clone, Copy, Debug)]
struct BudgetInputs {
    /// For the budgets of sessions and objects together.
    total_bytes: u64,
    max_log_bytes: u64,
    /// The sum of the objects' size limits.
    declared_bytes: u64,
    current: Option<DiskBudget>,
}

impl BudgetInputs {
    /// `None` until a replica has reported its disk.
    fn of(core: &Core, view: &ClusterView, layout: &LogLayout) -> Option<Self> {
        let limits = view.log_limits();
        let rooms = layout.shards().filter_map(|(_, shard)| {
            let replicas = shard.nodes(ReplicaState::is_assigned);
            room(replicas.filter_map(|node| limits.disk_of(node)).collect())
        });
        Some(Self::with_room(core, view, layout, rooms.min()?))
    }

    fn with_room(core: &Core, view: &ClusterView, layout: &LogLayout, room: u64) -> Self {
        let overhead = u64::from(layout.shard_count()) * SHARD_OVERHEAD_BYTES;
        let declared = view.catalog().iter().map(|object| object.spec.max_bytes);
        Self {
            total_bytes: room.saturating_sub(overhead) / 100 * BUDGETED_PERCENT,
            max_log_bytes: budget::limits(core.config(), view).log_bytes,
            declared_bytes: declared.fold(0, u64::saturating_add),
            current: view.log_limits().budget,
        }
    }

    /// The budget for shards that take these sizes now.
    fn budget(self, session_bytes: u64, object_bytes: u64) -> DiskBudget {
        // A budget that is three quarters full discards nothing.
        let floor = |stored_bytes: u64, current: Option<u64>| {
            let min_without_discard = stored_bytes.saturating_add(stored_bytes / 3);
            min_without_discard.min(current.unwrap_or(u64::MAX))
        };
        let session_floor = floor(session_bytes, self.current.map(|budget| budget.sessions));
        let object_floor = floor(object_bytes, self.current.map(|budget| budget.objects));
        let total = self.total_bytes.max(2 * MIN_BUDGET_BYTES);
        let min_share = MIN_BUDGET_BYTES.max(total / 8);
        let wanted = self.declared_bytes.saturating_mul(2);
        let for_objects = wanted.clamp(min_share, total / 2).max(object_floor);
        let sessions = total.saturating_sub(for_objects);
        let sessions = sessions.max(session_floor).max(min_share);
        let for_sessions = sessions.min(self.max_log_bytes);
        let objects = total.saturating_sub(for_sessions);
        let objects = objects.max(object_floor).max(min_share);
        DiskBudget {
            sessions,
            objects,
            is_overcommitted: for_sessions.saturating_add(objects) > total + total / 4,
        }
    }

    /// Whether the current budget is so close to `budget` that no update is worthwhile.
    fn is_close_to_current(self, budget: DiskBudget) -> bool {
        let is_close = |old: u64, new: u64| old.abs_diff(new) <= old / 32;
        self.current.is_some_and(|current| {
            is_close(current.sessions, budget.sessions)
                && is_close(current.objects, budget.objects)
                && current.is_overcommitted == budget.is_overcommitted
        })
    }
}

/// The room on the disks of one shard's replicas. Other programs' files count only if they take it
/// from a majority: a minority just stops storing messages until they are gone.
fn room(mut disks: Vec<CoreDisk>) -> Option<u64> {
    let smallest = disks.iter().map(|disk| disk.capacity).min()?;
    disks.sort_by_key(|disk| disk.available);
    Some(smallest.min(disks[(disks.len() - 1) / 2].available))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1 << 30;

    fn inputs(total_bytes: u64, declared_bytes: u64) -> BudgetInputs {
        BudgetInputs {
            total_bytes,
            max_log_bytes: 4 * GB,
            declared_bytes,
            current: None,
        }
    }

    #[test]
    fn sessions_and_objects_fit_the_disk_together() {
        let shares = |total, declared| {
            let budget = inputs(total, declared).budget(0, 0);
            assert!(!budget.is_overcommitted);
            (budget.sessions.min(4 * GB), budget.objects)
        };
        assert_eq!(shares(GB, 0), (GB / 8 * 7, GB / 8));
        assert_eq!(shares(GB, u64::MAX), (GB / 2, GB / 2));
        assert_eq!(shares(100 * GB, GB), (4 * GB, 96 * GB));
        assert_eq!(shares(0, GB), (MIN_BUDGET_BYTES, MIN_BUDGET_BYTES));
    }

    #[test]
    fn smaller_disk_discards_nothing_and_a_flood_raises_no_budget() {
        let mut small = inputs(GB, GB);
        small.current = Some(inputs(100 * GB, GB).budget(0, 0));
        let held = small.budget(3 * GB, 6 * GB);
        assert_eq!((held.sessions, held.objects), (4 * GB, 8 * GB));
        assert!(held.is_overcommitted);
        small.current = Some(held);
        assert_eq!(small.budget(5 * GB, 9 * GB), held);
        assert_eq!(small.budget(0, 0), inputs(GB, GB).budget(0, 0));
    }

    #[test]
    fn foreign_files_count_only_on_a_majority() {
        let room_of = |disks: [(u64, u64); 3]| {
            let disks = disks.map(|(capacity, available)| CoreDisk {
                usable: capacity,
                capacity,
                available,
            });
            room(disks.to_vec())
        };
        assert_eq!(room_of([(9, 0), (9, 8), (9, 9)]), Some(8));
        assert_eq!(room_of([(9, 0), (9, 2), (9, 9)]), Some(2));
        assert_eq!(room_of([(3, 3), (9, 9), (9, 9)]), Some(3));
    }
}
