//! MQTT users: `/api/v1/users`. They are read from this node's view, and changed through Raft.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    Applied, DiscardOptions, ImportFormat, NewUser, Problem, Secret, TenantParam, UserCreated,
    UserImport, UserInfo, UserPage, UserUpdate, UsersImported,
};
use quorate_admin::{JsonBody, PageRequest, QueryParams};
use quorate_auth::import::{EmqxHashing, emqx_users, mosquitto_users};
use quorate_auth::password;
use quorate_model::access::command::{AccessRejection, Edit};
use quorate_model::access::{ManagedBy, Policy, User, UserName};
use quorate_model::ids::{TenantId, Timestamp};
use quorate_model::state::reply::Rejection;
use serde::Deserialize;
use utoipa_axum::routes;

use super::access::{apply, blocking, confirm, current_policy, hash, local_policy, source_info};
use super::caller::Caller;
use super::discard;
use super::import::{Draft, check_size, hash_users, invalid_file};
use super::local_node::{HandlerState, LocalNode, Router};
use super::objects::held_back::{self, Authors};
use super::problems::from_rejection;
use super::scope::Scope;
use super::search::Search;
use crate::terminal::escape_backquotes;

const MAX_KEEP_OLD_SECONDS: u64 = 366 * 24 * 60 * 60;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_users, add_user, remove_user))
        .routes(routes!(update_user))
        .routes(routes!(import_users))
}

/// List MQTT users.
#[utoipa::path(
    get,
    path = "/api/v1/users",
    tag = "access",
    params(Search, PageRequest, TenantParam),
    responses((status = OK, body = UserPage), Problem)
)]
async fn list_users(
    State(node): HandlerState,
    scope: Scope,
    Search { search }: Search,
    page: PageRequest,
) -> Result<Json<UserPage>, Problem> {
    let tenant = scope.tenant;
    let from = page.from.as_deref().map(|name| parse_name(tenant, name));
    let from = from.transpose()?;
    let policy = local_policy(&node)?;
    let clock_offset = node.cluster.clock_offset();
    blocking(move || {
        let to_info = |(name, user): (&UserName, &User)| {
            let until = policy.old_password(name).map(|old| old.until);
            let expiry = until.filter(|until| *until != Timestamp::NEVER);
            UserInfo {
                id: name.plain().to_owned(),
                superuser: user.is_superuser,
                scheme: password::scheme(&user.password).to_owned(),
                source: source_info(user.source),
                old_password: until.is_some(),
                old_password_until: expiry.map(|until| clock_offset.format(until)),
                revoked: policy.has_revoked_password(name),
            }
        };
        let limit = page.limit as usize + 1;
        let (users, total) = policy.search_users(tenant, &search, from.as_ref(), limit);
        let mut users: Vec<UserInfo> = users.into_iter().map(to_info).collect();
        let next = page.truncate(&mut users, |user| user.id.clone());
        let total = total as u64;
        Ok(Json(UserPage { users, total, next }))
    })
    .await
}

/// Add an MQTT user. The first user ends anonymous access, unless the configuration keeps it.
#[utoipa::path(
    post,
    path = "/api/v1/users",
    tag = "access",
    params(TenantParam),
    request_body = NewUser,
    responses((status = CREATED, body = UserCreated), Problem)
)]
async fn add_user(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    JsonBody(request): JsonBody<NewUser>,
) -> Result<(StatusCode, Json<UserCreated>), Problem> {
    let name = UserName::for_user(&request.name).map_err(Problem::usage)?;
    let name = name.moved_to(scope.tenant);
    let edit = Edit::AddUser {
        name: name.clone(),
        password: hash(request.password).await?,
        is_superuser: request.superuser,
        replace: false,
    };
    let policy = current_policy(&node).await?;
    let first_user = !policy.settings_of(scope.tenant).has_had_users;
    let target = if request.superuser {
        format!("{name} (superuser)")
    } else {
        name.to_string()
    };
    let (_, unconfirmed) = apply(&node, &caller, "user.add", target, edit).await?;
    let created = UserCreated {
        id: request.name,
        first_user,
        unconfirmed,
    };
    Ok((StatusCode::CREATED, Json(created)))
}

/// Change an MQTT user's password or superuser flag.
#[utoipa::path(
    post,
    path = "/api/v1/users/update",
    tag = "access",
    params(TenantParam),
    request_body = UserUpdate,
    responses((status = OK, body = Applied), Problem)
)]
async fn update_user(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    JsonBody(request): JsonBody<UserUpdate>,
) -> Result<Json<Applied>, Problem> {
    let name = parse_name(scope.tenant, &request.name)?;
    let user = name.clone();
    let UserUpdate {
        password,
        superuser,
        keep_old_seconds,
        drop_old_password,
        ..
    } = request;
    let (target, edit) = match (password, superuser, keep_old_seconds, drop_old_password) {
        (password, superuser, None, false) => plain_update(name, password, superuser).await?,
        (Some(password), None, Some(seconds), false) => {
            let target = format!("{name} (password, old one kept for {seconds}s)");
            (target, rotation(&node, name, password, seconds).await?)
        }
        (None, None, None, true) => {
            let target = format!("{name} (old password dropped)");
            (target, Edit::SetOldPassword { name, hash: None })
        }
        _ => {
            let hint = "give `keep_old_seconds` with only `password`, or `drop_old_password` alone";
            return Err(Problem::usage("these fields do not go together").with_hint(hint));
        }
    };
    let before = local_policy(&node)?;
    let (_, unconfirmed) = apply(&node, &caller, "user.update", target, edit).await?;
    let held_back = held_back::since(&node, &before, Authors::User(&user)).await?;
    Ok(Json(Applied {
        unconfirmed,
        held_back,
    }))
}

async fn rotation(
    node: &LocalNode,
    name: UserName,
    secret: Secret,
    seconds: u64,
) -> Result<Edit, Problem> {
    if !(1..=MAX_KEEP_OLD_SECONDS).contains(&seconds) {
        return Err(Problem::usage(
            "an old password can be kept for 1 second to 366 days",
        ));
    }
    let policy = current_policy(node).await?;
    let Some(current) = policy.user(&name).map(|user| user.password.clone()) else {
        return Err(from_rejection(&Rejection::Access(
            AccessRejection::NoSuchUser(name),
        )));
    };
    if policy.has_revoked_password(&name) {
        let problem = Problem::usage("the current password has been revoked, and cannot be kept");
        return Err(problem.with_hint("omit --keep-old, or `keep_old_seconds` in the API"));
    }
    let hashing = blocking(move || {
        password::hash_like(&current, secret.expose().as_bytes()).map_err(Problem::usage)
    });
    Ok(Edit::RotatePassword {
        name,
        password: hashing.await?,
        keep_ms: seconds * 1_000,
    })
}

/// Returns the target for the audit log, and the edit.
async fn plain_update(
    name: UserName,
    password: Option<Secret>,
    is_superuser: Option<bool>,
) -> Result<(String, Edit), Problem> {
    let target = match (password.is_some(), is_superuser) {
        (true, Some(flag)) => format!("{name} (password, superuser={flag})"),
        (true, None) => format!("{name} (password)"),
        (false, Some(flag)) => format!("{name} (superuser={flag})"),
        (false, None) => {
            let problem = Problem::usage("there is nothing to change");
            return Err(problem.with_hint("give `password`, `superuser` or both"));
        }
    };
    let password = match password {
        Some(password) => Some(hash(password).await?),
        None => None,
    };
    let edit = Edit::UpdateUser {
        name,
        password,
        is_superuser,
    };
    Ok((target, edit))
}

#[derive(Deserialize)]
struct NameQuery {
    name: String,
}

/// Remove an MQTT user, disconnect its clients and delete its persistent sessions.
///
/// Rules that name the user stay. Its delayed messages are held back.
#[utoipa::path(
    delete,
    path = "/api/v1/users",
    tag = "access",
    params(("name" = String, Query, description = "User name"), DiscardOptions, TenantParam),
    responses((status = OK, body = Applied), Problem)
)]
async fn remove_user(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    QueryParams(query): QueryParams<NameQuery>,
) -> Result<Json<Applied>, Problem> {
    let name = parse_name(scope.tenant, &query.name)?;
    // The removal of any other user is going to be rejected.
    let policy = current_policy(&node).await?;
    if policy
        .user(&name)
        .is_some_and(|user| user.source == ManagedBy::Api)
    {
        discard::check(&caller, discard::of_users(&node, vec![name.clone()])).await?;
    }
    let edit = Edit::RemoveUser { name: name.clone() };
    let (_, unconfirmed) = apply(&node, &caller, "user.remove", name.to_string(), edit).await?;
    let held_back = held_back::since(&node, &policy, Authors::User(&name)).await?;
    Ok(Json(Applied {
        unconfirmed,
        held_back,
    }))
}

/// Import all users of a mosquitto password file or an EMQX export, or none if it has an error.
///
/// Password hashes are kept. Users of the same name are replaced.
#[utoipa::path(
    post,
    path = "/api/v1/users/import",
    tag = "access",
    params(UserImport, TenantParam),
    request_body(content = String, content_type = "text/plain", description = "The file"),
    responses((status = OK, body = UsersImported), Problem)
)]
async fn import_users(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    QueryParams(options): QueryParams<UserImport>,
    text: String,
) -> Result<Json<UsersImported>, Problem> {
    node.core()?;
    let tenant = scope.tenant;
    let format = options.format;
    let hashing = emqx_hashing(&options)?;
    let users = blocking(move || match format {
        ImportFormat::Mosquitto => mosquitto_users(&text).map_err(invalid_file),
        ImportFormat::Emqx => emqx_users(&text, hashing).map_err(invalid_file),
    })
    .await?;
    check_size(&caller, users.len())?;
    let users = hash_users(users, None).await?;
    let imported = users.len() as u64;
    let (draft, policy) = Draft::begin(&node, ManagedBy::Api).await?;
    let first_user = imported > 0 && !policy.settings_of(tenant).has_had_users;
    let before = policy.clone();
    let (edits, replaced) = blocking(move || Ok(edits_to_add(tenant, users, &policy))).await?;
    let target = format!("{} users: {imported}", format.as_str());
    let revision = draft
        .commit(edits, tenant, &caller, "user.import", target)
        .await?;
    Ok(Json(UsersImported {
        imported,
        replaced,
        first_user,
        unconfirmed: confirm(&node, revision).await?,
        held_back: held_back::since(&node, &before, Authors::All(tenant)).await?,
    }))
}

/// Returns the edits that add or replace `users` in `tenant`, and how many of those users already
/// exist there.
fn edits_to_add(
    tenant: TenantId,
    users: Vec<(UserName, User)>,
    policy: &Policy,
) -> (Vec<Edit>, u64) {
    let mut edits = Vec::with_capacity(users.len());
    let mut replaced = 0;
    for (name, user) in users {
        let name = name.moved_to(tenant);
        replaced += u64::from(policy.user(&name).is_some());
        edits.push(Edit::AddUser {
            name,
            password: user.password,
            is_superuser: user.is_superuser,
            replace: true,
        });
    }
    (edits, replaced)
}

fn emqx_hashing(options: &UserImport) -> Result<Option<EmqxHashing>, Problem> {
    let position = options.salt_position.as_deref();
    let mac = options.mac.as_deref();
    match (options.format, &options.algorithm) {
        (ImportFormat::Emqx, Some(algorithm)) => {
            let hashing = EmqxHashing::new(algorithm, position, mac, options.iterations);
            hashing.map(Some).map_err(Problem::usage)
        }
        (_, None) if position.or(mac).is_none() && options.iterations.is_none() => Ok(None),
        (ImportFormat::Emqx, None) => Err(Problem::usage(
            "--salt-position, --mac and --iterations need --algorithm",
        )),
        (ImportFormat::Mosquitto, _) => Err(Problem::usage(
            "a mosquitto password file names its algorithm; omit the hashing options",
        )),
    }
}

pub(super) fn parse_name(tenant: TenantId, name: &str) -> Result<UserName, Problem> {
    UserName::in_tenant(tenant, name).map_err(Problem::usage)
}

/// Fails if `name` is the login `TENANT:NAME` of a stored user, which a request that takes it as a
/// name would not affect. Any other name passes, because a token or certificate may have it.
pub(super) fn check_not_login(
    node: &LocalNode,
    tenant: TenantId,
    name: &str,
) -> Result<(), Problem> {
    let policy = local_policy(node)?;
    let (owner, plain) = policy.tenants().split_login(name);
    // A tenant must not learn of another's users.
    let is_visible = tenant.is_default() || tenant == owner;
    let is_stored = |tenant: TenantId, name: &str| {
        UserName::in_tenant(tenant, name).is_ok_and(|name| policy.user(&name).is_some())
    };
    if !is_visible || !is_stored(owner, plain) || is_stored(tenant, name) {
        return Ok(());
    }
    let owner = policy.tenants().name_of(owner).unwrap_or_default();
    let error = escape_backquotes(&format!("{name:?} is a login, not a user name"));
    let user = escape_backquotes(&format!("{plain:?}"));
    let hint = format!("name the user {user}, and give `--tenant {owner}`");
    Err(Problem::usage(error).with_hint(hint))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quorate_model::access::PasswordHash;
    use quorate_model::access::command::PolicyChange;

    use super::*;

    #[test]
    fn import_replaces_no_user_of_another_tenant() {
        let name = UserName::new("root").unwrap();
        let user = User {
            password: PasswordHash::new("hash"),
            is_superuser: true,
            source: ManagedBy::Api,
        };
        let mut policy = Policy::default();
        policy.apply(PolicyChange::UserSet(name.clone(), user.clone()));
        let tenant = TenantId::new(1);
        let (edits, replaced) = edits_to_add(tenant, vec![(name, user)], &policy);
        assert_eq!(replaced, 0);
        assert_matches!(&edits[..], [Edit::AddUser { name, .. }] if name.tenant() == tenant);
    }

    #[test]
    fn imported_name_cannot_name_a_tenant() {
        let export = |name: &str| format!("user_id,password,is_superuser\n{name},secret,true\n");
        assert!(emqx_users(&export("root"), None).is_ok());
        let forged = TenantId::new(1).qualify("root");
        assert!(emqx_users(&export(&forged), None).is_err());
    }
}
