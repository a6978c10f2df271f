//! Tracks the *logged* groups, whose messages are written to and delivered from the message log. A
//! group is logged once it has a member with a persistent session, or a node adds a route for QoS 1
//! or 2 members while another node has members. It stays logged until it has no members at all.
//!
//! A logged group has a row in the table of groups, and holds a reference to two routes of
//! `NodeId::LOG`. The route for its plain filter makes publishers write matching messages to the
//! log. The route for its `$share` filter marks the group as served from the log, and each
//! persistent member holds a reference to that one too.
//! `NodeId::LOG` is not a node: it stands for the message log in the route table.

use crate::access::UserName;
use crate::ids::{NodeId, Timestamp};
use crate::session::cursors::CompactCursors;
use crate::session::group::LoggedGroup;
use crate::session::reader_id::ReaderId;
use crate::session::{Cursor, PersistentSubscription, is_logged_for_group};
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::apply::{quotas, routes_and_retained, sessions};
use crate::state::clients::Client;
use crate::state::ended_readers::EndedReader;
use crate::state::reply::Reply;
use crate::topic::filter::TopicFilter;

/// How often a logged group without persistent members is checked for other members. That finds the
/// groups whose last routes were dropped when a node was marked down.
const GROUP_RECHECK_INTERVAL_MS: u64 = 60_000;

/// Adds the sender's route for a group in which it has a QoS 1 or 2 member.
pub(super) fn add_group_route(
    tx: &mut Transaction<'_>,
    filter: &TopicFilter,
    user: Option<&UserName>,
) -> CommandResult {
    if filter.share_group().is_none() {
        return routes_and_retained::add_route(tx, filter);
    }
    let is_stale = is_abandoned(tx, filter);
    let must_create = !tx.core.rows.groups.contains(filter)
        && nodes_with_route(tx, filter).any(|node| node != tx.origin.node);
    let group = LoggedGroup {
        since: tx.revision,
        // Without cursors, each shard's leader finds the group's first message by its revision.
        cursors: CompactCursors::default(),
        expires: tx.time.plus_millis(GROUP_RECHECK_INTERVAL_MS),
        user: user.cloned(),
    };
    if must_create {
        quotas::check_new_group(tx, filter)?;
        quotas::check_group_row(tx, filter.tenant(), group.size(filter))?;
    }
    routes_and_retained::add_route(tx, filter)?;
    if is_stale {
        // The new member must not receive what was published while the group had no members.
        delete_group(tx, filter);
    } else if must_create {
        create_group(tx, filter, group);
    }
    Ok(Reply::Done)
}

/// Removes any route of the sender, and deletes a logged group with the route of its last member.
pub(super) fn remove_route(tx: &mut Transaction<'_>, filter: &TopicFilter) -> CommandResult {
    routes_and_retained::remove_route(tx, filter)?;
    if filter.share_group().is_some() && is_abandoned(tx, filter) {
        delete_group(tx, filter);
    }
    Ok(Reply::Done)
}

/// Whether the group is logged but has no members of any kind.
fn is_abandoned(tx: &Transaction<'_>, filter: &TopicFilter) -> bool {
    tx.view.has_route(NodeId::LOG, filter)
        && !has_persistent_members(tx, filter)
        && nodes_with_route(tx, filter).next().is_none()
}

fn has_persistent_members(tx: &Transaction<'_>, filter: &TopicFilter) -> bool {
    let route_refs = &tx.core.clients.stored.route_refs;
    route_refs.has_extra(NodeId::LOG, filter)
}

/// The nodes on which the group has members.
fn nodes_with_route(tx: &Transaction<'_>, filter: &TopicFilter) -> impl Iterator<Item = NodeId> {
    let holders = tx.view.tables.routes.holders_of(filter);
    holders
        .map(|holder| holder.node)
        .filter(|node| node.is_real_node())
}

/// Joins or leaves the group for `filter` after a client's subscription changed from `old` to
/// `new`.
pub(super) fn update_group_membership(
    tx: &mut Transaction<'_>,
    client: &Client,
    filter: &TopicFilter,
    old: Option<PersistentSubscription>,
    new: Option<PersistentSubscription>,
) {
    let is_member = |subscription: Option<PersistentSubscription>| {
        subscription.is_some_and(|subscription| is_logged_for_group(filter, subscription.params))
    };
    match (is_member(old), is_member(new)) {
        (false, true) => join_group(tx, client, filter),
        (true, false) => leave_group(tx, filter),
        _ => {}
    }
}

fn join_group(tx: &mut Transaction<'_>, client: &Client, filter: &TopicFilter) {
    if tx.core.rows.groups.contains(filter) {
        // If the last persistent member left earlier, the group is due to expire: keep it.
        tx.core
            .update_group(filter, |group| group.expires = Timestamp::NEVER);
    } else {
        let member = client.session.as_ref();
        let group = LoggedGroup {
            user: member.and_then(|member| member.user.clone()),
            since: tx.revision,
            cursors: CompactCursors::new(&initial_cursors(client)),
            expires: Timestamp::NEVER,
        };
        create_group(tx, filter, group);
    }
    sessions::add_route_ref(tx, NodeId::LOG, filter);
}

/// A new group's cursors: those of its first persistent member, which are known not to be past the
/// end of the log.
fn initial_cursors(client: &Client) -> Vec<Cursor> {
    let member = client.session.as_ref();
    let cursors = member
        .into_iter()
        .flat_map(|session| session.cursors.iter());
    // Copy only the member's position, `next`. `sent` and `received` track deliveries in
    // flight, and the group has none yet.
    let cursors = cursors.map(|cursor| Cursor {
        sent: cursor.next,
        received: Vec::new(),
        unconfirmed: Vec::new(),
        ..cursor
    });
    cursors.collect()
}

fn create_group(tx: &mut Transaction<'_>, filter: &TopicFilter, group: LoggedGroup) {
    tx.core.add_group(filter, group);
    sessions::add_route_ref(tx, NodeId::LOG, &filter.unshared());
    sessions::add_route_ref(tx, NodeId::LOG, filter);
}

fn delete_group(tx: &mut Transaction<'_>, filter: &TopicFilter) {
    let Some(group) = tx.core.remove_group(filter) else {
        return;
    };
    sessions::remove_route_ref(tx, NodeId::LOG, &filter.unshared());
    sessions::remove_route_ref(tx, NodeId::LOG, filter);
    // A group that ends earlier has just had members, and its cursors do not show their progress.
    if group.expires <= tx.time {
        tx.core.ended_readers.push(EndedReader {
            reader: ReaderId::Group(filter.clone()),
            revision: tx.revision,
            deleted_at: tx.time,
            owed_until: tx.time,
            cursors: group.cursors,
            holds: Vec::new(),
            filters: Box::new([(filter.unshared(), group.since)]),
        });
    }
}

/// Drops a member's route reference. If only the group's own reference remains, that was the
/// last persistent member, so the group becomes due to expire.
fn leave_group(tx: &mut Transaction<'_>, filter: &TopicFilter) {
    sessions::remove_route_ref(tx, NodeId::LOG, filter);
    if !has_persistent_members(tx, filter) {
        let time = tx.time;
        tx.core.update_group(filter, |group| group.expires = time);
    }
}

/// Deletes a group whose expiry time has passed, or postpones that if it still has members.
pub(super) fn expire_group(tx: &mut Transaction<'_>, filter: &TopicFilter) {
    let has_members = nodes_with_route(tx, filter).next().is_some();
    if has_members {
        let expires = tx.time.plus_millis(GROUP_RECHECK_INTERVAL_MS);
        tx.core
            .update_group(filter, |group| group.expires = expires);
    } else {
        delete_group(tx, filter);
    }
}
