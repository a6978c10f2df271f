//! Rotation of the built-in CA: `/api/v1/cluster/ca`.

use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::Problem;
use utoipa_axum::routes;

use super::caller::Caller;
use super::local_node::{HandlerState, Router, log_change};
use super::problems::from_query_error;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(rotate_ca))
        .routes(routes!(finish_ca_rotation))
}

/// Start a CA rotation by creating a new CA that is trusted alongside the old one.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/ca/rotate",
    tag = "cluster",
    responses((status = NO_CONTENT, description = "Both CAs are trusted"), Problem)
)]
async fn rotate_ca(State(node): HandlerState, caller: Caller) -> Result<StatusCode, Problem> {
    let record = node.audit_record(&caller, "ca.rotate", String::new());
    let result = node.core()?.rotate_ca(Some(record.clone())).await;
    result.map_err(|error| from_query_error(&error))?;
    log_change(&record);
    Ok(StatusCode::NO_CONTENT)
}

/// Finish a CA rotation by no longer trusting the old CA.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/ca/finish",
    tag = "cluster",
    responses((status = NO_CONTENT, description = "Only the new CA is trusted"), Problem)
)]
async fn finish_ca_rotation(
    State(node): HandlerState,
    caller: Caller,
) -> Result<StatusCode, Problem> {
    let record = node.audit_record(&caller, "ca.finish", String::new());
    let result = node.core()?.finish_ca_rotation(Some(record.clone())).await;
    result.map_err(|error| from_query_error(&error))?;
    log_change(&record);
    Ok(StatusCode::NO_CONTENT)
}
