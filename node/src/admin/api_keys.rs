//! API keys: `/api/v1/api-keys`.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use quorate_admin::api::{
    AdminRole, ApiKeyInfo, Code, CreateApiKeyRequest, Identity, NewApiKey, Problem, TenantParam,
};
use quorate_admin::{JsonBody, PathParam};
use quorate_model::admin::{AdminCommand, AdminRejection, ApiKey, Holder, Role, confined_actor};
use quorate_model::ids::{ApiKeyId, TenantId};
use quorate_model::state::view::ClusterView;
use quorate_model::tenant::{is_qualified, plain};
use utoipa_axum::routes;

use super::caller::Caller;
use super::key_secret;
use super::local_node::{HandlerState, Router};
use super::problems::{UNKNOWN_KEY_HINT, from_admin_rejection};
use super::scope::{Scope, confinement, owner_name};

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(create_api_key, list_api_keys))
        .routes(routes!(revoke_api_key))
}

/// Create an API key. Only this response contains its secret.
///
/// A key that is created in a tenant other than `default` is confined to it.
#[utoipa::path(
    post,
    path = "/api/v1/api-keys",
    tag = "credentials",
    params(TenantParam),
    request_body = CreateApiKeyRequest,
    responses((status = CREATED, body = NewApiKey), Problem)
)]
async fn create_api_key(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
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
        name: stored_name(scope.tenant, request.name.as_deref())?,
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
        tenant: node.view(|view| owner_name(view.policy().tenants(), scope.tenant))?,
    };
    Ok((StatusCode::CREATED, Json(created)))
}

/// A key's name carries its tenant, so only a key of the default tenant can lack one.
fn stored_name(tenant: TenantId, label: Option<&str>) -> Result<Option<String>, Problem> {
    if label.is_some_and(|label| label.is_empty() || is_qualified(label)) {
        return Err(from_admin_rejection(&AdminRejection::InvalidKeyName));
    }
    let name = tenant.qualify(label.unwrap_or_default());
    Ok((!name.is_empty()).then(|| name.into_owned()))
}

/// List the valid API keys, oldest first, without their secrets. Omits the keys of logins.
///
/// Without a tenant, the list also has the keys of all tenants.
#[utoipa::path(
    get,
    path = "/api/v1/api-keys",
    tag = "credentials",
    params(TenantParam),
    responses((status = OK, body = Vec<ApiKeyInfo>), Problem)
)]
async fn list_api_keys(
    State(node): HandlerState,
    scope: Scope,
    Extension(selected): Extension<TenantParam>,
) -> Result<Json<Vec<ApiKeyInfo>>, Problem> {
    let now = node.cluster.clock().now();
    let mut keys = node.view(|view| {
        let keys = view.api_keys();
        let keys = keys.filter(|(_, key)| key.operator.is_none() && !key.has_expired(now));
        let keys =
            keys.filter(|(_, key)| selected.tenant.is_none() || key.tenant() == scope.tenant);
        Vec::from_iter(keys.map(|(id, key)| key_info(id, key, view)))
    })?;
    keys.sort_by(|a, b| a.created.cmp(&b.created));
    Ok(Json(keys))
}

/// Revoke an API key. Without a tenant, it can be that of any.
#[utoipa::path(
    delete,
    path = "/api/v1/api-keys/{id}",
    tag = "credentials",
    params(("id" = String, Path, description = "Key ID, not the secret key"), TenantParam),
    responses((status = NO_CONTENT, description = "The key is revoked on all nodes"), Problem)
)]
async fn revoke_api_key(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    Extension(selected): Extension<TenantParam>,
    PathParam(id): PathParam<String>,
) -> Result<StatusCode, Problem> {
    let id = key_secret::parse_id(&id).ok_or_else(|| {
        // Do not echo the value: it may be the secret key, pasted by mistake.
        Problem::new(Code::NotFound, "invalid API key ID").with_hint(UNKNOWN_KEY_HINT)
    })?;
    let owner = node.read(|state| state.view().api_key(id).map(ApiKey::tenant));
    let owner = owner.await?;
    let owner = owner.filter(|owner| selected.tenant.is_none() || *owner == scope.tenant);
    let owner = owner.ok_or_else(|| from_admin_rejection(&AdminRejection::NoSuchKey(id)))?;
    let target = owner.qualify(&id.to_string()).into_owned();
    let command = AdminCommand::RevokeKey { id };
    node.change_credentials(&caller, "api-key.revoke", target, command)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

fn key_info(id: ApiKeyId, key: &ApiKey, view: &ClusterView) -> ApiKeyInfo {
    let offset = view.clock_offset();
    let label = key.name.as_deref().map(plain);
    ApiKeyInfo {
        id: id.to_string(),
        name: label.filter(|label| !label.is_empty()).map(str::to_owned),
        role: api_role(key.role),
        created: offset.format(key.created),
        expires: key.expires.map(|time| offset.format(time)),
        tenant: owner_name(view.policy().tenants(), key.tenant()),
    }
}

/// Describes the holder of a key. Fails if its tenant is not served.
pub(super) fn identity(
    id: ApiKeyId,
    key: &ApiKey,
    view: &ClusterView,
) -> Result<Identity, Problem> {
    let tenant = confinement(view.policy().tenants(), key.tenant())?;
    let actor = match key.holder() {
        Holder::Operator(name) => format!("operator:{}", name.plain()),
        Holder::Person { name, subject, .. } => format!("oidc:{name} ({subject})"),
        Holder::Bearer { label: Some(label) } => format!("key:{id} ({label})"),
        Holder::Bearer { label: None } => format!("key:{id}"),
    };
    Ok(Identity {
        actor: match &tenant {
            Some(tenant) => confined_actor(tenant, &actor),
            None => actor,
        },
        role: api_role(key.role),
        key_id: Some(id.to_string()),
        operator: match key.holder() {
            Holder::Operator(name) => Some(name.plain().to_owned()),
            Holder::Person { name, .. } => Some(name.to_owned()),
            Holder::Bearer { .. } => None,
        },
        expires: key.expires.map(|time| view.clock_offset().format(time)),
        tenant,
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_cannot_choose_the_tenant_of_a_key() {
        let tenant = TenantId::new(7);
        for label in [None, Some("ci")] {
            let name = stored_name(tenant, label).unwrap();
            assert_eq!(TenantId::of(name.unwrap()), tenant);
        }
        assert_eq!(stored_name(TenantId::DEFAULT, None), Ok(None));
        assert!(stored_name(TenantId::DEFAULT, Some(&tenant.qualify("ci"))).is_err());
    }
}
