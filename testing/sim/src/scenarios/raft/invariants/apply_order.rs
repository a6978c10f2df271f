//! Between two restarts, a node applies revisions consecutively, and restoring a snapshot never
//! moves it backwards.

use std::collections::BTreeMap;

use super::{Invariant, Plan};
use crate::scenarios::raft::event::{Event, Observation};

#[derive(Debug, Default)]
pub(super) struct ApplyOrder {
    /// The last applied revision, by node.
    last_applied: BTreeMap<u64, u64>,
}

impl Invariant<Plan> for ApplyOrder {
    fn name(&self) -> &'static str {
        "apply order"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match &event.observation {
            Observation::Started { .. } => {
                self.last_applied.remove(&event.machine);
                Ok(())
            }
            Observation::Applied(summary) => {
                let last = self.last_applied.insert(event.machine, summary.revision);
                // A node that has just started and has restored no snapshot begins at entry 0.
                let expected = last.map_or(0, |last| last + 1);
                if summary.revision == expected {
                    Ok(())
                } else {
                    Err(format!(
                        "applied revision {} instead of {expected}",
                        summary.revision
                    ))
                }
            }
            Observation::Restored(summary) => {
                let last = self.last_applied.insert(event.machine, summary.revision);
                match last {
                    Some(last) if summary.revision < last => Err(format!(
                        "regressed from revision {last} to a snapshot of revision {}",
                        summary.revision
                    )),
                    Some(_) | None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}
