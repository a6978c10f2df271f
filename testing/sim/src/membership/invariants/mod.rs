//! Invariants checked in every run of the membership simulation, in which cores (the nodes that run
//! Raft) join and leave a cluster under faults. There is one invariant per submodule.
//!
//! - Membership: `single_cluster`, `unique_identity`, `single_use_tokens`, `permanent_removal`,
//!   `membership_log` (the recorded admissions and removals add up to the current members).
//! - Replication: `state_consistency`, `durability`.
//! - Liveness: `convergence`.

mod convergence;
mod durability;
mod membership_log;
mod permanent_removal;
mod single_cluster;
mod single_use_tokens;
mod state_consistency;
mod unique_identity;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

pub use convergence::SETTLE_TIMEOUT;
use quorate_model::ids::ClusterId;

use crate::membership::event::Event;

/// A property of a run. A check that fails returns a description of the violation.
pub trait Invariant: Debug + Send {
    /// The name under which violations are reported.
    fn name(&self) -> &'static str;

    /// Checks one event as it happens.
    fn observe(&mut self, event: &Event) -> Result<(), String>;

    /// Checks the completed run.
    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        let _ = summary;
        Ok(())
    }
}

/// The final state of a completed run.
#[derive(Debug)]
pub struct RunSummary {
    /// Time from the end of the faults until the cluster had converged; `None` if it did not.
    pub settle_time: Option<Duration>,
    /// Descriptions of whatever had not converged.
    pub pending_problems: Vec<String>,
    pub final_states: Vec<FinalState>,
}

/// The final replicated state of one member of the cluster under test.
#[derive(Debug)]
pub struct FinalState {
    pub machine: u64,
    pub cluster: ClusterId,
    /// The Raft log index of the last applied entry.
    pub revision: u64,
    /// A hash of the state, for comparing members.
    pub digest: u128,
    /// The keys of the workload's acknowledged writes (cluster settings) that this member holds.
    pub present_keys: BTreeSet<String>,
}

pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(unique_identity::UniqueIdentity::default()),
        Box::new(single_cluster::SingleCluster::default()),
        Box::new(single_use_tokens::SingleUseTokens::default()),
        Box::new(permanent_removal::PermanentRemoval::default()),
        Box::new(membership_log::MembershipLog::default()),
        Box::new(state_consistency::StateConsistency::default()),
        Box::new(durability::Durability::default()),
        Box::new(convergence::Convergence),
    ]
}
