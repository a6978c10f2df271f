//! A removed node's ID gets a tombstone and never becomes a member again.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{ClusterId, NodeId};

use super::{Invariant, MembershipPlan};
use crate::scenarios::membership::event::{Event, Observation};

#[derive(Debug, Default)]
pub(super) struct PermanentRemoval {
    /// The revision at which each node was removed.
    removed_at: BTreeMap<(ClusterId, NodeId), u64>,
    /// The latest revision seen of each cluster, and its members at that revision.
    latest_members: BTreeMap<ClusterId, (u64, BTreeSet<NodeId>)>,
}

impl Invariant<MembershipPlan> for PermanentRemoval {
    fn name(&self) -> &'static str {
        "permanent removal"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        let current_members: BTreeSet<NodeId> =
            state.members.iter().map(|member| member.id).collect();
        for node in &current_members {
            let removed_at = self.removed_at.get(&(state.cluster, *node));
            // A lagging node may still report the membership from before the removal.
            if let Some(revision) = removed_at.filter(|revision| **revision <= state.revision) {
                return Err(format!(
                    "{node} is a member at revision {}, but was removed at revision {revision}",
                    state.revision
                ));
            }
        }
        // Only the first node to apply a revision updates the records.
        let (latest_revision, members) = self.latest_members.entry(state.cluster).or_default();
        if *latest_revision < state.revision {
            for node in members.difference(&current_members) {
                self.removed_at
                    .insert((state.cluster, *node), state.revision);
                if !state.tombstones.contains(node) {
                    return Err(format!("{node} was removed without a tombstone"));
                }
            }
            (*latest_revision, *members) = (state.revision, current_members);
        }
        Ok(())
    }
}
