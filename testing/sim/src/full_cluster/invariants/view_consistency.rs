//! Full-cluster simulation invariant: at any given revision (Raft log index), every core (Raft
//! node) and every replicant (non-Raft node) holds the same view, the part of the cluster state
//! that is copied to all nodes.

use std::collections::BTreeMap;

use super::Invariant;
use crate::full_cluster::event::{Event, Observation, ViewDigest};
use crate::full_cluster::history::History;

#[derive(Debug, Default)]
pub(super) struct ViewConsistency {
    /// For each revision, the digest (hash of the view) reported by the first core that applied it.
    digests: BTreeMap<u64, ViewDigest>,
}

impl Invariant for ViewConsistency {
    fn name(&self) -> &'static str {
        "view consistency"
    }

    fn observe(&mut self, event: &Event, _: &History) -> Result<(), String> {
        let (revision, digest) = match &event.observation {
            // Reported by a core.
            Observation::Applied(state) => {
                self.digests.entry(state.revision).or_insert(state.digest);
                (state.revision, state.digest)
            }
            // The replicant itself has detected at least one mismatch with the core that it copies
            // from.
            Observation::ReplicantView {
                divergences: 1.., ..
            } => {
                let machine = event.machine;
                return Err(format!(
                    "the view of machine {machine} diverged from its core's"
                ));
            }
            Observation::ReplicantView {
                revision, digest, ..
            } => (*revision, *digest),
            _ => return Ok(()),
        };
        match self.digests.get(&revision) {
            Some(expected) if *expected == digest => Ok(()),
            expected => Err(format!(
                "machine {} has {digest:?} at revision {revision}, expected {expected:?}",
                event.machine
            )),
        }
    }
}
