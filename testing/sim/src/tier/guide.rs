//! Discovery, as it is simulated: it leads a machine to others from some time on.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_core::BootstrapDiscovery;
use quorate_model::ids::ClusterId;
use tokio::sync::watch;

use crate::tier::machine::{HOMES, PORT, address};
use crate::tier::process::Process;
use crate::tier::world::World;

pub struct Guide {
    machine: u64,
    world: Arc<World>,
}

impl Guide {
    pub fn new(process: &Process) -> Self {
        Self {
            machine: process.machine.id,
            world: Arc::clone(&process.world),
        }
    }
}

impl BootstrapDiscovery for Guide {
    fn places(&self) -> watch::Receiver<Option<Vec<String>>> {
        let now_ms = turmoil::sim_elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64);
        let search = self.world.plan.search.as_ref();
        let places = search.map(|search| {
            let finds = &search.finds_ms[self.machine as usize - 1];
            let found = (1..).zip(finds).filter(|(_, at_ms)| **at_ms <= now_ms);
            let places = found.map(|(machine, _)| format!("{}:{PORT}", address(machine, HOMES[0])));
            places.collect()
        });
        watch::channel(places).1
    }

    fn expects(&self) -> Option<u16> {
        self.world.plan.search.as_ref().map(|search| search.expects)
    }

    fn remembers(&self) -> bool {
        false
    }

    fn claim(&self, _: ClusterId) -> BoxFuture<'_, Result<(), String>> {
        std::future::ready(Ok(())).boxed()
    }
}
