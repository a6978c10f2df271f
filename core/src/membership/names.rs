//! Resolves node IDs to member names for logs and error messages.

use quorate_model::ids::NodeId;
use quorate_model::state::ClusterState;

/// Returns the name of `node`, or `None` if it is not a member.
pub(crate) fn member_name(state: &ClusterState, node: NodeId) -> Option<String> {
    let member = state.view().member(node);
    member.map(|member| member.name.to_string())
}

/// Returns the name of `node`, falling back to its ID if it is not a member.
pub(crate) fn name_or_id(state: &ClusterState, node: NodeId) -> String {
    member_name(state, node).unwrap_or_else(|| node.to_string())
}
