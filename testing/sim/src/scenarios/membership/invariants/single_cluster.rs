//! Only one cluster ever has more than one member, so no node joins the wrong cluster. A node may
//! form a single-node cluster before it joins or after it leaves.

use quorate_model::ids::ClusterId;

use super::{Invariant, MembershipPlan};
use crate::scenarios::membership::event::{Event, Observation};

#[derive(Debug, Default)]
pub(super) struct SingleCluster {
    /// The first cluster that was seen with several members.
    multi_node_cluster: Option<ClusterId>,
}

impl Invariant<MembershipPlan> for SingleCluster {
    fn name(&self) -> &'static str {
        "single cluster"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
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
