//! Tracks the *logged* groups, whose messages are written to and delivered from the message log. A
//! group is logged once it has a member with a persistent session, or a node adds a route for QoS 1
//! or 2 members while another node has members. It stays logged until it has no members at all.
//!
//! Each group gets a session of its own, keyed by its `$share` filter and owned by no node, whose
//! cursors the shard leaders advance as members consume messages. The group and each of its
//! persistent members hold one reference to the `NodeId::LOG` route for the `$share` filter.
//! `NodeId::LOG` is not a node: it stands for the message log in the route table.

use crate::ids::{NodeId, Timestamp};
use crate::retained::QoS;
use crate::session::client_id::ClientId;
use crate::session::{
    Cursor, PersistentSession, PersistentSubscription, SubscriptionParams, is_logged_for_group,
};
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::apply::{quotas, routes_and_retained, sessions};
use crate::state::reply::Reply;
use crate::topic::filter::TopicFilter;

/// How often a logged group without persistent members is checked for other members. That finds the
/// groups whose last routes were dropped when a node was marked down.
const GROUP_RECHECK_INTERVAL_MS: u64 = 60_000;

/// Adds the sender's route for a group in which it has a QoS 1 or 2 member.
pub(super) fn add_group_route(tx: &mut Transaction<'_>, filter: &TopicFilter) -> CommandResult {
    if filter.share_group().is_none() {
        return routes_and_retained::add_route(tx, filter);
    }
    let group = ClientId::for_group(filter);
    let is_stale = is_abandoned(tx, filter);
    let must_create = !tx.core.rows.sessions.contains(&group)
        && nodes_with_route(tx, filter).any(|node| node != tx.origin.node);
    let size = PersistentSession::ROW_OVERHEAD_BYTES
        + group.as_str().len()
        + PersistentSubscription::size(&group, filter);
    if must_create {
        quotas::check_new_group(tx, filter)?;
        quotas::check_session_growth(tx, None, &group, size)?;
    }
    routes_and_retained::add_route(tx, filter)?;
    if is_stale {
        // The new member must not receive what was published while the group had no members.
        sessions::delete_session(tx, &group);
    } else if must_create {
        // Without cursors, each shard's leader finds the group's first message by its revision.
        create_group(tx, &[], &group, filter);
        let expires = tx.time.plus_millis(GROUP_RECHECK_INTERVAL_MS);
        tx.core
            .update_session(&group, |session| session.expires = Some(expires));
    }
    Ok(Reply::Done)
}

/// Removes any route of the sender, and deletes a logged group with the route of its last member.
pub(super) fn remove_route(tx: &mut Transaction<'_>, filter: &TopicFilter) -> CommandResult {
    routes_and_retained::remove_route(tx, filter)?;
    if filter.share_group().is_some() && is_abandoned(tx, filter) {
        sessions::delete_session(tx, &ClientId::for_group(filter));
    }
    Ok(Reply::Done)
}

/// Whether the group is logged but has no members of any kind.
fn is_abandoned(tx: &Transaction<'_>, filter: &TopicFilter) -> bool {
    tx.view.has_route(NodeId::LOG, filter)
        && !tx.core.sessions.has_extra_refs(NodeId::LOG, filter)
        && nodes_with_route(tx, filter).next().is_none()
}

/// The nodes on which the group has members.
fn nodes_with_route(tx: &Transaction<'_>, filter: &TopicFilter) -> impl Iterator<Item = NodeId> {
    let nodes = tx.view.members().map(|member| member.id);
    nodes.filter(move |node| tx.view.has_route(*node, filter))
}

/// Joins or leaves the group for `filter` after a client's subscription changed from `old` to
/// `new`.
pub(super) fn update_group_membership(
    tx: &mut Transaction<'_>,
    client: &ClientId,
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

fn join_group(tx: &mut Transaction<'_>, client: &ClientId, filter: &TopicFilter) {
    let group = ClientId::for_group(filter);
    if tx.core.rows.sessions.contains(&group) {
        // If the last persistent member left earlier, the session is due to expire: keep it.
        tx.core
            .update_session(&group, |session| session.expires = Some(Timestamp::NEVER));
    } else {
        let cursors = initial_cursors(tx, client);
        create_group(tx, &cursors, &group, filter);
    }
    sessions::add_route_ref(tx, NodeId::LOG, filter);
}

/// A new group's cursors: those of its first persistent member, which are known not to be past the
/// end of the log.
fn initial_cursors(tx: &Transaction<'_>, client: &ClientId) -> Vec<Cursor> {
    let member = tx.core.rows.sessions.get(client);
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

fn create_group(
    tx: &mut Transaction<'_>,
    cursors: &[Cursor],
    group: &ClientId,
    filter: &TopicFilter,
) {
    let session = sessions::new_session(tx, cursors);
    tx.core.set_session(group, session);
    let topic_filter = filter.unshared();
    let subscription = PersistentSubscription {
        since: tx.revision,
        params: SubscriptionParams {
            // The highest QoS, so that only each member's own subscription downgrades a message.
            qos: QoS::ExactlyOnce,
            no_local: false,
            retain_as_published: true,
            // This flag only marks a downgrade to QoS 0. The QoS above already selects the log.
            was_logged: false,
            id: 0,
        },
    };
    tx.core.set_subscription(group, &topic_filter, subscription);
    // The route for the plain filter makes publishers write matching messages to the log. The
    // route for the `$share` filter marks the group as served from the log.
    sessions::add_route_ref(tx, NodeId::LOG, &topic_filter);
    sessions::add_route_ref(tx, NodeId::LOG, filter);
}

/// Drops a member's route reference. If only the group's own reference remains, that was the
/// last persistent member, so the group's session becomes due to expire.
fn leave_group(tx: &mut Transaction<'_>, filter: &TopicFilter) {
    sessions::remove_route_ref(tx, NodeId::LOG, filter);
    if !tx.core.sessions.has_extra_refs(NodeId::LOG, filter) {
        let (group, time) = (ClientId::for_group(filter), tx.time);
        tx.core
            .update_session(&group, |session| session.expires = Some(time));
    }
}

/// Called before the expired session of `client` is deleted. If it is a group's session and the
/// group still has non-persistent members, postpones the expiry and returns `true`.
pub(super) fn postpone_group_expiry_if_active(tx: &mut Transaction<'_>, client: &ClientId) -> bool {
    let Some(filter) = client.to_group() else {
        return false;
    };
    let has_subscribers = nodes_with_route(tx, &filter).next().is_some();
    if has_subscribers {
        let expires = tx.time.plus_millis(GROUP_RECHECK_INTERVAL_MS);
        tx.core
            .update_session(client, |session| session.expires = Some(expires));
    }
    has_subscribers
}
