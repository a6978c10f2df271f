//! The admin API's handlers, with one module per resource. Their doc comments and `utoipa::path`
//! attributes make up the OpenAPI document.
//!
//! Before a handler runs, `gateway` checks the caller's key (`key_secret`) and, on a replicant,
//! sends a request that needs a core through `tunnel`. A handler that changes anything takes a
//! `caller` for the audit log. `throttle` limits `login` and `oidc`, and `publish_tally` limits the
//! audit entries for publishes. `turns` shares scrapes and searches among tenants.
//!
//! A handler that acts on one tenant takes a `scope`. All others are closed to tenants.
//!
//! A handler whose change can discard acknowledged messages calls `discard` first.
//!
//! A handler must enforce its own timeout: the server waits for as long as the client does.
//!
//! State that only one node has, such as its sessions, is fetched with a query of `members`, which
//! `queries` dispatches on that node. `quorum` tells whether the view's keys are current.
//!
//! `local_node` is what the handlers act on, and `problems` converts errors for operators. `users`
//! and `acl` share `access`, `import` and `rule_info`. `file_status` remembers refused files, and
//! `pending_files` tells a starting node whether it must wait for one.

mod access;
mod acl;
mod api_keys;
mod audit;
mod backup;
mod ca;
mod caller;
mod cluster;
mod config;
mod console;
mod decoding;
mod discard;
mod discovery;
mod drain;
mod fault_tolerance;
mod file_status;
mod finder;
mod gateway;
mod import;
mod key_secret;
mod local_node;
mod login;
mod members;
mod messaging;
mod monitoring;
mod node;
mod objects;
mod oidc;
mod oidc_state;
mod operators;
mod pending_files;
pub(crate) mod problems;
mod publish_tally;
mod queries;
mod quorum;
mod rebalance;
mod recovery;
mod revocations;
mod rule_info;
mod safe_stop;
mod scope;
mod search;
mod shards;
mod stats_history;
mod tenant_deletion;
mod tenant_queue;
mod tenant_usage;
mod tenants;
mod throttle;
mod tokens;
mod tunnel;
mod turns;
mod upgrade;
mod users;

use std::sync::Arc;

use quorate_admin::AdminService;

use utoipa_axum::router::OpenApiRouter;

pub(crate) use self::access::blocking;
pub(crate) use self::config::{follow_config, reload_on_signal};
pub(crate) use self::file_status::Occasion;
use self::gateway::Gateway;
pub(crate) use self::import::{HashedAccessFile, apply_access_file, hash_access_file};
pub(crate) use self::local_node::LocalNode;
pub(crate) use self::messaging::paging::abbreviate;
pub(crate) use self::messaging::publish::{flush_publish_audit, run_publish_audit};
pub(crate) use self::messaging::retained::properties as message_properties;
pub(crate) use self::monitoring::expiry::watch_outbound as watch_outbound_certificates;
pub(crate) use self::monitoring::lone_stall::watch as watch_lone_stall;
pub(crate) use self::monitoring::stats::collect as collect_stats;
pub(crate) use self::objects::apply::apply_declarations_file;
pub(crate) use self::objects::declarations::DeclaredObjects;
pub(crate) use self::objects::placement::run as run_relocations;
pub(crate) use self::objects::rules::evaluate as evaluate_rule;
pub(crate) use self::objects::workers::start as start_workers;
pub(crate) use self::operators::check_operator_password;
pub(crate) use self::pending_files::{await_files_of_cores, has_pending_file};
pub(crate) use self::rebalance::run as run_rebalances;
pub(crate) use self::recovery::summary;
pub(crate) use self::rule_info::check_rule;
pub(crate) use self::safe_stop::wait_until_safe_to_stop;
pub(crate) use self::tenant_deletion::run as run_tenant_deletions;
use self::tunnel::{QueryHandler, TunnelServer};

/// Builds the node's admin API, and starts to serve the other members.
pub(crate) fn service(local_node: Arc<LocalNode>) -> AdminService {
    let cluster = local_node.cluster.clone();
    let node = Arc::clone(&local_node);
    let answer: Arc<QueryHandler> = Arc::new(move |from, query| {
        let node = Arc::clone(&node);
        Box::pin(async move { queries::answer(&node, from, &query).await })
    });
    local_node.members.set_local_handler(Arc::clone(&answer));
    let gateway = Arc::new(Gateway::new(Arc::clone(&local_node)));
    let service = AdminService::new(router(local_node), gateway);
    let tunnel = TunnelServer::new(service.clone(), cluster.clone(), answer);
    cluster.set_admin_handler(Arc::new(tunnel));
    service
}

fn router(local_node: Arc<LocalNode>) -> OpenApiRouter {
    monitoring::router(&local_node)
        .merge(messaging::router())
        .merge(acl::router())
        .merge(api_keys::router())
        .merge(audit::router())
        .merge(backup::router())
        .merge(ca::router())
        .merge(cluster::router())
        .merge(config::router())
        .merge(console::router())
        .merge(discovery::router())
        .merge(drain::router())
        .merge(finder::router())
        .merge(login::router(Arc::clone(&local_node)))
        .merge(node::router())
        .merge(objects::router())
        .merge(oidc::router())
        .merge(operators::router())
        .merge(rebalance::router())
        .merge(recovery::router())
        .merge(revocations::router())
        .merge(safe_stop::router())
        .merge(tenants::router())
        .merge(tokens::router())
        .merge(shards::router())
        .merge(upgrade::router())
        .merge(users::router())
        .with_state(local_node)
}
