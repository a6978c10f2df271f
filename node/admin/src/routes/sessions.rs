//! Admin API handlers for persistent sessions (`/api/v1/sessions`).
//!
//! A persistent session outlives its client's connection. Its backlog consists of the stored
//! messages that it has not yet consumed. A `Problem` is the JSON body of an error response.
//!
//! There is no delete endpoint here: `DELETE /api/v1/clients/{id}` discards a session.

use axum::Json;
use axum::extract::State;

use super::AppState;
use super::clients::PageQuery;
use super::extract::{PathParam, QueryParams};
use crate::api::{PersistentSessionInfo, PersistentSessionPage, Problem};

/// List persistent sessions, sorted by client ID.
#[utoipa::path(
    get,
    path = "/api/v1/sessions",
    tag = "sessions",
    params(
        ("from" = Option<String>, Query, description = "The previous page's `next`"),
        ("limit" = Option<u32>, Query, description = "Page size, 1-1000 (default 100)")
    ),
    responses(
        (status = OK, body = PersistentSessionPage),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn list_sessions(
    State(app): State<AppState>,
    QueryParams(query): QueryParams<PageQuery>,
) -> Result<Json<PersistentSessionPage>, Problem> {
    let page = query.validate()?;
    app.service.clients().list_sessions(page).await.map(Json)
}

/// List the persistent sessions that lag furthest behind, those with a backlog first.
#[utoipa::path(
    get,
    path = "/api/v1/sessions/backlog",
    tag = "sessions",
    params(("limit" = Option<u32>, Query, description = "Page size, 1-1000 (default 100)")),
    responses(
        (status = OK, body = PersistentSessionPage),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn list_sessions_by_backlog(
    State(app): State<AppState>,
    QueryParams(query): QueryParams<PageQuery>,
) -> Result<Json<PersistentSessionPage>, Problem> {
    let limit = query.validate()?.limit;
    let sessions = app.service.clients().list_sessions_by_backlog(limit);
    sessions.await.map(Json)
}

/// Get one persistent session, including its topic filters.
#[utoipa::path(
    get,
    path = "/api/v1/sessions/by-client/{client}",
    tag = "sessions",
    params(("client" = String, Path, description = "MQTT client ID")),
    responses(
        (status = OK, body = PersistentSessionInfo),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn show_session(
    State(app): State<AppState>,
    PathParam(client): PathParam<String>,
) -> Result<Json<PersistentSessionInfo>, Problem> {
    app.service.clients().show_session(client).await.map(Json)
}
