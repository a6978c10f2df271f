//! Join tokens: `/api/v1/tokens`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    self, CreateTokenRequest, NewToken, Problem, Secret, TokenInfo, TokenState,
};
use quorate_admin::{JsonBody, PathParam};
use quorate_core::CoreNode;
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::cluster::token::{Token, TokenRole};
use quorate_model::ids::{NodeId, Timestamp, TokenId};
use quorate_model::state::ClusterState;
use utoipa_axum::routes;

use super::caller::Caller;
use super::local_node::{Consistency, HandlerState, Router, log_change};
use super::problems::from_query_error;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(create_token, list_tokens))
        .routes(routes!(revoke_token))
}

/// Create a join token. Only this response contains its secret.
#[utoipa::path(
    post,
    path = "/api/v1/tokens",
    tag = "tokens",
    request_body = CreateTokenRequest,
    responses((status = CREATED, body = NewToken), Problem)
)]
async fn create_token(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<CreateTokenRequest>,
) -> Result<(StatusCode, Json<NewToken>), Problem> {
    let (role, target) = match request.role {
        api::TokenRole::Core => (TokenRole::Core, "core"),
        api::TokenRole::Replicant => (TokenRole::Replicant, "replicant"),
    };
    let record = node.audit_record(&caller, "token.create", target.to_owned());
    let lifetime = Duration::from_secs(request.ttl_s);
    let created = node
        .core()?
        .create_token(role, lifetime, Some(record.clone()))
        .await;
    let (token, expires) = created.map_err(|error| from_query_error(&error))?;
    log_change(&record);
    let token = NewToken {
        id: token.id.to_string(),
        token: Secret::new(token.reveal()),
        role: request.role,
        expires: node.cluster.clock_offset().format(expires),
    };
    Ok((StatusCode::CREATED, Json(token)))
}

/// List join tokens, without their secrets.
#[utoipa::path(
    get,
    path = "/api/v1/tokens",
    tag = "tokens",
    responses((status = OK, body = Vec<TokenInfo>), Problem)
)]
async fn list_tokens(
    State(node): HandlerState,
    consistency: Consistency,
) -> Result<Json<Vec<TokenInfo>>, Problem> {
    let core = node.core()?;
    let (now, tokens) = match consistency {
        Consistency::Linearizable => core
            .tokens()
            .await
            .map_err(|error| from_query_error(&error))?,
        Consistency::Stale => {
            let copy = |state: &ClusterState| {
                state
                    .tokens()
                    .map(|(id, token)| (id, token.clone()))
                    .collect()
            };
            (
                node.cluster.clock().now(),
                node.read_with(consistency, copy).await?,
            )
        }
    };
    let offset = node.cluster.clock_offset();
    let tokens = tokens
        .iter()
        .map(|(id, token)| token_info(core, now, offset, *id, token));
    Ok(Json(tokens.collect()))
}

/// Revoke a join token.
#[utoipa::path(
    delete,
    path = "/api/v1/tokens/{id}",
    tag = "tokens",
    params(("id" = String, Path, description = "Token ID, not the secret token")),
    responses((status = NO_CONTENT, description = "Token revoked"), Problem)
)]
async fn revoke_token(
    State(node): HandlerState,
    caller: Caller,
    PathParam(id): PathParam<String>,
) -> Result<StatusCode, Problem> {
    let core = node.core()?;
    let id = u64::from_str_radix(&id, 16).map_err(|_| {
        // Do not echo the value: it may be the secret token, pasted by mistake.
        Problem::usage("invalid token ID").with_hint("run `quorate token list` to see the IDs")
    })?;
    let id = TokenId::new(id);
    let record = node.audit_record(&caller, "token.revoke", id.to_string());
    let result = core.revoke_token(id, Some(record.clone())).await;
    result.map_err(|error| from_query_error(&error))?;
    log_change(&record);
    Ok(StatusCode::NO_CONTENT)
}

fn token_info(
    core: &CoreNode,
    now: Timestamp,
    offset: ClockOffset,
    id: TokenId,
    token: &Token,
) -> TokenInfo {
    let node_name = |node: NodeId| core.member_name(node).unwrap_or_else(|| node.to_string());
    TokenInfo {
        id: id.to_string(),
        role: match token.role {
            TokenRole::Core => api::TokenRole::Core,
            TokenRole::Replicant => api::TokenRole::Replicant,
        },
        expires: offset.format(token.expires),
        created_by: node_name(token.created_by),
        used_by: token.used_by.map(node_name),
        state: if token.used_by.is_some() {
            TokenState::Used
        } else if token.has_expired(now) {
            TokenState::Expired
        } else {
            TokenState::Valid
        },
    }
}
