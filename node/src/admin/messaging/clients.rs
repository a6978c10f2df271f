//! MQTT clients: `/api/v1/clients`. A core knows which node owns each client, and that node knows
//! the details of its session.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    ClientFilter, ClientInfo, ClientKicked, ClientPage, Code, DisconnectInfo, DisconnectList,
    PendingMessage, Problem, Rate, SessionInfo, TenantParam,
};
use quorate_admin::{PageRequest, PathParam, QueryParams};
use quorate_broker::{ClientReport, Disconnect};
use quorate_model::cluster::member::Member;
use quorate_model::ids::{NodeId, TenantId};
use quorate_model::object::subscribed_filter;
use quorate_model::protocol::control::{
    ClientReports, ClientSelector, ControlRequest, ControlResponse,
};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::ClusterState;
use quorate_model::state::reply::Rejection;
use quorate_model::tenant;
use quorate_mqtt::session;
use serde::Deserialize;
use utoipa_axum::routes;

use super::paging::{KeyKind, fetch_page};
use super::subscribers::subscription_info;
use crate::admin::caller::Caller;
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::members::Query;
use crate::admin::problems::{UNKNOWN_CLIENT_HINT, from_rejection, unexpected_response};
use crate::admin::scope::Scope;
use crate::admin::search::Search;
use crate::terminal::escape_backquotes;

const KICK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_clients))
        .routes(routes!(show_client, kick_client))
        .routes(routes!(show_client_by_query, kick_client_by_query))
        .routes(routes!(kick))
        .routes(routes!(list_disconnects))
}

/// List the MQTT clients of all nodes, sorted by client ID.
#[utoipa::path(
    get,
    path = "/api/v1/clients",
    tag = "clients",
    params(ClientFilter, PageRequest, TenantParam),
    responses((status = OK, body = ClientPage), Problem)
)]
async fn list_clients(
    State(node): HandlerState,
    scope: Scope,
    Search { search }: Search,
    QueryParams(filter): QueryParams<ClientFilter>,
    page: PageRequest,
) -> Result<Json<ClientPage>, Problem> {
    let owner = filter
        .node
        .map(|name| node.members.find(&name))
        .transpose()?;
    let selector = ClientSelector {
        search,
        node: owner.map(|member| member.id),
        is_connected: filter.connected,
    };
    let node = &*node;
    let fetch = |from: String, limit: u32| {
        let selector = selector.clone();
        async move {
            let owners = fetch_owners(node, scope.tenant, selector, &from, limit).await?;
            Ok((owners.clients, owners.total))
        }
    };
    let key = |(client, _): &(ClientId, NodeId)| client.plain().to_owned();
    let found = fetch_page(node, scope.tenant, KeyKind::ClientId, &page, fetch, key).await?;
    Ok(Json(ClientPage {
        clients: describe(node, scope.tenant, &found.rows, false).await,
        total: found.total,
        next: found.next,
    }))
}

/// Get one MQTT client, including its topic filters.
#[utoipa::path(
    get,
    path = "/api/v1/clients/{id}",
    tag = "clients",
    params(("id" = String, Path, description = "MQTT client ID"), TenantParam),
    responses((status = OK, body = ClientInfo), Problem)
)]
pub(super) async fn show_client(
    State(node): HandlerState,
    scope: Scope,
    PathParam(id): PathParam<String>,
) -> Result<Json<ClientInfo>, Problem> {
    let mut owners = fetch_owners(&node, scope.tenant, ClientSelector::default(), &id, 1).await?;
    // A core of release 0.3 returns the next client if there is none with this ID.
    owners.clients.retain(|(client, _)| client.plain() == id);
    let client = describe(&node, scope.tenant, &owners.clients, true)
        .await
        .pop();
    client.map(Json).ok_or_else(|| {
        Problem::new(
            Code::NotFound,
            escape_backquotes(&format!("no client with ID {id:?}")),
        )
        .with_hint(UNKNOWN_CLIENT_HINT)
    })
}

/// Disconnect a client, and keep its session.
#[utoipa::path(
    delete,
    path = "/api/v1/clients/{id}",
    tag = "clients",
    params(("id" = String, Path, description = "MQTT client ID"), TenantParam),
    responses(
        (status = NO_CONTENT, description = "The client is disconnected"),
        Problem
    )
)]
async fn kick_client(
    node: HandlerState,
    scope: Scope,
    caller: Caller,
    PathParam(id): PathParam<String>,
) -> Result<StatusCode, Problem> {
    disconnect(&node, scope.tenant, &caller, id).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ClientQuery {
    /// MQTT client ID
    id: String,
}

/// Get one MQTT client. Unlike a path, the query can hold the IDs `.` and `..`.
#[utoipa::path(
    get, path = "/api/v1/client", tag = "clients",
    params(ClientQuery, TenantParam),
    responses(
        (status = OK, body = ClientInfo),
        (status = NOT_FOUND, description = "No such client", body = Problem),
        Problem
    )
)]
async fn show_client_by_query(
    node: HandlerState,
    scope: Scope,
    QueryParams(query): QueryParams<ClientQuery>,
) -> Result<Json<ClientInfo>, Problem> {
    show_client(node, scope, PathParam(query.id)).await
}

/// Disconnect a client, and keep its session. The query can hold any ID.
#[utoipa::path(
    delete, path = "/api/v1/client", tag = "clients",
    params(ClientQuery, TenantParam),
    responses(
        (status = NO_CONTENT, description = "The client is disconnected"),
        (status = NOT_FOUND, description = "No such client", body = Problem),
        Problem
    )
)]
async fn kick_client_by_query(
    node: HandlerState,
    scope: Scope,
    caller: Caller,
    QueryParams(query): QueryParams<ClientQuery>,
) -> Result<StatusCode, Problem> {
    kick_client(node, scope, caller, PathParam(query.id)).await
}

/// Disconnect a client, keep its session, and report whether it was connected.
///
/// Prefer this to DELETE, with which release 0.3 discards the session.
#[utoipa::path(
    post, path = "/api/v1/client/kick", tag = "clients",
    params(ClientQuery, TenantParam),
    responses(
        (status = OK, body = ClientKicked),
        (status = NOT_FOUND, description = "No such client", body = Problem),
        Problem
    )
)]
async fn kick(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    QueryParams(query): QueryParams<ClientQuery>,
) -> Result<Json<ClientKicked>, Problem> {
    let was_connected = disconnect(&node, scope.tenant, &caller, query.id).await?;
    Ok(Json(ClientKicked { was_connected }))
}

/// Has the client's node close its connection. Returns whether there was one.
async fn disconnect(
    node: &LocalNode,
    tenant: TenantId,
    caller: &Caller,
    id: String,
) -> Result<bool, Problem> {
    let client = ClientId::in_tenant(tenant, &id).map_err(Problem::usage)?;
    let target = client.to_string();
    let copy = |state: &ClusterState| (state.sessions_snapshot(), state.owners_snapshot());
    let (sessions, owners) = node.read(copy).await?;
    let owner = owners.node_of(&client);
    let session = sessions.report(&ReaderId::Session(client), &[], 0);
    let owner = match (owner, session) {
        (None, None) => return Err(from_rejection(&Rejection::NoSuchClient)),
        (None, Some(_)) => return Ok(false),
        (Some(_), Some(session)) if session.expires.is_some() => return Ok(false),
        (Some(owner), _) => owner,
    };
    // Audited first, because the kick can take effect without a response.
    node.audit(caller, "client.kick", target).await;
    let query = Query::Kick { client: id }.in_tenant(tenant);
    let response = node
        .members
        .ask_once::<bool>(owner, &query, KICK_TIMEOUT)
        .await;
    response.map_err(|problem| {
        let name = node.node_names()(owner);
        let error = format!("{name} did not confirm the kick: {problem}");
        Problem::new(Code::TryAgain, error).with_hint(
            "check that the node is up and upgraded; `quorate ban add` also disconnects a client \
             and keeps its session",
        )
    })
}

pub(in crate::admin) async fn kick_locally(
    node: &LocalNode,
    tenant: TenantId,
    id: &str,
) -> Result<bool, Problem> {
    let client = ClientId::in_tenant(tenant, id).map_err(Problem::usage)?;
    Ok(node.broker()?.kick(client).await)
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DisconnectQuery {
    /// Only the disconnects of the client with this ID
    client: Option<String>,
    /// Maximum number of disconnects, 1-1000 (default 100)
    limit: Option<u32>,
}

/// List recent disconnects and refused connections, newest first. Each node keeps 10,000 of each.
#[utoipa::path(
    get, path = "/api/v1/disconnects", tag = "clients",
    params(DisconnectQuery, TenantParam),
    responses((status = OK, body = DisconnectList), Problem)
)]
async fn list_disconnects(
    State(node): HandlerState,
    scope: Scope,
    QueryParams(DisconnectQuery { client, limit }): QueryParams<DisconnectQuery>,
) -> Result<Json<DisconnectList>, Problem> {
    let limit = PageRequest::check_limit(limit.unwrap_or(PageRequest::DEFAULT_LIMIT))?;
    parse_client(scope.tenant, client.as_deref())?;
    let list = recent_disconnects(&node, scope.tenant, client, limit).await;
    Ok(Json(list))
}

pub(super) fn parse_client(
    tenant: TenantId,
    id: Option<&str>,
) -> Result<Option<ClientId>, Problem> {
    let client = id.map(|id| ClientId::in_tenant(tenant, id));
    client.transpose().map_err(Problem::usage)
}

pub(super) async fn recent_disconnects(
    node: &LocalNode,
    tenant: TenantId,
    client: Option<String>,
    limit: u32,
) -> DisconnectList {
    let members = &node.members;
    let query = Query::Disconnects { client, limit }.in_tenant(tenant);
    let responses = members
        .ask_all::<Vec<DisconnectInfo>>(members.serving(), |_| query.clone())
        .await;
    let mut disconnects: Vec<_> = responses
        .received
        .into_iter()
        .flat_map(|(_, list)| list)
        .collect();
    disconnects.sort_by(|a, b| (&b.time, b.epoch).cmp(&(&a.time, a.epoch)));
    disconnects.truncate(limit as usize);
    DisconnectList {
        disconnects,
        unreachable: responses.unreachable,
    }
}

/// Fetches up to `limit` client IDs, starting at the plain ID `from`, and the node that owns each.
async fn fetch_owners(
    node: &LocalNode,
    tenant: TenantId,
    selector: ClientSelector,
    from: &str,
    limit: u32,
) -> Result<ClientReports, Problem> {
    // The core lists the tenant that the prefix names.
    if tenant::is_qualified(from) {
        return Err(Problem::usage(format!("{from:?} is not a client ID")));
    }
    let request = ControlRequest::Clients {
        selector: Box::new(selector),
        from: tenant.qualify(from).into_owned(),
        limit,
    };
    match node.call_any_core(request).await? {
        ControlResponse::Clients(owners) => Ok(owners),
        other => Err(unexpected_response(&other)),
    }
}

/// Fetches session details from each client's node. Clients on nodes that do not respond are
/// returned without details.
async fn describe(
    node: &LocalNode,
    tenant: TenantId,
    clients: &[(ClientId, NodeId)],
    include_details: bool,
) -> Vec<ClientInfo> {
    let mut by_owner = BTreeMap::<NodeId, Vec<String>>::new();
    for (client, owner) in clients {
        let ids = by_owner.entry(*owner).or_default();
        ids.push(client.plain().to_owned());
    }
    let owners = node
        .members
        .select(|member| by_owner.contains_key(&member.id));
    let query = |owner: &Member| {
        let query = Query::Clients {
            ids: by_owner[&owner.id].clone(),
            include_details,
        };
        query.in_tenant(tenant)
    };
    let responses = node
        .members
        .ask_all::<Vec<(String, SessionInfo)>>(owners, query)
        .await;
    let mut sessions: BTreeMap<_, _> = responses
        .received
        .into_iter()
        .flat_map(|(_, list)| list)
        .collect();
    let node_name = node.node_names();
    let to_info = |(client, owner): &(ClientId, NodeId)| ClientInfo {
        id: client.plain().to_owned(),
        node: node_name(*owner),
        session: sessions.remove(client.plain()),
    };
    clients.iter().map(to_info).collect()
}

pub(in crate::admin) async fn local_clients(
    node: &LocalNode,
    tenant: TenantId,
    ids: &[String],
    include_details: bool,
) -> Result<Vec<(String, SessionInfo)>, Problem> {
    let limit = if include_details {
        1
    } else {
        PageRequest::MAX_LIMIT as usize
    };
    let clients = ids
        .iter()
        .take(limit)
        .flat_map(|id| ClientId::in_tenant(tenant, id))
        .collect();
    let reports = node.broker()?.describe(clients, include_details).await;
    Ok(reports
        .iter()
        .map(|report| (report.client.plain().to_owned(), session_info(report)))
        .collect())
}

pub(in crate::admin) fn local_disconnects(
    node: &LocalNode,
    tenant: TenantId,
    client: Option<&str>,
    limit: u32,
) -> Result<Vec<DisconnectInfo>, Problem> {
    let client = parse_client(tenant, client)?;
    let broker = node.broker()?;
    let disconnects = broker.disconnects(tenant, client.as_ref(), limit as usize);
    let refusals = broker.refusals(tenant, client.as_ref(), limit as usize);
    let to_info = |disconnect: Disconnect| DisconnectInfo {
        client: disconnect.client.plain().to_owned(),
        node: node.config.node.name.to_string(),
        address: disconnect.address.to_string(),
        time: disconnect.time.rfc3339(),
        epoch: disconnect.epoch.revision().get(),
        reason: disconnect.reason().to_owned(),
        refusal: None,
    };
    let mut entries: Vec<_> = disconnects.into_iter().map(to_info).collect();
    for (time, refused) in refusals {
        let client = refused.client.unwrap_or_default();
        entries.push(DisconnectInfo {
            client: tenant::plain(&client).to_owned(),
            node: node.config.node.name.to_string(),
            address: refused.address.to_string(),
            time: time.rfc3339(),
            epoch: 0,
            reason: refused.cause.name().to_owned(),
            refusal: Some(tenant::without_prefixes(&refused.detail).into_owned()),
        });
    }
    Ok(entries)
}

pub(super) const fn rate_info(rate: quorate_broker::Rate) -> Rate {
    Rate {
        messages: rate.messages,
        bytes: rate.bytes,
    }
}

pub(super) fn session_info(report: &ClientReport) -> SessionInfo {
    let subscriptions = report.subscriptions.iter();
    SessionInfo {
        // Only a connected client has a remote address.
        connected: report.address.is_some(),
        address: report.address.map(|address| address.to_string()),
        user: report.user.as_ref().map(|user| user.plain().to_owned()),
        protocol: report.negotiated.version.to_string(),
        keepalive_timeout_s: report.negotiated.keep_alive_timeout_ms / 1_000,
        expiry_s: report.expiry_s,
        subscriptions: report.subscription_count as u64,
        queued: report.load.queued as u64,
        published: rate_info(report.load.published),
        delivered: rate_info(report.load.delivered),
        inflight: report.load.inflight as u64,
        filters: subscriptions
            .clone()
            .map(|report| subscribed_filter(&report.subscription.filter).into_owned())
            .collect(),
        subscription_details: subscriptions.map(subscription_info).collect(),
        messages: report.messages.iter().map(pending_message).collect(),
        listener: report.listener.clone(),
        epoch: report.epoch.revision().get(),
        since: report.since.rfc3339(),
        disconnect_reason: report.disconnect_cause.map(|cause| cause.name().to_owned()),
    }
}

fn pending_message(pending: &session::PendingMessage) -> PendingMessage {
    let message = pending.message.as_deref();
    PendingMessage {
        state: pending
            .awaiting
            .map_or("queued", |(_, packet)| packet)
            .to_owned(),
        packet_id: pending.awaiting.map(|(id, _)| id.get()),
        qos: pending.qos as u8,
        topic: message.map(|message| tenant::plain(message.topic()).to_owned()),
        size: message.map(|message| message.payload().len() as u64),
    }
}
