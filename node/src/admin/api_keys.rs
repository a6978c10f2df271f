//! API keys: `/api/v1/api-keys`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    AdminRole, ApiKeyInfo, Code, CreateApiKeyRequest, Identity, NewApiKey, Problem,
};
use quorate_admin::{JsonBody, PathParam};
use quorate_model::admin::{AdminCommand, ApiKey, Holder, Role};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::ApiKeyId;
use utoipa_axum::routes;

use super::caller::Caller;
use super::key_secret;
use super::local_node::{HandlerState, Router};
use super::problems::{UNKNOWN_KEY_HINT, not_in_cluster};

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(create_api_key, list_api_keys))
        .routes(routes!(revoke_api_key))
}

/// Create an API key. Only this response contains its secret.
#[utoipa::path(
    post,
    path = "/api/v1/api-keys",
    tag = "credentials",
    request_body = CreateApiKeyRequest,
    responses((status = CREATED, body = NewApiKey), Problem)
)]
async fn create_api_key(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<CreateApiKeyRequest>,
) -> Result<(StatusCode, Json<NewApiKey>), Problem> {
    if request.ttl_s == Some(0) {
        return Err(Problem::usage("ttl_s must be at least 1")
            .with_hint("omit it for a key that does not expire"));
    }
    let lifetime_ms = request.ttl_s.map(|seconds| seconds.saturating_mul(1_000));
    let expires = lifetime_ms.map(|millis| node.cluster.clock().now().plus_millis(millis));
    let (secret, stored) = key_secret::generate()?;
    let command = AdminCommand::CreateKey {
        id: stored.id,
        hash: stored.hash,
        role: stored_role(request.role),
        name: request.name.clone(),
        expires,
    };
    let target = format!("{} ({})", stored.id, request.role);
    node.change_credentials(&caller, "api-key.create", target, command)
        .await?;
    let created = NewApiKey {
        id: stored.id.to_string(),
        key: secret,
        name: request.name,
        role: request.role,
        expires: expires.map(|time| node.cluster.clock_offset().format(time)),
    };
    Ok((StatusCode::CREATED, Json(created)))
}

/// List the valid API keys, oldest first, without their secrets. Omits the keys of logins.
#[utoipa::path(
    get,
    path = "/api/v1/api-keys",
    tag = "credentials",
    responses((status = OK, body = Vec<ApiKeyInfo>), Problem)
)]
async fn list_api_keys(State(node): HandlerState) -> Result<Json<Vec<ApiKeyInfo>>, Problem> {
    let mut found = None;
    let now = node.cluster.clock().now();
    node.cluster.view(|view| {
        let keys = view.api_keys();
        let keys = keys.filter(|(_, key)| key.operator.is_none() && !key.has_expired(now));
        found = Some(
            keys.map(|(id, key)| key_info(id, key, view.clock_offset()))
                .collect::<Vec<_>>(),
        );
    });
    let mut keys = found.ok_or_else(not_in_cluster)?;
    keys.sort_by(|a, b| a.created.cmp(&b.created));
    Ok(Json(keys))
}

/// Revoke an API key.
#[utoipa::path(
    delete,
    path = "/api/v1/api-keys/{id}",
    tag = "credentials",
    params(("id" = String, Path, description = "Key ID, not the secret key")),
    responses((status = NO_CONTENT, description = "The key is revoked on all nodes"), Problem)
)]
async fn revoke_api_key(
    State(node): HandlerState,
    caller: Caller,
    PathParam(id): PathParam<String>,
) -> Result<StatusCode, Problem> {
    let id = key_secret::parse_id(&id).ok_or_else(|| {
        // Do not echo the value: it may be the secret key, pasted by mistake.
        Problem::new(Code::NotFound, "invalid API key ID").with_hint(UNKNOWN_KEY_HINT)
    })?;
    let command = AdminCommand::RevokeKey { id };
    node.change_credentials(&caller, "api-key.revoke", id.to_string(), command)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

fn key_info(id: ApiKeyId, key: &ApiKey, offset: ClockOffset) -> ApiKeyInfo {
    ApiKeyInfo {
        id: id.to_string(),
        name: key.name.clone(),
        role: api_role(key.role),
        created: offset.format(key.created),
        expires: key.expires.map(|time| offset.format(time)),
    }
}

/// Describes the holder of a key.
pub(super) fn identity(id: ApiKeyId, key: &ApiKey, offset: ClockOffset) -> Identity {
    Identity {
        actor: match key.holder() {
            Holder::Operator(name) => format!("operator:{name}"),
            Holder::Person { name, subject, .. } => format!("oidc:{name} ({subject})"),
            Holder::Bearer { label: Some(label) } => format!("key:{id} ({label})"),
            Holder::Bearer { label: None } => format!("key:{id}"),
        },
        role: api_role(key.role),
        key_id: Some(id.to_string()),
        operator: match key.holder() {
            Holder::Operator(name) => Some(name.to_string()),
            Holder::Person { name, .. } => Some(name.to_owned()),
            Holder::Bearer { .. } => None,
        },
        expires: key.expires.map(|time| offset.format(time)),
    }
}

pub(super) const fn api_role(role: Role) -> AdminRole {
    match role {
        Role::Viewer => AdminRole::Viewer,
        Role::Admin => AdminRole::Admin,
    }
}

pub(super) const fn stored_role(role: AdminRole) -> Role {
    match role {
        AdminRole::Viewer => Role::Viewer,
        AdminRole::Admin => Role::Admin,
    }
}
