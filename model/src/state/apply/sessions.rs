//! Command handlers for persistent sessions, which outlive their connection and their node.
//!
//! Only the owner with the current epoch may update a session. When a connected client moves to
//! another node, the claim waits for a handover, in which the previous owner disconnects the client
//! and commits a final checkpoint.
//!
//! Each subscription is of exactly one of three kinds, which need different routes:
//!
//! - *Logged* (`is_logged`): not shared, and its QoS is or was above 0. It needs two routes, both
//!   held by pseudo nodes. That of `NodeId::LOG` makes publishers append to the log, and the
//!   *reader* route, held by `node.reader()`, makes the owner `node` receive the messages from the
//!   log. Subscriptions with the same filter share these routes, which are reference-counted.
//! - *Logged for a group* (`is_logged_for_group`): shared, with QoS above 0. It needs the
//!   `NodeId::LOG` route but no reader route, because the *group* of subscribers reads the log as a
//!   whole. The owner also holds an ordinary route for the filter.
//! - Any other subscription bypasses the log. It needs an ordinary route, held by the owner itself.

use crate::cluster::alarm::LogAlarm;
use crate::cluster::rules;
use crate::ids::{Epoch, Incarnation, NodeId, Offset, Origin, Revision, SessionId, Timestamp};
use crate::limits::MAX_SHARDS;
use crate::retained::replaced::RetainedId;
use crate::session::client_id::ClientId;
use crate::session::cursors::CompactCursors;
use crate::session::reactor_cursor::{ReactorCursor, ReactorId};
use crate::session::reader_id::ReaderId;
use crate::session::replay::ReplayKey;
use crate::session::{
    Cursor, NEVER_EXPIRES_S, PersistentSession, PersistentSubscription, SessionCheckpoint,
    SessionGrant, SessionRequest, Subscription, SubscriptionRequest, is_logged,
    is_logged_for_group,
};
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::apply::{clients, groups, routes_and_retained, session_drops};
use crate::state::change::Change;
use crate::state::ended_readers::EndedReader;
use crate::state::notice::Notice;
use crate::state::reply::{Rejection, Reply};
use crate::topic::filter::TopicFilter;

/// How long after a session expires the cluster deletes it, so that its owner can do so first.
pub(in crate::state) const EXPIRY_GRACE_MS: u64 = 10_000;
/// How many sessions, subscriptions and groups one `ExpireSessions` command deletes. The last
/// session is deleted completely even if that exceeds the limit.
const MAX_EXPIRED_ROWS: usize = 10_000;
/// The same limit in bytes of client IDs, subscriptions and groups.
const MAX_EXPIRED_BYTES: usize = 4 * 1024 * 1024;

/// Claims a client ID and resumes, replaces or creates its persistent session. If the reply is
/// `HandoverPending`, the sender must claim again once the handover has finished.
pub(super) fn claim_session(
    tx: &mut Transaction<'_>,
    client: &ClientId,
    request: &SessionRequest,
) -> CommandResult {
    let user = request.user.as_ref();
    let will = request.will.as_ref();
    if let Some(user) = user {
        session_drops::drop_if_removed(tx, user);
    }
    clients::check_user(tx, client, user, request.adopts_anonymous)?;
    if let Some(holder) = clients::request_handover(tx, client, request.expected) {
        return Ok(Reply::HandoverPending { holder });
    }
    let existing = tx.core.rows.sessions.get(client);
    let existing = existing
        .filter(|session| !tx.core.has_session_ended(session, tx.time))
        .cloned();
    let existing_epoch = existing.as_ref().map(|existing| existing.epoch);
    // The sender's copy in memory is valid only if the epoch has not changed since.
    let origin_has_session =
        request.has_local_state && existing_epoch.is_some() && existing_epoch == request.expected;
    // A session with an expiry interval of zero ends with its connection, so only a node that
    // still holds it can resume it.
    let resumed = existing
        .filter(|resumed| !request.clean_start && (origin_has_session || resumed.expiry_s > 0));
    let previous_epoch = resumed.as_ref().map(|resumed| resumed.epoch);
    // The sender also still owns the client, so no subscriptions or routes have to move.
    let resumes_in_place = resumed.is_some()
        && origin_has_session
        && tx.core.reader_node(client) == Some(tx.origin.node);
    clients::check_claim(tx, client, request.expected, !resumes_in_place)?;
    // The subscriptions to return to the sender, which needs them unless it has a valid copy.
    let subscriptions = if resumed.is_some() && !origin_has_session {
        tx.core.subscriptions_of(client).collect()
    } else {
        Vec::new()
    };
    // Without a session to resume, a new one is needed only if it would outlive the connection. A
    // sender with local state is already serving the session, which is therefore created again.
    let needs_session = request.expiry_s > 0 || request.has_local_state;
    if resumed.is_none() {
        replace_session(tx, client);
    }
    if resumed.is_none() && !needs_session {
        return Ok(clients::grant_without_session(tx, client, user, will));
    }
    for subscription in subscriptions
        .iter()
        .filter(|subscription| !subscription.is_logged())
    {
        // Give the new owner its own route for each subscription that is not logged, so that
        // messages reach it as soon as the client is connected. If the route limit is reached,
        // the owner gets the error later, when it adds the route itself.
        let _ = routes_and_retained::add_route(tx, &subscription.filter);
    }
    let previous_reader = tx.core.reader_node(client);
    let (epoch, previous_will) = clients::transfer_ownership(tx, client, user, will);
    let mut session = resumed.unwrap_or_else(|| new_session(tx, &request.cursors));
    tx.core.rows.reactor_cursors.detach(&mut session);
    // A session that is still connected elsewhere has a suspended owner, and no final checkpoint.
    if session.expires.is_none() && previous_reader != Some(tx.origin.node) {
        session.mark_owner_lost(tx.time);
    }
    if session.user.as_ref() != user {
        session.user = user.cloned();
        session.user_since = tx.revision;
    }
    session.epoch = epoch;
    session.expiry_s = request.expiry_s;
    session.expires = None;
    let grant = SessionGrant {
        epoch,
        session: session.id,
        previous_epoch,
        checkpoint: session.checkpoint(),
        sent_until: session.sent_until,
        replays: unfinished_replays(tx, client, &session, &subscriptions),
        subscriptions,
        will: previous_will,
    };
    tx.core.set_session(client, session);
    if previous_reader != Some(tx.origin.node) {
        if let Some(previous_reader) = previous_reader {
            remove_reader_routes(tx, client, previous_reader);
        }
        add_reader_routes(tx, client, tx.origin.node);
    }
    Ok(Reply::SessionClaimed(grant))
}

/// The replays of `subscriptions` that the session's checkpoint has not passed, in order.
fn unfinished_replays(
    tx: &Transaction<'_>,
    client: &ClientId,
    session: &PersistentSession,
    subscriptions: &[Subscription],
) -> Vec<ReplayKey> {
    let replay = session.replay.as_ref();
    let Some(position) = replay.and_then(|replay| replay.position.as_ref()) else {
        return Vec::new();
    };
    let keys = subscriptions
        .iter()
        .filter_map(|Subscription { filter, .. }| {
            Some(ReplayKey {
                requested_at: tx.core.subscription(client, filter)?.retained_requested_at,
                filter: filter.clone(),
            })
        });
    let mut unfinished: Vec<ReplayKey> = keys.filter(|key| *key >= position.key).collect();
    unfinished.sort_unstable();
    unfinished
}

/// An offline session with a new ID, which has no user and never expires.
fn new_session(tx: &mut Transaction<'_>, cursors: &[Cursor]) -> PersistentSession {
    *tx.sessions_created += 1;
    PersistentSession {
        id: SessionId::from_revision(tx.revision, *tx.sessions_created),
        epoch: Epoch::new(tx.revision),
        user: None,
        user_since: tx.revision,
        expiry_s: NEVER_EXPIRES_S,
        expires: Some(Timestamp::NEVER),
        cursors: CompactCursors::new(cursors),
        sent_until: tx.time,
        replay: None,
        follows: None,
    }
}

fn add_reader_routes(tx: &mut Transaction<'_>, client: &ClientId, node: NodeId) {
    let logged: Vec<TopicFilter> = tx.core.logged_filters(client).collect();
    for filter in logged {
        add_route_ref(tx, node.reader(), &filter);
    }
}

fn remove_reader_routes(tx: &mut Transaction<'_>, client: &ClientId, node: NodeId) {
    let logged: Vec<TopicFilter> = tx.core.logged_filters(client).collect();
    for filter in logged {
        remove_route_ref(tx, node.reader(), &filter);
    }
}

/// Adds a reference to a route of the pseudo node `holder`, creating the route if this is the
/// first reference.
pub(super) fn add_route_ref(tx: &mut Transaction<'_>, holder: NodeId, filter: &TopicFilter) {
    if tx.view.has_route(holder, filter) {
        tx.core.sessions.add_extra_ref(holder, filter);
    } else {
        let origin = Origin {
            node: holder,
            incarnation: Incarnation::default(),
        };
        let filter = filter.clone();
        tx.emit(Change::RouteAdded { origin, filter });
    }
}

/// Removes a reference to a route, deleting the route if it was the last.
pub(super) fn remove_route_ref(tx: &mut Transaction<'_>, holder: NodeId, filter: &TopicFilter) {
    if !tx.core.sessions.remove_extra_ref(holder, filter) && tx.view.has_route(holder, filter) {
        if holder == NodeId::LOG && tx.view.refuses_filter(filter) {
            let alarm = LogAlarm::RefusedFilter(filter.clone());
            tx.emit(Change::AlarmCleared(alarm));
        }
        let node = holder;
        let filter = filter.clone();
        tx.emit(Change::RouteRemoved { node, filter });
    }
}

/// Checks that the sender owns the client under `epoch` and that the session exists.
fn check_owner(tx: &Transaction<'_>, client: &ClientId, epoch: Epoch) -> Result<(), Rejection> {
    let owner = tx.core.owner(client);
    if rules::is_fenced(owner, tx.origin, epoch) {
        return Err(clients::claim_lost(owner));
    }
    if tx.core.rows.sessions.contains(client) {
        Ok(())
    } else {
        Err(Rejection::NoSuchClient)
    }
}

/// Adds or replaces a subscription. The reply carries `since`, the revision after which
/// published messages match the subscription. A replacement keeps the previous `since`, unless
/// the subscription changes kind (logged, logged for a group, or neither).
pub(super) fn subscribe(
    tx: &mut Transaction<'_>,
    client: &ClientId,
    request: &SubscriptionRequest,
) -> CommandResult {
    check_owner(tx, client, request.epoch)?;
    let Subscription { filter, params, .. } = &request.subscription;
    let previous = tx.core.subscription(client, filter);
    let was_logged = previous.is_some_and(|previous| is_logged(filter, previous.params));
    let is_logged = is_logged(filter, *params);
    let was_for_group =
        previous.is_some_and(|previous| is_logged_for_group(filter, previous.params));
    let is_same_delivery =
        is_logged == was_logged && is_logged_for_group(filter, *params) == was_for_group;
    let unchanged = previous.filter(|_| is_same_delivery);
    let retained_requested_at = if request.wants_retained {
        tx.revision
    } else {
        previous.map_or_else(Revision::default, |previous| previous.retained_requested_at)
    };
    let subscription = PersistentSubscription {
        retained_requested_at,
        since: unchanged.map_or(tx.revision, |previous| previous.since),
        params: *params,
    };
    tx.core.set_subscription(client, filter, subscription);
    groups::update_group_membership(tx, client, filter, previous, Some(subscription));
    let reader = tx.core.reader_node(client).map(NodeId::reader);
    for holder in [NodeId::LOG].into_iter().chain(reader) {
        match (was_logged, is_logged) {
            (false, true) => add_route_ref(tx, holder, filter),
            (true, false) => remove_route_ref(tx, holder, filter),
            _ => {}
        }
    }
    Ok(Reply::Subscribed {
        since: subscription.since,
    })
}

pub(super) fn unsubscribe(
    tx: &mut Transaction<'_>,
    client: &ClientId,
    epoch: Epoch,
    filter: &TopicFilter,
) -> CommandResult {
    check_owner(tx, client, epoch)?;
    drop_subscription(tx, client, filter);
    Ok(Reply::Done)
}

fn drop_subscription(tx: &mut Transaction<'_>, client: &ClientId, filter: &TopicFilter) {
    let removed = tx.core.remove_subscription(client, filter);
    groups::update_group_membership(tx, client, filter, removed, None);
    if removed.is_some_and(|subscription| is_logged(filter, subscription.params)) {
        remove_route_ref(tx, NodeId::LOG, filter);
        if let Some(node) = tx.core.reader_node(client) {
            remove_route_ref(tx, node.reader(), filter);
        }
    }
}

/// Stores a checkpoint from the session's owner.
pub(super) fn commit_cursors(
    tx: &mut Transaction<'_>,
    client: &ClientId,
    epoch: Epoch,
    checkpoint: &SessionCheckpoint,
) -> CommandResult {
    check_owner(tx, client, epoch)?;
    tx.core.stop_following(client);
    let time = tx.time;
    let origin = tx.origin;
    let follows = checkpoint
        .follows
        .map(|reactor| Box::new(ReactorId { origin, reactor }));
    let unacknowledged = unacknowledged_retained(tx, client);
    tx.core.update_session(client, |session| {
        session.apply_checkpoint(checkpoint, time);
        session.follows = follows.filter(|_| session.expires.is_none());
    });
    routes_and_retained::release_replaced(tx, unacknowledged);
    Ok(Reply::Done)
}

fn unacknowledged_retained(tx: &Transaction<'_>, client: &ClientId) -> Vec<RetainedId> {
    let session = tx.core.rows.sessions.get(client);
    session.map_or_else(Vec::new, |session| {
        session.unacknowledged_retained().collect()
    })
}

/// Commits the progress of all sessions that follow one of the sender's reactors.
pub(super) fn commit_reactor_cursor(
    tx: &mut Transaction<'_>,
    reactor: u8,
    offsets: &[Offset],
) -> CommandResult {
    let offsets = &offsets[..offsets.len().min(usize::from(MAX_SHARDS))];
    let id = ReactorId {
        origin: tx.origin,
        reactor,
    };
    tx.core.rows.reactor_cursors.advance(id, offsets);
    Ok(Reply::Done)
}

/// Commits the cursors that replicants have sent with their heartbeats. Like any command of a node,
/// they count only while its incarnation is up.
pub(super) fn commit_reported_cursors(
    tx: &mut Transaction<'_>,
    cursors: &[ReactorCursor],
) -> CommandResult {
    for cursor in cursors {
        if tx.view.is_live(cursor.origin) && tx.core.needs_reactor_cursor(cursor) {
            let stored = &mut tx.core.rows.reactor_cursors;
            stored.advance(cursor.id(), &cursor.offsets);
        }
    }
    Ok(Reply::Done)
}

/// Handles the client's disconnect: starts the expiry of any session and notifies every node
/// that is waiting for a handover. If `expiry_s` is `None`, the sender gives up ownership too.
pub(super) fn leave_session(
    tx: &mut Transaction<'_>,
    client: &ClientId,
    epoch: Epoch,
    expiry_s: Option<u32>,
) -> CommandResult {
    let owner = tx.core.owner(client);
    if rules::is_fenced(owner, tx.origin, epoch) {
        return Err(clients::claim_lost(owner));
    }
    let time = tx.time;
    let waiters = clients::disconnect(tx, client);
    tx.core.stop_following(client);
    tx.core.update_session(client, |session| {
        if expiry_s.is_some() || session.expires.is_none() {
            session.expiry_s = expiry_s.unwrap_or(session.expiry_s);
            session.start_expiry(time);
        }
    });
    if expiry_s.is_none() {
        if let Some(reader) = tx.core.reader_node(client) {
            remove_reader_routes(tx, client, reader);
        }
        // Leaves the client without an owner, and starts the delay of its will.
        tx.core.abandon(client, time);
    }
    clients::complete_handover(tx, client, &waiters);
    Ok(Reply::Done)
}

/// Moves the cursors of sessions and groups in `shard` forward to the given offsets.
pub(super) fn advance_cursors(
    tx: &mut Transaction<'_>,
    shard: u8,
    readers: &[(ReaderId, Offset)],
    drops_messages: bool,
) -> CommandResult {
    let epoch = Epoch::new(tx.revision);
    for (reader, next) in readers {
        match reader {
            ReaderId::Session(client) => tx.core.update_session(client, |session| {
                let has_moved = session.cursors.skip_to(shard, *next);
                // A new epoch invalidates the owner's copy of an offline session. The owner cannot
                // have this epoch already: a claim in this entry would have connected the session.
                if has_moved && drops_messages && session.expires.is_some() {
                    session.epoch = epoch;
                }
            }),
            ReaderId::Group(filter) => tx.core.update_group(filter, |group| {
                group.cursors.skip_to(shard, *next);
            }),
        }
    }
    Ok(Reply::Done)
}

/// Deletes a bounded number of expired sessions, oldest first, and tells their owners to drop
/// them. Expired groups get what remains of the budget.
pub(super) fn expire_sessions(tx: &mut Transaction<'_>) -> CommandResult {
    let cutoff = tx.time.minus_millis(EXPIRY_GRACE_MS);
    let mut rows = 0;
    let mut bytes = 0;
    while rows < MAX_EXPIRED_ROWS
        && bytes < MAX_EXPIRED_BYTES
        && let Some(client) = tx.core.sessions.oldest_expired(cutoff).cloned()
    {
        bytes += client.as_str().len() + tx.core.subscription_bytes(&client, MAX_EXPIRED_BYTES);
        rows += 1 + delete_session(tx, &client);
        if let Some(owner) = tx.core.owner(&client).cloned() {
            let client = client.clone();
            let epoch = owner.epoch;
            tx.notices
                .push((owner.node, Notice::Kicked { client, epoch }));
        }
        tx.core.abandon(&client, tx.time);
    }
    while rows < MAX_EXPIRED_ROWS
        && bytes < MAX_EXPIRED_BYTES
        && let Some(filter) = tx.core.sessions.oldest_expired_group(cutoff).cloned()
    {
        rows += 1;
        // Deleting a group removes two routes, whose filters are streamed to the replicants.
        bytes += filter.as_str().len() + filter.pattern().len();
        groups::expire_group(tx, &filter);
    }
    Ok(Reply::Done)
}

/// Deletes the session of a client that connects without resuming it. The backlog counts as lost
/// only if the client had no choice.
pub(super) fn replace_session(tx: &mut Transaction<'_>, client: &ClientId) {
    let session = tx.core.rows.sessions.get(client);
    if session.is_some_and(|session| tx.core.has_session_ended(session, tx.time)) {
        record_lost_backlog(tx, client);
    }
    remove_session(tx, client);
}

/// Deletes a session and its subscriptions, but leaves the client's ownership unchanged.
/// Returns the number of subscriptions deleted.
pub(super) fn delete_session(tx: &mut Transaction<'_>, client: &ClientId) -> usize {
    record_lost_backlog(tx, client);
    remove_session(tx, client)
}

/// Leaves what the shards need to count the backlog of an offline session. The cursors of a
/// connected one do not show its progress.
fn record_lost_backlog(tx: &mut Transaction<'_>, client: &ClientId) {
    let Some(session) = tx.core.rows.sessions.get(client) else {
        return;
    };
    let Some(expires) = session.expires else {
        return;
    };
    let subscriptions = tx.core.subscriptions_of(client);
    let logged = subscriptions.filter(Subscription::is_logged);
    let ended = EndedReader {
        reader: ReaderId::Session(client.clone()),
        revision: tx.revision,
        time: expires.min(tx.time),
        cursors: session.cursors.clone(),
        filters: logged.map(|logged| (logged.filter, logged.since)).collect(),
    };
    if !ended.filters.is_empty() {
        tx.core.ended_readers.push(ended);
    }
}

fn remove_session(tx: &mut Transaction<'_>, client: &ClientId) -> usize {
    if !tx.core.rows.sessions.contains(client) {
        return 0;
    }
    let subscriptions: Vec<Subscription> = tx.core.subscriptions_of(client).collect();
    for subscription in &subscriptions {
        drop_subscription(tx, client, &subscription.filter);
    }
    let unacknowledged = unacknowledged_retained(tx, client);
    tx.core.remove_session(client);
    routes_and_retained::release_replaced(tx, unacknowledged);
    subscriptions.len()
}
