//! Adds what every endpoint shares to the node's handlers: the OpenAPI document and JSON errors for
//! unknown paths.

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::http_error::HttpError;
use super::tenancy::{Tenancy, lists_parameter};
use crate::api::TenantParam;
use crate::problem::{Discards, Problem};

/// These paths, those of logins and the console's files are the only ones that need no key.
pub(super) const PROBE_PATHS: [&str; 3] = ["/livez", "/readyz", METRICS_PATH];
pub(super) const METRICS_PATH: &str = "/metrics";
pub const LOGIN_PATH: &str = "/api/v1/login";
pub const OIDC_PATH: &str = "/api/v1/login/oidc";
const LOGIN_PATHS: [&str; 4] = [
    LOGIN_PATH,
    OIDC_PATH,
    "/api/v1/login/oidc/start",
    "/api/v1/login/oidc/finish",
];

/// Imports accept this as well as `text/plain`, which some client generators cannot send.
pub(super) const FILE_MEDIA_TYPE: &str = "application/octet-stream";

pub fn is_login_path(path: &str) -> bool {
    LOGIN_PATHS.contains(&path)
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quorate admin API",
        description = "Manages a Quorate node and its cluster. API errors have a Problem body."
    ),
    components(schemas(Problem, Discards))
)]
struct ApiDoc;

pub(super) fn router(handlers: OpenApiRouter) -> (Router, Tenancy) {
    let (router, openapi) = OpenApiRouter::<Bytes>::with_openapi(ApiDoc::openapi())
        .routes(routes!(openapi_json))
        .merge(handlers.with_state(()))
        .split_for_parts();
    // Serialisation cannot fail: the document is built from our own types.
    let mut openapi = serde_json::to_value(openapi).unwrap_or_default();
    complete_document(&mut openapi);
    let router = router
        .fallback(async || HttpError::unknown_path())
        .method_not_allowed_fallback(async || HttpError::method_not_allowed())
        .with_state(Bytes::from(openapi.to_string()));
    (router, Tenancy::new(&openapi))
}

/// Adds the Bearer scheme, missing descriptions, and the media types and errors that follow from an
/// operation's method and path.
fn complete_document(openapi: &mut Value) {
    openapi["components"]["securitySchemes"]["bearer"] = json!({
        "type": "http",
        "scheme": "bearer",
        "description": "An API key, or the key that a login returns.",
    });
    for (path, item) in openapi["paths"].as_object_mut().into_iter().flatten() {
        let is_probe = PROBE_PATHS.contains(&path.as_str());
        let is_login = is_login_path(path);
        let is_import = path.ends_with("/import");
        for method in ["get", "post", "put", "patch", "delete"] {
            let Some(operation) = item.get_mut(method) else {
                continue;
            };
            describe_responses(operation);
            if is_import {
                let schema = json!({ "type": "string", "format": "binary" });
                operation["requestBody"]["content"][FILE_MEDIA_TYPE] = json!({ "schema": schema });
            }
            if !is_probe && !is_login {
                operation["security"] = json!([{ "bearer": [] }]);
            }
            let is_change = method != "get" && !is_login;
            let is_throttled = is_login || is_import || (is_change && lists_parameter(operation));
            let errors = [
                ("401", !is_probe, "Missing or invalid credentials"),
                (
                    "403",
                    is_change,
                    "Not allowed for the role or in this state",
                ),
                ("404", path.contains('{'), "No such object"),
                ("409", is_change, "Conflict with the current state"),
                ("429", is_throttled, "Throttled; see `Retry-After`"),
                ("default", true, "Error"),
            ];
            for (status, applies, description) in errors {
                if applies && operation["responses"].get(status).is_none() {
                    let schema = json!({ "$ref": "#/components/schemas/Problem" });
                    operation["responses"][status] = json!({
                        "description": description,
                        "content": { "application/json": { "schema": schema } },
                    });
                }
            }
        }
    }
}

/// OpenAPI requires a description of every response. The default is its reason phrase.
fn describe_responses(operation: &mut Value) {
    for (status, response) in operation["responses"].as_object_mut().into_iter().flatten() {
        if response.get("description").is_none() {
            let code = StatusCode::from_bytes(status.as_bytes()).ok();
            let reason = code.and_then(|code| code.canonical_reason());
            response["description"] = json!(reason.unwrap_or_default());
        }
    }
}

/// Get this OpenAPI document.
#[utoipa::path(
    get,
    path = "/api/v1/openapi.json",
    tag = "api",
    params(TenantParam),
    responses((status = OK, description = "OpenAPI 3.1", content_type = "application/json"))
)]
async fn openapi_json(State(document): State<Bytes>) -> Response {
    ([(CONTENT_TYPE, "application/json")], document).into_response()
}
