//! Sources: `/api/v1/sources`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    DiscardOptions, ObjectInfo, ObjectPage, ObjectSettings, Problem, TestOptions,
};
use quorate_admin::{JsonBody, PageRequest, PathParam, QueryParams};
use quorate_model::object::ObjectKind::Source;
use utoipa_axum::routes;

use super::catalog;
use crate::admin::caller::Caller;
use crate::admin::local_node::{HandlerState, Router};
use crate::admin::search::Search;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_sources, create_source))
        .routes(routes!(show_source, update_source, delete_source))
        .routes(routes!(pause_source))
        .routes(routes!(resume_source))
}

/// List sources, sorted by name.
#[utoipa::path(
    get, path = "/api/v1/sources", tag = "sinks and sources",
    params(Search, PageRequest),
    responses((status = OK, body = ObjectPage), Problem)
)]
async fn list_sources(
    State(node): HandlerState,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<ObjectPage>, Problem> {
    catalog::list(&node, Source, &search, &page).await.map(Json)
}

/// Create a source. It publishes as the user `source:NAME`.
#[utoipa::path(
    post, path = "/api/v1/sources", tag = "sinks and sources",
    params(TestOptions),
    request_body = ObjectSettings,
    responses((status = CREATED, body = ObjectInfo), Problem)
)]
async fn create_source(
    State(node): HandlerState,
    caller: Caller,
    QueryParams(test): QueryParams<TestOptions>,
    JsonBody(settings): JsonBody<ObjectSettings>,
) -> Result<(StatusCode, Json<ObjectInfo>), Problem> {
    let info = catalog::create(&node, &caller, Source, &settings, test).await?;
    Ok((StatusCode::CREATED, Json(info)))
}

/// Get a source's settings and state.
#[utoipa::path(
    get, path = "/api/v1/sources/{name}", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name")),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn show_source(
    State(node): HandlerState,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    catalog::show(&node, Source, &name).await.map(Json)
}

/// Change some of a source's settings.
#[utoipa::path(
    patch, path = "/api/v1/sources/{name}", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name"), TestOptions, DiscardOptions),
    request_body = ObjectSettings,
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn update_source(
    State(node): HandlerState,
    caller: Caller,
    PathParam(name): PathParam<String>,
    QueryParams(test): QueryParams<TestOptions>,
    JsonBody(settings): JsonBody<ObjectSettings>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::update(&node, &caller, Source, &name, &settings, test).await?;
    Ok(Json(info))
}

/// Delete a source and its position.
#[utoipa::path(
    delete, path = "/api/v1/sources/{name}", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name"), DiscardOptions),
    responses((status = NO_CONTENT, description = "Source deleted"), Problem)
)]
async fn delete_source(
    State(node): HandlerState,
    caller: Caller,
    PathParam(name): PathParam<String>,
) -> Result<StatusCode, Problem> {
    catalog::delete(&node, &caller, Source, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Pause a source. Its messages wait until it is resumed.
#[utoipa::path(
    post, path = "/api/v1/sources/{name}/pause", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name")),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn pause_source(
    State(node): HandlerState,
    caller: Caller,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::set_paused(&node, &caller, Source, &name, true).await?;
    Ok(Json(info))
}

/// Resume a paused source.
#[utoipa::path(
    post, path = "/api/v1/sources/{name}/resume", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name")),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn resume_source(
    State(node): HandlerState,
    caller: Caller,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::set_paused(&node, &caller, Source, &name, false).await?;
    Ok(Json(info))
}
