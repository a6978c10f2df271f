//! Lookups in the member table.

use quorate_model::ids::{NodeId, Origin};
use quorate_model::state::ClusterState;
use quorate_transport::admission::PeerHint;

pub(crate) fn member_name(state: &ClusterState, node: NodeId) -> Option<String> {
    let member = state.view().member(node);
    member.map(|member| member.name.to_string())
}

pub(crate) fn name_or_id(state: &ClusterState, node: NodeId) -> String {
    member_name(state, node).unwrap_or_else(|| node.to_string())
}

/// The addresses of all cores other than `except`.
pub(crate) fn core_peers(state: &ClusterState, except: NodeId) -> Vec<PeerHint> {
    let members = state.view().members();
    let cores = members.filter(|member| member.roles.is_core() && member.id != except);
    cores.map(PeerHint::from).collect()
}

/// Whether `origin` is the current incarnation of a member that is up.
pub(crate) fn is_live(state: &ClusterState, origin: Origin) -> bool {
    state.view().is_live(origin)
}
