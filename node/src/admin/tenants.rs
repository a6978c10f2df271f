//! Tenants: `/api/v1/tenants`. `tenant_deletion` finishes what a delete request begins.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use data_encoding::HEXLOWER_PERMISSIVE;
use quorate_admin::api::{
    Applied, Code, DiscardOptions, FormerCaPage, Problem, QuotaSetting, ReleaseCasRequest,
    TenantInfo, TenantLimits, TenantPage, TenantParam, TenantRequest, TenantStatus,
};
use quorate_admin::{JsonBody, PageRequest, PathParam};
use quorate_conf::ByteSize;
use quorate_model::access::command::Edit;
use quorate_model::access::{Cidr, Tenant, TenantEdit, TenantName, TenantSettings, TenantState};
use quorate_model::ids::TenantId;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_model::text::contains_ignore_case;
use utoipa_axum::routes;

use super::access::{apply, blocking, current_policy, require_finalized};
use super::caller::Caller;
use super::discard::{Loss, TenantStorage};
use super::local_node::{HandlerState, LocalNode, Router};
use super::scope::{Scope, unknown_tenant};
use super::search::Search;
use super::tenant_usage::usage;
use super::{discard, objects};

const OFF: &str = "off";
const DELETE_ACTION: &str = "tenant.delete";
/// A client ID can have 64 KiB, and a session many subscriptions.
const DROPS_PER_ENTRY: usize = 8;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(create_tenant, list_tenants))
        .routes(routes!(get_tenant, update_tenant, delete_tenant))
        .routes(routes!(list_former_cas))
        .routes(routes!(release_cas))
}

/// Create a tenant.
#[utoipa::path(
    post,
    path = "/api/v1/tenants",
    tag = "tenants",
    params(DiscardOptions),
    request_body = TenantRequest,
    responses((status = CREATED, body = TenantInfo), Problem)
)]
async fn create_tenant(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<TenantRequest>,
) -> Result<(StatusCode, Json<TenantInfo>), Problem> {
    let name = request.name.as_deref().unwrap_or_default();
    let valid_name = TenantName::new(name).map_err(Problem::usage)?;
    if request.suspended == Some(true) {
        return Err(Problem::usage("a new tenant cannot be suspended"));
    }
    let settings = updated(TenantSettings::default(), &request)?;
    require_finalized(&node, "tenants cannot be created").await?;
    discard::check(&caller, creation_loss(&node, name)).await?;
    Box::pin(drop_unreachable_sessions(&node, &caller)).await?;
    let target = audit_target(name, &TenantSettings::default(), &settings);
    let edit = TenantEdit::Create {
        name: valid_name,
        settings,
    };
    commit(&node, &caller, "tenant.create", target, edit).await?;
    Ok((StatusCode::CREATED, Json(local_info(&node, name)?)))
}

/// List the tenants with their usage, sorted by name.
#[utoipa::path(
    get,
    path = "/api/v1/tenants",
    tag = "tenants",
    params(Search, PageRequest),
    responses((status = OK, body = TenantPage), Problem)
)]
async fn list_tenants(
    State(node): HandlerState,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<TenantPage>, Problem> {
    let all = node.view(|view| view.policy().tenants().clone())?;
    let is_match = |tenant: &&Tenant| contains_ignore_case(tenant.name.as_str(), &search);
    let rows = all.starting_at(page.from.as_deref().unwrap_or_default());
    let rows = rows.filter(is_match).take(page.limit as usize + 1);
    let mut tenants = Vec::from_iter(rows.map(info));
    let next = page.truncate(&mut tenants, |tenant| tenant.name.clone());
    let total = if search.is_empty() {
        all.len()
    } else {
        all.iter().filter(is_match).count()
    };
    let mut found = TenantPage {
        tenants,
        total: total as u64,
        next,
    };
    add_usage(&node, &mut found.tenants).await;
    Ok(Json(found))
}

/// Get a tenant with its quotas and usage. A key that is confined to a tenant can get its own.
#[utoipa::path(
    get,
    path = "/api/v1/tenants/{name}",
    tag = "tenants",
    params(("name" = String, Path, description = "Tenant name"), TenantParam),
    responses((status = OK, body = TenantInfo), Problem)
)]
async fn get_tenant(
    State(node): HandlerState,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<Json<TenantInfo>, Problem> {
    let id = node.view(|view| view.policy().tenants().id_of(&name))?;
    if !scope.tenant.is_default() && id != Some(scope.tenant) {
        let error = "within a tenant, no other can be shown";
        return Err(Problem::new(Code::NotAllowed, error));
    }
    let mut found = local_info(&node, &name)?;
    add_usage(&node, std::slice::from_mut(&mut found)).await;
    Ok(Json(found))
}

/// Change a tenant's settings, or suspend or resume it.
#[utoipa::path(
    patch,
    path = "/api/v1/tenants/{name}",
    tag = "tenants",
    params(("name" = String, Path, description = "Tenant name"), DiscardOptions),
    request_body = TenantRequest,
    responses((status = OK, body = TenantInfo), Problem)
)]
async fn update_tenant(
    State(node): HandlerState,
    caller: Caller,
    PathParam(name): PathParam<String>,
    JsonBody(request): JsonBody<TenantRequest>,
) -> Result<Json<TenantInfo>, Problem> {
    if request.name.as_ref().is_some_and(|new| *new != name) {
        return Err(Problem::usage("a tenant cannot be renamed"));
    }
    let tenant = current(&node, &name).await?;
    let id = tenant.id;
    let settings = updated(tenant.settings.clone(), &request)?;
    let quota = settings.quotas.max_stored_bytes;
    if quota != tenant.settings.quotas.max_stored_bytes {
        discard::check(&caller, quota_loss(&node, id, quota)).await?;
    }
    if settings != tenant.settings {
        let target = audit_target(&name, &tenant.settings, &settings);
        let edit = TenantEdit::Update {
            id,
            expected: tenant.settings,
            settings,
        };
        commit(&node, &caller, "tenant.update", target, edit).await?;
    }
    if let Some(is_suspended) = request.suspended {
        let (action, state) = if is_suspended {
            ("tenant.suspend", TenantState::Suspended)
        } else {
            ("tenant.resume", TenantState::Active)
        };
        let edit = TenantEdit::SetState { id, state };
        commit(&node, &caller, action, name.clone(), edit).await?;
    }
    Ok(Json(local_info(&node, &name)?))
}

/// Delete a tenant with all that it has. Needs `force=true`.
///
/// The cluster removes the tenant's data in the background. It has finished when the tenant is no
/// longer found.
#[utoipa::path(
    delete,
    path = "/api/v1/tenants/{name}",
    tag = "tenants",
    params(("name" = String, Path, description = "Tenant name"), DiscardOptions),
    responses((status = ACCEPTED, body = TenantInfo), Problem)
)]
async fn delete_tenant(
    State(node): HandlerState,
    caller: Caller,
    PathParam(name): PathParam<String>,
) -> Result<(StatusCode, Json<TenantInfo>), Problem> {
    let tenant = current(&node, &name).await?;
    let mut found = info(&tenant);
    if tenant.state != TenantState::Deleting {
        if !caller.may_discard {
            return Err(Box::pin(deletion_refusal(&node, &tenant)).await);
        }
        let edit = TenantEdit::SetState {
            id: tenant.id,
            state: TenantState::Deleting,
        };
        commit(&node, &caller, DELETE_ACTION, name, edit).await?;
    }
    found.state = TenantStatus::Deleting;
    Ok((StatusCode::ACCEPTED, Json(found)))
}

/// List the CAs that tenants have lost, and that have not been released.
#[utoipa::path(
    get,
    path = "/api/v1/former-cas",
    tag = "tenants",
    params(PageRequest),
    responses((status = OK, body = FormerCaPage), Problem)
)]
async fn list_former_cas(
    State(node): HandlerState,
    page: PageRequest,
) -> Result<Json<FormerCaPage>, Problem> {
    let tenants = node.view(|view| view.policy().tenants().clone())?;
    let from = page.from.as_deref().unwrap_or_default();
    let all = tenants.former_authorities().map(fingerprint);
    let rest = all.skip_while(|text| text.as_str() < from);
    let mut fingerprints = Vec::from_iter(rest.take(page.limit as usize + 1));
    let next = page.truncate(&mut fingerprints, String::clone);
    let total = tenants.former_authorities().count() as u64;
    Ok(Json(FormerCaPage {
        fingerprints,
        total,
        next,
    }))
}

/// Accept the certificates of CAs that a tenant has lost, in the default tenant.
///
/// They are refused once their CA has been taken from its tenant, or that tenant has been deleted.
#[utoipa::path(
    post,
    path = "/api/v1/former-cas/release",
    tag = "tenants",
    request_body = ReleaseCasRequest,
    responses((status = OK, body = Applied), Problem)
)]
async fn release_cas(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<ReleaseCasRequest>,
) -> Result<Json<Applied>, Problem> {
    let mut authorities = parse_authorities(request.ca.as_deref().unwrap_or_default())?;
    let named = request
        .fingerprints
        .iter()
        .map(|text| parse_fingerprint(text));
    let named: Vec<[u8; 32]> = named.collect::<Result<_, _>>()?;
    authorities.extend(&named);
    if authorities.is_empty() {
        return Err(Problem::usage("give `ca` or `fingerprints`"));
    }
    let policy = current_policy(&node).await?;
    let tenants = policy.tenants();
    let is_known = |hash: &[u8; 32]| {
        tenants.is_former_authority(hash) || tenants.find_by_authority(hash).is_some()
    };
    // A file may also have CAs that no tenant ever had, but such a fingerprint is a mistake.
    if !authorities.iter().any(is_known) || !named.iter().all(is_known) {
        let problem = Problem::new(Code::NotFound, "no tenant has lost that CA");
        return Err(problem.with_hint("run `quorate tenant former-cas` to list them"));
    }
    let target = format!("ca={}", fingerprints(&authorities).join(","));
    let edit = Edit::Tenant(Box::new(TenantEdit::ReleaseAuthorities(authorities)));
    let (_, unconfirmed) = apply(&node, &caller, "tenant.release_ca", target, edit).await?;
    Ok(Json(Applied {
        unconfirmed,
        held_back: None,
    }))
}

/// What must be confirmed before the tenant `name` is created.
async fn creation_loss(node: &LocalNode, name: &str) -> Result<Loss, Problem> {
    let mut loss = discard::of_new_tenant(node, name).await?;
    // Only the audit log remembers the names of deleted tenants.
    let is_reused = node.read(|state| {
        let is_free = state.view().policy().tenants().find(name).is_none();
        is_free && state.has_audited(DELETE_ACTION, name)
    });
    if is_reused.await? {
        loss.include(Loss::of_service(format!(
            "a deleted tenant had the name `{name}`: its clients and administrators, even revoked \
             or banned ones, can enter the new one through any listener, token or backend that \
             still names it"
        )));
    }
    let clients = unreachable_sessions(node).await?;
    if !clients.is_empty() {
        loss.include(Loss::of_service(format!(
            "this deletes the sessions from release 0.3 whose client IDs have a tenant's prefix, \
             and which no client can resume (sessions: {})",
            clients.len()
        )));
        loss.include(discard::of_sessions(node, clients).await?);
    }
    Ok(loss)
}

/// The sessions from release 0.3 that new tenants would inherit.
async fn unreachable_sessions(node: &LocalNode) -> Result<Vec<ClientId>, Problem> {
    let read = node.read(|state| {
        (
            state.sessions_snapshot(),
            state.tenants_with_clients().max(),
        )
    });
    let (sessions, highest) = read.await?;
    if highest.is_none_or(|highest| highest <= sessions.last_tenant()) {
        return Ok(Vec::new());
    }
    blocking(move || Ok(sessions.clients_of_future_tenants())).await
}

async fn drop_unreachable_sessions(node: &LocalNode, caller: &Caller) -> Result<(), Problem> {
    let clients = unreachable_sessions(node).await?;
    if clients.is_empty() {
        return Ok(());
    }
    for batch in clients.chunks(DROPS_PER_ENTRY) {
        let batch = batch.iter().cloned();
        let commands = batch
            .map(|client| Command::DropSession { client })
            .collect();
        node.propose(commands).await?;
    }
    let target = format!("with a tenant's prefix, count: {}", clients.len());
    node.audit(caller, "session.drop", target).await;
    Ok(())
}

/// Says what deleting the tenant would discard.
async fn deletion_refusal(node: &LocalNode, tenant: &Tenant) -> Problem {
    let ids = [tenant.id];
    let (usages, held, backlog, delayed) = tokio::join!(
        usage(node, &ids),
        objects::held_by_tenant(node, tenant.id),
        discard::tenant_backlog(node, tenant.id),
        objects::delayed::count_all(node, tenant.id),
    );
    let name = &tenant.name;
    let loss =
        format!("this deletes the tenant `{name}` with all its messages, keys and operators");
    let Some(usage) = usages.unwrap_or_default().pop() else {
        return discard::refusal(loss, None);
    };
    let text =
        |count: Option<u64>| count.map_or_else(|| String::from("unknown"), |n| n.to_string());
    let error = format!(
        "{loss} (connections: {}, sessions: {}, users: {}, rules: {}, retained messages: {}, \
         streams, queues, sinks and sources: {}, messages in those: {}, \
         messages of sessions and shared subscriptions: {}, delayed messages: {})",
        usage.connections,
        usage.sessions,
        usage.users,
        usage.rules,
        usage.retained_messages,
        usage.objects,
        text(held),
        text(backlog),
        text(delayed),
    );
    let counts = [Some(usage.retained_messages), held, backlog, delayed];
    discard::refusal(error, counts.into_iter().sum())
}

/// What changing the tenant's `max_stored_bytes` to `quota` would discard.
async fn quota_loss(
    node: &LocalNode,
    tenant: TenantId,
    quota: Option<u64>,
) -> Result<Loss, Problem> {
    let old = TenantStorage::read(node, tenant).await?;
    let mut new = old;
    new.max_stored_bytes = quota;
    discard::of_tenant_storage(node, old, new).await
}

async fn commit(
    node: &LocalNode,
    caller: &Caller,
    action: &'static str,
    target: String,
    edit: TenantEdit,
) -> Result<(), Problem> {
    let edit = Edit::Tenant(Box::new(edit));
    apply(node, caller, action, target, edit).await.map(drop)
}

async fn current(node: &LocalNode, name: &str) -> Result<Tenant, Problem> {
    let policy = current_policy(node).await?;
    let tenant = policy.tenants().find(name);
    tenant.cloned().ok_or_else(|| not_found(name))
}

fn local_info(node: &LocalNode, name: &str) -> Result<TenantInfo, Problem> {
    let found = node.view(|view| view.policy().tenants().find(name).map(info))?;
    found.ok_or_else(|| not_found(name))
}

fn not_found(name: &str) -> Problem {
    if name == TenantName::DEFAULT {
        return Problem::usage("the default tenant has no settings, and cannot be deleted");
    }
    unknown_tenant(name)
}

/// The settings are worth showing even if the usage is unavailable.
async fn add_usage(node: &LocalNode, tenants: &mut [TenantInfo]) {
    let ids = Vec::from_iter(tenants.iter().map(|tenant| TenantId::new(tenant.id)));
    let figures = usage(node, &ids).await.unwrap_or_default();
    for (tenant, usage) in tenants.iter_mut().zip(figures) {
        tenant.usage = Some(usage);
    }
}

fn info(tenant: &Tenant) -> TenantInfo {
    let settings = &tenant.settings;
    let quotas = settings.quotas;
    TenantInfo {
        id: tenant.id.get(),
        name: tenant.name.to_string(),
        state: match tenant.state {
            TenantState::Active => TenantStatus::Active,
            TenantState::Suspended => TenantStatus::Suspended,
            TenantState::Deleting => TenantStatus::Deleting,
        },
        created: tenant.created.rfc3339(),
        quotas: TenantLimits {
            max_connections: quotas.max_connections,
            max_sessions: quotas.max_sessions,
            max_stored_bytes: quotas.max_stored_bytes,
            max_message_rate: quotas.max_message_rate,
            max_byte_rate: quotas.max_byte_rate,
        },
        allowed_targets: allowed_targets(settings),
        ca_fingerprints: fingerprints(&settings.authorities),
        usage: None,
    }
}

fn allowed_targets(settings: &TenantSettings) -> Vec<String> {
    Vec::from_iter(settings.allowed_targets.iter().map(Cidr::to_string))
}

fn fingerprints(authorities: &[[u8; 32]]) -> Vec<String> {
    authorities.iter().map(fingerprint).collect()
}

fn fingerprint(key_hash: &[u8; 32]) -> String {
    HEXLOWER_PERMISSIVE.encode(key_hash)
}

fn parse_fingerprint(text: &str) -> Result<[u8; 32], Problem> {
    let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes());
    <[u8; 32]>::try_from(bytes.unwrap_or_default())
        .map_err(|_| Problem::usage("a fingerprint has 64 hexadecimal digits"))
}

/// The tenant's name, and the new value of each setting that differs.
fn audit_target(name: &str, old: &TenantSettings, new: &TenantSettings) -> String {
    let describe = |settings: &TenantSettings| {
        let quota = |limit: Option<u64>| limit.map_or(OFF.to_owned(), |limit| limit.to_string());
        let quotas = settings.quotas;
        [
            format!("max_connections={}", quota(quotas.max_connections)),
            format!("max_sessions={}", quota(quotas.max_sessions)),
            format!("max_stored_bytes={}", quota(quotas.max_stored_bytes)),
            format!("max_message_rate={}", quota(quotas.max_message_rate)),
            format!("max_byte_rate={}", quota(quotas.max_byte_rate)),
            format!("allowed_targets={}", allowed_targets(settings).join(",")),
            format!("ca={}", fingerprints(&settings.authorities).join(",")),
        ]
    };
    let unchanged = describe(old);
    let mut words = vec![name.to_owned()];
    words.extend(describe(new));
    words.retain(|word| !unchanged.contains(word));
    words.join(" ")
}

fn updated(
    mut settings: TenantSettings,
    request: &TenantRequest,
) -> Result<TenantSettings, Problem> {
    let quotas = &mut settings.quotas;
    let requested = [
        (&mut quotas.max_connections, &request.max_connections),
        (&mut quotas.max_sessions, &request.max_sessions),
        (&mut quotas.max_message_rate, &request.max_message_rate),
    ];
    for (quota, setting) in requested {
        if let Some(setting) = setting {
            *quota = parse_count(setting)?;
        }
    }
    if let Some(setting) = &request.max_stored_bytes {
        quotas.max_stored_bytes = parse_size(setting)?;
    }
    if let Some(setting) = &request.max_byte_rate {
        quotas.max_byte_rate = parse_size(setting)?;
    }
    if quotas.max_message_rate == Some(0) || quotas.max_byte_rate == Some(0) {
        return Err(Problem::usage("a rate must be at least 1")
            .with_hint("use `off` for no limit, or suspend the tenant"));
    }
    if let Some(targets) = &request.allowed_targets {
        let ranges = targets.iter().map(|target| target.parse::<Cidr>());
        let ranges: Result<BTreeSet<_>, _> = ranges.collect();
        settings.allowed_targets = Vec::from_iter(ranges.map_err(Problem::usage)?);
    }
    if let Some(pem) = &request.ca {
        settings.authorities = parse_authorities(pem)?;
    }
    Ok(settings)
}

fn parse_count(setting: &QuotaSetting) -> Result<Option<u64>, Problem> {
    match setting {
        QuotaSetting::Number(number) => Ok(Some(*number)),
        QuotaSetting::Text(text) if text == OFF => Ok(None),
        QuotaSetting::Text(text) => text.parse().map(Some).map_err(|_| {
            Problem::usage(format!(
                "invalid quota {text:?}: expected a number or `off`"
            ))
        }),
    }
}

fn parse_size(setting: &QuotaSetting) -> Result<Option<u64>, Problem> {
    match (parse_count(setting), setting) {
        (Err(_), QuotaSetting::Text(text)) => match text.parse::<ByteSize>() {
            Ok(size) => Ok(Some(size.bytes())),
            Err(error) => Err(Problem::usage(format!("invalid quota {text:?}: {error}"))),
        },
        (count, _) => count,
    }
}

fn parse_authorities(pem: &str) -> Result<Vec<[u8; 32]>, Problem> {
    if pem.is_empty() {
        return Ok(Vec::new());
    }
    let hashes = quorate_broker::authority_key_hashes(pem);
    hashes.map_err(|error| Problem::usage(format!("invalid CA: {error}")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn update(settings: &TenantSettings, request: Value) -> Result<TenantSettings, Problem> {
        updated(settings.clone(), &serde_json::from_value(request).unwrap())
    }

    #[test]
    fn update_changes_only_the_settings_that_it_names() {
        let request = json!({
            "max_connections": 10,
            "max_sessions": "20",
            "max_byte_rate": "1KiB",
            "allowed_targets": ["10.0.0.0/8"],
        });
        let old = update(&TenantSettings::default(), request).unwrap();
        assert_eq!(old.quotas.max_sessions, Some(20));
        assert_eq!(old.quotas.max_byte_rate, Some(1024));
        let new = update(&old, json!({"max_connections": "off"})).unwrap();
        assert_eq!(audit_target("acme", &old, &new), "acme max_connections=off");
    }

    #[test]
    fn invalid_settings_are_refused() {
        for request in [
            json!({"max_connections": "1KiB"}),
            json!({"max_message_rate": 0}),
            json!({"allowed_targets": ["example.com"]}),
            json!({"ca": "not PEM"}),
        ] {
            let result = update(&TenantSettings::default(), request.clone());
            assert_eq!(result.unwrap_err().code, Code::Usage, "{request}");
        }
    }
}
