//! Draining this node (`/api/v1/node/drain`) or any other (`/api/v1/cluster/nodes/{name}/drain`).

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{
    DEFAULT_DRAIN_DELAY_MS, DEFAULT_MOVE_RATE, DrainRequest, DrainState, DrainStatus,
    MAX_MOVE_RATE, Problem,
};
use quorate_admin::{JsonBody, PathParam};
use utoipa_axum::routes;

use super::caller::Caller;
use super::local_node::{HandlerState, LocalNode, Router};
use super::members::{DrainAction, NodeAction, Query};

type Response = Result<Json<DrainStatus>, Problem>;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(own_drain_status, drain_self, undrain_self))
        .routes(routes!(drain_status, drain_node, undrain_node))
}

/// Get the progress of this node's drain.
#[utoipa::path(
    get, path = "/api/v1/node/drain", tag = "node",
    responses((status = OK, body = DrainStatus), Problem)
)]
async fn own_drain_status(State(node): HandlerState) -> Json<DrainStatus> {
    Json(local_status(&node))
}

/// Make this node unready, and then move its clients to other nodes. It stays drained until it is
/// undrained or restarted, or a core changes its cluster. A node without listeners responds
/// `drained`, and does not change.
#[utoipa::path(
    post, path = "/api/v1/node/drain", tag = "node",
    request_body = DrainRequest,
    responses((status = OK, body = DrainStatus), Problem)
)]
async fn drain_self(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<DrainRequest>,
) -> Response {
    let status = change_locally(&node, DrainAction::Start(request))?;
    node.audit_own(&caller, NodeAction::Drain).await;
    Ok(Json(status))
}

/// Let this node accept clients again.
#[utoipa::path(
    delete, path = "/api/v1/node/drain", tag = "node",
    responses((status = OK, body = DrainStatus), Problem)
)]
async fn undrain_self(State(node): HandlerState, caller: Caller) -> Response {
    let status = change_locally(&node, DrainAction::Stop)?;
    node.audit_own(&caller, NodeAction::Undrain).await;
    Ok(Json(status))
}

/// Get the progress of a node's drain.
#[utoipa::path(
    get, path = "/api/v1/cluster/nodes/{name}/drain", tag = "cluster",
    params(("name" = String, Path, description = "Node name")),
    responses((status = OK, body = DrainStatus), Problem)
)]
async fn drain_status(State(node): HandlerState, PathParam(name): PathParam<String>) -> Response {
    let member = node.members.find(&name)?;
    node.members
        .ask(member.id, &Query::DrainStatus)
        .await
        .map(Json)
}

/// Make a node unready, and then move its clients to other nodes.
#[utoipa::path(
    post, path = "/api/v1/cluster/nodes/{name}/drain", tag = "cluster",
    params(("name" = String, Path, description = "Node name")),
    request_body = DrainRequest,
    responses((status = OK, body = DrainStatus), Problem)
)]
async fn drain_node(
    State(node): HandlerState,
    caller: Caller,
    PathParam(name): PathParam<String>,
    JsonBody(request): JsonBody<DrainRequest>,
) -> Response {
    change_member(&node, &caller, name, DrainAction::Start(request)).await
}

/// Let a node accept clients again.
#[utoipa::path(
    delete, path = "/api/v1/cluster/nodes/{name}/drain", tag = "cluster",
    params(("name" = String, Path, description = "Node name")),
    responses((status = OK, body = DrainStatus), Problem)
)]
async fn undrain_node(
    State(node): HandlerState,
    caller: Caller,
    PathParam(name): PathParam<String>,
) -> Response {
    change_member(&node, &caller, name, DrainAction::Stop).await
}

async fn change_member(
    node: &LocalNode,
    caller: &Caller,
    name: String,
    action: DrainAction,
) -> Response {
    let member = node.members.find(&name)?;
    let status = node.members.ask(member.id, &Query::Drain(action)).await?;
    let action = match action {
        DrainAction::Start(_) => NodeAction::Drain,
        DrainAction::Stop => NodeAction::Undrain,
    };
    node.audit(caller, action.name(), name).await;
    Ok(Json(status))
}

pub(super) fn change_locally(
    node: &LocalNode,
    action: DrainAction,
) -> Result<DrainStatus, Problem> {
    match action {
        DrainAction::Start(request) => {
            check_rate(request.rate)?;
            if !node.broker.has_listeners() {
                return Ok(DrainStatus {
                    state: DrainState::Drained,
                    ..local_status(node)
                });
            }
            let delay = request.delay_ms.unwrap_or(DEFAULT_DRAIN_DELAY_MS);
            node.broker
                .drainer
                .drain(request.rate, Duration::from_millis(delay.into()));
        }
        DrainAction::Stop => node.broker.drainer.undrain(),
    }
    Ok(local_status(node))
}

pub(super) fn local_status(node: &LocalNode) -> DrainStatus {
    node.broker.drain_status().unwrap_or(DrainStatus {
        state: DrainState::Serving,
        clients: node.broker.client_count().unwrap_or(0),
        moved: 0,
    })
}

pub(super) fn check_rate(rate: Option<u32>) -> Result<u32, Problem> {
    match rate.unwrap_or(DEFAULT_MOVE_RATE) {
        rate @ 1..=MAX_MOVE_RATE => Ok(rate),
        _ => Err(Problem::usage(format!(
            "the rate must be from 1 to {MAX_MOVE_RATE} clients per second"
        ))),
    }
}
