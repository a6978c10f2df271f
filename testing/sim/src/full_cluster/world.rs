//! State shared by the machines and MQTT clients of one full-cluster simulation run, and by the
//! driver, the loop that advances simulated time and injects faults.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::full_cluster::event::Observation;
use crate::full_cluster::oracle::Oracle;
use crate::full_cluster::plan::FullClusterPlan;
use crate::network::NetworkFaults;
use crate::runtime::lock;
use quorate_model::mutant::ActiveMutant;

#[derive(Debug)]
pub struct World {
    /// The run's cluster size, load and schedule of faults.
    pub plan: FullClusterPlan,
    /// The bug injected into every node, if any.
    pub mutant: ActiveMutant,
    /// Receives all events and checks the invariants.
    pub oracle: Mutex<Oracle>,
    pub network_faults: Arc<NetworkFaults>,
    load_finished: AtomicBool,
    /// Starts the load of the replication lag benchmark (`feed_lag`), which sets this flag once all
    /// nodes are serving.
    pub is_measuring: AtomicBool,
}

impl World {
    /// If `log_events` is set, the oracle also keeps a log of the events.
    pub fn new(plan: FullClusterPlan, mutant: ActiveMutant, log_events: bool) -> Self {
        Self {
            oracle: Mutex::new(Oracle::new(log_events)),
            load_finished: AtomicBool::new(false),
            network_faults: Arc::default(),
            is_measuring: AtomicBool::new(false),
            plan,
            mutant,
        }
    }

    /// Reports an event on `machine` to the oracle. Machine 0 stands for the clients and the
    /// driver.
    pub fn observe(&self, machine: u64, observation: Observation) {
        lock(&self.oracle).observe(machine, observation);
    }

    /// Records a violation of the named invariant.
    pub fn fail(&self, invariant: &'static str, detail: String) {
        lock(&self.oracle).fail(invariant, detail);
    }

    pub fn is_load_running(&self) -> bool {
        !self.load_finished.load(Ordering::Relaxed)
    }

    /// Marks the end of the stage in which load and faults are applied.
    pub fn end_load(&self) {
        self.load_finished.store(true, Ordering::Relaxed);
    }

    /// Tells the oracle the simulated time, for events reported between simulation steps.
    pub fn set_time(&self, elapsed: Duration) {
        lock(&self.oracle).set_time(elapsed);
    }
}
