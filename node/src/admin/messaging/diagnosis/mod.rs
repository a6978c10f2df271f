//! The diagnosis of a client: `/api/v1/diagnosis`. This module gathers the evidence.
//!
//! - `findings` weighs it, without I/O.
//! - `records` is each node's part of it.
//! - `catalog` describes every recorded failure and its remedy.

mod catalog;
mod findings;
mod records;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use axum::Json;
use axum::extract::State;
use findings::Evidence;
use futures::future::join3;
use quorate_admin::api::{
    BanInfo, Code, Diagnosis, DisconnectInfo, Problem, SessionInfo, TenantParam,
};
use quorate_admin::{PathParam, QueryParams};
use quorate_model::cluster::ban::{Ban, BanSubject};
use quorate_model::ids::TenantId;
use quorate_model::session::client_id::ClientId;
use records::NodeRecords;
pub(in crate::admin) use records::local_records;
use serde::Deserialize;
use utoipa_axum::routes;

use super::clients::{recent_disconnects, show_client};
use super::sessions::show_session;
use crate::admin::access::local_policy;
use crate::admin::local_node::{HandlerState, LocalNode, Router};
use crate::admin::members::Query;
use crate::admin::scope::{Scope, owner_name};

const MAX_DISCONNECTS: u32 = 20;
/// Replaces the reason for a ban in all tenants, which may name any of them.
const CLUSTER_BAN_REASON: &str = "the cluster's operator has banned this address in all tenants";

pub(super) fn router() -> Router {
    Router::new().routes(routes!(diagnose_client))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DiagnosisQuery {
    /// MQTT client ID
    client: String,
    /// The device's IP address, which identifies the connections that failed before their CONNECT
    address: Option<String>,
}

/// Find out why a client cannot connect, publish or receive. It need never have been connected.
#[utoipa::path(
    get, path = "/api/v1/diagnosis", tag = "clients",
    params(DiagnosisQuery, TenantParam),
    responses((status = OK, body = Diagnosis), Problem)
)]
async fn diagnose_client(
    State(node): HandlerState,
    scope: Scope,
    QueryParams(query): QueryParams<DiagnosisQuery>,
) -> Result<Json<Diagnosis>, Problem> {
    let id = query.client;
    let tenant = scope.tenant;
    let client = ClientId::in_tenant(tenant, &id).map_err(Problem::usage)?;
    let given_address = query.address.as_deref().map(parse_address).transpose()?;

    let (held, stored, list) = join3(
        Box::pin(show_client(
            State(node.clone()),
            scope,
            PathParam(id.clone()),
        )),
        Box::pin(show_session(
            State(node.clone()),
            scope,
            PathParam(id.clone()),
        )),
        Box::pin(recent_disconnects(
            &node,
            tenant,
            Some(id.clone()),
            MAX_DISCONNECTS,
        )),
    )
    .await;
    let mut problems = held.as_ref().err().into_iter().chain(stored.as_ref().err());
    let lookup_error = problems.find(|problem| problem.code != Code::NotFound);
    let lookup_error = lookup_error.map(|problem| problem.error.clone());
    let mut evidence = Evidence {
        tenant,
        now: node.time_of_day(),
        held: held.ok().map(|Json(held)| held),
        stored: stored.ok().map(|Json(stored)| stored),
        lookup_error,
        disconnects: list.disconnects,
        is_address_given: given_address.is_some(),
        ..Evidence::default()
    };
    evidence.addresses = match given_address {
        Some(address) => vec![address],
        None => known_addresses(evidence.session(), &evidence.disconnects),
    };
    evidence.bans = active_bans(&node, client, &evidence)?;
    if evidence.stored.is_some() && evidence.connection().is_none() {
        let query = Query::HasLostRight { client: id.clone() }.in_tenant(tenant);
        let response = Box::pin(node.members.ask_any_core::<Option<bool>>(&query)).await;
        evidence.has_lost_right = response.ok().flatten();
    }

    let query = Query::ClientRecords {
        client: id.clone(),
        addresses: evidence.addresses.clone(),
    };
    let query = query.in_tenant(tenant);
    let members = node.members.select(|_| true);
    let responses = node
        .members
        .ask_all::<NodeRecords>(members, |_| query.clone())
        .await;
    evidence.unreachable = responses.unreachable;
    for (member, records) in responses.received {
        evidence.nodes.push((member.name.to_string(), records));
    }
    let mut diagnosis = evidence.diagnose(id);
    let policy = local_policy(&node)?;
    if let Some(name) = owner_name(policy.tenants(), tenant) {
        let owner = policy.tenants().get(tenant);
        let max_stored_bytes = owner.and_then(|owner| owner.settings.quotas.max_stored_bytes);
        for finding in &mut diagnosis.findings {
            catalog::adapt_to_tenant(finding, &name, max_stored_bytes.is_some());
        }
    }
    Ok(Json(diagnosis))
}

fn parse_address(text: &str) -> Result<IpAddr, Problem> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_canonical()),
        Err(_) => Err(Problem::usage(format!("{text:?} is not an IP address"))),
    }
}

fn known_addresses(session: Option<&SessionInfo>, disconnects: &[DisconnectInfo]) -> Vec<IpAddr> {
    let peer = session.and_then(|session| session.address.as_deref());
    if let Some(Ok(peer)) = peer.map(str::parse::<SocketAddr>) {
        return vec![peer.ip().to_canonical()];
    }
    // Any device can be refused under this ID, so refusals count only if nothing else is known.
    let is_accepted = |disconnect: &DisconnectInfo| disconnect.refusal.is_none();
    let was_never_accepted = !disconnects.iter().any(is_accepted);
    let addresses: BTreeSet<IpAddr> = disconnects
        .iter()
        .filter(|disconnect| was_never_accepted || is_accepted(disconnect))
        .filter_map(|disconnect| disconnect.address.parse().ok())
        .collect();
    addresses.into_iter().collect()
}

fn active_bans(
    node: &LocalNode,
    client: ClientId,
    evidence: &Evidence,
) -> Result<Vec<BanInfo>, Problem> {
    let tenant = client.tenant();
    let mut subjects = vec![BanSubject::Client(client)];
    if let Some(user) = evidence.user() {
        subjects.push(BanSubject::User(tenant.qualify(user).into_owned()));
    }
    let now = node.cluster.clock().now();
    node.view(|view| {
        let mut bans = Vec::new();
        let mut add = |subject: String, ban: &Ban, reason: &str| {
            if !ban.has_expired(now) {
                bans.push(BanInfo {
                    subject,
                    reason: reason.to_owned(),
                    until: ban.until.map(|until| view.clock_offset().format(until)),
                });
            }
        };
        for subject in &subjects {
            if let Some(ban) = view.ban(subject) {
                add(subject.to_string(), ban, &ban.reason);
            }
        }
        for &address in &evidence.addresses {
            let subject = format!("address:{address}");
            for ban in view.own_bans_on_address(tenant, address) {
                add(subject.clone(), ban, &ban.reason);
            }
            if !tenant.is_default() {
                for ban in view.own_bans_on_address(TenantId::DEFAULT, address) {
                    add(subject.clone(), ban, CLUSTER_BAN_REASON);
                }
            }
        }
        bans
    })
}
