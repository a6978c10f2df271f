//! Adds what every endpoint shares to the node's handlers: the OpenAPI document, the request checks
//! and JSON errors for unknown paths.

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::{Router, middleware};
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::guard::{Exposure, guard};
use super::http_error::{HttpError, MAX_BODY_BYTES};
use crate::problem::Problem;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quorate admin API",
        description = "Manages a Quorate node and its cluster. API errors have a Problem body."
    ),
    components(schemas(Problem))
)]
struct ApiDoc;

pub(super) fn router(handlers: OpenApiRouter, exposure: Exposure) -> Router {
    let (router, openapi) = OpenApiRouter::<Bytes>::with_openapi(ApiDoc::openapi())
        .routes(routes!(openapi_json))
        .merge(handlers.with_state(()))
        .split_for_parts();
    // Serialisation cannot fail: the document is built from our own types.
    let openapi = openapi.to_json().unwrap_or_default();
    router
        .fallback(async || HttpError::unknown_path())
        .method_not_allowed_fallback(async || HttpError::method_not_allowed())
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(middleware::from_fn_with_state(exposure, guard))
        .with_state(Bytes::from(openapi))
}

/// Get this OpenAPI document.
#[utoipa::path(
    get,
    path = "/api/v1/openapi.json",
    tag = "api",
    responses((status = OK, description = "OpenAPI 3.1", content_type = "application/json"))
)]
async fn openapi_json(State(document): State<Bytes>) -> Response {
    ([(CONTENT_TYPE, "application/json")], document).into_response()
}
