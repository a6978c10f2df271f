//! The invariants of the membership scenario, one per submodule.

mod durability;
mod membership_log;
mod permanent_removal;
mod single_cluster;
mod single_use_tokens;
mod state_consistency;
mod unique_identity;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::ids::ClusterId;

use crate::engine::scenario::Invariant;
use crate::scenarios::membership::plan::MembershipPlan;

/// The final state of a completed run.
#[derive(Debug)]
pub struct RunSummary {
    /// Time from the end of the faults until the cluster had converged; `None` if it did not.
    pub settle_time: Option<Duration>,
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

pub fn all() -> Vec<Box<dyn Invariant<MembershipPlan>>> {
    vec![
        Box::new(unique_identity::UniqueIdentity::default()),
        Box::new(single_cluster::SingleCluster::default()),
        Box::new(single_use_tokens::SingleUseTokens::default()),
        Box::new(permanent_removal::PermanentRemoval::default()),
        Box::new(membership_log::MembershipLog::default()),
        Box::new(state_consistency::StateConsistency::default()),
        Box::new(durability::Durability::default()),
    ]
}
