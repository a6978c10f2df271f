//! The handlers that show how the cluster is doing.
//!
//! `probes` and `metrics` describe this node, and `scrape` connects the latter to
//! `prometheus-client`. `topology`, `alarms` and `stats` describe the cluster, and are derived from
//! every node's `report`. `expiry` adds the metrics and alarms for certificates, `objects` those
//! for streams and queues, and `local_alarms` the other alarms that a node raises about itself.
//! `tenants` decides who sees which tenant. `pacer` skips the samples of an idle cluster.
//! `alarm_history` records when each alarm was active. `backups` watches the last backup's age. `placement` covers zones and replication.
//! `check` adds to the alarms what matters before production. `lone_stall` finds the nodes that
//! cannot use a shard that works.

mod alarm;
mod alarm_history;
mod alarms;
pub(super) mod backups;
pub(super) mod check;
mod connectors;
pub(super) mod expiry;
mod local_alarms;
pub(super) mod lone_stall;
mod metrics;
mod objects;
mod pacer;
mod placement;
mod probes;
pub(super) mod report;
mod scrape;
pub(super) mod scrub;
pub(super) mod stats;
mod tenants;
mod topology;

use std::sync::Arc;

use super::local_node::{LocalNode, Router};

pub(super) fn router(node: &Arc<LocalNode>) -> Router {
    Router::new()
        .merge(metrics::router(Arc::clone(node)))
        .merge(alarm_history::router())
        .merge(probes::router())
        .merge(scrub::router())
        .merge(stats::router())
        .merge(topology::router(Arc::clone(node)))
}
