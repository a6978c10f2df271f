//! The admin API's router, which maps HTTP requests to [`AdminService`] calls and generates the
//! OpenAPI document from the handlers.
//!
//! `guard` blocks cross-site requests from browsers, `extract` parses paths, queries and bodies,
//! and `http_error` renders failures. The other submodules hold the handlers, grouped by resource.

mod clients;
mod cluster;
mod extract;
mod guard;
mod http_error;
mod metrics;
mod node;
mod probes;
mod sessions;
mod tokens;

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::{Router, middleware};
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(crate) use self::guard::Exposure;
use self::http_error::HttpError;
use crate::service::AdminService;

/// Maximum size of a request body. Valid requests are at most a few hundred bytes.
pub(crate) const MAX_BODY_BYTES: usize = 64 * 1024;

#[derive(Clone)]
struct AppState {
    service: Arc<dyn AdminService>,
    /// The OpenAPI document, serialised once at startup.
    openapi: Bytes,
}

#[derive(OpenApi)]
#[openapi(info(
    title = "Quorate admin API",
    description = "Manages a Quorate node and its cluster. API errors have a Problem body."
))]
struct ApiDoc;

/// Builds the router. `exposure` says whether the server listens on a Unix socket or on loopback
/// TCP, which determines the checks that `guard` applies.
pub(crate) fn router(service: Arc<dyn AdminService>, exposure: Exposure) -> Router {
    let (router, openapi) = OpenApiRouter::with_openapi(ApiDoc::openapi())
        .routes(routes!(cluster::status))
        .routes(routes!(cluster::history))
        .routes(routes!(cluster::force_leave))
        .routes(routes!(cluster::rotate_ca))
        .routes(routes!(cluster::finish_ca_rotation))
        .routes(routes!(node::init))
        .routes(routes!(node::join))
        .routes(routes!(node::leave))
        .routes(routes!(node::operation))
        .routes(routes!(node::discovery, node::set_discovery))
        .routes(routes!(tokens::create_token, tokens::list_tokens))
        .routes(routes!(tokens::revoke_token))
        .routes(routes!(clients::list_clients))
        .routes(routes!(clients::show_client, clients::kick_client))
        .routes(routes!(sessions::list_sessions))
        .routes(routes!(sessions::list_sessions_by_backlog))
        .routes(routes!(sessions::show_session))
        .routes(routes!(clients::list_routes))
        .routes(routes!(clients::match_routes))
        .routes(routes!(clients::list_bans, clients::ban))
        .routes(routes!(clients::unban))
        .routes(routes!(openapi_json))
        .routes(routes!(probes::livez))
        .routes(routes!(probes::readyz))
        .routes(routes!(metrics::metrics))
        .split_for_parts();
    // Serialisation cannot fail: the document is built from our own types.
    let openapi = openapi.to_json().unwrap_or_default();
    router
        .fallback(async || HttpError::unknown_path())
        .method_not_allowed_fallback(async || HttpError::method_not_allowed())
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(middleware::from_fn_with_state(exposure, guard::guard))
        .with_state(AppState {
            service,
            openapi: Bytes::from(openapi),
        })
}

/// Get this OpenAPI document.
#[utoipa::path(
    get,
    path = "/api/v1/openapi.json",
    tag = "api",
    responses((status = OK, description = "OpenAPI 3.1", content_type = "application/json"))
)]
async fn openapi_json(State(app): State<AppState>) -> Response {
    ([(CONTENT_TYPE, "application/json")], app.openapi).into_response()
}
