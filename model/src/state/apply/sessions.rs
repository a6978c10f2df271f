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

use crate::access::UserName;
use crate::cluster::alarm::LogAlarm;
use crate::cluster::rules;
use crate::ids::{Epoch, NodeId, Offset, Origin, Revision, SessionId, Timestamp};
use crate::limits::MAX_SHARDS;
use crate::session::cursors::CompactCursors;
use crate::session::hold::{self, LoginRights, Withholding};
use crate::session::id_range::IdRange;
use crate::session::reactor_cursor::{ReactorCursor, ReactorId};
use crate::session::reader_id::ReaderId;
use crate::session::replay::ReplayKey;
use crate::session::{
    Cursor, NEVER_EXPIRES_S, PersistentSession, PersistentSubscription, SessionCheckpoint,
    SessionGrant, SessionRequest, Subscription, SubscriptionRequest, is_logged,
    is_logged_for_group,
};
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::apply::{clients, groups, quotas, routes_and_retained, session_drops};
use crate::state::change::Change;
use crate::state::clients::Client;
use crate::state::ended_readers::EndedReader;
use crate::state::notice::Notice;
use crate::state::reply::{Rejection, Reply};
use crate::topic::filter::TopicFilter;

/// How long after a session expires the cluster deletes it, so that its owner can do so first.
pub(in crate::state) const EXPIRY_GRACE_MS: u64 = 10_000;
/// How many sessions, subscriptions and groups one `ExpireSessions` command deletes. The last
/// session is deleted completely even if that exceeds the limit.
const MAX_EXPIRED_ROWS: usize = 5_000;
/// The same limit in bytes of client IDs, subscriptions and groups.
const MAX_EXPIRED_BYTES: usize = 4 * 1024 * 1024;

/// Claims a client ID and resumes, replaces or creates its persistent session. If the reply is
/// `HandoverPending`, the sender must claim again once the handover has finished.
pub(super) fn claim_session(
    tx: &mut Transaction<'_>,
    client: &mut Client,
    request: &SessionRequest,
) -> CommandResult {
    let user = request.user.as_ref();
    quotas::check_claim(tx, client, request)?;
    if let Some(user) = user {
        session_drops::drop_if_removed(tx, user);
    }
    clients::check_user(tx, client, user, request.adopts_anonymous)?;
    if let Some(holder) = clients::request_handover(tx, client, request.expected) {
        return Ok(Reply::HandoverPending { holder });
    }
    let existing = client.session.as_ref();
    let existing = existing.filter(|session| !tx.core.has_session_ended(session, tx.time));
    // The sender's copy in memory is valid only if the epoch has not changed since.
    let origin_has_session = request.has_local_state
        && existing.is_some_and(|session| Some(session.epoch) == request.expected);
    // A session with an expiry interval of zero ends with its connection, so only a node that
    // still holds it can resume it.
    let resumes = !request.clean_start
        && existing.is_some_and(|session| origin_has_session || session.expiry_s > 0);
    // The sender also still owns the client, so no subscriptions or routes have to move.
    let resumes_in_place =
        resumes && origin_has_session && client.reader_node() == Some(tx.origin.node);
    clients::check_claim(tx, client, request.expected, !resumes_in_place)?;
    if !resumes {
        replace_session(tx, client);
        // A new session is needed only if it would outlive the connection. A sender with local state
        // is already serving the session, which is therefore created again.
        if request.expiry_s == 0 && !request.has_local_state {
            let will = request.will.as_ref();
            return Ok(clients::grant_without_session(tx, client, user, will));
        }
    }
    let mut subscriptions = Vec::new();
    if resumes && !resumes_in_place {
        subscriptions.extend(tx.core.client_table().subscriptions(&client.id));
    }
    move_reader_routes(tx, client, &subscriptions);
    let mut grant = grant_session(tx, client, request);
    if !origin_has_session {
        hand_over_subscriptions(tx, &mut grant, subscriptions);
    }
    Ok(match &mut client.session {
        Some(session) if resumes && tx.view.cluster_version() >= IdRange::SINCE_VERSION => {
            session.id_range = session.id_range.next();
            let withholding = Withholding {
                holds: session.holds.clone(),
                login: session.login,
            };
            Reply::SessionResumed(grant, Box::new(withholding), session.id_range)
        }
        _ => Reply::SessionClaimed(grant),
    })
}

/// Makes the sender the owner of the client's session, which is created if there is none.
fn grant_session(
    tx: &mut Transaction<'_>,
    client: &mut Client,
    request: &SessionRequest,
) -> SessionGrant {
    let user = request.user.as_ref();
    let user_name = user.map(UserName::as_str);
    let previous_epoch = client.session.as_ref().map(|session| session.epoch);
    let previous_reader = client.reader_node();
    if client.session.is_some() && client.session_user() != user_name {
        tx.core.clients.transfer_subscriptions(client, user_name);
    }
    let (epoch, will) = clients::transfer_ownership(tx, client, user, request.will.as_ref());
    let session = client
        .session
        .get_or_insert_with(|| new_session(tx, &request.cursors));
    tx.core.rows.reactor_cursors.detach(session);
    // A session that is still connected elsewhere has a suspended owner, and no final checkpoint.
    if session.expires.is_none() && previous_reader != Some(tx.origin.node) {
        session.mark_owner_lost(tx.time);
    }
    if session.user.as_ref() != user {
        session.user = user.cloned();
        session.user_since = tx.revision;
        if previous_epoch.is_some() && tx.view.cluster_version() >= 4 {
            session.login.since = tx.revision;
        }
    }
    session.epoch = epoch;
    session.expiry_s = request.expiry_s;
    session.expires = None;
    SessionGrant {
        epoch,
        session: session.id,
        previous_epoch,
        checkpoint: session.checkpoint(),
        sent_until: session.sent_until,
        is_rolled_back: session.is_rolled_back,
        subscriptions: Vec::new(),
        replays: Vec::new(),
        will,
    }
}

/// Adds the subscriptions to the grant of a sender that has no valid copy of them, along with the
/// replays that the session's checkpoint has not passed.
fn hand_over_subscriptions(
    tx: &mut Transaction<'_>,
    grant: &mut SessionGrant,
    subscriptions: Vec<(TopicFilter, PersistentSubscription)>,
) {
    let replay = grant.checkpoint.replay.as_ref();
    let position = replay.and_then(|replay| replay.position.as_ref());
    for (filter, row) in subscriptions {
        if !is_logged(&filter, row.params) {
            // Messages must reach the new owner as soon as the client is connected. If the route
            // limit is reached, the owner gets the error later, when it adds the route itself.
            let _ = routes_and_retained::add_route(tx, &filter);
        }
        if let Some(position) = position {
            let key = ReplayKey {
                requested_at: row.retained_requested_at,
                filter: filter.clone(),
            };
            if key >= position.key {
                grant.replays.push(key);
            }
        }
        grant.subscriptions.push(row.with_filter(filter));
    }
    grant.replays.sort_unstable();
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
        streams: Vec::new(),
        holds: Vec::new(),
        login: LoginRights::default(),
        id_range: IdRange::default(),
        retained_ids: Vec::new(),
        is_rolled_back: false,
    }
}

/// Moves the references to reader routes from the client's owner, if any, to the sender.
fn move_reader_routes(
    tx: &mut Transaction<'_>,
    client: &Client,
    subscriptions: &[(TopicFilter, PersistentSubscription)],
) {
    let previous = client.reader_node();
    if previous == Some(tx.origin.node) {
        return;
    }
    let to = tx.origin.node.reader();
    let logged = subscriptions
        .iter()
        .filter(|(filter, row)| is_logged(filter, row.params));
    for (filter, _) in logged {
        match previous {
            Some(previous) => move_route_ref(tx, previous.reader(), to, filter),
            None => add_route_ref(tx, to, filter),
        }
    }
}

fn move_route_ref(tx: &mut Transaction<'_>, from: NodeId, to: NodeId, filter: &TopicFilter) {
    let route_refs = &mut tx.core.clients.stored.route_refs;
    if route_refs.remove_extra(from, filter) {
        add_route_ref(tx, to, filter);
    } else if tx.view.has_route(to, filter) {
        route_refs.add_extra(to, filter);
        let filter = filter.clone();
        tx.emit(Change::RouteRemoved { node: from, filter });
    } else {
        let filter = filter.clone();
        tx.emit(Change::RouteMoved { from, to, filter });
    }
}

fn remove_reader_routes(tx: &mut Transaction<'_>, client: &Client) {
    let Some(node) = client.reader_node() else {
        return;
    };
    let logged: Vec<_> = tx.core.client_table().logged_filters(&client.id).collect();
    for (filter, _) in logged {
        remove_route_ref(tx, node.reader(), &filter);
    }
}

/// Adds a reference to a route of the pseudo node `holder`, creating the route if this is the
/// first reference.
pub(super) fn add_route_ref(tx: &mut Transaction<'_>, holder: NodeId, filter: &TopicFilter) {
    if tx.view.has_route(holder, filter) {
        tx.core.clients.stored.route_refs.add_extra(holder, filter);
    } else {
        let origin = Origin::of_pseudo_node(holder);
        let filter = filter.clone();
        tx.emit(Change::RouteAdded { origin, filter });
    }
}

/// Removes a reference to a route, deleting the route if it was the last.
pub(super) fn remove_route_ref(tx: &mut Transaction<'_>, holder: NodeId, filter: &TopicFilter) {
    debug_assert!(tx.view.has_route(holder, filter));
    let route_refs = &mut tx.core.clients.stored.route_refs;
    if !route_refs.remove_extra(holder, filter) {
        if holder == NodeId::LOG && refusal_ends_with_route(tx, filter) {
            let alarm = LogAlarm::RefusedFilter(filter.clone());
            tx.emit(Change::AlarmCleared(alarm));
        }
        let node = holder;
        let filter = filter.clone();
        tx.emit(Change::RouteRemoved { node, filter });
    }
}

/// Cluster version 4 keeps the alarm while `NoDiskForObjectsIn` is raised, and all cores must apply
/// an entry alike. The accountant clears it then.
fn refusal_ends_with_route(tx: &Transaction<'_>, filter: &TopicFilter) -> bool {
    let last = tx.view.tables.alarms.last();
    let is_kept = matches!(last, Some((LogAlarm::NoDiskForObjectsIn(_), ())));
    !is_kept && tx.view.refuses_filter(filter)
}

/// Checks that the sender owns the client under `epoch` and that the session exists.
fn check_owner(tx: &Transaction<'_>, client: &Client, epoch: Epoch) -> Result<(), Rejection> {
    let owner = client.owner.as_ref();
    if rules::is_fenced(owner, tx.origin, epoch) {
        return Err(clients::claim_lost(owner));
    }
    if client.session.is_some() {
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
    client: &Client,
    request: &SubscriptionRequest,
) -> CommandResult {
    check_owner(tx, client, request.epoch)?;
    let Subscription { filter, params, .. } = &request.subscription;
    let previous = tx.core.client_table().subscription(&client.id, filter);
    quotas::check_subscription(tx, client, &request.subscription, previous)?;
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
    tx.core
        .clients
        .replace_subscription(client, filter, Some(subscription));
    groups::update_group_membership(tx, client, filter, previous, Some(subscription));
    let reader = client.reader_node().map(NodeId::reader);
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
    client: &Client,
    epoch: Epoch,
    filter: &TopicFilter,
) -> CommandResult {
    check_owner(tx, client, epoch)?;
    drop_subscription(tx, client, filter);
    Ok(Reply::Done)
}

fn drop_subscription(tx: &mut Transaction<'_>, client: &Client, filter: &TopicFilter) {
    let removed = tx.core.clients.replace_subscription(client, filter, None);
    groups::update_group_membership(tx, client, filter, removed, None);
    if removed.is_some_and(|subscription| is_logged(filter, subscription.params)) {
        remove_route_ref(tx, NodeId::LOG, filter);
        if let Some(node) = client.reader_node() {
            remove_route_ref(tx, node.reader(), filter);
        }
    }
}

/// Stores a checkpoint from the session's owner.
pub(super) fn commit_cursors(
    tx: &mut Transaction<'_>,
    client: &mut Client,
    epoch: Epoch,
    checkpoint: &SessionCheckpoint,
    withholding: Option<&Withholding>,
) -> CommandResult {
    check_owner(tx, client, epoch)?;
    let session = client.session.as_mut().ok_or(Rejection::NoSuchClient)?;
    tx.core.rows.reactor_cursors.detach(session);
    session.replace_holds(withholding.map_or_else(Vec::new, |new| new.holds.clone()));
    if let Some(Withholding { login, .. }) = withholding {
        session.login.fingerprint = login.fingerprint;
        // The owner does not know of a transfer.
        session.login.since = session.login.since.max(login.since);
    }
    session.apply_checkpoint(checkpoint, tx.time);
    if session.expires.is_none() {
        let origin = tx.origin;
        session.follows = checkpoint
            .follows
            .map(|reactor| ReactorId { origin, reactor });
    }
    Ok(Reply::Done)
}

pub(super) fn release_retained_id(
    tx: &Transaction<'_>,
    client: &mut Client,
    epoch: Epoch,
    packet_id: u16,
) -> CommandResult {
    check_owner(tx, client, epoch)?;
    let session = client.session.as_mut().ok_or(Rejection::NoSuchClient)?;
    session.retained_ids.retain(|other| *other != packet_id);
    Ok(Reply::Done)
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
    client: &mut Client,
    epoch: Epoch,
    expiry_s: Option<u32>,
) -> CommandResult {
    let owner = client.owner.as_ref();
    if rules::is_fenced(owner, tx.origin, epoch) {
        return Err(clients::claim_lost(owner));
    }
    let time = tx.time;
    let waiters = clients::disconnect(client);
    if let Some(session) = &mut client.session {
        tx.core.rows.reactor_cursors.detach(session);
        if expiry_s.is_some() || session.expires.is_none() {
            session.expiry_s = expiry_s.unwrap_or(session.expiry_s);
            session.start_expiry(time);
        }
    }
    if client.is_being_transferred() {
        finish_transfer(tx, client);
    } else if expiry_s.is_none() {
        remove_reader_routes(tx, client);
        // Leaves the client without an owner, and starts the delay of its will.
        tx.core.abandon(client, time);
    }
    clients::complete_handover(tx, client, &waiters);
    Ok(Reply::Done)
}

/// Gives the session to `user`. From now on, only that principal can claim it. The owner of a
/// connected client hands it over as it would to another node, with a final checkpoint.
pub(super) fn transfer_session(
    tx: &mut Transaction<'_>,
    client: &mut Client,
    user: &UserName,
) -> CommandResult {
    let session = client.session.as_ref();
    if session.is_none_or(|session| tx.core.has_session_ended(session, tx.time)) {
        return Err(Rejection::NoSuchClient);
    }
    if client.session_user() == Some(user.as_str()) {
        return Ok(Reply::Done);
    }
    quotas::check_transfer(tx, client, user)?;
    session_drops::drop_if_removed(tx, user);
    tx.core
        .clients
        .transfer_subscriptions(client, Some(user.as_str()));
    if let Some(session) = &mut client.session {
        session.user = Some(user.clone());
        session.user_since = tx.revision;
        session.login.since = tx.revision;
    }
    if let Some(owner) = client.owner.as_ref().filter(|owner| owner.is_connected) {
        let notice = Notice::HandoverRequested {
            client: client.id.clone(),
            epoch: owner.epoch,
        };
        tx.notices.push((owner.node, notice));
    } else {
        finish_transfer(tx, client);
    }
    Ok(Reply::Done)
}

/// Takes a disconnected client from its owner, whose copy of the session has the old principal.
fn finish_transfer(tx: &mut Transaction<'_>, client: &mut Client) {
    let Some(owner) = &client.owner else {
        return;
    };
    assert!(!owner.is_connected, "{} is still connected", client.id);
    let notice = Notice::TakenOver {
        client: client.id.clone(),
        epoch: Epoch::new(tx.revision),
    };
    tx.notices.push((owner.node, notice));
    remove_reader_routes(tx, client);
    tx.core.abandon(client, tx.time);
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
            ReaderId::Session(client) => tx.with_client(client, |_, client| {
                let Some(session) = &mut client.session else {
                    return;
                };
                let was_held = hold::skip_to(&mut session.holds, shard, *next);
                let has_moved = session.cursors.skip_to(shard, *next) || was_held;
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
        && let Some(client) = tx.core.client_table().oldest_expired(cutoff)
    {
        bytes += client.as_str().len()
            + tx.core
                .client_table()
                .subscription_bytes(&client, MAX_EXPIRED_BYTES);
        rows += 1 + tx.with_client(&client, expire_session);
    }
    while rows < MAX_EXPIRED_ROWS
        && bytes < MAX_EXPIRED_BYTES
        && let Some(filter) = tx.core.oldest_expired_group(cutoff).cloned()
    {
        rows += 1;
        // Deleting a group removes two routes, whose filters are streamed to the replicants.
        bytes += filter.as_str().len() + filter.pattern().len();
        groups::expire_group(tx, &filter);
    }
    Ok(Reply::Done)
}

/// Returns the number of subscriptions deleted.
fn expire_session(tx: &mut Transaction<'_>, client: &mut Client) -> usize {
    let subscriptions = delete_session(tx, client);
    if let Some(owner) = &client.owner {
        let notice = Notice::Kicked {
            client: client.id.clone(),
            epoch: owner.epoch,
        };
        tx.notices.push((owner.node, notice));
    }
    tx.core.abandon(client, tx.time);
    subscriptions
}

/// Deletes the session of a client that connects without resuming it. The backlog counts as lost
/// only if the client had no choice.
pub(super) fn replace_session(tx: &mut Transaction<'_>, client: &mut Client) {
    let session = client.session.as_ref();
    if session.is_some_and(|session| tx.core.has_session_ended(session, tx.time)) {
        record_lost_backlog(tx, client);
    }
    remove_session(tx, client);
}

/// Deletes a session and its subscriptions, but leaves the client's ownership unchanged.
/// Returns the number of subscriptions deleted.
pub(super) fn delete_session(tx: &mut Transaction<'_>, client: &mut Client) -> usize {
    record_lost_backlog(tx, client);
    remove_session(tx, client)
}

/// Leaves what the shards need to count the backlog of an offline session. The cursors of a
/// connected one do not show its progress.
fn record_lost_backlog(tx: &mut Transaction<'_>, client: &Client) {
    let Some(session) = client.session.as_ref() else {
        return;
    };
    let Some(expires) = session.expires else {
        return;
    };
    let ended = EndedReader {
        reader: ReaderId::Session(client.id.clone()),
        revision: tx.revision,
        deleted_at: tx.time,
        owed_until: expires.min(tx.time),
        cursors: session.cursors.clone(),
        holds: session.holds.clone(),
        filters: tx.core.client_table().logged_filters(&client.id).collect(),
    };
    if !ended.filters.is_empty() {
        tx.core.ended_readers.push(ended);
    }
}

fn remove_session(tx: &mut Transaction<'_>, client: &mut Client) -> usize {
    if client.session.is_none() {
        return 0;
    }
    let subscriptions: Vec<_> = tx.core.client_table().subscriptions(&client.id).collect();
    for (filter, _) in &subscriptions {
        drop_subscription(tx, client, filter);
    }
    client.session = None;
    subscriptions.len()
}
