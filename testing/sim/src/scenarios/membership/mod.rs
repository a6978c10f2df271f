//! The membership scenario (`--membership`): simulated operators add and remove complete cores,
//! change their addresses and rotate the certificate authority, under faults.
//!
//! - `plan` generates the admin actions, faults and crash points from a seed; `run` executes them
//!   and uses `convergence` to decide when the cluster has settled.
//! - `process` starts a core, with a fake `discovery` if the plan bootstraps the cluster.
//! - `operator` and `admin_client` administer the nodes, coordinated by `admin_state`.
//! - `settings_workload` and `log_workload` generate writes; `log_checker` verifies the log.
//! - Each node's `observer` reports an `event` stream for the `invariants` and the `record`.

pub mod admin_client;
pub mod admin_state;
pub mod convergence;
pub mod discovery;
pub mod event;
pub mod invariants;
pub mod log_checker;
pub mod log_workload;
pub mod observer;
pub mod operator;
pub mod plan;
mod process;
pub mod record;
mod run;
pub mod settings_workload;

use std::sync::Mutex;

use self::admin_state::AdminState;
use self::event::{Event, Observation};
use self::invariants::RunSummary;
use self::log_checker::LogChecker;
use self::plan::MembershipPlan;
use self::record::Record;
use crate::cluster;
use crate::engine::coverage::Coverage;
use crate::engine::oracle::Outcome;
use crate::engine::scenario::{Invariants, Scenario, SnapshotPolicy};
use crate::engine::world;

pub type World = world::World<MembershipPlan>;
pub type Process = cluster::process::Process<MembershipPlan>;

#[derive(Debug, Default)]
pub struct State {
    pub admin: Mutex<AdminState>,
    pub log_checker: Mutex<LogChecker>,
}

impl Scenario for MembershipPlan {
    type Observation = Observation;
    type Record = Record;
    type Summary = RunSummary;
    type State = State;

    fn invariants() -> Invariants<Self> {
        invariants::all()
    }

    fn snapshots(&self) -> SnapshotPolicy {
        self.snapshots
    }

    fn record(record: &mut Record, coverage: &mut Coverage, event: &Event) {
        record.observe(event, coverage);
    }

    fn describe(observation: &Observation) -> Option<String> {
        observation.describe()
    }

    fn run(&self, record_timeline: bool) -> Outcome {
        run::run(self, record_timeline)
    }

    /// Counts crash points, then faults, then actions.
    fn without(&self, index: usize) -> Option<Self> {
        let mut shrunk = self.clone();
        let crash_point_count = self.crash_points.len();
        let fault_count = self.faults.len();
        if index < crash_point_count {
            shrunk.crash_points.remove(index);
        } else if index < crash_point_count + fault_count {
            shrunk.faults.remove(index - crash_point_count);
        } else if index < crash_point_count + fault_count + self.actions.len() {
            shrunk
                .actions
                .remove(index - crash_point_count - fault_count);
        } else {
            return None;
        }
        Some(shrunk)
    }
}
