//! The shared state of one run of the membership simulation, in which cores (Raft nodes) join and
//! leave a cluster under faults.
//!
//! Each core runs as a process on a simulated *machine*. The *driver* steps the simulation and
//! carries out the *plan*: the operator actions, faults and crashes generated from the run's seed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::FaultPoint;

use crate::membership::admin_state::AdminState;
use crate::membership::event::Observation;
use crate::membership::log_checker::LogChecker;
use crate::membership::oracle::Oracle;
use crate::membership::plan::{CrashPoint, MembershipPlan};
use crate::network::NetworkFaults;
use crate::runtime::lock;

#[derive(Debug)]
pub struct World {
    pub plan: MembershipPlan,
    /// Receives all events and checks the invariants.
    pub oracle: Mutex<Oracle>,
    /// State shared by the simulated operators, such as whether each machine should be a member.
    pub admin: Mutex<AdminState>,
    /// Checks what the cores read from the replicated log of MQTT messages.
    pub log_checker: Mutex<LogChecker>,
    pub network_faults: Arc<NetworkFaults>,
    /// Planned crashes at given protocol steps that have not triggered yet.
    crash_points: Mutex<Vec<CrashPoint>>,
    /// Triggered crash points with their machine IDs. The driver has yet to kill these processes.
    triggered_crashes: Mutex<Vec<(u64, CrashPoint)>>,
    load_finished: AtomicBool,
}

impl World {
    /// If `log_events` is set, the oracle also keeps a timeline of the events.
    pub fn new(plan: MembershipPlan, log_events: bool) -> Self {
        Self {
            oracle: Mutex::new(Oracle::new(log_events)),
            admin: Mutex::default(),
            log_checker: Mutex::default(),
            network_faults: Arc::default(),
            crash_points: Mutex::new(plan.crash_points.clone()),
            triggered_crashes: Mutex::default(),
            load_finished: AtomicBool::new(false),
            plan,
        }
    }

    pub fn observe(&self, machine: u64, observation: Observation) {
        lock(&self.oracle).observe(machine, observation);
    }

    /// Records a violation of the named invariant.
    pub fn fail(&self, invariant: &'static str, detail: String) {
        lock(&self.oracle).fail(invariant, detail);
    }

    pub fn set_time(&self, elapsed: Duration) {
        lock(&self.oracle).set_time(elapsed);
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
