//! At the end of a run, every member holds every key whose write its cluster acknowledged.

use quorate_model::ids::ClusterId;

use super::{Invariant, MembershipPlan, RunSummary};
use crate::scenarios::membership::event::{Event, Observation};

#[derive(Debug, Default)]
pub(super) struct Durability {
    /// The `(cluster, key, revision)` of each acknowledged write. A revision is a Raft log index.
    acked_writes: Vec<(ClusterId, String, u64)>,
}

impl Invariant<MembershipPlan> for Durability {
    fn name(&self) -> &'static str {
        "durability"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        if let Observation::WriteAcked {
            cluster,
            key,
            revision,
        } = &event.observation
        {
            self.acked_writes.push((*cluster, key.clone(), *revision));
        }
        Ok(())
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        // There is no settle time if the cluster did not converge after the faults. Members may
        // then still lag, and the convergence check reports the failure.
        if summary.settle_time.is_none() {
            return Ok(());
        }
        for (cluster, key, revision) in &self.acked_writes {
            for state in summary
                .final_states
                .iter()
                .filter(|state| state.cluster == *cluster)
            {
                if !state.present_keys.contains(key) {
                    return Err(format!(
                        "{key} was acknowledged at revision {revision} but is missing on machine \
                         {} at revision {}",
                        state.machine, state.revision
                    ));
                }
            }
        }
        Ok(())
    }
}
