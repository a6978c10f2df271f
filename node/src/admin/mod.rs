//! The admin API's handlers, with one module per resource. Their doc comments and `utoipa::path`
//! attributes make up the OpenAPI document.
//!
//! Before a handler runs, `gateway` checks the caller's key (`key_secret`) and, on a replicant,
//! sends a request that needs a core through `tunnel`. A handler that changes anything takes a
//! `caller` for the audit log. `throttle` limits `login`.
//!
//! A handler must enforce its own timeout: the server waits for as long as the client does.
//!
//! `local_node` is what the handlers act on, `problems` converts errors for operators, and `scrape`
//! connects `metrics` to `prometheus-client`. `users` and `acl` share `access`, `import` and
//! `rule_info`.

mod access;
mod acl;
mod api_keys;
mod audit;
mod bans;
mod ca;
mod caller;
mod clients;
mod cluster;
mod discovery;
mod gateway;
mod import;
mod key_secret;
mod local_node;
mod login;
mod metrics;
mod node;
mod operators;
mod probes;
pub(crate) mod problems;
mod routes;
mod rule_info;
mod scrape;
mod sessions;
mod throttle;
mod tokens;
mod tunnel;
mod users;

use std::sync::Arc;

use quorate_admin::AdminService;
use quorate_wiring::ClusterHandle;
use utoipa_axum::router::OpenApiRouter;

pub(crate) use self::access::blocking;
use self::gateway::Gateway;
pub(crate) use self::import::apply_access_file;
pub(crate) use self::local_node::LocalNode;
use self::tunnel::TunnelServer;

/// Builds the node's admin API. A core also starts to serve it to replicants.
pub(crate) fn service(local_node: Arc<LocalNode>) -> AdminService {
    let cluster = local_node.cluster.clone();
    let gateway = Arc::new(Gateway::new(Arc::clone(&local_node)));
    let service = AdminService::new(router(local_node), gateway);
    if let ClusterHandle::Core(core) = &cluster {
        let tunnel = TunnelServer::new(service.clone(), cluster.clone());
        core.set_admin_handler(Arc::new(tunnel));
    }
    service
}

fn router(local_node: Arc<LocalNode>) -> OpenApiRouter {
    metrics::router(Arc::clone(&local_node))
        .merge(acl::router())
        .merge(api_keys::router())
        .merge(audit::router())
        .merge(bans::router())
        .merge(ca::router())
        .merge(clients::router())
        .merge(cluster::router())
        .merge(discovery::router())
        .merge(login::router(Arc::clone(&local_node)))
        .merge(node::router())
        .merge(operators::router())
        .merge(probes::router())
        .merge(routes::router())
        .merge(sessions::router())
        .merge(tokens::router())
        .merge(users::router())
        .with_state(local_node)
}
