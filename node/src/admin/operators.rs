//! Operator accounts: `/api/v1/operators`.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use quorate_admin::api::{
    AdminRole, NewOperator, OperatorInfo, OperatorPassword, Problem, Secret, TenantParam,
};
use quorate_admin::{JsonBody, PathParam};
use quorate_model::access::{PasswordHash, Tenants, UserName};
use quorate_model::admin::{AdminCommand, Operator};
use utoipa_axum::routes;

use super::access::hash;
use super::api_keys::{api_role, stored_role};
use super::caller::Caller;
use super::local_node::{Consistency, HandlerState, Router};
use super::scope::{Scope, owner_name};

const MIN_PASSWORD_CHARS: usize = 12;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(add_operator, list_operators))
        .routes(routes!(set_operator_password))
        .routes(routes!(remove_operator))
}

/// Add an operator account. One in a tenant other than `default` is confined to it.
#[utoipa::path(
    post,
    path = "/api/v1/operators",
    tag = "credentials",
    params(TenantParam),
    request_body = NewOperator,
    responses((status = CREATED, body = OperatorInfo), Problem)
)]
async fn add_operator(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    JsonBody(request): JsonBody<NewOperator>,
) -> Result<(StatusCode, Json<OperatorInfo>), Problem> {
    // Browsers resolve these in a URL's path, even if they are percent-encoded.
    if matches!(request.name.as_str(), "." | "..") {
        return Err(Problem::usage("an operator cannot be named `.` or `..`"));
    }
    let name = parse_name(scope, &request.name)?;
    let info = node.view(|view| operator_info(view.policy().tenants(), &name, request.role))?;
    let operator = Operator {
        role: stored_role(request.role),
        password: hash_new_password(request.password).await?,
    };
    let target = format!("{name} ({})", request.role);
    let command = AdminCommand::AddOperator { name, operator };
    node.change_credentials(&caller, "operator.add", target, command)
        .await?;
    Ok((StatusCode::CREATED, Json(info)))
}

/// List the operator accounts, sorted by name.
///
/// Without a tenant, the list also has the operators of all tenants.
#[utoipa::path(
    get,
    path = "/api/v1/operators",
    tag = "credentials",
    params(TenantParam),
    responses((status = OK, body = Vec<OperatorInfo>), Problem)
)]
async fn list_operators(
    State(node): HandlerState,
    consistency: Consistency,
    scope: Scope,
    Extension(selected): Extension<TenantParam>,
) -> Result<Json<Vec<OperatorInfo>>, Problem> {
    let operators = node.read_with(consistency, |state| {
        let operators = state.operators();
        let operators = operators
            .filter(|(name, _)| selected.tenant.is_none() || name.tenant() == scope.tenant);
        let tenants = state.view().policy().tenants();
        let infos =
            operators.map(|(name, operator)| operator_info(tenants, name, api_role(operator.role)));
        infos.collect::<Vec<_>>()
    });
    let mut operators = operators.await?;
    operators.sort_by(|a, b| (&a.tenant, &a.name).cmp(&(&b.tenant, &b.name)));
    Ok(Json(operators))
}

/// Change an operator's password, and end its logins.
#[utoipa::path(
    post,
    path = "/api/v1/operators/{name}/password",
    tag = "credentials",
    params(("name" = String, Path, description = "Operator name"), TenantParam),
    request_body = OperatorPassword,
    responses((status = NO_CONTENT, description = "Password changed"), Problem)
)]
async fn set_operator_password(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
    JsonBody(request): JsonBody<OperatorPassword>,
) -> Result<StatusCode, Problem> {
    let name = parse_name(scope, &name)?;
    let target = name.to_string();
    let password = hash_new_password(request.password).await?;
    let command = AdminCommand::SetPassword { name, password };
    node.change_credentials(&caller, "operator.passwd", target, command)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove an operator account, and end its logins.
#[utoipa::path(
    delete,
    path = "/api/v1/operators/{name}",
    tag = "credentials",
    params(("name" = String, Path, description = "Operator name"), TenantParam),
    responses((status = NO_CONTENT, description = "Account removed"), Problem)
)]
async fn remove_operator(
    State(node): HandlerState,
    caller: Caller,
    scope: Scope,
    PathParam(name): PathParam<String>,
) -> Result<StatusCode, Problem> {
    let name = parse_name(scope, &name)?;
    let target = name.to_string();
    let command = AdminCommand::RemoveOperator { name };
    node.change_credentials(&caller, "operator.remove", target, command)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn hash_new_password(password: Secret) -> Result<PasswordHash, Problem> {
    check_operator_password(&password)?;
    hash(password).await
}

pub(crate) fn check_operator_password(password: &Secret) -> Result<(), Problem> {
    if password.expose().chars().count() < MIN_PASSWORD_CHARS {
        let error =
            format!("an operator's password must have at least {MIN_PASSWORD_CHARS} characters");
        let hint = "choose a longer one, such as the output of `openssl rand -base64 18`";
        return Err(Problem::usage(error).with_hint(hint));
    }
    Ok(())
}

fn operator_info(tenants: &Tenants, name: &UserName, role: AdminRole) -> OperatorInfo {
    OperatorInfo {
        id: tenants.full_name(name.as_str()),
        name: name.plain().to_owned(),
        role,
        tenant: owner_name(tenants, name.tenant()),
    }
}

fn parse_name(scope: Scope, name: &str) -> Result<UserName, Problem> {
    UserName::in_tenant(scope.tenant, name)
        .map_err(|error| Problem::usage(format!("invalid operator name: {error}")))
}
