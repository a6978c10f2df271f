//! Admin API handlers under `/api/v1/node`, which act on the responding node: creating, joining and
//! leaving a cluster, and discovering the addresses of cores (the nodes that run Raft).

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use super::AppState;
use super::extract::JsonBody;
use crate::api::{DiscoveryRequest, DiscoveryStatus, JoinRequest, Operation, Problem};

/// Create a new cluster with this node as its only member.
#[utoipa::path(
    post,
    path = "/api/v1/node/init",
    tag = "node",
    responses(
        (status = NO_CONTENT, description = "Cluster created"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn init(State(app): State<AppState>) -> Result<StatusCode, Problem> {
    app.service.init().await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Start joining another core's cluster. Poll `/api/v1/node/operation` for progress.
#[utoipa::path(
    post,
    path = "/api/v1/node/join",
    tag = "node",
    request_body = JoinRequest,
    responses(
        (status = ACCEPTED, description = "Join started"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn join(
    State(app): State<AppState>,
    JsonBody(request): JsonBody<JoinRequest>,
) -> Result<StatusCode, Problem> {
    app.service.join(request).await?;
    Ok(StatusCode::ACCEPTED)
}

/// Start leaving the cluster. Poll `/api/v1/node/operation` for progress.
#[utoipa::path(
    post,
    path = "/api/v1/node/leave",
    tag = "node",
    responses(
        (status = ACCEPTED, description = "Leave started"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn leave(State(app): State<AppState>) -> Result<StatusCode, Problem> {
    app.service.leave().await?;
    Ok(StatusCode::ACCEPTED)
}

/// Get the running or most recent membership operation, or `null` if there has been none.
#[utoipa::path(
    get,
    path = "/api/v1/node/operation",
    tag = "node",
    responses(
        (status = OK, body = Option<Operation>),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn operation(
    State(app): State<AppState>,
) -> Result<Json<Option<Operation>>, Problem> {
    app.service.operation().await.map(Json)
}

/// Get the status of core discovery, or `null` if the strategy is `manual`.
#[utoipa::path(
    get,
    path = "/api/v1/node/discovery",
    tag = "node",
    responses(
        (status = OK, body = Option<DiscoveryStatus>),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn discovery(
    State(app): State<AppState>,
) -> Result<Json<Option<DiscoveryStatus>>, Problem> {
    app.service.discovery().await.map(Json)
}

/// Enable or disable core discovery. The setting survives restarts.
#[utoipa::path(
    post,
    path = "/api/v1/node/discovery",
    tag = "node",
    request_body = DiscoveryRequest,
    responses(
        (status = NO_CONTENT, description = "Setting saved"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn set_discovery(
    State(app): State<AppState>,
    JsonBody(request): JsonBody<DiscoveryRequest>,
) -> Result<StatusCode, Problem> {
    app.service.set_discovery(request.enabled).await?;
    Ok(StatusCode::NO_CONTENT)
}
