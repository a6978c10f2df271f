//! What all machines and clients of one run share.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::mesh::event::Observation;
use crate::mesh::oracle::Oracle;
use crate::mesh::plan::MeshPlan;
use crate::network::Weather;
use crate::runtime::lock;
use quorate_model::mutant::ActiveMutant;

#[derive(Debug)]
pub struct World {
    pub plan: MeshPlan,
    pub planted: ActiveMutant,
    pub oracle: Mutex<Oracle>,
    pub weather: Arc<Weather>,
    load_is_over: AtomicBool,
    /// Set when all nodes serve, if there is something to measure.
    pub is_measuring: AtomicBool,
}

impl World {
    pub fn new(plan: MeshPlan, planted: ActiveMutant, keeps_story: bool) -> Self {
        Self {
            oracle: Mutex::new(Oracle::new(keeps_story)),
            load_is_over: AtomicBool::new(false),
            weather: Arc::default(),
            is_measuring: AtomicBool::new(false),
            plan,
            planted,
        }
    }

    pub fn observe(&self, machine: u64, what: Observation) {
        lock(&self.oracle).observe(machine, what);
    }

    pub fn fail(&self, invariant: &'static str, detail: String) {
        lock(&self.oracle).fail(invariant, detail);
    }

    pub fn is_loading(&self) -> bool {
        !self.load_is_over.load(Ordering::Relaxed)
    }

    /// No more faults from here on, nor messages.
    pub fn end_load(&self) {
        self.load_is_over.store(true, Ordering::Relaxed);
    }

    pub fn set_time(&self, elapsed: Duration) {
        lock(&self.oracle).set_time(elapsed);
    }
}
