//! Invariants that span the tables of the cluster state. They hold after any sequence of commands,
//! and are checked when a snapshot is restored. `client_check` has those that involve clients.

use crate::admin::Holder;
use crate::cluster::alarm::LogAlarm;
use crate::cluster::token::TokenRole;
use crate::limits::{MAX_AUTHORITIES, MAX_CORES, MAX_EVENTS, MAX_TOKENS};
use crate::state::Progress;
use crate::state::core_tables::CoreRows;
use crate::state::view::ViewTables;

/// Describes the first violated invariant, if any.
pub(super) fn find_violation(
    progress: &Progress,
    view: &ViewTables,
    core: &CoreRows,
) -> Option<String> {
    let shard_count = view
        .log_layout
        .get()
        .map_or(0, |layout| layout.shard_count());
    if view
        .shard_map
        .get()
        .is_some_and(|map| !map.is_valid(shard_count))
    {
        return Some(String::from(
            "the map of the shards does not match their layout",
        ));
    }
    member_violation(view, core)
        .or_else(|| ownership_violation(view, core))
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
/// - Requests that are cached to deduplicate retries come from members.
fn ownership_violation(view: &ViewTables, core: &CoreRows) -> Option<String> {
    for (holder, _) in view.routes.holders() {
        if holder.node.is_real_node() && !view.is_up(holder) {
            return Some(format!("{holder} has routes, but is not up"));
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

/// An alarm about a member ends with it. A refused filter can outlive its route: see
/// `refusal_ends_with_route`.
fn alarm_violation(view: &ViewTables) -> Option<String> {
    let alarms = view.alarms.iter().map(|(alarm, ())| alarm);
    let mut alarms = alarms.filter(|alarm| !matches!(alarm, LogAlarm::RefusedFilter(_)));
    let alarm = alarms.find(|alarm| !view.has_subject_of(alarm))?;
    Some(format!("alarm {alarm:?} concerns no member"))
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

/// Every key from a password login belongs to an existing operator.
fn login_violation(view: &ViewTables, core: &CoreRows) -> Option<String> {
    view.api_keys.iter().find_map(|(id, key)| {
        let Holder::Operator(name) = key.holder() else {
            return None;
        };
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
