//! Delayed messages: `/api/v1/delayed`.

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{Code, DiscardOptions, MessageCount, Problem, StoredMessagePage};
use quorate_admin::{PageRequest, PathParam};
use quorate_model::ids::ObjectId;
use quorate_model::message_log::objects::{PendingAction, Selection};
use utoipa_axum::routes;

use super::{loss, messages};
use crate::admin::caller::Caller;
use crate::admin::discard;
use crate::admin::local_node::{HandlerState, LocalNode, Router};

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_delayed, cancel_all_delayed))
        .routes(routes!(cancel_delayed))
}

/// List the delayed messages that have not been published yet.
#[utoipa::path(
    get, path = "/api/v1/delayed", tag = "streams and queues",
    params(PageRequest),
    responses((status = OK, body = StoredMessagePage), Problem)
)]
async fn list_delayed(
    State(node): HandlerState,
    page: PageRequest,
) -> Result<Json<StoredMessagePage>, Problem> {
    let page = messages::list(&node, ObjectId::DELAYED, Selection::Waiting, &page).await?;
    Ok(Json(page))
}

/// Cancel all delayed messages that are not due yet.
#[utoipa::path(
    delete, path = "/api/v1/delayed", tag = "streams and queues",
    params(DiscardOptions),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn cancel_all_delayed(
    State(node): HandlerState,
    caller: Caller,
) -> Result<Json<MessageCount>, Problem> {
    cancel(&node, &caller, None).await.map(Json)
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
