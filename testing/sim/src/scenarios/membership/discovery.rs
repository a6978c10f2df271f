//! Fake node discovery. Each machine discovers each other machine at a time set by the plan, so
//! nodes form the cluster with incomplete and differing peer lists.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_core::BootstrapDiscovery;
use quorate_model::ids::ClusterId;
use tokio::sync::watch;

use crate::cluster::machine::initial_endpoint;
use crate::scenarios::membership::{Process, World};

pub struct FakeDiscovery {
    machine: u64,
    world: Arc<World>,
}

impl FakeDiscovery {
    pub fn new(process: &Process) -> Self {
        Self {
            machine: process.machine.id,
            world: Arc::clone(&process.world),
        }
    }
}

impl BootstrapDiscovery for FakeDiscovery {
    /// Returns the addresses discovered so far, or `None` if the plan does not use discovery. The
    /// channel is never updated: the node calls this again to see later discoveries.
    fn addresses(&self) -> watch::Receiver<Option<Vec<String>>> {
        let now_ms = turmoil::sim_elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64);
        let discovery = self.world.plan.discovery.as_ref();
        let addresses = discovery.map(|discovery| {
            let discovery_times = &discovery.discovered_at_ms[self.machine as usize - 1];
            let discovered = (1..)
                .zip(discovery_times)
                .filter(|(_, at_ms)| **at_ms <= now_ms);
            let addresses = discovered.map(|(machine, _)| initial_endpoint(machine));
            addresses.collect()
        });
        watch::channel(addresses).1
    }

    fn expected_cores(&self) -> Option<u16> {
        self.world
            .plan
            .discovery
            .as_ref()
            .map(|discovery| discovery.expected_cores)
    }

    /// Unlike etcd, this backend cannot record which cluster was formed, so `claim` does nothing.
    fn stores_claims(&self) -> bool {
        false
    }

    fn claim(&self, _: ClusterId) -> BoxFuture<'_, Result<(), String>> {
        std::future::ready(Ok(())).boxed()
    }
}
