//! State shared by the parts of one full-cluster simulation run: the machines (simulated hosts that
//! each run a node), the MQTT clients and the driver. The *driver* is the loop that advances
//! simulated time in steps and injects faults.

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
    /// Set when the run's *load stage* ends. In that stage, the clients generate traffic while the
    /// driver injects faults; afterwards, the cluster is left to recover.
    load_finished: AtomicBool,
    /// The start signal of the replication lag benchmark (module `feed_lag`), which has no load
    /// stage and no MQTT clients. The benchmark sets this flag once the cluster is ready. Its load
    /// generators wait for the flag, then start to propose changes. Other runs never set it.
    pub is_measuring: AtomicBool,
}

impl World {
    /// Creates the state for a new run. `log_events` makes the oracle keep a human-readable log of
    /// the events that it checks.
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

    /// Marks the end of the load stage.
    pub fn end_load(&self) {
        self.load_finished.store(true, Ordering::Relaxed);
    }

    /// Sets the simulated time with which the oracle stamps events that are reported between steps.
    /// During a step, the oracle reads the simulator's clock instead.
    pub fn set_time(&self, elapsed: Duration) {
        lock(&self.oracle).set_time(elapsed);
    }
}
