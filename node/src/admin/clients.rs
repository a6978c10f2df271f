//! MQTT clients: `/api/v1/clients`. A core knows which node owns each client, and that node knows
//! the details of its session.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use futures::future::join_all;
use quorate_admin::api::{ClientInfo, ClientPage, Code, Problem, SessionInfo};
use quorate_admin::{PageRequest, PathParam};
use quorate_model::ids::NodeId;
use quorate_model::protocol::control::{
    ClientReport, ClientReports, ControlRequest, ControlResponse,
};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use utoipa_axum::routes;

use super::caller::Caller;
use super::local_node::{HandlerState, LocalNode, Router};
use super::problems::{UNKNOWN_CLIENT_HINT, unexpected_response};

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_clients))
        .routes(routes!(show_client, kick_client))
}

/// List the MQTT clients of all nodes, sorted by client ID.
#[utoipa::path(
    get,
    path = "/api/v1/clients",
    tag = "clients",
    params(PageRequest),
    responses((status = OK, body = ClientPage), Problem)
)]
async fn list_clients(
    State(node): HandlerState,
    page: PageRequest,
) -> Result<Json<ClientPage>, Problem> {
    let from = page.from.clone().unwrap_or_default();
    let mut owners = fetch_owners(&node, from, page.limit + 1).await?;
    let next = page.truncate(&mut owners.clients, |(client, _)| client.to_string());
    Ok(Json(ClientPage {
        clients: describe(&node, &owners.clients).await,
        total: owners.total,
        next,
    }))
}

/// Get one MQTT client, including its topic filters.
#[utoipa::path(
    get,
    path = "/api/v1/clients/{id}",
    tag = "clients",
    params(("id" = String, Path, description = "MQTT client ID")),
    responses((status = OK, body = ClientInfo), Problem)
)]
async fn show_client(
    State(node): HandlerState,
    PathParam(id): PathParam<String>,
) -> Result<Json<ClientInfo>, Problem> {
    // Fetch the first client ID at or after `id`, and keep it only if it is `id` itself.
    let mut owners = fetch_owners(&node, id.clone(), 1).await?;
    owners.clients.retain(|(client, _)| client.as_str() == id);
    let client = describe(&node, &owners.clients).await.pop();
    client.map(Json).ok_or_else(|| {
        Problem::new(Code::NotFound, format!("no client with ID {id:?}"))
            .with_hint(UNKNOWN_CLIENT_HINT)
    })
}

/// Disconnect a client and discard its session.
#[utoipa::path(
    delete,
    path = "/api/v1/clients/{id}",
    tag = "clients",
    params(("id" = String, Path, description = "MQTT client ID")),
    responses(
        (status = NO_CONTENT, description = "Committed; the client's node disconnects it"),
        Problem
    )
)]
async fn kick_client(
    State(node): HandlerState,
    caller: Caller,
    PathParam(id): PathParam<String>,
) -> Result<StatusCode, Problem> {
    let client = ClientId::new(id.as_str()).map_err(Problem::usage)?;
    let command = Command::Kick { client };
    node.commit(&caller, "client.kick", id, command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Fetches up to `limit` client IDs, starting at `from`, and the node that owns each.
async fn fetch_owners(
    node: &LocalNode,
    from: String,
    limit: u32,
) -> Result<ClientReports, Problem> {
    let request = ControlRequest::Clients { from, limit };
    match node.call_any_core(request).await? {
        ControlResponse::Clients(owners) => Ok(owners),
        other => Err(unexpected_response(&other)),
    }
}

/// Fetches session details from each client's node. Clients on nodes that do not respond are
/// returned without details.
async fn describe(node: &LocalNode, clients: &[(ClientId, NodeId)]) -> Vec<ClientInfo> {
    let mut by_owner = BTreeMap::<NodeId, Vec<ClientId>>::new();
    for (client, owner) in clients {
        by_owner.entry(*owner).or_default().push(client.clone());
    }
    let requests = by_owner.into_iter().map(|(owner, clients)| async move {
        let request = ControlRequest::DescribeClients { clients };
        match node.cluster.call(owner, request).await {
            Ok(ControlResponse::ClientDetails(reports)) => reports,
            _ => Vec::new(),
        }
    });
    let reports = join_all(requests).await.into_iter().flatten();
    let mut reports: BTreeMap<ClientId, ClientReport> = reports
        .map(|report| (report.client.clone(), report))
        .collect();
    let node_name = node.node_names();
    let to_info = |(client, owner): &(ClientId, NodeId)| ClientInfo {
        id: client.to_string(),
        node: node_name(*owner),
        session: reports.remove(client).map(session_info),
    };
    clients.iter().map(to_info).collect()
}

fn session_info(report: ClientReport) -> SessionInfo {
    SessionInfo {
        // Only a connected client has a remote address.
        connected: report.address.is_some(),
        address: report.address,
        user: report.user,
        protocol: report.protocol,
        keepalive_timeout_s: report.keepalive_timeout_s,
        expiry_s: report.expiry_s,
        subscriptions: report.subscriptions,
        queued: report.queued,
        inflight: report.inflight,
        filters: report.filters.iter().map(ToString::to_string).collect(),
    }
}
