//! Sources: `/api/v1/sources`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    BulkQuery, BulkResult, DiscardOptions, MessageCount, MessageSelector, ObjectInfo, ObjectPage,
    ObjectSettings, Problem, StoredMessagePage, TenantParam, TestOptions,
};
use quorate_admin::{JsonBody, PageRequest, PathParam, QueryParams};
use quorate_model::message_log::objects::PendingAction::PurgeDeadLetters;
use quorate_model::message_log::objects::Selection;
use quorate_model::object::ObjectKind::Source;
use utoipa_axum::routes;

use super::bulk::{self, Operation};
use super::{catalog, messages};
use crate::admin::caller::Caller;
use crate::admin::local_node::{HandlerState, Router};
use crate::admin::scope::Scope;
use crate::admin::search::Search;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_sources, create_source))
        .routes(routes!(show_source, update_source, delete_source))
        .routes(routes!(pause_source))
        .routes(routes!(resume_source))
        .routes(routes!(list_source_dead_letters, purge_source_dead_letters))
        .routes(routes!(purge_source_dead_letter))
        .routes(routes!(retry_source_dead_letters))
        .routes(routes!(retry_source_dead_letter))
        .routes(routes!(purge_matching_source_dead_letters))
        .routes(routes!(retry_matching_source_dead_letters))
}

/// List sources, sorted by name.
#[utoipa::path(
    get, path = "/api/v1/sources", tag = "sinks and sources",
    params(Search, PageRequest, TenantParam),
    responses((status = OK, body = ObjectPage), Problem)
)]
async fn list_sources(
    State(node): HandlerState,
    scope: Scope,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<ObjectPage>, Problem> {
    catalog::list(&node, scope, Source, &search, &page)
        .await
        .map(Json)
}

/// Create a source. It publishes as the user `source:NAME`.
#[utoipa::path(
    post, path = "/api/v1/sources", tag = "sinks and sources",
    params(TestOptions, DiscardOptions, TenantParam),
    request_body = ObjectSettings,
    responses((status = CREATED, body = ObjectInfo), Problem)
)]
async fn create_source(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    QueryParams(test): QueryParams<TestOptions>,
    JsonBody(settings): JsonBody<ObjectSettings>,
) -> Result<(StatusCode, Json<ObjectInfo>), Problem> {
    let info = catalog::create(&node, &caller, scope, Source, &settings, test).await?;
    Ok((StatusCode::CREATED, Json(info)))
}

/// Get a source's settings and state.
#[utoipa::path(
    get, path = "/api/v1/sources/{name}", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name"), TenantParam),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn show_source(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    catalog::show(&node, scope, Source, &name).await.map(Json)
}

/// Change some of a source's settings.
#[utoipa::path(
    patch, path = "/api/v1/sources/{name}", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Source name"),
        TestOptions,
        DiscardOptions,
        TenantParam,
    ),
    request_body = ObjectSettings,
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn update_source(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(test): QueryParams<TestOptions>,
    JsonBody(settings): JsonBody<ObjectSettings>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::update(&node, &caller, scope, Source, &name, &settings, test).await?;
    Ok(Json(info))
}

/// Delete a source and its position. It needs `force`, because unread messages may wait upstream.
#[utoipa::path(
    delete, path = "/api/v1/sources/{name}", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name"), DiscardOptions, TenantParam),
    responses((status = NO_CONTENT, description = "Source deleted"), Problem)
)]
async fn delete_source(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<StatusCode, Problem> {
    catalog::delete(&node, &caller, scope, Source, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Pause a source. Its messages wait until it is resumed.
#[utoipa::path(
    post, path = "/api/v1/sources/{name}/pause", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name"), TenantParam),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn pause_source(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::set_paused(&node, &caller, scope, Source, &name, true).await?;
    Ok(Json(info))
}

/// Resume a paused source.
#[utoipa::path(
    post, path = "/api/v1/sources/{name}/resume", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name"), TenantParam),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn resume_source(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::set_paused(&node, &caller, scope, Source, &name, false).await?;
    Ok(Json(info))
}

/// List the messages that a source could not publish.
#[utoipa::path(
    get, path = "/api/v1/sources/{name}/dead-letters", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Source name"),
        MessageSelector,
        PageRequest,
        TenantParam,
    ),
    responses((status = OK, body = StoredMessagePage), Problem)
)]
async fn list_source_dead_letters(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(selector): QueryParams<MessageSelector>,
    page: PageRequest,
) -> Result<Json<StoredMessagePage>, Problem> {
    let source = catalog::find(&catalog::local(&node)?, scope, Source, &name)?;
    let page = messages::find(&node, &source, Selection::DeadLetters, selector, &page).await?;
    Ok(Json(page))
}

/// Publish all of a source's dead letters again.
#[utoipa::path(
    post, path = "/api/v1/sources/{name}/dead-letters/retry", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Source name"),
        ("from" = Option<String>, Query, description = "The previous response's `next`"),
        TenantParam,
    ),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn retry_source_dead_letters(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(query): QueryParams<BulkQuery>,
) -> Result<Json<BulkResult>, Problem> {
    let result = bulk::retry_all(&node, &caller, scope, Source, &name, query).await?;
    Ok(Json(result))
}

/// Publish one dead letter again.
#[utoipa::path(
    post, path = "/api/v1/sources/{name}/dead-letters/{id}/retry", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Source name"),
        ("id" = String, Path, description = "Message ID"),
        TenantParam,
    ),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn retry_source_dead_letter(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam((name, id)): PathParam<(String, String)>,
) -> Result<Json<MessageCount>, Problem> {
    let count = bulk::retry_one(&node, &caller, scope, Source, &name, &id).await?;
    Ok(Json(count))
}

/// Delete all of a source's dead letters.
#[utoipa::path(
    delete, path = "/api/v1/sources/{name}/dead-letters", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name"), DiscardOptions, TenantParam),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn purge_source_dead_letters(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(selector): QueryParams<MessageSelector>,
) -> Result<Json<MessageCount>, Problem> {
    bulk::check_selects_all(&selector)?;
    let count =
        catalog::resolve(&node, &caller, scope, Source, &name, PurgeDeadLetters, None).await?;
    Ok(Json(count))
}

/// Delete one dead letter.
#[utoipa::path(
    delete, path = "/api/v1/sources/{name}/dead-letters/{id}", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Source name"),
        ("id" = String, Path, description = "Message ID"),
        DiscardOptions,
        TenantParam,
    ),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn purge_source_dead_letter(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam((name, id)): PathParam<(String, String)>,
) -> Result<Json<MessageCount>, Problem> {
    let count = catalog::resolve(
        &node,
        &caller,
        scope,
        Source,
        &name,
        PurgeDeadLetters,
        Some(&id),
    )
    .await?;
    Ok(Json(count))
}

/// Publish those of a source's dead letters again that have a given reason.
#[utoipa::path(
    post, path = "/api/v1/sources/{name}/dead-letters/matching/retry", tag = "sinks and sources",
    params(("name" = String, Path, description = "Source name"), BulkQuery, TenantParam),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn retry_matching_source_dead_letters(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(query): QueryParams<BulkQuery>,
) -> Result<Json<BulkResult>, Problem> {
    let result = bulk::run(
        &node,
        &caller,
        scope,
        Source,
        &name,
        Operation::RetryDeadLetters,
        query,
    )
    .await?;
    Ok(Json(result))
}

/// Delete those of a source's dead letters that have a given reason.
#[utoipa::path(
    delete, path = "/api/v1/sources/{name}/dead-letters/matching", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Source name"),
        BulkQuery,
        DiscardOptions,
        TenantParam,
    ),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn purge_matching_source_dead_letters(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(query): QueryParams<BulkQuery>,
) -> Result<Json<BulkResult>, Problem> {
    let result = bulk::run(
        &node,
        &caller,
        scope,
        Source,
        &name,
        Operation::PurgeDeadLetters,
        query,
    )
    .await?;
    Ok(Json(result))
}
