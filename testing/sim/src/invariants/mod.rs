//! The invariants of the simulator's Raft scenario, in which Raft nodes (*cores*) serve a
//! read/write workload while faults are injected.
//!
//! There is one invariant per submodule. Each checks events as they happen, the complete record at
//! the end of the run, or both.

mod apply_order;
mod at_most_once;
mod durability;
mod election_safety;
mod fail_stop;
mod linearizability;
mod liveness;
mod log_matching;
mod state_machine_safety;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

pub use liveness::RECOVERY_TIMEOUT;

use crate::event::Event;
use crate::history::{History, Object, Response};
use crate::journal::Journal;

/// A property that must hold in every run. An `Err` describes the violation.
pub trait Invariant: Debug + Send {
    fn name(&self) -> &'static str;

    /// Checks one event as it happens.
    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let _ = event;
        Ok(())
    }

    /// Checks the complete run after it has ended.
    fn check_final(&mut self, record: &RunRecord<'_>) -> Result<(), String> {
        let _ = record;
        Ok(())
    }
}

/// Everything recorded about a finished run.
#[derive(Debug)]
pub struct RunRecord<'a> {
    /// The operations that clients invoked, with their responses and times.
    pub history: &'a History,
    /// The committed value of every workload object at each Raft log index.
    pub journal: &'a Journal,
    /// The final state of each running core.
    pub final_states: &'a [FinalState],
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

impl RunRecord<'_> {
    /// Returns the `(node, revision)` of each final state.
    pub fn revisions(&self) -> Vec<(u64, u64)> {
        let final_states = self.final_states.iter();
        final_states
            .map(|state| (state.node, state.revision))
            .collect()
    }
}

pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(election_safety::ElectionSafety::default()),
        Box::new(apply_order::ApplyOrder::default()),
        Box::new(log_matching::LogMatching::default()),
        Box::new(state_machine_safety::StateMachineSafety::default()),
        Box::new(at_most_once::AtMostOnceApply::default()),
        Box::new(durability::Durability),
        Box::new(linearizability::Linearizability),
        Box::new(fail_stop::FailStop::default()),
        Box::new(liveness::Liveness),
    ]
}
