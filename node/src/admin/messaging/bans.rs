//! Bans: `/api/v1/bans`. They are read from this node's view, and changed through Raft.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{BanInfo, BanPage, BanRequest, Code, Problem, TenantParam};
use quorate_admin::{JsonBody, PageRequest, PathParam, QueryParams};
use quorate_model::cluster::ban::{Ban, BanSubject};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::TenantId;
use quorate_model::state::command::Command;
use serde::Deserialize;
use utoipa_axum::routes;

use crate::admin::access::confirm;
use crate::admin::caller::Caller;
use crate::admin::local_node::{HandlerState, Router};
use crate::admin::scope::Scope;
use crate::admin::users::check_not_login;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_bans, ban, unban_by_query))
        .routes(routes!(unban))
}

/// List active bans.
#[utoipa::path(
    get,
    path = "/api/v1/bans",
    tag = "clients",
    params(PageRequest, TenantParam),
    responses((status = OK, body = BanPage), Problem)
)]
async fn list_bans(
    State(node): HandlerState,
    scope: Scope,
    page: PageRequest,
) -> Result<Json<BanPage>, Problem> {
    let tenant = scope.tenant;
    let from = page.from.as_deref().map(|text| parse_subject(tenant, text));
    let from = from.transpose()?;
    let mut bans = Vec::new();
    let mut total = 0;
    node.cluster.view(|view| {
        let now = node.cluster.clock().now();
        let active_bans = |from| {
            view.bans_of(tenant, from)
                .filter(|(_, ban)| !ban.has_expired(now))
        };
        let entries = active_bans(from.as_ref()).take(page.limit as usize + 1);
        bans = entries
            .map(|(subject, ban)| ban_info(subject, ban, view.clock_offset()))
            .collect();
        total = active_bans(None).count() as u64;
    });
    let next = page.truncate(&mut bans, |ban: &BanInfo| ban.subject.clone());
    Ok(Json(BanPage { bans, total, next }))
}

/// Ban a client ID, user, IP address or address range, and disconnect the matching clients.
///
/// A ban on an address in the default tenant applies to the clients of all tenants.
#[utoipa::path(
    post,
    path = "/api/v1/bans",
    tag = "clients",
    params(TenantParam),
    request_body = BanRequest,
    responses((status = NO_CONTENT, description = "The ban applies to all nodes"), Problem)
)]
async fn ban(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    JsonBody(request): JsonBody<BanRequest>,
) -> Result<StatusCode, Problem> {
    let subject = parse_subject(scope.tenant, &request.subject)?;
    if let Some(name) = request.subject.strip_prefix("user:") {
        check_not_login(&node, scope.tenant, name)?;
    }
    let now = node.cluster.clock().now();
    let until = request
        .ttl_s
        .map(|seconds| now.plus_millis(seconds.saturating_mul(1_000)));
    let reason = request.reason;
    let ban = Ban { reason, until };
    let target = subject.to_string();
    let command = Command::Ban { subject, ban };
    let (revision, _) = node.commit(&caller, "ban.add", target, command).await?;
    // A node that this does not wait for serves no client until it has caught up.
    confirm(&node, revision).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct BanQuery {
    /// As shown in the list of bans
    subject: String,
}

/// Remove a ban. Unlike a path, the query is safe from a proxy that decodes `%2F`.
#[utoipa::path(
    delete,
    path = "/api/v1/bans",
    tag = "clients",
    params(BanQuery, TenantParam),
    responses(
        (status = NO_CONTENT, description = "Ban removed"),
        (status = NOT_FOUND, description = "No such ban", body = Problem),
        Problem
    )
)]
async fn unban_by_query(
    node: HandlerState,
    scope: Scope,
    caller: Caller,
    QueryParams(query): QueryParams<BanQuery>,
) -> Result<StatusCode, Problem> {
    unban(node, scope, caller, PathParam(query.subject)).await
}

/// Remove a ban. Behind a proxy, give the subject in the query instead.
#[utoipa::path(
    delete,
    path = "/api/v1/bans/{subject}",
    tag = "clients",
    params(("subject" = String, Path, description = "As shown in the list of bans"), TenantParam),
    responses((status = NO_CONTENT, description = "Ban removed"), Problem)
)]
async fn unban(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    PathParam(text): PathParam<String>,
) -> Result<StatusCode, Problem> {
    let subject = parse_subject(scope.tenant, &text)?;
    // The `Unban` command succeeds even if there is no such ban, so check here in order to tell the
    // operator.
    let mut is_banned = false;
    node.cluster
        .view(|view| is_banned = view.ban(&subject).is_some());
    if !is_banned {
        let problem = Problem::new(Code::NotFound, format!("{text} is not banned"));
        return Err(problem.with_hint("run `quorate ban list` to see the active bans"));
    }
    let target = subject.to_string();
    let command = Command::Unban { subject };
    node.commit(&caller, "ban.remove", target, command).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn ban_info(subject: &BanSubject, ban: &Ban, offset: ClockOffset) -> BanInfo {
    BanInfo {
        subject: subject.to_string(),
        reason: ban.reason.clone(),
        until: ban.until.map(|until| offset.format(until)),
    }
}

fn parse_subject(tenant: TenantId, text: &str) -> Result<BanSubject, Problem> {
    let subject = BanSubject::in_tenant(tenant, text);
    subject.map_err(|error| Problem::usage(format!("{text:?}: {error}")))
}
