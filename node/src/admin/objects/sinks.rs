//! Sinks and their dead letters: `/api/v1/sinks`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    BulkQuery, BulkResult, DiscardOptions, EditPreview, MessageCount, MessageSelector, ObjectInfo,
    ObjectPage, ObjectSettings, Problem, RewindRequest, StoredMessagePage, TenantParam,
    TestOptions, UpdateOptions,
};
use quorate_admin::{JsonBody, PageRequest, PathParam, QueryParams};
use quorate_model::message_log::objects::PendingAction::PurgeDeadLetters;
use quorate_model::message_log::objects::Selection;
use quorate_model::object::ObjectKind::Sink;
use utoipa_axum::routes;

use super::bulk::{self, Operation};
use super::catalog;
use super::edits;
use super::messages;
use super::stream_sinks;
use crate::admin::caller::Caller;
use crate::admin::local_node::{HandlerState, Router};
use crate::admin::scope::Scope;
use crate::admin::search::Search;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_sinks, create_sink))
        .routes(routes!(show_sink, update_sink, delete_sink))
        .routes(routes!(preview_sink_update))
        .routes(routes!(pause_sink))
        .routes(routes!(resume_sink))
        .routes(routes!(rewind_sink))
        .routes(routes!(list_sink_messages, purge_sink_messages))
        .routes(routes!(list_sink_dead_letters, purge_sink_dead_letters))
        .routes(routes!(purge_sink_dead_letter))
        .routes(routes!(retry_sink_dead_letters))
        .routes(routes!(retry_sink_dead_letter))
        .routes(routes!(purge_matching_sink_dead_letters))
        .routes(routes!(retry_matching_sink_dead_letters))
}

/// List sinks, sorted by name.
#[utoipa::path(
    get, path = "/api/v1/sinks", tag = "sinks and sources",
    params(Search, PageRequest, TenantParam),
    responses((status = OK, body = ObjectPage), Problem)
)]
async fn list_sinks(
    State(node): HandlerState,
    scope: Scope,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<ObjectPage>, Problem> {
    catalog::list(&node, scope, Sink, &search, &page)
        .await
        .map(Json)
}

/// Create a sink. It captures every matching message that is published after the response.
#[utoipa::path(
    post, path = "/api/v1/sinks", tag = "sinks and sources",
    params(TestOptions, DiscardOptions, TenantParam),
    request_body = ObjectSettings,
    responses((status = CREATED, body = ObjectInfo), Problem)
)]
async fn create_sink(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    QueryParams(test): QueryParams<TestOptions>,
    JsonBody(mut settings): JsonBody<ObjectSettings>,
) -> Result<(StatusCode, Json<ObjectInfo>), Problem> {
    stream_sinks::resolve_start(&node, scope, &mut settings).await?;
    let info = catalog::create(&node, &caller, scope, Sink, &settings, test).await?;
    Ok((StatusCode::CREATED, Json(info)))
}

/// Get a sink's settings and state.
#[utoipa::path(
    get, path = "/api/v1/sinks/{name}", tag = "sinks and sources",
    params(("name" = String, Path, description = "Sink name"), TenantParam),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn show_sink(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    catalog::show(&node, scope, Sink, &name).await.map(Json)
}

/// Change some of a sink's settings. Waiting messages keep the rule that accepted them.
#[utoipa::path(
    patch, path = "/api/v1/sinks/{name}", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Sink name"),
        UpdateOptions,
        DiscardOptions,
        TenantParam,
    ),
    request_body = ObjectSettings,
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn update_sink(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(options): QueryParams<UpdateOptions>,
    JsonBody(settings): JsonBody<ObjectSettings>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::update(&node, &caller, scope, Sink, &name, &settings, options).await?;
    Ok(Json(info))
}

/// Try changed settings on a sink's oldest waiting messages. Nothing is changed or sent.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/preview", tag = "sinks and sources",
    params(("name" = String, Path, description = "Sink name"), TenantParam),
    request_body = ObjectSettings,
    responses((status = OK, body = EditPreview), Problem)
)]
async fn preview_sink_update(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
    JsonBody(settings): JsonBody<ObjectSettings>,
) -> Result<Json<EditPreview>, Problem> {
    edits::preview(&node, scope, &name, &settings)
        .await
        .map(Json)
}

/// Delete a sink. One that holds messages needs `force`.
#[utoipa::path(
    delete, path = "/api/v1/sinks/{name}", tag = "sinks and sources",
    params(("name" = String, Path, description = "Sink name"), DiscardOptions, TenantParam),
    responses((status = NO_CONTENT, description = "Sink deleted"), Problem)
)]
async fn delete_sink(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<StatusCode, Problem> {
    catalog::delete(&node, &caller, scope, Sink, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Pause a sink. Its messages wait until it is resumed.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/pause", tag = "sinks and sources",
    params(("name" = String, Path, description = "Sink name"), TenantParam),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn pause_sink(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::set_paused(&node, &caller, scope, Sink, &name, true).await?;
    Ok(Json(info))
}

/// Resume a paused sink.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/resume", tag = "sinks and sources",
    params(("name" = String, Path, description = "Sink name"), TenantParam),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn resume_sink(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::set_paused(&node, &caller, scope, Sink, &name, false).await?;
    Ok(Json(info))
}

/// Deliver a sink's stream from another position, with the same IDs and the current rule.
///
/// Skipping undelivered messages needs `force`.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/rewind", tag = "sinks and sources",
    params(("name" = String, Path, description = "Sink name"), DiscardOptions, TenantParam),
    request_body = RewindRequest,
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn rewind_sink(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    JsonBody(request): JsonBody<RewindRequest>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = stream_sinks::rewind(&node, &caller, scope, &name, &request.from).await?;
    Ok(Json(info))
}

/// List a sink's undelivered messages.
#[utoipa::path(
    get, path = "/api/v1/sinks/{name}/messages", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Sink name"),
        MessageSelector,
        PageRequest,
        TenantParam,
    ),
    responses((status = OK, body = StoredMessagePage), Problem)
)]
async fn list_sink_messages(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(selector): QueryParams<MessageSelector>,
    page: PageRequest,
) -> Result<Json<StoredMessagePage>, Problem> {
    let sink = catalog::find(&catalog::local(&node)?, scope, Sink, &name)?;
    let page = messages::find(&node, &sink, Selection::Waiting, selector, &page).await?;
    Ok(Json(page))
}

/// List the messages that a sink's rule or target has rejected.
#[utoipa::path(
    get, path = "/api/v1/sinks/{name}/dead-letters", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Sink name"),
        MessageSelector,
        PageRequest,
        TenantParam,
    ),
    responses((status = OK, body = StoredMessagePage), Problem)
)]
async fn list_sink_dead_letters(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(selector): QueryParams<MessageSelector>,
    page: PageRequest,
) -> Result<Json<StoredMessagePage>, Problem> {
    let sink = catalog::find(&catalog::local(&node)?, scope, Sink, &name)?;
    let page = messages::find(&node, &sink, Selection::DeadLetters, selector, &page).await?;
    Ok(Json(page))
}

/// Deliver all of a sink's dead letters again, with its present settings.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/dead-letters/retry", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Sink name"),
        ("from" = Option<String>, Query, description = "The previous response's `next`"),
        TenantParam,
    ),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn retry_sink_dead_letters(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(query): QueryParams<BulkQuery>,
) -> Result<Json<BulkResult>, Problem> {
    let result = bulk::retry_all(&node, &caller, scope, Sink, &name, query).await?;
    Ok(Json(result))
}

/// Deliver one dead letter again, with the sink's present settings.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/dead-letters/{id}/retry", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Sink name"),
        ("id" = String, Path, description = "Message ID"),
        TenantParam,
    ),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn retry_sink_dead_letter(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam((name, id)): PathParam<(String, String)>,
) -> Result<Json<MessageCount>, Problem> {
    let count = bulk::retry_one(&node, &caller, scope, Sink, &name, &id).await?;
    Ok(Json(count))
}

/// Delete all of a sink's dead letters.
#[utoipa::path(
    delete, path = "/api/v1/sinks/{name}/dead-letters", tag = "sinks and sources",
    params(("name" = String, Path, description = "Sink name"), DiscardOptions, TenantParam),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn purge_sink_dead_letters(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(selector): QueryParams<MessageSelector>,
) -> Result<Json<MessageCount>, Problem> {
    bulk::check_selects_all(&selector)?;
    let count =
        catalog::resolve(&node, &caller, scope, Sink, &name, PurgeDeadLetters, None).await?;
    Ok(Json(count))
}

/// Delete one dead letter.
#[utoipa::path(
    delete, path = "/api/v1/sinks/{name}/dead-letters/{id}", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Sink name"),
        ("id" = String, Path, description = "Message ID"),
        DiscardOptions,
        TenantParam,
    ),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn purge_sink_dead_letter(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam((name, id)): PathParam<(String, String)>,
) -> Result<Json<MessageCount>, Problem> {
    let count = catalog::resolve(
        &node,
        &caller,
        scope,
        Sink,
        &name,
        PurgeDeadLetters,
        Some(&id),
    )
    .await?;
    Ok(Json(count))
}

/// Deliver those of a sink's dead letters again that have a given publisher or reason.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/dead-letters/matching/retry", tag = "sinks and sources",
    params(("name" = String, Path, description = "Sink name"), BulkQuery, TenantParam),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn retry_matching_sink_dead_letters(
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
        Sink,
        &name,
        Operation::RetryDeadLetters,
        query,
    )
    .await?;
    Ok(Json(result))
}

/// Delete those of a sink's dead letters that have a given publisher or reason.
#[utoipa::path(
    delete, path = "/api/v1/sinks/{name}/dead-letters/matching", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Sink name"),
        BulkQuery,
        DiscardOptions,
        TenantParam,
    ),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn purge_matching_sink_dead_letters(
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
        Sink,
        &name,
        Operation::PurgeDeadLetters,
        query,
    )
    .await?;
    Ok(Json(result))
}

/// Delete one publisher's undelivered messages from a sink, apart from dead letters.
#[utoipa::path(
    delete, path = "/api/v1/sinks/{name}/messages", tag = "sinks and sources",
    params(
        ("name" = String, Path, description = "Sink name"),
        BulkQuery,
        DiscardOptions,
        TenantParam,
    ),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn purge_sink_messages(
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
        Sink,
        &name,
        Operation::PurgeMessages,
        query,
    )
    .await?;
    Ok(Json(result))
}
