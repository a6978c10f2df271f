//! Delayed messages: `/api/v1/delayed`.
//!
//! One object holds those of all tenants. A message belongs to the tenant of its topic.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{
    BulkQuery, BulkResult, Code, DelayedCount, DelayedReleased, DiscardOptions, MessageCount,
    MessageSelector, Problem, ReleaseRequest, StoredMessagePage, TenantParam,
};
use quorate_admin::{JsonBody, PageRequest, PathParam, QueryParams};
use quorate_model::access::UserName;
use quorate_model::access::command::Edit;
use quorate_model::ids::{ObjectId, TenantId};
use quorate_model::message_log::objects::{
    Amount, BulkAction, ListRequest, MessageFilter, ObjectRequest, ObjectResponse, Selection,
};
use quorate_model::object::PartitionOffset;
use utoipa_axum::routes;

use super::audience::{Audience, local_tenants};
use super::bulk::Cancellation;
use super::messages::Scan;
use super::{bulk, held_back, messages, v3};
use crate::admin::access::{apply, current_policy, local_policy, require_finalized, try_again};
use crate::admin::caller::Caller;
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::scope::Scope;
use crate::admin::users::check_not_login;

/// A listing counts a tenant's messages for this long.
const COUNT_TIME_LIMIT: Duration = Duration::from_secs(2);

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
    params(MessageSelector, PageRequest, TenantParam),
    responses((status = OK, body = StoredMessagePage), Problem)
)]
async fn list_delayed(
    State(node): HandlerState,
    scope: Scope,
    QueryParams(selector): QueryParams<MessageSelector>,
    page: PageRequest,
) -> Result<Json<StoredMessagePage>, Problem> {
    let audience = Audience::Tenant(scope.tenant);
    let mut filter = audience.filter(selector)?;
    let is_shared = !scope.tenant.is_default() || local_tenants(&node)?.are_in_use();
    filter.tenant = is_shared.then_some(scope.tenant);
    let object = ObjectId::DELAYED;
    let found =
        messages::search(&node, object, Selection::Waiting, &filter, &audience, &page).await?;
    let total = if is_shared {
        count(&node, scope.tenant).await?
    } else {
        messages::stats(&node, object).await?.held
    };
    Ok(Json(found.into_page(total)))
}

fn all_of(tenant: TenantId) -> MessageFilter {
    MessageFilter {
        tenant: Some(tenant),
        ..MessageFilter::default()
    }
}

/// Too low if the time runs out.
async fn count(node: &LocalNode, tenant: TenantId) -> Result<Amount, Problem> {
    let object = ObjectId::DELAYED;
    let mut scan = Scan::new(node, object, Selection::Waiting, all_of(tenant), None).await?;
    scan.run_for(node, BulkAction::Count, COUNT_TIME_LIMIT)
        .await?;
    Ok(Amount {
        messages: scan.count,
        bytes: scan.bytes,
    })
}

/// The number of a tenant's delayed messages. `None` if they cannot be counted in time.
pub(in crate::admin) async fn count_all(node: &LocalNode, tenant: TenantId) -> Option<u64> {
    let object = ObjectId::DELAYED;
    let scan = Scan::new(node, object, Selection::Waiting, all_of(tenant), None).await;
    let mut scan = scan.ok()?;
    let result = scan
        .run_for(node, BulkAction::Count, COUNT_TIME_LIMIT)
        .await;
    (result.is_ok() && scan.is_done()).then_some(scan.count)
}

/// Removes all delayed messages of a tenant, one page in each step. A broker drops any that is
/// stored afterwards once it is due.
pub(in crate::admin) async fn purge_tenant(
    node: &LocalNode,
    tenant: TenantId,
) -> Result<(), Problem> {
    let filter = all_of(tenant);
    let object = ObjectId::DELAYED;
    messages::resolve_matching(node, object, Selection::Waiting, BulkAction::Purge, &filter)
        .await?;
    Ok(())
}

/// Cancel all delayed messages that have not been published.
#[utoipa::path(
    delete, path = "/api/v1/delayed", tag = "streams and queues",
    params(
        ("from" = Option<String>, Query, description = "The previous response's `next`"),
        DiscardOptions,
        TenantParam,
    ),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn cancel_all_delayed(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    QueryParams(query): QueryParams<BulkQuery>,
) -> Result<Json<BulkResult>, Problem> {
    if query.user.is_some() || query.client.is_some() || query.reason.is_some() {
        return Err(Problem::usage("this request cancels all delayed messages")
            .with_hint("to select some, use the path `delayed/matching`"));
    }
    let is_shared = current_policy(&node).await?.tenants().are_in_use();
    let cancelled = if is_shared || can_search(&node)? {
        let cancellation = Cancellation::All { from: query.from };
        bulk::cancel_delayed(&node, &caller, scope.tenant, cancellation).await?
    } else {
        let cancelled = v3::cancel_not_due(&node, &caller, scope.tenant, None).await?;
        BulkResult {
            count: cancelled.count,
            next: None,
            remaining: None,
            expired: None,
        }
    };
    Ok(Json(cancelled))
}

fn can_search(node: &LocalNode) -> Result<bool, Problem> {
    node.view(|view| view.cluster_version() >= messages::SEARCH_VERSION)
}

/// For a path whose response cannot say where to continue.
async fn cancel_to_end(
    node: &LocalNode,
    caller: &Caller,
    tenant: TenantId,
    cancellation: Cancellation,
) -> Result<MessageCount, Problem> {
    let BulkResult { count, next, .. } =
        bulk::cancel_delayed(node, caller, tenant, cancellation).await?;
    if next.is_some() {
        let error = format!("time ran out after {count} messages; repeat the request");
        return Err(try_again(error));
    }
    Ok(MessageCount { count })
}

/// Cancel one publisher's delayed messages.
#[utoipa::path(
    delete, path = "/api/v1/delayed/matching", tag = "streams and queues",
    params(BulkQuery, DiscardOptions, TenantParam),
    responses((status = OK, body = BulkResult), Problem)
)]
async fn cancel_matching_delayed(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    QueryParams(query): QueryParams<BulkQuery>,
) -> Result<Json<BulkResult>, Problem> {
    let cancellation = Cancellation::Matching(query);
    let result = bulk::cancel_delayed(&node, &caller, scope.tenant, cancellation).await?;
    Ok(Json(result))
}

/// Cancel a delayed message that has not been published.
#[utoipa::path(
    delete, path = "/api/v1/delayed/{id}", tag = "streams and queues",
    params(("id" = String, Path, description = "Message ID"), DiscardOptions, TenantParam),
    responses((status = OK, body = MessageCount), Problem)
)]
async fn cancel_delayed(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(id): PathParam<String>,
) -> Result<Json<MessageCount>, Problem> {
    // An ID is never reused, so its owner cannot change before the cancellation.
    let mut cancelled = MessageCount { count: 0 };
    if owner_of(&node, &id).await? == Some(scope.tenant) {
        cancelled = if can_search(&node)? {
            let cancellation = Cancellation::Message(messages::parse_id(&id)?);
            cancel_to_end(&node, &caller, scope.tenant, cancellation).await?
        } else {
            v3::cancel_not_due(&node, &caller, scope.tenant, Some(&id)).await?
        };
    }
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
    params(TenantParam),
    request_body = ReleaseRequest,
    responses((status = OK, body = DelayedReleased), Problem)
)]
async fn release_delayed(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    JsonBody(request): JsonBody<ReleaseRequest>,
) -> Result<Json<DelayedReleased>, Problem> {
    let name = UserName::in_tenant(scope.tenant, &request.user).map_err(Problem::usage)?;
    check_not_login(&node, scope.tenant, &request.user)?;
    require_finalized(&node, "delayed messages cannot be released").await?;
    let edit = Edit::ReleaseDelayed { name: name.clone() };
    // Counted first, because an overdue message can be published as soon as it is released.
    let policy = current_policy(&node).await?;
    let before = held_back::count(&node, &policy, None, held_back::Authors::User(&name)).await;
    let (_, unconfirmed) = apply(&node, &caller, "delayed.release", name.to_string(), edit).await?;
    let after = held_back::count(
        &node,
        &local_policy(&node)?,
        None,
        held_back::Authors::User(&name),
    )
    .await;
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

/// `None` if there is no such message.
async fn owner_of(node: &LocalNode, id: &str) -> Result<Option<TenantId>, Problem> {
    let PartitionOffset { number, offset } = messages::parse_id(id)?;
    if number != ObjectId::DELAYED.partition_number() {
        return Ok(None);
    }
    let request = ObjectRequest::List(ListRequest {
        object: ObjectId::DELAYED,
        selection: Selection::Waiting,
        from: offset,
        limit: 1,
    });
    let ObjectResponse::List(listing) = messages::read(node, request).await? else {
        return Err(messages::malformed_response());
    };
    let first = listing.batch.messages().next();
    let found = first.filter(|message| message.offset == offset);
    Ok(found.map(|message| TenantId::of(message.topic)))
}
