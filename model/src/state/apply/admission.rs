//! Checks a request before any of its commands is applied. The sender must be the live, current
//! incarnation of a member, or a newer incarnation whose first command is `MemberUp`, which
//! registers it.

use std::cmp::Ordering;

use crate::ids::Origin;
use crate::limits::MAX_COMMANDS;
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
    let Origin { node, incarnation } = request.origin;
    let first_command = request.commands.first();
    // Before the cluster exists there are no members, so only `Form` is admitted.
    if view.cluster().is_none() {
        return match first_command {
            Some(Command::Form { .. }) => Ok(()),
            _ => Err(RequestRejection::NotFormed),
        };
    }
    if core.rows.tombstones.contains(&node) {
        return Err(RequestRejection::Removed { node });
    }
    let Some(member) = view.member(node) else {
        return Err(RequestRejection::UnknownNode { node });
    };
    let found = incarnation;
    let current = member.incarnation;
    match found.cmp(&current) {
        Ordering::Less => Err(RequestRejection::OldIncarnation {
            node,
            found,
            current,
        }),
        Ordering::Equal if member.is_up() => Ok(()),
        Ordering::Equal => Err(RequestRejection::Down { node, incarnation }),
        Ordering::Greater => match first_command {
            Some(Command::MemberUp { incarnation, .. }) if *incarnation == found => Ok(()),
            _ => Err(RequestRejection::NotRegistered { node, found }),
        },
    }
}

pub(crate) fn check_command_count<C>(request: &Request<C>) -> Result<(), RequestRejection> {
    let commands = request.commands.len() as u64;
    let limit = MAX_COMMANDS as u64;
    if commands > limit {
        return Err(RequestRejection::TooManyCommands { commands, limit });
    }
    Ok(())
}
