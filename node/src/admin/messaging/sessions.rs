//! Persistent sessions: `/api/v1/sessions`. They are fetched from a core.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    Applied, BacklogInfo, Code, DiscardOptions, PersistentSessionInfo, PersistentSessionPage,
    Problem, SessionTransfer, SessionsDropped, TenantParam,
};
use quorate_admin::{JsonBody, PageRequest, PathParam, QueryParams};
use quorate_model::access::{Coverage, UserName};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::object::subscribed_filter;
use quorate_model::protocol::control::{
    ControlRequest, ControlResponse, SessionBacklog, SessionOrder, SessionReport,
};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use utoipa_axum::routes;

use super::paging::{KeyKind, fetch_page};
use super::stored_rights::StoredRights;
use super::subscribers::stored_subscription_info;
use crate::admin::access::{blocking, confirm, current_policy, try_again};
use crate::admin::caller::Caller;
use crate::admin::discard::{self, Loss};
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::problems::unexpected_response;
use crate::admin::scope::Scope;
use crate::admin::search::Search;
use crate::admin::users::check_not_login;
use crate::terminal::escape_backquotes;

/// How long a request waits for sessions to be deleted or handed over. With the wait for the
/// confirmation that follows, it ends before the client's timeout.
const COMPLETION_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_sessions, drop_sessions))
        .routes(routes!(list_sessions_by_backlog))
        .routes(routes!(show_session))
        .routes(routes!(show_session_by_query, drop_session))
        .routes(routes!(transfer_session))
}

/// List persistent sessions, sorted by client ID.
#[utoipa::path(
    get,
    path = "/api/v1/sessions",
    tag = "sessions",
    params(Search, PageRequest, TenantParam),
    responses((status = OK, body = PersistentSessionPage), Problem)
)]
async fn list_sessions(
    State(node): HandlerState,
    scope: Scope,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<PersistentSessionPage>, Problem> {
    let node = &*node;
    // The limit is never 1, which would make the core include topic filters.
    let fetch_rows = |from: String, limit: u32| {
        let search = search.clone();
        async move {
            let found = fetch(node, scope, SessionOrder::ByName { search, from }, limit).await?;
            Ok((found.sessions, found.total))
        }
    };
    let key = |session: &PersistentSessionInfo| session.client.clone();
    let found = fetch_page(node, scope.tenant, KeyKind::Reader, &page, fetch_rows, key).await?;
    Ok(Json(PersistentSessionPage {
        sessions: found.rows,
        total: found.total,
        next: found.next,
    }))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DropQuery {
    /// Name of a stored user, or from a certificate, a JWT or the HTTP backend
    user: String,
}

/// Delete all persistent sessions of a principal, and disconnect their clients.
#[utoipa::path(
    delete,
    path = "/api/v1/sessions",
    tag = "sessions",
    params(DropQuery, DiscardOptions, TenantParam),
    responses((status = OK, body = SessionsDropped), Problem)
)]
async fn drop_sessions(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    QueryParams(query): QueryParams<DropQuery>,
) -> Result<Json<SessionsDropped>, Problem> {
    let user = UserName::in_tenant(scope.tenant, &query.user).map_err(Problem::usage)?;
    discard::check(&caller, discard::of_users(&node, vec![user.clone()])).await?;
    let sessions = node.read(ClusterState::sessions_snapshot).await?;
    let counted = user.clone();
    let dropped = blocking(move || Ok(sessions.count_of(&counted))).await?;
    if dropped == 0 {
        check_not_login(&node, scope.tenant, &query.user)?;
    }
    let target = format!("user {user} (sessions: {dropped})");
    let command = Command::DropSessions { user: user.clone() };
    let (committed, _) = node
        .commit(&caller, "session.drop", target, command)
        .await?;
    let deleted = wait_until(&node, |state| !state.is_dropping_sessions_of(&user)).await?;
    Ok(Json(SessionsDropped {
        user: query.user,
        dropped: dropped as u64,
        complete: deleted.is_some(),
        unconfirmed: confirm(&node, deleted.unwrap_or(committed)).await?,
    }))
}

/// Returns a revision at which `is_done` holds, or `None` on timeout.
async fn wait_until(
    node: &LocalNode,
    is_done: impl Fn(&ClusterState) -> bool,
) -> Result<Option<Revision>, Problem> {
    let deadline = Instant::now() + COMPLETION_WAIT;
    loop {
        if node.read(&is_done).await? {
            return Ok(Some(node.cluster.announced_revision()));
        }
        if Instant::now() >= deadline {
            return Ok(None);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// List the persistent sessions with the most waiting messages, largest backlog first.
#[utoipa::path(
    get,
    path = "/api/v1/sessions/backlog",
    tag = "sessions",
    params(("limit" = Option<u32>, Query, description = "Page size, 1-1000 (default 100)"), TenantParam),
    responses((status = OK, body = PersistentSessionPage), Problem)
)]
async fn list_sessions_by_backlog(
    State(node): HandlerState,
    scope: Scope,
    page: PageRequest,
) -> Result<Json<PersistentSessionPage>, Problem> {
    let found = fetch(&node, scope, SessionOrder::ByBacklog, page.limit).await?;
    Ok(Json(found))
}

/// Get one persistent session, including its topic filters.
#[utoipa::path(
    get,
    path = "/api/v1/sessions/by-client/{client}",
    tag = "sessions",
    params(("client" = String, Path, description = "MQTT client ID"), TenantParam),
    responses((status = OK, body = PersistentSessionInfo), Problem)
)]
pub(super) async fn show_session(
    State(node): HandlerState,
    scope: Scope,
    PathParam(client): PathParam<String>,
) -> Result<Json<PersistentSessionInfo>, Problem> {
    // Fetch the first session at or after `client`. With a limit of 1, the core includes its topic
    // filters.
    let order = SessionOrder::ByName {
        search: String::new(),
        from: client.clone(),
    };
    let found = fetch(&node, scope, order, 1).await?;
    let mut sessions = found.sessions.into_iter();
    let session = sessions.find(|session| session.client == client);
    session.map(Json).ok_or_else(|| {
        Problem::new(
            Code::NotFound,
            escape_backquotes(&format!("no persistent session for client {client:?}")),
        )
        .with_hint("run `quorate session list` to see all sessions")
    })
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct SessionQuery {
    /// MQTT client ID
    client: String,
}

/// Get one persistent session. Unlike a path, the query can hold the IDs `.` and `..`.
#[utoipa::path(
    get, path = "/api/v1/session", tag = "sessions",
    params(SessionQuery, TenantParam),
    responses(
        (status = OK, body = PersistentSessionInfo),
        (status = NOT_FOUND, description = "No such session", body = Problem),
        Problem
    )
)]
async fn show_session_by_query(
    node: HandlerState,
    scope: Scope,
    QueryParams(query): QueryParams<SessionQuery>,
) -> Result<Json<PersistentSessionInfo>, Problem> {
    show_session(node, scope, PathParam(query.client)).await
}

/// Delete a client's session with its subscriptions and messages, and disconnect the client.
#[utoipa::path(
    delete, path = "/api/v1/session", tag = "sessions",
    params(SessionQuery, DiscardOptions, TenantParam),
    responses(
        (status = NO_CONTENT, description = "Committed; the client's node disconnects it"),
        (status = NOT_FOUND, description = "No such session", body = Problem),
        Problem
    )
)]
async fn drop_session(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    QueryParams(query): QueryParams<SessionQuery>,
) -> Result<StatusCode, Problem> {
    let client = ClientId::in_tenant(scope.tenant, &query.client).map_err(Problem::usage)?;
    discard::check(&caller, discard::of_sessions(&node, vec![client.clone()])).await?;
    let target = client.to_string();
    let command = Command::DropSession { client };
    node.commit(&caller, "session.drop", target, command)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Give a persistent session, with its subscriptions and messages, to another principal.
///
/// Its client is disconnected, and can resume the session only under the new name.
#[utoipa::path(
    post, path = "/api/v1/session/transfer", tag = "sessions",
    params(DiscardOptions, TenantParam),
    request_body = SessionTransfer,
    responses(
        (status = OK, body = Applied),
        (status = NOT_FOUND, description = "No such session", body = Problem),
        Problem
    )
)]
async fn transfer_session(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    JsonBody(request): JsonBody<SessionTransfer>,
) -> Result<Json<Applied>, Problem> {
    let client = ClientId::in_tenant(scope.tenant, &request.client).map_err(Problem::usage)?;
    let user = UserName::in_tenant(scope.tenant, &request.to_user).map_err(Problem::usage)?;
    check_not_login(&node, scope.tenant, &request.to_user)?;
    let command = Command::TransferSession {
        client: client.clone(),
        user: user.clone(),
    };
    let version = node.read(|state| state.view().cluster_version()).await?;
    if command.required_version() > Some(version) {
        let error = "sessions cannot be transferred until the upgrade is finalized";
        let hint = "upgrade all nodes, and run `quorate cluster upgrade finalize`";
        return Err(Problem::new(Code::NotAllowed, error).with_hint(hint));
    }
    let count = async {
        let mut loss = unreadable_backlog(&node, client.clone(), user.clone()).await?;
        loss.include(discard::of_transfer(&node, &client, &user).await?);
        Ok(loss)
    };
    discard::check(&caller, count).await?;
    let target = format!("{client} to user {user}");
    node.commit(&caller, "session.transfer", target, command)
        .await?;
    let handed_over = wait_until(&node, |state| {
        let owner = state.owner(&client);
        owner.is_none_or(|owner| owner.user.as_ref() == Some(&user))
    });
    let Some(revision) = handed_over.await? else {
        return Err(try_again(
            "the session is transferred, but its old connection may still be open",
        ));
    };
    let unconfirmed = confirm(&node, revision).await?;
    Ok(Json(Applied {
        unconfirmed,
        held_back: None,
    }))
}

/// The session's backlog, if the rules may deny `user` a part that its present user can receive.
async fn unreadable_backlog(
    node: &LocalNode,
    client: ClientId,
    user: UserName,
) -> Result<Loss, Problem> {
    let policy = current_policy(node).await?;
    let sessions = node.read(ClusterState::sessions_snapshot).await?;
    let readers = [ReaderId::Session(client.clone())];
    let denied = blocking(move || {
        let reader = ReaderId::Session(client.clone());
        let previous = sessions.user_of(&reader);
        if previous.as_ref() == Some(&user) {
            return Ok(None);
        }
        let old = StoredRights::new(&policy, &client, previous.as_ref());
        let new = StoredRights::new(&policy, &client, Some(&user));
        let mut filters = sessions.positions(&reader, 0).map(|(filter, _)| filter);
        Ok(filters.find(|filter| {
            new.subscribe(filter, QoS::AtLeastOnce) != Coverage::All
                && old.subscribe(filter, QoS::AtLeastOnce) != Coverage::None
        }))
    });
    let Some(filter) = denied.await? else {
        return Ok(Loss::default());
    };
    let filter = escape_backquotes(&format!("{:?}", filter.plain()));
    Ok(Loss::new(
        discard::backlog(node, &readers).await?,
        |messages| {
            format!("the new user may not receive all of {filter}, and misses up to {messages}")
        },
    ))
}

/// The returned page has no `next`.
async fn fetch(
    node: &LocalNode,
    scope: Scope,
    order: SessionOrder,
    limit: u32,
) -> Result<PersistentSessionPage, Problem> {
    let request = ControlRequest::sessions(scope.tenant, order, limit);
    let mut reports = match node.call_any_core(request).await? {
        ControlResponse::Sessions(reports) => reports,
        other => return Err(unexpected_response(&other)),
    };
    if scope.is_confined {
        // The lag counts the messages of all tenants.
        for report in &mut reports.sessions {
            let backlog = report.backlog.as_ref();
            report.lag = backlog.map_or(0, |backlog| backlog.messages);
        }
    }
    let node_name = node.node_names();
    let offset = node.cluster.clock_offset();
    let to_info = |report| session_info(report, offset, &node_name);
    Ok(PersistentSessionPage {
        sessions: reports.sessions.into_iter().map(to_info).collect(),
        total: reports.total,
        next: None,
    })
}

pub(super) const fn backlog_info(backlog: &SessionBacklog) -> BacklogInfo {
    BacklogInfo {
        messages: backlog.messages,
        bytes: backlog.bytes,
        complete: backlog.complete,
    }
}

fn session_info(
    report: SessionReport,
    offset: ClockOffset,
    node_name: impl Fn(NodeId) -> String,
) -> PersistentSessionInfo {
    // `u64::MAX` means that the session never expires.
    let expires = report.expires.filter(|expires| expires.get() < u64::MAX);
    PersistentSessionInfo {
        client: report.reader.plain_name().into_owned(),
        node: report.node.map(node_name),
        expires: expires.map(|time| offset.format(time)),
        lag: report.lag,
        backlog: report.backlog.as_ref().map(backlog_info),
        subscriptions: report.subscriptions,
        filters: report
            .filters
            .iter()
            .map(|subscription| subscribed_filter(&subscription.filter).into_owned())
            .collect(),
        subscription_details: report
            .filters
            .iter()
            .map(stored_subscription_info)
            .collect(),
        user: report.user.map(|user| user.plain().to_owned()),
        node_down_at: report.node_down_at.map(|time| offset.format(time)),
    }
}
