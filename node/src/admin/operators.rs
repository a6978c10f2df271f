//! Operator accounts: `/api/v1/operators`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{AdminRole, NewOperator, OperatorInfo, OperatorPassword, Problem, Secret};
use quorate_admin::{JsonBody, PathParam};
use quorate_model::access::{PasswordHash, UserName};
use quorate_model::admin::{AdminCommand, Operator};
use utoipa_axum::routes;

use super::access::hash;
use super::api_keys::{api_role, stored_role};
use super::caller::Caller;
use super::local_node::{Consistency, HandlerState, Router};

const MIN_PASSWORD_CHARS: usize = 12;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(add_operator, list_operators))
        .routes(routes!(set_operator_password))
        .routes(routes!(remove_operator))
}

/// Add an operator account.
#[utoipa::path(
    post,
    path = "/api/v1/operators",
    tag = "credentials",
    request_body = NewOperator,
    responses((status = CREATED, body = OperatorInfo), Problem)
)]
async fn add_operator(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<NewOperator>,
) -> Result<(StatusCode, Json<OperatorInfo>), Problem> {
    let name = parse_name(request.name)?;
    let info = operator_info(&name, request.role);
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
#[utoipa::path(
    get,
    path = "/api/v1/operators",
    tag = "credentials",
    responses((status = OK, body = Vec<OperatorInfo>), Problem)
)]
async fn list_operators(
    State(node): HandlerState,
    consistency: Consistency,
) -> Result<Json<Vec<OperatorInfo>>, Problem> {
    let operators = node.read_with(consistency, |state| {
        let operators = state.operators();
        let infos = operators.map(|(name, operator)| operator_info(name, api_role(operator.role)));
        infos.collect::<Vec<_>>()
    });
    operators.await.map(Json)
}

/// Change an operator's password, and end its logins.
#[utoipa::path(
    post,
    path = "/api/v1/operators/{name}/password",
    tag = "credentials",
    params(("name" = String, Path, description = "Operator name")),
    request_body = OperatorPassword,
    responses((status = NO_CONTENT, description = "Password changed"), Problem)
)]
async fn set_operator_password(
    State(node): HandlerState,
    caller: Caller,
    PathParam(name): PathParam<String>,
    JsonBody(request): JsonBody<OperatorPassword>,
) -> Result<StatusCode, Problem> {
    let name = parse_name(name)?;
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
    params(("name" = String, Path, description = "Operator name")),
    responses((status = NO_CONTENT, description = "Account removed"), Problem)
)]
async fn remove_operator(
    State(node): HandlerState,
    caller: Caller,
    PathParam(name): PathParam<String>,
) -> Result<StatusCode, Problem> {
    let name = parse_name(name)?;
    let target = name.to_string();
    let command = AdminCommand::RemoveOperator { name };
    node.change_credentials(&caller, "operator.remove", target, command)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn hash_new_password(password: Secret) -> Result<PasswordHash, Problem> {
    if password.expose().chars().count() < MIN_PASSWORD_CHARS {
        let error =
            format!("an operator's password must have at least {MIN_PASSWORD_CHARS} characters");
        let hint = "choose a longer one, such as the output of `openssl rand -base64 18`";
        return Err(Problem::usage(error).with_hint(hint));
    }
    hash(password).await
}

fn operator_info(name: &UserName, role: AdminRole) -> OperatorInfo {
    OperatorInfo {
        id: name.to_string(),
        name: name.to_string(),
        role,
    }
}

fn parse_name(name: String) -> Result<UserName, Problem> {
    UserName::new(name).map_err(|error| Problem::usage(format!("invalid operator name: {error}")))
}
