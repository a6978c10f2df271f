//! The leader's task that puts its `[quotas]` section into force for the whole cluster.

use std::time::Duration;

use quorate_model::cluster::memory::SmallestMemory;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;

use crate::leader_task::leader_task;
use crate::state::core::Core;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn run(core: Core) {
    leader_task(core.replica(), CHECK_INTERVAL, |()| check(&core)).await;
}

async fn check(core: &Core) {
    let changed = core.read_local(|state| {
        let is_current = core.config().has_current_limits(state.view());
        let memory = SmallestMemory::of(state.view().members());
        let config = core.config().storage.read().quotas.clone();
        let mut quotas = config.values(memory);
        if let Some(disks) = state.view().log_limits().budget
            && config.max_delayed_bytes.is_none()
        {
            quotas.delayed_bytes = quotas.delayed_bytes.min(disks.objects / 4);
        }
        (is_current && *state.view().quotas() != quotas).then_some((quotas, memory))
    });
    let Some((quotas, memory)) = changed else {
        return;
    };
    core.read_local(|state| warn_of_small_nodes(core, state.view()));
    let command = Command::SetQuotas(quotas);
    match core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
        Ok(_) => tracing::info!(
            ?quotas,
            ?memory,
            "applied this core's quotas to the cluster"
        ),
        Err(error) => tracing::warn!(%error, "failed to apply this core's quotas; will retry"),
    }
}

/// Names the nodes whose memory puts the quota on routes below what is in use.
fn warn_of_small_nodes(core: &Core, view: &ClusterView) {
    let config = core.config().storage.read().quotas.clone();
    if config.max_route_bytes.is_some() {
        return;
    }
    for member in view.members() {
        let memory = SmallestMemory::of([member]);
        let is_counted = memory != SmallestMemory::default();
        if is_counted && config.values(memory).route_bytes < view.route_bytes() {
            tracing::warn!(
                member = %member.name,
                memory_limit = member.memory_limit,
                route_bytes = view.route_bytes(),
                "a node has too little memory for the routes, so the cluster refuses new ones; \
                 give it more, remove it, or set quotas.max_route_bytes"
            );
        }
    }
}
