//! `/api/v1/clients`, `/api/v1/routes` and `/api/v1/bans`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;

use super::App;
use super::extract::{JsonBody, PathOf, QueryOf};
use crate::api::{BanPage, BanRequest, ClientInfo, ClientPage, Problem, RoutePage};
use crate::client_control::PageRequest;

#[derive(Debug, Deserialize)]
pub(super) struct SpanQuery {
    from: Option<String>,
    limit: Option<u32>,
}

impl SpanQuery {
    pub(super) fn check(self) -> Result<PageRequest, Problem> {
        PageRequest::check(self.from, self.limit)
    }
}

/// The clients of all nodes, by their ids.
#[utoipa::path(
    get,
    path = "/api/v1/clients",
    tag = "clients",
    params(
        ("from" = Option<String>, Query, description = "`next` of the page before"),
        ("limit" = Option<u32>, Query, description = "From 1 to 1000; 100 unless given")
    ),
    responses(
        (status = OK, body = ClientPage),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn list(
    State(app): State<App>,
    QueryOf(query): QueryOf<SpanQuery>,
) -> Result<Json<ClientPage>, Problem> {
    let span = query.check()?;
    app.control.clients().list_clients(span).await.map(Json)
}

/// One client, with its topic filters.
#[utoipa::path(
    get,
    path = "/api/v1/clients/{id}",
    tag = "clients",
    params(("id" = String, Path, description = "The client id")),
    responses(
        (status = OK, body = ClientInfo),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn show(
    State(app): State<App>,
    PathOf(id): PathOf<String>,
) -> Result<Json<ClientInfo>, Problem> {
    app.control.clients().show_client(id).await.map(Json)
}

/// Ends the client's connection and its session.
#[utoipa::path(
    delete,
    path = "/api/v1/clients/{id}",
    tag = "clients",
    params(("id" = String, Path, description = "The client id")),
    responses(
        (status = NO_CONTENT, description = "Its node has been told"),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn kick(
    State(app): State<App>,
    PathOf(id): PathOf<String>,
) -> Result<StatusCode, Problem> {
    app.control.clients().kick_client(id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The topic filters that clients have subscribed to, and on which nodes.
#[utoipa::path(
    get,
    path = "/api/v1/routes",
    tag = "clients",
    params(
        ("from" = Option<String>, Query, description = "`next` of the page before"),
        ("limit" = Option<u32>, Query, description = "From 1 to 1000; 100 unless given")
    ),
    responses(
        (status = OK, body = RoutePage),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn routes(
    State(app): State<App>,
    QueryOf(query): QueryOf<SpanQuery>,
) -> Result<Json<RoutePage>, Problem> {
    let span = query.check()?;
    app.control.clients().list_routes(span).await.map(Json)
}

#[derive(Debug, Deserialize)]
pub(super) struct TopicQuery {
    topic: String,
    // Not flattened: numbers in such a query would be read as texts.
    from: Option<String>,
    limit: Option<u32>,
}

/// The filters that match a topic, and the nodes that a message of it goes to.
#[utoipa::path(
    get,
    path = "/api/v1/routes/match",
    tag = "clients",
    params(
        ("topic" = String, Query, description = "A topic name, without wildcards"),
        ("from" = Option<String>, Query, description = "`next` of the page before"),
        ("limit" = Option<u32>, Query, description = "From 1 to 1000; 100 unless given")
    ),
    responses(
        (status = OK, body = RoutePage),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn matching(
    State(app): State<App>,
    QueryOf(query): QueryOf<TopicQuery>,
) -> Result<Json<RoutePage>, Problem> {
    let span = PageRequest::check(query.from, query.limit)?;
    let found = app.control.clients().match_routes(query.topic, span);
    found.await.map(Json)
}

/// Who may not connect.
#[utoipa::path(
    get,
    path = "/api/v1/bans",
    tag = "clients",
    params(
        ("from" = Option<String>, Query, description = "`next` of the page before"),
        ("limit" = Option<u32>, Query, description = "From 1 to 1000; 100 unless given")
    ),
    responses(
        (status = OK, body = BanPage),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn bans(
    State(app): State<App>,
    QueryOf(query): QueryOf<SpanQuery>,
) -> Result<Json<BanPage>, Problem> {
    let span = query.check()?;
    app.control.clients().list_bans(span).await.map(Json)
}

/// Bans a client id, a user or an address, and ends the connections that are concerned.
#[utoipa::path(
    post,
    path = "/api/v1/bans",
    tag = "clients",
    request_body = BanRequest,
    responses(
        (status = NO_CONTENT, description = "It holds on all nodes"),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn ban(
    State(app): State<App>,
    JsonBody(request): JsonBody<BanRequest>,
) -> Result<StatusCode, Problem> {
    app.control.clients().ban(request).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lifts a ban.
#[utoipa::path(
    delete,
    path = "/api/v1/bans/{subject}",
    tag = "clients",
    params(("who" = String, Path, description = "As listed")),
    responses(
        (status = NO_CONTENT, description = "There is none any more"),
        (status = "default", description = "Why not", body = Problem)
    )
)]
pub(super) async fn unban(
    State(app): State<App>,
    PathOf(who): PathOf<String>,
) -> Result<StatusCode, Problem> {
    app.control.clients().unban(who).await?;
    Ok(StatusCode::NO_CONTENT)
}
