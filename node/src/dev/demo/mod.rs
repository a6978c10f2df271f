//! `quorate dev --demo`: simulated devices, which give the console something to show.
//!
//! `fleet` describes the devices, and `device` runs one over a real MQTT connection. They connect
//! anonymously, and create no users or ACL rules.

mod device;
mod fleet;

use std::sync::Arc;

use quorate_client::Endpoint;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::plan::{HOST, Plan};

/// Starts one task per device. Dropping the set stops them.
pub(super) fn start(plan: &Plan) -> JoinSet<()> {
    let ports = plan.replicants.iter().filter_map(|node| node.mqtt_port);
    let endpoints = ports.map(|port| Endpoint {
        host: HOST.to_owned(),
        port,
        tls: None,
    });
    let endpoints: Arc<[Endpoint]> = endpoints.collect();
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for (index, device) in fleet::devices().into_iter().enumerate() {
        tasks.spawn(device.run(index, Arc::clone(&endpoints), started));
    }
    tasks
}
