//! Admin API handlers under `/api/v1/cluster`: status, membership history, forced removal and CA
//! rotation.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;

use super::AppState;
use super::extract::{JsonBody, QueryParams};
use crate::api::{ClusterStatus, Code, ForceLeaveRequest, HistoryEvent, Problem};

const DEFAULT_HISTORY_LIMIT: u32 = 50;
const MAX_HISTORY_LIMIT: u32 = 1_000;

/// Get the cluster status as seen by this node. It is marked stale if there is no quorum.
#[utoipa::path(
    get,
    path = "/api/v1/cluster/status",
    tag = "cluster",
    responses(
        (status = OK, body = ClusterStatus),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn status(State(app): State<AppState>) -> Result<Json<ClusterStatus>, Problem> {
    app.service.status().await.map(Json)
}

#[derive(Debug, Deserialize)]
pub(super) struct HistoryQuery {
    limit: Option<u32>,
}

/// List the most recent membership events, oldest first.
#[utoipa::path(
    get,
    path = "/api/v1/cluster/history",
    tag = "cluster",
    params(("limit" = Option<u32>, Query, description = "Event count, 1-1000 (default 50)")),
    responses(
        (status = OK, body = Vec<HistoryEvent>),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn history(
    State(app): State<AppState>,
    QueryParams(query): QueryParams<HistoryQuery>,
) -> Result<Json<Vec<HistoryEvent>>, Problem> {
    let limit = query.limit.unwrap_or(DEFAULT_HISTORY_LIMIT);
    if !(1..=MAX_HISTORY_LIMIT).contains(&limit) {
        let error = format!("limit must be between 1 and {MAX_HISTORY_LIMIT}, got {limit}");
        return Err(Problem::new(Code::Usage, error));
    }
    app.service.history(limit).await.map(Json)
}

/// Remove a node that is down. It cannot rejoin with its old data.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/force-leave",
    tag = "cluster",
    request_body = ForceLeaveRequest,
    responses(
        (status = NO_CONTENT, description = "Node removed"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn force_leave(
    State(app): State<AppState>,
    JsonBody(request): JsonBody<ForceLeaveRequest>,
) -> Result<StatusCode, Problem> {
    app.service.force_leave(request.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Start a CA rotation by creating a new CA that is trusted alongside the old one.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/ca/rotate",
    tag = "cluster",
    responses(
        (status = NO_CONTENT, description = "Both CAs are trusted"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn rotate_ca(State(app): State<AppState>) -> Result<StatusCode, Problem> {
    app.service.rotate_ca().await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Finish a CA rotation by no longer trusting the old CA.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/ca/finish",
    tag = "cluster",
    responses(
        (status = NO_CONTENT, description = "Only the new CA is trusted"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn finish_ca_rotation(State(app): State<AppState>) -> Result<StatusCode, Problem> {
    app.service.finish_ca_rotation().await?;
    Ok(StatusCode::NO_CONTENT)
}
