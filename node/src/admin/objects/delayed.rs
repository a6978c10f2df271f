//! Delayed messages: `/api/v1/delayed`.

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{
    BulkQuery, BulkResult, Code, DelayedCount, DelayedReleased, DiscardOptions, MessageCount,
    MessageSelector, Problem, ReleaseRequest, StoredMessagePage,
};
use quorate_admin::{JsonBody, PageRequest, PathParam, QueryParams};
use quorate_model::access::UserName;
use quorate_model::access::command::Edit;
use quorate_model::ids::ObjectId;
use quorate_model::message_log::objects::{BulkAction, MessageFilter, PendingAction, Selection};
use utoipa_axum::routes;

use super::{bulk, held_back, loss, messages};
use crate::admin::access::{apply, current_policy, local_policy, require_finalized};
use crate::admin::caller::Caller;
use crate::admin::discard;
use crate::admin::local_node::{HandlerState, LocalNode, Router};

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_delayed, cancel_all_delayed))
        .routes(routes!(cancel_matching_delayed))
        .routes(routes!(cancel_delayed))
        .routes(routes!(release_delayed))
}

/// List the delayed messages that have not been published yet.
#[utoipa::path(
    get, path = "/api/v1/delayed", tag = "streams and queues",
    params(MessageSelector, PageRequest),
    responses((status = OK, body = StoredMessagePage), Problem)
)]
async fn list_delayed(
    State(node): HandlerState,
    QueryParams(selector): QueryParams<MessageSelector>,
    page: PageRequest,
) -> Result<Json<StoredMessagePage>, Problem> {
    let page = messages::find(
        &node,
        ObjectId::DELAYED,
        Selection::Waiting,
        selector,
        &page,
    )
    .await?;
    Ok(Json(page))
}

/// Cancel all delayed messages that have not been published.
#[utoipa::path(
    delete, path = "/api/v1/delayed", tag = "streams and queues",
    params(DiscardOptions),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn cancel_all_delayed(
    State(node): HandlerState,
    caller: Caller,
    QueryParams(selector): QueryParams<MessageSelector>,
) -> Result<Json<MessageCount>, Problem> {
    if !selector.is_empty() {
        return Err(Problem::usage("this request cancels all delayed messages")
            .with_hint("to select some, use the path `delayed/matching`"));
    }
    let mut cancelled = cancel(&node, &caller, None).await?;
    cancelled.count += cancel_due(&node, &caller).await?;
    Ok(Json(cancelled))
}

/// Removes what [`cancel`] spares. A held-back message is due during each of its checks, and would
/// otherwise be published once its hold ends.
async fn cancel_due(node: &LocalNode, caller: &Caller) -> Result<u64, Problem> {
    if node.view(|view| view.cluster_version() < messages::SEARCH_VERSION)? {
        return Ok(0);
    }
    let all = MessageFilter::default();
    let object = ObjectId::DELAYED;
    let count =
        messages::resolve_matching(node, object, Selection::Waiting, BulkAction::Purge, &all)
            .await?;
    if count > 0 {
        let target = format!("$delayed: all that were due, count: {count}");
        node.audit(caller, "delayed.cancel", target).await;
    }
    Ok(count)
}

/// Cancel one publisher's delayed messages.
#[utoipa::path(
    delete, path = "/api/v1/delayed/matching", tag = "streams and queues",
    params(BulkQuery, DiscardOptions),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn cancel_matching_delayed(
    State(node): HandlerState,
    caller: Caller,
    QueryParams(query): QueryParams<BulkQuery>,
) -> Result<Json<BulkResult>, Problem> {
    bulk::cancel_delayed(&node, &caller, query).await.map(Json)
}

/// Cancel a delayed message that is not due yet.
#[utoipa::path(
    delete, path = "/api/v1/delayed/{id}", tag = "streams and queues",
    params(("id" = String, Path, description = "Message ID"), DiscardOptions),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn cancel_delayed(
    State(node): HandlerState,
    caller: Caller,
    PathParam(id): PathParam<String>,
) -> Result<Json<MessageCount>, Problem> {
    let cancelled = cancel(&node, &caller, Some(&id)).await?;
    if cancelled.count == 0 {
        let error = format!("delayed message {id} is unknown, cancelled or already due");
        let hint = "run `quorate delayed list` to see the IDs";
        return Err(Problem::new(Code::NotFound, error).with_hint(hint));
    }
    Ok(Json(cancelled))
}

/// Release the delayed messages of a user that a revocation or a new password holds back.
///
/// Those that are overdue are published within a minute.
#[utoipa::path(
    post, path = "/api/v1/delayed/release", tag = "streams and queues",
    request_body = ReleaseRequest,
    responses((status = OK, body = DelayedReleased), Problem)
)]
async fn release_delayed(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<ReleaseRequest>,
) -> Result<Json<DelayedReleased>, Problem> {
    let name = UserName::new(request.user.as_str()).map_err(Problem::usage)?;
    require_finalized(&node, "delayed messages cannot be released").await?;
    let edit = Edit::ReleaseDelayed { name: name.clone() };
    // Counted first, because an overdue message can be published as soon as it is released.
    let policy = current_policy(&node).await?;
    let before = held_back::count(&node, &policy, None, Some(&name)).await;
    let (_, unconfirmed) = apply(&node, &caller, "delayed.release", request.user, edit).await?;
    let after = held_back::count(&node, &local_policy(&node)?, None, Some(&name)).await;
    let released = before.map(|before| DelayedCount {
        messages: before
            .messages
            .saturating_sub(after.map_or(0, |after| after.messages)),
        complete: before.complete && after.is_none_or(|after| after.complete),
    });
    Ok(Json(DelayedReleased {
        released: released.filter(|count| count.messages > 0 || !count.complete),
        held_back: after,
        unconfirmed,
    }))
}

async fn cancel(
    node: &LocalNode,
    caller: &Caller,
    id: Option<&str>,
) -> Result<MessageCount, Problem> {
    let action = PendingAction::CancelDelayed;
    discard::check(
        caller,
        loss::of_pending(node, ObjectId::DELAYED, action, id),
    )
    .await?;
    messages::resolve(node, caller, ObjectId::DELAYED, "$delayed", action, id).await
}
