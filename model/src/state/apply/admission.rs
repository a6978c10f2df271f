//! Checks the sender of a request, a list of commands that one node has proposed through Raft,
//! before any of them is applied to the cluster state.
//!
//! A node's incarnation increases whenever it restarts or rejoins. The sender must be the live,
//! current incarnation of a member, or a newer incarnation whose first command is `MemberUp`, which
//! registers that incarnation.

use crate::ids::NodeId;
use crate::state::command::{Command, Request};
use crate::state::core_tables::CoreTables;
use crate::state::reply::RequestRejection;
use crate::state::view::ClusterView;

/// Checks that the sender may make requests. An error rejects all commands in `request`.
pub(in crate::state) fn admit(
    view: &ClusterView,
    core: &CoreTables,
    request: &Request,
) -> Result<(), RequestRejection> {
    let node = request.origin.node;
    // The cluster's identity is unset until a `Form` command creates the cluster.
    if view.cluster().is_none() {
        return admit_before_forming(request);
    }
    // Tombstones are the IDs of nodes that were removed from the cluster.
    if core.rows.tombstones.contains(&node) {
        return Err(RequestRejection::Removed { node });
    }
    check_incarnation(view, node, request)
}

fn check_incarnation(
    view: &ClusterView,
    node: NodeId,
    request: &Request,
) -> Result<(), RequestRejection> {
    let Some(member) = view.member(node) else {
        return Err(RequestRejection::UnknownNode { node });
    };
    let sender_incarnation = request.origin.incarnation;
    let current = member.incarnation;
    match sender_incarnation.cmp(&current) {
        std::cmp::Ordering::Less => Err(RequestRejection::OldIncarnation {
            node,
            found: sender_incarnation,
            current,
        }),
        std::cmp::Ordering::Equal if member.is_up() => Ok(()),
        std::cmp::Ordering::Equal => Err(RequestRejection::Down {
            node,
            incarnation: sender_incarnation,
        }),
        std::cmp::Ordering::Greater => match request.commands.first() {
            Some(Command::MemberUp { incarnation, .. }) if *incarnation == sender_incarnation => {
                Ok(())
            }
            _ => Err(RequestRejection::NotRegistered {
                node,
                found: sender_incarnation,
            }),
        },
    }
}

/// Before the cluster exists there are no members, so only a request that starts with `Form` is
/// admitted.
fn admit_before_forming(request: &Request) -> Result<(), RequestRejection> {
    match request.commands.first() {
        Some(Command::Form { .. }) => Ok(()),
        _ => Err(RequestRejection::NotFormed),
    }
}
