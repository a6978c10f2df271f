//! Replaying the admissions and removals recorded in a cluster's state always yields its current
//! set of members.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::cluster::event::EventKind;
use quorate_model::ids::{ClusterId, NodeId};

use super::{Invariant, MembershipPlan};
use crate::scenarios::membership::event::{AppliedState, Event, Observation};

#[derive(Debug, Default)]
pub(super) struct MembershipLog {
    clusters: BTreeMap<ClusterId, ReplayedMembers>,
}

/// The members according to the membership log, replayed up to `revision`, a Raft index.
#[derive(Debug)]
struct ReplayedMembers {
    revision: u64,
    members: BTreeSet<NodeId>,
}

impl Invariant<MembershipPlan> for MembershipLog {
    fn name(&self) -> &'static str {
        "membership log"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        let members: BTreeSet<NodeId> = state.members.iter().map(|member| member.id).collect();
        let Some(replayed) = self.clusters.get_mut(&state.cluster) else {
            // The founding members have no admission events, so start from the first state.
            let revision = state.revision;
            self.clusters
                .insert(state.cluster, ReplayedMembers { revision, members });
            return Ok(());
        };
        if state.revision <= replayed.revision {
            // Every node reports each Raft entry; replay it only once.
            return Ok(());
        }
        replayed.revision = state.revision;
        replayed.replay(state);
        if replayed.members == members {
            return Ok(());
        }
        Err(format!(
            "members at revision {} are {members:?}, but the membership log yields {:?}",
            state.revision, replayed.members
        ))
    }
}

impl ReplayedMembers {
    fn replay(&mut self, state: &AppliedState) {
        for entry in &state.membership_events {
            match entry {
                EventKind::Admitted { node, .. } => {
                    self.members.insert(*node);
                }
                EventKind::Removed { node, .. } => {
                    self.members.remove(node);
                }
                _ => {}
            }
        }
    }
}
