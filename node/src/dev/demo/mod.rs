//! `quorate dev --demo`: a simulated company, which gives the console something to show.
//!
//! `access` and `objects` configure the cluster through the admin API. `fleet` describes the
//! devices, and `device` runs one over a real MQTT connection.

mod access;
mod device;
mod fleet;
mod objects;

use std::sync::Arc;

use quorate_admin::api::{Code, Problem};
use quorate_admin::{AdminClient, ClientError};
use quorate_client::Endpoint;
use tokio::task::JoinSet;
use tokio::time::Instant;

pub(super) use self::access::{ALLOW_ANONYMOUS, BACKEND_USER, PASSWORD};
use super::plan::{HOST, Plan};

/// Dropping it stops the devices and the webhook receiver.
pub(super) struct Demo {
    /// The replicants' listeners; never empty.
    endpoints: Arc<[Endpoint]>,
    tasks: JoinSet<()>,
}

impl Demo {
    /// Creates the users, rules and objects that the cluster lacks. `plan` must have a replicant.
    pub(super) async fn prepare(plan: &Plan, core: &AdminClient) -> Result<Self, Problem> {
        let ports = plan.replicants.iter().filter_map(|node| node.mqtt_port);
        let endpoints = ports.map(|port| Endpoint {
            host: HOST.to_owned(),
            port,
            tls: None,
        });
        let endpoints: Arc<[Endpoint]> = endpoints.collect();
        let mut tasks = JoinSet::new();
        let webhook = objects::start_webhook_receiver(&mut tasks).await;
        let webhook = webhook.map_err(|error| {
            let error = format!("cannot listen for the demo's webhook: {error}");
            Problem::new(Code::Unavailable, error)
        })?;
        access::add_users(core).await.map_err(setup_failure)?;
        access::add_rules(core).await.map_err(setup_failure)?;
        let declared = objects::declare(core, webhook, &endpoints[0]).await;
        declared.map_err(setup_failure)?;
        Ok(Self { endpoints, tasks })
    }

    /// Returns the number of devices.
    pub(super) fn start_devices(&mut self) -> usize {
        let devices = fleet::devices();
        let count = devices.len();
        let started = Instant::now();
        for (index, device) in devices.into_iter().enumerate() {
            let endpoints = Arc::clone(&self.endpoints);
            self.tasks.spawn(device.run(index, endpoints, started));
        }
        count
    }
}

fn setup_failure(error: ClientError) -> Problem {
    let mut problem = Problem::from(error);
    problem.error.insert_str(0, "cannot set up the demo: ");
    problem
}
