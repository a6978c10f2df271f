//! Invariant: at most one node is the leader in any Raft term.

use std::collections::BTreeMap;

use super::{Invariant, Plan};
use crate::scenarios::raft::event::{Event, Observation};

#[derive(Debug, Default)]
pub(super) struct ElectionSafety {
    /// The ID of the first node that became leader in each term.
    leader_by_term: BTreeMap<u64, u64>,
}

impl Invariant<Plan> for ElectionSafety {
    fn name(&self) -> &'static str {
        "election safety"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::BecameLeader { term } = event.observation else {
            return Ok(());
        };
        let leader = *self.leader_by_term.entry(term).or_insert(event.machine);
        if leader == event.machine {
            Ok(())
        } else {
            Err(format!(
                "became leader of term {term}, which already had leader {leader}"
            ))
        }
    }
}
