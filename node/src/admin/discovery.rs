//! The discovery of cores: `/api/v1/node/discovery`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::JsonBody;
use quorate_admin::api::{Code, DiscoveryRequest, DiscoveryStatus, Problem};
use quorate_core::BootstrapStatus;
use quorate_wiring::ClusterHandle;
use utoipa_axum::routes;

use super::caller::Caller;
use super::local_node::{HandlerState, Router};
use super::problems::from_node_error;

pub(super) fn router() -> Router {
    Router::new().routes(routes!(discovery, set_discovery))
}

/// Get the status of core discovery, or `null` if the strategy is `manual`.
#[utoipa::path(
    get,
    path = "/api/v1/node/discovery",
    tag = "node",
    responses((status = OK, body = Option<DiscoveryStatus>), Problem)
)]
async fn discovery(State(node): HandlerState) -> Json<Option<DiscoveryStatus>> {
    let bootstrap = match &node.cluster {
        ClusterHandle::Core(core) => core.bootstrap_status(),
        // Only cores probe each other to form a cluster, so a replicant has no probes to report.
        ClusterHandle::Replicant(_) => BootstrapStatus {
            waiting_for: node.join_blocker(),
            ..BootstrapStatus::default()
        },
    };
    let discovery = node.discovery.as_ref();
    Json(discovery.map(|discovery| discovery.status(&bootstrap)))
}

/// Enable or disable core discovery. The setting survives restarts.
#[utoipa::path(
    post,
    path = "/api/v1/node/discovery",
    tag = "node",
    request_body = DiscoveryRequest,
    responses((status = NO_CONTENT, description = "Setting saved"), Problem)
)]
async fn set_discovery(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<DiscoveryRequest>,
) -> Result<StatusCode, Problem> {
    let discovery = node.discovery.as_ref().ok_or_else(not_configured)?;
    let saved = discovery.set_enabled(request.enabled);
    saved.map_err(|error| from_node_error(&error.into()))?;
    if request.enabled
        && let ClusterHandle::Core(core) = &node.cluster
    {
        // If this node has left its cluster, make it search for a cluster to join. In any other
        // state, the call does nothing.
        let restarted = core.restart_bootstrap().await;
        restarted.map_err(|error| from_node_error(&error.into()))?;
    }
    let action = if request.enabled {
        "discovery.enable"
    } else {
        "discovery.disable"
    };
    let target = node.config.node.name.to_string();
    node.audit(&caller, action, target).await;
    Ok(StatusCode::NO_CONTENT)
}

fn not_configured() -> Problem {
    let message = "discovery is not configured: cluster.discovery_strategy is \"manual\"";
    Problem::new(Code::Configuration, message)
        .with_hint("change cluster.discovery_strategy and restart; see docs/guides/discovery.md")
}
