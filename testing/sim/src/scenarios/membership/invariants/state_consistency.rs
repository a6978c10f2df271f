//! Nodes of one cluster that have applied the same revision have the same state digest.

use std::collections::BTreeMap;

use quorate_model::ids::ClusterId;

use super::{Invariant, MembershipPlan, RunSummary};
use crate::scenarios::membership::event::{Event, Observation};

#[derive(Debug, Default)]
pub(super) struct StateConsistency {
    /// The first digest reported for each `(cluster, revision)`, and the machine that reported it.
    digests: BTreeMap<(ClusterId, u64), (u128, u64)>,
}

impl Invariant<MembershipPlan> for StateConsistency {
    fn name(&self) -> &'static str {
        "state consistency"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        let key = (state.cluster, state.revision);
        let (digest, first_machine) = *self
            .digests
            .entry(key)
            .or_insert((state.digest, event.machine));
        if digest == state.digest {
            return Ok(());
        }
        Err(format!(
            "digest at revision {} is {:032x}, but machine {first_machine} has {digest:032x}",
            state.revision, state.digest
        ))
    }

    /// Checks the states read directly from the nodes at the end of the run. `observe` sees only
    /// what a node reports at the moment it applies a revision.
    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        for state in &summary.final_states {
            let expected = self.digests.get(&(state.cluster, state.revision));
            if let Some((digest, first_machine)) =
                expected.filter(|(digest, _)| *digest != state.digest)
            {
                return Err(format!(
                    "machine {} ends with digest {:032x} at revision {}, but machine \
                     {first_machine} had {digest:032x}",
                    state.machine, state.digest, state.revision
                ));
            }
        }
        Ok(())
    }
}
