//! Console login by OpenID Connect: `/api/v1/login/oidc`. Replicants forward these requests to a
//! core. See `docs/design/console-login.md`.

use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use quorate_admin::api::{
    Code, NewApiKey, OidcFinishRequest, OidcInfo, OidcProvider, OidcStart, Problem, Secret,
};
use quorate_admin::{HttpError, JsonBody, Peer};
use quorate_auth::oidc::{OidcError, Provider, Ticket, Verified};
use quorate_model::admin::{AdminCommand, PersonLogin};
use quorate_model::ids::TenantId;
use utoipa_axum::routes;

use super::api_keys::api_role;
use super::local_node::{HandlerState, LocalNode, Router};
use super::login::NewLogin;
use super::oidc_state::Outcome;
use super::scope::inactive_tenant;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(get_oidc_provider))
        .routes(routes!(start_oidc_login))
        .routes(routes!(finish_oidc_login))
}

/// Get the OpenID Connect provider through which people can log in, if there is one.
#[utoipa::path(
    get,
    path = "/api/v1/login/oidc",
    tag = "credentials",
    responses((status = OK, body = OidcInfo), Problem)
)]
async fn get_oidc_provider(State(node): HandlerState) -> Json<OidcInfo> {
    let provider = provider(&node).ok().map(|provider| OidcProvider {
        label: provider.config().label.clone(),
        console_url: provider.console_url().to_owned(),
    });
    Json(OidcInfo { provider })
}

/// Start a login by OpenID Connect. Any node can finish it.
#[utoipa::path(
    post,
    path = "/api/v1/login/oidc/start",
    tag = "credentials",
    responses((status = OK, body = OidcStart), Problem)
)]
async fn start_oidc_login(State(node): HandlerState) -> Result<Json<OidcStart>, Problem> {
    let provider = provider(&node)?;
    let ticket = Ticket::generate();
    let ticket =
        ticket.ok_or_else(|| Problem::new(Code::Internal, "cannot generate random numbers"))?;
    let url = provider.authorization_url(&ticket).await;
    Ok(Json(OidcStart {
        url: url.map_err(|error| refuse(&node, &error))?,
        ticket: Secret::new(ticket.reveal()),
    }))
}

/// Exchange the provider's authorisation code for an API key that is valid for one hour.
///
/// Without a quorum, the key can read only the cluster's health, and is valid until the quorum
/// returns.
#[utoipa::path(
    post,
    path = "/api/v1/login/oidc/finish",
    tag = "credentials",
    request_body = OidcFinishRequest,
    responses((status = OK, body = NewApiKey), Problem)
)]
async fn finish_oidc_login(
    State(node): HandlerState,
    Extension(peer): Extension<Peer>,
    JsonBody(request): JsonBody<OidcFinishRequest>,
) -> Result<Json<NewApiKey>, HttpError> {
    let provider = provider(&node)?;
    // Not logged, because only what follows is throttled.
    let ticket = Ticket::matching(request.ticket.expose(), &request.state);
    let ticket = ticket.map_err(|error| refuse(&node, &error))?;
    if let Err(wait) = node.oidc.charge(peer.network()) {
        node.oidc.count(Outcome::Throttled);
        return Err(HttpError::too_many_requests("too many logins", wait));
    }
    let code = request.code.expose();
    let verified = provider.redeem(&ticket, code, node.time_of_day()).await;
    let verified = verified.map_err(|error| {
        tracing::warn!(address = ?peer.address(), %error, "OpenID Connect login failed");
        refuse(&node, &error)
    })?;
    let key = issue(&node, &peer, provider.issuer(), verified).await;
    node.oidc.count(match &key {
        Ok(_) => Outcome::Success,
        Err(problem) if *problem == inactive_tenant() => Outcome::Denied,
        Err(_) => Outcome::Unavailable,
    });
    Ok(Json(key?))
}

async fn issue(
    node: &LocalNode,
    peer: &Peer,
    issuer: &str,
    verified: Verified,
) -> Result<NewApiKey, Problem> {
    let is_outage = !node.quorum.is_current().await;
    let tenant = match &verified.grant.tenant {
        None => TenantId::DEFAULT,
        Some(name) => {
            let found = node.view(|view| Some(view.policy().tenants().find(name.as_str())?.id))?;
            found.ok_or_else(|| {
                let person = verified.person.name();
                tracing::warn!(?person, tenant = %name, "OpenID Connect login to an unknown tenant");
                inactive_tenant()
            })?
        }
    };
    let login = NewLogin::generate(node)?;
    let stored = PersonLogin {
        person: verified.person.in_tenant(tenant),
        role: verified.grant.role,
        id: login.stored.id,
        hash: login.stored.hash,
        expires: login.expires,
    };
    let key = stored.key(login.created);
    if is_outage {
        return login.issue_without_quorum(node, peer, key);
    }
    let target = format!("{} ({}) from {issuer}", stored.id, api_role(stored.role));
    let command = AdminCommand::LogInPerson(Box::new(stored));
    login.issue(node, peer, &key, target, command).await
}

fn provider(node: &LocalNode) -> Result<Arc<Provider>, Problem> {
    let loaded = node.live_config.get();
    node.oidc
        .provider(&loaded.config.admin_oidc)
        .ok_or_else(|| {
            Problem::new(
                Code::NotAllowed,
                "login by OpenID Connect is not configured",
            )
            .with_hint("set the keys of [admin.oidc] on every core")
        })
}

/// Counts a failed login, and describes it to its unauthenticated caller.
fn refuse(node: &LocalNode, error: &OidcError) -> Problem {
    match error {
        // The reason can name internal addresses and files.
        OidcError::Unavailable(_) => {
            node.oidc.count(Outcome::Unavailable);
            let error = "the identity provider is unavailable or not set up correctly";
            Problem::new(Code::Unavailable, error)
                .with_hint("log in with a password or a key; the cores' logs have the reason")
        }
        OidcError::NoRole { .. } => {
            node.oidc.count(Outcome::Denied);
            Problem::new(Code::NotAllowed, "your account has no role in this cluster")
                .with_hint("ask an administrator to add you to a group in admin.oidc.roles")
        }
        OidcError::WrongState | OidcError::CodeRefused | OidcError::InvalidToken(_) => {
            node.oidc.count(Outcome::Invalid);
            Problem::new(Code::Unauthenticated, error.to_string())
                .with_hint("start the login again")
        }
    }
}
