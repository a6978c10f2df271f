//! `/api/v1/sessions`. To end one, end its client.

use axum::Json;
use axum::extract::State;

use super::App;
use super::clients::SpanQuery;
use super::extract::{PathOf, QueryOf};
use crate::api::{PersistentSessionInfo, PersistentSessionPage, Problem};

/// The sessions that the cluster keeps, by the ids of their clients.
#[utoipa::path(
    get,
    path = "/api/v1/sessions",
    tag = "sessions",
    params(
        ("from" = Option<String>, Query, description = "`next` of the page before"),
        ("limit" = Option<u32>, Query, description = "From 1 to 1000; 100 unless given")
    ),
    responses(
        (status = OK, body = PersistentSessionPage),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn list(
    State(app): State<App>,
    QueryOf(query): QueryOf<SpanQuery>,
) -> Result<Json<PersistentSessionPage>, Problem> {
    let span = query.check()?;
    app.control.clients().list_sessions(span).await.map(Json)
}

/// Those first that have the most messages before them, which are kept for them.
#[utoipa::path(
    get,
    path = "/api/v1/sessions/backlog",
    tag = "sessions",
    params(("limit" = Option<u32>, Query, description = "From 1 to 1000; 100 unless given")),
    responses(
        (status = OK, body = PersistentSessionPage),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn neediest(
    State(app): State<App>,
    QueryOf(query): QueryOf<SpanQuery>,
) -> Result<Json<PersistentSessionPage>, Problem> {
    let limit = query.check()?.limit;
    let found = app.control.clients().neediest_sessions(limit);
    found.await.map(Json)
}

/// One session, with its topic filters.
#[utoipa::path(
    get,
    path = "/api/v1/sessions/by-client/{client}",
    tag = "sessions",
    params(("client" = String, Path, description = "The client id")),
    responses(
        (status = OK, body = PersistentSessionInfo),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn show(
    State(app): State<App>,
    PathOf(client): PathOf<String>,
) -> Result<Json<PersistentSessionInfo>, Problem> {
    app.control.clients().show_session(client).await.map(Json)
}
