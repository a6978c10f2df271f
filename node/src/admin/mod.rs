//! The admin API's handlers, with one module per resource. Their doc comments and `utoipa::path`
//! attributes make up the OpenAPI document.
//!
//! A handler must enforce its own timeout: the server waits for as long as the client does.
//!
//! `local_node` is what the handlers act on, `problems` converts errors for operators, and `scrape`
//! connects `metrics` to `prometheus-client`. `users` and `acl` share `access`, `import` and
//! `rule_info`.

mod access;
mod acl;
mod bans;
mod ca;
mod clients;
mod cluster;
mod discovery;
mod import;
mod local_node;
mod metrics;
mod node;
mod probes;
pub(crate) mod problems;
mod routes;
mod rule_info;
mod scrape;
mod sessions;
mod tokens;
mod users;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;

pub(crate) use self::access::blocking;
pub(crate) use self::import::apply_access_file;
pub(crate) use self::local_node::LocalNode;

pub(crate) fn router(local_node: Arc<LocalNode>) -> OpenApiRouter {
    metrics::router(Arc::clone(&local_node))
        .merge(acl::router())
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
        .merge(users::router())
        .with_state(local_node)
}
