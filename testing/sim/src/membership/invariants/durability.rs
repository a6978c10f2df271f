//! Core membership simulation invariant: at the end of a run, every member holds every acknowledged
//! write.

use quorate_model::ids::ClusterId;

use super::{Invariant, RunSummary};
use crate::membership::event::{Event, Observation};

#[derive(Debug, Default)]
pub(super) struct Durability {
    /// The `(cluster, key, revision)` of each acknowledged write.
    acked_writes: Vec<(ClusterId, String, u64)>,
}

impl Invariant for Durability {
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
        // Members may still lag if the cluster did not converge; another invariant reports that.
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
