//! Rolling upgrades: `/api/v1/cluster/upgrade`.

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{Code, Problem, UpgradeNode, UpgradeState, UpgradeStatus};
use quorate_model::limits::Resource;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use utoipa_axum::routes;

use super::caller::Caller;
use super::local_node::{HandlerState, Router};

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(upgrade_status))
        .routes(routes!(finalize_upgrade))
}

/// Get the cluster version, and the versions that the members support.
#[utoipa::path(
    get, path = "/api/v1/cluster/upgrade", tag = "cluster",
    responses((status = OK, body = UpgradeStatus), Problem)
)]
async fn upgrade_status(State(node): HandlerState) -> Result<Json<UpgradeStatus>, Problem> {
    let mut current = node.view(status)?;
    if current.state != UpgradeState::Current
        && let Ok(core) = node.core()
    {
        let exceeded = core.quotas_exceeded_on_disk();
        current.warnings = exceeded.into_iter().map(quota_warning).collect();
    }
    Ok(Json(current))
}

fn quota_warning((resource, ceiling): (Resource, u64)) -> String {
    let key = format!("quotas.max_{}", resource.name());
    format!(
        "finalizing lowers {key} to {} MB to fit this core's disk; more is in use, so new data \
         will be refused. Add disk space, or set {key} on the cores",
        ceiling >> 20
    )
}

/// Raise the cluster version once all cores and running replicants support a newer one. This cannot
/// be undone.
#[utoipa::path(
    post, path = "/api/v1/cluster/upgrade/finalize", tag = "cluster",
    responses((status = OK, body = UpgradeStatus), Problem)
)]
async fn finalize_upgrade(
    State(node): HandlerState,
    caller: Caller,
) -> Result<Json<UpgradeStatus>, Problem> {
    let before = node.read(|state| status(state.view())).await?;
    let version = before.target_version;
    match before.state {
        UpgradeState::Current => {}
        UpgradeState::InProgress => {
            let blocking = before.nodes.iter().filter(|node| node.is_blocking);
            let names: Vec<&str> = blocking.map(|node| node.name.as_str()).collect();
            let error = format!("these nodes have not been upgraded: {}", names.join(", "));
            return Err(Problem::new(Code::Conflict, error).with_hint(
                "upgrade each node, or remove a lost one with `quorate cluster force-leave`",
            ));
        }
        UpgradeState::ReadyToFinalize => {
            let target = version.to_string();
            let command = Command::FinalizeUpgrade { version };
            node.commit(&caller, "cluster.finalize", target, command)
                .await?;
        }
    }
    node.view(status).map(Json)
}

fn status(view: &ClusterView) -> UpgradeStatus {
    let cluster_version = view.cluster_version();
    let supported = view.members().map(|member| member.max_version);
    let target_version = supported.fold(cluster_version, u16::max);
    let nodes = view.members().map(|member| UpgradeNode {
        name: member.name.to_string(),
        version: member.version.clone(),
        max_cluster_version: member.max_version,
        is_blocking: member.blocks_upgrade_to(target_version),
    });
    let mut nodes: Vec<UpgradeNode> = nodes.collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    let state = if target_version == cluster_version {
        UpgradeState::Current
    } else if nodes.iter().any(|node| node.is_blocking) {
        UpgradeState::InProgress
    } else {
        UpgradeState::ReadyToFinalize
    };
    UpgradeStatus {
        cluster_version,
        target_version,
        state,
        nodes,
        warnings: Vec::new(),
    }
}
