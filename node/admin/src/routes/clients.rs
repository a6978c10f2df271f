//! Admin API handlers for MQTT clients (`/api/v1/clients`), routes (`/api/v1/routes`) and bans
//! (`/api/v1/bans`). A route is a topic filter and a node that has subscribers for it.
//!
//! The handlers delegate to the node's `ClientService`. A `Problem` is the JSON body of an error
//! response.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;

use super::AppState;
use super::extract::{JsonBody, PathParam, QueryParams};
use crate::api::{BanPage, BanRequest, ClientInfo, ClientPage, Problem, RoutePage};
use crate::client_service::PageRequest;

/// Pagination parameters of a list endpoint.
#[derive(Debug, Deserialize)]
pub(super) struct PageQuery {
    from: Option<String>,
    limit: Option<u32>,
}

impl PageQuery {
    pub(super) fn validate(self) -> Result<PageRequest, Problem> {
        PageRequest::from_query(self.from, self.limit)
    }
}

/// List the MQTT clients of all nodes, sorted by client ID.
#[utoipa::path(
    get,
    path = "/api/v1/clients",
    tag = "clients",
    params(
        ("from" = Option<String>, Query, description = "The previous page's `next`"),
        ("limit" = Option<u32>, Query, description = "Page size, 1-1000 (default 100)")
    ),
    responses(
        (status = OK, body = ClientPage),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn list_clients(
    State(app): State<AppState>,
    QueryParams(query): QueryParams<PageQuery>,
) -> Result<Json<ClientPage>, Problem> {
    let page = query.validate()?;
    app.service.clients().list_clients(page).await.map(Json)
}

/// Get one MQTT client, including its topic filters.
#[utoipa::path(
    get,
    path = "/api/v1/clients/{id}",
    tag = "clients",
    params(("id" = String, Path, description = "MQTT client ID")),
    responses(
        (status = OK, body = ClientInfo),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn show_client(
    State(app): State<AppState>,
    PathParam(id): PathParam<String>,
) -> Result<Json<ClientInfo>, Problem> {
    app.service.clients().show_client(id).await.map(Json)
}

/// Disconnect a client and discard its session.
#[utoipa::path(
    delete,
    path = "/api/v1/clients/{id}",
    tag = "clients",
    params(("id" = String, Path, description = "MQTT client ID")),
    responses(
        (status = NO_CONTENT, description = "Committed; the client's node disconnects it"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn kick_client(
    State(app): State<AppState>,
    PathParam(id): PathParam<String>,
) -> Result<StatusCode, Problem> {
    app.service.clients().kick_client(id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List subscribed topic filters and the nodes that have subscribers for them.
#[utoipa::path(
    get,
    path = "/api/v1/routes",
    tag = "clients",
    params(
        ("from" = Option<String>, Query, description = "The previous page's `next`"),
        ("limit" = Option<u32>, Query, description = "Page size, 1-1000 (default 100)")
    ),
    responses(
        (status = OK, body = RoutePage),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn list_routes(
    State(app): State<AppState>,
    QueryParams(query): QueryParams<PageQuery>,
) -> Result<Json<RoutePage>, Problem> {
    let page = query.validate()?;
    app.service.clients().list_routes(page).await.map(Json)
}

/// Query parameters of `match_routes`.
#[derive(Debug, Deserialize)]
pub(super) struct TopicQuery {
    topic: String,
    // These fields repeat `PageQuery` because `serde(flatten)` would read `limit` as a string.
    from: Option<String>,
    limit: Option<u32>,
}

/// List the filters that match a topic, and the nodes that its messages are sent to.
#[utoipa::path(
    get,
    path = "/api/v1/routes/match",
    tag = "clients",
    params(
        ("topic" = String, Query, description = "Topic name, without wildcards"),
        ("from" = Option<String>, Query, description = "The previous page's `next`"),
        ("limit" = Option<u32>, Query, description = "Page size, 1-1000 (default 100)")
    ),
    responses(
        (status = OK, body = RoutePage),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn match_routes(
    State(app): State<AppState>,
    QueryParams(query): QueryParams<TopicQuery>,
) -> Result<Json<RoutePage>, Problem> {
    let page = PageRequest::from_query(query.from, query.limit)?;
    let routes = app.service.clients().match_routes(query.topic, page);
    routes.await.map(Json)
}

/// List active bans.
#[utoipa::path(
    get,
    path = "/api/v1/bans",
    tag = "clients",
    params(
        ("from" = Option<String>, Query, description = "The previous page's `next`"),
        ("limit" = Option<u32>, Query, description = "Page size, 1-1000 (default 100)")
    ),
    responses(
        (status = OK, body = BanPage),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn list_bans(
    State(app): State<AppState>,
    QueryParams(query): QueryParams<PageQuery>,
) -> Result<Json<BanPage>, Problem> {
    let page = query.validate()?;
    app.service.clients().list_bans(page).await.map(Json)
}

/// Ban a client ID, user or IP address, and disconnect the matching clients.
#[utoipa::path(
    post,
    path = "/api/v1/bans",
    tag = "clients",
    request_body = BanRequest,
    responses(
        (status = NO_CONTENT, description = "The ban applies to all nodes"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn ban(
    State(app): State<AppState>,
    JsonBody(request): JsonBody<BanRequest>,
) -> Result<StatusCode, Problem> {
    app.service.clients().ban(request).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a ban.
#[utoipa::path(
    delete,
    path = "/api/v1/bans/{subject}",
    tag = "clients",
    params(("subject" = String, Path, description = "`client:ID`, `user:NAME` or `address:IP`")),
    responses(
        (status = NO_CONTENT, description = "Ban removed"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn unban(
    State(app): State<AppState>,
    PathParam(subject): PathParam<String>,
) -> Result<StatusCode, Problem> {
    app.service.clients().unban(subject).await?;
    Ok(StatusCode::NO_CONTENT)
}
