//! The leader's task that puts its `[quotas]` section into force for the whole cluster.

use std::time::Duration;

use quorate_model::quota::SmallestMemory;
use quorate_model::state::command::Command;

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
        let quotas = core.config().storage.read().quotas.values(memory);
        (is_current && *state.view().quotas() != quotas).then_some((quotas, memory))
    });
    let Some((quotas, memory)) = changed else {
        return;
    };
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
