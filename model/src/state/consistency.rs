//! Invariants that span the tables of the cluster state. They hold after any sequence of commands,
//! and are checked when a snapshot is restored.

use crate::cluster::token::TokenRole;
use crate::ids::{Incarnation, NodeId, Origin};
use crate::limits::{MAX_AUTHORITIES, MAX_CORES, MAX_EVENTS, MAX_TOKENS};
use crate::state::Progress;
use crate::state::core_tables::CoreRows;
use crate::state::session_index;
use crate::state::view::ViewTables;

/// Describes the first violated invariant, if any.
pub(super) fn find_violation(
    progress: &Progress,
    view: &ViewTables,
    core: &CoreRows,
) -> Option<String> {
    member_violation(view, core)
        .or_else(|| ownership_violation(view, core))
        .or_else(|| session_violation(view, core))
        .or_else(|| alarm_violation(view))
        .or_else(|| token_violation(view, core))
        .or_else(|| login_violation(view, core))
        .or_else(|| authority_violation(core))
        .or_else(|| event_violation(progress, core))
}

/// Each member is stored under its own ID and has no tombstone, and at most `MAX_CORES` are cores.
fn member_violation(view: &ViewTables, core: &CoreRows) -> Option<String> {
    for (node, member) in view.members.iter() {
        if *node != member.id {
            return Some(format!(
                "member {} is stored under node ID {node}",
                member.id
            ));
        }
    }
    let members = view.members.iter();
    let cores = members.filter(|(_, member)| member.roles.is_core()).count();
    if cores > MAX_CORES {
        return Some(format!("too many cores: {cores}"));
    }
    for (node, _) in core.tombstones.iter() {
        if view.members.contains(node) {
            return Some(format!("node {node} has a tombstone but is still a member"));
        }
    }
    None
}

/// - Routes belong to nodes that are up, in their current incarnation.
/// - Client IDs belong to incarnations that have started. Those of an ended one are orphans.
/// - A will without a `due` time comes from the claim of the current owner.
/// - Requests that are cached to deduplicate retries come from members.
fn ownership_violation(view: &ViewTables, core: &CoreRows) -> Option<String> {
    let is_live = |node: NodeId, incarnation: Incarnation| view.is_up(Origin { node, incarnation });
    for (key, incarnation) in view.routes.iter() {
        // `session_violation` checks the routes of pseudo nodes.
        if !key.node.is_real_node() {
            continue;
        }
        if !is_live(key.node, *incarnation) {
            let node = key.node;
            let filter = &key.filter;
            return Some(format!(
                "route {filter} belongs to incarnation {incarnation} of node {node}, which is not up"
            ));
        }
    }
    for (client, owner) in core.owners.iter() {
        let has_started = match view.members.get(&owner.node) {
            Some(member) => owner.incarnation <= member.incarnation,
            None => core.tombstones.contains(&owner.node),
        };
        if !has_started {
            return Some(format!(
                "client {client} is owned by {owner:?}, which has never been up"
            ));
        }
    }
    for (client, stored_will) in core.wills.iter() {
        let owner = core.owners.get(client);
        let is_owned = owner.is_some_and(|owner| owner.epoch == stored_will.epoch);
        if stored_will.due.is_none() && !is_owned {
            return Some(format!(
                "client {client} has no owner, but its will is not due"
            ));
        }
    }
    for (node, _) in core.requests.iter() {
        if !view.members.contains(node) {
            return Some(format!(
                "node {node} has an applied request but is not a member"
            ));
        }
    }
    None
}

/// A session without an owning node must be expiring, every subscription needs a session, every
/// group has a shared filter, and the pseudo nodes must hold exactly the routes that the sessions
/// and groups require.
fn session_violation(view: &ViewTables, core: &CoreRows) -> Option<String> {
    for (client, session) in core.sessions.iter() {
        if session.expires.is_none() && !core.owners.contains(client) {
            return Some(format!(
                "client {client} has no owner, but its session has no expiry time"
            ));
        }
    }
    for ((client, filter), _) in core.subscriptions.iter() {
        if !core.sessions.contains(client) {
            return Some(format!(
                "client {client} is subscribed to {filter} but has no session"
            ));
        }
    }
    for (filter, _) in core.groups.iter() {
        if filter.share_group().is_none() {
            return Some(format!("the filter {filter} of a group is not shared"));
        }
    }
    let ref_counts = session_index::count_route_refs(core, view);
    let routes = view.routes.iter().map(|(key, _)| (key.node, &key.filter));
    let actual_routes = routes.filter(|(holder, _)| !holder.is_real_node());
    let expected_routes = ref_counts.keys().map(|(holder, filter)| (*holder, filter));
    // Both sequences are sorted by node and filter.
    (!actual_routes.eq(expected_routes))
        .then(|| "the message log's routes do not match the subscriptions".to_owned())
}

/// Every alarm concerns an existing member or route.
fn alarm_violation(view: &ViewTables) -> Option<String> {
    let mut alarms = view.alarms.iter().map(|(alarm, ())| alarm);
    let alarm = alarms.find(|alarm| !view.has_subject_of(alarm))?;
    Some(format!("alarm {alarm:?} concerns no member or route"))
}

/// The number of join tokens is bounded. Only tokens for cores are single-use, so only they record
/// the node that they admitted. That node must be a current or former member.
fn token_violation(view: &ViewTables, core: &CoreRows) -> Option<String> {
    let count = core.tokens.len();
    if count > MAX_TOKENS {
        return Some(format!("too many tokens: {count}"));
    }
    for (id, token) in core.tokens.iter() {
        let Some(used_by) = token.used_by else {
            continue;
        };
        if token.role != TokenRole::Core {
            return Some(format!(
                "token {id} is not a core token but was used by node {used_by}"
            ));
        }
        if !view.members.contains(&used_by) && !core.tombstones.contains(&used_by) {
            return Some(format!(
                "token {id} was used by node {used_by}, which was never a member"
            ));
        }
    }
    None
}

/// Every login key belongs to an existing operator.
fn login_violation(view: &ViewTables, core: &CoreRows) -> Option<String> {
    view.api_keys.iter().find_map(|(id, key)| {
        let name = key.operator.as_ref()?;
        (!core.operators.contains(name))
            .then(|| format!("login key {id} belongs to the unknown operator {name:?}"))
    })
}

/// The cluster's CAs are bounded in number, and their serials are consecutive and at least 1.
fn authority_violation(core: &CoreRows) -> Option<String> {
    let serials: Vec<u32> = core.authorities.iter().map(|(serial, _)| *serial).collect();
    let are_consecutive = |pair: &[u32]| pair[0].checked_add(1) == Some(pair[1]);
    let is_valid = serials.len() <= MAX_AUTHORITIES
        && serials.first() != Some(&0)
        && serials.windows(2).all(are_consecutive);
    (!is_valid).then(|| format!("invalid certificate authority serials: {serials:?}"))
}

/// The event history is bounded and cannot be ahead of the last applied revision.
fn event_violation(progress: &Progress, core: &CoreRows) -> Option<String> {
    let count = core.events.len();
    if count > MAX_EVENTS {
        return Some(format!("too many events: {count}"));
    }
    let (last, _) = core.events.last()?;
    (last.0 > progress.revision)
        .then(|| format!("the last event has the future revision {}", last.0))
}
