//! The invariants of the Raft scenario, one per submodule. `revision` is the fast first step of
//! `linearizability`, and `replay` computes the final values that `durability` allows.

mod apply_order;
mod at_most_once;
mod durability;
mod election_safety;
mod fail_stop;
mod linearizability;
mod log_matching;
mod replay;
mod revision;
mod state_machine_safety;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::scenario::Invariant;
use crate::scenarios::raft::history::{History, Object, Response};
use crate::scenarios::raft::journal::Journal;
use crate::scenarios::raft::plan::Plan;

/// Everything recorded about a finished run.
#[derive(Debug)]
pub struct RunRecord {
    /// The operations that clients invoked, with their responses and times.
    pub history: History,
    /// The committed value of every workload object at each Raft log index.
    pub journal: Journal,
    /// The final state of each running core.
    pub final_states: Vec<FinalState>,
    /// Time from the end of the faults to full recovery; `None` if the cluster did not recover.
    pub recovery: Option<Duration>,
}

/// The state of one core at the end of a run.
#[derive(Debug)]
pub struct FinalState {
    pub node: u64,
    /// The index of the last Raft entry that the core applied.
    pub revision: u64,
    /// The value of every object, such as a setting or retained message, that a client operation
    /// referred to.
    pub values: BTreeMap<Object, Response>,
    /// The unpurged Raft log, as raw key-value rows from the disk.
    pub log: BTreeMap<Vec<u8>, Vec<u8>>,
}

pub fn all() -> Vec<Box<dyn Invariant<Plan>>> {
    vec![
        Box::new(election_safety::ElectionSafety::default()),
        Box::new(apply_order::ApplyOrder::default()),
        Box::new(log_matching::LogMatching::default()),
        Box::new(state_machine_safety::StateMachineSafety::default()),
        Box::new(at_most_once::AtMostOnceApply::default()),
        Box::new(durability::Durability),
        Box::new(linearizability::Linearizability),
        Box::new(fail_stop::FailStop::default()),
    ]
}
