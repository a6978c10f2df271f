//! Command handlers for client ID ownership and wills.
//!
//! A client ID moves to another node only once its owner has closed the client's connection, or is
//! suspended or down. Until then, a claim waits for a *handover*.
//!
//! Wills are stored with the claim, so that another node can publish them if the owner fails. Such
//! a will gets a *due* time, when its delay ends. It is then *offered* to a live node, which must
//! *take* it before publishing it, so that only one node does.
//!
//! See `docs/design/client-ownership.md` for the protocol and its invariants.

use std::mem;

use crate::access::UserName;
use crate::cluster::member::Member;
use crate::cluster::rules;
use crate::ids::{Epoch, NodeId, Origin};
use crate::limits::MAX_CLAIM_BYTES;
use crate::session::client_id::ClientId;
use crate::session::owner::Owner;
use crate::session::will::{PreviousWill, StoredWill, TakenWill, Will, WillId, WillKind};
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::apply::{quotas, sessions};
use crate::state::clients::Client;
use crate::state::notice::Notice;
use crate::state::reply::{Rejection, Reply};

/// Bounds the memory of the events while they cannot be published, at about 200 MB.
const MAX_STORED_EVENTS: usize = 250_000;
const MAX_WILLS_PER_OFFER: usize = 1_000;
/// A will that is still in the state this long after it was offered or taken is offered again.
const WILL_REOFFER_DELAY_MS: u64 = 3_000;

/// Claims a client ID for an anonymous client without a persistent session, deleting any existing
/// session.
pub(super) fn claim(
    tx: &mut Transaction<'_>,
    client: &mut Client,
    expected_epoch: Option<Epoch>,
    will: Option<&Will>,
) -> CommandResult {
    quotas::check_connection(tx, client)?;
    if let Some(will) = will {
        quotas::check_will(tx, &client.id, will)?;
    }
    check_user(tx, client, None, false)?;
    if let Some(holder) = request_handover(tx, client, expected_epoch) {
        return Ok(Reply::HandoverPending { holder });
    }
    check_claim(tx, client, expected_epoch, true)?;
    sessions::replace_session(tx, client);
    Ok(grant_without_session(tx, client, None, will))
}

/// Checks that the client ID is free, or held by `user` through a session or a connection.
pub(super) fn check_user(
    tx: &Transaction<'_>,
    client: &Client,
    user: Option<&UserName>,
    adopts_anonymous: bool,
) -> Result<(), Rejection> {
    let may_claim = match client.session.as_ref() {
        Some(session) => {
            let is_abandoned = session.user.is_none() && session.expires.is_some();
            session.user.as_ref() == user
                || tx.core.has_session_ended(session, tx.time)
                || is_abandoned && adopts_anonymous
        }
        None => client
            .owner
            .as_ref()
            .is_none_or(|owner| owner.user.as_ref() == user),
    };
    may_claim.then_some(()).ok_or(Rejection::UserMismatch)
}

/// Returns the node that a claim must wait for, and registers the sender to be notified. A claim
/// that expects the wrong epoch disturbs no connection, and is left for `check_claim` to reject.
pub(super) fn request_handover(
    tx: &mut Transaction<'_>,
    client: &mut Client,
    expected_epoch: Option<Epoch>,
) -> Option<Origin> {
    if !rules::may_claim(client.owner.as_ref(), expected_epoch, tx.revision) {
        return None;
    }
    let Some(owner) = client
        .owner
        .as_mut()
        .filter(|owner| needs_handover(tx, owner))
    else {
        return await_will(tx, &client.id);
    };
    add_waiter(&mut owner.waiters, tx.origin.node);
    let notice = Notice::HandoverRequested {
        client: client.id.clone(),
        epoch: owner.epoch,
    };
    tx.notices.push((owner.node, notice));
    Some(owner.origin())
}

/// Whether another node than the sender may be serving the client.
fn needs_handover(tx: &Transaction<'_>, owner: &Owner) -> bool {
    owner.is_connected && owner.node != tx.origin.node && tx.view.is_active(owner.origin())
}

/// Rejects the retained message of a client that another node has taken over. The sender was then
/// suspended, and its message must not replace those of the client's new connection.
pub(super) fn check_publisher(
    tx: &Transaction<'_>,
    publisher: Option<&ClientId>,
) -> Result<(), Rejection> {
    let Some(client) = publisher else {
        return Ok(());
    };
    let owner = tx.core.owner(client);
    let has_moved = match &owner {
        Some(owner) if owner.node == tx.origin.node => false,
        Some(owner) if tx.view.is_active(owner.origin()) => true,
        // The new connection may have come and gone. It would have taken over the sender's will.
        _ => !tx.view.is_active(tx.origin) && !tx.core.has_taken_will(client, tx.origin),
    };
    if has_moved {
        return Err(claim_lost(owner.as_ref()));
    }
    Ok(())
}

/// Makes a claim wait for a will of the client that another node has taken. Otherwise that will
/// could follow, and as a retained message replace, the messages of the new connection.
fn await_will(tx: &mut Transaction<'_>, client: &ClientId) -> Option<Origin> {
    let (id, taken) = tx.core.will_taken_by_other(client, tx.origin)?;
    let id = id.clone();
    let mut taken = taken.clone();
    let is_abandoned = !tx.view.is_active(taken.publisher);
    // Beyond the budget, the will is left to the leader's next offer.
    if is_abandoned && tx.claimed_bytes < MAX_CLAIM_BYTES {
        tx.claimed_bytes += taken.size(client);
        tx.notices.push((tx.origin.node, offer(&id, &taken.will)));
    }
    let holder = if is_abandoned {
        tx.origin
    } else {
        taken.publisher
    };
    add_waiter(&mut taken.waiters, tx.origin.node);
    tx.core.set_taken_will(id, taken);
    Some(holder)
}

fn add_waiter(waiters: &mut Box<[NodeId]>, node: NodeId) {
    if !waiters.contains(&node) {
        *waiters = waiters.iter().copied().chain([node]).collect();
    }
}

/// Tells the `waiters` to claim the client again. A node that fails notifies none of them:
/// they see that in their view.
pub(super) fn complete_handover(tx: &mut Transaction<'_>, client: &Client, waiters: &[NodeId]) {
    for node in waiters {
        let notice = Notice::HandoverComplete {
            client: client.id.clone(),
            revision: tx.revision,
            current: client.owner_epoch(),
        };
        tx.notices.push((*node, notice));
    }
}

/// Records that the owner has closed the client's connection. Returns the nodes that were waiting
/// for that, which the caller must pass to `complete_handover`.
pub(super) fn disconnect(client: &mut Client) -> Box<[NodeId]> {
    let Some(owner) = &mut client.owner else {
        return Box::default();
    };
    owner.is_connected = false;
    mem::take(&mut owner.waiters)
}

/// Grants a claim without a session. The reply carries the previous connection's will, if any.
pub(super) fn grant_without_session(
    tx: &mut Transaction<'_>,
    client: &mut Client,
    user: Option<&UserName>,
    will: Option<&Will>,
) -> Reply {
    let (epoch, previous_will) = transfer_ownership(tx, client, user, will);
    match previous_will {
        Some(will) => Reply::ClaimedWithPreviousWill { epoch, will },
        None => Reply::Claimed { epoch },
    }
}

/// Checks that the claim expects the current epoch and stays within the size limits.
///
/// The claims of one request may together take over `MAX_CLAIM_BYTES` of existing wills and
/// subscriptions; `claimed_bytes` is the total so far. The first claim that takes over anything
/// may exceed this budget, so that every claim can eventually succeed. Subscriptions count only
/// if `touches_subscriptions` is set, meaning that the claim returns them in its reply, moves
/// them to another node or deletes them.
pub(super) fn check_claim(
    tx: &mut Transaction<'_>,
    client: &Client,
    expected_epoch: Option<Epoch>,
    touches_subscriptions: bool,
) -> Result<(), Rejection> {
    let current_owner = client.owner.as_ref();
    if !rules::may_claim(current_owner, expected_epoch, tx.revision) {
        return Err(claim_lost(current_owner));
    }
    let table = tx.core.client_table();
    // The size of the previous connection's will.
    let will_bytes = table.will_bytes(&client.id).unwrap_or(0);
    let budget = MAX_CLAIM_BYTES.saturating_sub(tx.claimed_bytes);
    let claim_bytes = if touches_subscriptions && client.session.is_some() {
        will_bytes + table.subscription_bytes(&client.id, budget)
    } else {
        will_bytes
    };
    if claim_bytes > 0 && tx.claimed_bytes > 0 && tx.claimed_bytes + claim_bytes > MAX_CLAIM_BYTES {
        // Over budget: reject with the current epoch, so that the node retries in its next
        // request.
        return Err(claim_lost(current_owner));
    }
    tx.claimed_bytes += claim_bytes;
    Ok(())
}

/// Makes the requesting node the client's owner and notifies the previous owner. Returns the
/// new epoch and the will of the previous connection, which the requesting node thereby takes.
pub(super) fn transfer_ownership(
    tx: &mut Transaction<'_>,
    client: &mut Client,
    user: Option<&UserName>,
    will: Option<&Will>,
) -> (Epoch, Option<PreviousWill>) {
    let epoch = Epoch::new(tx.revision);
    let current_owner = client.owner.as_ref();
    if let Some(previous) = current_owner {
        assert_replaceable(tx, previous, epoch);
    }
    let waiters = current_owner.map_or_else(Box::default, |owner| owner.waiters.clone());
    if let Some(previous) = current_owner.filter(|previous| previous.node != tx.origin.node) {
        let notice = Notice::TakenOver {
            client: client.id.clone(),
            epoch,
        };
        tx.notices.push((previous.node, notice));
        tx.core
            .announce_lost_connection(client, &tx.view.tables, tx.time);
    }
    let owner = Owner {
        node: tx.origin.node,
        incarnation: tx.origin.incarnation,
        epoch,
        user: user.cloned(),
        is_connected: true,
        waiters: Box::default(),
    };
    client.owner = Some(owner);
    // The waiters asked for the previous epoch, which the owner no longer answers for.
    complete_handover(tx, client, &waiters);
    let new_will = will.map(|will| StoredWill::new(will, tx.revision));
    let replaced = tx.core.clients.replace_will(&client.id, new_will.as_ref());
    let previous_will = replaced.map(|mut stored| {
        if stored.due.is_some_and(|due| due <= tx.time) {
            stored.will.delay_s = 0;
        }
        let StoredWill { epoch, will, .. } = stored;
        let id = WillId::of_client(client.id.clone(), epoch);
        assign_will(tx, id, will.clone(), Box::default());
        PreviousWill { epoch, will }
    });
    (epoch, previous_will)
}

/// Asserts that the sender's claim at `epoch` cannot leave the client served by two nodes at once.
fn assert_replaceable(tx: &Transaction<'_>, previous: &Owner, epoch: Epoch) {
    assert_ne!(previous.epoch, epoch, "two owners share an epoch");
    assert!(
        !needs_handover(tx, previous),
        "node {} took a connected client from {previous:?} without a handover",
        tx.origin.node
    );
}

/// Releases a claim and deletes the client's session and will. If the will is to be published,
/// the owner must take it (`take_will`) before releasing the claim.
pub(super) fn release(
    tx: &mut Transaction<'_>,
    client: &mut Client,
    epoch: Epoch,
) -> CommandResult {
    let current_owner = client.owner.as_ref();
    if !rules::may_release(current_owner, tx.origin, epoch) {
        return Err(claim_lost(current_owner));
    }
    if client.is_being_transferred() {
        // The session is no longer this connection's to end.
        tx.core.clients.replace_will(&client.id, None);
        return sessions::leave_session(tx, client, epoch, None);
    }
    let waiters = current_owner.map_or_else(Box::default, |owner| owner.waiters.clone());
    sessions::delete_session(tx, client);
    client.owner = None;
    tx.core.clients.replace_will(&client.id, None);
    complete_handover(tx, client, &waiters);
    Ok(Reply::Done)
}

/// Makes the requesting node the will's publisher, unless another active node is.
pub(super) fn take_will(tx: &mut Transaction<'_>, id: &WillId) -> CommandResult {
    let (will, waiters) = match tx.core.rows.taken_wills.get(id).cloned() {
        Some(taken) if taken.publisher != tx.origin && tx.view.is_active(taken.publisher) => {
            return Err(Rejection::NoSuchWill);
        }
        Some(taken) => (taken.will, taken.waiters),
        None => (remove_stored_will(tx, id)?.will, Box::default()),
    };
    assign_will(tx, id.clone(), will, waiters);
    Ok(Reply::Done)
}

/// Stores a client event as a will that the requesting node has taken.
pub(super) fn store_event(tx: &mut Transaction<'_>, id: &WillId, event: &Will) -> CommandResult {
    if id.kind == WillKind::Client {
        return Err(Rejection::NoSuchWill);
    }
    if tx.core.rows.taken_wills.contains(id) {
        // The cluster has announced the loss of this connection already.
        return take_will(tx, id);
    }
    let tenant = tx.view.charged_tenant(id.client.tenant());
    let has_room = tx.core.has_room_for_taken_will(tenant, MAX_STORED_EVENTS);
    if !has_room || event.bytes() > MAX_CLAIM_BYTES {
        return Err(Rejection::NoRoomForEvent);
    }
    assign_will(tx, id.clone(), event.clone(), Box::default());
    Ok(Reply::Done)
}

fn assign_will(tx: &mut Transaction<'_>, id: WillId, will: Will, waiters: Box<[NodeId]>) {
    let taken = TakenWill {
        will,
        publisher: tx.origin,
        next_offer: tx.time.plus_millis(WILL_REOFFER_DELAY_MS),
        waiters,
    };
    tx.core.set_taken_will(id, taken);
}

/// Removes a will that was published or cancelled. A taken will can be removed only by the
/// incarnation that took it, because a node that was marked down may have missed subscribers.
pub(super) fn remove_will(tx: &mut Transaction<'_>, id: &WillId) -> CommandResult {
    let taken = tx.core.rows.taken_wills.get(id);
    if taken.is_some_and(|taken| taken.publisher != tx.origin) {
        return Err(Rejection::NoSuchWill);
    }
    match tx.core.remove_taken_will(id) {
        Some(taken) if taken.waiters.is_empty() => {}
        Some(taken) => tx.with_client(&id.client, |tx, client| {
            complete_handover(tx, client, &taken.waiters);
        }),
        None => _ = remove_stored_will(tx, id)?,
    }
    Ok(Reply::Done)
}

/// While the client's owner is up, its will has no due time and only the owner may remove it. Once
/// the will has a due time, any node may.
fn remove_stored_will(tx: &mut Transaction<'_>, id: &WillId) -> Result<StoredWill, Rejection> {
    // An event exists only as a taken will.
    if id.kind != WillKind::Client {
        return Err(Rejection::NoSuchWill);
    }
    let client = tx
        .core
        .load_releasing_orphan(&id.client, &tx.view.tables, tx.time);
    let stored = tx.core.client_table().will(&client.id);
    let stored = stored.filter(|stored| stored.epoch == id.epoch);
    let owner = client.owner.as_ref();
    let is_owner = owner.is_some_and(|owner| owner.node == tx.origin.node);
    if !stored.is_some_and(|stored| stored.due.is_some() || is_owner) {
        return Err(Rejection::NoSuchWill);
    }
    let removed = tx.core.clients.replace_will(&client.id, None);
    removed.ok_or(Rejection::NoSuchWill)
}

/// Offers a bounded number of wills and schedules them to be offered again. A will whose publisher
/// is active is offered to that node, which may have lost its reply or failed to publish it. The others
/// go to node `to`.
pub(super) fn offer_wills(tx: &mut Transaction<'_>, to: NodeId) -> CommandResult {
    let member = tx.view.member(to);
    if !member.is_some_and(Member::is_serving) {
        return Err(Rejection::NotAMember { node: to });
    }
    let next_offer = tx.time.plus_millis(WILL_REOFFER_DELAY_MS);
    let mut count = 0;
    let mut bytes = 0;
    while count < MAX_WILLS_PER_OFFER && bytes < MAX_CLAIM_BYTES {
        if let Some(client) = tx.core.client_table().oldest_due_will(tx.time)
            && let Some(mut stored) = tx.core.client_table().will(&client)
        {
            bytes += stored.size(&client);
            // From now on, `due` is the time of the next offer, and a reconnect is too late.
            stored.due = Some(next_offer);
            stored.will.delay_s = 0;
            let id = WillId::of_client(client, stored.epoch);
            tx.notices.push((to, offer(&id, &stored.will)));
            tx.core.clients.replace_will(&id.client, Some(&stored));
        } else if let Some((id, mut taken)) = tx.core.oldest_overdue_will(tx.time) {
            bytes += taken.size(&id.client);
            let recipient = if tx.view.is_active(taken.publisher) {
                taken.publisher.node
            } else {
                to
            };
            tx.notices.push((recipient, offer(&id, &taken.will)));
            taken.next_offer = next_offer;
            tx.core.set_taken_will(id, taken);
        } else {
            break;
        }
        count += 1;
    }
    Ok(Reply::Done)
}

fn offer(id: &WillId, will: &Will) -> Notice {
    Notice::WillDue {
        will: will.clone(),
        id: id.clone(),
    }
}

/// Tells the node that owns the client, if any, to disconnect it and end its session. The session
/// of an offline client is deleted here.
pub(super) fn drop_session(tx: &mut Transaction<'_>, client: &mut Client) -> CommandResult {
    let Some(owner) = client.owner.as_ref() else {
        if client.session.is_none() {
            return Err(Rejection::NoSuchClient);
        }
        sessions::delete_session(tx, client);
        return Ok(Reply::Done);
    };
    let notice = Notice::Kicked {
        client: client.id.clone(),
        epoch: owner.epoch,
    };
    tx.notices.push((owner.node, notice));
    // Do not leave this to the owner: it ignores the notice if it has just unloaded the session.
    if !owner.is_connected || client.is_being_transferred() {
        sessions::delete_session(tx, client);
    }
    Ok(Reply::Done)
}

pub(super) fn claim_lost(owner: Option<&Owner>) -> Rejection {
    let current = owner.map(|owner| owner.epoch);
    Rejection::ClaimLost { current }
}
