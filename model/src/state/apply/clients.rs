//! Command handlers for client ID ownership and wills.
//!
//! Wills are stored with the claim, so that another node can publish them if the owner fails. Such
//! a will gets a *due* time, when its delay ends. It is then *offered* to a live node, which must
//! *take* it out of the state before publishing it, so that only one node does.

use crate::access::UserName;
use crate::cluster::rules;
use crate::ids::{Epoch, NodeId};
use crate::limits::MAX_CLAIM_BYTES;
use crate::session::client_id::ClientId;
use crate::session::owner::Owner;
use crate::session::will::{StoredWill, Will};
use crate::state::apply::sessions;
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::notice::Notice;
use crate::state::reply::{Rejection, Reply};

const MAX_WILLS_PER_OFFER: usize = 1_000;
/// An offered will that has not been taken after this delay becomes due again.
const WILL_REOFFER_DELAY_MS: u64 = 3_000;

/// Claims a client ID for an anonymous client without a persistent session, deleting any existing
/// session.
pub(super) fn claim(
    tx: &mut Transaction<'_>,
    client: &ClientId,
    expected_epoch: Option<Epoch>,
    will: Option<&Will>,
) -> CommandResult {
    check_user(tx, client, None, false)?;
    check_claim(tx, client, expected_epoch, true)?;
    sessions::delete_session(tx, client);
    Ok(grant_without_session(tx, client, None, will))
}

/// Checks that the client ID is free, or held by `user` through a session or a connection.
pub(super) fn check_user(
    tx: &Transaction<'_>,
    client: &ClientId,
    user: Option<&UserName>,
    adopts_anonymous: bool,
) -> Result<(), Rejection> {
    let may_claim = match tx.core.rows.sessions.get(client) {
        // An ID of the form `$share/GROUP/FILTER` names the internal session of a shared
        // subscription.
        _ if client.to_group().is_some() => false,
        Some(session) => {
            let is_abandoned = session.user.is_none() && session.expires.is_some();
            session.user.as_ref() == user
                || session.has_expired(tx.time)
                || is_abandoned && adopts_anonymous
        }
        None => (tx.core.owner(client)).is_none_or(|owner| owner.user.as_ref() == user),
    };
    may_claim.then_some(()).ok_or(Rejection::UserMismatch)
}

/// Grants a claim without a session. The reply carries the previous connection's will, if any.
pub(super) fn grant_without_session(
    tx: &mut Transaction<'_>,
    client: &ClientId,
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
    client: &ClientId,
    expected_epoch: Option<Epoch>,
    touches_subscriptions: bool,
) -> Result<(), Rejection> {
    let current_owner = tx.core.owner(client);
    if !rules::may_claim(current_owner, expected_epoch, tx.revision) {
        return Err(claim_lost(current_owner));
    }
    // The size of the previous connection's will.
    let will_bytes = tx.core.will(client).map_or(0, |stored| stored.will.bytes());
    let claim_bytes = match touches_subscriptions {
        true => will_bytes + tx.core.subscription_bytes(client),
        false => will_bytes,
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
/// new epoch and the will of the previous connection.
pub(super) fn transfer_ownership(
    tx: &mut Transaction<'_>,
    client: &ClientId,
    user: Option<&UserName>,
    will: Option<&Will>,
) -> (Epoch, Option<Will>) {
    let epoch = Epoch::new(tx.revision);
    let current_owner = tx.core.owner(client);
    if let Some(previous) = current_owner.filter(|previous| previous.node != tx.origin.node) {
        let client = client.clone();
        let notice = Notice::TakenOver { client, epoch };
        tx.notices.push((previous.node, notice));
    }
    let owner = Owner {
        node: tx.origin.node,
        incarnation: tx.origin.incarnation,
        epoch,
        user: user.cloned(),
    };
    tx.core.set_owner(client, owner);
    let previous_will = tx.core.remove_will(client);
    if let Some(will) = will {
        tx.core.set_will(client, StoredWill::new(will, tx.revision));
    }
    (epoch, previous_will.map(|stored| stored.will))
}

/// Releases a claim and deletes the client's session and will. If the will is to be published,
/// the owner must take it (`take_will`) before releasing the claim.
pub(super) fn release(tx: &mut Transaction<'_>, client: &ClientId, epoch: Epoch) -> CommandResult {
    let current_owner = tx.core.owner(client);
    if !rules::may_release(current_owner, tx.origin, epoch) {
        return Err(claim_lost(current_owner));
    }
    sessions::delete_session(tx, client);
    tx.core.release(client);
    tx.core.remove_will(client);
    Ok(Reply::Done)
}

/// Removes a will so that the requesting node can publish or discard it. While the client's
/// owner is up, the will has no due time and only the owner may take it. Once the will has a
/// due time, any node may.
pub(super) fn take_will(
    tx: &mut Transaction<'_>,
    client: &ClientId,
    epoch: Epoch,
) -> CommandResult {
    let stored = tx.core.will(client);
    let stored = stored.filter(|stored| stored.epoch == epoch);
    let owner = tx.core.owner(client);
    let is_owner = owner.is_some_and(|owner| owner.node == tx.origin.node);
    if !stored.is_some_and(|stored| stored.due.is_some() || is_owner) {
        return Err(Rejection::NoSuchWill);
    }
    tx.core.remove_will(client);
    Ok(Reply::Done)
}

/// Notifies node `to` of a bounded number of due wills and schedules them to be offered again.
pub(super) fn offer_wills(tx: &mut Transaction<'_>, to: NodeId) -> CommandResult {
    let member = tx.view.member(to);
    if !member.is_some_and(|member| member.is_up() && member.roles.is_replicant()) {
        return Err(Rejection::NotAMember { node: to });
    }
    let mut bytes = 0;
    for _ in 0..MAX_WILLS_PER_OFFER {
        let Some((client, stored)) = tx.core.oldest_due_will(tx.time) else {
            break;
        };
        let size = stored.size(&client);
        if bytes > 0 && bytes + size > MAX_CLAIM_BYTES {
            break;
        }
        bytes += size;
        let notice = Notice::WillDue {
            client: client.clone(),
            will: stored.will.clone(),
            epoch: stored.epoch,
        };
        tx.notices.push((to, notice));
        let due = Some(tx.time.plus_millis(WILL_REOFFER_DELAY_MS));
        tx.core.set_will(&client, StoredWill { due, ..stored });
    }
    Ok(Reply::Done)
}

/// Tells the client's owner to disconnect it, or deletes its session if it has no owner.
pub(super) fn kick(tx: &mut Transaction<'_>, client: &ClientId) -> CommandResult {
    if client.to_group().is_some() {
        // The session of a shared subscription group ends only when its members have left.
        return Err(Rejection::NoSuchClient);
    }
    let Some(owner) = tx.core.owner(client) else {
        if !tx.core.rows.sessions.contains(client) {
            return Err(Rejection::NoSuchClient);
        }
        sessions::delete_session(tx, client);
        return Ok(Reply::Done);
    };
    let notice = Notice::Kicked {
        client: client.clone(),
        epoch: owner.epoch,
    };
    tx.notices.push((owner.node, notice));
    Ok(Reply::Done)
}

pub(super) fn claim_lost(owner: Option<&Owner>) -> Rejection {
    let current = owner.map(|owner| owner.epoch);
    Rejection::ClaimLost { current }
}
