//! A node ID is bound to one name and one machine forever, and no two members have the same name at
//! the same time.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, NodeId};

use super::{Invariant, MembershipPlan};
use crate::scenarios::membership::event::{AppliedState, Event, Observation};

#[derive(Debug, Default)]
pub(super) struct UniqueIdentity {
    /// The name with which each node ID was first seen.
    names: BTreeMap<(ClusterId, NodeId), NodeName>,
    /// The machine that first used each node ID.
    machines: BTreeMap<(ClusterId, NodeId), u64>,
}

impl Invariant<MembershipPlan> for UniqueIdentity {
    fn name(&self) -> &'static str {
        "unique identity"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match &event.observation {
            Observation::Applied(state) => self.check_members(state),
            Observation::NodeStatus {
                cluster: Some(cluster),
                node: Some(node),
                ..
            } => {
                let owner = *self
                    .machines
                    .entry((*cluster, *node))
                    .or_insert(event.machine);
                if owner == event.machine {
                    return Ok(());
                }
                Err(format!(
                    "uses node ID {node} of cluster {cluster}, already used by machine {owner}"
                ))
            }
            _ => Ok(()),
        }
    }
}

impl UniqueIdentity {
    /// Checks the member table that a node has after applying a Raft entry or a snapshot.
    fn check_members(&mut self, state: &AppliedState) -> Result<(), String> {
        let mut seen_names = BTreeSet::new();
        for member in &state.members {
            let entry = self.names.entry((state.cluster, member.id));
            let name = entry.or_insert_with(|| member.name.clone());
            if *name != member.name {
                return Err(format!(
                    "node {} changed its name from {name} to {}",
                    member.id, member.name
                ));
            }
            if !seen_names.insert(&member.name) {
                return Err(format!("two members are named {}", member.name));
            }
        }
        Ok(())
    }
}
