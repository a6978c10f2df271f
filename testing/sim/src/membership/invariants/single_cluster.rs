//! Invariant of the simulation in which Raft nodes join and leave clusters: only one cluster ever
//! has more than one member, so no node joins the wrong cluster. Single-node clusters are allowed,
//! because a node may form its own before it joins or after it leaves.

use quorate_model::ids::ClusterId;

use super::Invariant;
use crate::membership::event::{Event, Observation};

#[derive(Debug, Default)]
pub(super) struct SingleCluster {
    /// The first cluster that was seen with several members.
    multi_node_cluster: Option<ClusterId>,
}

impl Invariant for SingleCluster {
    fn name(&self) -> &'static str {
        "single cluster"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        // `state` describes a node's replicated state after it applied a Raft entry or a snapshot.
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        if state.members.len() < 2 {
            return Ok(());
        }
        let expected = *self.multi_node_cluster.get_or_insert(state.cluster);
        if expected == state.cluster {
            return Ok(());
        }
        Err(format!(
            "clusters {} and {expected} both have several members",
            state.cluster
        ))
    }
}
