//! The state that the machines, the clients and the driver of one run share.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use quorate_core::FaultPoint;

use crate::engine::network::NetworkFaults;
use crate::engine::oracle::Oracle;
use crate::engine::runtime::lock;
use crate::engine::scenario::{Scenario, SnapshotPolicy};

/// Crashes a process when it reaches a given protocol step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrashPoint {
    /// The step, in a membership change, a bootstrap or a CA rotation.
    pub point: FaultPoint,
    /// How many times the step is passed before the crash triggers.
    pub skip_count: u64,
    /// Whether the crash also discards unsynced disk writes.
    pub loses_power: bool,
    /// How long the machine stays down after the crash.
    pub down_ms: u64,
}

pub struct World<S: Scenario> {
    pub plan: S,
    pub state: S::State,
    pub oracle: Mutex<Oracle<S>>,
    pub network_faults: Arc<NetworkFaults>,
    /// The crash points that have not triggered yet.
    crash_points: Mutex<Vec<CrashPoint>>,
    /// Triggered crash points with their machine IDs. The driver has yet to kill these processes.
    triggered_crashes: Mutex<Vec<(u64, CrashPoint)>>,
    load_finished: AtomicBool,
}

impl<S: Scenario> World<S> {
    pub fn new(plan: S, crash_points: Vec<CrashPoint>, record_timeline: bool) -> Self {
        let mut oracle = Oracle::new(record_timeline);
        if plan.snapshots() != SnapshotPolicy::default() {
            oracle.coverage.count("runs with lower snapshot thresholds");
        }
        Self {
            plan,
            state: S::State::default(),
            oracle: Mutex::new(oracle),
            network_faults: Arc::default(),
            crash_points: Mutex::new(crash_points),
            triggered_crashes: Mutex::default(),
            load_finished: AtomicBool::new(false),
        }
    }

    pub fn observe(&self, machine: u64, observation: S::Observation) {
        lock(&self.oracle).observe(machine, observation);
    }

    pub fn fail(&self, invariant: &'static str, detail: String) {
        lock(&self.oracle).fail(invariant, detail);
    }

    /// Records that `machine` reached `point`, and returns whether its process must crash there.
    /// A planned crash triggers only after its protocol step has been passed `skip_count` times.
    pub fn trigger_crash_point(&self, point: FaultPoint, machine: u64) -> bool {
        let mut crash_points = lock(&self.crash_points);
        let Some(index) = crash_points
            .iter()
            .position(|crash_point| crash_point.point == point)
        else {
            return false;
        };
        if crash_points[index].skip_count > 0 {
            crash_points[index].skip_count -= 1;
            return false;
        }
        let crash_point = crash_points.remove(index);
        lock(&self.triggered_crashes).push((machine, crash_point));
        true
    }

    pub fn take_triggered_crashes(&self) -> Vec<(u64, CrashPoint)> {
        std::mem::take(&mut lock(&self.triggered_crashes))
    }

    pub fn is_load_running(&self) -> bool {
        !self.load_finished.load(Ordering::Relaxed)
    }

    /// Stops the workloads and disarms the remaining crash points.
    pub fn end_load(&self) {
        self.load_finished.store(true, Ordering::Relaxed);
        lock(&self.crash_points).clear();
    }
}
