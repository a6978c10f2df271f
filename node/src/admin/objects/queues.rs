//! Queues and their dead letters: `/api/v1/queues`.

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
use quorate_model::object::ObjectKind::Queue;
use utoipa_axum::routes;

use super::bulk::{self, Operation};
use super::catalog;
use super::messages;
use crate::admin::caller::Caller;
use crate::admin::local_node::{HandlerState, Router};
use crate::admin::scope::Scope;
use crate::admin::search::Search;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_queues, create_queue))
        .routes(routes!(show_queue, update_queue, delete_queue))
        .routes(routes!(list_queue_messages, purge_queue_messages))
        .routes(routes!(list_dead_letters, purge_dead_letters))
        .routes(routes!(purge_dead_letter))
        .routes(routes!(retry_dead_letters))
        .routes(routes!(retry_dead_letter))
        .routes(routes!(purge_matching_dead_letters))
        .routes(routes!(retry_matching_dead_letters))
}

/// List queues, sorted by name.
#[utoipa::path(
    get, path = "/api/v1/queues", tag = "streams and queues",
    params(Search, PageRequest, TenantParam),
    responses((status = OK, body = ObjectPage), Problem)
)]
async fn list_queues(
    State(node): HandlerState,
    scope: Scope,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<ObjectPage>, Problem> {
    catalog::list(&node, scope, Queue, &search, &page)
        .await
        .map(Json)
}

/// Create a queue. It captures every matching message that is published after the response.
#[utoipa::path(
    post, path = "/api/v1/queues", tag = "streams and queues",
    params(DiscardOptions, TenantParam),
    request_body = ObjectSettings,
    responses((status = CREATED, body = ObjectInfo), Problem)
)]
async fn create_queue(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    JsonBody(settings): JsonBody<ObjectSettings>,
) -> Result<(StatusCode, Json<ObjectInfo>), Problem> {
    let info = catalog::create(
        &node,
        &caller,
        scope,
        Queue,
        &settings,
        TestOptions::default(),
    )
    .await?;
    Ok((StatusCode::CREATED, Json(info)))
}

/// Get a queue's settings and statistics.
///
/// Its consumers are listed by `/api/v1/subscribers?filter=$queue/NAME`.
#[utoipa::path(
    get, path = "/api/v1/queues/{name}", tag = "streams and queues",
    params(("name" = String, Path, description = "Queue name"), TenantParam),
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn show_queue(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<Json<ObjectInfo>, Problem> {
    catalog::show(&node, scope, Queue, &name).await.map(Json)
}

/// Change some of a queue's settings. Lower limits also apply to the messages that it holds.
#[utoipa::path(
    patch, path = "/api/v1/queues/{name}", tag = "streams and queues",
    params(("name" = String, Path, description = "Queue name"), DiscardOptions, TenantParam),
    request_body = ObjectSettings,
    responses((status = OK, body = ObjectInfo), Problem)
)]
async fn update_queue(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    JsonBody(settings): JsonBody<ObjectSettings>,
) -> Result<Json<ObjectInfo>, Problem> {
    let info = catalog::update(
        &node,
        &caller,
        scope,
        Queue,
        &name,
        &settings,
        TestOptions::default(),
    )
    .await?;
    Ok(Json(info))
}

/// Delete a queue, and disconnect its subscribers. One that holds messages needs `force`.
#[utoipa::path(
    delete, path = "/api/v1/queues/{name}", tag = "streams and queues",
    params(("name" = String, Path, description = "Queue name"), DiscardOptions, TenantParam),
    responses((status = NO_CONTENT, description = "Queue deleted"), Problem)
)]
async fn delete_queue(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<StatusCode, Problem> {
    catalog::delete(&node, &caller, scope, Queue, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List a queue's unacknowledged messages, without consuming them.
#[utoipa::path(
    get, path = "/api/v1/queues/{name}/messages", tag = "streams and queues",
    params(
        ("name" = String, Path, description = "Queue name"),
        MessageSelector,
        PageRequest,
        TenantParam,
    ),
    responses((status = OK, body = StoredMessagePage), Problem)
)]
async fn list_queue_messages(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(selector): QueryParams<MessageSelector>,
    page: PageRequest,
) -> Result<Json<StoredMessagePage>, Problem> {
    let queue = catalog::find(&catalog::local(&node)?, scope, Queue, &name)?;
    let page = messages::find(&node, &queue, Selection::Waiting, selector, &page).await?;
    Ok(Json(page))
}

/// List the messages that have used up a queue's attempts.
#[utoipa::path(
    get, path = "/api/v1/queues/{name}/dead-letters", tag = "streams and queues",
    params(
        ("name" = String, Path, description = "Queue name"),
        MessageSelector,
        PageRequest,
        TenantParam,
    ),
    responses((status = OK, body = StoredMessagePage), Problem)
)]
async fn list_dead_letters(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(selector): QueryParams<MessageSelector>,
    page: PageRequest,
) -> Result<Json<StoredMessagePage>, Problem> {
    let queue = catalog::find(&catalog::local(&node)?, scope, Queue, &name)?;
    let page = messages::find(&node, &queue, Selection::DeadLetters, selector, &page).await?;
    Ok(Json(page))
}

/// Deliver all of a queue's dead letters again, each with a new set of attempts.
#[utoipa::path(
    post, path = "/api/v1/queues/{name}/dead-letters/retry", tag = "streams and queues",
    params(
        ("name" = String, Path, description = "Queue name"),
        ("from" = Option<String>, Query, description = "The previous response's `next`"),
        TenantParam,
    ),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn retry_dead_letters(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(query): QueryParams<BulkQuery>,
) -> Result<Json<BulkResult>, Problem> {
    let result = bulk::retry_all(&node, &caller, scope, Queue, &name, query).await?;
    Ok(Json(result))
}

/// Deliver one dead letter again, with a new set of attempts.
#[utoipa::path(
    post, path = "/api/v1/queues/{name}/dead-letters/{id}/retry", tag = "streams and queues",
    params(
        ("name" = String, Path, description = "Queue name"),
        ("id" = String, Path, description = "Message ID"),
        TenantParam,
    ),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn retry_dead_letter(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam((name, id)): PathParam<(String, String)>,
) -> Result<Json<MessageCount>, Problem> {
    let count = bulk::retry_one(&node, &caller, scope, Queue, &name, &id).await?;
    Ok(Json(count))
}

/// Delete all of a queue's dead letters.
#[utoipa::path(
    delete, path = "/api/v1/queues/{name}/dead-letters", tag = "streams and queues",
    params(("name" = String, Path, description = "Queue name"), DiscardOptions, TenantParam),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn purge_dead_letters(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    QueryParams(selector): QueryParams<MessageSelector>,
) -> Result<Json<MessageCount>, Problem> {
    bulk::check_selects_all(&selector)?;
    let count =
        catalog::resolve(&node, &caller, scope, Queue, &name, PurgeDeadLetters, None).await?;
    Ok(Json(count))
}

/// Delete one dead letter.
#[utoipa::path(
    delete, path = "/api/v1/queues/{name}/dead-letters/{id}", tag = "streams and queues",
    params(
        ("name" = String, Path, description = "Queue name"),
        ("id" = String, Path, description = "Message ID"),
        DiscardOptions,
        TenantParam,
    ),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn purge_dead_letter(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam((name, id)): PathParam<(String, String)>,
) -> Result<Json<MessageCount>, Problem> {
    let count = catalog::resolve(
        &node,
        &caller,
        scope,
        Queue,
        &name,
        PurgeDeadLetters,
        Some(&id),
    )
    .await?;
    Ok(Json(count))
}

/// Deliver those of a queue's dead letters again that have a given publisher or reason.
#[utoipa::path(
    post, path = "/api/v1/queues/{name}/dead-letters/matching/retry", tag = "streams and queues",
    params(("name" = String, Path, description = "Queue name"), BulkQuery, TenantParam),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn retry_matching_dead_letters(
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
        Queue,
        &name,
        Operation::RetryDeadLetters,
        query,
    )
    .await?;
    Ok(Json(result))
}

/// Delete those of a queue's dead letters that have a given publisher or reason.
#[utoipa::path(
    delete, path = "/api/v1/queues/{name}/dead-letters/matching", tag = "streams and queues",
    params(
        ("name" = String, Path, description = "Queue name"),
        BulkQuery,
        DiscardOptions,
        TenantParam,
    ),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn purge_matching_dead_letters(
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
        Queue,
        &name,
        Operation::PurgeDeadLetters,
        query,
    )
    .await?;
    Ok(Json(result))
}

/// Delete one publisher's unacknowledged messages from a queue, apart from dead letters.
#[utoipa::path(
    delete, path = "/api/v1/queues/{name}/messages", tag = "streams and queues",
    params(
        ("name" = String, Path, description = "Queue name"),
        BulkQuery,
        DiscardOptions,
        TenantParam,
    ),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn purge_queue_messages(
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
        Queue,
        &name,
        Operation::PurgeMessages,
        query,
    )
    .await?;
    Ok(Json(result))
}
