//! Persistent sessions: `/api/v1/sessions`. They are fetched from a core.
//!
//! `DELETE /api/v1/clients/{id}` discards a single session.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{
    BacklogInfo, Code, PersistentSessionInfo, PersistentSessionPage, Problem, SessionsDropped,
};
use quorate_admin::{PageRequest, PathParam, QueryParams};
use quorate_model::access::UserName;
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::protocol::control::{
    ControlRequest, ControlResponse, SessionBacklog, SessionReport,
};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use utoipa_axum::routes;

use super::subscribers::stored_subscription_info;
use crate::admin::access::{blocking, confirm};
use crate::admin::caller::Caller;
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::problems::unexpected_response;
use crate::admin::search::Search;

/// How long a request waits for dropped sessions to be deleted. With the wait for the confirmation
/// that follows, it ends before the client's timeout.
const DELETION_WAIT: Duration = Duration::from_secs(10);
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_sessions, drop_sessions))
        .routes(routes!(list_sessions_by_backlog))
        .routes(routes!(show_session))
        .routes(routes!(show_session_by_query))
}

/// List persistent sessions, sorted by client ID.
#[utoipa::path(
    get,
    path = "/api/v1/sessions",
    tag = "sessions",
    params(Search, PageRequest),
    responses((status = OK, body = PersistentSessionPage), Problem)
)]
async fn list_sessions(
    State(node): HandlerState,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<PersistentSessionPage>, Problem> {
    let from = page.from.clone().unwrap_or_default();
    // Fetch one extra session to find the start of the next page. This also avoids a limit of 1,
    // which would make the core include topic filters.
    let limit = page.limit + 1;
    let mut found = fetch(
        &node,
        ControlRequest::Sessions {
            search,
            from,
            limit,
        },
    )
    .await?;
    found.next = page.truncate(&mut found.sessions, |session| session.client.clone());
    Ok(Json(found))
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
    params(DropQuery),
    responses((status = OK, body = SessionsDropped), Problem)
)]
async fn drop_sessions(
    State(node): HandlerState,
    caller: Caller,
    QueryParams(query): QueryParams<DropQuery>,
) -> Result<Json<SessionsDropped>, Problem> {
    let user = UserName::new(query.user.as_str()).map_err(Problem::usage)?;
    let sessions = node.read(ClusterState::sessions_snapshot).await?;
    let counted = user.clone();
    let dropped = blocking(move || Ok(sessions.count_of(&counted))).await?;
    let target = format!("user {user} (sessions: {dropped})");
    let command = Command::DropSessions { user: user.clone() };
    let (committed, _) = node
        .commit(&caller, "session.drop", target, command)
        .await?;
    let deleted = await_deletion(&node, &user).await?;
    Ok(Json(SessionsDropped {
        user: query.user,
        dropped: dropped as u64,
        complete: deleted.is_some(),
        unconfirmed: confirm(&node, deleted.unwrap_or(committed)).await?,
    }))
}

/// Returns a revision at which the user's dropped sessions are gone, or `None` on timeout.
async fn await_deletion(node: &LocalNode, user: &UserName) -> Result<Option<Revision>, Problem> {
    let deadline = Instant::now() + DELETION_WAIT;
    loop {
        if !node
            .read(|state| state.is_dropping_sessions_of(user))
            .await?
        {
            return Ok(Some(node.cluster.announced_revision()));
        }
        if Instant::now() >= deadline {
            return Ok(None);
        }
        sleep(DELETION_POLL_INTERVAL).await;
    }
}

/// List the persistent sessions with the most waiting messages, largest backlog first.
#[utoipa::path(
    get,
    path = "/api/v1/sessions/backlog",
    tag = "sessions",
    params(("limit" = Option<u32>, Query, description = "Page size, 1-1000 (default 100)")),
    responses((status = OK, body = PersistentSessionPage), Problem)
)]
async fn list_sessions_by_backlog(
    State(node): HandlerState,
    page: PageRequest,
) -> Result<Json<PersistentSessionPage>, Problem> {
    let request = ControlRequest::SessionsByBacklog { limit: page.limit };
    fetch(&node, request).await.map(Json)
}

/// Get one persistent session, including its topic filters.
#[utoipa::path(
    get,
    path = "/api/v1/sessions/by-client/{client}",
    tag = "sessions",
    params(("client" = String, Path, description = "MQTT client ID")),
    responses((status = OK, body = PersistentSessionInfo), Problem)
)]
async fn show_session(
    State(node): HandlerState,
    PathParam(client): PathParam<String>,
) -> Result<Json<PersistentSessionInfo>, Problem> {
    // Fetch the first session at or after `client`. With a limit of 1, the core includes its topic
    // filters.
    let search = String::new();
    let from = client.clone();
    let limit = 1;
    let found = fetch(
        &node,
        ControlRequest::Sessions {
            search,
            from,
            limit,
        },
    )
    .await?;
    let mut sessions = found.sessions.into_iter();
    let session = sessions.find(|session| session.client == client);
    session.map(Json).ok_or_else(|| {
        Problem::new(
            Code::NotFound,
            format!("no persistent session for client {client:?}"),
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
    params(SessionQuery),
    responses(
        (status = OK, body = PersistentSessionInfo),
        (status = NOT_FOUND, description = "No such session", body = Problem),
        Problem
    )
)]
async fn show_session_by_query(
    node: HandlerState,
    QueryParams(query): QueryParams<SessionQuery>,
) -> Result<Json<PersistentSessionInfo>, Problem> {
    show_session(node, PathParam(query.client)).await
}

/// The returned page has no `next`; a caller that paginates sets it.
async fn fetch(
    node: &LocalNode,
    request: ControlRequest,
) -> Result<PersistentSessionPage, Problem> {
    let reports = match node.call_any_core(request).await? {
        ControlResponse::Sessions(reports) => reports,
        other => return Err(unexpected_response(&other)),
    };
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
        client: report.reader.name().to_owned(),
        node: report.node.map(node_name),
        expires: expires.map(|time| offset.format(time)),
        lag: report.lag,
        backlog: report.backlog.as_ref().map(backlog_info),
        subscriptions: report.subscriptions,
        filters: report
            .filters
            .iter()
            .map(|subscription| subscription.filter.to_string())
            .collect(),
        subscription_details: report
            .filters
            .iter()
            .map(stored_subscription_info)
            .collect(),
        user: report.user.map(|user| user.to_string()),
        node_down_at: report.node_down_at.map(|time| offset.format(time)),
    }
}
