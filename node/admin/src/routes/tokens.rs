//! Admin API handlers for join tokens (`/api/v1/tokens`), which admit nodes to the cluster.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use super::AppState;
use super::extract::{JsonBody, PathParam};
use crate::api::{CreateTokenRequest, NewToken, Problem, TokenInfo};

/// Create a join token. Only this response contains its secret.
#[utoipa::path(
    post,
    path = "/api/v1/tokens",
    tag = "tokens",
    request_body = CreateTokenRequest,
    responses(
        (status = CREATED, body = NewToken),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn create_token(
    State(app): State<AppState>,
    JsonBody(request): JsonBody<CreateTokenRequest>,
) -> Result<(StatusCode, Json<NewToken>), Problem> {
    let token = app.service.create_token(request).await?;
    Ok((StatusCode::CREATED, Json(token)))
}

/// List join tokens, without their secrets.
#[utoipa::path(
    get,
    path = "/api/v1/tokens",
    tag = "tokens",
    responses(
        (status = OK, body = Vec<TokenInfo>),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn list_tokens(
    State(app): State<AppState>,
) -> Result<Json<Vec<TokenInfo>>, Problem> {
    app.service.list_tokens().await.map(Json)
}

/// Revoke a join token.
#[utoipa::path(
    delete,
    path = "/api/v1/tokens/{id}",
    tag = "tokens",
    params(("id" = String, Path, description = "Token ID, not the secret token")),
    responses(
        (status = NO_CONTENT, description = "Token revoked"),
        (status = "default", description = "Error", body = Problem)
    )
)]
pub(super) async fn revoke_token(
    State(app): State<AppState>,
    PathParam(id): PathParam<String>,
) -> Result<StatusCode, Problem> {
    app.service.revoke_token(id).await?;
    Ok(StatusCode::NO_CONTENT)
}
