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
use quorate_model::cluster::event::{Event, EventKind};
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
    let (now, mut tokens): (_, Vec<(TokenId, Token)>) = match consistency {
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
    let shorten = |state: &ClusterState| {
        for (_, token) in &mut tokens {
            let events = state.events().map(|(_, event)| event);
            if let Some(end) = end_of_its_ca(token.created, events) {
                token.expires = token.expires.min(end);
            }
        }
    };
    node.read_with(Consistency::Stale, shorten).await?;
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

/// A token names the CA of its time, so it ends with the first rotation that began after it.
fn end_of_its_ca<'a>(
    created: Timestamp,
    mut events: impl Iterator<Item = &'a Event>,
) -> Option<Timestamp> {
    events.find(|event| {
        event.time > created
            && matches!(event.kind, EventKind::AuthorityAdded { serial } if serial > 1)
    })?;
    let removal = events.find(|event| matches!(event.kind, EventKind::AuthorityRemoved { .. }))?;
    Some(removal.time)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_ends_when_a_later_ca_rotation_finishes() {
        let event = |time, kind| Event {
            time: Timestamp::new(time),
            requested_by: None,
            kind,
        };
        let events = [
            event(10, EventKind::AuthorityAdded { serial: 2 }),
            event(20, EventKind::AuthorityRemoved { serial: 1 }),
            event(30, EventKind::AuthorityAdded { serial: 3 }),
        ];
        let end = |created| end_of_its_ca(Timestamp::new(created), events.iter());
        assert_eq!(end(5), Some(Timestamp::new(20)));
        assert_eq!(end(15), None);
        assert_eq!(end(25), None);
    }
}
