//! The admin API's handlers, with one module per resource. Their doc comments and `utoipa::path`
//! attributes make up the OpenAPI document.
//!
//! A handler must enforce its own timeout: the server waits for as long as the client does.
//!
//! `local_node` is what the handlers act on, `problems` converts errors for operators, and `scrape`
//! connects `metrics` to `prometheus-client`.

mod bans;
mod ca;
mod clients;
mod cluster;
mod discovery;
mod local_node;
mod metrics;
mod node;
mod probes;
pub(crate) mod problems;
mod routes;
mod scrape;
mod sessions;
mod tokens;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;

pub(crate) use self::local_node::LocalNode;

pub(crate) fn router(local_node: LocalNode) -> OpenApiRouter {
    let local_node = Arc::new(local_node);
    metrics::router(Arc::clone(&local_node))
        .merge(bans::router())
        .merge(ca::router())
        .merge(clients::router())
        .merge(cluster::router())
        .merge(discovery::router())
        .merge(node::router())
        .merge(probes::router())
        .merge(routes::router())
        .merge(sessions::router())
        .merge(tokens::router())
        .with_state(local_node)
}
