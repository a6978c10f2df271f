//! What a replicant holds at a revision is what the cores hold there.

use std::collections::BTreeMap;

use super::Invariant;
use crate::mesh::event::{Event, Observation, ViewDigest};
use crate::mesh::history::History;

#[derive(Debug, Default)]
pub(super) struct ViewsArePrefixes {
    digests: BTreeMap<u64, ViewDigest>,
}

impl Invariant for ViewsArePrefixes {
    fn name(&self) -> &'static str {
        "views are prefixes of the log"
    }

    fn observe(&mut self, event: &Event, _: &History) -> Result<(), String> {
        let (revision, digest) = match &event.what {
            Observation::Applied(step) => {
                self.digests.entry(step.revision).or_insert(step.digest);
                (step.revision, step.digest)
            }
            Observation::Follows { misfits: 1.., .. } => {
                let machine = event.machine;
                return Err(format!(
                    "machine {machine} had something else than its core"
                ));
            }
            Observation::Follows {
                revision, digest, ..
            } => (*revision, *digest),
            _ => return Ok(()),
        };
        match self.digests.get(&revision) {
            Some(known) if *known == digest => Ok(()),
            known => Err(format!(
                "machine {} has {digest:?} at revision {revision}, and the first core had {known:?}",
                event.machine
            )),
        }
    }
}
