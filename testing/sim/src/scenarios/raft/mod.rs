//! The Raft scenario: bare cores, without a broker or QUIC, serve reads and writes under faults.
//!
//! - `plan` generates the load and faults from a seed, `plan_file` saves them and `run` executes
//!   them.
//! - `node` is a machine and its process. Its `workload` operates on numbered objects, which
//!   `object_names` maps to keys in the cluster state.
//! - `observer` and `disk_monitor` report each `event` to the `oracle`, which keeps the client
//!   operations (`history`) and the committed values (`journal`) for the `invariants`.

pub mod disk_monitor;
pub mod event;
pub mod history;
pub mod invariants;
pub mod journal;
pub mod node;
pub mod object_names;
pub mod observer;
pub mod oracle;
pub mod plan;
pub mod plan_file;
mod run;
pub mod workload;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;

use self::event::{Event, Observation};
use self::invariants::RunRecord;
use self::node::MembershipChange;
use self::oracle::Record;
use self::plan::Plan;
use crate::engine::coverage::Coverage;
use crate::engine::oracle::Outcome;
use crate::engine::scenario::{Invariants, Scenario, SnapshotPolicy};
use crate::engine::world;

pub type World = world::World<Plan>;

#[derive(Debug, Default)]
pub struct State {
    /// Queued membership changes, executed by whichever node is the leader.
    pub membership_changes: Mutex<VecDeque<MembershipChange>>,
    /// The nodes that have completed a write and a read since the faults ended.
    pub recovered: Mutex<BTreeSet<u64>>,
}

impl Scenario for Plan {
    type Observation = Observation;
    type Record = Record;
    type Summary = RunRecord;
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

    fn without(&self, index: usize) -> Option<Self> {
        (index < self.faults.len()).then(|| {
            let mut shrunk = self.clone();
            shrunk.faults.remove(index);
            shrunk
        })
    }

    fn plan_file(&self) -> Option<String> {
        Some(plan_file::serialize(self))
    }
}
