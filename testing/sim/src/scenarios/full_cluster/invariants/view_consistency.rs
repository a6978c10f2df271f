//! At any given revision, every core and every replicant holds the same view.

use std::collections::BTreeMap;

use super::{FullClusterPlan, Invariant};
use crate::scenarios::full_cluster::event::{Event, Observation, ViewDigest};

#[derive(Debug, Default)]
pub(super) struct ViewConsistency {
    /// For each revision, the digest (hash of the view) reported by the first core that applied it.
    digests: BTreeMap<u64, ViewDigest>,
}

impl Invariant<FullClusterPlan> for ViewConsistency {
    fn name(&self) -> &'static str {
        "view consistency"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let (revision, digest) = match &event.observation {
            Observation::Applied(state) => {
                self.digests.entry(state.revision).or_insert(state.digest);
                (state.revision, state.digest)
            }
            // The replicant itself has detected at least one mismatch with the core that it copies
            // from.
            Observation::ReplicantView {
                divergences: 1.., ..
            } => {
                return Err(String::from("the view diverged from its core's"));
            }
            Observation::ReplicantView {
                revision, digest, ..
            } => (*revision, *digest),
            _ => return Ok(()),
        };
        match self.digests.get(&revision) {
            Some(expected) if *expected == digest => Ok(()),
            expected => Err(format!(
                "has {digest:?} at revision {revision}, expected {expected:?}"
            )),
        }
    }
}
