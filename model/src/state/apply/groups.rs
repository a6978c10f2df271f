//! Tracks the groups that have a member with a persistent session. Such groups are *served from the
//! log*: their messages are written to and delivered from the message log.
//!
//! Each group gets a session of its own, keyed by its `$share` filter and owned by no node, whose
//! cursors the shard leaders advance as members consume messages. The group and each of its
//! persistent members hold one reference to the `NodeId::LOG` route for the `$share` filter.
//! `NodeId::LOG` is not a node: it stands for the message log in the route table.

use crate::ids::{NodeId, Timestamp};
use crate::retained::QoS;
use crate::session::client_id::ClientId;
use crate::session::{Cursor, PersistentSubscription, SubscriptionParams, is_logged_for_group};
use crate::state::apply::sessions;
use crate::state::apply::transaction::Transaction;
use crate::topic::filter::TopicFilter;

/// How often a group that has lost its persistent members is checked for non-persistent ones. Its
/// session is kept while any remain, because messages in flight would otherwise be lost.
const GROUP_RECHECK_INTERVAL_MS: u64 = 60_000;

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
        create_group(tx, client, &group, filter);
    }
    sessions::add_route_ref(tx, NodeId::LOG, filter);
}

/// Creates the group's session. Its cursors start at those of its first member, which are known
/// not to be past the end of the log.
fn create_group(
    tx: &mut Transaction<'_>,
    client: &ClientId,
    group: &ClientId,
    filter: &TopicFilter,
) {
    let member = tx.core.rows.sessions.get(client);
    let cursors = member
        .into_iter()
        .flat_map(|session| session.cursors.iter());
    // Copy only the member's position, `next`. `sent` and `received` track deliveries in
    // flight, and the group has none yet.
    let cursors = cursors.map(|cursor| Cursor {
        sent: cursor.next,
        received: Vec::new(),
        ..cursor
    });
    let cursors: Vec<Cursor> = cursors.collect();
    let session = sessions::new_session(tx, &cursors);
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
    let view = &tx.view;
    // A node has the route if the group has a subscriber there.
    let has_subscribers = view.members().any(|node| view.has_route(node.id, &filter));
    if has_subscribers {
        let expires = tx.time.plus_millis(GROUP_RECHECK_INTERVAL_MS);
        tx.core
            .update_session(client, |session| session.expires = Some(expires));
    }
    has_subscribers
}
