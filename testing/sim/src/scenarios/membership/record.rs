//! Counts the coverage of the membership scenario.

use std::collections::BTreeSet;

use quorate_model::cluster::event::EventKind;
use quorate_model::ids::ClusterId;

use crate::engine::coverage::Coverage;
use crate::scenarios::membership::event::{Event, Observation};

#[derive(Debug, Default)]
pub struct Record {
    /// Every member reports each Raft entry, but its membership events must count only once.
    counted_revisions: BTreeSet<(ClusterId, u64)>,
}

impl Record {
    pub(super) fn observe(&mut self, event: &Event, coverage: &mut Coverage) {
        match &event.observation {
            Observation::WriteAcked { .. } => coverage.count("writes"),
            Observation::Applied(state) if state.is_from_snapshot => {
                coverage.count("snapshots installed");
            }
            Observation::Applied(state) => {
                if !self
                    .counted_revisions
                    .insert((state.cluster, state.revision))
                {
                    return;
                }
                for entry in &state.membership_events {
                    match entry {
                        EventKind::Admitted { .. } => coverage.count("admitted"),
                        EventKind::Removed { .. } => coverage.count("removed"),
                        // A rotation ends with the removal of the old certificate authority.
                        EventKind::AuthorityRemoved { .. } => coverage.count("rotations"),
                        _ => {}
                    }
                }
            }
            Observation::Host(_) | Observation::NodeStatus { .. } => {}
        }
    }
}
