//! The leader's task that puts its `[quotas]` section into force for the whole cluster.

use std::time::Duration;

use quorate_conf::QuotasConfig;
use quorate_model::cluster::memory::SmallestMemory;
use quorate_model::limits::Resource;
use quorate_model::quota::Quotas;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;

use crate::ProposeError;
use crate::leader_task::leader_task;
use crate::state::core::Core;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn run(core: Core) {
    leader_task(core.replica(), CHECK_INTERVAL, |()| check(&core)).await;
}

pub(crate) async fn check(core: &Core) {
    if let Err(error) = commit(core).await {
        tracing::warn!(%error, "failed to apply this core's quotas; will retry");
    }
}

/// Commits this core's quotas, unless they are in force.
pub(crate) async fn commit(core: &Core) -> Result<(), ProposeError> {
    let changed = core.read_local(|state| {
        let is_current = core.config().has_current_limits(state.view());
        let memory = SmallestMemory::of(state.view().members());
        let config = core.config().storage.read().quotas.clone();
        let mut quotas = config.values(memory);
        fit_to_disks(&mut quotas, &config, state.view());
        (is_current && *state.view().quotas() != quotas).then_some((quotas, memory))
    });
    let Some((quotas, memory)) = changed else {
        return Ok(());
    };
    core.read_local(|state| warn_of_small_nodes(core, state.view()));
    let command = Command::SetQuotas(quotas);
    core.propose_with_timeout(command, COMMIT_TIMEOUT).await?;
    tracing::info!(
        ?quotas,
        ?memory,
        "applied this core's quotas to the cluster"
    );
    Ok(())
}

/// Lowers the automatic quotas to what the disks have room for. See `docs/design/disk-space.md`.
fn fit_to_disks(quotas: &mut Quotas, config: &QuotasConfig, view: &ClusterView) {
    let limits = view.log_limits();
    if let Some(disks) = limits.budget
        && config.max_delayed_bytes.is_none()
    {
        quotas.delayed_bytes = quotas.delayed_bytes.min(disks.objects / 4);
    }
    // A quota that fell as the disk fills would take away the reserve of the small principals.
    let disks = view.members().filter_map(|core| limits.disk_of(core.id));
    let Some(usable) = disks.map(|disk| disk.usable).min() else {
        return;
    };
    fit_to_disk(quotas, config, usable);
}

fn fit_to_disk(quotas: &mut Quotas, config: &QuotasConfig, usable: u64) {
    // These add up to a quarter, because the disk holds the state up to three times: in the last
    // snapshot, in the log since then, and in the next snapshot.
    for (quota, configured, divisor) in [
        (&mut quotas.session_bytes, config.max_session_bytes, 8),
        (&mut quotas.route_bytes, config.max_route_bytes, 16),
        (&mut quotas.will_bytes, config.max_will_bytes, 32),
        (&mut quotas.retained_bytes, config.max_retained_bytes, 32),
    ] {
        if configured.is_none() {
            *quota = (usable / divisor).min(*quota);
        }
    }
}

/// The automatic quotas that a disk of `usable` bytes would lower to less than is in use, each with
/// that lower ceiling.
pub(crate) fn exceeded_on_disk(core: &Core, usable: u64) -> Vec<(Resource, u64)> {
    let config = core.config().storage.read().quotas.clone();
    core.read_local(|state| {
        let view = state.view();
        let usage = [
            (Resource::RouteBytes, view.route_bytes()),
            (Resource::SessionBytes, state.session_bytes()),
            (Resource::WillBytes, state.will_bytes()),
            (Resource::RetainedBytes, view.retained_bytes()),
        ];
        lowered_below(&usage, view.quotas(), &config, usable)
    })
}

fn lowered_below(
    usage: &[(Resource, u64)],
    current: &Quotas,
    config: &QuotasConfig,
    usable: u64,
) -> Vec<(Resource, u64)> {
    let mut fitted = *current;
    fit_to_disk(&mut fitted, config, usable);
    let mut exceeded = Vec::new();
    for &(resource, used) in usage {
        let ceiling = fitted.ceiling(resource);
        if ceiling < current.ceiling(resource) && ceiling < used {
            exceeded.push((resource, ceiling));
        }
    }
    exceeded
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_that_a_small_disk_lowers_below_its_usage_is_named() {
        let usage = [
            (Resource::SessionBytes, 2_000),
            (Resource::RetainedBytes, 2_000),
        ];
        let config = QuotasConfig::default();
        let exceeded = |usable| lowered_below(&usage, &Quotas::DEFAULT, &config, usable);
        assert_eq!(exceeded(32_000), [(Resource::RetainedBytes, 1_000)]);
        assert!(exceeded(64_000).is_empty());
    }
}
